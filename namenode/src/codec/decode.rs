//! Converts packed Overlog values to wire types through serde: the inverse of `encode`.
//!
//! The decoder advances through its input once. Finding the end of each list first would read a reply as many times as it
//! is deep.

use super::encode::{InodeMap, short_name};
use super::error::BadRow;
use super::packer::{LIST, LIST_END};
use boomfs_wire::Ino;
use overlog::{Value, packed};
use serde::de::value::{SeqDeserializer, StrDeserializer};
use serde::de::{self, DeserializeSeed, Deserializer, Error, IntoDeserializer, Visitor};

/// Decodes a tuple or struct from its packed fields, or an enum from its tag and fields.
pub(crate) fn from_fields<T: de::DeserializeOwned>(
    fields: &[u8],
    inodes: Option<InodeMap<'_>>,
) -> Decoded<T> {
    let rest = fields;
    T::deserialize(Decoder(Source::Fields, &mut Input { rest, inodes }))
}

type Decoded<T> = Result<T, BadRow>;
type Names = &'static [&'static str];

struct Input<'a> {
    rest: &'a [u8],
    inodes: Option<InodeMap<'a>>,
}

impl<'a> Input<'a> {
    /// Whether the current list has no more elements.
    fn is_at_end(&self) -> bool {
        matches!(self.rest, [] | [LIST_END, ..])
    }

    /// Removes the next value. It is empty at the end of a list.
    fn take(&mut self) -> &'a [u8] {
        let first;
        (first, self.rest) = packed::split_first(self.rest);
        first
    }

    fn expected<T>(&self, what: &str) -> Decoded<T> {
        let got = Vec::from_iter(split(self.rest).flat_map(packed::unpack_all));
        Err(BadRow::custom(format!("expected {what}, got {got:?}")))
    }
}

/// The part of the input that a decoder consumes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The next value.
    Value,
    /// The remaining elements of the current list, as a list of their own.
    Fields,
    /// Nothing: an `Option` at the end of a struct that the rules leave to the server, such as a block access token.
    Omitted,
}

struct Decoder<'r, 'a>(Source, &'r mut Input<'a>);

pub(crate) fn split(mut values: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let first;
        (first, values) = packed::split_first(values);
        (!first.is_empty()).then_some(first)
    })
}

impl<'a> Decoder<'_, 'a> {
    fn is_scalar(&self) -> bool {
        self.0 == Source::Value && self.1.rest.first() != Some(&LIST)
    }

    /// Consumes a string, bytes or an address.
    fn bytes(&mut self) -> Option<Vec<u8>> {
        let (value, rest) = self.is_scalar().then(|| packed::split_first(self.1.rest))?;
        packed::unpack_bytes(value).inspect(|_| self.1.rest = rest)
    }

    /// Decodes a list with `read`, which must consume all its elements.
    fn within_list<T>(self, read: impl FnOnce(&mut Input<'a>) -> Decoded<T>) -> Decoded<T> {
        if self.0 == Source::Omitted || self.is_scalar() {
            return self.1.expected("a list");
        }
        let Decoder(source, input) = self;
        let delimiter = usize::from(source == Source::Value);
        input.rest = input.rest.get(delimiter..).unwrap_or_default();
        let value = read(input)?;
        match input.rest.get(delimiter..).filter(|_| input.is_at_end()) {
            Some(rest) => input.rest = rest,
            None => return input.expected("the end of a list"),
        }
        Ok(value)
    }

    /// Visits a list, padded to `missing` elements.
    fn elements<'de, V: Visitor<'de>>(self, missing: usize, visitor: V) -> Decoded<V::Value> {
        self.within_list(|input| visitor.visit_seq(Elements { input, missing }))
    }
}

struct Elements<'r, 'a> {
    input: &'r mut Input<'a>,
    /// The number of fields that are still expected.
    missing: usize,
}

impl<'de> de::SeqAccess<'de> for Elements<'_, '_> {
    type Error = BadRow;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Decoded<Option<S::Value>> {
        let source = match (self.input.is_at_end(), self.missing) {
            (true, 0) => return Ok(None),
            (true, _) => Source::Omitted,
            (false, _) => Source::Value,
        };
        self.missing = self.missing.saturating_sub(1);
        seed.deserialize(Decoder(source, self.input)).map(Some)
    }
}

impl<'de> Deserializer<'de> for Decoder<'_, '_> {
    type Error = BadRow;

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct tuple tuple_struct map
        identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Decoded<V::Value> {
        if self.0 == Source::Omitted {
            return self.1.expected("another field");
        } else if !self.is_scalar() {
            return self.elements(0, visitor);
        } else if let Some((int, rest)) = packed::split_int(self.1.rest) {
            self.1.rest = rest;
            return visitor.visit_i64(int);
        } else if let Some(bytes) = self.bytes() {
            return visitor.visit_byte_buf(bytes);
        }
        match packed::unpack(self.1.take(), 0) {
            Some((Value::Bool(b), _)) => visitor.visit_bool(b),
            Some((Value::Float(x), _)) => visitor.visit_f64(x),
            _ => self.1.expected("a value"),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(mut self, visitor: V) -> Decoded<V::Value> {
        match self.bytes() {
            Some(text) => visitor.visit_str(&String::from_utf8_lossy(&text)),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Decoded<V::Value> {
        match self.bytes() {
            Some(bytes) => visitor.visit_seq(SeqDeserializer::new(bytes.into_iter())),
            None => self.elements(0, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Decoded<V::Value> {
        if self.0 == Source::Omitted {
            return visitor.visit_none();
        }
        self.within_list(|input| match input.is_at_end() {
            true => visitor.visit_none(),
            false => visitor.visit_some(Decoder(Source::Value, input)),
        })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &str, v: V) -> Decoded<V::Value> {
        let Some(translate) = self.1.inodes.filter(|_| name == "Ino") else {
            return v.visit_newtype_struct(self);
        };
        let ino = translate(Ino(de::Deserialize::deserialize(self)?));
        v.visit_newtype_struct(ino.0.into_deserializer())
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, all: Names, v: V) -> Decoded<V::Value> {
        self.elements(all.len(), v)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        all: Names,
        v: V,
    ) -> Decoded<V::Value> {
        if self.is_scalar() {
            let (rest, inodes) = (self.1.take(), self.1.inodes);
            return Decoder(Source::Fields, &mut Input { rest, inodes })
                .deserialize_enum(name, all, v);
        }
        self.within_list(|input| {
            let tag = Decoder(Source::Value, input).bytes().unwrap_or_default();
            let is_tagged = |variant: &&&str| {
                let letters = short_name(variant).bytes().map(|c| c.to_ascii_lowercase());
                letters.eq(tag.iter().copied().filter(|c| *c != b'_'))
            };
            match all.iter().find(is_tagged) {
                Some(variant) => v.visit_enum(Variant(variant, Decoder(Source::Fields, input))),
                None => {
                    let tag = String::from_utf8_lossy(&tag);
                    Err(BadRow::custom(format!(
                        "expected {name}, got the tag {tag:?}"
                    )))
                }
            }
        })
    }
}

struct Variant<'r, 'a>(&'static str, Decoder<'r, 'a>);

impl<'de, 'r, 'a> de::EnumAccess<'de> for Variant<'r, 'a> {
    type Error = BadRow;
    type Variant = Decoder<'r, 'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Decoded<(S::Value, Self::Variant)> {
        let name = StrDeserializer::<BadRow>::new(self.0);
        Ok((seed.deserialize(name)?, self.1))
    }
}

impl<'de> de::VariantAccess<'de> for Decoder<'_, '_> {
    type Error = BadRow;

    fn unit_variant(self) -> Decoded<()> {
        while !self.1.take().is_empty() {}
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Decoded<S::Value> {
        match packed::split_first(self.1.rest) {
            ([_, ..], [] | [LIST_END, ..]) => seed.deserialize(Decoder(Source::Value, self.1)),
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
