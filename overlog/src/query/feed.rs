//! Carries changes and events from the runs of a node to its subscriptions. A run only appends them to a log.

use super::collections::Log;
use super::context::Snapshots;
use super::meter::{Meter, Reservation};
use super::sources::Sources;
use crate::engine::machine::World;
use crate::engine::state::State;
use crate::ir::RelId;
use crate::packed::Row;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::task::Poll;

/// A subscription to events skips ahead when this many changes have accumulated without an event.
const IDLE_CHANGES: usize = 4_096;

/// A state of the node, and what led to it from the previous moment.
pub(super) struct Moment {
    pub snapshots: Snapshots,
    pub changes: BTreeMap<RelId, Log>,
    pub events: BTreeMap<RelId, Log>,
    run: u64,
    _memory: Reservation,
}

/// The input of one subscription.
pub(super) struct Feed {
    pub sources: Sources,
    meter: Rc<Meter>,
    changes: RefCell<BTreeMap<RelId, Log>>,
    events: RefCell<BTreeMap<RelId, Log>>,
    /// The number of changes since the last moment, also of the tables behind kept views.
    backlog: Cell<usize>,
    moments: RefCell<VecDeque<Moment>>,
    /// Whether the subscription waits for a moment.
    pub waiting: Cell<bool>,
    /// The run of the last moment that was taken.
    pub run: Cell<u64>,
}

impl Feed {
    pub fn new(sources: Sources, meter: &Rc<Meter>, run: u64) -> Rc<Feed> {
        let logs = |rels: &mut dyn Iterator<Item = &RelId>| {
            RefCell::new(rels.map(|rel| (*rel, Log::new(meter))).collect())
        };
        Rc::new(Feed {
            changes: logs(&mut sources.read.iter()),
            events: logs(&mut sources.events.iter().chain(&sources.tick)),
            sources,
            meter: Rc::clone(meter),
            backlog: Cell::new(0),
            moments: RefCell::default(),
            waiting: Cell::new(false),
            run: Cell::new(run),
        })
    }

    /// Waits for the next moment.
    pub fn next(&self) -> impl Future<Output = Moment> {
        std::future::poll_fn(|_| {
            // The rows of one page belong to one run.
            let was_waiting = self.waiting.replace(true);
            let fits = |moment: &mut Moment| was_waiting || moment.run == self.run.get();
            let Some(moment) = self.moments.borrow_mut().pop_front_if(fits) else {
                return Poll::Pending;
            };
            self.waiting.set(false);
            self.run.set(moment.run);
            self.meter.begin_update();
            Poll::Ready(moment)
        })
    }

    pub fn has_moments(&self) -> bool {
        !self.moments.borrow().is_empty()
    }

    /// Whether enough has changed for a moment between runs.
    pub fn is_behind(&self) -> bool {
        self.backlog.get()
            > if self.sources.events.is_empty() {
                0
            } else {
                IDLE_CHANGES
            }
    }

    /// Queues the present state.
    pub fn capture(&self, state: &State, run: u64) {
        let snapshots = self.sources.snapshots(state);
        let take = |logs: &RefCell<BTreeMap<RelId, Log>>| {
            logs.borrow_mut()
                .iter_mut()
                .map(|(rel, log)| (*rel, log.take()))
                .collect()
        };
        // The node copies its recent changes while a snapshot holds them.
        let mut memory = Reservation::new(&self.meter);
        memory.grow(
            snapshots
                .values()
                .flatten()
                .map(|s| s.recent.size())
                .sum::<usize>()
                + 1024,
        );
        let moment = Moment {
            snapshots,
            changes: take(&self.changes),
            events: take(&self.events),
            run,
            _memory: memory,
        };
        self.moments.borrow_mut().push_back(moment);
        self.backlog.set(0);
    }

    fn note_event(&self, rel: RelId, row: &[u8], diff: i64) {
        if let Some(log) = self.events.borrow_mut().get_mut(&rel) {
            log.push(row, diff);
        }
    }
}

/// The feeds of a node's subscriptions.
#[derive(Clone, Default)]
pub(crate) struct Feeds(Vec<Weak<Feed>>);

impl Feeds {
    pub(super) fn add(&mut self, feed: &Rc<Feed>) {
        self.0.retain(|feed| feed.strong_count() > 0);
        self.0.push(Rc::downgrade(feed));
    }

    fn live(&self) -> impl Iterator<Item = Rc<Feed>> {
        self.0
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|feed| !feed.meter.has_overflowed())
    }

    fn of_events(state: &State) -> Vec<Rc<Feed>> {
        state
            .flows()
            .feeds
            .live()
            .filter(|feed| !feed.sources.events.is_empty())
            .collect()
    }

    /// Whether any subscription exists.
    pub(crate) fn any(&self) -> bool {
        self.live().next().is_some()
    }

    /// Records changes of a table or kept view.
    pub(crate) fn changed<'r>(
        &self,
        rel: RelId,
        rows: impl ExactSizeIterator<Item = (&'r Row, i64)> + Clone,
    ) {
        for feed in self
            .live()
            .filter(|feed| feed.sources.watched.contains(&rel))
        {
            feed.backlog.set(feed.backlog.get() + rows.len());
            if let Some(log) = feed.changes.borrow_mut().get_mut(&rel) {
                rows.clone()
                    .for_each(|(row, diff)| log.push(row.as_bytes(), diff));
            }
            // An edge has the rows whose net change has its sign.
            for (edge, _, sign) in feed.sources.edges.iter().filter(|(_, of, _)| *of == rel) {
                rows.clone()
                    .for_each(|(row, diff)| feed.note_event(*edge, row.as_bytes(), diff * sign));
            }
        }
    }

    /// The events that rules must report for the subscriptions.
    pub(crate) fn wanted(state: &State) -> Vec<RelId> {
        Feeds::of_events(state)
            .iter()
            .flat_map(|feed| feed.sources.derived_events())
            .collect()
    }

    /// Records the events of a tick, before its changes are applied.
    pub(crate) fn tick(state: &State, events: &[(RelId, Row)], run: u64) {
        for feed in Feeds::of_events(state) {
            if !feed.sources.edges.is_empty() {
                feed.sources.catch_up(state);
            }
            for wanted in feed.sources.derived_events() {
                let rows = events.iter().filter(|(rel, _)| *rel == wanted);
                rows.for_each(|(rel, row)| feed.note_event(*rel, row.as_bytes(), 1));
            }
            let occurred = feed
                .events
                .borrow()
                .values()
                .any(|log| log.iter().any(|(_, diff)| diff > 0));
            if occurred {
                feed.sources
                    .tick
                    .iter()
                    .for_each(|rel| feed.note_event(*rel, state.tick(), 1));
                feed.sources.compact(state);
                feed.capture(state, run);
            }
            feed.events
                .borrow_mut()
                .values_mut()
                .for_each(|log| drop(log.take()));
        }
    }

    /// Forgets the events of a run that has been rolled back.
    pub(crate) fn roll_back(state: &State, run: u64) {
        Feeds::tick(state, &[], run);
        for feed in Feeds::of_events(state) {
            let mut moments = feed.moments.borrow_mut();
            let logs = moments
                .iter_mut()
                .filter(|moment| moment.run == run)
                .flat_map(|moment| moment.events.values_mut());
            logs.for_each(|log| drop(log.take()));
        }
    }
}
