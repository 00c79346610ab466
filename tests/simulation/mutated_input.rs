//! Random mutation of bytes, and a corpus with one frame of each message.

use boomfs_wire::frame::PREFIX;

/// The name and encoding of every message, from the protocol's golden test.
const GOLDEN: &str = include_str!("../../common/wire/tests/golden.txt");

/// Boundary values.
const LIMITS: [u64; 8] = [
    0,
    1,
    u64::MAX,
    i64::MAX as u64,
    i64::MIN as u64,
    u32::MAX as u64,
    1 << 46,
    4096,
];

/// The frames whose names start with one of these prefixes.
pub(crate) fn frames(begin: &[&str]) -> Vec<Vec<u8>> {
    let of_line = |line: &str| {
        let (name, digits) = line.split_once(' ')?;
        let wanted = begin.iter().any(|begin| name.starts_with(begin));
        let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes = (0..digits.len()).step_by(2).map(byte).collect();
        wanted.then_some(bytes)?
    };
    GOLDEN.lines().filter_map(of_line).collect()
}

/// Repairs the lengths and checksum of a mutated frame, so that it reaches the decoder.
pub(crate) fn arrives(frame: &mut Vec<u8>) {
    frame.resize(frame.len().max(PREFIX), 0);
    let header = u32::try_from(frame.len() - PREFIX).unwrap_or(u32::MAX);
    frame.splice(8..16, [header.to_le_bytes(), [0; 4]].concat());
    let covered = [frame.get(..16), frame.get(PREFIX..)];
    let covered: Vec<u8> = covered.into_iter().flatten().flatten().copied().collect();
    frame.splice(16..PREFIX, crc32c::crc32c(&covered).to_le_bytes());
}

/// Applies one to four mutations chosen by `draw`.
pub(crate) fn change(bytes: &mut Vec<u8>, mut draw: impl FnMut() -> u64) {
    let mut index = |most: usize| usize::try_from(draw() % (most as u64 + 1)).unwrap_or(0);
    for _ in 0..=index(3) {
        let at = index(bytes.len().saturating_sub(1));
        let end = |length: usize| (at + length).min(bytes.len());
        match index(6) {
            0 => {
                let limit = LIMITS.get(index(LIMITS.len() - 1)).copied();
                let limit = limit.unwrap_or_default().to_le_bytes();
                bytes.splice(at..end(8), limit);
            }
            1 => {
                let bit = 1 << index(7);
                bytes.iter_mut().skip(at).take(1).for_each(|b| *b ^= bit);
            }
            2 => {
                let value = u8::try_from(index(255)).unwrap_or(0);
                bytes.iter_mut().skip(at).take(1).for_each(|b| *b = value);
            }
            3 => drop(bytes.drain(at..end(1 + index(20)))),
            4 => {
                let from = index(bytes.len().saturating_sub(1));
                let piece = from..(from + 1 + index(20)).min(bytes.len());
                let piece = bytes.get(piece).unwrap_or_default().to_vec();
                bytes.splice(at..at, piece);
            }
            5 => bytes.truncate(at),
            _ => {
                let piece = vec![0; index(64)];
                bytes.splice(at..at, piece);
            }
        }
    }
}
