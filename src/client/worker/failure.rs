//! The error by which a handler says what happens after its attempt.

use std::error::Error;
use std::time::Duration;

use crate::client::clock;
use crate::client::worker::redaction::redact;
use crate::jobs::job::Verdict;
use crate::jobs::next_step::NextStep;

/// Maximum number of causes in a failure's message.
const CAUSES_MAX: usize = 16;

/// Any error type, a string, or a wrapper such as `anyhow::Error`.
type BoxError = Box<dyn Error + Send + Sync>;

/// A failed attempt, and what happens to its job next.
///
/// Any error or string converts to a `Failure` that leaves the decision to the job's `retries`, so
/// `?` works in a handler that returns a `Failure`. The message includes the error's causes. To
/// allow that conversion, `Failure` itself does not implement `Error` or `Display`.
///
/// ```
/// use std::time::Duration;
///
/// use raftq::Failure;
///
/// fn check(status: &str) -> Result<&'static str, Failure> {
///     match status.parse::<u16>()? {
///         200 => Ok("charged"),
///         402 => Err(Failure::final_("card declined")),
///         429 => Err(Failure::hold_group(Duration::from_secs(30), "too many requests")),
///         other => Err(Failure::new(format!("status {other}"))),
///     }
/// }
/// # assert_eq!(check("402").unwrap_err().message(), "card declined");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    message: String,
    next: NextStep,
}

impl Failure {
    /// Creates an ordinary failure. The job is retried if it has retries left.
    #[must_use]
    pub fn new(error: impl Into<BoxError>) -> Self {
        Self { message: redact(&format_error_chain(&*error.into())), next: NextStep::Usual }
    }

    /// Fails the job now, even if it has retries left.
    #[must_use]
    pub fn final_(error: impl Into<BoxError>) -> Self {
        Self { next: NextStep::Final, ..Self::new(error) }
    }

    /// Runs the job again after `delay`. Up to 1000 such retries use no attempt. A delay of more
    /// than 30 days makes this an ordinary failure, whose message says why.
    #[must_use]
    pub fn retry_after(delay: Duration, error: impl Into<BoxError>) -> Self {
        Self::with_retry_delay(delay, false, error)
    }

    /// Like [`Failure::retry_after`], and no other job of the same group starts during the delay.
    /// If the job has no group, only the job waits.
    #[must_use]
    pub fn hold_group(delay: Duration, error: impl Into<BoxError>) -> Self {
        Self::with_retry_delay(delay, true, error)
    }

    /// Makes a delayed retry use up one of the job's `retries`. If none is left, the job fails.
    ///
    /// ```
    /// # use std::time::Duration;
    /// let failure = raftq::Failure::retry_after(Duration::from_secs(60), "status 503").counts();
    /// ```
    #[must_use]
    pub fn counts(self) -> Self {
        Self { next: self.next.with_delay_counted_as_retry(true).unwrap_or(self.next), ..self }
    }

    pub(super) fn with_next_step(self, next: NextStep) -> Self {
        Self { next, ..self }
    }

    /// Returns what the worker reports. An oversized message is truncated.
    pub(super) fn into_report(self) -> (Verdict, NextStep) {
        (Verdict::failed(self.message), self.next)
    }

    fn with_retry_delay(delay: Duration, hold_group: bool, error: impl Into<BoxError>) -> Self {
        match NextStep::from_keys(false, Some(clock::ceil_ms(delay)), hold_group) {
            Ok(next) => Self { next, ..Self::new(error) },
            Err(why) => Self::new(format!("{why}; {}", format_error_chain(&*error.into()))),
        }
    }

    /// Returns the text that becomes the attempt's error. Recognizable credentials, such as a
    /// password in a URL, are replaced with `(hidden)`.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn next_step(&self) -> NextStep {
        self.next
    }
}

impl<E: Into<BoxError>> From<E> for Failure {
    fn from(error: E) -> Self {
        let error = error.into();
        // Every retry would get the same outcome.
        #[cfg(feature = "json")]
        if error.is::<crate::client::worker::call_error::CallError>() {
            return Self::final_(error);
        }
        Self::new(error)
    }
}

/// Formats an error as `error: cause: root cause`.
fn format_error_chain(error: &(dyn Error + 'static)) -> String {
    let mut message = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).take(CAUSES_MAX) {
        let cause = cause.to_string();
        // Many errors already show their cause.
        if !message.ends_with(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::job::Job;
    use crate::client::worker::test_attempt::TestAttempt;

    #[derive(Debug, thiserror::Error)]
    enum Nested {
        #[error("cannot charge")]
        Silent(#[source] BoxError),
        #[error("request failed: {0}")]
        Verbose(#[source] BoxError),
    }

    #[test]
    fn counted_hold_group_failure_is_final_at_the_retry_limit_on_older_clusters() {
        let failure = Failure::hold_group(Duration::from_millis(7), "busy").counts().counts();
        assert_eq!(failure.next_step(), NextStep::CountedHoldGroup(7));
        for (number, expected) in [(2, NextStep::HoldGroup(7)), (3, NextStep::Final)] {
            let attempt = TestAttempt::new(Job::payload("mail", "").retries(2)).unwrap();
            let attempt = attempt.attempt(number);
            assert_eq!(
                failure.clone().enforce_retry_limit_on_retry_after(&attempt.context()).next_step(),
                expected
            );
        }
    }

    #[test]
    fn failure_message_includes_each_error_source_once() {
        let error =
            || Nested::Silent(Nested::Verbose(Nested::Silent("reset".into()).into()).into());
        let expected = "cannot charge: request failed: cannot charge: reset";
        assert_eq!(Failure::from(error()).message(), expected);
        assert_eq!(Failure::final_(error()).message(), expected);
    }
}
