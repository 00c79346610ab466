//! Starts and advances queries and subscriptions.

use super::api::{Limits, Page, Selection};
use super::catalog::{check_size, relations};
use super::context::{Context, boxed, with_stack};
use super::feed::{Feed, Feeds};
use super::meter::{Garbage, Meter};
use super::paths::Tree;
use super::sources::Sources;
use super::stream::{Database, Stream};
use crate::Prepared;
use crate::engine::interpreter::World;
use crate::engine::state::State;
use crate::packed::Row;
use crate::plan::equalities;
use crate::plan::graph::reads_through;
use crate::visit::atoms;
use std::rc::Rc;

/// The parts of a node that its queries use. `Node` has the same methods, and documents them.
pub(crate) struct Executor<'a> {
    pub state: &'a State,
    pub feeds: &'a mut Feeds,
    pub tree: Option<&'a Tree>,
    pub garbage: &'a Garbage,
    pub runs: u64,
}

impl Executor<'_> {
    pub(crate) fn select(
        &self,
        query: &Prepared,
        selection: &Selection,
        limits: Limits,
    ) -> Result<Stream, String> {
        let query = &*equalities::of_query(query);
        let context = self.context(
            query,
            &require_stored(query, self.sources(query))?,
            limits,
            false,
        )?;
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

    pub(crate) fn follow(
        &mut self,
        query: &Prepared,
        initial: bool,
        limits: Limits,
    ) -> Result<Stream, String> {
        let query = &*equalities::of_query(query);
        let sources = self.sources(query);
        let incremental = sources.events.is_empty();
        let sources = if incremental {
            require_stored(query, sources)?
        } else {
            sources
        };
        let maintains_views = incremental || !sources.view_edges.is_empty();
        let context = self.context(query, &sources, limits, maintains_views)?;
        let (feed, rule) = (self.feed(sources, &context), query.rule.clone());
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

    pub(crate) fn follow_relations(
        &mut self,
        query: &Prepared,
        limits: Limits,
    ) -> Result<Stream, String> {
        let sources = require_stored(query, self.sources(query))?;
        let context = self.context(query, &sources, limits, true)?;
        let rels = Vec::from_iter(atoms(&query.rule.body).map(|atom| atom.rel));
        let feed = self.feed(sources, &context);
        Ok(
            self.stream(Rc::clone(&context), Some(Rc::clone(&feed)), async move {
                context.follow_relations(&rels, &feed).await
            }),
        )
    }

    fn feed(&mut self, sources: Sources, context: &Context) -> Rc<Feed> {
        let feed = Feed::new(sources, &context.meter, self.runs);
        self.feeds.add(Rc::clone(&feed));
        self.state.flows_mut().listeners.add(feed.clone());
        feed
    }

    pub(crate) fn explain(
        &self,
        query: &Prepared,
        selection: &Selection,
    ) -> Result<Vec<String>, String> {
        let query = &*equalities::of_query(query);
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

    pub(crate) fn task<F: Future<Output = Result<Vec<Row>, String>> + 'static>(
        &self,
        query: &Prepared,
        limits: Limits,
        start: impl FnOnce(Database) -> F,
    ) -> Result<Stream, String> {
        let sources = Sources::of(
            &query.program,
            reads_through(&query.program, &query.rule.body),
            self.tree,
        );
        let context = self.context(query, &require_stored(query, sources)?, limits, false)?;
        context.warnings.is_muted.set(true);
        let rows = start(Database(Rc::clone(&context)));
        Ok(self.stream(Rc::clone(&context), None, async move {
            for row in rows.await? {
                context.emit(row.as_bytes(), true);
                context.meter.tick(0).await;
            }
            Ok(())
        }))
    }

    pub(crate) fn advance(&self, stream: &mut Stream, steps: u64) -> Result<Page, String> {
        if let Some(feed) = stream.feed.as_ref().filter(|feed| feed.waiting.get()) {
            if feed.is_behind() {
                feed.capture(self.state, self.runs);
            }
            if let Err(why) = feed.sources.check(self.state) {
                stream.end(Err(why));
            }
        }
        let page = stream.resume(steps)?;
        // Memory is freed at least as fast as a query can allocate it.
        self.garbage.reclaim(steps as usize / 4);
        Ok(page)
    }

    pub(super) fn sources(&self, query: &Prepared) -> Sources {
        Sources::of(&query.program, relations(&query.rule.body), self.tree)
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
            sources.snapshots(self.state),
            Meter::new(limits, self.garbage),
        );
        sources.check(self.state)?;
        Context::new(
            &query.program,
            self.state.indexes(),
            snapshots,
            self.tree,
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
fn require_stored(query: &Prepared, sources: Sources) -> Result<Sources, String> {
    match sources.events.first().or(sources.tick.as_ref()) {
        Some(rel) => Err(format!(
            "{} is an event and has no stored rows; watch the query to see events as they occur",
            query.program.relation(*rel).name
        )),
        None => Ok(sources),
    }
}
