//! Resumable queries and table snapshots, which are read in slices between runs.

use crate::engine::events::EventRows;
use crate::engine::index::{Scan, Snapshot as Stored};
use crate::engine::interpreter::{Machine, Stop, World};
use crate::engine::lazy::{self, Ahead, HeadPlan, HeadRows, LazyViews};
use crate::engine::state::State;
use crate::engine::tables::restore_order;
use crate::eval::take_handled;
use crate::functions::Function;
use crate::ir::{Program, RelId, Rule};
use crate::packed::Row;
use crate::plan::{self, Body, IndexId, Indexes, Planner};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// The row limit for work that cannot be suspended.
const MAX_UNSLICED_ROWS: u64 = 1_000_000;

/// A query's resource limits.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The maximum number of result rows.
    pub rows: u64,
    /// The maximum number of rows to read.
    pub steps: u64,
    /// The approximate memory limit, in bytes.
    pub bytes: usize,
}

impl Default for Budget {
    /// One million result rows, one billion rows read and 512 MiB.
    fn default() -> Budget {
        Budget {
            rows: 1_000_000,
            steps: 1_000_000_000,
            bytes: 512 << 20,
        }
    }
}

/// The status of a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// More steps are needed.
    Pending,
    /// The sorted result.
    Done(Vec<Row>),
    Failed(String),
}

/// A snapshot of the state, with the query's resource counters.
struct SnapshotWorld {
    program: Arc<Program>,
    indexes: Arc<Indexes>,
    snapshots: Vec<Stored>,
    functions: Vec<Function>,
    views: LazyViews,
    steps: Cell<u64>,
    limit: u64,
    /// The approximate memory in use, in bytes.
    kept: Cell<usize>,
    max_bytes: usize,
    /// Other queries are using part of the memory budget.
    shares: bool,
}

impl World for SnapshotWorld {
    fn snapshot(&self, index: IndexId) -> Stored {
        self.snapshots.get(index.0).cloned().unwrap_or_default()
    }

    fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    fn events(&self, _rel: RelId) -> Option<&EventRows> {
        None
    }

    fn tick(&self) -> &[u8] {
        &[]
    }

    fn functions(&self) -> &[Function] {
        &self.functions
    }

    fn lazy(&self, rel: RelId, bound: &[Option<Vec<u8>>]) -> Result<Rc<Vec<Row>>, Stop> {
        lazy::evaluate(self, &self.program, &self.views, rel, bound)
    }

    fn steps(&self) -> &Cell<u64> {
        &self.steps
    }

    fn limit(&self) -> u64 {
        self.limit
    }

    fn piece(&self) -> Option<u64> {
        Some(MAX_UNSLICED_ROWS)
    }

    fn keep(&self, bytes: usize) -> Result<(), Stop> {
        self.kept.set(self.kept.get().saturating_add(bytes));
        if self.kept.get() <= self.max_bytes {
            return Ok(());
        }
        let hint = match self.shares {
            true => ", and other queries are using the rest; cancel one, or retry later",
            false => "; narrow the query",
        };
        Err(Stop::View(format!(
            "the query needs more than {} MiB of memory{hint}",
            self.max_bytes >> 20
        )))
    }
}

/// A running query. It reads the state as of its creation.
pub struct Query {
    world: SnapshotWorld,
    /// The on-demand views to evaluate first; `None` once they are complete.
    ahead: Option<Ahead>,
    machine: Machine,
    body: Body,
    head: HeadPlan,
    rows: HeadRows,
    budget: Budget,
    started: bool,
}

impl Query {
    /// Plans a query.
    ///
    /// # Errors
    /// The query reads an event or an unavailable view, or cannot be planned.
    pub fn new(
        state: &State,
        rule: &Rule,
        functions: &[Function],
        budget: Budget,
    ) -> Result<Query, String> {
        let program = Arc::clone(&state.program);
        let mut read = BTreeSet::new();
        plan::graph::reads(&rule.body, &mut read);
        for rel in &read {
            let relation = program.relation(*rel);
            if !relation.is_table() && !relation.is_view() {
                return Err(format!(
                    "cannot query the event {}: only tables and views have rows between runs",
                    relation.name
                ));
            }
        }
        if let Some(why) = state.flows().why_unknown(&rule.body) {
            return Err(why.clone());
        }
        let indexes = state.indexes_shared();
        let body = Planner {
            program: &program,
            indexes: &indexes,
            event_indexes: &mut BTreeMap::new(),
            noted: &mut BTreeMap::new(),
            late: &plan::lag::Late::new(),
        }
        .free_body(rule, &mut BTreeSet::new())
        .map_err(|e| e.to_string())?;
        let mut machine = Machine::default();
        machine.prepare(plan::slots(rule));
        let world = SnapshotWorld {
            indexes,
            snapshots: state.all_snapshots(),
            functions: functions.to_vec(),
            views: LazyViews::default(),
            steps: Cell::new(0),
            limit: budget.steps,
            kept: Cell::new(0),
            max_bytes: budget.bytes,
            shares: false,
            program,
        };
        let ahead = Ahead::of(&world, &world.program, &world.views, &body);
        Ok(Query {
            ahead: Some(ahead.map_err(|stop| stop_message(stop, budget))?),
            world,
            machine,
            body,
            head: HeadPlan::new(rule),
            rows: HeadRows::default(),
            budget,
            started: false,
        })
    }

    /// The approximate memory in use, in bytes.
    #[must_use]
    pub fn kept(&self) -> usize {
        self.world.kept.get()
    }

    /// Sets the memory limit to the share that other queries leave free.
    pub fn may_keep(&mut self, bytes: usize) {
        self.world.max_bytes = bytes;
        self.world.shares = bytes < self.budget.bytes;
    }

    /// Processes about `steps` rows.
    pub fn step(&mut self, steps: u64) -> Progress {
        // Do not charge this query for work done since its last step.
        take_handled();
        let Query {
            world,
            ahead,
            machine,
            body,
            head,
            rows,
            budget,
            started,
        } = self;
        if let Some(goals) = ahead {
            match goals.step(&*world, &world.program, &world.views, steps) {
                Ok(true) => *ahead = None,
                Ok(false) => return Progress::Pending,
                Err(stop) => return Progress::Failed(stop_message(stop, *budget)),
            }
        }
        let first = !std::mem::replace(started, true);
        let mut failed = None;
        let mut over = false;
        let outcome = machine.slice(&*world, body, first, steps, &mut |m| {
            match rows.add(head, m, world.functions()) {
                Ok(kept) => world.keep(kept)?,
                Err(message) => failed = Some(message),
            }
            over = rows.rows.len() as u64 > budget.rows;
            Ok(!over)
        });
        if over {
            return Progress::Failed(format!(
                "the result has more than {} rows; narrow the query, or raise its limit",
                budget.rows
            ));
        }
        if let Some(message) = failed.or_else(|| machine.errors.pop()) {
            return Progress::Failed(message);
        }
        match outcome {
            Ok(true) => {
                rows.finish(head);
                Progress::Done(std::mem::take(&mut rows.rows).into_iter().collect())
            }
            Ok(false) => Progress::Pending,
            Err(stop) => Progress::Failed(stop_message(stop, *budget)),
        }
    }
}

/// The error message for a stopped query.
fn stop_message(stop: Stop, budget: Budget) -> String {
    match stop {
        Stop::Limit => format!(
            "the query reads more than {} rows; narrow the query",
            budget.steps
        ),
        Stop::View(why) => why,
    }
}

/// A snapshot of some tables, read in chunks.
pub struct Snapshot {
    parts: Vec<(RelId, Stored, usize, Vec<usize>)>,
    scan: Scan,
    open: bool,
}

impl Snapshot {
    /// Captures the current rows of the tables.
    pub fn new(state: &State, rels: &[RelId]) -> Snapshot {
        let indexes = state.indexes_shared();
        let parts = rels
            .iter()
            .rev()
            .filter_map(|rel| {
                let id = *indexes.of(*rel).first()?;
                let def = indexes.get(id);
                Some((*rel, state.snapshot(id), def.key_columns, def.order.clone()))
            })
            .collect();
        Snapshot {
            parts,
            scan: Scan::new(),
            open: false,
        }
    }

    /// The next chunk of one table, with up to `most` rows in key order. Returns `None` at the end.
    pub fn next(&mut self, most: usize) -> Option<(RelId, Vec<Row>)> {
        loop {
            let (rel, batches, key_columns, order) = self.parts.last()?;
            if !self.open {
                self.scan.start(batches.clone(), *key_columns);
                self.open = true;
            }
            let mut rows = Vec::new();
            while rows.len() < most && self.scan.advance() {
                let (k, v) = self.scan.row();
                rows.push(restore_order(k, v, order));
            }
            let rel = *rel;
            if rows.len() < most {
                self.parts.pop();
                self.open = false;
                self.scan.finish();
            }
            if !rows.is_empty() {
                return Some((rel, rows));
            }
        }
    }
}
