//! The link from a job to the cron that submitted it.

use serde::{Deserialize, Serialize};

use crate::types::{CronName, JobId, Millis};

/// The cron that submitted a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CronOrigin {
    /// The cron's name.
    #[cfg_attr(feature = "server", schemars(rename = "cron"))]
    pub name: CronName,
    /// The scheduled time. For a triggered job, this is the time of the trigger.
    pub slot_ms: Millis,
    /// Set if the job is the cron's `on_failure` command: the job that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_job: Option<JobId>,
}
