//! Tells the cluster about a script's failed steps, and replays those that it has saved.

use std::time::Duration;

use bytes::Bytes;

use crate::cli::checkpoints::OwnAttempt;
use crate::cli::checkpoints::waits::kill_enclosing_script;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::output::Out;
use crate::format::display::quote;
use crate::jobs::checkpoints::failures::{FailureOperation, FailureWrite, SavedFailure};
use crate::jobs::checkpoints::{CheckpointWrite, JobCheckpoints};
use crate::phrases::EXITED_WITH;
use crate::types::JobId;
use crate::wire::message::{Code, Request};
use crate::worker::script::Script;
use crate::worker::steps;

/// How often a script that must end looks for its running steps. They are not its children.
const STEP_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl OwnAttempt<'_> {
    /// Notes the failure of a claimed step. The cluster saves it if this attempt goes on.
    pub(super) fn note_failure(
        &self,
        (claim, found): (&CheckpointWrite, &JobCheckpoints),
        exit_code: u8,
        stdout: Bytes,
    ) -> Result<(), Failure> {
        if !found.saves_failures {
            narrate(
                "raftq: below level 14, the failure is not saved, so a replay runs this step again",
            );
            return Ok(());
        }
        let operation = match Script::from_ancestor_processes().is_parallel() {
            true => FailureOperation::NoteParallel,
            false => FailureOperation::Note,
        };
        let note = Request::WriteFailure(Box::new(FailureWrite {
            error: format!("{EXITED_WITH}{exit_code}"),
            exit_code: Some(exit_code),
            value: stdout,
            call: claim.call,
            ..FailureWrite::new(self.id, operation, &claim.name)
        }));
        self.retry_through_outage(|| async {
            match self.session.async_client().request_checkpoints(note.clone()).await {
                // An attempt that has ended cannot go on.
                Err(error) if error.refusal().is_some_and(|it| it.code == Code::StaleFence) => {
                    Ok(())
                }
                result => result.map(drop),
            }
        })
    }

    /// Ends the attempt once its running steps have finished, because one of them has failed.
    pub(super) fn stop_for_retry(&self, why: &str) -> Failure {
        steps::mark_process_as_stopping();
        let script = Script::from_ancestor_processes();
        while script.has_other_running_step() {
            std::thread::sleep(STEP_POLL_INTERVAL);
        }
        if script.exists() {
            narrate(&format!("raftq: {why}"));
            kill_enclosing_script(why, || Some(self.session));
        }
        Failure::other(why)
    }
}

/// Prints what a failed step has printed, and returns its exit code.
pub(super) fn replay(saved: &SavedFailure, job: JobId, out: &mut Out) -> Result<u8, Failure> {
    let SavedFailure { name, next, attempt, .. } = saved;
    narrate(&format!(
        "raftq: step {name:?} failed in attempt {attempt}, and the job went on to {next:?}, so that \
         failure is final. If the job has undone earlier steps, retry it with --restart. To run the \
         step again: raftq dead retry {job} --redo={}",
        quote(name)
    ));
    let code = saved.exit_code.filter(|code| *code != 0).unwrap_or(Exit::Failure.code());
    out.bytes(&saved.value).and_then(|()| out.flush()).map(|()| code)
}
