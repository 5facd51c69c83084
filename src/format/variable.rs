//! Parses `NAME=VALUE` or `NAME`. A bare `NAME` takes its value from the caller's environment.

use std::env::{self, VarError};
use std::fmt;
use std::str::FromStr;

use crate::jobs::options::variable_fault;

/// `--here` repeats each GPU variable under this prefix, so that a worker can tell it from one of
/// `--env`. Such a mark counts only while both have the same value.
pub(crate) const INHERITED_PREFIX: &str = "RAFTQ_INHERITED_";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variable {
    pub name: String,
    pub value: Option<String>,
}

impl Variable {
    /// Returns the value, falling back to this process's environment. Never call this for a
    /// variable received over the network, because that would leak the node's environment.
    pub fn value_here(&self) -> Result<String, String> {
        let name = &self.name;
        self.value.clone().map_or_else(|| env::var(name), Ok).map_err(|error| match error {
            VarError::NotPresent => {
                format!("{name} is not set here: export it, or write {name}=VALUE")
            }
            VarError::NotUnicode(_) => {
                format!("the value of {name} is not UTF-8: encode it, with base64 for example")
            }
        })
    }
}

impl FromStr for Variable {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) =
            text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
        match variable_fault(name, value.unwrap_or_default()) {
            Some(fault) => Err(fault),
            None => Ok(Self { name: name.into(), value: value.map(String::from) }),
        }
    }
}

impl fmt::Display for Variable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        self.value.iter().try_for_each(|value| write!(f, "={value}"))
    }
}
