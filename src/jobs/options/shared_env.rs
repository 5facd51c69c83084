//! The variables that an array's elements have in common, which the cluster stores once.
//!
//! Only the log and the state machine share variables. A setup serializes with all of its
//! variables, so an element has the same identity whether or not it shares some.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::variables::{deserialize_variables, text_bytes, variable_fault};

/// A stored set of variables.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedEnv {
    /// The next job's sequence number at the time when the set was stored. Never reused.
    pub(crate) id: u64,
    pub(crate) variables: Arc<ValidVariables>,
}

#[cfg(feature = "server")]
impl SharedEnv {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.variables.text_bytes + self.variables.map.len() * super::variables::VARIABLE_BYTES
    }
}

/// Where the elements in a log entry get their shared variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharedEnvSource {
    New(Arc<ValidVariables>),
    /// The id of the set that earlier elements use.
    Stored(u64),
}

/// Variables that were validated and measured once, for all elements.
#[derive(Debug, PartialEq, Eq)]
pub struct ValidVariables {
    map: BTreeMap<String, String>,
    text_bytes: usize,
}

impl ValidVariables {
    pub(crate) fn new(map: BTreeMap<String, String>) -> Result<Self, String> {
        match map.iter().find_map(|(name, value)| variable_fault(name, value)) {
            Some(error) => Err(error),
            None => Ok(Self { text_bytes: text_bytes(&map), map }),
        }
    }

    pub(crate) fn as_map(&self) -> &BTreeMap<String, String> {
        &self.map
    }

    pub(crate) fn text_bytes(&self) -> usize {
        self.text_bytes
    }
}

/// A list of `NAME=VALUE`, because the decoder limits the entries of a map.
impl Serialize for ValidVariables {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.map.iter().map(|(name, value)| format!("{name}={value}")))
    }
}

impl<'de> Deserialize<'de> for ValidVariables {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(deserialize_variables(deserializer)?).map_err(D::Error::custom)
    }
}
