//! Serves reads, waits, watches and the long polls of workers.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::jobs::change::Position;
use crate::queue::job::Job;
use crate::queue::snapshot::rebase::is_before_restore;
use crate::replica::core::Replica;
use crate::replica::outcomes::empty_watch_reply;
use crate::replica::reads::change_history;
use crate::replica::reads::from_image;
use crate::replica::reads::from_image::RESERVE_BYTES_MAX;
use crate::replica::reads::{Parked, Read};
use crate::replica::view::Answer;
use crate::types::{Incarnation, JobId, TICK_MS, Ticks, WorkerId};
use crate::wire::message::{Code, Refusal, Reply, Request, WAIT_MS_MAX, Watch, Watched};
use crate::wire::reads::{Consistency, Detail};

/// If a job's body exceeds this size, the job is served from an image outside the Raft thread. The
/// reason is that a command's words must be copied. A job whose payload or output is on disk is
/// also served from an image.
const INLINE_BODY_BYTES_MAX: usize = 16 << 10;

/// When this many rounds are open, a read for an unapplied index is rejected with
/// `RESOURCE_EXHAUSTED`. The limit exists because every turn scans all rounds.
const ROUNDS_MAX: usize = 1024;

/// Maximum number of heartbeats that wait for Raft's next heartbeat. One more starts a round.
const ROUTINE_HEARTBEATS_MAX: usize = 256;

impl<W> Replica<W> {
    /// Returns whether a heartbeat from this worker may wait for Raft's next heartbeat. A worker
    /// with jobs never waits, because it needs its whole lease to outlast an election.
    pub(in crate::replica) fn may_delay_heartbeat(
        &self,
        worker: &WorkerId,
        incarnation: Incarnation,
    ) -> bool {
        let Some(leader) = &self.leader else { return false };
        self.reads.routine_count < ROUTINE_HEARTBEATS_MAX
            && self.machine.worker(worker).is_some_and(|it| it.running.is_empty())
            && leader.liveness.is_periodic_renewal(worker, incarnation, self.lease_clock_now())
    }

    /// Requests one read index for all reads that have arrived, unless all of them may wait.
    pub(in crate::replica) fn request_read_index(&mut self) {
        let may_wait = self.leader.is_some() && !self.step.is_raft_due;
        if self.reads.arriving.len() == if may_wait { self.reads.routine_count } else { 0 } {
            return;
        }
        self.reads.routine_count = 0;
        let mut reads = std::mem::take(&mut self.reads.arriving);
        if self.is_lagging_due_to_disk() {
            for read in reads.extract_if(.., |read| matches!(read, Read::Client { .. })) {
                let Read::Client { waiter, .. } = read else { continue };
                let text = "this node's disk is full or hung, so it is behind; ask another node";
                self.reject(waiter, Refusal::unavailable(text));
            }
        }
        let token = self.reads.rounds.open(reads, self.now);
        self.raft.read(token);
    }

    /// Returns whether this follower lags for a reason that will outlast a read's deadline.
    fn is_lagging_due_to_disk(&self) -> bool {
        let is_hung = self.raft.pending_write_age_ticks() > self.config.raft.disk_hung_ticks;
        self.leader.is_none() && !self.readiness.is_ready() && (is_hung || self.is_disk_short())
    }

    /// Serves the reads that are confirmed and applied.
    pub(in crate::replica) fn serve_reads(&mut self) {
        for read in self.reads.rounds.ready(self.machine.applied_index()) {
            match read {
                Read::Client { waiter, request, arrived } => {
                    match self.recheck_reader_credential(&waiter) {
                        Ok(()) => self.serve_confirmed_read(waiter, request, arrived),
                        Err(refusal) => self.reject(waiter, refusal),
                    }
                }
                Read::Heartbeat { waiter, worker, incarnation, draining, held, .. } => {
                    self.acknowledge_heartbeat(waiter, &worker, incarnation, draining, &held);
                }
                Read::Ready => self.on_readiness_confirmed(),
            }
        }
    }

    /// Acknowledges confirmed heartbeats in arrival order. Acknowledgements depend only on
    /// leadership and the worker registry, so they do not wait for the read index. Otherwise a slow
    /// local disk would make workers lose their leases.
    pub(in crate::replica) fn acknowledge_heartbeats(&mut self) {
        if !self.raft.own_term_applied() {
            return;
        }
        for read in self.reads.rounds.take_heartbeats() {
            // A worker that sends a heartbeat may be assigned jobs.
            self.step.has_new_work = true;
            if let Read::Heartbeat { waiter, worker, incarnation, draining, held, .. } = read {
                self.acknowledge_heartbeat(waiter, &worker, incarnation, draining, &held);
            }
        }
    }

    /// Handles a read with an explicit consistency level.
    pub(in crate::replica) fn read_with_consistency(
        &mut self,
        how: Consistency,
        request: Request,
        waiter: W,
        arrived: Ticks,
    ) {
        match how {
            Consistency::Linearizable => {
                self.reads.arriving.push(Read::Client { waiter, request, arrived });
            }
            Consistency::Stale => self.serve_confirmed_read(waiter, request, arrived),
            Consistency::MinIndex(index)
                if is_before_restore(
                    index,
                    self.raft.configuration().cluster,
                    self.machine.applied_index(),
                ) =>
            {
                let text = format!(
                    "entry {index} predates a restore of the cluster, and may have been lost"
                );
                self.reject(waiter, Refusal::failed_precondition(text));
            }
            Consistency::MinIndex(index) | Consistency::AtIndex(index)
                if index <= self.machine.applied_index() =>
            {
                self.serve_confirmed_read(waiter, request, arrived);
            }
            Consistency::MinIndex(index) | Consistency::AtIndex(index) => {
                if self.reads.rounds.open_count() >= ROUNDS_MAX {
                    let text = "too many reads are waiting on this node; retry later";
                    return self.reject(waiter, Refusal::exhausted(text, 1000));
                }
                // The client chose the index, so the read needs no confirmation.
                let read = Read::Client { waiter, request, arrived };
                let token = self.reads.rounds.open(vec![read], self.now);
                self.reads.rounds.confirmed(token, Some(index));
            }
        }
    }

    fn serve_confirmed_read(&mut self, waiter: W, request: Request, arrived: Ticks) {
        if let Request::ReadAt { consistency: Consistency::AtIndex(index), .. } = request
            && index < self.machine.applied_index()
        {
            return self.serve_point_in_time_read(index, request, waiter);
        }
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other request reaches here")]
        match request.plain() {
            Request::GetJob { id, detail } => {
                let wants_record = *detail != Detail::Job;
                let is_short = |job: &Arc<Job>| {
                    job.body.len() <= INLINE_BODY_BYTES_MAX
                        && job.body.here().is_some()
                        && job.on_disk_output_len() == 0
                        && !(wants_record && (job.has_checkpoints() || job.has_waits_or_signals()))
                        // Only the session knows whether the caller may see the parent.
                        && !(wants_record && self.machine.caller_of(job).is_some())
                };
                if !self.machine.job(*id).is_none_or(is_short) {
                    return self.respond_from_image(waiter, request);
                }
                let reply = from_image::answer(&self.machine, &request);
                self.respond(waiter, reply);
            }
            Request::WaitJobs { ids, wait_ms } => {
                self.serve_job_wait(waiter, ids.clone(), long_poll_deadline(arrived, *wait_ms));
            }
            Request::PreviewPurge { limits, queue, retain, at_ms } => {
                // The clock of an image stands at its last entry, which may be days old. On a
                // restarted follower, the log clock lags too.
                let at_ms = at_ms.or_else(|| Some(self.current_wall_time().max(self.wall)));
                let (limits, queue, retain) = (limits.clone(), queue.clone(), retain.clone());
                self.respond_from_image(
                    waiter,
                    Request::PreviewPurge { limits, queue, retain, at_ms },
                );
            }
            Request::ListJobs(_)
            | Request::ListWorkers
            | Request::ListQueues(_)
            | Request::ListGroups { .. }
            | Request::ListCrons(_)
            | Request::ListTokens
            | Request::GetOwners
            | Request::ReadCalls { .. }
            | Request::Declare { .. }
            | Request::GetLimits
            | Request::ListLeases { .. }
            | Request::GetUsage { .. }
            | Request::GetWorkflow { .. }
            | Request::ReadCheckpoints { .. }
            | Request::ListResources { .. }
            | Request::CheckNeeds { .. }
            | Request::ReadInputs(_)
            | Request::WhyJob { .. } => {
                self.respond_from_image(waiter, request);
            }
            _ => {
                let text = format!("{} is not a read request", request.name());
                self.reject(waiter, Refusal::new(Code::Internal, text));
            }
        }
    }

    /// Responds to a wait, or parks it until its jobs have finished.
    pub(in crate::replica) fn serve_job_wait(
        &mut self,
        waiter: W,
        ids: Vec<JobId>,
        deadline: Ticks,
    ) {
        // Waiting for a job of another queue would tell a restricted token when that job finishes.
        let token = self.callers.credential_of(&waiter).and_then(|id| self.machine.keys().get(&id));
        let is_open = |id: &JobId| {
            self.machine.job(*id).is_some_and(|job| {
                !job.status.is_final() && token.is_none_or(|token| token.allows_queue(&job.queue))
            })
        };
        let open: BTreeSet<JobId> = ids.iter().copied().filter(is_open).collect();
        if open.is_empty() || deadline <= self.now {
            self.respond_to_wait(waiter, ids);
            return;
        }
        if let Err(waiter) = self.reads.parked.park(waiter, Parked::Jobs { ids, open }, deadline) {
            self.reject(waiter, Refusal::exhausted("too many requests are waiting", 1000));
        }
    }

    /// Responds to a long poll, or parks it until the worker is assigned a job.
    pub(in crate::replica) fn serve_assignment_poll(
        &mut self,
        waiter: W,
        parked: Parked,
        deadline: Ticks,
    ) {
        let Parked::Worker { worker, incarnation, after, max } = &parked else {
            return self.respond(waiter, Reply::Reserved(Vec::new()));
        };
        let (incarnation, after, max) = (*incarnation, *after, *max);
        if let Err(refusal) = self.recheck_polled_worker(&waiter, worker, incarnation) {
            return self.reject(waiter, refusal);
        }
        let here =
            self.machine.assignments_here(worker, incarnation, after, max, RESERVE_BYTES_MAX);
        let Some(assignments) = here else {
            let worker = worker.clone();
            let max = u32::try_from(max).unwrap_or(u32::MAX);
            let request = Request::Reserve { worker, incarnation, after, max, wait_ms: 0 };
            return self.respond_from_image(waiter, request);
        };
        if !assignments.is_empty() || deadline <= self.now {
            self.respond(waiter, Reply::Reserved(assignments));
            return;
        }
        if let Err(waiter) = self.reads.parked.park(waiter, parked, deadline) {
            self.reject(waiter, Refusal::exhausted("too many requests are waiting", 1000));
        }
    }

    /// Rechecks a parked long poll after its worker was assigned a job. A poll that belongs to a
    /// superseded incarnation ends here. Otherwise a worker that has registered again would keep
    /// waiting on the old poll and miss the job. The node does not end such a poll on arrival,
    /// because the worker would then poll in a busy loop.
    pub(in crate::replica) fn recheck_assignment_poll(
        &mut self,
        waiter: W,
        parked: Parked,
        deadline: Ticks,
    ) {
        if let Parked::Worker { worker, incarnation, .. } = &parked
            && self.machine.worker(worker).is_some_and(|known| known.incarnation > *incarnation)
        {
            return self.respond(waiter, Reply::Reserved(Vec::new()));
        }
        self.serve_assignment_poll(waiter, parked, deadline);
    }

    pub(in crate::replica) fn start_watch(&mut self, asked: Watch, waiter: W, arrived: Ticks) {
        let Watch { after, oldest, queue, job, no_progress, wait_ms } = asked;
        let here = Position::before(self.machine.applied_index().next());
        let Some(after) = after.or_else(|| oldest.then(|| self.reads.history.first())) else {
            // The watch starts now, so return the current position.
            return self
                .respond(waiter, Reply::Watched(Watched { events: Vec::new(), next: here }));
        };
        let watch = change_history::Watch { after, queue, job, no_progress };
        self.serve_or_park_watch(waiter, watch, long_poll_deadline(arrived, wait_ms));
    }

    /// Responds to a watch, or parks it until a change matches.
    pub(in crate::replica) fn serve_or_park_watch(
        &mut self,
        waiter: W,
        watch: change_history::Watch,
        deadline: Ticks,
    ) {
        let applied = self.machine.applied_index();
        match self.reads.history.after(&watch, applied) {
            Ok(Some(slice)) if deadline <= self.now || slice.has_news(applied) => {
                self.out.answers.push((waiter, Answer::Changes(slice)));
            }
            Ok(_) if deadline > self.now => {
                if let Err(waiter) =
                    self.reads.parked.park(waiter, Parked::Changes(watch), deadline)
                {
                    let text = "too many watchers on this node; use another node";
                    self.reject(waiter, Refusal::exhausted(text, 1000));
                }
            }
            Ok(_) => self.respond(waiter, empty_watch_reply(&watch, applied)),
            Err(first) => {
                let text = format!(
                    "the changes after {} are no longer kept on this node: the earliest position \
                     to resume from is {first}",
                    watch.after
                );
                self.reject(waiter, Refusal::new(Code::FailedPrecondition, text));
            }
        }
    }
}

pub(in crate::replica) fn long_poll_deadline(arrived: Ticks, wait_ms: u64) -> Ticks {
    Ticks(arrived.0 + wait_ms.min(WAIT_MS_MAX).div_ceil(TICK_MS))
}
