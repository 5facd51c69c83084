//! The two clocks of the state machine, which differ once the wall clocks have been stepped.
//!
//! *Log time* is the timestamp of an entry. It never decreases and does not follow a step, so it
//! measures durations: delays, TTLs, timeouts, rate limits and retention. *Wall time* is log time
//! plus an offset that the leader sets. It is used for dates: `--at`, crons, and every time that a
//! user sees. Deadlines are stored in log time, and the times of past events in wall time. A step
//! therefore changes one number, however many jobs there are.

use serde::{Deserialize, Serialize};

use crate::jobs::change::Change;
use crate::jobs::clock_change::ClockChange;
use crate::jobs::job::{JobView, Status};
use crate::msgpack::unpack::list;
use crate::queue::digest::Fold;
use crate::queue::job::{Job, Run};
use crate::queue::machine::Machine;
use crate::types::{ASSIGNMENTS_PER_ENTRY_MAX, Index, Millis};

/// Maximum number of remembered steps. The age of an earlier event is off by the forgotten steps.
const STEPS_MAX: usize = 32;

/// The relation between log time and wall time, from [`crate::types::Level::RESILIENCE`] on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Calendar {
    /// Wall time minus log time.
    offset_ms: i64,
    /// Until this log time, no job is purged for its age.
    keeps_until: Millis,
    /// The latest changes of the offset, oldest first.
    #[serde(deserialize_with = "list")]
    steps: Vec<Step>,
}

/// A change of the offset, with the counters that tell which events came before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Step {
    former_offset_ms: i64,
    log_ms: Millis,
    index: Index,
    next_sequence: u64,
    next_ending: u64,
}

impl Calendar {
    pub(crate) fn offset_ms(&self) -> i64 {
        self.offset_ms
    }

    /// Returns the entry that last changed the offset.
    pub(crate) fn last_clock_step_index(&self) -> Option<Index> {
        self.steps.last().map(|step| step.index)
    }

    /// If the last step went forward after a step back, returns the wall time before both.
    pub(crate) fn wall_time_before_reversed_step(&self) -> Option<Millis> {
        let [back, forward] = self.steps.last_chunk()?;
        (forward.former_offset_ms < back.former_offset_ms.min(self.offset_ms))
            .then(|| shift_time(back.log_ms, back.former_offset_ms))
    }

    pub(crate) fn to_wall_time(&self, log_ms: Millis) -> Millis {
        shift_time(log_ms, self.offset_ms)
    }

    pub(crate) fn to_log_time(&self, wall_ms: Millis) -> Millis {
        shift_time(wall_ms, self.offset_ms.saturating_neg())
    }

    /// Returns the wall time until which a job is held.
    pub(crate) fn hold_end_wall_time(&self, job: &Job) -> Option<Millis> {
        job.held_until_wall_time().or_else(|| Some(self.to_wall_time(job.held_ms()?)))
    }

    /// Returns the wall time of the entry at `index`.
    pub(crate) fn wall_time_of_entry(&self, index: Index, log_ms: Millis) -> Millis {
        shift_time(log_ms, self.offset_at_event(|step| index < step.index))
    }

    /// Returns the log time of an event. `precedes` tells whether the event came before a step.
    fn log_time_of_event(&self, wall_ms: Millis, precedes: impl Fn(&Step) -> bool) -> Millis {
        shift_time(wall_ms, self.offset_at_event(precedes).saturating_neg())
    }

    pub(in crate::queue) fn attempt_start_log_time(&self, run: &Run) -> Millis {
        let index = Index(run.fence.0 / ASSIGNMENTS_PER_ENTRY_MAX);
        self.log_time_of_event(run.started_ms, |step| index < step.index)
    }

    fn offset_at_event(&self, precedes: impl Fn(&Step) -> bool) -> i64 {
        self.steps.iter().find(|it| precedes(it)).map_or(self.offset_ms, |it| it.former_offset_ms)
    }

    pub(in crate::queue) fn is_valid(&self) -> bool {
        self.steps.len() <= STEPS_MAX && self.steps.is_sorted_by_key(|step| step.index)
    }

    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        if *self == Self::default() {
            return 0;
        }
        let mut fold = Fold::new(b'T');
        fold.u64(self.offset_ms.cast_unsigned()).millis(self.keeps_until);
        for Step { former_offset_ms, log_ms, index, next_sequence, next_ending } in &self.steps {
            fold.u64(former_offset_ms.cast_unsigned()).millis(*log_ms).index(*index);
            fold.u64(*next_sequence).u64(*next_ending);
        }
        fold.finish()
    }
}

fn shift_time(at: Millis, by_ms: i64) -> Millis {
    Millis(at.0.saturating_add_signed(by_ms))
}

impl Job {
    /// Returns the wall time until which `--at` holds this job. Any other hold is in log time.
    pub(in crate::queue) fn held_until_wall_time(&self) -> Option<Millis> {
        let held_ms = self.held_ms().filter(|_| self.status == Status::Pending)?;
        (self.options().at_ms == Some(held_ms)).then_some(held_ms)
    }
}

impl Machine {
    pub(crate) fn calendar(&self) -> &Calendar {
        &self.calendar
    }

    /// Returns the wall time of the last applied entry.
    pub(crate) fn applied_wall_time(&self) -> Millis {
        self.calendar.to_wall_time(self.now)
    }

    pub(in crate::queue) fn apply_clock_change(&mut self, change: ClockChange) {
        let calendar = &mut self.calendar;
        match change {
            ClockChange::Offset(offset_ms) if offset_ms == calendar.offset_ms => {}
            ClockChange::Offset(offset_ms) => {
                if calendar.steps.len() == STEPS_MAX {
                    calendar.steps.remove(0);
                }
                calendar.steps.push(Step {
                    former_offset_ms: std::mem::replace(&mut calendar.offset_ms, offset_ms),
                    log_ms: self.now,
                    index: self.applied,
                    next_sequence: self.next_sequence,
                    next_ending: self.next_finish_order,
                });
            }
            ClockChange::KeepJobs(ms) => {
                calendar.keeps_until = Millis(self.now.0.saturating_add(ms));
            }
        }
    }

    /// Returns the log time at which an attempt started.
    pub(crate) fn attempt_start_log_time(&self, run: &Run) -> Millis {
        self.calendar.attempt_start_log_time(run)
    }

    /// Returns the log time before which a job must not start, if its submit asked for one.
    pub(crate) fn earliest_start_log_time(&self, job: &Job) -> Option<Millis> {
        let start_ms = job.effective_start_ms()?;
        Some(match job.options().delay_ms {
            Some(_) => {
                self.calendar.log_time_of_event(start_ms, |it| job.sequence < it.next_sequence)
            }
            None => self.calendar.to_log_time(start_ms),
        })
    }

    /// Returns the log time after which the job at `order` in finish order is older than `age_ms`.
    ///
    /// Both clocks must agree on that. Log time ignores a step forward. Wall time corrects a
    /// cluster that started with its clocks ahead, and took the difference for downtime.
    pub(in crate::queue) fn log_time_when_age_exceeds(
        &self,
        order: u64,
        finished_ms: Millis,
        age_ms: u64,
    ) -> Millis {
        let mut finished =
            self.calendar.log_time_of_event(finished_ms, |it| order < it.next_ending);
        if finished_ms <= self.applied_wall_time() {
            finished = finished.max(self.calendar.to_log_time(finished_ms));
        }
        Millis(finished.0.saturating_add(age_ms))
    }

    /// Like [`Machine::log_time_when_age_exceeds`], for a limit on age, which
    /// [`ClockChange::KeepJobs`] suspends.
    pub(in crate::queue) fn retention_expiry_time(
        &self,
        order: u64,
        finished_ms: Millis,
        age_ms: u64,
    ) -> Millis {
        self.log_time_when_age_exceeds(order, finished_ms, age_ms).max(self.calendar.keeps_until)
    }

    /// Returns the log time at which a pending job's TTL ends.
    pub(in crate::queue) fn expires_at(&self, job: &Job) -> Option<Millis> {
        let stored = job.extra.as_ref()?.expires_ms?;
        Some(match job.held_until_wall_time().zip(job.options().ttl_ms) {
            Some((at, ttl_ms)) => Millis(self.calendar.to_log_time(at).0.saturating_add(ttl_ms)),
            None => stored,
        })
    }

    /// Like [`Job::view`], with all times in wall time.
    pub(crate) fn job_view_in_wall_time(&self, job: &Job, with_body: bool) -> JobView {
        let mut view = job.view(with_body);
        view.held_ms = view.held_ms.and_then(|_| self.calendar.hold_end_wall_time(job));
        if job.is_parent()
            && let progress @ Some(_) = self.progress_of_children(job)
        {
            view.progress = progress;
        }
        view
    }

    /// Takes the current entry's changes, with their times in wall time.
    pub(in crate::queue) fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = std::mem::take(&mut self.changes);
        for change in changes.iter_mut().filter(|_| self.calendar.offset_ms != 0) {
            let at_ms = change.job.and_then(|id| self.jobs.get(&id)?.options().at_ms);
            if change.held_ms != at_ms {
                change.held_ms = change.held_ms.map(|at| self.calendar.to_wall_time(at));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::command::Command;
    use crate::queue::tests::rig::Rig;
    use crate::types::Level;

    #[test]
    fn clock_offset_history_is_bounded() {
        let mut rig = Rig::with_round_trips(Level::RESILIENCE);
        rig.submit_commands([1]);
        rig.cancel(1);
        for offset_ms in 1..100 {
            rig.apply(Command::ChangeClock(ClockChange::Offset(offset_ms)));
        }
        assert_eq!(rig.machine.calendar.steps.len(), STEPS_MAX);
    }
}
