//! What the parts of one query share: its relations, plans, counters and output.

use super::api::Page;
use super::catalog::Catalog;
use super::clause::Clause;
use super::collections::Map;
use super::meter::Meter;
use super::paths::{Paths, Tree};
use super::plan::{Estimate, Plans};
use super::statistics::Statistics;
use super::table::{Arrangement, Table};
use super::warnings::Warnings;
use crate::engine::index::Snapshot;
use crate::eval::{Slots, eval_into};
use crate::functions::Function;
use crate::ir::{Program, RelId};
use crate::packed::Row;
use crate::plan::Indexes;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

const PAGE_ROWS: usize = 500;
const PAGE_BYTES: usize = 256 << 10;

/// Bytes that the variables of one binding may take.
pub(super) const MAX_BINDING: usize = 64 << 20;

pub(super) fn too_large() -> String {
    format!(
        "the values of one row take more than {} MiB; use smaller values",
        MAX_BINDING >> 20
    )
}

/// The rows of a view for the values that have been asked for.
pub(super) struct Demanded {
    pub(super) table: Rc<Table>,
    pub(super) done: Map<()>,
    pub(super) steps: u64,
}

pub(super) type Task<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + 'a>>;

/// Boxes a coroutine that may be nested in others to a depth that the query decides.
pub(super) fn boxed<'a, T: 'a>(task: impl Future<Output = Result<T, String>> + 'a) -> Task<'a, T> {
    let mut task: Task<'a, T> = Box::pin(task);
    Box::pin(std::future::poll_fn(move |cx| {
        with_stack(|| task.as_mut().poll(cx))
    }))
}

/// The tables of the views that are being evaluated together.
pub(super) type Scope = Rc<[(RelId, Rc<Table>)]>;

/// The arrangements of some stored relations at one moment.
pub(super) type Snapshots = BTreeMap<RelId, Vec<Snapshot>>;

/// A view and some of its columns.
type Pattern = (RelId, Vec<usize>);

pub(super) struct Context {
    pub catalog: Catalog,
    pub meter: Rc<Meter>,
    pub paths: Option<Rc<Paths>>,
    /// Stored relations, events, and views that have been evaluated completely.
    pub tables: RefCell<BTreeMap<RelId, Rc<Table>>>,
    /// Views that have been evaluated for some values.
    pub demanded: RefCell<BTreeMap<Pattern, Demanded>>,
    pub plans: RefCell<Plans>,
    pub estimates: RefCell<BTreeMap<Pattern, Estimate>>,
    pub statistics: Statistics,
    /// Candidate steps considered for the plan that is being made.
    pub searched: Cell<Option<u64>>,
    /// The sizes of the tables when the plans were made.
    planned_sizes: RefCell<BTreeMap<RelId, usize>>,
    /// Whether failing expressions are errors. In a subscription's updates, they are warnings.
    pub strict: Cell<bool>,
    pub warnings: Rc<Warnings>,
    /// The output of the current slice, and its size in bytes.
    pub page: RefCell<(Page, usize)>,
}

impl Context {
    pub(crate) fn new(
        program: &Arc<Program>,
        indexes: &Indexes,
        snapshots: Snapshots,
        tree: Option<&Tree>,
        meter: Rc<Meter>,
        incremental: bool,
    ) -> Result<Context, String> {
        let table = |(rel, snapshots): (RelId, Vec<Snapshot>)| {
            let both = indexes.of(rel).iter().zip(snapshots);
            let arrangements =
                both.map(|(id, snapshot)| Arrangement::new(indexes.get(*id).clone(), snapshot));
            (rel, Table::new(arrangements.collect(), &meter))
        };
        let tables: BTreeMap<_, _> = snapshots.into_iter().map(table).collect();
        let paths = tree.and_then(|tree| {
            Paths::new(
                tree,
                tables.get(&tree.entries)?.clone(),
                tables.get(&tree.branches)?.clone(),
                &meter,
            )
        });
        Ok(Context {
            catalog: Catalog::new(program, paths.as_ref().map(|paths| paths.rel), incremental)?,
            meter,
            paths: paths.map(Rc::new),
            tables: RefCell::new(tables),
            demanded: RefCell::default(),
            plans: RefCell::default(),
            estimates: RefCell::default(),
            statistics: Statistics::default(),
            searched: Cell::new(None),
            planned_sizes: RefCell::default(),
            strict: Cell::new(true),
            warnings: Rc::default(),
            page: RefCell::default(),
        })
    }

    pub(crate) fn functions(&self) -> &[Function] {
        &self.catalog.functions
    }

    pub(crate) fn existing(&self, rel: RelId) -> Option<Rc<Table>> {
        self.tables.borrow().get(&rel).cloned()
    }

    /// Whether a failure in a term of a clause fails the query.
    pub(crate) fn is_strict(&self, clause: &Clause, term: usize) -> bool {
        self.strict.get() && clause.strict.is_some_and(|terms| term < terms)
    }

    /// Turns a failure in the head of a clause into a missing row and a warning, unless the clause is strict.
    pub(crate) fn tolerate<T: Default>(
        &self,
        clause: &Clause,
        outcome: Result<T, String>,
    ) -> Result<T, String> {
        match outcome {
            Err(error) if !self.strict.get() || clause.strict.is_none() => {
                self.warnings.add(&clause.rule, &error);
                Ok(T::default())
            }
            other => other,
        }
    }

    /// Writes the row of a binding, or its contribution to a group. Returns false if the binding is dropped.
    #[inline]
    pub(crate) fn head(
        &self,
        clause: &Clause,
        slots: &impl Slots,
        out: &mut Vec<u8>,
    ) -> Result<bool, String> {
        out.clear();
        for e in clause.outputs() {
            if let Err(error) = eval_into(e, slots, self.functions(), out) {
                return self.tolerate(clause, Err(error.0));
            }
            if out.len() > MAX_BINDING {
                return Err(too_large());
            }
        }
        Ok(true)
    }

    /// Adds a row to the output. A full page ends the slice.
    pub(crate) fn emit(&self, row: &[u8], added: bool) {
        let (page, bytes) = &mut *self.page.borrow_mut();
        let rows = if added {
            &mut page.added
        } else {
            &mut page.removed
        };
        rows.push(Row::from_bytes(row.to_vec()));
        *bytes += row.len();
        self.meter.charge(2 + row.len() / 64);
        if page.added.len() + page.removed.len() >= PAGE_ROWS || *bytes >= PAGE_BYTES {
            self.meter.end_slice();
        }
    }

    /// Drops the plans if a table has grown or shrunk enough to make other plans better.
    pub(crate) fn refresh_plans(&self) {
        let sizes: BTreeMap<_, _> = self
            .tables
            .borrow()
            .iter()
            .map(|(rel, table)| (*rel, table.len()))
            .collect();
        let mut planned = self.planned_sizes.borrow_mut();
        let is_near = |(rel, size): (&RelId, &usize)| {
            planned
                .get(rel)
                .is_some_and(|then| *size.max(then) <= 4 * size.min(then) + 32)
        };
        if !sizes.iter().all(is_near) {
            *planned = sizes;
            self.plans.take();
            self.estimates.take();
            self.statistics.clear();
        }
    }
}

/// Runs a function that recurses to a depth that the query decides.
pub(super) fn with_stack<R>(f: impl FnOnce() -> R) -> R {
    stacker::maybe_grow(512 << 10, 4 << 20, f)
}
