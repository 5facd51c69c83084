//! Lenient deserializers for the fields of a job in JSON.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::str::FromStr;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::format::lease;
use crate::format::metadata::MetaEntry;
use crate::format::resources::NeedList;
use crate::format::variable::Variable;
use crate::jobs::lease::Lease;
use crate::jobs::options::variable_fault;

/// Maximum length of a command that is quoted in an error.
const QUOTED_BYTES_MAX: usize = 200;

/// Parses a value in the same way as the command line.
pub(crate) fn deserialize_from_str<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: Display>,
{
    let word = Option::<Word>::deserialize(deserializer)?;
    word.map(|word| word.into_string().parse()).transpose().map_err(D::Error::custom)
}

/// Reads `null`, which some languages write for an empty value, like a missing key.
pub(crate) fn deserialize_or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Reads `auto` or a duration.
pub(super) fn deserialize_lease<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Lease>, D::Error> {
    let word = Option::<Word>::deserialize(deserializer)?;
    word.map(|word| lease::parse(&word.into_string())).transpose().map_err(D::Error::custom)
}

/// Reads one value, or a list of them.
pub(crate) fn deserialize_one_or_many<'de, D, T>(
    deserializer: D,
) -> Result<Option<Vec<T>>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: Display>,
{
    let words = match Option::<Words>::deserialize(deserializer)? {
        None => return Ok(None),
        Some(Words::One(word)) => vec![word],
        Some(Words::Many(words)) => words,
    };
    let parse = |word: Word| {
        let text = word.into_string();
        text.parse().map_err(|why| D::Error::custom(format!("`{text}`: {why}")))
    };
    words.into_iter().map(parse).collect::<Result<_, _>>().map(Some)
}

/// Reads variables as an object, a `NAME=VALUE` string, or a list of such strings.
pub(super) fn deserialize_variables<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<Variable>>, D::Error> {
    let pair = |(name, value): (String, Word)| {
        let value = value.into_string();
        variable_fault(&name, &value).map_or(Ok(Variable { name, value: Some(value) }), Err)
    };
    let variables = Option::<Pairs>::deserialize(deserializer)?.map(|written| match written {
        Pairs::One(text) => text.parse().map(|variable| vec![variable]),
        Pairs::Many(texts) => texts.iter().map(|text| text.parse()).collect(),
        Pairs::Object(pairs) => non_null_members(pairs).map(pair).collect(),
    });
    variables.transpose().map_err(D::Error::custom)
}

/// Reads metadata as an object, a `NAME=VALUE` string, or a list of such strings.
pub(super) fn deserialize_metadata<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<MetaEntry>>, D::Error> {
    let entries = Option::<Pairs>::deserialize(deserializer)?.map(|pairs| match pairs {
        Pairs::One(text) => text.parse().map(|entry| vec![entry]),
        Pairs::Many(texts) => texts.iter().map(|text| text.parse()).collect(),
        Pairs::Object(pairs) => non_null_members(pairs)
            .map(|(name, value)| MetaEntry::new(name, value.into_string()))
            .collect(),
    });
    entries.transpose().map_err(D::Error::custom)
}

/// Reads needs as an object, a `NAME=AMOUNT` string, or a list of such strings.
pub(crate) fn deserialize_needs<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<NeedList>>, D::Error> {
    let texts = Option::<Pairs<Count>>::deserialize(deserializer)?.map(|pairs| match pairs {
        Pairs::One(text) => vec![text],
        Pairs::Many(texts) => texts,
        Pairs::Object(pairs) => non_null_members(pairs)
            .map(|(name, amount)| format!("{name}={}", amount.into_string()))
            .collect(),
    });
    let parse =
        |texts: Vec<String>| texts.iter().map(|text| text.parse()).collect::<Result<_, String>>();
    texts.map(parse).transpose().map_err(D::Error::custom)
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected an object of strings, or a list of NAME=VALUE")]
enum Pairs<V = Word> {
    One(String),
    Many(Vec<String>),
    Object(BTreeMap<String, Option<V>>),
}

/// Skips the members whose value is `null`.
fn non_null_members<V>(object: BTreeMap<String, Option<V>>) -> impl Iterator<Item = (String, V)> {
    object.into_iter().filter_map(|(name, value)| Some((name, value?)))
}

/// Reads a whole number. Also accepts `3.0`, because data analysis tools use floats for any column
/// with an empty cell.
pub(crate) fn deserialize_whole_number<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: Display>,
{
    Option::<Count>::deserialize(deserializer)?
        .map(Count::parse)
        .transpose()
        .map_err(D::Error::custom)
}

pub(super) fn deserialize_milliseconds<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<u64>, D::Error> {
    let invalid = || D::Error::custom("expected a whole number of milliseconds, such as 30000");
    let count = Option::<Count>::deserialize(deserializer)?;
    count.map(|count| count.parse().ok().ok_or_else(invalid)).transpose()
}

/// Reads one whole number, or a list of them.
pub(super) fn deserialize_whole_numbers<'de, D, T>(
    deserializer: D,
) -> Result<Option<Vec<T>>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: Display>,
{
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a whole number, or a list of them")]
    enum Counts {
        One(Count),
        Many(Vec<Count>),
    }
    let counts = match Option::deserialize(deserializer)? {
        None => return Ok(None),
        Some(Counts::One(count)) => vec![count],
        Some(Counts::Many(counts)) => counts,
    };
    counts
        .into_iter()
        .map(Count::parse)
        .collect::<Result<_, _>>()
        .map(Some)
        .map_err(D::Error::custom)
}

/// Reads a list of arguments, or a program name alone. Rejects a single string that a shell would
/// split into several words.
pub(super) fn deserialize_command<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<String>>, D::Error> {
    struct Command;

    impl<'de> Visitor<'de> for Command {
        type Value = Option<Vec<String>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(r#"a list of words, such as ["echo","hello"]"#)
        }

        fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
            if text.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c)) {
                return Ok(Some(vec![text.into()]));
            }
            let line =
                serde_json::Value::from(if text.len() > QUOTED_BYTES_MAX { "..." } else { text });
            Err(E::custom(format!(
                r#"expected a list of words; for a shell command line, write ["sh","-c",{line}]"#
            )))
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut words = Vec::new();
            while let Some(word) = list.next_element::<Word>()? {
                words.push(word.into_string());
            }
            Ok(Some(words))
        }
    }

    deserializer.deserialize_any(Command)
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a whole number")]
enum Count {
    Number(f64),
    Text(String),
}

impl Count {
    fn into_string(self) -> String {
        match self {
            Self::Number(number) => number.to_string(),
            Self::Text(text) => text,
        }
    }

    fn parse<T: FromStr>(self) -> Result<T, T::Err> {
        match self {
            Self::Number(number) => number.to_string().parse(),
            Self::Text(text) => text.trim().strip_suffix(".0").unwrap_or(text.trim()).parse(),
        }
    }
}

/// A scalar. Fractions and numbers beyond 64 bits must be strings, because parsing would alter
/// them.
#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected a string or a whole number; put other values in double quotes"
)]
enum Word {
    Text(String),
    Number(u64),
    Negative(i64),
}

impl Word {
    fn into_string(self) -> String {
        match self {
            Self::Text(text) => text,
            Self::Number(number) => number.to_string(),
            Self::Negative(number) => number.to_string(),
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string, or a list of strings")]
enum Words {
    One(Word),
    Many(Vec<Word>),
}
