//! Follows the links between parents and children: for repairs, for `why`, and for limited tokens.

use crate::jobs::access::{Pass, QueuePattern};
use crate::jobs::checkpoints::JobCheckpoints;
use crate::jobs::intake::Progress;
use crate::jobs::job::JobView;
use crate::jobs::job::Status;
use crate::jobs::job::calls::DEPTH_MAX;
use crate::jobs::job::signals::Signal;
use crate::jobs::reason::{DetailedExplanation, JobReason};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::why_groups::format_utc;
use crate::types::{JobId, Millis};

impl Job {
    /// Returns whether `id` is a prerequisite, a child, or the descendant that made a child fail.
    pub(crate) fn has_waited_for(&self, id: JobId) -> bool {
        let mut calls = self.signal_records().iter();
        self.options().after.contains(id)
            || calls.any(|it| it.child() == Some(id) || it.call_state().cause == Some(id))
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

    /// Iterates over a job's parent, that job's parent, and so on.
    pub(crate) fn ancestors_of<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Job> {
        std::iter::successors(self.caller_of(job), |job| self.caller_of(job)).take(DEPTH_MAX)
    }

    /// Returns the queues in which a job may call children for its submitter, or none for all.
    pub(crate) fn queues_of_submitter(&self, job: &Job) -> Vec<QueuePattern> {
        match job.sequence <= self.admission.last_old_sequence {
            true => vec![QueuePattern::matching_only(&job.queue)],
            false => job.options().submitter_queues().to_vec(),
        }
    }

    /// Says how a child can run again, if its call has ended.
    pub(crate) fn ended_call_advice(&self, job: &Job) -> Option<String> {
        let (mut top, mut redo) = (job, Vec::new());
        for _ in (0..DEPTH_MAX).take_while(|_| self.has_call_ended(job)) {
            let child = self.array_of(top).unwrap_or(top);
            let Some(parent) = self.parent_of(child) else {
                return Some("its parent was purged, so submit a new job instead".into());
            };
            let (id, call) = (parent.id, parent.call_of(child.id).filter(|it| it.is_resolved()));
            match parent.status {
                _ if parent.has_disowned(child) => {
                    return Some(format!("job {id} was restarted, and calls a new child"));
                }
                Status::Completed => return Some(format!("job {id} has completed without it")),
                Status::Pending | Status::Running => {
                    return Some(format!("job {id} is going on without it"));
                }
                Status::Failed | Status::Cancelled => {}
            }
            let name = call.map(|it| &*it.name);
            redo.extend(
                name.filter(|_| name != parent.wait_reopened_by_retry()).map(|it| (id, it)),
            );
            top = parent;
            if !self.has_call_ended(top) {
                return Some(format!("to run it again, use `{}`", retry_command(top, &redo)));
            }
        }
        None
    }

    /// Returns the progress of the children that a job is waiting for.
    pub(in crate::queue) fn progress_of_children(&self, job: &Job) -> Option<Progress> {
        let child = self.find_child(job, job.awaited_child()?)?;
        let Some(members) = child.members() else {
            // The note is not copied, because a reader of the parent may not read the child.
            let own = child.extra.as_ref()?.progress.as_deref()?;
            return Some(Progress { note: String::new(), ..*own });
        };
        let (all, finished) = (members.submitted(), members.submitted() - members.open);
        let percent = u8::try_from((100 * finished).checked_div(all)?).ok()?;
        let note = format!("{finished} of {all} children have finished");
        Some(Progress { percent, note, at_ms: self.applied_wall_time() })
    }

    /// Names the job whose children keep `job` from starting or from having stopped.
    pub(super) fn cascade_reason(&self, job: &Job) -> Option<JobReason> {
        let of_member = || self.cascades.first_in_batch(job.id);
        let job = self.cascades.blocker_of(job).or_else(of_member)?.job;
        let text = format!("The children of job {job} are still being stopped or retried.");
        Some(JobReason::ChildrenStopping { text, job })
    }

    /// Describes a wait for a child. `before` is said first.
    pub(super) fn child_reason(&self, job: &Job, wait: &Signal, before: &str) -> Option<JobReason> {
        let (id, until_ms) = (wait.child?, wait.until_ms?);
        if wait.awaits_room {
            let text = format!(
                "{before}{} The cluster has no room for the child yet: see `raftq cluster status`.",
                describe_call(&wait.name, until_ms)
            );
            return Some(JobReason::Child { text, name: wait.name.clone(), until_ms, job: None });
        }
        let state = match self.find_child(job, id) {
            None => "purged",
            Some(it) if it.status == Status::Pending && it.is_array() => {
                "an array with unfinished elements"
            }
            Some(it) if it.status.is_final() && self.is_stopping(id) => "stopping",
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

    /// Removes the linked jobs that `pass` cannot read from a job's record.
    pub(crate) fn hide_unreadable_links(&self, pass: &Pass, job: &mut JobView) {
        let Some(record) = job.record.as_deref_mut() else { return };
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

/// Returns the command that retries `job` and reopens these handled calls, each with its job.
fn retry_command(job: &Job, redo: &[(JobId, &str)]) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_.:/".contains(it);
    let flags = redo.iter().map(|(_, name)| match name.chars().all(is_plain) {
        true if !name.starts_with('-') => format!(" --redo {name}"),
        _ => format!(" --redo='{}'", name.replace('\'', r"'\''")),
    });
    let (id, flags) = (job.id, flags.collect::<String>());
    match job.status {
        _ if redo.iter().any(|(other, _)| *other != id) => {
            format!("raftq workflow retry {id}{flags}")
        }
        Status::Cancelled => format!("raftq dead retry --cancelled {id}{flags}"),
        Status::Pending | Status::Running | Status::Completed | Status::Failed => {
            format!("raftq dead retry {id}{flags}")
        }
    }
}

fn describe_call(name: &str, until_ms: Millis) -> String {
    format!("It is waiting for its child '{name}' until {}.", format_utc(until_ms))
}
