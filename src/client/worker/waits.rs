//! Durable sleeps and waits for signals, during which a job holds no slot.

use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::client::{Client, unexpected_reply};
use crate::client::clock;
use crate::client::inputs::InputSource;
use crate::client::json::{Decoder, decode};
use crate::client::worker::checkpoints::attempt_ended_error;
use crate::client::worker::context::Context;
use crate::client::worker::failure::Failure;
use crate::client::worker::failure_tracker::CallKind;
use crate::client::worker::ledger::FailedWait;
use crate::client::worker::open_calls::WaitCall;
use crate::jobs::job::signals::{Received, Signal, SignalState, WaitRequest};
use crate::tasks;
use crate::wire::message::{Reply, Request};

impl Context {
    /// Suspends the job for `duration`, counted from the first call with this name. A signal with
    /// that name ends the sleep early. **The handler then starts again from the top,** as
    /// [`Context::wait_for`] describes.
    ///
    /// # Errors
    /// As for [`Context::wait_for`].
    pub async fn sleep(&self, name: &str, duration: Duration) -> Result<(), Failure> {
        self.wait_or_suspend(WaitRequest { sleep: true, ..self.build_wait_request(name, duration) })
            .await
            .map(drop)
    }

    /// Returns the value that [`Client::send`] has sent to this job under `name`, or `None` if none
    /// arrived within `timeout` of the first call.
    ///
    /// Until then, this returns a failure that suspends the job: pass it on with `?`. The job holds
    /// no slot and uses no retry. **When it wakes, its handler starts again from the top,** so put
    /// every effect in a [step](Context::step).
    ///
    /// A new wait begins when no step is running, so it cannot limit a step's time. If such a step
    /// fails and no other follows it, the attempt ends with that failure instead. A suspended
    /// attempt starts no further step, and its result is discarded. A blocking handler can use any
    /// `block_on`.
    ///
    /// A manual retry waits again if the handler has returned a final failure right after `None`.
    /// If the job has gone on instead, as [`Context::step`] describes, the timeout is kept.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use raftq::{Context, Failure};
    ///
    /// async fn is_approved(job: Context) -> Result<bool, Failure> {
    ///     let answer = job.wait_for("approval", Duration::from_secs(3 * 86_400)).await?;
    ///     Ok(answer.unwrap_or(false))
    /// }
    /// ```
    ///
    /// # Errors
    /// The suspension. A final failure if the value does not match `T`, if the name is invalid or
    /// was already awaited in this attempt, inside a step, during another wait, or in an
    /// at-most-once job. A wait that cannot be made fails the attempt, even if its error is
    /// ignored. While the cluster is unavailable, the call waits.
    pub async fn wait_for<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, Failure> {
        self.wait_for_value(self.build_wait_request(name, timeout), decode).await
    }

    /// Like [`Context::wait_for`], for one round of a signal that the job may await again under
    /// another `name`. Returns the oldest value that no other wait has received. See
    /// [`Client::send_with_key`].
    ///
    /// ```
    /// # async fn ask(job: raftq::Context) -> Result<bool, raftq::Failure> {
    /// let day = std::time::Duration::from_secs(86_400);
    /// for round in 0..3 {
    ///     // Send a reminder in a step here.
    ///     let answer = job.wait_for_next(&format!("round-{round}"), "approval", day).await?;
    ///     if let Some(is_approved) = answer {
    ///         return Ok(is_approved);
    ///     }
    /// }
    /// Ok(false)
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Context::wait_for`]. A final failure if `name` was used for another signal.
    pub async fn wait_for_next<T: DeserializeOwned>(
        &self,
        name: &str,
        signal: &str,
        timeout: Duration,
    ) -> Result<Option<T>, Failure> {
        let signal = Some(signal.into());
        let wait = WaitRequest { signal, ..self.build_wait_request(name, timeout) };
        self.wait_for_value(wait, decode).await
    }

    pub(super) async fn wait_for_value<T>(
        &self,
        wait: WaitRequest,
        decode: Decoder<T>,
    ) -> Result<Option<T>, Failure> {
        let signal = wait.signal_name().to_owned();
        let Some(Received { value, key }) = self.wait_or_suspend(wait).await? else {
            return Ok(None);
        };
        decode(&value).map(Some).map_err(|why| {
            let key = key
                .map(|key| format!(" --key='{}'", key.replace('\'', r"'\''")))
                .unwrap_or_default();
            Failure::final_(format!(
                "the signal {signal:?} does not match its type: {why}. Correct it with `raftq send \
                 ID SIGNAL VALUE{key} --replace`, and then run `raftq dead retry ID`"
            ))
        })
    }

    pub(super) fn build_wait_request(&self, name: &str, timeout: Duration) -> WaitRequest {
        WaitRequest::new(
            (self.id(), self.fence()),
            name,
            clock::ceil_ms(timeout),
            fastrand::u64(1..),
        )
    }

    /// Returns the signal's value, or `None` after the deadline.
    async fn wait_or_suspend(&self, wait: WaitRequest) -> Result<Option<Received>, Failure> {
        self.replay_or_request_wait(wait).await.map_err(|error| self.seal_with_error(error))
    }

    /// Keeps a handler from continuing after a wait or save that could not be made.
    pub(super) fn seal_with_error(&self, error: Failure) -> Failure {
        if !self.is_abandoned() && !self.step_tracker().has_handler_returned() {
            self.step_tracker().suspension_state().record_error(&error);
        }
        error.into_library_error()
    }

    async fn replay_or_request_wait(&self, wait: WaitRequest) -> Result<Option<Received>, Failure> {
        let mut call = self.begin_wait(&wait).await?;
        let InputSource::Cluster(client) = self.input_source().clone() else {
            return self.resolve_test_wait(call, &wait).await;
        };
        let outcome = match self.take_resolved_wait(&client, &wait, false).await {
            Some(outcome) => outcome,
            None => {
                self.prepare_new_wait(&mut call, &wait.name).await?;
                let request = Request::Wait(Box::new(wait), None);
                self.finish_wait_in_task(call, |job| async move {
                    let reply = job.request_with_retries(&client, request).await?;
                    let Reply::WaitState(signal) = reply else {
                        return Err(unexpected_reply().into());
                    };
                    job.outcome_or_suspend(*signal, true)
                })
                .await?
            }
        };
        Ok(Received::from_outcome(outcome))
    }

    /// Checks that the attempt may wait, and claims the wait's name.
    pub(super) async fn begin_wait(&self, wait: &WaitRequest) -> Result<WaitCall, Failure> {
        if let Some(why) = self.invalid_wait_error(wait) {
            return Err(Failure::final_(why));
        }
        let call = WaitCall::begin(self, &wait.name)?;
        // Two joined waits must be rejected even if the first one has its outcome at once.
        async_std::task::yield_now().await;
        self.check_may_wait()?;
        if !self.checkpoint_cache().lock_state().awaited.insert(wait.name.to_string()) {
            return Err(Failure::final_(format!(
                "the name {:?} is used twice in this attempt: give each wait its own name",
                wait.name
            )));
        }
        Ok(call)
    }

    /// Lets the running steps finish, and saves the failures that the wait follows.
    pub(super) async fn prepare_new_wait(
        &self,
        call: &mut WaitCall,
        name: &str,
    ) -> Result<(), Failure> {
        call.exclude_steps(name).await.map_err(|error| self.seal_with_error(error))?;
        self.check_may_wait()?;
        // The wait was called before this failure, so it is not the handler's response to it.
        let beside = self.checkpoint_cache().lock_state().failures.open_failure();
        if let Some(failure) = beside {
            return Err(self.failure_to_report(failure));
        }
        self.checkpoint_cache().lock_state().failures.follow(None, CallKind::Wait, name);
        self.go_on(None, name).await
    }

    fn check_may_wait(&self) -> Result<(), Failure> {
        if self.is_abandoned() || self.step_tracker().has_handler_returned() {
            return Err(attempt_ended_error());
        }
        self.check_not_suspended()
    }

    pub(super) async fn resolve_test_wait(
        &self,
        mut call: WaitCall,
        wait: &WaitRequest,
    ) -> Result<Option<Received>, Failure> {
        let is_new = !self.checkpoint_cache().lock_state().test_signals.is_resolved(&wait.name);
        if is_new {
            self.prepare_new_wait(&mut call, &wait.name).await?;
        }
        let outcome = self.checkpoint_cache().lock_state().test_signals.resolve(wait);
        let outcome = outcome.ok_or_else(|| self.suspend_for(wait.signal_name()))?;
        let mut state = self.checkpoint_cache().lock_state();
        state.has_progress |= is_new;
        state.failed_wait = (outcome.is_none() && !wait.sleep).then(|| FailedWait::new(&wait.name));
        Ok(outcome)
    }

    /// Returns the outcome that an earlier attempt got for this wait, if it is known.
    pub(super) async fn take_resolved_wait(
        &self,
        client: &Client,
        wait: &WaitRequest,
        is_call: bool,
    ) -> Option<Signal> {
        self.load_wait_outcomes(client).await;
        let resolved = self.checkpoint_cache().lock_state().resolved_waits.remove(&*wait.name);
        // The cluster rejects a wait that has changed.
        let is_same = |it: &Signal| {
            (it.sleep, it.signal_name(), it.child.is_some())
                == (wait.sleep, wait.signal_name(), is_call)
        };
        resolved.filter(is_same).inspect(|outcome| self.record_wait_outcome(outcome))
    }

    fn record_wait_outcome(&self, outcome: &Signal) {
        self.checkpoint_cache().lock_state().failed_wait =
            outcome.has_failed().then(|| FailedWait::new(&outcome.name));
    }

    /// Runs the requests of a wait to their end. The attempt must learn that it is sealed, even if
    /// this future is dropped.
    pub(super) async fn finish_wait_in_task<T, F>(
        &self,
        call: WaitCall,
        requests: impl FnOnce(Self) -> F,
    ) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let unfinished = self.step_tracker().track_running_save();
        let requests = Box::pin(requests(self.clone()));
        let task = async move {
            let result = requests.await;
            drop((call, unfinished));
            result
        };
        tasks::spawn(task).await
    }

    fn suspend_for(&self, signal: &str) -> Failure {
        self.step_tracker().suspension_state().suspend(signal)
    }

    fn invalid_wait_error(&self, wait: &WaitRequest) -> Option<String> {
        let name = &wait.name;
        if self.step_tracker().is_inside_step() {
            Some(format!("cannot wait for {name:?} inside a step: wait before or after the step"))
        } else if self.is_at_most_once() {
            Some(format!("an at-most-once job cannot wait for {name:?}: it would start again"))
        } else {
            wait.validation_error()
        }
    }

    /// Reads the outcomes of earlier waits once, so that replaying them writes nothing to the log.
    /// If the read fails, each wait asks for its own outcome.
    async fn load_wait_outcomes(&self, client: &Client) {
        if !self.had_checkpoints_at_start()
            || self.checkpoint_cache().lock_state().awaited.len() > 1
        {
            return;
        }
        let read =
            Request::ReadCheckpoints { id: self.id(), fence: Some(self.fence()), name: None };
        let Ok(Reply::Checkpoints(listing)) = client.request(read).await else { return };
        let mut state = self.checkpoint_cache().lock_state();
        for signal in listing.signals {
            if signal.child.is_some() && !signal.awaits_room {
                state.made_calls.insert(signal.name.clone());
            }
            if matches!(signal.state, SignalState::Received | SignalState::TimedOut) {
                state.resolved_waits.insert(signal.name.clone(), signal);
            }
        }
    }

    /// Returns a wait's outcome, or suspends the attempt if there is none yet. `is_new` means that
    /// no earlier attempt is known to have got the outcome.
    pub(super) fn outcome_or_suspend(&self, wait: Signal, is_new: bool) -> Result<Signal, Failure> {
        match wait.state {
            SignalState::Received | SignalState::TimedOut => {
                self.checkpoint_cache().lock_state().has_progress |= is_new;
                self.record_wait_outcome(&wait);
                Ok(wait)
            }
            SignalState::Open => Err(self.suspend_for(wait.signal_name())),
            SignalState::Unread => Err(unexpected_reply().into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::future::{join, ready};

    use super::*;
    use crate::client::job::Job;
    use crate::client::worker::handler::{AttemptResult, to_attempt_result};
    use crate::client::worker::test_attempt::TestAttempt;
    use crate::jobs::next_step::NextStep;

    const DAY: Duration = Duration::from_secs(86_400);

    fn first_attempt() -> TestAttempt {
        TestAttempt::new(Job::payload("q", "")).unwrap()
    }

    /// Returns what a worker would report.
    fn report(
        attempt: &TestAttempt,
        handler: impl AsyncFnOnce(Context) -> Result<(), Failure>,
    ) -> AttemptResult {
        let handling =
            async { to_attempt_result(handler(attempt.context()).await.map(|()| Bytes::new())) };
        tasks::block_on(attempt.context().step_tracker().run_handler_and_steps(handling))
    }

    async fn step(job: &Context, name: &str) -> Result<(), Failure> {
        job.step(name, || ready(Ok::<_, Failure>(()))).await
    }

    #[test]
    fn mock_attempt_suspends_at_waits_and_resumes_on_signal_or_timeout() {
        let run = |attempt: &TestAttempt| {
            let job = attempt.context();
            let result = tasks::block_on(async {
                assert_eq!(job.wait_for::<bool>("poll", Duration::ZERO).await, Ok(None));
                job.sleep("nap", DAY).await?;
                job.wait_for::<bool>("approval", DAY).await
            });
            result.ok().ok_or_else(|| attempt.waiting_for().unwrap())
        };
        for answer in [None, Some(true)] {
            let attempt = first_attempt();
            assert_eq!(run(&attempt), Err("nap".into()));
            let mut attempt = attempt.attempt(2);
            assert_eq!(run(&attempt), Err("approval".into()));
            if let Some(answer) = answer {
                attempt = attempt.signal("approval", &answer);
            }
            assert_eq!(run(&attempt.attempt(3)), Ok(answer));
        }
        assert_eq!(
            run(&first_attempt().signal("nap", &()).signal("approval", &false)),
            Ok(Some(false))
        );
    }

    #[test]
    fn handler_that_ignores_a_suspension_cannot_run_steps_or_complete() {
        for result in [Ok(()), Err(Failure::final_("no")), Err(Failure::hold_group(DAY, "no"))] {
            let attempt = first_attempt().signal("other", &());
            let (verdict, next) = report(&attempt, async |job| {
                let mut cursor = job.cursor("rows", 0_u8).await.unwrap();
                job.step("earlier", || ready(Err::<(), _>(Failure::final_("no"))))
                    .await
                    .unwrap_err();
                let suspension = Err(job.sleep("nap", DAY).await.unwrap_err());
                assert_eq!(step(&job, "undo").await, suspension);
                assert_eq!(cursor.save(1).await, suspension);
                assert_eq!(job.sleep("other", DAY).await, suspension);
                result
            });
            assert_eq!((verdict.completed, next), (false, NextStep::Usual));
            assert!(attempt.context().checkpoint_cache().saved_checkpoints().is_empty());
        }
    }

    #[test]
    fn mock_rounds_keep_their_timeouts_and_receive_values_in_order() {
        let run = |attempt: &TestAttempt| {
            let job = attempt.context();
            let round =
                |n: u8| tasks::block_on(job.wait_for_next::<u8>(&n.to_string(), "say", DAY));
            (0..).map_while(|n| round(n).ok()).collect::<Vec<_>>()
        };
        let attempt = first_attempt().signal("say", &1);
        assert_eq!((run(&attempt), attempt.waiting_for()), (vec![Some(1)], Some("say".into())));
        let attempt = attempt.attempt(2);
        assert_eq!(run(&attempt), [Some(1), None]);
        let attempt = attempt.signal_with_key("say", &2, "b").signal_with_key("say", &3, "a");
        let attempt = attempt.signal_with_key("say", &2, "b").attempt(3);
        assert_eq!(run(&attempt), [Some(1), None, Some(2), Some(3)]);
    }

    #[test]
    fn handler_that_ignores_a_wait_error_cannot_run_steps_and_fails() {
        let (verdict, next) = report(&first_attempt().signal("a", &()), async |job| {
            job.sleep("a", DAY).await.unwrap();
            let rejection = Err(job.sleep("a", DAY).await.unwrap_err());
            assert_eq!(step(&job, "pay").await, rejection);
            assert_eq!(job.sleep("b", DAY).await, rejection);
            Ok(())
        });
        assert_eq!((verdict.completed, next), (false, NextStep::Final));
    }

    #[test]
    fn wait_misuse_or_wrong_signal_type_fails_without_a_retry() {
        let prepared = || first_attempt().signal("a", "true");
        let both = async |job: Context| {
            let (first, second) = join(job.sleep("a", DAY), job.sleep("b", DAY)).await;
            first.and(second)
        };
        let once = TestAttempt::new(Job::payload("q", "").at_most_once()).unwrap();
        let reports = [
            report(&prepared(), both),
            report(&first_attempt(), both),
            report(&prepared(), async |job| job.wait_for::<bool>("a", DAY).await.map(drop)),
            report(&prepared(), async |job| job.step("outer", || job.sleep("a", DAY)).await),
            report(&prepared(), async |job| {
                job.sleep("a", DAY).await.and(job.sleep("a", DAY).await)
            }),
            report(&prepared(), async |job| job.sleep("", DAY).await),
            report(&prepared(), async |job| job.sleep("b", Duration::MAX).await),
            report(&once, async |job| job.sleep("a", DAY).await),
        ];
        assert_eq!(reports.map(|(_, next)| next), [NextStep::Final; 8]);
    }
}
