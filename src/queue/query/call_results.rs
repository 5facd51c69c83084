//! Pages of the results of a job's calls.

use bytes::Bytes;

use crate::jobs::dependencies::array::element_id;
use crate::jobs::dependencies::inputs::INPUTS_BYTES_MAX;
use crate::jobs::job::Status;
use crate::jobs::job::calls::{CallResults, ChildResult, ITEM_BYTES_MAX};
use crate::jobs::job::children::ChildStatus;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::signals::SignalRecord;
use crate::types::JobId;

/// The Raft thread builds the response to a call, so that page is smaller.
const FIRST_PAGE_BYTES_MAX: usize = 256 << 10;

/// Why a page cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallReadError {
    /// The job has received no call with this name.
    NotFound,
    /// This child's output is unreadable.
    Damaged(JobId),
}

/// What is left of a page.
struct Space {
    bytes: usize,
    may_read_disk: bool,
    /// A page takes its first result whatever the size.
    is_empty: bool,
}

impl Space {
    fn try_take(&mut self, child: Option<&Job>) -> bool {
        let on_disk = child.map_or(0, Job::on_disk_output_len);
        let in_memory = usize::try_from(child.map_or(0, Job::told_bytes)).unwrap_or(usize::MAX);
        let bytes = in_memory.saturating_add(on_disk + ITEM_BYTES_MAX);
        if bytes > self.bytes && !self.is_empty || on_disk > 0 && !self.may_read_disk {
            return false;
        }
        (self.bytes, self.is_empty) = (self.bytes.saturating_sub(bytes), false);
        true
    }
}

impl Machine {
    /// Returns the results of a call from the index `from` on, and those of the job's later calls.
    /// May block on disk reads.
    pub(crate) fn read_call_page(
        &self,
        job: &Job,
        name: &str,
        mut from: u32,
    ) -> Result<Vec<CallResults>, CallReadError> {
        let first = job.find_wait(name).filter(|(_, it)| it.child_outcome().is_some());
        let records = job.signal_records().iter().skip(first.ok_or(CallReadError::NotFound)?.0);
        let mut space = Space { bytes: INPUTS_BYTES_MAX, may_read_disk: true, is_empty: true };
        let mut calls = Vec::new();
        for record in records.filter(|it| it.child_outcome().is_some()) {
            let call = self.call_results(job, record, std::mem::take(&mut from), &mut space)?;
            let is_whole =
                call.from as usize + call.results.len() >= call.count.unwrap_or(1) as usize;
            calls.push(call);
            if !is_whole || space.bytes == 0 {
                break;
            }
        }
        Ok(calls)
    }

    /// Returns those first results of a call that are in memory, if the job has received it.
    pub(crate) fn first_call_results(&self, id: JobId, name: &str) -> Option<CallResults> {
        let job = self.jobs.get(&id)?;
        let (_, record) = job.find_wait(name).filter(|(_, it)| it.child_outcome().is_some())?;
        let mut space =
            Space { bytes: FIRST_PAGE_BYTES_MAX, may_read_disk: false, is_empty: false };
        self.call_results(job, record, 0, &mut space).ok()
    }

    fn call_results(
        &self,
        parent: &Job,
        record: &SignalRecord,
        from: u32,
        space: &mut Space,
    ) -> Result<CallResults, CallReadError> {
        let call = record.call.as_deref().ok_or(CallReadError::NotFound)?;
        // An attempt can wait for any id, but must read only its own children.
        let (child, children) = (self.find_child(parent, call.child), call.children.as_deref());
        let count = children.map_or_else(|| child?.options().array_size(), |it| it.count);
        let digests = children.map(|it| it.digests.clone()).unwrap_or_default();
        let name = record.name.to_string();
        space.bytes = space.bytes.saturating_sub(ITEM_BYTES_MAX + name.len() + digests.len());
        let mut results = Vec::new();
        for at in from..count.unwrap_or(1) {
            let (id, job) = if count.is_some() {
                let position = children.map_or(at, |it| it.position_of(at as usize).into());
                let id = element_id(call.child, position.into());
                let is_own = |job: &&Job| self.array_of(job).is_some_and(|it| it.id == call.child);
                (id, child.and(self.jobs.get(&id)).map(|it| &**it).filter(is_own))
            } else {
                (call.child, child)
            };
            if !space.try_take(job) {
                break;
            }
            results.push(child_result(id, job).ok_or(CallReadError::Damaged(id))?);
        }
        Ok(CallResults { name, count, digests, from, results })
    }
}

/// Returns `None` if the child's output is unreadable.
fn child_result(id: JobId, child: Option<&Job>) -> Option<ChildResult> {
    let (result, status) = (Bytes::new(), ChildStatus::Purged);
    let purged = ChildResult { id, status, result, cut: false, error: None, exit_code: None };
    let Some(child) = child else { return Some(purged) };
    let status = match child.status {
        Status::Completed => ChildStatus::Completed,
        Status::Failed => ChildStatus::Failed,
        Status::Cancelled => ChildStatus::Cancelled,
        // It was retried below level 14, which has discarded the outcome that its parent read.
        Status::Pending | Status::Running => return Some(purged),
    };
    let view = child.add_output_to_view(child.view_here(false))?;
    let (result, cut) = (view.stdout(), view.is_stdout_cut());
    let error = view.error.filter(|_| status != ChildStatus::Completed);
    Some(ChildResult { id, status, result, cut, error, exit_code: view.exit_code })
}
