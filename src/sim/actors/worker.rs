//! A simulated worker that runs the production code and suffers crashes and pauses.

use std::time::Duration;

use fastrand::Rng;

use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker_protocol::{CallTag, JobSource, ProtocolConfig, RunnerKind, Timing};
use crate::jobs::command::StatusUpdate;
use crate::jobs::intake::{PERCENT_MAX, ProgressReport};
use crate::jobs::job::Serves;
use crate::jobs::job::attempt::Attempt;
use crate::jobs::lease::ProcessSecret;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::Tags;
use crate::jobs::resources::Selection;
use crate::node::worker_host::{not_ready_error, requires_ready_node};
use crate::replica::view::{Notice, View};
use crate::sim::actors::calls::{Calling, Done, Sending, Up};
use crate::sim::actors::job_behaviour::JobBehaviour;
use crate::sim::actors::resources;
use crate::sim::actors::steps::StepRunner;
use crate::sim::actors::worker_clock::WorkerClock;
use crate::sim::actors::worker_process::{Call, InheritedState, Process};
use crate::sim::checks::checkpoints::StepEvent;
use crate::sim::checks::holders::Holders;
use crate::sim::checks::worker_leases::{Observation, WorkerLeases};
use crate::sim::history::generate::{result_of, tagged};
use crate::sim::history::job_model::{Op, Reported};
use crate::sim::history::recorder::Recorder;
use crate::sim::history::releases::Release;
use crate::sim::violation::Violation;
use crate::types::{Fence, Incarnation, JobId, Millis, NodeId, QueueName, Term, WorkerId};
use crate::wire::message::{Code, Refusal, Reply, Request};
use crate::worker::supervisor::Input;

/// Maximum stale reports waiting to be sent.
const LATE_MAX: usize = 8;

/// Maximum grace period of a worker during shutdown.
const GRACE_MS_MAX: u64 = 3000;

/// One in this many restarts sets the clock back.
const CLOCK_SET_BACK_ONE_IN: u32 = 4;

/// Maximum setback. Setting the clock back makes the worker's first incarnation lower than earlier
/// incarnations.
const CLOCK_SET_BACK_MS_MAX: u64 = 600_000;

/// On one in this many steps, the worker is asked to stop, regardless of its state.
const LEAVES_ONE_IN: u32 = 20_000;

/// A busy worker reports progress on one in this many steps.
const PROGRESS_ONE_IN: u32 = 30;

/// A worker of handlers asks for fewer than this many jobs ahead, whatever its pace.
const AHEAD_CHOICES: u64 = 7;

/// The longest normal attempt of a worker with quick handlers.
const QUICK_ATTEMPT_MS: std::ops::Range<u64> = 5..80;

/// One in this many workers does not support long leases, like the tiny client.
const RELEASED_ONE_IN: u32 = 5;

/// One in this many restarts of a built-in worker has lost the previous process's secret.
const SECRET_LOST_ONE_IN: u32 = 8;

/// How long after a host's death the operator runs `worker forget`. The shortest delays are too
/// early, because the worker is not lost yet.
const FORGET_AFTER_MS: std::ops::Range<u64> = 2500..7000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A request of the worker protocol.
    Protocol(CallTag),
    Progress,
    /// A request for checkpoints, and the attempt that awaits the response.
    Checkpoint(Option<Fence>),
    /// A duplicate report, a late report, or a report with the wrong fence. Networks and faulty
    /// programs produce such reports.
    Late,
    /// The operator's `worker forget` for the host that this one has replaced.
    Forget,
}

/// The node that a worker is built into.
#[derive(Debug, Default)]
struct HostNode {
    node: NodeId,
    is_ready: bool,
    /// The term of the last leader announcement that the worker received.
    announced_term: Term,
    /// Notices from the replica that the worker has not processed.
    notices: Vec<Notice>,
    /// An incarnation that the replica does not know yet.
    announcement: Option<Incarnation>,
    /// The node exits once its worker has stopped.
    is_stopping: bool,
    has_stopped: bool,
}

#[derive(Debug)]
pub struct Worker {
    number: u64,
    rng: Rng,
    behaviour: JobBehaviour,
    profile: ProtocolConfig,
    /// `None` while the worker is dead.
    process: Option<Process>,
    inherited: InheritedState,
    calls: Calling<Purpose>,
    /// The attempts that were running after the last step. The flag is set if the worker is
    /// responsible for the attempt.
    running: Vec<(JobId, Fence, bool)>,
    /// Stale reports, with the times to send them.
    late: Vec<(u64, StatusUpdate)>,
    /// The worker is dead or paused until this time.
    asleep_until: u64,
    /// The time of the worker's next step, not counting steps of its calls.
    due: u64,
    /// Responses that arrived while the worker was paused.
    waiting: Vec<(u64, Reply)>,
    /// The incarnation and send time of the last acknowledged request.
    acknowledged: Option<(Incarnation, u64)>,
    /// The incarnation of the current or pending registration. The worker itself has superseded all
    /// earlier incarnations.
    incarnation: Option<Incarnation>,
    leaves: bool,
    reports: u64,
    host_node: Option<HostNode>,
    clock: WorkerClock,
    leases: WorkerLeases,
    steps: StepRunner,
    /// All requests and responses are lost until this time.
    disconnected_until: u64,
    /// The name of the host that this one has replaced, and when to run `worker forget` for it.
    replaced: Option<(u64, WorkerId)>,
}

impl Worker {
    /// Half of the payload workers run a command for each payload.
    #[must_use]
    pub fn new(number: u64, seed: u64, nodes: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let queue = |name| QueueName::new(name).expect("the name is valid");
        let serves = match number % 3 {
            0 => Serves::Commands,
            1 => Serves::Payloads(vec![queue("a"), queue("b")]),
            _ => Serves::Payloads(vec![queue(if rng.bool() { "a" } else { "b" })]),
        };
        let is_large = resources::is_large_worker(number);
        let profile = ProtocolConfig {
            resources: resources::worker_resources(number),
            selection: Selection::default(),
            account: None,
            worker: name(number),
            // The first worker of each kind has all tags. Otherwise some jobs would never finish.
            tags: if number < 3 { tagged() } else { Tags::default() },
            slots: rng.u32(if is_large { resources::LARGE_SLOTS } else { 1 }..6),
            source: JobSource::LongPoll,
            runs: if serves == Serves::Commands || rng.bool() {
                RunnerKind::Commands
            } else {
                RunnerKind::Handlers
            },
            serves,
            timing: Timing::default(),
            process: (is_large || rng.u32(0..RELEASED_ONE_IN) > 0).then(|| new_secret(&mut rng)),
        };
        Self {
            number,
            behaviour: JobBehaviour::random(&mut rng),
            calls: Calling::new(nodes, rng.u64(..)),
            clock: WorkerClock::random(&mut rng),
            rng,
            profile,
            process: None,
            inherited: InheritedState::default(),
            running: Vec::new(),
            late: Vec::new(),
            asleep_until: 0,
            due: 0,
            waiting: Vec::new(),
            acknowledged: None,
            incarnation: None,
            leaves: false,
            reports: 0,
            host_node: None,
            leases: WorkerLeases::default(),
            steps: StepRunner::default(),
            disconnected_until: 0,
            replaced: None,
        }
    }

    /// Builds the worker into a node. The worker then gets jobs from the node's replica and dies
    /// with the node.
    #[must_use]
    pub fn built_into(mut self, node: NodeId) -> Self {
        self.profile.source = JobSource::Replica;
        self.host_node = Some(HostNode { node, ..HostNode::default() });
        self
    }

    /// Returns the node that the worker is built into.
    #[must_use]
    pub fn home(&self) -> Option<NodeId> {
        self.host_node.as_ref().map(|home| home.node)
    }

    /// Receives the replica's notices. `view` is set if the replica's view has changed.
    pub fn noticed(&mut self, notices: Vec<Notice>, view: Option<&View>) {
        let Some(home) = &mut self.host_node else { return };
        home.notices.extend(notices);
        if let Some(view) = view {
            home.is_ready = view.ready;
            if view.ready && std::mem::replace(&mut home.announced_term, view.term) != view.term {
                home.notices.push(Notice::Leader);
            }
        }
        self.due = self.due.min(self.asleep_until);
    }

    /// Returns the incarnation that the replica must know before the worker registers.
    pub fn announcement(&mut self) -> Option<(NodeId, WorkerId, Incarnation)> {
        let home = self.host_node.as_mut()?;
        let incarnation = home.announcement.take()?;
        Some((home.node, self.profile.worker.clone(), incarnation))
    }

    /// Wakes the worker after its node has restarted.
    pub fn wake(&mut self, at: u64) {
        (self.asleep_until, self.due) = (at, at);
    }

    /// Returns two counts: all accepted reports, and accepted reports for command jobs.
    #[must_use]
    pub fn reports(&self) -> (u64, u64) {
        (self.reports, if self.profile.runs == RunnerKind::Commands { self.reports } else { 0 })
    }

    /// Call this method before the worker starts.
    pub(super) fn disable_long_leases(&mut self) {
        self.profile.process = None;
    }

    /// Call this method before the worker starts.
    pub(super) fn use_quick_handlers(&mut self) {
        self.profile.runs = RunnerKind::Handlers;
        self.behaviour.attempt_ms_max = self.rng.u64(QUICK_ATTEMPT_MS);
    }

    /// Crashes, losing all state, and restarts later under the same name.
    pub fn die(&mut self, now: u64, until: u64, recorder: &mut Recorder, holders: &mut Holders) {
        for done in self.calls.forget() {
            self.record_reports(&done, now, recorder);
        }
        holders.leave_all(self.number);
        if let Some(process) = self.process.take().filter(|_| self.host_node.is_some()) {
            self.inherited = process.into_inherited_state(self.leaves);
        }
        self.keep_node();
        self.leases.reset();
        self.steps.reset();
        self.running.clear();
        self.late.clear();
        self.waiting.clear();
        self.acknowledged = None;
        self.incarnation = None;
        self.leaves = false;
        self.wake(until);
    }

    /// Gives a dead worker a new name, unless it is built into a node. The old name never returns,
    /// so a delayed `worker forget` cannot end the attempts of a live process.
    pub(super) fn rename_dead_worker(&mut self, now: u64) {
        if self.host_node.is_none() {
            let name =
                WorkerId::new(&format!("sim-{}-{now}", self.number)).expect("the name is valid");
            let former = std::mem::replace(&mut self.profile.worker, name);
            self.replaced = Some((now + self.rng.u64(FORGET_AFTER_MS), former));
        }
    }

    /// Returns whether the worker is in contact, and has an attempt with a long lease.
    pub(super) fn is_connected_with_long_lease(&self, now: u64) -> bool {
        self.leases.has_long_leased_attempts() && self.disconnected_until <= now
    }

    /// Drops all of the worker's requests and responses until the given time.
    pub(super) fn disconnect_until(&mut self, until: u64) {
        self.disconnected_until = until;
    }

    pub(super) fn set_long_attempts_allowed(&mut self, are_allowed: bool) {
        self.behaviour.allows_long_attempts = are_allowed;
        if let Some(process) = &mut self.process {
            process.set_long_attempts_allowed(are_allowed);
        }
    }

    /// Returns what the checks of leases must learn before the cluster's next step.
    pub(super) fn take_lease_events(&mut self) -> Vec<Observation> {
        self.leases.take_lease_events()
    }

    pub(super) fn take_step_events(&mut self) -> Vec<StepEvent> {
        self.steps.take_events()
    }

    pub fn die_with_node(&mut self, now: u64, recorder: &mut Recorder, holders: &mut Holders) {
        self.die(now, u64::MAX, recorder, holders);
        self.host_node = self.home().map(|node| HostNode { node, ..HostNode::default() });
    }

    /// Pauses the worker without notifying it.
    pub fn pause(&mut self, until: u64) {
        self.asleep_until = self.asleep_until.max(until);
        self.due = 0;
    }

    /// Freezes the guard until the given time. With `None`, kills the guard. Does nothing without a
    /// guard.
    pub fn trouble_guard(&mut self, frozen_until: Option<u64>) {
        let Some(guard) = self.process.as_mut().and_then(Process::guard_mut) else { return };
        match frozen_until {
            Some(until) => guard.frozen_until = self.clock.to_local(until),
            None => guard.crash(),
        }
        self.due = 0;
    }

    /// Stops the worker gracefully, and then its node. If `signals_all` is set, the guard and the
    /// commands also get the signal. Returns whether the node must wait.
    pub fn stop_with_node(&mut self, signals_all: bool, now: u64) -> bool {
        let (Some(process), Some(home)) = (&mut self.process, &mut self.host_node) else {
            return false;
        };
        if let Some(guard) = process.guard_mut().filter(|_| signals_all) {
            guard.sigterm_guard_and_shells(self.clock.to_local(now));
        }
        home.is_stopping = true;
        self.request_stop();
        true
    }

    /// Cancels its node's shutdown.
    pub fn keep_node(&mut self) {
        self.host_node.iter_mut().for_each(|home| home.is_stopping = false);
    }

    /// Returns the node that was waiting for this worker, once the worker has stopped. Later calls
    /// return `None`.
    pub fn stopped(&mut self) -> Option<NodeId> {
        let home = self.host_node.as_mut()?;
        std::mem::take(&mut home.has_stopped).then_some(home.node)
    }

    /// Returns whether the worker is dead or paused.
    #[must_use]
    pub fn sleeps(&self, now: u64) -> bool {
        now < self.asleep_until
    }

    /// Handles a response, or buffers it during a pause.
    pub fn answered(&mut self, corr: u64, reply: Reply, now: u64) {
        if now < self.disconnected_until {
            return;
        }
        if self.sleeps(now) {
            self.waiting.push((corr, reply));
        } else {
            self.calls.answered(corr, reply, now);
        }
    }

    /// Handles a node's death.
    pub fn broke(&mut self, node: NodeId, now: u64) {
        self.calls.broke(node, now);
    }

    /// Runs one step and returns the attempts that it started. Stopped attempts are released
    /// immediately. Running attempts are checked by [`Worker::hold`] after every worker has run its
    /// step.
    pub fn step(
        &mut self,
        now: u64,
        recorder: &mut Recorder,
        holders: &mut Holders,
    ) -> Result<Vec<Fence>, Violation> {
        let (is_awake, clock) = (!self.sleeps(now), self.clock);
        let local = clock.to_local(now);
        self.mark_attempts_at_risk(now);
        if is_awake {
            self.ensure_started_and_poll(now, recorder)?;
        }
        let Some(process) = &mut self.process else {
            self.due = self.asleep_until;
            return Ok(Vec::new());
        };
        let named = |what| format!("{} {what}", self.profile.worker);
        let mut attended = self.running.iter().filter(|(.., is_attended)| *is_attended);
        let lease_ms = |fence| clock.to_local(self.leases.lease_ms(fence));
        attended
            .try_for_each(|(_, fence, _)| process.check_lease(*fence, lease_ms(*fence), local))
            .map_err(named)?;
        let calls = if is_awake {
            let calls = process.run_inputs_and_timers(local).map_err(named)?;
            self.due = clock.to_simulated(process.wake_at(local));
            calls
        } else {
            process.run_guard_while_paused(local);
            let guard = process.guard_mut().map_or(u64::MAX, |guard| guard.wake_at(local));
            self.due = clock.to_simulated(guard).min(self.asleep_until);
            Vec::new()
        };
        let (running, has_ended) = (process.running_attempts(is_awake, local), process.has_ended());
        calls.into_iter().for_each(|call| self.start_call(call, now, recorder));
        let started = self.update_running_attempts(running, now, holders);
        for (job, fence, _) in self.running.iter().filter(|it| started.contains(&it.1)) {
            self.leases.on_started(*fence);
            self.steps.start_attempt(*job, *fence, now, &mut self.rng);
        }
        self.mark_attempts_at_risk(now);
        self.running
            .iter()
            .for_each(|(job, fence, _)| self.leases.record_lease_guarantee(*job, *fence));
        if has_ended {
            let with_node = self.host_node.as_ref().is_some_and(|home| home.is_stopping);
            let until = if with_node { u64::MAX } else { now + self.rng.u64(0..4000) };
            self.die(now, until, recorder, holders);
            self.host_node.iter_mut().for_each(|home| home.has_stopped = with_node);
        }
        Ok(started)
    }

    /// Records which attempts may be lost before the worker's next step.
    fn mark_attempts_at_risk(&mut self, now: u64) {
        let local = self.clock.to_local(now);
        let has_trouble = self.process.as_mut().is_some_and(|it| it.take_guard_failure(local));
        let until = match has_trouble || self.leaves {
            true => u64::MAX,
            false => self.clock.to_local(now.max(self.asleep_until)),
        };
        self.leases.mark_attempts_at_risk(self.running.iter().map(|(_, fence, _)| *fence), until);
    }

    /// Checks its running attempts. The attempts in `started` have just started.
    pub fn hold(&self, started: &[Fence], holders: &mut Holders) -> Result<(), Violation> {
        if u32::try_from(self.running.len()).is_ok_and(|count| count > self.profile.slots) {
            return Err(format!(
                "worker {} is running {} jobs; expected at most its {} slots",
                self.profile.worker,
                self.running.len(),
                self.profile.slots
            ));
        }
        let mut attended = self.running.iter().filter(|(.., is_attended)| *is_attended);
        attended.try_for_each(|(job, fence, _)| match started.contains(fence) {
            true => holders.begin(self.number, *job, *fence),
            false => holders.hold(self.number, *job, *fence),
        })
    }

    /// Collects the requests to send.
    pub fn send(&mut self, now: u64, up: Up<'_>, sendings: &mut Vec<Sending>) {
        if !self.sleeps(now) {
            let mut lost = Vec::new();
            self.calls.step(
                now,
                up,
                if now < self.disconnected_until { &mut lost } else { sendings },
            );
        }
    }

    /// Returns the time of its next step.
    #[must_use]
    pub fn wake_at(&self) -> u64 {
        let calls = self.late.iter().map(|(at, _)| *at).fold(self.calls.wake_at(), u64::min);
        calls.min(self.steps.wake_at()).max(self.asleep_until).min(self.due)
    }

    /// Starts the worker's process if necessary, and collects its inputs.
    fn ensure_started_and_poll(
        &mut self,
        now: u64,
        recorder: &mut Recorder,
    ) -> Result<(), Violation> {
        if self.process.is_none() {
            let set_back = match self.rng.u32(0..CLOCK_SET_BACK_ONE_IN) {
                0 => self.rng.u64(0..CLOCK_SET_BACK_MS_MAX),
                _ => 0,
            };
            let first = Incarnation::first(Millis(now.saturating_sub(set_back)), self.rng.u64(..));
            if self.host_node.is_none() || self.rng.u32(0..SECRET_LOST_ONE_IN) == 0 {
                self.profile.process = self.profile.process.map(|_| new_secret(&mut self.rng));
            }
            let local = self.clock.to_local(now);
            let (profile, legacy) = (self.profile.clone(), std::mem::take(&mut self.inherited));
            self.process =
                Some(Process::new(profile, first, self.behaviour, legacy, local, self.rng.fork()));
        }
        for (corr, reply) in std::mem::take(&mut self.waiting) {
            self.calls.answered(corr, reply, now);
        }
        self.process_finished_calls(now, recorder)?;
        let notices = self.host_node.as_mut().map(|home| std::mem::take(&mut home.notices));
        for notice in notices.into_iter().flatten() {
            let assignments = match &notice {
                Notice::Begin { assignment, .. } => std::slice::from_ref(assignment),
                Notice::Held { assignments, .. } => assignments,
                Notice::End { .. } | Notice::Leader => &[],
            };
            self.record_assignments(assignments, recorder.moment(now), now, recorder);
            self.deliver_input(Input::Notice(notice));
        }
        if let Some((_, worker)) = self.replaced.take_if(|(at, _)| *at <= now) {
            let (request, began) = (Request::ForgetWorker { worker }, recorder.moment(now));
            self.calls.begin(Purpose::Forget, request, now, Duration::from_secs(6), began);
        }
        self.send_late_reports(now, recorder);
        self.maybe_report_progress(now, recorder);
        for (fence, request) in self.steps.take_due_requests(now) {
            let (purpose, began) = (Purpose::Checkpoint(fence), recorder.moment(now));
            self.calls.begin(purpose, request, now, Duration::from_secs(2), began);
        }
        if self.rng.u32(0..LEAVES_ONE_IN) == 0 {
            self.request_stop();
        }
        Ok(())
    }

    fn deliver_input(&mut self, input: Input) {
        if let Some(process) = &mut self.process {
            process.inputs.push(input);
            self.due = 0;
        }
    }

    fn request_stop(&mut self) {
        self.leaves = true;
        let grace = Duration::from_millis(self.rng.u64(0..GRACE_MS_MAX));
        self.deliver_input(Input::Stop(grace));
    }

    /// Makes a call as a real worker's runtime does.
    fn start_call(&mut self, (tag, mut request, timeout): Call, now: u64, recorder: &mut Recorder) {
        if self.host_node.as_ref().is_some_and(|home| !home.is_ready)
            && requires_ready_node(&request)
        {
            return self.deliver_input(Input::Response(tag, Err(not_ready_error(&request))));
        }
        // Few simulated jobs are quick, so the protocol itself would rarely ask for jobs ahead.
        if let Request::BatchUpdateJobStatus(reports) = &mut request
            && let Some(last) = reports.last_mut()
            && (self.profile.runs, self.profile.source)
                == (RunnerKind::Handlers, JobSource::LongPoll)
        {
            last.ahead = last.ahead.max(u32::try_from(now % AHEAD_CHOICES).unwrap_or(0));
        }
        if let CallTag::Register { incarnation, .. } = tag {
            self.incarnation = Some(incarnation);
            self.host_node.iter_mut().for_each(|home| home.announcement = Some(incarnation));
        }
        self.calls.begin(Purpose::Protocol(tag), request, now, timeout, recorder.moment(now));
    }

    /// Updates the running attempts, and returns the attempts that started since the last step.
    fn update_running_attempts(
        &mut self,
        running: Vec<(JobId, Fence, bool)>,
        now: u64,
        holders: &mut Holders,
    ) -> Vec<Fence> {
        let before = std::mem::replace(&mut self.running, running);
        for (job, fence, _) in before.iter().copied() {
            let still = self.running.iter().find(|it| it.1 == fence).map(|it| it.2);
            if still != Some(true) {
                holders.leave(self.number, job);
            }
            if still.is_none() {
                self.leases.on_stopped(fence);
                self.maybe_schedule_late_report(job, fence, now);
                if self.rng.u32(0..1000) < self.behaviour.leave_permille {
                    self.request_stop();
                }
            }
        }
        let fences = self.running.iter().map(|it| it.1);
        fences.filter(|fence| before.iter().all(|it| it.1 != *fence)).collect()
    }

    /// Occasionally schedules a late duplicate report, sometimes with a wrong fence.
    fn maybe_schedule_late_report(&mut self, job: JobId, fence: Fence, now: u64) {
        if self.late.len() >= LATE_MAX || self.rng.u32(0..100) >= self.behaviour.late_percent {
            return;
        }
        let fence = match self.rng.u32(0..6) {
            0 => Fence(fence.0.saturating_sub(1)),
            1 => Fence(fence.0 + 1),
            _ => fence,
        };
        let verdict = self.behaviour.random_verdict(fence, &mut self.rng);
        let at = now + self.rng.u64(0..5000);
        self.late.push((at, StatusUpdate { job, fence, verdict }));
    }

    fn send_late_reports(&mut self, now: u64, recorder: &mut Recorder) {
        let due = |(at, _): &mut (u64, StatusUpdate)| *at <= now;
        let due: Vec<_> = self.late.extract_if(.., due).collect();
        for (_, update) in due {
            if recorder.open(update.job) {
                let began = recorder.moment(now);
                let request = Request::UpdateJobStatus(update);
                self.calls.begin(Purpose::Late, request, now, Duration::from_secs(6), began);
            }
        }
    }

    /// Reports progress for a random handler, which may be stale. The response is ignored.
    fn maybe_report_progress(&mut self, now: u64, recorder: &mut Recorder) {
        if self.running.is_empty() || self.rng.u32(0..PROGRESS_ONE_IN) > 0 {
            return;
        }
        let at = self.rng.usize(0..self.running.len());
        let Some((job, fence, _)) = self.running.get(at).copied() else { return };
        let percent = self.rng.u8(0..=PERCENT_MAX);
        let note = if percent.is_multiple_of(2) { String::new() } else { format!("at {now}") };
        let report = ProgressReport { job, fence, percent, note };
        let request = Request::ReportProgress(report);
        let began = recorder.moment(now);
        self.calls.begin(Purpose::Progress, request, now, Duration::from_secs(2), began);
    }

    /// Processes the finished calls.
    fn process_finished_calls(
        &mut self,
        now: u64,
        recorder: &mut Recorder,
    ) -> Result<(), Violation> {
        for done in self.calls.take_done() {
            self.record_reports(&done, now, recorder);
            if let Ok(Reply::Reserved(assignments)) = &done.result {
                self.record_assignments(assignments, done.began, now, recorder);
            }
            if let Purpose::Checkpoint(Some(fence)) = done.tag {
                self.steps.on_response(fence, &done.request, &done.result, now, &mut self.rng);
            }
            if let Purpose::Protocol(tag) = done.tag {
                self.check_lease_not_expired_early(tag, &done.result, now)?;
                if let Ok(reply) = &done.result {
                    self.track_leases(tag, &done.request, reply, now);
                }
                self.deliver_input(Input::Response(tag, done.result));
            }
        }
        Ok(())
    }

    fn track_leases(&mut self, tag: CallTag, request: &Request, reply: &Reply, now: u64) {
        let own = self.process.as_ref().map(Process::incarnation);
        if let CallTag::Heartbeat { incarnation, sent, .. }
        | CallTag::Register { incarnation, sent } = tag
            && own == Some(incarnation)
        {
            // A worker ignores the time of a registration that is answered late.
            let is_late =
                sent.after(Timing::default().heartbeat) <= Moment(self.clock.to_local(now));
            if matches!(tag, CallTag::Heartbeat { .. }) || !is_late {
                self.leases.on_acknowledged(sent.0);
            }
            if let Reply::LeasesRenewed { leases, .. } = reply {
                leases
                    .iter()
                    .for_each(|lease| self.leases.record_lease(lease.fence, lease.lease_ms));
            }
        }
        if let Reply::Updated(results) = reply {
            for ((update, _), result) in reports_in_request(request).into_iter().zip(results) {
                if result
                    .as_ref()
                    .err()
                    .is_none_or(|no| matches!(no.code, Code::StaleFence | Code::NotFound))
                {
                    self.leases.on_reported(update.fence);
                }
            }
        }
    }

    /// An acknowledged request grants a 3 s lease from its send time, even if the leader changes.
    fn check_lease_not_expired_early(
        &mut self,
        tag: CallTag,
        result: &Result<Reply, Error>,
        now: u64,
    ) -> Result<(), Violation> {
        let (CallTag::Heartbeat { incarnation, sent, .. }
        | CallTag::Register { incarnation, sent }) = tag
        else {
            return Ok(());
        };
        if self.incarnation != Some(incarnation) {
            return Ok(());
        }
        let before = self.acknowledged.filter(|(start, _)| *start == incarnation);
        match result {
            Ok(_) => {
                let sent = self.clock.to_simulated(sent.0);
                let newest = before.map_or(sent, |(_, at)| at.max(sent));
                self.acknowledged = Some((incarnation, newest));
            }
            Err(error) if error.refusal().is_some_and(|no| no.code == Code::FailedPrecondition) => {
                let lease = Timing::default().lease;
                if let Some((_, at)) = before
                    && Moment(now) < Moment(at).after(lease)
                    && !self.leaves
                {
                    return Err(format!(
                        "worker {} was told that its incarnation had expired {} ms after it sent \
                         its last acknowledged request; expected a lease of {lease:?}",
                        self.profile.worker,
                        now - at
                    ));
                }
            }
            Err(_) => {}
        }
        Ok(())
    }

    fn record_assignments(
        &mut self,
        assignments: &[Attempt],
        began: u64,
        now: u64,
        recorder: &mut Recorder,
    ) {
        for assignment @ Attempt { id, attempt, fence, .. } in assignments {
            self.leases.record_lease(*fence, assignment.details.lease_ms.unwrap_or_default());
            self.steps.on_assigned(assignment);
            let op = Op::Assigned { attempt: *attempt, fence: fence.0 };
            recorder.write(self.history_client_id(), *id, began, Some(now), op);
        }
    }

    /// At the end of a round, records each report that has no processed response. The cluster may
    /// have accepted these reports.
    pub fn end_round(&self, recorder: &mut Recorder) {
        for (request, began) in self.calls.under_way() {
            for report in reports_in_request(request) {
                self.record_report(recorder, report, began, None, None);
            }
        }
    }

    fn record_reports(&mut self, done: &Done<Purpose>, now: u64, recorder: &mut Recorder) {
        let updates = reports_in_request(&done.request);
        for (at, (update, next)) in updates.iter().enumerate() {
            let outcome = match &done.result {
                Ok(Reply::Updated(results)) => match results.get(at) {
                    Some(Ok(())) => Outcome::Known(Reported::Applied),
                    Some(Err(no)) => rejected_report_outcome(no, done.sent > 1),
                    None => Outcome::Unknown,
                },
                Ok(_) => Outcome::Unknown,
                // The worker died with the call in flight.
                Err(Error::Invalid(_)) => Outcome::Unknown,
                Err(error) if error.is_definite() && done.sent < 2 => Outcome::NotDone,
                Err(_) => Outcome::Unknown,
            };
            let is_applied = outcome == Outcome::Known(Reported::Applied);
            self.reports += u64::from(is_applied && !next.is_interrupted_or_unstarted());
            let mut write = |returned, outcome| {
                self.record_report(recorder, (*update, *next), done.began, returned, outcome);
            };
            match outcome {
                Outcome::Known(known) => write(Some(now), Some(known)),
                Outcome::Unknown => write(None, None),
                Outcome::NotDone => {}
            }
            if done.tag == Purpose::Late && outcome != Outcome::Unknown {
                recorder.close(update.job);
            }
        }
    }

    fn record_report(
        &self,
        recorder: &mut Recorder,
        (update, next): (&StatusUpdate, NextStep),
        began: u64,
        returned: Option<u64>,
        outcome: Option<Reported>,
    ) {
        let (job, fence, verdict) = (update.job, update.fence.0, &update.verdict);
        let result = result_of(verdict.exit_code, &verdict.output);
        let op = Op::Report { fence, completed: verdict.completed, result, outcome };
        recorder.write(self.history_client_id(), job, began, returned, op);
        if next.is_interrupted_or_unstarted() {
            let has_started = next != NextStep::Unstarted;
            recorder.add_release(Release { job, fence, result, has_started });
        }
    }

    fn history_client_id(&self) -> u64 {
        1000 + self.number
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Known(Reported),
    Unknown,
    NotDone,
}

fn rejected_report_outcome(no: &Refusal, repeated: bool) -> Outcome {
    if no.code == Code::StaleFence {
        Outcome::Known(Reported::StaleFence)
    } else if no.code == Code::NotFound {
        Outcome::Known(Reported::NotFound)
    } else if no.unknown || repeated {
        Outcome::Unknown
    } else {
        Outcome::NotDone
    }
}

#[must_use]
pub fn name(number: u64) -> WorkerId {
    WorkerId::new(&format!("sim-{number}")).expect("the name is valid")
}

fn new_secret(rng: &mut Rng) -> ProcessSecret {
    ProcessSecret(rng.u128(..).to_be_bytes())
}

/// Returns the reports in a request.
fn reports_in_request(request: &Request) -> Vec<(&StatusUpdate, NextStep)> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "nothing else reports")]
    match request {
        Request::BatchUpdateJobStatus(reports) => {
            reports.iter().map(|it| (&it.update, it.next)).collect()
        }
        Request::UpdateJobStatus(update) => vec![(update, NextStep::Usual)],
        _ => Vec::new(),
    }
}
