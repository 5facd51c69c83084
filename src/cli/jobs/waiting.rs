//! Tells the user which signal a job needs.

use std::io::{IsTerminal, stderr};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::client::client::CallOptions;
use crate::jobs::reason::JobReason;
use crate::types::JobId;
use crate::wire::message::{Reply, Request};

/// The time limit of a request that only adds a notice.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);

const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the signal that a job waits for, and a sentence about it. Any failure gives `None`.
pub(in crate::cli) fn awaited_signal(id: JobId, session: &Session) -> Option<(String, String)> {
    let options = CallOptions::timeout(NOTICE_TIMEOUT);
    let reply = session.client().call(Request::WhyJob { id }, options);
    let Ok(Reply::Explained(why)) = reply else { return None };
    why.reasons.into_iter().find_map(|reason| {
        let JobReason::Waiting { name, text, .. } = reason else { return None };
        Some((name, text))
    })
}

/// Says on a terminal which signal a job needs, until this value is dropped.
pub(in crate::cli) struct SignalNotices {
    job: Arc<Mutex<Option<JobId>>>,
    _stop: SyncSender<()>,
}

impl SignalNotices {
    pub(in crate::cli) fn start(first: Option<JobId>, session: &Session) -> Self {
        let (job, (_stop, stopped)) = (Arc::new(Mutex::new(first)), sync_channel(0));
        if stderr().is_terminal() {
            let (job, session, mut shown) = (Arc::clone(&job), session.clone_for_thread(), None);
            let poll = move || {
                while stopped.recv_timeout(NOTICE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    let id = *job.lock().unwrap_or_else(PoisonError::into_inner);
                    if let Some(id) = id
                        && let Some((_, text)) = awaited_signal(id, &session)
                        && shown.replace(text.clone()).as_ref() != Some(&text)
                    {
                        narrate(&format!("raftq: job {id}: {text}"));
                    }
                }
            };
            // Without the thread, only the notices are missing.
            std::thread::Builder::new().name("notices".into()).spawn(poll).ok();
        }
        Self { job, _stop }
    }

    pub(in crate::cli) fn follow(&self, id: Option<JobId>) {
        *self.job.lock().unwrap_or_else(PoisonError::into_inner) = id;
    }
}
