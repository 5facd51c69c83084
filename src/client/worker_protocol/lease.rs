//! The worker's lease. The worker acquires the lease by registering, and renews it with heartbeats.
//! If renewal fails, the worker gives up the lease before the cluster expires it.

use std::ops::Bound;
use std::time::Duration;

use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::abandoned::Abandoned;
use crate::client::worker_protocol::backoff::{Backoff, PAUSE_MAX, jittered_delay};
use crate::client::worker_protocol::{
    CALL_TIMEOUT, CallTag, Interruption, JobSource, RegistrationState, Session, StopReason,
    WorkerProtocol,
};
use crate::jobs::command::Registration;
use crate::jobs::intake::Intake;
use crate::jobs::lease::{Process, ProcessSecret};
use crate::types::{Fence, Incarnation, JobId};
use crate::wire::message::{Code, HELD_MAX, Reply, Request, Withdrawn};

/// Maximum number of heartbeats in flight.
const HEARTBEATS_MAX: u32 = 3;

/// Delay after a failed heartbeat. The delay is short, because the lease leaves time for only a few
/// retries.
const HEARTBEAT_RETRY: Duration = Duration::from_millis(150);

/// How long a worker retries when its registration is denied. Only a worker that has registered
/// before retries. After a token change, the old token still owns the worker's name. The name
/// becomes free when the leader declares the old registration lost.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// A worker without long leases repeats its registration after this many busy heartbeats, and then
/// once in `DECLARE_EVERY`.
const DECLARE_AFTER: u32 = 3;
const DECLARE_EVERY: u32 = 10;

/// A worker declares its account once in this many heartbeats, until the cluster accepts it.
const DECLARE_ACCOUNT_EVERY: u32 = 3;

impl WorkerProtocol {
    /// Returns when the lease expires, or `None` without a lease.
    pub(crate) fn current_lease_expiry(&self) -> Option<Moment> {
        self.session.acknowledged_at.map(|sent| sent.after(self.profile.timing.lease))
    }

    pub(super) fn is_registered(&self) -> bool {
        self.session.registration == RegistrationState::Registered
    }

    /// Returns whether this incarnation has sent a registration whose outcome is unknown.
    pub(super) fn is_registration_outcome_unknown(&self) -> bool {
        self.session.registration == RegistrationState::Uncertain
            || self.session.register_backoff.in_flight
    }

    pub(super) fn abandon_if_lease_expired(&mut self, now: Moment) {
        // After a guard crash, no job is running. Keep the incarnation, because it still has to
        // release its jobs.
        if self.current_lease_expiry().is_some_and(|end| end <= now) && !self.session.has_crashed {
            self.end_incarnation_as_expired(
                "its lease expired: no leader acknowledged a heartbeat",
                None,
                now,
            );
        }
    }

    /// Registers the worker. The previous incarnations must first stop their commands, send their
    /// reports and deregister.
    pub(super) fn register_when_ready(&mut self, now: Moment) {
        if self.reassign_not_before.is_some() || self.must_report_before_register() {
            return;
        }
        if let Some(leaver) = self.deregistering.last() {
            return self.deregister(*leaver, now);
        }
        if !self.session.register_backoff.try_start_call(now) {
            return;
        }
        let tag = CallTag::Register { incarnation: self.incarnation, sent: now };
        let process = self
            .profile
            .process
            .map(|secret| self.process_info(secret, self.attempts_to_carry_over()));
        let request = Request::RegisterWorker(self.build_registration(), process);
        self.queue_outgoing_request(tag, request, CALL_TIMEOUT);
    }

    fn process_info(&self, secret: ProcessSecret, kept: Vec<(JobId, Fence)>) -> Process {
        let (resources, selection) =
            (self.profile.resources.clone(), Box::new(self.profile.selection.clone()));
        let account = self.profile.account.clone().map(Box::new);
        Process { secret, kept, resources, selection, account, needs_account: false }
    }

    fn build_registration(&self) -> Registration {
        Registration {
            worker: self.profile.worker.clone(),
            incarnation: self.incarnation,
            slots: self.profile.slots,
            serves: self.profile.serves.clone(),
            tags: self.profile.tags.clone(),
            gave_up: self.abandoned_incarnation,
        }
    }

    /// Repeats the registration while jobs run on a cluster without long leases, because the
    /// cluster's level may have risen. An idle worker adds no log entries, unless a job could be
    /// waiting for its resources.
    fn reregister_for_long_leases(&mut self) {
        let is_wanted = !self.running.is_empty() || !self.profile.resources.is_empty();
        let is_busy = !self.supports_leases && is_wanted && !self.is_rejecting_jobs();
        let count = &mut self.session.busy_heartbeats;
        *count = if is_busy { count.wrapping_add(1) } else { 0 };
        if let Some(secret) =
            self.profile.process.filter(|_| *count % DECLARE_EVERY == DECLARE_AFTER)
        {
            let request = Request::RegisterWorker(
                self.build_registration(),
                Some(self.process_info(secret, Vec::new())),
            );
            self.queue_outgoing_request(
                CallTag::DeclareProcess { incarnation: self.incarnation },
                request,
                CALL_TIMEOUT,
            );
        }
    }

    /// Repeats the registration until the cluster has the worker's account, because its level may
    /// have been too low. This adds at most one log entry.
    fn reregister_for_account(&mut self) {
        let is_wanted = self.profile.account.is_some()
            && !self.session.has_declared_account
            && self.supports_leases
            && self.is_registered()
            && self.stop.is_none();
        let Some(secret) = self.profile.process.filter(|_| is_wanted) else { return };
        let count = self.session.heartbeats_without_account;
        self.session.heartbeats_without_account = count.wrapping_add(1);
        if count.is_multiple_of(DECLARE_ACCOUNT_EVERY) {
            let process = Process { needs_account: true, ..self.process_info(secret, Vec::new()) };
            self.queue_outgoing_request(
                CallTag::DeclareAccount { incarnation: self.incarnation },
                Request::RegisterWorker(self.build_registration(), Some(process)),
                self.profile.timing.lease,
            );
        }
    }

    pub(super) fn on_register_response(
        &mut self,
        sent: Moment,
        answer: Result<Reply, Error>,
        now: Moment,
    ) {
        match answer {
            Ok(reply) => {
                log::info!("worker {} is registered as {}", self.profile.worker, self.incarnation);
                self.stop_attempts_past_lease(now);
                if let Reply::ProcessRegistered { withdrawn } = reply {
                    self.enable_leases_and_stop_withdrawn(withdrawn, now);
                } else {
                    self.disable_long_leases_and_stop_all(now);
                }
                self.has_registered = true;
                self.denied_at = None;
                self.abandoned_incarnation = None;
                self.session.registration = RegistrationState::Registered;
                self.session.register_backoff = Backoff::default();
                self.session.heartbeat_due = sent.after(self.profile.timing.heartbeat);
                // A registration counts as a heartbeat, but only if the response arrives before the
                // next heartbeat is due.
                if now < self.session.heartbeat_due {
                    self.renew_lease(sent);
                }
            }
            Err(error) if is_incarnation_ended(&error) => self.on_incarnation_ended(&error, now),
            Err(error)
                if self.has_registered
                    && is_permission_denied(&error)
                    && !self.is_registration_denied_too_long(now) =>
            {
                self.denied_at.get_or_insert(now);
                self.session.register_backoff.on_failure(now, &mut self.rng);
            }
            Err(error) if self.should_stop_retrying(&error) => {
                log::error!("worker {} is stopping: {error}", self.profile.worker);
                self.abandon_all(Interruption::WorkerStopped, now);
                self.exit_reason = Some(StopReason::Refused(error));
            }
            // A node holds back its worker's registration until the node is ready.
            Err(Error::NoLeader(story)) if story.attempts == 0 => {
                self.denied_at = None;
                self.session.register_backoff.on_local_failure(now);
            }
            Err(error) => {
                // A new leader restarts its timeout for the old registration.
                self.denied_at = None;
                if !error.is_definite() {
                    self.session.registration = RegistrationState::Uncertain;
                }
                self.session.register_backoff.on_failure(now, &mut self.rng);
            }
        }
    }

    /// Starts a lease at the send time of an acknowledged heartbeat or registration.
    fn renew_lease(&mut self, sent: Moment) {
        self.session.acknowledged_at = Some(sent);
        self.lease_end = self.lease_end.max(sent.after(self.profile.timing.lease));
    }

    fn is_registration_denied_too_long(&self, now: Moment) -> bool {
        self.denied_at.is_some_and(|at| now.since(at) >= TAKEOVER_TIMEOUT)
    }

    /// Sends a heartbeat when it is due or the draining state changes. The leader keeps assigning
    /// jobs until it learns that the worker is draining.
    pub(super) fn send_heartbeat_if_due(&mut self, now: Moment) {
        let draining = self.is_rejecting_jobs() || self.session.is_drained;
        let is_due = self.session.heartbeat_due <= now || draining != self.session.sent_draining;
        if !is_due || !self.is_registered() || self.session.heartbeats_in_flight >= HEARTBEATS_MAX {
            return;
        }
        self.session.heartbeat_due = now.after(self.profile.timing.heartbeat);
        self.session.heartbeats_in_flight += 1;
        self.session.sent_draining = draining;
        self.session.known_draining &= draining;
        let (worker, incarnation) = (self.profile.worker.clone(), self.incarnation);
        // The replica announces withdrawals, but only a heartbeat lets leases grow.
        let lists_jobs = self.profile.source == JobSource::LongPoll || self.supports_leases;
        let held = if lists_jobs { self.select_jobs_for_next_heartbeat() } else { Vec::new() };
        let request = Request::Heartbeat { worker, incarnation, draining, held };
        let tag = CallTag::Heartbeat { incarnation, sent: now, draining };
        self.queue_outgoing_request(tag, request, self.profile.timing.lease);
        self.send_timeout_extensions();
    }

    /// Schedules the next heartbeat no later than `due`.
    pub(super) fn schedule_heartbeat_no_later(&mut self, due: Moment) {
        self.session.heartbeat_due = self.session.heartbeat_due.min(due);
    }

    /// Returns the jobs to list in the next heartbeat. If the jobs do not all fit, successive
    /// heartbeats list them in turn.
    fn select_jobs_for_next_heartbeat(&mut self) -> Vec<(JobId, Fence)> {
        let next =
            self.running.range((Bound::Excluded(self.session.last_listed_fence), Bound::Unbounded));
        let first = self.running.range(..=self.session.last_listed_fence);
        let running = next.chain(first).map(|(fence, running)| (running.attempt.job, *fence));
        // Jobs that are waiting for a slot can be withdrawn too.
        let waiting = self.session.waiting.iter().map(|it| (it.assignment.id, it.assignment.fence));
        let held: Vec<_> = waiting.chain(running).take(HELD_MAX).collect();
        self.session.last_listed_fence = held.last().map_or(Fence(0), |(_, fence)| *fence);
        held
    }

    pub(super) fn on_heartbeat_response(
        &mut self,
        sent: Moment,
        draining: bool,
        answer: Result<Reply, Error>,
        now: Moment,
    ) {
        self.session.heartbeats_in_flight = self.session.heartbeats_in_flight.saturating_sub(1);
        let (intake, withdrawn, leases) = match answer {
            Ok(Reply::HeartbeatAck { intake, withdrawn, .. }) => (intake, withdrawn, Vec::new()),
            Ok(Reply::LeasesRenewed { intake, withdrawn, leases, .. }) => {
                (intake, withdrawn, leases)
            }
            Err(error) if is_incarnation_ended(&error) => {
                return self.on_incarnation_ended(&error, now);
            }
            Ok(_) | Err(_) => return self.schedule_heartbeat_no_later(now.after(HEARTBEAT_RETRY)),
        };
        self.short_incarnations = 0;
        // A late response must not revive an attempt whose time was up.
        self.stop_attempts_past_lease(now);
        if self.session.acknowledged_at <= Some(sent) {
            self.renew_lease(sent);
            self.session.known_draining = draining && self.session.sent_draining;
            self.apply_operator_drain_state(intake);
        }
        for Withdrawn { fence, status } in withdrawn {
            self.on_job_withdrawn(fence, Abandoned::from_status(status), now);
        }
        leases.into_iter().for_each(|lease| self.extend_attempt_lease(lease));
        self.reregister_for_long_leases();
        self.reregister_for_account();
    }

    /// Applies an operator's setting for whether this worker accepts jobs.
    fn apply_operator_drain_state(&mut self, intake: Intake) {
        let is_drained = intake == Intake::Drain && self.profile.source == JobSource::LongPoll;
        if self.session.is_drained != is_drained {
            log::info!("worker {}: intake is now {}", self.profile.worker, intake.as_str());
            self.session.is_drained = is_drained;
        }
    }

    /// Handles the end of this incarnation. Either the worker was declared lost, or another process
    /// registered with the same name.
    fn on_incarnation_ended(&mut self, error: &Error, now: Moment) {
        let named = error.refusal().and_then(|refusal| refusal.incarnation);
        // A heartbeat reached the leader after the leave request.
        if self.deregister_backoff.in_flight {
            return self.advance_to_next_incarnation(named);
        }
        // If two live workers share a name, the older worker sees a higher incarnation and must
        // stop. If it registered again instead, the two workers would keep replacing each other.
        let has_rival = self.has_registered && named.is_some_and(|named| named > self.incarnation);
        let why = match has_rival {
            true => "a newer worker has the same name",
            false => "the cluster has ended this incarnation",
        };
        let cause =
            if has_rival { Interruption::WorkerReplaced } else { Interruption::LeaseExpired };
        self.end_incarnation(why, cause, named, now);
        if has_rival && self.profile.source == JobSource::LongPoll {
            self.exit_reason = Some(StopReason::Superseded);
            return;
        }
        // Back off, because each registration adds a log entry.
        let pause = jittered_delay(self.short_incarnations, PAUSE_MAX, &mut self.rng);
        self.short_incarnations = self.short_incarnations.saturating_add(1);
        self.session.register_backoff = Backoff::ready_at(now.after(pause));
    }

    /// Abandons the attempts that are not leased, and chooses a new incarnation above `named`.
    pub(crate) fn end_incarnation_as_expired(
        &mut self,
        why: &str,
        named: Option<Incarnation>,
        now: Moment,
    ) {
        self.end_incarnation(why, Interruption::LeaseExpired, named, now);
    }

    fn end_incarnation(
        &mut self,
        why: &str,
        cause: Interruption,
        named: Option<Incarnation>,
        now: Moment,
    ) {
        let before = self.running.len();
        self.abandon_all(cause, now);
        let (worker, kept) = (&self.profile.worker, self.running.len());
        let rest = if kept > 0 { format!("; {kept} leased jobs continue") } else { String::new() };
        if kept > 0 && kept == before {
            log::warn!("worker {worker} has to register again: {why}{rest}");
        } else {
            log::warn!("worker {worker} abandoned {} jobs: {why}{rest}", before - kept);
        }
        // Remember only a registered incarnation. An unregistered incarnation had no jobs, and the
        // earlier incarnations have already lost their jobs.
        let is_in_order = self.is_registered() && !self.session.has_crashed;
        self.abandoned_incarnation = is_in_order.then_some(self.incarnation);
        self.advance_to_next_incarnation(named);
    }

    /// Ends an incarnation after its guard died. The worker first releases the jobs that did not
    /// cause the crash, so that they do not lose an attempt.
    pub(super) fn end_crashed_incarnation_if_ready(&mut self) {
        let Session { has_crashed, known_draining, released, .. } = &self.session;
        if *has_crashed
            && *known_draining
            && released.is_empty()
            && !self.has_pending_requeue_reports()
        {
            assert!(self.running.is_empty(), "jobs are running after their guard died");
            self.advance_to_next_incarnation(None);
            // Only a registration ends leased attempts at once, so even a stopping worker sends it.
            if self.supports_leases && self.stop.is_some() {
                self.session.registration = RegistrationState::Uncertain;
            }
        }
    }

    pub(super) fn advance_to_next_incarnation(&mut self, named: Option<Incarnation>) {
        self.release_all_waiting_jobs("its worker lost contact with the leader");
        self.incarnation = self.incarnation.next(named, self.rng.u64(..));
        self.session = Session::default();
    }
}

/// Returns whether the error means that the cluster has ended this incarnation.
pub(super) fn is_incarnation_ended(error: &Error) -> bool {
    error.refusal().is_some_and(|refusal| refusal.code == Code::FailedPrecondition)
}

fn is_permission_denied(error: &Error) -> bool {
    error.refusal().is_some_and(|refusal| refusal.code == Code::PermissionDenied)
}
