//! A node's state: tables, views and the current tick's events.

use crate::api::{Options, RunError};
use crate::engine::dataflows::{Flows, all_rows, ids};
use crate::engine::events::{Columns, EventRows};
use crate::engine::index::Snapshot;
use crate::engine::interpreter::{Stop, UNBOUND, World};
use crate::engine::lazy::{self, LazyViews};
use crate::engine::tables::{end_of, restore_order};
use crate::engine::write_buffer::Point;
use crate::functions::Function;
use crate::ir::{Program, RelId};
use crate::packed::Row;
use crate::plan::{self, IndexDef, IndexId, Indexes, Schedule};
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

pub use crate::engine::dataflows::Delta;

/// Tables, kept views and events. The operators of event rules share it, so it has interior mutability.
pub struct State {
    pub program: Arc<Program>,
    indexes: Arc<Indexes>,
    flows: RefCell<Flows>,
    events: Vec<RefCell<EventRows>>,
    filled: RefCell<Vec<RelId>>,
    tick_row: RefCell<Vec<u8>>,
    steps: Cell<u64>,
    limit: Cell<u64>,
    lazy: LazyViews,
}

impl State {
    /// An empty state.
    ///
    /// # Errors
    /// A kept view cannot be built.
    pub fn new(
        program: Arc<Program>,
        indexes: Arc<Indexes>,
        schedule: &Schedule,
        options: &Options,
    ) -> Result<State, RunError> {
        let flows = Flows::new(Arc::clone(&program), Arc::clone(&indexes), options)?;
        let events = ids(&program)
            .map(|r| {
                EventRows::new(
                    program.relation(r).columns.len(),
                    schedule.event_indexes.get(&r).map_or(&[], Vec::as_slice),
                    schedule.noted.get(&r).map_or(&[], Vec::as_slice),
                )
            })
            .map(RefCell::new)
            .collect();
        Ok(State {
            program,
            indexes,
            flows: RefCell::new(flows),
            events,
            filled: RefCell::default(),
            tick_row: RefCell::default(),
            steps: Cell::new(0),
            limit: Cell::new(u64::MAX),
            lazy: LazyViews::new(options.max_rows),
        })
    }

    /// The primary arrangement of a table or kept view.
    pub(crate) fn primary(&self, rel: RelId) -> &IndexDef {
        let id = self.indexes.of(rel).first().copied().unwrap_or(IndexId(0));
        self.indexes.get(id)
    }

    /// Tables and views.
    pub(crate) fn flows(&self) -> Ref<'_, Flows> {
        self.flows.borrow()
    }

    /// Mutable access to tables and views.
    pub(crate) fn flows_mut(&self) -> RefMut<'_, Flows> {
        self.flows.borrow_mut()
    }

    /// Brings traces, and the views that lag, up to date with all tables.
    pub fn catch_up(&self) {
        self.flows.borrow_mut().catch_up();
    }

    /// Brings the views that lag up to date with these tables.
    pub(crate) fn catch_up_with(&self, tables: &[RelId]) {
        if !tables.is_empty() {
            self.flows.borrow_mut().catch_up_with(tables);
        }
    }

    /// The rows of the events of this tick.
    #[inline]
    pub fn event(&self, rel: RelId) -> Option<Ref<'_, EventRows>> {
        self.events.get(rel.0 as usize).map(RefCell::borrow)
    }

    /// The number of rows that an event has in this tick.
    #[inline]
    pub(crate) fn event_count(&self, rel: RelId) -> usize {
        self.event(rel).map_or(0, |events| events.rows().len())
    }

    /// Adds a row. Returns false for a duplicate.
    pub(crate) fn add_event(&self, rel: RelId, row: &[u8]) -> bool {
        let before = self.event_count(rel);
        self.add_events(rel, [Columns::new(row, &[])]);
        self.event_count(rel) > before
    }

    /// Adds rows, except duplicates.
    pub(crate) fn add_events<'r>(&self, rel: RelId, rows: impl IntoIterator<Item = Columns<'r>>) {
        let Some(mut events) = self.events.get(rel.0 as usize).map(RefCell::borrow_mut) else {
            return;
        };
        for row in rows {
            if events.rows().is_empty() {
                self.filled.borrow_mut().push(rel);
            }
            events.insert_columns(row);
        }
    }

    pub(crate) fn clear_event_rows(&self) {
        for rel in self.filled.borrow_mut().drain(..) {
            if let Some(rows) = self.events.get(rel.0 as usize) {
                rows.borrow_mut().clear();
            }
        }
    }

    /// Discards the memoized answers of on-demand views.
    pub(crate) fn clear_lazy(&self) {
        self.lazy.clear();
    }

    /// The rules of on-demand views in which an expression has failed since the last call, each with a message.
    pub(crate) fn take_lazy_errors(&self) -> impl Iterator<Item = (String, String)> + use<> {
        self.lazy.take_errors().into_iter()
    }

    pub(crate) fn has_lazy_errors(&self) -> bool {
        self.lazy.has_errors()
    }

    /// The most distinct rows that one recursion may derive. It applies even if the rows read are not limited.
    pub(crate) fn max_recursive_rows(&self) -> u64 {
        self.lazy.max_rows.unwrap_or(u64::MAX)
    }

    /// Sets `sys_tick` and the limit of rows read, and forgets the errors of reads between ticks.
    pub(crate) fn begin_tick(&self, tick: [i64; 3], limit: u64) {
        let row = &mut *self.tick_row.borrow_mut();
        row.clear();
        tick.into_iter()
            .for_each(|n| crate::packed::pack_int(n, row));
        self.set_limit(limit);
        if self.has_lazy_errors() {
            self.lazy.take_errors();
        }
    }

    /// Resets the count of rows read and sets its limit.
    pub(crate) fn set_limit(&self, rows: u64) {
        self.steps.set(0);
        self.limit.set(rows);
    }

    /// The stored row of a table with this key, given in the primary arrangement's order.
    pub fn stored(&self, rel: RelId, key: &[u8]) -> Option<Row> {
        let id = *self.indexes.of(rel).first()?;
        if self.flows().is_of_empty_table(id) {
            return None;
        }
        let def = self.indexes.get(id);
        let columns = self.program.relation(rel).keys.len();
        let point = Point {
            prefix: key,
            identity: key.len(),
            key: match def.key_columns.cmp(&columns) {
                Ordering::Less => Some(end_of(key, def.key_columns)),
                Ordering::Equal => Some(key.len()),
                Ordering::Greater => None,
            },
        };
        let snapshot = self.snapshot(id);
        let (key, val) = snapshot.point(&point)?;
        Some(restore_order(key, val, &def.order))
    }

    /// The rows of a table or view, sorted.
    ///
    /// # Errors
    /// The view is unavailable or exceeds a limit.
    pub(crate) fn rows_of(&self, rel: RelId) -> Result<Vec<Row>, String> {
        if let Some(why) = self.flows().off().get(&rel) {
            return Err(why.clone());
        }
        let relation = self.program.relation(rel);
        let mut rows = match self.indexes.of(rel).first() {
            Some(id) => all_rows(self.snapshot(*id), self.indexes.get(*id)),
            None if relation.is_view() => {
                let read = plan::graph::through(&self.program, BTreeSet::from([rel]));
                if let Some(why) = read.iter().find_map(|r| self.flows().off().get(r).cloned()) {
                    return Err(why);
                }
                match self.lazy(rel, &vec![UNBOUND; relation.columns.len()]) {
                    Ok(rows) => rows.to_vec(),
                    Err(Stop::View(why)) => return Err(why),
                    Err(Stop::Limit) => {
                        let (name, limit) = (&relation.name, self.limit.get());
                        return Err(format!(
                            "evaluating view {name} reads more than {limit} rows"
                        ));
                    }
                }
            }
            None => Vec::new(),
        };
        rows.sort_unstable();
        Ok(rows)
    }
}

impl World for State {
    fn snapshot(&self, id: IndexId) -> Snapshot {
        self.flows.borrow_mut().snapshot(id)
    }

    fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    fn events(&self, rel: RelId) -> Option<Ref<'_, EventRows>> {
        self.event(rel)
    }

    fn tick(&self) -> Ref<'_, [u8]> {
        Ref::map(self.tick_row.borrow(), Vec::as_slice)
    }

    fn functions(&self) -> &[Function] {
        &self.program.functions
    }

    fn lazy(&self, rel: RelId, pattern: &[u8]) -> Result<Rc<Vec<Row>>, Stop> {
        lazy::evaluate(self, &self.program, &self.lazy, rel, pattern)
    }

    fn steps(&self) -> &Cell<u64> {
        &self.steps
    }

    fn limit(&self) -> u64 {
        self.limit.get()
    }
}
