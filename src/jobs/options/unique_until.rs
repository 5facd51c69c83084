//! The value of the option `unique_until`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// When a job releases its unique key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum UniqueUntil {
    /// When the job finishes.
    #[default]
    Finished,
    /// When the job first starts. One more job with the key can then be submitted, and waits until
    /// this job has finished.
    Started,
}

impl UniqueUntil {
    /// Returns the name that users write.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Finished => "finished",
            Self::Started => "started",
        }
    }
}

impl fmt::Display for UniqueUntil {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for UniqueUntil {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        let known = [Self::Finished, Self::Started].into_iter().find(|it| it.as_str() == word);
        known.ok_or_else(|| format!("invalid value `{word}`: expected started or finished"))
    }
}
