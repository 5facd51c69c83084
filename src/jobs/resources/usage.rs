//! What an attempt has used.

use serde::{Deserialize, Serialize};

use crate::jobs::resources::Resources;
use crate::msgpack::unpack::list;
use crate::types::{Fence, JobId, QueueName};

/// What a worker has measured for one attempt. A value that it could not measure is `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Usage {
    /// User and system time of the command and its descendants, in milliseconds.
    pub cpu_ms: Option<u64>,
    /// The most memory that those processes had together.
    pub peak_memory_bytes: Option<u64>,
    /// The length of the full output, if it was long or the attempt did not complete.
    pub output_bytes: Option<u64>,
}

impl Usage {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The usage of the attempt with this fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttemptUsage {
    /// The attempt's fencing token.
    pub fence: Fence,
    /// What the attempt used.
    pub usage: Usage,
}

/// What a job's attempts have used, and what the job holds now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobUsage {
    /// The job's id.
    pub id: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The finished attempts whose usage was reported, oldest first.
    #[serde(deserialize_with = "list")]
    pub attempts: Vec<AttemptUsage>,
    /// The resources of the running or stopping attempt.
    #[serde(default)]
    pub resources: Resources,
}

impl JobUsage {
    /// Returns the usage of the attempt with this fence.
    #[must_use]
    pub fn of(&self, fence: Fence) -> Usage {
        self.attempts.iter().find(|it| it.fence == fence).map(|it| it.usage).unwrap_or_default()
    }
}
