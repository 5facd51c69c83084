//! A JSON string that is accepted even if it is not valid Unicode.

use std::fmt;

use schemars::JsonSchema;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};

/// A string in which U+FFFD replaces lone surrogates and invalid UTF-8.
///
/// Workers produce such text when they truncate a string inside a character. If the report were
/// rejected, the worker would run the job again and produce the same text.
#[derive(Debug, Default, JsonSchema)]
#[schemars(inline, description = "")]
pub(crate) struct LossyText(pub(crate) String);

impl<'de> Deserialize<'de> for LossyText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;
        impl Visitor<'_> for Text {
            type Value = LossyText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<LossyText, E> {
                Ok(LossyText(decode_replacing_surrogates(bytes)))
            }
        }
        // When deserializing bytes, serde_json skips validation and encodes surrogates as WTF-8.
        deserializer.deserialize_bytes(Text)
    }
}

fn decode_replacing_surrogates(mut bytes: &[u8]) -> String {
    let is_surrogate = |three: &[u8]| matches!(three, [0xED, 0xA0..=0xBF, 0x80..=0xBF]);
    let mut text = String::with_capacity(bytes.len());
    while let Some(at) = bytes.windows(3).position(is_surrogate) {
        let (before, rest) = bytes.split_at(at);
        text.push_str(&String::from_utf8_lossy(before));
        text.push(char::REPLACEMENT_CHARACTER);
        bytes = rest.split_at(3).1;
    }
    text + &String::from_utf8_lossy(bytes)
}
