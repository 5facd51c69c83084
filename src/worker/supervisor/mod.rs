//! The logic of a command worker, without I/O. The supervisor connects the worker protocol to a
//! guard.
//!
//! [`crate::worker::runner`] executes the supervisor's actions, both in nodes and in
//! `raftq worker --exec`. The simulator has its own driver.

mod command_ends;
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
use crate::client::worker::context::Abandoned;
use crate::client::worker_protocol;
use crate::client::worker_protocol::{Ask, Profile, Source, StopReport, WorkerProtocol};
use crate::jobs::job::{Assignment, Verdict};
use crate::replica::view::{Deaths, Notice};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, Incarnation, JobId};
use crate::wire::message::{Reply, Request};
use crate::worker::clock::Moment;
use crate::worker::guard::KILL_GRACE;
use crate::worker::guard_protocol::{Event, Order, Start};
use crate::worker::supervisor::guard_watchdog::{Due, GuardWatchdog};
use crate::worker::supervisor::probation::{DEATHS_MIN, Probation, Probations};
use crate::worker::supervisor::saved_reports::SavedReports;
use crate::worker::supervisor::signalled_commands::Signalled;
use crate::worker::supervisor::spawn_backoff::SpawnBackoff;

/// An unresponsive guard is killed this long after the lease expires. The guard may be frozen, and
/// its jobs are reassigned half a second after the expiry.
const LAPSE_TIMEOUT: Duration = Duration::from_millis(200);

/// A worker without a lease sends this value to the guard. The guard's acknowledgement then
/// confirms that all earlier orders have been executed.
const NO_LEASE: Moment = Moment(0);

#[derive(Debug)]
pub(crate) enum Input {
    /// The result of a call.
    Answer(Ask, Result<Reply, Error>),
    /// A notice from the node's replica.
    Notice(Notice),
    Guard(Event),
    /// An attempt ended with this verdict before its command was sent to the guard.
    NotStarted(Fence, Verdict),
    GuardStarted,
    /// The guard and its commands have exited, or the guard failed to start. The string describes
    /// how.
    GuardGone(String),
    /// Stop with this grace period.
    Stop(Duration),
}

/// An action for the driver. Actions must be executed in order.
#[derive(Debug)]
pub(crate) enum Action {
    /// Make this call, and respond with [`Input::Answer`].
    Call { ask: Ask, request: Request, timeout: Duration },
    /// Send this order to the guard.
    Order(Order),
    /// Start a guard, and respond with [`Input::GuardStarted`] or [`Input::GuardGone`].
    StartGuard,
    /// Kill the guard, and respond with [`Input::GuardGone`] once all its processes are gone.
    KillGuard,
    /// Replace the reports saved for the next process.
    Keep(Option<SavedReports>),
}

/// An attempt that has a slot.
#[derive(Debug)]
struct Attempt {
    job: JobId,
    /// The job's time between `SIGTERM` and `SIGKILL`.
    kill_after: Option<Duration>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The attempt is waiting for a guard, or for its probation to start.
    Pending(Box<Start>),
    Running,
    /// The guard was ordered to kill the command.
    Ending,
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
    source: Source,
    /// The command to run for each payload. `None` if the jobs are commands.
    exec: Option<Vec<String>>,
    attempts: BTreeMap<Fence, Attempt>,
    /// The attempts in `Stage::Pending`.
    pending: BTreeSet<Fence>,
    guard: GuardWatchdog,
    /// The lease last sent to the guard.
    lease: Option<Moment>,
    /// After a lease expires, the guard must kill the affected commands by this deadline. Otherwise
    /// the worker kills the guard.
    lapse_deadline: Option<Moment>,
    fitness: SpawnBackoff,
    signalled: Signalled,
    trials: Probations,
    /// The history of worker deaths for each job that has no slot yet.
    deaths: BTreeMap<Fence, Deaths>,
    /// The jobs that were running when a guard last stopped responding.
    stalled_with: BTreeSet<JobId>,
    /// The time of the last start order.
    last_start: Moment,
    /// Whether the previous process's saved reports are still on disk.
    has_inherited: bool,
    stop: Option<shutdown::Stop>,
    /// The guard must exit by this deadline, which is set once the protocol has stopped.
    closing: Option<Moment>,
    stepped: Moment,
    actions: Vec<Action>,
}

impl Supervisor {
    /// Creates a worker whose first guard is running. `left` contains the reports that the previous
    /// process saved.
    pub(crate) fn new(
        profile: Profile,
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
                left.reports.len()
            );
            protocol.inherit(left.leavers(), left.reports);
        }
        Self {
            protocol,
            source,
            exec,
            attempts: BTreeMap::new(),
            pending: BTreeSet::new(),
            guard: GuardWatchdog::new(!seed, now),
            lease: None,
            lapse_deadline: None,
            fitness: SpawnBackoff::default(),
            signalled: Signalled::default(),
            trials: Probations::default(),
            deaths: BTreeMap::new(),
            stalled_with: BTreeSet::new(),
            last_start: Moment(0),
            has_inherited,
            stop: None,
            closing: None,
            stepped: now,
            actions: Vec::new(),
        }
    }

    pub(crate) fn handle_input(&mut self, input: Input, now: Moment) {
        match input {
            Input::Answer(ask, answer) => self.protocol.heard(ask, answer, now),
            Input::Notice(notice) => self.follow(notice, now),
            Input::Guard(event) => self.handle_guard_event(event, now),
            Input::NotStarted(fence, verdict) => self.ended(fence, verdict, now),
            Input::GuardStarted => self.guard.started(now),
            Input::GuardGone(how) => self.lose_guard(&how, now),
            Input::Stop(grace) => self.stop(grace, now),
        }
    }

    /// Returns the next actions. Call this method at startup, after inputs, and at
    /// [`Supervisor::wake_at`].
    pub(crate) fn step(&mut self, now: Moment) -> Vec<Action> {
        self.stepped = now;
        if self.closing.is_none() {
            self.fitness.handle_timers(now);
            self.settle_signalled(now);
            self.interrupt(now);
            while self.follow_protocol(now) {}
            self.pass_lease(now);
            self.watch_guard(now);
            self.start_pending(now);
        }
        self.close(now);
        std::mem::take(&mut self.actions)
    }

    /// Returns when the next step is due if no input arrives.
    pub(crate) fn wake_at(&self) -> Moment {
        let attempts = self.attempts.values().map(|attempt| match attempt.stage {
            Stage::Signalled(_, until) => Some(until),
            Stage::Running => self.stop.map(|stop| stop.signals(attempt.kill_after).0),
            Stage::Pending(_) | Stage::Ending => None,
        });
        let others = [
            Some(self.protocol.wake_at()),
            self.guard.wake_at(self.attempts.is_empty()),
            self.lapse_deadline,
            self.fitness.wake_at(),
            self.trials.now.as_ref().map(Probation::wake_at),
            self.closing,
        ];
        let all = attempts.chain(others).flatten();
        all.filter(|at| *at > self.stepped).min().unwrap_or(Moment::NEVER)
    }

    /// Returns the final report once the worker has stopped. The guard must also have exited or
    /// timed out.
    pub(crate) fn ended_with(&self) -> Option<StopReport> {
        let has_guard = self.guard.is_up() || self.guard.is_killed();
        self.closing.filter(|end| !has_guard || *end <= self.stepped)?;
        self.protocol.ended_with()
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.protocol.incarnation()
    }

    /// Returns the number of occupied slots.
    pub(crate) fn running(&self) -> usize {
        self.attempts.len()
    }

    /// Applies a notice from the replica, unless it is for another incarnation.
    fn follow(&mut self, notice: Notice, now: Moment) {
        match notice {
            Notice::Leader => self.protocol.leader_changed(now),
            Notice::Begin { incarnation, .. }
            | Notice::Held { incarnation, .. }
            | Notice::End { incarnation, .. }
                if incarnation != self.protocol.incarnation() => {}
            Notice::Begin { assignment, deaths, .. } => {
                if deaths.count >= DEATHS_MIN {
                    self.deaths.insert(assignment.fence, deaths);
                }
                self.protocol.receive(assignment);
            }
            Notice::Held { assignments, .. } => {
                let held: BTreeSet<Fence> = assignments.iter().map(|it| it.fence).collect();
                let missing: Vec<_> =
                    self.protocol.fences().filter(|it| !held.contains(it)).collect();
                // While a worker holds its lease, it can lose a job only by cancellation.
                missing.into_iter().for_each(|it| self.protocol.withdraw(it, Abandoned::Cancelled));
                assignments.into_iter().for_each(|it| self.protocol.receive(it));
            }
            Notice::End { fence, waits_again, .. } => {
                let why = if waits_again { Abandoned::TakenAway } else { Abandoned::Cancelled };
                self.protocol.withdraw(fence, why);
            }
        }
    }

    /// Steps the protocol. Returns whether any attempt changed. If so, the protocol needs another
    /// step.
    fn follow_protocol(&mut self, now: Moment) -> bool {
        let is_unable = self.stop.is_some() || self.guard.keeps_dying() || self.fitness.is_unfit();
        self.trials.handle_timers(now, |fence| self.attempts.contains_key(&fence));
        let apart = self.trials.now.map(|probation| probation.fence);
        let is_paused = is_unable || apart.is_some();
        if is_paused {
            let refused = self.pending.iter().copied().filter(|it| is_unable || Some(*it) != apart);
            refused.collect::<Vec<_>>().into_iter().for_each(|fence| self.give_back(fence));
        }
        self.protocol.pause(is_paused);
        let mut has_changed = false;
        for order in self.protocol.step(now) {
            has_changed |= !matches!(order, worker_protocol::Order::Call { .. });
            match order {
                worker_protocol::Order::Call { ask, request, timeout } => {
                    self.actions.push(Action::Call { ask, request, timeout });
                }
                worker_protocol::Order::Start(assignment) => self.admit(assignment, now),
                worker_protocol::Order::Abandon(fence, why) => self.abandon(fence, why),
            }
        }
        // Drop the entries of jobs that are no longer waiting for a slot.
        let first_waiting = self.protocol.first_waiting().unwrap_or(Fence(u64::MAX));
        self.deaths = self.deaths.split_off(&first_waiting);
        has_changed
    }

    /// Gives a job a slot. Probation applies if workers have died while running the job.
    fn admit(&mut self, assignment: Assignment, now: Moment) {
        let (job, fence, kill_after) = (assignment.id, assignment.fence, assignment.kill_after());
        let Some(start) = Start::of(assignment, self.exec.as_deref()) else {
            let error = "node workers run only commands, and other workers run only payloads";
            return self.protocol.ended(fence, Verdict::failed(error.into()), now);
        };
        if let Some(deaths) = self.deaths.remove(&fence).filter(|_| self.trials.now.is_none()) {
            self.trials.now = Probation::of(fence, deaths, self.last_start, now);
        }
        let stage = Stage::Pending(Box::new(start));
        self.attempts.insert(fence, Attempt { job, kill_after, stage });
        self.pending.insert(fence);
    }

    fn start_pending(&mut self, now: Moment) {
        if self.pending.is_empty() || !self.guard.is_up() {
            return;
        }
        // While a job is on probation, no other job is pending.
        match &mut self.trials.now {
            Some(probation) if probation.is_due(now) => probation.begin(now),
            Some(_) => return,
            None => {}
        }
        self.last_start = now;
        for fence in std::mem::take(&mut self.pending) {
            let attempt = self.attempts.get_mut(&fence).expect("a pending attempt has a slot");
            if let Stage::Pending(start) = std::mem::replace(&mut attempt.stage, Stage::Running) {
                self.order(Order::Start(*start));
            }
        }
    }

    /// Kills a command that the worker no longer owns. The command gets a grace period only if the
    /// job will not be reassigned.
    fn abandon(&mut self, fence: Fence, why: Abandoned) {
        let Some(attempt) = self.attempts.get_mut(&fence) else { return };
        if matches!(attempt.stage, Stage::Pending(_) | Stage::Signalled(..)) {
            return self.give_back(fence);
        }
        attempt.stage = Stage::Ending;
        let grace = match why {
            Abandoned::Cancelled => attempt.kill_after.unwrap_or(KILL_GRACE),
            Abandoned::TakenAway | Abandoned::TimedOut => Duration::ZERO,
        };
        // Without a lease, `KillAll` covers every command.
        if self.protocol.lease().is_some() {
            self.order(Order::Kill { fence, grace });
        }
    }

    /// Frees a slot, and releases the job if this worker still holds it.
    fn give_back(&mut self, fence: Fence) {
        self.attempts.remove(&fence);
        self.pending.remove(&fence);
        self.protocol.gave_back(fence);
    }

    /// Sends lease changes to the guard.
    fn pass_lease(&mut self, now: Moment) {
        let before = std::mem::replace(&mut self.lease, self.protocol.lease());
        match (before, self.lease) {
            (Some(end), None) if !self.attempts.is_empty() => {
                self.order(Order::KillAll);
                self.order_lease();
                self.lapse_deadline = Some(end.max(now).after(LAPSE_TIMEOUT));
            }
            (_, Some(_)) if before != self.lease => {
                self.order_lease();
                if self.attempts.is_empty() {
                    self.guard.renewed(now);
                }
                if self.stop.is_none() && std::mem::take(&mut self.has_inherited) {
                    self.actions.push(Action::Keep(None));
                }
            }
            (_, Some(_) | None) => {}
        }
    }

    /// Sends the lease. The order also serves as a ping, because the guard acknowledges even an
    /// unchanged lease.
    fn order_lease(&mut self) {
        let until = match is_planted(Bug::CommandWithoutLease) {
            true => Moment::NEVER,
            false => self.lease.unwrap_or(NO_LEASE),
        };
        self.order(Order::Lease { until });
    }

    fn watch_guard(&mut self, now: Moment) {
        let is_ending = || self.attempts.values().any(|it| matches!(it.stage, Stage::Ending));
        self.lapse_deadline = self.lapse_deadline.filter(|_| is_ending());
        let is_overdue = self.lapse_deadline.take_if(|end| *end <= now).is_some();
        match if is_overdue {
            Some(Due::Kill)
        } else {
            self.guard.due(self.attempts.is_empty(), is_ending, now)
        } {
            Some(Due::Ask) => self.order_lease(),
            Some(Due::Kill) => self.kill_guard(),
            Some(Due::Start) if self.stop.is_none() => self.actions.push(Action::StartGuard),
            Some(Due::Start) | None => {}
        }
    }

    fn kill_guard(&mut self) {
        if self.guard.is_up() {
            log::error!("killing the guard, which did not respond in time");
            self.guard.killed();
            self.actions.push(Action::KillGuard);
        }
    }

    /// Sends an order to the guard. If there is no guard, its commands are gone and no order is
    /// needed.
    fn order(&mut self, order: Order) {
        if self.guard.is_up() {
            self.actions.push(Action::Order(order));
        }
    }
}
