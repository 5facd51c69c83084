//! Keeps large results and the output of failed attempts, and retains the inputs of unfinished
//! and failed jobs.
//!
//! Inputs are retained lazily. When retention reaches a job that has a reader, the job leaves the
//! retention indexes instead of being purged. It returns to them after the reader has finished.
//! Each entry moves a bounded number of jobs, so a batch may have any size.
//!
//! From [`Level::RESILIENCE`] on, a failed reader keeps its inputs until it is purged. That can
//! take months, so those inputs are *evicted* if an unfinished reader needs their space.
//!
//! From [`Level::ELEMENTS`] on, the readers of an array are also readers of its elements. An
//! element without a reader may become a spare (`arrays/spares.rs`), which yields to inputs.
//!
//! A parent is the reader of its children. From [`Level::CALLS`] on, the budget does not apply
//! while it is unfinished.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::command::StatusUpdate;
use crate::jobs::job::{OUTPUT_BYTES_MAX, Status, Verdict};
use crate::jobs::output_layout::Layout;
use crate::queue::index::relations::InputUse;
use crate::queue::index::results::RetainedResults;
use crate::queue::index::sorted_map::min_of_options;
use crate::queue::job::{Ending, Job};
use crate::queue::kept_output::KeptOutput;
use crate::queue::machine::Machine;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Level};

/// The part of a job's state that the indexes of related jobs depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) struct DependentState {
    usage: InputUse,
    /// The reader of a retained job, or the array of a spare.
    retained_for: Option<JobId>,
    is_spare: bool,
}

impl DependentState {
    #[inline]
    pub(in crate::queue) fn from_job(job: &Job) -> Option<Self> {
        job.extra.as_ref()?;
        let (usage, array) = (InputUse::from_job(job), job.retaining_array_id());
        let (retained_for, is_spare) = (array.or(job.retaining_dependent_id()), array.is_some());
        let has_state = usage != InputUse::Done || retained_for.is_some() || job.is_array();
        has_state.then_some(Self { usage, retained_for, is_spare })
    }
}

impl Job {
    /// Returns the reader for which this job is retained past its retention limit.
    pub(in crate::queue) fn retaining_dependent_id(&self) -> Option<JobId> {
        self.extra.as_ref()?.retained_for.as_deref().copied()
    }

    /// Returns whether the job is unfinished and may have inputs.
    pub(crate) fn is_unfinished_with_inputs(&self) -> bool {
        !self.status.is_final() && self.has_inputs()
    }

    /// Returns whether the job is a dependent or a callback.
    pub(crate) fn has_inputs(&self) -> bool {
        self.asked().is_some_and(|it| it.hold || !it.after.is_empty())
    }

    /// Returns whether the job is a dependent, a callback or a child.
    pub(in crate::queue) fn links_to_other_jobs(&self) -> bool {
        self.asked().is_some_and(|it| it.hold || !it.after.is_empty() || it.parent().is_some())
    }

    pub(in crate::queue) fn drop_kept_output(&mut self) {
        if self.kept_output().is_some() {
            self.with_extra(|extra| extra.output = None);
        }
    }
}

/// Returns a report whose output fits in an ending. If the job's `keep_output` requires a change,
/// also returns the verdict with the output that the job keeps. A failure's ending keeps the end of
/// a large output, so that its cause is known without a read from disk.
pub(super) fn split_large_output_from_report<'a>(
    job: &Job,
    update: &'a StatusUpdate,
    level: Level,
) -> (Cow<'a, StatusUpdate>, Option<Verdict>) {
    let limit = job.options().output_limit();
    if job.options().keep_output.is_none()
        || update.verdict.output_fits(limit.min(OUTPUT_BYTES_MAX))
    {
        return (Cow::Borrowed(update), None);
    }
    let kept = update.verdict.clone().truncated_to(limit);
    let mut update = StatusUpdate { verdict: kept.clone(), ..update.clone() };
    if !kept.completed && level >= Level::ERROR_SUMMARIES {
        update.verdict = update.verdict.truncated_to(OUTPUT_BYTES_MAX);
    } else if kept.output.len() > OUTPUT_BYTES_MAX {
        let verdict = &mut update.verdict;
        (verdict.output, verdict.layout, verdict.output_cut) = (Bytes::new(), Layout::NONE, true);
    }
    (Cow::Owned(update), Some(kept))
}

impl Machine {
    /// Keeps the output of an attempt that has just ended, unless the job's ending has all of it.
    pub(super) fn store_attempt_output(&mut self, id: JobId, verdict: &Verdict) {
        let is_large = verdict.output.len() > OUTPUT_BYTES_MAX;
        if verdict.completed && !is_large || verdict.output.is_empty() {
            return;
        }
        let Some(job) = self.jobs.get(&id).filter(|_| self.level >= Level::RESULTS) else { return };
        let output = if job.status == Status::Pending {
            let kept = verdict.clone().truncated_to(job.options().output_limit());
            self.keep_or_omit_retry_output(&kept.output, &kept.layout, kept.output_cut)
        } else if is_large && job.options().keep_output.is_some() {
            KeptOutput::new(&verdict.output, &verdict.layout, verdict.output_cut)
        } else {
            return;
        };
        self.change_job(id, |job| job.with_extra(|extra| extra.output = Some(Arc::new(output))));
    }

    /// Returns the output that a finished job shows after a manual retry.
    pub(super) fn output_after_retry(&self, job: &Job) -> Option<Arc<KeptOutput>> {
        if let Some(output) = job.extra.as_ref().and_then(|extra| extra.output.as_ref()) {
            let has_room = self.has_room_for_retry_output(output.bytes.len());
            return Some(if has_room {
                Arc::clone(output)
            } else {
                Arc::new(omitted_output_marker())
            });
        }
        let has_output = |it: &&Ending| self.level >= Level::RESULTS && !it.output().is_empty();
        let ending = job.ending.as_deref().filter(has_output)?;
        let output = Bytes::copy_from_slice(ending.output());
        Some(Arc::new(self.keep_or_omit_retry_output(&output, &ending.layout(), ending.output_cut)))
    }

    fn keep_or_omit_retry_output(
        &self,
        output: &Bytes,
        layout: &Layout,
        is_cut: bool,
    ) -> KeptOutput {
        match self.has_room_for_retry_output(output.len()) {
            true => KeptOutput::new(output, layout, is_cut),
            false => omitted_output_marker(),
        }
    }

    /// Pending jobs cannot be purged, so their outputs share a budget. It is as large as that of
    /// failed jobs.
    fn has_room_for_retry_output(&self, bytes: usize) -> bool {
        let budget = self.limits.dead_bytes_max.min(self.limits.finished_memory_bytes_max());
        self.indexes.retained_results().retry_output_bytes() + bytes as u64 <= budget
    }

    /// Retains a finished job if it has a reader and the budget allows it. Returns whether the job
    /// must not be purged yet. To make room, one call evicts at most one job, and the caller comes
    /// back to this job later.
    pub(super) fn try_retain_for_dependent(&mut self, id: JobId) -> bool {
        let job = self.jobs.get(&id).filter(|job| job.status.is_final());
        let Some(job) = job.filter(|_| self.level >= Level::RESULTS) else { return false };
        if let parent @ Some(_) = self.parent_that_keeps(job) {
            self.set_retaining_dependent(id, parent);
            return true;
        }
        let unfinished = self.find_dependent_in_state(job, InputUse::Unfinished);
        let failed = || {
            self.find_dependent_in_state(job, InputUse::Failed)
                .filter(|_| self.keeps_inputs_for_retries())
        };
        let Some(reader) = unfinished.or_else(failed) else { return false };
        if self.indexes.retained_results().can_retain(job, &self.limits) {
            self.set_retaining_dependent(id, Some(reader));
            return true;
        }
        let may_evict_input =
            unfinished.is_some() && RetainedResults::fits_budget_alone(job, &self.limits);
        let may_evict_spare = may_evict_input
            || self.indexes.retained_results().fits_after_evicting_elements(job, &self.limits);
        may_evict_spare && self.evict_oldest_retained_element()
            || may_evict_input && self.purge_or_transfer_retained_input()
    }

    /// Returns whether failed jobs keep their inputs.
    fn keeps_inputs_for_retries(&self) -> bool {
        self.level >= Level::RESILIENCE
    }

    /// Returns whether retention spares a job's inputs, as far as the budget allows.
    pub(crate) fn keeps_inputs_of(&self, job: &Job) -> bool {
        job.is_unfinished_with_inputs()
            || InputUse::from_job(job) == InputUse::Failed && self.keeps_inputs_for_retries()
    }

    /// Returns a job with this use that has `job`, or the array of `job`, as an input.
    fn find_dependent_in_state(&self, job: &Job, usage: InputUse) -> Option<JobId> {
        let keeps_elements = self.level >= Level::ELEMENTS;
        let of_array = || self.find_direct_dependent(self.array_of(job)?, usage);
        self.find_direct_dependent(job, usage).or_else(|| keeps_elements.then(of_array)?)
    }

    fn find_direct_dependent(&self, job: &Job, usage: InputUse) -> Option<JobId> {
        let callback = job.batch().and_then(|(callback, _)| self.jobs.get(&callback));
        let callback = callback.filter(|it| {
            it.sequence < job.sequence && it.members().is_some() && InputUse::from_job(it) == usage
        });
        let parent = || {
            let parent = self.parent_of(job).filter(|_| !is_planted(Bug::ChildSubmittedTwice));
            parent.filter(|it| InputUse::from_job(it) == usage).map(|it| it.id)
        };
        callback
            .map(|it| it.id)
            .or_else(|| self.relations.last_dependent(job, usage))
            .or_else(parent)
    }

    /// Returns a job that is retained for a failed reader.
    fn input_retained_for_failed_dependent(&self) -> Option<&Arc<Job>> {
        let reader = self
            .relations
            .first_failed_job_keeping_inputs()
            .filter(|_| self.keeps_inputs_for_retries())?;
        self.jobs.get(&self.indexes.retained_results().oldest_job_retained_for(reader)?)
    }

    /// Purges an input of a failed reader, or passes it on to an unfinished reader. Returns `false`
    /// if there is no such input.
    fn purge_or_transfer_retained_input(&mut self) -> bool {
        let Some(job) = self.input_retained_for_failed_dependent() else { return false };
        let (id, is_dead) = (job.id, job.status == Status::Failed);
        if let reader @ Some(_) = self.find_dependent_in_state(job, InputUse::Unfinished) {
            self.set_retaining_dependent(id, reader);
        } else {
            self.purge_finished(id);
            self.dead_dropped += u64::from(is_dead);
        }
        true
    }

    /// Returns a reader that no longer needs the jobs that are retained for it.
    fn next_job_with_unneeded_inputs(&self) -> Option<JobId> {
        let failed = self
            .relations
            .first_failed_job_keeping_inputs()
            .filter(|_| !self.keeps_inputs_for_retries());
        min_of_options(failed, self.relations.first_done_job_keeping_inputs())
    }

    /// Returns whether [`Machine::release_retained_inputs`] has work to do.
    pub(in crate::queue) fn has_inputs_to_release(&self) -> bool {
        self.next_job_with_unneeded_inputs().is_some()
            || self.evictable_element().is_some()
            || self.indexes.retained_results().exceeds_budget(&self.limits)
                && self.input_retained_for_failed_dependent().is_some()
    }

    /// Returns jobs whose readers have finished to the retention indexes, and then evicts excess
    /// spares, and inputs that exceed a lowered budget. Handles at most `most` jobs.
    pub(super) fn release_retained_inputs(&mut self, most: usize) {
        for _ in 0..most {
            if let Some(reader) = self.next_job_with_unneeded_inputs() {
                let id = self.indexes.retained_results().oldest_job_retained_for(reader);
                self.set_retaining_dependent(id.expect("a listed reader has a retained job"), None);
            } else if let Some(id) = self.evictable_element() {
                self.evict_retained_element(id);
            } else if !(self.indexes.retained_results().exceeds_budget(&self.limits)
                && self.purge_or_transfer_retained_input())
            {
                return;
            }
        }
    }

    pub(in crate::queue) fn set_retaining_dependent(&mut self, id: JobId, reader: Option<JobId>) {
        self.change_job(id, |job| {
            job.with_extra(|extra| extra.retained_for = reader.map(Box::new))
        });
    }

    /// Updates the indexes of related jobs after a job was added, changed or purged.
    pub(in crate::queue) fn on_dependent_state_change(
        &mut self,
        id: JobId,
        before: Option<DependentState>,
        now: Option<DependentState>,
    ) {
        let readers = [before, now].into_iter().flatten().filter_map(|state| state.retained_for);
        for reader in readers.chain([id]) {
            let has_retained =
                self.indexes.retained_results().oldest_job_retained_for(reader).is_some();
            let usage =
                || self.jobs.get(&reader).map_or(InputUse::Done, |job| InputUse::from_job(job));
            self.relations.set_retained_input_use(reader, has_retained.then(usage));
            self.relations
                .set_has_orphaned_elements(reader, self.has_orphaned_retained_elements(reader));
        }
    }
}

/// Returns the marker for output that was not kept.
fn omitted_output_marker() -> KeptOutput {
    KeptOutput::new(&Bytes::new(), &Layout::NONE, true)
}
