//! Converts packed Overlog values to wire types through serde: the inverse of `encode`.

use super::encode::{InodeMap, short_name};
use super::error::BadRow;
use boomfs_wire::Ino;
use overlog::{Value, packed};
use serde::de::value::{SeqDeserializer, StrDeserializer};
use serde::de::{self, DeserializeSeed, Deserializer, Error, IntoDeserializer, Visitor};

/// Decodes a tuple or struct from its packed fields, or an enum from its tag and fields.
pub(crate) fn from_fields<T: de::DeserializeOwned>(
    fields: &[u8],
    inodes: Option<InodeMap<'_>>,
) -> Decoded<T> {
    T::deserialize(Decoder(Source::List(fields), inodes))
}

type Decoded<T> = Result<T, BadRow>;
type Names = &'static [&'static str];

#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    Scalar(&'a [u8]),
    /// The packed elements.
    List(&'a [u8]),
    /// An `Option` at the end of a struct that the rules leave to the server, such as a block access token.
    Omitted,
}

#[derive(Clone, Copy)]
struct Decoder<'a>(Source<'a>, Option<InodeMap<'a>>);

pub(crate) fn split(mut values: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let first;
        (first, values) = packed::split_first(values);
        (!first.is_empty()).then_some(first)
    })
}

impl<'a> Decoder<'a> {
    fn of(self, value: &'a [u8]) -> Decoder<'a> {
        let source = packed::list_elements(value).map_or(Source::Scalar(value), Source::List);
        Decoder(source, self.1)
    }

    fn expected<T>(self, what: &str) -> Decoded<T> {
        let got = match self.0 {
            Source::Scalar(bytes) | Source::List(bytes) => packed::unpack_all(bytes),
            Source::Omitted => Vec::new(),
        };
        Err(BadRow::custom(format!("expected {what}, got {got:?}")))
    }

    fn bytes(self) -> Option<Vec<u8>> {
        match self.0 {
            Source::Scalar(value) => packed::unpack_bytes(value),
            _ => None,
        }
    }

    /// Visits a list, padded to `fields` elements.
    fn elements<'de, V: Visitor<'de>>(self, fields: usize, visitor: V) -> Decoded<V::Value> {
        let Source::List(rest) = self.0 else {
            return self.expected("a list");
        };
        let mut elements = Elements {
            list: self,
            rest,
            missing: fields,
        };
        let value = visitor.visit_seq(&mut elements)?;
        match elements.rest {
            [] => Ok(value),
            _ => self.expected("a shorter list"),
        }
    }
}

struct Elements<'a> {
    list: Decoder<'a>,
    rest: &'a [u8],
    /// The number of fields that are still expected.
    missing: usize,
}

impl<'de> de::SeqAccess<'de> for Elements<'_> {
    type Error = BadRow;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Decoded<Option<S::Value>> {
        let first;
        (first, self.rest) = packed::split_first(self.rest);
        let element = match (first, self.missing) {
            ([], 0) => return Ok(None),
            ([], _) => Decoder(Source::Omitted, None),
            _ => self.list.of(first),
        };
        self.missing = self.missing.saturating_sub(1);
        seed.deserialize(element).map(Some)
    }
}

impl<'de> Deserializer<'de> for Decoder<'_> {
    type Error = BadRow;

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct tuple tuple_struct map
        identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.0 {
            Source::Scalar(value) if let Some(int) = packed::unpack_int(value) => {
                visitor.visit_i64(int)
            }
            Source::Scalar(value) => match packed::unpack(value, 0) {
                Some((Value::Bool(b), _)) => visitor.visit_bool(b),
                Some((Value::Float(x), _)) => visitor.visit_f64(x),
                _ => visitor.visit_byte_buf(self.bytes().unwrap_or_default()),
            },
            Source::List(_) => self.elements(0, visitor),
            Source::Omitted => self.expected("another field"),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.bytes() {
            Some(text) => visitor.visit_str(&String::from_utf8_lossy(&text)),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.bytes() {
            Some(bytes) => visitor.visit_seq(SeqDeserializer::new(bytes.into_iter())),
            None => self.elements(0, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        match self.0 {
            Source::Omitted | Source::List([]) => visitor.visit_none(),
            Source::List(value) if packed::skip(value) == value.len() => {
                visitor.visit_some(self.of(value))
            }
            _ => self.expected("a list of at most one value"),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &str, v: V) -> Decoded<V::Value> {
        let Some(translate) = self.1.filter(|_| name == "Ino") else {
            return v.visit_newtype_struct(self);
        };
        let ino = translate(Ino(de::Deserialize::deserialize(self)?));
        v.visit_newtype_struct(ino.0.into_deserializer())
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, all: Names, v: V) -> Decoded<V::Value> {
        self.elements(all.len(), v)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, name: &str, all: Names, v: V) -> Decoded<V::Value> {
        let (tag, fields) = match self.0 {
            Source::Scalar(bytes) | Source::List(bytes) => packed::split_first(bytes),
            Source::Omitted => return self.expected(name),
        };
        let tag = packed::unpack_bytes(tag).unwrap_or_default();
        let is_tagged = |variant: &&&str| {
            let letters = short_name(variant).bytes().map(|c| c.to_ascii_lowercase());
            letters.eq(tag.iter().copied().filter(|c| *c != b'_'))
        };
        match all.iter().find(is_tagged) {
            Some(variant) => v.visit_enum(Variant(variant, Decoder(Source::List(fields), self.1))),
            None => self.expected(name),
        }
    }
}

struct Variant<'a>(&'static str, Decoder<'a>);

impl<'de, 'a> de::EnumAccess<'de> for Variant<'a> {
    type Error = BadRow;
    type Variant = Decoder<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Decoded<(S::Value, Decoder<'a>)> {
        let name = StrDeserializer::<BadRow>::new(self.0);
        Ok((seed.deserialize(name)?, self.1))
    }
}

impl<'de> de::VariantAccess<'de> for Decoder<'_> {
    type Error = BadRow;

    fn unit_variant(self) -> Decoded<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Decoded<S::Value> {
        match self.0 {
            Source::List(value) if !value.is_empty() && packed::skip(value) == value.len() => {
                seed.deserialize(self.of(value))
            }
            // The fields of a struct may follow the tag directly.
            _ => seed.deserialize(self),
        }
    }

    fn tuple_variant<V: Visitor<'de>>(self, fields: usize, visitor: V) -> Decoded<V::Value> {
        self.elements(fields, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Decoded<V::Value> {
        self.elements(fields.len(), visitor)
    }
}
