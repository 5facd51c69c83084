//! Gives a command's leftover processes a few seconds to finish, then kills them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rustix::process::Pid;

use crate::collections::CollectExt;
use crate::types::Fence;
use crate::worker::clock::Moment;
use crate::worker::guard::command_output::{ExitWatch, Output};
use crate::worker::guard::process_table::{Shared, TerminationStage};
use crate::worker::{proc, steps};

/// Leftover processes get `SIGTERM` this long after their command exits. For example, bash exits
/// without waiting for `> >(gzip > file)`, while gzip is still writing the file.
pub const LINGER: Duration = Duration::from_secs(5);

/// Time from that `SIGTERM` to `SIGKILL`.
pub const LINGER_GRACE: Duration = Duration::from_secs(1);

/// Interval between checks for live processes and for kill orders.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A longer interval counts only this much. The host was probably paused, so the leftover processes
/// could not use the time either.
const COUNTED_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Maximum number of processes listed in the message. The message only counts the remaining
/// processes.
const NAMED_MAX: usize = 8;

/// Maps the pid of each killed leftover process to its name.
#[derive(Debug, Default)]
pub(in crate::worker) struct KilledProcesses(BTreeMap<i32, String>);

impl KilledProcesses {
    /// Collects the live processes in `left`. A newly forked process still has its parent's name.
    fn from_live(left: &[Pid]) -> Self {
        let lives = |pid: &&Pid| proc::stat(**pid).is_some_and(|stat| !stat.zombie);
        Self(
            left.iter()
                .filter(lives)
                .map(|pid| (pid.as_raw_pid(), proc::name_of(*pid)))
                .collect_map(),
        )
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Formats the note that is stored in the job's error.
    pub(super) fn describe(&self) -> String {
        let named = self.0.iter().take(NAMED_MAX).map(|(pid, name)| format!("{name} ({pid})"));
        let named: Vec<String> = named.collect();
        let others = match self.0.len() - named.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let processes = if self.0.len() == 1 { "process" } else { "processes" };
        let count = self.0.len();
        format!("ended {count} {processes} that it left behind: {}{others}", named.join(", "))
    }
}

/// Measures how long the leftover processes have been able to run.
struct Stopwatch {
    elapsed: Duration,
    read_at: Moment,
}

impl Stopwatch {
    fn start(now: Moment) -> Self {
        Self { elapsed: Duration::ZERO, read_at: now }
    }

    fn update_elapsed(&mut self, now: Moment) -> Duration {
        self.elapsed += now.since(self.read_at).min(COUNTED_INTERVAL_MAX);
        self.read_at = now;
        self.elapsed
    }
}

/// Collects output from a command's leftover processes until they exit or have to be killed. The
/// command's first process must have exited without being reaped yet. Returns the processes that
/// had to be stopped. A running step gets `kill_after`, if that is longer than [`LINGER`].
pub(super) fn await_or_terminate_leftovers(
    fence: Fence,
    kill_after: Duration,
    output: &mut Output<'_>,
    table: &Shared,
) -> KilledProcesses {
    let (mut ended, mut asked) = (KilledProcesses::default(), BTreeSet::new());
    let mut stopwatch = Stopwatch::start(Moment::now());
    loop {
        let left = table.mark_exited_and_list_leftovers(fence);
        let Some(first) = left.first().copied() else { return ended };
        let mut living = KilledProcesses::from_live(&left);
        let mut next_check_at = Moment::now().after(POLL_INTERVAL);
        let urgency = table.lock().termination_stage(fence);
        if urgency != TerminationStage::NotSignalled {
            let is_new = |pid: &Pid| asked.insert(pid.as_raw_pid());
            let new: Vec<Pid> = left.iter().copied().filter(is_new).collect();
            table.sigterm_leftovers(fence, &new);
        }
        let first = ExitWatch::new(first);
        while urgency != TerminationStage::Killed
            && !output.poll_and_read_once(Some(&first), Some(POLL_INTERVAL))
            && table.lock().termination_stage(fence) == urgency
        {
            let now = Moment::now();
            if urgency == TerminationStage::NotSignalled && next_check_at <= now {
                living = KilledProcesses::from_live(&left);
                next_check_at = now.after(POLL_INTERVAL);
            }
            let elapsed = stopwatch.update_elapsed(now);
            let awaits_step = || {
                elapsed < kill_after
                    && steps::has_running_step_process(&table.mark_exited_and_list_leftovers(fence))
            };
            if urgency == TerminationStage::NotSignalled && LINGER <= elapsed && !awaits_step() {
                table.lock().terminate_keeping_verdict(fence, now.after(LINGER_GRACE));
            }
        }
        // These processes were alive just before the signal, and may have exited since.
        if table.lock().termination_stage(fence) != TerminationStage::NotSignalled {
            ended.0.extend(living.0);
        }
        if urgency == TerminationStage::Killed {
            return ended;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_pause_does_not_shorten_the_wait_for_leftover_processes() {
        let mut now = Moment(0);
        let mut stopwatch = Stopwatch::start(now);
        let mut read_after = |interval| {
            now = now.after(interval);
            stopwatch.update_elapsed(now)
        };
        assert_eq!(read_after(POLL_INTERVAL), POLL_INTERVAL);
        assert_eq!(read_after(12 * LINGER), POLL_INTERVAL + COUNTED_INTERVAL_MAX);
        assert_eq!(read_after(POLL_INTERVAL), 2 * POLL_INTERVAL + COUNTED_INTERVAL_MAX);
    }

    #[test]
    fn long_process_list_is_truncated() {
        let ended =
            |count| KilledProcesses((1..=count).map(|pid| (pid, "tee".into())).collect_map());
        assert_eq!(ended(1).describe(), "ended 1 process that it left behind: tee (1)");
        let many = ended(10).describe();
        assert!(
            many.starts_with("ended 10 processes that it left behind: tee (1), tee (2)"),
            "{many}"
        );
        assert!(many.ends_with("tee (8) and 2 more"), "{many}");
    }
}
