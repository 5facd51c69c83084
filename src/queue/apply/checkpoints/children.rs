//! Links children to their parents, and wakes a parent, from [`crate::types::Level::CHILDREN`] on.
//!
//! A job *calls* a child in three requests: it saves a new id in a step, submits that id with
//! `parent`, and waits for it. Each can be repeated, so the child is submitted once:
//!
//! - Until the wait has a record, retention keeps the child for its parent (`results.rs`), and a
//!   repeated submit finds it.
//! - From then on, the caller submits nothing. Only a restart removes that record, and the step.
//!
//! The wait reads the child's state instead of receiving an event, so it cannot miss an end. Its
//! outcome is stored only when an attempt reads it, and the child can be retried until then.

use std::num::NonZeroU64;

use crate::jobs::command::{SubmitOutcome, Untied};
use crate::jobs::job::children::ChildStatus;
use crate::jobs::job::{ERROR_BYTES_MAX, NewJob, Status};
use crate::jobs::options::Options;
use crate::phrases::mentions_job;
use crate::queue::job::{End, Job, truncate};
use crate::queue::machine::Machine;
use crate::queue::signals::{CHILD_ERROR_BYTES_MAX, ChildOutcome};
use crate::types::JobId;

/// A restart looks this far up for a restarted ancestor, which bounds the work of its entry.
const ANCESTORS_MAX: usize = 32;

impl Job {
    /// Returns whether the job has ever had a child.
    pub(crate) fn is_parent(&self) -> bool {
        let constraints = self.extra.as_ref().and_then(|extra| extra.constraints.as_ref());
        constraints.is_some_and(|it| it.children_from.is_some())
    }

    /// Returns whether this job names `parent`. A job that is newer than its child has only reused
    /// the id.
    fn is_child_of(&self, parent: &Self) -> bool {
        self.options().parent() == Some(parent.id) && parent.sequence < self.sequence
    }

    /// Returns whether the job was restarted after it had submitted this child.
    pub(in crate::queue) fn has_disowned(&self, child: &Self) -> bool {
        self.constraints().children_from.is_some_and(|first| child.sequence < first.get())
    }

    /// Adds the failure of the last call to an attempt's error, unless that names the child. A
    /// script reports only its exit code.
    pub(in crate::queue) fn with_failed_call(&self, end: End) -> End {
        let name = self.signals().and_then(|it| it.latest.timed_out.as_ref());
        let call = name.and_then(|name| self.find_wait(name)?.1.call.as_deref());
        let error = end.error.as_deref().unwrap_or_default();
        let Some(call) = call.filter(|it| !mentions_job(error, it.child)) else {
            return end;
        };
        let fate = match &call.outcome {
            None => "did not finish in time".into(),
            Some(ChildOutcome { status, error }) => format!("{}: {error}", status.as_verb()),
        };
        let note = format!("; its child {} {}", call.child, fate.trim_end_matches([':', ' ']));
        let error = [truncate(error, ERROR_BYTES_MAX - note.len()), &note].concat();
        End { error: Some(error.into()), ..end }
    }

    fn error_text(&self) -> &str {
        self.ending.as_ref().and_then(|it| it.error.as_deref()).unwrap_or_default()
    }
}

impl Machine {
    pub(crate) fn parent_of(&self, child: &Job) -> Option<&Job> {
        let parent = self.jobs.get(&child.options().parent()?)?;
        child.is_child_of(parent).then_some(&**parent)
    }

    pub(in crate::queue) fn find_child(&self, parent: &Job, id: JobId) -> Option<&Job> {
        self.jobs.get(&id).map(|it| &**it).filter(|it| it.is_child_of(parent))
    }

    /// Returns the reason why a new job cannot be the child of `id`, if there is one.
    pub(in crate::queue) fn child_rejection(
        &self,
        new: &NewJob,
        id: JobId,
    ) -> Option<SubmitOutcome> {
        let Some(parent) = self.jobs.get(&id).filter(|_| !self.is_hidden_from_caller(id)) else {
            return Some(SubmitOutcome::Untied(Untied::NoParent(id)));
        };
        let fault = if self.is_command_job_denied_to_caller(id) {
            return Some(SubmitOutcome::Untied(Untied::HolderIsCommand(id)));
        } else if parent.status.is_final() {
            return Some(SubmitOutcome::Untied(Untied::ParentEnded(id)));
        } else if parent.is_array() {
            format!("job {id} is an array, which runs nothing and cannot have children")
        } else if parent.options().is_at_most_once() {
            format!("job {id} cannot wait for a child, because it runs at most once")
        } else {
            self.shared_order_error(parent, new)?
        };
        Some(SubmitOutcome::Invalid(fault))
    }

    /// Returns an error message if `array` is a child, and cannot have this element.
    pub(in crate::queue) fn invalid_element_of_call_error(
        &self,
        array: &Job,
        new: &NewJob,
        options: &Options,
    ) -> Option<String> {
        array.options().parent()?;
        if options.is_unfit_for_child() || options.hold {
            return Some(
                "a child job cannot have prerequisites or a unique key, and cannot open a \
                         batch: omit the option"
                    .into(),
            );
        }
        self.shared_order_error(self.parent_of(array)?, new)
    }

    /// Returns an error message if a child could start only after its parent has finished.
    fn shared_order_error(&self, parent: &Job, new: &NewJob) -> Option<String> {
        let group = parent.group().filter(|_| parent.queue == new.queue)?;
        let is_same = new.options.as_ref()?.scheduling_group() == Some(group);
        (is_same && self.group_rules_for(parent).ordered).then(|| {
            format!(
                "a child cannot join the ordered group {group} of its parent, because each would \
                 wait for the other: give it another group or queue"
            )
        })
    }

    /// Makes retention keep a job's children. `sequence` is that of a new child.
    pub(in crate::queue) fn mark_as_parent(&mut self, id: JobId, sequence: u64) {
        if self.jobs.get(&id).is_some_and(|job| !job.is_parent()) {
            self.set_first_child_sequence(id, sequence);
        }
    }

    /// Records that a restarted job has given up on all of its children.
    pub(in crate::queue) fn disown_children(&mut self, id: JobId) {
        if self.jobs.get(&id).is_some_and(|job| job.is_parent()) {
            self.set_first_child_sequence(id, self.next_sequence);
        }
    }

    /// Returns whether an ancestor was restarted, and so calls a new job in place of this one. A
    /// restart of a whole workflow would otherwise run both.
    pub(in crate::queue) fn was_replaced_by_restart(&self, job: &Job) -> bool {
        let link = |job| {
            let child = self.array_of(job).unwrap_or(job);
            Some((self.parent_of(child)?, child))
        };
        let links = std::iter::successors(link(job), |(parent, _)| link(parent));
        links.take(ANCESTORS_MAX).any(|(parent, child)| parent.has_disowned(child))
    }

    fn set_first_child_sequence(&mut self, id: JobId, sequence: u64) {
        self.change_job(id, |job| {
            job.modify_constraints(|it| it.children_from = NonZeroU64::new(sequence));
        });
    }

    /// Returns whether a child has finished and stopped, or is gone.
    pub(in crate::queue) fn has_child_ended(&self, parent: &Job, id: JobId) -> bool {
        self.find_child(parent, id)
            .is_none_or(|child| child.status.is_final() && !self.has_stopping_attempt(id))
    }

    pub(in crate::queue) fn outcome_of_child(
        &self,
        parent: &Job,
        id: JobId,
    ) -> Option<ChildOutcome> {
        if !self.has_child_ended(parent, id) {
            return None;
        }
        let Some(child) = self.find_child(parent, id) else {
            return Some(ChildOutcome { status: ChildStatus::Purged, error: Box::default() });
        };
        let status = match child.status {
            Status::Completed => {
                return Some(ChildOutcome {
                    status: ChildStatus::Completed,
                    error: Box::default(),
                });
            }
            Status::Failed => ChildStatus::Failed,
            Status::Cancelled => ChildStatus::Cancelled,
            Status::Pending | Status::Running => return None,
        };
        let error = match self.first_element_in_same_status(child) {
            Some(it) => format!("{}; job {}: {}", child.error_text(), it.id, it.error_text()),
            None => child.error_text().into(),
        };
        Some(ChildOutcome { status, error: truncate(&error, CHILD_ERROR_BYTES_MAX).into() })
    }

    /// Returns the element that explains why an array did not complete. An array with a parent has
    /// few enough elements for one entry to scan.
    fn first_element_in_same_status(&self, array: &Job) -> Option<&Job> {
        let members = self.relations.members_after(array.id, array.sequence);
        let elements =
            members.take_while(|_| array.is_array()).filter_map(|(_, id)| self.jobs.get(&id));
        elements.map(|it| &**it).find(|it| it.status == array.status)
    }

    /// Wakes a job if it is waiting for this child, and the child has ended.
    pub(in crate::queue) fn wake_parent(&mut self, id: JobId, child: JobId) {
        let parent = self.jobs.get(&id).filter(|it| it.held_ms().is_some());
        if parent
            .is_some_and(|it| it.awaited_child() == Some(child) && self.has_child_ended(it, child))
        {
            self.change_job(id, |job| job.with_extra(|extra| extra.held_ms = None));
        }
    }
}
