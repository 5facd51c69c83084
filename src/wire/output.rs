//! What a job prints: the bodies of `READ_OUTPUT` and of its answer (`wire-spec.md` §11).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::types::{Fence, JobId, WorkerId};

/// Requests to wait for output that one node holds, at most; more are refused with `RESOURCE_EXHAUSTED`. Those that
/// wait for nothing are not counted.
pub const FOLLOWERS_MAX: usize = 256;

/// Which output is wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOutput {
    /// The job.
    pub id: JobId,
    /// The attempt that is read on; `None`: the one that runs, or ran last, from its first byte.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
    /// The first byte wanted, counted from the first that the attempt `fence` has printed.
    #[serde(default)]
    pub from: u64,
    /// The attempt `fence` was read to its end: wait until the job has gone on.
    #[serde(default, skip_serializing_if = "is_false")]
    pub over: bool,
    /// How long to wait when there is nothing new; lowered to [`WAIT_MS_MAX`](crate::wire::message::WAIT_MS_MAX).
    #[serde(default)]
    pub wait_ms: u64,
}

/// Where a job's output is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// Nowhere yet: the job waits for a worker.
    None,
    /// Here: the answering node runs the attempt.
    Live,
    /// At the node `addr`, which runs the attempt: ask there.
    Elsewhere,
    /// With a worker that is part of no node: it is to be seen when the attempt has ended.
    Later,
    /// In the job, which has ended: what is kept of its last attempt's output.
    Kept,
}

/// What there is of a job's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// Where the job is in its life.
    pub status: Status,
    /// The attempt that is spoken of; 0 before the first.
    pub attempt: u32,
    /// Its fence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
    /// Who runs it, or ran it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerId>,
    /// Where its output is.
    pub source: Source,
    /// Whom to ask, with [`Source::Elsewhere`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// The place of the first byte: above what was asked for, if bytes were dropped.
    #[serde(default)]
    pub from: u64,
    /// The bytes.
    #[serde(default)]
    pub bytes: Bytes,
    /// Nothing more comes of this attempt after these bytes.
    #[serde(default, skip_serializing_if = "is_false")]
    pub over: bool,
    /// Only a part is kept: where it stands in the whole is not known, and `from` says nothing.
    #[serde(default, skip_serializing_if = "is_false")]
    pub cut: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands it over so")]
fn is_false(value: &bool) -> bool {
    !value
}
