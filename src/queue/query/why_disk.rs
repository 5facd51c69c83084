//! Explains waits for disk space, which is not part of the replicated state.

use crate::jobs::reason::JobReason;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::{Proposed, schedule};

/// Maximum number of assignments that are simulated.
const SIMULATED_MAX: usize = 256;

/// The disk space for the output of attempts, as one node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OutputRoom {
    pub(crate) free_bytes: u64,
    /// The most that is set aside for one attempt.
    pub(crate) attempt_bytes_max: u64,
}

impl OutputRoom {
    /// Returns the space that is set aside for an attempt of this job.
    pub(crate) fn bytes_for(self, job: &Job) -> u64 {
        (job.options().output_limit() as u64).min(self.attempt_bytes_max)
    }
}

impl Machine {
    /// Returns an image whose explanations take the disks into account.
    pub(crate) fn image_with_output_room(&self, output_room: Option<OutputRoom>) -> Self {
        Self { output_room, ..self.clone() }
    }

    pub(super) fn disk_full_reason(&self, job: &Job) -> Option<JobReason> {
        let room = self.output_room.filter(|_| job.is_ready())?;
        let running: u64 = self.running_jobs().map(|(_, job)| room.bytes_for(job)).sum();
        let text = "It is waiting for disk space for its output. Free some space on the nodes, or \
                    purge failed jobs; `raftq cluster status` has the details.";
        // Jobs start in order, so an earlier job that does not fit also holds up this one.
        let pairs = schedule(self, &|_, _| true, &Proposed::default(), SIMULATED_MAX);
        let position = pairs.iter().position(|pair| pair.job == job.id).unwrap_or(0);
        let earlier = pairs.iter().take(position).filter_map(|pair| self.job(pair.job));
        let earlier: u64 = earlier.map(|job| room.bytes_for(job)).sum();
        (running + earlier + room.bytes_for(job) > room.free_bytes)
            .then(|| JobReason::DiskFull { text: text.into() })
    }
}
