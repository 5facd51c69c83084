//! Passes reads of live output from the leader to external workers, which accept no connections.
//!
//! A worker keeps one long poll open. A read wakes that poll, and the worker sends its answer in a
//! separate request. Nothing here is replicated, and a lost read or answer is simply repeated.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_std::channel::{self, Sender};
use async_std::future::timeout;

use crate::clock;
use crate::jobs::access::TokenId;
use crate::net::output_source::{FullOutputs, Printed};
use crate::tasks;
use crate::types::{Fence, JobId, WorkerId};
use crate::wire::output::relay::{Found, OutputAnswer, OutputRead};

/// Maximum unanswered reads on a node. The limit exceeds the HTTP followers of seven nodes.
const READS_MAX: usize = 8192;

/// Followers cannot take this many of [`READS_MAX`], so that other reads still succeed.
const READS_RESERVED: usize = 1024;

/// Maximum time that one read waits for output. With [`RESPONSE_TIMEOUT`], it is below the timeout
/// of a request that a follower forwards.
pub(super) const WAIT_MS_MAX: u64 = 3000;

/// How long a worker may take to answer, in addition to the read's wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// The same for the full output, of which an older worker sends 256 KiB even on a slow link.
const FULL_RESPONSE_TIMEOUT: Duration = Duration::from_millis(3500);

/// A worker counts as polling for this long after a poll has ended.
const POLL_GAP: Duration = Duration::from_secs(2);

/// The pause between checks whether a worker has started polling.
const POLLER_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Minimum time between removals of the workers that have stopped polling.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The polling workers, and the reads that they have not answered.
#[derive(Debug, Default)]
pub(super) struct OutputRelay(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Only registered workers may poll, so the cluster's limit on workers bounds this map.
    pollers: BTreeMap<WorkerId, Poller>,
    /// The unanswered reads, by ticket.
    reads: BTreeMap<u64, PendingRead>,
    swept_at: Duration,
    full_outputs: Option<Arc<dyn FullOutputs>>,
}

#[derive(Debug)]
struct Poller {
    /// Wakes the worker's latest poll. Dropping this sender ends that poll.
    wake: Sender<()>,
    /// The worker counts as polling until this time on the monotonic clock.
    until: Duration,
}

#[derive(Debug)]
struct PendingRead {
    worker: WorkerId,
    read: OutputRead,
    delivery: Delivery,
    responder: Sender<OutputAnswer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    Queued,
    /// A poll with this credential took the read. No other credential may answer it.
    Taken(Option<TokenId>),
}

impl OutputRelay {
    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_full_output_source(&self, source: Arc<dyn FullOutputs>) {
        self.lock_state().full_outputs = Some(source);
    }

    pub(super) fn full_output_source(&self) -> Option<Arc<dyn FullOutputs>> {
        self.lock_state().full_outputs.clone()
    }

    /// Waits up to `wait` for a read for `worker`, and returns whether there is one. A newer poll
    /// of the same worker ends the wait.
    pub(super) async fn wait_for_read_request(&self, worker: &WorkerId, wait: Duration) -> bool {
        let (wake, woken) = channel::bounded(1);
        {
            let (mut state, now) = (self.lock_state(), clock::monotonic());
            if now.saturating_sub(state.swept_at) >= SWEEP_INTERVAL {
                state.swept_at = now;
                state.pollers.retain(|_, poller| poller.until > now);
            }
            let is_queued = |it: &PendingRead| it.delivery == Delivery::Queued;
            if state.reads.values().any(|it| it.worker == *worker && is_queued(it)) {
                let _has_room = wake.try_send(());
            }
            state.pollers.insert(worker.clone(), Poller { wake, until: now + wait + POLL_GAP });
        }
        let has_reads = matches!(timeout(wait, woken.recv()).await, Ok(Ok(())));
        let mut state = self.lock_state();
        if let Some(poller) = state.pollers.get_mut(worker).filter(|_| !woken.is_closed()) {
            poller.until = clock::monotonic() + POLL_GAP;
        }
        has_reads
    }

    /// Returns the queued reads of a worker. The caller has checked that `credential` owns it.
    pub(super) fn take_queued_reads(
        &self,
        worker: &WorkerId,
        credential: Option<TokenId>,
    ) -> Vec<OutputRead> {
        let mut state = self.lock_state();
        let own = state.reads.values_mut().filter(|it| it.worker == *worker);
        own.filter(|it| it.delivery == Delivery::Queued)
            .map(|it| {
                it.delivery = Delivery::Taken(credential);
                it.read.clone()
            })
            .collect()
    }

    /// Passes an answer to its reader. Ignores an answer that is late or from another worker.
    pub(super) fn deliver_response(
        &self,
        worker: &WorkerId,
        credential: Option<TokenId>,
        answer: OutputAnswer,
    ) {
        let state = self.lock_state();
        if let Some(pending) = state.reads.get(&answer.ticket)
            && pending.worker == *worker
            && pending.delivery == Delivery::Taken(credential)
        {
            let _is_first = pending.responder.try_send(answer);
        }
    }

    /// Waits up to `patience` until `worker` polls this node.
    pub(super) async fn wait_for_worker_poll(&self, worker: &WorkerId, patience: Duration) {
        let end = clock::monotonic() + patience;
        while self.lock_state().active_poller(worker).is_none() && clock::monotonic() < end {
            tasks::sleep(POLLER_CHECK_INTERVAL).await;
        }
    }

    /// Reads an attempt's output from its worker, waiting up to `wait` for the first byte. Returns
    /// `None` if the worker does not poll this node, or does not answer.
    pub(super) async fn read_live_output(
        &self,
        worker: &WorkerId,
        attempt: (JobId, Fence),
        from: u64,
        wait: Duration,
    ) -> Option<Printed> {
        let answer = self.send_read_and_wait(worker, attempt, from, wait, false).await?;
        let OutputAnswer { found, attempt, from, bytes, over, .. } = answer;
        Some(match found {
            Found::Output => Printed::Bytes { attempt, from, bytes, over },
            Found::Nothing => Printed::Unknown,
            Found::Ended => Printed::Nothing,
            Found::Busy => Printed::Busy,
        })
    }

    /// Like [`OutputRelay::read_live_output`], for the full output.
    pub(super) async fn read_full_output(
        &self,
        worker: &WorkerId,
        attempt: (JobId, Fence),
        from: u64,
    ) -> Option<OutputAnswer> {
        self.send_read_and_wait(worker, attempt, from, Duration::ZERO, true).await
    }

    async fn send_read_and_wait(
        &self,
        worker: &WorkerId,
        (job, fence): (JobId, Fence),
        from: u64,
        wait: Duration,
        full: bool,
    ) -> Option<OutputAnswer> {
        let wait = wait.min(Duration::from_millis(WAIT_MS_MAX));
        // A random ticket cannot match an answer that was meant for an earlier leader.
        let ticket = fastrand::u64(..);
        let (answer, answered) = channel::bounded(1);
        {
            let mut state = self.lock_state();
            let _is_awake = state.active_poller(worker)?.wake.try_send(());
            let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            let read = OutputRead { ticket, job, fence, from, wait_ms, full };
            if state.reads.len() >= READS_MAX - if wait.is_zero() { 0 } else { READS_RESERVED } {
                return Some(read.empty_response(Found::Busy));
            }
            let (worker, delivery) = (worker.clone(), Delivery::Queued);
            state.reads.insert(ticket, PendingRead { worker, read, delivery, responder: answer });
        }
        let _ticket = ReadGuard { relay: self, ticket };
        let answer_time = if full { FULL_RESPONSE_TIMEOUT } else { RESPONSE_TIMEOUT };
        timeout(wait + answer_time, answered.recv()).await.ok()?.ok()
    }
}

impl State {
    fn active_poller(&self, worker: &WorkerId) -> Option<&Poller> {
        self.pollers.get(worker).filter(|poller| poller.until > clock::monotonic())
    }
}

/// Removes a read on drop, even if its reader is cancelled.
struct ReadGuard<'a> {
    relay: &'a OutputRelay,
    ticket: u64,
}

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        self.relay.lock_state().reads.remove(&self.ticket);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;
    use futures::future::join;

    use super::*;

    const ATTEMPT: (JobId, Fence) = (JobId([7; 16]), Fence(4096));
    const LONG: Duration = Duration::from_secs(30);

    fn name(text: &str) -> WorkerId {
        WorkerId::new(text).unwrap()
    }

    fn response(ticket: u64, text: &'static str) -> OutputAnswer {
        let (found, bytes) = (Found::Output, Bytes::from(text));
        OutputAnswer { ticket, found, attempt: 1, from: 0, bytes, over: false, layout: None }
    }

    #[test]
    fn only_the_polling_worker_can_answer_a_read() {
        let (relay, worker) = (OutputRelay::default(), name("w"));
        let (own, other) = ("aaaaaaaa".parse().ok(), "bbbbbbbb".parse().ok());
        let serve = async {
            assert!(relay.wait_for_read_request(&worker, LONG).await);
            assert_eq!(relay.take_queued_reads(&name("x"), other), []);
            let ticket = relay.take_queued_reads(&worker, own).pop().unwrap().ticket;
            assert_eq!(relay.take_queued_reads(&worker, own), [], "a read is delivered once");
            relay.deliver_response(&worker, other, response(ticket, "forged"));
            relay.deliver_response(&name("x"), own, response(ticket, "forged"));
            relay.deliver_response(&worker, own, response(ticket, "real"));
        };
        let ((), printed) =
            tasks::block_on(join(serve, relay.read_live_output(&worker, ATTEMPT, 0, LONG)));
        assert!(matches!(printed, Some(Printed::Bytes { bytes, .. }) if bytes == "real"));
        assert!(relay.lock_state().reads.is_empty());
    }

    #[test]
    fn a_newer_poll_ends_the_older_one() {
        let (relay, worker) = (OutputRelay::default(), name("w"));
        let polls = join(
            relay.wait_for_read_request(&worker, LONG),
            relay.wait_for_read_request(&worker, Duration::ZERO),
        );
        assert_eq!(tasks::block_on(timeout(LONG / 2, polls)), Ok((false, false)));
    }

    #[test]
    fn output_reads_need_a_polling_worker_and_are_limited_in_number() {
        let (relay, worker) = (OutputRelay::default(), name("w"));
        let read = || Box::pin(relay.read_live_output(&worker, ATTEMPT, 0, LONG));
        assert_eq!(read().now_or_never(), Some(None));
        assert_eq!(relay.wait_for_read_request(&worker, LONG).now_or_never(), None);
        let mut reads: Vec<_> = (READS_RESERVED..READS_MAX).map(|_| read()).collect();
        assert!(reads.iter_mut().all(|read| read.now_or_never().is_none()));
        assert_eq!(read().now_or_never(), Some(Some(Printed::Busy)));
        assert_eq!(relay.read_full_output(&worker, ATTEMPT, 0).now_or_never(), None);
        drop(reads);
        assert!(relay.lock_state().reads.is_empty());
    }
}
