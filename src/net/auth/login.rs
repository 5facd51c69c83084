//! Client authentication that needs the Raft thread. The thread is needed to check a job token, or
//! a new token that this node has not applied yet.

use std::sync::Arc;
use std::time::Duration;

use async_std::future::timeout;

use crate::jobs::access::{Pass, Secret};
use crate::jobs::job::{JobView, Status};
use crate::jobs::options::Options;
use crate::net::auth::job_token::{ADDR_VARIABLE, AttemptId, JobTokens};
use crate::net::auth::{Caller, not_ready_error};
use crate::net::permits::Places;
use crate::net::replica_queries;
use crate::net::shared::Ctx;
use crate::types::JobId;
use crate::wire::message::{Code, Refusal, Reply, Request};
use crate::wire::reads::{Consistency, told_index};

/// How long a caller waits for the Raft thread. This is shorter than a client's handshake timeout.
const TIMEOUT: Duration = Duration::from_millis(500);

/// How long a handshake waits for a restarted node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(700);

pub(in crate::net) async fn authenticate(
    ctx: &Ctx,
    caller: &Caller,
    token: Option<&Secret>,
) -> Result<Arc<Pass>, Refusal> {
    let shared = &ctx.shared;
    let Some(token) = token else { return shared.admit(caller, None) };
    let takes_token = !matches!(caller, Caller::Remote(_)) || shared.auth.trusts_others();
    if takes_token && JobTokens::is_job_token(token) {
        return run_auth_check_with_permit(
            shared.auth.pending_auth_permits(),
            authenticate_job_token(ctx, token),
        )
        .await;
    }
    if takes_token && shared.auth.token_may_be_in_unapplied_log(token) {
        run_auth_check_with_permit(shared.auth.pending_auth_permits(), catch_up_with_leader(ctx))
            .await?;
    }
    shared.admit(caller, Some(token))
}

/// Authenticates a client during its handshake. If this node has just restarted, the handshake
/// waits briefly for it to catch up. Catching up usually takes one election.
pub(in crate::net) async fn authenticate_hello(
    ctx: &Ctx,
    caller: &Caller,
    token: Option<&Secret>,
) -> Result<Arc<Pass>, Refusal> {
    match authenticate(ctx, caller, token).await {
        Err(refusal) if refusal.code == Code::Unavailable && is_member_with_intact_log(ctx) => {
            let _still_behind =
                timeout(CATCH_UP_TIMEOUT, ctx.shared.auth.wait_until_caught_up()).await;
            authenticate(ctx, caller, token).await
        }
        decided => decided,
    }
}

/// Returns whether this node is a member with an intact log. Such a node catches up quickly.
fn is_member_with_intact_log(ctx: &Ctx) -> bool {
    let view = ctx.shared.view.load();
    !view.configuration.cluster.is_unknown() && !view.healing
}

async fn run_auth_check_with_permit<T>(
    places: &Places,
    check: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    let busy = || {
        not_ready_error("this node cannot check the token right now: retry, or use another node")
    };
    let _place = places.take().ok_or_else(busy)?;
    match timeout(TIMEOUT, check).await {
        Ok(Err(refusal)) if refusal.code != Code::Unauthenticated => Err(busy()),
        Ok(checked) => checked,
        Err(_late) => Err(busy()),
    }
}

/// Waits until this node has applied everything that the leader has committed.
async fn catch_up_with_leader(ctx: &Ctx) -> Result<(), Refusal> {
    match replica_queries::reply(ctx, Request::get_job(JobId::default()), Duration::ZERO).await {
        Err(refusal) if refusal.code != Code::NotFound => Err(refusal),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn invalid_job_token_error() -> Refusal {
    let text = format!(
        "a job token is valid only while the job's attempt is running, and only on the node at \
         the address in {ADDR_VARIABLE}"
    );
    Refusal::new(Code::Unauthenticated, text)
}

async fn authenticate_job_token(ctx: &Ctx, token: &Secret) -> Result<Arc<Pass>, Refusal> {
    let tokens = ctx.shared.auth.job_tokens().ok_or_else(invalid_job_token_error)?;
    let job = JobTokens::unverified_job_id(token).ok_or_else(invalid_job_token_error)?;
    let (attempt, _) = fetch_running_attempt(ctx, job).await?;
    tokens
        .verify(token, attempt)
        .then(|| Arc::new(attempt.to_pass()))
        .ok_or_else(invalid_job_token_error)
}

/// Returns a job's running attempt. A local read is enough, because this node runs an attempt only
/// after applying its assignment.
async fn fetch_running_attempt(ctx: &Ctx, id: JobId) -> Result<(AttemptId, Box<JobView>), Refusal> {
    let read = Box::new(Request::get_job(id));
    let request = Request::ReadAt { consistency: Consistency::Stale, read };
    match replica_queries::reply(ctx, request, Duration::ZERO)
        .await
        .map(|reply| told_index(reply).0)
    {
        Ok(Reply::Job(job)) if job.status == Status::Running => {
            Ok((AttemptId { job: id, fence: job.fence.ok_or_else(invalid_job_token_error)? }, job))
        }
        Err(refusal) if refusal.code != Code::NotFound => Err(refusal),
        Ok(_) | Err(_) => Err(invalid_job_token_error()),
    }
}

/// Checks that a job token may read these jobs. It may read its own job, that job's prerequisites
/// and batch members, their elements, and the job whose failure it handles.
///
/// # Errors
/// Returns `UNAUTHENTICATED` if the attempt is no longer running, and `PERMISSION_DENIED` for any
/// other job.
pub(crate) async fn check_job_token_can_read(
    ctx: &Ctx,
    attempt: AttemptId,
    mut ids: Vec<JobId>,
) -> Result<(), Refusal> {
    let (current, own) = fetch_running_attempt(ctx, attempt.job).await?;
    if current != attempt {
        return Err(invalid_job_token_error());
    }
    let options = own.options.as_deref().unwrap_or(Options::NONE);
    let failed = options.cron.as_ref().and_then(|cron| cron.failed_job);
    ids.retain(|id| *id != own.id && Some(*id) != failed && !options.after.as_slice().contains(id));
    if ids.is_empty() {
        return Ok(());
    }
    let are_inputs = replica_queries::queue(ctx, Consistency::Stale, move |machine| {
        ids.iter().all(|id| {
            let jobs = machine.job(*id).zip(machine.job(attempt.job));
            jobs.is_some_and(|(job, reader)| machine.is_input_of(job, reader))
        })
    });
    if are_inputs.await? { Ok(()) } else { Err(job_token_scope_error()) }
}

/// Returns the error for a request that a job token does not allow.
pub(crate) fn job_token_scope_error() -> Refusal {
    let text = "a job token allows a command only to report progress, save checkpoints, call \
                children, read its own job, and read the results of that job's inputs: use a \
                regular token for other requests";
    Refusal::new(Code::PermissionDenied, text)
}
