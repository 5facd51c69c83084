//! Notes the workers that run everybody's commands in one account, for `cluster status`.
//!
//! These are not findings, because a finding fires an alert, and such a worker may be intended.

use std::time::Duration;

use serde::Serialize;

use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::client::client::CallOptions;
use crate::jobs::job::owners::{CommandAccount, CommandWorker};
use crate::types::WorkerId;
use crate::wire::health::{Finding, kinds};
use crate::wire::message::{ClusterStatus, Code, Reply, Request};

/// The status must also appear while the cluster cannot serve reads.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// While commits stall, a leader responds at once, or not at all if its term has no commit.
const STALLED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Serialize)]
pub(super) struct Note {
    worker: WorkerId,
    /// Omitted if the worker is too old to say.
    #[serde(skip_serializing_if = "Option::is_none")]
    run_as: Option<String>,
    pub(super) text: String,
}

impl Note {
    fn for_worker(CommandWorker { worker, account }: CommandWorker) -> Option<Self> {
        let text = match &account {
            Some(CommandAccount { run_as_owner: Some(_), .. }) => return None,
            Some(CommandAccount { run_as, .. }) => format!(
                "Worker {worker} runs everybody's commands in the shared account {run_as}. To keep \
                 people apart, start it with --run-as-owner."
            ),
            None => format!(
                "Worker {worker} is too old to say which account runs its commands. Upgrade it."
            ),
        };
        Some(Self { worker, run_as: account.map(|it| it.run_as), text })
    }
}

/// Returns no notes unless owners are on, and the caller may list workers.
pub(super) fn fetch_notes(
    status: &ClusterStatus,
    findings: &[Finding],
    session: &Session,
) -> Vec<Note> {
    if !status.from_leader {
        return Vec::new();
    }
    let is_stalled = findings.iter().any(|it| it.kind == kinds::COMMITS_STALLED);
    let timeout = if is_stalled { STALLED_LOOKUP_TIMEOUT } else { LOOKUP_TIMEOUT };
    match session.client().call(Request::GetOwners, CallOptions::timeout(timeout)) {
        Ok(Reply::Owners(settings)) if settings.enabled => {
            return settings.workers.into_iter().filter_map(Note::for_worker).collect();
        }
        Ok(_) => {}
        // The finding explains the failure.
        Err(_) if is_stalled => {}
        Err(error) => {
            let is_denied = |code| matches!(code, Code::PermissionDenied | Code::Unauthenticated);
            if !error.refusal().is_some_and(|it| is_denied(it.code)) {
                narrate(&format!("raftq: cannot check the accounts of the workers: {error}"));
            }
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::job::owners::OwnerSettings;

    #[test]
    fn worker_without_an_account_survives_the_wire_and_gets_a_note() {
        let workers = vec![CommandWorker { worker: WorkerId::new("w").unwrap(), account: None }];
        let settings = OwnerSettings { enabled: true, caller: "a".into(), is_admin: true, workers };
        let note = Note::for_worker(settings.workers[0].clone()).unwrap();
        assert!(note.text.starts_with("Worker w is too old to say"), "{}", note.text);
        let reply = Reply::Owners(settings);
        assert_eq!(Reply::from_frame(&reply.to_frame(1)).unwrap(), reply);
    }
}
