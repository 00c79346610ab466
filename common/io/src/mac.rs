//! Message authentication codes (HMAC-SHA-256, RFC 2104).

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac::{HMAC_SHA256, Key, Tag, sign};
use std::fmt;

/// A truncated HMAC.
pub type Mac = [u8; 16];

/// An HMAC key.
#[derive(Clone)]
pub struct MacKey(Key);

impl fmt::Debug for MacKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MacKey")
    }
}

fn first<const N: usize>(tag: &Tag) -> [u8; N] {
    let mut first = [0; N];
    let bytes = first.iter_mut().zip(tag.as_ref());
    bytes.for_each(|(to, from)| *to = *from);
    first
}

fn halves(number: u64) -> (u32, u32) {
    let [a, b, c, d, e, f, g, h] = number.to_le_bytes();
    let half = u32::from_le_bytes;
    (half([a, b, c, d]), half([e, f, g, h]))
}

fn join(left: u32, right: u32) -> u64 {
    u64::from(left) | u64::from(right) << 32
}

impl MacKey {
    /// Creates a key from secret bytes.
    #[must_use]
    pub fn new(secret: &[u8]) -> MacKey {
        MacKey(Key::new(HMAC_SHA256, secret))
    }

    /// Derives a subkey that reveals nothing about this key.
    #[must_use]
    pub fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        first(&sign(&self.0, purpose))
    }

    /// Computes the MAC of a message.
    #[must_use]
    pub fn seal(&self, said: &[u8]) -> Mac {
        first(&sign(&self.0, said))
    }

    /// Encrypts a number with a keyed permutation: a four-round Feistel network (Luby and Rackoff).
    #[must_use]
    pub fn scramble(&self, number: u64) -> u64 {
        (0..4).fold(number, |number, round| {
            let (left, right) = halves(number);
            join(right, left ^ self.mix(round, right))
        })
    }

    /// The inverse of [`MacKey::scramble`].
    #[must_use]
    pub fn unscramble(&self, number: u64) -> u64 {
        (0..4).rev().fold(number, |number, round| {
            let (left, right) = halves(number);
            join(right ^ self.mix(round, left), left)
        })
    }

    fn mix(&self, round: u8, half: u32) -> u32 {
        let [a, b, c, d] = half.to_le_bytes();
        u32::from_le_bytes(first(&sign(&self.0, &[round, a, b, c, d])))
    }

    /// Verifies a MAC in constant time.
    #[must_use]
    pub fn has_sealed(&self, said: &[u8], seal: &Mac) -> bool {
        verify_slices_are_equal(&self.seal(said), seal).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test case 2 of RFC 4231.
    #[test]
    fn macs_match_the_standard_test_vectors() {
        let key = MacKey::new(b"Jefe");
        let said = b"what do ya want for nothing?";
        let seal = key.seal(said);
        let right = [0x5b, 0xdc, 0xc1, 0x46, 0xbf, 0x60, 0x75, 0x4e];
        assert_eq!(seal[..8], right);
        assert_eq!(key.derive(said)[..16], seal);
        assert!(key.has_sealed(said, &seal));
        assert!(!key.has_sealed(b"what do ya want for nothing!", &seal));
        assert!(!MacKey::new(b"Jeff").has_sealed(said, &seal));
    }

    #[test]
    fn unscramble_inverts_scramble() {
        let key = MacKey::new(b"key");
        let all = (0..1000).chain([u64::MAX, 1 << 32]);
        let scrambled: std::collections::BTreeSet<u64> =
            all.clone().map(|n| key.scramble(n)).collect();
        assert_eq!(scrambled.len(), 1002);
        assert!(all.clone().all(|n| key.unscramble(key.scramble(n)) == n));
    }
}
