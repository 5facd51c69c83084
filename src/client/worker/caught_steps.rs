//! Warns if a job waits after it has continued past a failed step, which the wake-up runs again.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use crate::client::inputs::InputSource;
use crate::client::worker::context::Context;
use crate::client::worker::ledger::CaughtSteps;
use crate::jobs::checkpoints::limits::CHECKPOINTS_MAX;
use crate::types::QueueName;

/// The queues whose handlers this process has warned about in its own log.
static WARNED_QUEUES: Mutex<BTreeSet<QueueName>> = Mutex::new(BTreeSet::new());

impl Context {
    /// Switches the warning about a caught step failure on or off for this attempt.
    ///
    /// A step's error is not saved, so a job that waits after a failed step runs that step again
    /// when it wakes. If that is what you want, call this with `false` at the top of the handler.
    /// Otherwise, handle the error inside the step, and return a value.
    pub fn warn_caught_steps(&self, enabled: bool) {
        self.checkpoint_cache().lock_state().caught.is_silenced = !enabled;
    }

    pub(super) fn record_step_call(&self, name: &str) {
        let CaughtSteps { failed, passed, .. } = &mut self.checkpoint_cache().lock_state().caught;
        failed.remove(name);
        passed.extend(std::mem::take(failed));
    }

    pub(super) fn record_step_failure(&self, name: &str) {
        let mut state = self.checkpoint_cache().lock_state();
        if state.caught.passed.len() < CHECKPOINTS_MAX {
            state.caught.failed.insert(name.into());
        }
        drop(state);
        if self.step_tracker().suspension_state().open_wait_name().is_some() {
            self.warn_of_caught_steps();
        }
    }

    /// Prints the warnings that are due, because the attempt has reached a wait.
    pub(super) fn warn_of_caught_steps(&self) {
        let mut state = self.checkpoint_cache().lock_state();
        let CaughtSteps { failed, passed, warned, is_silenced } = &mut state.caught;
        passed.append(failed);
        let is_due = |name: &&String| !*is_silenced && warned.insert(String::clone(name));
        let due: Vec<String> = passed.iter().filter(is_due).cloned().collect();
        drop(state);
        for name in due {
            let text = format!(
                "step {name:?} failed, and the job went on. A retry or wake-up runs it again, and \
                 may take another branch. Unless you want that, catch the error inside the step \
                 and return a value. `job.warn_caught_steps(false)` switches this warning off."
            );
            self.log(format!("raftq: warning: {text}"));
            if let InputSource::Fixed(_) = self.input_source() {
                // A unit test usually has no logger.
                eprintln!("raftq: warning: {text}");
            } else if WARNED_QUEUES
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(self.queue().clone())
            {
                log::warn!("job {} ({}): {text}", self.id(), self.queue());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::ready;

    use crate::client::job::Job;
    use crate::client::worker::failure::Failure;
    use crate::client::worker::test_attempt::TestAttempt;
    use crate::tasks;

    /// Runs one call per word, and returns the steps that got a warning. `a!` fails, and `(a!)`
    /// fails inside another step.
    fn warned(program: &str) -> Vec<String> {
        let attempt = TestAttempt::new(Job::payload("q", "")).unwrap().signal("early", &());
        let job = attempt.context();
        let step = async |word: &str| {
            let result = if word.ends_with('!') { Err(Failure::new("no")) } else { Ok(()) };
            job.step(word.trim_end_matches('!'), || ready(result)).await.ok();
            Ok::<_, Failure>(())
        };
        tasks::block_on(async {
            for word in program.split(' ') {
                match word {
                    "quiet" => job.warn_caught_steps(false),
                    "early" | "late" => drop(job.sleep(word, Duration::from_secs(9)).await),
                    "(a!)" => job.step("outer", || step("a!")).await.unwrap(),
                    _ => step(word).await.unwrap(),
                }
            }
        });
        job.checkpoint_cache().lock_state().caught.warned.iter().cloned().collect()
    }

    #[test]
    fn warning_needs_a_call_after_the_failure_and_then_a_wait() {
        for program in ["a! late", "a! early", "a! b late", "a! b a late"] {
            assert_eq!(warned(program), ["a"], "{program}");
        }
        for program in ["a! b", "early a! b", "a! a! a late", "(a!) late", "quiet a! late"] {
            assert_eq!(warned(program), [""; 0], "{program}");
        }
    }
}
