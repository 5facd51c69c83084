//! The options that correct an existing job, as flags, JSON keys and form fields.

use std::fmt;
use std::str::FromStr;

use clap::Args;

use crate::format::display::quote;
use crate::format::job_options::{Pause, Priority};
use crate::format::resources::NeedList;
use crate::jobs::dependencies::array::ELEMENTS_MAX;
use crate::jobs::duration::format_ms;
use crate::jobs::job::correction::Correction;
use crate::jobs::options::Tags;
use crate::types::Tag;

/// New options for a job; `None` keeps an option as it is.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "New job options")]
pub struct CorrectionOptions {
    /// Change the amount of a resource, such as mem=8GiB. The job's other needs stay, and an amount
    /// of 0 removes the need. Repeatable.
    #[arg(long, value_name = "NAME=AMOUNT")]
    pub(crate) need: Option<Vec<NeedList>>,

    /// Change the number of slots that the job takes.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) slots: Option<u32>,

    /// Change the time limit for one attempt, or remove it with `none`.
    #[arg(long, value_name = "DUR|none", allow_hyphen_values = true)]
    pub(crate) job_timeout: Option<TimeLimit>,

    /// Change the priority.
    #[arg(long, value_name = "0..9", allow_negative_numbers = true)]
    pub(crate) priority: Option<Priority>,

    /// Replace all tags of the job, or remove them with ''. Repeatable.
    #[arg(long = "tag", value_name = "TAG")]
    pub(crate) tags: Option<Vec<TagOrNothing>>,

    /// Change how many elements of an array run at once, or remove the limit with `none`.
    #[arg(long, value_name = "N|none", allow_negative_numbers = true)]
    pub(crate) array_limit: Option<ArrayLimit>,
}

impl CorrectionOptions {
    /// Validates the options. The result is empty if none is set.
    pub(crate) fn to_correction(&self) -> Result<Correction, String> {
        let needs = self.need.iter().flatten().flat_map(|list| list.0.iter());
        let tags = |tags: &Vec<TagOrNothing>| Tags::new(tags.iter().filter_map(|it| it.0.clone()));
        let correction = Correction {
            priority: self.priority.map(|priority| priority.0),
            timeout_ms: self.job_timeout.map(|limit| limit.0),
            tags: self.tags.as_ref().map(tags),
            slots: self.slots,
            need: needs.map(|(name, amount)| (name.to_owned(), amount)).collect(),
            array_limit: self.array_limit.map(|limit| limit.0.unwrap_or(0)),
        };
        let fault = if correction.is_empty() { None } else { correction.validation_error() };
        fault.map_or(Ok(correction), Err)
    }

    /// Returns the equivalent flags, each preceded by a space.
    pub(crate) fn format_flags(&self) -> String {
        let limit = |TimeLimit(ms)| if ms == 0 { "none".into() } else { format_ms(ms) };
        let tag = |tag: &TagOrNothing| tag.0.as_ref().map_or("", Tag::as_str).to_owned();
        let needs = self.need.iter().flatten().map(|list| ("need", list.to_string()));
        let all = needs
            .chain(self.slots.map(|slots| ("slots", slots.to_string())))
            .chain(self.job_timeout.map(|it| ("job-timeout", limit(it))))
            .chain(self.priority.map(|priority| ("priority", priority.to_string())))
            .chain(self.array_limit.map(|limit| ("array-limit", limit.to_string())))
            .chain(self.tags.iter().flatten().map(|it| ("tag", tag(it))));
        all.map(|(name, value)| format!(" --{name} {}", quote(&value))).collect::<Vec<_>>().concat()
    }
}

/// A time limit in milliseconds, or 0 for `none`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimit(u64);

impl FromStr for TimeLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self(0));
        }
        match text.parse()? {
            Pause(0) => Err("must be greater than zero: write `none` for no limit".into()),
            Pause(ms) => Ok(Self(ms)),
        }
    }
}

/// A tag, or the empty text.
#[derive(Clone, Debug)]
pub(crate) struct TagOrNothing(Option<Tag>);

impl FromStr for TagOrNothing {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let tag = (!text.is_empty()).then(|| Tag::new(text)).transpose();
        tag.map(Self).map_err(|error| error.to_string())
    }
}

/// How many elements of an array may run at once, or `none`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArrayLimit(pub(crate) Option<u32>);

impl FromStr for ArrayLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(limit @ 1..=ELEMENTS_MAX) => Ok(Self(Some(limit))),
            _ if text == "none" => Ok(Self(None)),
            _ => Err(format!("invalid limit `{text}`: expected 1 to {ELEMENTS_MAX}, or none")),
        }
    }
}

impl fmt::Display for ArrayLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(limit) => limit.fmt(f),
            None => f.write_str("none"),
        }
    }
}
