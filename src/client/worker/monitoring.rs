//! Reports failed attempts and outages to the application's log, and thereby to its monitoring.

use std::time::Duration;

use log::Level;

use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::client::worker::context::Context;
use crate::client::worker_protocol::CallTag;
use crate::jobs::next_step::NextStep;
use crate::jobs::terminal::replace_control_chars;

/// Minimum time between two warnings about an outage.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Logs a failed attempt: as an error if the job fails with it, and otherwise as a warning.
pub(super) fn log_failure(job: &Context, error: &str, next: NextStep) {
    if next != NextStep::Final && job.step_tracker().suspension_state().open_wait_name().is_some() {
        // The cluster turns this failure into the wait.
        return;
    }
    let (level, text) = describe_failure(job, error, next);
    log::log!(level, "{}", replace_control_chars(&text));
}

fn describe_failure(job: &Context, error: &str, next: NextStep) -> (Level, String) {
    let (id, attempt) = (job.id(), job.attempt());
    let name = job.meta().get("task").unwrap_or(job.queue().as_str());
    let is_last = next == NextStep::Final || (next == NextStep::Usual && job.retries_left() == 0);
    match is_last || job.is_at_most_once() {
        true => (Level::Error, format!("job {id} ({name}) failed in attempt {attempt}: {error}")),
        false => (
            Level::Warn,
            format!("job {id} ({name}) will be retried after attempt {attempt}: {error}"),
        ),
    }
}

/// Warns while a worker cannot register or report. The worker retries both without limit, so it
/// would otherwise look idle.
#[derive(Debug, Default)]
pub(super) struct OutageWarnings {
    quiet_until: Moment,
}

impl OutageWarnings {
    /// Returns the warning for a failed call, if one is due.
    pub(super) fn throttled_warning(
        &mut self,
        tag: CallTag,
        error: &Error,
        now: Moment,
    ) -> Option<String> {
        let is_report = tag == CallTag::Report;
        let is_outage = error.refusal().is_none() || error.is_retryable();
        if !(is_report || matches!(tag, CallTag::Register { .. }))
            || !is_outage
            || now < self.quiet_until
        {
            return None;
        }
        self.quiet_until = now.after(WARNING_INTERVAL);
        let action = if is_report { "report its results" } else { "reach the cluster" };
        Some(format!("the worker cannot {action}, and keeps trying: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::job::Job;
    use crate::client::worker::test_attempt::TestAttempt;
    use crate::types::Fence;

    #[test]
    fn only_a_final_job_failure_is_logged_as_an_error() {
        let job = || Job::payload("mail", "").meta("task", "send");
        for (job, attempt, next, expected) in [
            (job().retries(1), 1, NextStep::Usual, Level::Warn),
            (job().retries(1), 2, NextStep::Usual, Level::Error),
            (job().retries(1), 1, NextStep::Final, Level::Error),
            (job(), 1, NextStep::HoldGroup(1000), Level::Warn),
            (job().at_most_once(), 1, NextStep::HoldGroup(1000), Level::Error),
        ] {
            let attempt = TestAttempt::new(job).unwrap().attempt(attempt);
            let (level, text) = describe_failure(&attempt.context(), "refused", next);
            assert_eq!(level, expected, "{text}");
            assert!(text.starts_with(&format!("job {} (send) ", attempt.context().id())), "{text}");
            assert!(text.ends_with(": refused"), "{text}");
        }
    }

    #[test]
    fn an_outage_is_reported_every_thirty_seconds() {
        let (mut warnings, error) = (OutageWarnings::default(), Error::NoLeader(Box::default()));
        assert_eq!(
            warnings.throttled_warning(CallTag::Progress { fence: Fence(1) }, &error, Moment(0)),
            None
        );
        let warning = warnings.throttled_warning(CallTag::Report, &error, Moment(0)).unwrap();
        assert!(warning.starts_with("the worker cannot report its results"), "{warning}");
        assert_eq!(warnings.throttled_warning(CallTag::Report, &error, Moment(29_999)), None);
        assert!(warnings.throttled_warning(CallTag::Report, &error, Moment(30_000)).is_some());
    }
}
