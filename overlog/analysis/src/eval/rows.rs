//! Immutable sets of annotated rows that are cheap to copy and to hash.

use super::{Bit, Logic};
use overlog::Value;
use overlog::ir::RelId;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;

pub(crate) type Row = Rc<[Value]>;

/// Rows of any relations, in any order and with duplicates.
pub(crate) type Found = Vec<(RelId, Row, Bit)>;

/// A reference-counted value that computes its hash once.
#[derive(Debug, Default)]
pub(crate) struct Shared<T>(Rc<(T, OnceCell<u128>)>);

impl<T> Shared<T> {
    pub(crate) fn new(value: T) -> Shared<T> {
        Shared(Rc::new((value, OnceCell::new())))
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Shared(Rc::clone(&self.0))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.0
    }
}

impl<T: Hash> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let digest = *self.0.1.get_or_init(|| digest(&self.0.0));
        state.write_u64(digest as u64);
        state.write_u64((digest >> 64) as u64);
    }
}

/// A 128-bit hash. Searches treat states with equal digests as equal.
pub(crate) fn digest(value: &impl Hash) -> u128 {
    let mut lanes = DoubleHasher(0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344);
    value.hash(&mut lanes);
    u128::from(lanes.0) << 64 | u128::from(lanes.1)
}

/// Two independent multiply-and-fold hashes.
struct DoubleHasher(u64, u64);

impl Hasher for DoubleHasher {
    fn write_u64(&mut self, word: u64) {
        let fold = |a: u64, b: u64| {
            let product = u128::from(a) * u128::from(b);
            product as u64 ^ (product >> 64) as u64
        };
        self.0 = fold(self.0 ^ word, 0x9e37_79b9_7f4a_7c15);
        self.1 = fold(self.1.wrapping_add(word), 0xd6e8_feb8_6659_fd93);
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            self.write_u64(chunk.iter().fold(0, |word, b| word << 8 | u64::from(*b)));
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The rows of one relation, sorted. No annotation is the constant false.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Rel(Option<Shared<Vec<(Row, Bit)>>>);

impl Rel {
    /// Merges equal rows, and pins the hypothetical rows beyond [`Logic::width`].
    pub(crate) fn new(mut rows: Vec<(Row, Bit)>, logic: &mut Logic) -> Rel {
        rows.sort_by(|a, b| a.0.cmp(&b.0));
        rows.dedup_by(|later, first| {
            let same = later.0 == first.0;
            if same {
                first.1 = logic.or(first.1, later.1);
            }
            same
        });
        let mut remaining = logic.width();
        rows.retain(|(_, bit)| match *bit {
            Bit::FALSE => false,
            bit if logic.value(bit) => true,
            _ if remaining > 0 => {
                remaining -= 1;
                true
            }
            bit => logic.pin(bit) != Bit::FALSE,
        });
        Rel((!rows.is_empty()).then(|| Shared::new(rows)))
    }

    /// The annotation of a row.
    pub(crate) fn bit(&self, row: &[Value]) -> Bit {
        let at = self.binary_search_by(|(other, _)| (**other).cmp(row));
        at.ok()
            .and_then(|at| self.get(at))
            .map_or(Bit::FALSE, |(_, bit)| *bit)
    }

    /// The same rows with other annotations.
    pub(crate) fn map(
        &self,
        logic: &mut Logic,
        mut change: impl FnMut(&mut Logic, &Row, Bit) -> Bit,
    ) -> Rel {
        let rows = self
            .iter()
            .map(|(row, bit)| (row.clone(), change(logic, row, *bit)));
        let rows = rows.collect();
        Rel::new(rows, logic)
    }

    /// The rows, on condition that `when` holds.
    fn when(&self, when: Bit, logic: &mut Logic) -> Rel {
        match when {
            Bit::TRUE => self.clone(),
            _ => self.map(logic, |logic, _, bit| logic.and(bit, when)),
        }
    }

    pub(crate) fn union(&self, other: &Rel, logic: &mut Logic) -> Rel {
        match (self.is_empty(), other.is_empty()) {
            (true, _) => other.clone(),
            (_, true) => self.clone(),
            _ => Rel::new([&**self, &**other].concat(), logic),
        }
    }

    pub(crate) fn same(&self, other: &Rel) -> bool {
        std::ptr::eq::<[(Row, Bit)]>(&**self, &**other) || **self == **other
    }
}

impl Deref for Rel {
    type Target = [(Row, Bit)];

    fn deref(&self) -> &[(Row, Bit)] {
        self.0.as_ref().map_or(&[], |rows| rows.as_slice())
    }
}

/// The rows of each relation of a program.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct World(Vec<Rel>);

impl World {
    pub(crate) fn new(relations: usize) -> World {
        World(vec![Rel::default(); relations])
    }

    pub(crate) fn rows(&self, id: RelId) -> &[(Row, Bit)] {
        self.0.get(id.0 as usize).map_or(&[], |rel| rel)
    }

    pub(crate) fn get(&self, id: RelId) -> Rel {
        self.0.get(id.0 as usize).cloned().unwrap_or_default()
    }

    pub(crate) fn relations(&self) -> impl Iterator<Item = Rel> {
        self.0.iter().cloned()
    }

    pub(crate) fn set(&mut self, id: RelId, rows: Rel) {
        if let Some(slot) = self.0.get_mut(id.0 as usize) {
            *slot = rows;
        }
    }

    /// `other` if `when` holds, and otherwise this world.
    pub(crate) fn or_else(&self, when: Bit, other: &World, logic: &mut Logic) -> World {
        let choose = |(this, other): (&Rel, &Rel)| match this.same(other) {
            true => this.clone(),
            false => this
                .when(!when, logic)
                .union(&other.when(when, logic), logic),
        };
        World(self.0.iter().zip(&other.0).map(choose).collect())
    }
}

/// The rows of a few relations, such as the events of a tick. No relation in it is empty.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Batch(Vec<(RelId, Rel)>);

impl Batch {
    pub(crate) fn new(found: Found, logic: &mut Logic) -> Batch {
        let mut groups: BTreeMap<RelId, Vec<(Row, Bit)>> = BTreeMap::new();
        for (id, row, bit) in found {
            groups.entry(id).or_default().push((row, bit));
        }
        let mut batch = Batch::default();
        for (id, rows) in groups {
            batch.add(id, &Rel::new(rows, logic), logic);
        }
        batch
    }

    pub(crate) fn get(&self, id: RelId) -> Rel {
        let found = self.0.iter().find(|(other, _)| *other == id);
        found.map(|(_, rows)| rows.clone()).unwrap_or_default()
    }

    pub(crate) fn add(&mut self, id: RelId, rows: &Rel, logic: &mut Logic) {
        let at = self.0.partition_point(|(other, _)| *other < id);
        match self.0.get_mut(at) {
            _ if rows.is_empty() => {}
            Some((other, known)) if *other == id => *known = known.union(rows, logic),
            _ => self.0.insert(at, (id, rows.clone())),
        }
    }

    /// Adds the rows of another batch, on condition that `when` holds.
    pub(crate) fn merge(&mut self, other: &Batch, when: Bit, logic: &mut Logic) {
        for (id, rows) in other.iter().filter(|_| when != Bit::FALSE) {
            self.add(*id, &rows.when(when, logic), logic);
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = (RelId, &Row, Bit)> {
        let all = self.0.iter();
        all.flat_map(|(id, rows)| rows.iter().map(|(row, bit)| (*id, row, *bit)))
    }
}

impl Deref for Batch {
    type Target = [(RelId, Rel)];

    fn deref(&self) -> &[(RelId, Rel)] {
        &self.0
    }
}
