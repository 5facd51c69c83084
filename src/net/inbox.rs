//! The bounded, prioritized channels ("lanes") from the sessions to the Raft thread.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use async_std::channel;
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};

use crate::jobs::access::TokenId;
use crate::jobs::job::NewJob;
use crate::net::shared::budget::Hold;
use crate::queue::machine::Machine;
use crate::raft::effects::Offer;
use crate::raft::message::SnapshotMeta;
use crate::replica::membership::bootstrap::Met;
use crate::replica::view::Answer;
use crate::types::{DirId, Incarnation, Index, NodeId, Term, Ticks, WorkerId};
use crate::wire::calls::Lane;
use crate::wire::message::Request;
use crate::wire::peer::PeerMessage;
use crate::wire::peer::condition::Condition;

/// Maximum number of pending proposals, and the capacity of their lane. Further proposals are
/// rejected immediately with `RESOURCE_EXHAUSTED`.
///
/// A proposal is one request in [`Lane::Proposals`], and may contain many jobs. A proposal is
/// pending until the replica responds, so it is pending both in the lane and while it awaits the
/// commit.
pub const PROPOSALS_MAX: usize = 256;

/// Capacity of the lane for worker reports and heartbeats. Further requests get
/// `RESOURCE_EXHAUSTED`. The lane is separate so that submits cannot crowd out reports.
pub const REPORTS_MAX: usize = 1024;

/// Capacity of the lane for cancels and leadership transfers. Further requests get
/// `RESOURCE_EXHAUSTED`. This lane is read before the submits, so that an operator can relieve an
/// overloaded cluster without delay.
pub const CONTROLS_MAX: usize = 256;

/// Capacity of the lane for reads and waits. Further requests get `RESOURCE_EXHAUSTED`.
pub const READS_MAX: usize = 1024;

/// Maximum queued peer messages. Further messages are dropped, since Raft tolerates loss.
pub const PEER_MESSAGES_MAX: usize = 4096;

/// Maximum queued conditions. Each peer sends about one per second.
const CONDITIONS_MAX: usize = 256;

/// A lane of this length wakes the Raft thread without waiting for the next poll.
const BATCH_REQUESTS_MAX: usize = 64;

/// Up to this many submits from one connection can share a slot in the proposal lane.
pub const SUBMITS_SHARED_MAX: usize = 256;

/// Maximum total size of those submits. An empty slot accepts a submit of any size.
pub const SUBMITS_SHARED_BYTES_MAX: usize = 1 << 20;

/// A turn uses the fast path only if it has at most this many responses. For a single response, a
/// direct write is cheaper than waking the session. Above this limit, direct writes would delay the
/// next turn, and most connections have several responses. The sessions then write the responses.
const DIRECT_RESPONSES_MAX: usize = 64;

/// The destination of a response. Responding never blocks: the channel is unbounded, and the
/// session limits its outstanding requests instead. If the session is gone, the response is
/// dropped.
#[derive(Clone, Debug)]
pub struct ReplyTo {
    back: Arc<Back>,
    /// The request's correlation id on its connection.
    pub corr: u32,
    /// The credential of the caller, if it can be revoked.
    credential: Option<TokenId>,
    /// The name of the caller, if the request submits a command.
    submitter: Option<Arc<str>>,
    /// The session does not own this guard, because a proposal stays pending after its client
    /// disconnects.
    proposal: Option<PendingProposal>,
    /// The memory of a large request, for the same reason.
    memory: Option<Arc<Hold>>,
}

/// A guard that counts one proposal towards [`PROPOSALS_MAX`] until the guard is dropped.
#[derive(Debug)]
pub(super) struct PendingProposal(Arc<AtomicUsize>);

impl Clone for PendingProposal {
    fn clone(&self) -> Self {
        self.0.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(&self.0))
    }
}

impl Drop for PendingProposal {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The response paths of one connection.
#[derive(Debug)]
pub struct Back {
    pub session: channel::Sender<(u32, Answer)>,
    pub direct: Option<Arc<dyn FastPath>>,
}

impl Back {
    /// Returns paths that lead to no session.
    pub(crate) fn without_receiver() -> Self {
        Self { session: channel::bounded(1).0, direct: None }
    }
}

/// Writes responses directly, bypassing the session.
pub trait FastPath: Debug + Send + Sync {
    /// Writes one connection's responses without blocking. Returns `true` if all were written, and
    /// `false` if none were.
    fn write(&self, answers: &[(ReplyTo, Answer)]) -> bool;
}

impl ReplyTo {
    #[must_use]
    pub fn by(session: channel::Sender<(u32, Answer)>, corr: u32) -> Self {
        Self::new(Arc::new(Back { session, direct: None }), corr)
    }

    #[must_use]
    pub fn new(back: Arc<Back>, corr: u32) -> Self {
        Self { back, corr, credential: None, submitter: None, proposal: None, memory: None }
    }

    /// Sets the caller's credential, which the replica then checks.
    pub(super) fn with_credential(self, credential: Option<TokenId>) -> Self {
        Self { credential, ..self }
    }

    pub(super) fn with_submitter(self, submitter: Option<Arc<str>>) -> Self {
        Self { submitter, ..self }
    }

    pub(crate) fn submitter(&self) -> Option<&str> {
        self.submitter.as_deref()
    }

    /// Keeps a proposal pending until the response is sent.
    pub(super) fn with_proposal_slot(self, proposal: Option<PendingProposal>) -> Self {
        Self { proposal, ..self }
    }

    /// Keeps a request's memory reserved until the response is sent.
    pub(super) fn with_memory_reservation(self, memory: Option<Arc<Hold>>) -> Self {
        Self { memory, ..self }
    }

    fn release_proposal_and_memory(&mut self) {
        self.proposal.take();
        self.memory.take();
    }

    pub(crate) fn credential(&self) -> Option<TokenId> {
        self.credential
    }

    /// Passes the response to the session, or drops it if the session is gone.
    pub fn answer(mut self, answer: Answer) {
        // Free the slot first, because the client may submit again as soon as it has the response.
        self.release_proposal_and_memory();
        if let Err(refused) = self.back.session.try_send((self.corr, answer)) {
            log::debug!("dropped a response (session closed: {})", refused.is_closed());
        }
    }

    /// Delivers the responses of one turn. A small number of responses takes the fast path.
    pub fn answer_all(mut answers: Vec<(Self, Answer)>) {
        answers.iter_mut().for_each(|(to, _)| to.release_proposal_and_memory());
        let are_few = answers.len() <= DIRECT_RESPONSES_MAX;
        let mut answers = answers.into_iter();
        while let Some((first, _)) = answers.as_slice().first() {
            let back = &first.back;
            let is_same = |(to, _): &&(Self, Answer)| Arc::ptr_eq(&to.back, back);
            let count = answers.as_slice().iter().take_while(is_same).count();
            let of_one = answers.as_slice().get(..count).unwrap_or_default();
            let way = back.direct.as_ref().filter(|_| are_few);
            let is_written = way.is_some_and(|way| way.write(of_one));
            for (to, answer) in answers.by_ref().take(count) {
                if !is_written {
                    to.answer(answer);
                }
            }
        }
    }
}

/// A session's message to the Raft thread.
#[derive(Debug)]
pub enum Ask {
    Request {
        request: Request,
        reply: ReplyTo,
        /// When the request arrived, on the node's monotonic clock.
        arrived: Ticks,
    },
    /// Submits read together from one connection.
    Submits {
        /// At most [`SUBMITS_SHARED_MAX`] jobs and [`SUBMITS_SHARED_BYTES_MAX`] bytes.
        jobs: Vec<(NewJob, ReplyTo)>,
        /// When their frames arrived.
        arrived: Ticks,
    },
    /// The built-in worker has started a new incarnation. From now on the replica notifies the
    /// worker of its jobs ([`crate::replica::view::Notice`]).
    LocalWorker { worker: WorkerId, incarnation: Incarnation },
    /// Requests the local view, for text mode and metrics. The response is [`Answer::Look`].
    Look { reply: ReplyTo },
}

impl Ask {
    #[must_use]
    pub fn lane(&self) -> Lane {
        match self {
            Self::Submits { .. } => Lane::Proposals,
            Self::Look { .. } => Lane::Reads,
            Self::LocalWorker { .. } => Lane::Reports,
            Self::Request { request, .. } => request.call().lane,
        }
    }
}

/// An event from the links to other nodes.
#[derive(Debug)]
pub enum PeerEvent {
    /// A message of a peer whose handshake was accepted.
    Message {
        from: NodeId,
        /// The sender's data directory, from the handshake.
        dir: DirId,
        message: PeerMessage,
    },
    /// A peer described its log in a handshake.
    Met { who: NodeId, met: Met },
    /// The link to a peer broke.
    Lost(NodeId),
    /// A peer lacks memory for more jobs.
    Short(NodeId),
    /// A peer offers a snapshot.
    Offered {
        from: NodeId,
        /// The sender's data directory, from the handshake.
        dir: DirId,
        term: Term,
        meta: SnapshotMeta,
        /// Receives the decision.
        verdict: channel::Sender<Offer>,
    },
    /// A peer's snapshot has been received, verified, synced and decoded.
    Received {
        from: NodeId,
        meta: SnapshotMeta,
        /// The size of the file.
        bytes: u64,
        machine: Box<Machine>,
    },
    /// A snapshot transfer to a peer ended.
    Sent {
        to: NodeId,
        /// The snapshot's index on success, or the reason for the failure. `Err(None)` means that
        /// the transfer was cancelled.
        outcome: Result<Index, Option<String>>,
    },
}

/// Selects the write requests that wake the Raft thread. The thread polls for all other writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Calls {
    All,
    /// Only reports wake the thread, because there is no capacity for other writes.
    Reports,
    /// Only a long lane wakes the thread. The disk is busy, so new writes should be batched.
    Many,
}

/// Wakes the Raft thread for the lanes of reports, controls and proposals.
///
/// A sender enqueues and then reads `calls`. The Raft thread sets `calls` and then checks the
/// lanes. At least one side therefore sees the other's write, and no wakeup is lost.
#[derive(Clone, Debug)]
struct Notifier {
    signal: Sender<()>,
    calls: Arc<AtomicU8>,
    /// Unparks the Raft thread.
    waker: Arc<OnceLock<Waker>>,
}

impl Notifier {
    /// Wakes the Raft thread if necessary after an enqueue. `waiting` is the lane's new length.
    fn wake_raft_thread_if_needed(&self, lane: Lane, waiting: usize) {
        let calls = self.calls.load(Ordering::SeqCst);
        let should_wake = match lane {
            // The Raft thread checks this lane itself, so `rung` needs no message.
            Lane::Reads => return self.call_waker(),
            Lane::Reports if calls == Calls::Reports as u8 => true,
            Lane::Controls | Lane::Proposals if calls == Calls::Reports as u8 => false,
            Lane::Reports | Lane::Controls | Lane::Proposals => {
                calls == Calls::All as u8 || waiting >= BATCH_REQUESTS_MAX
            }
        };
        if should_wake {
            self.signal_and_wake_raft_thread();
        }
    }

    fn signal_and_wake_raft_thread(&self) {
        if self.signal.try_send(()).is_err() {
            log::trace!("a wakeup of the Raft thread is already pending");
        }
        self.call_waker();
    }

    fn call_waker(&self) {
        if let Some(waker) = self.waker.get() {
            waker.wake_by_ref();
        }
    }
}

/// The sessions' ends of the lanes.
#[derive(Clone, Debug)]
pub struct Inbox {
    proposals: Sender<Ask>,
    reports: Sender<Ask>,
    controls: Sender<Ask>,
    reads: Sender<Ask>,
    peers: Sender<PeerEvent>,
    events: Sender<PeerEvent>,
    conditions: Sender<(NodeId, DirId, Condition)>,
    has_new_link: Arc<AtomicBool>,
    notifier: Notifier,
    pending: Arc<AtomicUsize>,
}

/// The Raft thread's ends of the lanes.
#[derive(Clone, Debug)]
pub struct Outlets {
    /// Peer events that must not be lost: offers, received snapshots, finished transfers, lost
    /// links.
    pub events: Receiver<PeerEvent>,
    pub peers: Receiver<PeerEvent>,
    /// Reports and heartbeats.
    pub reports: Receiver<Ask>,
    pub reads: Receiver<Ask>,
    /// Cancels and leadership transfers.
    pub controls: Receiver<Ask>,
    pub proposals: Receiver<Ask>,
    /// Signals that a report, control request or proposal is waiting.
    pub rung: Receiver<()>,
    /// The peers' reports about their hosts.
    pub(crate) conditions: Receiver<(NodeId, DirId, Condition)>,
    notifier: Notifier,
}

impl Outlets {
    #[must_use]
    pub fn are_empty(&self) -> bool {
        self.have_nothing_urgent() && self.have_no_changes()
    }

    /// Returns whether the event, peer and read lanes are empty. The Raft thread watches these
    /// lanes directly.
    #[must_use]
    pub fn have_nothing_urgent(&self) -> bool {
        self.events.is_empty() && self.peers.is_empty() && self.reads.is_empty()
    }

    /// Returns whether the lanes that need a wakeup are empty.
    #[must_use]
    pub fn have_no_changes(&self) -> bool {
        self.reports.is_empty() && self.controls.is_empty() && self.proposals.is_empty()
    }

    /// Sets which writes wake the Raft thread. Wakes the thread now if such a write is already
    /// queued.
    pub fn call_for(&self, calls: Calls) {
        self.notifier.calls.store(calls as u8, Ordering::SeqCst);
        let lanes = [
            (Lane::Reports, &self.reports),
            (Lane::Controls, &self.controls),
            (Lane::Proposals, &self.proposals),
        ];
        for (lane, asks) in lanes {
            let waiting = asks.len();
            if waiting > 0 {
                self.notifier.wake_raft_thread_if_needed(lane, waiting);
            }
        }
    }

    /// Sets a waker, which is called after `rung` or an urgent lane has received a message.
    pub(crate) fn set_waker(&self, waker: Waker) {
        self.notifier.waker.get_or_init(|| waker);
    }

    /// Wakes the Raft thread for work that is not queued in a lane.
    pub fn ring(&self) {
        self.notifier.signal_and_wake_raft_thread();
    }
}

#[must_use]
pub fn lanes() -> (Inbox, Outlets) {
    let (proposals, proposals_out) = bounded(PROPOSALS_MAX);
    let (reports, reports_out) = bounded(REPORTS_MAX);
    let (controls, controls_out) = bounded(CONTROLS_MAX);
    let (reads, reads_out) = bounded(READS_MAX);
    let (peers, peers_out) = bounded(PEER_MESSAGES_MAX);
    let (events, events_out) = bounded(PEER_MESSAGES_MAX);
    let (conditions, conditions_out) = bounded(CONDITIONS_MAX);
    let (signal, rung) = bounded(1);
    let calls = Arc::new(AtomicU8::new(Calls::All as u8));
    let notifier = Notifier { signal, calls, waker: Arc::default() };
    (
        Inbox {
            proposals,
            reports,
            controls,
            reads,
            peers,
            events,
            conditions,
            has_new_link: Arc::default(),
            notifier: notifier.clone(),
            pending: Arc::default(),
        },
        Outlets {
            events: events_out,
            peers: peers_out,
            reports: reports_out,
            reads: reads_out,
            controls: controls_out,
            proposals: proposals_out,
            rung,
            conditions: conditions_out,
            notifier,
        },
    )
}

/// A request that was not enqueued, because its lane is full or the Raft thread has stopped.
#[derive(Debug)]
pub enum NotTaken {
    /// Respond with `RESOURCE_EXHAUSTED`.
    Full(Ask),
    /// Respond with `UNAVAILABLE`: the node is stopping.
    Stopped(Ask),
}

impl From<TrySendError<Ask>> for NotTaken {
    fn from(error: TrySendError<Ask>) -> Self {
        match error {
            TrySendError::Full(ask) => Self::Full(ask),
            TrySendError::Disconnected(ask) => Self::Stopped(ask),
        }
    }
}

impl Inbox {
    /// Enqueues a request in its lane without blocking.
    #[expect(clippy::result_large_err, reason = "the ask is handed back as it came")]
    pub fn ask(&self, ask: Ask) -> Result<(), NotTaken> {
        let lane = ask.lane();
        let asks = match lane {
            Lane::Proposals => &self.proposals,
            Lane::Controls => &self.controls,
            Lane::Reports => &self.reports,
            Lane::Reads => &self.reads,
        };
        asks.try_send(ask)?;
        self.notifier.wake_raft_thread_if_needed(lane, asks.len());
        Ok(())
    }

    /// Enqueues a peer's message. Returns `false` and drops the message if the lane is full.
    #[must_use]
    pub fn peer_message(&self, from: NodeId, dir: DirId, message: PeerMessage) -> bool {
        self.send_and_wake(&self.peers, PeerEvent::Message { from, dir, message })
    }

    /// Enqueues an event, and returns whether there was room. Links produce few events, so the lane
    /// is full only if the Raft thread has stalled. The caller must then recover from the loss.
    #[must_use]
    pub fn peer_event(&self, event: PeerEvent) -> bool {
        self.send_and_wake(&self.events, event)
    }

    /// Enqueues a peer's condition for the next turn, or drops it if the Raft thread has stalled.
    pub(super) fn enqueue_peer_health_report(
        &self,
        from: NodeId,
        dir: DirId,
        condition: Condition,
    ) {
        let _is_full = self.conditions.try_send((from, dir, condition)).is_err();
    }

    /// Asks the Raft thread for a report of this node's condition, which opens the control link
    /// beside a main link that has just connected.
    pub(super) fn flag_new_link_and_wake_raft(&self) {
        self.has_new_link.store(true, Ordering::Release);
        self.notifier.call_waker();
    }

    /// Returns whether a link has connected since the last call.
    pub(crate) fn take_new_link_flag(&self) -> bool {
        self.has_new_link.swap(false, Ordering::Acquire)
    }

    /// Wakes the Raft thread for a message on a channel other than the lanes.
    pub(crate) fn wake_raft_thread(&self) {
        self.notifier.call_waker();
    }

    fn send_and_wake(&self, lane: &Sender<PeerEvent>, event: PeerEvent) -> bool {
        let is_sent = lane.try_send(event).is_ok();
        self.notifier.call_waker();
        is_sent
    }

    /// Counts one more pending proposal. Returns `None` if [`PROPOSALS_MAX`] proposals are already
    /// pending.
    pub(super) fn reserve_proposal_slot(&self) -> Option<PendingProposal> {
        let one_more = |count| (count < PROPOSALS_MAX).then_some(count + 1);
        self.pending.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more).ok()?;
        Some(PendingProposal(Arc::clone(&self.pending)))
    }

    /// Returns the number of proposals that are queued or awaiting their commit.
    #[must_use]
    pub fn proposals_pending(&self) -> usize {
        self.pending.load(Ordering::Relaxed)
    }

    /// Returns the number of proposals in their lane.
    #[must_use]
    pub fn proposals_waiting(&self) -> usize {
        self.proposals.len()
    }
}
