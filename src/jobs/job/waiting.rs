//! Lists and counts of the jobs that a wait or a sleep holds.

use serde::{Deserialize, Serialize};

use crate::jobs::job::JobView;
#[cfg(feature = "server")]
use crate::jobs::job::Status;
use crate::jobs::job::signals::{Signal, signal_name_error};
use crate::msgpack::unpack::list;
use crate::types::JobId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WaitKind {
    /// A wait for a signal, or for a child.
    Signal,
    Sleep,
}

#[cfg(feature = "server")]
impl WaitKind {
    pub(crate) const ALL: [Self; 2] = [Self::Signal, Self::Sleep];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Signal => "signal",
            Self::Sleep => "sleep",
        }
    }

    /// Returns the word that selects these jobs in place of a status.
    pub(crate) fn as_status(self) -> &'static str {
        match self {
            Self::Signal => "waiting",
            Self::Sleep => "sleeping",
        }
    }

    pub(crate) fn from_status(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_status() == word)
    }
}

/// Parses the status of a list. `waiting` and `sleeping` are parts of `pending`.
#[cfg(feature = "server")]
pub(crate) fn parse_list_status(word: &str) -> Result<(Status, Option<WaitKind>), String> {
    let kind = WaitKind::from_status(word);
    let status = Status::ALL.into_iter().find(|status| status.as_str() == word);
    status.or(kind.map(|_| Status::Pending)).map(|status| (status, kind)).ok_or_else(|| {
        let known = Status::ALL.map(Status::as_str).join(", ");
        format!("unknown status: expected one of {known}, waiting, sleeping")
    })
}

/// Selects jobs by the wait that holds them. The default selects all that are in a wait.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WaitFilter {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kind: Option<WaitKind>,
    /// The name that wakes the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) signal: Option<String>,
}

impl WaitFilter {
    /// Combines the result of [`parse_list_status`] with a signal. Returns `None` if neither
    /// concerns waits.
    #[cfg(feature = "server")]
    pub(crate) fn new(
        status: Option<(Status, Option<WaitKind>)>,
        signal: Option<String>,
    ) -> Result<Option<Self>, String> {
        let (status, kind) = status.unwrap_or((Status::Pending, None));
        if signal.is_some() && status != Status::Pending {
            return Err(format!("a {} job waits for no signal: omit the status", status.as_str()));
        }
        let filter = Self { kind, signal };
        filter.validation_error().map_or(Ok((filter != Self::default()).then_some(filter)), Err)
    }

    pub(crate) fn validation_error(&self) -> Option<String> {
        signal_name_error(self.signal.as_ref()?)
    }

    #[cfg(feature = "server")]
    pub(crate) fn matches(&self, (name, kind): (&str, WaitKind), is_call: bool) -> bool {
        self.kind.is_none_or(|it| it == kind)
            && self.signal.as_ref().is_none_or(|it| it == name && !is_call)
    }
}

/// The number of jobs in each kind of wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitCounts {
    pub(crate) waiting: u64,
    pub(crate) sleeping: u64,
    /// The waiting jobs that wait for a child.
    #[serde(skip)]
    pub(crate) parents: u64,
    /// The waiting jobs that are also ready, because the retry of a failed step is due.
    #[serde(skip)]
    pub(crate) ready: u64,
}

/// A page of the jobs that are in a wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingPage {
    #[serde(deserialize_with = "list")]
    pub(crate) jobs: Vec<WaitingJob>,
    /// The cursor for the next page, or `None` at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<JobId>,
    /// For the filter's queue, or else for all queues. The rest of the filter does not apply.
    pub(crate) counts: WaitCounts,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaitingJob {
    pub(crate) job: JobView,
    pub(crate) wait: Signal,
}
