//! A simulated worker process. A handler worker runs the worker protocol directly. A command worker
//! runs the supervisor and a guard. All times are on the worker's clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;

use crate::client::moment::Moment;
use crate::client::worker_protocol::{
    CallTag, DriverAction, ProtocolConfig, RunnerKind, WorkerProtocol,
};
use crate::jobs::job::Serves;
use crate::sim::actors::groups::random_retry_directive;
use crate::sim::actors::guard::{Guard, Message};
use crate::sim::actors::job_behaviour::JobBehaviour;
use crate::sim::actors::workflows::is_hanging_job;
use crate::sim::checks::worker_conduct::ProtocolChecker;
use crate::sim::violation::Violation;
use crate::types::{Fence, Incarnation, JobId};
use crate::wire::message::Reply;
use crate::wire::message::Request;
use crate::worker::supervisor::saved_reports::SavedReports;
use crate::worker::supervisor::{Action, Input, Supervisor};

/// One in this many abandoned handlers keeps running, for longer than any grace period at most.
const LINGERS_ONE_IN: u32 = 4;
const LINGER_MS_MAX: u64 = 12_000;

/// A call to make, with its timeout.
pub(in crate::sim) type Call = (CallTag, Request, Duration);

/// The state that outlives a built-in worker's process.
#[derive(Debug, Default)]
pub(in crate::sim) struct InheritedState {
    /// The reports saved in the node's data directory.
    saved_reports: Option<SavedReports>,
    conduct: ProtocolChecker,
}

#[derive(Debug)]
pub(in crate::sim) struct Process {
    rng: Rng,
    behaviour: JobBehaviour,
    runtime: Runtime,
    /// Abandoned handlers that have not stopped, each with its job and the time at which it stops.
    lingering: BTreeMap<Fence, (JobId, u64)>,
    /// Inputs that are not processed yet.
    pub(super) inputs: Vec<Input>,
}

#[derive(Debug)]
enum Runtime {
    /// Holds each handler's job and finish time.
    Handlers(Box<WorkerProtocol>, BTreeMap<Fence, (JobId, u64)>),
    Commands(Box<CommandRuntime>),
}

#[derive(Debug)]
struct CommandRuntime {
    supervisor: Supervisor,
    /// `None` once the worker knows that the guard has exited.
    guard: Option<Guard>,
    /// Commands that ran while the worker and the guard were both paused. Neither could stop these
    /// commands in time.
    unattended: BTreeSet<Fence>,
    /// Set if a guard has exited since the last [`Process::take_guard_failure`].
    has_lost_guard: bool,
    inherited: InheritedState,
}

impl Process {
    pub(in crate::sim) fn new(
        profile: ProtocolConfig,
        first: Incarnation,
        behaviour: JobBehaviour,
        inherited: InheritedState,
        now: u64,
        mut rng: Rng,
    ) -> Self {
        let seed = rng.u64(..);
        let runtime = match profile.runs {
            RunnerKind::Handlers => Runtime::Handlers(
                Box::new(WorkerProtocol::new(profile, first, seed)),
                BTreeMap::new(),
            ),
            RunnerKind::Commands => {
                let exec = (profile.serves != Serves::Commands).then(|| vec!["cat".into()]);
                let left = inherited.saved_reports.clone();
                Runtime::Commands(Box::new(CommandRuntime {
                    supervisor: Supervisor::new(profile, exec, first, left, seed, Moment(now)),
                    guard: Some(Guard::new(behaviour, rng.fork())),
                    unattended: BTreeSet::new(),
                    has_lost_guard: false,
                    inherited,
                }))
            }
        };
        Self { rng, behaviour, runtime, lingering: BTreeMap::new(), inputs: Vec::new() }
    }

    pub(super) fn set_long_attempts_allowed(&mut self, are_allowed: bool) {
        self.behaviour.allows_long_attempts = are_allowed;
        if let Some(guard) = self.guard_mut() {
            guard.behaviour.allows_long_attempts = are_allowed;
        }
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        match &self.runtime {
            Runtime::Handlers(protocol, _) => protocol.incarnation(),
            Runtime::Commands(commands) => commands.supervisor.incarnation(),
        }
    }

    /// Returns whether the guard is frozen or dead, or has exited since the last call.
    pub(super) fn take_guard_failure(&mut self, now: u64) -> bool {
        let Runtime::Commands(commands) = &mut self.runtime else { return false };
        std::mem::take(&mut commands.has_lost_guard)
            || commands.guard.as_ref().is_none_or(|it| it.is_dead || now < it.frozen_until)
    }

    /// Processes its inputs and timers.
    pub(in crate::sim) fn run_inputs_and_timers(
        &mut self,
        now: u64,
    ) -> Result<Vec<Call>, Violation> {
        let Self { rng, behaviour, runtime, lingering, inputs } = self;
        let (protocol, handlers) = match runtime {
            Runtime::Commands(commands) => {
                return commands.run_until_idle(inputs, *behaviour, rng, now);
            }
            Runtime::Handlers(protocol, handlers) => (protocol, handlers),
        };
        for input in inputs.drain(..) {
            if let Input::Stop(grace) = input {
                protocol.start_shutdown(Moment(now).after(grace));
            } else if let Input::Response(tag, mut answer) = input {
                if let Ok(Reply::Reserved(jobs)) = &mut answer {
                    jobs.iter_mut()
                        .filter(|job| is_hanging_job(job.id))
                        .for_each(|job| job.timeout_ms = None);
                }
                protocol.on_response(tag, answer, Moment(now));
            }
        }
        for (fence, (job, _)) in handlers.extract_if(.., |_, (_, ends)| *ends <= now) {
            let verdict = behaviour.random_verdict(fence, rng);
            let next = random_retry_directive(job, &verdict, rng);
            protocol.finish_with_next_step(fence, verdict, next, Moment(now));
        }
        let mut calls = Vec::new();
        loop {
            for (fence, _) in lingering.extract_if(.., |_, (_, stops)| *stops <= now) {
                protocol.on_stopped(fence);
            }
            for order in protocol.poll_actions(Moment(now)) {
                match order {
                    DriverAction::Call { tag, request, timeout } => {
                        calls.push((tag, request, timeout))
                    }
                    DriverAction::Start(job) => {
                        if lingering.values().any(|(other, _)| *other == job.id) {
                            return Err(format!(
                                "started job {} while its earlier handler was running; expected \
                                 it to wait for that handler",
                                job.id
                            ));
                        }
                        let others = handlers.values().map(|(_, ends)| ends.saturating_sub(now));
                        let takes = behaviour.random_duration_ms(
                            job.details.lease_ms.is_some(),
                            others,
                            rng,
                        );
                        let ends = if is_hanging_job(job.id) { u64::MAX } else { now + takes };
                        handlers.insert(job.fence, (job.id, ends));
                    }
                    DriverAction::Abandon(fence, _) => {
                        let lingers = rng.u32(0..LINGERS_ONE_IN) == 0;
                        let stops = now + if lingers { rng.u64(0..LINGER_MS_MAX) } else { 0 };
                        lingering.extend(handlers.remove(&fence).map(|it| (fence, (it.0, stops))));
                    }
                    DriverAction::ExtendLease(..) => {}
                }
            }
            if lingering.values().all(|(_, stops)| now < *stops) {
                return Ok(calls);
            }
        }
    }

    /// Advances time during a pause. The guard is a separate process and keeps running.
    pub(in crate::sim) fn run_guard_while_paused(&mut self, now: u64) {
        let Runtime::Commands(commands) = &mut self.runtime else { return };
        let Some(guard) = &mut commands.guard else { return };
        guard.run_timers_and_orders(now);
        if now < guard.frozen_until {
            commands.unattended = guard.live_commands(now).map(|(_, fence)| fence).collect();
        }
    }

    /// Returns the running attempts. The flag is set if the worker is responsible for the attempt.
    /// Handlers pause with their process.
    pub(in crate::sim) fn running_attempts(
        &self,
        is_awake: bool,
        now: u64,
    ) -> Vec<(JobId, Fence, bool)> {
        match &self.runtime {
            Runtime::Handlers(_, handlers) => {
                handlers.iter().map(|(fence, (job, _))| (*job, *fence, is_awake)).collect()
            }
            Runtime::Commands(commands) => {
                let alive = commands.guard.iter().flat_map(|guard| guard.live_commands(now));
                alive
                    .map(|(job, fence)| (job, fence, !commands.unattended.contains(&fence)))
                    .collect()
            }
        }
    }

    /// Checks that an attempt has had a valid lease until now.
    pub(super) fn check_lease(
        &self,
        fence: Fence,
        lease_ms: u64,
        now: u64,
    ) -> Result<(), Violation> {
        match &self.runtime {
            Runtime::Handlers(..) => Ok(()),
            Runtime::Commands(commands) => {
                commands.inherited.conduct.check_lease(fence, lease_ms, now)
            }
        }
    }

    pub(in crate::sim) fn guard_mut(&mut self) -> Option<&mut Guard> {
        match &mut self.runtime {
            Runtime::Handlers(..) => None,
            Runtime::Commands(commands) => commands.guard.as_mut(),
        }
    }

    /// Returns the time of the process's next step after `now`.
    pub(in crate::sim) fn wake_at(&self, now: u64) -> u64 {
        match &self.runtime {
            Runtime::Handlers(protocol, handlers) => {
                let all = handlers.values().chain(self.lingering.values());
                all.map(|(_, ends)| *ends).fold(protocol.wake_at().0, u64::min)
            }
            Runtime::Commands(commands) => {
                let guard = commands.guard.iter().map(|guard| guard.wake_at(now));
                guard.fold(commands.supervisor.wake_at().0, u64::min)
            }
        }
    }

    pub(in crate::sim) fn has_ended(&self) -> bool {
        match &self.runtime {
            Runtime::Handlers(protocol, _) => protocol.stop_report().is_some(),
            Runtime::Commands(commands) => commands.supervisor.stop_report().is_some(),
        }
    }

    /// Ends the process, and returns the state that the node's next process inherits.
    pub(super) fn into_inherited_state(self, was_stopping: bool) -> InheritedState {
        let has_ended = self.has_ended();
        let has_heard = !self.inputs.iter().any(|input| matches!(input, Input::Stop(_)));
        let Runtime::Commands(commands) = self.runtime else { return InheritedState::default() };
        let InheritedState { saved_reports, conduct } = commands.inherited;
        let conduct =
            (was_stopping && has_heard).then(|| conduct.state_for_next_process(has_ended));
        InheritedState { saved_reports, conduct: conduct.unwrap_or_default() }
    }
}

impl CommandRuntime {
    /// Exchanges messages between the worker and the guard until both are idle.
    fn run_until_idle(
        &mut self,
        inputs: &mut Vec<Input>,
        behaviour: JobBehaviour,
        rng: &mut Rng,
        now: u64,
    ) -> Result<Vec<Call>, Violation> {
        let mut calls = Vec::new();
        // A real worker may read its guard's events before or after it checks the clock.
        if rng.bool() {
            self.collect_guard_events(inputs, now);
        }
        loop {
            for input in inputs.drain(..) {
                self.inherited.conduct.record_input(
                    &input,
                    self.supervisor.incarnation(),
                    Moment(now),
                );
                self.supervisor.handle_input(input, Moment(now));
            }
            for action in self.supervisor.step(Moment(now)) {
                self.inherited.conduct.check_action(&action, Moment(now))?;
                match (action, &mut self.guard) {
                    (Action::Call { tag, request, timeout }, _) => {
                        calls.push((tag, request, timeout))
                    }
                    (Action::SaveReports(parting), _) => self.inherited.saved_reports = parting,
                    (Action::Order(order), Some(guard)) => {
                        guard.orders.push_back(Message::Order(order))
                    }
                    (Action::ExtendLease(prolong), Some(guard)) => {
                        guard.orders.push_back(Message::Prolong(prolong))
                    }
                    (Action::KillCommands(commands), Some(guard)) => {
                        let fences: Vec<_> = commands.into_iter().map(|(fence, _)| fence).collect();
                        guard.kill_commands_externally(&fences, now);
                        inputs.push(Input::CommandsKilled(fences));
                    }
                    (Action::KillGuard, Some(guard)) => guard.crash(),
                    (Action::StartGuard, None) => {
                        self.guard = Some(Guard::new(behaviour, rng.fork()));
                        inputs.push(Input::GuardStarted);
                    }
                    (action, _) => {
                        return Err(format!(
                            "requested {action:?}; expected an action that is valid in the \
                             guard's current state"
                        ));
                    }
                }
            }
            self.collect_guard_events(inputs, now);
            if inputs.is_empty() {
                return Ok(calls);
            }
        }
    }

    fn collect_guard_events(&mut self, inputs: &mut Vec<Input>, now: u64) {
        let Some(guard) = &mut self.guard else { return };
        guard.run_timers_and_orders(now);
        inputs.extend(guard.events.drain(..).map(Input::Guard));
        if self.guard.take_if(|guard| guard.is_dead).is_some() {
            self.has_lost_guard = true;
            inputs.push(Input::GuardGone("killed".into()));
        }
    }
}
