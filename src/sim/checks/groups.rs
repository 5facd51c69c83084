//! The reference model's checks of groups, and of what a failed attempt asked for.
//!
//! The checks use only the log's commands and the jobs themselves, never the machine's group index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::collections::CollectExt;
use crate::jobs::command::{Command, Event, StatusUpdate};
use crate::jobs::groups::{ExceptionChange, GroupRules};
use crate::jobs::job::Status;
use crate::jobs::next_step::NextStep;
use crate::jobs::queue_rules::Rate;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::sim::checks::ordering::OrderChecker;
use crate::sim::violation::Violation;
use crate::types::{GroupName, JobId, Millis, QueueName};

/// A rate limit may make up for this much delay of the log clock.
const RATE_SLACK_MS: u64 = 10;

type Key = (QueueName, GroupName);

fn group_key_of(job: &Job) -> Option<Key> {
    Some((job.queue.clone(), job.group()?.clone()))
}

/// The failed attempts that a command reports for the first time, each with its next step.
#[derive(Debug, Default)]
pub(super) struct Failures(Vec<(Arc<Job>, NextStep)>);

impl Failures {
    /// Call this before the command is applied.
    pub(super) fn capture_before_entry(machine: &Machine, command: &Command) -> Self {
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other command is a report")]
        let reports: Vec<(&StatusUpdate, NextStep)> = match command {
            Command::UpdateJobStatus(update) => vec![(update, NextStep::Usual)],
            Command::BatchUpdateJobStatus(all) => {
                all.iter().map(|it| (&it.update, it.next)).collect()
            }
            _ => Vec::new(),
        };
        let mut seen = BTreeSet::new();
        let failures = reports.into_iter().filter_map(|(update, next)| {
            let job = machine.job(update.job).filter(|it| it.status == Status::Running)?;
            let is_first = job.fence() == Some(update.fence) && seen.insert(job.id);
            let codes = job.options().setup.iter().flat_map(|setup| &setup.final_codes);
            let is_final = { codes }.any(|code| update.verdict.exit_code == Some(i32::from(*code)));
            let next = if next == NextStep::Usual && is_final { NextStep::Final } else { next };
            (is_first && !update.verdict.completed).then(|| (Arc::clone(job), next))
        });
        Self(failures.collect())
    }
}

#[derive(Debug, Default)]
pub(super) struct GroupChecker {
    /// The unfinished jobs that have a group or a unique key.
    unfinished: BTreeSet<JobId>,
    rules: BTreeMap<QueueName, GroupRules>,
    /// The exceptions, which replace the limit or the rate in `rules`.
    own_limits: BTreeMap<Key, Option<u32>>,
    own_rates: BTreeMap<Key, Option<Rate>>,
    /// Each group's last start under its current rate.
    last_start: BTreeMap<Key, Millis>,
    held_until: BTreeMap<Key, Millis>,
    /// The requested retry time of each job.
    not_before: BTreeMap<JobId, Millis>,
}

impl GroupChecker {
    /// Forgets the history, and adopts a machine's rules. The caller then tracks all unfinished
    /// jobs.
    pub(super) fn reset_to(&mut self, machine: &Machine) {
        let rules = machine
            .queues()
            .filter_map(|(name, it)| Some((name.clone(), it.rules.as_ref()?.per_group)));
        *self = Self { rules: rules.collect_map(), ..Self::default() };
        for (queue, _) in machine.queues() {
            for it in machine.groups(queue, 0).exceptions {
                let key = (queue.clone(), it.group);
                self.own_limits.extend(it.overrides_limit.then(|| (key.clone(), it.limit)));
                self.own_rates.extend(it.overrides_rate.then_some((key, it.rate)));
            }
        }
    }

    pub(super) fn has_exceptions(&self, queue: &QueueName) -> bool {
        self.own_limits.keys().chain(self.own_rates.keys()).any(|(other, _)| other == queue)
    }

    fn rules_of(&self, key: &Key) -> GroupRules {
        let all = self.rules.get(&key.0).copied().unwrap_or_default();
        let limit = self.own_limits.get(key).copied().unwrap_or(all.limit);
        let rate = self.own_rates.get(key).copied().unwrap_or(all.rate);
        GroupRules { limit, ordered: all.ordered && limit.is_some(), rate }
    }

    fn change_exception(&mut self, key: &Key, change: ExceptionChange) {
        let former_rate = self.rules_of(key).rate;
        match change {
            ExceptionChange::Limit(limit) => _ = self.own_limits.insert(key.clone(), limit),
            ExceptionChange::DefaultLimit => _ = self.own_limits.remove(key),
            ExceptionChange::Rate(rate) => _ = self.own_rates.insert(key.clone(), rate),
            ExceptionChange::DefaultRate => _ = self.own_rates.remove(key),
        }
        if self.rules_of(key).rate != former_rate {
            self.last_start.remove(key);
        }
    }

    /// Call this whenever a job may have changed its status.
    pub(super) fn track_job_status(&mut self, job: &Job) {
        if job.status.is_final() {
            self.unfinished.remove(&job.id);
            self.not_before.remove(&job.id);
        } else if job.group().is_some() || job.options().unique.is_some() {
            self.unfinished.insert(job.id);
        }
    }

    /// Checks a command that has just been applied.
    pub(super) fn on_applied(
        &mut self,
        machine: &Machine,
        command: &Command,
        failures: Failures,
    ) -> Result<(), Violation> {
        if let Command::ChangeGroupRules(queue, change) = command {
            let rules = self.rules.entry(queue.clone()).or_default();
            if rules.changed(*change).rate != rules.rate {
                self.last_start
                    .retain(|key, _| key.0 != *queue || self.own_rates.contains_key(key));
            }
            *rules = rules.changed(*change);
        }
        if let Command::ChangeGroupException(queue, group, change) = command {
            self.change_exception(&(queue.clone(), group.clone()), *change);
        }
        if let Command::RunNow(ids) = command {
            let jobs = ids.iter().filter_map(|id| machine.job(*id));
            for job in jobs.filter(|job| job.status == Status::Pending) {
                self.not_before.remove(&job.id);
                group_key_of(job).and_then(|key| self.held_until.remove(&key));
            }
        }
        failures.0.iter().try_for_each(|(job, next)| self.check_failed_attempt(machine, job, *next))
    }

    fn check_failed_attempt(
        &mut self,
        machine: &Machine,
        before: &Job,
        next: NextStep,
    ) -> Result<(), Violation> {
        let (id, after) = (before.id, machine.job(before.id));
        if next == NextStep::Final && after.is_some_and(|job| job.status != Status::Failed) {
            return Err(format!("job {id} was retried after a final failure; expected it to fail"));
        }
        let Some(delay_ms) = next.retry_after_ms() else { return Ok(()) };
        let is_free = |job: &Arc<Job>| {
            job.status == Status::Pending && job.attempts_used() == before.attempts_used()
        };
        if !after.is_some_and(is_free) {
            return Err(format!(
                "job {id} asked for a delay of {delay_ms} ms; expected it to be pending without \
                 using up an attempt, but it is not"
            ));
        }
        let until = Millis(machine.now().0 + delay_ms);
        self.not_before.insert(id, until);
        if let (NextStep::HoldGroup(_), Some(key)) = (next, group_key_of(before)) {
            let held = self.held_until.entry(key).or_default();
            *held = until.max(*held);
        }
        Ok(())
    }

    /// Checks the jobs that an entry has assigned.
    pub(super) fn check_assignments(
        &mut self,
        machine: &Machine,
        events: &[Event],
        order: &OrderChecker,
    ) -> Result<(), Violation> {
        for event in events {
            let Event::Assigned { job, .. } = event else { continue };
            let Some(job) = machine.job(*job) else { continue };
            if self.not_before.remove(&job.id).is_some_and(|at| at > machine.now()) {
                return Err(format!(
                    "job {} was retried early; expected it to wait for the delay that it \
                     requested",
                    job.id
                ));
            }
            self.check_unique_key_exclusion(machine, job)?;
            if let Some(key) = group_key_of(job) {
                let started = self.check_group_allows_start(machine, job, &key, order);
                started.map_err(|why| {
                    format!(
                        "job {} started; expected it to wait, because group '{}' {why}",
                        job.id, key.1
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Returns the other unfinished jobs of a job's queue.
    fn other_jobs_in_queue<'a>(
        &self,
        machine: &'a Machine,
        job: &Job,
    ) -> impl Iterator<Item = &'a Arc<Job>> {
        let others = self.unfinished.iter().filter_map(move |id| machine.job(*id));
        others.filter(move |other| other.queue == job.queue && other.id != job.id)
    }

    fn check_unique_key_exclusion(&self, machine: &Machine, job: &Job) -> Result<(), Violation> {
        let key = |job: &Job| {
            job.options().unique.clone().filter(|_| job.options().unique_for_ms.is_none())
        };
        let Some(own) = key(job) else { return Ok(()) };
        let mut running =
            self.other_jobs_in_queue(machine, job).filter(|it| it.status == Status::Running);
        running.find(|other| key(other).as_ref() == Some(&own)).map_or(Ok(()), |other| {
            Err(format!(
                "jobs {} and {} are both running with unique key '{own}'; expected at most one",
                other.id, job.id
            ))
        })
    }

    fn check_group_allows_start(
        &mut self,
        machine: &Machine,
        job: &Job,
        key: &Key,
        order: &OrderChecker,
    ) -> Result<(), String> {
        let (now, rules) = (machine.now(), self.rules_of(key));
        if self.held_until.get(key).is_some_and(|until| *until > now) {
            return Err("is on hold".into());
        }
        let others = self.other_jobs_in_queue(machine, job).filter(|it| it.group() == job.group());
        let others: Vec<_> = others.collect();
        let running = others.iter().filter(|it| it.status == Status::Running).count();
        let stopping =
            order.stopping_jobs().filter(|it| group_key_of(it).as_ref() == Some(key)).count();
        if rules.limit.is_some_and(|limit| running + stopping >= limit as usize) {
            return Err(format!("is at its limit: {running} running, {stopping} stopping"));
        }
        let is_ahead = |it: &&&Arc<Job>| it.status == Status::Pending && it.sequence < job.sequence;
        if let Some(earlier) = others.iter().find(is_ahead).filter(|_| rules.ordered) {
            return Err(format!("is ordered and has the earlier job {}", earlier.id));
        }
        let Some(rate) = rules.rate else { return Ok(()) };
        let gap_ms = self.last_start.insert(key.clone(), now).map(|last| now.since(last));
        match gap_ms.filter(|gap| (gap + RATE_SLACK_MS + 1) * u64::from(rate.count) < rate.per_ms) {
            Some(gap_ms) => Err(format!("exceeds its rate: the last start was {gap_ms} ms ago")),
            None => Ok(()),
        }
    }
}
