//! The logic of a command worker, without I/O. The supervisor connects the worker protocol to a
//! guard.
//!
//! [`crate::worker::runner`] executes the supervisor's actions, both in nodes and in
//! `raftq worker --exec`. The simulator has its own driver.

mod command_ends;
mod guard_leases;
mod guard_watchdog;
pub(crate) mod probation;
pub(crate) mod saved_reports;
mod shutdown;
pub mod signalled_commands;
mod spawn_backoff;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::client::error::Error;
use crate::client::worker_protocol;
use crate::client::worker_protocol::abandoned::Abandoned;
use crate::client::worker_protocol::{
    CallTag, Interruption, JobSource, LeaseDeadlines, ProtocolConfig, StopReport, WorkerProtocol,
};
use crate::jobs::job::owners::AccountFault;
use crate::jobs::job::{Verdict, attempt};
use crate::jobs::resources::Usage;
use crate::replica::view::{Deaths, Notice};
use crate::types::{Fence, Incarnation, JobId};
use crate::wire::message::{Reply, Request};
use crate::worker::clock::Moment;
use crate::worker::guard::KILL_GRACE;
use crate::worker::guard_protocol::{Event, Order, Prolong, Start};
use crate::worker::job_variables;
use crate::worker::supervisor::guard_watchdog::GuardWatchdog;
use crate::worker::supervisor::probation::{DEATHS_MIN, Probation, Probations};
use crate::worker::supervisor::saved_reports::SavedReports;
use crate::worker::supervisor::signalled_commands::GuardSignals;
use crate::worker::supervisor::spawn_backoff::SpawnBackoff;

/// The guard must have killed a command this long after the command's lease expired. The guard may
/// be frozen, and the job is reassigned half a second after the expiry.
const LAPSE_TIMEOUT: Duration = Duration::from_millis(200);

/// A worker without a lease sends this value to the guard. The guard's acknowledgement then
/// confirms that all earlier orders have been executed.
const NO_LEASE: Moment = Moment(0);

#[derive(Debug)]
pub(crate) enum Input {
    /// The result of a call.
    Response(CallTag, Result<Reply, Error>),
    /// A notice from the node's replica.
    Notice(Notice),
    Guard(Event),
    /// What a command has used. The event of its end follows.
    Measured(Fence, Usage),
    /// A command did not start because of its owner's account. The event of its end follows.
    AccountFault(Fence, AccountFault),
    /// An attempt ended with this verdict before its command was sent to the guard.
    NotStarted(Fence, Verdict),
    GuardStarted,
    /// The processes of these commands are gone.
    CommandsKilled(Vec<Fence>),
    /// The guard and its commands have exited, or the guard failed to start. The string describes
    /// how.
    GuardGone(String),
    /// Stop with this grace period.
    Stop(Duration),
}

/// An action for the driver. Actions must be executed in order.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most actions are orders and calls")]
pub(crate) enum Action {
    /// Make this call, and respond with [`Input::Response`].
    Call { tag: CallTag, request: Request, timeout: Duration },
    /// Send this order to the guard.
    Order(Order),
    /// Send this order to the guard, in sequence with the other orders.
    ExtendLease(Prolong),
    /// Kill these commands without the guard's help, and respond with [`Input::CommandsKilled`].
    /// Each command has its pid, if the guard has reported it.
    KillCommands(Vec<(Fence, Option<u32>)>),
    /// Start a guard, and respond with [`Input::GuardStarted`] or [`Input::GuardGone`].
    StartGuard,
    /// Kill the guard, and respond with [`Input::GuardGone`] once all its processes are gone.
    KillGuard,
    /// Replace the reports saved for the next process.
    SaveReports(Option<SavedReports>),
}

/// An attempt that has a slot.
#[derive(Debug)]
struct SupervisedAttempt {
    job: JobId,
    /// The job's time between `SIGTERM` and `SIGKILL`.
    kill_after_ms: Option<u64>,
    lease_ms: Option<u64>,
    /// Set once the guard has reported the command's start.
    pid: Option<u32>,
    /// If a leased command has not exited by this time, the worker kills it.
    overdue_at: Option<Moment>,
    account_fault: Option<AccountFault>,
    stage: Stage,
}

impl SupervisedAttempt {
    fn kill_after(&self) -> Option<Duration> {
        self.kill_after_ms.map(Duration::from_millis)
    }

    /// Returns `None` unless the attempt is leased.
    fn long_lease_deadlines(&self) -> Option<LeaseDeadlines> {
        LeaseDeadlines::new(self.lease_ms, self.kill_after_ms)
    }
}

#[derive(Debug)]
enum Stage {
    /// The attempt is waiting for a guard, or for its probation to start.
    Pending(Box<Start>),
    Running,
    /// The guard was ordered to kill the command.
    Stopping,
    /// The worker has killed the command, because the guard was too slow.
    Killed {
        is_gone: bool,
    },
    /// The command was killed by a signal. The worker reports the verdict at this time, unless it
    /// has been stopped by then.
    Signalled(Verdict, Moment),
}

/// The state of a command worker.
///
/// - After each step, `attempts` matches the protocol's running and ending attempts exactly.
/// - The guard receives a lease before any command that depends on that lease.
#[derive(Debug)]
pub(crate) struct Supervisor {
    protocol: WorkerProtocol,
    /// See [`Supervisor::set_shutdown_overrun_limit`].
    overrun: Duration,
    /// The command to run for each payload. `None` if the jobs are commands.
    exec: Option<Vec<String>>,
    attempts: BTreeMap<Fence, SupervisedAttempt>,
    /// The attempts in `Stage::Pending`.
    pending: BTreeSet<Fence>,
    guard: GuardWatchdog,
    /// The lease last sent to the guard.
    lease: Option<Moment>,
    /// The latest lease that the guard has acknowledged.
    guard_lease: Moment,
    /// After a lease expires, the guard must kill the affected commands by this deadline. Otherwise
    /// the worker kills the guard, or only those commands.
    lapse_deadline: Option<Moment>,
    spawn_backoff: SpawnBackoff,
    signalled: GuardSignals,
    probations: Probations,
    /// The history of worker deaths for each job that has no slot yet.
    deaths: BTreeMap<Fence, Deaths>,
    /// The jobs that were running when a guard last stopped responding.
    stalled_with: BTreeSet<JobId>,
    /// The time of the last start order.
    last_start: Moment,
    /// Whether the previous process's saved reports are still on disk.
    has_inherited: bool,
    stop: Option<shutdown::Shutdown>,
    /// The incarnations and attempts in the reports that this process last saved.
    saved: Option<(Vec<Incarnation>, BTreeSet<Fence>)>,
    /// The guard must exit by this deadline, which is set once the protocol has stopped.
    guard_exit_deadline: Option<Moment>,
    stepped_at: Moment,
    actions: Vec<Action>,
}

impl Supervisor {
    /// Creates a worker whose first guard is running. `left` contains the reports that the previous
    /// process saved.
    pub(crate) fn new(
        profile: ProtocolConfig,
        exec: Option<Vec<String>>,
        first: Incarnation,
        left: Option<SavedReports>,
        seed: u64,
        now: Moment,
    ) -> Self {
        let (source, has_inherited) = (profile.source, left.is_some());
        let mut protocol = WorkerProtocol::new(profile, first, seed);
        if let Some(left) = left {
            log::info!(
                "no leader acknowledged this worker's last shutdown: reporting {} saved results",
                left.count()
            );
            protocol.inherit_from_previous_process(
                left.incarnations_to_deregister(),
                left.into_reports(),
            );
        }
        Self {
            protocol,
            overrun: if source == JobSource::Replica { Duration::ZERO } else { Duration::MAX },
            exec,
            attempts: BTreeMap::new(),
            pending: BTreeSet::new(),
            guard: GuardWatchdog::new(!seed, now),
            lease: None,
            guard_lease: Moment(0),
            lapse_deadline: None,
            spawn_backoff: SpawnBackoff::default(),
            signalled: GuardSignals::default(),
            probations: Probations::default(),
            deaths: BTreeMap::new(),
            stalled_with: BTreeSet::new(),
            last_start: Moment(0),
            has_inherited,
            stop: None,
            saved: None,
            guard_exit_deadline: None,
            stepped_at: now,
            actions: Vec::new(),
        }
    }

    pub(crate) fn handle_input(&mut self, input: Input, now: Moment) {
        match input {
            Input::Response(tag, answer) => self.protocol.on_response(tag, answer, now),
            Input::Notice(notice) => self.apply_notice(notice, now),
            Input::Guard(event) => self.handle_guard_event(event, now),
            Input::Measured(fence, usage) => self.protocol.record_usage(fence, usage),
            Input::AccountFault(fence, fault) => {
                self.attempts.entry(fence).and_modify(|it| it.account_fault = Some(fault));
            }
            Input::NotStarted(fence, verdict) => self.on_exited(fence, verdict, now),
            Input::GuardStarted => self.guard.on_started(now),
            Input::CommandsKilled(fences) => self.on_commands_killed(&fences),
            Input::GuardGone(how) => self.on_guard_lost(&how, now),
            Input::Stop(grace) => self.start_shutdown(grace, now),
        }
    }

    /// Returns the next actions. Call this method at startup, after inputs, and at
    /// [`Supervisor::wake_at`].
    pub(crate) fn step(&mut self, now: Moment) -> Vec<Action> {
        self.stepped_at = now;
        if self.guard_exit_deadline.is_none() {
            self.spawn_backoff.clear_expired_pause(now);
            self.release_or_fail_signalled_jobs(now);
            self.stop_commands_past_grace(now);
            self.requeue_killed_if_guard_stalled(now);
            while self.step_protocol(now) {}
            self.send_lease_changes(now);
            self.enforce_guard_deadlines(now);
            self.start_pending_commands(now);
            self.save_reports_if_changed();
        }
        self.stop_guard_when_done(now);
        std::mem::take(&mut self.actions)
    }

    /// Returns when the next step is due if no input arrives.
    pub(crate) fn wake_at(&self) -> Moment {
        let attempts = self.attempts.values().map(|attempt| match attempt.stage {
            Stage::Signalled(_, until) => Some(until),
            Stage::Running => {
                self.stop.map(|stop| stop.sigterm_and_sigkill_times(attempt.kill_after()).0)
            }
            Stage::Stopping => attempt.overdue_at,
            Stage::Pending(_) | Stage::Killed { .. } => None,
        });
        let others = [
            Some(self.protocol.wake_at()),
            self.guard.wake_at(self.attempts.is_empty()),
            self.lapse_deadline,
            self.spawn_backoff.wake_at(),
            self.probations.current.as_ref().map(Probation::wake_at),
            self.guard_exit_deadline,
        ];
        let all = attempts.chain(others).flatten();
        all.filter(|at| *at > self.stepped_at).min().unwrap_or(Moment::NEVER)
    }

    /// Returns the final report once the worker has stopped. The guard must also have exited or
    /// timed out.
    pub(crate) fn stop_report(&self) -> Option<StopReport> {
        let has_guard = self.guard.is_up() || self.guard.is_killed();
        self.guard_exit_deadline.filter(|end| !has_guard || *end <= self.stepped_at)?;
        self.protocol.stop_report()
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.protocol.incarnation()
    }

    /// Returns the number of occupied slots.
    pub(crate) fn attempt_count(&self) -> usize {
        self.attempts.len()
    }

    /// Applies a notice from the replica. Jobs for another incarnation are ignored, but a
    /// withdrawal applies to an adopted attempt too.
    fn apply_notice(&mut self, notice: Notice, now: Moment) {
        match notice {
            Notice::Leader => self.protocol.on_leader_changed(now),
            Notice::Begin { incarnation, .. } | Notice::Held { incarnation, .. }
                if incarnation != self.protocol.incarnation() => {}
            Notice::Begin { assignment, deaths, .. } => {
                if deaths.count >= DEATHS_MIN {
                    self.deaths.insert(assignment.fence, deaths);
                }
                self.protocol.accept_new_assignment(assignment);
            }
            Notice::Held { assignments, .. } => {
                let held: BTreeSet<Fence> = assignments.iter().map(|it| it.fence).collect();
                let missing: Vec<_> = self
                    .protocol
                    .fences_received_by_this_incarnation()
                    .filter(|it| !held.contains(it))
                    .collect();
                // While a worker holds its lease, it can lose a job only by cancellation. The list
                // is also empty if the cluster has ended the incarnation, and then says nothing
                // about leased attempts. The leader reports their withdrawal instead.
                for fence in missing {
                    if self
                        .attempts
                        .get(&fence)
                        .and_then(SupervisedAttempt::long_lease_deadlines)
                        .is_none()
                    {
                        self.protocol.on_job_withdrawn(fence, Abandoned::Cancelled, now);
                    }
                }
                assignments.into_iter().for_each(|it| self.protocol.accept_new_assignment(it));
            }
            Notice::End { fence, waits_again, .. } => {
                let why = if waits_again { Abandoned::TakenAway } else { Abandoned::Cancelled };
                self.protocol.on_job_withdrawn(fence, why, now);
            }
        }
    }

    /// Steps the protocol. Returns whether any attempt changed. If so, the protocol needs another
    /// step.
    fn step_protocol(&mut self, now: Moment) -> bool {
        let is_unable = self.stop.is_some()
            || self.guard.is_crash_looping()
            || self.spawn_backoff.is_paused()
            || (self.guard.may_have_lost_lease() && self.has_command_with_live_long_lease(now));
        self.probations
            .end_due_probation_and_prune_attempts(now, |fence| self.attempts.contains_key(&fence));
        let apart = self.probations.current.map(|probation| probation.fence);
        let is_paused = is_unable || apart.is_some();
        if is_paused {
            let refused = self.pending.iter().copied().filter(|it| is_unable || Some(*it) != apart);
            for fence in refused.collect::<Vec<_>>() {
                self.requeue_unstarted_job(fence, "its worker was not accepting jobs");
            }
        }
        self.protocol.set_paused(is_paused);
        let mut has_changed = false;
        for order in self.protocol.poll_actions(now) {
            has_changed |= !matches!(order, worker_protocol::DriverAction::Call { .. });
            match order {
                worker_protocol::DriverAction::Call { tag, request, timeout } => {
                    self.actions.push(Action::Call { tag, request, timeout });
                }
                worker_protocol::DriverAction::Start(assignment) => {
                    self.assign_slot(assignment, now)
                }
                worker_protocol::DriverAction::ExtendLease(fence, lease_ms) => {
                    self.extend_lease(fence, lease_ms)
                }
                worker_protocol::DriverAction::Abandon(fence, why) => {
                    self.stop_abandoned_command(fence, why, now)
                }
            }
        }
        // Drop the entries of jobs that are no longer waiting for a slot.
        let first_waiting = self.protocol.lowest_fence_awaiting_slot().unwrap_or(Fence(u64::MAX));
        self.deaths = self.deaths.split_off(&first_waiting);
        has_changed
    }

    /// Gives a job a slot. Probation applies if workers have died while running the job.
    fn assign_slot(&mut self, assignment: attempt::Attempt, now: Moment) {
        let (job, fence) = (assignment.id, assignment.fence);
        let Some(mut start) = Start::for_attempt(assignment, self.exec.as_deref()) else {
            let error = "node workers run only commands, and other workers run only payloads";
            return self.protocol.on_finished(fence, Verdict::failed(error.into()), now);
        };
        job_variables::hide_ungranted_gpus(&mut start.variables, self.protocol.resources());
        if let Some(deaths) =
            self.deaths.remove(&fence).filter(|_| self.probations.current.is_none())
        {
            self.probations.current =
                Probation::new_if_repeated_crashes(fence, deaths, self.last_start, now);
        }
        let attempt = SupervisedAttempt {
            job,
            kill_after_ms: start.setup.kill_after_ms,
            lease_ms: start.lease_ms,
            pid: None,
            overdue_at: None,
            account_fault: None,
            stage: Stage::Pending(Box::new(start)),
        };
        self.attempts.insert(fence, attempt);
        self.pending.insert(fence);
    }

    fn start_pending_commands(&mut self, now: Moment) {
        if self.pending.is_empty() || !self.guard.is_up() || self.lease.is_none() {
            return;
        }
        // While a job is on probation, no other job is pending.
        match &mut self.probations.current {
            Some(probation) if probation.is_ready_to_start(now) => probation.start(now),
            Some(_) => return,
            None => {}
        }
        self.last_start = now;
        for fence in std::mem::take(&mut self.pending) {
            let attempt = self.attempts.get_mut(&fence).expect("a pending attempt has a slot");
            if let Stage::Pending(start) = std::mem::replace(&mut attempt.stage, Stage::Running) {
                let lease_ms = attempt.lease_ms;
                self.send_to_guard(Order::Start(Start { lease_ms, ..*start }));
            }
        }
    }

    /// Kills a command that the worker no longer owns. The command gets a grace period only while
    /// its job cannot be reassigned.
    fn stop_abandoned_command(&mut self, fence: Fence, why: Abandoned, now: Moment) {
        let Some(attempt) = self.attempts.get_mut(&fence) else { return };
        match attempt.stage {
            Stage::Pending(_) => return self.requeue_unstarted_job(fence, "its worker gave it up"),
            Stage::Signalled(..) => return self.requeue_interrupted_job(fence, None),
            Stage::Killed { .. } => return,
            Stage::Running | Stage::Stopping => attempt.stage = Stage::Stopping,
        }
        let kill_at = self.protocol.forced_kill_deadline(fence);
        let left = kill_at.map(|at| at.since(now));
        let grace = match why {
            Abandoned::Cancelled => {
                attempt.kill_after().unwrap_or(KILL_GRACE).min(left.unwrap_or(Duration::MAX))
            }
            Abandoned::TakenAway | Abandoned::TimedOut => left.unwrap_or_default(),
        };
        let is_leased = attempt.long_lease_deadlines().is_some();
        attempt.overdue_at =
            kill_at.filter(|_| is_leased).map(|at| at.max(now).after(LAPSE_TIMEOUT));
        // Without a lease, `KillAll` covers every other command.
        if is_leased || self.protocol.current_lease_expiry().is_some() {
            self.send_to_guard(Order::Kill { fence, grace });
        }
    }

    /// Frees the slot of a command that never started, and returns its job.
    fn requeue_unstarted_job(&mut self, fence: Fence, why: &str) {
        self.attempts.remove(&fence);
        self.pending.remove(&fence);
        self.protocol.on_not_started(fence, why);
    }

    /// Frees the slot of a command that was stopped, and returns its job. `output` is the verdict
    /// that the guard sent, if any.
    fn requeue_interrupted_job(&mut self, fence: Fence, output: Option<Verdict>) {
        let Some(attempt) = self.attempts.remove(&fence) else { return };
        // If the protocol abandoned the attempt, it knows the reason better.
        let (why, output) = match attempt.stage {
            Stage::Signalled(verdict, _) => (Interruption::WorkerStopped, Some(verdict)),
            Stage::Stopping => (Interruption::WorkerStopped, output),
            Stage::Running if output.is_some() => (Interruption::LeaseExpired, output),
            Stage::Running | Stage::Pending(_) | Stage::Killed { .. } => {
                (Interruption::GuardFailed, output)
            }
        };
        self.protocol.on_interrupted(fence, why, output);
    }

    /// Sends an order to the guard. If there is no guard, its commands are gone and no order is
    /// needed.
    fn send_to_guard(&mut self, order: Order) {
        if self.guard.is_up() {
            self.actions.push(Action::Order(order));
        }
    }
}
