//! Checks that the result of a bulk operation depends on neither its size nor the order of its ids.

use std::collections::BTreeSet;

use crate::jobs::bulk::Action;
use crate::jobs::command::{Command, Event, Stamped};
use crate::queue::index::bulk_operations::Phase;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::JobId;

/// The jobs that bulk operations may change in one entry.
#[derive(Debug)]
pub(super) struct BulkStep(Vec<(Action, BTreeSet<JobId>)>);

impl BulkStep {
    /// Examines the state before an entry. If the entry starts an operation, checks its result and
    /// adds one to `comparisons`. That is impossible while another operation is running.
    pub(super) fn check_before_entry(
        machine: &Machine,
        command: &Command,
        comparisons: &mut u64,
    ) -> Result<Self, Violation> {
        let operations = machine.bulk_operations();
        let run = if let Command::RunStaged(run) = command { Some(run) } else { None };
        let starting = run.and_then(|run| {
            let operation = operations.get(run.operation)?;
            let header = &operation.header;
            (header.phase == Phase::Staging && header.count == run.count).then_some(operation)
        });
        let active = operations.running().map(|(.., operation)| operation).chain(starting);
        let step = Self(
            active
                .map(|it| (it.header.action, it.remaining_jobs().map(|it| it.1).collect()))
                .collect(),
        );
        if let (Some(run), Some(operation), [(action, ids)]) = (run, starting, step.0.as_slice()) {
            let start = match operation.header.by.clone() {
                Some(by) => Command::By(by, Box::new(command.clone())),
                None => command.clone(),
            };
            // An entry expires one idle operation, so the extra entry may remove this one.
            let machine = state_after_command_and_ticks(machine, Command::Tick);
            if machine.bulk_operations().get(run.operation).is_some() {
                compare_with_single_entry(&machine, start, *action, ids)?;
                *comparisons += 1;
            }
        }
        Ok(step)
    }

    /// Checks that no job started while an operation had yet to change a job of its queue.
    pub(super) fn check_no_starts_during_operation(
        &self,
        machine: &Machine,
        events: &[Event],
    ) -> Result<(), Violation> {
        let queue = |id: &JobId| machine.job(*id).map(|job| &job.queue);
        for event in events {
            if let Event::Assigned { job, .. } = event
                && let Some(other) = self.job_ids().find(|other| queue(other) == queue(job))
            {
                return Err(format!(
                    "job {job} started before a bulk operation changed job {other}; expected its \
                     queue to wait for the operation"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn job_ids(&self) -> impl Iterator<Item = JobId> {
        self.0.iter().flat_map(|(_, ids)| ids.iter().copied())
    }
}

/// Runs an operation on a copy of the state, and compares it with one entry that has all its jobs.
fn compare_with_single_entry(
    machine: &Machine,
    start: Command,
    action: Action,
    ids: &BTreeSet<JobId>,
) -> Result<(), Violation> {
    let whole = equivalent_non_bulk_command(action, ids.iter().rev().copied().collect());
    let (stepwise, at_once) = (
        state_after_command_and_ticks(machine, start),
        state_after_command_and_ticks(machine, whole),
    );
    for id in ids {
        let state = |machine: &Machine| {
            let pending = machine.job(*id).filter(|job| !job.status.is_final());
            (machine.status_of(*id), pending.map(|job| (job.waits(), job.is_held())))
        };
        let (found, expected) = (state(&stepwise), state(&at_once));
        if found != expected {
            return Err(format!(
                "the bulk operation {action:?} left job {id} as {found:?}; expected {expected:?}, \
                 as if it were one entry"
            ));
        }
    }
    Ok(())
}

#[expect(clippy::wildcard_enum_match_arm, reason = "every other action is a retry")]
fn equivalent_non_bulk_command(action: Action, ids: Vec<JobId>) -> Command {
    match action {
        Action::Cancel => Command::CancelJob(ids),
        Action::RunNow => Command::RunNow(ids),
        Action::Purge => Command::PurgeJob(ids),
        retry => Command::RetryJob(ids, retry.retry_mode().expect("the other actions are retries")),
    }
}

/// Returns the state after a command and all its consequences, with the clock stopped.
fn state_after_command_and_ticks(machine: &Machine, mut command: Command) -> Machine {
    let mut machine = machine.clone();
    loop {
        machine.apply(machine.applied_index().next(), &Stamped { now: machine.now(), command });
        if machine.bulk_operations().running().next().is_none() && !machine.dependencies().is_due()
        {
            return machine;
        }
        command = Command::Tick;
    }
}
