//! References to jobs: full ids, partial ids, or a file of ids.

use std::fmt;
use std::str::FromStr;

use serde::Deserialize;

use crate::jobs::text_search::IdPart;
use crate::types::{IdError, JobId, bare_id};

/// An argument that refers to jobs. Only the command line resolves partial ids and reads files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Named {
    /// Full ids, separated by spaces or commas.
    Whole(Vec<JobId>),
    /// The start or the end of an id.
    Part(IdPart),
    /// `@FILE`.
    File(String),
    /// `-`.
    Stdin,
}

impl Named {
    /// Returns the full ids, or an error for a partial id or a file.
    pub fn whole(&self) -> Result<&[JobId], String> {
        match self {
            Self::Whole(ids) => Ok(ids),
            Self::Part(_) | Self::File(_) | Self::Stdin => Err(format!("`{self}`: here {IdError}")),
        }
    }

    /// Parses a line of an id file. The file may contain text or JSON output from `list`, `wait` or
    /// `submit`. Returns `None` for a heading, comment or empty line.
    pub fn of_line(line: &str) -> Result<Option<Self>, String> {
        #[derive(Deserialize)]
        struct Object {
            id: String,
        }
        let line = line.trim();
        let (first, rest) = line.split_once("  ").unwrap_or((line, ""));
        if line.is_empty() || line.starts_with('#') || bare_id(first).eq_ignore_ascii_case("id") {
            return Ok(None);
        }
        // Use only a row's first column, because its command or error may mention other jobs.
        let is_row = split_words(rest).any(|word| Self::parse_ids(word).is_none());
        let named = match serde_json::from_str(line) {
            Ok(Object { id }) => Self::parse_ids(&id),
            Err(_) => Self::parse_ids(if is_row { first } else { line }),
        };
        named.map(Some).ok_or_else(|| format!("{IdError}; write one id per line"))
    }

    fn parse_ids(text: &str) -> Option<Self> {
        let several =
            || split_words(text).map(|word| word.parse().ok()).collect::<Option<Vec<_>>>();
        let ids = text.parse().ok().map(|id| vec![id]).or_else(several);
        ids.filter(|ids| !ids.is_empty())
            .map(Self::Whole)
            .or_else(|| IdPart::new(&bare_id(text)).map(Self::Part))
    }
}

impl From<JobId> for Named {
    fn from(id: JobId) -> Self {
        Self::Whole(vec![id])
    }
}

impl FromStr for Named {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix('@') {
None if text == "-" => Ok(Self::Stdin),
Some("-") => Ok(Self::Stdin),
Some(path) => Ok(Self::File(path.into())),
None => Self::parse_ids(text).ok_or_else(|| format!("{IdError}. The command line also accepts the last 8 digits of an id. To read a list of ids, use @FILE, or - for stdin")),
}
    }
}

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(ids) => {
                f.write_str(&ids.iter().map(JobId::to_string).collect::<Vec<_>>().join(","))
            }
            Self::Part(part) => part.fmt(f),
            Self::File(path) => write!(f, "@{path}"),
            Self::Stdin => f.write_str("-"),
        }
    }
}

fn split_words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty())
}
