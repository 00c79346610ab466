//! A filter that lets most lookups of absent keys skip a batch's hash index.
//!
//! Each probe of a large hash index misses the processor's cache. Neighboring keys, such as consecutive IDs, share one
//! bit of this filter, so it is small and stays cached. Unrelated keys set nearly all bits, and then it excludes nothing.

/// The bytes of a key that select its bit: enough for an ID and the start of the next column.
const PREFIX_BYTES: usize = 12;
const KEYS_PER_WORD: usize = 256;
const MIN_WORDS: usize = 8;

/// The part of a key that it shares with its neighbors.
#[inline]
pub(super) fn prefix(key: &[u8]) -> &[u8] {
    let length = key.len().saturating_sub(1).min(PREFIX_BYTES);
    key.split_at(length).0
}

/// A Bloom filter with one bit for the hash of each [`prefix`]. The default one excludes nothing.
#[derive(Default)]
pub(super) struct PrefixFilter(Vec<u64>);

impl PrefixFilter {
    pub(super) fn with_capacity(keys: usize) -> PrefixFilter {
        PrefixFilter(vec![0; keys / KEYS_PER_WORD + MIN_WORDS])
    }

    /// The memory in use.
    pub(super) fn size(&self) -> usize {
        size_of_val(self.0.as_slice())
    }

    #[inline]
    pub(super) fn insert(&mut self, hash: u64) {
        let (word, bit) = self.position(hash);
        if let Some(word) = self.0.get_mut(word) {
            *word |= bit;
        }
    }

    #[inline]
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        let (word, bit) = self.position(hash);
        self.0.get(word).is_none_or(|word| word & bit != 0)
    }

    #[inline]
    fn position(&self, hash: u64) -> (usize, u64) {
        let word = ((hash >> 32) * self.0.len() as u64) >> 32;
        (word as usize, 1 << (hash % 64))
    }
}

#[cfg(test)]
mod tests {
    use super::{PrefixFilter, prefix};
    use crate::{Row, Value};
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    #[test]
    fn runs_of_ids_pass_and_most_ids_between_them_do_not() {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let hash = |n: i64| {
            let key = Row::new(&[Value::Int((1 << 46) + n)]);
            hasher.hash_one(prefix(key.as_bytes()))
        };
        let (present, absent): (Vec<_>, Vec<_>) = (0..100_000).partition(|n| n % 10_000 < 1_000);
        let mut filter = PrefixFilter::with_capacity(present.len());
        present.iter().for_each(|n| filter.insert(hash(*n)));
        let passing = |ids: &[i64]| ids.iter().filter(|n| filter.may_contain(hash(**n))).count();
        assert_eq!(passing(&present), present.len());
        assert!(passing(&absent) < absent.len() / 10);
    }
}
