//! The search of the jobs page, which also looks into the errors of the jobs that pass a filter.

use std::ops::ControlFlow;

use crate::format::times;
use crate::jobs::filter::{Filter, Order};
use crate::jobs::job::Status;
use crate::jobs::job::waiting::WaitKind;
use crate::jobs::text_search;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::web::api;
use crate::web::pages::layout::Zone;
use crate::web::pages::search::scan::{Budget, ScanResult, find_jobs, scan_jobs};
use crate::web::pages::search::text::SearchText;
use crate::web::pages::search::{Count, State, failure};
use crate::web::query::Query;
use crate::wire::message::Refusal;

/// The names of the filters, in URLs and in the search box.
pub(crate) const FILTER_NAMES: [&str; 15] = [
    "status", "queue", "group", "cron", "batch", "meta", "worker", "tag", "text", "since", "until",
    "cause", "owner", "wait", "signal",
];

/// Query parameters as the user typed them.
#[derive(Clone, Debug, Default)]
pub(crate) struct QueryParams(Vec<(&'static str, String)>);

impl QueryParams {
    /// Copies parameters from a query, without consuming them.
    pub(crate) fn copy_from_query(query: &Query, names: &[&'static str]) -> Self {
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
        self.without(name).with_added(name, value)
    }

    /// Like [`Self::with`], but keeps the other values of the parameter.
    pub(crate) fn with_added(mut self, name: &'static str, value: impl ToString) -> Self {
        self.0.push((name, value.to_string()));
        self
    }

    /// Selects a state or `pending`. Waits have a parameter of their own.
    pub(crate) fn with_state(&self, name: &str) -> Self {
        match name.parse().ok().and_then(State::wait_kind) {
            Some(kind) => self.without_state().with("wait", kind.as_str()),
            None => self.without_state().with("status", name),
        }
    }

    pub(crate) fn without_state(&self) -> Self {
        self.without("status").without("wait")
    }

    pub(crate) fn without_pair(&self, name: &str, value: &str) -> Self {
        Self(self.0.iter().filter(|it| it.0 != name || it.1 != value).cloned().collect())
    }

    pub(crate) fn without(&self, name: &str) -> Self {
        Self(self.0.iter().filter(|(other, _)| *other != name).cloned().collect())
    }

    pub(crate) fn to_query_string(&self) -> String {
        form_urlencoded::Serializer::new(String::new()).extend_pairs(self.pairs()).finish()
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Search {
    /// The part that the state machine evaluates.
    pub(crate) base: Filter,
    pub(crate) terms: QueryParams,
    text: Option<SearchText>,
    /// See [`failure::failure_grouping_key`].
    cause: Option<String>,
}

impl From<Filter> for Search {
    fn from(base: Filter) -> Self {
        let order = if base.newest { Order::Submission } else { Order::Id };
        Self { base: Filter { order, ..base }, ..Self::default() }
    }
}

impl Search {
    pub(crate) fn parse(query: &mut Query, zone: &Zone) -> Result<Self, Refusal> {
        let terms = QueryParams::copy_from_query(query, &FILTER_NAMES);
        let (state, kind) = (query.by("status", str::parse)?, query.by("wait", parse_wait_kind)?);
        if kind.is_some() && state.is_some_and(|state| state != State::Pending) {
            return Err(Refusal::invalid("specify status or wait, not both"));
        }
        let state = kind.map(WaitKind::state).or(state);
        let (status, state) = (state.map(State::status), state.filter(|it| *it != State::Pending));
        let text = query
            .by("text", |text| text_search::fault(text).map_or(Ok(SearchText::new(text)), Err))?;
        let since_ms = query.by("since", |time| zone.parse_past_time(time))?;
        let until_ms = query.by("until", |time| zone.parse_past_time(time))?;
        let cause = query.text("cause")?;
        let base = Filter { status, state, since_ms, until_ms, ..api::jobs::parse_filter(query)? };
        Ok(Self { terms, text, cause, ..Self::from(base) })
    }

    /// Returns whether the filter has no terms except a status and a queue.
    pub(crate) fn has_only_status_and_queue(&self) -> bool {
        self.terms.without_state().without("queue").is_empty()
    }

    /// Returns whether a job in `state` can match.
    pub(crate) fn can_match_state(&self, state: State) -> bool {
        self.base.status.is_none_or(|status| state.status() == status)
            && self.base.state.is_none_or(|wanted| state == wanted)
    }

    /// Returns the terms with absolute times, because `10m` will mean another time later.
    pub(crate) fn terms_with_absolute_times(&self) -> QueryParams {
        let mut terms = self.terms.clone();
        for (name, time) in [("since", self.base.since_ms), ("until", self.base.until_ms)] {
            if let Some(time) = time {
                terms = terms.with(name, times::written(time));
            }
        }
        terms
    }

    /// Returns one page of jobs. `total` is the number of matching jobs, if it is known.
    pub(crate) fn find_page<'a>(&self, machine: &'a Machine, total: Option<u64>) -> ScanResult<'a> {
        let budget = if total.is_some() { Budget::COUNTED } else { Budget::PAGE };
        find_jobs(machine, &self.base, budget, total, |job| self.matches_cause_and_text(job))
    }

    /// Returns up to `limit` matching jobs that are also `eligible`, by id, which is faster.
    pub(crate) fn find_eligible<'a>(
        &self,
        machine: &'a Machine,
        limit: usize,
        budget: Budget,
        eligible: impl Fn(&Job) -> bool,
    ) -> ScanResult<'a> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let base = Filter { limit, order: Order::Id, ..self.base.clone() };
        find_jobs(machine, &base, budget, None, |job| {
            eligible(job) && self.matches_cause_and_text(job)
        })
    }

    /// Counts the jobs that would match in each of [`State::ALL`].
    pub(crate) fn count_by_state(&self, machine: &Machine) -> [Count; State::ALL.len()] {
        let mut counts = State::ALL.map(|state| (state, Count { value: 0, is_partial: false }));
        let exists = |status: &Status| machine.count(*status, self.base.queue.as_ref()) > 0;
        // With one scan per status, many completed jobs cannot hide the older failed ones.
        for status in Status::ALL.into_iter().filter(exists) {
            let all = Filter { after: None, state: None, order: Order::Id, ..self.base.clone() };
            let filter = Filter { status: Some(status), ..all };
            let mut left = machine.count(status, self.base.queue.as_ref());
            let rest = scan_jobs(machine, &filter, Budget::COUNT, |job| {
                let own = counts.iter_mut().find(|(state, _)| *state == State::from_job(job));
                if let Some((_, count)) = own.filter(|_| self.matches_cause_and_text(job)) {
                    count.value += 1;
                }
                left = left.saturating_sub(1);
                if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            for (_, count) in counts.iter_mut().filter(|(state, _)| state.status() == status) {
                count.is_partial = rest.is_some();
            }
        }
        counts.map(|(_, count)| count)
    }

    fn matches_cause_and_text(&self, job: &Job) -> bool {
        self.cause
            .as_ref()
            .is_none_or(|cause| failure::failure_grouping_key(job).as_ref() == Some(cause))
            && self.text.as_ref().is_none_or(|text| text.occurs_in(job))
    }
}

fn parse_wait_kind(word: &str) -> Result<WaitKind, String> {
    WaitKind::ALL
        .into_iter()
        .find(|kind| kind.as_str() == word)
        .ok_or("expected signal or sleep".into())
}
