//! JSON numbers that stay exact in every parser.

use std::fmt;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The largest integer that every JSON parser represents exactly (an IEEE 754 double has 53 bits of
/// precision).
pub const EXACT_MAX: u64 = 1 << 53;

/// Serializes as a JSON number up to [`EXACT_MAX`]. Larger values serialize as strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Number(pub u64);

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 > EXACT_MAX {
            serializer.collect_str(&self.0)
        } else {
            serializer.serialize_u64(self.0)
        }
    }
}

/// Accepts both forms at any size.
impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Digits;

        impl Visitor<'_> for Digits {
            type Value = Number;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a whole number, or a string of its digits")
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<Number, E> {
                Ok(Number(number))
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Number, E> {
                let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
                let number = text.parse().ok().filter(|_| is_digits);
                number
                    .map(Number)
                    .ok_or_else(|| E::invalid_value(serde::de::Unexpected::Str(text), &self))
            }
        }

        deserializer.deserialize_any(Digits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_round_trip_through_json() {
        for number in [0, 7, EXACT_MAX, EXACT_MAX + 1, u64::MAX] {
            let text = serde_json::to_string(&Number(number)).unwrap();
            assert_eq!(text.starts_with('"'), number > EXACT_MAX);
            assert_eq!(serde_json::from_str::<Number>(&text).unwrap(), Number(number));
        }
        for wrong in ["-1", "1.5", "\"x\"", "\"+7\"", "\"\"", "null", "\"99999999999999999999\""] {
            assert!(serde_json::from_str::<Number>(wrong).is_err(), "{wrong}");
        }
    }
}
