//! Checks that no job completes with checkpoints that it saved while an input had another result.

use std::collections::BTreeMap;

use crate::jobs::command::Event;
use crate::jobs::job::Status;
use crate::queue::machine::Machine;
use crate::sim::checks::bounded::trim_to_highest_keys;
use crate::sim::violation::Violation;
use crate::types::{Fence, JobId, Level};

/// Maximum number of jobs that are remembered.
const REMEMBERED_MAX: usize = 8192;

/// An input as an attempt found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ObservedInput {
    id: JobId,
    sequence: u64,
    fence: Option<Fence>,
    is_completed: bool,
}

/// For each job by sequence number, the inputs that its last attempt without checkpoints found.
/// All of the job's checkpoints are from that attempt or later ones.
#[derive(Debug, Default)]
pub(super) struct StaleInputChecker(BTreeMap<u64, Vec<ObservedInput>>);

impl StaleInputChecker {
    /// Checks the state after an entry.
    pub(super) fn on_applied(
        &mut self,
        machine: &Machine,
        events: &[Event],
    ) -> Result<(), Violation> {
        if machine.level() < Level::PLACEMENT {
            return Ok(());
        }
        for event in events {
            match *event {
                Event::Assigned { job, .. } => self.record_input_states_at_start(machine, job),
                Event::Ended { job, status: Status::Completed } => {
                    self.check_inputs_unchanged(machine, job)?
                }
                Event::Ended { .. } | Event::Withdrawn { .. } => {}
            }
        }
        trim_to_highest_keys(&mut self.0, REMEMBERED_MAX);
        Ok(())
    }

    fn record_input_states_at_start(&mut self, machine: &Machine, id: JobId) {
        let Some(job) = machine.job(id).filter(|job| job.has_inputs()) else { return };
        if job.constraints().ignores_after {
            // The user has asked for a run with whatever the inputs are.
            self.0.remove(&job.sequence);
        } else if !job.has_checkpoints() {
            let inputs = machine.inputs_of(job).map(|input| current_input_state(machine, input.id));
            self.0.insert(job.sequence, inputs.flatten().collect());
        }
    }

    fn check_inputs_unchanged(&mut self, machine: &Machine, id: JobId) -> Result<(), Violation> {
        let Some(job) = machine.job(id) else { return Ok(()) };
        let inputs = self.0.remove(&job.sequence).filter(|_| job.has_checkpoints());
        let has_changed = |then: &ObservedInput| {
            current_input_state(machine, then.id)
                .is_some_and(|now| now.sequence == then.sequence && now != *then)
        };
        match inputs.into_iter().flatten().find(has_changed) {
            Some(input) => Err(format!(
                "job {id} completed with steps that it saved before its input {} ran again; \
                 expected it to fail or restart",
                input.id
            )),
            None => Ok(()),
        }
    }
}

fn current_input_state(machine: &Machine, id: JobId) -> Option<ObservedInput> {
    let job = machine.job(id)?;
    let is_completed = job.status == Status::Completed;
    Some(ObservedInput { id, sequence: job.sequence, fence: job.fence(), is_completed })
}
