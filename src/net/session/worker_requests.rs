//! The requests of external command workers that a session serves without the Raft thread: live
//! output, output files, and reads on behalf of a command.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};

use crate::jobs::access::{Pass, Role, TokenId};
use crate::jobs::job::Status;
use crate::net::auth::job_token::AttemptId;
use crate::net::auth::login;
use crate::net::replica_queries;
use crate::net::session::{admission, job};
use crate::net::shared::Ctx;
use crate::queue::job::Kind;
use crate::queue::machine::Machine;
use crate::types::WorkerId;
use crate::wire::frame::Frame;
use crate::wire::message::{Code, Refusal, Reply, Request};
use crate::wire::output::relay::OutputWanted;
use crate::wire::reads::Consistency;

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
struct Caller {
    credential: Option<TokenId>,
    is_admin: bool,
}

impl Caller {
    /// Returns whether the caller may act as `worker`.
    fn can_act_as_worker(self, machine: &Machine, worker: &WorkerId) -> bool {
        self.is_owner_or_admin(machine, machine.worker(worker).and_then(|it| it.owner))
    }

    /// Returns whether the caller is this token, or an admin.
    fn is_owner_or_admin(self, machine: &Machine, owner: Option<TokenId>) -> bool {
        let token = self.credential.and_then(|id| machine.keys().get(&id));
        let is_owner = owner == self.credential;
        self.is_admin || token.is_some_and(|token| token.new.role == Role::Admin || is_owner)
    }
}

/// Returns whether [`serve`] handles this request.
pub(super) fn is_output_relay_or_attempt_read(request: &Request) -> bool {
    matches!(
        request.plain(),
        Request::ServeOutput { .. }
            | Request::ReadAsAttempt { .. }
            | Request::CheckOutputFiles { .. }
    )
}

/// Responds to a request that the role of `pass` allows.
pub(super) async fn serve(ctx: Arc<Ctx>, pass: Arc<Pass>, request: Request) -> Reply {
    let (caller, request) = if let Request::By { by, request } = request {
        (Caller { credential: by.token, is_admin: false }, *request)
    } else {
        (Caller { credential: pass.token, is_admin: pass.role == Role::Admin }, request)
    };
    let draining = ctx.stop.draining();
    match select(Box::pin(execute_request(&ctx, caller, request)), Box::pin(draining.recv())).await
    {
        Either::Left((reply, _)) => reply.unwrap_or_else(Reply::Refused),
        Either::Right(_) => Reply::Refused(admission::stopping()),
    }
}

async fn execute_request(
    ctx: &Arc<Ctx>,
    caller: Caller,
    request: Request,
) -> Result<Reply, Refusal> {
    let relay = ctx.lanes.output_relay();
    #[expect(clippy::wildcard_enum_match_arm, reason = "see `is_worker_request`")]
    match request {
        Request::ServeOutput { worker, answer: Some(answer), .. } => {
            relay.deliver_response(&worker, caller.credential, *answer);
            Ok(Reply::OutputWanted(OutputWanted::default()))
        }
        Request::ServeOutput { worker, answer: None, wait_ms } => {
            check_caller_owns_worker(ctx, caller, worker.clone()).await?;
            let mut reads = Vec::new();
            if relay.wait_for_read_request(&worker, Duration::from_millis(wait_ms)).await {
                // Another token may have taken the name during the wait.
                check_caller_owns_worker(ctx, caller, worker.clone()).await?;
                reads = relay.take_queued_reads(&worker, caller.credential);
            }
            Ok(Reply::OutputWanted(OutputWanted { reads }))
        }
        Request::CheckOutputFiles { worker, mut attempts } => {
            check_caller_owns_worker(ctx, caller, worker.clone()).await?;
            // Another worker's job gets the same answer as a purged one, which reveals nothing.
            replica_queries::queue(ctx, Consistency::Linearizable, move |machine| {
                attempts.retain(|(job, fence)| {
                    let job = machine.job(*job);
                    job.and_then(|job| job.worker_with_output_of(*fence)) != Some(&worker)
                });
                Reply::UnusedOutputFiles(attempts)
            })
            .await
        }
        Request::ReadAsAttempt { job, fence, kind, body, wait_ms } => {
            let read = Request::from_frame(&Frame::new(kind, 0, body))?;
            // A worker sends writes itself, so that the leader checks its token again.
            if read.is_change() {
                return Err(login::job_token_scope_error());
            }
            if read.wait_ms().is_some_and(|inner| inner > wait_ms) {
                return Err(Refusal::invalid("`wait_ms` is below that of the enclosed request"));
            }
            let attempt = AttemptId { job, fence };
            // A payload job has no job token, but its worker may read its inputs.
            let needs_command = !matches!(read, Request::ReadInputs(_));
            check_caller_runs_attempt(ctx, caller, attempt, needs_command).await?;
            let Frame { kind, body, .. } = job::respond(ctx, attempt, read).await?.to_frame(0);
            Ok(Reply::AttemptRead { kind, body })
        }
        _ => Err(Refusal::internal("the request is not for a command worker")),
    }
}

async fn check_caller_owns_worker(
    ctx: &Ctx,
    caller: Caller,
    worker: WorkerId,
) -> Result<(), Refusal> {
    let check = move |machine: &Machine| match machine.worker(&worker) {
        None => Err(Refusal::not_found(format!("no worker {worker}: register it first"))),
        Some(_) if caller.can_act_as_worker(machine, &worker) => Ok(()),
        Some(_) => {
            let text = format!("worker {worker} registered with another token");
            Err(Refusal::new(Code::PermissionDenied, text))
        }
    };
    replica_queries::queue(ctx, Consistency::Stale, check).await?
}

/// Checks that one of the caller's workers is running this attempt. The read is linearizable,
/// because the worker may have received the attempt from another node.
async fn check_caller_runs_attempt(
    ctx: &Ctx,
    caller: Caller,
    attempt: AttemptId,
    needs_command: bool,
) -> Result<(), Refusal> {
    let is_own = replica_queries::queue(ctx, Consistency::Linearizable, move |machine| {
        let job = machine.job(attempt.job).filter(|job| job.status == Status::Running);
        let job = job.filter(|job| job.kind == Kind::Command || !needs_command);
        let worker = job.and_then(|job| job.worker_under(attempt.fence));
        worker.is_some_and(|worker| match machine.leases().detachment(attempt.job) {
            // Another token may have registered the worker's name since.
            Some(detachment) => caller.is_owner_or_admin(machine, detachment.owner),
            None => caller.can_act_as_worker(machine, worker),
        })
    });
    if is_own.await? {
        return Ok(());
    }
    let AttemptId { job, fence } = attempt;
    let text = format!("job {job} is not running as a command of this worker with fence {fence}");
    Err(Refusal::new(Code::StaleFence, text))
}
