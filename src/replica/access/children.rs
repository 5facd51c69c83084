//! Decides what a call may submit, and records in each job what its own calls may.
//!
//! A call acts for the parent's submitter, so a worker's or a job's token is enough. For any
//! other child, the caller needs the rights of a submitter.

use std::sync::Arc;

use crate::jobs::access::{QueuePattern, Right, Role, Secret};
use crate::jobs::job::calls::CallRequest;
use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::{Options, Setup};
use crate::jobs::token_format;
use crate::queue::job::{Job, Kind};
use crate::queue::tokens::Token;
use crate::replica::access::owners::inherit_owner;
use crate::replica::core::Replica;
use crate::types::{GroupName, JobId, Level};
use crate::wire::message::{Code, Refusal};
use crate::wire::request::BATCH_BYTES_MAX;
use crate::wire::rights;

/// How much the leader may add to the jobs of one request.
const ADDED_BYTES_MAX: usize = 1 << 20;

fn denied(text: String) -> Refusal {
    Refusal::new(Code::PermissionDenied, text)
}

fn setup_of(job: &mut NewJob) -> &mut Setup {
    let options = Arc::make_mut(job.options.get_or_insert_default());
    Arc::make_mut(options.setup.get_or_insert_default())
}

fn options_of(job: &NewJob) -> &Options {
    job.options.as_deref().unwrap_or(Options::NONE)
}

fn is_command(job: &NewJob) -> bool {
    matches!(job.body, Body::Command(_))
}

/// Limits the calls of a job to these queues. No pattern means all queues.
fn limit_calls(job: &mut NewJob, queues: &[QueuePattern]) {
    if !queues.is_empty() {
        setup_of(job).submitter_queues = queues.to_vec();
    }
}

/// Checks that the jobs of one entry still fit in a frame with their submitter's queues.
pub(in crate::replica) fn check_entry_size(jobs: &[NewJob]) -> Result<(), Refusal> {
    let patterns = jobs.iter().flat_map(|job| options_of(job).submitter_queues());
    let is_small = patterns.map(|it| it.as_str().len() + 2).sum::<usize>() <= ADDED_BYTES_MAX;
    let bytes = || jobs.iter().map(|job| job.body.len() + options_of(job).to_bytes().len());
    if is_small || bytes().sum::<usize>() <= BATCH_BYTES_MAX + ADDED_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::invalid(
        "these jobs are too large together, because each records the queues of its submitter's \
         token: split them, or use a token with fewer queues",
    ))
}

impl<W> Replica<W> {
    /// Records who submits a job: its owner, and the queues of a bound token. `parent` is that of
    /// the job, or of its array.
    pub(in crate::replica) fn record_submitter(
        &self,
        job: &mut NewJob,
        parent: Option<JobId>,
        waiter: &W,
    ) -> Result<(), Refusal> {
        // The job's entry will be at the end of the log, whose level may not be applied yet.
        if let Some(token) = self.caller_token(waiter).filter(|it| it.new.role != Role::Admin)
            && self.raft.configuration().level >= Level::CALLS
        {
            limit_calls(job, &token.new.queues);
        }
        if !is_command(job) {
            return Ok(());
        }
        let parent = options_of(job).parent().or(parent).and_then(|id| self.machine.job(id));
        self.set_or_check_owner(
            job,
            parent.map(|it| &**it),
            self.caller_name_and_admin_flag(waiter),
        )
    }

    /// Checks that the caller may submit the jobs of a call, and sets their owners and rights.
    pub(in crate::replica) fn authorize_children(
        &self,
        parent: &Job,
        request: &CallRequest,
        jobs: &mut [NewJob],
        waiter: &W,
    ) -> Result<(), Refusal> {
        let queues = self.machine.queues_of_submitter(parent);
        let worker = self.caller_token(waiter).filter(|it| it.new.role != Role::Admin);
        let check = |job| check_delegation(parent, &queues, worker, job);
        let Err(refusal) = jobs.iter().try_for_each(check) else {
            for job in jobs {
                limit_calls(job, &queues);
                inherit_owner(job, parent);
            }
            return Ok(());
        };
        let (name, is_admin) = self.caller_name_and_admin_flag(waiter);
        let (name, is_admin, queues) = match &request.token {
            _ if is_admin && !request.is_job_token => (name, true, &[][..]),
            Some(secret) => {
                let token = self.presented_token(secret)?;
                check_submitter(token, parent, jobs)?;
                let is_admin = token.new.role == Role::Admin;
                (token.new.name.as_str(), is_admin, &token.new.queues[..])
            }
            None => return Err(refusal),
        };
        jobs.iter_mut().try_for_each(|job| {
            limit_calls(job, if is_admin { &[] } else { queues });
            self.set_or_check_owner(job, Some(parent), (name, is_admin))
        })
    }

    /// Authenticates the token in a call.
    fn presented_token(&self, secret: &Secret) -> Result<&Token, Refusal> {
        let known = token_format::id(secret).and_then(|id| self.machine.keys().get(&id));
        let digest = known.map_or(&[0; 32], |known| &*known.new.digest);
        let is_same = token_format::is_same(&token_format::digest(secret), digest);
        let token = known.filter(|_| is_same).ok_or_else(|| {
            // UNAUTHENTICATED would make a client drop its connection, which is valid.
            denied("the submitter's token in this call is unknown or revoked".into())
        })?;
        self.check_credential_at_log_end(token.new.id).map_err(|why| match why.is_retryable() {
            true => why,
            false => denied(format!("the submitter's token: {}", why.message)),
        })?;
        Ok(token)
    }
}

/// Checks that the parent's submitter and the attempt's worker both allow a child.
fn check_delegation(
    parent: &Job,
    queues: &[QueuePattern],
    worker: Option<&Token>,
    job: &NewJob,
) -> Result<(), Refusal> {
    let options = options_of(job);
    let is_other = |name: &GroupName| Some(name) != parent.owner();
    let is_persons = parent.options().owner_unix_account().is_some();
    let why = if !queues.is_empty() && !queues.iter().any(|it| it.means(&job.queue)) {
        let patterns: Vec<_> = queues.iter().map(QueuePattern::as_str).collect();
        format!("this job may call only {}, and not queue {}", patterns.join(", "), job.queue)
    } else if is_command(job) && parent.kind != Kind::Command {
        "only a command may call a command".into()
    } else if options.owner().is_some_and(is_other) {
        "a child has the owner of its parent".into()
    } else if is_command(job) && is_persons && options.group.as_ref().is_some_and(is_other) {
        "the group of a person's command is its owner".into()
    } else {
        match worker.map(|it| rights::authorize_job_submission(&it.granted_permissions(), job)) {
            Some(Err(refusal)) => refusal.message,
            Some(Ok(())) | None => return Ok(()),
        }
    };
    Err(denied(format!("{why}: give the worker a submitter's token that allows this child")))
}

/// Checks that a token may submit these jobs, and change their parent.
fn check_submitter(token: &Token, parent: &Job, jobs: &[NewJob]) -> Result<(), Refusal> {
    let pass = token.granted_permissions();
    if pass.role == Role::Admin {
        return Ok(());
    }
    rights::check_role(&pass, Right::Submit)?;
    rights::check_queue(&pass, Some(&parent.queue))?;
    if parent.kind == Kind::Command && !pass.commands
        || parent.owner().is_some_and(|owner| owner.as_str() != &*pass.name)
    {
        return Err(denied(format!("the token of {} may not change job {}", pass.name, parent.id)));
    }
    jobs.iter().try_for_each(|job| rights::authorize_job_submission(&pass, job))
}
