//! Values in compiled rules: ints and bools are native, and all others stay packed.

use crate::engine::write_buffer::Point;
use crate::functions::fast;
use crate::ir::Type;
use crate::packed;
use bumpalo::Bump;
use std::mem::ManuallyDrop;

/// A packed value.
pub type B<'t> = &'t [u8];

/// Decodes an int. Returns `None` for other types.
pub fn as_int(value: B<'_>) -> Option<i64> {
    packed::unpack_int(value)
}

/// Decodes a bool. Returns `None` for other types.
#[inline]
pub fn as_bool(value: B<'_>) -> Option<bool> {
    match value {
        [packed::FALSE] => Some(false),
        [packed::TRUE] => Some(true),
        _ => None,
    }
}

/// Returns the value if it has the given type.
pub fn typed(value: B<'_>, ty: Type) -> Option<B<'_>> {
    (packed::type_of(value) == Some(ty)).then_some(value)
}

#[inline]
pub fn boolean(value: bool) -> B<'static> {
    if value {
        &[packed::TRUE]
    } else {
        &[packed::FALSE]
    }
}

/// Whether two values are equal. Unlike `==`, a call needs no trait resolution.
#[inline]
pub fn same(a: B<'_>, b: B<'_>) -> bool {
    a == b
}

#[inline]
pub fn shl(value: i64, distance: i64) -> Option<i64> {
    if matches!(distance, 0..64) {
        Some(value << distance)
    } else {
        None
    }
}

#[inline]
pub fn shr(value: i64, distance: i64) -> Option<i64> {
    if matches!(distance, 0..64) {
        Some(value >> distance)
    } else {
        None
    }
}

/// Whether the value equals an int.
pub fn is_int(value: B<'_>, int: i64) -> bool {
    packed::unpack_int(value) == Some(int)
}

/// Whether the value equals a bool.
#[inline]
pub fn is(value: B<'_>, truth: bool) -> bool {
    value == boolean(truth)
}

/// Takes the first value.
pub fn take<'t>(rest: &mut B<'t>) -> B<'t> {
    let (value, after) = packed::split_first(rest);
    *rest = after;
    value
}

/// Takes the first value, which must be an int.
pub fn take_int(rest: &mut B<'_>) -> i64 {
    let Some((int, after)) = packed::split_int(rest) else {
        take(rest);
        return 0;
    };
    *rest = after;
    int
}

/// Takes the first `N` values.
#[inline(never)]
pub fn take_many<'t, const N: usize>(rest: &mut B<'t>) -> [B<'t>; N] {
    let (mut values, mut left) = ([&[][..]; N], *rest);
    for value in &mut values {
        (*value, left) = packed::split_first(left);
    }
    *rest = left;
    values
}

/// The part of a row from one of its values to a later one.
#[inline]
pub fn adjacent<'t>(row: B<'t>, first: B<'_>, last: B<'_>) -> B<'t> {
    let offset = |value: B<'_>| value.as_ptr().addr().wrapping_sub(row.as_ptr().addr());
    row.get(offset(first)..offset(last).wrapping_add(last.len()))
        .unwrap_or_default()
}

/// Takes the first value, which must be a bool.
pub fn take_bool(rest: &mut B<'_>) -> bool {
    take(rest) == [packed::TRUE]
}

#[inline]
pub fn items(list: B<'_>) -> Option<impl Iterator<Item = B<'_>>> {
    packed::is_list(list).then(|| packed::list_items(list))
}

/// The elements of a list with their positions.
pub struct Numbered<'t>(i64, packed::ListItems<'t>);

#[inline(never)]
pub fn numbered(list: B<'_>) -> Option<Numbered<'_>> {
    packed::is_list(list).then(|| Numbered(-1, packed::list_items(list)))
}

impl<'t> Iterator for Numbered<'t> {
    type Item = (i64, B<'t>);

    #[inline(never)]
    fn next(&mut self) -> Option<Self::Item> {
        self.0 += 1;
        Some((self.0, self.1.next()?))
    }
}

/// An element of a list.
pub fn nth(list: B<'_>, at: i64) -> Option<B<'_>> {
    items(list)?.nth(usize::try_from(at).ok()?)
}

/// A list split into its first `N` elements and the rest.
#[derive(Clone, Copy)]
pub struct Parts<'t, const N: usize> {
    list: B<'t>,
    /// An element that the list lacks is empty.
    pub first: [B<'t>; N],
    rest: B<'t>,
}

/// Splits a list. A value of another type has no elements.
#[inline(never)]
pub fn parts<const N: usize>(list: B<'_>) -> Parts<'_, N> {
    let mut first = [&[][..]; N];
    let mut items = packed::list_items(list);
    for part in &mut first {
        let Some(item) = items.next() else {
            break;
        };
        *part = item;
    }
    let rest = items.0;
    Parts { list, first, rest }
}

impl<'t, const N: usize> Parts<'t, N> {
    /// The result of `size` for the whole value.
    #[inline(never)]
    pub fn size(&self) -> Option<i64> {
        if !packed::is_list(self.list) {
            return fast::length(self.list);
        }
        let first = self.first.iter().filter(|item| !item.is_empty()).count();
        let rest = packed::ListItems(self.rest).count();
        i64::try_from(first + rest).ok()
    }
}

/// The first element of a list.
pub fn head(list: B<'_>) -> Option<B<'_>> {
    items(list)?.next()
}

/// The list without its first element.
pub fn tail<'t>(arena: &'t Bump, list: B<'t>) -> Option<B<'t>> {
    let rest = fast::behind_first(list)?;
    let mut out = Writer::new(arena, rest.len() + 1);
    out.begin_list();
    out.put(rest);
    Some(out.end())
}

/// `+` of two lists or two strings.
pub(crate) fn join<'t>(arena: &'t Bump, a: B<'t>, b: B<'t>) -> Option<B<'t>> {
    let (a, b) = fast::pieces(a, b)?;
    let mut out = Writer::new(arena, a.len() + b.len());
    out.put(a);
    out.put(b);
    Some(out.end())
}

/// A value or a row that is being written into the arena, which also frees it.
pub struct Writer<'t>(ManuallyDrop<bumpalo::collections::Vec<'t, u8>>);

impl<'t> Writer<'t> {
    /// Creates a writer with a capacity of `capacity` bytes.
    pub fn new(arena: &'t Bump, capacity: usize) -> Writer<'t> {
        Writer(ManuallyDrop::new(
            bumpalo::collections::Vec::with_capacity_in(capacity, arena),
        ))
    }

    pub fn put(&mut self, bytes: &[u8]) {
        // Without room for the end of its list, a large value would be copied twice.
        self.0.reserve(bytes.len() + 1);
        self.0.extend_from_slice_copy(bytes);
    }

    #[inline(never)]
    pub fn pack(&mut self, value: impl Pack) {
        let Some(int) = value.int() else {
            return value.pack(|bytes| self.put(bytes));
        };
        let (bytes, len) = packed::int_bytes(int);
        let end = self.0.len() + len;
        self.0.extend_from_slice_copy(&bytes);
        self.0.truncate(end);
    }

    pub(crate) fn begin_list(&mut self) {
        self.0.push(packed::LIST);
    }

    pub fn end_list(&mut self) {
        self.0.push(packed::LIST_END);
    }

    /// The number of bytes written.
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether nothing has been written.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the written bytes.
    #[inline]
    pub fn end(self) -> B<'t> {
        ManuallyDrop::into_inner(self.0).into_bump_slice()
    }
}

/// A value that can be packed.
pub trait Pack: Copy {
    /// Calls a closure with the packed bytes.
    fn pack<R>(self, to: impl FnOnce(&[u8]) -> R) -> R;

    /// The value if it is an int. Ints are copied with their padding, because a copy of fixed size needs no call.
    #[inline]
    fn int(self) -> Option<i64> {
        None
    }
}

impl Pack for i64 {
    #[inline]
    fn int(self) -> Option<i64> {
        Some(self)
    }

    #[inline]
    fn pack<R>(self, to: impl FnOnce(&[u8]) -> R) -> R {
        let (bytes, len) = packed::int_bytes(self);
        to(bytes.get(..len).unwrap_or_default())
    }
}

impl Pack for bool {
    #[inline]
    fn pack<R>(self, to: impl FnOnce(&[u8]) -> R) -> R {
        to(boolean(self))
    }
}

impl Pack for B<'_> {
    #[inline]
    fn pack<R>(self, to: impl FnOnce(&[u8]) -> R) -> R {
        to(self)
    }
}

/// A value that is ordered like its packed form.
pub trait Item: Pack + Ord + Eq + std::hash::Hash {}
impl<T: Pack + Ord + Eq + std::hash::Hash> Item for T {}

/// Keys up to this length are stored inline.
const SHORT: usize = 56;

/// Leading columns of an arrangement.
pub struct Key {
    short: [u8; SHORT],
    len: usize,
    long: Vec<u8>,
    /// The byte lengths of the unique prefix and of the arrangement's key.
    identity: usize,
    key: usize,
}

impl Default for Key {
    #[inline]
    fn default() -> Self {
        Key {
            short: [0; SHORT],
            len: 0,
            long: Vec::new(),
            identity: 0,
            key: 0,
        }
    }
}

impl Key {
    #[inline]
    pub fn with(&mut self, value: impl Pack) -> &mut Key {
        match value.int() {
            Some(int) => self.put_int(int),
            None => value.pack(|bytes| self.put(bytes)),
        }
        self
    }

    /// Marks the end of the unique prefix.
    #[inline]
    pub fn identity(&mut self) -> &mut Key {
        self.identity = self.bytes().len();
        self
    }

    /// Marks the end of the arrangement's key.
    #[inline]
    pub fn key(&mut self) -> &mut Key {
        self.key = self.bytes().len();
        self
    }

    /// The key as a point lookup.
    #[inline]
    pub(crate) fn point(&self) -> Point<'_> {
        Point {
            prefix: self.bytes(),
            identity: self.identity,
            key: Some(self.key),
        }
    }

    fn put_int(&mut self, int: i64) {
        let (bytes, len) = packed::int_bytes(int);
        match self
            .short
            .get_mut(self.len..)
            .and_then(<[u8]>::first_chunk_mut)
        {
            Some(free) if self.long.is_empty() => (*free, self.len) = (bytes, self.len + len),
            _ => self.put(bytes.get(..len).unwrap_or_default()),
        }
    }

    fn put(&mut self, bytes: &[u8]) {
        let end = self.len + bytes.len();
        if self.long.is_empty()
            && let Some(free) = self.short.get_mut(self.len..end)
        {
            free.copy_from_slice(bytes);
            self.len = end;
            return;
        }
        if self.long.is_empty() {
            self.long
                .extend_from_slice(self.short.get(..self.len).unwrap_or_default());
        }
        self.long.extend_from_slice(bytes);
    }

    /// The leading bytes of a key that has no others, with their padding, and its length.
    #[inline]
    pub(super) fn padded<const N: usize>(&self) -> Option<([u8; N], usize)> {
        let is_short = self.len <= N && self.long.is_empty();
        Some((*self.short.first_chunk().filter(|_| is_short)?, self.len))
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        if self.long.is_empty() {
            self.short.get(..self.len).unwrap_or_default()
        } else {
            &self.long
        }
    }
}
