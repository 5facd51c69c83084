//! Waits for the Raft thread's channels, and collects the inputs of one turn.
//!
//! Changes (submits, reports, cancels) stay in their channels while the disk is syncing, because
//! they could not be written anyway. The turn after the sync takes them as one batch.

use std::sync::Arc;
use std::task::{Wake, Waker};
use std::thread::{self, Thread};

use async_std::channel;
use crossbeam_channel::{Receiver, TryRecvError};

use crate::clock;
use crate::jobs::job::NewJob;
use crate::net::inbox::{Ask, Calls, PeerEvent, ReplyTo};
use crate::node::fatal_errors::Stop;
use crate::node::memory::{ResourceSample, too_little};
use crate::node::raft_thread::{Control, LoopState, RaftThread};
use crate::raft::core::{LogGone, SendError};
use crate::replica::capacity::disk::SEGMENT_BYTES;
use crate::replica::input::Input;
use crate::storage::threads::Event;
use crate::wire::message::Request;

const PEER_MESSAGES_PER_TURN: usize = 128;

/// Maximum requests per channel and turn.
const REQUESTS_PER_TURN: usize = 256;

/// Maximum cancels and leadership transfers per turn. One cancel may list a thousand jobs.
const CONTROLS_PER_TURN: usize = 8;

/// A turn stops taking submits once it has this many bytes. The channel bounds their number.
const PROPOSAL_BYTES_PER_TURN: usize = 512 << 10;

/// Estimated size of a job without its body.
const JOB_OVERHEAD_BYTES: usize = 64;

type Inputs = Vec<Input<ReplyTo>>;

impl RaftThread {
    /// Makes the senders unpark the calling thread. crossbeam's `Select` would need no waker, but
    /// it yields the core before it sleeps, and on a busy host each yield costs a time slice.
    pub(super) fn register_waker(&self) {
        let waker = Waker::from(Arc::new(Unparker(thread::current())));
        self.storage.set_waker(waker.clone());
        self.outlets.set_waker(waker);
    }

    /// Waits for input or the replica's next timer. Then drains the channels in priority order,
    /// each up to its limit. Returns `None` after `Control::Quit`.
    pub(super) fn receive_inputs(&mut self, state: &mut LoopState) -> Result<Option<Inputs>, Stop> {
        let (outlets, wake_for) = (&self.outlets, self.wake_policy());
        let deadline = self.replica.next_wake_time();
        outlets.call_for(wake_for);
        while !state.has_work && !self.has_input() && clock::ticks() < deadline {
            thread::park_timeout(clock::time_until(deadline));
        }

        let mut inputs = self.receive_storage_events()?;
        // A batch ends when it is large, when the disk responds, or on time if the disk hangs.
        let ends_batch = drain_channel(&outlets.rung).next().is_some()
            || !inputs.is_empty()
            || clock::ticks() >= deadline;
        self.receive_resource_sample(state, &mut inputs)?;
        let outlets = &self.outlets;
        let messages = drain_channel(&outlets.peers).take(PEER_MESSAGES_PER_TURN);
        inputs.extend(
            drain_channel(&outlets.events).chain(messages).map(|it| state.peer_event_to_input(it)),
        );
        let reads = drain_channel(&outlets.reads).take(REQUESTS_PER_TURN);
        inputs.extend(reads.map(|ask| state.request_to_input(ask)));
        if ends_batch || wake_for != Calls::Many {
            self.receive_write_requests(state, &mut inputs);
        }
        if state.needs_resend
            && let Some((worker, incarnation)) = state.local_worker.clone()
            && self.notices.as_ref().is_some_and(channel::Sender::is_empty)
        {
            state.needs_resend = false;
            inputs.push(Input::LocalWorker { worker, incarnation });
        }
        match drain_channel(&self.control).next() {
            Some(Control::Quit) => return Ok(None),
            Some(Control::Stop) => inputs.push(Input::Stop),
            None => {}
        }
        Ok(Some(inputs))
    }

    /// Returns which changes should start a turn.
    fn wake_policy(&self) -> Calls {
        let is_syncing = self.replica.raft().has_company();
        match (self.replica.takes_proposals(), is_syncing) {
            (false, _) => Calls::Reports,
            (true, true) => Calls::Many,
            (true, false) => Calls::All,
        }
    }

    fn has_input(&self) -> bool {
        !(self.storage_events.is_empty()
            && self.control.is_empty()
            && self.outlets.rung.is_empty()
            && self.outlets.have_nothing_urgent())
    }

    fn receive_storage_events(&self) -> Result<Inputs, Stop> {
        let mut inputs = Vec::new();
        loop {
            match self.storage_events.try_recv() {
                Ok(event) => inputs.push(self.storage_event_to_input(event)?),
                Err(TryRecvError::Empty) => return Ok(inputs),
                Err(TryRecvError::Disconnected) => {
                    return Err(Stop::Fault("the storage thread exited".into()));
                }
            }
        }
    }

    fn storage_event_to_input(&self, event: Event) -> Result<Input<ReplyTo>, Stop> {
        Ok(match event {
            Event::Failed { what } => return Err(Stop::Fault(what)),
            Event::Persisted { seq, sync } => {
                self.shared.metrics.syncs.observe_duration(sync);
                Input::Persisted { seq }
            }
            Event::LogRead { token, result } => {
                let result = result.map_err(|gone| LogGone { first_index: gone.first_index });
                Input::LogRead { token, result }
            }
            Event::Released { first_index } => Input::Released { first_index },
            Event::SnapshotWritten { meta, bytes } => {
                self.shared.metrics.snapshots_written.raise();
                Input::SnapshotWritten { meta, bytes }
            }
        })
    }

    /// Takes the latest sample of free memory and disk space. Nothing can be freed during log
    /// replay, so if memory runs low then, the node exits before the kernel kills it.
    fn receive_resource_sample(
        &mut self,
        state: &mut LoopState,
        inputs: &mut Inputs,
    ) -> Result<(), Stop> {
        let Some(ResourceSample { memory, disk }) = drain_channel(&self.resource_samples).last()
        else {
            return Ok(());
        };
        let metrics = &self.shared.metrics;
        state.was_ready |= self.shared.view.load().ready;
        let is_replaying = !state.was_ready
            && self.replica.machine().applied_index() < self.replica.raft().commit_index();
        if let Some(memory) = memory {
            metrics.memory_limit_bytes.set(memory.limit_bytes);
            metrics.memory_free_bytes.set(memory.free_bytes);
            if memory.is_at_the_brink() && is_replaying {
                return Err(Stop::Fault(too_little(&memory, None)));
            }
            inputs.push(Input::Memory(memory));
        }
        if let Some(disk) = disk {
            self.replica.set_lack_of_inodes(disk.lacks_inodes);
            // A log with smaller segments has not left a whole one free.
            let is_small =
                self.storage.is_next_segment_small() && self.segment_bytes >= SEGMENT_BYTES;
            self.replica.set_next_segment_small(is_small);
        }
        if let Some(space) = disk.and_then(|disk| disk.space) {
            metrics.disk_free_bytes.set(space.free_bytes);
            inputs.push(Input::Disk(space));
        }
        Ok(())
    }

    /// Takes reports and heartbeats, and other changes if the log has room. Changes beyond a limit
    /// go into the next turn.
    fn receive_write_requests(&self, state: &mut LoopState, inputs: &mut Inputs) {
        let outlets = &self.outlets;
        let mut add = |ask| inputs.push(state.request_to_input(ask));
        drain_channel(&outlets.reports).take(REQUESTS_PER_TURN).for_each(&mut add);
        if !self.replica.takes_proposals() {
            return;
        }
        drain_channel(&outlets.controls).take(CONTROLS_PER_TURN).for_each(&mut add);
        let mut bytes = 0;
        while bytes < PROPOSAL_BYTES_PER_TURN
            && let Some(ask) = drain_channel(&outlets.proposals).next()
        {
            bytes += proposal_bytes(&ask);
            add(ask);
        }
        if !outlets.have_no_changes() {
            outlets.ring();
        }
    }
}

impl LoopState {
    fn peer_event_to_input(&mut self, event: PeerEvent) -> Input<ReplyTo> {
        match event {
            PeerEvent::Message { from, dir, message } => Input::Peer { from, dir, message },
            PeerEvent::Met { who, met } => Input::Met { who, met },
            PeerEvent::Lost(id) => Input::PeerLost(id),
            PeerEvent::Short(id) => Input::PeerShort(id),
            PeerEvent::Offered { from, dir, term, meta, verdict } => {
                self.offers.insert(from, (meta.index, verdict));
                Input::SnapshotOffered { from, dir, term, meta }
            }
            PeerEvent::Received { from, meta, bytes, machine } => {
                Input::SnapshotReceived { from, meta, bytes, machine }
            }
            PeerEvent::Sent { to, outcome } => {
                Input::SnapshotSent { to, outcome: outcome.map_err(|_logged| SendError) }
            }
        }
    }

    fn request_to_input(&mut self, ask: Ask) -> Input<ReplyTo> {
        match ask {
            Ask::Request { request, reply, arrived } => {
                Input::Request { request, waiter: reply, arrived }
            }
            Ask::Submits { jobs, arrived } => Input::Submits { jobs, arrived },
            Ask::LocalWorker { worker, incarnation } => {
                self.local_worker = Some((worker.clone(), incarnation));
                Input::LocalWorker { worker, incarnation }
            }
            Ask::Look { reply } => Input::Look { waiter: reply },
        }
    }
}

/// Takes the waiting messages. Most channels are empty in most turns, and `try_recv` needs a memory
/// fence to find that out.
pub(super) fn drain_channel<T>(channel: &Receiver<T>) -> impl Iterator<Item = T> {
    std::iter::from_fn(|| if channel.is_empty() { None } else { channel.try_recv().ok() })
}

/// Returns a request's size for [`PROPOSAL_BYTES_PER_TURN`].
#[expect(clippy::wildcard_enum_match_arm, reason = "only submits carry bodies")]
fn proposal_bytes(ask: &Ask) -> usize {
    let job = |job: &NewJob| job.body.memory() + JOB_OVERHEAD_BYTES;
    match ask {
        Ask::Submits { jobs, .. } => jobs.iter().map(|(new, _)| job(new)).sum(),
        Ask::Request { request, .. } => match request.plain() {
            Request::SubmitBatch(jobs) | Request::SubmitAtomic(jobs) => jobs.iter().map(job).sum(),
            Request::SubmitJob(new) => job(new),
            _ => JOB_OVERHEAD_BYTES,
        },
        _ => JOB_OVERHEAD_BYTES,
    }
}

struct Unparker(Thread);

impl Wake for Unparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
