//! Runs a handler in a unit test, without a cluster.

#[cfg(feature = "json")]
pub(super) mod failures;
#[cfg(feature = "json")]
mod retries;
#[cfg(feature = "json")]
pub(super) mod signals;
#[cfg(all(test, feature = "json"))]
mod tests;

use bytes::Bytes;
use futures::channel::mpsc;

use crate::client::error::Error;
use crate::client::inputs::InputSource;
use crate::client::job::{Job, new_id};
use crate::client::moment::Moment;
use crate::client::worker::context::{Abandoned, Context, ContextHandle, Lease};
use crate::jobs::dependencies::inputs::Input;
use crate::jobs::job::attempt::{Attempt, JobDetails};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::resources::Resource;
use crate::types::Fence;

/// An attempt of a job that exists only in a test. It provides the [`Context`] for calling a
/// handler directly, and takes the worker's place.
///
/// ```
/// use raftq::{Abandoned, Job, TestAttempt};
///
/// let mut attempt = TestAttempt::new(Job::payload("mail", "").retries(3))?.attempt(4);
/// let job = attempt.context();
/// assert_eq!(job.retries_left(), 0);
///
/// job.progress(50, "sending");
/// assert_eq!(attempt.take_progress(), Some((50, "sending".into())));
///
/// attempt.abandon(Abandoned::Cancelled);
/// assert!(job.is_cancelled());
/// # Ok::<(), raftq::Error>(())
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct TestAttempt {
    job: NewJob,
    inputs: Vec<Input>,
    context: Context,
    /// `None` once the attempt is abandoned.
    handle: Option<ContextHandle>,
    /// The number of earlier attempts that have used no retry, or whose retries were restored.
    forgiven: u32,
    /// The failure that [`TestAttempt::run`] has returned.
    #[cfg(feature = "json")]
    reported: Option<crate::client::worker::failure::Failure>,
}

impl TestAttempt {
    /// Creates the first attempt of `job`. The context has the job's id, queue, group, metadata,
    /// retries, timeout and result limit.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the job is invalid.
    pub fn new(job: Job) -> Result<Self, Error> {
        Ok(Self::start(job.into_new()?, 1, 0, Vec::new()))
    }

    /// Sets the attempt number, which starts at 1. The fence has the same value. Saved steps,
    /// failures and cursors are kept, so calling the handler again tests how it resumes. Signals
    /// and timeouts are kept too, and a sleep or wait that has suspended the job reaches its
    /// deadline. Progress and a wake-up restore the job's retries, as in a cluster.
    #[must_use]
    pub fn attempt(self, number: u32) -> Self {
        #[cfg(feature = "json")]
        let forgiven = self.end_attempt();
        #[cfg(not(feature = "json"))]
        let forgiven = self.forgiven;
        Self::start(self.job, number, forgiven, self.inputs).resume_from(&self.context)
    }

    /// Sets the results of the job's inputs, all of which have completed.
    #[must_use]
    pub fn inputs<R: Into<Bytes>>(self, results: impl IntoIterator<Item = R>) -> Self {
        let input = |result: R| Input {
            id: new_id(),
            status: Status::Completed,
            exit_code: None,
            error: None,
            result: result.into(),
            cut: false,
            is_array: false,
        };
        let inputs = results.into_iter().map(input).collect();
        let number = self.context.attempt();
        Self::start(self.job, number, self.forgiven, inputs).resume_from(&self.context)
    }

    /// Returns the value of a saved step or cursor.
    ///
    /// # Panics
    /// Panics if the value does not match `T`.
    #[cfg(feature = "json")]
    #[must_use]
    pub fn saved<T: serde::de::DeserializeOwned>(&self, name: &str) -> Option<T> {
        let saved = self.context.checkpoint_cache().saved_checkpoints().remove(name)?;
        Some(serde_json::from_slice(&saved.value).expect("the saved value matches its type"))
    }

    /// Sets the value that [`Context::wait_for`] returns for `name`, or ends that sleep.
    ///
    /// # Panics
    /// Panics if the value cannot be serialized.
    #[cfg(feature = "json")]
    #[must_use]
    pub fn signal<T: serde::Serialize + ?Sized>(self, name: &str, value: &T) -> Self {
        self.with_signal(name, value, None)
    }

    /// Adds a value for [`Context::wait_for_next`], or replaces the one with this key.
    ///
    /// # Panics
    /// Panics if the value cannot be serialized.
    #[cfg(feature = "json")]
    #[must_use]
    pub fn signal_with_key<T: serde::Serialize + ?Sized>(
        self,
        name: &str,
        value: &T,
        key: &str,
    ) -> Self {
        self.with_signal(name, value, Some(key))
    }

    #[cfg(feature = "json")]
    fn with_signal(self, name: &str, value: impl serde::Serialize, key: Option<&str>) -> Self {
        let value = crate::client::json::encode(&value).expect("the value can be serialized");
        self.context.checkpoint_cache().lock_state().test_signals.send(name, key, value);
        self
    }

    /// Returns the name of the sleep or signal that has suspended this attempt.
    #[cfg(feature = "json")]
    #[must_use]
    pub fn waiting_for(&self) -> Option<String> {
        self.context.step_tracker().suspension_state().open_wait_name()
    }

    /// Takes over the checkpoints, failures and signals of an earlier attempt.
    #[cfg_attr(not(feature = "json"), expect(unused_variables, reason = "steps need JSON"))]
    fn resume_from(self, earlier: &Context) -> Self {
        #[cfg(feature = "json")]
        {
            let (ledger, earlier) = (self.context.checkpoint_cache(), earlier.checkpoint_cache());
            let earlier = earlier.lock_state();
            ledger.insert_missing(
                earlier.saved.values().cloned(),
                earlier.test_failures.iter().cloned(),
            );
            let mut state = ledger.lock_state();
            state.test_signals.clone_from(&earlier.test_signals);
            state.test_failures.clone_from(&earlier.test_failures);
        }
        self
    }

    /// Returns the context to pass to the handler.
    #[must_use]
    pub fn context(&self) -> Context {
        self.context.clone()
    }

    /// Returns the latest percentage and note that the handler has reported since the last call.
    /// An abandoned attempt has none.
    #[must_use]
    pub fn take_progress(&mut self) -> Option<(u8, String)> {
        self.handle.as_ref()?.take_updates().progress
    }

    /// Abandons the attempt, as a worker does after a cancellation, a timeout or a lost lease.
    pub fn abandon(&mut self, why: Abandoned) {
        if let Some(handle) = self.handle.take() {
            handle.mark_abandoned(why);
        }
    }

    fn start(job: NewJob, attempt: u32, forgiven: u32, inputs: Vec<Input>) -> Self {
        let options = job.options.as_deref().cloned().unwrap_or_default();
        let needs = options.setup.iter().flat_map(|setup| setup.need.iter());
        let resources = needs.map(|(name, it)| (name.to_owned(), Resource::Amount(it))).collect();
        let details = JobDetails::from_options(&options, attempt.saturating_sub(forgiven));
        let details = JobDetails { resources, counts_delays: true, ..details };
        let assignment = Attempt {
            id: job.id,
            queue: job.queue.clone(),
            attempt,
            fence: Fence(attempt.into()),
            timeout_ms: options.timeout_ms,
            body: job.body.clone(),
            setup: options.setup,
            details,
            clean: false,
        };
        let lease = Lease::default();
        lease.set_expiry(Moment::NEVER);
        let source = InputSource::Fixed(inputs.as_slice().into());
        let (context, handle) = Context::new(&assignment, source, lease, mpsc::channel(1).0);
        Self {
            job,
            inputs,
            context,
            handle: Some(handle),
            forgiven,
            #[cfg(feature = "json")]
            reported: None,
        }
    }
}
