//! The arrangements and dataflows of tables and kept views, and their buffered changes.

use crate::api::{Options, RunError};
use crate::digest::{self, Digest};
use crate::engine::compaction::{FEW_ROWS, ViewBacklog};
use crate::engine::graph::{Dataflow, Recorder};
use crate::engine::index::{self, Batches, Scan, Snapshot};
use crate::engine::listeners::{Listener, Listeners};
use crate::engine::load::Loader;
use crate::engine::relation_set::RelationSet;
use crate::engine::spine::{RowTrace, Tick};
use crate::engine::statistics::{Clock, DataflowStatistics};
use crate::engine::tables::{TableWriter, permute, restore_order};
use crate::engine::views::{Backfill, Sink, ViewFlow};
use crate::engine::write_buffer::Recent;
use crate::ir::{Program, RelId, RelKind, TableClass, Term};
use crate::packed::Row;
use crate::plan::{self, IndexDef, IndexId, Indexes};
use differential_dataflow::trace::TraceReader;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use timely::WorkerConfig;
use timely::communication::allocator::{Allocator, thread::Thread};
use timely::progress::frontier::AntichainRef;
use timely::worker::Worker;

pub use crate::engine::tables::Delta;

/// A batch holds at least this many ticks of the current size, which reduces merging. Adding a batch advances every
/// merge by eight times its size, rounded up to a power of two, so larger batches cause longer pauses.
const FEW_TICKS: usize = 3;

/// The cap on buffered changes, which use several times the memory of a batch.
const MANY: usize = 16_384;

/// The kind of these dataflows in graphs and statistics.
const KIND: &str = "view";

/// Tables that must advance together, and the views that must follow. Both are sorted.
#[derive(Clone, Default)]
struct Downstream {
    tables: Vec<RelId>,
    views: Vec<usize>,
}

/// Adds to a union, which is a copy only if it has several parts.
fn unite(all: &mut Option<Rc<Downstream>>, more: &Rc<Downstream>) {
    let all = all.get_or_insert_with(|| Rc::clone(more));
    // Two parts are equal or disjoint.
    if more
        .tables
        .first()
        .is_some_and(|rel| !all.tables.contains(rel))
    {
        let Downstream { tables, views } = Rc::make_mut(all);
        tables.extend(&more.tables);
        tables.sort_unstable();
        views.extend(&more.views);
        views.sort_unstable();
    }
}

/// All that a change of a table needs, in one place in memory.
struct Table {
    writer: TableWriter,
    rows: usize,
    /// Its seed in the digest, if it is replicated.
    seed: Option<u32>,
    feeds_views: bool,
    downstream: Rc<Downstream>,
    /// The same without the views that may lag, if any is left.
    at_once: Option<Rc<Downstream>>,
}

pub(crate) struct Flows {
    program: Arc<Program>,
    indexes: Arc<Indexes>,
    worker: Worker,
    /// By relation.
    tables: Vec<Option<Table>>,
    /// The tables that have rows.
    filled: RelationSet,
    /// For each arrangement of a table, that table.
    owners: Vec<Option<RelId>>,
    /// The digest of all replicated tables.
    digest: Digest,
    views: Vec<ViewFlow>,
    /// The name and the number of operators of each of `views`, once statistics have been read.
    descriptions: OnceCell<Vec<(String, usize)>>,
    backlog: ViewBacklog,
    /// Kept views that may lag behind their tables until they are read.
    lagging: RelationSet,
    /// The lagging views that have not been evaluated completely, each with its base tables.
    backfills: Vec<(Rc<Backfill>, Vec<RelId>)>,
    /// Tables with changes that some view does not reflect yet.
    behind: RelationSet,
    traces: BTreeMap<IndexId, RowTrace<Tick>>,
    /// For each arrangement, a cache of its trace's batches. `recent` has the changes not yet in the trace.
    batches: Vec<Option<Batches>>,
    recent: Vec<Rc<Recent>>,
    /// The number of buffered changes that triggers a batch.
    recent_rows: usize,
    sink: Sink,
    now: Tick,
    /// The iteration limit for recursive kept views.
    max_rounds: u64,
    /// The unavailable views, with the reason: they or their inputs did not converge.
    off: BTreeMap<RelId, String>,
    /// The withheld changes of unavailable views.
    held: BTreeMap<(RelId, Row), isize>,
    touched: RelationSet,
    pub(crate) listeners: Listeners<dyn Listener>,
}

impl Flows {
    /// Installs the dataflows of a program.
    ///
    /// # Errors
    /// A kept view cannot be built.
    pub(crate) fn new(
        program: Arc<Program>,
        indexes: Arc<Indexes>,
        options: &Options,
    ) -> Result<Flows, RunError> {
        let backlog = ViewBacklog::default();
        let mut worker = Worker::new(backlog.config(), Allocator::Thread(Thread::default()), None);
        let mut tables = BTreeMap::new();
        let mut traces = BTreeMap::new();
        for rel in ids(&program).filter(|r| program.relation(*r).is_table()) {
            let (flow, made) = TableWriter::new(rel, &indexes);
            tables.insert(rel, flow);
            traces.extend(made);
        }
        let sink = Sink::default();
        let views = install_views(
            &mut worker,
            &program,
            &indexes,
            &mut traces,
            (&sink, options.max_rounds),
        )?;
        let lagging = plan::lag::may_lag(&program, &plan::graph::view_strata(&program));
        let lagging = RelationSet::from_iter(lagging);
        let prompt = base_tables(&program, &views, |v| !lags(v, &lagging));
        let all = base_tables(&program, &views, |_| true);
        let table = |rel| {
            let is_replicated = matches!(
                program.relation(rel).kind,
                RelKind::Table(TableClass::Replicated { .. })
            );
            Some(Table {
                writer: tables.remove(&rel)?,
                rows: 0,
                seed: is_replicated.then(|| digest::seed(program.stored_name(rel))),
                feeds_views: all.iter().any(|tables| tables.contains(&rel)),
                downstream: downstream(&all, rel),
                at_once: Some(downstream(&prompt, rel)).filter(|found| !found.views.is_empty()),
            })
        };
        let owner =
            |id| Some(indexes.get(IndexId(id)).rel).filter(|rel| program.relation(*rel).is_table());
        let mut flows = Flows {
            backfills: backfills(&program, &views, &lagging),
            owners: (0..indexes.len()).map(owner).collect(),
            batches: vec![None; indexes.len()],
            recent: (0..indexes.len()).map(|_| Rc::default()).collect(),
            indexes,
            worker,
            tables: ids(&program).map(table).collect(),
            filled: RelationSet::default(),
            digest: Digest::default(),
            views,
            descriptions: OnceCell::new(),
            backlog,
            lagging,
            behind: RelationSet::default(),
            traces,
            recent_rows: options.recent_rows,
            sink,
            now: 0,
            max_rounds: options.max_rounds,
            off: BTreeMap::new(),
            held: BTreeMap::new(),
            touched: ids(&program)
                .filter(|r| program.relation(*r).is_view())
                .collect(),
            listeners: Listeners::default(),
            program,
        };
        // Views can have rows even if all tables are empty, through facts, negation and aggregates.
        flows.advance_all();
        flows.take_view_changes();
        Ok(flows)
    }

    fn advance_all(&mut self) {
        let tables = ids(&self.program)
            .filter(|rel| self.table(*rel).is_some())
            .collect();
        let views = (0..self.views.len()).collect();
        self.step(&Downstream { tables, views });
    }

    fn table(&self, rel: RelId) -> Option<&Table> {
        self.tables.get(rel.0 as usize)?.as_ref()
    }

    /// Changes tables and updates the views that cannot lag.
    pub(crate) fn change(&mut self, deltas: &[Delta]) {
        let (mut at_once, mut many) = (None, Vec::new());
        for changes in deltas.chunk_by(|a, b| a.0 == b.0) {
            let Some(&(rel, ..)) = changes.first() else {
                continue;
            };
            let Some(Some(table)) = self.tables.get_mut(rel.0 as usize) else {
                continue;
            };
            let signed = changes
                .iter()
                .map(|(_, row, inserted)| (row, if *inserted { 1 } else { -1 }));
            table.rows = table
                .rows
                .saturating_add_signed(signed.clone().map(|(_, diff)| diff as isize).sum());
            self.filled.set(rel, table.rows > 0);
            self.touched.set(rel, true);
            self.behind.set(rel, true);
            self.listeners.changed(rel, signed);
            if table.feeds_views {
                self.backlog.changes += changes.len();
            }
            if let Some(seed) = table.seed {
                for (_, row, inserted) in changes {
                    match inserted {
                        true => self.digest.add(seed, row.as_bytes()),
                        false => self.digest.remove(seed, row.as_bytes()),
                    }
                }
            }
            let enough = self.recent_rows.max(FEW_TICKS * changes.len());
            if table.writer.keep(changes, &mut self.recent) >= enough.min(MANY) {
                many.push(rel);
            }
            if let Some(more) = &table.at_once {
                unite(&mut at_once, more);
            }
        }
        if let Some(at_once) = at_once {
            self.step(&at_once);
        }
        if !many.is_empty() {
            self.flush(&many);
        }
    }

    /// For the 64 relations from `64 * word` on, a bit each, which is set for a table without rows.
    #[inline]
    pub(crate) fn empty_tables(&self, word: usize) -> u64 {
        !self.filled.word(word)
    }

    /// Whether one of these tables has no rows.
    #[inline]
    pub(crate) fn any_is_empty<'t>(&self, tables: impl IntoIterator<Item = &'t RelId>) -> bool {
        let mut tables = tables.into_iter();
        tables.any(|rel| !self.filled.contains(rel))
    }

    /// Whether an arrangement belongs to a table without rows.
    #[inline]
    pub(crate) fn is_of_empty_table(&self, id: IndexId) -> bool {
        self.any_is_empty(self.owners.get(id.0).into_iter().flatten())
    }

    pub(crate) fn loader(&self, rel: RelId) -> Loader {
        // A rollup stores nothing per row, and loading in parts would add merges.
        let sums_it = |flow: &ViewFlow| flow.deferral.is_some() && flow.reads.contains(&rel);
        let in_parts = self.table(rel).is_some_and(|table| table.feeds_views)
            && !self.views.iter().any(sums_it);
        Loader::new(Arc::clone(&self.program), rel, in_parts)
    }

    /// Inserts the rows of a loader and updates all views of its table.
    pub(crate) fn load(&mut self, loader: Loader) {
        let rel = loader.rel;
        self.flush(&[rel]);
        if let Some(seed) = self.table(rel).and_then(|table| table.seed) {
            loader
                .rows
                .iter()
                .for_each(|row| self.digest.add(seed, row));
        }
        if self.listeners.active().next().is_some() {
            let rows = loader.rows.iter().map(|row| Row::from_bytes(row.to_vec()));
            let rows: Vec<Row> = rows.collect();
            self.listeners.changed(rel, rows.iter().map(|row| (row, 1)));
        }
        if let Some(Some(table)) = self.tables.get_mut(rel.0 as usize) {
            table.writer.load(&loader, self.now + 1);
            table.rows += loader.rows.len();
            self.filled.set(rel, table.rows > 0);
        }
        self.backlog.changes += loader.rows.len();
        drop(loader);
        for id in self.indexes.of(rel) {
            if let Some(recent) = self.recent.get_mut(id.0) {
                // This forgets the gaps.
                *recent = Rc::default();
            }
        }
        self.touched.set(rel, true);
        self.behind.set(rel, true);
        self.flush(&[rel]);
    }

    /// Flushes a large write buffer or does one step of merging. Returns false if neither was needed.
    pub(crate) fn compact_step(&mut self) -> bool {
        let is_large = |id: &IndexId| self.recent.get(id.0).is_some_and(|r| r.rows() >= FEW_ROWS);
        let large = self
            .behind
            .iter()
            .find(|rel| self.indexes.of(*rel).iter().any(is_large));
        if let Some(rel) = large {
            self.flush(&[rel]);
            return true;
        }
        let merged = self
            .tables
            .iter_mut()
            .flatten()
            .find_map(|table| table.writer.merge_step());
        if let Some(cached) = merged.and_then(|id| self.batches.get_mut(id.0)) {
            *cached = None;
        }
        merged.is_some() || self.merge_views()
    }

    /// Does one step of merging in every trace of the dataflows that needs it.
    fn merge_views(&mut self) -> bool {
        if self.backlog.changes < FEW_ROWS {
            return false;
        }
        self.flush_all();
        self.backlog.begin();
        // A new frontier runs every operator.
        self.advance_all();
        self.backlog.end()
    }

    /// The current digest of all replicated tables. Replicas with the same state have the same digest.
    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    pub(crate) fn set_clock(&self, clock: &Clock) {
        self.views.iter().for_each(|v| v.meter.set_clock(clock));
    }

    /// The cost of each view's dataflow. Lagging views are not brought up to date for it.
    pub(crate) fn statistics(&self) -> Vec<DataflowStatistics> {
        let descriptions = self.descriptions.get_or_init(|| {
            // The same views have been built before, so this cannot fail.
            let all = describe_views(&self.program, &self.indexes).unwrap_or_default();
            let summary = |d: &Dataflow| (d.name.clone(), d.operator_count());
            all.iter().map(summary).collect()
        });
        let both = self.views.iter().zip(descriptions);
        both.map(|(view, (name, operators))| view.meter.read(name.clone(), KIND, *operators))
            .collect()
    }

    /// A snapshot of an arrangement.
    pub(crate) fn snapshot(&mut self, id: IndexId) -> Snapshot {
        let traces = &self.traces;
        let batches = self.batches.get_mut(id.0).map(|slot| {
            let take = || traces.get(&id).map(index::batches).unwrap_or_default();
            Rc::clone(slot.get_or_insert_with(take))
        });
        Snapshot {
            batches: batches.unwrap_or_default(),
            recent: self.recent.get(id.0).cloned().unwrap_or_default(),
        }
    }

    /// Whether any view is unavailable.
    pub(crate) fn has_off(&self) -> bool {
        !self.off.is_empty()
    }

    /// Brings traces, and the views that lag, up to date with all tables.
    pub(crate) fn catch_up(&mut self) {
        self.backfill(usize::MAX, |_| true);
        self.flush_all();
    }

    fn flush_all(&mut self) {
        let all: Vec<RelId> = self.behind.iter().collect();
        self.flush_for_readers(&all, |_| true);
    }

    /// Brings the views that lag up to date with these tables.
    pub(crate) fn catch_up_with(&mut self, tables: &[RelId]) {
        self.backfill(usize::MAX, |table| tables.contains(table));
        self.flush_for_readers(tables, |table| tables.contains(&table));
    }

    /// Evaluates this many more keys of each unfinished view whose tables are all wanted. Returns whether any view is
    /// still unfinished.
    pub(crate) fn backfill(&mut self, keys: usize, is_wanted: impl Fn(&RelId) -> bool) -> bool {
        let mut due = Vec::new();
        for (backfill, tables) in &self.backfills {
            if tables.iter().all(&is_wanted) {
                backfill.budget.set(keys);
                due.extend(tables);
            }
        }
        if !due.is_empty() {
            self.behind.extend(due.iter().copied());
            self.flush(&due);
            self.backfills.retain(|(view, _)| !view.is_done.get());
        }
        !self.backfills.is_empty()
    }

    /// Turns the buffered changes of these tables into batches, which their views process.
    fn flush(&mut self, tables: &[RelId]) {
        self.flush_for_readers(tables, |_| false);
    }

    /// Like [`Flows::flush`]. A lagging rollup may defer its changes unless its table of parents `is_read`.
    fn flush_for_readers(&mut self, tables: &[RelId], is_read: impl Fn(RelId) -> bool) {
        let mut all = None;
        for table in tables
            .iter()
            .filter(|rel| self.behind.contains(rel))
            .filter_map(|rel| self.table(*rel))
        {
            unite(&mut all, &table.downstream);
        }
        let Some(all) = all else { return };
        all.tables
            .iter()
            .for_each(|rel| self.behind.set(*rel, false));
        let flows = all.views.iter().filter_map(|at| self.views.get(*at));
        let lagging = flows.filter(|flow| lags(flow, &self.lagging));
        let deferrals = Vec::from_iter(lagging.filter_map(|flow| flow.deferral.clone()));
        for deferral in &deferrals {
            deferral.is_allowed.set(!is_read(deferral.table));
        }
        self.step(&all);
        for deferral in deferrals {
            deferral.is_allowed.set(false);
            self.behind
                .extend(deferral.has_changes.get().then_some(deferral.table));
        }
        // Lagging views have no observers.
        let lagging = &self.lagging;
        let mut changes = self.sink.changes.borrow_mut();
        changes.retain(|(rel, _, _)| !lagging.contains(rel));
    }

    /// Advances these tables and views past the current time.
    fn step(&mut self, Downstream { tables, views }: &Downstream) {
        self.now += 1;
        let now = self.now;
        for rel in tables {
            if let Some(Some(table)) = self.tables.get_mut(rel.0 as usize) {
                table.writer.advance(now, &mut self.recent);
            }
        }
        let reported = self.sink.changes.borrow().len();
        // This terminates because recursive views have an iteration limit.
        let behind = |flow: &ViewFlow| !flow.done(now);
        while views.iter().any(|v| self.views.get(*v).is_some_and(behind)) {
            self.worker.step();
        }
        for changes in self
            .sink
            .changes
            .borrow()
            .get(reported..)
            .unwrap_or_default()
            .chunk_by(|a, b| a.0 == b.0)
        {
            if let Some((rel, ..)) = changes.first() {
                self.listeners.changed(
                    *rel,
                    changes.iter().map(|(_, row, diff)| (row, *diff as i64)),
                );
                let inserted = changes.iter().filter(|(_, _, diff)| *diff > 0);
                let inserted = inserted.map(|(_, row, _)| row);
                close_gaps(&self.indexes, *rel, inserted, &mut self.recent);
            }
        }
        self.find_off();
        self.compact(tables, views, now);
    }

    /// Marks non-converging views and their dependents as unavailable.
    fn find_off(&mut self) {
        let diverged = self.sink.restless.borrow();
        if diverged.is_empty() && self.off.is_empty() {
            return;
        }
        self.off.clear();
        // Views are in dependency order, so one pass suffices.
        for flow in &self.views {
            let why = if flow.members.iter().any(|m| diverged.contains_key(m)) {
                let members = flow.members.iter().copied().collect();
                Some(plan::graph::restless(
                    &self.program,
                    &members,
                    self.max_rounds,
                ))
            } else {
                flow.reads.iter().find_map(|r| self.off.get(r).cloned())
            };
            if let Some(why) = why {
                let members = flow.members.iter().map(|m| (*m, why.clone()));
                self.off.extend(members);
            }
        }
    }

    /// The views that did not converge, excluding their dependents.
    pub(crate) fn restless(&self) -> BTreeSet<RelId> {
        let diverged = self.sink.restless.borrow();
        let has_diverged = |f: &&ViewFlow| f.members.iter().any(|m| diverged.contains_key(m));
        if diverged.is_empty() {
            return BTreeSet::new();
        }
        let flows = self.views.iter().filter(has_diverged);
        flows.flat_map(|f| f.members.iter().copied()).collect()
    }

    /// The reason, if a body depends on an unavailable view.
    pub(crate) fn why_unknown(&self, body: &[Term]) -> Option<&String> {
        if self.off.is_empty() {
            return None;
        }
        let read = plan::graph::reads_through(&self.program, body);
        read.iter().find_map(|rel| self.off.get(rel))
    }

    /// Treats views that are unavailable at startup as previously empty.
    pub(crate) fn hold_from_nothing(&mut self) {
        let off: Vec<RelId> = self.off.keys().copied().collect();
        self.held.clear();
        for rel in off {
            if let Some(id) = self.indexes.of(rel).first().copied() {
                let rows = all_rows(self.snapshot(id), self.indexes.get(id));
                self.held
                    .extend(rows.into_iter().map(|row| ((rel, row), 1)));
            }
        }
    }

    fn compact(&mut self, tables: &[RelId], views: &[usize], now: Tick) {
        let members = views
            .iter()
            .filter_map(|v| self.views.get(*v))
            .flat_map(|f| f.members.iter());
        for rel in tables.iter().chain(members) {
            for id in self.indexes.of(*rel) {
                if let Some(slot) = self.batches.get_mut(id.0) {
                    *slot = None;
                }
                if let Some(trace) = self.traces.get_mut(id) {
                    trace.set_logical_compaction(AntichainRef::new(&[now]));
                    trace.set_physical_compaction(AntichainRef::new(&[now]));
                }
            }
        }
    }

    /// The net changes and errors of kept views since the last call. Changes of unavailable views are withheld.
    pub(crate) fn take_view_changes(&mut self) -> (Vec<Delta>, Vec<(String, String)>) {
        let errors = std::mem::take(&mut *self.sink.errors.borrow_mut());
        self.sink.changes.borrow_mut().shrink_to(FEW_ROWS);
        if self.sink.changes.borrow().is_empty() && self.held.is_empty() {
            return (Vec::new(), errors);
        }
        let mut sums = std::mem::take(&mut self.held);
        for (rel, row, diff) in self.sink.changes.take() {
            *sums.entry((rel, row)).or_default() += diff;
        }
        sums.retain(|_, n| *n != 0);
        if !self.off.is_empty() {
            let is_off = |((rel, _), _): &((RelId, Row), isize)| self.off.contains_key(rel);
            (self.held, sums) = sums.into_iter().partition(is_off);
        }
        let deltas: Vec<Delta> = sums
            .into_iter()
            .map(|((rel, row), n)| (rel, row, n > 0))
            .collect();
        self.touched.extend(deltas.iter().map(|(rel, _, _)| *rel));
        (deltas, errors)
    }

    /// True if the relation may have changed since the last call.
    pub(crate) fn take_touched(&mut self, rel: RelId) -> bool {
        let was_touched = self.touched.contains(&rel);
        self.touched.set(rel, false);
        was_touched
    }

    /// The unavailable views, with the reason: they or their inputs did not converge.
    pub(crate) fn off(&self) -> &BTreeMap<RelId, String> {
        &self.off
    }
}

/// Splits the gaps of a relation's arrangements at rows that bypass the write buffers.
fn close_gaps<'r>(
    indexes: &Indexes,
    rel: RelId,
    inserted: impl Iterator<Item = &'r Row> + Clone,
    recent: &mut [Rc<Recent>],
) {
    for id in indexes.of(rel) {
        let (def, Some(recent)) = (indexes.get(*id), recent.get_mut(id.0)) else {
            continue;
        };
        // Even after mere deletions, earlier snapshots must not share the gaps that scans will find.
        let gaps = &mut Rc::make_mut(recent).gaps;
        if gaps.is_empty() {
            continue;
        }
        for row in inserted.clone() {
            let (key, val) = permute(row, &def.order, def.key_columns);
            gaps.insert((key.as_bytes(), val.as_bytes()));
        }
    }
}

/// All rows of an arrangement, in its order.
pub(crate) fn all_rows(snapshot: Snapshot, def: &IndexDef) -> Vec<Row> {
    let mut scan = Scan::new();
    scan.start(snapshot, def.key_columns);
    let mut rows = Vec::new();
    while scan.advance() {
        let (k, v) = scan.row();
        rows.push(restore_order(k, v, &def.order));
    }
    rows
}

pub fn ids(program: &Program) -> impl Iterator<Item = RelId> + use<> {
    (0..program.relations.len())
        .filter_map(|i| u32::try_from(i).ok())
        .map(RelId)
}

/// Builds the dataflows of the kept views on a worker of their own, and returns their operators.
pub(crate) fn describe_views(
    program: &Program,
    indexes: &Indexes,
) -> Result<Vec<Dataflow>, RunError> {
    let allocator = Allocator::Thread(Thread::default());
    let (recorder, mut worker) = Recorder::new(WorkerConfig::default(), allocator);
    let tables = ids(program).filter(|rel| program.relation(*rel).is_table());
    let mut traces = tables
        .flat_map(|rel| TableWriter::new(rel, indexes).1)
        .collect();
    install_views(
        &mut worker,
        program,
        indexes,
        &mut traces,
        (&Sink::default(), 0),
    )?;
    Ok(recorder.dataflows(KIND))
}

fn install_views(
    worker: &mut Worker,
    program: &Program,
    indexes: &Indexes,
    traces: &mut BTreeMap<IndexId, RowTrace<Tick>>,
    (sink, max_rounds): (&Sink, u64),
) -> Result<Vec<ViewFlow>, RunError> {
    let strata = plan::graph::view_strata(program);
    let mut flows = Vec::new();
    for (i, members) in strata.components.iter().enumerate() {
        let kept =
            |r: &RelId| matches!(program.relation(*r).kind, RelKind::View { kept: true, .. });
        if !members.iter().any(kept) {
            continue;
        }
        let rounds = strata.recursive.contains(&i).then_some(max_rounds);
        let flow = ViewFlow::install(worker, program, members, rounds, indexes, traces, sink)
            .map_err(|(rule, reason)| RunError::Plan { rule, reason })?;
        flows.push(flow);
    }
    Ok(flows)
}

/// The backfills of the views that may lag, with their base tables. The other views need none.
fn backfills(
    program: &Program,
    views: &[ViewFlow],
    lagging: &RelationSet,
) -> Vec<(Rc<Backfill>, Vec<RelId>)> {
    let mut all = Vec::new();
    for (flow, backfill) in views.iter().filter_map(|v| Some((v, v.backfill.clone()?))) {
        let read = plan::graph::through(program, flow.reads.clone()).into_iter();
        let tables = Vec::from_iter(read.filter(|rel| program.relation(*rel).is_table()));
        match lags(flow, lagging) && !tables.is_empty() {
            true => all.push((backfill, tables)),
            false => backfill.is_done.set(true),
        }
    }
    all
}

fn lags(flow: &ViewFlow, lagging: &RelationSet) -> bool {
    flow.members.iter().all(|m| lagging.contains(m))
}

/// The base tables of each dataflow, or none if it is not wanted.
fn base_tables(
    program: &Program,
    views: &[ViewFlow],
    wanted: impl Fn(&ViewFlow) -> bool,
) -> Vec<BTreeSet<RelId>> {
    let mut sources: BTreeMap<RelId, BTreeSet<RelId>> = BTreeMap::new();
    let mut roots: Vec<BTreeSet<RelId>> = Vec::new();
    for flow in views {
        let mut all = BTreeSet::new();
        for rel in &flow.reads {
            match sources.get(rel) {
                Some(of_view) => all.extend(of_view),
                None if program.relation(*rel).is_table() => {
                    all.insert(*rel);
                }
                None => {}
            }
        }
        for member in &flow.members {
            sources.insert(*member, all.clone());
        }
        roots.push(if wanted(flow) { all } else { BTreeSet::new() });
    }
    roots
}

/// Finds the tables and views that must advance together, because an import with a stale frontier stalls its joins.
fn downstream(roots: &[BTreeSet<RelId>], table: RelId) -> Rc<Downstream> {
    let mut with = BTreeSet::from([table]);
    // Advancing another table also advances that table's views.
    while let Some(more) = roots
        .iter()
        .find(|r| !r.is_disjoint(&with) && !r.is_subset(&with))
    {
        with.extend(more);
    }
    let views = roots
        .iter()
        .enumerate()
        .filter(|(_, r)| !r.is_disjoint(&with));
    Rc::new(Downstream {
        views: views.map(|(at, _)| at).collect(),
        tables: Vec::from_iter(with),
    })
}
