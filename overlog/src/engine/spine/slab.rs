//! Packed rows in a slab of bytes, and the hash index of a slab of keys.

use super::prefix_filter::{PrefixFilter, prefix};
use crate::engine::offsets::OffsetList;
use crate::packed::Row;
use differential_dataflow::trace::implementations::BatchContainer;
use hashbrown::DefaultHashBuilder;
use std::cmp::Ordering;
use std::hash::{BuildHasher, Hasher};
use std::ops::Range;
use std::sync::LazyLock;
use timely::container::PushInto;

/// Rows in one slab of bytes, with the offset of each row's end. A slab of keys can have a hash index. It is
/// built in each step of a merge, so no lookup waits for it.
pub struct Slab<const KEYS: bool> {
    bytes: Vec<u8>,
    ends: OffsetList,
    places: KeyIndex,
    /// The leading bytes of the first and last key. A batch covers a time span, so sequential IDs form a narrow range.
    range: (u64, u64),
}

/// Seeded per process, so that a client cannot choose colliding names.
static HASHER: LazyLock<DefaultHashBuilder> = LazyLock::new(DefaultHashBuilder::default);

/// The hash of packed columns, the same for all arrangements.
#[inline]
pub(crate) fn hash(columns: &[u8]) -> u64 {
    let mut hasher = HASHER.build_hasher();
    hasher.write(columns);
    hasher.finish()
}

/// The first bytes of a key, in the order of keys.
#[inline]
fn begin(key: &[u8]) -> u64 {
    if let Some(first) = key.first_chunk() {
        return u64::from_be_bytes(*first);
    }
    // Copying into an array would call memcpy, and the load after it would stall.
    let bytes = key.iter().fold(0, |all, byte| all << 8 | u64::from(*byte));
    bytes.unbounded_shl(8 * (8 - key.len() as u32))
}

/// Up to this many keys are searched without a hash index.
const FEW: usize = 32;

impl Slab<true> {
    /// False if no key starts with `prefix`.
    #[inline]
    pub(crate) fn may_have(&self, prefix: &[u8]) -> bool {
        let rest = u64::MAX
            .checked_shr(8 * prefix.len().min(8) as u32)
            .unwrap_or(0);
        let least = begin(prefix);
        least <= self.range.1 && self.range.0 <= least | rest
    }

    /// Adds the keys that were appended since the last call to the hash index.
    pub(super) fn index_keys(&mut self) {
        const GROUP: usize = 32;
        let len = self.len();
        if len > self.places.capacity.max(FEW) {
            self.places = KeyIndex::allocate(2 * len);
        }
        while self.places.keys < len && !self.places.slots.is_empty() {
            let (mut hashes, first) = ([0; GROUP], self.places.keys);
            // Reading the slots of a group first lets their cache misses overlap.
            let mut touched = 0;
            for (at, hashed) in (first..len).zip(&mut hashes) {
                let key = self.index(at);
                *hashed = hash(key);
                let shared = hash(prefix(key));
                self.places.filter.insert(shared);
                touched |= self.places.first_slot(*hashed);
            }
            std::hint::black_box(touched);
            (first..len)
                .zip(hashes)
                .for_each(|(_, hash)| self.places.push(hash));
        }
    }

    /// The place of a key.
    #[inline]
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<usize> {
        let begin = begin(key);
        if begin < self.range.0 || self.range.1 < begin {
            return None;
        }
        if self.places.slots.is_empty() {
            let at = self.advance(0, self.len(), |k| k < key);
            return (self.get(at) == Some(key)).then_some(at);
        }
        if !self.places.filter.may_contain(self::hash(prefix(key))) {
            return None;
        }
        self.places.find(hash, |at| self.index(at) == key)
    }

    /// Like [`Slab::find`], for distinct keys in ascending order. `from` starts at zero; all keys before it are smaller.
    #[inline]
    pub(crate) fn seek(&self, key: &[u8], from: &mut usize) -> Option<usize> {
        if !(self.range.0..=self.range.1).contains(&begin(key)) {
            return None;
        }
        if self.places.slots.is_empty() {
            *from += self.advance(*from, self.len(), |k| k < key);
            return (self.get(*from) == Some(key)).then_some(*from);
        }
        // Keys that change together are often adjacent, and the next key is cached while the hash index is not.
        let at = match self.get(*from)?.cmp(key) {
            Ordering::Less => self.places.find(hash(key), |at| self.index(at) == key)?,
            Ordering::Equal => *from,
            Ordering::Greater => return None,
        };
        *from = at + 1;
        Some(at)
    }
}

impl<const KEYS: bool> Slab<KEYS> {
    /// The approximate memory in use.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
            + self.ends.size()
            + 4 * self.places.slots.len()
            + self.places.filter.size()
    }

    pub(super) fn allocate(rows: usize, bytes: usize, hashed: bool) -> Self {
        Slab {
            // Empty rows also need an address: see `packed::EMPTY`.
            bytes: Vec::with_capacity(bytes.max(8)),
            ends: OffsetList::with_capacity(rows),
            places: match hashed {
                true => KeyIndex::allocate(rows),
                false => KeyIndex::none(),
            },
            range: (0, 0),
        }
    }

    fn push_bytes(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.ends.push(self.bytes.len());
        if KEYS {
            self.range.1 = begin(row);
            if self.len() == 1 {
                self.range.0 = self.range.1;
            }
        }
    }

    /// Appends some rows of another slab.
    pub(super) fn extend_from(&mut self, other: &Self, rows: Range<usize>) {
        let Some(last) = rows.clone().next_back() else {
            return;
        };
        if KEYS {
            self.range.1 = begin(other.index(last));
            if self.is_empty() {
                self.range.0 = begin(other.index(rows.start));
            }
        }
        let (start, base) = (other.ends.bounds(rows.start).0, self.bytes.len());
        let bytes = <[u8]>::get(&other.bytes, start..other.ends.index(last));
        self.bytes.extend_from_slice(bytes.unwrap_or_default());
        rows.for_each(|row| self.ends.push(base + other.ends.index(row) - start));
    }
}

impl<const KEYS: bool> BatchContainer for Slab<KEYS> {
    type Owned = Row;
    type ReadItem<'a> = &'a [u8];

    fn into_owned(item: &[u8]) -> Row {
        Row::from_bytes(item.to_vec())
    }

    fn push_ref(&mut self, item: &[u8]) {
        self.push_bytes(item);
    }

    fn push_own(&mut self, item: &Row) {
        self.push_bytes(item.as_bytes());
    }

    fn clear(&mut self) {
        *self = Self::with_capacity(0);
    }

    fn with_capacity(size: usize) -> Self {
        // Dataflows build their batches this way. They only seek in order, and a hash would slow down their merges.
        Self::allocate(size, 0, false)
    }

    fn merge_capacity(a: &Self, b: &Self) -> Self {
        // Growing would copy the bytes, whereas capacity that is never written is not resident.
        let hashed = a.places.capacity != KeyIndex::none().capacity;
        Self::allocate(a.len() + b.len(), a.bytes.len() + b.bytes.len(), hashed)
    }

    fn reborrow<'b, 'a: 'b>(item: &'a [u8]) -> &'b [u8] {
        item
    }

    #[inline]
    fn index(&self, index: usize) -> &[u8] {
        let (start, end) = self.ends.bounds(index);
        <[u8]>::get(&self.bytes, start..end).unwrap_or_default()
    }

    fn len(&self) -> usize {
        self.ends.len()
    }
}

impl<const KEYS: bool> PushInto<Row> for Slab<KEYS> {
    fn push_into(&mut self, item: Row) {
        self.push_bytes(item.as_bytes());
    }
}

/// A hash index with linear probing, at 5 bytes per key. The low bits of a slot hold the key's position plus one, and
/// the remaining bits hold part of its hash.
#[derive(Default)]
struct KeyIndex {
    slots: Vec<u32>,
    filter: PrefixFilter,
    keys: usize,
    capacity: usize,
    /// The number of position bits in a slot.
    bits: u32,
}

impl KeyIndex {
    /// An index that stays empty, because it never becomes full.
    fn none() -> KeyIndex {
        KeyIndex {
            capacity: usize::MAX,
            ..KeyIndex::default()
        }
    }

    fn allocate(capacity: usize) -> KeyIndex {
        if capacity <= FEW {
            return KeyIndex::default();
        }
        let bits = usize::BITS - capacity.leading_zeros();
        // More places than a slot can name are searched.
        let slots = if bits <= u32::BITS {
            capacity + capacity / 4 + 1
        } else {
            0
        };
        KeyIndex {
            slots: vec![0; slots],
            filter: PrefixFilter::with_capacity(capacity),
            keys: 0,
            capacity,
            bits,
        }
    }

    /// The first slot to look at, and the hash's bits in it.
    #[inline]
    fn start(&self, hash: u64) -> (usize, u64) {
        let first = ((hash >> 32) * self.slots.len() as u64) >> 32;
        let mark = (hash & u64::from(u32::MAX)) >> self.bits;
        (first as usize, mark)
    }

    fn first_slot(&self, hash: u64) -> u32 {
        let slot = self.slots.as_slice().get(self.start(hash).0);
        slot.copied().unwrap_or(0)
    }

    /// Adds the next key.
    fn push(&mut self, hash: u64) {
        let (mut at, mark) = self.start(hash);
        self.keys += 1;
        let slot = (mark << self.bits) as u32 | self.keys as u32;
        while let Some(here) = self.slots.get_mut(at) {
            if *here == 0 {
                *here = slot;
                return;
            }
            at = if at + 1 == self.slots.len() {
                0
            } else {
                at + 1
            };
        }
    }

    #[inline]
    fn find(&self, hash: u64, is: impl Fn(usize) -> bool) -> Option<usize> {
        let (mut at, mark) = self.start(hash);
        loop {
            let slot = u64::from(*self.slots.get(at)?);
            if slot == 0 {
                return None;
            }
            if slot >> self.bits == mark {
                let place = (slot & ((1 << self.bits) - 1)) as usize - 1;
                if is(place) {
                    return Some(place);
                }
            }
            at = if at + 1 == self.slots.len() {
                0
            } else {
                at + 1
            };
        }
    }
}

impl PartialEq<Row> for [u8] {
    fn eq(&self, other: &Row) -> bool {
        self == other.as_bytes()
    }
}
