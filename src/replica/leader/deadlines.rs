//! Expires attempts that are past their deadlines, and records which workers are draining.

use crate::jobs::command::Command;
use crate::queue::apply::timeouts::{LEASE_MS, OverdueAttempt};
use crate::replica::core::Replica;
use crate::replica::leader::worker_liveness::LOST_TICKS;
use crate::replica::waiters::Waits;
use crate::types::{Index, Millis, TICK_MS, Ticks};

const _: () = assert!(LEASE_MS == LOST_TICKS * TICK_MS);

/// Maximum number of running attempts, stopping attempts or workers in one entry.
const PER_ENTRY_MAX: usize = 256;

/// The threshold for a clock jump. The log clock has jumped if it gains this much on the monotonic
/// clock in one turn.
const STEP_MS_MIN: u64 = 500;

/// Protects deadlines from jumps of the log clock, which tracks the wall clock.
#[derive(Debug, Default)]
pub(in crate::replica) struct Deadlines {
    /// Both clocks at the previous comparison.
    previous: Option<(Millis, Ticks)>,
    /// The readings of both clocks just after the last jump. Before the first jump, these are the
    /// readings at startup.
    step: (Millis, Ticks),
    /// The last entry that this module proposed in the current term. No further entry is proposed
    /// until this entry is applied.
    proposed: Index,
    /// When this node last became the leader.
    elected: Ticks,
}

impl Deadlines {
    /// Compares the clocks. Every node compares them once per tick, because any node may become the
    /// leader later. The leader also does so before it expires attempts.
    pub(in crate::replica) fn detect_clock_jump(&mut self, log_ms: Millis, now: Ticks) {
        let is_steady = self.previous.is_some_and(|(previous_ms, previous)| {
            log_ms.since(previous_ms) <= elapsed_ms(previous, now) + STEP_MS_MIN
        });
        if !is_steady {
            self.step = (log_ms, now);
        }
        self.previous = Some((log_ms, now));
    }

    pub(super) fn has_compared_clocks_at(&self, now: Ticks) -> bool {
        self.previous.is_some_and(|(_, previous)| previous == now)
    }

    pub(super) fn start_term(&mut self, now: Ticks) {
        (self.proposed, self.elected) = (Index(0), now);
    }

    /// Returns whether all of the time allowed for an attempt has elapsed. A clock jump restarts
    /// the period. After an election, workers get one lease period to report jobs. Those jobs may
    /// have finished while there was no leader.
    fn has_timeout_elapsed(&self, attempt: &OverdueAttempt, now: Ticks) -> bool {
        let (step_ms, step) = self.step;
        let has_elapsed = attempt.since_ms >= step_ms
            || elapsed_ms(step, now) >= attempt.deadline_ms.since(attempt.since_ms);
        has_elapsed && elapsed_ms(self.elected, now) >= LEASE_MS
    }
}

fn elapsed_ms(since: Ticks, now: Ticks) -> u64 {
    now.0.saturating_sub(since.0) * TICK_MS
}

impl<W> Replica<W> {
    /// Proposes entries that expire overdue attempts, change leases, and record which workers are
    /// draining.
    pub(super) fn propose_expiries_leases_and_drains(&mut self) {
        if self.deadlines.proposed > self.machine.applied_index() {
            return;
        }
        let Some(leader) = &self.leader else { return };
        let log_ms = self.current_log_time();
        self.deadlines.detect_clock_jump(log_ms, self.now);
        let overdue = self.machine.overdue_attempts(log_ms, PER_ENTRY_MAX);
        let overdue =
            overdue.filter(|attempt| self.deadlines.has_timeout_elapsed(attempt, self.now));
        let overdue: Vec<_> = overdue.map(|attempt| (attempt.job, attempt.fence)).collect();
        let draining: Vec<_> =
            leader.liveness.unrecorded_drain_states(&self.machine).take(PER_ENTRY_MAX).collect();
        let commands = [
            (!overdue.is_empty()).then_some(Command::ExpireAttempts(overdue)),
            (!draining.is_empty()).then_some(Command::MarkDraining(draining)),
        ];
        for command in commands.into_iter().chain(self.take_due_lease_commands()).flatten() {
            if let Some(index) = self.propose(command, self.now, Waits::Nobody) {
                self.deadlines.proposed = index;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Fence, JobId};

    fn attempt(since_ms: u64, deadline_ms: u64) -> OverdueAttempt {
        let (since_ms, deadline_ms) = (Millis(since_ms), Millis(deadline_ms));
        OverdueAttempt { job: JobId([1; 16]), fence: Fence(1), since_ms, deadline_ms }
    }

    #[test]
    fn new_leader_waits_one_lease_for_reports() {
        let mut deadlines = Deadlines::default();
        deadlines.start_term(Ticks(1000));
        assert!(!deadlines.has_timeout_elapsed(&attempt(0, 1), Ticks(1000 + LOST_TICKS - 1)));
        assert!(deadlines.has_timeout_elapsed(&attempt(0, 1), Ticks(1000 + LOST_TICKS)));
    }

    #[test]
    fn clock_jump_does_not_shorten_an_attempt() {
        let mut deadlines = Deadlines::default();
        deadlines.detect_clock_jump(Millis(1000), Ticks(0));
        deadlines.detect_clock_jump(Millis(11_000), Ticks(1000));
        assert!(deadlines.has_timeout_elapsed(&attempt(2000, 11_000), Ticks(1000)));

        deadlines.detect_clock_jump(Millis(3_600_000), Ticks(1001));
        let before_the_step = attempt(10_000, 20_000);
        assert!(!deadlines.has_timeout_elapsed(&before_the_step, Ticks(2000)));
        assert!(deadlines.has_timeout_elapsed(&before_the_step, Ticks(2001)));
        assert!(deadlines.has_timeout_elapsed(&attempt(3_600_000, 3_600_010), Ticks(1002)));
    }
}
