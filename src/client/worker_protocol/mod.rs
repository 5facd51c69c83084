//! The decision logic of the worker protocol (`wire-spec.md` §12). This module does no I/O.
//!
//! The protocol covers registration, heartbeats, starting jobs, reports, lease expiry and shutdown.
//! All workers use this module: the library worker, a node's built-in worker, `raftq worker --exec`
//! and the simulator. These workers differ only in `JobSource` and `RunnerKind`. A driver executes
//! the orders from `WorkerProtocol::poll_actions` and reports the outcomes.

pub(crate) mod abandoned;
mod ahead;
mod attempt_ends;
mod attempt_leases;
mod attempt_starts;
pub(crate) mod backoff;
#[cfg(feature = "server")]
mod command_workers;
mod interruption;
mod lease;
mod overtime;
mod progress_and_extensions;
mod progress_throttle;
mod releases;
mod reporting;
mod shutdown;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::abandoned::Abandoned;
use crate::client::worker_protocol::ahead::Pace;
use crate::client::worker_protocol::attempt_ends::StoppingAttempt;
use crate::client::worker_protocol::backoff::Backoff;
use crate::client::worker_protocol::progress_throttle::ProgressThrottle;
use crate::jobs::intake::Extension;
use crate::jobs::job::Serves;
use crate::jobs::job::attempt::Attempt;
use crate::jobs::job::owners::CommandAccount;
use crate::jobs::lease::ProcessSecret;
use crate::jobs::next_step::AttemptReport;
use crate::jobs::options::{KILL_AFTER_MS_DEFAULT, Tags};
use crate::jobs::resources::{Resources, Selection, Usage};
use crate::types::{Fence, Incarnation, JobId, WorkerId};
use crate::wire::message::{Code, Reply, Request};

pub(crate) use interruption::Interruption;
pub(crate) use overtime::LeaseDeadlines;
pub(crate) use steps::StepActivity;

/// Timeout before a report or release is resent. A leader always responds sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// A worker's timing. The default matches the cluster's timing, and only tests change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// How long jobs may run after the last acknowledged heartbeat was *sent*. The cluster
    /// reassigns the jobs half a second after that, which gives a busy host time to stop them. A
    /// job with a longer lease of its own runs longer.
    pub lease: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat: Duration::from_secs(1), lease: Duration::from_millis(2500) }
    }
}

/// Where a worker's jobs come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobSource {
    /// The worker long-polls for jobs, and learns of withdrawals from heartbeat responses.
    LongPoll,
    /// The node's replica supplies assignments and withdrawals. Such a worker stops only when its
    /// node stops. It keeps running if it is drained, rejected or superseded.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "there is no node"))]
    Replica,
}

/// What runs a worker's jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunnerKind {
    /// Handlers, which free their slots as soon as they are abandoned.
    Handlers,
    /// Commands, which keep their slots until they exit. Their guard enforces timeouts.
    Commands,
}

/// A worker's configuration, fixed for the life of its process.
#[derive(Clone, Debug)]
pub(crate) struct ProtocolConfig {
    pub(crate) worker: WorkerId,
    pub(crate) serves: Serves,
    pub(crate) tags: Tags,
    pub(crate) slots: u32,
    pub(crate) source: JobSource,
    pub(crate) runs: RunnerKind,
    pub(crate) timing: Timing,
    /// Without a secret, the worker gets no long leases.
    pub(crate) process: Option<ProcessSecret>,
    /// Only a worker with a secret can declare resources.
    pub(crate) resources: Resources,
    /// This also needs a secret.
    pub(crate) selection: Selection,
    /// Only for a command worker with a secret.
    pub(crate) account: Option<CommandAccount>,
}

/// Identifies a call, to match its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallTag {
    Register { incarnation: Incarnation, sent: Moment },
    DeclareProcess { incarnation: Incarnation },
    DeclareAccount { incarnation: Incarnation },
    Heartbeat { incarnation: Incarnation, sent: Moment, draining: bool },
    Reserve { incarnation: Incarnation },
    Report,
    Release { incarnation: Incarnation, count: usize },
    Deregister { incarnation: Incarnation },
    Progress { fence: Fence },
    Extend(Extension),
}

/// An instruction for the driver.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum DriverAction {
    /// Make this call, and pass the result to `WorkerProtocol::on_response`.
    Call { tag: CallTag, request: Request, timeout: Duration },
    /// Run this job, then call `WorkerProtocol::on_finished` or `WorkerProtocol::on_interrupted`.
    Start(Attempt),
    /// This attempt's lease has grown to so many milliseconds.
    ExtendLease(Fence, u64),
    /// Stop this attempt, because the worker no longer owns it. Call `WorkerProtocol::on_stopped`
    /// once a handler has stopped. For a command, the order is repeated if its time becomes
    /// shorter.
    Abandon(Fence, Abandoned),
}

/// Why a worker stopped.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// A shutdown was requested.
    Asked,
    /// The worker was drained and had no jobs left.
    Drained,
    /// A newer worker registered with the same name, and this worker's jobs were reassigned.
    /// Workers that run at the same time must have different names.
    Superseded,
    /// The cluster permanently rejected the worker's registration.
    Refused(Error),
}

/// A summary of a worker's run.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopReport {
    /// Why the worker stopped.
    pub reason: StopReason,
    /// The number of attempts whose results the cluster recorded.
    pub finished: u64,
    /// The number of attempts that were abandoned or released. The possible causes are:
    /// - The cluster had no leader.
    /// - The grace period ended.
    /// - The job was cancelled or reassigned.
    pub abandoned: u64,
}

/// What the worker remembers of an assignment.
#[derive(Clone, Copy, Debug)]
struct AttemptState {
    job: JobId,
    received_by: Incarnation,
    lease_ms: Option<u64>,
    kill_after_ms: Option<u64>,
    is_at_most_once: bool,
    steps: StepActivity,
    /// What the attempt has used, once it has stopped.
    usage: Usage,
    accepts_progress_in_report: bool,
    /// The job is a child, and the attempt has not learned of a cancel. Its success then counts
    /// even after one.
    is_undisturbed_child: bool,
}

impl AttemptState {
    fn new(assignment: &Attempt, received_by: Incarnation) -> Self {
        Self {
            job: assignment.id,
            received_by,
            lease_ms: assignment.details.lease_ms,
            kill_after_ms: assignment.setup.as_ref().and_then(|setup| setup.kill_after_ms),
            is_at_most_once: assignment.details.at_most_once,
            steps: StepActivity::Unused,
            usage: Usage::default(),
            accepts_progress_in_report: assignment.details.extended_reports,
            is_undisturbed_child: assignment.details.is_child,
        }
    }

    fn kill_grace_period(&self) -> Duration {
        Duration::from_millis(self.kill_after_ms.unwrap_or(KILL_AFTER_MS_DEFAULT))
    }
}

#[derive(Debug)]
struct WaitingAttempt {
    assignment: Attempt,
    /// Set if an earlier attempt of the job, or one that has its device, is still running here. The
    /// worker returns the job unless that attempt stops by this time. A job that was assigned ahead
    /// must have a slot by then.
    returns_at: Option<Moment>,
}

#[derive(Clone, Copy, Debug)]
struct RunningAttempt {
    attempt: AttemptState,
    started_at: Moment,
    /// The deadline, and the timeout's length.
    timeout: Option<(Moment, Duration)>,
    /// How much the handler has added to the timeout.
    extension: Duration,
}

/// Whether the cluster has registered an incarnation, as far as the worker knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RegistrationState {
    #[default]
    Unregistered,
    /// A registration got no response, and may have succeeded.
    Uncertain,
    Registered,
}

/// State that is reset for each incarnation.
#[derive(Debug, Default)]
struct Session {
    registration: RegistrationState,
    /// Send time of the last acknowledged heartbeat or registration. The lease starts here.
    acknowledged_at: Option<Moment>,
    heartbeat_due: Moment,
    heartbeats_in_flight: u32,
    /// Counts the heartbeats in a row that were acknowledged while jobs ran without long leases.
    busy_heartbeats: u32,
    /// The cluster is known to have the worker's account.
    has_declared_account: bool,
    /// The heartbeats that were acknowledged before that.
    heartbeats_without_account: u32,
    /// The `draining` flag of the last heartbeat sent.
    sent_draining: bool,
    /// The `draining` flag of the last heartbeat acknowledged.
    known_draining: bool,
    /// An operator has drained the worker, so it stops when idle.
    is_drained: bool,
    /// The guard died and took its commands with it. The incarnation then ends like a crashed
    /// worker, so the commands' attempts count as failures.
    has_crashed: bool,
    /// The highest fencing token received. Jobs arrive in token order.
    received: Fence,
    /// The last job listed in a heartbeat.
    last_listed_fence: Fence,
    /// Received jobs that are waiting for a slot. There are always fewer than `2 * slots`, apart
    /// from those that were assigned ahead.
    waiting: VecDeque<WaitingAttempt>,
    /// Jobs to release. The list includes withdrawn attempts that have stopped. Each entry occupied
    /// a slot.
    released: Vec<(JobId, Fence)>,
    register_backoff: Backoff,
    reserve_backoff: Backoff,
    release_backoff: Backoff,
}

#[derive(Debug)]
struct Shutdown {
    reason: StopReason,
    grace_end: Moment,
    /// When running attempts are abandoned. For commands, this is after their cleanup.
    cutoff: Moment,
    /// The worker stops trying to reach a leader at this time. `None` while jobs are running.
    deadline: Option<Moment>,
}

/// The worker's state.
///
/// - While the worker has no lease, `running` has only leased attempts.
/// - Together, `running` and the commands in `ending` never outnumber the worker's slots. The
///   leader enforces the same limit. However, the leader frees a cancelled job's slot before the
///   worker learns of the cancellation.
/// - A job has at most one attempt in `running` and `ending`.
#[derive(Debug)]
pub(crate) struct WorkerProtocol {
    profile: ProtocolConfig,
    rng: fastrand::Rng,
    incarnation: Incarnation,
    session: Session,
    /// The previous incarnation, if it stopped its jobs cleanly.
    abandoned_incarnation: Option<Incarnation>,
    /// Incarnations of the previous process that still have to deregister. There are at most two.
    deregistering: Vec<Incarnation>,
    deregister_backoff: Backoff,
    /// Counts how many incarnations in a row have ended before any heartbeat was acknowledged.
    short_incarnations: u32,
    /// Whether this process has ever registered.
    has_registered: bool,
    /// When the cluster started denying this worker's registrations.
    denied_at: Option<Moment>,
    /// The driver is temporarily unable to start jobs.
    is_paused: bool,
    /// An abandoned handler keeps its slot until it has stopped, as a command always does.
    handlers_hold_slots: bool,
    /// Since when no slot has been free, although the leader counts an abandoned handler's as free.
    full_since: Option<Moment>,
    /// That has lasted so long that other workers must get the jobs.
    is_blocked: bool,
    /// Whether the last registration showed that the cluster supports leases, and the reports that
    /// return a job.
    supports_leases: bool,
    /// The end of the latest lease of any incarnation. A leased attempt's overtime starts here.
    lease_end: Moment,
    running: BTreeMap<Fence, RunningAttempt>,
    stopping: BTreeMap<Fence, StoppingAttempt>,
    /// The jobs of the attempts in `running` and `ending`.
    jobs: BTreeSet<JobId>,
    /// The resources of those attempts, if they have any.
    grants: BTreeMap<Fence, Resources>,
    /// Extensions of timeouts that the leader has not acknowledged.
    extensions: BTreeMap<Fence, Extension>,
    /// The jobs of killed commands must not be reassigned before this time. The worker delays any
    /// request that could cause a reassignment.
    reassign_not_before: Option<Moment>,
    /// Results to report. They are bounded, because the leader counts a job as held until it
    /// acknowledges the result.
    outbox: VecDeque<AttemptReport>,
    /// Reports of interrupted and unstarted attempts that must not be sent yet.
    returns: VecDeque<AttemptReport>,
    /// The leased attempts whose reports are unacknowledged.
    leased_reports: BTreeMap<Fence, LeaseDeadlines>,
    /// The results that are currently being reported.
    reports_in_flight: Vec<AttemptReport>,
    report_backoff: Backoff,
    /// Counts how many reports in a row the leader has rejected temporarily.
    deferred_reports: u32,
    progress: ProgressThrottle,
    pace: Pace,
    stop: Option<Shutdown>,
    exit_reason: Option<StopReason>,
    finished: u64,
    abandoned: u64,
    /// The time of the last step.
    stepped_at: Moment,
    actions: Vec<DriverAction>,
}

impl WorkerProtocol {
    pub(crate) fn new(profile: ProtocolConfig, first: Incarnation, seed: u64) -> Self {
        Self {
            profile,
            rng: fastrand::Rng::with_seed(seed),
            incarnation: first,
            session: Session::default(),
            abandoned_incarnation: None,
            deregistering: Vec::new(),
            deregister_backoff: Backoff::default(),
            short_incarnations: 0,
            has_registered: false,
            denied_at: None,
            is_paused: false,
            handlers_hold_slots: false,
            full_since: None,
            is_blocked: false,
            supports_leases: false,
            lease_end: Moment(0),
            running: BTreeMap::new(),
            stopping: BTreeMap::new(),
            jobs: BTreeSet::new(),
            grants: BTreeMap::new(),
            extensions: BTreeMap::new(),
            reassign_not_before: None,
            outbox: VecDeque::new(),
            returns: VecDeque::new(),
            leased_reports: BTreeMap::new(),
            reports_in_flight: Vec::new(),
            report_backoff: Backoff::default(),
            deferred_reports: 0,
            progress: ProgressThrottle::default(),
            pace: Pace::default(),
            stop: None,
            exit_reason: None,
            finished: 0,
            abandoned: 0,
            stepped_at: Moment(0),
            actions: Vec::new(),
        }
    }

    /// Returns the next orders. Call it at the start, after each input, and at
    /// [`WorkerProtocol::wake_at`].
    pub(crate) fn poll_actions(&mut self, now: Moment) -> Vec<DriverAction> {
        self.stepped_at = now;
        if self.exit_reason.is_none() {
            // Check the lease first: a worker that was frozen must not start any job.
            self.abandon_if_lease_expired(now);
            self.stop_attempts_past_lease(now);
            let is_awaited = || self.stopping.values().any(|ending| ending.is_awaited);
            self.reassign_not_before =
                self.reassign_not_before.filter(|end| now < *end && is_awaited());
            self.abandon_timed_out(now);
            self.report_overdue_handlers(now);
            self.return_overdue_jobs_ahead(now);
            self.start_or_release_waiting_jobs(now);
            self.end_crashed_incarnation_if_ready();
            self.send_progress(now);
            self.move_ready_requeues_to_outbox(now);
            self.send_reports(now);
            self.stop_if_drained(now);
            match self.stop {
                Some(_) => self.advance_shutdown(now),
                None if self.is_registered() => self.long_poll_if_has_room(now),
                None => self.register_when_ready(now),
            }
            self.send_pending_job_releases(now);
            self.send_heartbeat_if_due(now);
        }
        std::mem::take(&mut self.actions)
    }

    /// Returns the time of the next step, assuming that no input arrives. Ignores deadlines that
    /// passed before the last step, because the overdue work is waiting for an input.
    pub(crate) fn wake_at(&self) -> Moment {
        let Session { register_backoff, reserve_backoff, release_backoff, heartbeat_due, .. } =
            &self.session;
        let calls = [
            register_backoff,
            reserve_backoff,
            release_backoff,
            &self.report_backoff,
            &self.deregister_backoff,
        ];
        let timeouts = self.running.values().map(|it| it.timeout.map(|(at, _)| at));
        let steps = self.running.values().map(|it| self.running_steps_wait_deadline(&it.attempt));
        let overdue = self.stopping.values().map(StoppingAttempt::report_deadline);
        let blocked = self.session.waiting.iter().map(|waiting| waiting.returns_at);
        let leases = [self.current_lease_expiry(), self.next_attempt_lease_expiry()];
        let others = [Some(*heartbeat_due), self.reassign_not_before, self.progress.wake_at()];
        let stop = self.stop.iter().flat_map(Shutdown::deadlines);
        let all = calls.into_iter().map(Backoff::wake_at).chain(timeouts).chain(overdue);
        let all = all.chain(blocked).chain(leases).chain(others).chain(stop).chain(steps);
        all.flatten().filter(|at| *at > self.stepped_at).min().unwrap_or(Moment::NEVER)
    }

    /// Returns the final report once the worker has stopped.
    pub(crate) fn stop_report(&self) -> Option<StopReport> {
        let reason = self.exit_reason.clone()?;
        Some(StopReport { reason, finished: self.finished, abandoned: self.abandoned })
    }

    pub(crate) fn on_response(&mut self, tag: CallTag, answer: Result<Reply, Error>, now: Moment) {
        if let Err(error) = &answer {
            let is_expected = error.is_retryable() || matches!(tag, CallTag::DeclareAccount { .. });
            let level = if is_expected { log::Level::Debug } else { log::Level::Info };
            log::log!(level, "worker {}: {error}", self.profile.worker);
        }
        match tag {
            CallTag::Register { incarnation, .. }
            | CallTag::Heartbeat { incarnation, .. }
            | CallTag::DeclareProcess { incarnation }
            | CallTag::DeclareAccount { incarnation }
            | CallTag::Reserve { incarnation }
            | CallTag::Release { incarnation, .. }
                if incarnation != self.incarnation => {}
            CallTag::Register { sent, .. } => self.on_register_response(sent, answer, now),
            CallTag::Heartbeat { sent, draining, .. } => {
                self.on_heartbeat_response(sent, draining, answer, now)
            }
            CallTag::DeclareProcess { .. } => {
                self.supports_leases |= matches!(answer, Ok(Reply::ProcessRegistered { .. }));
            }
            CallTag::DeclareAccount { .. } => self.session.has_declared_account |= answer.is_ok(),
            CallTag::Reserve { .. } => self.on_reserve_response(answer, now),
            CallTag::Release { count, .. } => self.on_release_response(count, answer, now),
            CallTag::Report => self.on_report_response(answer, now),
            CallTag::Progress { fence } => self.on_progress_response(fence, answer, now),
            CallTag::Extend(extension) => self.on_extend_response(extension, &answer),
            CallTag::Deregister { incarnation } => {
                self.on_deregister_response(incarnation, answer, now)
            }
        }
    }

    /// Returns whether to stop retrying after this error. A node's worker always retries, because
    /// the cause (such as a bad certificate) can be fixed while the node is running.
    ///
    /// A rejected token may be replaced too, so a leased attempt waits for that within its lease.
    fn should_stop_retrying(&self, error: &Error) -> bool {
        let is_about_token = |code| matches!(code, Code::Unauthenticated | Code::PermissionDenied);
        let awaits_token = || {
            error.refusal().is_some_and(|it| is_about_token(it.code))
                && self.has_long_lease_attempt_or_report()
        };
        !error.is_retryable() && self.profile.source == JobSource::LongPoll && !awaits_token()
    }

    fn queue_outgoing_request(&mut self, ask: CallTag, request: Request, timeout: Duration) {
        self.actions.push(DriverAction::Call { tag: ask, request, timeout });
    }
}
