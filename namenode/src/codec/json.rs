//! Rows of queries as JSON arrays.

use boomfs_wire::text;
use overlog::{Row, Value, packed};
use serde::{Serialize, Serializer};

/// A row as the text of a JSON array.
///
/// Strings and addresses are encoded by [`text::escape`], bytes as hexadecimal digits, and floats that are not finite
/// as strings.
pub fn row(values: &[Value]) -> String {
    packed_row(&Row::new(values))
}

/// Like [`row`], for a packed row. Integers and ordinary strings are written without allocating a value.
pub fn packed_row(row: &Row) -> String {
    let mut rest = row.as_bytes();
    let mut json = Vec::with_capacity(rest.len() + 32);
    let values = std::iter::from_fn(|| {
        let (value, after) = packed::split_first(rest);
        rest = after;
        (!value.is_empty()).then_some(Packed(value))
    });
    // Writing to memory cannot fail, and serde_json writes UTF-8.
    let _ = serde_json::Serializer::new(&mut json).collect_seq(values);
    String::from_utf8(json).unwrap_or_default()
}

/// [`packed_row`] of each row.
pub(crate) fn packed_rows(rows: &[Row]) -> Vec<String> {
    rows.iter().map(packed_row).collect()
}

struct Packed<'a>(&'a [u8]);

impl Serialize for Packed<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if let Some(int) = packed::unpack_int(self.0) {
            return out.serialize_i64(int);
        }
        // A packed string without NUL bytes is its tag, its bytes and two NULs.
        if let (Some(overlog::ir::Type::Str), [_, body @ .., 0, 0]) =
            (packed::type_of(self.0), self.0)
            && body.is_ascii()
            && let Ok(plain) = std::str::from_utf8(body)
        {
            return out.serialize_str(plain);
        }
        let value = packed::unpack(self.0, 0).map(|(value, _)| value);
        value.as_ref().map(Unpacked).serialize(out)
    }
}

pub(crate) struct Unpacked<'a>(pub &'a Value);

impl Serialize for Unpacked<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Bool(b) => out.serialize_bool(*b),
            Value::Int(i) => out.serialize_i64(*i),
            Value::Float(x) if x.is_finite() => out.serialize_f64(*x),
            Value::Float(_) => out.collect_str(self.0),
            Value::Str(b) | Value::Addr(b) => out.serialize_str(&text::escape(b)),
            Value::Bytes(b) => {
                out.serialize_str(&b.iter().map(|x| format!("{x:02x}")).collect::<String>())
            }
            Value::List(items) => out.collect_seq(items.iter().map(Unpacked)),
        }
    }
}
