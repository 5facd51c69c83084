//! Writes and restores the snapshot records of checkpoints and failures.

use serde::Serialize;

use crate::jobs::checkpoints::limits::{
    FAILURES_MAX, checkpoint_quota_error, failure_quota_error, invalid_name_error,
    oversized_value_error,
};
use crate::queue::checkpoints::{Checkpoints, Record};
use crate::queue::failures::FailureRecord;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::snapshot::image::{
    CHECKPOINTS, FAILURES, GROUP_BYTES, ImageError, Part, encode_part,
};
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
        let all = jobs.flat_map(|(id, all)| all.records().map(move |record| (id, record)));
        encode_in_groups(CHECKPOINTS, all, Record::accounted_bytes)
    }

    /// Iterates over the records of all failures, by job and age.
    pub(super) fn encode_failure_parts(&self) -> impl Iterator<Item = Result<Part, JobId>> + '_ {
        let jobs = self.jobs_with_checkpoints();
        let all = jobs.flat_map(|job| job.failure_records().map(|record| (job.id, record)));
        encode_in_groups(FAILURES, all, FailureRecord::accounted_bytes)
    }

    pub(super) fn restore_failure(
        &mut self,
        id: JobId,
        record: FailureRecord,
    ) -> Result<(), ImageError> {
        let failure = &record.failure;
        let has_room = |job: &Job| {
            let (count, bytes) = job.failure_count_and_value_bytes();
            job.find_failure(&failure.name, &failure.round).is_none()
                && failure_quota_error(&failure.name, count + 1, bytes + failure.value_bytes())
                    .is_none()
        };
        let is_valid = self.level >= Level::SAVED_FAILURES
            && invalid_name_error(&failure.name).is_none()
            && record.delivery.as_ref().is_none_or(|it| it.turn < FAILURES_MAX as u64)
            && self.jobs.get(&id).is_some_and(|job| has_room(job));
        if !is_valid {
            return Err(inconsistency_error(&format!("job {id} has an invalid failure")));
        }
        self.change_job(id, |job| job.change_failures(|it| it.put(record)));
        self.indexes.take_touched();
        Ok(())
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

fn encode_in_groups<'a, T: Serialize + 'a>(
    code: u8,
    mut records: impl Iterator<Item = (JobId, &'a T)>,
    accounted_bytes: fn(&T) -> u64,
) -> impl Iterator<Item = Result<Part, JobId>> {
    std::iter::from_fn(move || {
        let (mut group, mut bytes) = (Vec::new(), 0);
        while bytes < GROUP_BYTES as u64
            && let Some((id, record)) = records.next()
        {
            bytes += accounted_bytes(record);
            group.push((id, record));
        }
        (!group.is_empty()).then(|| encode_part(code, &group))
    })
}
