//! A direct-mapped cache for keys of up to 16 bytes. A hit takes no hashing of bytes and no call of `memcmp`.

const SLOTS: usize = 1 << 10;
/// The insertions after which the slots are allocated. Most aggregates are small.
const WARM_UP: usize = 64;

/// The length of a key, and words that cover all its bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ShortKey(usize, u64, u64);

impl ShortKey {
    #[inline]
    pub(crate) fn new(key: &[u8]) -> Option<ShortKey> {
        let (first, last) = if let (Some(first), Some(last)) = (key.first_chunk(), key.last_chunk())
        {
            (u64::from_le_bytes(*first), u64::from_le_bytes(*last))
        } else if let (Some(first), Some(last)) = (key.first_chunk(), key.last_chunk()) {
            (
                u32::from_le_bytes(*first).into(),
                u32::from_le_bytes(*last).into(),
            )
        } else {
            (
                key.iter().fold(0, |all, byte| all << 8 | u64::from(*byte)),
                0,
            )
        };
        (key.len() <= 16).then_some(ShortKey(key.len(), first, last))
    }

    #[inline]
    fn slot(self) -> usize {
        let mixed = (self.1 ^ self.2.rotate_left(29)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed >> (64 - SLOTS.ilog2())) as usize
    }
}

pub(super) struct ShortKeys<V> {
    slots: Vec<Option<(ShortKey, V)>>,
    insertions: usize,
}

impl<V> Default for ShortKeys<V> {
    fn default() -> Self {
        ShortKeys {
            slots: Vec::new(),
            insertions: 0,
        }
    }
}

impl<V> ShortKeys<V> {
    #[inline]
    pub(crate) fn get(&self, key: ShortKey) -> Option<&V> {
        let (known, value) = self.slots.get(key.slot())?.as_ref()?;
        (*known == key).then_some(value)
    }

    pub(crate) fn insert(&mut self, key: ShortKey, value: V) {
        self.insertions += 1;
        if self.insertions == WARM_UP {
            self.slots.resize_with(SLOTS, || None);
        }
        if let Some(slot) = self.slots.get_mut(key.slot()) {
            *slot = Some((key, value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ShortKey;

    #[test]
    fn keys_that_differ_in_any_byte_or_in_length_are_distinct() {
        for length in 0..=16 {
            let zeros = ShortKey::new(&vec![0; length]);
            assert!(zeros.is_some() && zeros != ShortKey::new(&vec![0; length + 1]));
            for at in 0..length {
                let key = Vec::from_iter((0..length).map(|other| u8::from(other == at)));
                assert!(ShortKey::new(&key) != zeros, "{key:?}");
            }
        }
        assert!(ShortKey::new(&[0; 17]).is_none());
    }
}
