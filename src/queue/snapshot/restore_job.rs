//! Checks and converts the parts of a job's record in an image.

use std::collections::BTreeSet;

use crate::jobs::intake::{NOTE_BYTES_MAX, PERCENT_MAX, Progress};
use crate::jobs::job::error_summary::SUMMARY_BYTES_MAX;
use crate::jobs::job::{ERROR_BYTES_MAX, OUTPUT_BYTES_MAX, PAST_MAX, Status};
use crate::jobs::options::{Options, RETRIES_MAX};
use crate::queue::constraints::Constraints;
use crate::queue::job;
use crate::queue::job::{Ending, Job, Run};
use crate::queue::job_extra::{Extra, PAST_ERROR_BYTES_MAX, Past};
use crate::queue::machine::Machine;
use crate::queue::snapshot::image::{
    COUNTER_MAX, EndingRecord, ExtraRecord, ImageError, PastRecord, RunRecord,
};
use crate::types::{ASSIGNMENTS_PER_ENTRY_MAX, Fence, Level, WorkerId};

/// Checks that a job is consistent with the state restored so far.
pub(in crate::queue) fn check_job_consistent(
    machine: &Machine,
    job: &Job,
) -> Result<(), &'static str> {
    if job.attempt == 0 || job.attempts_used() == 0 {
        return Err("no attempt");
    }
    if job.sequence >= machine.next_sequence {
        return Err("a sequence number that was never assigned");
    }
    let extra = job.extra.as_deref();
    let waits = extra.map_or(0, |extra| extra.waits);
    let named = job.options().after.as_slice().len();
    if waits.checked_shr(named.try_into().unwrap_or(u32::MAX)).is_some_and(|rest| rest != 0) {
        return Err("a dependency that is not in its `after` option");
    }
    if job.members().is_some() != job.options().hold {
        return Err("batch counts without the `hold` option, or `hold` without batch counts");
    }
    if job.is_held_by_array_limit()
        && (job.status != Status::Pending || machine.level < Level::ARRAY_RESULTS)
    {
        return Err("an impossible wait for a place in its array");
    }
    let has_run = matches!(job.status, Status::Running | Status::Completed);
    if has_run && extra.is_some_and(Extra::is_tied_up) {
        return Err("started although it is waiting for other jobs");
    }
    if job.ending.is_some() != job.status.is_final() {
        return Err("a result that does not match its status");
    }
    if let Some(ending) = &job.ending
        && (ending.order >= machine.next_finish_order
            || machine.indexes.finished().contains_key(&ending.order)
            || machine.indexes.dead().contains_key(&ending.order))
    {
        return Err("an invalid or duplicate position in finish order");
    }
    if job.status != Status::Running {
        return Ok(());
    }
    let Some(run) = &job.run else { return Err("no worker although it is running") };
    if machine.leases.detachment(job.id).is_some() {
        return Ok(());
    }
    let holds = machine.registry.get(&run.worker).is_some_and(|worker| {
        let is_adopted = worker.incarnation != run.incarnation;
        (!is_adopted || machine.worker_supports_leases(&worker.id))
            && machine.can_hold(worker, job)
            && worker.takes(&job.class())
            && worker.last_assigned >= run.fence
            && !worker.running.contains_key(&run.fence)
    });
    if holds { Ok(()) } else { Err("a worker that cannot be running it") }
}

/// Decodes parts of a job, interning worker names.
pub(super) trait SharedNames {
    fn intern_name(&mut self, machine: &Machine, name: &str) -> Result<WorkerId, ImageError>;

    fn decode_run(&mut self, machine: &Machine, it: &RunRecord<'_>) -> Result<Run, ImageError>;

    fn decode_extra(
        &mut self,
        machine: &Machine,
        it: &ExtraRecord<'_>,
    ) -> Result<Extra, ImageError>;
}

impl SharedNames for BTreeSet<WorkerId> {
    fn intern_name(&mut self, machine: &Machine, name: &str) -> Result<WorkerId, ImageError> {
        let name = WorkerId::new(name).map_err(|error| inconsistency_error(&error.to_string()))?;
        Ok(match machine.registry.get(&name) {
            Some(worker) => worker.id.clone(),
            None => {
                self.insert(name.clone());
                self.get(&name).cloned().unwrap_or(name)
            }
        })
    }

    fn decode_extra(
        &mut self,
        machine: &Machine,
        it: &ExtraRecord<'_>,
    ) -> Result<Extra, ImageError> {
        let summary_max =
            if machine.level < Level::ERROR_SUMMARIES { 0 } else { SUMMARY_BYTES_MAX };
        let is_long = |past: &PastRecord<'_>| {
            past.error.len() > PAST_ERROR_BYTES_MAX
                || past.summary.is_some_and(|it| !(1..=summary_max).contains(&it.len()))
        };
        if it.past.len() > PAST_MAX || it.past.iter().any(is_long) {
            return Err(inconsistency_error("a job's past attempts are too many or too long"));
        }
        let progress = it.progress.map(|(percent, note, at_ms)| Progress {
            percent,
            note: note.into(),
            at_ms,
        });
        let is_far = |it: &Progress| it.percent > PERCENT_MAX || it.note.len() > NOTE_BYTES_MAX;
        if it.put_off > RETRIES_MAX || progress.as_ref().is_some_and(is_far) {
            return Err(inconsistency_error("a job's progress or retry count is out of bounds"));
        }
        let past = it.past.iter().map(|past| {
            Ok(Past {
                attempt: past.attempt,
                worker: past.worker.map(|name| self.intern_name(machine, name)).transpose()?,
                fence: past.fence,
                started_ms: past.started_ms,
                ended_ms: past.ended_ms,
                reported: past.reported,
                exit_code: past.exit_code,
                error: Box::from(past.error),
                summary: past.summary.map(Box::from),
            })
        });
        let extra = Extra {
            past: past.collect::<Result<_, ImageError>>()?,
            options: it.options.clone().and_then(Options::shared),
            held_ms: it.held_ms,
            expires_ms: it.expires_ms,
            forgiven: it.forgiven,
            put_off: it.put_off,
            progress: progress.map(Box::new),
            waits: it.waits,
            members: it.members.map(Box::new),
            interrupted: it.interrupted.unwrap_or_default(),
            constraints: Some(Box::new(Constraints {
                children_from: it.children_from.flatten(),
                family: it.family.unwrap_or_default(),
                ..it.constraints.flatten().unwrap_or_default()
            }))
            .filter(|it| **it != Constraints::default()),
            output: None,
            retained_for: None,
            usage: it.usage.as_deref().unwrap_or_default().into(),
            checkpoints: None,
            signals: None,
            has_stale_inputs: it.has_stale_inputs.unwrap_or_default(),
            submitted: it.submitted.clone().flatten(),
        };
        if it.has_stale_inputs.is_some() && machine.level < Level::PLACEMENT
            || it.children_from.is_some() && machine.level < Level::CHILDREN
            || it.family.is_some() && machine.level < Level::CALLS
        {
            return Err(inconsistency_error("a job's record needs a higher feature level"));
        }
        let usage_max = if machine.level < Level::RESILIENCE { 0 } else { PAST_MAX + 1 };
        if extra.usage.len() > usage_max {
            return Err(inconsistency_error("a job has too many records of usage"));
        }
        let is_unfit = |it: Constraints| {
            let level = if it.line.is_shared { Level::PLACEMENT } else { Level::ORDERING };
            it == Constraints::default() || machine.level < level
        };
        if it.constraints.flatten().is_some_and(is_unfit) {
            return Err(inconsistency_error(
                "a job's constraints are empty, or need a higher feature level",
            ));
        }
        if it
            .members
            .is_some_and(|it| it.open | it.completed | it.failed | it.cancelled > COUNTER_MAX)
        {
            return Err(inconsistency_error("a batch's job count is out of bounds"));
        }
        if extra.is_empty() {
            return Err(inconsistency_error("a job has an empty record of extra fields"));
        }
        Ok(extra)
    }

    fn decode_run(&mut self, machine: &Machine, it: &RunRecord<'_>) -> Result<Run, ImageError> {
        let worker = self.intern_name(machine, it.worker)?;
        if !is_issued_fence(machine, it.fence) {
            return Err(inconsistency_error("a job has a fence that was never issued"));
        }
        if !machine.is_possible_choice(it.chosen) {
            return Err(inconsistency_error("a worker was chosen without a free slot"));
        }
        Ok(Run {
            worker,
            incarnation: it.incarnation,
            fence: it.fence,
            started_ms: it.started_ms,
            chosen: it.chosen,
        })
    }
}

pub(super) fn decode_ending(it: &EndingRecord<'_>) -> Result<Ending, ImageError> {
    let error_bytes = it.error.map_or(0, str::len);
    if it.output.len() > OUTPUT_BYTES_MAX || error_bytes > ERROR_BYTES_MAX {
        return Err(inconsistency_error("a job's output or error is too long"));
    }
    if !it.layout.fits(it.output.len()) {
        return Err(inconsistency_error("a job's output layout does not fit its output"));
    }
    let (printed, layout_bytes) = job::pack_output(it.output, &it.layout);
    Ok(Ending {
        order: it.order,
        finished_ms: it.finished_ms,
        reported: it.reported,
        exit_code: it.exit_code,
        output_cut: it.output_cut,
        error: it.error.map(Box::from),
        content: job::ending_content(&printed, it.error),
        printed,
        layout_bytes,
    })
}

pub(super) fn inconsistency_error(what: &str) -> ImageError {
    ImageError::Contradiction(what.into())
}

/// Returns whether an applied entry could have issued this fence.
pub(super) fn is_issued_fence(machine: &Machine, fence: Fence) -> bool {
    fence.0 / ASSIGNMENTS_PER_ENTRY_MAX <= machine.applied.0
}
