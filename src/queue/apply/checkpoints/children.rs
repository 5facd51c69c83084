//! Links children to their parents, and wakes a parent, from [`crate::types::Level::CHILDREN`] on.
//!
//! A job *calls* a child with one request (`calls.rs`). It can also submit the child itself, with
//! `parent` and an id that it has saved in a step, and then wait for it.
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
use crate::queue::signals::{CHILD_ERROR_BYTES_MAX, Call, ChildOutcome, NO_ROOM};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level};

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
            None if call.state.room_polls > 0 => format!("never ran: {NO_ROOM}"),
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
    /// restart of a whole workflow would otherwise run both. This is the rule below
    /// [`Level::CALLS`].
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
            .is_none_or(|child| child.status.is_final() && !self.is_stopping(id))
    }

    /// Returns the parent of a finished job, if the job must not be purged.
    pub(in crate::queue) fn parent_that_keeps(&self, job: &Job) -> Option<JobId> {
        let child = self.array_of(job).unwrap_or(job);
        let parent = self.parent_of(child).filter(|_| self.level >= Level::CALLS)?;
        let keeps = !parent.status.is_final() && !parent.has_disowned(child);
        (keeps && !is_planted(Bug::ChildSubmittedTwice)).then_some(parent.id)
    }

    /// Returns whether a new job is a child or an element of one, which a drain admits.
    pub(in crate::queue) fn is_accepted_child(&self, new: &NewJob) -> bool {
        let options = new.options.as_deref().filter(|_| self.level >= Level::CALLS);
        let array = options.and_then(|it| self.jobs.get(&it.batch?));
        array.map(|it| it.options()).or(options).is_some_and(|it| it.parent().is_some())
    }

    /// Stores the outcome in an unread call, if it has one. Returns whether the call is over. From
    /// [`Level::CALLS`] on, it times out only once its child has stopped.
    pub(super) fn resolve_call(&self, parent: &Job, call: &mut Call, is_overdue: bool) -> bool {
        call.is_reopened = false;
        if call.state.room_polls > 0 {
            return is_overdue;
        }
        if !self.has_child_ended(parent, call.child) {
            return is_overdue && self.level < Level::CALLS;
        }
        let is_empty = call.children.as_ref().is_some_and(|it| it.count == Some(0));
        let child = self.find_child(parent, call.child);
        let status = match child.map(|it| it.status) {
            None if is_empty => ChildStatus::Completed,
            Some(Status::Completed) => ChildStatus::Completed,
            _ if call.state.has_timed_out => return true,
            Some(Status::Failed) => ChildStatus::Failed,
            Some(Status::Cancelled) => ChildStatus::Cancelled,
            None | Some(Status::Pending | Status::Running) => ChildStatus::Purged,
        };
        let failed = child.filter(|_| status != ChildStatus::Completed);
        let (error, cause) = failed.map(|child| self.error_and_cause_of(child)).unzip();
        let error = truncate(error.as_deref().unwrap_or_default(), CHILD_ERROR_BYTES_MAX).into();
        call.outcome = Some(ChildOutcome { status, error });
        call.state.cause = cause.filter(|_| self.level >= Level::CALLS);
        true
    }

    /// Returns a child's error as its parent sees it, and the innermost job that has failed.
    fn error_and_cause_of(&self, child: &Job) -> (String, JobId) {
        let element = self.first_element_in_same_status(child);
        let failed = element.unwrap_or(child);
        let call = failed.last_timeout().and_then(|name| failed.find_wait(name));
        let inner = call.and_then(|(_, it)| self.jobs.get(&it.call_state().cause?));
        let cause = inner.map_or(failed, |it| &**it);
        let error = match (element, inner) {
            (None, None) => child.error_text().into(),
            (None, Some(_)) => format!("job {}: {}", cause.id, cause.error_text()),
            (Some(_), _) => {
                format!("{}; job {}: {}", child.error_text(), cause.id, cause.error_text())
            }
        };
        (error, cause.id)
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
        self.resume_cascade(child);
        let parent = self.jobs.get(&id).filter(|it| it.held_ms().is_some());
        if parent
            .is_some_and(|it| it.awaited_child() == Some(child) && self.has_child_ended(it, child))
        {
            self.change_job(id, |job| job.with_extra(|extra| extra.held_ms = None));
        }
    }
}
