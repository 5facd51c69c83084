//! How an attempt in a unit test ends, and what its job's retries then do.

use std::future::Future;

use bytes::Bytes;

use crate::client::error::Error;
use crate::client::worker::context::Context;
use crate::client::worker::failure::{Failure, Origin};
use crate::client::worker::handler::{run_until_report, to_attempt_result};
use crate::client::worker::test_attempt::TestAttempt;
use crate::jobs::next_step::NextStep;

impl TestAttempt {
    /// Calls a handler once, as a worker does, and returns what the worker would report. Unlike a
    /// direct call, this makes a saved failure final, follows [`Failure::caused_by`], and discards
    /// the result of a suspended attempt.
    ///
    /// ```
    /// use raftq::{Context, Failure, Job, TestAttempt};
    ///
    /// async fn sync(job: Context, store: Result<(), &str>) -> Result<(), Failure> {
    ///     let stored = job.step("store", || async { store }).await;
    ///     job.step("report", || async { Ok::<_, Failure>(()) }).await?;
    ///     stored
    /// }
    ///
    /// # async_std::task::block_on(async {
    /// let mut attempt = TestAttempt::new(Job::payload("sync", "").retries(3))?;
    /// assert!(attempt.run(|job| sync(job, Err("disk full"))).await.is_err());
    /// assert!(attempt.has_failed(), "the job went on, so no retry can help");
    ///
    /// let mut attempt = attempt.redo(&["store"])?;
    /// assert_eq!(attempt.run(|job| sync(job, Ok(()))).await, Ok(()));
    /// # Ok::<(), raftq::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// The attempt's failure, or its suspension. See [`TestAttempt::has_failed`] and
    /// [`TestAttempt::waiting_for`].
    pub async fn run<T, F>(&mut self, handler: impl FnOnce(Context) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let (context, mut output) = (self.context(), None);
        let handling = async {
            let result = handler(context.clone()).await.map(|it| output = Some(it));
            let result = result.map_err(|failure| context.failure_to_report(failure));
            to_attempt_result(result.map(|()| Bytes::new()))
        };
        let (verdict, next) = run_until_report(&context, handling).await;
        output.filter(|_| verdict.completed).ok_or_else(|| {
            let message = verdict.error.unwrap_or_default();
            self.reported.insert(Failure::from_parts(message, next, Origin::default())).clone()
        })
    }

    /// Returns whether the failure of [`TestAttempt::run`] has failed the job, so that only a
    /// manual retry would run it again.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.reported.as_ref().is_some_and(|it| {
            it.next_step() == NextStep::Final
                || self.waiting_for().is_none() && !self.context.is_retried(it)
        })
    }

    /// Starts the next attempt as `raftq dead retry` does, with all of the job's retries. If
    /// [`TestAttempt::run`] has returned a final failure right after a timeout, that wait begins
    /// again.
    #[must_use]
    pub fn retry(self) -> Self {
        let is_final = self.reported.as_ref().is_some_and(|it| it.next_step() == NextStep::Final);
        if is_final && !self.context.is_abandoned() {
            self.context.checkpoint_cache().lock_state().test_signals.reopen_last_timeout();
        }
        self.end_attempt();
        let last = self.context.attempt();
        Self::start(self.job, last.saturating_add(1), last, self.inputs).resume_from(&self.context)
    }

    /// Like [`TestAttempt::retry`], but first forgets the saved failures and reopens the timeouts
    /// with these names, as `--redo` does. In a name, `*` matches any text.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a name matches nothing.
    pub fn redo(self, names: &[&str]) -> Result<Self, Error> {
        let mut state = self.context.checkpoint_cache().lock_state();
        for name in names {
            if !(state.test_failures.redo(name) | state.test_signals.redo(name)) {
                return Err(Error::Invalid(format!(
                    "cannot redo {name:?}: the job has no saved failure or timeout of that name"
                )));
            }
        }
        drop(state);
        Ok(self.retry())
    }

    /// Makes the last timeout final, and returns the next attempt's `forgiven`.
    pub(super) fn end_attempt(&self) -> u32 {
        let (ledger, number) = (self.context.checkpoint_cache(), self.context.attempt());
        ledger.lock_state().test_signals.keep_last_timeout();
        if self.waiting_for().is_some() {
            return number;
        }
        let next = self.reported.as_ref().map_or(NextStep::Usual, Failure::next_step);
        let is_free = next.retry_after_ms().is_some() && !next.is_delay_counted_as_retry();
        let forgiven = if ledger.has_progress() { number.saturating_sub(1) } else { self.forgiven };
        forgiven.saturating_add(is_free.into())
    }
}
