//! Fast paths on packed values for common functions and operators. Each returns the same result as the general
//! implementation, or `None` to defer to it for errors and unusual inputs.

use crate::packed;
use crate::value::{MAX_BYTES, MAX_ITEMS};
use std::borrow::Cow;
use std::cmp::Ordering;

/// An intermediate result.
#[derive(Debug)]
pub enum Ev<'a> {
    /// A borrowed packed value.
    Ref(&'a [u8]),
    Int(i64),
    Bool(bool),
    /// An owned packed value.
    Own(Vec<u8>),
}

/// A function on packed values.
pub type Fast = for<'a> fn(&[Ev<'a>]) -> Option<Ev<'a>>;

/// The fast form of a built-in function.
pub fn of(name: &str) -> Option<Fast> {
    Some(match name {
        "contains" => contains,
        "starts_with" => starts_with,
        "ends_with" => ends_with,
        "size" => size,
        "head" => head,
        "tail" => tail,
        "slice" => slice,
        "put" => put,
        "sort" | "unique" => at_most_one,
        "int" => int,
        "hash" => hash,
        "min" => min,
        "max" => max,
        "band" => band,
        "bor" => bor,
        "shr" => shr,
        _ => return None,
    })
}

fn list<'e>(value: &'e Ev<'_>) -> Option<&'e [u8]> {
    value.packed().filter(|b| packed::is_list(b))
}

/// The contents of a packed string.
fn text(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    value.strip_prefix(&[packed::STR]).map(packed::unpack_text)
}

/// Whether a list contains an element, or a string contains a substring.
pub fn has(whole: &[u8], part: &[u8]) -> Option<bool> {
    if packed::is_list(whole) {
        return Some(packed::list_items(whole).any(|item| item == part));
    }
    let (whole, part) = (text(whole)?, text(part)?);
    Some(part.is_empty() || whole.windows(part.len()).any(|window| *window == *part))
}

/// The length of a list in elements, or of a string or bytes value in bytes.
pub fn length(value: &[u8]) -> Option<i64> {
    let length = match value.split_first()? {
        (&packed::LIST, _) => packed::list_items(value).count(),
        (&(packed::STR | packed::BYTES), body) => packed::unpack_text(body).len(),
        _ => return None,
    };
    i64::try_from(length).ok()
}

/// The ints that `range` gives.
pub fn range(from: i64, to: i64) -> Option<std::ops::Range<i64>> {
    let items = usize::try_from(to.checked_sub(from)?.max(0)).ok()?;
    (items <= MAX_ITEMS).then_some(from..to)
}

/// The bytes of a list after its first element, including the terminator.
pub(crate) fn behind_first(list: &[u8]) -> Option<&[u8]> {
    let first = packed::list_items(list).next()?;
    list.get(1 + first.len()..)
}

/// Two slices whose concatenation is the packed `a + b` of lists or strings.
pub fn pieces<'b>(a: &'b [u8], b: &'b [u8]) -> Option<(&'b [u8], &'b [u8])> {
    // Every element takes at least one byte, so the packed length bounds both limits.
    if a.len() + b.len() >= MAX_ITEMS.min(MAX_BYTES) {
        return None;
    }
    let end = match (a.first()?, b.first()?) {
        (&packed::LIST, &packed::LIST) => 1,
        (&packed::STR, &packed::STR) => 2,
        _ => return None,
    };
    Some((a.get(..a.len().checked_sub(end)?)?, b.get(1..)?))
}

fn contains<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    let [l, x] = args else { return None };
    x.with(|x| has(l.packed()?, x)).map(Ev::Bool)
}

fn starts_with<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    strings(args, <[u8]>::starts_with)
}

fn ends_with<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    strings(args, <[u8]>::ends_with)
}

#[inline]
fn strings<'a>(args: &[Ev<'a>], test: impl Fn(&[u8], &[u8]) -> bool) -> Option<Ev<'a>> {
    let [whole, part] = args else { return None };
    let (whole, part) = (whole.packed()?, part.packed()?);
    Some(Ev::Bool(match (whole, part) {
        // Escaped text gives the same answer, unless the part could begin within the escape of a zero byte.
        ([packed::STR, whole @ .., 0, 0], [packed::STR, part @ .., 0, 0])
            if part.first() != Some(&0xff) =>
        {
            test(whole, part)
        }
        _ => test(&text(whole)?, &text(part)?),
    }))
}

fn size<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    let [l] = args else { return None };
    length(l.packed()?).map(Ev::Int)
}

fn head<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    match args {
        [Ev::Ref(l)] => packed::list_items(l).next().map(Ev::Ref),
        [Ev::Own(l)] => Some(Ev::Own(packed::list_items(l).next()?.to_vec())),
        _ => None,
    }
}

fn tail<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    let [l] = args else { return None };
    let rest = behind_first(l.packed()?)?;
    let mut out = Vec::with_capacity(rest.len() + 1);
    packed::begin_list(&mut out);
    out.extend_from_slice(rest);
    Some(Ev::Own(out))
}

fn slice<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    let [l, from, len] = args else { return None };
    let l = list(l)?;
    let from = usize::try_from(from.int()?).ok()?;
    let len = usize::try_from(len.int()?).ok()?;
    let mut out = Vec::with_capacity(l.len());
    packed::begin_list(&mut out);
    packed::list_items(l)
        .skip(from)
        .take(len)
        .for_each(|item| out.extend_from_slice(item));
    packed::end_list(&mut out);
    Some(Ev::Own(out))
}

fn put<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    let [l, at, x] = args else { return None };
    let l = list(l)?;
    let at = usize::try_from(at.int()?).ok()?;
    let mut items = packed::list_items(l);
    let before: usize = items.by_ref().take(at).map(<[u8]>::len).sum();
    let old = items.next()?;
    let mut out = Vec::with_capacity(l.len() + 8);
    out.extend_from_slice(l.get(..1 + before)?);
    x.write(&mut out);
    out.extend_from_slice(l.get(1 + before + old.len()..)?);
    // The general implementation handles results near the limit.
    (out.len() < MAX_BYTES).then_some(Ev::Own(out))
}

/// A list with at most one element is sorted, and has no duplicates.
fn at_most_one<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    let [Ev::Ref(l)] = args else { return None };
    (packed::is_list(l) && packed::list_items(l).nth(1).is_none()).then_some(Ev::Ref(l))
}

fn int<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    let [x] = args else { return None };
    x.int().map(Ev::Int)
}

fn hash<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    let [x] = args else { return None };
    Some(Ev::Int(x.with(hash_of)))
}

/// FNV-1a, 64 bits, of a packed value, without the sign bit: the same on every node and in every version.
pub(super) fn hash_of(value: &[u8]) -> i64 {
    let mut state: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in value {
        state = (state ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    i64::try_from(state & (u64::MAX >> 1)).unwrap_or(0)
}

fn min<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    ints(args, i64::min)
}

fn max<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    ints(args, i64::max)
}

fn band<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    ints(args, |x, y| x & y)
}

fn bor<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    ints(args, |x, y| x | y)
}

fn shr<'a>(args: &[Ev<'a>]) -> Option<Ev<'a>> {
    let [x, by] = args else { return None };
    let by = u32::try_from(by.int()?).ok()?;
    x.int()?.checked_shr(by).map(Ev::Int)
}

fn ints<'a>(args: &[Ev<'a>], f: fn(i64, i64) -> i64) -> Option<Ev<'a>> {
    let [x, y] = args else { return None };
    Some(Ev::Int(f(x.int()?, y.int()?)))
}

/// `+` of two lists or two strings.
pub fn concat(a: &Ev<'_>, b: &Ev<'_>) -> Option<Ev<'static>> {
    let (a, b) = pieces(a.packed()?, b.packed()?)?;
    Some(Ev::Own([a, b].concat()))
}

/// Compares two values. Returns `None` if one must be packed first.
#[inline]
pub fn compare(a: &Ev<'_>, b: &Ev<'_>) -> Option<Ordering> {
    match (a, b) {
        (Ev::Int(a), Ev::Int(b)) => Some(a.cmp(b)),
        (Ev::Bool(a), Ev::Bool(b)) => Some(a.cmp(b)),
        (Ev::Int(a), b) => Some(a.cmp(&packed::unpack_int(b.packed()?)?)),
        (a, Ev::Int(b)) => Some(packed::unpack_int(a.packed()?)?.cmp(b)),
        _ => Some(a.packed()?.cmp(b.packed()?)),
    }
}

impl Ev<'_> {
    /// Appends the packed value.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) {
        self.with(|bytes| out.extend_from_slice(bytes));
    }

    /// Calls a closure with the packed bytes.
    pub(crate) fn with<R>(&self, f: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Ev::Ref(b) => f(b),
            Ev::Own(b) => f(b),
            Ev::Bool(b) => f(&[if *b { packed::TRUE } else { packed::FALSE }]),
            Ev::Int(i) => {
                let (bytes, length) = packed::int_bytes(*i);
                f(bytes.get(..length).unwrap_or_default())
            }
        }
    }

    /// The packed bytes, if it has them.
    #[inline]
    pub(crate) fn packed(&self) -> Option<&[u8]> {
        match self {
            Ev::Ref(b) => Some(b),
            Ev::Own(b) => Some(b),
            Ev::Int(_) | Ev::Bool(_) => None,
        }
    }

    #[inline]
    pub(crate) fn int(&self) -> Option<i64> {
        match self {
            Ev::Int(i) => Some(*i),
            Ev::Bool(_) => None,
            Ev::Ref(b) => packed::unpack_int(b),
            Ev::Own(b) => packed::unpack_int(b),
        }
    }
}
