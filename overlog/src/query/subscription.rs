//! The coroutines of subscriptions: to the changes of a result, and to events.

use super::api::Selection;
use super::catalog::relations;
use super::clause::Clause;
use super::collections::Log;
use super::context::{Context, Snapshots, Task, boxed};
use super::delta::{Changes, opaque};
use super::feed::Feed;
use super::maintain::Component;
use super::table::Table;
use crate::ir::RelId;
use crate::packed;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

impl Context {
    /// Emits the result of a clause if `initial`, and then its changes.
    pub(super) async fn follow_changes(
        &self,
        mut clause: Rc<Clause>,
        feed: &Feed,
        initial: bool,
    ) -> Result<(), String> {
        // If every binding is a row of its own, the result need not be stored.
        if !self.catalog.is_distinct(&clause) || opaque(&clause).next().is_some() {
            let columns = clause.head.len();
            clause = Rc::new(Clause::copy_of(self.catalog.define(clause, false), columns));
        }
        let mut components = Vec::new();
        self.load_views(&clause, &[], &mut components).await?;
        if initial {
            self.select(&clause, &Selection::default(), &mut |row| {
                self.emit(row, true)
            })
            .await?;
        }
        self.strict.set(false);
        loop {
            let moment = feed.next().await;
            let mut changes = self.advance(moment.snapshots, moment.changes).await;
            self.update_views(&[&clause], &mut components, &mut changes)
                .await?;
            let net = self.net_delta(&clause, &changes).await?;
            // Removals come first, so that a consumer that stores rows by key sees a replacement in order.
            for added in [false, true] {
                for (row, diff) in net.iter() {
                    if (*diff > 0) == added {
                        self.emit(row, added);
                    }
                    self.meter.tick(1).await;
                }
            }
            self.commit().await;
        }
    }

    /// Emits the rows of some relations and then their changes, each after the position of its relation.
    pub(super) async fn follow_relations(&self, rels: &[RelId], feed: &Feed) -> Result<(), String> {
        let columns = |rel: &RelId| self.catalog.program.relation(*rel).columns.len();
        let copies = Vec::from_iter(
            rels.iter()
                .map(|rel| Rc::new(Clause::copy_of(*rel, columns(rel)))),
        );
        let (mut components, mut tagged) = (Vec::new(), Vec::new());
        let mut emit = |at: usize, row: &[u8], diff: i64| {
            tagged.clear();
            packed::pack_int(at as i64, &mut tagged);
            tagged.extend_from_slice(row);
            (0..diff.abs()).for_each(|_| self.emit(&tagged, diff > 0));
        };
        self.strict.set(false);
        for (at, copy) in copies.iter().enumerate() {
            self.load_views(copy, &[], &mut components).await?;
            self.select(copy, &Selection::default(), &mut |row| emit(at, row, 1))
                .await?;
        }
        if components.is_empty() {
            self.tables.take();
        }
        loop {
            let mut moment = feed.next().await;
            let changes = if components.is_empty() {
                // Without views, the node's own log is passed on and no snapshot is held.
                moment.snapshots.clear();
                moment
                    .changes
                    .into_iter()
                    .map(|(rel, log)| (rel, Rc::new(log)))
                    .collect()
            } else {
                let mut changes = self.advance(moment.snapshots, moment.changes).await;
                let clauses = Vec::from_iter(copies.iter().map(Rc::as_ref));
                self.update_views(&clauses, &mut components, &mut changes)
                    .await?;
                changes
            };
            for (at, rel) in rels.iter().enumerate() {
                for (row, diff) in changes.get(rel).into_iter().flat_map(|log| log.iter()) {
                    emit(at, row, diff);
                    self.meter.tick(1).await;
                }
            }
            drop(changes);
            self.commit().await;
        }
    }

    /// Maintains the views that [`Context::load_views`] has loaded for some clauses, and adds their changes.
    async fn update_views(
        &self,
        clauses: &[&Clause],
        components: &mut [Component],
        changes: &mut Changes,
    ) -> Result<(), String> {
        self.refresh_plans();
        let is_read = |rel| {
            clauses
                .iter()
                .any(|clause| relations(&clause.body).contains(&rel))
                || components.iter().any(|c| c.reads(rel))
        };
        if let Some(paths) = self.paths.as_ref().filter(|paths| is_read(paths.rel)) {
            changes.extend(paths.changes().await.map(|log| (paths.rel, log)));
        }
        for component in components {
            component.update(self, changes).await?;
        }
        Ok(())
    }

    /// Evaluates the views that a clause reads, each after those that it reads. `own` is the clause's component.
    fn load_views<'a>(
        &'a self,
        clause: &'a Clause,
        own: &'a [RelId],
        components: &'a mut Vec<Component>,
    ) -> Task<'a, ()> {
        boxed(async move {
            for rel in relations(&clause.body) {
                let Some(view) = self
                    .catalog
                    .view(rel)
                    .filter(|_| self.existing(rel).is_none() && !own.contains(&rel))
                else {
                    continue;
                };
                for member in self.members(rel)?.values() {
                    for clause in &member.view.clauses {
                        self.load_views(clause, &view.component, components).await?;
                    }
                }
                components.push(Component::new(self.materialize(rel).await?));
            }
            Ok(())
        })
    }

    /// Emits the rows of a clause for each tick that has its events.
    pub(super) async fn follow_events(
        &self,
        clause: Rc<Clause>,
        feed: &Feed,
    ) -> Result<(), String> {
        let view_edges = &feed.sources.view_edges;
        let copy = |(_, view, _): &(RelId, RelId, i64)| {
            Clause::copy_of(*view, self.catalog.program.relation(*view).columns.len())
        };
        let copies = Vec::from_iter(view_edges.iter().map(copy));
        let (mut maintained, mut components) = (Vec::from_iter(&copies), Vec::new());
        maintained.extend((!copies.is_empty()).then_some(&*clause));
        for clause in &maintained {
            self.load_views(clause, &[], &mut components).await?;
        }
        let lasting: BTreeSet<RelId> = self.tables.borrow().keys().copied().collect();
        self.strict.set(false);
        loop {
            let moment = feed.next().await;
            let mut changes = self.advance(moment.snapshots, moment.changes).await;
            let mut events = moment.events;
            self.update_views(&maintained, &mut components, &mut changes)
                .await?;
            for (edge, view, sign) in view_edges {
                if let Some((rows, log)) = events.get_mut(edge).zip(changes.get(view)) {
                    for (row, diff) in log.iter() {
                        rows.push(row, diff * sign);
                        self.meter.tick(1).await;
                    }
                }
            }
            drop(changes);
            self.commit().await;
            for (rel, rows) in events {
                let table = Table::derived(&self.meter);
                for (row, diff) in rows.iter() {
                    table.add(row, diff);
                    self.meter.tick(1).await;
                }
                self.tables.borrow_mut().insert(rel, table);
            }
            self.refresh_plans();
            self.select(&clause, &Selection::default(), &mut |row| {
                self.emit(row, true)
            })
            .await?;
            self.tables
                .borrow_mut()
                .retain(|rel, table| lasting.contains(rel) || !table.arrangements.is_empty());
            self.demanded.take();
        }
    }

    /// Installs the new version of the stored relations.
    async fn advance(&self, snapshots: Snapshots, mut logs: BTreeMap<RelId, Log>) -> Changes {
        let mut changes = Changes::new();
        for (rel, snapshots) in snapshots {
            if let Some(table) = self.existing(rel) {
                table
                    .advance(
                        snapshots,
                        logs.remove(&rel).unwrap_or_else(|| Log::new(&self.meter)),
                    )
                    .await;
                changes.extend(table.changes().map(|log| (rel, log)));
            }
        }
        changes
    }

    async fn commit(&self) {
        let tables: Vec<_> = self.tables.borrow().values().cloned().collect();
        for table in tables {
            table.commit().await;
        }
    }
}
