//! A node's state: tables, views and the current tick's events.

use crate::api::{Options, RunError};
use crate::engine::dataflows::{Flows, all_rows, ids};
use crate::engine::events::EventRows;
use crate::engine::index::Snapshot;
use crate::engine::interpreter::{Stop, World};
use crate::engine::lazy::{self, LazyViews};
use crate::engine::tables::{end_of, restore_order};
use crate::engine::write_buffer::Point;
use crate::functions::Function;
use crate::ir::{Program, RelId};
use crate::packed::Row;
use crate::plan::{self, IndexDef, IndexId, Indexes, Schedule};
use std::cell::{Cell, Ref, RefCell};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

pub use crate::engine::dataflows::Delta;

/// Tables, kept views and events.
pub struct State {
    pub program: Arc<Program>,
    indexes: Arc<Indexes>,
    /// Reading a lagging view updates it, which needs interior mutability.
    flows: RefCell<Flows>,
    events: Vec<EventRows>,
    filled: Vec<RelId>,
    tick_row: Vec<u8>,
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
            .collect();
        Ok(State {
            program,
            indexes,
            flows: RefCell::new(flows),
            events,
            filled: Vec::new(),
            tick_row: Vec::new(),
            steps: Cell::new(0),
            limit: Cell::new(u64::MAX),
            lazy: LazyViews::default(),
        })
    }

    /// The primary arrangement of a table or kept view.
    pub fn primary(&self, rel: RelId) -> &IndexDef {
        let id = self.indexes.of(rel).first().copied().unwrap_or(IndexId(0));
        self.indexes.get(id)
    }

    /// Tables and views.
    pub fn flows(&self) -> Ref<'_, Flows> {
        self.flows.borrow()
    }

    /// Mutable access to tables and views.
    pub fn flows_mut(&mut self) -> &mut Flows {
        self.flows.get_mut()
    }

    /// Brings traces, and the views that lag, up to date with all tables.
    pub fn catch_up(&self) {
        self.flows.borrow_mut().catch_up();
    }

    /// Brings the views that lag up to date with these tables.
    pub fn catch_up_with(&self, tables: &[RelId]) {
        if !tables.is_empty() {
            self.flows.borrow_mut().catch_up_with(tables);
        }
    }

    /// The rows of the events of this tick.
    pub fn event(&self, rel: RelId) -> Option<&EventRows> {
        self.events.get(rel.0 as usize)
    }

    /// Adds a row. Returns false for a duplicate.
    pub fn add_event(&mut self, rel: RelId, row: &[u8]) -> bool {
        let Some(rows) = self.events.get_mut(rel.0 as usize) else {
            return false;
        };
        if rows.rows().is_empty() {
            self.filled.push(rel);
        }
        rows.insert(row)
    }

    /// Discards the tick's events and the memoized answers of on-demand views.
    pub fn clear_events(&mut self) {
        for rel in self.filled.drain(..) {
            if let Some(rows) = self.events.get_mut(rel.0 as usize) {
                rows.clear();
            }
        }
        self.lazy.clear();
    }

    /// Discards the memoized answers of on-demand views.
    pub fn clear_lazy(&mut self) {
        self.lazy.clear();
    }

    /// Sets the row of `sys_tick`.
    pub fn set_tick(&mut self, row: &Row) {
        self.tick_row.clear();
        self.tick_row.extend_from_slice(row.as_bytes());
    }

    /// Resets the count of rows read and sets its limit.
    pub fn set_limit(&self, rows: u64) {
        self.steps.set(0);
        self.limit.set(rows);
    }

    /// The stored row of a table with this key, given in the primary arrangement's order.
    pub fn stored(&self, rel: RelId, key: &[u8]) -> Option<Row> {
        let id = *self.indexes.of(rel).first()?;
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
    pub fn rows_of(&self, rel: RelId) -> Result<Vec<Row>, String> {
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
                match self.lazy(rel, &vec![None; relation.columns.len()]) {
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

    fn events(&self, rel: RelId) -> Option<&EventRows> {
        self.event(rel)
    }

    fn tick(&self) -> &[u8] {
        &self.tick_row
    }

    fn functions(&self) -> &[Function] {
        &self.program.functions
    }

    fn lazy(&self, rel: RelId, bound: &[Option<Vec<u8>>]) -> Result<Rc<Vec<Row>>, Stop> {
        lazy::evaluate(self, &self.program, &self.lazy, rel, bound)
    }

    fn steps(&self) -> &Cell<u64> {
        &self.steps
    }

    fn limit(&self) -> u64 {
        self.limit.get()
    }
}
