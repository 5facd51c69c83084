//! Finds pending jobs that wait for each other.
//!
//! A submit rejects cycles of prerequisites and batches. The order of a group can still close a
//! cycle, also later, when the queue becomes ordered or a job is retried.

use std::collections::BTreeMap;

use crate::jobs::job::Status;
use crate::jobs::reason::JobReason;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::JobId;

/// Maximum number of waits that one search follows.
const WAITS_MAX: usize = 200_000;

/// Only this many jobs at the front of an ordered group count as blockers. A cycle through a later
/// job is found once the group has advanced to that job.
const FRONT_JOBS_MAX: usize = 8;

/// Maximum number of jobs of a cycle that the reason names.
const NAMED_MAX: usize = 8;

/// How a job relates to a job that it waits for.
#[derive(Clone, Copy)]
enum WaitKind {
    Prerequisite,
    Member,
    Order,
    Child,
}

impl WaitKind {
    fn label(self) -> &'static str {
        match self {
            Self::Prerequisite => "its prerequisite",
            Self::Member => "a member of its batch",
            Self::Order => "an earlier job of its ordered group",
            Self::Child => "its child",
        }
    }
}

impl Machine {
    /// Describes a cycle that `job` is part of, or waits for.
    ///
    /// The caller's token may be limited to this job's queue, so other jobs are not named.
    pub(super) fn deadlock_reason(&self, job: &Job) -> Option<JobReason> {
        // Every such cycle passes through a group or a call.
        if self.wait_counts(None).parents == 0 {
            self.indexes.groups().iter().next()?;
        }
        let cycle = self.find_wait_cycle(job)?;
        let is_visible = |other: &Job| other.queue == job.queue;
        let name = |other: &Job| match is_visible(other) {
            true => format!("job {}", other.id),
            false => "a job of another queue".into(),
        };
        let (_, first) = *cycle.last()?;
        let steps = cycle.iter().take(NAMED_MAX);
        let steps: Vec<_> =
            steps.map(|(wait, it)| format!("{} ({})", name(it), wait.label())).collect();
        let text = format!(
            "It is {} a deadlock, a cycle of {} jobs: {} waits for {}{}. Cancel one of them.",
            if first.id == job.id { "in" } else { "waiting behind" },
            cycle.len(),
            name(first),
            steps.join(", which waits for "),
            if cycle.len() > NAMED_MAX { ", and so on" } else { "" },
        );
        let in_order = std::iter::once(first).chain(cycle.iter().map(|(_, it)| *it));
        let named = in_order.take(cycle.len().min(NAMED_MAX)).filter(|it| is_visible(it));
        let jobs: Vec<JobId> = named.map(|it| it.id).collect();
        let more = (cycle.len() - jobs.len()) as u64;
        Some(JobReason::Deadlock { text, jobs, more })
    }

    /// Searches depth first. Each job of the result is awaited by the one before it, and the first
    /// by the last.
    fn find_wait_cycle<'a>(&'a self, start: &'a Job) -> Option<Vec<(WaitKind, &'a Job)>> {
        // The stack has one more item than the path, which omits `start`.
        let (mut stack, mut path) =
            (vec![self.blocking_jobs(start)], Vec::<(WaitKind, &Job)>::new());
        // A visited job has a depth for as long as it is on the stack.
        let mut depths = BTreeMap::from([(start.id, Some(0))]);
        for _ in 0..WAITS_MAX {
            let Some((wait, id)) = stack.last_mut()?.next() else {
                stack.pop();
                depths.insert(path.pop()?.1.id, None);
                continue;
            };
            let pending = self.jobs.get(&id).filter(|it| it.status == Status::Pending);
            let Some(job) = pending.map(|it| &**it) else { continue };
            match depths.get(&id) {
                Some(None) => {}
                Some(Some(depth)) => {
                    path.push((wait, job));
                    return Some(path.split_off(*depth));
                }
                None => {
                    depths.insert(id, Some(stack.len()));
                    stack.push(self.blocking_jobs(job));
                    path.push((wait, job));
                }
            }
        }
        None
    }

    /// Iterates over jobs that must start or finish before a pending job can start.
    fn blocking_jobs<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = (WaitKind, JobId)> + 'a {
        let after = job.options().after.as_slice().iter().enumerate();
        let after = after.filter(|(bit, _)| job.waits() >> bit & 1 == 1);
        let group = self.group_of(job).filter(|_| self.group_rules_for(job).ordered);
        let front =
            group.into_iter().flat_map(|it| it.lines().jobs_in_order().iter().take(FRONT_JOBS_MAX));
        let earlier = front.take_while(|(sequence, _)| **sequence < job.sequence);
        let batch = job.members().filter(|members| !members.released).into_iter();
        let members = batch.flat_map(|_| self.relations.members_after(job.id, job.sequence));
        (after.map(|(_, id)| (WaitKind::Prerequisite, *id)))
            .chain(earlier.map(|(_, id)| (WaitKind::Order, *id)))
            .chain(members.map(|(_, id)| (WaitKind::Member, id)))
            .chain(job.awaited_child().map(|id| (WaitKind::Child, id)))
    }
}
