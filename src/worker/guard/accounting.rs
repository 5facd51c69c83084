//! Applies a command's memory limit, and reports what the command has used.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use rustix::process::{Pid, Signal};

use crate::jobs::job::Verdict;
use crate::jobs::resources::{Usage, format_bytes};
use crate::worker::guard::cgroup::{self, Cgroup};
use crate::worker::guard::meter::{Meters, Reading};
use crate::worker::guard::process_tree;
use crate::worker::guard::spawn::Reaped;
use crate::worker::guard_protocol::{Settings, Start};
use crate::worker::output_files::Budget;

/// A shell exits with this code if its child was killed by `SIGKILL`.
const EXIT_KILLED: i32 = 128 + Signal::KILL.as_raw();

/// What the commands of one guard share.
#[derive(Debug)]
pub(super) struct Accounting {
    meters: Arc<Meters>,
    pub(super) output: Budget,
    /// The parent of the commands' cgroups. It is set by the first settings.
    cgroups: OnceLock<Option<PathBuf>>,
    /// The guard's own peak memory, when it was last read.
    own_peak_bytes: AtomicU64,
}

impl Accounting {
    pub(super) fn new(meters: Arc<Meters>) -> Self {
        let own_peak_bytes = process_tree::own_peak_bytes().unwrap_or(u64::MAX).into();
        Self { meters, output: Budget::default(), cgroups: OnceLock::new(), own_peak_bytes }
    }

    pub(super) fn configure(&self, settings: Settings) {
        self.output.set_dir(settings.output);
        self.cgroups.get_or_init(|| {
            settings.cgroups.map(PathBuf::from).inspect(|root| cgroup::remove_leftovers(root))
        });
    }

    /// Returns whether the worker has sent settings, and therefore understands measurements.
    pub(super) fn is_configured(&self) -> bool {
        self.cgroups.get().is_some()
    }

    /// Prepares the accounting for a command that is about to start.
    pub(super) fn open<'a>(&'a self, start: &'a Start) -> Account<'a> {
        let root = self.cgroups.get().and_then(Option::as_deref);
        let cgroup = root.zip(start.memory_limit_bytes).and_then(|(root, limit_bytes)| {
            Cgroup::create(root, start.fence, limit_bytes)
                .inspect_err(|error| log::warn!("sampling a command that has no cgroup: {error}"))
                .ok()
        });
        Account {
            shared: self,
            start,
            cgroup,
            reading: Reading::default(),
            usage: Usage::default(),
        }
    }

    /// Returns a child's peak resident memory, if it is the child's own. The kernel starts that
    /// figure at the guard's, because the child began in the guard's memory.
    fn peak_of(&self, reaped: &Reaped) -> Option<u64> {
        // The kernel's counters are approximate.
        let exceeds = |own: u64| reaped.resident_bytes_max > own.saturating_add(own / 8);
        if !exceeds(self.own_peak_bytes.load(Ordering::Relaxed)) {
            return None;
        }
        let own = process_tree::own_peak_bytes()?;
        self.own_peak_bytes.store(own, Ordering::Relaxed);
        exceeds(own).then_some(reaped.resident_bytes_max)
    }
}

/// The accounting of one command.
pub(super) struct Account<'a> {
    pub(super) shared: &'a Accounting,
    start: &'a Start,
    pub(super) cgroup: Option<Cgroup>,
    reading: Reading,
    pub(super) usage: Usage,
}

impl Account<'_> {
    pub(super) fn started(&self, pid: Pid) {
        let limit_bytes = self.start.memory_limit_bytes.filter(|_| self.cgroup.is_none());
        self.shared.meters.open(self.start.fence, pid, limit_bytes);
    }

    /// Ends the sampling, before the command is reaped.
    pub(super) fn exited(&mut self) {
        self.reading = self.shared.meters.close(self.start.fence);
    }

    /// Combines the samples with the kernel's figures. Samples miss short peaks, and the kernel
    /// misses processes that ran at the same time, or that their parents did not reap.
    pub(super) fn reaped(&mut self, reaped: &Reaped) {
        self.usage.cpu_ms = Some(reaped.cpu_ms.max(self.reading.cpu_ms));
        self.usage.peak_memory_bytes =
            self.shared.peak_of(reaped).max(self.reading.peak_memory_bytes);
    }

    /// Rewrites a failure that a lack of memory has caused.
    pub(super) fn explain(&self, verdict: Verdict, signal: Option<i32>) -> Verdict {
        if verdict.completed {
            return verdict;
        }
        let has_exceeded =
            self.reading.has_exceeded || self.cgroup.as_ref().is_some_and(Cgroup::has_exceeded);
        if let Some(limit) = self.start.memory_limit_bytes.filter(|_| has_exceeded) {
            return Verdict::failed(format!(
                "out of memory: killed for exceeding its limit of {}; raise --need mem",
                format_bytes(limit)
            ));
        }
        let is_killed =
            signal == Some(Signal::KILL.as_raw()) || verdict.exit_code == Some(EXIT_KILLED);
        if is_killed && self.shared.meters.has_seen_oom_kill() {
            let error = verdict.error.map(|error| format!("{error}, probably out of memory"));
            return Verdict { error, ..verdict };
        }
        verdict
    }
}
