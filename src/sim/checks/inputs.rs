//! Checks that retention never purges an input of an unfinished or failed job.

use std::collections::BTreeMap;

use crate::jobs::command::Command;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::{JobId, Level};

/// The jobs that keep their inputs, each with its sequence number and its number of purged
/// inputs.
#[derive(Debug, Default)]
pub(super) struct InputWatch(BTreeMap<JobId, (u64, u64)>);

impl InputWatch {
    /// Checks the state after an entry. Only an explicit purge may remove an input.
    pub(super) fn applied(
        &mut self,
        machine: &Machine,
        command: &Command,
    ) -> Result<(), Violation> {
        if machine.level() < Level::RESULTS {
            return Ok(());
        }
        let state = |id: JobId| {
            let job = machine.job(id).filter(|job| machine.keeps_inputs_of(job))?;
            Some((job.sequence, machine.purged_inputs(job)))
        };
        for (id, (sequence, purged)) in std::mem::take(&mut self.0) {
            let Some(now) = state(id) else { continue };
            // A job can expire and be retried in one entry, but retention runs only after both.
            if now.0 == sequence && now.1 > purged && !matches!(command, Command::PurgeJob(_)) {
                return Err(format!("an input of job {id} was purged while the job needed it"));
            }
            self.0.insert(id, now);
        }
        if let Command::SubmitJob(jobs) | Command::SubmitAtomic(jobs) = command {
            self.0.extend(jobs.iter().filter_map(|job| Some((job.id, state(job.id)?))));
        }
        Ok(())
    }
}
