//! Samples the memory and CPU time of running commands, and kills those that exceed their limit.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, thread};

use rustix::process::Pid;

use crate::types::Fence;
use crate::worker::clock::Moment;
use crate::worker::guard::cgroup;
use crate::worker::guard::process_table::Shared;
use crate::worker::guard::process_tree::{self, HostCounters, Sample};
use crate::worker::proc;

/// The interval between samples is half of the command's age, within these bounds.
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The longest interval if the guard enforces a limit. A program can take 100 MB in this time.
const LIMITED_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// The interval is also at least this many times as long as the command's last sample took.
const COST_FACTOR: u32 = 10;

/// An excess is sampled this many more times. The processes are read one after another, so a fork
/// can be counted twice.
const CONFIRMATIONS: usize = 2;

/// What the samples of one command have shown.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub(super) cpu_ms: u64,
    pub(super) peak_memory_bytes: Option<u64>,
    /// The peak of [`Sample::mapped_files_bytes`].
    pub(super) mapped_files_bytes: u64,
    /// The guard has killed the command for exceeding its limit.
    pub(super) has_exceeded: bool,
}

#[derive(Clone, Debug)]
struct UsageMeter {
    pid: Pid,
    /// The cgroup to sample instead of the processes.
    cgroup: Option<Arc<Path>>,
    limit_bytes: Option<u64>,
    started_at: Moment,
    due_at: Moment,
    reading: Reading,
}

#[derive(Debug, Default)]
struct State {
    meters: BTreeMap<Fence, UsageMeter>,
    /// When the thread wakes next. `None` while it waits for a command.
    wake_at: Option<Moment>,
    /// The number of processes that the kernel had killed for lack of memory, one or two seconds
    /// ago and at most one second ago.
    oom_kills: [u64; 2],
    /// The number of huge pages that the host had mapped by `counted_at`.
    huge_page_faults: u64,
    counted_at: Moment,
}

/// The meters of all commands. The lock is never held while processes are sampled.
#[derive(Debug, Default)]
pub(super) struct UsageSampler {
    state: Mutex<State>,
    has_work: Condvar,
}

impl UsageSampler {
    /// Starts the thread that takes the samples.
    pub(super) fn start(table: Shared) -> io::Result<Arc<Self>> {
        let meters = Arc::new(Self::default());
        let HostCounters { oom_kills, huge_page_faults } = process_tree::host_counters();
        *meters.lock() = State { oom_kills: [oom_kills; 2], huge_page_faults, ..State::default() };
        let own = Arc::clone(&meters);
        thread::Builder::new().name("guard-meter".into()).spawn(move || own.run(&table))?;
        Ok(meters)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn track_command(
        &self,
        fence: Fence,
        pid: Pid,
        cgroup: Option<Arc<Path>>,
        limit_bytes: Option<u64>,
    ) {
        let (started_at, mut state) = (Moment::now(), self.lock());
        let (due_at, reading) = (started_at.after(INTERVAL_MIN), Reading::default());
        state
            .meters
            .insert(fence, UsageMeter { pid, cgroup, limit_bytes, started_at, due_at, reading });
        if state.wake_at.is_none_or(|at| at > due_at) {
            state.wake_at = Some(due_at);
            self.has_work.notify_one();
        }
    }

    /// Ends the sampling. Call this before the command is reaped, and its pid reused.
    pub(super) fn untrack_command(&self, fence: Fence) -> Reading {
        self.lock().meters.remove(&fence).map(|meter| meter.reading).unwrap_or_default()
    }

    /// Returns whether the kernel has just killed any process for lack of memory.
    pub(super) fn host_had_recent_oom_kill(&self) -> bool {
        let [earlier, _] = self.lock().oom_kills;
        process_tree::host_counters().oom_kills > earlier
    }

    /// Returns [`HostCounters::huge_page_faults`] as it was at most a second ago.
    pub(super) fn recent_huge_page_faults(&self) -> u64 {
        self.refresh_host_counters();
        self.lock().huge_page_faults
    }

    fn run(&self, table: &Shared) -> ! {
        loop {
            let due = self.wait_for_meters_to_sample();
            let began = Moment::now();
            let mut orphans = BTreeMap::<_, Vec<Pid>>::new();
            for orphan in proc::children_of_main_and_current_thread() {
                orphans.entry(proc::fence_of(orphan)).or_default().push(orphan);
            }
            for (fence, meter) in due {
                let mut roots = orphans.remove(&Some(fence)).unwrap_or_default();
                roots.retain(|orphan| table.lock().believes_mark(fence, *orphan));
                roots.push(meter.pid);
                if self.sample_and_check_memory_limit(fence, &meter, &roots) {
                    table.lock().kill(fence);
                }
            }
            self.refresh_host_counters();
            // Leave most of a core to the commands, unless that delays a limit.
            let has_limits = self.lock().meters.values().any(|it| it.limit_bytes.is_some());
            let pause_max = if has_limits { LIMITED_INTERVAL_MAX } else { 3 * INTERVAL_MAX };
            thread::sleep((Moment::now().since(began) * 3).min(pause_max));
        }
    }

    fn wait_for_meters_to_sample(&self) -> Vec<(Fence, UsageMeter)> {
        let mut state = self.lock();
        loop {
            let now = Moment::now();
            let due = state.meters.iter().filter(|(_, meter)| meter.due_at <= now);
            let due: Vec<_> = due.map(|(fence, meter)| (*fence, meter.clone())).collect();
            if !due.is_empty() {
                return due;
            }
            // Keep a time that a finished command has set, so that short commands rarely notify.
            let kept = state.wake_at.filter(|at| *at > now);
            state.wake_at = state.meters.values().map(|meter| meter.due_at).chain(kept).min();
            state = match state.wake_at.map(|at| at.since(now)) {
                Some(pause) => {
                    let woken = self.has_work.wait_timeout(state, pause);
                    woken.unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.has_work.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }

    /// Takes one sample, and returns whether the command must be killed.
    fn sample_and_check_memory_limit(
        &self,
        fence: Fence,
        meter: &UsageMeter,
        roots: &[Pid],
    ) -> bool {
        let began = Moment::now();
        let is_over =
            |sample: &Sample| meter.limit_bytes.is_some_and(|it| sample.memory_bytes > it);
        let mut sample = match &meter.cgroup {
            Some(path) => cgroup::sample_memory(path),
            None => process_tree::sample_usage(roots, meter.limit_bytes),
        };
        for _ in 0..CONFIRMATIONS {
            if is_over(&sample) {
                sample = process_tree::sample_usage(roots, meter.limit_bytes);
            }
        }
        let longest = if meter.limit_bytes.is_some() { LIMITED_INTERVAL_MAX } else { INTERVAL_MAX };
        let (now, mut state) = (Moment::now(), self.lock());
        let Some(meter) = state.meters.get_mut(&fence) else { return false };
        let interval = (now.since(meter.started_at) / 2).clamp(INTERVAL_MIN, longest);
        let pause_max = if meter.limit_bytes.is_some() { INTERVAL_MAX } else { Duration::MAX };
        meter.due_at = now.after(interval.max((now.since(began) * COST_FACTOR).min(pause_max)));
        let Reading { cpu_ms, peak_memory_bytes, mapped_files_bytes, has_exceeded } =
            &mut meter.reading;
        *mapped_files_bytes = sample.mapped_files_bytes.max(*mapped_files_bytes);
        *cpu_ms = sample.cpu_ms.max(*cpu_ms);
        *peak_memory_bytes = Some(sample.memory_bytes).filter(|it| *it > 0).max(*peak_memory_bytes);
        *has_exceeded |= is_over(&sample);
        is_over(&sample)
    }

    fn refresh_host_counters(&self) {
        let (now, mut state) = (Moment::now(), self.lock());
        let age = now.since(state.counted_at);
        if age >= INTERVAL_MAX {
            let HostCounters { oom_kills: count, huge_page_faults } = process_tree::host_counters();
            let [_, latest] = state.oom_kills;
            // After a pause without commands, the latest count says nothing about recent kills.
            state.oom_kills = [if age < 3 * INTERVAL_MAX { latest } else { count }, count];
            state.huge_page_faults = huge_page_faults;
            state.counted_at = now;
        }
    }
}
