//! The response to the requests of a bulk operation (`wire-spec.md` §11, "Bulk operations").

use serde::{Deserialize, Serialize};

use crate::jobs::bulk::Action;
use crate::msgpack::unpack::list;
use crate::types::JobId;
use crate::wire::refusal::Refusal;
use crate::wire::request::Request;

/// The state of a bulk operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkState {
    /// Set once the operation has finished and no further rejection follows.
    pub(crate) done: bool,
    /// The next jobs that were left unchanged. [`Refusal::item`] is the position of the job's id.
    #[serde(deserialize_with = "list")]
    pub(crate) refused: Vec<Refusal>,
}

impl Action {
    /// Returns the request that applies this action in one log entry.
    pub(crate) fn to_request(self, ids: Vec<JobId>) -> Request {
        match self.retry_mode() {
            Some(mode) => Request::RetryJobs { ids, mode },
            None if self == Self::Cancel => Request::CancelJobs { ids },
            None if self == Self::RunNow => Request::RunNow { ids },
            None if self == Self::Purge => Request::PurgeJobs { ids },
            None => unreachable!("{self:?} is a retry"),
        }
    }
}
