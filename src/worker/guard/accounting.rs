//! Applies a command's limits, and reports what the command has used.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use rustix::param::page_size;
use rustix::process::{Pid, Signal};

use crate::jobs::job::Verdict;
use crate::jobs::resources::{Usage, format_bytes};
use crate::phrases::{MEMORY_LIMIT_EXCEEDED, PROBABLY_OUT_OF_MEMORY};
use crate::worker::guard::cgroup::{Cgroup, ParentCgroup};
use crate::worker::guard::meter::{Reading, UsageSampler};
use crate::worker::guard::process_tree;
use crate::worker::guard::spawn::Reaped;
use crate::worker::guard_protocol::{Settings, Start};
use crate::worker::job_variables::slots_of;
use crate::worker::output_files::Budget;

/// A shell exits with this code if its child was killed by `SIGKILL`.
const EXIT_KILLED: i32 = 128 + Signal::KILL.as_raw();

/// An error names the files in memory if they took at least this fraction of the limit.
const FILES_DIVISOR: u64 = 10;

/// What the commands of one guard share.
#[derive(Debug)]
pub(super) struct Accounting {
    meters: Arc<UsageSampler>,
    pub(super) output: Budget,
    /// The parent of the commands' cgroups. It is set by the first settings.
    cgroups: OnceLock<Option<ParentCgroup>>,
    /// The guard's own peak memory, when it was last read.
    own_peak_bytes: AtomicU64,
}

impl Accounting {
    pub(super) fn new(meters: Arc<UsageSampler>) -> Self {
        let own_peak_bytes = process_tree::own_peak_rss_bytes().unwrap_or(u64::MAX).into();
        Self { meters, output: Budget::default(), cgroups: OnceLock::new(), own_peak_bytes }
    }

    pub(super) fn configure(&self, settings: Settings) {
        self.output.set_dir(settings.output);
        self.cgroups.get_or_init(|| {
            let parent =
                settings.cgroups.map(|path| ParentCgroup::read(path.into(), settings.slots));
            parent.inspect(ParentCgroup::remove_stale_job_cgroups)
        });
    }

    /// Returns whether the worker has sent settings, and therefore understands measurements.
    pub(super) fn is_configured(&self) -> bool {
        self.cgroups.get().is_some()
    }

    /// Prepares the accounting for a command that is about to start.
    pub(super) fn prepare_for_command<'a>(&'a self, start: &'a Start) -> CommandUsage<'a> {
        let cgroup = self.cgroups.get().and_then(Option::as_ref).and_then(|parent| {
            parent
                .create_child(start.fence, slots_of(&start.variables), start.memory_limit_bytes)
                .inspect_err(|error| log::warn!("sampling a command that has no cgroup: {error}"))
                .ok()
        });
        CommandUsage {
            shared: self,
            start,
            cgroup,
            huge_page_faults_before: self.meters.recent_huge_page_faults(),
            reading: Reading::default(),
            usage: Usage::default(),
        }
    }

    /// Returns a child's peak resident memory, if it is the child's own. The kernel starts that
    /// figure at the guard's, because the child began in the guard's memory.
    fn peak_rss_if_above_guard(&self, reaped: &Reaped) -> Option<u64> {
        // The kernel's counters are approximate.
        let exceeds = |own: u64| reaped.resident_bytes_max > own.saturating_add(own / 8);
        if !exceeds(self.own_peak_bytes.load(Ordering::Relaxed)) {
            return None;
        }
        let own = process_tree::own_peak_rss_bytes()?;
        self.own_peak_bytes.store(own, Ordering::Relaxed);
        exceeds(own).then_some(reaped.resident_bytes_max)
    }
}

/// The accounting of one command.
pub(super) struct CommandUsage<'a> {
    pub(super) shared: &'a Accounting,
    start: &'a Start,
    pub(super) cgroup: Option<Cgroup>,
    huge_page_faults_before: u64,
    reading: Reading,
    pub(super) usage: Usage,
}

impl CommandUsage<'_> {
    pub(super) fn on_started(&self, pid: Pid) {
        let cgroup = self.cgroup.as_ref().and_then(Cgroup::path_if_memory_controlled);
        let limit_bytes = self.start.memory_limit_bytes.filter(|_| cgroup.is_none());
        self.shared.meters.track_command(self.start.fence, pid, cgroup, limit_bytes);
    }

    /// Ends the sampling, before the command is reaped.
    pub(super) fn on_exited(&mut self) {
        self.reading = self.shared.meters.untrack_command(self.start.fence);
    }

    /// Combines the samples with the kernel's figures. Samples miss short peaks, and `reaped`
    /// misses processes that ran at the same time, or that their parents did not reap.
    pub(super) fn on_reaped(&mut self, reaped: &Reaped) {
        let cgroup = self.cgroup.as_ref();
        let cpu_ms = cgroup.map_or(self.reading.cpu_ms, Cgroup::cpu_ms);
        self.usage.cpu_ms = Some(reaped.cpu_ms.max(cpu_ms));
        let left_bytes = cgroup.and_then(Cgroup::in_memory_file_bytes);
        self.usage.peak_memory_bytes = self
            .estimate_peak_between_samples(reaped)
            .max(self.reading.peak_memory_bytes)
            .max(left_bytes);
    }

    /// Estimates a peak between two samples. The kernel's figure includes mapped files, which no
    /// limit counts. Page faults bound the rest, because one fault maps many pages of a file.
    fn estimate_peak_between_samples(&self, reaped: &Reaped) -> Option<u64> {
        let bytes = self
            .shared
            .peak_rss_if_above_guard(reaped)?
            .saturating_sub(self.reading.mapped_files_bytes);
        let bytes = bytes.min(self.faulted_bytes_max(reaped));
        // Only a sample can show an excess. This figure may include pages that were freed lazily.
        let is_allowed = self.start.memory_limit_bytes.is_none_or(|limit| bytes <= limit);
        (bytes > 0 && is_allowed).then_some(bytes)
    }

    /// Returns the most anonymous memory that the command's page faults can have mapped. The kernel
    /// counts the faults that map huge pages only for the whole host.
    fn faulted_bytes_max(&self, reaped: &Reaped) -> u64 {
        let page_bytes = page_size() as u64;
        let huge_faults = process_tree::host_counters().huge_page_faults;
        let huge_faults = huge_faults.saturating_sub(self.huge_page_faults_before);
        // A huge page replaces one page table, whose entries have 8 bytes.
        let huge_pages = huge_faults.min(reaped.page_faults).saturating_mul(page_bytes / 8);
        reaped.page_faults.saturating_add(huge_pages).saturating_mul(page_bytes)
    }

    /// Rewrites a failure that a lack of memory or tasks has caused.
    pub(super) fn attribute_failure_to_limits(
        &mut self,
        mut verdict: Verdict,
        signal: Option<i32>,
    ) -> Verdict {
        if verdict.completed {
            return verdict;
        }
        let has_exceeded = self.reading.has_exceeded
            || self.cgroup.as_ref().is_some_and(Cgroup::was_killed_by_memory_limit);
        if let Some(limit) = self.start.memory_limit_bytes.filter(|_| has_exceeded) {
            // The kernel kills at the limit, which is usually between two samples.
            self.usage.peak_memory_bytes = self.usage.peak_memory_bytes.max(Some(limit));
            return Verdict::failed(self.out_of_memory_message(limit));
        }
        let is_killed =
            signal == Some(Signal::KILL.as_raw()) || verdict.exit_code == Some(EXIT_KILLED);
        if is_killed && self.shared.meters.host_had_recent_oom_kill() {
            verdict.error = verdict.error.map(|error| format!("{error}{PROBABLY_OUT_OF_MEMORY}"));
        }
        if let Some(limit) = self.cgroup.as_ref().and_then(Cgroup::task_limit_if_reached) {
            let note = format!("it was denied a process or thread, with a limit of {limit}");
            // The job need not fail: it may have been cancelled or requeued.
            log::warn!("the command of job {} has exited: {note}", self.start.job);
            verdict.error = verdict.error.map(|error| format!("{error}; {note}"));
        }
        verdict
    }

    fn out_of_memory_message(&self, limit: u64) -> String {
        let files = self.cgroup.as_ref().and_then(Cgroup::in_memory_file_bytes);
        let files = files.filter(|bytes| *bytes >= limit / FILES_DIVISOR).map(|bytes| {
            format!(", with {} of files in a tmpfs such as /tmp or /dev/shm", format_bytes(bytes))
        });
        format!(
            "{MEMORY_LIMIT_EXCEEDED} its limit of {}{}; raise --need mem with `raftq \
             dead retry {} --need mem=SIZE`",
            format_bytes(limit),
            files.unwrap_or_default(),
            self.start.job
        )
    }
}
