//! Authorization of requests against the replicated credentials.
//!
//! The node that accepts a connection may know an older token set than the leader does, so the
//! leader checks every write again. Invariant: once the log revokes a credential, no later entry
//! contains a write made with that credential.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::jobs::access::{By, KeyChange, Right, Role, TokenId};
use crate::jobs::command::{Command, Untied};
use crate::jobs::job::NewJob;
use crate::queue::index::workers::WorkerState;
use crate::queue::tokens::{Keys, Token};
use crate::raft::core::Role as RaftRole;
use crate::replica::core::Replica;
use crate::replica::outcomes::{RETRY_AFTER_MS, command_denied_error, job_reference_rejection};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, Incarnation, Index, JobId, NodeId, Term, Ticks, WorkerId};
use crate::wire::message::{Code, Refusal, Request};

/// What a replica knows about its callers.
#[derive(Debug)]
pub(in crate::replica) struct Callers<W> {
    /// Returns the credential of a waiter's connection.
    credential_of: fn(&W) -> Option<TokenId>,
    /// Returns the name of a waiter that submits a command.
    submitter_of: fn(&W) -> Option<&str>,
    /// The caller of the request that is being processed.
    by: Option<By>,
    /// Set if the current request is a submit and its references to other jobs must be checked.
    checks_references: bool,
    /// Revocations that this node proposed as leader and has not applied yet. The limit on
    /// uncommitted entries bounds their number.
    revoking: BTreeMap<TokenId, (Term, Index)>,
}

impl<W> Default for Callers<W> {
    fn default() -> Self {
        Self {
            credential_of: |_| None,
            submitter_of: |_| None,
            by: None,
            checks_references: false,
            revoking: [].into(),
        }
    }
}

impl<W> Callers<W> {
    pub(in crate::replica) fn credential_of(&self, waiter: &W) -> Option<TokenId> {
        (self.credential_of)(waiter)
    }
}

/// Determines which workers and attempts belong to a caller.
#[derive(Clone, Copy)]
enum Owner {
    /// The workers that registered with this token.
    Token(TokenId),
    /// The built-in worker of a removed node, which may finish its running commands.
    RemovedNode(NodeId),
}

fn retryable_error(text: &str) -> Refusal {
    Refusal { retry_after_ms: Some(RETRY_AFTER_MS), ..Refusal::unavailable(text) }
}

fn name_taken_error(worker: &WorkerId) -> Refusal {
    let text = format!("worker {worker} registered with another token: choose another name");
    Refusal::new(Code::PermissionDenied, text)
}

/// Returns a new job's references to other jobs. Each reference comes with the error to report if
/// the other job is missing.
fn referenced_jobs(job: &NewJob) -> impl Iterator<Item = (JobId, Untied)> {
    job.options.iter().flat_map(|options| {
        let after = options.after.as_slice().iter().map(|id| (*id, Untied::NoPrerequisite(*id)));
        let batch = options.batch.map(|id| (id, Untied::NoBatch(id)));
        after.chain(batch).chain(options.parent().map(|id| (id, Untied::NoParent(id))))
    })
}

/// Returns whether a submit refers to or replaces jobs that `token` may have no access to.
fn needs_job_reference_check(keys: &Keys, token: &Token, request: &Request) -> bool {
    let jobs = request.new_jobs();
    let has_key_or_batch = |job: &NewJob| {
        job.options.as_ref().is_some_and(|it| it.unique.is_some() || it.batch.is_some())
    };
    if keys.was_owner_recording_ever_set()
        && token.new.role != Role::Admin
        && (request.submits_command_job() || jobs.iter().any(has_key_or_batch))
    {
        return true;
    }
    let changes_other_job = |job: &NewJob| {
        job.options.as_ref().is_some_and(|it| {
            it.replace && !token.allows_commands()
                || it.parent().is_some() && token.new.role != Role::Admin
        })
    };
    !token.new.queues.is_empty() && jobs.iter().flat_map(referenced_jobs).next().is_some()
        || jobs.iter().any(changes_other_job)
}

impl<W> Replica<W> {
    /// Sets the function that returns a waiter's credential. Without this function, only requests
    /// that specify their caller are checked.
    pub(crate) fn set_credential_lookup(&mut self, credential_of: fn(&W) -> Option<TokenId>) {
        self.callers.credential_of = credential_of;
    }

    /// Sets the function that names a submitter who has no token.
    pub(crate) fn set_submitter_lookup(&mut self, submitter_of: fn(&W) -> Option<&str>) {
        self.callers.submitter_of = submitter_of;
    }

    /// Returns the token of the current request's caller, if it has one.
    pub(super) fn caller_token(&self, waiter: &W) -> Option<&Token> {
        let by = self.callers.by.as_ref();
        let id = by.map_or_else(|| self.callers.credential_of(waiter), |by| by.token);
        self.machine.keys().get(&id?)
    }

    /// Identifies the caller of the current request. A caller without a token is an admin.
    pub(super) fn caller_name_and_admin_flag<'a>(&'a self, waiter: &'a W) -> (&'a str, bool) {
        let by = self.callers.by.as_ref();
        let id = by.map_or_else(|| self.callers.credential_of(waiter), |by| by.token);
        if let Some(Token { new, .. }) = id.and_then(|id| self.machine.keys().get(&id)) {
            return (&new.name, new.role == Role::Admin);
        }
        let name = by.map(|by| &*by.name).or_else(|| (self.callers.submitter_of)(waiter));
        (name.unwrap_or_default(), !id.is_some_and(TokenId::is_token))
    }

    /// Processes a request if it is authorized. Both the connection and any caller specified in the
    /// request are checked.
    pub(in crate::replica) fn handle_if_authorized(
        &mut self,
        request: Request,
        waiter: W,
        arrived: Ticks,
    ) {
        let (named, request) = if let Request::By { by, request } = request {
            (Some(by), *request)
        } else {
            (None, request)
        };
        let connection = self.callers.credential_of(&waiter);
        let caller = named.as_ref().and_then(|by| by.token);
        let request = match self.authorize(connection, caller, request) {
            Ok(request) => request,
            Err(refusal) => return self.reject(waiter, refusal),
        };
        let token = caller.or(connection).and_then(|id| self.machine.keys().get(&id));
        let restricted =
            token.filter(|token| needs_job_reference_check(self.machine.keys(), token, &request));
        let Some(Token { new, .. }) = restricted else {
            self.callers.by = named.map(|by| By { token: caller.filter(|id| id.is_token()), ..by });
            self.handle_request(request, waiter, arrived);
            self.callers.by = None;
            return;
        };
        // This submit may refer to a job that is in the log but not yet applied. The submit
        // therefore gets its own entry. The entry records the token, so that the state machine can
        // repeat the check.
        let by = By { name: Arc::from(new.name.as_str()), token: Some(new.id) };
        self.propose_buffered();
        (self.callers.by, self.callers.checks_references) = (Some(by), true);
        self.handle_request(request, waiter, arrived);
        self.propose_buffered();
        (self.callers.by, self.callers.checks_references) = (None, false);
    }

    /// Records the caller in a command that must name it.
    pub(in crate::replica) fn attribute_to_caller(&self, command: Command) -> Command {
        let Some(by) = &self.callers.by else { return command };
        let is_signed = if command.is_submit() {
            self.callers.checks_references
        } else {
            command.records_author()
        };
        if is_signed { Command::By(by.clone(), Box::new(command)) } else { command }
    }

    /// Remembers a proposed revocation, so that the leader proposes no more writes with that
    /// credential.
    pub(in crate::replica) fn record_pending_revocation(
        &mut self,
        index: Index,
        command: &Command,
    ) {
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other command revokes access")]
        let id = match command {
            Command::By(_, command) => return self.record_pending_revocation(index, command),
            Command::ChangeKeys(KeyChange::Revoke(id)) => *id,
            Command::ChangeKeys(KeyChange::Required(true)) => TokenId::ANONYMOUS,
            _ => return,
        };
        let (term, applied) = (self.raft.term(), self.machine.applied_index());
        self.callers.revoking.retain(|_, (of, at)| *of == term && *at > applied);
        self.callers.revoking.insert(id, (term, index));
    }

    /// Rejects a job if it refers to another job outside the queues of the caller's token, or
    /// replaces a command that the token may not change.
    pub(in crate::replica) fn forbidden_reference_error(&self, job: &NewJob) -> Option<Refusal> {
        let by = self.callers.by.as_ref().filter(|_| self.callers.checks_references)?;
        let token = self.machine.keys().get(&by.token?)?;
        if let Some(old) = self.machine.find_forbidden_replace_target(token, job) {
            return Some(command_denied_error(old));
        }
        referenced_jobs(job)
            .find(|(id, _)| self.is_job_hidden_from(token, *id))
            .map(|(_, why)| job_reference_rejection(why, &self.machine))
    }

    /// Checks the caller again after a read is confirmed. This node may have applied a revocation
    /// while the read was waiting.
    pub(in crate::replica) fn recheck_reader_credential(&self, waiter: &W) -> Result<(), Refusal> {
        self.callers
            .credential_of(waiter)
            .map_or(Ok(()), |id| self.check_credential_in_applied_state(id))
    }

    /// Checks a long poll again before it gets assignments. Another token may have registered its
    /// incarnation while the poll was waiting.
    pub(in crate::replica) fn recheck_polled_worker(
        &self,
        waiter: &W,
        worker: &WorkerId,
        incarnation: Incarnation,
    ) -> Result<(), Refusal> {
        let Some(id) = self.callers.credential_of(waiter).filter(|id| id.is_token()) else {
            return Ok(());
        };
        let polled = self.machine.worker(worker).filter(|it| it.incarnation == incarnation);
        let is_admin = || self.machine.keys().get(&id).is_some_and(|it| it.new.role == Role::Admin);
        if polled.is_some_and(|it| it.owner != Some(id)) && !is_admin() {
            return Err(name_taken_error(worker));
        }
        Ok(())
    }

    fn authorize(
        &self,
        connection: Option<TokenId>,
        caller: Option<TokenId>,
        request: Request,
    ) -> Result<Request, Refusal> {
        let call = request.call();
        if self.raft.role() == RaftRole::Leader && (call.is_change() || call.needs == Right::Work) {
            connection
                .into_iter()
                .chain(caller)
                .try_for_each(|id| self.check_credential_at_log_end(id))?;
        }
        let nodes = connection.into_iter().chain(caller).filter_map(TokenId::node);
        if let Some(node) = { nodes }.find(|node| self.raft.configuration().was_removed(*node)) {
            return self.restrict_removed_node(node, request);
        }
        let Some(id) = caller else { return Ok(request) };
        if !id.is_token() {
            return Ok(request);
        }
        let Some(token) = self.machine.keys().get(&id) else {
            return Err(retryable_error(
                "this node does not know the token yet; retry, or use another node",
            ));
        };
        if token.new.role == Role::Admin {
            return Ok(request);
        }
        // A submit creates jobs. All other requests that need this permission change existing jobs.
        let is_submit = matches!(
            request.plain(),
            Request::SubmitJob(_) | Request::SubmitBatch(_) | Request::SubmitAtomic(_)
        );
        let changes_jobs = call.needs == Right::Submit && !is_submit;
        let ids = if changes_jobs { request.jobs() } else { Vec::new() };
        if let Some(id) = ids.iter().find(|id| self.is_job_hidden_from(token, **id)) {
            return Err(Refusal::not_found(format!(
                "no job {id} in the queues that this token allows"
            )));
        }
        // A bulk operation rejects only the commands among its jobs.
        if !matches!(request, Request::StageJobs { .. })
            && let Some(id) =
                ids.iter().find(|id| self.machine.is_command_job_denied_to(token, **id))
        {
            return Err(command_denied_error(*id));
        }
        self.restrict_request_to_owner(Owner::Token(id), request)
    }

    /// Lets a removed node finish its running commands, and rejects all its other requests.
    fn restrict_removed_node(
        &self,
        node: NodeId,
        mut request: Request,
    ) -> Result<Request, Refusal> {
        let gets_jobs =
            request.registration().is_some() || matches!(request, Request::Reserve { .. });
        if gets_jobs || request.call().needs != Right::Work {
            // The error is retryable, because the removed node may only be forwarding the request.
            // The client could then succeed through another node.
            return Err(retryable_error(&format!("node {node} was removed from the cluster")));
        }
        if let Request::Heartbeat { draining, .. } = &mut request {
            *draining = true;
        }
        self.restrict_request_to_owner(Owner::RemovedNode(node), request)
    }

    /// Checks, as leader, that a credential is valid at the end of the log.
    pub(super) fn check_credential_at_log_end(&self, id: TokenId) -> Result<(), Refusal> {
        if id.node().is_some() {
            return Ok(());
        }
        let is_careful = !is_planted(Bug::RevocationOvertaken);
        // Earlier leaders may have left unapplied revocations in the log. This leader can rule that
        // out only after applying an entry of its own term.
        if is_careful && !self.raft.own_term_applied() {
            return Err(retryable_error(
                "the new leader has not applied its log yet; retry in a moment",
            ));
        }
        let keys = self.machine.keys();
        if id.is_token() && keys.get(&id).is_none() && !keys.is_revoked(id) {
            // This node may have been deposed, and its successor may have added the token.
            return Err(retryable_error(
                "the leader does not know this token: it is either very new or revoked",
            ));
        }
        self.check_credential_in_applied_state(id)?;
        let is_pending = |(term, index): &(Term, Index)| {
            *term == self.raft.term() && *index > self.machine.applied_index()
        };
        if is_careful && self.callers.revoking.get(&id).is_some_and(is_pending) {
            return Err(retryable_error("this caller's access is being revoked"));
        }
        Ok(())
    }

    /// Checks a credential against the applied state.
    fn check_credential_in_applied_state(&self, id: TokenId) -> Result<(), Refusal> {
        let keys = self.machine.keys();
        let fault = match keys.get(&id) {
            Some(token)
                if token
                    .new
                    .expires_ms
                    .is_some_and(|at| at <= self.majority_corrected_wall_time()) =>
            {
                "the token has expired: create a new one with `raftq token add`"
            }
            None if id.is_token() => "the token was revoked",
            None if keys.is_revoked(id) => "the client certificate was revoked",
            None if id == TokenId::ANONYMOUS && keys.are_required() => {
                "this cluster requires a token: create one with `raftq token add`"
            }
            Some(_) | None => return Ok(()),
        };
        Err(Refusal::new(Code::Unauthenticated, fault))
    }

    fn is_job_hidden_from(&self, token: &Token, id: JobId) -> bool {
        self.machine.job(id).is_some_and(|job| !token.allows_queue(&job.queue))
    }

    /// Restricts a worker request to the workers and attempts that belong to `owner`.
    fn restrict_request_to_owner(
        &self,
        owner: Owner,
        request: Request,
    ) -> Result<Request, Refusal> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the others name neither")]
        match request {
            Request::RegisterWorker(ref new, _) => {
                let known = self.machine.worker(&new.worker);
                let is_free = known.is_none_or(|it| it.state != WorkerState::Live);
                let holder = known.and_then(|it| it.owner);
                // While a name has detached attempts, it stays with the tokens that may run them.
                let detached = self.machine.leases().jobs_detached_from(&new.worker, None).next();
                if detached.is_some_and(|job| !self.may_run_job(owner, job)) {
                    Err(name_taken_error(&new.worker))
                } else if is_free {
                    Ok(request)
                } else if holder
                    .is_some_and(|id| self.check_credential_in_applied_state(id).is_err())
                {
                    // The holder can send no more heartbeats, so it will soon be lost.
                    Err(retryable_error(&format!(
                        "worker {} registered with a token that is no longer valid; retry until it \
                         is lost",
                        new.worker
                    )))
                } else {
                    self.check_worker_ownership(owner, &new.worker).map(|()| request)
                }
            }
            Request::Heartbeat { ref worker, .. } | Request::Reserve { ref worker, .. } => {
                self.check_worker_ownership(owner, worker).map(|()| request)
            }
            Request::ReleaseJobs(ref release) => {
                self.check_worker_ownership(owner, &release.worker).map(|()| request)
            }
            Request::UpdateJobStatus(mut update) => {
                update.fence = self.zero_fence_if_not_owned(owner, update.job, update.fence)?;
                Ok(Request::UpdateJobStatus(update))
            }
            Request::BatchUpdateJobStatus(mut reports) => {
                for report in &mut reports {
                    let update = &mut report.update;
                    update.fence = self.zero_fence_if_not_owned(owner, update.job, update.fence)?;
                }
                Ok(Request::BatchUpdateJobStatus(reports))
            }
            Request::NoteAttempt(mut note) => {
                note.fence = self.zero_fence_if_not_owned(owner, note.job, note.fence)?;
                Ok(Request::NoteAttempt(note))
            }
            Request::WriteCheckpoint(mut write) => {
                write.fence = self.zero_fence_if_not_owned(owner, write.job, write.fence)?;
                Ok(Request::WriteCheckpoint(write))
            }
            Request::WriteFailure(mut write) => {
                write.fence = self.zero_fence_if_not_owned(owner, write.job, write.fence)?;
                Ok(Request::WriteFailure(write))
            }
            Request::Wait(mut wait, child) => {
                wait.fence = self.zero_fence_if_not_owned(owner, wait.job, wait.fence)?;
                Ok(Request::Wait(wait, child))
            }
            Request::Call(mut call) => {
                call.fence = self.zero_fence_if_not_owned(owner, call.job, call.fence)?;
                // A removed node has no rights of its own.
                call.is_job_token |= matches!(owner, Owner::RemovedNode(_));
                Ok(Request::Call(call))
            }
            Request::ReadCalls { job, fence, name, from } => {
                let fence = self.zero_fence_if_not_owned(owner, job, fence)?;
                Ok(Request::ReadCalls { job, fence, name, from })
            }
            Request::NoteWaitError { job, fence, error } => {
                let fence = self.zero_fence_if_not_owned(owner, job, fence)?;
                Ok(Request::NoteWaitError { job, fence, error })
            }
            Request::ReadCheckpoints { id, fence: Some(fence), name } => {
                let fence = Some(self.zero_fence_if_not_owned(owner, id, fence)?);
                Ok(Request::ReadCheckpoints { id, fence, name })
            }
            Request::ReportProgress(mut report) => {
                report.fence = self.zero_fence_if_not_owned(owner, report.job, report.fence)?;
                Ok(Request::ReportProgress(report))
            }
            Request::ReadInputs(mut read) => {
                read.fence = read
                    .fence
                    .map(|it| self.zero_fence_if_not_owned(owner, read.id, it))
                    .transpose()?;
                Ok(Request::ReadInputs(read))
            }
            Request::ExtendAttempt(mut extension) => {
                extension.fence =
                    self.zero_fence_if_not_owned(owner, extension.job, extension.fence)?;
                Ok(Request::ExtendAttempt(extension))
            }
            request => Ok(request),
        }
    }

    fn owns_worker(&self, owner: Owner, worker: &WorkerId) -> bool {
        match owner {
            Owner::Token(id) => self.machine.worker(worker).is_some_and(|it| it.owner == Some(id)),
            Owner::RemovedNode(node) => *worker == WorkerId::built_in(node),
        }
    }

    /// Checks that a worker belongs to the owner. An unknown worker passes the check.
    fn check_worker_ownership(&self, owner: Owner, worker: &WorkerId) -> Result<(), Refusal> {
        if self.machine.worker(worker).is_none() || self.owns_worker(owner, worker) {
            return Ok(());
        }
        Err(name_taken_error(worker))
    }

    /// Returns whether the owner's token allows a job's queue and kind.
    fn may_run_job(&self, owner: Owner, job: JobId) -> bool {
        let Owner::Token(id) = owner else { return true };
        self.machine.keys().get(&id).is_some_and(|token| {
            !self.is_job_hidden_from(token, job)
                && !self.machine.is_command_job_denied_to(token, job)
        })
    }

    /// Clears the fence of another owner's attempt. The request is then rejected as stale.
    fn zero_fence_if_not_owned(
        &self,
        owner: Owner,
        job: JobId,
        fence: Fence,
    ) -> Result<Fence, Refusal> {
        // A follower may have delivered the job before this leader applied the assignment.
        if fence >= Fence::new(self.machine.applied_index().next(), 0) {
            return Err(retryable_error(
                "the leader has not applied this attempt's assignment yet",
            ));
        }
        // An attempt may still be stopping after its job was purged.
        let stopping =
            self.machine.stopping_attempts().get(job).filter(|attempt| attempt.fence == fence);
        let worker = self.machine.job(job).and_then(|job| job.worker_under(fence));
        let worker = worker.or(stopping.map(|attempt| &attempt.worker));
        let lease = self.machine.leases().get(job).filter(|attempt| attempt.fence == fence);
        let is_own = match (owner, lease.and_then(|attempt| attempt.detachment)) {
            // Another token may have registered the worker's name since.
            (Owner::Token(id), Some(detachment)) => detachment.owner == Some(id),
            _ => worker.is_some_and(|worker| self.owns_worker(owner, worker)),
        };
        match (self.may_run_job(owner, job), is_own) {
            (true, true) => Ok(fence),
            // After a token change, the result of a long job must not be dropped as stale.
            (true, false) if lease.is_some() && matches!(owner, Owner::Token(_)) => Err(
                retryable_error("another token received this attempt: register again to adopt it"),
            ),
            _ => Ok(Fence(0)),
        }
    }
}
