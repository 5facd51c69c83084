//! Explains how a pending job's group blocks the job.
//!
//! The node writes the sentences of these reasons, so they give absolute times.

use crate::jobs::duration::format_ms;
use crate::jobs::job::Status;
use crate::jobs::reason::{JobReason, format_count};
use crate::queue::index::groups::OFFERS_MAX;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::why_slots::{AHEAD_LEAVES_MAX, NAMED_MAX};
use crate::types::{GroupName, JobId, Millis};

/// Maximum number of jobs to examine for one that can end a hold.
const EXAMINED_MAX: usize = 4096;

impl Machine {
    pub(super) fn group_hold_reason(&self, job: &Job) -> Option<JobReason> {
        let until_ms = self.calendar.to_wall_time(self.group_of(job)?.state().held_until_ms?);
        let target = self.suggest_job_for_run_now(job);
        let advice = match target {
            Some(it) if it.held_ms().is_none() => {
                format!("To end the hold: raftq run-now {}", it.id)
            }
            Some(it) => format!("To end the hold and a retry delay: raftq run-now {}", it.id),
            None => "Ending the hold would start a scheduled job early.".into(),
        };
        let text = format!(
            "is on hold until {}, at the request of a failed attempt. {advice}",
            format_utc(until_ms)
        );
        let (group, text) = group_and_sentence_about_it(job, &text)?;
        Some(JobReason::GroupHeld { text, group, until_ms, job: target.map(|it| it.id) })
    }

    /// Finds a job of the group for `run-now`, which also skips that job's own delay. Prefers a job
    /// without a delay, then one that waits for a retry. Never returns a job before its start time.
    pub(crate) fn suggest_job_for_run_now<'a>(&'a self, job: &'a Job) -> Option<&'a Job> {
        let lines = self.group_of(job)?.lines();
        let candidates = || {
            let ready = lines.iter().filter_map(|line| line.jobs.get_min());
            let others = ready.chain(lines.jobs_in_order().iter()).take(EXAMINED_MAX);
            std::iter::once(job).chain(others.filter_map(|(_, id)| Some(&**self.jobs.get(id)?)))
        };
        let is_due = |it: &&Job| self.earliest_start_log_time(it).is_none_or(|at| at <= self.now);
        candidates().find(|it| it.held_ms().is_none()).or_else(|| candidates().find(is_due))
    }

    /// Counts the earlier pending jobs of an ordered group, and says what the first one waits for.
    pub(super) fn group_order_reason(&self, job: &Job) -> Option<JobReason> {
        let order = self.group_of(job)?.lines().jobs_in_order();
        if !self.group_rules_for(job).ordered {
            return None;
        }
        let first = self.jobs.get(order.get_min()?.1).filter(|it| it.sequence < job.sequence)?;
        let (ahead, is_all) = order.count_below(&job.sequence, AHEAD_LEAVES_MAX);
        let waits = match self.calendar.hold_end_wall_time(first) {
            Some(at) if first.is_suspended() => format!(", which waits until {}", format_utc(at)),
            Some(at) if first.run.is_some() => format!(", which is retried at {}", format_utc(at)),
            Some(at) => format!(", which is scheduled for {}", format_utc(at)),
            None if first.is_held() => ", which is waiting for other jobs".into(),
            None => String::new(),
        };
        let text = format!(
            "is ordered, and {}{} ahead. The first is job {}{waits}.",
            if is_all { "" } else { "more than " },
            format_count(ahead, "job is", "jobs are"),
            first.id
        );
        let (group, text) = group_and_sentence_about_it(job, &text)?;
        let (job, until_ms) = (first.id, self.calendar.hold_end_wall_time(first));
        Some(JobReason::GroupOrder { text, group, ahead, is_more: !is_all, job, until_ms })
    }

    /// Explains that a ready job's lane is beyond the lanes that its group offers.
    pub(super) fn group_lane_limit_reason(&self, job: &Job) -> Option<JobReason> {
        let group = self.group_of(job)?;
        let is_ordered = self.group_rules_for(job).ordered;
        if is_ordered || job.is_held() || group.is_among_most_urgent_lanes(&job.lane()) {
            return None;
        }
        let text = format!(
            "has ready jobs with {} combinations of priority, tags and kind of size. Only the \
             first {OFFERS_MAX} are considered, and this job's is not among them. Start workers \
             for the other jobs, or cancel them.",
            group.lines().line_count()
        );
        let (combinations, limit) =
            (group.lines().line_count() as u64, u32::try_from(OFFERS_MAX).ok()?);
        let (group, text) = group_and_sentence_about_it(job, &text)?;
        Some(JobReason::GroupTagLimit { text, group, combinations, limit })
    }

    /// Names the attempts that fill the group's limit.
    pub(super) fn group_limit_reason(&self, job: &Job) -> Option<JobReason> {
        let group = self.group_of(job)?;
        let (active, limit) = (group.active_count(), self.group_rules_for(job).limit?);
        if active < u64::from(limit) {
            return None;
        }
        let running = self.running_jobs().map(|(_, other)| other).chain(self.detached_jobs());
        let running =
            running.filter(|other| other.queue == job.queue && other.group() == job.group());
        let running =
            running.take(usize::try_from(active - group.stopping_count()).unwrap_or(NAMED_MAX));
        let stopping = self.stopping.iter();
        let stopping =
            stopping.filter(|it| it.queue == job.queue && it.group.as_ref() == job.group());
        let stopping = stopping.map(|attempt| match self.status_of(attempt.job) {
            Some(Status::Cancelled) => (attempt.job, " (cancelled, still stopping)"),
            Some(_) | None => (attempt.job, " (still stopping)"),
        });
        let holders = running.map(|other| (other.id, "")).chain(stopping).take(NAMED_MAX);
        let (jobs, mut holders): (Vec<JobId>, Vec<String>) =
            holders.map(|(id, state)| (id, format!("{id}{state}"))).unzip();
        if let unnamed @ 1.. = active.saturating_sub(holders.len() as u64) {
            holders.push(format!("{unnamed} more"));
        }
        let text = format!(
            "is at its limit: {active} of {limit} jobs are running: {}.",
            holders.join(", ")
        );
        let (group, text) = group_and_sentence_about_it(job, &text)?;
        Some(JobReason::GroupAtLimit { text, group, running: active, limit, jobs })
    }

    pub(super) fn group_rate_reason(&self, job: &Job) -> Option<JobReason> {
        let state = self.group_of(job)?.state().with_rules(self.group_rules_for(job), self.now);
        let (rate, until_ms) =
            (state.rules.rate?, self.calendar.to_wall_time(state.next_start_ms()?));
        let next = format_utc(until_ms);
        let text = format!(
            "starts at most {} in {}; the next starts at {next}.",
            format_count(u64::from(rate.count), "job", "jobs"),
            format_ms(rate.per_ms)
        );
        let (group, text) = group_and_sentence_about_it(job, &text)?;
        Some(JobReason::GroupRate { text, group, until_ms, rate })
    }
}

/// Returns the job's group, and a sentence with that group as its subject.
fn group_and_sentence_about_it(job: &Job, predicate: &str) -> Option<(GroupName, String)> {
    let group = job.group()?;
    Some((group.clone(), format!("Group '{group}' {predicate}")))
}

/// Formats a time as in `2026-11-27T10:00:00Z`, rounded up to a second.
pub(super) fn format_utc(at: Millis) -> String {
    let seconds = i64::try_from(at.0.div_ceil(1000)).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX).to_string()
}
