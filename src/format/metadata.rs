//! Parses metadata entries and output limits on the command line and in JSON.

use std::fmt;
use std::str::FromStr;

use crate::format::values;
use crate::jobs::metadata::{Metadata, entry_validation_error};
use crate::jobs::output_limit::invalid_keep_output_error;

/// One metadata entry, written `NAME=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MetaEntry {
    pub name: String,
    pub value: String,
}

impl MetaEntry {
    pub(crate) fn new(name: String, value: String) -> Result<Self, String> {
        entry_validation_error(&name, &value).map_or(Ok(Self { name, value }), Err)
    }
}

impl FromStr for MetaEntry {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
        Self::new(name.into(), value.into())
    }
}

impl fmt::Display for MetaEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.value)
    }
}

/// Builds a list filter. A job has one value per name, so two different values are an error.
pub(crate) fn meta_filter(entries: &[MetaEntry]) -> Result<Metadata, String> {
    let meta: Metadata = entries.iter().map(|it| (&*it.name, &*it.value)).collect();
    match entries.iter().find(|it| meta.get(&it.name) != Some(&it.value)) {
        Some(it) => Err(format!("meta: {} is given with two values: keep one", it.name)),
        None => meta.validation_error().map_or(Ok(meta), Err),
    }
}

/// The value of `keep-output`, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputSize(pub(crate) u32);

impl FromStr for OutputSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bytes = values::size(text)?;
        invalid_keep_output_error(bytes)
            .map_or(Ok(Self(u32::try_from(bytes).unwrap_or(u32::MAX))), Err)
    }
}

impl fmt::Display for OutputSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
