//! Packed rows: each value as a tag and bytes, so that comparing bytes compares values, and a
//! row's bytes are the concatenation of its columns' bytes.
//!
//! | value | bytes |
//! |---|---|
//! | end of a list | `00` |
//! | false, true | `01`, `02` |
//! | int | `10 + n` and n big-endian bytes for n significant bytes; a negative one `0f - n` and the bytes of `!x` inverted |
//! | float | `20` and 8 bytes, sign-folded |
//! | string, bytes, addr | `30`, `31`, `32`, the bytes with `00` as `00 ff`, and `00 00` |
//! | list | `40`, the elements, `00` |

use crate::value::{Type, Value};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};

/// The tag that ends a list.
pub const LIST_END: u8 = 0x00;
pub(crate) const FALSE: u8 = 0x01;
pub(crate) const TRUE: u8 = 0x02;
const INT_ZERO: u8 = 0x10;
const FLOAT: u8 = 0x20;
pub(crate) const STR: u8 = 0x30;
pub(crate) const BYTES: u8 = 0x31;
const ADDR: u8 = 0x32;
/// The tag that starts a list.
pub const LIST: u8 = 0x40;

/// An empty slice that is cheap to compare. `&[]` and an unallocated `Vec` point to an unmapped address, where the
/// masked load in glibc's AVX-512 `memcmp` takes 176 ns instead of 2.
pub(crate) const EMPTY: &[u8] = [0].split_at(0).0;

/// A row: packed values, one after the other.
#[derive(Clone, Default)]
#[cfg_attr(feature = "engine", derive(serde::Serialize, serde::Deserialize))]
pub struct Row(Box<[u8]>);

impl Row {
    /// Packs values.
    pub fn new(values: &[Value]) -> Row {
        let mut out = Vec::with_capacity(values.len() * 8);
        for v in values {
            pack(v, &mut out);
        }
        Row::from_bytes(out)
    }

    /// Takes bytes that [`pack`] wrote.
    pub(crate) fn from_bytes(bytes: Vec<u8>) -> Row {
        Row(bytes.into_boxed_slice())
    }

    /// Validates untrusted bytes. Returns `None` unless they are exactly `columns` packed values.
    pub fn check(bytes: Vec<u8>, columns: usize) -> Option<Row> {
        let rest = (0..columns).try_fold(bytes.as_slice(), |rest, _| pass(rest, 0))?;
        rest.is_empty().then(|| Row::from_bytes(bytes))
    }

    /// Validates a row at the start of untrusted bytes. Returns it and the bytes that follow.
    pub fn check_first(bytes: &[u8], columns: usize) -> Option<(Row, &[u8])> {
        let rest = (0..columns).try_fold(bytes, |rest, _| pass(rest, 0))?;
        Some((Row(bytes.get(..bytes.len() - rest.len())?.into()), rest))
    }

    /// Fails if [`Row::values`] would leave out a value.
    ///
    /// # Errors
    /// Its lists are nested too deeply.
    pub fn check_depth(&self) -> Result<(), String> {
        // Each level takes two bytes.
        let mut rest = if self.0.len() > 2 * MAX_DEPTH {
            &*self.0
        } else {
            &[]
        };
        while !rest.is_empty() {
            let too_deep = || format!("a value has lists nested more than {MAX_DEPTH} deep");
            rest = pass(rest, 0).ok_or_else(too_deep)?;
        }
        Ok(())
    }

    /// The packed bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The values.
    pub fn values(&self) -> Vec<Value> {
        unpack_all(&self.0)
    }

    /// The bytes to compare.
    #[inline]
    fn compared(&self) -> &[u8] {
        if self.0.is_empty() { EMPTY } else { &self.0 }
    }
}

impl PartialEq for Row {
    #[inline]
    fn eq(&self, other: &Row) -> bool {
        self.compared() == other.compared()
    }
}

impl Eq for Row {}

impl PartialOrd for Row {
    #[inline]
    fn partial_cmp(&self, other: &Row) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Row {
    #[inline]
    fn cmp(&self, other: &Row) -> Ordering {
        self.compared().cmp(other.compared())
    }
}

impl Hash for Row {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.values()).finish()
    }
}

/// Appends a value.
pub fn pack(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Bool(b) => out.push(if *b { TRUE } else { FALSE }),
        Value::Int(i) => pack_int(*i, out),
        Value::Float(x) => {
            out.push(FLOAT);
            let bits = x.to_bits();
            let folded = if bits >> 63 == 1 {
                !bits
            } else {
                bits | (1 << 63)
            };
            out.extend_from_slice(&folded.to_be_bytes());
        }
        Value::Str(b) => pack_text(STR, b, out),
        Value::Bytes(b) => pack_text(BYTES, b, out),
        Value::Addr(b) => pack_text(ADDR, b, out),
        Value::List(l) => {
            out.push(LIST);
            for v in l.iter() {
                pack(v, out);
            }
            out.push(LIST_END);
        }
    }
}

/// Appends an int.
pub fn pack_int(i: i64, out: &mut Vec<u8>) {
    let (bytes, len) = int_bytes(i);
    out.extend_from_slice(bytes.get(..len).unwrap_or_default());
}

/// A buffer with the packed int, and its length.
#[inline]
pub(crate) fn int_bytes(i: i64) -> ([u8; 9], usize) {
    let magnitude = if i < 0 { !i } else { i };
    let skip = (magnitude.leading_zeros() / 8) as usize;
    // At most 8 significant bytes, so the tag stays within its range.
    let n = 8 - skip;
    let mut out = [0; 9];
    let [tag, rest @ ..] = &mut out;
    let shifted = magnitude.checked_shl(8 * skip as u32).unwrap_or_default();
    if i < 0 {
        *tag = INT_ZERO - 1 - n as u8;
        *rest = (!shifted).to_be_bytes();
    } else {
        *tag = INT_ZERO + n as u8;
        *rest = shifted.to_be_bytes();
    }
    (out, n + 1)
}

/// Appends an address.
pub fn pack_addr(addr: &[u8], out: &mut Vec<u8>) {
    pack_text(ADDR, addr, out);
}

/// Starts a list; pack its elements and then call [`end_list`].
pub(crate) fn begin_list(out: &mut Vec<u8>) {
    out.push(LIST);
}

pub(crate) fn end_list(out: &mut Vec<u8>) {
    out.push(LIST_END);
}

fn pack_text(tag: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(tag);
    let mut rest = bytes;
    while let Some(at) = find_zero(rest) {
        let (head, tail) = rest.split_at(at);
        out.extend_from_slice(head);
        out.extend_from_slice(&[0, 0xff]);
        rest = tail.get(1..).unwrap_or_default();
    }
    out.extend_from_slice(rest);
    out.extend_from_slice(&[0, 0]);
}

/// The encoded length for each tag, or 0 if it varies.
#[allow(clippy::indexing_slicing, reason = "evaluated at compile time")]
const LENGTHS: [u8; 256] = {
    let mut lengths = [0; 256];
    lengths[FALSE as usize] = 1;
    lengths[TRUE as usize] = 1;
    lengths[FLOAT as usize] = 9;
    let mut n = 0;
    while n <= 8 {
        lengths[(INT_ZERO + n) as usize] = 1 + n;
        lengths[(INT_ZERO - 1 - n) as usize] = 1 + n;
        n += 1;
    }
    lengths
};

#[inline]
fn length_of(tag: u8) -> usize {
    LENGTHS.get(usize::from(tag)).map_or(0, |n| usize::from(*n))
}

/// The length of the first packed value, or 0 if it is missing or unterminated.
#[inline]
pub fn skip(bytes: &[u8]) -> usize {
    let Some(&tag) = bytes.first() else {
        return 0;
    };
    match length_of(tag) {
        0 => skip_variable(bytes),
        length => length,
    }
}

/// The position of the first zero byte.
#[inline]
fn find_zero(bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let (words, rest) = bytes.as_chunks();
    for (at, word) in words.iter().enumerate() {
        // The lowest bit that is set belongs to the first zero byte.
        let word = u64::from_le_bytes(*word);
        let zeros = word.wrapping_sub(ONES) & !word & (ONES << 7);
        if zeros != 0 {
            return Some(8 * at + zeros.trailing_zeros() as usize / 8);
        }
    }
    Some(8 * words.len() + rest.iter().position(|b| *b == 0)?)
}

#[inline]
fn skip_text(bytes: &[u8]) -> usize {
    // The tag is not zero, and searching it too keeps more strings within whole words.
    let mut at = 0;
    while let Some(rest) = bytes.get(at..) {
        let Some(zero) = find_zero(rest) else {
            return 0;
        };
        match rest.get(zero + 1) {
            Some(0) => return at + zero + 2,
            Some(0xff) => at += zero + 2,
            _ => return 0,
        }
    }
    0
}

/// The length of a value that is not an int, a float or a bool.
#[inline(never)]
fn skip_variable(bytes: &[u8]) -> usize {
    match bytes.first() {
        Some(&(STR | BYTES | ADDR)) => skip_text(bytes),
        Some(&LIST) => skip_list(bytes),
        _ => 0,
    }
}

fn skip_list(bytes: &[u8]) -> usize {
    // Iterative, because untrusted input can be nested arbitrarily deep.
    let mut depth = 1_usize;
    let mut at = 1;
    while depth > 0 {
        let Some(&tag) = bytes.get(at) else {
            return 0;
        };
        match (length_of(tag), tag) {
            (0, LIST_END) => {
                depth -= 1;
                at += 1;
            }
            (0, LIST) => {
                depth += 1;
                at += 1;
            }
            (0, STR | BYTES | ADDR) => match skip_text(bytes.get(at..).unwrap_or_default()) {
                0 => return 0,
                length => at += length,
            },
            (0, _) => return 0,
            (length, _) => at += length,
        }
    }
    at
}

/// Splits off the first packed value.
#[inline]
pub fn split_first(bytes: &[u8]) -> (&[u8], &[u8]) {
    bytes.split_at(skip(bytes).min(bytes.len()))
}

/// The packed value at a position of a row; empty if the row is shorter.
pub fn column(row: &[u8], at: usize) -> &[u8] {
    split_first((0..at).fold(row, |rest, _| split_first(rest).1)).0
}

/// Decodes an int. Returns `None` for other types.
#[inline]
pub fn unpack_int(bytes: &[u8]) -> Option<i64> {
    let (&tag, rest) = bytes.split_first()?;
    let (n, negative) = match tag {
        0x10..=0x18 => (usize::from(tag - INT_ZERO), false),
        0x07..=0x0f => (usize::from(INT_ZERO - 1 - tag), true),
        _ => return None,
    };
    let mut x: u64 = 0;
    for b in rest.get(..n)? {
        x = (x << 8) | u64::from(if negative { !*b } else { *b });
    }
    let x = i64::try_from(x).ok()?;
    Some(if negative { !x } else { x })
}

/// Decodes the int at the start of `bytes`, and returns the remaining bytes. Returns `None` for other types.
#[inline]
pub fn split_int(bytes: &[u8]) -> Option<(i64, &[u8])> {
    // Most ints are not negative, and far enough from the end to be read as one word.
    if let Some((&tag @ INT_ZERO..=0x18, rest)) = bytes.split_first()
        && let Some(word) = rest.first_chunk()
    {
        let n = u32::from(tag - INT_ZERO);
        let int = u64::from_be_bytes(*word).unbounded_shr(64 - 8 * n);
        return Some((int.try_into().ok()?, rest.get(n as usize..)?));
    }
    Some((unpack_int(bytes)?, bytes.get(skip(bytes)..)?))
}

/// The packed elements of one packed list. Returns `None` for other types.
#[inline]
pub fn list_elements(value: &[u8]) -> Option<&[u8]> {
    value.strip_prefix(&[LIST])?.strip_suffix(&[LIST_END])
}

/// Decodes one packed string, bytes or addr. Returns `None` for other types.
pub fn unpack_bytes(value: &[u8]) -> Option<Vec<u8>> {
    let (tag, body) = value.split_first()?;
    matches!(*tag, STR | BYTES | ADDR).then(|| unpack_text(body).into_owned())
}

/// The nesting limit for decoded lists.
const MAX_DEPTH: usize = 64;

/// Decodes the first value and returns the remaining bytes. Returns `None` for invalid input.
pub fn unpack(bytes: &[u8], depth: usize) -> Option<(Value, &[u8])> {
    if depth > MAX_DEPTH {
        return None;
    }
    if let Some((&LIST, mut inner)) = bytes.split_first() {
        // Most lists are short records of integers.
        let mut items = Vec::with_capacity(inner.len().min(16));
        while inner.first() != Some(&LIST_END) {
            let (v, after) = match split_int(inner).filter(|_| depth < MAX_DEPTH) {
                Some((int, after)) => (Value::Int(int), after),
                None => unpack(inner, depth + 1)?,
            };
            items.push(v);
            inner = after;
        }
        return Some((Value::List(items.into()), inner.get(1..)?));
    }
    let (item, rest) = bytes.split_at_checked(skip(bytes))?;
    let (tag, body) = item.split_first()?;
    let value = match *tag {
        FALSE => Value::Bool(false),
        TRUE => Value::Bool(true),
        0x07..=0x18 => Value::Int(unpack_int(item)?),
        FLOAT => {
            let folded = u64::from_be_bytes(body.try_into().ok()?);
            Value::float(f64::from_bits(if folded >> 63 == 1 {
                folded & !(1 << 63)
            } else {
                !folded
            }))
        }
        STR => Value::Str(unpack_text(body).into()),
        BYTES => Value::Bytes(unpack_text(body).into()),
        ADDR => Value::Addr(unpack_text(body).into()),
        _ => return None,
    };
    Some((value, rest))
}

/// Validates the first value as [`unpack`] does, and returns the remaining bytes.
fn pass(bytes: &[u8], depth: usize) -> Option<&[u8]> {
    if depth > MAX_DEPTH {
        return None;
    }
    if let Some((&LIST, mut inner)) = bytes.split_first() {
        while inner.first() != Some(&LIST_END) {
            inner = pass(inner, depth + 1)?;
        }
        return inner.get(1..);
    }
    let (item, rest) = bytes.split_at_checked(skip(bytes))?;
    match item.first()? {
        0x07..=0x18 => unpack_int(item).map(|_| rest),
        _ => Some(rest),
    }
}

pub(crate) fn unpack_text(body: &[u8]) -> Cow<'_, [u8]> {
    let body = body.get(..body.len().saturating_sub(2)).unwrap_or_default();
    if find_zero(body).is_none() {
        return body.into();
    }
    let mut out = Vec::with_capacity(body.len());
    let mut escaped = false;
    for &b in body {
        if !escaped {
            out.push(b);
        }
        escaped = b == 0 && !escaped;
    }
    out.into()
}

/// Decodes all values.
pub fn unpack_all(bytes: &[u8]) -> Vec<Value> {
    let mut out = Vec::new();
    let mut rest = bytes;
    while let Some((v, after)) = unpack(rest, 0) {
        out.push(v);
        rest = after;
    }
    out
}

/// The packed elements of a list. Other types yield nothing.
#[inline]
pub(crate) fn list_items(bytes: &[u8]) -> ListItems<'_> {
    match bytes.split_first() {
        Some((&LIST, rest)) => ListItems(rest),
        _ => ListItems(&[]),
    }
}

#[inline]
pub(crate) fn is_list(bytes: &[u8]) -> bool {
    bytes.first() == Some(&LIST)
}

/// Iterates over a packed list's elements.
pub(crate) struct ListItems<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for ListItems<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if self.0.is_empty() || self.0.first() == Some(&LIST_END) {
            return None;
        }
        let (item, rest) = split_first(self.0);
        self.0 = rest;
        (!item.is_empty()).then_some(item)
    }
}

/// The type of a packed value.
#[inline]
pub fn type_of(bytes: &[u8]) -> Option<Type> {
    Some(match bytes.first()? {
        &FALSE | &TRUE => Type::Bool,
        0x07..=0x18 => Type::Int,
        &FLOAT => Type::Float,
        &STR => Type::Str,
        &BYTES => Type::Bytes,
        &ADDR => Type::Addr,
        &LIST => Type::List,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A value's bytes, followed by each amount of other data up to more than a word.
    fn followed(value: &Value) -> impl Iterator<Item = (Vec<u8>, usize)> {
        let row = Row::new(std::slice::from_ref(value));
        (0..10).map(move |rest| ([row.as_bytes(), &vec![0xff; rest]].concat(), rest))
    }

    #[test]
    fn empty_rows_are_compared_at_a_mapped_address() {
        let (empty, other) = (Row::default(), Row::new(&[Value::Bool(false)]));
        assert!(empty.compared().as_ptr().addr() >= 4096);
        assert_eq!(empty, Row::new(&[]));
        assert!(empty < other && empty != other);
    }

    #[test]
    fn ints_of_every_width_are_split_off() {
        let ints = (0..64).flat_map(|bits| [i64::MAX >> bits, i64::MIN >> bits, 1 << bits]);
        for int in ints {
            for (bytes, rest) in followed(&Value::Int(int)) {
                assert_eq!(split_int(&bytes), Some((int, &vec![0xff; rest][..])));
            }
        }
        assert_eq!(split_int(&[0x18, 0x80, 0, 0, 0, 0, 0, 0, 0]), None);
        assert_eq!(split_int(&[0x12, 1]), None);
    }

    #[test]
    fn text_ends_correctly_wherever_its_zero_byte_is() {
        for (length, filler) in (0..26).flat_map(|n| [(n, 0x01), (n, 0x80), (n, 0xff)]) {
            for zero in 0..=length {
                let text =
                    Vec::from_iter((0..length).map(|at| if at == zero { 0 } else { filler }));
                let value = Value::bytes(text);
                for (bytes, rest) in followed(&value) {
                    assert_eq!(
                        unpack(&bytes, 0),
                        Some((value.clone(), &vec![0xff; rest][..]))
                    );
                }
            }
        }
    }
}
