//! Follows the links between parents and children: for repairs, for `why`, and for limited tokens.

use std::collections::BTreeMap;

use crate::jobs::access::Pass;
use crate::jobs::checkpoints::JobCheckpoints;
use crate::jobs::job::Status;
use crate::jobs::job::children::RetryCheck;
use crate::jobs::job::record::JobRecord;
use crate::jobs::job::signals::Signal;
use crate::jobs::reason::{DetailedExplanation, JobReason};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::why_groups::format_utc;
use crate::types::{JobId, Millis};

/// Whether a job's ancestors can still use its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Demand {
    /// The job has no parent, or each ancestor is waiting or can be retried to wait.
    Wanted,
    /// An ancestor has read a failure or a timeout, and only its plain retry waits again.
    UnlessWaitsAreKept,
    /// An ancestor has continued without the result. Running the job could repeat a fallback's
    /// work.
    Abandoned,
}

/// Finds the [`Demand`] of many jobs, and visits each ancestor once.
#[derive(Debug)]
pub(crate) struct Demands<'a> {
    machine: &'a Machine,
    /// By sequence number, the demand and whether an ancestor is cancelled.
    known: BTreeMap<u64, (Demand, bool)>,
}

impl<'a> Demands<'a> {
    pub(crate) fn new(machine: &'a Machine) -> Self {
        Self { machine, known: BTreeMap::new() }
    }

    pub(crate) fn of(&mut self, job: &'a Job) -> Demand {
        self.demand_and_cancellation(job).0
    }

    fn demand_and_cancellation(&mut self, mut job: &'a Job) -> (Demand, bool) {
        let mut descent = Vec::new();
        // A parent is older than its child, so this ends.
        let (mut demand, mut is_cancelled) = loop {
            let child = self.machine.array_of(job).unwrap_or(job);
            if child.options().parent().is_none() {
                break (Demand::Wanted, false);
            }
            if let Some(known) = self.known.get(&child.sequence) {
                break *known;
            }
            // A purged parent can never read the result.
            let Some(parent) = self.machine.parent_of(child) else {
                break (Demand::Abandoned, false);
            };
            descent.push((parent, child));
            job = parent;
        };
        for (parent, child) in descent.into_iter().rev() {
            demand = demand.max(parent.demand_for(child));
            is_cancelled |= parent.status == Status::Cancelled;
            self.known.insert(child.sequence, (demand, is_cancelled));
        }
        (demand, is_cancelled)
    }
}

impl Job {
    fn demand_for(&self, child: &Self) -> Demand {
        if self.status == Status::Completed || self.has_disowned(child) {
            return Demand::Abandoned;
        }
        let call = self.signal_records().iter().rfind(|it| it.child() == Some(child.id));
        match call.filter(|it| it.is_resolved()) {
            None => Demand::Wanted,
            Some(it) if self.wait_reopened_by_retry() == Some(&it.name) => {
                Demand::UnlessWaitsAreKept
            }
            Some(_) => Demand::Abandoned,
        }
    }

    /// Returns whether the job has ended right after it read a failure or timeout of this child.
    pub(in crate::queue) fn has_ended_after_call_of(&self, child: &Self) -> bool {
        let call = self.wait_reopened_by_retry().and_then(|name| self.find_wait(name));
        call.is_some_and(|(_, it)| it.child() == Some(child.id))
    }
}

impl Machine {
    /// Iterates over a job's stored children, oldest first. An array stands for its elements.
    pub(crate) fn children_of<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Job> {
        let ids = job.is_parent().then(|| self.relations.children_of(job)).into_iter().flatten();
        ids.filter_map(|id| self.jobs.get(&id)).map(|it| &**it)
    }

    /// Returns the parent of a job, or of its array.
    pub(crate) fn caller_of<'a>(&'a self, job: &'a Job) -> Option<&'a Job> {
        self.parent_of(self.array_of(job).unwrap_or(job))
    }

    pub(crate) fn is_abandoned(&self, job: &Job) -> bool {
        Demands::new(self).of(job) == Demand::Abandoned
    }

    pub(crate) fn check_retry<'a>(&'a self, jobs: impl Iterator<Item = &'a Job>) -> RetryCheck {
        let (mut check, mut demands) = (RetryCheck::default(), Demands::new(self));
        for job in jobs {
            check.waits.extend(job.wait_reopened_by_retry().map(|name| (job.id, name.into())));
            let (demand, is_cancelled) = demands.demand_and_cancellation(job);
            check.cancelled.extend(is_cancelled.then_some(job.id));
            match demand {
                Demand::Wanted => {}
                Demand::UnlessWaitsAreKept => check.kept.push(job.id),
                Demand::Abandoned => check.abandoned.push(job.id),
            }
        }
        check
    }

    /// Describes a wait for a child. `before` is said first.
    pub(super) fn child_reason(&self, job: &Job, wait: &Signal, before: &str) -> Option<JobReason> {
        let (id, until_ms) = (wait.child?, wait.until_ms?);
        let state = match self.find_child(job, id) {
            None => "purged",
            Some(it) if it.status == Status::Pending && it.is_array() => {
                "an array with unfinished elements"
            }
            Some(it) if it.status.is_final() && self.has_stopping_attempt(id) => "stopping",
            Some(it) => it.status.as_str(),
        };
        let text = format!(
            "{before}{} The child is job {id}, which is {state}: see `raftq why {id}`.",
            describe_call(&wait.name, until_ms)
        );
        Some(JobReason::Child { text, name: wait.name.clone(), until_ms, job: Some(id) })
    }

    pub(super) fn parent_reason(&self, job: &Job) -> Option<JobReason> {
        let parent = self.caller_of(job)?;
        let awaited = self.array_of(job).unwrap_or(job).id;
        let state = match parent.awaited_child() == Some(awaited) {
            true => "waiting for it",
            false => parent.status.as_str(),
        };
        let text = format!("Its parent is job {}, which is {state}.", parent.id);
        Some(JobReason::Parent { text, job: parent.id })
    }

    /// Returns whether a token may learn about a linked job. A purged job's queue is unknown.
    fn may_read_link(&self, pass: &Pass, id: JobId) -> bool {
        !pass.is_bound() || self.jobs.get(&id).is_some_and(|job| pass.is_for(&job.queue))
    }

    /// Removes the id and the error of a child that `pass` cannot read. Returns whether it did.
    pub(crate) fn hide_unreadable_child(&self, pass: &Pass, wait: &mut Signal) -> bool {
        let is_hidden = wait.child.is_some_and(|id| !self.may_read_link(pass, id));
        if is_hidden {
            (wait.child, wait.child_error) = (None, None);
        }
        is_hidden
    }

    /// Removes the children that `pass` cannot read from a job's steps and waits.
    pub(crate) fn hide_unreadable_calls(&self, pass: &Pass, listing: &mut JobCheckpoints) {
        let waits = self.jobs.get(&listing.id).map_or(&[][..], |job| job.signal_records());
        for call in
            waits.iter().filter(|it| it.child().is_some_and(|id| !self.may_read_link(pass, id)))
        {
            listing.checkpoints.retain(|it| *it.name != *call.name);
        }
        for wait in &mut listing.signals {
            self.hide_unreadable_child(pass, wait);
        }
    }

    /// Removes the linked jobs that `pass` cannot read from a record.
    pub(crate) fn hide_unreadable_links(&self, pass: &Pass, record: &mut JobRecord) {
        record.parent.take_if(|id| !self.may_read_link(pass, *id));
        for wait in record.signals.iter_mut().chain(&mut record.wait) {
            if self.hide_unreadable_child(pass, wait) {
                // The call's step holds the child's id.
                record.checkpoints.retain(|it| it.name != wait.name);
            }
        }
    }

    /// Removes the linked jobs that `pass` cannot read from an explanation.
    pub(crate) fn hide_unreadable_reasons(&self, pass: &Pass, why: &mut DetailedExplanation) {
        why.reasons.retain_mut(|reason| {
            if let JobReason::Child { text, name, until_ms, job } = reason
                && job.take_if(|id| !self.may_read_link(pass, *id)).is_some()
            {
                *text = describe_call(name, *until_ms);
            }
            !matches!(reason, JobReason::Parent { job, .. } if !self.may_read_link(pass, *job))
        });
    }
}

fn describe_call(name: &str, until_ms: Millis) -> String {
    format!("It is waiting for its child '{name}' until {}.", format_utc(until_ms))
}
