//! Groups of rows and their aggregates.

use crate::compiled::{B, Item, Writer};
use bumpalo::Bump;
use hashbrown::{DefaultHashBuilder, HashSet, HashTable};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hash};

/// Up to this many entries are searched linearly instead of hashed.
const FEW: usize = 8;

/// The first capacity of a hash table of groups.
const MANY: usize = 112;

/// Accumulators by group key, in insertion order.
pub struct Groups<K, A> {
    groups: Vec<(K, A)>,
    /// Hashes and positions, built once there are `FEW` groups.
    places: HashTable<(u64, usize)>,
}

impl<K, A> Default for Groups<K, A> {
    fn default() -> Self {
        Groups {
            groups: Vec::new(),
            places: HashTable::new(),
        }
    }
}

impl<K: Copy + Eq + Hash, A: Default> Groups<K, A> {
    /// The aggregates of a group.
    #[inline(never)]
    pub fn of(&mut self, key: K, hasher: &DefaultHashBuilder) -> Option<&mut A> {
        let next = self.groups.len();
        let at = match next < FEW {
            true => (self.groups.iter().position(|(k, _)| *k == key)).unwrap_or(next),
            false => self.place_among_many(key, hasher),
        };
        if at == next {
            self.groups.push((key, A::default()));
        }
        self.groups.get_mut(at).map(|(_, aggregates)| aggregates)
    }

    /// The position of a group. A new one gets the next.
    fn place_among_many(&mut self, key: K, hasher: &DefaultHashBuilder) -> usize {
        let (groups, stored_hash) = (&self.groups, |place: &(u64, usize)| place.0);
        if self.places.is_empty() {
            self.places = HashTable::with_capacity(MANY);
            for (at, (key, _)) in groups.iter().enumerate() {
                let hash = hasher.hash_one(key);
                self.places.insert_unique(hash, (hash, at), stored_hash);
            }
        }
        let hash = hasher.hash_one(key);
        let same = |p: &(u64, usize)| p.0 == hash && groups.get(p.1).is_some_and(|g| g.0 == key);
        let entry = self.places.entry(hash, same, stored_hash);
        entry.or_insert((hash, groups.len())).get().1
    }

    pub fn end(self) -> Vec<(K, A)> {
        self.groups
    }
}

#[derive(Default)]
pub struct Count(i64);

impl Count {
    /// Counts a match.
    #[inline]
    pub fn add(&mut self) {
        self.0 += 1;
    }

    pub fn end(self) -> i64 {
        self.0
    }
}

/// `count<X>`.
pub struct Distinct<T>(HashSet<T>);

impl<T> Default for Distinct<T> {
    fn default() -> Self {
        Distinct(HashSet::default())
    }
}

impl<T: Item> Distinct<T> {
    #[inline(never)]
    pub fn add(&mut self, value: T) {
        self.0.insert(value);
    }

    /// The number of distinct values.
    pub fn end(self) -> i64 {
        i64::try_from(self.0.len()).unwrap_or(i64::MAX)
    }
}

/// `sum<X>` of ints.
#[derive(Default)]
pub struct Sum(i128);

impl Sum {
    #[inline]
    pub fn add(&mut self, value: i64) {
        self.0 += i128::from(value);
    }

    /// The sum, or `None` on overflow.
    pub fn end(self) -> Option<i64> {
        i64::try_from(self.0).ok()
    }
}

/// `min<X>`, `any<X>`, and with two values `argmin<X, Y>`.
#[derive(Default)]
pub struct Least<T>(Option<T>);

impl<T: Ord> Least<T> {
    #[inline]
    pub fn add(&mut self, value: T) {
        if self.0.as_ref().is_none_or(|least| value < *least) {
            self.0 = Some(value);
        }
    }

    /// The minimum, or `None` without input.
    pub fn end(self) -> Option<T> {
        self.0
    }
}

/// `max<X>`, and with two values `argmax<X, Y>`.
#[derive(Default)]
pub struct Greatest<T>(Option<T>);

impl<T: Ord> Greatest<T> {
    #[inline]
    pub fn add(&mut self, value: T) {
        if self.0.as_ref().is_none_or(|greatest| value > *greatest) {
            self.0 = Some(value);
        }
    }

    /// The maximum, or `None` without input.
    pub fn end(self) -> Option<T> {
        self.0
    }
}

fn list<'t, T: Item>(arena: &'t Bump, items: &[T]) -> B<'t> {
    let length: usize = items.iter().map(|item| item.pack(<[u8]>::len)).sum();
    let mut out = Writer::new(arena, length + 2);
    out.begin_list();
    items.iter().for_each(|item| out.pack(*item));
    out.end_list();
    out.end()
}

pub struct List<T>(Vec<T>);

impl<T> Default for List<T> {
    fn default() -> Self {
        List(Vec::new())
    }
}

impl<T: Item> List<T> {
    #[inline]
    pub fn add(&mut self, value: T) {
        self.0.push(value);
    }

    /// The values as a packed list, in ascending order.
    #[inline(never)]
    pub fn end(mut self, arena: &Bump) -> B<'_> {
        self.0.sort_unstable();
        list(arena, &self.0)
    }
}

pub struct Set<T>(Vec<T>);

impl<T> Default for Set<T> {
    fn default() -> Self {
        Set(Vec::new())
    }
}

impl<T: Item> Set<T> {
    #[inline]
    pub fn add(&mut self, value: T) {
        self.0.push(value);
    }

    /// The distinct values as a packed list, in ascending order.
    #[inline(never)]
    pub fn end(mut self, arena: &Bump) -> B<'_> {
        self.0.sort_unstable();
        self.0.dedup();
        list(arena, &self.0)
    }
}

/// `top<N, X>` and `least<N, X>`.
pub struct Extreme<T, const GREATEST: bool> {
    /// The values of a `least` for as long as they arrive in ascending order, as from an index. `items` is then empty.
    run: Vec<T>,
    items: BTreeSet<T>,
    limit: usize,
}

impl<T, const GREATEST: bool> Default for Extreme<T, GREATEST> {
    fn default() -> Self {
        Extreme {
            run: Vec::new(),
            items: BTreeSet::new(),
            limit: 0,
        }
    }
}

impl<T: Item, const GREATEST: bool> Extreme<T, GREATEST> {
    /// Adds a value. The largest `wanted` determines the length of the result.
    #[inline(never)]
    pub fn add(&mut self, wanted: i64, value: T) {
        self.limit = self.limit.max(usize::try_from(wanted).unwrap_or_default());
        if !GREATEST && self.items.is_empty() && self.run.last().is_none_or(|last| *last < value) {
            return self.run.push(value);
        }
        self.items.extend(self.run.drain(..));
        self.items.insert(value);
    }

    /// Like `add` for a constant `wanted`, which allows excess values to be dropped immediately.
    #[inline(never)]
    pub fn add_fixed(&mut self, wanted: i64, value: T) {
        self.add(wanted, value);
        self.truncate();
    }

    /// Whether larger values can no longer change the result of a `least` with a constant limit.
    pub fn is_full(&self) -> bool {
        self.run.len() + self.items.len() >= self.limit
    }

    fn truncate(&mut self) {
        self.run.truncate(self.limit);
        while self.items.len() > self.limit {
            if GREATEST {
                self.items.pop_first();
            } else {
                self.items.pop_last();
            }
        }
    }

    /// The values as a packed list, in ascending order.
    #[inline(never)]
    pub fn end(mut self, arena: &Bump) -> B<'_> {
        self.truncate();
        self.run.extend(self.items);
        list(arena, &self.run)
    }
}
