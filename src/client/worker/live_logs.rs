//! The logs of a worker's running attempts, which the leader reads for `raftq logs` and the pages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::client::clock;
use crate::client::moment::Moment;
use crate::client::worker::job_log::JobLog;
use crate::client::worker::output_server::OutputSource;
use crate::tasks;
use crate::types::{Fence, JobId};
use crate::wire::message::WAIT_MS_MAX;
use crate::wire::output::relay::{Found, OutputAnswer, OutputRead};

/// How often a waiting read checks for new lines. Logging therefore never wakes anything.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long a log that has a reader outlives its attempt, so that the reader gets the last lines.
const LINGER: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct LiveLogs(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    logs: BTreeMap<Fence, LiveLog>,
    /// The ended attempts in `logs`, with the time of their removal.
    lingering: BTreeMap<Fence, Moment>,
}

#[derive(Debug)]
struct LiveLog {
    job: JobId,
    attempt: u32,
    log: Arc<Mutex<JobLog>>,
    was_read: bool,
}

impl LiveLogs {
    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, job: JobId, fence: Fence, attempt: u32, log: Arc<Mutex<JobLog>>) {
        self.lock_state().logs.insert(fence, LiveLog { job, attempt, log, was_read: false });
    }

    pub(super) fn on_attempt_ended(&self, fence: Fence) {
        let State { logs, lingering } = &mut *self.lock_state();
        if logs.get(&fence).is_some_and(|it| it.was_read) {
            lingering.insert(fence, clock::now().after(LINGER));
        } else {
            logs.remove(&fence);
        }
        for (fence, _) in lingering.extract_if(.., |_, until| *until <= clock::now()) {
            logs.remove(&fence);
        }
    }

    /// Answers a read without waiting. The answer never says `over`, because the reader still has
    /// to get the job's result from the cluster.
    fn read_without_waiting(&self, read: &OutputRead) -> OutputAnswer {
        let State { logs, lingering } = &mut *self.lock_state();
        let live = logs.get_mut(&read.fence).filter(|it| it.job == read.job && !read.full);
        let Some(live) = live else { return read.empty_response(Found::Nothing) };
        live.was_read = true;
        let (from, bytes) =
            live.log.lock().unwrap_or_else(PoisonError::into_inner).read_from_offset(read.from);
        if bytes.is_empty() && lingering.contains_key(&read.fence) {
            return read.empty_response(Found::Ended);
        }
        OutputAnswer { attempt: live.attempt, from, bytes, ..read.empty_response(Found::Output) }
    }
}

impl OutputSource for LiveLogs {
    fn read<'a>(&'a self, read: &'a OutputRead) -> BoxFuture<'a, OutputAnswer> {
        let until = clock::now().after(Duration::from_millis(read.wait_ms.min(WAIT_MS_MAX)));
        async move {
            loop {
                let answer = self.read_without_waiting(read);
                if answer.found != Found::Output
                    || !answer.bytes.is_empty()
                    || clock::now() >= until
                {
                    return answer;
                }
                tasks::sleep(CHECK_INTERVAL).await;
            }
        }
        .boxed()
    }
}
