//! Sends some cancels and retries as bulk operations.

use fastrand::Rng;

use crate::jobs::bulk::{Action, OperationId, RetryMode};
use crate::types::JobId;
use crate::wire::message::Request;

/// The ids in a part. Each id is repeated, so that a few jobs take several entries.
const PART_IDS: u32 = 300;

/// The operation that a client is staging.
#[derive(Debug, Default)]
pub(super) struct BulkCaller {
    /// The request in flight, followed by the later ones.
    requests: Vec<Request>,
}

impl BulkCaller {
    /// Returns `request`, or the first request of an equivalent operation. An earlier operation
    /// that is still being staged is abandoned, and must expire.
    pub(super) fn maybe_convert_to_bulk(&mut self, request: Request, rng: &mut Rng) -> Request {
        #[expect(clippy::wildcard_enum_match_arm, reason = "other requests are sent as they are")]
        let (action, ids) = match &request {
            Request::CancelJobs { ids } => (Action::Cancel, ids),
            Request::RetryJobs { ids, mode } if *mode == RetryMode::default() => {
                (Action::Retry, ids)
            }
            _ => return request,
        };
        if ids.len() < 2 || rng.u32(0..3) > 0 {
            return request;
        }
        let requests = requests_to_stage_and_run(action, ids, rng);
        self.requests = requests.to_vec();
        let [first, ..] = requests;
        first
    }

    /// Returns the request that follows a successful one. The client does not wait for the result,
    /// so the cluster must finish the operation by itself.
    pub(super) fn next_request(&mut self, succeeded: &Request) -> Option<Request> {
        self.requests.first().filter(|sent| *sent == succeeded)?;
        self.requests.remove(0);
        self.requests.first().cloned()
    }
}

/// Returns the requests that stage an operation in two parts, and then run it.
pub(in crate::sim) fn requests_to_stage_and_run(
    action: Action,
    ids: &[JobId],
    rng: &mut Rng,
) -> [Request; 3] {
    let operation = OperationId(JobId(rng.u128(..).to_be_bytes()));
    let stage = |offset, ids: &[JobId]| {
        let ids = ids.iter().copied().cycle().take(PART_IDS as usize).collect();
        Request::StageJobs { operation, action, offset, ids }
    };
    let (first, second) = ids.split_at(ids.len() / 2);
    let run = Request::RunStaged { operation, count: 2 * PART_IDS, from: 0 };
    [stage(0, first), stage(PART_IDS, second), run]
}
