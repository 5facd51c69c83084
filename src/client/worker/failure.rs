//! The error by which a handler says what happens after its attempt.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::client::clock;
use crate::client::worker::redaction::redact;
use crate::jobs::job::Verdict;
use crate::jobs::next_step::NextStep;
#[cfg(feature = "json")]
use crate::wire::refusal::truncate;

/// Maximum length of a step's error. Even as escaped JSON, it fits into a saved value.
#[cfg(feature = "json")]
const STEP_ERROR_BYTES_MAX: usize = 8 << 10;

/// Maximum number of causes in a failure's message.
const CAUSES_MAX: usize = 16;

/// Any error type, a string, or a wrapper such as `anyhow::Error`.
type BoxError = Box<dyn Error + Send + Sync>;

/// A failed attempt, and what happens to its job next.
///
/// Any error or string converts to a `Failure` that leaves the decision to the job's `retries`, so
/// `?` works in a handler that returns a `Failure`. The message includes the error's causes. To
/// allow that conversion, `Failure` itself does not implement `Error` or `Display`. Two failures
/// are equal if they have the same message and ask for the same thing.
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
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    message: String,
    next: NextStep,
    origin: Origin,
}

/// Identifies a step's failure within its job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct StepRound {
    pub(super) name: String,
    pub(super) round: String,
}

/// Where a failure comes from.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The steps that have returned the failure, innermost first.
    pub(super) steps: Vec<StepRound>,
    /// The steps of the failures that were passed to [`Failure::caused_by`].
    pub(super) causes: BTreeSet<StepRound>,
    /// The library could not run or save a step, so no step's work has failed.
    #[cfg(feature = "json")]
    #[serde(skip)]
    pub(super) is_library: bool,
}

impl PartialEq for Failure {
    fn eq(&self, other: &Self) -> bool {
        self.message == other.message && self.next == other.next
    }
}

impl Eq for Failure {}

impl Failure {
    /// Creates an ordinary failure. The job is retried if it has retries left.
    #[must_use]
    pub fn new(error: impl Into<BoxError>) -> Self {
        let message = redact(&format_error_chain(&*error.into()));
        Self { message, next: NextStep::Usual, origin: Origin::default() }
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

    /// Makes a delayed retry run the step that returned `cause` again, although the job has gone on
    /// and so has saved that failure. Call this once for each such step. It has no effect without
    /// a delay, or if the handler does not return this failure.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use raftq::Failure;
    /// # #[cfg(feature = "json")]
    /// async fn sync(job: raftq::Context) -> Result<(), Failure> {
    ///     let Err(failure) = job.step("store", store).await else { return Ok(()) };
    ///     job.step("alert", alert).await?;
    ///     Err(Failure::retry_after(Duration::from_secs(60), "cannot store").caused_by(&failure))
    /// }
    /// # async fn store() -> Result<(), Failure> { Ok(()) }
    /// # async fn alert() -> Result<(), Failure> { Ok(()) }
    /// ```
    #[must_use]
    pub fn caused_by(mut self, cause: &Self) -> Self {
        self.origin.causes.extend(cause.origin.steps.iter().chain(&cause.origin.causes).cloned());
        self
    }

    pub(crate) fn with_next_step(self, next: NextStep) -> Self {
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

#[cfg(feature = "json")]
impl Failure {
    /// Restores a failure, whose message is already redacted.
    pub(super) fn from_parts(message: String, next: NextStep, origin: Origin) -> Self {
        Self { message, next, origin }
    }

    pub(super) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Marks the failure as a step's. The first attempt gets no more of it than can be saved.
    pub(super) fn returned_by(mut self, step: &StepRound) -> Self {
        let message = super::redaction::redact_cards_and_keys(&self.message);
        self.message = truncate(&message, STEP_ERROR_BYTES_MAX).into();
        if !self.origin.steps.contains(step) {
            self.origin.steps.push(step.clone());
        }
        self
    }

    pub(super) fn into_library_error(mut self) -> Self {
        self.origin.is_library = true;
        self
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
    use crate::client::inputs::InputSource;
    use crate::client::worker::context::{Context, Lease};
    use crate::jobs::job::Body;
    use crate::jobs::job::attempt::{Attempt, JobDetails};
    use crate::types::{Fence, JobId, QueueName};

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
            let assignment = Attempt {
                id: JobId([1; 16]),
                queue: QueueName::default(),
                attempt: number,
                fence: Fence(7),
                timeout_ms: None,
                body: Body::Payload(bytes::Bytes::new()),
                setup: None,
                clean: false,
                details: JobDetails { retries: 2, retries_left: 2, ..JobDetails::NONE },
            };
            let (inputs, wake) =
                (InputSource::Fixed([].into()), futures::channel::mpsc::channel(1).0);
            let (job, _handle) = Context::new(&assignment, inputs, Lease::default(), wake);
            assert_eq!(
                failure.clone().enforce_retry_limit_on_retry_after(&job).next_step(),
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
