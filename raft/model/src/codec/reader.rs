//! Reads MessagePack for serde. Tokens are parsed by code that is not generic, and each `deserialize_*` method calls only
//! the one method of the visitor that our encoding needs: a struct is always a map, and a name is always a string.

use rmp::Marker;
use serde::de::{self, DeserializeSeed, Deserializer, Error as _, Unexpected, Visitor};

use super::DecodeError;

type Result<T> = std::result::Result<T, DecodeError>;

/// Deepest nesting of arrays and maps. It bounds the recursion for damaged input.
const MAX_DEPTH: u16 = 128;

/// A scalar, or the header of an array or map with its number of elements.
#[derive(Clone, Copy)]
enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'de str),
    Bytes(&'de [u8]),
    Array(usize),
    Map(usize),
}

impl Token<'_> {
    fn type_error(self, expected: &str) -> DecodeError {
        // The content of strings is left out of the message, because it may be secret.
        let unexpected = match self {
            Token::Nil => Unexpected::Unit,
            Token::Bool(value) => Unexpected::Bool(value),
            Token::Unsigned(value) => Unexpected::Unsigned(value),
            Token::Signed(value) => Unexpected::Signed(value),
            Token::Float(value) => Unexpected::Float(value),
            Token::Text(_) => Unexpected::Other("string"),
            Token::Bytes(_) => Unexpected::Other("bytes"),
            Token::Array(_) => Unexpected::Seq,
            Token::Map(_) => Unexpected::Map,
        };
        DecodeError::invalid_type(unexpected, &expected)
    }
}

pub(super) struct Reader<'de> {
    rest: &'de [u8],
    depth: u16,
}

impl<'de> Reader<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Reader { rest: bytes, depth: 0 }
    }

    fn take(&mut self, length: usize) -> Result<&'de [u8]> {
        self.rest.split_off(..length).ok_or_else(|| DecodeError::custom("the data is truncated"))
    }

    /// Reads a big-endian number of `width` bytes.
    fn read_unsigned(&mut self, width: usize) -> Result<u64> {
        let mut value = 0;
        for byte in self.take(width)? {
            value = value << 8 | u64::from(*byte);
        }
        Ok(value)
    }

    fn read_signed(&mut self, width: usize) -> Result<i64> {
        let unused_bits = 64 - 8 * width;
        Ok((self.read_unsigned(width)? << unused_bits).cast_signed() >> unused_bits)
    }

    fn read_length(&mut self, width: usize) -> Result<usize> {
        usize::try_from(self.read_unsigned(width)?).map_err(DecodeError::custom)
    }

    /// Reads a length of `width` bytes, and then as many bytes as that length says.
    fn read_sized_bytes(&mut self, width: usize) -> Result<&'de [u8]> {
        let length = self.read_length(width)?;
        self.take(length)
    }

    fn read_token(&mut self) -> Result<Token<'de>> {
        let to_text_token = |bytes| std::str::from_utf8(bytes).map(Token::Text).map_err(DecodeError::custom);
        Ok(match Marker::from_u8(self.take(1)?[0]) {
            Marker::Null => Token::Nil,
            Marker::True => Token::Bool(true),
            Marker::False => Token::Bool(false),
            Marker::FixPos(value) => Token::Unsigned(value.into()),
            Marker::U8 => Token::Unsigned(self.read_unsigned(1)?),
            Marker::U16 => Token::Unsigned(self.read_unsigned(2)?),
            Marker::U32 => Token::Unsigned(self.read_unsigned(4)?),
            Marker::U64 => Token::Unsigned(self.read_unsigned(8)?),
            Marker::FixNeg(value) => Token::Signed(value.into()),
            Marker::I8 => Token::Signed(self.read_signed(1)?),
            Marker::I16 => Token::Signed(self.read_signed(2)?),
            Marker::I32 => Token::Signed(self.read_signed(4)?),
            Marker::I64 => Token::Signed(self.read_signed(8)?),
            Marker::F32 => Token::Float(f32::from_bits(self.read_unsigned(4)? as u32).into()),
            Marker::F64 => Token::Float(f64::from_bits(self.read_unsigned(8)?)),
            Marker::FixStr(length) => to_text_token(self.take(length.into())?)?,
            Marker::Str8 => to_text_token(self.read_sized_bytes(1)?)?,
            Marker::Str16 => to_text_token(self.read_sized_bytes(2)?)?,
            Marker::Str32 => to_text_token(self.read_sized_bytes(4)?)?,
            Marker::Bin8 => Token::Bytes(self.read_sized_bytes(1)?),
            Marker::Bin16 => Token::Bytes(self.read_sized_bytes(2)?),
            Marker::Bin32 => Token::Bytes(self.read_sized_bytes(4)?),
            Marker::FixArray(length) => Token::Array(length.into()),
            Marker::Array16 => Token::Array(self.read_length(2)?),
            Marker::Array32 => Token::Array(self.read_length(4)?),
            Marker::FixMap(length) => Token::Map(length.into()),
            Marker::Map16 => Token::Map(self.read_length(2)?),
            Marker::Map32 => Token::Map(self.read_length(4)?),
            other => return Err(DecodeError::custom(format_args!("the type {other:?} is not supported"))),
        })
    }

    fn read_text(&mut self) -> Result<&'de str> {
        match self.read_token()? {
            Token::Text(text) => Ok(text),
            other => Err(other.type_error("a string")),
        }
    }

    fn read_array(&mut self) -> Result<Elements<'_, 'de>> {
        match self.read_token()? {
            Token::Array(length) => self.enter(length),
            other => Err(other.type_error("an array")),
        }
    }

    fn read_map(&mut self) -> Result<Elements<'_, 'de>> {
        match self.read_token()? {
            Token::Map(length) => self.enter(length),
            other => Err(other.type_error("a map")),
        }
    }

    /// Enters an array or map that has `length` elements or entries.
    fn enter(&mut self, length: usize) -> Result<Elements<'_, 'de>> {
        if self.depth == MAX_DEPTH {
            return Err(DecodeError::custom("the data is nested too deeply"));
        }
        self.depth += 1;
        Ok(Elements { reader: self, remaining: length })
    }

    /// Returns the name of an enum variant, and whether content follows. A variant without content is encoded as its
    /// name, and any other as a map from its name to the content.
    fn read_variant(&mut self) -> Result<(&'de str, bool)> {
        match self.read_token()? {
            Token::Text(name) => Ok((name, false)),
            Token::Map(1) => Ok((self.read_text()?, true)),
            other => Err(other.type_error("a variant")),
        }
    }

    /// Skips the next token if it is nil. Returns whether it was.
    fn skip_nil(&mut self) -> bool {
        self.rest.strip_prefix(&[Marker::Null.to_u8()]).map(|rest| self.rest = rest).is_some()
    }

    fn skip_value(&mut self) -> Result<()> {
        let mut remaining_values = 1usize;
        while remaining_values > 0 {
            remaining_values = (remaining_values - 1).saturating_add(match self.read_token()? {
                Token::Array(length) => length,
                Token::Map(length) => length.saturating_mul(2),
                _ => 0,
            });
        }
        Ok(())
    }
}

/// The elements of an array, or the entries of a map, that have not been read yet.
struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    remaining: usize,
}

impl<'de> Elements<'_, 'de> {
    fn visit_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        let value = visitor.visit_seq(&mut self)?;
        self.leave()?;
        Ok(value)
    }

    fn visit_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        let value = visitor.visit_map(&mut self)?;
        self.leave()?;
        Ok(value)
    }

    fn leave(self) -> Result<()> {
        self.reader.depth -= 1;
        if self.remaining == 0 { Ok(()) } else { Err(DecodeError::custom("an array or map has too many elements")) }
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        if self.remaining == 0 {
            return Ok(None);
        }
        self.remaining -= 1;
        Ok(Some(seed.deserialize(&mut *self.reader)?))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining.min(self.reader.rest.len()))
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.reader)
    }
}

struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    name: &'de str,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Reader<'de>> {
        if self.has_content {
            Ok(self.reader)
        } else {
            Err(Token::Text(self.name).type_error("a variant with content"))
        }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(de::value::BorrowedStrDeserializer::<DecodeError>::new(self.name))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        if self.has_content { de::Deserialize::deserialize(self.reader) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_map(visitor)
    }
}

/// Defines methods of `Deserializer` that ignore their other arguments and call `$target`.
macro_rules! forward {
    ($($method:ident($($argument:ty),*) => $target:ident;)*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value> {
            self.$target(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = DecodeError;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.read_token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Float(value) => visitor.visit_f64(value),
            Token::Text(text) => visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(length) => self.enter(length)?.visit_seq(visitor),
            Token::Map(length) => self.enter(length)?.visit_map(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(self.read_text()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.read_array()?.visit_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.read_map()?.visit_map(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.skip_nil() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        match self.read_token()? {
            Token::Nil | Token::Array(0) => visitor.visit_unit(),
            other => Err(other.type_error(name)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let (name, has_content) = self.read_variant()?;
        visitor.visit_enum(Variant { reader: self, name, has_content })
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.skip_value()?;
        visitor.visit_unit()
    }

    forward! {
        deserialize_string() => deserialize_str;
        deserialize_identifier() => deserialize_str;
        deserialize_tuple(usize) => deserialize_seq;
        deserialize_tuple_struct(&'static str, usize) => deserialize_seq;
        deserialize_struct(&'static str, &'static [&'static str]) => deserialize_map;
    }

    serde::forward_to_deserialize_any! { bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char bytes byte_buf unit }
}
