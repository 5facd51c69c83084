//! Keeps what a worker reports about an attempt that has already ended without its result.

use std::sync::Arc;

use crate::jobs::job::{ERROR_BYTES_MAX, Status, StatusUpdate, Verdict};
use crate::phrases::COMPLETED_LATE;
use crate::queue::apply::results::split_large_output_from_report;
use crate::queue::job::{End, truncate};
use crate::queue::job_extra::PAST_ERROR_BYTES_MAX;
use crate::queue::machine::Machine;
use crate::types::Level;

impl Machine {
    /// Adds a report's output and exit code to the job's last attempt, which was cancelled, lost
    /// or interrupted. The job's status does not change, and repeating the report changes nothing.
    pub(in crate::queue) fn record_late_report(&mut self, update: &StatusUpdate) {
        let job = self.jobs.get(&update.job).filter(|job| job.fence() == Some(update.fence));
        let Some(job) = job.filter(|_| self.level >= Level::RESILIENCE) else { return };
        let Verdict { completed, exit_code, .. } = update.verdict;
        let (short, kept) = split_large_output_from_report(job, update, self.level);
        let has_output = job.kept_output().is_some();
        if let Some(ending) = &job.ending {
            if ending.reported || has_output || !ending.printed.is_empty() {
                return;
            }
            let error = ending.error.as_deref().unwrap_or_default();
            let error = Some(with_late_completion_note(error, completed, ERROR_BYTES_MAX));
            let end = End { reported: false, error, ..End::reported(&short.verdict) };
            let ending = Arc::new(end.at(ending.order, ending.finished_ms));
            self.change_job(update.job, |job| job.ending = Some(ending));
        } else {
            let last = job.extra.as_ref().and_then(|extra| extra.past.back());
            let is_open = last.is_some_and(|past| past.fence == update.fence && !past.reported);
            if job.status != Status::Pending || has_output || !is_open {
                return;
            }
            self.change_job(update.job, |job| {
                job.with_extra(|extra| {
                    if let Some(past) = extra.past.back_mut() {
                        past.exit_code = exit_code;
                        past.error =
                            with_late_completion_note(&past.error, completed, PAST_ERROR_BYTES_MAX);
                    }
                });
            });
        }
        let verdict = kept.unwrap_or_else(|| update.verdict.clone());
        self.store_attempt_output(update.job, &Verdict { completed: false, ..verdict });
    }
}

/// Appends [`COMPLETED_LATE`] to an error if the attempt completed, shortening the error to fit.
fn with_late_completion_note(error: &str, completed: bool, bytes_max: usize) -> Box<str> {
    if !completed || COMPLETED_LATE.occurs_in(error) {
        return error.into();
    }
    let note = COMPLETED_LATE.text();
    [truncate(error, bytes_max - note.len()), note].concat().into()
}
