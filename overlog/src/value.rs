//! Values, their total order and their literal syntax.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

/// The maximum length of a string produced by `+` or a built-in function.
pub const MAX_BYTES: usize = 1 << 24;

/// The maximum length of a list produced by `+` or a built-in function.
pub(crate) const MAX_ITEMS: usize = 1 << 20;

/// A value. All values have one total order: by type (bool, int, float, string, bytes, addr,
/// list), then by value; a list compares element by element.
///
/// A string is a sequence of bytes, by convention UTF-8, as POSIX names are.
#[derive(Clone)]
pub enum Value {
    /// A Boolean.
    Bool(bool),
    /// A 64-bit integer.
    Int(i64),
    /// A canonical float, created with [`Value::float`]. NaN sorts last.
    Float(f64),
    /// Text.
    Str(Arc<[u8]>),
    /// Bytes.
    Bytes(Arc<[u8]>),
    /// A node's or connection's address.
    Addr(Arc<[u8]>),
    /// A list.
    List(Arc<[Value]>),
}

impl Value {
    /// Canonicalizes a float: all NaNs become one, and -0.0 becomes 0.0.
    pub fn float(x: f64) -> Value {
        Value::Float(if x.is_nan() {
            f64::NAN
        } else if x == 0.0 {
            0.0
        } else {
            x
        })
    }

    /// A string.
    pub fn str(s: impl AsRef<[u8]>) -> Value {
        Value::Str(Arc::from(s.as_ref()))
    }

    /// Bytes.
    pub fn bytes(s: impl AsRef<[u8]>) -> Value {
        Value::Bytes(Arc::from(s.as_ref()))
    }

    /// An address.
    pub fn addr(s: impl AsRef<[u8]>) -> Value {
        Value::Addr(Arc::from(s.as_ref()))
    }

    /// A list.
    pub fn list(items: impl Into<Vec<Value>>) -> Value {
        Value::List(Arc::from(items.into()))
    }

    /// The int, if it is one.
    pub fn as_int(&self) -> Option<i64> {
        match self {
            Value::Int(i) => Some(*i),
            _ => None,
        }
    }

    /// The bool, if it is one.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Value::Bool(b) => Some(*b),
            _ => None,
        }
    }

    /// The bytes of a string, bytes or addr.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Value::Str(b) | Value::Bytes(b) | Value::Addr(b) => Some(b),
            _ => None,
        }
    }

    /// The elements, if it is a list.
    pub fn as_list(&self) -> Option<&[Value]> {
        match self {
            Value::List(l) => Some(l),
            _ => None,
        }
    }

    /// Its type, which is never `Any`.
    pub(crate) fn ty(&self) -> Type {
        match self {
            Value::Bool(_) => Type::Bool,
            Value::Int(_) => Type::Int,
            Value::Float(_) => Type::Float,
            Value::Str(_) => Type::Str,
            Value::Bytes(_) => Type::Bytes,
            Value::Addr(_) => Type::Addr,
            Value::List(_) => Type::List,
        }
    }

    /// Types are declared in the order of their values.
    fn rank(&self) -> u8 {
        self.ty() as u8
    }
}

impl From<i64> for Value {
    fn from(i: i64) -> Value {
        Value::Int(i)
    }
}

impl From<bool> for Value {
    fn from(b: bool) -> Value {
        Value::Bool(b)
    }
}

impl From<&str> for Value {
    fn from(s: &str) -> Value {
        Value::str(s)
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        match (self, other) {
            (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
            (Value::Int(a), Value::Int(b)) => a.cmp(b),
            (Value::Float(a), Value::Float(b)) => float_bits(*a).cmp(&float_bits(*b)),
            (Value::Str(a), Value::Str(b))
            | (Value::Bytes(a), Value::Bytes(b))
            | (Value::Addr(a), Value::Addr(b)) => a.cmp(b),
            (Value::List(a), Value::List(b)) => a.cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Value {}

impl std::hash::Hash for Value {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.rank().hash(state);
        match self {
            Value::Bool(b) => b.hash(state),
            Value::Int(i) => i.hash(state),
            Value::Float(x) => float_bits(*x).hash(state),
            Value::Str(b) | Value::Bytes(b) | Value::Addr(b) => b.hash(state),
            Value::List(l) => l.hash(state),
        }
    }
}

/// Maps a float to an integer of the same order; NaN is the greatest.
fn float_bits(x: f64) -> u64 {
    let bits = x.to_bits();
    if bits >> 63 == 1 {
        !bits
    } else {
        bits | (1 << 63)
    }
}

/// Writes a literal of the language: strings quoted, bytes as `0x..`, addresses as `@"..."`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Bool(b) => write!(f, "{b}"),
            Value::Int(i) => write!(f, "{i}"),
            Value::Float(x) if x.is_nan() => write!(f, "nan"),
            Value::Float(x) if x.is_infinite() => {
                write!(f, "{}inf", if *x < 0.0 { "-" } else { "" })
            }
            Value::Float(x) => write!(f, "{x:?}"),
            Value::Str(b) => write_quoted(f, b),
            Value::Bytes(b) => {
                write!(f, "0x")?;
                b.iter().try_for_each(|x| write!(f, "{x:02x}"))
            }
            Value::Addr(b) => {
                write!(f, "@")?;
                write_quoted(f, b)
            }
            Value::List(l) => {
                write!(f, "[")?;
                for (i, v) in l.iter().enumerate() {
                    let comma = if i == 0 { "" } else { ", " };
                    write!(f, "{comma}{v}")?;
                }
                write!(f, "]")
            }
        }
    }
}

fn write_quoted(f: &mut fmt::Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    write!(f, "\"")?;
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => write!(f, "\\{c}")?,
                '\n' => write!(f, "\\n")?,
                '\t' => write!(f, "\\t")?,
                '\r' => write!(f, "\\r")?,
                c if c.is_control() => write!(f, "\\u{{{:x}}}", u32::from(c))?,
                c => write!(f, "{c}")?,
            }
        }
        chunk
            .invalid()
            .iter()
            .try_for_each(|b| write!(f, "\\x{b:02x}"))?;
    }
    write!(f, "\"")
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The type of a column or variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Type {
    Bool,
    Int,
    Float,
    Str,
    Bytes,
    Addr,
    List,
    Any,
}

impl Type {
    /// Whether a value has this type.
    pub fn admits(self, value: &Value) -> bool {
        self == Type::Any || self == value.ty()
    }

    /// Its name in the language.
    pub fn name(self) -> &'static str {
        match self {
            Type::Any => "any",
            Type::Bool => "bool",
            Type::Int => "int",
            Type::Float => "float",
            Type::Str => "string",
            Type::Bytes => "bytes",
            Type::Addr => "addr",
            Type::List => "list",
        }
    }
}

/// Formats a value for an error message, abbreviating long ones.
pub(crate) fn abbreviated(x: &Value) -> String {
    const LONGEST: usize = 60;
    match x {
        Value::List(l) if l.len() > 8 => format!("a list of {} elements", l.len()),
        Value::Str(b) | Value::Bytes(b) | Value::Addr(b) if b.len() > LONGEST => {
            format!("a value of {} bytes", b.len())
        }
        _ => {
            let text = x.to_string();
            if text.chars().count() > LONGEST {
                format!("{}..", text.chars().take(LONGEST).collect::<String>())
            } else {
                text
            }
        }
    }
}

impl Value {
    /// The position from 0, among `count` sorted values, of the percentile that this number names. `None` unless it is
    /// from 0 to 100.
    pub(crate) fn percentile_rank(&self, count: usize) -> Option<usize> {
        // With whole millionths of a percent, 99.9% of 1,000 is exactly 999.
        const ALL: u128 = 100_000_000;
        let percent = match self {
            Value::Int(percent) => *percent as f64,
            Value::Float(percent) => *percent,
            _ => return None,
        };
        let share = (0.0..=100.0)
            .contains(&percent)
            .then_some((percent * 1e6).round() as u128)?;
        usize::try_from((share * count as u128).div_ceil(ALL).saturating_sub(1)).ok()
    }
}
