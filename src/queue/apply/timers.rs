//! Timers on the log clock: start times, TTLs, rate limits, holds and retention.

use crate::jobs::command::Event;
use crate::jobs::duration::format_ms;
use crate::jobs::job::Status;
use crate::phrases::TTL_EXPIRED;
use crate::queue::index::jobs::Timer;
use crate::queue::index::sorted_map::min_of_options;
use crate::queue::job::End;
use crate::queue::machine::Machine;
use crate::types::{JobId, Millis};

/// Maximum number of timers that one entry fires. The remaining timers fire in later entries.
pub(in crate::queue) const FIRED_PER_ENTRY_MAX: usize = 256;

impl Machine {
    /// Returns when the next timer expires. Returns the current time if notifications are pending,
    /// or if finished jobs exceed the retention limits.
    #[must_use]
    pub fn next_wake_ms(&self) -> Option<Millis> {
        if self.dependencies.is_due()
            || self.cascades.next_active().is_some()
            || !self.indexes.arrays().has_nothing_to_hold_or_release()
            || self.has_inputs_to_release()
            || self.oldest_job_over_retention_limits().is_some()
        {
            return Some(self.now);
        }
        let timer = self.earliest_timer().map(|(at, _)| at);
        let others = [
            self.next_group_deadline_ms(),
            self.next_idle_cleanup_ms(),
            self.bulk.next_deadline_ms(self.now),
            self.accounts.next_timer_ms(),
        ];
        others.into_iter().fold(timer, min_of_options)
    }

    /// Returns the timer that expires first, and its log time.
    fn earliest_timer(&self) -> Option<(Millis, Timer)> {
        let timer = self.indexes.timers().get_min().map(|(timer, ())| timer.clone());
        let date = self.indexes.jobs_held_until_wall_time().get_min();
        let date = date.map(|((at, id), ())| (self.calendar.to_log_time(*at), Timer::Job(*id)));
        min_of_options(timer, date)
    }

    /// Fires at most [`FIRED_PER_ENTRY_MAX`] due timers of jobs and queues, and as many of groups
    /// and of account checks.
    pub(in crate::queue) fn fire_timers(&mut self, events: &mut Vec<Event>) {
        self.fire_due_group_timers();
        for _ in 0..FIRED_PER_ENTRY_MAX {
            if !self.accounts.has_failed_checks() || !self.fire_account_timer() {
                break;
            }
        }
        for _ in 0..FIRED_PER_ENTRY_MAX {
            let Some((_, timer)) = self.earliest_timer().filter(|(at, _)| *at <= self.now) else {
                break;
            };
            match timer {
                Timer::Job(id) => self.fire_job_timer(id, events),
                Timer::Queue(name) => {
                    self.indexes.change_rules(&name, |rules| rules.rests = false);
                }
                // The jobs are purged after the entry's command, when the other limits are
                // enforced.
                Timer::Kept(name) => self.on_retention_timer(&name),
            }
        }
    }

    /// Fires a job's timer.
    fn fire_job_timer(&mut self, id: JobId, events: &mut Vec<Event>) {
        let Some(job) = self.jobs.get(&id) else { return };
        let is_due = |at: Option<Millis>| at.is_some_and(|at| at <= self.now);
        if is_due(job.signals().and_then(|signals| signals.call_deadline_ms())) {
            return self.time_out_overdue_calls(id);
        }
        let expires_ms = self.expires_at(job);
        let held_ms =
            job.held_until_wall_time().map(|at| self.calendar.to_log_time(at)).or(job.held_ms());
        match (job.status, job.extra.as_deref()) {
            (Status::Pending, _) if is_due(expires_ms) => {
                let ttl = job.options().ttl_ms.unwrap_or_default();
                let reason = format!("{TTL_EXPIRED} of {}", format_ms(ttl));
                self.finish_job(id, End::decided(Status::Failed, &reason), events);
            }
            (Status::Pending, _) if is_due(held_ms) => {
                if job.signals().is_some() && self.hold_again_without_room(id) {
                    return;
                }
                self.change_job(id, |job| {
                    job.with_extra(|it| (it.held_ms, it.expires_ms) = (None, expires_ms));
                });
                self.time_out_overdue_calls(id);
            }
            (Status::Pending, Some(extra)) if is_due(extra.blocked_until_ms()) => {
                self.refresh_job_blocked_state(id)
            }
            _ => unreachable!("job {id} has no timer to fire"),
        }
    }
}
