//! The filter of the jobs page. It extends the API's filter with states and errors.

use crate::format::times;
use crate::jobs::job::Status;
use crate::jobs::text_search::{self, Text};
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::queue::query::list::Filter;
use crate::web::pages::widgets::body::task_name;

use crate::web::api;
use crate::web::pages::layout::Zone;
use crate::web::pages::search::scan::{Budget, Found, find};
use crate::web::pages::search::{State, failure};
use crate::web::query::Query;
use crate::wire::message::Refusal;

/// The names of the filters, in URLs and in the search box.
pub(crate) const FILTER_NAMES: [&str; 12] = [
    "status", "queue", "group", "cron", "batch", "meta", "worker", "tag", "text", "since", "until",
    "cause",
];

/// Query parameters as the user typed them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Terms(Vec<(&'static str, String)>);

impl Terms {
    /// Copies parameters from a query, without consuming them.
    pub(crate) fn peek(query: &Query, names: &[&'static str]) -> Self {
        let mut query = query.clone();
        let pairs = |&name: &&'static str| query.all(name).into_iter().map(move |it| (name, it));
        Self(names.iter().flat_map(pairs).collect())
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
        self.without(name).and(name, value)
    }

    /// Like [`Self::with`], but keeps the other values of the parameter.
    pub(crate) fn and(mut self, name: &'static str, value: impl ToString) -> Self {
        self.0.push((name, value.to_string()));
        self
    }

    pub(crate) fn without_pair(&self, name: &str, value: &str) -> Self {
        Self(self.0.iter().filter(|it| it.0 != name || it.1 != value).cloned().collect())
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
    /// Text in the command, the payload, the task name, the group, the cron's name or an error.
    text: Option<Text>,
    /// See [`failure::cause`].
    cause: Option<String>,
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
        let cause = query.text("cause")?;
        let base = Filter { status, since, until, ..api::jobs::filter(query)? };
        Ok(Self { base, state: state.flatten(), terms, text, cause })
    }

    /// Returns whether the filter has no terms except a status and a queue.
    pub(crate) fn is_countable(&self) -> bool {
        self.terms.without("status").without("queue").is_empty()
    }

    /// Returns whether a job in `state` can match.
    pub(crate) fn admits(&self, state: State) -> bool {
        self.base.status.is_none_or(|status| state.status() == status)
            && self.state.is_none_or(|wanted| state == wanted)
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
    let is_in = |other: &str| text.is_in_payload(other.as_bytes());
    task_name(job.options()).is_some_and(is_in)
        || job.group().is_some_and(|group| is_in(group.as_str()))
        || job.options().cron.as_ref().is_some_and(|cron| is_in(cron.name.as_str()))
        || job.ending.as_ref().and_then(|ending| ending.error.as_deref()).is_some_and(is_in)
        || failure::summary(job).is_some_and(|summary| is_in(&summary))
        || job.whole().is_some_and(|body| match job.kind {
            Kind::Command => text.is_in_words(&body),
            Kind::Payload => text.is_in_payload(&body),
        })
}
