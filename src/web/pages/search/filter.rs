//! The filter of the jobs page. It extends the API's filter with states, errors and batches.

use crate::format::times;
use crate::jobs::job::Status;
use crate::jobs::text_search::{self, Text};
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::queue::query::list::Filter;
use crate::types::JobId;
use crate::web::api;
use crate::web::pages::layout::Zone;
use crate::web::pages::search::scan::{Budget, Found, find};
use crate::web::pages::search::{State, failure};
use crate::web::query::Query;
use crate::wire::message::Refusal;

/// The names of the filters, in URLs and in the search box.
pub(crate) const FILTER_NAMES: [&str; 9] =
    ["status", "queue", "worker", "tag", "text", "since", "until", "batch", "cause"];

/// Query parameters as the user typed them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Terms(Vec<(&'static str, String)>);

impl Terms {
    /// Copies parameters from a query, without consuming them.
    pub(crate) fn peek(query: &Query, names: &[&'static str]) -> Self {
        Self(names.iter().filter_map(|name| Some((*name, query.peek(name)?.to_owned()))).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// Returns a value, or an empty string.
    pub(crate) fn value(&self, name: &str) -> &str {
        self.pairs().find(|(other, _)| *other == name).map(|(_, value)| value).unwrap_or_default()
    }

    pub(crate) fn with(&self, name: &'static str, value: impl ToString) -> Self {
        let mut terms = self.without(name);
        terms.0.push((name, value.to_string()));
        terms
    }

    pub(crate) fn without(&self, name: &str) -> Self {
        Self(self.0.iter().filter(|(other, _)| *other != name).cloned().collect())
    }

    pub(crate) fn query(&self) -> String {
        form_urlencoded::Serializer::new(String::new()).extend_pairs(self.pairs()).finish()
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct JobFilter {
    /// The part that the state machine evaluates.
    pub(crate) base: Filter,
    pub(crate) state: Option<State>,
    pub(crate) terms: Terms,
    /// Text in the command, the payload or an error.
    text: Option<Text>,
    /// See [`failure::cause`].
    cause: Option<String>,
    batch: Option<JobId>,
}

impl From<Filter> for JobFilter {
    fn from(base: Filter) -> Self {
        Self { base, ..Self::default() }
    }
}

impl JobFilter {
    pub(crate) fn parse(query: &mut Query, zone: &Zone) -> Result<Self, Refusal> {
        let terms = Terms::peek(query, &FILTER_NAMES);
        let state = query.by("status", parse_state)?;
        let status = state.map(|state| state.map_or(Status::Pending, State::status));
        let text =
            query.by("text", |text| text_search::fault(text).map_or(Ok(Text::new(text)), Err))?;
        let since = query.by("since", |time| zone.parse_past(time))?;
        let until = query.by("until", |time| zone.parse_past(time))?;
        let (cause, batch) = (query.text("cause")?, query.get("batch")?);
        let base = Filter { status, since, until, ..api::jobs::filter(query)? };
        Ok(Self { base, state: state.flatten(), terms, text, cause, batch })
    }

    /// Returns whether the filter has no terms except a status and a queue.
    pub(crate) fn is_countable(&self) -> bool {
        self.terms.without("status").without("queue").is_empty()
    }

    /// Returns the terms with absolute times, because `10m` will mean another time later.
    pub(crate) fn absolute_terms(&self) -> Terms {
        let mut terms = self.terms.clone();
        for (name, time) in [("since", self.base.since), ("until", self.base.until)] {
            if let Some(time) = time {
                terms = terms.with(name, times::written(time));
            }
        }
        terms
    }

    /// Returns one page of jobs. `total` is the number of matching jobs, if it is known.
    pub(crate) fn page<'a>(&self, machine: &'a Machine, total: Option<u64>) -> Found<'a> {
        find(machine, &self.base, Budget::PAGE, total, |job| self.matches(job))
    }

    /// Returns up to `limit` matching jobs that are also `eligible`.
    pub(crate) fn select<'a>(
        &self,
        machine: &'a Machine,
        limit: usize,
        budget: Budget,
        eligible: impl Fn(&Job) -> bool,
    ) -> Found<'a> {
        let base = Filter { limit, ..self.base.clone() };
        find(machine, &base, budget, None, |job| eligible(job) && self.matches(job))
    }

    fn matches(&self, job: &Job) -> bool {
        self.state.is_none_or(|state| State::of(job) == state)
            && self.batch.is_none_or(|batch| job.options().batch == Some(batch))
            && self.cause.as_ref().is_none_or(|cause| failure::cause(job).as_ref() == Some(cause))
            && self.text.as_ref().is_none_or(|text| contains(job, text))
    }
}

/// Parses a state. Returns `None` for `pending`, which covers four states.
fn parse_state(name: &str) -> Result<Option<State>, String> {
    if matches!(name, "pending" | "waiting") {
        return Ok(None);
    }
    State::ALL.into_iter().find(|state| state.name() == name).map(Some).ok_or_else(|| {
        format!("expected one of pending, {}", State::ALL.map(State::name).join(", "))
    })
}

fn contains(job: &Job, text: &Text) -> bool {
    let is_in = |error: &str| text.is_in_payload(error.as_bytes());
    job.ending.as_ref().and_then(|ending| ending.error.as_deref()).is_some_and(is_in)
        || failure::summary(job).is_some_and(|summary| is_in(&summary))
        || job.whole().is_some_and(|body| match job.kind {
            Kind::Command => text.is_in_words(&body),
            Kind::Payload => text.is_in_payload(&body),
        })
}
