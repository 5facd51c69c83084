//! How the ends of attempts are told: together, and again until they are answered.

use std::time::Duration;

use crate::client::duty::{Ask, CALL_TIME, Duty};
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::retry::{PAUSE_MIN, Retry};
use crate::jobs::command::StatusUpdate;
use crate::wire::message::{BATCH_UPDATES_MAX, Refusal, Reply, Request};
use crate::wire::request::{BATCH_BYTES_MAX, update_bytes_max};

/// How long a leader may put off the reports of a former incarnation before the next one registers all the same.
/// Registering makes their jobs wait again, and the work has been for nothing.
pub(super) const REPORTS_FIRST: Duration = Duration::from_secs(10);

impl Duty {
    pub(super) fn reports_wait(&self) -> bool {
        !self.outbox.is_empty() || !self.reported.is_empty()
    }

    /// Reports the ends that wait, as many as fit into one request.
    pub(super) fn report(&mut self, now: Moment) {
        if self.outbox.is_empty() || !self.reporting.begin(now) {
            return;
        }
        let mut bytes = 0;
        while let Some(update) = self.outbox.front() {
            bytes += update_bytes_max(update);
            let is_full = self.reported.len() == BATCH_UPDATES_MAX || bytes > BATCH_BYTES_MAX / 2;
            if is_full && !self.reported.is_empty() {
                break;
            }
            self.reported.extend(self.outbox.pop_front());
        }
        let request = Request::BatchUpdateJobStatus(self.reported.clone());
        self.call(Ask::Report, request, CALL_TIME);
    }

    /// Hears what became of a report.
    pub(super) fn updated(&mut self, answer: Result<Reply, Error>, now: Moment) {
        let reported = std::mem::take(&mut self.reported);
        // Time without a leader does not count: when one is back, the reports must not race the registration.
        if answer.as_ref().is_err_and(|error| error.refusal().is_none()) {
            self.reports_first = now.after(REPORTS_FIRST);
        }
        match answer {
            Ok(Reply::Updated(results)) => {
                self.reporting = Retry::default();
                for (update, result) in reported.into_iter().zip(results) {
                    match result {
                        Ok(()) => self.finished += 1,
                        Err(refusal) => self.report_refused(update, &refusal, now),
                    }
                }
            }
            Err(error) if self.is_final(&error) => {
                log::error!("worker {}: {error}; its reports are dropped", self.profile.worker);
                self.reporting = Retry::default();
            }
            Ok(_) | Err(_) => {
                for update in reported.into_iter().rev() {
                    self.outbox.push_front(update);
                }
                self.reporting.failed(now, &mut self.rng);
            }
        }
    }

    fn report_refused(&mut self, update: StatusUpdate, refusal: &Refusal, now: Moment) {
        if refusal.is_retryable() || refusal.unknown {
            self.outbox.push_back(update);
            self.reporting = Retry::at(now.after(PAUSE_MIN));
        } else {
            // Somebody else has the job, or it was cancelled: the result does not count.
            log::info!(
                "worker {}: the end of job {} came to nothing: {refusal}",
                self.profile.worker,
                update.job
            );
        }
    }
}
