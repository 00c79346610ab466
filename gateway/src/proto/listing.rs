//! The response to `getListing`. The derived encoder would measure each entry at every level, and append single bytes.

use super::namenode::FileStatus;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};

/// The key of a field that is a number, and of one that has a length.
const fn number(tag: u8) -> u8 {
    tag << 3
}
const fn delimited(tag: u8) -> u8 {
    tag << 3 | 2
}

/// The largest entry whose length takes one byte.
const SHORT: usize = 0x7f;
/// The bytes that are zeroed at a time, for short entries to be written in place.
const GROWTH: usize = 1024;

/// An entry of at most [`SHORT`] bytes. Its methods return `None` if it is larger.
struct ShortEntry<'a> {
    bytes: &'a mut [u8; SHORT],
    length: usize,
}

impl ShortEntry<'_> {
    #[inline(always)]
    fn byte(&mut self, byte: u8) -> Option<()> {
        *self.bytes.get_mut(self.length)? = byte;
        self.length += 1;
        Some(())
    }

    #[inline(always)]
    fn varint(&mut self, key: u8, mut value: u64) -> Option<()> {
        self.byte(key)?;
        while value >= 0x80 {
            self.byte(value as u8 | 0x80)?;
            value >>= 7;
        }
        self.byte(value as u8)
    }

    #[inline(always)]
    fn text(&mut self, key: u8, text: &[u8]) -> Option<()> {
        self.varint(key, text.len() as u64)?;
        let start = self.length;
        self.length += text.len();
        let free = self.bytes.get_mut(start..self.length)?;
        free.copy_from_slice(text);
        Some(())
    }

    /// Returns the length, or `None` also for a status with optional fields.
    fn encode(mut self, status: &FileStatus) -> Option<usize> {
        let FileStatus {
            kind,
            name,
            length,
            permission,
            owner,
            group,
            modified_ms,
            accessed_ms,
            symlink: None,
            replication,
            block_size,
            locations: None,
            file_id,
            children,
            storage_policy: None,
            flags: 0,
        } = status
        else {
            return None;
        };
        let bits = permission.bits.into();
        self.varint(number(1), *kind as u64)?;
        self.text(delimited(2), name)?;
        self.varint(number(3), *length)?;
        self.varint(delimited(4), 1 + encoded_len_varint(bits) as u64)?;
        self.varint(number(1), bits)?;
        self.text(delimited(5), owner.as_bytes())?;
        self.text(delimited(6), group.as_bytes())?;
        self.varint(number(7), *modified_ms as u64)?;
        self.varint(number(8), *accessed_ms as u64)?;
        self.varint(number(10), (*replication).into())?;
        self.varint(number(11), *block_size)?;
        self.varint(number(13), *file_id)?;
        self.varint(number(14), *children as u64)?;
        Some(self.length)
    }
}

/// A response that is being encoded.
pub(crate) struct Listing {
    /// The entries, and then zeros or the remains of an entry that turned out to be long.
    entries: Vec<u8>,
    length: usize,
}

impl Listing {
    /// `entries` is the expected number.
    pub(crate) fn new(entries: usize) -> Listing {
        Listing {
            entries: Vec::with_capacity(entries * 96 + GROWTH),
            length: 0,
        }
    }

    fn push_short(&mut self, status: &FileStatus) -> Option<()> {
        if self.entries.len() < self.length + 2 + SHORT {
            self.entries.resize(self.length + GROWTH, 0);
        }
        let (header, free) = self
            .entries
            .get_mut(self.length..)?
            .split_first_chunk_mut()?;
        let bytes = free.first_chunk_mut()?;
        let length = ShortEntry { bytes, length: 0 }.encode(status)?;
        *header = [delimited(1), length as u8];
        self.length += 2 + length;
        Some(())
    }

    pub(crate) fn push(&mut self, status: &FileStatus) {
        if self.push_short(status).is_none() {
            self.entries.truncate(self.length);
            self.entries.push(delimited(1));
            encode_varint(status.encoded_len() as u64, &mut self.entries);
            status.encode_raw(&mut self.entries);
            self.length = self.entries.len();
        }
    }

    /// The response as a delimited message.
    pub(crate) fn finish(mut self, has_more: bool) -> Vec<u8> {
        self.entries.truncate(self.length);
        // The field is a count, but clients only test whether any entries remain.
        self.entries.extend([number(2), has_more.into()]);
        let (length, mut header) = (self.entries.len() as u64, Vec::new());
        encode_varint(1 + encoded_len_varint(length) as u64 + length, &mut header);
        header.push(delimited(1));
        encode_varint(length, &mut header);
        self.entries.splice(..0, header);
        self.entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::namenode::Permission;

    #[derive(Clone, PartialEq, Message)]
    struct Entries {
        #[prost(message, repeated, tag = 1)]
        entries: Vec<FileStatus>,
        #[prost(uint32, required, tag = 2)]
        remaining: u32,
    }

    #[derive(Clone, PartialEq, Message)]
    struct Response {
        #[prost(message, required, tag = 1)]
        listing: Entries,
    }

    #[test]
    fn the_response_equals_that_of_the_derived_encoder() {
        // Names and numbers of every length put entries on both sides of the limit.
        let entries = Vec::from_iter((0..1_000_u32).map(|n| {
            let number = |step: u32| u64::MAX >> (n * step % 64);
            FileStatus {
                kind: (n % 3 + 1).cast_signed(),
                name: vec![b'n'; n as usize % 131],
                length: number(1),
                permission: Permission { bits: n * 7 % 1024 },
                owner: "o".repeat(n as usize % 5),
                group: "g".repeat(n as usize % 7),
                modified_ms: number(3).cast_signed(),
                accessed_ms: number(5).cast_signed(),
                replication: n % 4,
                block_size: number(7),
                file_id: number(9),
                children: number(11) as i32,
                symlink: (n % 17 == 0).then(|| b"target".into()),
                locations: (n % 19 == 0).then(Default::default),
                storage_policy: (n % 23 == 0).then_some(7),
                flags: (n % 29 == 0).into(),
            }
        }));
        for (count, has_more) in [(0, false), (1, true), (entries.len(), false)] {
            let (mut listing, entries) = (Listing::new(0), entries[..count].to_vec());
            entries.iter().for_each(|status| listing.push(status));
            let remaining = has_more.into();
            let expected = Response {
                listing: Entries { entries, remaining },
            };
            assert_eq!(
                listing.finish(has_more),
                expected.encode_length_delimited_to_vec()
            );
        }
    }
}
