//! Turns bytes into text: UTF-8, or UTF-16 with a byte order mark. The mark is removed.

use std::borrow::Cow;
use std::io::{self, Read};

use encoding_rs::{DecoderResult, UTF_8};

/// Why bytes are not text. The message continues a sentence, and includes the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextFault {
    #[error(
        "is not UTF-8: save it as UTF-8, or convert it with `iconv -f WINDOWS-1252 -t UTF-8` (if \
         that is its encoding)"
    )]
    Malformed,
    /// Binary data, UTF-32, and UTF-16 without a mark can all be valid in the other encodings.
    #[error(
        "has a zero byte, so it is not text: save it as UTF-8 (UTF-16 needs a byte order mark)"
    )]
    ZeroByte,
}

/// The first fault in a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} {fault}")]
pub struct InvalidText {
    /// Counted from 1.
    pub line: usize,
    pub fault: TextFault,
}

/// Reads and decodes a whole text. [`InvalidText`] becomes an error of the kind `InvalidData`.
pub(crate) fn read(mut source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    let text = decode(&bytes).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
    Ok(text.into_owned())
}

/// Decodes a whole text. Line endings are unchanged, and UTF-8 is not copied.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, InvalidText> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if !is_malformed && !text.contains('\0') {
        return Ok(text);
    }
    // Only the incremental decoder says where the fault is.
    let mut valid = String::new();
    let fault = Decoder::default().append(bytes, true, &mut valid).err();
    let line = valid.replace("\r\n", "\n").split(['\r', '\n']).count();
    Err(InvalidText { line, fault: fault.unwrap_or(TextFault::Malformed) })
}

/// Decodes a text that arrives in parts.
pub(crate) struct Decoder(encoding_rs::Decoder);

impl Default for Decoder {
    fn default() -> Self {
        Self(UTF_8.new_decoder())
    }
}

impl Decoder {
    /// Appends the text up to the first fault. Do not call it again after a fault or the last part.
    pub(crate) fn append(
        &mut self,
        bytes: &[u8],
        is_last: bool,
        into: &mut String,
    ) -> Result<(), TextFault> {
        let start = into.len();
        let room = self.0.max_utf8_buffer_length_without_replacement(bytes.len());
        into.reserve(room.unwrap_or(usize::MAX));
        let (result, _) = self.0.decode_to_string_without_replacement(bytes, into, is_last);
        if let Some(at) = into.get(start..).and_then(|added| added.find('\0')) {
            into.truncate(start + at);
            return Err(TextFault::ZeroByte);
        }
        if result == DecoderResult::InputEmpty { Ok(()) } else { Err(TextFault::Malformed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_chooses_the_encoding() {
        for bytes in [&b"\xc3\xa9\r\n"[..], b"\xef\xbb\xbf\xc3\xa9\r\n", b"\xff\xfe\xe9\0\r\0\n\0"]
        {
            assert_eq!(decode(bytes).unwrap(), "é\r\n", "{bytes:?}");
        }
        assert_eq!(decode(b"\xfe\xff\0\xe9").unwrap(), "é");
    }

    #[test]
    fn first_fault_is_reported_with_its_line() {
        for (bytes, line, fault) in [
            (&b"a\r\n\xe4"[..], 2, TextFault::Malformed),
            (b"\xef\xbf\xbd\ra\n\xe4\0", 3, TextFault::Malformed),
            (b"\xff\xfea", 1, TextFault::Malformed),
            (b"\xff\xfe\n\0\0\xd8a\0", 2, TextFault::Malformed),
            (b"a\0b\0\xe4", 1, TextFault::ZeroByte),
            (b"\xff\xfe\0\0a\0\0\0", 1, TextFault::ZeroByte),
        ] {
            assert_eq!(decode(bytes), Err(InvalidText { line, fault }), "{bytes:?}");
        }
    }
}
