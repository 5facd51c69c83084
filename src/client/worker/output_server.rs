//! Serves the live output of a worker's attempts to the leader (`wire-spec.md` §12,
//! `SERVE_OUTPUT`).

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, RemoteHandle};

use crate::client::call::known_nodes::Addr;
use crate::client::client::{CallOptions, Client, unexpected_reply};
use crate::client::clock;
use crate::client::error::Error;
use crate::jobs::output_layout::Layout;
use crate::tasks;
use crate::types::WorkerId;
use crate::wire::message::{Reply, Request, WAIT_MS_MAX};
use crate::wire::output::relay::{OutputAnswer, OutputRead};

/// Maximum reads in progress. The leader times out on further reads.
const READS_MAX: usize = 1024;

/// Timeout of a request, in addition to its wait.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// Timeout of an answer. The reader has given up by then.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// The answers in flight should arrive within this time, which is half of what a leader allows.
const TRANSFER_MS: usize = 750;

/// The initial and smallest [`SendWindow`]. It takes a quarter of a second at 1 Mbit/s.
const WINDOW_BYTES_MIN: usize = 32 << 10;

/// A [`SendWindow`] grows to at most this multiple of the bytes that were in flight.
const WINDOW_GROWTH: usize = 4;

/// An answer may have this much output even if the [`SendWindow`] is full.
const CHUNK_BYTES_MIN: usize = 4 << 10;

/// The pause after a failed poll doubles from the first of these values to the second.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The interval between checks for a new leader. These checks send nothing.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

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
        let (run, task) = serve_output_reads(client, worker, source).remote_handle();
        tasks::spawn(run);
        Self { _task: task }
    }
}

async fn serve_output_reads(
    client: Client,
    worker: WorkerId,
    source: Arc<dyn OutputSource>,
) -> Infallible {
    loop {
        let leader = client.known_leader();
        // Answers have their own connection, so that they never delay a heartbeat. It is opened
        // for the first answer.
        let (response_client, worker) = (client.clone_with_new_connections(), worker.clone());
        let (source, window) = (Arc::clone(&source), Mutex::default());
        let reader = Arc::new(Reader { response_client, worker, source, window });
        // A deposed or frozen leader would hold the poll until it times out.
        futures::select_biased! {
            never = poll_for_reads_forever(&client, &reader).fuse() => return never,
            () = wait_for_new_leader(&client, leader).fuse() => {}
        }
    }
}

async fn wait_for_new_leader(client: &Client, old: Option<Addr>) {
    while client.known_leader() == old {
        tasks::sleep(LEADER_CHECK_INTERVAL).await;
    }
}

async fn poll_for_reads_forever(client: &Client, reader: &Arc<Reader>) -> Infallible {
    let mut pause = PAUSE_MIN;
    loop {
        // The poll is a separate task, because it may still receive reads after a leader change
        // has cancelled this loop.
        match tasks::spawn(poll_and_serve_reads(client.clone(), Arc::clone(reader))).await {
            // The pause keeps two processes with one name from ending each other's polls in a loop.
            Ok(0) => tasks::sleep(PAUSE_MIN).await,
            Ok(_) => pause = PAUSE_MIN,
            Err(error) => {
                log::debug!("cannot serve live output: {error}");
                tasks::sleep(pause).await;
                pause = PAUSE_MAX.min(pause * 2);
            }
        }
    }
}

/// Waits for reads, and starts answering them. Returns their number.
async fn poll_and_serve_reads(client: Client, reader: Arc<Reader>) -> Result<usize, Error> {
    let (worker, wait_ms) = (reader.worker.clone(), WAIT_MS_MAX);
    let request = Request::ServeOutput { worker, answer: None, wait_ms };
    let options = CallOptions::timeout(Duration::from_millis(wait_ms) + CALL_TIMEOUT);
    let Reply::OutputWanted(wanted) = client.call(request, options).await? else {
        return Err(unexpected_reply());
    };
    let (count, room) = (wanted.reads.len(), READS_MAX.saturating_sub(Arc::strong_count(&reader)));
    for read in wanted.reads.into_iter().take(room) {
        tasks::spawn(Arc::clone(&reader).serve_output_read(read));
    }
    Ok(count)
}

/// The state that the reads in progress share.
struct Reader {
    response_client: Client,
    worker: WorkerId,
    source: Arc<dyn OutputSource>,
    window: Mutex<SendWindow>,
}

impl Reader {
    fn lock_window(&self) -> MutexGuard<'_, SendWindow> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn serve_output_read(self: Arc<Self>, read: OutputRead) {
        let mut answer = self.source.read(&read).await;
        let transfer = self.lock_window().start_transfer(answer.bytes.len());
        truncate_response(&mut answer, transfer.bytes);
        let answer = Some(Box::new(answer));
        let request = Request::ServeOutput { worker: self.worker.clone(), answer, wait_ms: 0 };
        let began = clock::now();
        if let Err(error) = self
            .response_client
            .call_with_deadline(request, None, began.after(RESPONSE_TIMEOUT))
            .await
        {
            log::debug!("cannot send the output of job {}: {error}", read.job);
        }
        self.lock_window().finish_transfer(transfer, clock::now().since(began));
    }
}

fn truncate_response(answer: &mut OutputAnswer, bytes: usize) {
    if bytes < answer.bytes.len() {
        answer.bytes.truncate(bytes);
        answer.over = false;
        answer.layout = answer.layout.as_ref().map(|layout| {
            Layout::new(layout.split(&answer.bytes).map(|(span, part)| (span, part.len())))
        });
    }
}

/// Limits the output in flight to what the link carries in time. The leader discards a late answer,
/// and its reader requests the same bytes again.
#[derive(Debug, Default)]
struct SendWindow {
    bytes: usize,
    in_flight: usize,
}

#[derive(Clone, Copy, Debug)]
struct Transfer {
    bytes: usize,
    /// These bytes and those before them on the link.
    in_flight: usize,
}

impl SendWindow {
    fn start_transfer(&mut self, wanted: usize) -> Transfer {
        let room = self.bytes.max(WINDOW_BYTES_MIN).saturating_sub(self.in_flight);
        let bytes = wanted.min(room.max(CHUNK_BYTES_MIN));
        self.in_flight += bytes;
        Transfer { bytes, in_flight: self.in_flight }
    }

    fn finish_transfer(&mut self, Transfer { bytes, in_flight }: Transfer, took: Duration) {
        self.in_flight -= bytes;
        let took_ms = usize::try_from(took.as_millis()).unwrap_or(usize::MAX).max(1);
        let carried = in_flight.saturating_mul(TRANSFER_MS) / took_ms;
        // A small answer that was in time says nothing about the limit of the link.
        self.bytes = match took_ms <= TRANSFER_MS {
            true => self.bytes.max(carried.min(in_flight.saturating_mul(WINDOW_GROWTH))),
            false => self.bytes.min(carried),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::output::relay::RESPONSE_BYTES_MAX;

    /// Lets the readers read at once, and returns the bytes and milliseconds of their round.
    fn simulate_round(
        window: &mut SendWindow,
        readers: usize,
        bytes_per_ms: usize,
    ) -> (usize, u64) {
        let transfers: Vec<_> =
            (0..readers).map(|_| window.start_transfer(RESPONSE_BYTES_MAX)).collect();
        let took_ms = |bytes: usize| 80 + (bytes / bytes_per_ms) as u64;
        let total = window.in_flight;
        for transfer in transfers {
            window.finish_transfer(transfer, Duration::from_millis(took_ms(transfer.in_flight)));
        }
        (total, took_ms(total))
    }

    #[test]
    fn responses_arrive_in_time_on_a_one_megabit_link() {
        let mut window = SendWindow::default();
        for readers in [1, 1, 1, 6, 6, 12, 1, 1] {
            let (_, took_ms) = simulate_round(&mut window, readers, 125);
            assert!((200..1500).contains(&took_ms), "{took_ms} ms for {readers} readers");
        }
    }

    #[test]
    fn chunk_size_adapts_to_link_speed() {
        let mut window = SendWindow::default();
        let pieces = [(); 3].map(|()| simulate_round(&mut window, 1, 100_000).0);
        assert_eq!(pieces[2], RESPONSE_BYTES_MAX, "{pieces:?}");
        simulate_round(&mut window, 1, 125);
        assert!(simulate_round(&mut window, 1, 125).1 < 1500);
    }
}
