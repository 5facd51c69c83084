//! The labels of the states of jobs, and the number of jobs in each state.

use std::fmt;
use std::ops::ControlFlow;

use crate::jobs::filter::{Filter, State};
use crate::jobs::job::Status;
use crate::jobs::job::waiting::WaitCounts;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::queues::Queue;
use crate::types::{Millis, QueueName};
use crate::web::pages::search::scan::{Budget, scan_jobs};
use crate::web::pages::widgets::display::number;

impl State {
    pub(crate) fn label(self) -> &'static str {
        self.label_and_description().0
    }

    pub(crate) fn description(self) -> &'static str {
        self.label_and_description().1
    }

    fn label_and_description(self) -> (&'static str, &'static str) {
        match self {
            Self::Pending => ("Pending", "Waiting to be assigned"),
            Self::Ready => ("Ready", "Waiting for a worker, or for a pause or limit"),
            Self::Scheduled => ("Scheduled", "Waiting for a start time"),
            Self::Waiting => ("Waiting", "Waiting for a signal or a child"),
            Self::Sleeping => ("Sleeping", "Waiting for a sleep to end"),
            Self::Retrying => ("Retrying", "Waiting for a retry's backoff to end"),
            Self::Blocked => ("Blocked", "Waiting for other jobs"),
            Self::Running => ("Running", "Assigned to a worker"),
            Self::Completed => ("Completed", "Succeeded, and not yet purged"),
            Self::Failed => ("Failed", "Failed with no retries left"),
            Self::Cancelled => ("Cancelled", "Cancelled, and not yet purged"),
        }
    }
}

/// A number of jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) value: u64,
    /// The value is a lower bound.
    pub(crate) is_partial: bool,
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", number(self.value), if self.is_partial { "+" } else { "" })
    }
}

/// The number of jobs in each state, in one queue or in all.
pub(crate) struct StateCounts<'a> {
    machine: &'a Machine,
    queue: Option<&'a QueueName>,
    /// The pending jobs that are not ready. The state machine counts only those in a wait apart.
    held: u64,
    waits: WaitCounts,
    scheduled: u64,
    retrying: u64,
    blocked: u64,
}

impl<'a> StateCounts<'a> {
    pub(crate) fn new(machine: &'a Machine, queue: Option<&'a QueueName>) -> Self {
        let held = match queue {
            None => machine.counts().held,
            Some(name) => find_queue(machine, name).map_or(0, |queue| queue.counts.held),
        };
        let waits = machine.wait_counts(queue);
        let mut counts =
            Self { machine, queue, held, waits, scheduled: 0, retrying: 0, blocked: 0 };
        if counts.unscanned_unready_count() > 0 {
            let (status, queue) = (Some(Status::Pending), queue.cloned());
            let filter = Filter { status, queue, newest: true, ..Filter::default() };
            scan_jobs(machine, &filter, Budget::PAGE, |job| {
                let state = State::from_job(job);
                counts.scheduled += u64::from(state == State::Scheduled);
                counts.retrying += u64::from(state == State::Retrying);
                counts.blocked += u64::from(state == State::Blocked);
                let is_done = counts.unscanned_unready_count() == 0;
                if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
        }
        counts
    }

    /// Returns how many scheduled, retrying or blocked jobs the scan did not reach.
    pub(crate) fn unscanned_unready_count(&self) -> u64 {
        let suspended = self.waits.waiting + self.waits.sleeping - self.waits.ready;
        self.held.saturating_sub(suspended + self.scheduled + self.retrying + self.blocked)
    }

    pub(crate) fn count(&self, state: State) -> Count {
        let scanned = |value| Count { value, is_partial: self.unscanned_unready_count() > 0 };
        let exact = |value| Count { value, is_partial: false };
        let with_status = self.machine.count(state.status(), self.queue);
        match state {
            State::Ready => exact(with_status.saturating_sub(self.held + self.waits.ready)),
            State::Scheduled => scanned(self.scheduled),
            State::Waiting => exact(self.waits.waiting),
            State::Sleeping => exact(self.waits.sleeping),
            State::Retrying => scanned(self.retrying),
            State::Blocked => scanned(self.blocked),
            State::Pending
            | State::Running
            | State::Completed
            | State::Failed
            | State::Cancelled => exact(with_status),
        }
    }

    pub(crate) fn total(&self) -> u64 {
        Status::ALL.into_iter().map(|status| self.machine.count(status, self.queue)).sum()
    }
}

/// Returns a queue that has jobs or rules.
pub(crate) fn find_queue<'a>(machine: &'a Machine, name: &QueueName) -> Option<&'a Queue> {
    // The state machine offers only the queues after a name, so start just before this name.
    let before = name_sorting_just_before(name);
    let mut rest = machine.queues_after(before.as_ref());
    rest.find(|(other, _)| *other >= name).filter(|(other, _)| *other == name).map(|(_, it)| it)
}

/// Returns a name that sorts just before `name`, or `None` for the first possible name.
fn name_sorting_just_before(name: &QueueName) -> Option<QueueName> {
    let mut text = name.as_str().to_owned();
    let last = text.pop()?;
    let lower = ('-'..last).rev().find_map(|c| QueueName::new(&format!("{text}{c}z")).ok());
    lower.or_else(|| QueueName::new(&text).ok())
}

/// Returns when a ready job became ready. The end of a backoff is not recorded, so for a retry
/// this is the end of the previous attempt.
pub(crate) fn ready_since(machine: &Machine, job: &Job) -> Millis {
    let options = job.options();
    let retried = job.extra.as_ref().and_then(|extra| extra.past.back()).map(|it| it.ended_ms);
    let prerequisites = options.after.as_slice().iter().filter_map(|id| machine.job(*id));
    let unblocked = prerequisites.filter_map(|job| Some(job.ending.as_ref()?.finished_ms));
    let times = [job.requested_start_ms(), retried, machine.wait_ended_at(job)]
        .into_iter()
        .flatten()
        .chain(unblocked);
    times.fold(job.created_ms, Millis::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preceding_queue_name_sorts_before_its_input() {
        for name in ["mail", "a", "a-", "a.", "a0", "aA", "a_", "--", &"z".repeat(64)] {
            let name = QueueName::new(name).unwrap();
            assert!(name_sorting_just_before(&name).unwrap() < name, "{name}");
        }
        assert_eq!(name_sorting_just_before(&QueueName::new("-").unwrap()), None);
    }
}
