//! The life of one query: checking, waiting for a flush, running, and updating.

use super::delivery::Delivery;
use super::flush::FlushEvents;
use super::referral::reads_only_replicated_state;
use super::share::MS;
use super::start;
use crate::codec::{feed, json};
use crate::queries::{self, Check};
use crate::server::node::Rules;
use boomfs_io::Io;
use boomfs_wire::{QueryMode, QueryRequest};
use overlog::ir::RelId;
use overlog::node::Node;
use overlog::query::{Limits, Page, Status, Stream};
use overlog::{Prepared, Row};
use std::collections::VecDeque;

/// The kinds of work that have separate shares.
#[derive(Clone, Copy)]
pub(super) enum Class {
    Updates,
    /// One-shot queries and the initial results of subscriptions.
    Scans,
}

/// The length of a slice.
const SLICE_NS: u64 = MS;
/// Steps between two looks at the clock.
const ADVANCE_STEPS: u64 = 2_048;
/// Bounds a slice in the simulator, whose clock stands still during computation.
const ADVANCES_PER_SLICE: usize = 32;
/// How long a query runs before it is offered to a follower. A referral costs its client several times as much.
const TRIAL_NS: u64 = 2 * MS;
/// The default time between the starts of two updates of a subscription.
const UPDATE_INTERVAL_NS: u64 = 20 * MS;
/// An update that takes longer also gets time from the share of scans, so that it catches up.
const MAX_LAG_NS: u64 = 1_000 * MS;

enum Stage {
    New,
    /// The rules have not yet allowed it to start.
    Flushing(Prepared),
    /// `None`: the text must be prepared again.
    Flushed(Option<Prepared>),
    Running(Stream),
}

/// What a slice led to.
pub(crate) enum Outcome {
    Continues,
    /// The rules must be run on this input.
    Asks((RelId, Row)),
    Finished,
}

/// The current or latest update of a subscription.
#[derive(Clone, Copy)]
struct Update {
    started_ns: u64,
    is_done: bool,
}

/// An open query. All times are from the monotonic clock.
pub(crate) struct Job {
    pub delivery: Delivery,
    /// The scheduler's slice count when it last ran.
    pub turn: u64,
    /// When it was last seen not to be waiting for its reader.
    pub unblocked_ns: u64,
    /// The most stored rows during its life. Its budget must not shrink while it processes a mass deletion.
    pub stored_rows: u64,
    request: QueryRequest,
    stage: Stage,
    /// `None` until the initial result is complete.
    update: Option<Update>,
    /// The input that offers it to a follower, if the client accepts that.
    offer: Option<(RelId, Row)>,
    /// Pages that were computed before the offer.
    withheld: VecDeque<Page>,
}

impl Job {
    pub(crate) fn new(
        request: QueryRequest,
        delivery: Delivery,
        offer: Option<(RelId, Row)>,
        now_ns: u64,
    ) -> Job {
        Job {
            delivery,
            turn: 0,
            unblocked_ns: now_ns,
            stored_rows: 0,
            request,
            stage: Stage::New,
            update: None,
            offer,
            withheld: VecDeque::new(),
        }
    }

    pub(crate) fn stream(&self) -> Option<&Stream> {
        match &self.stage {
            Stage::Running(stream) => Some(stream),
            _ => None,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.stream().map_or(0, |stream| stream.bytes() as u64)
    }

    /// Whether it is a subscription that has delivered its initial result.
    pub(crate) fn is_live(&self) -> bool {
        self.update.is_some()
    }

    pub(crate) fn is_between_updates(&self) -> bool {
        self.update.is_some_and(|update| update.is_done)
    }

    /// From when it wants a slice of a class; `None` while it waits for a change, a flush or credit.
    pub(crate) fn due_ns(&self, node: &Node, class: Class) -> Option<u64> {
        let interval_ns = match self.request.interval_ms {
            0 => UPDATE_INTERVAL_NS,
            ms => u64::from(ms) * MS,
        };
        let due_ns = match (class, self.update) {
            (Class::Scans, None) | (Class::Updates, Some(Update { is_done: false, .. })) => 0,
            (Class::Scans, Some(update)) if !update.is_done => update.started_ns + MAX_LAG_NS,
            (Class::Updates, Some(update)) if node.has_work(self.stream()?) => {
                update.started_ns + interval_ns
            }
            _ => return None,
        };
        (self.delivery.has_credit() && !matches!(self.stage, Stage::Flushing(_))).then_some(due_ns)
    }

    /// Ends the wait for a flush. `late` names the sessions that did not answer.
    pub(crate) fn release(&mut self, late: &[String]) -> Result<(), String> {
        if let Stage::Flushing(query) = &self.stage {
            // The trace is copied when the query is prepared, so that copy lacks what was flushed.
            let read = overlog::plan::graph::reads_through(&query.program, &query.rule.body);
            let is_stale = read
                .iter()
                .any(|rel| query.program.relation(*rel).name.starts_with("trace_"));
            self.stage = Stage::Flushed((!is_stale).then(|| query.clone()));
        }
        if !late.is_empty() {
            let late = late.join(", ");
            let problem =
                format!("the result may lack the latest changes by {late}: not flushed in time");
            // A subscription gets those changes later.
            if !self.request.mode.is_subscription() {
                Check::Flush.refuse(&self.request.text, &problem)?;
            }
            self.delivery.report_progress(Some(problem));
        }
        Ok(())
    }

    /// Runs one slice. `flush` has the events and this query's number for them.
    pub(crate) fn work(
        &mut self,
        rules: &mut Rules,
        io: &Io,
        limits: Limits,
        flush: Option<(FlushEvents, u64)>,
    ) -> Result<Outcome, String> {
        let query = match &mut self.stage {
            Stage::Running(_) | Stage::Flushing(_) => {
                return self.advance(&mut rules.node, io, limits);
            }
            Stage::Flushed(query) => query.take(),
            Stage::New => None,
        };
        let query = query.map_or_else(
            || start::prepare(rules, &self.request.text, io.now_ns()),
            Ok,
        )?;
        if matches!(self.stage, Stage::New) {
            if self.request.mode.is_subscription() {
                queries::refuse_fixed_time(&query)?;
            }
            queries::refuse_totals_with_trash(&mut rules.node, &query, &self.request.text)?;
        }
        if let (Stage::New, Some((events, number)), true) = (&self.stage, flush, self.request.flush)
        {
            let input = events.reads(number, &query);
            self.stage = Stage::Flushing(query);
            return Ok(Outcome::Asks(input));
        }
        let (mut stream, columns) = start::start(&mut rules.node, &query, &self.request, limits)?;
        let mut offer = self.offer.take();
        offer.take_if(|_| !reads_only_replicated_state(&query));
        if offer.is_some() && self.finishes_trial(&mut rules.node, &mut stream, io)? {
            offer = None;
        }
        (self.stage, self.delivery.columns) = (Stage::Running(stream), columns);
        match offer {
            Some(input) => Ok(Outcome::Asks(input)),
            None => self.advance(&mut rules.node, io, limits),
        }
    }

    /// Runs the query briefly, without sending rows.
    fn finishes_trial(
        &mut self,
        node: &mut Node,
        stream: &mut Stream,
        io: &Io,
    ) -> Result<bool, String> {
        let until_ns = io.mono_ns() + TRIAL_NS;
        while self.withheld.len() < ADVANCES_PER_SLICE && io.mono_ns() < until_ns {
            let page = node.advance(stream, ADVANCE_STEPS)?;
            let is_last = page.status == Status::Finished;
            self.withheld.push_back(page);
            if is_last {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn advance(&mut self, node: &mut Node, io: &Io, limits: Limits) -> Result<Outcome, String> {
        let Stage::Running(stream) = &mut self.stage else {
            return Ok(Outcome::Continues);
        };
        let started_ns = io.mono_ns();
        self.unblocked_ns = started_ns;
        if let Some(update) = self.update.as_mut().filter(|update| update.is_done) {
            *update = Update {
                started_ns,
                is_done: false,
            };
        }
        stream.set_limits(limits);
        for _ in 0..ADVANCES_PER_SLICE {
            let mut page = match self.withheld.pop_front() {
                Some(page) => page,
                None => node.advance(stream, ADVANCE_STEPS)?,
            };
            let is_feed = self.request.mode == QueryMode::Feed;
            // A feed serves all views of an observer, so one row must not end it.
            for problem in stream.take_warnings().iter().filter(|_| !is_feed) {
                Check::Expression.refuse(&self.request.text, problem)?;
            }
            if self.request.mode.is_subscription() && !is_feed && self.update.is_none() {
                page.added.sort_unstable();
            }
            self.delivery.send(
                &page,
                if is_feed {
                    feed::encode
                } else {
                    json::packed_rows
                },
            )?;
            match page.status {
                Status::Finished => return Ok(Outcome::Finished),
                Status::UpToDate => {
                    let started_ns = self.update.map_or(started_ns, |update| update.started_ns);
                    self.update = Some(Update {
                        started_ns,
                        is_done: true,
                    });
                    break;
                }
                Status::Working
                    if io.mono_ns() >= started_ns + SLICE_NS || !self.delivery.may_send() =>
                {
                    break;
                }
                Status::Working => {}
            }
        }
        Ok(Outcome::Continues)
    }
}
