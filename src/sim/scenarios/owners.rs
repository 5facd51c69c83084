//! Lets several users submit and change commands, while an admin turns owners on and off.
//!
//! The check is part of the scenario, because the log cannot prove who really sent a request. The
//! users then compete for slots and GPUs, which `checks/fairness.rs` checks.

use std::time::Duration;

use serde_bytes::ByteArray;

use crate::client::error::Error;
use crate::jobs::access::{By, KeyChange, NewToken, Role, TokenId};
use crate::jobs::bulk::{RetryMode, UpdateTarget};
use crate::jobs::job::correction::Correction;
use crate::jobs::job::signals::SendRequest;
use crate::jobs::options::Options;
use crate::sim::actors::calls::Calling;
use crate::sim::actors::resources::with_slots_and_needs;
use crate::sim::actors::tokens::random_token_id;
use crate::sim::event::{Caller, EventKind, Requester};
use crate::sim::scenarios::{DEADLINE_MS, LARGE_WORKER, POLL_MS, Scenario};
use crate::sim::violation::Violation;
use crate::types::{GroupName, JobId, NodeId};
use crate::wire::message::{Code, Refusal, Reply, Request};

const REQUESTS: usize = 80;

/// The number of jobs with which the users compete.
const COMPETING_JOBS: usize = 30;

const ADMIN: &str = "admin";

/// The names of the tokens. Jobs belong to a name, so one user has two tokens.
const NAMES: [&str; 5] = [ADMIN, "alice", "alice", "bob", "carol"];

#[derive(Clone, Copy)]
struct User {
    name: &'static str,
    token: TokenId,
}

struct Users<'a> {
    scenario: &'a mut Scenario,
    calls: Calling<()>,
    records_owners: bool,
    /// Each job with its expected owner.
    jobs: Vec<(JobId, Option<&'static str>)>,
}

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    // The checks of revocations know only the tokens of their own user.
    scenario.world.access = None;
    scenario.start(&[LARGE_WORKER])?;
    let all @ [admin, ..] =
        NAMES.map(|name| User { name, token: random_token_id(&mut scenario.rng) });
    for User { name, token } in all {
        scenario.call_leader(Request::ChangeKeys(KeyChange::Add(Box::new(NewToken {
            id: token,
            digest: ByteArray::new([0; 32]),
            name: name.into(),
            role: if name == ADMIN { Role::Admin } else { Role::Submitter },
            queues: Vec::new(),
            commands: true,
            expires_ms: None,
        }))))?;
    }
    scenario.call_leader(Request::SetOwners { enabled: true })?;
    let calls = Calling::new(scenario.world.plan.nodes, scenario.rng.u64(..));
    let mut users = Users { scenario, calls, records_owners: true, jobs: Vec::new() };
    for _ in 0..REQUESTS {
        let rng = &mut users.scenario.rng;
        let user = rng.choice(all).unwrap_or(admin);
        match (rng.u32(0..60), rng.choice(&users.jobs).copied()) {
            (0, _) => users.scenario.crash_leader_if_allowed(),
            (draw @ 1..7, _) => {
                users.records_owners = draw > 2;
                users.call_successfully(
                    admin,
                    Request::SetOwners { enabled: users.records_owners },
                )?;
            }
            (7..35, Some((id, owner))) => users.check_change_permission(user, id, owner)?,
            _ => users.submit_and_check_owner(user)?,
        }
    }
    users.scenario.wait_for_all_jobs_to_finish()?;
    users.call_successfully(admin, Request::SetOwners { enabled: true })?;
    for user in all.into_iter().skip(1).cycle().take(COMPETING_JOBS) {
        let needs: &[_] = if users.scenario.rng.bool() { &[("gpu", 1)] } else { &[] };
        let options = with_slots_and_needs(Options::default(), None, needs);
        let job = users.scenario.new_short_job(options);
        users.call_successfully(user, Request::SubmitJob(job))?;
    }
    users.scenario.wait_for_all_jobs_to_finish()
}

impl Users<'_> {
    fn submit_and_check_owner(&mut self, user: User) -> Result<(), Violation> {
        let job = self.scenario.new_short_job(Options::default());
        let (id, owner) = (job.id, self.records_owners.then_some(user.name));
        self.call_successfully(user, Request::SubmitJob(job))?;
        self.jobs.push((id, owner));
        self.scenario.wait_until(&format!("job {id} to have the owner {owner:?}"), &|machine| {
            machine.job(id).is_some_and(|job| job.owner().map(GroupName::as_str) == owner)
        })
    }

    /// Checks that a change is denied exactly if the job belongs to another user.
    fn check_change_permission(
        &mut self,
        user: User,
        id: JobId,
        owner: Option<&str>,
    ) -> Result<(), Violation> {
        let ids = vec![id];
        let request = match self.scenario.rng.u32(0..6) {
            0 => Request::CancelJobs { ids },
            1 => Request::retrying(ids),
            2 => Request::RetryJobs { ids, mode: RetryMode::RESTART },
            3 => Request::RunNow { ids },
            4 => Request::SendSignal(Box::new(SendRequest::text(id, "approval", "yes"))),
            _ => {
                let options =
                    Box::new(Correction { timeout_ms: Some(60_000), ..Correction::default() });
                Request::UpdateJobs { ids, options, target: UpdateTarget::Pending }
            }
        };
        let (name, result) = (request.name(), self.call_as(user, request)?);
        let refusal: Option<&Refusal> = match &result {
            Ok(Reply::Cancelled(results)) => results.iter().find_map(|it| it.as_ref().err()),
            Ok(Reply::Retried(results)) => results.iter().find_map(|it| it.as_ref().err()),
            Ok(_) => None,
            Err(error) if error.is_definite() => error.refusal(),
            Err(_) => return Ok(()),
        };
        let is_foreign = user.name != ADMIN && owner.is_some_and(|owner| owner != user.name);
        if refusal.is_some_and(|it| it.code == Code::PermissionDenied) == is_foreign {
            return Ok(());
        }
        Err(format!(
            "{name} by {} for job {id} with the owner {owner:?} returned {result:?}; expected a \
             denial exactly for another user's job",
            user.name
        ))
    }

    fn call_successfully(&mut self, user: User, request: Request) -> Result<(), Violation> {
        let (name, result) = (request.name(), self.call_as(user, request)?);
        result.map(drop).map_err(|why| format!("{name} failed; expected it to succeed: {why}"))
    }

    /// Makes a call directly, or as a follower forwards it.
    fn call_as(
        &mut self,
        user: User,
        mut request: Request,
    ) -> Result<Result<Reply, Error>, Violation> {
        let (world, mut credential) = (&mut self.scenario.world, Some(user.token));
        let is_forwarded = self.scenario.rng.bool();
        // The node that accepts a connection names the caller of these requests.
        if is_forwarded || request.call().is_signed() {
            let by = By { name: user.name.into(), token: credential };
            request = Request::By { by, request: Box::new(request) };
        }
        if is_forwarded {
            credential = TokenId::for_node(NodeId(1));
        }
        self.calls.begin((), request, world.now, Duration::from_millis(DEADLINE_MS), 0);
        loop {
            let mut sendings = Vec::new();
            self.calls.step(world.now, &|node| world.replica(node).is_some(), &mut sendings);
            for sending in sendings {
                let requester =
                    Requester { caller: Caller::SubmitterWith(credential), corr: sending.corr };
                let request = Box::new(sending.request);
                world.schedule_after(1, EventKind::Request { to: sending.to, request, requester });
            }
            world.run_for(POLL_MS)?;
            for (corr, reply) in world.submitter_replies.drain(..) {
                self.calls.answered(corr, reply, world.now);
            }
            if let Some(done) = self.calls.take_done().pop() {
                return Ok(done.result);
            }
        }
    }
}
