//! Converts wire types to Overlog values through serde. `rules/operation.olg` describes the mapping.

use super::errno;
use super::packer::MAX_REQUEST;
use boomfs_wire::{Failure, Ino};
use overlog::Value;
use serde::ser::{self, Impossible, Serialize, Serializer};
use std::any::type_name;

/// Translates between a client's inode numbers and the real ones.
pub(crate) type InodeMap<'a> = &'a dyn Fn(Ino) -> Ino;

/// The rules' name for a variant or field.
pub(super) fn word(name: &str) -> String {
    let mut word = String::with_capacity(name.len() + 4);
    for c in short_name(name).chars() {
        if c.is_ascii_uppercase() && !word.is_empty() {
            word.push('_');
        }
        word.push(c.to_ascii_lowercase());
    }
    word
}

/// The name of the variant that the rules call `word`.
pub(super) fn variant_name(word: &str) -> String {
    let mut name = String::new();
    for mut part in word.split('_').map(str::chars) {
        name.extend(part.next().map(|first| first.to_ascii_uppercase()));
        name.extend(part);
    }
    name
}

/// Two inode kinds are stored under shorter names.
pub(super) fn short_name(variant: &str) -> &str {
    match variant {
        "CharDevice" => "Char",
        "BlockDevice" => "Block",
        other => other,
    }
}

/// A serialized wire value. An outermost enum is left as its variant and fields.
#[derive(Default)]
pub(super) struct Encoder<'a> {
    inodes: Option<InodeMap<'a>>,
    /// The finished values, including the elements of lists that are still open.
    pub values: Vec<Value>,
    pub variant: &'static str,
    pub fields: Vec<&'static str>,
    /// The positions in `fields` of the first `At` and the first `Ino`.
    pub first_at: Option<usize>,
    pub first_ino: Option<usize>,
    /// The path of every `At`, at any depth.
    pub paths: Vec<Value>,
    /// A number above `i64::MAX` was clamped.
    pub clamped: bool,
    depth: usize,
    /// A lower bound on the packed size, in bytes.
    size: usize,
    bytes: Vec<u8>,
    in_bytes: bool,
    in_ino: bool,
}

impl<'a> Encoder<'a> {
    pub(crate) fn run(
        value: &impl Serialize,
        inodes: Option<InodeMap<'a>>,
    ) -> Result<Self, Failure> {
        let mut encoder = Encoder {
            inodes,
            values: Vec::with_capacity(16),
            fields: Vec::with_capacity(16),
            ..Encoder::default()
        };
        value.serialize(&mut encoder).map_err(|Error(e)| e)?;
        Ok(encoder)
    }

    fn push(&mut self, value: Value) -> Done {
        self.size += 1 + value.as_bytes().map_or(0, <[u8]>::len);
        if self.size > MAX_REQUEST {
            let why = format!("the request exceeds the limit of {MAX_REQUEST} bytes; split it");
            return Err(Error(errno::failure(errno::EMSGSIZE, why)));
        }
        self.values.push(value);
        Ok(())
    }

    fn open<'e>(&'e mut self, name: Name) -> Result<List<'e, 'a>, Error> {
        self.depth += 1;
        Ok(List(self.values.len(), name, self))
    }

    fn open_variant<'e>(&'e mut self, variant: Name) -> Result<List<'e, 'a>, Error> {
        if self.depth == 0 {
            self.variant = variant;
            return self.open("");
        }
        let list = self.open("")?;
        list.2.push(Value::str(word(variant)))?;
        Ok(list)
    }
}

/// The fields of a tuple or struct as values.
pub(crate) fn fields(value: &impl Serialize) -> Result<Vec<Value>, Failure> {
    Ok(Encoder::run(value, None)?.values)
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct Error(Failure);

impl ser::Error for Error {
    fn custom<T: std::fmt::Display>(why: T) -> Error {
        Error(errno::failure(errno::EIO, why.to_string()))
    }
}

type Done = Result<(), Error>;
type Name = &'static str;

/// An open list: the position of its first element, and the name of its type.
pub(super) struct List<'e, 'a>(usize, Name, &'e mut Encoder<'a>);

impl List<'_, '_> {
    fn close(self) -> Done {
        let List(start, name, encoder) = self;
        encoder.depth -= 1;
        if encoder.depth == 0 {
            return Ok(());
        }
        if name == "At" {
            encoder.paths.extend(encoder.values.last().cloned());
            if encoder.depth == 1 {
                encoder.first_at.get_or_insert(start);
            }
        }
        let items = encoder.values.drain(start..).collect();
        encoder.push(Value::List(items))
    }

    fn only(self, value: &(impl Serialize + ?Sized)) -> Done {
        value.serialize(&mut *self.2)?;
        self.close()
    }
}

macro_rules! lists {
    ($($kind:ident::$method:ident($($field:ident)?);)*) => {$(
        impl ser::$kind for List<'_, '_> {
            type Ok = ();
            type Error = Error;
            fn $method<T: Serialize + ?Sized>(&mut self, $($field: Name,)? value: &T) -> Done {
                $(if self.2.depth == 1 {
                    self.2.fields.push($field);
                })?
                value.serialize(&mut *self.2)
            }
            fn end(self) -> Done {
                self.close()
            }
        }
    )*};
}

lists! {
    SerializeSeq::serialize_element();
    SerializeTuple::serialize_element();
    SerializeTupleStruct::serialize_field();
    SerializeTupleVariant::serialize_field();
    SerializeStruct::serialize_field(field);
    SerializeStructVariant::serialize_field(field);
}

macro_rules! scalars {
    ($($method:ident($($arg:tt: $ty:ty)?) => $value:expr;)*) => {$(
        fn $method(self $(, $arg: $ty)?) -> Done {
            self.push($value)
        }
    )*};
}

macro_rules! compounds {
    ($($kind:ident: $method:ident($($arg:tt: $ty:ty),*) => $open:ident($name:expr);)*) => {$(
        type $kind = List<'e, 'a>;
        fn $method(self, $($arg: $ty),*) -> Result<Self::$kind, Error> {
            self.$open($name)
        }
    )*};
}

impl<'e, 'a> Serializer for &'e mut Encoder<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeMap = Impossible<(), Error>;

    scalars! {
        serialize_bool(v: bool) => Value::Bool(v);
        serialize_i8(v: i8) => Value::Int(v.into());
        serialize_i16(v: i16) => Value::Int(v.into());
        serialize_i32(v: i32) => Value::Int(v.into());
        serialize_i64(v: i64) => Value::Int(v);
        serialize_u16(v: u16) => Value::Int(v.into());
        serialize_u32(v: u32) => Value::Int(v.into());
        serialize_f32(v: f32) => Value::float(v.into());
        serialize_f64(v: f64) => Value::float(v);
        serialize_char(v: char) => Value::str(v.to_string());
        serialize_str(v: &str) => Value::str(v);
        serialize_bytes(v: &[u8]) => Value::str(v);
        serialize_none() => Value::list([]);
        serialize_unit() => Value::list([]);
        serialize_unit_struct(_: Name) => Value::list([]);
    }

    compounds! {
        SerializeSeq: serialize_seq(_: Option<usize>) => open("");
        SerializeTuple: serialize_tuple(_: usize) => open("");
        SerializeTupleStruct: serialize_tuple_struct(name: Name, _: usize) => open(name);
        SerializeStruct: serialize_struct(name: Name, _: usize) => open(name);
        SerializeTupleVariant: serialize_tuple_variant(_: Name, _: u32, v: Name, _: usize) => open_variant(v);
        SerializeStructVariant: serialize_struct_variant(_: Name, _: u32, v: Name, _: usize) => open_variant(v);
    }

    fn serialize_u8(self, v: u8) -> Done {
        if !self.in_bytes {
            return self.push(Value::Int(v.into()));
        }
        self.bytes.push(v);
        Ok(())
    }

    fn serialize_u64(self, mut v: u64) -> Done {
        if let (true, Some(translate)) = (std::mem::take(&mut self.in_ino), self.inodes) {
            v = translate(Ino(v)).0;
        }
        let int = i64::try_from(v);
        self.clamped |= int.is_err();
        self.push(Value::Int(int.unwrap_or(i64::MAX)))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.open("")?.only(value)
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Done {
        match self.depth {
            0 => self.open_variant(variant)?.close(),
            _ => self.push(Value::str(word(variant))),
        }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Done {
        self.in_ino = name == "Ino";
        if self.in_ino && self.depth == 1 {
            self.first_ino.get_or_insert(self.values.len());
        }
        value.serialize(self)
    }

    fn serialize_newtype_variant<T>(self, _: Name, _: u32, variant: Name, value: &T) -> Done
    where
        T: Serialize + ?Sized,
    {
        self.open_variant(variant)?.only(value)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self::SerializeMap, Error> {
        Err(ser::Error::custom("a request must not contain a map"))
    }

    /// `Vec<u8>` becomes a string. Only the element type distinguishes an empty one from an empty list.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Done {
        let mut items = items.into_iter();
        if type_name::<I::Item>() != type_name::<&u8>() {
            let list = self.open("")?;
            items.try_for_each(|item| item.serialize(&mut *list.2))?;
            return list.close();
        }
        self.bytes.clear();
        self.bytes.reserve(items.size_hint().0);
        self.in_bytes = true;
        items.try_for_each(|byte| byte.serialize(&mut *self))?;
        self.in_bytes = false;
        self.push(Value::str(&self.bytes))
    }
}
