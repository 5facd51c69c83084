//! The keys that a reason can have on the wire and in JSON (`wire-spec.md` §11, `WHY_JOB`).

use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::jobs::options::Tags;
use crate::jobs::queue_rules::Rate;
use crate::jobs::reason::Chosen;
use crate::types::{Fence, GroupName, JobId, Millis, Tag, WorkerId};

/// A flattened reason, whose keys depend on `reason`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
pub(crate) struct ReasonKeys {
    /// The kind of reason, such as `delayed` or `no_worker`. Later releases may add kinds.
    pub(crate) reason: String,
    /// The reason as a sentence.
    #[serde(default)]
    pub(crate) text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) until_ms: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since_ms: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) attempt: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) worker: Option<WorkerId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fence: Option<Fence>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) chosen: Option<Chosen>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exit_code: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) is_payload: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tags: Option<Tags>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) missing: Option<Vec<Tag>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) workers: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) running: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) slots: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) times: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lasted_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rate: Option<Rate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) priority: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ahead: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) higher: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) is_more: Option<bool>,
    /// The bytes of a job id.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "server", schemars(with = "Option<[u8; 16]>"))]
    pub(crate) job: Option<JobId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<Status>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) more: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) open: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) submitted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) is_closed: Option<bool>,
    /// The job's group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<GroupName>,
    /// JSON has `job_ids` instead.
    #[cfg_attr(feature = "server", schemars(skip))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) jobs: Option<Vec<JobId>>,
    /// Members of the batch that did not complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failed: Option<u64>,
    /// Combinations of priority and tags among the group's ready jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) combinations: Option<u64>,
    /// Other groups whose turn comes first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) groups: Option<u64>,
    /// Other queues whose turn comes first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) queues: Option<u64>,
    /// How long the running attempt may continue without contact with a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lease_ms: Option<u64>,
    /// The name of the signal or the sleep that the job waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
}
