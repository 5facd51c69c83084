//! Pages of a job's inputs: its prerequisites in the order given, then the members of its batch.

use bytes::Bytes;

use crate::jobs::dependencies::AFTER_MAX;
use crate::jobs::dependencies::inputs::{
    INPUTS_BYTES_MAX, Input, InputPage, encoded_input_bytes_max,
};
use crate::jobs::job::Status;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::types::JobId;

/// A cursor is the position of the next input. Prerequisites have the positions below this value. A
/// member's position is this value plus its sequence number.
const MEMBERS_FROM: u64 = AFTER_MAX as u64;

impl Machine {
    /// Returns a page of at most `limit` inputs, and may block on disk reads. The error is the id
    /// of a job whose output is unreadable.
    pub(crate) fn read_input_page(
        &self,
        job: &Job,
        cursor: u64,
        limit: usize,
    ) -> Result<InputPage, JobId> {
        let prerequisites = self.stored_prerequisites(job).filter(|(at, _)| *at >= cursor);
        let after = cursor.saturating_sub(MEMBERS_FROM + 1).max(job.sequence);
        let members = self.relations.members_after(job.id, after);
        let members = members
            .take_while(|_| job.members().is_some())
            .filter_map(|(sequence, id)| Some((MEMBERS_FROM + sequence, &**self.jobs.get(&id)?)));
        let mut page = InputPage { purged: self.count_purged_inputs(job), ..InputPage::default() };
        let mut bytes = 0;
        for (position, other) in prerequisites.chain(members) {
            let in_memory = usize::try_from(other.told_bytes()).unwrap_or(INPUTS_BYTES_MAX);
            bytes += encoded_input_bytes_max(in_memory + other.on_disk_output_len());
            if page.inputs.len() >= limit || bytes > INPUTS_BYTES_MAX && !page.inputs.is_empty() {
                page.next = Some(position);
                break;
            }
            page.inputs.push(read_job_as_input(other).ok_or(other.id)?);
        }
        Ok(page)
    }

    /// Returns whether `job` is an input of `reader`, or an element of such an input. An element in
    /// a third queue is not, because the token that submitted `reader` may not allow that queue.
    pub(crate) fn is_input_of(&self, job: &Job, reader: &Job) -> bool {
        // The sequence numbers rule out a job that only reuses the id of a purged one.
        let is_input = |job: &Job| match job.sequence < reader.sequence {
            true => reader.options().after.contains(job.id),
            false => job.options().batch == Some(reader.id),
        };
        let is_visible = |array: &&Job| job.queue == array.queue || job.queue == reader.queue;
        is_input(job) || self.array_of(job).filter(is_visible).is_some_and(is_input)
    }

    /// Returns how many of a job's inputs are no longer stored.
    pub(crate) fn count_purged_inputs(&self, job: &Job) -> u64 {
        let named = job.options().after.as_slice().len();
        let prerequisites = (named - self.stored_prerequisites(job).count()) as u64;
        let members = job.members().map_or(0, |members| {
            // Older jobs belong to a purged batch that had the same id.
            let older = self.relations.batch_members_before(job.id, job.sequence).count() as u64;
            members.submitted().saturating_sub(self.relations.member_count(job.id) - older)
        });
        prerequisites + members
    }

    /// Iterates over a job's stored prerequisites and their positions. A newer job only reuses the
    /// id of a purged prerequisite.
    pub(in crate::queue) fn stored_prerequisites<'a>(
        &'a self,
        job: &'a Job,
    ) -> impl Iterator<Item = (u64, &'a Job)> {
        (0..).zip(job.options().after.in_order()).filter_map(move |(position, id)| {
            let other = self.jobs.get(&id).filter(|other| other.sequence < job.sequence)?;
            Some((position, &**other))
        })
    }
}

/// Returns `None` if the job's output is unreadable.
fn read_job_as_input(job: &Job) -> Option<Input> {
    let (id, status, is_array) = (job.id, job.status, job.is_array());
    if !status.is_final() {
        let result = Bytes::new();
        return Some(Input {
            id,
            status,
            exit_code: None,
            error: None,
            result,
            cut: false,
            is_array,
        });
    }
    let view = job.add_output_to_view(job.view_here(false))?;
    let (result, cut) = (view.stdout(), view.is_stdout_cut());
    let error = view.error.filter(|_| status != Status::Completed);
    Some(Input { id, status, exit_code: view.exit_code, error, result, cut, is_array })
}
