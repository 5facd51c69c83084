//! Logs how many failed jobs were purged. One line covers a purge that takes many entries.

use crate::jobs::change::What;
use crate::jobs::command::Outcome;
use crate::jobs::job::Status;
use crate::jobs::reason::format_count;
use crate::queue::machine::{Applied, Machine};
use crate::types::{TICK_MS, Ticks};

/// A purge is logged once it has paused for this long.
const PAUSE_TICKS: u64 = 500 / TICK_MS;

/// A purge that does not pause is logged at this interval.
const INTERVAL_TICKS: u64 = 10_000 / TICK_MS;

/// The purges of failed jobs that have not been logged yet.
#[derive(Debug, Default)]
pub(super) struct PurgeLog {
    by_limits: u64,
    on_request: u64,
    /// When the first and the last of these jobs were purged.
    period: Option<(Ticks, Ticks)>,
}

impl PurgeLog {
    /// Counts the purges of an entry. `dropped_before` is the total of dropped jobs before it.
    pub(super) fn count_purges(
        &mut self,
        machine: &Machine,
        applied: &Applied,
        dropped_before: u64,
        now: Ticks,
    ) {
        let [dropped, _] = machine.totals();
        let by_limits = dropped - dropped_before;
        let mut on_request = 0;
        if matches!(applied.outcome, Outcome::Purged(_)) || !machine.bulk_operations().is_empty() {
            let purged = applied.changes.iter().filter(|change| change.what == What::Forgotten);
            let statuses = purged.filter_map(|change| machine.status_of(change.job?));
            let failed = statuses.filter(|status| *status == Status::Failed).count() as u64;
            on_request = failed.saturating_sub(by_limits);
        }
        if by_limits + on_request > 0 {
            self.by_limits += by_limits;
            self.on_request += on_request;
            self.period = Some((self.period.map_or(now, |(first, _)| first), now));
        }
    }

    /// Logs the counts if they are due, or if the node is about to stop.
    pub(super) fn log_counts_if_due(&mut self, now: Ticks, is_stopping: bool) {
        let Some((first, last)) = self.period else { return };
        if !is_stopping && now.0 < (last.0 + PAUSE_TICKS).min(first.0 + INTERVAL_TICKS) {
            return;
        }
        let Self { by_limits, on_request, .. } = std::mem::take(self);
        let jobs = |number| format_count(number, "failed job", "failed jobs");
        if by_limits > 0 {
            log::warn!(
                "purged {} that exceeded a retention limit; see `raftq cluster limits` and `raftq \
                 queue list`",
                jobs(by_limits)
            );
        }
        if on_request > 0 {
            log::info!("purged {} on request", jobs(on_request));
        }
    }
}
