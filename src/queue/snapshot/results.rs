//! Writes and restores the snapshot records of kept outputs and of retained jobs.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::jobs::job::{OUTPUT_BYTES_MAX, Status};
use crate::jobs::output_layout::Layout;
use crate::jobs::output_limit::LAYOUT_BYTES_MAX;
use crate::msgpack::unpack::List;
use crate::queue::codec;
use crate::queue::job::Job;
use crate::queue::kept_output::{KeptOutput, StoredPart};
use crate::queue::machine::Machine;
use crate::queue::payload_store::{InRecord, Placed, offset_in};
use crate::queue::snapshot::image::{GROUP_BYTES, ImageError, OUTPUTS, Part, encode_record};
use crate::queue::snapshot::restore_job::inconsistency_error;
use crate::types::{JobId, Level};

#[derive(Serialize, Deserialize)]
pub(super) struct OutputRecord<'a> {
    job: JobId,
    #[serde(borrow)]
    output: &'a Bytes,
    layout: Layout,
    is_cut: bool,
}

impl Machine {
    /// Iterates over the records of the kept outputs. An unreadable output yields its job's id.
    pub(super) fn encode_output_parts(&self) -> impl Iterator<Item = Result<Part, JobId>> + '_ {
        let mut outputs =
            self.indexes.retained_results().jobs_with_kept_output().filter_map(|id| {
                let job = self.jobs.get(&id)?;
                Some((&**job, job.kept_output()?))
            });
        std::iter::from_fn(move || {
            let (mut group, mut bytes) = (Vec::new(), 0);
            while bytes < GROUP_BYTES as u64
                && let Some((job, output)) = outputs.next()
            {
                bytes += output.accounted_bytes();
                group.push((job, output));
            }
            (!group.is_empty()).then(|| encode_outputs(&group))
        })
    }

    pub(super) fn restore_output(
        &mut self,
        it: &OutputRecord<'_>,
        file: &Placed<'_>,
    ) -> Result<(), ImageError> {
        let len = it.output.len();
        let may_have_it = |job: &Arc<Job>| {
            let is_place =
                job.status == Status::Pending || job.status.is_final() && len > OUTPUT_BYTES_MAX;
            is_place && job.kept_output().is_none() && len <= job.options().output_limit()
        };
        let is_valid = self.level >= Level::RESULTS
            && self.jobs.get(&it.job).is_some_and(may_have_it)
            && it.layout.as_bytes().len() <= LAYOUT_BYTES_MAX
            && it.layout.fits(len);
        if !is_valid {
            return Err(inconsistency_error(&format!("job {} has an invalid kept output", it.job)));
        }
        let output = Arc::new(KeptOutput::from_file(it.output, &it.layout, it.is_cut, file));
        self.change_job(it.job, |job| job.with_extra(|extra| extra.output = Some(output)));
        self.indexes.take_touched();
        Ok(())
    }

    pub(super) fn restore_retained_job(
        &mut self,
        reader: JobId,
        id: JobId,
    ) -> Result<(), ImageError> {
        let may_be_retained = |job: &Arc<Job>| {
            let may_be_spare = self.level >= Level::ARRAY_RESULTS && job.batch().is_some();
            job.retaining_dependent_id().is_none()
                && job.ending.as_ref().is_some_and(|it| it.order > 0)
                && (reader != id || may_be_spare)
        };
        if self.level < Level::RESULTS || !self.jobs.get(&id).is_some_and(may_be_retained) {
            return Err(inconsistency_error(&format!(
                "job {id} cannot be retained for job {reader}"
            )));
        }
        self.set_retaining_dependent(id, Some(reader));
        self.indexes.take_touched();
        Ok(())
    }
}

/// Encodes a group of outputs, and locates the large ones in the record.
fn encode_outputs(group: &[(&Job, &KeptOutput)]) -> Result<Part, JobId> {
    let read = group.iter().map(|(job, output)| output.read().ok_or(job.id));
    let read: Vec<_> = read.collect::<Result<_, _>>()?;
    let records = group.iter().zip(&read).map(|((job, kept), output)| OutputRecord {
        job: job.id,
        output: Bytes::new(output),
        layout: kept.layout.clone(),
        is_cut: kept.is_cut,
    });
    let record = encode_record(OUTPUTS, &records.collect::<Vec<_>>());
    let (_, List(written)): (u8, List<OutputRecord<'_>>) =
        codec::decode_value(&record).expect("a newly encoded record is valid");
    let bodies = group.iter().zip(written).filter_map(|((job, _), written)| {
        let body = Arc::clone(job.stored_part(StoredPart::Output)?);
        let at = offset_in(&record, written.output).expect("a decoded output borrows its record");
        Some(InRecord { at, body })
    });
    let bodies = bodies.collect();
    Ok(Part { record, bodies })
}
