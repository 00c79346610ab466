//! The rows of a relation as a query reads them: snapshots of the node's arrangements, or rows that the query derived.
//!
//! While a subscription processes an update, both the old and the new version can be read.

use super::collections::{Log, Map, project};
use super::meter::Meter;
use crate::engine::events::RowBuf;
use crate::engine::index::{Cursor, Snapshot};
use crate::engine::tables::{end_of, restore_order};
use crate::engine::write_buffer::Point;
use crate::plan::IndexDef;
use std::cell::{Cell, RefCell};
use std::ops::Bound;
use std::rc::Rc;

/// The state before or after an update.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Old,
    New,
}

/// The outcome of one bounded step of an iterator.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Row,
    Skip,
    End,
}

#[derive(Default)]
struct Entry {
    /// The number of derivations in the new version.
    count: i64,
    /// Whether the old version has the row.
    old: bool,
}

/// Rows in the query's own memory, in one column order.
pub(super) struct Index {
    order: Vec<usize>,
    rows: RefCell<Map<Entry>>,
    /// Whether it has been filled.
    pub built: Cell<bool>,
    /// Rows that were read in vain for lack of this index.
    pub wasted: Cell<usize>,
}

impl Index {
    fn new(order: &[usize], meter: &Rc<Meter>) -> Rc<Index> {
        Rc::new(Index {
            order: order.to_vec(),
            rows: RefCell::new(Map::new(meter)),
            built: Cell::new(false),
            wasted: Cell::new(0),
        })
    }

    fn update(&self, row: &[u8], change: impl FnOnce(&mut Entry)) {
        self.rows.borrow_mut().update(row, Entry::default, |entry| {
            change(entry);
            entry.count != 0 || entry.old
        });
    }
}

/// One arrangement of a table or kept view.
pub(super) struct Arrangement {
    pub def: IndexDef,
    old: RefCell<Snapshot>,
    new: RefCell<Snapshot>,
}

impl Arrangement {
    pub(crate) fn new(def: IndexDef, snapshot: Snapshot) -> Arrangement {
        Arrangement {
            def,
            old: RefCell::new(snapshot.clone()),
            new: RefCell::new(snapshot),
        }
    }

    pub(crate) fn at(&self, version: Version) -> std::cell::Ref<'_, Snapshot> {
        match version {
            Version::Old => self.old.borrow(),
            Version::New => self.new.borrow(),
        }
    }

    /// Looks up the row whose identifying columns are `prefix`, and passes its other columns in two pieces.
    #[inline]
    pub(crate) fn point<R>(
        &self,
        version: Version,
        prefix: &[u8],
        found: impl FnOnce(&[u8], &[u8]) -> R,
    ) -> Option<R> {
        let key = match self.def.key_columns.cmp(&self.def.unique_width) {
            std::cmp::Ordering::Less => Some(end_of(prefix, self.def.key_columns)),
            std::cmp::Ordering::Equal => Some(prefix.len()),
            std::cmp::Ordering::Greater => None,
        };
        let identity = prefix.len();
        let snapshot = self.at(version);
        let (first, second) = after(
            snapshot.point(&Point {
                prefix,
                identity,
                key,
            })?,
            identity,
        );
        Some(found(first, second))
    }
}

/// Skips the first bytes of a row that is in two pieces.
#[inline]
pub(super) fn after<'r>((key, val): (&'r [u8], &'r [u8]), skip: usize) -> (&'r [u8], &'r [u8]) {
    match key.get(skip..) {
        Some(rest) if !rest.is_empty() => (rest, val),
        _ => (val.get(skip - key.len()..).unwrap_or_default(), &[]),
    }
}

pub(super) struct Table {
    meter: Rc<Meter>,
    /// Empty for a derived relation.
    pub arrangements: Vec<Arrangement>,
    /// The rows of a derived relation.
    derived: Rc<Index>,
    temporary: RefCell<Vec<Rc<Index>>>,
    /// Rows of a derived relation that appeared or disappeared in this update. `None` outside updates.
    pending: RefCell<Option<Log>>,
    /// The difference between the two versions, once it is complete.
    changes: RefCell<Option<Rc<Log>>>,
    /// A range of rows that the derived relation lacks, without its end. Most anti-joins test ascending rows.
    gap: RefCell<Option<(Vec<u8>, Vec<u8>)>>,
}

impl Table {
    pub(crate) fn new(arrangements: Vec<Arrangement>, meter: &Rc<Meter>) -> Rc<Table> {
        Rc::new(Table {
            meter: Rc::clone(meter),
            arrangements,
            derived: Index::new(&[], meter),
            temporary: RefCell::default(),
            pending: RefCell::default(),
            changes: RefCell::default(),
            gap: RefCell::default(),
        })
    }

    pub(crate) fn derived(meter: &Rc<Meter>) -> Rc<Table> {
        Table::new(Vec::new(), meter)
    }

    /// An upper bound of the number of rows.
    pub(crate) fn len(&self) -> usize {
        match self.arrangements.first() {
            Some(primary) => primary.at(Version::New).updates(),
            None => self.derived.rows.borrow().len(),
        }
    }

    /// The number of derivations of a row.
    pub(crate) fn count(&self, row: &[u8]) -> i64 {
        self.derived
            .rows
            .borrow()
            .get(row)
            .map_or(0, |entry| entry.count)
    }

    /// Whether a derived relation has a row.
    #[inline]
    pub(crate) fn contains(&self, row: &[u8], version: Version) -> bool {
        let is_in_gap = (self.gap.borrow().as_ref()).is_some_and(|(start, end)| {
            start.as_slice() <= row && (end.is_empty() || row < end.as_slice())
        });
        !is_in_gap && self.search(row, version)
    }

    fn search(&self, row: &[u8], version: Version) -> bool {
        let rows = self.derived.rows.borrow();
        let mut following = rows.range::<[u8], _>((Bound::Included(row), Bound::Unbounded));
        self.meter.charge(2);
        match following.next() {
            Some((found, entry)) if **found == *row => match version {
                Version::Old => entry.old,
                Version::New => entry.count > 0,
            },
            next => {
                let mut gap = self.gap.borrow_mut();
                let (start, end) = gap.get_or_insert_default();
                row.clone_into(start);
                next.map_or(&[][..], |(next, _)| next).clone_into(end);
                false
            }
        }
    }

    /// Adds or retracts derivations of a row.
    pub(crate) fn add(&self, row: &[u8], diff: i64) {
        self.recount(row, |count| count + diff);
    }

    /// Sets the number of derivations of a row. Returns whether the row appeared or disappeared.
    pub(crate) fn set(&self, row: &[u8], count: i64) -> bool {
        self.recount(row, |_| count)
    }

    fn recount(&self, row: &[u8], count: impl FnOnce(i64) -> i64) -> bool {
        let mut pending = self.pending.borrow_mut();
        let mut diff = 0;
        self.gap.take();
        self.derived.update(row, |entry| {
            let count = count(entry.count);
            diff = i64::from(count > 0) - i64::from(entry.count > 0);
            entry.count = count;
            if pending.is_none() {
                entry.old = count > 0;
            }
        });
        if diff != 0 {
            self.update_temporary(row, diff, pending.is_none());
            pending.iter_mut().for_each(|log| log.push(row, diff));
        }
        diff != 0
    }

    fn update_temporary(&self, row: &[u8], diff: i64, both_versions: bool) {
        for index in self.temporary.borrow().iter().filter(|i| i.built.get()) {
            index.update(&project(row, &index.order), |entry| {
                entry.count += diff;
                if both_versions {
                    entry.old = entry.count > 0;
                }
            });
        }
    }

    /// The temporary index on some columns, which must include a key. It is empty until [`Table::build`].
    pub(crate) fn temporary(&self, order: &[usize]) -> Rc<Index> {
        let mut all = self.temporary.borrow_mut();
        all.iter()
            .find(|i| i.order == order)
            .cloned()
            .unwrap_or_else(|| {
                let index = Index::new(order, &self.meter);
                all.push(Rc::clone(&index));
                index
            })
    }

    pub(crate) async fn build(&self, index: &Index) {
        let unchanged = self.changes().is_none() && self.pending.borrow().is_none();
        self.for_each(Version::New, &mut |row| {
            index.update(&project(row, &index.order), |entry| {
                entry.count += 1;
                entry.old = unchanged;
            });
        })
        .await;
        if !unchanged {
            self.for_each(Version::Old, &mut |row| {
                index.update(&project(row, &index.order), |entry| entry.old = true);
            })
            .await;
        }
        index.built.set(true);
    }

    /// Visits all rows. `visit` may change the table.
    pub(crate) async fn for_each(&self, version: Version, visit: &mut dyn FnMut(&[u8])) {
        let mut reader = Reader::default();
        reader.open(self, 0, version);
        loop {
            self.meter.tick(3).await;
            let (key, val) = match reader.advance() {
                Next::Row => reader.row(),
                Next::Skip => continue,
                Next::End => return,
            };
            match self.arrangements.first() {
                Some(primary) => visit(restore_order(key, val, &primary.def.order).as_bytes()),
                None => visit(key),
            }
        }
    }

    /// Replaces the new version of a stored relation.
    pub(crate) async fn advance(&self, snapshots: Vec<Snapshot>, changes: Log) {
        for (arrangement, snapshot) in self.arrangements.iter().zip(snapshots) {
            arrangement.new.replace(snapshot);
        }
        if self.has_temporary() {
            for (row, diff) in changes.iter() {
                self.update_temporary(row, diff, false);
                self.meter.tick(1).await;
            }
        }
        self.publish(changes);
    }

    fn has_temporary(&self) -> bool {
        self.temporary.borrow().iter().any(|i| i.built.get())
    }

    /// From now on, changes of a derived relation affect only its new version.
    pub(crate) fn begin_update(&self) {
        self.pending.replace(Some(Log::new(&self.meter)));
    }

    pub(crate) fn end_update(&self) {
        self.pending
            .take()
            .into_iter()
            .for_each(|log| self.publish(log));
    }

    fn publish(&self, changes: Log) {
        self.changes
            .replace((!changes.is_empty()).then(|| Rc::new(changes)));
    }

    pub(crate) fn changes(&self) -> Option<Rc<Log>> {
        self.changes.borrow().clone()
    }

    /// Makes the new version the old one.
    pub(crate) async fn commit(&self) {
        for arrangement in &self.arrangements {
            arrangement
                .old
                .replace(arrangement.at(Version::New).clone());
        }
        let is_derived = self.arrangements.is_empty();
        let changes = self
            .changes
            .take()
            .filter(|_| is_derived || self.has_temporary());
        for (row, _) in changes.iter().flat_map(|log| log.iter()) {
            if is_derived {
                self.derived
                    .update(row, |entry| entry.old = entry.count > 0);
            }
            self.update_temporary(row, 0, true);
            self.meter.tick(1).await;
        }
    }
}

/// Reads the rows that start with a prefix. It borrows nothing, so it can be suspended.
#[derive(Default)]
pub(super) struct Reader {
    /// Its seek holds the prefix and the range, also for an index in memory.
    pub cursor: Cursor,
    source: Source,
    /// Rows copied from an index in memory.
    buffer: RowBuf,
    /// The number of buffered rows that have been returned.
    taken: usize,
}

#[derive(Default)]
enum Source {
    #[default]
    Closed,
    Arranged(Snapshot),
    /// With the row at which the next refill starts.
    Memory(Rc<Index>, Version, Option<Vec<u8>>),
}

/// Rows copied from an index in memory at a time.
const BUFFERED: usize = 32;

impl Reader {
    /// Starts on an arrangement, or on the rows of a derived relation.
    pub(crate) fn open(&mut self, table: &Table, arrangement: usize, version: Version) {
        let Some(arrangement) = table.arrangements.get(arrangement) else {
            return self.open_index(&table.derived, version);
        };
        let snapshot = arrangement.at(version).clone();
        self.cursor.start(&snapshot, arrangement.def.key_columns);
        self.source = Source::Arranged(snapshot);
    }

    pub(crate) fn open_index(&mut self, index: &Rc<Index>, version: Version) {
        let seek = self.cursor.seek_mut();
        let low = seek.low.as_ref().map_or(&[][..], |(low, _)| low);
        self.source = Source::Memory(
            Rc::clone(index),
            version,
            Some([&seek.prefix, low].concat()),
        );
        self.buffer.clear();
        self.taken = 0;
    }

    /// The cursor and its snapshot, unless the reader is on an index in memory.
    pub(crate) fn arranged(&mut self) -> Option<(&mut Cursor, &Snapshot)> {
        match &self.source {
            Source::Arranged(snapshot) => Some((&mut self.cursor, snapshot)),
            _ => None,
        }
    }

    #[inline]
    pub(crate) fn advance(&mut self) -> Next {
        if let Source::Arranged(snapshot) = &self.source {
            return match self.cursor.advance_once(snapshot) {
                Some(true) => Next::Row,
                Some(false) => Next::Skip,
                None => Next::End,
            };
        }
        if self.taken < self.buffer.len() {
            self.taken += 1;
            return Next::Row;
        }
        self.refill()
    }

    fn refill(&mut self) -> Next {
        let Source::Memory(index, version, from) = &mut self.source else {
            return Next::End;
        };
        let Some(start) = from.take() else {
            return Next::End;
        };
        self.buffer.clear();
        self.taken = 0;
        let seek = self.cursor.seek_mut();
        let within = |row: &[u8]| match (row.strip_prefix(seek.prefix.as_slice()), &seek.high) {
            (Some(rest), Some((high, _))) => rest.starts_with(high) || rest < high.as_slice(),
            (rest, _) => rest.is_some(),
        };
        let rows = index.rows.borrow();
        let rows = rows.range::<[u8], _>((Bound::Included(start.as_slice()), Bound::Unbounded));
        for (seen, (row, entry)) in rows.take_while(|(row, _)| within(row)).enumerate() {
            if seen == BUFFERED || self.buffer.writer().len() > 1 << 16 {
                *from = Some(row.to_vec());
                break;
            }
            if if *version == Version::Old {
                entry.old
            } else {
                entry.count > 0
            } {
                self.buffer.push(row);
            }
        }
        Next::Skip
    }

    /// The current row, in two pieces. Only valid after [`Next::Row`].
    #[inline]
    pub(crate) fn row(&self) -> (&[u8], &[u8]) {
        if let Source::Arranged(snapshot) = &self.source {
            return self.cursor.row(snapshot);
        }
        (self.buffer.get(self.taken.saturating_sub(1)), &[])
    }
}
