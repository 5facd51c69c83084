//! Sends responses to waiting requests, and expires those that time out.

use crate::jobs::command::{Outcome, RegisterOutcome, SubmitOutcome, UpdateOutcome};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::machine::Machine;
use crate::raft::core::{ProposeError, Role};
use crate::replica::core::Replica;
use crate::replica::leader::crons;
use crate::replica::outcomes;
use crate::replica::outcomes::{
    RETRY_AFTER_MS, atomic_submit_reply, empty_watch_reply, result_of_report, result_of_submit,
};
use crate::replica::reads::from_image;
use crate::replica::reads::{Parked, Read};
use crate::replica::view::Answer;
use crate::replica::waiters::{Report, Submit, Waits};
use crate::types::{ASSIGNMENTS_PER_ENTRY_MAX, Fence, Incarnation, JobId, WorkerId};
use crate::wire::message::{Code, Refusal, Reply, Request, Submitted, Withdrawn};
use crate::wire::reads::Consistency;

/// If a wait lists more than this many jobs, it is served from an image. Hundreds of waits may
/// finish in one turn.
const INLINE_WAIT_JOBS_MAX: usize = 16;

impl<W> Replica<W> {
    pub(super) fn respond(&mut self, waiter: W, reply: Reply) {
        self.out.answers.push((waiter, Answer::Reply(reply)));
    }

    pub(super) fn reject(&mut self, waiter: W, refusal: Refusal) {
        self.respond(waiter, Reply::Refused(refusal));
    }

    /// Redirects to the leader, if one is known.
    pub(super) fn not_leader_error(&self) -> Refusal {
        match self.leader_hint() {
            Some(hint) if hint.id != self.config.raft.id => Refusal::not_leader(hint),
            Some(_) | None => Refusal::unavailable("no leader is known here; retry in a moment"),
        }
    }

    /// Returns the error for a proposal that another entry replaced. The proposal was not applied
    /// and never will be.
    pub(super) fn overwritten_proposal_error(&self) -> Refusal {
        match self.leader_hint() {
            Some(hint) if hint.id != self.config.raft.id => Refusal::not_leader(hint),
            Some(_) | None => {
                Refusal::unavailable("leadership changed, and the request was not applied; retry")
            }
        }
    }

    pub(super) fn proposal_error(&self, error: &ProposeError) -> Refusal {
        match error {
            ProposeError::NotLeader => self.not_leader_error(),
            ProposeError::Overfull => Refusal::exhausted(
                "too many requests are not yet committed; retry later",
                RETRY_AFTER_MS,
            ),
            ProposeError::Reconfiguring => {
                Refusal::unavailable(format!("{error}; retry in a moment"))
            }
            ProposeError::Transferring => {
                Refusal::unavailable("leadership is being transferred; retry in a moment")
            }
        }
    }

    /// Responds to an entry's waiters. `outcome` is `None` for a configuration entry, and
    /// `closed_batch` is the callback that the entry names, if it closes a batch.
    ///
    /// # Panics
    /// Panics if the outcome does not match the proposed command.
    pub(super) fn respond_to_entry_waiters(
        &mut self,
        waits: Waits<W>,
        outcome: Option<&Outcome>,
        closed_batch: Option<JobId>,
    ) {
        match (waits, outcome) {
            (Waits::Nobody, _) => {}
            (Waits::Submits(submits), Some(Outcome::Submitted(results))) => {
                self.respond_to_submits(submits, results);
            }
            (Waits::Reports(reports), Some(Outcome::Updated(results))) => {
                self.respond_to_reports(reports, results);
            }
            (Waits::Reports(writes), Some(Outcome::Checkpoints(results))) => {
                assert_eq!(writes.len(), results.len(), "each write has an outcome");
                for (Report { waiter, .. }, result) in writes.into_iter().zip(results) {
                    self.respond(waiter, outcomes::checkpoint_reply(result));
                }
            }
            (Waits::Atomic { waiter, .. }, Some(Outcome::SharedEnvPurged)) => {
                let refusal =
                    Refusal::unavailable("the array's earlier elements were just purged; retry");
                self.reject(waiter, Refusal { retry_after_ms: Some(RETRY_AFTER_MS), ..refusal });
            }
            (Waits::Atomic { waiter, ids }, Some(Outcome::SubmittedAtomic(result))) => {
                let reply = atomic_submit_reply(&ids, result, &self.machine);
                self.respond(waiter, reply);
            }
            (
                Waits::Registration { waiter, worker, incarnation },
                Some(Outcome::Registered(result)),
            ) => self.respond_to_registration(
                waiter,
                &worker,
                incarnation,
                *result,
                Reply::Registered,
            ),
            (
                Waits::Registration { waiter, worker, incarnation },
                Some(Outcome::ProcessRegistered(lost)),
            ) => {
                let withdrawn =
                    lost.iter().map(|lost| withdrawal_notice(&self.machine, lost)).collect();
                let (result, reply) =
                    (RegisterOutcome::Registered, Reply::ProcessRegistered { withdrawn });
                self.respond_to_registration(waiter, &worker, incarnation, result, reply);
            }
            (Waits::Cron { waiter, change }, Some(Outcome::CronChanged(result))) => {
                self.respond(waiter, crons::cron_change_reply(change, result, &self.machine));
            }
            (Waits::Members { waiter, done }, None) => {
                self.respond(waiter, Reply::MembersChanged(done))
            }
            (Waits::Level { waiter, hold }, None) => {
                self.respond(waiter, Reply::LevelHeld { hold })
            }
            (Waits::Whole { waiter }, Some(Outcome::BatchClosed(result))) => {
                let status = closed_batch.and_then(|callback| self.machine.status_of(callback));
                self.respond(waiter, outcomes::close_batch_reply(*result, status));
            }
            (Waits::Whole { waiter }, Some(whole)) => {
                let reply = outcomes::reply_for_outcome(whole, &self.machine);
                self.respond(waiter, reply.expect("only client commands have waiters"));
            }
            (_, outcome) => panic!("the outcome does not match the proposal: {outcome:?}"),
        }
    }

    fn respond_to_submits(&mut self, submits: Vec<Submit<W>>, results: &[SubmitOutcome]) {
        let index = Some(self.machine.applied_index());
        let at = |submitted| Submitted { index, ..submitted };
        let mut results = results.iter();
        let mut next = || results.next().expect("each job in an entry has an outcome");
        for submit in submits {
            let (waiter, reply) = match submit {
                Submit::Job { waiter, id } => match result_of_submit(id, next(), &self.machine) {
                    Ok(submitted) => (waiter, Reply::Submitted(at(submitted))),
                    Err(refusal) => (waiter, Reply::Refused(refusal)),
                },
                Submit::Batch { waiter, ids, refused } => {
                    let results = ids.into_iter().zip(refused).map(|(id, refused)| match refused {
                        Some(refusal) => Err(refusal),
                        None => result_of_submit(id, next(), &self.machine).map(at),
                    });
                    (waiter, Reply::SubmittedBatch(results.collect()))
                }
            };
            self.respond(waiter, reply);
        }
    }

    fn respond_to_reports(&mut self, reports: Vec<Report<W>>, results: &[UpdateOutcome]) {
        let mut rest = results;
        for Report { waiter, count } in reports {
            let Some((own, others)) = rest.split_at_checked(count) else {
                panic!("{} results for {count} reports", rest.len())
            };
            rest = others;
            self.respond(waiter, Reply::Updated(own.iter().map(result_of_report).collect()));
        }
    }

    fn respond_to_registration(
        &mut self,
        waiter: W,
        worker: &WorkerId,
        incarnation: Incarnation,
        result: RegisterOutcome,
        success: Reply,
    ) {
        match result {
            // This response grants a lease, so it must not be sent if the incarnation has been
            // declared lost. A `WorkerLost` entry may already follow this entry in the log. Only
            // the leader of this entry's term can know that no such entry exists. A node forgets
            // its `WorkerLost` proposals when its term ends.
            RegisterOutcome::Registered
                if self.raft.role() != Role::Leader
                    || self.raft.term() != self.applied.term
                    || self.has_proposed_end_of_incarnation(worker, incarnation) =>
            {
                let text = format!(
                    "{worker} was registered, but may have been declared lost since then; retry"
                );
                let refusal = Refusal::unavailable(text).with_unknown_outcome();
                let retry_after_ms = Some(RETRY_AFTER_MS);
                self.reject(waiter, Refusal { retry_after_ms, ..refusal });
            }
            RegisterOutcome::Registered => {
                let now = self.lease_clock_now();
                if let Some(leader) = &mut self.leader {
                    leader.liveness.hear(worker, incarnation, false, now);
                }
                self.respond(waiter, success);
            }
            RegisterOutcome::Exhausted => {
                self.reject(waiter, Refusal::exhausted("the worker registry is full", 1000));
            }
            RegisterOutcome::Invalid => self.reject(
                waiter,
                Refusal::invalid(
                    "a worker needs 1 to 4096 slots. Its incarnation must be at most 2^62 + 2^20, \
                     or at most 2^21 above its previous incarnation. A payload worker also needs 1 \
                     to 64 queues, and cannot be named node-<number>, which is reserved for \
                     built-in workers",
                ),
            ),
            RegisterOutcome::Superseded => {
                let text = format!(
                    "this incarnation of {worker} has ended or was superseded: use a higher \
                     incarnation number"
                );
                self.reject_stale_incarnation(waiter, worker, text);
            }
        }
    }

    /// Returns whether this leader has proposed an entry that ends this incarnation.
    fn has_proposed_end_of_incarnation(&self, worker: &WorkerId, incarnation: Incarnation) -> bool {
        self.leader.as_ref().is_some_and(|leader| {
            leader.liveness.is_judged(worker, incarnation)
                || leader.leases.has_newer_incarnation(
                    worker,
                    incarnation,
                    self.machine.applied_index(),
                )
        })
    }

    /// Rejects an old incarnation, and reports the current incarnation.
    fn reject_stale_incarnation(&mut self, waiter: W, worker: &WorkerId, text: String) {
        let incarnation = self.machine.worker(worker).map(|known| known.incarnation);
        let refusal = Refusal::new(Code::FailedPrecondition, text);
        self.reject(waiter, Refusal { incarnation, ..refusal });
    }

    /// Acknowledges a heartbeat. A quorum has already confirmed that this node was the leader when
    /// the heartbeat arrived.
    pub(super) fn acknowledge_heartbeat(
        &mut self,
        waiter: W,
        worker: &WorkerId,
        incarnation: Incarnation,
        draining: bool,
        held: &[(JobId, Fence)],
    ) {
        if self.raft.role() != Role::Leader {
            let refusal = self.not_leader_error();
            return self.reject(waiter, refusal);
        }
        let known = self
            .machine
            .worker(worker)
            .filter(|known| known.incarnation == incarnation && known.state == WorkerState::Live);
        let Some(known) = known else {
            let text = format!("{worker} was declared lost or has re-registered: register again");
            return self.reject_stale_incarnation(waiter, worker, text);
        };
        let intake = known.intake;
        let withdrawn = withdrawn_attempts(&self.machine, known, held);
        let (leases, growing) = self.long_leases_and_due_extensions(known, held);
        if self.has_proposed_end_of_incarnation(worker, incarnation) {
            // The proposal cannot be withdrawn, and an acknowledgement would contradict it.
            let text = format!("{worker} is being declared lost; retry in a moment");
            let refusal = Refusal::unavailable(text);
            let retry_after_ms = Some(RETRY_AFTER_MS);
            return self.reject(waiter, Refusal { retry_after_ms, ..refusal });
        }
        let now = self.lease_clock_now();
        if let Some(leader) = &mut self.leader {
            if leader.liveness.takes_jobs(worker, incarnation, now) == draining {
                leader.idle_at = None;
            }
            leader.liveness.hear(worker, incarnation, draining, now);
            leader.has_new_heartbeat = true;
        }
        self.queue_lease_extensions(growing);
        self.respond(waiter, Reply::heartbeat_ack(self.raft.term(), intake, withdrawn, leases));
    }

    /// Responds to a wait with the current state of its jobs. A wait for many jobs is served from
    /// an image.
    pub(super) fn respond_to_wait(&mut self, waiter: W, ids: Vec<JobId>) {
        let is_on_disk =
            |id: &JobId| self.machine.job(*id).is_some_and(|it| it.on_disk_output_len() > 0);
        let has_stored = || self.machine.has_kept_outputs() && ids.iter().any(is_on_disk);
        if ids.len() <= INLINE_WAIT_JOBS_MAX && !has_stored() {
            let reply = from_image::waited(&self.machine, &ids);
            return self.respond(waiter, reply);
        }
        self.respond_from_image(waiter, Request::WaitJobs { ids, wait_ms: 0 });
    }

    /// Passes a request and an image of the current state to another thread, which builds the
    /// response.
    pub(super) fn respond_from_image(&mut self, waiter: W, request: Request) {
        let image = Box::new(self.image_for_read().into());
        self.out.answers.push((waiter, Answer::Image { image, request }));
    }

    /// Rechecks all parked waiters after a snapshot has replaced the state.
    pub(super) fn recheck_long_polls(&mut self) {
        for (waiter, parked, deadline) in self.reads.parked.take_all() {
            match parked {
                Parked::Jobs { ids, .. } => self.serve_job_wait(waiter, ids, deadline),
                worker @ Parked::Worker { .. } => {
                    self.serve_assignment_poll(waiter, worker, deadline)
                }
                Parked::Changes(watch) => self.serve_or_park_watch(waiter, watch, deadline),
            }
        }
    }

    /// Responds to all requests that have timed out. The outcome of a proposal that times out is
    /// unknown.
    pub(super) fn expire_requests(&mut self) {
        for waiting in self.waiters.expired(self.now) {
            for waiter in waiting.waits.into_waiters() {
                self.reject(waiter, Refusal::deadline_exceeded());
            }
        }
        for read in self.reads.rounds.expired(self.now) {
            self.reject_read(read);
        }
        for (waiter, parked) in self.reads.parked.expired(self.now) {
            match parked {
                Parked::Jobs { ids, .. } => self.respond_to_wait(waiter, ids),
                Parked::Worker { .. } => self.respond(waiter, Reply::Reserved(Vec::new())),
                Parked::Changes(watch) => {
                    let reply = empty_watch_reply(&watch, self.machine.applied_index());
                    self.respond(waiter, reply);
                }
            }
        }
    }

    /// Rejects a read that no leader confirmed.
    pub(super) fn reject_read(&mut self, read: Read<W>) {
        match read {
            Read::Client {
                waiter,
                request:
                    Request::ReadAt {
                        consistency: Consistency::MinIndex(index) | Consistency::AtIndex(index),
                        ..
                    },
                ..
            } => {
                let applied = self.machine.applied_index();
                let text = format!(
                    "this node has applied the log up to entry {applied}, but the read needs \
                     {index}; retry, or use another node"
                );
                self.reject(waiter, Refusal::unavailable(text));
            }
            Read::Client { waiter, .. } => {
                let text = "no leader confirmed the read; retry in a moment";
                self.reject(waiter, Refusal::unavailable(text));
            }
            Read::Heartbeat { waiter, .. } => {
                let refusal = self.not_leader_error();
                self.reject(waiter, refusal);
            }
            Read::Ready => self.on_readiness_check_failed(),
        }
    }
}

/// Returns the attempts in `held` that the worker no longer owns. Skips assignments that this node
/// has not applied yet. The worker may have received those assignments from a more up-to-date node.
fn withdrawn_attempts(
    machine: &Machine,
    worker: &Worker,
    held: &[(JobId, Fence)],
) -> Vec<Withdrawn> {
    let applied = machine.applied_index().0;
    let over = held.iter().filter(|(_, fence)| {
        fence.0 / ASSIGNMENTS_PER_ENTRY_MAX <= applied && !worker.running.contains_key(fence)
    });
    over.map(|lost| withdrawal_notice(machine, lost)).collect()
}

fn withdrawal_notice(machine: &Machine, &(job, fence): &(JobId, Fence)) -> Withdrawn {
    Withdrawn { fence, status: machine.status_for_withdrawn_attempt(job, fence) }
}
