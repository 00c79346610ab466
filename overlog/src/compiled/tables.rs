//! Read access to tables and views as of the start of a tick.

use crate::compiled::{B, Key, Pack, Writer, values};
use crate::engine::index::{Cursor, Found, Snapshot};
use crate::engine::interpreter::{UNBOUND, World};
use crate::engine::state::State;
use crate::eval::{Ev, apply, arithmetic};
use crate::ir::{BinaryOp, RelId};
use crate::packed;
use crate::plan::IndexId;
use bumpalo::Bump;
use hashbrown::DefaultHashBuilder;
use std::cell::{Cell, OnceCell, RefCell};

/// The number of point lookups that are remembered, and the most bytes in their keys.
const MEMOS: usize = 8;
const MEMO_KEY: usize = 32;

/// The last point lookup in an arrangement. The paths of a batch mostly start alike, so a rule repeats its lookups.
#[derive(Clone, Copy)]
struct Memo {
    index: usize,
    key: ([u8; MEMO_KEY], usize),
    found: Option<Found>,
}

/// A bound on the column after a prefix, and whether it is exclusive.
pub type Range<'k> = Option<(&'k [u8], bool)>;

/// The allocations of [`Tables`], which outlast it.
#[derive(Default)]
pub(crate) struct ReadBuffers {
    /// The arrangements of which a snapshot was taken.
    pub snapshots: Vec<usize>,
    cursors: Vec<Cursor>,
}

/// The state that compiled rules read, and the arena in which they allocate.
pub struct Tables<'s> {
    state: &'s State,
    /// Values of this tick.
    pub arena: &'s Bump,
    /// The hasher for events and groups.
    pub hasher: DefaultHashBuilder,
    /// The tick's number, its wall time and its monotonic time.
    tick: [i64; 3],
    taken: &'s [OnceCell<Snapshot>],
    /// The filled entries of `taken`.
    seen: RefCell<Vec<usize>>,
    cursors: RefCell<Vec<Cursor>>,
    memos: [Cell<Option<Memo>>; MEMOS],
    found: Cell<u64>,
    /// The rows that the running rule has produced.
    fired: Cell<u64>,
    limit: u64,
}

impl<'s> Tables<'s> {
    /// `taken` must have an empty cell for each arrangement. `limit` bounds the rows read or derived.
    pub fn new(
        state: &'s State,
        arena: &'s Bump,
        tick: [i64; 3],
        taken: &'s [OnceCell<Snapshot>],
        limit: u64,
    ) -> Tables<'s> {
        Tables {
            state,
            arena,
            hasher: DefaultHashBuilder::default(),
            tick,
            taken,
            seen: RefCell::default(),
            cursors: RefCell::default(),
            memos: Default::default(),
            found: Cell::new(0),
            fired: Cell::new(0),
            limit,
        }
    }

    pub(crate) fn swap_buffers(&mut self, buffers: &mut ReadBuffers) {
        std::mem::swap(self.seen.get_mut(), &mut buffers.snapshots);
        std::mem::swap(self.cursors.get_mut(), &mut buffers.cursors);
    }

    /// `None` if the limit is exceeded.
    pub(crate) fn rows_left(&self) -> Option<u64> {
        self.limit.checked_sub(self.found.get())
    }

    /// Whether a recursive stratum may have derived this many distinct rows.
    pub fn allows_recursion(&self, rows: usize) -> bool {
        rows as u64 <= self.state.max_recursive_rows()
    }

    /// A column of `sys_tick`.
    #[inline]
    pub fn tick(&self, column: usize) -> i64 {
        self.tick.get(column).copied().unwrap_or_default()
    }

    /// Counts rows. Returns `None` if the limit is exceeded.
    #[inline]
    pub fn count(&self, rows: usize) -> Option<()> {
        self.found.set(self.found.get() + rows as u64);
        (self.found.get() <= self.limit).then_some(())
    }

    /// Counts a row that the running rule has produced. Returns `None` if the limit is exceeded.
    #[inline(never)]
    pub fn fire(&self) -> Option<()> {
        self.fired.set(self.fired.get() + 1);
        self.count(1)
    }

    /// The rows that have been produced since the last call.
    #[inline]
    pub fn take_fired(&self) -> u64 {
        self.fired.take()
    }

    /// Brings the views that a rule reads up to date with these tables.
    pub fn catch_up(&self, tables: &[u32]) {
        let tables = self
            .arena
            .alloc_slice_fill_iter(tables.iter().copied().map(RelId));
        self.state.catch_up_with(tables);
    }

    /// Whether all these tables have rows.
    pub fn have_rows(&self, tables: &[u32]) -> bool {
        let flows = self.state.flows();
        !tables.iter().any(|rel| flows.any_is_empty(&[RelId(*rel)]))
    }

    /// `None` for an empty table. Most tables are, and their arrangements stay out of the processor's cache.
    #[inline]
    fn snapshot(&self, index: usize) -> Option<&'s Snapshot> {
        let (taken, id) = (self.taken.get(index)?, IndexId(index));
        if taken.get().is_none() && self.state.flows().is_of_empty_table(id) {
            return None;
        }
        Some(taken.get_or_init(|| {
            self.seen.borrow_mut().push(index);
            self.state.snapshot(id)
        }))
    }

    /// The arrangements of which a snapshot was taken.
    pub fn seen(self) -> Vec<usize> {
        self.seen.into_inner()
    }

    /// Looks up a row by a unique key.
    pub(crate) fn point(&self, index: usize, key: &Key) -> Option<(B<'s>, B<'s>)> {
        self.found.set(self.found.get() + 1);
        let snapshot = self.snapshot(index)?;
        let memo = self.memos.get(index % MEMOS).zip(key.padded());
        let found = match memo.and_then(|(memo, key)| {
            memo.get()
                .filter(|last| (last.index, last.key) == (index, key))
        }) {
            Some(last) => last.found,
            None => {
                let found = snapshot.locate(&key.point());
                if let Some((memo, key)) = memo {
                    memo.set(Some(Memo { index, key, found }));
                }
                found
            }
        };
        found.map(|found| snapshot.found(found))
    }

    /// Scans the rows that have a column prefix and whose next column is in a range.
    pub fn scan(
        &self,
        index: usize,
        key_columns: usize,
        (prefix, columns): (&Key, usize),
        (low, high): (Range<'_>, Range<'_>),
    ) -> TableRows<'_, 's> {
        let Some(snapshot) = self.snapshot(index) else {
            return TableRows {
                cursor: Cursor::default(),
                snapshot: None,
                tables: self,
            };
        };
        let mut cursor = self.cursors.borrow_mut().pop().unwrap_or_default();
        let seek = cursor.seek_mut();
        seek.prefix.clear();
        seek.prefix.extend_from_slice(prefix.bytes());
        seek.columns = columns;
        let bound = |range: Range<'_>| range.map(|(value, excluded)| (value.to_vec(), excluded));
        (seek.low, seek.high) = (bound(low), bound(high));
        cursor.start(snapshot, key_columns);
        TableRows {
            cursor,
            snapshot: Some(snapshot),
            tables: self,
        }
    }

    /// The rows of an on-demand view that match the bound columns.
    pub fn on_demand(&self, view: u32, bound: &[Option<B<'_>>]) -> Option<Vec<B<'_>>> {
        let pattern: Vec<B<'_>> = bound.iter().map(|b| b.unwrap_or(&[UNBOUND])).collect();
        let rows = self.state.lazy(RelId(view), &pattern.concat()).ok()?;
        self.count(rows.len())?;
        let kept = |row: &crate::Row| -> B<'_> { self.arena.alloc_slice_copy(row.as_bytes()) };
        Some(rows.iter().map(kept).collect())
    }

    #[inline(never)]
    pub fn pack(&self, value: impl Pack) -> B<'_> {
        value.pack(|bytes| -> B<'_> { self.arena.alloc_slice_copy(bytes) })
    }

    /// Starts a list with a capacity of `capacity` bytes.
    pub fn list(&self, capacity: usize) -> Writer<'_> {
        let mut out = Writer::new(self.arena, capacity);
        out.begin_list();
        out
    }

    /// `a + b` for operands that are not statically known to be ints.
    pub fn add<'t>(&'t self, a: B<'t>, b: B<'t>) -> Option<B<'t>> {
        match (packed::unpack_int(a), packed::unpack_int(b)) {
            (Some(a), Some(b)) => Some(self.pack(a.checked_add(b)?)),
            _ => values::join(self.arena, a, b),
        }
    }

    /// Arithmetic on values of any type.
    pub fn arithmetic(&self, op: BinaryOp, a: B<'_>, b: B<'_>) -> Option<B<'_>> {
        let value = arithmetic(op, &Ev::Ref(a), &Ev::Ref(b)).ok()?;
        Some(value.with(|bytes| -> B<'_> { self.arena.alloc_slice_copy(bytes) }))
    }

    /// Calls a function of the program.
    pub fn call(&self, function: usize, args: &[B<'_>]) -> Option<B<'_>> {
        let function = self.state.functions().get(function)?;
        let value = match *args {
            [a] => apply(function, &[Ev::Ref(a)]),
            [a, b] => apply(function, &[a, b].map(Ev::Ref)),
            [a, b, c] => apply(function, &[a, b, c].map(Ev::Ref)),
            _ => apply(function, &Vec::from_iter(args.iter().copied().map(Ev::Ref))),
        };
        let value = value.ok()?;
        Some(value.with(|bytes| -> B<'_> { self.arena.alloc_slice_copy(bytes) }))
    }
}

/// Rows of a table or view: the bytes of key and value.
pub struct TableRows<'t, 's> {
    cursor: Cursor,
    snapshot: Option<&'t Snapshot>,
    tables: &'t Tables<'s>,
}

impl<'t> Iterator for TableRows<'t, '_> {
    type Item = (B<'t>, B<'t>);

    fn next(&mut self) -> Option<(B<'t>, B<'t>)> {
        let snapshot = self.snapshot?;
        let found = &self.tables.found;
        found.set(found.get() + 1);
        self.cursor
            .advance(snapshot)
            .then(|| self.cursor.row(snapshot))
    }
}

impl Drop for TableRows<'_, '_> {
    fn drop(&mut self) {
        if self.snapshot.is_some() {
            let cursor = std::mem::take(&mut self.cursor);
            self.tables.cursors.borrow_mut().push(cursor);
        }
    }
}
