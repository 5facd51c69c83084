//! Makes the cluster's wall time follow a step of the nodes' clocks, and corrects the crons.

use crate::jobs::clock_change::{ClockChange, CronMove};
use crate::jobs::command::Command;
use crate::jobs::job::NewJob;
use crate::queue::index::crons::Cron;
use crate::raft::core::Role;
use crate::replica::core::Replica;
use crate::replica::health::format_rounded_duration;
use crate::replica::log_clock::{Offset, TOLERANCE_MS};
use crate::replica::waiters::Waits;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{CronName, Index, Level, Millis, TICK_MS, Ticks};
use crate::wire::message::Refusal;

/// How long a majority of the clocks must be ahead before wall time follows them. A step forward
/// starts jobs, which cannot be undone, so a brief jump is ignored.
const FORWARD_TICKS: u64 = 10_000 / TICK_MS;

/// How long a majority of the clocks must be behind before wall time follows them.
const BACKWARD_TICKS: u64 = 1_000 / TICK_MS;

/// How long no job is purged for its age after a long downtime. That gives NTP the time to correct
/// clocks that were wrong at boot.
const KEEP_JOBS_MS: u64 = 300_000;

/// Maximum number of crons that one turn checks.
const CRONS_PER_TURN_MAX: usize = 128;

#[derive(Debug, Default)]
pub(in crate::replica) struct ClockSteps {
    /// Whether wall time is ahead of the clocks or behind them, and since when.
    wrong_since: Option<(bool, Ticks)>,
    /// The last entry that changes the offset, and that offset.
    proposed: Option<(Index, i64)>,
    /// The step after which all crons were checked.
    checked_step: Option<Index>,
    /// The last cron of an unfinished check.
    cursor: Option<CronName>,
    /// The last entry that moves crons.
    moved_index: Index,
}

impl<W> Replica<W> {
    fn voter_count(&self) -> usize {
        self.raft.configuration().voters.len()
    }

    /// Returns the log time that an entry proposed now would get.
    pub(in crate::replica) fn current_log_time(&self) -> Millis {
        self.clock.peek(self.wall, self.now, self.voter_count())
    }

    /// Returns the wall time that an entry proposed now would get.
    pub(crate) fn current_wall_time(&self) -> Millis {
        let offset_ms =
            self.unapplied_clock_offset().unwrap_or(self.machine.calendar().offset_ms());
        Millis(self.current_log_time().0.saturating_add_signed(offset_ms))
    }

    fn unapplied_clock_offset(&self) -> Option<i64> {
        let (index, offset_ms) = self.leader.as_ref()?.clock_steps.proposed?;
        (index > self.machine.applied_index()).then_some(offset_ms)
    }

    /// Returns how far a time is ahead of a majority of the clocks, or 0 if it agrees with them.
    pub(in crate::replica) fn skew_from_majority_ms(&self, time: Millis) -> i64 {
        self.clock.skew_from_majority_ms(time, self.wall, self.now, self.voter_count())
    }

    /// Like [`Replica::skew_from_majority_ms`], for this node's own clock.
    pub(crate) fn own_clock_error_ms(&self) -> i64 {
        self.skew_from_majority_ms(self.wall)
    }

    /// Returns this node's clock, corrected if a majority contradicts it.
    pub(in crate::replica) fn majority_corrected_wall_time(&self) -> Millis {
        Millis(self.wall.0.saturating_add_signed(self.own_clock_error_ms().saturating_neg()))
    }

    /// Tells the log clock the offset, once this node has applied every entry that may change it.
    pub(in crate::replica) fn update_clock_offset(&mut self) {
        let is_current = match self.raft.role() {
            Role::Leader => !self.raft.has_unapplied_earlier_terms(),
            Role::Follower | Role::PreCandidate | Role::Candidate => self.readiness.is_ready(),
        };
        self.clock.set_offset(match is_current {
            true => Offset::Known(self.machine.calendar().offset_ms()),
            false => Offset::Unknown,
        });
    }

    /// Keeps the log clock current without writing an entry. Called once a second.
    pub(in crate::replica) fn refresh_log_clock(&mut self) {
        if self.leader.is_some() {
            self.clock.stamp(self.wall, self.now, self.voter_count());
        }
        self.clock.remember_log_time_if_clocks_agree(self.wall, self.now, self.voter_count());
    }

    /// Returns the timestamp for a new entry, and a command that must precede the entry, if any.
    pub(in crate::replica) fn next_timestamp(&mut self) -> (Millis, Option<Command>) {
        self.update_clock_offset();
        let stamp = self.clock.stamp(self.wall, self.now, self.voter_count());
        // The first command of a new cluster precedes the entry that sets its level.
        let may_purge = self.clock.take_downtime_skipped_flag()
            && self.raft.configuration().level >= Level::FLOOR
            && self.machine.now() > Millis(0);
        (stamp, may_purge.then_some(Command::ChangeClock(ClockChange::KeepJobs(KEEP_JOBS_MS))))
    }

    /// Rejects a job that would start early, because wall time is ahead of the clocks.
    pub(in crate::replica) fn clock_ahead_rejection(&self, job: &NewJob) -> Option<Refusal> {
        let at_ms = job.options.as_ref()?.at_ms?;
        let now = self.current_wall_time();
        let ahead_ms = u64::try_from(self.skew_from_majority_ms(now)).ok()?;
        (at_ms <= now && now.since(at_ms) < ahead_ms).then(|| {
            let text = format!(
                "the cluster's time is {} ahead of its clocks, so the job would start early; retry, \
                 or see `raftq cluster status`",
                format_rounded_duration(ahead_ms)
            );
            Refusal { retry_after_ms: Some(BACKWARD_TICKS * TICK_MS), ..Refusal::unavailable(text) }
        })
    }

    /// Proposes a new offset once a majority of the clocks has contradicted wall time long enough.
    pub(super) fn propose_clock_offset_if_skewed(&mut self) {
        if self.unapplied_clock_offset().is_some() {
            return;
        }
        let error_ms = self.skew_from_majority_ms(self.current_wall_time());
        let Some(steps) = self.leader.as_mut().map(|it| &mut it.clock_steps) else { return };
        let is_ahead = error_ms > 0;
        steps.wrong_since.take_if(|(was_ahead, _)| error_ms == 0 || *was_ahead != is_ahead);
        if error_ms == 0 || is_ahead && is_planted(Bug::TimeStaysAhead) {
            return;
        }
        let (_, since) = *steps.wrong_since.get_or_insert((is_ahead, self.now));
        if self.now.0 - since.0 < if is_ahead { BACKWARD_TICKS } else { FORWARD_TICKS } {
            return;
        }
        let offset_ms = self.machine.calendar().offset_ms().saturating_sub(error_ms);
        let command = Command::ChangeClock(ClockChange::Offset(offset_ms));
        if let Some(index) = self.propose(command, self.now, Waits::Nobody)
            && let Some(steps) = self.leader.as_mut().map(|it| &mut it.clock_steps)
        {
            (steps.proposed, steps.wrong_since, steps.cursor) =
                (Some((index, offset_ms)), None, None);
            log::warn!(
                "setting the cluster's time {} by {}, to follow a majority of the clocks",
                if is_ahead { "back" } else { "forward" },
                format_rounded_duration(error_ms.unsigned_abs())
            );
        }
    }

    /// Corrects some next slots after a step. Returns whether all crons are correct and may fire.
    /// Every leader checks them again, because its predecessor may not have finished.
    pub(super) fn correct_crons_after_clock_step(&mut self) -> bool {
        let Some(steps) = self.leader.as_ref().map(|it| &it.clock_steps) else { return false };
        if self.unapplied_clock_offset().is_some()
            || steps.moved_index > self.machine.applied_index()
        {
            return false;
        }
        let step = self.machine.calendar().last_clock_step_index();
        if steps.checked_step == step {
            return true;
        }
        let crons = self.machine.crons().after(steps.cursor.as_ref());
        let crons: Vec<_> = crons.take(CRONS_PER_TURN_MAX).collect();
        let cursor = crons.get(CRONS_PER_TURN_MAX - 1).map(|cron| cron.new.name.clone());
        let now = self.current_wall_time();
        let moves: Vec<_> =
            crons.iter().filter_map(|cron| self.cron_move_after_clock_step(cron, now)).collect();
        let index = match moves.is_empty() {
            true => Some(Index(0)),
            false => self.propose(Command::MoveCrons(moves), self.now, Waits::Nobody),
        };
        if let Some((index, leader)) = index.zip(self.leader.as_mut()) {
            let steps = &mut leader.clock_steps;
            if cursor.is_none() {
                steps.checked_step = step;
            }
            (steps.cursor, steps.moved_index) = (cursor, index);
        }
        false
    }

    fn cron_move_after_clock_step(&self, cron: &Cron, now: Millis) -> Option<CronMove> {
        let after = |at| self.next_cron_slot_after(cron, at, at).flatten();
        let (from_ms, first) = (cron.next_ms?, after(now)?);
        let has_run =
            |slot| cron.last_slot_ms == Some(slot) && cron.last_job == Some(cron.job_id(slot));
        // A slot that was moved back with the clocks is at most slightly later than this time.
        let reached = self.machine.calendar().wall_time_before_reversed_step();
        let reached = reached.filter(|at| from_ms.since(*at) <= TOLERANCE_MS && *at <= now);
        let to_ms = match (cron.last_slot_ms, reached) {
            // The clocks were behind for a while, and the slots that they repeated have fired.
            (Some(last), _) if from_ms <= last && last <= now => after(last)?,
            (_, Some(reached)) => after(reached)?,
            // A small step back does not repeat the latest job.
            _ if has_run(first) && after(first) == Some(from_ms) => from_ms,
            _ => from_ms.min(first),
        };
        let (name, created) = (cron.new.name.clone(), cron.created);
        (to_ms != from_ms).then_some(CronMove { name, created, from_ms, to_ms })
    }
}
