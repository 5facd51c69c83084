//! What a request costs a session: jobs, memory and time.

use std::time::Duration;

use crate::jobs::job::NewJob;
use crate::net::job_output;
use crate::net::session::admission::full;
use crate::net::shared::{Ctx, Hold};
use crate::wire::message::{LIST_JOBS_MAX, Refusal, Request};
use crate::wire::reads::Detail;

/// Approximate memory of one job in a list.
const LISTED_JOB_BYTES: usize = 256;

/// A request up to this size is small. The lanes bound the memory of small requests.
pub(super) const SMALL_BYTES: usize = 64 << 10;

/// Reserves a request's memory. Reports and other requests must succeed even when submits are
/// rejected, so small ones are not counted, and large ones may use the budget twice.
pub(super) fn reserve_memory(ctx: &Ctx, request: &Request, bytes: usize) -> Result<Hold, Refusal> {
    let budget = &ctx.bytes_in_flight;
    #[expect(clippy::wildcard_enum_match_arm, reason = "only these carry jobs or large answers")]
    let submitted = match request.plain() {
        Request::SubmitJob(job) => job.memory(),
        Request::SubmitBatch(jobs) | Request::SubmitAtomic(jobs) => {
            jobs.iter().map(NewJob::memory).sum()
        }
        // The client may not read, so reserve the memory until the response is sent.
        read if reads_output(read) => {
            let hold = ctx.bytes_listed.hold(job_output::PIECE_BYTES);
            return hold.ok_or_else(|| full("this node is already sending too much job output"));
        }
        _ => {
            let counted = if bytes > SMALL_BYTES { bytes } else { 0 };
            let hold = budget.reserve_with_limit_override(counted, 2 * budget.bytes_max());
            return hold.ok_or_else(|| full("too many large requests are pending on this node"));
        }
    };
    // A submit that exceeds the budget is served alone.
    let hold = budget.hold(bytes.max(submitted).min(budget.bytes_max()));
    hold.ok_or_else(|| full("the pending submits on this node have reached their size limit"))
}

/// Returns whether the response to a request is a job's output. A `READ_OUTPUT` may wait for long,
/// so [`job_output::charge_to_budget`] reserves its memory later.
fn reads_output(request: &Request) -> bool {
    matches!(request.plain(), Request::ReadAsAttempt { .. } | Request::ReadFullOutput { .. })
}

pub(super) fn submitted_job_count(request: &Request) -> u64 {
    #[expect(clippy::wildcard_enum_match_arm, reason = "only these carry jobs")]
    match request.plain() {
        Request::SubmitJob(_) => 1,
        Request::SubmitBatch(jobs) | Request::SubmitAtomic(jobs) => {
            u64::try_from(jobs.len()).unwrap_or(u64::MAX)
        }
        _ => 0,
    }
}

/// Estimates the memory of a response. Data shared with the queue is not counted.
pub(super) fn response_bytes_estimate(request: &Request) -> usize {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are answered with one thing")]
    let items = match request.plain() {
        Request::ListJobs(filter) => usize::try_from(filter.limit).unwrap_or(usize::MAX),
        Request::WaitJobs { ids, .. } => ids.len(),
        Request::ListWorkers
        | Request::GetOwners
        | Request::ListLeases { job: None, .. }
        | Request::ListResources { .. }
        | Request::ReadCheckpoints { name: None, .. }
        | Request::GetJob { detail: Detail::Record | Detail::Checkpoints, .. }
        | Request::GetWorkflow { .. }
        | Request::ListQueues(_)
        | Request::ListGroups { .. }
        | Request::Declare { .. }
        | Request::ListCrons(_) => LIST_JOBS_MAX,
        _ => 1,
    };
    items.saturating_mul(LISTED_JOB_BYTES)
}

/// Returns how long the request asks to wait.
pub(super) fn requested_wait(request: &Request) -> Duration {
    Duration::from_millis(request.wait_ms().unwrap_or_default())
}
