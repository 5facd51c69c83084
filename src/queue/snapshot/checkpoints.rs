//! Writes and restores the snapshot records of checkpoints.

use crate::jobs::checkpoints::limits::{
    checkpoint_quota_error, invalid_name_error, oversized_value_error,
};
use crate::queue::checkpoints::{Checkpoints, Record};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::snapshot::image::{CHECKPOINTS, GROUP_BYTES, ImageError, Part, encode_part};
use crate::queue::snapshot::restore_job::{inconsistency_error, is_issued_fence};
use crate::types::{JobId, Level};

impl Machine {
    /// Scans all jobs, so call this on an image.
    pub(crate) fn jobs_with_checkpoints(&self) -> impl Iterator<Item = &Job> {
        self.jobs.values().map(|job| &**job).filter(|job| job.checkpoint_records().is_some())
    }

    /// Iterates over the records of all checkpoints, by job and name.
    pub(super) fn encode_checkpoint_parts(&self) -> impl Iterator<Item = Result<Part, JobId>> + '_ {
        let jobs = self.jobs_with_checkpoints();
        let jobs = jobs.filter_map(|job| Some((job.id, job.checkpoint_records()?)));
        let mut all = jobs.flat_map(|(id, all)| all.records().map(move |record| (id, record)));
        std::iter::from_fn(move || {
            let (mut group, mut bytes) = (Vec::new(), 0);
            while bytes < GROUP_BYTES as u64
                && let Some((id, record)) = all.next()
            {
                bytes += record.accounted_bytes();
                group.push((id, record));
            }
            (!group.is_empty()).then(|| encode_part(CHECKPOINTS, &group))
        })
    }

    pub(super) fn restore_checkpoint(
        &mut self,
        id: JobId,
        record: Record,
    ) -> Result<(), ImageError> {
        let saved = &record.saved;
        let has_room = |job: &Job| {
            let (count, bytes) =
                job.checkpoint_records().map_or((0, 0), Checkpoints::count_and_value_bytes);
            job.checkpoint(&saved.name).is_none()
                && checkpoint_quota_error(&saved.name, count + 1, bytes + saved.value.len())
                    .is_none()
        };
        let is_valid = self.level >= Level::RESILIENCE
            && invalid_name_error(&saved.name).is_none()
            && oversized_value_error(saved.kind.as_str(), &saved.name, saved.value.len()).is_none()
            && is_issued_fence(self, saved.fence)
            && self.jobs.get(&id).is_some_and(|job| has_room(job));
        if !is_valid {
            return Err(inconsistency_error(&format!("job {id} has an invalid checkpoint")));
        }
        self.change_job(id, |job| job.put_checkpoint(record));
        self.indexes.take_touched();
        Ok(())
    }
}
