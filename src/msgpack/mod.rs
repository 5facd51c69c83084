//! MessagePack with bounded size and depth; untrusted input is scanned before it is decoded.
//!
//! The profile (`wire-spec.md` §4) requires exactly one value and forbids floats and extensions.
//! Map keys must be unique strings. Integers may have any width. [`scan`] checks these rules in one
//! pass and allocates almost nothing. A decoder can then trust every count.

pub mod put;
pub mod unpack;

use bytes::{BufMut, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::msgpack::unpack::Structs;

/// Maximum nesting of arrays and maps. Our own types need at most 8.
pub const DEPTH_MAX: usize = 32;

/// Maximum values in one input, counting keys and elements. This limits memory, because each
/// decoded value, such as a command argument, has up to about 60 bytes of overhead.
pub const ELEMENTS_MAX: usize = 1 << 20;

/// Maximum entries in a map. The limit keeps the search for duplicate keys short. The largest map
/// in use is a job's environment.
pub const MAP_ENTRIES_MAX: usize = 128;

/// A MessagePack error. A decoding error means invalid input, and has no side effects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PackError {
    /// The input ends early, or a count is too large for the remaining input.
    #[error("the value ends before it is complete")]
    Truncated,
    #[error("{0} bytes follow the value")]
    Trailing(usize),
    #[error("nested deeper than {DEPTH_MAX}")]
    TooDeep,
    #[error("more than {0} values")]
    TooMany(usize),
    #[error("a map of {0} entries; at most {MAP_ENTRIES_MAX}")]
    MapTooLarge(usize),
    #[error("byte 0x{0:02x}: floats, extensions and 0xc1 are not allowed")]
    Format(u8),
    #[error("a string is not UTF-8")]
    Utf8,
    #[error("a map key is not a string")]
    KeyNotText,
    #[error("the key {0:?} appears twice in one map")]
    DuplicateKey(String),
    /// A wrong type, a missing key, or a number out of range.
    #[error("{0}")]
    Mismatch(String),
    /// One of our values has no MessagePack encoding, which is a bug.
    #[error("cannot be encoded: {0}")]
    Encode(String),
}

/// A scalar, or the header of an array or map whose elements follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    Nil,
    Bool(bool),
    /// A non-negative integer of any width.
    Unsigned(u64),
    Negative(i64),
    Text(&'a str),
    Bytes(&'a [u8]),
    /// The number of elements.
    Array(usize),
    /// The number of entries.
    Map(usize),
}

impl Token<'_> {
    /// Returns the type's name for error messages.
    #[must_use]
    pub fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Bool(_) => "a boolean",
            Self::Unsigned(_) | Self::Negative(_) => "an integer",
            Self::Text(_) => "a string",
            Self::Bytes(_) => "bytes",
            Self::Array(_) => "an array",
            Self::Map(_) => "a map",
        }
    }
}

/// Reads MessagePack token by token, borrowing strings and bytes from the input.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns the unread input.
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Returns the number of unread bytes.
    #[must_use]
    pub fn left(&self) -> usize {
        self.rest.len()
    }

    /// Reads the next token. Returns [`PackError::Truncated`] if a count is too large for the
    /// remaining input. Callers therefore never allocate memory for a bogus count.
    pub fn token(&mut self) -> Result<Token<'a>, PackError> {
        let head = u8::from_be_bytes(self.read_byte_array()?);
        match head {
            0x00..=0x7f => Ok(Token::Unsigned(head.into())),
            0x80..=0x8f => self.checked_map_token(usize::from(head & 0x0f)),
            0x90..=0x9f => self.checked_array_token(usize::from(head & 0x0f)),
            0xa0..=0xbf => self.read_text_token(usize::from(head & 0x1f)),
            0xc0 => Ok(Token::Nil),
            0xc2 => Ok(Token::Bool(false)),
            0xc3 => Ok(Token::Bool(true)),
            0xc4 => {
                self.read_u8_length().and_then(|count| self.read_slice(count)).map(Token::Bytes)
            }
            0xc5 => {
                self.read_u16_length().and_then(|count| self.read_slice(count)).map(Token::Bytes)
            }
            0xc6 => {
                self.read_u32_length().and_then(|count| self.read_slice(count)).map(Token::Bytes)
            }
            0xcc => Ok(Token::Unsigned(u8::from_be_bytes(self.read_byte_array()?).into())),
            0xcd => Ok(Token::Unsigned(u16::from_be_bytes(self.read_byte_array()?).into())),
            0xce => Ok(Token::Unsigned(u32::from_be_bytes(self.read_byte_array()?).into())),
            0xcf => Ok(Token::Unsigned(u64::from_be_bytes(self.read_byte_array()?))),
            0xd0 => Ok(signed_token(i8::from_be_bytes(self.read_byte_array()?).into())),
            0xd1 => Ok(signed_token(i16::from_be_bytes(self.read_byte_array()?).into())),
            0xd2 => Ok(signed_token(i32::from_be_bytes(self.read_byte_array()?).into())),
            0xd3 => Ok(signed_token(i64::from_be_bytes(self.read_byte_array()?))),
            0xd9 => self.read_u8_length().and_then(|count| self.read_text_token(count)),
            0xda => self.read_u16_length().and_then(|count| self.read_text_token(count)),
            0xdb => self.read_u32_length().and_then(|count| self.read_text_token(count)),
            0xdc => self.read_u16_length().and_then(|count| self.checked_array_token(count)),
            0xdd => self.read_u32_length().and_then(|count| self.checked_array_token(count)),
            0xde => self.read_u16_length().and_then(|count| self.checked_map_token(count)),
            0xdf => self.read_u32_length().and_then(|count| self.checked_map_token(count)),
            0xe0..=0xff => Ok(signed_token(head.cast_signed().into())),
            0xc1 | 0xc7..=0xcb | 0xd4..=0xd8 => Err(PackError::Format(head)),
        }
    }

    /// Consumes the next value if it is nil. Returns `true` if it was nil.
    pub fn nil(&mut self) -> Result<bool, PackError> {
        let (head, rest) = self.rest.split_first().ok_or(PackError::Truncated)?;
        let is_nil = *head == 0xc0;
        if is_nil {
            self.rest = rest;
        }
        Ok(is_nil)
    }

    /// Skips one value and its elements without allocating. This method enforces no limits, so the
    /// input must have passed [`scan`].
    pub fn skip(&mut self) -> Result<(), PackError> {
        // Every expected value needs at least one byte, so the sum is bounded by the input.
        let mut expected = 1_usize;
        while expected > 0 {
            expected -= 1;
            expected += match self.token()? {
                Token::Array(count) => count,
                Token::Map(count) => count.saturating_mul(2),
                Token::Nil
                | Token::Bool(_)
                | Token::Unsigned(_)
                | Token::Negative(_)
                | Token::Text(_)
                | Token::Bytes(_) => 0,
            };
        }
        Ok(())
    }

    pub fn unsigned(&mut self) -> Result<u64, PackError> {
        let token = self.token()?;
        let Token::Unsigned(number) = token else {
            return Err(mismatch("a non-negative integer", token));
        };
        Ok(number)
    }

    pub fn boolean(&mut self) -> Result<bool, PackError> {
        let token = self.token()?;
        let Token::Bool(flag) = token else { return Err(mismatch("a boolean", token)) };
        Ok(flag)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], PackError> {
        let token = self.token()?;
        let Token::Bytes(bytes) = token else { return Err(mismatch("bytes", token)) };
        Ok(bytes)
    }

    pub fn str(&mut self) -> Result<&'a str, PackError> {
        let token = self.token()?;
        let Token::Text(text) = token else { return Err(mismatch("a string", token)) };
        Ok(text)
    }

    /// Reads an array header and returns the number of elements.
    pub fn array_head(&mut self) -> Result<usize, PackError> {
        let token = self.token()?;
        let Token::Array(count) = token else { return Err(mismatch("an array", token)) };
        Ok(count)
    }

    /// Fails if any input is left.
    pub fn finish(&self) -> Result<(), PackError> {
        if self.rest.is_empty() { Ok(()) } else { Err(PackError::Trailing(self.rest.len())) }
    }

    fn read_slice(&mut self, count: usize) -> Result<&'a [u8], PackError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(PackError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    fn read_byte_array<const N: usize>(&mut self) -> Result<[u8; N], PackError> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(PackError::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    fn read_u8_length(&mut self) -> Result<usize, PackError> {
        Ok(u8::from_be_bytes(self.read_byte_array()?).into())
    }

    fn read_u16_length(&mut self) -> Result<usize, PackError> {
        Ok(u16::from_be_bytes(self.read_byte_array()?).into())
    }

    fn read_u32_length(&mut self) -> Result<usize, PackError> {
        // A length that overflows `usize` exceeds any input.
        usize::try_from(u32::from_be_bytes(self.read_byte_array()?))
            .map_err(|_too_large| PackError::Truncated)
    }

    fn read_text_token(&mut self, count: usize) -> Result<Token<'a>, PackError> {
        let bytes = self.read_slice(count)?;
        std::str::from_utf8(bytes).map(Token::Text).map_err(|_where| PackError::Utf8)
    }

    fn checked_array_token(&self, count: usize) -> Result<Token<'a>, PackError> {
        if count > self.rest.len() { Err(PackError::Truncated) } else { Ok(Token::Array(count)) }
    }

    fn checked_map_token(&self, count: usize) -> Result<Token<'a>, PackError> {
        if count > self.rest.len() / 2 { Err(PackError::Truncated) } else { Ok(Token::Map(count)) }
    }
}

#[must_use]
pub fn mismatch(wanted: &str, found: Token<'_>) -> PackError {
    PackError::Mismatch(format!("expected {wanted}, found {}", found.type_name()))
}

fn signed_token(number: i64) -> Token<'static> {
    u64::try_from(number).map_or(Token::Negative(number), Token::Unsigned)
}

/// Checks that `bytes` is exactly one value that conforms to our profile.
pub fn scan(bytes: &[u8]) -> Result<(), PackError> {
    scan_bounded(bytes, ELEMENTS_MAX)
}

/// Like [`scan`], with a custom limit on the number of values.
pub fn scan_bounded(bytes: &[u8], elements_max: usize) -> Result<(), PackError> {
    let mut scan = Scan { reader: Reader::new(bytes), values_left: elements_max, elements_max };
    scan.scan_value(0)?;
    scan.reader.finish()
}

/// A scan in progress; `left` is the number of values still allowed.
struct Scan<'a> {
    reader: Reader<'a>,
    values_left: usize,
    elements_max: usize,
}

impl<'a> Scan<'a> {
    /// Scans one value that is nested `depth` levels deep.
    fn scan_value(&mut self, depth: usize) -> Result<(), PackError> {
        match self.read_and_count_token()? {
            Token::Nil
            | Token::Bool(_)
            | Token::Unsigned(_)
            | Token::Negative(_)
            | Token::Text(_)
            | Token::Bytes(_) => Ok(()),
            Token::Array(_) | Token::Map(_) if depth >= DEPTH_MAX => Err(PackError::TooDeep),
            Token::Array(count) => (0..count).try_for_each(|_| self.scan_value(depth + 1)),
            Token::Map(count) => self.scan_map(count, depth),
        }
    }

    fn scan_map(&mut self, count: usize, depth: usize) -> Result<(), PackError> {
        if count > MAP_ENTRIES_MAX {
            return Err(PackError::MapTooLarge(count));
        }
        let mut keys: Vec<&'a str> = Vec::with_capacity(count);
        for _ in 0..count {
            let Token::Text(key) = self.read_and_count_token()? else {
                return Err(PackError::KeyNotText);
            };
            if keys.contains(&key) {
                return Err(PackError::DuplicateKey(key.chars().take(64).collect()));
            }
            keys.push(key);
            self.scan_value(depth + 1)?;
        }
        Ok(())
    }

    fn read_and_count_token(&mut self) -> Result<Token<'a>, PackError> {
        self.values_left =
            self.values_left.checked_sub(1).ok_or(PackError::TooMany(self.elements_max))?;
        self.reader.token()
    }
}

/// Scans and decodes a `T`. A struct may be either a map or an array. Use this function only for
/// data that raftq wrote itself.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, PackError> {
    scan(bytes)?;
    unpack::unpack(bytes, Structs::Either)
}

/// Appends `value` with structs as maps. Use this encoding if other programs read the data, or if
/// the type may change. On error, `out` may hold part of the value.
pub fn encode_named<T: Serialize + ?Sized>(value: &T, out: &mut BytesMut) -> Result<(), PackError> {
    let mut serializer = rmp_serde::Serializer::new(out.writer()).with_struct_map();
    value.serialize(&mut serializer).map_err(|error| PackError::Encode(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_accepts_every_allowed_format() {
        for bytes in [
            &b"\x00"[..],
            b"\x81\xa1a\x01",
            b"\x92\x01\xc0",
            b"\xa3abc",
            b"\xc2",
            b"\xc4\x02\xff\xfe",
            b"\xc5\x00\x01x",
            b"\xc6\x00\x00\x00\x01x",
            b"\xcc\x05",
            b"\xcd\x00\x05",
            b"\xce\x00\x00\x00\x05",
            b"\xcf\x00\x00\x00\x00\x00\x00\x00\x05",
            b"\xd0\x05",
            b"\xd1\xff\xff",
            b"\xd2\xff\xff\xff\xff",
            b"\xd3\xff\xff\xff\xff\xff\xff\xff\xff",
            b"\xd9\x01x",
            b"\xda\x00\x01x",
            b"\xdb\x00\x00\x00\x01x",
            b"\xdc\x00\x01\x00",
            b"\xdd\x00\x00\x00\x01\x00",
            b"\xde\x00\x01\xa1a\x00",
            b"\xdf\x00\x00\x00\x01\xa1a\x00",
            b"\xe0",
        ] {
            assert_eq!(scan(bytes), Ok(()), "{bytes:02x?}");
        }
    }

    #[test]
    fn scan_returns_the_matching_error_for_each_malformed_input() {
        for (bytes, error) in [
            (&b""[..], PackError::Truncated),
            (b"\xdd\xff\xff\xff\xff", PackError::Truncated),
            (b"\xdf\xff\xff\xff\xff\xa1a", PackError::Truncated),
            (b"\xc6\xff\xff\xff\xff", PackError::Truncated),
            (b"\x00\x00", PackError::Trailing(1)),
            (b"\xc1", PackError::Format(0xc1)),
            (b"\xca\x00\x00\x00\x00", PackError::Format(0xca)),
            (b"\xd4\x00\x00", PackError::Format(0xd4)),
            (b"\xa1\xff", PackError::Utf8),
            (b"\x81\x01\x01", PackError::KeyNotText),
            (b"\x82\xa1a\x01\xa1a\x02", PackError::DuplicateKey("a".into())),
        ] {
            assert_eq!(scan(bytes), Err(error), "{bytes:02x?}");
        }
    }

    #[test]
    fn scan_rejects_nesting_deeper_than_32() {
        let nested = |depth: usize| [vec![0x91; depth], vec![0x00]].concat();
        assert_eq!(scan(&nested(DEPTH_MAX)), Ok(()));
        assert_eq!(scan(&nested(DEPTH_MAX + 1)), Err(PackError::TooDeep));
        assert_eq!(scan(&vec![0x91; 1 << 20]), Err(PackError::TooDeep));
    }

    #[test]
    fn scan_counts_containers_towards_the_value_limit() {
        let three = b"\x93\x00\x00\x00";
        assert_eq!(scan_bounded(three, 4), Ok(()));
        assert_eq!(scan_bounded(three, 3), Err(PackError::TooMany(3)));
    }

    #[test]
    fn integer_decodes_the_same_from_any_encoded_width() {
        for bytes in [&b"\x05"[..], b"\xcc\x05", b"\xd3\x00\x00\x00\x00\x00\x00\x00\x05"] {
            assert_eq!(decode::<u64>(bytes), Ok(5));
            assert_eq!(Reader::new(bytes).token(), Ok(Token::Unsigned(5)));
        }
        assert_eq!(Reader::new(b"\xff").token(), Ok(Token::Negative(-1)));
    }

    #[test]
    fn decode_rejects_trailing_bytes() {
        assert_eq!(decode::<u64>(b"\x05\x06"), Err(PackError::Trailing(1)));
    }
}
