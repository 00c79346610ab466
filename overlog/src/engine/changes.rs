//! The end of a tick: deletions, then insertions, then updates of each table, key by key.

use crate::engine::buffers::recycle;
use crate::engine::views::merge_value;
use crate::exact_sum::ExactSum;
use crate::ir::{Column, Lattice, RelId, Relation, RuleId};
use crate::packed::{self, Row};
use crate::value::Value;
use bumpalo::Bump;
use bumpalo::collections::Vec as ArenaVec;
use hashbrown::{DefaultHashBuilder, HashTable};
use std::collections::BTreeSet;
use std::hash::BuildHasher;

/// A new value of a column, or an amount to add to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Set<'a> {
    pub column: usize,
    /// `+=`.
    pub add: bool,
    pub value: &'a [u8],
    /// The rule that made the update.
    pub rule: RuleId,
}

#[derive(Clone, Copy)]
enum Operation<'a> {
    Delete,
    Insert(&'a [u8]),
    Set(Set<'a>),
}

#[derive(Clone, Copy)]
struct Pending<'a> {
    rel: RelId,
    key: &'a [u8],
    operation: Operation<'a>,
}

/// A tick's pending table changes. Key columns are in the primary arrangement's order.
#[derive(Default)]
pub struct Changes<'a> {
    pending: Vec<Pending<'a>>,
}

impl<'a> Pending<'a> {
    fn value(&self) -> &'a [u8] {
        match self.operation {
            Operation::Delete => &[],
            Operation::Insert(value) | Operation::Set(Set { value, .. }) => value,
        }
    }
}

impl Operation<'_> {
    fn with(self, value: &[u8]) -> Operation<'_> {
        match self {
            Operation::Delete => Operation::Delete,
            Operation::Insert(_) => Operation::Insert(value),
            Operation::Set(Set {
                column, add, rule, ..
            }) => Operation::Set(Set {
                column,
                add,
                value,
                rule,
            }),
        }
    }
}

/// [`Changes`] that own their bytes, as a channel requires.
#[derive(Default)]
pub(crate) struct Writes {
    bytes: Vec<u8>,
    /// Each with the lengths of its key and its value.
    operations: Vec<(RelId, Operation<'static>, [usize; 2])>,
}

impl Writes {
    pub(crate) fn extend(&mut self, changes: &Changes<'_>) {
        for pending in &changes.pending {
            let parts = [pending.key, pending.value()];
            parts
                .iter()
                .for_each(|part| self.bytes.extend_from_slice(part));
            self.operations.push((
                pending.rel,
                pending.operation.with(&[]),
                parts.map(<[u8]>::len),
            ));
        }
    }

    pub(crate) fn add_to<'a>(&'a self, changes: &mut Changes<'a>) {
        let mut rest = self.bytes.as_slice();
        changes
            .pending
            .extend(self.operations.iter().map(|&(rel, operation, lengths)| {
                let [key, value] =
                    lengths.map(|length| rest.split_off(..length).unwrap_or_default());
                Pending {
                    rel,
                    key,
                    operation: operation.with(value),
                }
            }));
    }

    pub(crate) fn recycle(self) -> Writes {
        Writes {
            bytes: recycle(self.bytes),
            operations: recycle(self.operations),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.operations.len()
    }
}

/// The outcome of applying changes.
#[derive(Default)]
pub struct Applied {
    /// Changed rows, grouped by table. The flag is true for insertions.
    pub deltas: Vec<(RelId, Row, bool)>,
    /// Table, winner, loser.
    pub conflicts: BTreeSet<(RelId, Row, Row)>,
    /// Rule and message.
    pub errors: BTreeSet<(RuleId, String)>,
}

impl<'a> Changes<'a> {
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.pending.truncate(len);
    }

    /// An empty list with the same allocation.
    pub(crate) fn recycle<'b>(self) -> Changes<'b> {
        Changes {
            pending: recycle(self.pending),
        }
    }

    /// Whether no changes are pending.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn insert(&mut self, rel: RelId, key: &'a [u8], row: &'a [u8]) {
        let operation = Operation::Insert(row);
        self.pending.push(Pending {
            rel,
            key,
            operation,
        });
    }

    /// Queues a deletion by key.
    pub fn delete(&mut self, rel: RelId, key: &'a [u8]) {
        let operation = Operation::Delete;
        self.pending.push(Pending {
            rel,
            key,
            operation,
        });
    }

    /// Queues an update of one column.
    pub fn set(&mut self, rel: RelId, key: &'a [u8], set: Set<'a>) {
        let operation = Operation::Set(set);
        self.pending.push(Pending {
            rel,
            key,
            operation,
        });
    }

    /// Computes the net row changes. `stored` looks up the current row for a key.
    pub fn apply<'r>(
        self,
        relation: impl Fn(RelId) -> &'r Relation,
        stored: impl FnMut(RelId, &[u8]) -> Option<Row>,
    ) -> Applied {
        self.apply_in(&Bump::new(), relation, stored)
    }

    pub(crate) fn apply_in<'r>(
        &self,
        arena: &Bump,
        relation: impl Fn(RelId) -> &'r Relation,
        mut stored: impl FnMut(RelId, &[u8]) -> Option<Row>,
    ) -> Applied {
        let (firsts, next) = self.by_key(arena);
        let mut applied = Applied {
            deltas: Vec::with_capacity(2 * firsts.len()),
            ..Applied::default()
        };
        let mut change = KeyChange {
            deleted: false,
            inserts: ArenaVec::new_in(arena),
            sets: ArenaVec::new_in(arena),
        };
        for (_, first) in firsts {
            let Some(Pending { rel, key, .. }) = self.pending.get(first).copied() else {
                continue;
            };
            change.clear();
            let mut at = Some(first);
            while let Some(pending) = at.and_then(|at| self.pending.get(at)) {
                change.add(pending.operation);
                at = at.and_then(|at| next.get(at).copied()).flatten();
            }
            let relation = relation(rel);
            let old = stored(rel, key);
            let new = change.apply(rel, relation, old.as_ref(), &mut applied);
            if old != new {
                applied.deltas.extend(old.map(|row| (rel, row, false)));
                applied.deltas.extend(new.map(|row| (rel, row, true)));
            }
        }
        applied
    }

    /// Groups operations by key, as linked lists. Returns the list heads, by table, and each operation's successor.
    fn by_key<'b>(&self, arena: &'b Bump) -> (ArenaVec<'b, (RelId, usize)>, &'b [Option<usize>]) {
        let hasher = DefaultHashBuilder::default();
        let hash = |a: &Pending<'_>| hasher.hash_one((a.rel, a.key));
        let mut lasts = HashTable::with_capacity_in(self.pending.len(), arena);
        let next = arena.alloc_slice_fill_copy(self.pending.len(), None);
        let mut firsts = ArenaVec::with_capacity_in(self.pending.len(), arena);
        for (at, pending) in self.pending.iter().enumerate() {
            let same = |other: &usize| {
                let other = self.pending.get(*other);
                other.is_some_and(|o| o.rel == pending.rel && o.key == pending.key)
            };
            let entry = lasts.entry(hash(pending), same, |at| {
                self.pending.get(*at).map_or(0, hash)
            });
            let last = std::mem::replace(entry.or_insert(at).get_mut(), at);
            match next.get_mut(last).filter(|_| last != at) {
                Some(link) => *link = Some(at),
                None => firsts.push((pending.rel, at)),
            }
        }
        firsts.sort_by_key(|(rel, _)| *rel);
        (firsts, next)
    }
}

struct KeyChange<'a> {
    deleted: bool,
    inserts: ArenaVec<'a, &'a [u8]>,
    sets: ArenaVec<'a, Set<'a>>,
}

impl<'a> KeyChange<'a> {
    fn clear(&mut self) {
        self.deleted = false;
        self.inserts.clear();
        self.sets.clear();
    }

    fn add(&mut self, operation: Operation<'a>) {
        match operation {
            Operation::Delete => self.deleted = true,
            Operation::Insert(row) => self.inserts.push(row),
            Operation::Set(set) => self.sets.push(set),
        }
    }

    /// Returns the resulting row.
    fn apply(
        &mut self,
        rel: RelId,
        relation: &Relation,
        old: Option<&Row>,
        applied: &mut Applied,
    ) -> Option<Row> {
        let kept = old.filter(|_| !self.deleted).map(Row::as_bytes);
        if self.inserts.is_empty() {
            return match self.sets.as_slice() {
                [] => kept.map(row_of),
                sets => Some(update(rel, relation, kept?, sets, applied)),
            };
        }
        let row = insert(rel, relation, kept, &mut self.inserts, applied)?;
        if self.sets.is_empty() {
            return Some(row);
        }
        Some(update(rel, relation, row.as_bytes(), &self.sets, applied))
    }
}

fn row_of(bytes: &[u8]) -> Row {
    Row::from_bytes(bytes.to_vec())
}

/// Merges the inserted rows with the stored row, or picks the winner if there are no lattice columns.
fn insert(
    rel: RelId,
    relation: &Relation,
    kept: Option<&[u8]>,
    inserts: &mut ArenaVec<'_, &[u8]>,
    applied: &mut Applied,
) -> Option<Row> {
    inserts.sort_unstable();
    inserts.dedup();
    if relation.has_lattice() {
        let mut rows = kept.into_iter().chain(inserts.iter().copied());
        let first = rows.next()?;
        let is_set = |c: &Column| c.lattice == Some(Lattice::Set);
        let first = match relation.columns.iter().any(is_set) {
            // Merging a set with itself sorts and deduplicates it.
            true => merge(relation, first, first),
            false => row_of(first),
        };
        return Some(rows.fold(first, |a, b| merge(relation, a.as_bytes(), b)));
    }
    let (winner, losers) = inserts.split_last()?;
    for loser in losers {
        let rows = (rel, row_of(winner), row_of(loser));
        applied.conflicts.insert(rows);
    }
    Some(row_of(winner))
}

fn merge(relation: &Relation, a: &[u8], b: &[u8]) -> Row {
    let mut out = Vec::with_capacity(a.len());
    let (mut a, mut b) = (a, b);
    for column in &relation.columns {
        let ((x, after_x), (y, after_y)) = (packed::split_first(a), packed::split_first(b));
        (a, b) = (after_x, after_y);
        match column.lattice {
            None => out.extend_from_slice(x),
            Some(Lattice::Max) => out.extend_from_slice(x.max(y)),
            Some(Lattice::Min) => out.extend_from_slice(x.min(y)),
            Some(lattice) => {
                let mut value = x.to_vec();
                merge_value(&mut value, y, lattice);
                out.extend_from_slice(&value);
            }
        }
    }
    Row::from_bytes(out)
}

fn update(
    rel: RelId,
    relation: &Relation,
    row: &[u8],
    sets: &[Set<'_>],
    applied: &mut Applied,
) -> Row {
    let mut out = Vec::with_capacity(row.len() + 16);
    let mut rest = row;
    for (column, declared) in relation.columns.iter().enumerate() {
        let (old, after) = packed::split_first(rest);
        rest = after;
        let mut here = sets.iter().filter(|s| s.column == column);
        let Some(first) = here.next() else {
            out.extend_from_slice(old);
            continue;
        };
        let is_same = |other: &Set<'_>| !other.add && other.value == first.value;
        if !first.add && declared.lattice.is_none() && here.all(is_same) {
            out.extend_from_slice(first.value);
            continue;
        }
        let here = || sets.iter().filter(|s| s.column == column);
        let add = |sum: i64, set: &Set<'_>| {
            sum.checked_add(packed::unpack_int(set.value).filter(|_| set.add)?)
        };
        if let Some(sum) = packed::unpack_int(old).and_then(|old| here().try_fold(old, add)) {
            packed::pack_int(sum, &mut out);
            continue;
        }
        let mut value = old.to_vec();
        let values: BTreeSet<&[u8]> = here().filter(|s| !s.add).map(|s| s.value).collect();
        if let Some(greatest) = values.last() {
            match declared.lattice {
                Some(lattice) => values
                    .iter()
                    .for_each(|v| merge_value(&mut value, v, lattice)),
                None => {
                    value = greatest.to_vec();
                    let key = key_of(relation, row);
                    let side = |v: &[u8]| Row::from_bytes([key.as_slice(), v].concat());
                    for loser in values.iter().filter(|v| *v != greatest) {
                        applied.conflicts.insert((rel, side(greatest), side(loser)));
                    }
                }
            }
        }
        if here().any(|s| s.add) {
            match total(&value, here().filter(|s| s.add)) {
                Ok(sum) => value = sum,
                Err(message) => {
                    let pending = here().filter(|s| s.add);
                    applied
                        .errors
                        .extend(pending.map(|s| (s.rule, message.clone())));
                }
            }
        }
        out.extend_from_slice(&value);
    }
    Row::from_bytes(out)
}

/// The key columns in declaration order.
fn key_of(relation: &Relation, row: &[u8]) -> Vec<u8> {
    let columns = crate::engine::tables::columns_of(row);
    let key = relation.keys.iter().filter_map(|k| columns.get(*k));
    key.flat_map(|column| column.iter().copied()).collect()
}

/// The stored value and all amounts, added up exactly.
fn total<'a>(value: &[u8], sets: impl Iterator<Item = &'a Set<'a>>) -> Result<Vec<u8>, String> {
    let mut ints = 0_i128;
    let mut floats: Option<ExactSum> = None;
    let mut any_int = false;
    for bytes in std::iter::once(value).chain(sets.map(|s| s.value)) {
        if let Some(int) = packed::unpack_int(bytes) {
            ints += i128::from(int);
            any_int = true;
            continue;
        }
        match packed::unpack(bytes, 0) {
            Some((Value::Float(x), _)) => floats.get_or_insert_with(ExactSum::default).add(x),
            _ => return Err("`+=` requires an int or a float".to_string()),
        }
    }
    let sum = match floats {
        Some(_) if any_int => return Err("cannot sum a mix of ints and floats".to_string()),
        Some(f) => Value::float(f.round()),
        None => Value::Int(
            i64::try_from(ints).map_err(|_| "the result of `+=` does not fit in a 64-bit int")?,
        ),
    };
    let mut out = Vec::new();
    packed::pack(&sum, &mut out);
    Ok(out)
}
