//! A strict MessagePack deserializer that does not trust declared lengths when it allocates.
//!
//! When `rmp-serde` reads an array header, it reserves up to 1 MiB per nesting level. Six bytes of
//! input can therefore allocate 1 MiB. This deserializer reserves nothing until it knows the
//! element size. Some elements, such as three-byte results, are larger in memory than on the wire.
//! Their memory counts against an allowance: [`ALLOWANCE_PER_BYTE`] for each input byte, plus
//! [`ALLOWANCE_BYTES`]. Legitimate messages need far less.

use std::cell::Cell;
use std::fmt::Write;
use std::marker::PhantomData;

use serde::de::value::StrDeserializer;
use serde::de::{
    self, Deserialize, DeserializeSeed, EnumAccess, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};
use serde::{Deserializer, forward_to_deserialize_any};

use crate::msgpack::{PackError, Reader, Token, mismatch};

/// Memory allowed for list elements, per byte of input.
pub const ALLOWANCE_PER_BYTE: usize = 3;

/// Memory allowed for list elements regardless of input size.
pub const ALLOWANCE_BYTES: usize = 48 << 10;

/// Elements up to this size do not count against the allowance and are not preallocated. An id is
/// larger on the wire than in memory. An empty string takes one byte on the wire but [`FREE_BYTES`]
/// in memory. The only limit on the number of strings is [`crate::msgpack::ELEMENTS_MAX`].
const FREE_BYTES: usize = 24;

/// A list may preallocate this many elements before it counts against the allowance.
const FIRST_ELEMENTS: usize = 8;

/// Maximum length of an error message, which may quote a value of any length.
const ERROR_BYTES_MAX: usize = 512;

impl de::Error for PackError {
    fn custom<T: std::fmt::Display>(text: T) -> Self {
        let mut message = BoundedMessage(String::new());
        if write!(message, "{text}").is_err() {
            message.0.push_str("...");
        }
        Self::Mismatch(message.0)
    }
}

/// A writer that fails when its output exceeds [`ERROR_BYTES_MAX`].
struct BoundedMessage(String);

impl Write for BoundedMessage {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        let room = ERROR_BYTES_MAX.saturating_sub(self.0.len());
        let fits = text.get(..text.floor_char_boundary(room)).unwrap_or_default();
        self.0.push_str(fits);
        if fits.len() < text.len() { Err(std::fmt::Error) } else { Ok(()) }
    }
}

/// The accepted encodings of structs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Structs {
    /// Maps keyed by field name. A nil value counts as missing.
    Named,
    /// Maps, or arrays in field order. Only for data that raftq wrote itself.
    Either,
}

/// Decodes exactly one `T`. Fails if lists need more memory than the allowance. This function does
/// not check skipped values against the profile. To check them, scan the input first.
pub fn unpack<'de, T: Deserialize<'de>>(
    bytes: &'de [u8],
    structs: Structs,
) -> Result<T, PackError> {
    unpack_seed(bytes, structs, PhantomData)
}

/// Like [`unpack`], with a stateful deserializer.
pub fn unpack_seed<'de, T: DeserializeSeed<'de>>(
    bytes: &'de [u8],
    structs: Structs,
    seed: T,
) -> Result<T::Value, PackError> {
    let allowance = allocation_budget_for(bytes.len());
    let mut unpacker = Unpacker { reader: Reader::new(bytes), structs, allowance };
    let value = seed.deserialize(&mut unpacker)?;
    unpacker.reader.finish()?;
    Ok(value)
}

fn allocation_budget_for(bytes: usize) -> usize {
    bytes.saturating_mul(ALLOWANCE_PER_BYTE).saturating_add(ALLOWANCE_BYTES)
}

/// Returns whether the allowance for `bytes` of input covers a list of `count` elements.
/// Hand-written decoders use this.
#[must_use]
pub fn bears<T>(bytes: usize, count: usize) -> bool {
    count.saturating_mul(size_of::<T>()) <= allocation_budget_for(bytes)
}

/// Decodes a list whose elements are larger than a `String`. Decoding the first element checks that
/// the allowance covers the whole list. The list is then allocated once, at its exact size.
pub fn list<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    ListOf(ElementSeed(PhantomData)).deserialize(deserializer)
}

/// Wraps the [`list`] function in a type, for callers that cannot pass a function.
#[derive(Debug)]
pub struct List<T>(pub Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        list(deserializer).map(Self)
    }
}

/// Like [`list`], with one stateful deserializer for all elements.
#[derive(Debug)]
pub struct ListOf<S>(pub S);

impl<'de, S, T> DeserializeSeed<'de> for ListOf<S>
where
    for<'a> &'a mut S: DeserializeSeed<'de, Value = T>,
{
    type Value = Vec<T>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<T>, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de, S, T> Visitor<'de> for ListOf<S>
where
    for<'a> &'a mut S: DeserializeSeed<'de, Value = T>,
{
    type Value = Vec<T>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut seq: A) -> Result<Vec<T>, A::Error> {
        let Some(first) = seq.next_element_seed(&mut self.0)? else { return Ok(Vec::new()) };
        let mut items = Vec::with_capacity(seq.size_hint().unwrap_or(0).saturating_add(1));
        items.push(first);
        while let Some(item) = seq.next_element_seed(&mut self.0)? {
            items.push(item);
        }
        Ok(items)
    }
}

/// A stateless element deserializer.
struct ElementSeed<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> DeserializeSeed<'de> for &mut ElementSeed<T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        T::deserialize(deserializer)
    }
}

struct Unpacker<'de> {
    reader: Reader<'de>,
    structs: Structs,
    /// Remaining memory for lists, in bytes.
    allowance: usize,
}

impl<'de> Unpacker<'de> {
    fn visit_array_elements<V: Visitor<'de>>(
        &mut self,
        visitor: V,
        left: usize,
        destination: Destination,
    ) -> Result<V::Value, PackError> {
        let mut elements =
            Elements { unpacker: self, left, destination, is_grown: Cell::new(false) };
        let value = visitor.visit_seq(&mut elements)?;
        elements.check_all_read()?;
        Ok(value)
    }

    fn visit_map_entries<V: Visitor<'de>>(
        &mut self,
        visitor: V,
        left: usize,
    ) -> Result<V::Value, PackError> {
        let is_grown = Cell::new(false);
        let mut elements =
            Elements { unpacker: self, left, destination: Destination::Fields, is_grown };
        let value = visitor.visit_map(&mut elements)?;
        elements.check_all_read()?;
        Ok(value)
    }

    /// Charges `count` elements to the allowance before any memory is reserved for them.
    fn charge_allocation_budget(
        &mut self,
        count: usize,
        element_bytes: usize,
    ) -> Result<(), PackError> {
        let wanted = count.saturating_mul(element_bytes);
        self.allowance = self.allowance.checked_sub(wanted).ok_or_else(|| {
            PackError::Mismatch(format!(
                "a list of {count} elements exceeds the memory limit for an input of this size"
            ))
        })?;
        Ok(())
    }
}

impl<'de> Deserializer<'de> for &mut Unpacker<'de> {
    type Error = PackError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, PackError> {
        match self.reader.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(flag) => visitor.visit_bool(flag),
            Token::Unsigned(number) => visitor.visit_u64(number),
            Token::Negative(number) => visitor.visit_i64(number),
            Token::Text(text) => visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(left) => self.visit_array_elements(visitor, left, Destination::List),
            Token::Map(left) => self.visit_map_entries(visitor, left),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, PackError> {
        visitor.visit_borrowed_str(self.reader.str()?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, PackError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, PackError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, PackError> {
        visitor.visit_borrowed_bytes(self.reader.bytes()?)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, PackError> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, PackError> {
        if self.reader.nil()? { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, PackError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, PackError> {
        let token = self.reader.token()?;
        let Token::Map(left) = token else { return Err(mismatch("a map", token)) };
        self.visit_map_entries(visitor, left)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, PackError> {
        let token = self.reader.token()?;
        if let Token::Map(left) = token {
            return self.visit_map_entries(visitor, left);
        }
        match (token, self.structs) {
            (Token::Array(left), Structs::Either) => {
                self.visit_array_elements(visitor, left, Destination::Fields)
            }
            (token, _) => Err(mismatch("a map", token)),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _count: usize,
        visitor: V,
    ) -> Result<V::Value, PackError> {
        let left = self.reader.array_head()?;
        self.visit_array_elements(visitor, left, Destination::Fields)
    }

    /// A unit variant is a string. Any other variant is a map with one entry.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, PackError> {
        let token = self.reader.token()?;
        if let Token::Text(name) = token {
            return visitor.visit_enum(EnumReader { name, content: None });
        }
        if token != Token::Map(1) {
            return Err(mismatch("a string or a map of one pair", token));
        }
        let name = self.reader.str()?;
        visitor.visit_enum(EnumReader { name, content: Some(self) })
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, PackError> {
        self.reader.skip()?;
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char unit unit_struct seq
        tuple_struct
    }
}

/// The destination of an array's elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Destination {
    /// The fields of a struct or tuple, which need no allocation.
    Fields,
    /// A list that has not been charged to the allowance yet.
    List,
    /// A list that was charged to the allowance, so it may preallocate all its elements.
    Charged,
    /// A list of small elements, which is not charged and grows as they arrive.
    Free,
}

/// The unread elements of an array or entries of a map.
struct Elements<'a, 'de> {
    unpacker: &'a mut Unpacker<'de>,
    left: usize,
    destination: Destination,
    /// The visitor got a capped size hint, so the list will grow by doubling.
    is_grown: Cell<bool>,
}

impl Elements<'_, '_> {
    /// Decrements the element count; returns `false` if none is left.
    fn try_decrement_remaining(&mut self) -> bool {
        let more = self.left > 0;
        self.left = self.left.saturating_sub(1);
        more
    }

    /// Fails if the visitor left elements unread.
    fn check_all_read(&self) -> Result<(), PackError> {
        match self.left {
            0 => Ok(()),
            left => Err(PackError::Mismatch(format!("{left} more elements than expected"))),
        }
    }
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = PackError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, PackError> {
        let count = self.left;
        if !self.try_decrement_remaining() {
            return Ok(None);
        }
        if self.destination == Destination::List {
            let bytes = size_of::<T::Value>();
            self.destination =
                if bytes > FREE_BYTES { Destination::Charged } else { Destination::Free };
            if self.destination == Destination::Charged {
                self.unpacker.charge_allocation_budget(
                    count,
                    if self.is_grown.get() { 2 * bytes } else { bytes },
                )?;
            }
        }
        seed.deserialize(&mut *self.unpacker).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        if matches!(self.destination, Destination::Fields | Destination::Charged) {
            return Some(self.left);
        }
        self.is_grown.set(true);
        Some(self.left.min(FIRST_ELEMENTS))
    }
}

impl<'de> MapAccess<'de> for Elements<'_, 'de> {
    type Error = PackError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, PackError> {
        // Skip entries whose value is nil, so that nil always means "missing". An optional key then
        // gets its default, and a required key causes an error.
        while self.try_decrement_remaining() {
            let key = self.unpacker.reader.str()?;
            if !self.unpacker.reader.nil()? {
                let key: StrDeserializer<'_, PackError> = key.into_deserializer();
                return seed.deserialize(key).map(Some);
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, PackError> {
        seed.deserialize(&mut *self.unpacker)
    }
}

struct EnumReader<'a, 'de> {
    name: &'de str,
    content: Option<&'a mut Unpacker<'de>>,
}

impl<'a, 'de> EnumAccess<'de> for EnumReader<'a, 'de> {
    type Error = PackError;
    type Variant = Content<'a, 'de>;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Self::Variant), PackError> {
        let name: StrDeserializer<'_, PackError> = self.name.into_deserializer();
        Ok((seed.deserialize(name)?, Content(self.content)))
    }
}

/// The data of an enum variant.
struct Content<'a, 'de>(Option<&'a mut Unpacker<'de>>);

impl<'a, 'de> Content<'a, 'de> {
    fn require_variant_content(self) -> Result<&'a mut Unpacker<'de>, PackError> {
        self.0
            .ok_or_else(|| PackError::Mismatch("expected a map of one pair, found a string".into()))
    }
}

impl<'de> VariantAccess<'de> for Content<'_, 'de> {
    type Error = PackError;

    fn unit_variant(self) -> Result<(), PackError> {
        match self.0 {
            None => Ok(()),
            Some(_) => Err(PackError::Mismatch("expected a string, found a map".into())),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, PackError> {
        seed.deserialize(self.require_variant_content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(
        self,
        _count: usize,
        visitor: V,
    ) -> Result<V::Value, PackError> {
        self.require_variant_content()?.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, PackError> {
        self.require_variant_content()?.deserialize_map(visitor)
    }
}
