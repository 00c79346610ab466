//! Carries changes and events from the runs of a node to its subscriptions. A run only appends them to a log.

use super::collections::Log;
use super::context::Snapshots;
use super::meter::{Meter, Reservation};
use super::sources::Sources;
use crate::engine::interpreter::World;
use crate::engine::listeners::{Listener, Listeners};
use crate::engine::state::State;
use crate::ir::RelId;
use crate::packed::Row;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::task::Poll;

/// A subscription to events skips ahead when this many changes have accumulated without an event.
const IDLE_CHANGES: usize = 4_096;

/// A state of the node, and what led to it from the previous moment.
pub(super) struct FeedEntry {
    pub snapshots: Snapshots,
    pub changes: BTreeMap<RelId, Log>,
    pub events: BTreeMap<RelId, Log>,
    run: u64,
    _memory: Reservation,
}

/// The input of one subscription.
pub(crate) struct Feed {
    pub(super) sources: Sources,
    meter: Rc<Meter>,
    changes: RefCell<BTreeMap<RelId, Log>>,
    events: RefCell<BTreeMap<RelId, Log>>,
    /// The number of changes since the last moment, also of the tables behind kept views.
    backlog: Cell<usize>,
    moments: RefCell<VecDeque<FeedEntry>>,
    /// Whether the subscription waits for a moment.
    pub waiting: Cell<bool>,
    /// The run of the last moment that was taken.
    pub run: Cell<u64>,
}

impl Feed {
    pub(super) fn new(sources: Sources, meter: &Rc<Meter>, run: u64) -> Rc<Feed> {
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
    pub(super) fn next(&self) -> impl Future<Output = FeedEntry> {
        std::future::poll_fn(|_| {
            // The rows of one page belong to one run.
            let was_waiting = self.waiting.replace(true);
            let fits = |moment: &mut FeedEntry| was_waiting || moment.run == self.run.get();
            let Some(moment) = self.moments.borrow_mut().pop_front_if(fits) else {
                return Poll::Pending;
            };
            self.waiting.set(false);
            self.run.set(moment.run);
            self.meter.begin_update();
            Poll::Ready(moment)
        })
    }

    pub(crate) fn has_moments(&self) -> bool {
        !self.moments.borrow().is_empty()
    }

    /// Whether enough has changed for a moment between runs.
    pub(crate) fn is_behind(&self) -> bool {
        self.backlog.get()
            > if self.sources.events.is_empty() {
                0
            } else {
                IDLE_CHANGES
            }
    }

    /// Queues the present state.
    pub(crate) fn capture(&self, state: &State, run: u64) {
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
        let moment = FeedEntry {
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

impl Listener for Feed {
    fn is_active(&self) -> bool {
        !self.meter.has_overflowed()
    }

    fn changed(&self, rel: RelId, rows: &mut dyn Iterator<Item = (&Row, i64)>) {
        if !self.sources.watched.contains(&rel) {
            return;
        }
        let mut changes = self.changes.borrow_mut();
        let mut log = changes.get_mut(&rel);
        for (row, diff) in rows {
            self.backlog.set(self.backlog.get() + 1);
            if let Some(log) = &mut log {
                log.push(row.as_bytes(), diff);
            }
            // An edge has the rows whose net change has its sign.
            for (edge, _, sign) in self.sources.edges.iter().filter(|(_, of, _)| *of == rel) {
                self.note_event(*edge, row.as_bytes(), diff * sign);
            }
        }
    }
}

/// The feeds of a node's subscriptions.
pub(crate) type Feeds = Listeners<Feed>;

impl Feeds {
    fn of_events(&self) -> Vec<Rc<Feed>> {
        let feeds = self.active();
        feeds
            .filter(|feed| !feed.sources.events.is_empty())
            .collect()
    }

    /// The events that rules must report for the subscriptions.
    pub(crate) fn wanted(&self) -> Vec<RelId> {
        self.of_events()
            .iter()
            .flat_map(|feed| feed.sources.derived_events())
            .collect()
    }

    /// Records the events of a tick, before its changes are applied.
    pub(crate) fn tick(&self, state: &State, events: &[(RelId, Row)], run: u64) {
        for feed in self.of_events() {
            let has_view_edges = !feed.sources.view_edges.is_empty();
            if has_view_edges || !feed.sources.edges.is_empty() {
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
            // Only the subscription can tell whether an on-demand view has changed.
            if occurred || (has_view_edges && feed.backlog.get() > 0) {
                feed.sources
                    .tick
                    .iter()
                    .for_each(|rel| feed.note_event(*rel, &state.tick(), 1));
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
    pub(crate) fn roll_back(&self, state: &State, run: u64) {
        self.tick(state, &[], run);
        for feed in self.of_events() {
            let mut moments = feed.moments.borrow_mut();
            let logs = moments
                .iter_mut()
                .filter(|moment| moment.run == run)
                .flat_map(|moment| moment.events.values_mut());
            logs.for_each(|log| drop(log.take()));
        }
    }
}
