//! Validates, measures and decodes a command's environment variables.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};

/// Variables that do not fit a map are encoded as the list `env_list`.
pub const ENV_COUNT_MAX: usize = 1024;

/// Variables that only the worker may set.
pub const ENV_RESERVED: [&str; 5] =
    ["RAFTQ_JOB_ID", "RAFTQ_ATTEMPT", "RAFTQ_FENCE", "RAFTQ_QUEUE", "RAFTQ_GUARD"];

/// The overhead of each variable in bytes, in addition to its name and value.
pub(crate) const VARIABLE_BYTES: usize = 128;

/// Stands for a value that the reader may not see. The zero byte makes it an invalid value in every
/// release, so no node stores it if a client submits what it has read.
pub(crate) const HIDDEN_VALUE: &str = "\0(hidden)";

/// What people see instead. A shell that drops the zero byte leaves the same text.
pub(crate) const HIDDEN_TEXT: &str = "(hidden)";

/// Why a variable cannot have either of those values.
pub(super) const HIDDEN_FAULT: &str = "has the placeholder of a value that only the owner and \
    admins can read: set the real value";

/// Maximum length of a variable name in an error message.
const QUOTED_CHARS_MAX: usize = 64;

/// Returns the total length of the names and values.
pub(super) fn text_bytes(env: &BTreeMap<String, String>) -> usize {
    env.iter().map(|(name, value)| name.len() + value.len()).sum()
}

/// Returns an error message if the variable is invalid.
#[must_use]
pub fn variable_fault(name: &str, value: &str) -> Option<String> {
    let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let why = if !is_name {
        "is not the name of a variable: use letters, digits and _, and do not start with a digit"
    } else if ENV_RESERVED.contains(&name) {
        "is set by the worker: choose another name"
    } else if value == HIDDEN_VALUE {
        HIDDEN_FAULT
    } else if value.contains('\0') {
        "has a zero byte in its value: pass binary data on stdin"
    } else {
        return None;
    };
    let quoted: String = name.chars().take(QUOTED_CHARS_MAX).collect();
    Some(format!("{quoted:?} {why}"))
}

/// Deserializes at most [`ENV_COUNT_MAX`] variables, because a variable takes far more space in
/// memory than on the wire.
pub(super) fn deserialize_variables<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    struct Variables;
    impl<'de> Visitor<'de> for Variables {
        type Value = BTreeMap<String, String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map from variable names to values, or a list of NAME=VALUE")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut env = BTreeMap::new();
            while let Some((name, value)) = map.next_entry()? {
                add_variable(&mut env, name, value).map_err(A::Error::custom)?;
            }
            Ok(env)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut env = BTreeMap::new();
            while let Some(text) = list.next_element::<String>()? {
                let invalid = || A::Error::custom("env_list: expected NAME=VALUE");
                let (name, value) = text.split_once('=').ok_or_else(invalid)?;
                add_variable(&mut env, name.into(), value.into()).map_err(A::Error::custom)?;
            }
            Ok(env)
        }
    }
    deserializer.deserialize_any(Variables)
}

fn add_variable(
    env: &mut BTreeMap<String, String>,
    name: String,
    value: String,
) -> Result<(), String> {
    if env.len() == ENV_COUNT_MAX {
        return Err(format!("env: at most {ENV_COUNT_MAX} variables are allowed"));
    }
    env.insert(name, value).map_or(Ok(()), |_| Err("env: a variable is set twice".into()))
}
