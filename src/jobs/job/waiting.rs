//! Lists and counts of the jobs that a wait or a sleep holds.

use serde::{Deserialize, Serialize};

use crate::jobs::job::JobView;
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
