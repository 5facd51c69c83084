//! Selects the jobs of a list, for frames, HTTP, text mode and the pages.

use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::jobs::job::Status;
use crate::jobs::job::waiting::WaitFilter;
#[cfg(feature = "server")]
use crate::jobs::job::waiting::WaitKind;
use crate::jobs::metadata::Metadata;
use crate::jobs::text_search;
use crate::types::{CronName, GroupName, JobId, Millis, QueueName, Tag, WorkerId};

/// Which jobs to list. A job must meet every condition.
///
/// Releases add fields, so end a literal with `..Default::default()`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Filter {
    /// Only jobs with this status.
    #[serde(skip)]
    pub status: Option<Status>,
    /// Only jobs in this state, which can be narrower than a status. Nodes before 0.9.0 reject the
    /// states that divide `pending`.
    #[serde(rename = "status")]
    pub state: Option<State>,
    /// Only jobs of this queue.
    pub queue: Option<QueueName>,
    /// Only jobs that are running on this worker, or last ran on it.
    pub worker: Option<WorkerId>,
    /// Start after this job, or at this cursor of the previous page.
    pub after: Option<JobId>,
    /// Page size; 0 means 100.
    pub limit: u32,
    /// Only jobs that require this tag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<Tag>,
    /// Only jobs whose command or UTF-8 payload contains this text, ignoring case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Only jobs submitted at or after this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<Millis>,
    /// Only jobs submitted at or before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<Millis>,
    /// Only jobs whose id starts or ends with this text, which has 4 to 31 hexadecimal digits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id_part: Option<String>,
    /// List the most recently submitted jobs first.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub newest: bool,
    /// Include `JobView::preview`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub previews: bool,
    /// Only the members of this callback's batch, in submission order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<JobId>,
    /// Only jobs that this cron submitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cron: Option<CronName>,
    /// Only jobs that have all of this metadata.
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    pub meta: Metadata,
    /// Only jobs of this group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    /// Only the commands that this person owns, in submission order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<GroupName>,
    /// Only jobs that such a wait holds. The response then has each job's wait.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<WaitFilter>,
    /// The sort key, which `newest` reverses. A client chooses it in `Filter::into_request`.
    #[doc(hidden)]
    #[serde(skip)]
    pub order: Order,
}

/// A state is encoded in the key `status`, so that an older node rejects it and cannot ignore it.
impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let state = self.state.or(self.status.map(State::from));
        Self::serialize(&Self { state, ..self.clone() }, to)
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let filter = Self::deserialize(from)?;
        let status = filter.state.map(State::status);
        let state = filter.state.filter(|state| state.is_part_of_pending());
        Ok(Self { status, state, ..filter })
    }
}

impl Filter {
    /// Selects jobs by what a user gives as a status and as a signal.
    #[cfg(feature = "server")]
    pub(crate) fn selecting(state: Option<State>, signal: Option<String>) -> Result<Self, String> {
        let kind = state.and_then(State::wait_kind);
        let other = state.filter(|state| kind.is_none() && *state != State::Pending);
        if let (Some(other), Some(_)) = (other, &signal) {
            return Err(format!("a {} job waits for no signal: omit the status", other.as_str()));
        }
        let wait = (kind.is_some() || signal.is_some()).then_some(WaitFilter { kind, signal });
        let (status, state) =
            (state.map(State::status), other.filter(|it| it.is_part_of_pending()));
        let filter = Self { status, state, wait, ..Self::default() };
        filter.fault().map_or(Ok(filter), Err)
    }

    /// Returns an error message if the filter is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        if self.id_part.as_deref().is_some_and(|part| text_search::IdPart::new(part).is_none()) {
            return Some("a partial id must be 4 to 31 hexadecimal digits".into());
        }
        let fault = self.text.as_deref().and_then(text_search::fault);
        fault
            .or_else(|| self.meta.validation_error())
            .or_else(|| self.wait.as_ref()?.validation_error())
    }
}

/// The sort key of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// By id. The members of a batch are nevertheless in the order of submission.
    #[default]
    Id,
    Submission,
}

/// A [`Status`], or a part of [`Status::Pending`] that says what the job waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum State {
    /// Any of the next six states.
    Pending,
    /// Waiting for a worker, or for a pause or limit.
    Ready,
    /// Waiting for a start time.
    Scheduled,
    /// Waiting for a signal or a child.
    Waiting,
    /// Waiting for a sleep to end.
    Sleeping,
    /// Waiting for a retry's backoff to end.
    Retrying,
    /// Waiting for other jobs.
    Blocked,
    /// Assigned to a worker.
    Running,
    /// Finished successfully.
    Completed,
    /// Failed, with no attempts left.
    Failed,
    /// Cancelled before it finished.
    Cancelled,
}

impl State {
    /// Every job is in exactly one of these states.
    pub(crate) const ALL: [Self; 10] = [
        Self::Ready,
        Self::Scheduled,
        Self::Waiting,
        Self::Sleeping,
        Self::Retrying,
        Self::Blocked,
        Self::Running,
        Self::Completed,
        Self::Failed,
        Self::Cancelled,
    ];

    /// Returns the status of the jobs in this state.
    #[must_use]
    pub fn status(self) -> Status {
        let same = Status::ALL.into_iter().find(|status| Self::from(*status) == self);
        same.unwrap_or(Status::Pending)
    }

    /// Returns the name that users write.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Scheduled => "scheduled",
            Self::Waiting => "waiting",
            Self::Sleeping => "sleeping",
            Self::Retrying => "retrying",
            Self::Blocked => "blocked",
            Self::Pending | Self::Running | Self::Completed | Self::Failed | Self::Cancelled => {
                self.status().as_str()
            }
        }
    }

    pub(crate) fn is_part_of_pending(self) -> bool {
        self != self.status().into()
    }

    #[cfg(feature = "server")]
    pub(crate) fn wait_kind(self) -> Option<WaitKind> {
        WaitKind::ALL.into_iter().find(|kind| kind.state() == self)
    }
}

#[cfg(feature = "server")]
impl WaitKind {
    /// Returns the state of the jobs that such a wait holds.
    pub(crate) fn state(self) -> State {
        match self {
            Self::Signal => State::Waiting,
            Self::Sleep => State::Sleeping,
        }
    }
}

impl From<Status> for State {
    fn from(status: Status) -> Self {
        match status {
            Status::Pending => Self::Pending,
            Status::Running => Self::Running,
            Status::Completed => Self::Completed,
            Status::Failed => Self::Failed,
            Status::Cancelled => Self::Cancelled,
        }
    }
}

impl FromStr for State {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        Self::ALL.into_iter().chain([Self::Pending]).find(|it| it.as_str() == word).ok_or_else(
            || {
                let statuses = Status::ALL.map(Status::as_str).into_iter();
                let parts = Self::ALL.into_iter().filter(|it| it.is_part_of_pending());
                let known: Vec<_> = statuses.chain(parts.map(Self::as_str)).collect();
                format!("unknown status: expected one of {}", known.join(", "))
            },
        )
    }
}
