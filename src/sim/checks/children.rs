//! Checks calls to child jobs after every entry:
//!
//! 1. A child and its elements are stored until their parent completes or is cancelled, so that a
//!    repeated submit cannot create them again.
//! 2. A wait first returns the status that its child has at that moment, once it has stopped.
//! 3. A parent is not held for a child that has ended.

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::command::{Command, Outcome};
use crate::jobs::job::Status;
use crate::jobs::job::children::ChildStatus;
use crate::jobs::job::signals::SignalState;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::JobId;

#[derive(Debug, Default)]
pub(super) struct ChildWatch {
    /// The parent of each child or element that must be kept.
    kept: BTreeMap<JobId, JobId>,
    /// The jobs that have waited for a child.
    parents: BTreeSet<JobId>,
    /// The outcome that the current entry must return, if it resolves a wait for the first time.
    expected: Option<Option<ChildStatus>>,
}

impl ChildWatch {
    pub(super) fn before_entry(&mut self, machine: &Machine, command: &Command) {
        self.expected = None;
        let Command::WaitForChild(request, child) = command else { return };
        let Some(parent) = machine.job(request.job) else { return };
        self.parents.insert(parent.id);
        let waits = machine.signals_of(parent);
        let is_resolved =
            waits.iter().any(|it| it.child == Some(*child) && it.state != SignalState::Open);
        // A late request of an attempt that has ended gets that attempt's result again.
        let is_current = parent.fence() == Some(request.fence);
        if is_current && !is_resolved && !parent.last_attempt_reached_unresolved_wait() {
            self.expected = Some(status_if_ended(machine, *child));
        }
    }

    pub(super) fn on_applied(
        &mut self,
        machine: &Machine,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<(), Violation> {
        if let (Command::SubmitAtomic(jobs), Outcome::SubmittedAtomic(Ok(created))) =
            (command, outcome)
            && let Some(parent) = jobs.first().and_then(|job| job.options.as_ref()?.parent())
        {
            let new = jobs.iter().zip(created).filter(|(_, is_new)| **is_new);
            self.kept.extend(new.map(|(job, _)| (job.id, parent)));
        }
        if let (Some(expected), Outcome::WaitState(Ok(found))) = (self.expected, outcome)
            && found.child_status != expected
        {
            return Err(format!("a call returned {found:?}; expected the outcome {expected:?}"));
        }
        let needs_children =
            |job: &Job| !matches!(job.status, Status::Completed | Status::Cancelled);
        self.kept.retain(|_, parent| machine.job(*parent).is_some_and(|job| needs_children(job)));
        if let Some((child, parent)) = self.kept.iter().find(|(id, _)| machine.job(**id).is_none())
        {
            return Err(format!(
                "child {child} was purged before its parent {parent} had finished, so a repeated \
                 call submits it twice"
            ));
        }
        self.parents.retain(|id| machine.job(*id).is_some());
        for parent in self.parents.iter().filter_map(|id| machine.job(*id)) {
            if let Some(child) = parent.awaited_child().filter(|_| parent.held_ms().is_some())
                && let Some(status) = status_if_ended(machine, child)
            {
                return Err(format!(
                    "job {} still waits for its {status:?} child {child}",
                    parent.id
                ));
            }
        }
        Ok(())
    }
}

/// Returns how a job has ended, unless it or one of its elements may still be running.
fn status_if_ended(machine: &Machine, id: JobId) -> Option<ChildStatus> {
    let Some(job) = machine.job(id) else { return Some(ChildStatus::Purged) };
    let mut stopping = machine.stopping_attempts().iter();
    match job.status {
        _ if stopping.any(|it| it.job == id || it.batch == Some(id)) => None,
        Status::Pending | Status::Running => None,
        Status::Completed => Some(ChildStatus::Completed),
        Status::Failed => Some(ChildStatus::Failed),
        Status::Cancelled => Some(ChildStatus::Cancelled),
    }
}
