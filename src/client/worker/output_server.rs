//! Serves the live output of a worker's attempts to the leader (`wire-spec.md` §12,
//! `SERVE_OUTPUT`).

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, RemoteHandle};

use crate::client::call::known_nodes::Addr;
use crate::client::client::{CallOptions, Client, unexpected_reply};
use crate::client::clock;
use crate::client::error::Error;
use crate::tasks;
use crate::types::WorkerId;
use crate::wire::message::{Code, Reply, Request, WAIT_MS_MAX};
use crate::wire::output::relay::{OutputAnswer, OutputRead};

/// Maximum reads in progress. The leader times out on further reads.
const READS_MAX: usize = 1024;

/// Timeout of a request, in addition to its wait.
const CALL_TIME: Duration = Duration::from_secs(6);

/// Timeout of an answer. The reader has given up by then.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// The pause after a failed poll doubles from the first of these values to the second.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pause after a poll that the leader is too old for.
const UPGRADE_PAUSE: Duration = Duration::from_secs(10);

/// The interval between checks for a new leader. These checks send nothing.
const LEADER_CHECK: Duration = Duration::from_millis(250);

/// The output of a worker's attempts.
pub(crate) trait OutputSource: Send + Sync {
    /// Answers a read, within its wait.
    fn read<'a>(&'a self, read: &'a OutputRead) -> BoxFuture<'a, OutputAnswer>;
}

/// Serves output until it is dropped.
#[derive(Debug)]
pub(crate) struct OutputServer {
    _task: RemoteHandle<Infallible>,
}

impl OutputServer {
    /// `client` must be the one that sends the worker's heartbeats, because it finds a new leader
    /// first.
    pub(crate) fn start(client: Client, worker: WorkerId, source: Arc<dyn OutputSource>) -> Self {
        let (run, task) = run(client, worker, source).remote_handle();
        tasks::spawn(run);
        Self { _task: task }
    }
}

async fn run(client: Client, worker: WorkerId, source: Arc<dyn OutputSource>) -> Infallible {
    loop {
        let leader = client.known_leader();
        // Answers have their own connection, so that they never delay a heartbeat. It is opened
        // for the first answer.
        let (answers, worker) = (client.sibling(), worker.clone());
        let reader = Arc::new(Reader { answers, worker, source: Arc::clone(&source) });
        // A deposed or frozen leader would hold the poll until it times out.
        futures::select_biased! {
            never = keep_polling(&client, &reader).fuse() => return never,
            () = new_leader(&client, leader).fuse() => {}
        }
    }
}

async fn new_leader(client: &Client, old: Option<Addr>) {
    while client.known_leader() == old {
        tasks::sleep(LEADER_CHECK).await;
    }
}

async fn keep_polling(client: &Client, reader: &Arc<Reader>) -> Infallible {
    let mut pause = PAUSE_MIN;
    loop {
        // The poll is a separate task, because it may still receive reads after a leader change
        // has cancelled this loop.
        match tasks::spawn(poll(client.clone(), Arc::clone(reader))).await {
            // The pause keeps two processes with one name from ending each other's polls in a loop.
            Ok(0) => tasks::sleep(PAUSE_MIN).await,
            Ok(_) => pause = PAUSE_MIN,
            Err(error) => {
                log::debug!("cannot serve live output: {error}");
                tasks::sleep(if is_unsupported(&error) { UPGRADE_PAUSE } else { pause }).await;
                pause = PAUSE_MAX.min(pause * 2);
            }
        }
    }
}

/// Waits for reads, and starts answering them. Returns their number.
async fn poll(client: Client, reader: Arc<Reader>) -> Result<usize, Error> {
    let (worker, wait_ms) = (reader.worker.clone(), WAIT_MS_MAX);
    let request = Request::ServeOutput { worker, answer: None, wait_ms };
    let options = CallOptions::timeout(Duration::from_millis(wait_ms) + CALL_TIME);
    let Reply::OutputWanted(wanted) = client.call(request, options).await? else {
        return Err(unexpected_reply());
    };
    let (count, room) = (wanted.reads.len(), READS_MAX.saturating_sub(Arc::strong_count(&reader)));
    for read in wanted.reads.into_iter().take(room) {
        tasks::spawn(Arc::clone(&reader).answer(read));
    }
    Ok(count)
}

fn is_unsupported(error: &Error) -> bool {
    error.refusal().is_some_and(|refusal| refusal.code == Code::FailedPrecondition)
}

/// The state that the reads in progress share.
struct Reader {
    answers: Client,
    worker: WorkerId,
    source: Arc<dyn OutputSource>,
}

impl Reader {
    async fn answer(self: Arc<Self>, read: OutputRead) {
        let answer = Some(Box::new(self.source.read(&read).await));
        let request = Request::ServeOutput { worker: self.worker.clone(), answer, wait_ms: 0 };
        let until = clock::now().after(ANSWER_TIME);
        if let Err(error) = self.answers.call_until(request, None, until).await {
            log::debug!("cannot send the output of job {}: {error}", read.job);
        }
    }
}
