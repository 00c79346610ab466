//! Point lookups and ordered range scans on snapshots of arrangements, outside any dataflow.
//!
//! A point lookup checks the write buffer, and then each batch by key hash. The hashes take 5 bytes per key and are
//! built incrementally as batches are created and merged, so no lookup waits for them. Kept views have no hashes, and a
//! secondary index has them only if a kept view joins on it or the table declares it with `index(..)`. A scan merges
//! the batches and the buffer in order.

use crate::engine::search::{gallop, partition};
use crate::engine::spine::{Batch, Diff, RowTrace, Tick, hash};
use crate::engine::write_buffer::{Point, Recent};
use differential_dataflow::trace::TraceReader;
use differential_dataflow::trace::implementations::BatchContainer;
use std::cmp::Ordering;
use std::rc::Rc;

pub type Batches = Rc<Vec<Rc<Batch<Tick>>>>;

/// Takes the batches of a trace. All updates in it must be final.
pub fn batches(trace: &RowTrace<Tick>) -> Batches {
    let mut batches = Vec::new();
    trace.map_spans(|span| batches.extend(span.inner.clone()));
    Rc::new(batches)
}

/// An arrangement as it stood at some moment.
#[derive(Clone, Default)]
pub struct Snapshot {
    pub batches: Batches,
    /// Updates that have not reached the trace yet.
    pub recent: Rc<Recent>,
}

impl Snapshot {
    /// Looks up a row by a unique key. The newest update of that key wins.
    #[inline]
    pub(crate) fn point(&self, point: &Point<'_>) -> Option<(&[u8], &[u8])> {
        self.locate(point).map(|found| self.found(found))
    }

    /// The row that [`Snapshot::locate`] has found.
    #[inline]
    pub(crate) fn found(&self, Found(place): Found) -> (&[u8], &[u8]) {
        self.row(place)
    }

    /// Like [`Snapshot::point`], without borrowing the row.
    pub(crate) fn locate(&self, point: &Point<'_>) -> Option<Found> {
        let identity = hash(point.prefix.get(..point.identity)?);
        if let Some(known) = self.recent.point(identity, point) {
            return known.map(|change| Found((UNSORTED, change, 0)));
        }
        let key = match point.key {
            Some(key) if key != point.identity => hash(point.prefix.get(..key)?),
            _ => identity,
        };
        let mut newest_first = self.batches.iter().enumerate().rev();
        let (batch, found) = newest_first.find_map(|(at, b)| Some((at, find(b, key, point)?)))?;
        found.map(|(key, val)| Found((batch, key, val)))
    }

    /// The number of stored updates, which is at least the number of rows.
    pub(crate) fn updates(&self) -> usize {
        self.recent.rows()
            + self
                .batches
                .iter()
                .map(|b| b.storage.vals.vals.len())
                .sum::<usize>()
    }

    /// The approximate memory in use.
    pub(crate) fn bytes(&self) -> usize {
        let sizes = self
            .batches
            .iter()
            .map(|b| b.storage.keys.size() + b.storage.vals.vals.size());
        self.recent.size() + sizes.sum::<usize>()
    }

    /// Up to `count` rows from all over the arrangement, retracted ones included.
    pub(crate) fn sample(&self, count: usize) -> Vec<Vec<u8>> {
        let (updates, count) = (self.updates(), count.min(self.updates()));
        let place = |mut at: usize| {
            for (number, batch) in self.batches.iter().enumerate() {
                let (keys, vals) = (batch.storage.keys.len(), &batch.storage.vals);
                if at < vals.vals.len() {
                    return (number, partition(0, keys, |k| vals.bounds(k).1 <= at), at);
                }
                at -= vals.vals.len();
            }
            (RECENT, at, 0)
        };
        // The irregular offset keeps periodic data from matching the stride.
        let rows = (0..count).map(|i| {
            self.row(place(
                i * updates / count + (i + 1) * 2_654_435_761 % (updates / count),
            ))
        });
        rows.map(|(key, val)| [key, val].concat()).collect()
    }

    #[inline]
    fn row(&self, (batch, key, val): Place) -> (&[u8], &[u8]) {
        match self.batches.get(batch) {
            Some(b) => (b.storage.keys.index(key), b.storage.vals.get_abs(val)),
            None if batch == UNSORTED => self.recent.change(key),
            None => self.recent.row(key),
        }
    }

    #[inline]
    fn multiplicity(&self, (batch, key, val): Place) -> Diff {
        match self.batches.get(batch) {
            Some(b) => multiplicity(b, val),
            None if batch == UNSORTED => self.recent.diff(key),
            None => self.recent.multiplicity(key),
        }
    }
}

#[inline]
fn multiplicity(batch: &Batch<Tick>, val: usize) -> Diff {
    let (low, high) = batch.storage.upds.bounds(val);
    (low..high).map(|i| *batch.storage.upds.get_abs(i).1).sum()
}

/// The places of a unique key's row in one batch: `None` if it has no update there, `Some(None)` if it was retracted.
#[inline]
fn find(batch: &Batch<Tick>, hash: u64, point: &Point<'_>) -> Option<Option<(usize, usize)>> {
    let (keys, vals) = (&batch.storage.keys, &batch.storage.vals);
    let (range, rest) = match point.key {
        Some(end) => {
            let (key, rest) = point.prefix.split_at_checked(end)?;
            let k = keys.find(hash, key)?;
            (k..k + 1, rest)
        }
        None => {
            let order = |k| against(keys.index(k), point.prefix);
            let start = partition(0, keys.len(), |k| order(k) == Ordering::Less);
            let end = partition(start, keys.len(), |k| order(k) == Ordering::Equal);
            (start..end, &[][..])
        }
    };
    let mut gone = None;
    for k in range {
        let (mut low, high) = vals.bounds(k);
        if !rest.is_empty() {
            let before = |v| against(vals.get_abs(v), rest) == Ordering::Less;
            low = partition(low, high, before);
        }
        for v in low..high {
            if !rest.is_empty() && !vals.get_abs(v).starts_with(rest) {
                break;
            }
            match multiplicity(batch, v) {
                0 => {}
                total if total > 0 => return Some(Some((k, v))),
                _ => gone = Some(None),
            }
        }
    }
    gone
}

/// What to look for in an arrangement: rows whose bytes (key, then value) start with `prefix`,
/// optionally from `low` and up to `high` in what follows.
#[derive(Clone, Debug, Default)]
pub struct Seek {
    /// Packed leading columns.
    pub prefix: Vec<u8>,
    /// How many columns that is.
    pub columns: usize,
    /// The next column's least value, and whether it is itself excluded.
    pub low: Option<(Vec<u8>, bool)>,
    /// The next column's greatest value, and whether it is itself excluded.
    pub high: Option<(Vec<u8>, bool)>,
}

impl Seek {
    /// The part of the prefix that is a whole key, if it has one, and the rest.
    fn split(&self, key_columns: usize) -> (Option<&[u8]>, &[u8]) {
        let prefix = self.prefix.as_slice();
        if self.columns < key_columns {
            return (None, prefix);
        }
        let mut at = 0;
        for _ in 0..key_columns {
            at += crate::packed::skip(prefix.get(at..).unwrap_or_default());
        }
        let (key, rest) = prefix.split_at(at.min(prefix.len()));
        (Some(key), rest)
    }
}

/// The batch numbers that stand for the recent updates: in row order, and in arrival order.
const RECENT: usize = usize::MAX;
const UNSORTED: usize = usize::MAX - 1;

/// A row: which batch, the place of its key, the place of its value.
type Place = (usize, usize, usize);

/// The result of a point lookup.
#[derive(Clone, Copy)]
pub(crate) struct Found(Place);

/// One batch's part of a scan. For the recent updates, `key` and `key_end` count rows.
#[derive(Clone, Copy)]
struct Part {
    batch: usize,
    key: usize,
    key_end: usize,
    val: usize,
    val_end: usize,
}

impl Part {
    fn recent(batch: usize, key: usize, key_end: usize) -> Part {
        Part {
            batch,
            key,
            key_end,
            val: 0,
            val_end: 0,
        }
    }

    fn place(&self) -> Place {
        (self.batch, self.key, self.val)
    }
}

/// Merges the rows of an arrangement: sorted, distinct, and without retracted rows. Every method must be
/// given the same snapshot.
#[derive(Default)]
pub struct Cursor {
    parts: Vec<Part>,
    key_columns: usize,
    seek: Seek,
    /// The row last returned.
    at: Place,
    /// Whether the parts after the first are in the order of their rows.
    is_sorted: bool,
    /// The keys of the first part before this one precede all rows of the other parts.
    alone_until: usize,
    /// The number of consecutive deleted rows up to `at`, and the first of them.
    deleted: usize,
    deleted_from: Place,
}

/// The number of consecutive deleted rows after which a scan looks for a known gap, or records one.
const LONG_RUN: usize = if cfg!(test) { 2 } else { 32 };

impl Cursor {
    /// The seek to fill in before [`Cursor::start`]; its buffers are used again.
    pub(crate) fn seek_mut(&mut self) -> &mut Seek {
        &mut self.seek
    }

    /// Starts over on an arrangement whose key has `key_columns` columns, with the seek set before.
    pub fn start(&mut self, snapshot: &Snapshot, key_columns: usize) {
        self.parts.clear();
        self.key_columns = key_columns;
        (self.is_sorted, self.alone_until, self.deleted) = (false, 0, 0);
        let (seek, recent) = (&self.seek, &*snapshot.recent);
        let (key, rest) = seek.split(key_columns);
        let key = key.map(|key| (hash(key), key));
        for (at, batch) in snapshot.batches.iter().enumerate() {
            let last = (self.at.0 == at).then_some(self.at.1);
            let part = match key {
                Some(key) => position_vals(batch, at, key, rest, seek),
                None => position_keys(batch, at, seek, last),
            };
            let part = part.filter(|p| p.key < p.key_end && p.val < p.val_end);
            let part = part.filter(|p| self.within(snapshot, p.place()));
            self.parts.extend(part);
        }
        let add_change = |at: usize| {
            let (row, low) = (recent.change(at), seek.low.as_ref());
            if row.1.starts_with(rest)
                && low.is_none_or(|(low, excluded)| !before_low(row.1, rest, low, *excluded))
                && within(row, key_columns, seek)
            {
                self.parts.push(Part::recent(UNSORTED, at, at + 1));
            }
        };
        if recent.rows() == 0 || key.is_some_and(|(hash, key)| recent.of_key(hash, key, add_change))
        {
            return;
        }
        let (start, end) = position_recent(recent, key_columns, seek);
        if start < end && self.within(snapshot, (RECENT, start, 0)) {
            self.parts.push(Part::recent(RECENT, start, end));
        }
    }

    /// Steps to the next row; false at the end.
    #[inline]
    pub fn advance(&mut self, snapshot: &Snapshot) -> bool {
        loop {
            match self.advance_once(snapshot) {
                Some(false) => {}
                other => return other.is_some(),
            }
        }
    }

    /// Steps to the next row, and returns whether it exists or has been retracted. `None` at the end.
    #[inline]
    pub(crate) fn advance_once(&mut self, snapshot: &Snapshot) -> Option<bool> {
        let exists = self.next_update(snapshot);
        if exists == Some(false) {
            self.pass_deleted(snapshot);
        } else if self.deleted > 0 {
            self.end_run(snapshot);
        }
        exists
    }

    /// Passes the following rows to `take`, as long as it returns true and they need neither a merge nor a check of
    /// the upper bound or the multiplicity. Each counts as stepped to.
    #[inline]
    pub(crate) fn take_run<'s>(
        &mut self,
        snapshot: &'s Snapshot,
        mut take: impl FnMut(&'s [u8], &'s [u8]) -> bool,
    ) {
        let is_alone = self.parts.len() == 1;
        let Some(part) = self
            .parts
            .first_mut()
            .filter(|_| self.seek.high.is_none() && self.deleted == 0)
        else {
            return;
        };
        let Some(batch) = snapshot.batches.get(part.batch) else {
            return;
        };
        let (keys, vals) = (&batch.storage.keys, &batch.storage.vals);
        let all_exist = matches!(batch.storage.upds.diffs[..], [diff] if diff > 0);
        // The last row is left to an ordinary step, which ends the part.
        let end = if is_alone {
            part.key_end
        } else {
            self.alone_until.min(part.key_end)
        };
        let Part {
            mut key,
            mut val,
            mut val_end,
            ..
        } = *part;
        let (mut last, mut continues) = ((key, val), true);
        let first_val = val;
        while continues && key < end && (key + 1 < part.key_end || val + 1 < val_end) {
            if !all_exist && multiplicity(batch, val) <= 0 {
                break;
            }
            last = (key, val);
            continues = take(keys.index(key), vals.vals.index(val));
            val += 1;
            if val == val_end {
                key += 1;
                val_end = vals.offs.index(key + 1);
            }
        }
        if val > first_val {
            self.at = (part.batch, last.0, last.1);
            (part.key, part.val, part.val_end) = (key, val, val_end);
        }
    }

    /// Counts a deleted row, and jumps to the end of a gap that contains it.
    #[inline(never)]
    fn pass_deleted(&mut self, snapshot: &Snapshot) {
        if self.deleted == 0 {
            self.deleted_from = self.at;
        }
        self.deleted += 1;
        if self.deleted.is_multiple_of(LONG_RUN)
            && let Some((key, val)) = snapshot.recent.gaps.end(snapshot.row(self.at))
        {
            (self.is_sorted, self.alone_until) = (false, 0);
            for at in (0..self.parts.len()).rev() {
                self.skip_to(snapshot, at, (&key, &val));
            }
        }
    }

    #[inline(never)]
    fn end_run(&mut self, snapshot: &Snapshot) {
        // A run that ends with a jump has no last row to record, and its gap is known already.
        if std::mem::take(&mut self.deleted) > LONG_RUN {
            let (from, to) = (snapshot.row(self.deleted_from), snapshot.row(self.at));
            snapshot.recent.gaps.record(from, to);
        }
    }

    /// Moves a part to its first row that is not less than `to`.
    fn skip_to(&mut self, snapshot: &Snapshot, at: usize, to: (&[u8], &[u8])) {
        let Some(part) = self.parts.get_mut(at) else {
            return;
        };
        if snapshot.row(part.place()) >= to {
            return;
        }
        // Find the last row before `to`, so that an ordinary step checks the end of the range.
        let batch = snapshot.batches.get(part.batch);
        let first_val = |key| batch.map_or(0, |b| b.storage.vals.bounds(key).0);
        let before = |key, val| snapshot.row((part.batch, key, val)) < to;
        let key = partition(part.key + 1, part.key_end, |k| before(k, first_val(k))) - 1;
        let (val, val_end) = match batch {
            Some(batch) if key != part.key => batch.storage.vals.bounds(key),
            _ => (part.val, part.val_end),
        };
        let val = partition(val + 1, val_end, |v| before(key, v)) - 1;
        (part.key, part.val, part.val_end) = (key, val, val_end);
        self.step_or_remove(snapshot, at);
    }

    #[inline]
    fn next_update(&mut self, snapshot: &Snapshot) -> Option<bool> {
        let first = self.parts.first()?;
        if first.key >= self.alone_until && self.parts.len() > 1 {
            return self.merge(snapshot);
        }
        self.at = first.place();
        self.step_or_remove(snapshot, 0);
        Some(snapshot.multiplicity(self.at) > 0)
    }

    /// Takes the least row of all parts, and moves its part to the front.
    fn merge(&mut self, snapshot: &Snapshot) -> Option<bool> {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.parts
                .sort_unstable_by_key(|part| snapshot.row(part.place()));
        }
        let was_alone = self.sink(snapshot, 0) == 0;
        let (first, others) = self.parts.split_first()?;
        let (row, next) = (
            snapshot.row(first.place()),
            snapshot.row(others.first()?.place()),
        );
        self.at = first.place();
        self.alone_until = 0;
        let mut total = snapshot.multiplicity(self.at);
        if row == next {
            while let Some(tied) = self.parts.get(1).map(Part::place)
                && snapshot.row(tied) == row
            {
                total += snapshot.multiplicity(tied);
                self.step_or_remove(snapshot, 1);
                self.sink(snapshot, 1);
            }
        } else if was_alone {
            // Batches often hold long runs of keys that no other batch has. These need no comparisons.
            self.alone_until = gallop(first.key, first.key_end, |k| {
                snapshot.row((first.batch, k, 0)).0 < next.0
            });
        }
        self.step_or_remove(snapshot, 0);
        Some(total > 0)
    }

    /// Moves a part behind the following ones that have smaller rows, and returns its position.
    fn sink(&mut self, snapshot: &Snapshot, mut at: usize) -> usize {
        let row = |parts: &[Part], at: usize| Some(snapshot.row(parts.get(at)?.place()));
        let own = row(&self.parts, at);
        while row(&self.parts, at + 1).is_some_and(|next| Some(next) < own) {
            self.parts.swap(at, at + 1);
            at += 1;
        }
        at
    }

    #[inline]
    fn step_or_remove(&mut self, snapshot: &Snapshot, at: usize) {
        if !self.step(snapshot, at) {
            self.parts.remove(at);
            self.alone_until = 0;
        }
    }

    /// The number of updates ahead, ignoring the upper bound.
    pub(crate) fn remaining(&self, snapshot: &Snapshot) -> usize {
        let of = |part: &Part| match snapshot.batches.get(part.batch) {
            Some(_) if part.key + 1 == part.key_end => part.val_end - part.val,
            Some(batch) => batch.storage.vals.bounds(part.key_end - 1).1 - part.val,
            None => part.key_end - part.key,
        };
        self.parts.iter().map(of).sum()
    }

    /// The row last stepped to: its key's and its value's bytes.
    #[inline]
    pub fn row<'s>(&self, snapshot: &'s Snapshot) -> (&'s [u8], &'s [u8]) {
        snapshot.row(self.at)
    }

    /// Moves a part to its next row in range; false when there is none.
    #[inline]
    fn step(&mut self, snapshot: &Snapshot, at: usize) -> bool {
        let Some(part) = self.parts.get_mut(at) else {
            return false;
        };
        part.val += 1;
        if part.val >= part.val_end {
            part.key += 1;
            if part.key >= part.key_end {
                return false;
            }
            if let Some(batch) = snapshot.batches.get(part.batch) {
                (part.val, part.val_end) = batch.storage.vals.bounds(part.key);
            }
        }
        let place = (part.batch, part.key, part.val);
        self.within(snapshot, place)
    }

    /// Is this row, which has the prefix, at or below the upper bound?
    #[inline]
    fn within(&self, snapshot: &Snapshot, place: Place) -> bool {
        self.seek.high.is_none() || within(snapshot.row(place), self.key_columns, &self.seek)
    }
}

/// A cursor with the snapshot that it goes over.
#[derive(Default)]
pub struct Scan {
    snapshot: Option<Snapshot>,
    cursor: Cursor,
}

impl Scan {
    /// An empty scan, to be reused by [`Scan::start`].
    pub fn new() -> Scan {
        Scan::default()
    }

    /// The seek to fill in before [`Scan::start`]; its buffers are reused.
    pub(crate) fn seek_mut(&mut self) -> &mut Seek {
        self.cursor.seek_mut()
    }

    /// As [`Cursor::start`].
    pub fn start(&mut self, snapshot: Snapshot, key_columns: usize) {
        self.cursor
            .start(self.snapshot.insert(snapshot), key_columns);
    }

    /// Releases the batches.
    pub fn finish(&mut self) {
        self.cursor.parts.clear();
        self.snapshot = None;
    }

    /// Steps to the next row; false at the end.
    #[inline]
    pub fn advance(&mut self) -> bool {
        self.snapshot
            .as_ref()
            .is_some_and(|s| self.cursor.advance(s))
    }

    /// As [`Cursor::advance_once`].
    pub(crate) fn advance_once(&mut self) -> Option<bool> {
        self.cursor.advance_once(self.snapshot.as_ref()?)
    }

    /// The row last stepped to: its key's and its value's bytes.
    #[inline]
    pub fn row(&self) -> (&[u8], &[u8]) {
        self.snapshot
            .as_ref()
            .map(|s| self.cursor.row(s))
            .unwrap_or_default()
    }
}

/// Compares a row's leading bytes with a bound: `Equal` means that the row starts with it.
fn against(row: &[u8], bound: &[u8]) -> Ordering {
    match row.get(..bound.len()) {
        Some(head) => head.cmp(bound),
        None => row.cmp(bound),
    }
}

/// Where the rows that a seek is for start and end among recent changes, in their order.
fn position_recent(recent: &Recent, key_columns: usize, seek: &Seek) -> (usize, usize) {
    let (key, rest) = seek.split(key_columns);
    let order = |(k, v): (&[u8], &[u8])| match key {
        None => against(k, rest),
        Some(key) => k.cmp(key).then_with(|| against(v, rest)),
    };
    let before = |at: usize| {
        let (k, v) = recent.row(at);
        match &seek.low {
            Some((low, excluded)) if key.is_none() => before_low(k, rest, low, *excluded),
            Some((low, excluded)) if key == Some(k) => before_low(v, rest, low, *excluded),
            _ => order((k, v)) == Ordering::Less,
        }
    };
    let start = match recent.rows() {
        rows if rows > 0 && before(0) => partition(1, rows, before),
        _ => 0,
    };
    let end = gallop(start, recent.rows(), |at| {
        order(recent.row(at)) == Ordering::Equal
    });
    (start, end)
}

/// The prefix and the range lie within the key. `last` is the key of this batch that the cursor returned last.
fn position_keys(batch: &Batch<Tick>, at: usize, seek: &Seek, last: Option<usize>) -> Option<Part> {
    let keys = &batch.storage.keys;
    let prefix = seek.prefix.as_slice();
    if !keys.may_have(prefix) {
        return None;
    }
    let before = |k| match &seek.low {
        None => against(keys.index(k), prefix) == Ordering::Less,
        Some((low, excluded)) => before_low(keys.index(k), prefix, low, *excluded),
    };
    // Joins often seek ascending keys.
    let start = match last.filter(|k| *k < keys.len() && before(*k)) {
        Some(last) => gallop(last + 1, keys.len(), before),
        None => partition(0, keys.len(), before),
    };
    let end = if prefix.is_empty() {
        keys.len()
    } else {
        gallop(start, keys.len(), |k| keys.index(k).starts_with(prefix))
    };
    if start >= end {
        return None;
    }
    let (val, val_end) = batch.storage.vals.bounds(start);
    Some(Part {
        batch: at,
        key: start,
        key_end: end,
        val,
        val_end,
    })
}

/// The prefix fixes the key; what is left of it and the range lie within the value.
fn position_vals(
    batch: &Batch<Tick>,
    at: usize,
    (hash, key): (u64, &[u8]),
    rest: &[u8],
    seek: &Seek,
) -> Option<Part> {
    let k = batch.storage.keys.find(hash, key)?;
    let vals = &batch.storage.vals;
    let (low, high) = vals.bounds(k);
    let start = match &seek.low {
        None if rest.is_empty() => low,
        None => partition(low, high, |v| {
            against(vals.get_abs(v), rest) == Ordering::Less
        }),
        Some((bound, excluded)) => partition(low, high, |v| {
            before_low(vals.get_abs(v), rest, bound, *excluded)
        }),
    };
    let end = if rest.is_empty() {
        high
    } else {
        partition(start, high, |v| {
            against(vals.get_abs(v), rest) == Ordering::Equal
        })
    };
    Some(Part {
        batch: at,
        key: k,
        key_end: k + 1,
        val: start,
        val_end: end,
    })
}

/// Is this row before the range that starts at `prefix ++ low`?
fn before_low(row: &[u8], prefix: &[u8], low: &[u8], excluded: bool) -> bool {
    match against(row, prefix) {
        Ordering::Equal => match against(row.get(prefix.len()..).unwrap_or_default(), low) {
            Ordering::Less => true,
            Ordering::Equal => excluded,
            Ordering::Greater => false,
        },
        order => order == Ordering::Less,
    }
}

/// Is this row, which has the prefix, at or below `high`?
fn within((key, val): (&[u8], &[u8]), key_columns: usize, seek: &Seek) -> bool {
    let Some((high, excluded)) = &seek.high else {
        return true;
    };
    let next = if seek.columns < key_columns {
        key.get(seek.prefix.len()..)
    } else {
        val.get(seek.prefix.len().saturating_sub(key.len())..)
    };
    match against(next.unwrap_or_default(), high) {
        Ordering::Less => true,
        Ordering::Equal => !*excluded,
        Ordering::Greater => false,
    }
}
