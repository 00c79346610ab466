//! Ad-hoc queries and subscriptions on a running node.
//!
//! A query reads snapshots of the node's arrangements and runs as a coroutine, one slice for each call of
//! [`Node::advance`], so the node can keep running in between. Its rules are rewritten (`rewrite`), ordered by cost
//! (`planner`, `access`) and executed as nested loops (`runner`). A subscription then follows the changes of the same
//! arrangements with delta joins (`delta`, `maintain`).

mod access;
mod catalog;
mod clause;
mod collections;
mod context;
mod delta;
mod evaluate;
mod explain;
mod feed;
mod groups;
mod maintain;
mod meter;
mod paths;
mod planner;
mod ranking;
mod rewrite;
mod runner;
mod scan;
mod select;
mod sources;
mod statistics;
mod subscription;
mod table;

use crate::Prepared;
use crate::engine::flows::ids;
use crate::engine::machine::World;
use crate::ir::{RelId, Rule};
use crate::node::Node;
use crate::packed::Row;
use crate::plan::graph::reads_through;
use catalog::{check_size, relations};
use context::{Context, Task, boxed};
use feed::Feed;
use meter::Meter;
use sources::Sources;
use std::rc::Rc;
use std::task::{Poll, Waker};

pub(crate) use feed::Feeds;
pub(crate) use meter::Garbage;
pub use paths::Tree;

/// The budget of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Units of work; reading a row is one. A subscription has this many for each update.
    pub steps: u64,
    /// Bytes of intermediate results and queued changes.
    pub bytes: usize,
}

/// Which rows of a result are returned, and in what order.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The columns to order by, each with whether it descends. Ties are ordered by the whole row. Without any, rows are
    /// streamed as they are found.
    pub order: Vec<(usize, bool)>,
    /// The most rows to return.
    pub limit: Option<u64>,
}

/// How far a stream is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Status {
    /// More rows may follow without any change of the node.
    #[default]
    Working,
    /// The pages of a subscription so far add up to its result as of [`Page::run`].
    UpToDate,
    /// The result is complete.
    Finished,
}

/// The output of one slice.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Rows of the result.
    pub added: Vec<Row>,
    /// Rows that left a subscription's result.
    pub removed: Vec<Row>,
    /// The run after which the rows hold.
    pub run: u64,
    /// How far the stream is.
    pub status: Status,
}

/// A running query or subscription. Dropping it cancels it.
pub struct Stream {
    context: Rc<Context>,
    /// The coroutine, or how it ended.
    task: Result<Task<'static, ()>, Result<(), String>>,
    feed: Option<Rc<Feed>>,
    run: u64,
}

impl Stream {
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
pub struct Database(Rc<Context>);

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
    pub async fn spend(&self, steps: u64) -> Result<(), String> {
        self.0.meter.tick(steps as usize).await;
        self.0.meter.check()
    }
}

/// Runs a function that recurses to a depth that the query decides.
fn with_stack<R>(f: impl FnOnce() -> R) -> R {
    stacker::maybe_grow(512 << 10, 4 << 20, f)
}

impl Node {
    /// Declares a view of paths for the planner.
    pub fn set_tree(&mut self, tree: Tree) {
        self.tree = Some(tree);
    }

    /// Starts a query on the present state.
    ///
    /// # Errors
    /// The query reads an event or a view that has not converged, or is too large to plan.
    pub fn select(
        &mut self,
        query: &Prepared,
        selection: &Selection,
        limits: Limits,
    ) -> Result<Stream, String> {
        let context = self.context(query, &at_rest(query, self.sources(query))?, limits, false)?;
        let (rule, selection) = (query.rule.clone(), selection.clone());
        Ok(self.stream(Rc::clone(&context), None, async move {
            context
                .select(
                    &context.catalog.clause(&rule, true),
                    &selection,
                    &mut |row| context.emit(row, true),
                )
                .await
        }))
    }

    /// Subscribes to a query: its present result if `initial`, and then its changes. If the query reads events, its
    /// rows are returned as they occur and are never removed.
    ///
    /// # Errors
    /// The query reads a view that has not converged, or is too large to plan.
    pub fn follow(
        &mut self,
        query: &Prepared,
        initial: bool,
        limits: Limits,
    ) -> Result<Stream, String> {
        let sources = self.sources(query);
        let incremental = sources.events.is_empty();
        let sources = if incremental {
            at_rest(query, sources)?
        } else {
            sources
        };
        let context = self.context(query, &sources, limits, incremental)?;
        let (feed, rule) = (
            Feed::new(sources, &context.meter, self.runs),
            query.rule.clone(),
        );
        self.state.flows_mut().feeds.add(&feed);
        Ok(
            self.stream(Rc::clone(&context), Some(Rc::clone(&feed)), async move {
                let clause = context.catalog.clause(&rule, true);
                match incremental {
                    true => context.follow_changes(clause, &feed, initial).await,
                    false => context.follow_events(clause, &feed).await,
                }
            }),
        )
    }

    /// Describes how [`Node::select`] would run a query, with estimates of rows and steps.
    ///
    /// # Errors
    /// As for [`Node::follow`].
    pub fn explain(
        &mut self,
        query: &Prepared,
        selection: &Selection,
    ) -> Result<Vec<String>, String> {
        let context = self.context(
            query,
            &self.sources(query),
            Limits { steps: 0, bytes: 0 },
            false,
        )?;
        // All plans share one search budget, because this does not yield.
        context.searched.set(Some(0));
        Ok(with_stack(|| {
            context.explain(&context.catalog.clause(&query.rule, true), selection)
        }))
    }

    /// Starts a coroutine on the present state of everything that a query depends on. Its rows are the result.
    ///
    /// # Errors
    /// As for [`Node::select`].
    pub fn task<F: Future<Output = Result<Vec<Row>, String>> + 'static>(
        &mut self,
        query: &Prepared,
        limits: Limits,
        start: impl FnOnce(Database) -> F,
    ) -> Result<Stream, String> {
        let sources = Sources::of(
            &query.program,
            reads_through(&query.program, &query.rule.body),
            self.tree.as_ref(),
        );
        let context = self.context(query, &at_rest(query, sources)?, limits, false)?;
        let rows = start(Database(Rc::clone(&context)));
        Ok(self.stream(Rc::clone(&context), None, async move {
            for row in rows.await? {
                context.emit(row.as_bytes(), true);
                context.meter.tick(0).await;
            }
            Ok(())
        }))
    }

    /// Whether [`Node::advance`] would make progress.
    pub fn has_work(&self, stream: &Stream) -> bool {
        let is_idle =
            |feed: &Rc<Feed>| feed.waiting.get() && !feed.is_behind() && !feed.has_moments();
        !stream.feed.as_ref().is_some_and(is_idle) || stream.context.meter.has_overflowed()
    }

    /// Runs a stream of this node for about `steps`, or until a page is full. Changes that arrive between calls are
    /// queued and combined.
    ///
    /// # Errors
    /// The query failed or exceeded its budget. The stream has ended.
    pub fn advance(&mut self, stream: &mut Stream, steps: u64) -> Result<Page, String> {
        if let Poll::Ready(outcome) = self.poll(stream, steps) {
            (stream.task, stream.feed) = (Err(outcome), None);
        }
        let status = match (&stream.task, &stream.feed) {
            (Err(outcome), _) => outcome.clone().map(|()| Status::Finished)?,
            (_, Some(feed)) if feed.waiting.get() && !feed.has_moments() => Status::UpToDate,
            _ => Status::Working,
        };
        let run = stream
            .feed
            .as_ref()
            .map_or(stream.run, |feed| feed.run.get());
        Ok(Page {
            run,
            status,
            ..stream.context.page.take().0
        })
    }

    fn poll(&self, stream: &mut Stream, steps: u64) -> Poll<Result<(), String>> {
        let (Ok(task), meter) = (&mut stream.task, &stream.context.meter) else {
            return Poll::Pending;
        };
        if let Some(feed) = stream.feed.as_ref().filter(|feed| feed.waiting.get()) {
            if feed.is_behind() {
                feed.capture(&self.state, self.runs);
            }
            feed.sources.check(&self.state)?;
        }
        meter.check()?;
        // Work that rules did on this thread is not the query's.
        crate::eval::take_handled();
        meter.begin_slice(steps);
        let outcome = task
            .as_mut()
            .poll(&mut std::task::Context::from_waker(Waker::noop()));
        meter.check()?;
        // Memory is freed at least as fast as a query can allocate it.
        self.garbage.reclaim(steps as usize / 4);
        outcome
    }

    /// Frees part of the memory of ended queries. Returns whether more is left.
    pub fn reclaim(&mut self, steps: u64) -> bool {
        self.garbage.reclaim(steps as usize)
    }

    /// An upper bound of the rows in all tables and kept views.
    pub fn stored_rows(&mut self) -> u64 {
        ids(self.program())
            .map(|rel| self.estimated_rows(rel))
            .sum()
    }

    /// An upper bound of the rows of a table or kept view: old versions count until batches are merged.
    pub fn estimated_rows(&mut self, rel: RelId) -> u64 {
        let primary = self.state.indexes().of(rel).first();
        primary.map_or(0, |id| self.state.snapshot(*id).updates() as u64)
    }

    /// The approximate size of all arrangements of a table or kept view.
    pub fn stored_bytes(&mut self, rel: RelId) -> u64 {
        self.state
            .indexes()
            .of(rel)
            .iter()
            .map(|id| self.state.snapshot(*id).bytes() as u64)
            .sum()
    }

    fn sources(&self, query: &Prepared) -> Sources {
        Sources::of(
            &query.program,
            relations(&query.rule.body),
            self.tree.as_ref(),
        )
    }

    fn context(
        &self,
        query: &Prepared,
        sources: &Sources,
        limits: Limits,
        incremental: bool,
    ) -> Result<Rc<Context>, String> {
        check_size(&query.rule)?;
        let (snapshots, meter) = (
            sources.snapshots(&self.state),
            Meter::new(limits, &self.garbage),
        );
        sources.check(&self.state)?;
        Context::new(
            &query.program,
            self.state.indexes(),
            snapshots,
            self.tree.as_ref(),
            meter,
            incremental,
        )
        .map(Rc::new)
    }

    fn stream(
        &self,
        context: Rc<Context>,
        feed: Option<Rc<Feed>>,
        task: impl Future<Output = Result<(), String>> + 'static,
    ) -> Stream {
        Stream {
            context,
            task: Ok(boxed(task)),
            feed,
            run: self.runs,
        }
    }
}

/// Fails if a source exists only during a tick.
fn at_rest(query: &Prepared, sources: Sources) -> Result<Sources, String> {
    match sources.events.first().or(sources.tick.as_ref()) {
        Some(rel) => Err(format!(
            "{} is an event and has no stored rows; watch the query to see events as they occur",
            query.program.relation(*rel).name
        )),
        None => Ok(sources),
    }
}
