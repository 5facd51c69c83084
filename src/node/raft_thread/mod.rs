//! The Raft thread, which alone owns the replica. Each turn of its loop receives inputs from
//! bounded channels, steps the replica, and dispatches the output.

mod dispatch;
mod gaps;
mod receive;
mod stopwatch;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use async_std::channel;
use crossbeam_channel::{Receiver, Sender, bounded};

use crate::clock;
use crate::net::inbox::{Outlets, ReplyTo};
use crate::net::server::Net;
use crate::net::shared::Shared;
use crate::node::fatal_errors::{Stop, contradiction_error, spawn_essential_thread};
use crate::node::memory::ResourceSample;
use crate::node::raft_thread::gaps::TurnGaps;
use crate::node::raft_thread::stopwatch::Stopwatch;
use crate::node::repair::Repairs;
use crate::queue::machine::Machine;
use crate::raft::config::HEALING_PATIENCE_TICKS;
use crate::raft::core::HealingStatus;
use crate::raft::effects::Offer;
use crate::replica::access::authentication::CredentialWatch;
use crate::replica::core::Replica;
use crate::replica::input::{Input, Output, Turn};
use crate::replica::view::Notice;
use crate::storage::contradiction;
use crate::storage::disk::Directory;
use crate::storage::healing::ASIDE;
use crate::storage::threads::{Event, Storage};
use crate::types::{Incarnation, Index, NodeId, TICK_MS, Term, WorkerId};
use crate::worker::output_files::OutputFiles;

/// Maximum state machine copies queued for the discard thread. Further copies are dropped on the
/// Raft thread, which is slow.
const DISCARDS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Control {
    /// Stop accepting work, and transfer leadership.
    Stop,
    /// Exit the thread.
    Quit,
}

pub(super) struct RaftThread {
    pub(super) replica: Replica<ReplyTo>,
    pub(super) storage: Storage,
    pub(super) segment_bytes: u64,
    pub(super) repairs: Arc<Repairs>,
    pub(super) storage_events: Receiver<Event>,
    /// Requests from sessions.
    pub(super) outlets: Outlets,
    pub(super) net: Arc<Net>,
    pub(super) shared: Arc<Shared>,
    pub(super) control: Receiver<Control>,
    pub(super) resource_samples: Receiver<ResourceSample>,
    /// The channel to the built-in worker.
    pub(super) notices: Option<channel::Sender<Notice>>,
    /// The built-in worker's output files, if they are on the data directory's disk.
    pub(super) output_files: Option<OutputFiles>,
}

impl RaftThread {
    /// Runs until `Control::Quit`. After an error, such as a disk failure, the node must exit.
    pub(super) fn run(mut self) -> Result<(), Stop> {
        let (discard, discarded) = bounded::<Machine>(DISCARDS_MAX);
        spawn_essential_thread("discard", move || discarded.iter().for_each(drop))?;
        let mut state = LoopState::new(discard);
        let mut gaps = TurnGaps::default();
        self.register_waker();
        while let Some(inputs) = self.receive_inputs(&mut state)? {
            let stopwatch = Stopwatch::start();
            if let Some(line) = gaps.record_turn(stopwatch.started_at()) {
                log::info!("{line}");
            }
            let output = self.step_replica(inputs)?;
            self.dispatch_output(&mut state, output);
            self.dispatch_health_check_output();
            stopwatch.record_elapsed(&self.shared.metrics, clock::ticks());
        }
        Ok(())
    }

    /// Runs one turn of the replica. Fails if the node can neither apply nor heal its log.
    fn step_replica(&mut self, inputs: Vec<Input<ReplyTo>>) -> Result<Output<ReplyTo>, Stop> {
        let replica = &mut self.replica;
        self.repairs.exchange_state_with_replica(replica);
        if self.storage.take_snapshot_no_space_flag() {
            replica.on_snapshot_no_space();
        }
        if let Some(leader) = replica.raft().leader().filter(|id| *id != replica.raft().id())
            && let Some(at) = self.net.last_partial_message_time(leader)
        {
            replica.count_partial_message_as_contact(leader, at);
        }
        let leader_totals = replica.raft().own_term_applied().then(|| replica.machine().totals());
        let output = replica.turn(Turn { now: clock::ticks(), wall: clock::wall() }, inputs);
        for (from, dir, condition) in receive::drain_channel(&self.outlets.conditions) {
            replica.record_peer_condition(from, dir, condition);
        }
        if let Some(before) = leader_totals {
            self.shared.metrics.count_led(before, replica.machine().totals());
        }
        if let Some(why) = output.unknown {
            return Err(Stop::OtherProgram(why));
        }
        if replica.is_contradicted() {
            let data = Path::new(&self.shared.info.data);
            if let Err(error) = contradiction::mark(&Directory::new(data)) {
                log::error!("cannot mark the directory, so copy it before a restart: {error}");
            }
            return Err(contradiction_error(data));
        }
        if let Some(healing) = replica.raft().healing().filter(|healing| healing.is_hopeless) {
            return Err(Stop::Fault(explain_healing_failure(&healing, &self.shared.info.data)));
        }
        Ok(output)
    }
}

/// What the loop remembers between turns.
struct LoopState {
    /// The replica needs another turn, even without input.
    has_work: bool,
    /// The response channel for each node's latest snapshot offer. Earlier offers get no response,
    /// because the sender has abandoned them.
    offers: BTreeMap<NodeId, (Index, channel::Sender<Offer>)>,
    local_worker: Option<(WorkerId, Incarnation)>,
    /// The term of the last leader announcement to the worker.
    announced_term: Term,
    logged_leader: Option<NodeId>,
    /// The node has applied all entries that were committed at startup.
    was_ready: bool,
    /// A notice was dropped, so the worker's assignments must be resent.
    needs_resend: bool,
    /// Notices are suppressed until the resend, so that the worker gets jobs in fence order.
    has_gap: bool,
    discard: Sender<Machine>,
    credentials: CredentialWatch,
}

impl LoopState {
    fn new(discard: Sender<Machine>) -> Self {
        Self {
            has_work: true,
            offers: BTreeMap::new(),
            local_worker: None,
            announced_term: Term(0),
            logged_leader: None,
            was_ready: false,
            needs_resend: false,
            has_gap: false,
            discard,
            credentials: CredentialWatch::new(),
        }
    }
}

/// Explains why healing cannot succeed.
fn explain_healing_failure(healing: &HealingStatus, data: &str) -> String {
    let HealingStatus { others, whole, needed, .. } = healing;
    format!(
        "cannot heal: there has been no leader for {} s. {whole} of the {others} other nodes are \
         reachable and intact, but {needed} are needed. A majority of the cluster is damaged or \
         unreachable. Nothing was deleted, and any damaged files are in {data}/{ASIDE}*. Start the \
         other nodes, then restart this node to resume healing",
        HEALING_PATIENCE_TICKS * TICK_MS / 1000
    )
}
