//! The queries and subscriptions of a node.

use super::Node;
use crate::Prepared;
use crate::engine::dataflows::ids;
use crate::engine::interpreter::World;
use crate::ir::RelId;
use crate::packed::Row;
use crate::query::{Budget, Database, Executor, Limits, Page, Selection, Stream, Tree};

impl Node {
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
        self.executor().select(query, selection, limits)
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
        self.executor().follow(query, initial, limits)
    }

    /// Subscribes to all rows of the relations that the atoms of a query name. The query itself is not evaluated. Each
    /// row starts with the position of its atom, and an update may add and remove the same row.
    ///
    /// # Errors
    /// A relation is an event.
    #[doc(hidden)]
    pub fn follow_relations(&mut self, query: &Prepared, limits: Limits) -> Result<Stream, String> {
        self.executor().follow_relations(query, limits)
    }

    /// Whether [`Node::advance`] would make progress.
    pub fn has_work(&self, stream: &Stream) -> bool {
        stream.has_work()
    }

    /// Runs a stream of this node for about `steps`, or until a page is full. Changes that arrive between calls are
    /// queued and combined.
    ///
    /// # Errors
    /// The query failed or exceeded its budget. The stream has ended.
    pub fn advance(&mut self, stream: &mut Stream, steps: u64) -> Result<Page, String> {
        self.executor().advance(stream, steps)
    }

    /// Frees part of the memory of ended queries. Returns whether more is left.
    pub fn reclaim(&mut self, steps: u64) -> bool {
        self.garbage.reclaim(steps as usize)
    }
}

#[doc(hidden)]
impl Node {
    /// Declares a view of paths for the planner.
    pub fn set_tree(&mut self, tree: Tree) {
        self.tree = Some(tree);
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
        self.executor().explain(query, selection)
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
        self.executor().task(query, limits, start)
    }

    /// The sorted result of a query, computed without interruption.
    ///
    /// # Errors
    /// As for [`Node::select`] and [`Node::advance`].
    pub fn select_all(&mut self, query: &Prepared, budget: Budget) -> Result<Vec<Row>, String> {
        self.executor().collect(query, budget)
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

    fn executor(&mut self) -> Executor<'_> {
        Executor {
            state: &self.state,
            feeds: &mut self.feeds,
            tree: self.tree.as_ref(),
            garbage: &self.garbage,
            runs: self.runs,
        }
    }
}
