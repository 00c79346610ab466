//! The handles of running queries.

use super::api::{Limits, Page, Selection, Status};
use super::collections;
use super::context::{Context, Task, boxed};
use super::feed::Feed;
use crate::ir::Rule;
use crate::packed::Row;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A running query or subscription. Dropping it cancels it.
pub struct Stream {
    pub(super) context: Rc<Context>,
    /// The coroutine, or how it ended.
    pub(super) task: Result<Task<'static, ()>, Result<(), String>>,
    pub(super) feed: Option<Rc<Feed>>,
    pub(super) run: u64,
}

impl Stream {
    pub(crate) fn has_work(&self) -> bool {
        let is_idle =
            |feed: &Rc<Feed>| feed.waiting.get() && !feed.is_behind() && !feed.has_moments();
        !self.feed.as_ref().is_some_and(is_idle) || self.context.meter.has_overflowed()
    }

    /// Runs the coroutine for one slice.
    pub(super) fn resume(&mut self, steps: u64) -> Result<Page, String> {
        if let Poll::Ready(outcome) = self.poll(steps) {
            self.end(outcome);
        }
        let status = match (&self.task, &self.feed) {
            (Err(outcome), _) => outcome.clone().map(|()| Status::Finished)?,
            (_, Some(feed)) if feed.waiting.get() && !feed.has_moments() => Status::UpToDate,
            _ => Status::Working,
        };
        let page = self.context.page.take().0;
        page.added.iter().try_for_each(Row::check_depth)?;
        Ok(Page {
            run: self.feed.as_ref().map_or(self.run, |feed| feed.run.get()),
            status,
            ..page
        })
    }

    pub(super) fn end(&mut self, outcome: Result<(), String>) {
        (self.task, self.feed) = (Err(outcome), None);
    }

    fn poll(&mut self, steps: u64) -> Poll<Result<(), String>> {
        let (Ok(task), meter) = (&mut self.task, &self.context.meter) else {
            return Poll::Pending;
        };
        meter.check()?;
        // Work that rules did on this thread is not the query's.
        crate::eval::take_handled();
        meter.begin_slice(steps);
        let outcome = task
            .as_mut()
            .poll(&mut std::task::Context::from_waker(Waker::noop()));
        meter.check()?;
        outcome
    }

    /// The warnings since the last call: the first failed expression of each view or helper, or of a subscription's
    /// updates. Such an expression drops its row, whereas one in the query itself is an error.
    pub fn take_warnings(&mut self) -> Vec<String> {
        self.context.warnings.take()
    }

    /// The memory that it holds.
    pub fn bytes(&self) -> usize {
        self.context.meter.bytes()
    }

    /// The work that it has done.
    pub fn steps(&self) -> u64 {
        self.context.meter.steps()
    }

    /// Changes its budget.
    pub fn set_limits(&self, limits: Limits) {
        self.context.meter.limits.set(limits);
    }
}

/// One state of a node, for a coroutine that runs several queries on it.
#[derive(Clone)]
pub struct Database(pub(super) Rc<Context>);

impl Database {
    /// Up to `limit` distinct rows of a rule, sorted. An expression without a value drops its binding.
    ///
    /// # Errors
    /// The rule reads a relation that the task's query does not depend on.
    pub async fn rows(&self, rule: &Rule, limit: Option<u64>) -> Result<Vec<Row>, String> {
        let (context, mut rows) = (&self.0, Vec::new());
        let (clause, mut sorted) = (
            context.catalog.clause(rule, false),
            collections::Map::new(&context.meter),
        );
        let selection = Selection {
            order: Vec::new(),
            limit,
        };
        context.meter.tick(200).await;
        boxed(context.select(&clause, &selection, &mut |row| _ = sorted.insert(row, ()))).await?;
        while let Some((row, ())) = sorted.pop_first() {
            rows.push(Row::from_bytes(row.into()));
            context.meter.tick(1).await;
        }
        Ok(rows)
    }

    /// Charges the coroutine's own work, and yields if the slice is used up.
    ///
    /// # Errors
    /// The budget is exceeded.
    pub(crate) async fn spend(&self, steps: u64) -> Result<(), String> {
        self.0.meter.tick(steps as usize).await;
        self.0.meter.check()
    }
}
