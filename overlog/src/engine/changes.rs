//! The end of a tick: deletions, then insertions, then updates of each table, key by key.

use crate::engine::views::merge_value;
use crate::exact_sum::ExactSum;
use crate::ir::{Column, Lattice, RelId, Relation, RuleId};
use crate::packed::{self, Row};
use crate::value::Value;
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

/// Up to this many entries are searched linearly instead of hashed.
const FEW: usize = 8;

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
    pub fn len(&self) -> usize {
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
    /// Creates an empty list with the given capacity.
    pub fn with_room(pending: usize) -> Changes<'a> {
        let pending = Vec::with_capacity(pending);
        Changes { pending }
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.pending.truncate(len);
    }

    pub(crate) fn to_writes(&self) -> Writes {
        let mut bytes = Vec::with_capacity(
            self.pending
                .iter()
                .map(|p| p.key.len() + p.value().len())
                .sum(),
        );
        let own = |pending: &Pending<'_>| {
            let parts = [pending.key, pending.value()];
            parts.iter().for_each(|part| bytes.extend_from_slice(part));
            (
                pending.rel,
                pending.operation.with(&[]),
                parts.map(<[u8]>::len),
            )
        };
        let operations = self.pending.iter().map(own).collect();
        Writes { bytes, operations }
    }

    pub(crate) fn extend(&mut self, writes: &'a Writes) {
        let mut rest = writes.bytes.as_slice();
        self.pending
            .extend(writes.operations.iter().map(|&(rel, operation, lengths)| {
                let [key, value] =
                    lengths.map(|length| rest.split_off(..length).unwrap_or_default());
                Pending {
                    rel,
                    key,
                    operation: operation.with(value),
                }
            }));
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
        mut stored: impl FnMut(RelId, &[u8]) -> Option<Row>,
    ) -> Applied {
        let mut applied = Applied {
            deltas: Vec::with_capacity(2 * self.pending.len()),
            ..Applied::default()
        };
        let mut change = KeyChange::default();
        let (mut firsts, next) = self.by_key();
        firsts.sort_by_key(|at| self.pending.get(*at).map(|a| a.rel));
        for first in firsts {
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

    /// Groups operations by key, as linked lists. Returns the list heads and each operation's successor.
    fn by_key(&self) -> (Vec<usize>, Vec<Option<usize>>) {
        if self.pending.len() <= FEW {
            return self.few_by_key();
        }
        let hasher = DefaultHashBuilder::default();
        let hash = |a: &Pending<'_>| hasher.hash_one((a.rel, a.key));
        let mut lasts: HashTable<usize> = HashTable::with_capacity(self.pending.len());
        let mut next = vec![None; self.pending.len()];
        let mut firsts = Vec::with_capacity(self.pending.len());
        for (at, pending) in self.pending.iter().enumerate() {
            let same = |other: &usize| {
                let other = self.pending.get(*other);
                other.is_some_and(|o| o.rel == pending.rel && o.key == pending.key)
            };
            match lasts.find_mut(hash(pending), same) {
                Some(last) => {
                    if let Some(link) = next.get_mut(*last) {
                        *link = Some(at);
                    }
                    *last = at;
                }
                None => {
                    lasts.insert_unique(hash(pending), at, |at| {
                        self.pending.get(*at).map_or(0, hash)
                    });
                    firsts.push(at);
                }
            }
        }
        (firsts, next)
    }

    /// `by_key` without hashing.
    fn few_by_key(&self) -> (Vec<usize>, Vec<Option<usize>>) {
        let is_of = |a: &Pending<'_>, b: &Pending<'_>| a.rel == b.rel && a.key == b.key;
        let later = |at: usize| self.pending.iter().enumerate().skip(at + 1);
        let next = self.pending.iter().enumerate().map(|(at, pending)| {
            let same = later(at).find(|(_, other)| is_of(pending, other));
            same.map(|(next, _)| next)
        });
        let next: Vec<Option<usize>> = next.collect();
        let firsts = (0..self.pending.len()).filter(|at| !next.contains(&Some(*at)));
        (firsts.collect(), next)
    }
}

#[derive(Default)]
struct KeyChange<'a> {
    deleted: bool,
    inserts: Vec<&'a [u8]>,
    sets: Vec<Set<'a>>,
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
    inserts: &mut Vec<&[u8]>,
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
        if !first.add && declared.lattice.is_none() && here.next().is_none() {
            out.extend_from_slice(first.value);
            continue;
        }
        let here = || sets.iter().filter(|s| s.column == column);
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
