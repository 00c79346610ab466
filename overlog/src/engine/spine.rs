//! Arrangements of packed rows: keys and values in byte slabs instead of vectors of objects, and keys with their hashes.

use crate::engine::offsets::OffsetList;
pub use crate::engine::offsets::Offsets;
use crate::packed::Row;
use differential_dataflow::batcher::merge::MergeBatcher;
use differential_dataflow::batcher::merge::vec::VecMerger;
use differential_dataflow::operators::arrange::{Arranged, TraceAgent, TraceWriter};
use differential_dataflow::trace::implementations::ord_neu::layers::{Upds, UpdsBuilder, Vals};
use differential_dataflow::trace::implementations::ord_neu::val_batch::OrdValStorage;
use differential_dataflow::trace::implementations::ord_neu::{OrdValBatch, OrdValBuilder};
use differential_dataflow::trace::implementations::spine_fueled::Spine;
use differential_dataflow::trace::implementations::{BatchContainer, ContainerChunker};
use differential_dataflow::trace::{Description, Span};
use hashbrown::DefaultHashBuilder;
use std::cmp::Ordering;
use std::hash::{BuildHasher, Hasher};
use std::rc::Rc;
use std::sync::LazyLock;
use timely::container::PushInto;
use timely::progress::{Antichain, Stamp};

/// Rows in one slab of bytes, with the offset of each row's end. A slab of keys can have a hash index. It is
/// built as keys are appended, also during incremental merges, so no lookup waits for it.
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
pub fn hash(columns: &[u8]) -> u64 {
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
        self.bytes.len() + self.ends.size() + 4 * self.places.slots.len()
    }

    #[inline]
    fn bounds(&self, index: usize) -> (usize, usize) {
        let start = if index == 0 {
            0
        } else {
            self.ends.index(index - 1)
        };
        (start, self.ends.index(index))
    }

    fn allocate(rows: usize, bytes: usize, hashed: bool) -> Self {
        Slab {
            bytes: Vec::with_capacity(bytes),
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
            self.note(row);
        }
    }

    /// Notes the place of the last key.
    fn note(&mut self, key: &[u8]) {
        let len = self.len();
        self.range.1 = begin(key);
        if len == 1 {
            self.range.0 = self.range.1;
        }
        if len > self.places.capacity.max(FEW) {
            self.places = KeyIndex::allocate(2 * len);
            for at in 0..len {
                self.places.put(hash(self.index(at)), at);
            }
        } else if !self.places.slots.is_empty() {
            self.places.put(hash(key), len - 1);
        }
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
        let (start, end) = self.bounds(index);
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

    fn put(&mut self, hash: u64, place: usize) {
        let (mut at, mark) = self.start(hash);
        let slot = (mark << self.bits) as u32 | (place + 1) as u32;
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

/// Times are the ticks' numbers.
pub type Tick = u64;
/// Multiplicities.
pub type Diff = isize;
/// An update of an arrangement: key and value are packed columns.
pub type Update<T, R = Diff> = ((Row, Row), T, R);
/// How a batch is laid out.
pub type Layout<T, R = Diff> = (Slab<true>, Slab<false>, Vec<T>, Vec<R>, Offsets);
/// An immutable batch.
pub type Batch<T, R = Diff> = OrdValBatch<Layout<T, R>>;
/// A trace of batches.
pub type RowSpine<T, R = Diff> = Spine<Rc<Batch<T, R>>>;
pub type RowBuilder<T, R = Diff> = OrdValBuilder<Layout<T, R>, Vec<Update<T, R>>>;
/// Sorts updates into batches.
pub type RowBatcher<T, R = Diff> = MergeBatcher<
    ContainerChunker<Vec<Update<T, R>>>,
    VecMerger<(Row, Row), T, R>,
    RowBuilder<T, R>,
>;
/// A shared reader of a trace.
pub type RowTrace<T, R = Diff> = TraceAgent<RowSpine<T, R>>;
/// An arrangement inside a dataflow.
pub type RowArranged<'scope, T, R = Diff> = Arranged<'scope, RowTrace<T, R>>;

/// A batch of so many changes that all happened at one time: keys and values in order, with what is added to their
/// multiplicities.
pub fn batch_of<'r>(
    changes: impl Iterator<Item = (&'r [u8], &'r [u8], Diff)>,
    rows: usize,
    time: Tick,
) -> Option<Batch<Tick>> {
    let capacity = BatchCapacity {
        rows,
        hashed: true,
        ..BatchCapacity::default()
    };
    build_batch(changes, capacity, time)
}

#[derive(Clone, Copy, Default)]
pub(crate) struct BatchCapacity {
    pub rows: usize,
    pub key_bytes: usize,
    pub val_bytes: usize,
    pub hashed: bool,
}

/// As [`batch_of`].
pub(crate) fn build_batch<'r>(
    changes: impl Iterator<Item = (&'r [u8], &'r [u8], Diff)>,
    capacity: BatchCapacity,
    time: Tick,
) -> Option<Batch<Tick>> {
    let mut storage = OrdValStorage::<Layout<Tick>> {
        keys: Slab::allocate(capacity.rows, capacity.key_bytes, capacity.hashed),
        vals: Vals::with_capacity(capacity.rows, 0),
        upds: Upds::with_capacity(capacity.rows, 1),
    };
    storage.vals.vals = Slab::allocate(capacity.rows, capacity.val_bytes, false);
    let mut updates = UpdsBuilder::default();
    for (key, val, diff) in changes {
        if storage.keys.last() != Some(key) {
            if !storage.keys.is_empty() {
                storage.vals.offs.push_ref(storage.vals.vals.len());
            }
            storage.keys.push_ref(key);
        }
        storage.vals.vals.push_ref(val);
        updates.push(time, diff);
        updates.seal(&mut storage.upds);
    }
    storage.vals.offs.push_ref(storage.vals.vals.len());
    let updates = updates.total();
    (updates > 0).then_some(OrdValBatch { storage, updates })
}

/// Advances a trace from one time to another, with a batch of the changes at time `to - 1`.
pub(crate) fn append_batch(
    writer: &mut TraceWriter<RowSpine<Tick>>,
    batch: Option<Batch<Tick>>,
    from: Tick,
    to: Tick,
) {
    let (lower, upper) = (Antichain::from_elem(from), Antichain::from_elem(to));
    match batch {
        Some(batch) => {
            let description = Description::new(lower, upper, Antichain::from_elem(0));
            let span = Span::new(description, Some(Rc::new(batch)));
            writer.insert(span, Stamp::from_elem(to - 1));
        }
        None => writer.seal(upper),
    }
}

#[cfg(test)]
mod tests {
    use super::{BatchContainer, Slab};
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn seek_agrees_with_binary_search(
            stored in prop::collection::btree_set(0..=255_u8, 0..150),
            sought in prop::collection::btree_set(0..=255_u8, 0..150),
            hashed: bool,
        ) {
            let stored = Vec::from_iter(stored);
            let mut slab = Slab::<true>::allocate(stored.len(), 0, hashed);
            stored.iter().for_each(|key| slab.push_ref(&[*key]));
            let mut from = 0;
            for key in sought {
                prop_assert_eq!(slab.seek(&[key], &mut from), stored.binary_search(&key).ok());
            }
        }
    }
}
