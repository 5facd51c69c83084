//! Bodies of `READ_OUTPUT` and its response (`wire-spec.md` §11).

pub(crate) mod full;
pub(crate) mod relay;

pub use full::Asker;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::types::{Fence, JobId, WorkerId};

/// At most this many `READ_OUTPUT` requests may wait on one node. Further requests get
/// `RESOURCE_EXHAUSTED`. Requests that do not wait are not counted.
pub const FOLLOWERS_MAX: usize = 65_536;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOutput {
    pub id: JobId,
    /// The attempt to continue reading. `None` reads the most recent attempt from its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
    /// Byte offset in that attempt's output.
    #[serde(default)]
    pub from: u64,
    /// The caller has read all of the attempt's output, and is waiting for the job to change state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub over: bool,
    /// Capped at [`WAIT_MS_MAX`](crate::wire::message::WAIT_MS_MAX).
    #[serde(default)]
    pub wait_ms: u64,
    #[serde(default, rename = "at_leader", skip_serializing_if = "ServedBy::is_any_node")]
    pub served_by: ServedBy,
}

/// Which node may respond to a read of output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "bool", into = "bool")]
pub enum ServedBy {
    #[default]
    AnyNode,
    /// Only the leader can read an external worker's live output. It also follows a redirect.
    Leader,
}

impl ServedBy {
    pub(in crate::wire) fn is_any_node(&self) -> bool {
        *self == Self::AnyNode
    }
}

impl From<bool> for ServedBy {
    fn from(at_leader: bool) -> Self {
        if at_leader { Self::Leader } else { Self::AnyNode }
    }
}

impl From<ServedBy> for bool {
    fn from(choice: ServedBy) -> Self {
        choice == ServedBy::Leader
    }
}

/// Where a job's output is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// There is no output yet, because the job is pending.
    None,
    /// The output of an attempt of an unfinished job.
    Live,
    /// The output is on the node at `addr`, which is running the attempt.
    Elsewhere,
    /// On an external worker. The output becomes available when the attempt finishes.
    Later,
    /// The output is stored with the finished job.
    Kept,
}

/// A piece of a job's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    pub status: Status,
    /// 0 before the first attempt.
    pub attempt: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerId>,
    pub source: Source,
    /// Set for [`Source::Elsewhere`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// The offset of `bytes`. If output was dropped, this offset exceeds the requested offset.
    #[serde(default)]
    pub from: u64,
    #[serde(default)]
    pub bytes: Bytes,
    /// These are the attempt's last bytes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub over: bool,
    /// The stored output is truncated, so `from` is meaningless.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut: bool,
    /// Output may be missing between the requested position and `bytes`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub missed: bool,
}
