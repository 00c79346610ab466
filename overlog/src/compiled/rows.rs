//! The events of a tick as typed rows.

use crate::compiled::{B, Tables, Writer};
use bumpalo::Bump;
use bumpalo::collections::Vec;
use hashbrown::{DefaultHashBuilder, HashTable};
use std::hash::{BuildHasher, Hash};

/// Up to this many entries are searched linearly instead of hashed.
const FEW: usize = 8;

/// The first capacity of a hash table of rows, which a usual batch of commands does not exceed.
const MANY: usize = 56;

/// The distinct rows of one event, in insertion order. They are freed together with the tick's arena. An empty event
/// occupies one word.
pub struct Rows<'t, T>(Option<&'t mut Filled<'t, T>>);

struct Filled<'t, T> {
    rows: Vec<'t, T>,
    /// Hashes and row indexes, built once there are more than `FEW` rows.
    places: HashTable<(u64, u32), &'t Bump>,
}

impl<T> Default for Rows<'_, T> {
    #[inline]
    fn default() -> Self {
        Rows(None)
    }
}

impl<'t, T: Copy + Eq + Hash> Rows<'t, T> {
    #[inline]
    pub fn len(&self) -> usize {
        self.all().len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|filled| filled.rows.is_empty())
    }

    #[inline]
    pub fn all(&self) -> &[T] {
        self.0.as_ref().map_or(&[], |filled| &filled.rows)
    }

    #[inline]
    pub fn part(&self, from: usize, to: usize) -> &[T] {
        self.all().get(from..to).unwrap_or_default()
    }

    #[inline]
    pub fn get(&self, at: u32) -> Option<&T> {
        self.all().get(at as usize)
    }

    /// Adds rows, skipping duplicates.
    #[inline]
    pub fn extend(&mut self, new: &[T], t: &Tables<'t>) {
        for row in new {
            self.push(*row, t);
        }
    }

    /// Adds a row unless it is a duplicate.
    #[inline(never)]
    pub fn push(&mut self, row: T, t: &Tables<'t>) {
        let filled = self.0.get_or_insert_with(|| {
            t.arena.alloc(Filled {
                rows: Vec::new_in(t.arena),
                places: HashTable::new_in(t.arena),
            })
        });
        if filled.rows.len() >= FEW {
            filled.push_among_many(row, &t.hasher);
        } else if !filled.rows.contains(&row) {
            filled.rows.push(row);
        }
    }
}

impl<T: Copy + Eq + Hash> Filled<'_, T> {
    fn push_among_many(&mut self, row: T, hasher: &DefaultHashBuilder) {
        if self.places.is_empty() {
            self.places = table_for(MANY, self.rows.bump());
            for (at, row) in (0..).zip(&self.rows) {
                let hash = hasher.hash_one(row);
                insert_place(&mut self.places, hash, at);
            }
        }
        let (hash, rows) = (hasher.hash_one(row), &self.rows);
        let same = |p: &(u64, u32)| p.0 == hash && rows.get(p.1 as usize) == Some(&row);
        let Ok(at) = u32::try_from(rows.len()) else {
            return;
        };
        if self.places.find(hash, same).is_none() {
            insert_place(&mut self.places, hash, at);
            self.rows.push(row);
        }
    }
}

/// A typed row.
pub trait Shape<'t>: Copy + Eq + Hash {
    fn unpack(row: B<'t>) -> Self;
    fn pack(&self, to: &mut Writer<'_>);
}

/// [`Rows`] of any type, as packed rows.
pub trait Event<'t> {
    fn count(&self) -> usize;
    fn add(&mut self, row: B<'t>, t: &Tables<'t>);
    fn packed(&self, at: usize, t: &Tables<'t>) -> B<'t>;
}

impl<'t, T: Shape<'t>> Event<'t> for Rows<'t, T> {
    fn count(&self) -> usize {
        self.len()
    }

    fn add(&mut self, row: B<'t>, t: &Tables<'t>) {
        self.push(T::unpack(row), t);
    }

    fn packed(&self, at: usize, t: &Tables<'t>) -> B<'t> {
        let mut out = Writer::new(t.arena, 128);
        if let Some(row) = self.all().get(at) {
            row.pack(&mut out);
        }
        out.end()
    }
}

/// No row.
const NONE: u32 = u32::MAX;

/// A hash index on some columns of an event.
pub struct Index<'t, K>(Option<&'t mut HashChains<'t, K>>);

struct HashChains<'t, K> {
    keys: Vec<'t, K>,
    /// The next row with the same key.
    next: Vec<'t, u32>,
    /// Hash, first and last row of each key, where there are more than a few rows.
    ends: HashTable<(u64, u32, u32), &'t Bump>,
}

impl<K> Default for Index<'_, K> {
    #[inline]
    fn default() -> Self {
        Index(None)
    }
}

impl<'t, K: Copy + Eq + Hash> Index<'t, K> {
    /// Indexes the rows added since the last call.
    #[inline(never)]
    pub fn follow<T: Copy + Eq + Hash>(
        &mut self,
        rows: &Rows<'t, T>,
        key: impl Fn(&T) -> K,
        t: &Tables<'t>,
    ) {
        let known = self.0.as_ref().map_or(0, |places| places.keys.len());
        if known == rows.len() {
            return;
        }
        let places = self.places(rows.len(), t.arena);
        for row in rows.all().iter().skip(known) {
            places.add(key(row), &t.hasher);
        }
    }

    fn places(&mut self, capacity: usize, arena: &'t Bump) -> &mut HashChains<'t, K> {
        self.0.get_or_insert_with(|| {
            arena.alloc(HashChains {
                keys: Vec::with_capacity_in(capacity, arena),
                next: Vec::with_capacity_in(capacity, arena),
                ends: HashTable::new_in(arena),
            })
        })
    }

    /// Whether a row has a key.
    #[inline(never)]
    pub fn has(&self, key: K, t: &Tables<'_>) -> bool {
        self.0
            .as_ref()
            .is_some_and(|chains| chains.first(&key, &t.hasher) != NONE)
    }

    /// The rows with a key.
    #[inline(never)]
    pub fn find<'r, T: Copy + Eq + Hash>(
        &'r self,
        rows: &'r Rows<'t, T>,
        key: K,
        t: &Tables<'_>,
    ) -> Chain<'r, T> {
        let (next, at) = match &self.0 {
            Some(chains) => (chains.next.as_slice(), chains.first(&key, &t.hasher)),
            None => (&[][..], NONE),
        };
        Chain {
            rows: rows.all(),
            next,
            at,
        }
    }
}

/// The result of [`Index::find`].
pub struct Chain<'r, T> {
    rows: &'r [T],
    next: &'r [u32],
    at: u32,
}

impl<'r, T> Iterator for Chain<'r, T> {
    type Item = &'r T;

    #[inline]
    fn next(&mut self) -> Option<&'r T> {
        let at = self.at as usize;
        let (Some(row), Some(next)) = (self.rows.get(at), self.next.get(at)) else {
            return None;
        };
        self.at = *next;
        Some(row)
    }
}

impl<K: Copy + Eq + Hash> HashChains<'_, K> {
    fn add(&mut self, key: K, hasher: &DefaultHashBuilder) {
        let Ok(at) = u32::try_from(self.keys.len()) else {
            return;
        };
        self.keys.push(key);
        self.next.push(NONE);
        if self.keys.len() <= FEW {
            let earlier = self.keys.iter().rev().skip(1).position(|k| *k == key);
            let last = earlier.and_then(|back| (at as usize).checked_sub(back + 1));
            if let Some(link) = last.and_then(|last| self.next.get_mut(last)) {
                *link = at;
            }
            return;
        }
        if self.ends.is_empty() {
            self.ends = table_for(self.keys.capacity(), self.keys.bump());
            for known in 0..at {
                self.end(known, hasher);
            }
        }
        if let Some(last) = self.end(at, hasher)
            && let Some(link) = self.next.get_mut(last as usize)
        {
            *link = at;
        }
    }

    /// Makes a row the last of its key, and returns the previous last row.
    fn end(&mut self, at: u32, hasher: &DefaultHashBuilder) -> Option<u32> {
        let keys = &self.keys;
        let key = keys.get(at as usize)?;
        let hash = hasher.hash_one(key);
        let same = |end: &(u64, u32, u32)| end.0 == hash && keys.get(end.1 as usize) == Some(key);
        match self.ends.find_mut(hash, same) {
            Some((_, _, last)) => Some(std::mem::replace(last, at)),
            None => {
                insert_chain(&mut self.ends, hash, at);
                None
            }
        }
    }

    fn first(&self, key: &K, hasher: &DefaultHashBuilder) -> u32 {
        if self.keys.len() <= FEW {
            let at = self.keys.iter().position(|k| k == key);
            return at.and_then(|at| u32::try_from(at).ok()).unwrap_or(NONE);
        }
        let hash = hasher.hash_one(key);
        let same =
            |end: &(u64, u32, u32)| end.0 == hash && self.keys.get(end.1 as usize) == Some(key);
        self.ends.find(hash, same).map_or(NONE, |end| end.1)
    }
}

// These are not generic, so that the hash tables' rehashing code is compiled once instead of once per row type.

#[inline(never)]
fn table_for<T>(capacity: usize, arena: &Bump) -> HashTable<T, &Bump> {
    HashTable::with_capacity_in(capacity, arena)
}

fn insert_place(places: &mut HashTable<(u64, u32), &Bump>, hash: u64, at: u32) {
    places.insert_unique(hash, (hash, at), |place| place.0);
}

fn insert_chain(ends: &mut HashTable<(u64, u32, u32), &Bump>, hash: u64, at: u32) {
    ends.insert_unique(hash, (hash, at, at), |end| end.0);
}
