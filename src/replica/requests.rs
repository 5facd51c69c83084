//! Dispatches each request to the code that proposes or serves it.

use crate::jobs::bulk::{RetryMode, RunStaged, Stage};
use crate::jobs::command::{Command, Registration};
use crate::jobs::declarations::DeclareMode;
use crate::jobs::intake::ProgressReport;
use crate::jobs::job::signals::{NewSignal, SendRequest};
use crate::jobs::lease::{Process, ProcessClaim};
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::queue::declarations::fingerprint;
use crate::raft::core::Role;
use crate::replica::capacity::cycle_searches::too_many_batches_rejection;
use crate::replica::core::Replica;
use crate::replica::reads::serving::long_poll_deadline;
use crate::replica::reads::{Parked, Read};
use crate::replica::waiters::{PROPOSAL_TICKS_MAX, Report, Waits};
use crate::types::{JobId, Level, NodeId, Ticks};
use crate::wire::message::{Code, RESERVE_JOBS_MAX, Refusal, Reply, Request};
use crate::wire::reads::{Findings, Viewpoint};

impl<W> Replica<W> {
    #[expect(clippy::too_many_lines, reason = "one short arm per request")]
    pub(super) fn handle_request(&mut self, request: Request, waiter: W, arrived: Ticks) {
        match request {
            Request::Ping => self.respond(waiter, Reply::Pong),
            Request::SubmitJob(job) => self.submit(job, waiter, arrived),
            Request::SubmitBatch(jobs) => self.submit_batch(jobs, waiter, arrived),
            Request::SubmitAtomic(jobs) => self.submit_atomic(jobs, waiter, arrived),
            Request::RegisterWorker(new, process) => {
                self.register_worker(new, process, waiter, arrived)
            }
            Request::ForgetWorker { worker } => {
                self.propose_for_request(Command::ForgetWorker(worker), waiter, arrived);
            }
            Request::Heartbeat { worker, incarnation, draining, held } => {
                if let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) {
                    if held.is_empty()
                        && !draining
                        && self.may_delay_heartbeat(&worker, incarnation)
                    {
                        self.reads.routine_count += 1;
                    }
                    self.reads.arriving.push(Read::Heartbeat {
                        waiter,
                        worker,
                        incarnation,
                        draining,
                        held,
                        arrived,
                    });
                }
            }
            Request::UpdateJobStatus(update) => {
                self.buffer_reports(vec![update.into()], waiter, arrived)
            }
            Request::BatchUpdateJobStatus(reports) => {
                self.propose_attempt_reports(reports, waiter, arrived)
            }
            Request::NoteAttempt(note) => {
                self.propose_for_request(Command::NoteAttempt(note), waiter, arrived)
            }
            Request::WriteCheckpoint(write) => self.buffer_checkpoint(*write, waiter, arrived),
            Request::WriteFailure(write) => match self.checkpoint_disk_rejection(write.value.len())
            {
                Some(refusal) if self.raft.role() == Role::Leader => self.reject(waiter, refusal),
                _ => self.propose_for_request(Command::WriteFailure(write), waiter, arrived),
            },
            Request::Wait(wait, child) => {
                self.propose_for_request(Command::Wait(wait, child), waiter, arrived)
            }
            Request::Call(call) => self.call(*call, waiter, arrived),
            Request::SendSignal(send) => self.propose_signal(*send, waiter, arrived),
            Request::NoteWaitError { job, fence, error } => {
                self.note_wait_error((job, fence), error, waiter, arrived);
            }
            Request::SetOwners { enabled } => {
                self.propose_for_request(Command::SetOwners(enabled), waiter, arrived);
            }
            Request::ChangeGroupException { queue, group, change } => {
                let command = Command::ChangeGroupException(queue, group, change);
                self.propose_for_request(command, waiter, arrived);
            }
            Request::Declare { queue, mode: DeclareMode::Record, declared } => {
                let all = declared.each().map(|it| fingerprint(&queue, &it)).collect();
                self.propose_for_request(Command::RecordDeclarations(queue, all), waiter, arrived);
            }
            Request::RunNow { ids } => {
                self.propose_for_request(Command::RunNow(ids), waiter, arrived)
            }
            Request::ChangeGroupRules { queue, change } => {
                self.propose_for_request(Command::ChangeGroupRules(queue, change), waiter, arrived);
            }
            Request::ReleaseJobs(release) => {
                self.propose_for_request(Command::ReleaseJob(release), waiter, arrived);
            }
            Request::CancelJobs { ids } => {
                self.propose_for_request(Command::CancelJob(ids), waiter, arrived);
            }
            Request::RetryJobs { ids, mode } => self.retry_jobs(ids, mode, waiter, arrived),
            Request::RedoJobs { ids, name, mode } => {
                self.propose_for_request(Command::RedoJobs(ids, name, mode), waiter, arrived);
            }
            Request::UpdateJobs { ids, options, target } => {
                self.propose_for_request(
                    Command::UpdateJobs(ids, options, target),
                    waiter,
                    arrived,
                );
            }
            Request::ExtendAttempt(extension) => {
                self.propose_for_request(Command::ExtendAttempt(extension), waiter, arrived);
            }
            Request::ChangeLimits(change) => {
                self.propose_for_request(Command::ChangeLimits(change), waiter, arrived);
            }
            Request::PurgeJobs { ids } => {
                self.propose_for_request(Command::PurgeJob(ids), waiter, arrived);
            }
            Request::StageJobs { operation, action, offset, ids } => {
                match self.ended_call_rejection(&ids).filter(|_| action.retry_mode().is_some()) {
                    Some(refusal) => self.reject(waiter, refusal),
                    None => {
                        let part = Stage { operation, action, offset, ids };
                        self.propose_for_request(Command::StageJobs(part), waiter, arrived);
                    }
                }
            }
            Request::RunStaged { operation, count, from } => {
                let run = RunStaged { operation, count, from };
                self.propose_for_request(Command::RunStaged(run), waiter, arrived);
            }
            Request::ChangeQueue { queue, change } => {
                self.propose_for_request(Command::ChangeQueue(queue, change), waiter, arrived);
            }
            Request::ChangeWorker { worker, intake } => {
                self.propose_for_request(Command::ChangeWorker(worker, intake), waiter, arrived);
            }
            Request::CloseBatch { id } => {
                self.propose_for_request(Command::CloseBatch(id), waiter, arrived);
            }
            Request::ReportProgress(report) => {
                self.propose_progress_report(report, waiter, arrived)
            }
            Request::AddCron(cron, placing, choice) => {
                self.add_cron(*cron, placing, choice, waiter, arrived);
            }
            Request::ChangeCron { name, change } => {
                self.change_cron(name, change, waiter, arrived);
            }
            Request::Reserve { worker, incarnation, after, max, wait_ms } => {
                let max = usize::try_from(max).unwrap_or(RESERVE_JOBS_MAX).min(RESERVE_JOBS_MAX);
                let parked = Parked::Worker { worker, incarnation, after, max };
                self.serve_assignment_poll(waiter, parked, long_poll_deadline(arrived, wait_ms));
            }
            Request::GetJob { .. }
            | Request::ListJobs(_)
            | Request::WaitJobs { .. }
            | Request::ListQueues(_)
            | Request::ListGroups { .. }
            | Request::ListCrons(_)
            | Request::WhyJob { .. }
            | Request::ReadInputs(_)
            | Request::ListTokens
            | Request::GetOwners
            | Request::ReadCalls { .. }
            | Request::Declare { mode: DeclareMode::Check, .. }
            | Request::GetLimits
            | Request::ListLeases { .. }
            | Request::GetUsage { .. }
            | Request::GetWorkflow { .. }
            | Request::ReadCheckpoints { .. }
            | Request::ListResources { .. }
            | Request::CheckNeeds { .. }
            | Request::PreviewPurge { .. }
            | Request::ListWorkers => {
                self.reads.arriving.push(Read::Client { waiter, request, arrived });
            }
            Request::ReadAt { consistency, .. } => {
                self.read_with_consistency(consistency, request, waiter, arrived);
            }
            Request::GetClusterStatus(of, findings) => self.serve_status(of, findings, waiter),
            Request::ListLog { from, limit } => self.serve_log_listing(from, limit, waiter),
            Request::TransferLeadership { to } => self.request_leader_transfer(to, waiter, arrived),
            Request::ChangeMembers(change) => self.change_members(&change, waiter, arrived),
            Request::HoldLevel { hold } => self.set_level_hold(hold, waiter, arrived),
            Request::ChangeKeys(change) => {
                self.propose_for_request(Command::ChangeKeys(change), waiter, arrived);
            }
            Request::By { .. } => self.handle_if_authorized(request, waiter, arrived),
            Request::Watch(asked) => self.start_watch(asked, waiter, arrived),
            // The session handles these requests itself.
            Request::ReadOutput(_)
            | Request::ServeOutput { .. }
            | Request::ReadFullOutput { .. }
            | Request::CheckOutputFiles { .. }
            | Request::ReadAsAttempt { .. } => {
                self.reject(waiter, Refusal::internal("a replica cannot serve command output"));
            }
        }
    }

    /// Responds with this node's view, unless the leader's is wanted and this node does not lead.
    fn serve_status(&mut self, of: Viewpoint, findings: Findings, waiter: W) {
        if of == Viewpoint::Leader && self.raft.role() != Role::Leader {
            let refusal = self.not_leader_error();
            return self.reject(waiter, refusal);
        }
        let reply = match findings {
            Findings::Omit => Reply::ClusterStatus(Box::new(self.cluster_status()), None),
            Findings::Include => {
                let health = self.cluster_health();
                Reply::ClusterStatus(Box::new(health.status), Some(health.findings))
            }
        };
        self.respond(waiter, reply);
    }

    fn propose_signal(&mut self, send: SendRequest, waiter: W, arrived: Ticks) {
        let SendRequest { id, name, value, json, options } = send;
        let signal = NewSignal::new(id, &name, value, json);
        match signal.map(|signal| Box::new(NewSignal { options, ..signal })) {
            Ok(signal) => self.propose_for_request(Command::SendSignal(signal), waiter, arrived),
            Err(fault) => self.reject(waiter, Refusal::invalid(fault)),
        }
    }

    /// A progress report may overtake this turn's submits and reports, so there is no need to
    /// propose the drafts first.
    fn propose_progress_report(&mut self, report: ProgressReport, waiter: W, arrived: Ticks) {
        if let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) {
            self.propose(Command::ReportProgress(report), arrived, Waits::Whole { waiter });
        }
    }

    /// Reports that say what happens next get their own entry, which suspends refills until it is
    /// applied. A refill therefore never overlooks a hold on a group.
    fn propose_attempt_reports(
        &mut self,
        mut reports: Vec<AttemptReport>,
        waiter: W,
        arrived: Ticks,
    ) {
        if self.raft.configuration().level < Level::CALLS {
            reports.iter_mut().for_each(|report| report.is_undisturbed = false);
        }
        self.take_ahead_requests(&mut reports);
        if reports.iter().all(|report| report.next == NextStep::Usual) {
            return self.buffer_reports(reports, waiter, arrived);
        }
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        if let Some(refusal) = reports.iter().find_map(|it| self.oversized_output_error(&it.update))
        {
            return self.reject(waiter, refusal);
        }
        if let Some(leader) = &mut self.leader {
            reports.iter_mut().for_each(|it| leader.wait_errors.append_to_error(&mut it.update));
        }
        let waits = Waits::Reports(vec![Report { waiter, count: reports.len() }]);
        self.flush_buffered_then_propose(Command::BatchUpdateJobStatus(reports), arrived, waits);
    }

    fn register_worker(
        &mut self,
        new: Registration,
        process: Option<Process>,
        waiter: W,
        arrived: Ticks,
    ) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        if process.as_ref().is_some_and(|it| it.needs_account) && self.machine.has_account_of(&new)
        {
            return self.respond(waiter, Reply::ProcessRegistered { withdrawn: Vec::new() });
        }
        let (worker, incarnation) = (new.worker.clone(), new.incarnation);
        let process = process.map(ProcessClaim::from);
        if let Some(refusal) = self.name_conflict_rejection(&new, process.as_ref().map(|it| it.id))
        {
            return self.reject(waiter, refusal);
        }
        self.propose_buffered();
        let is_successor = self.machine.is_succeeded_by(&new);
        let has_kept = process.as_ref().is_some_and(|it| !it.kept.is_empty());
        let former = self.machine.worker(&worker).map(|former| former.incarnation);
        let has_crashed = former.is_some_and(|it| new.gave_up != Some(it)) && !has_kept;
        // Otherwise the crashed incarnation would get more jobs before the registration is applied.
        if let Some(leader) = self.leader.as_mut().filter(|_| is_successor && has_crashed) {
            leader.liveness.distrust(&worker);
        }
        let command = Command::RegisterWorker(new, process);
        let waits = Waits::Registration { waiter, worker: worker.clone(), incarnation };
        if let Some(index) = self.propose(command, arrived, waits).filter(|_| is_successor)
            && let Some(leader) = &mut self.leader
        {
            leader.leases.record_new_incarnation(worker, incarnation, index);
        }
    }

    fn retry_jobs(&mut self, ids: Vec<JobId>, mode: RetryMode, waiter: W, arrived: Ticks) {
        let searched = ids.iter().copied().filter(|_| !mode.ignores_after);
        let joined = self.machine.batches_for_cycle_search(searched);
        if self.raft.role() == Role::Leader && self.machine.is_too_much_to_join(&joined) {
            return self.reject(waiter, too_many_batches_rejection(joined));
        }
        match self.ended_call_rejection(&ids) {
            Some(refusal) => self.reject(waiter, refusal),
            None => self.propose_for_request(Command::RetryJob(ids, mode), waiter, arrived),
        }
    }

    /// Below [`Level::CALLS`], the state machine would retry a child whose call has ended.
    fn ended_call_rejection(&self, ids: &[JobId]) -> Option<Refusal> {
        let refusal = self.level_too_low_rejection(Level::CALLS)?;
        let mut jobs = ids.iter().filter_map(|id| self.machine.job(*id));
        (self.raft.role() == Role::Leader && jobs.any(|job| self.machine.has_call_ended(job)))
            .then_some(refusal)
    }

    /// Proposes a command that belongs to one request, unless the cluster's level is too low.
    fn propose_for_request(&mut self, command: Command, waiter: W, arrived: Ticks) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        match self.level_too_low_rejection(command.level()) {
            Some(refusal) => self.reject(waiter, refusal),
            None => self.flush_buffered_then_propose(command, arrived, Waits::Whole { waiter }),
        }
    }

    /// Returns the waiter if this node leads a cluster that has reached the floor, and the request
    /// has not timed out. Otherwise rejects the request.
    pub(super) fn reject_if_not_leader_or_timed_out(
        &mut self,
        waiter: W,
        arrived: Ticks,
    ) -> Option<W> {
        if self.raft.role() != Role::Leader {
            let refusal = self.not_leader_error();
            self.reject(waiter, refusal);
            return None;
        }
        if self.now.0.saturating_sub(arrived.0) >= PROPOSAL_TICKS_MAX {
            let mut refusal = Refusal::deadline_exceeded();
            refusal.unknown = false;
            refusal.message = "the request waited 5 s and was not proposed; retry".into();
            self.reject(waiter, refusal);
            return None;
        }
        if let Some(refusal) = self.below_floor_rejection() {
            self.reject(waiter, refusal);
            return None;
        }
        Some(waiter)
    }

    fn request_leader_transfer(&mut self, to: Option<NodeId>, waiter: W, arrived: Ticks) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        match self.raft.transfer(to.or_else(|| self.pick_transfer_target())) {
            Ok(to) => self.respond(waiter, Reply::Transferred { to }),
            Err(error) => {
                self.reject(waiter, Refusal::new(Code::FailedPrecondition, error.to_string()));
            }
        }
    }
}
