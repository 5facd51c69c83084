//! Moves the state into a new cluster after a restore or forced recovery. Fences keep increasing
//! across the move.
//!
//! A backup does not know which fences were issued later. Those fences may come from the original
//! cluster or from an earlier restore. The new log index is therefore derived from the time:
//! [`ENTRIES_PER_MS`] entries per millisecond since 1970. No log grows that fast. A newer cluster
//! therefore always starts at a higher index than older clusters, regardless of the backup used.

use crate::collections::CollectExt;
use crate::jobs::command::{Command, Release, Stamped};
use crate::jobs::job::Status;
use crate::jobs::queue_rules::QueueChange;
use crate::queue::apply::retries::unknown_outcome_failure;
use crate::queue::index::workers::WorkerState;
use crate::queue::machine::Machine;
use crate::queue::snapshot::image::COUNTER_MAX;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{ASSIGNMENTS_PER_ENTRY_MAX, ClusterId, Fence, Index, Millis, QueueName};

/// No log grows this fast on average. Under load, each entry contains many jobs and waits for a
/// disk sync.
pub const ENTRIES_PER_MS: u64 = 256;

/// The lowest start index. It applies even if the clock was never set.
const START_INDEX_MIN: u64 = 1 << 32;

/// The highest start index, which the clock reaches in 2100. Followers reject indexes above 2^50,
/// so this leaves room for 2^46 entries.
const START_INDEX_MAX: u64 = (1 << 50) - (1 << 46);

const _: () = assert!(START_INDEX_MAX < COUNTER_MAX);

/// The parameters of a rebase.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rebase {
    /// The wall clock.
    pub now: Millis,
    /// The highest fence ever issued, if the operator knows it. Setting this fence allows the
    /// host's clock to be behind the log time.
    pub fences_above: Option<Fence>,
    /// Pause every queue that has jobs, rules or a cron.
    pub pause: bool,
}

/// The result of a rebase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebased {
    /// Every new fence is higher than this value, and every old fence is lower.
    pub fence_floor: Fence,
    /// Running jobs that were taken from their workers.
    pub interrupted: u64,
    /// Queues that the rebase paused.
    pub paused: Vec<QueueName>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RebaseError {
    /// The clock is this many milliseconds behind the last entry.
    #[error(
        "this host's clock is {} s behind the last log entry, and new fences are derived from the \
         clock. Correct the clock. If it is right, specify the highest fence ever assigned with \
         --fences-above",
        .0.div_ceil(1000)
    )]
    ClockBehind(u64),
    /// No room would be left for new fences.
    #[error("new fences would start too close to 2^62: check this host's clock and --fences-above")]
    TooHigh,
}

impl Machine {
    /// Turns this state into a new cluster's initial state. All workers leave and release their
    /// jobs, except those with long leases. The log clock is set, and the index jumps forward.
    pub fn rebase(mut self, how: Rebase) -> Result<(Self, Rebased), RebaseError> {
        let start = self.rebased_start_index(how)?;
        let how = Rebase { now: self.calendar.to_log_time(how.now), ..how };
        let interrupted = self.counts().running;
        self.detach_leased_for_restore();
        self.fail_at_most_once_jobs(how.now);
        let live = self.workers().filter(|worker| worker.state == WorkerState::Live);
        let live: Vec<_> = live.map(|worker| (worker.id.clone(), worker.incarnation)).collect();
        for (worker, incarnation) in live {
            let release = Release { worker, incarnation, jobs: Vec::new(), leaving: true };
            self.apply_as_next_entry(how.now, Command::ReleaseJob(release));
        }
        let paused = if how.pause { self.pause_all_queues() } else { Vec::new() };
        self.apply_as_next_entry(how.now, Command::Tick);
        self.applied = self.applied.max(start);
        self.digests.clear();
        let fence_floor = Fence::new(self.applied, 0);
        Ok((self, Rebased { fence_floor, interrupted, paused }))
    }

    /// Fails the unfinished at-most-once jobs, which may have run since this state was saved. The
    /// next entry notifies their dependents. A detached attempt is left to its worker or its lease.
    fn fail_at_most_once_jobs(&mut self, now: Millis) {
        self.now = self.now.max(now);
        let unsure = self.jobs.values().filter(|job| {
            job.options().is_at_most_once()
                && !job.status.is_final()
                && (job.status == Status::Pending || self.leases.detachment(job.id).is_none())
        });
        let end = unknown_outcome_failure(
            "the cluster was restored, and the job may have run before that",
        );
        for id in unsure.map(|job| job.id).collect::<Vec<_>>() {
            self.finish_job(id, end.clone(), &mut Vec::new());
        }
    }

    fn rebased_start_index(&self, how: Rebase) -> Result<Index, RebaseError> {
        if how.now < self.applied_wall_time() && how.fences_above.is_none() {
            return Err(RebaseError::ClockBehind(self.applied_wall_time().since(how.now)));
        }
        if is_planted(Bug::RestoreFencesFall) {
            return Ok(Index(self.applied.0 + (1 << 36)));
        }
        let by_clock = how.now.0.saturating_mul(ENTRIES_PER_MS);
        // `by_age` exceeds `by_clock` only if an earlier restore was configured to start ahead of
        // the clock.
        let since = how.now.since(self.applied_wall_time()).saturating_mul(ENTRIES_PER_MS);
        let by_age = self.applied.0.saturating_add(since);
        let by_hand = how.fences_above.map_or(0, |fence| fence.0 / ASSIGNMENTS_PER_ENTRY_MAX + 1);
        let start = by_clock.max(by_age).max(by_hand).max(START_INDEX_MIN);
        if start > START_INDEX_MAX { Err(RebaseError::TooHigh) } else { Ok(Index(start)) }
    }

    /// Ignores the limit on queues with rules, so that no queue is left running.
    fn pause_all_queues(&mut self) -> Vec<QueueName> {
        let of_crons = self.crons.after(None).map(|cron| &cron.new.queue);
        let all = self.queues().map(|(name, _)| name).chain(of_crons);
        let open = all.filter(|name| self.rules(name).is_none_or(|it| it.paused_ms.is_none()));
        let open = open.cloned().collect_set();
        let (now, next_ending) = (self.applied_wall_time(), self.next_finish_order);
        for name in &open {
            self.indexes.change_rules(name, |it| it.change(QueueChange::Pause, now, next_ending));
        }
        open.into_iter().collect()
    }

    fn apply_as_next_entry(&mut self, now: Millis, command: Command) {
        self.apply(self.applied.next(), &Stamped { now, command });
    }
}

/// Builds a cluster id from 64 random bits and the log's start index. Every node can then tell
/// where the log began, regardless of the feature level.
#[must_use]
pub fn cluster_id(random: u64, start: Index) -> ClusterId {
    ClusterId((u128::from(random) << 64 | u128::from(start.0)).to_be_bytes())
}

/// Returns whether an index predates the restore that created the cluster. A cluster that was
/// bootstrapped empty has a fully random id. The last 64 bits of that id are not an applied index.
#[must_use]
pub fn is_before_restore(index: Index, cluster: ClusterId, applied: Index) -> bool {
    let start = cluster.0.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    (START_INDEX_MIN..=applied.0).contains(&start) && (1..start).contains(&index.0)
}
