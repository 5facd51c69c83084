//! Simulates a guard and its commands. The guard uses the real protocol and can freeze or die.
//!
//! The real guard's process handling is tested with real processes
//! (`tests/system/job_workers/guard.rs`, `scripts/faults/commands.py`).

use std::collections::{BTreeMap, VecDeque};

use fastrand::Rng;

use crate::client::clock::ceil_ms;
use crate::client::worker_protocol::LeaseDeadlines;
use crate::jobs::job::{Body, OUTPUT_BYTES_MAX, Verdict};
use crate::phrases::{KILLED_BY, TIMED_OUT};
use crate::sim::actors::job_behaviour::JobBehaviour;
use crate::types::{Fence, JobId};
use crate::worker::guard::TIMEOUT_GRACE;
use crate::worker::guard_protocol::{Event, Order, Prolong, Start};

/// One in this many commands leaves a child process. The child outlives the shell and writes the
/// last output.
const LINGERS_ONE_IN: u32 = 4;

/// One in this many commands ignores `SIGTERM`.
const IGNORES_SIGTERM_ONE_IN: u32 = 3;

/// Maximum cleanup time of a command that obeys `SIGTERM`.
const CLEANUP_MS_MAX: u64 = 300;

/// One in this many starts fails because the machine is out of processes.
const START_FAILS_ONE_IN: u32 = 500;

#[derive(Debug)]
pub(in crate::sim) struct Guard {
    rng: Rng,
    pub(super) behaviour: JobBehaviour,
    /// Orders that the guard has not read yet.
    pub(super) orders: VecDeque<Message>,
    /// Events that the worker has not read yet.
    pub(in crate::sim) events: Vec<Event>,
    commands: BTreeMap<Fence, Command>,
    lease: Option<u64>,
    /// The latest end of any lease so far. Long leases are counted from this time.
    lease_end: u64,
    /// The guard is frozen until this time, while its commands keep running.
    pub(super) frozen_until: u64,
    pub(super) is_dead: bool,
}

/// The behaviour of a command that leaves nothing to chance.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Script {
    pub(in crate::sim) runs_ms: u64,
    /// Whether the command then kills its guard instead of finishing.
    pub(in crate::sim) kills_guard: bool,
}

impl Script {
    const SLEEP: &str = "sleep";
    const KILL_GUARD: &str = "kill-guard-after";

    pub(in crate::sim) fn to_body(self) -> Body {
        let program = if self.kills_guard { Self::KILL_GUARD } else { Self::SLEEP };
        Body::Command(vec![program.into(), self.runs_ms.to_string()])
    }

    fn parse(argv: &[String]) -> Option<Self> {
        let [program, ms] = argv else { return None };
        let (runs_ms, kills_guard) = (ms.parse().ok()?, program == Self::KILL_GUARD);
        (kills_guard || program == Self::SLEEP).then_some(Self { runs_ms, kills_guard })
    }
}

/// What a worker writes to its guard.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "messages are handled one at a time")]
pub(super) enum Message {
    Order(Order),
    Prolong(Prolong),
}

#[derive(Debug)]
struct Command {
    job: JobId,
    /// The exit times of the command's shell and last process. The shell determines the exit code.
    shell_ends: u64,
    ends: u64,
    times_out: Option<u64>,
    /// Whether the command kills the guard instead of finishing.
    is_poison: bool,
    verdict: Verdict,
    is_withdrawn: bool,
    /// Set if the command has a long lease.
    lease_ms: Option<u64>,
    has_expired: bool,
}

impl Command {
    /// Returns when the command gets `SIGTERM` and `SIGKILL` for its long lease, unless that has
    /// expired. No simulated job sets its own grace period.
    fn lease_sigterm_and_sigkill_times(&self, base: u64) -> Option<(u64, u64)> {
        let overtime = LeaseDeadlines::new(self.lease_ms.filter(|_| !self.has_expired), None)?;
        let at = |overtime| base.saturating_add(ceil_ms(overtime));
        Some((at(overtime.stop), at(overtime.kill)))
    }

    /// Makes the command exit no later than `at`, with half its output. A shell that has already
    /// exited keeps its exit code.
    fn exit_no_later_than(&mut self, at: u64, signal: u8) {
        if self.ends <= at {
            return;
        }
        let output = self.verdict.output.slice(..self.verdict.output.len() / 2);
        if at < self.shell_ends {
            self.verdict = Verdict::failed(format!("{KILLED_BY}{signal}"));
        }
        (self.ends, self.is_poison, self.verdict.output) = (at, false, output);
    }

    /// Sends `SIGTERM` now, and `SIGKILL` after the grace period.
    fn terminate(&mut self, grace_ms: u64, now: u64, rng: &mut Rng) {
        if rng.u32(0..IGNORES_SIGTERM_ONE_IN) > 0 {
            self.exit_no_later_than(now + rng.u64(0..CLEANUP_MS_MAX), 15);
        }
        self.exit_no_later_than(now + grace_ms, 9);
    }
}

impl Guard {
    pub(in crate::sim) fn new(behaviour: JobBehaviour, rng: Rng) -> Self {
        Self {
            rng,
            behaviour,
            orders: VecDeque::new(),
            events: Vec::new(),
            commands: BTreeMap::new(),
            lease: None,
            lease_end: 0,
            frozen_until: 0,
            is_dead: false,
        }
    }

    /// Returns the commands that still have a live process.
    pub(in crate::sim) fn live_commands(&self, now: u64) -> impl Iterator<Item = (JobId, Fence)> {
        self.commands
            .iter()
            .filter(move |(_, it)| now < it.ends)
            .map(|(fence, it)| (it.job, *fence))
    }

    /// Kills the guard and its commands.
    pub(in crate::sim) fn crash(&mut self) {
        self.is_dead = true;
        self.commands.clear();
    }

    /// Kills commands without the guard's help or knowledge.
    pub(super) fn kill_commands_externally(&mut self, fences: &[Fence], now: u64) {
        let commands = self.commands.iter_mut().filter(|(fence, _)| fences.contains(fence));
        commands.for_each(|(_, command)| command.exit_no_later_than(now, 9));
    }

    /// Sends `SIGTERM` to the guard and to each command's shell, as a service manager would.
    pub(super) fn sigterm_guard_and_shells(&mut self, now: u64) {
        self.events.push(Event::Signalled);
        self.commands
            .values_mut()
            .filter(|it| now < it.shell_ends)
            .for_each(|it| it.exit_no_later_than(now, 15));
    }

    pub(in crate::sim) fn run_timers_and_orders(&mut self, now: u64) {
        if self.commands.values().any(|it| it.is_poison && it.ends <= now) {
            self.crash();
        }
        if self.is_dead || now < self.frozen_until {
            return;
        }
        if self.lease.take_if(|until| *until <= now).is_some() {
            self.kill_unless_long_leased(now);
        }
        self.expire_long_leases(now);
        while let Some(message) = self.orders.pop_front() {
            match message {
                Message::Order(order) => self.execute_order(order, now),
                Message::Prolong(Prolong { fence, lease_ms }) => {
                    if let Some(command) = self.commands.get_mut(&fence) {
                        command.lease_ms = command.lease_ms.max(Some(lease_ms));
                    }
                }
            }
        }
        self.expire_long_leases(now);
        for command in self.commands.values_mut() {
            if command.times_out.take_if(|at| *at <= now).is_some() && now < command.ends {
                command.terminate(ceil_ms(TIMEOUT_GRACE), now, &mut self.rng);
                command.verdict = Verdict::failed(format!("{TIMED_OUT}a while"));
            }
        }
        let over = self.commands.extract_if(.., |_, it| it.ends <= now);
        let ended = |(fence, it): (_, Command)| Event::Ended {
            fence,
            verdict: it.verdict,
            taken: it.is_withdrawn,
        };
        self.events.extend(over.map(ended));
    }

    /// Returns the first time after `now` at which the guard or a command has an event.
    pub(in crate::sim) fn wake_at(&self, now: u64) -> u64 {
        let stop = |command: &Command| {
            command.lease_sigterm_and_sigkill_times(self.lease_end).map(|(stop, _)| stop)
        };
        let commands =
            self.commands.values().flat_map(|it| [Some(it.ends), it.times_out, stop(it)]);
        let all = commands.chain([self.lease, Some(self.frozen_until)]).flatten();
        all.filter(|at| *at > now).min().unwrap_or(u64::MAX)
    }

    fn execute_order(&mut self, order: Order, now: u64) {
        match order {
            Order::Start(start) => self.start_command(&start, now),
            Order::Kill { fence, grace } => {
                if let Some(command) = self.commands.get_mut(&fence).filter(|it| now < it.ends) {
                    command.is_withdrawn = true;
                    command.terminate(ceil_ms(grace), now, &mut self.rng);
                }
            }
            Order::KillAll => self.kill_unless_long_leased(now),
            Order::Lease { until } => {
                self.lease_end = self.lease_end.max(until.0);
                self.lease = self.lease.max(Some(until.0).filter(|until| *until > now));
                self.events.push(Event::Leased { until });
            }
            Order::Look(_) => {}
            Order::Stop => self.crash(),
        }
    }

    fn start_command(&mut self, start: &Start, now: u64) {
        let Start { fence, job, timeout_ms, .. } = *start;
        if self.lease.is_none() {
            let verdict = Verdict::failed("lease lost".into());
            return self.events.push(Event::Ended { fence, verdict, taken: true });
        }
        if self.rng.u32(0..START_FAILS_ONE_IN) == 0 {
            return self.events.push(Event::Unfit { fence, why: "no process is left".into() });
        }
        let others = self.commands.values().map(|it| it.ends.saturating_sub(now));
        let script = Script::parse(&start.argv).unwrap_or_else(|| Script {
            runs_ms: self.behaviour.random_duration_ms(
                start.lease_ms.is_some(),
                others,
                &mut self.rng,
            ),
            // One job in 256 kills its guard on every attempt.
            kills_guard: crc32fast::hash(&job.0).is_multiple_of(256),
        });
        let ends = now + script.runs_ms;
        let lingers = self.rng.u32(0..LINGERS_ONE_IN) == 0;
        let command = Command {
            job,
            shell_ends: if lingers { self.rng.u64(now..ends) } else { ends },
            ends,
            times_out: timeout_ms.map(|timeout| now + timeout),
            is_poison: script.kills_guard,
            verdict: pad_output_if_job_keeps_it(
                self.behaviour.random_verdict(fence, &mut self.rng),
                start,
            ),
            is_withdrawn: false,
            lease_ms: start.lease_ms,
            has_expired: false,
        };
        self.commands.insert(fence, command);
        self.events.push(Event::Started { fence, pid: 0 });
    }

    fn expire_long_leases(&mut self, now: u64) {
        for command in self.commands.values_mut().filter(|it| now < it.ends) {
            if let Some((_, kill)) = command
                .lease_sigterm_and_sigkill_times(self.lease_end)
                .filter(|(stop, _)| *stop <= now)
            {
                (command.is_withdrawn, command.has_expired) = (true, true);
                command.terminate(kill.saturating_sub(now), now, &mut self.rng);
            }
        }
    }

    /// Kills the commands that have no long lease.
    fn kill_unless_long_leased(&mut self, now: u64) {
        for command in
            self.commands.values_mut().filter(|it| now < it.ends && it.lease_ms.is_none())
        {
            command.is_withdrawn = true;
            command.exit_no_later_than(now, 9);
        }
    }
}

/// Gives a job that keeps large output enough of it to be stored on disk.
fn pad_output_if_job_keeps_it(verdict: Verdict, start: &Start) -> Verdict {
    if start.keep_output.is_none() {
        return verdict;
    }
    Verdict { output: [&[b'.'; OUTPUT_BYTES_MAX][..], &verdict.output].concat().into(), ..verdict }
}
