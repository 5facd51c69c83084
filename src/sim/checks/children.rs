//! Checks calls to child jobs after every entry:
//!
//! 1. A child and its elements are stored until their parent completes or is cancelled, so that a
//!    repeated submit cannot create them again.
//! 2. A wait first returns the status that its child has at that moment, once it has stopped.
//! 3. A parent is not held for a child that has ended.
//!
//! From level 14 on:
//!
//! 4. No child starts unless its parent is unfinished, and can still receive its result.
//! 5. Every cascade ends: it never waits for a child that has stopped. It then leaves no unfinished
//!    child behind a finished parent.

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::command::{Command, Event, Outcome};
use crate::jobs::job::Status;
use crate::jobs::job::children::ChildStatus;
use crate::jobs::job::signals::{Signal, SignalState};
use crate::queue::calls::Phase;
use crate::queue::job::Job;
use crate::queue::machine::{Applied, Machine};
use crate::sim::violation::Violation;
use crate::types::{JobId, Level};

#[derive(Debug, Default)]
pub(super) struct ChildWatch {
    /// The parent of each child or element that must be kept.
    kept: BTreeMap<JobId, JobId>,
    /// The jobs that have waited for a child.
    parents: BTreeSet<JobId>,
    /// The jobs that have finished, and whose children may still be stopping.
    finished: BTreeSet<JobId>,
    /// The outcome that the current entry must return, if it resolves a wait for the first time.
    expected: Option<Option<ChildStatus>>,
}

impl ChildWatch {
    pub(super) fn before_entry(&mut self, machine: &Machine, command: &Command) {
        self.expected = None;
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other command waits for a child")]
        let (request, named) = match command {
            Command::Wait(request, Some(child)) => (&**request, Some(*child)),
            Command::Call(_, call) => (&call.wait, None),
            _ => return,
        };
        let Some(parent) = machine.job(request.job) else { return };
        self.parents.insert(parent.id);
        let wait = wait_named(machine, parent, &request.name);
        if wait.as_ref().is_some_and(|it| it.awaits_room) {
            return;
        }
        let Some(child) = named.or(wait.as_ref().and_then(|it| it.child)) else { return };
        let is_resolved = wait.is_some_and(|it| it.state != SignalState::Open);
        // A late request of an attempt that has ended gets that attempt's result again.
        let is_current = parent.fence() == Some(request.fence);
        if is_current && !is_resolved && !parent.last_attempt_reached_unresolved_wait() {
            self.expected = Some(status_if_ended(machine, child));
        }
    }

    pub(super) fn on_applied(
        &mut self,
        machine: &Machine,
        command: &Command,
        Applied { outcome, events, .. }: &Applied,
    ) -> Result<(), Violation> {
        if let (Command::SubmitAtomic(jobs, None), Outcome::SubmittedAtomic(Ok(created))) =
            (command, outcome)
            && let Some(parent) = jobs.first().and_then(|job| job.options.as_ref()?.parent())
        {
            let new = jobs.iter().zip(created).filter(|(_, is_new)| **is_new);
            self.kept.extend(new.map(|(job, _)| (job.id, parent)));
        }
        if let Command::Call(jobs, call) = command {
            let new = jobs.iter().filter(|job| machine.job(job.id).is_some());
            self.kept.extend(new.map(|job| (job.id, call.wait.job)));
        }
        if let (Some(expected), Outcome::WaitState(Ok(found)) | Outcome::Called(_, Ok(found))) =
            (self.expected, outcome)
        {
            check_outcome(machine, found, expected)?;
        }
        if machine.level() >= Level::CALLS {
            check_starts(machine, events)?;
            self.check_cascades(machine, events)?;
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

    fn check_cascades(&mut self, machine: &Machine, events: &[Event]) -> Result<(), Violation> {
        for cascade in machine.cascades().iter() {
            if let Phase::Await(child) = cascade.phase
                && status_if_ended(machine, child).is_some()
                // A purged child may still be stopping.
                && machine.stopping_attempts().get(child).is_none()
                && machine.cascades().get(child).is_none()
            {
                return Err(format!(
                    "the cascade of job {} never ends: it waits for {child}, which has stopped",
                    cascade.job
                ));
            }
        }
        self.finished.extend(events.iter().filter_map(|event| {
            if let Event::Ended { job, .. } = event { Some(*job) } else { None }
        }));
        for id in self.finished.extract_if(.., |id| machine.cascades().get(*id).is_none()) {
            let parent = machine.job(id).filter(|job| job.status.is_final());
            let mut children = parent.into_iter().flat_map(|job| machine.children_of(job));
            if let Some(child) = children.find(|it| status_if_ended(machine, it.id).is_none()) {
                return Err(format!("job {id} has stopped, but its child {} has not", child.id));
            }
        }
        Ok(())
    }
}

fn wait_named(machine: &Machine, job: &Job, name: &str) -> Option<Signal> {
    machine.signals_of(job).into_iter().find(|it| it.is_wait_named(name))
}

fn is_overdue(machine: &Machine, wait: &Signal) -> bool {
    wait.until_ms.is_some_and(|at| at <= machine.applied_wall_time())
}

/// Checks the first outcome of a call. `expected` is how its child had ended.
fn check_outcome(
    machine: &Machine,
    found: &Signal,
    expected: Option<ChildStatus>,
) -> Result<(), Violation> {
    let is_right = match (found.state, expected) {
        // The timeout has cancelled the child.
        (SignalState::TimedOut, _) if machine.level() >= Level::CALLS => {
            is_overdue(machine, found) && expected.is_some_and(|it| it != ChildStatus::Completed)
        }
        _ => found.child_status == expected,
    };
    is_right
        .then_some(())
        .ok_or_else(|| format!("a call returned {found:?}; expected the outcome {expected:?}"))
}

fn check_starts(machine: &Machine, events: &[Event]) -> Result<(), Violation> {
    for event in events {
        let Event::Assigned { job: id, .. } = event else { continue };
        // The same entry may have cancelled the job after it had started.
        let Some(job) = machine.job(*id).filter(|it| it.status == Status::Running) else {
            continue;
        };
        let Some(parent) = machine.caller_of(job) else { continue };
        let child = job.options().batch.unwrap_or(*id);
        let call = machine.signals_of(parent).into_iter().find(|it| it.child == Some(child));
        let is_closed = |it: Signal| it.state != SignalState::Open || is_overdue(machine, &it);
        if parent.status.is_final() || call.is_some_and(is_closed) {
            return Err(format!(
                "child {id} started after the call of job {} had ended",
                parent.id
            ));
        }
    }
    Ok(())
}

/// Returns how a job has ended, unless it or one of its elements may still be running.
fn status_if_ended(machine: &Machine, id: JobId) -> Option<ChildStatus> {
    let Some(job) = machine.job(id) else { return Some(ChildStatus::Purged) };
    let attempts = machine.stopping_attempts().iter().map(|it| (it.job, it.batch));
    let mut stopping = attempts.chain(machine.cascades().iter().map(|it| (it.job, it.batch)));
    match job.status {
        _ if stopping.any(|(job, batch)| job == id || batch == Some(id)) => None,
        Status::Pending | Status::Running => None,
        Status::Completed => Some(ChildStatus::Completed),
        Status::Failed => Some(ChildStatus::Failed),
        Status::Cancelled => Some(ChildStatus::Cancelled),
    }
}
