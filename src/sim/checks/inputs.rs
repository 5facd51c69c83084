//! Checks that retention never purges an input of an unfinished or failed job, or an element of
//! such an input.

use std::collections::BTreeMap;

use crate::jobs::command::Command;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::{JobId, Level};

/// The jobs that keep their inputs.
#[derive(Debug, Default)]
pub(super) struct InputChecker(BTreeMap<JobId, Reader>);

#[derive(Debug)]
struct Reader {
    sequence: u64,
    purged_inputs: u64,
    purged_elements: u64,
}

impl Reader {
    fn from_machine(machine: &Machine, id: JobId) -> Option<Self> {
        let job = machine.job(id).filter(|job| machine.keeps_inputs_of(job))?;
        let arrays = machine.inputs_of(job).filter(|input| input.is_array());
        Some(Self {
            sequence: job.sequence,
            purged_inputs: machine.count_purged_inputs(job),
            purged_elements: arrays.map(|array| machine.count_purged_inputs(array)).sum(),
        })
    }
}

impl InputChecker {
    /// Checks the state after an entry. Only an explicit purge may remove an input.
    pub(super) fn on_applied(
        &mut self,
        machine: &Machine,
        command: &Command,
    ) -> Result<(), Violation> {
        if machine.level() < Level::RESULTS {
            return Ok(());
        }
        for (id, before) in std::mem::take(&mut self.0) {
            let Some(now) = Reader::from_machine(machine, id) else { continue };
            // A job can expire and be retried in one entry, but retention runs only after both.
            if now.sequence == before.sequence && !matches!(command, Command::PurgeJob(_)) {
                if now.purged_inputs > before.purged_inputs {
                    return Err(format!(
                        "an input of unfinished job {id} was purged; expected retention to keep \
                         it"
                    ));
                }
                if now.purged_elements > before.purged_elements
                    && machine.level() >= Level::ELEMENTS
                {
                    return Err(format!(
                        "an element of an array that unfinished job {id} reads was purged; \
                         expected retention to keep it"
                    ));
                }
            }
            self.0.insert(id, now);
        }
        if let Command::SubmitJob(jobs) | Command::SubmitAtomic(jobs, _) = command {
            let reader = |id| Some((id, Reader::from_machine(machine, id)?));
            self.0.extend(jobs.iter().filter_map(|job| reader(job.id)));
        }
        Ok(())
    }
}
