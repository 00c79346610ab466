//! Adapters that turn the pages of a stream into whole, sorted results.
//!
//! Their callers do not call `Node::reclaim`. Each stream therefore starts with a garbage list that is dropped at once,
//! which makes it free its collections immediately.

use super::api::{Limits, Selection, Status};
use super::executor::{Executor, require_stored};
use super::meter::{Garbage, Reservation};
use super::stream::Stream;
use crate::Prepared;
use crate::packed::Row;
use std::collections::{BTreeMap, BTreeSet};

/// The slices of a subscription. Each also frees a proportional part of the node's garbage.
const SLICE_STEPS: u64 = 1 << 16;

/// A query's resource limits.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The maximum number of result rows.
    pub rows: u64,
    /// The maximum work, as in [`Limits::steps`].
    pub steps: u64,
    /// The approximate memory limit, in bytes. The result counts.
    pub bytes: usize,
}

impl Default for Budget {
    /// One million result rows, one billion steps and 512 MiB.
    fn default() -> Budget {
        Budget {
            rows: 1_000_000,
            steps: 1_000_000_000,
            bytes: 512 << 20,
        }
    }
}

impl Budget {
    fn limits(self, bytes: usize) -> Limits {
        let steps = self.steps;
        Limits { steps, bytes }
    }
}

/// The status of a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// More steps are needed.
    Pending,
    /// The sorted result.
    Done(Vec<Row>),
    /// Why there is no result.
    Failed(String),
}

/// A running query that collects its result. It reads the state as of its creation.
pub struct Query {
    stream: Stream,
    budget: Budget,
    rows: Vec<Row>,
    memory: Reservation,
}

impl Query {
    pub(crate) fn start(
        executor: Executor<'_>,
        query: &Prepared,
        budget: Budget,
    ) -> Result<Query, String> {
        let garbage = &Garbage::default();
        // One more row shows that the result is too large.
        let selection = Selection {
            order: Vec::new(),
            limit: budget.rows.checked_add(1),
        };
        let executor = Executor {
            garbage,
            ..executor
        };
        let stream = executor.select(query, &selection, budget.limits(budget.bytes))?;
        Ok(Query {
            memory: Reservation::new(&stream.context.meter),
            stream,
            budget,
            rows: Vec::new(),
        })
    }

    /// The approximate memory in use, in bytes.
    #[must_use]
    pub fn kept(&self) -> usize {
        self.stream.bytes()
    }

    /// Sets the memory limit to the share that other queries leave free.
    pub fn may_keep(&mut self, bytes: usize) {
        self.stream.set_limits(self.budget.limits(bytes));
    }

    /// Works for about `steps`.
    pub fn step(&mut self, steps: u64) -> Progress {
        match self.collect(steps) {
            Ok(false) => Progress::Pending,
            Ok(true) => Progress::Done(std::mem::take(&mut self.rows)),
            Err(why) => Progress::Failed(why),
        }
    }

    pub(crate) fn finish(mut self) -> Result<Vec<Row>, String> {
        while !self.collect(u64::MAX)? {}
        Ok(self.rows)
    }

    /// Takes pages for about `steps`. Returns whether the result is complete.
    fn collect(&mut self, steps: u64) -> Result<bool, String> {
        let until = self.stream.steps().saturating_add(steps);
        loop {
            let left = until.saturating_sub(self.stream.steps());
            let page = self.stream.resume(left)?;
            let size = |row: &Row| size_of::<Row>() + row.as_bytes().len();
            self.memory.grow(page.added.iter().map(size).sum());
            self.memory.meter.check()?;
            self.rows.extend(page.added);
            if self.rows.len() as u64 > self.budget.rows {
                return Err(format!(
                    "the result has more than {} rows; narrow the query, or raise its limit",
                    self.budget.rows
                ));
            }
            if page.status == Status::Finished {
                self.rows.sort_unstable();
                return Ok(true);
            }
            if self.stream.steps() >= until {
                return Ok(false);
            }
        }
    }
}

/// A query whose answer is kept up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subscription(u64);

/// The streams that a node holds for its [`Subscription`]s.
#[derive(Default)]
pub(crate) struct Subscriptions {
    streams: BTreeMap<Subscription, Stream>,
    added: u64,
}

impl Executor<'_> {
    /// Follows a query of stored relations. As in a view, a failing expression only drops its binding.
    pub fn subscribe(self, query: &Prepared) -> Result<Stream, String> {
        require_stored(query, self.sources(query))?;
        let garbage = &Garbage::default();
        let limits = Budget::default().limits(usize::MAX);
        let stream = Executor { garbage, ..self }.follow(query, true, limits)?;
        stream.context.strict.set(false);
        Ok(stream)
    }
}

impl Subscriptions {
    pub fn add(&mut self, stream: Stream) -> Subscription {
        self.added += 1;
        self.streams.insert(Subscription(self.added), stream);
        Subscription(self.added)
    }

    pub fn remove(&mut self, subscription: Subscription) {
        self.streams.remove(&subscription);
    }

    /// Brings a stream up to date, and returns the net additions and removals of its pages.
    pub fn changes(
        &mut self,
        executor: &Executor<'_>,
        subscription: Subscription,
    ) -> Result<(Vec<Row>, Vec<Row>), String> {
        let Some(stream) = self.streams.get_mut(&subscription) else {
            return Ok(Default::default());
        };
        // Advancing would end the stream, whereas now it keeps queueing changes.
        if let Some(feed) = &stream.feed {
            feed.sources.catch_up(executor.state);
            feed.sources.check(executor.state)?;
        }
        // Only this call's growth is limited, so that a large backlog cannot end the subscription.
        let budget = Budget::default();
        stream.set_limits(budget.limits(stream.bytes().saturating_add(budget.bytes)));
        let (mut added, mut removed) = (BTreeSet::new(), BTreeSet::new());
        while stream.has_work() {
            let page = executor.advance(stream, SLICE_STEPS)?;
            removed.extend(page.removed.into_iter().filter(|row| !added.remove(row)));
            added.extend(page.added.into_iter().filter(|row| !removed.remove(row)));
        }
        stream.set_limits(budget.limits(usize::MAX));
        Ok((Vec::from_iter(added), Vec::from_iter(removed)))
    }
}
