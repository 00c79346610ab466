//! Digests of rows: equal tables have equal digests, whatever the order of their rows.

/// The sum of row hashes modulo 2^64, which can be maintained incrementally.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    pub sum: u64,
    pub rows: u64,
}

/// A table's hash seed, so that equal rows in different tables hash differently.
pub fn seed(table: &str) -> u32 {
    crc32c::crc32c(table.as_bytes())
}

fn hash(seed: u32, row: &[u8]) -> u64 {
    let low = crc32c::crc32c_append(seed, row);
    let high = crc32c::crc32c_append(!seed, row);
    // The length separates some rows on which both CRCs collide.
    (u64::from(high) << 32 | u64::from(low)).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ row.len() as u64
}

impl Digest {
    /// Adds a row of the table with this [`seed`].
    pub fn add(&mut self, seed: u32, row: &[u8]) {
        self.sum = self.sum.wrapping_add(hash(seed, row));
        self.rows = self.rows.wrapping_add(1);
    }

    pub fn remove(&mut self, seed: u32, row: &[u8]) {
        self.sum = self.sum.wrapping_sub(hash(seed, row));
        self.rows = self.rows.wrapping_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_depends_on_table_but_not_on_row_order() {
        let of = |rows: &[(&str, &[u8])]| {
            let mut digest = Digest::default();
            rows.iter().for_each(|(t, row)| digest.add(seed(t), row));
            digest
        };
        let (a, b): (&[u8], &[u8]) = (b"one", b"two");
        assert_eq!(of(&[("t", a), ("t", b)]), of(&[("t", b), ("t", a)]));
        assert_ne!(of(&[("t", a)]), of(&[("s", a)]));
        assert_ne!(of(&[("t", a)]), of(&[("t", b)]));
        assert_ne!(of(&[("t", b"\0")]), of(&[("t", b"")]));
        let mut digest = of(&[("t", a), ("t", b)]);
        digest.remove(seed("t"), a);
        assert_eq!(digest, of(&[("t", b)]));
    }
}
