//! How a worker receives jobs, queues them for a slot, and starts them.

use std::time::Duration;

use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::ahead::HOLD;
use crate::client::worker_protocol::backoff::Backoff;
use crate::client::worker_protocol::{
    AttemptState, CALL_TIMEOUT, CallTag, DriverAction, JobSource, RunnerKind, RunningAttempt,
    WaitingAttempt, WorkerProtocol,
};
use crate::jobs::job::attempt::Attempt;
use crate::jobs::resources::Resources;
use crate::types::AHEAD_MAX;
use crate::wire::message::{RESERVE_JOBS_MAX, Reply, Request};

/// How long one long poll waits for jobs.
const RESERVE_MS: u64 = 20_000;

/// Pause after an empty response, to avoid a busy loop.
const RESERVE_PAUSE: Duration = Duration::from_millis(20);

/// How long a job waits for its earlier attempt in this process to stop, or for its device.
const OVERLAP_WAIT: Duration = Duration::from_secs(10);

/// How long a job waits for a slot that an abandoned handler holds. A handler cannot be killed, and
/// the leader's timeout of the job is already running.
const HELD_SLOT_WAIT: Duration = Duration::from_millis(250);

impl WorkerProtocol {
    /// Keeps a long poll open while the worker has room for more jobs. Applies only to
    /// `JobSource::LongPoll`.
    pub(super) fn long_poll_if_has_room(&mut self, now: Moment) {
        let has_room = || self.jobs_waiting_with_slots() < self.total_slots();
        if self.profile.source != JobSource::LongPoll
            || self.session.reserve_backoff.in_flight
            || !has_room()
            || !self.session.reserve_backoff.try_start_call(now)
        {
            return;
        }
        let request = Request::Reserve {
            worker: self.profile.worker.clone(),
            incarnation: self.incarnation,
            after: self.session.received,
            max: (self.profile.slots + AHEAD_MAX)
                .min(u32::try_from(RESERVE_JOBS_MAX).unwrap_or(u32::MAX)),
            wait_ms: RESERVE_MS,
        };
        let timeout = Duration::from_millis(RESERVE_MS).saturating_add(CALL_TIMEOUT);
        self.queue_outgoing_request(
            CallTag::Reserve { incarnation: self.incarnation },
            request,
            timeout,
        );
    }

    pub(super) fn on_reserve_response(&mut self, answer: Result<Reply, Error>, now: Moment) {
        let Ok(Reply::Reserved(assignments)) = answer else {
            return self.session.reserve_backoff.on_failure(now, &mut self.rng);
        };
        let pause = if assignments.is_empty() { RESERVE_PAUSE } else { Duration::ZERO };
        self.session.reserve_backoff = Backoff::ready_at(now.after(pause));
        assignments.into_iter().for_each(|assignment| self.accept_new_assignment(assignment));
        for waiting in self.session.waiting.iter_mut().filter(|it| it.is_ahead()) {
            waiting.returns_at.get_or_insert(now.after(HOLD));
        }
        // Waiting jobs outnumber the free slots only if the leader has withdrawn a job. The
        // heartbeat response identifies the withdrawn job.
        if self.free_slots() < self.jobs_waiting_with_slots() {
            self.schedule_heartbeat_no_later(now);
        }
    }

    /// Accepts an assignment for this incarnation, unless it is a duplicate.
    pub(crate) fn accept_new_assignment(&mut self, assignment: Attempt) {
        if assignment.fence <= self.session.received {
            return;
        }
        self.session.received = assignment.fence;
        // An older heartbeat may have arrived late and cleared the leader's `draining` flag. Send
        // the flag again. Otherwise the leader would reassign the job to this worker after every
        // release.
        if self.session.known_draining {
            self.session.known_draining = false;
            self.schedule_heartbeat_no_later(Moment(0));
        }
        // A long poll returns no more jobs than requested, but the replica has no such limit.
        if self.profile.source == JobSource::LongPoll
            || self.session.waiting.len() < self.total_slots()
        {
            self.session.waiting.push_back(WaitingAttempt { assignment, returns_at: None });
        } else {
            self.release_job_waiting_for_slot(&assignment, "its worker had no free slot");
        }
    }

    /// Returns whether the worker has stopped starting jobs, temporarily or permanently.
    pub(super) fn is_rejecting_jobs(&self) -> bool {
        self.stop.is_some() || self.is_paused || self.session.has_crashed || self.is_blocked
    }

    /// Never runs more handlers than the worker has slots, including the abandoned ones.
    pub(crate) fn hold_slots_until_handlers_stop(&mut self) {
        self.handlers_hold_slots = true;
    }

    /// Starts waiting jobs in the free slots, or releases them if the worker is not starting jobs.
    pub(super) fn start_or_release_waiting_jobs(&mut self, now: Moment) {
        let is_full =
            self.handlers_hold_slots && !self.stopping.is_empty() && self.free_slots() == 0;
        self.full_since = is_full.then(|| self.full_since.unwrap_or(now));
        self.is_blocked = self.full_since.is_some_and(|at| now.since(at) >= HELD_SLOT_WAIT);
        if self.is_rejecting_jobs() {
            return self.release_all_waiting_jobs("its worker was not accepting jobs");
        }
        if self.current_lease_expiry().is_none() {
            return;
        }
        let mut index = 0;
        while let Some(waiting) = self.session.waiting.get(index) {
            if waiting.is_ahead() && self.free_slots() == 0 {
                break;
            }
            let obstacle = self.reason_to_delay_start(&waiting.assignment);
            let is_due = match self.session.waiting.get_mut(index).filter(|_| obstacle.is_some()) {
                Some(waiting) => *waiting.returns_at.get_or_insert(now.after(OVERLAP_WAIT)) <= now,
                None => self.free_slots() > 0,
            };
            match (is_due.then(|| self.session.waiting.remove(index)).flatten(), obstacle) {
                (Some(WaitingAttempt { assignment, .. }), Some(why)) => {
                    let attempt = AttemptState::new(&assignment, self.incarnation);
                    log::warn!("returning job {}: {why}", assignment.id);
                    self.report_unstarted(assignment.fence, &attempt, why);
                }
                (Some(WaitingAttempt { assignment, .. }), None) => {
                    self.start_assigned_attempt(assignment, now)
                }
                (None, _) => index += 1,
            }
        }
    }

    /// Says why a job must wait for an attempt that the cluster considers over.
    fn reason_to_delay_start(&self, assignment: &Attempt) -> Option<&'static str> {
        if self.jobs.contains(&assignment.id) {
            return Some("an earlier attempt was still running on its worker");
        }
        let own = &assignment.details.resources;
        let count = |resources: &Resources, name: &str, device: &String| {
            resources
                .get(name)
                .map_or(0, |it| it.devices().iter().filter(|it| *it == device).count())
        };
        let is_taken = |name: &str, device: &String| {
            let holders = self.grants.values().chain([own]).map(|it| count(it, name, device));
            holders.sum::<usize>() > count(&self.profile.resources, name, device)
        };
        own.iter()
            .any(|(name, it)| it.devices().iter().any(|device| is_taken(name, device)))
            .then_some("another job was still using its device")
    }

    fn start_assigned_attempt(&mut self, assignment: Attempt, now: Moment) {
        let timeout = assignment.timeout_ms.filter(|_| self.profile.runs == RunnerKind::Handlers);
        let timeout = timeout.map(Duration::from_millis);
        let running = RunningAttempt {
            attempt: AttemptState::new(&assignment, self.incarnation),
            started_at: now,
            timeout: timeout.map(|timeout| (now.after(timeout), timeout)),
            extension: Duration::ZERO,
        };
        self.jobs.insert(assignment.id);
        let resources = Some(&assignment.details.resources).filter(|it| !it.is_empty());
        self.grants.extend(resources.map(|resources| (assignment.fence, resources.clone())));
        self.running.insert(assignment.fence, running);
        self.actions.push(DriverAction::Start(assignment));
    }

    pub(super) fn release_all_waiting_jobs(&mut self, why: &str) {
        for waiting in std::mem::take(&mut self.session.waiting) {
            self.release_job_waiting_for_slot(&waiting.assignment, why);
        }
    }

    fn total_slots(&self) -> usize {
        usize::try_from(self.profile.slots).unwrap_or(usize::MAX)
    }

    fn free_slots(&self) -> usize {
        let holds_slots = self.profile.runs == RunnerKind::Commands || self.handlers_hold_slots;
        let ending = if holds_slots { self.stopping.len() } else { 0 };
        self.total_slots().saturating_sub(self.running.len() + ending)
    }
}
