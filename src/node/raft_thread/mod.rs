//! The Raft thread: drains the input channels, runs a turn of the replica, and performs its output.
//!
//! If nothing urgent is queued, any thread that delivers an input runs the turn inline.

mod inline;
mod scheduling;
mod stopwatch;
mod wakeup;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use async_std::channel;
use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};

use crate::clock;
use crate::jobs::job::NewJob;
use crate::net::inbox::{Ask, Calls, Outlets, PeerEvent, ReplyTo};
use crate::net::metrics::Metrics;
use crate::net::server::Net;
use crate::net::shared::Shared;
use crate::node::command_credentials;
use crate::node::fatal_errors::{Stop, spawn};
use crate::node::memory::{ResourceSample, too_little};
use crate::node::raft_thread::inline::InlineHandle;
use crate::node::raft_thread::scheduling::{Alarm, Backlog, FollowUp, Trigger};
use crate::node::raft_thread::stopwatch::Stopwatch;
use crate::node::repair::Repairs;
use crate::node::turn_slot::{Panicked, TurnSlot};
use crate::queue::machine::Machine;
use crate::raft::config::HEALING_PATIENCE_TICKS;
use crate::raft::core::{HealingStatus, LogGone, SendError};
use crate::raft::effects::Offer;
use crate::replica::access::authentication::CredentialWatch;
use crate::replica::capacity::memory::{Memory, Scarce};
use crate::replica::core::Replica;
use crate::replica::input::{Input, Output, Turn};
use crate::replica::view::{Notice, View};
use crate::storage::healing::ASIDE;
use crate::storage::threads::{Event, Storage};
use crate::types::{Incarnation, Index, NodeId, TICK_MS, Term, WorkerId};
use crate::wire::message::Request;

pub(super) use wakeup::Wakeup;

const PEER_MESSAGES_PER_TURN: usize = 128;

/// Maximum requests per channel and turn.
const ASKS_PER_TURN: usize = 256;

/// Maximum cancels and leadership transfers per turn. One cancel may list a thousand jobs.
const CONTROLS_PER_TURN: usize = 8;

/// A turn stops taking submits once it has this many bytes. The channel bounds their number.
const PROPOSAL_BYTES_PER_TURN: usize = 512 << 10;

/// Estimated size of a job without its body.
const JOB_OVERHEAD_BYTES: usize = 64;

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
    pub(super) repairs: Arc<Repairs>,
    pub(super) storage_events: Receiver<Event>,
    /// Requests from sessions.
    pub(super) outlets: Outlets,
    pub(super) net: Arc<Net>,
    pub(super) shared: Arc<Shared>,
    pub(super) control: Receiver<Control>,
    pub(super) wakeup: Arc<Wakeup>,
    pub(super) looks: Receiver<ResourceSample>,
    /// The channel to the built-in worker.
    pub(super) notices: Option<channel::Sender<Notice>>,
}

/// The Raft thread's state. Whichever thread holds this state runs the turns.
struct Runner {
    thread: RaftThread,
    state: LoopState,
}

struct LoopState {
    metrics: Arc<Metrics>,
    inputs: Vec<Input<ReplyTo>>,
    /// The response channel for each node's latest snapshot offer. Earlier offers get no response,
    /// because the sender has abandoned them.
    verdicts: BTreeMap<NodeId, (Index, channel::Sender<Offer>)>,
    local: Option<(WorkerId, Incarnation)>,
    /// The term of the last leader announcement to the worker.
    told_term: Term,
    logged_leader: Option<NodeId>,
    /// The node has applied all entries that were committed at startup.
    was_ready: bool,
    /// A notice was dropped, so the worker's assignments must be resent.
    resync: bool,
    /// Notices are suppressed until the resend, so that the worker gets jobs in fence order.
    has_gap: bool,
    discard: Sender<Machine>,
    credentials: CredentialWatch,
    failed: Option<Stop>,
    alarm: Alarm,
}

impl RaftThread {
    /// Runs until `Control::Quit`. After an error, such as a disk failure, the node must exit.
    pub(super) fn run(self) -> Result<(), Stop> {
        let (discard, discarded) = bounded::<Machine>(DISCARDS_MAX);
        spawn("discard", move || discarded.iter().for_each(drop))?;
        let receivers = Receivers {
            storage: self.storage_events.clone(),
            outlets: self.outlets.clone(),
            control: self.control.clone(),
            wakeup: Arc::clone(&self.wakeup),
        };
        let waker = Waker::from(Arc::clone(&self.wakeup));
        self.storage.set_waker(waker.clone());
        self.outlets.set_waker(waker);
        let state = LoopState {
            metrics: Arc::clone(&self.shared.metrics),
            inputs: Vec::new(),
            verdicts: BTreeMap::new(),
            local: None,
            told_term: Term(0),
            logged_leader: None,
            was_ready: false,
            resync: false,
            has_gap: false,
            discard,
            credentials: CredentialWatch::new(),
            failed: None,
            alarm: Alarm::default(),
        };
        let slot = TurnSlot::new();
        let inline = InlineHandle::new(slot.clone(), self.outlets.announcer());
        self.shared.inbox.set_inline(Box::new(inline.clone()));
        self.storage.set_inline(Box::new(move |event| inline.persisted(event)));
        receivers.serve(&slot, Box::new(Runner { thread: self, state }))
    }

    /// Fails if healing cannot succeed.
    fn check_healing(&self) -> Result<(), String> {
        match self.replica.raft().healing() {
            Some(healing) if healing.is_hopeless => Err(hopeless(&healing, &self.shared.info.data)),
            Some(_) | None => Ok(()),
        }
    }

    fn calls(&self) -> Calls {
        scheduling::wake_for(self.replica.takes_proposals(), self.replica.raft().has_company())
    }

    /// Drains the channels in priority order, each up to its limit. The turn includes
    /// state-changing requests only if `with_changes` is set.
    fn drain(&self, state: &mut LoopState, with_changes: bool) {
        loop {
            match self.storage_events.try_recv() {
                Ok(event) => state.storage(event),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    state.failed = Some(Stop::Fault("the storage thread exited".into()));
                    break;
                }
            }
        }
        if let Some(ResourceSample { memory, disk }) = self.looks.try_iter().last() {
            let raft = self.replica.raft();
            state.was_ready |= self.shared.view.load().ready;
            let is_starting =
                !state.was_ready && self.replica.machine().applied_index() < raft.commit_index();
            if let Some(memory) = memory {
                state.memory(memory, is_starting);
            }
            if let Some(space) = disk {
                state.metrics.disk_free_bytes.set(space.free_bytes);
                state.inputs.push(Input::Disk(space));
            }
        }
        self.outlets.events.try_iter().for_each(|event| state.peer(event));
        let peers = self.outlets.peers.try_iter().take(PEER_MESSAGES_PER_TURN);
        peers.for_each(|event| state.peer(event));
        self.outlets.reads.try_iter().take(ASKS_PER_TURN).for_each(|ask| state.ask(ask));
        if with_changes {
            self.drain_changes(state);
        }
        if state.resync
            && let Some((worker, incarnation)) = state.local.clone()
            && self.notices.as_ref().is_some_and(channel::Sender::is_empty)
        {
            state.resync = false;
            state.inputs.push(Input::LocalWorker { worker, incarnation });
        }
    }

    /// Drains reports and heartbeats.
    fn drain_reports(&self, state: &mut LoopState) {
        let reports = self.outlets.reports.try_iter().take(ASKS_PER_TURN);
        reports.for_each(|ask| state.ask(ask));
        if !self.outlets.reports.is_empty() {
            self.outlets.ring();
        }
    }

    /// Drains reports. Also drains other changes if the log has room. Remaining changes wait for
    /// the next turn.
    fn drain_changes(&self, state: &mut LoopState) {
        self.drain_reports(state);
        if !self.replica.takes_proposals() {
            return;
        }
        let controls = self.outlets.controls.try_iter().take(CONTROLS_PER_TURN);
        controls.for_each(|ask| state.ask(ask));
        let mut bytes = 0;
        while bytes < PROPOSAL_BYTES_PER_TURN
            && let Ok(ask) = self.outlets.proposals.try_recv()
        {
            bytes += weight(&ask);
            state.ask(ask);
        }
        if !(self.outlets.controls.is_empty() && self.outlets.proposals.is_empty()) {
            self.outlets.ring();
        }
    }

    /// Runs turns until the replica needs new input.
    fn turns(&mut self, state: &mut LoopState) {
        while self.turn(state) {
            // Interleave input from the disk, peers and workers.
            self.drain(state, false);
            self.drain_reports(state);
            if state.failed.is_some() {
                break;
            }
        }
    }

    /// Runs one turn, and returns whether the replica has more work.
    fn turn(&mut self, state: &mut LoopState) -> bool {
        let stopwatch = Stopwatch::start();
        let turn = Turn { now: clock::ticks(), wall: clock::wall() };
        let inputs = std::mem::take(&mut state.inputs);
        let led = self.replica.raft().own_term_applied().then(|| self.replica.machine().totals());
        let output = self.replica.turn(turn, inputs);
        if let Some(before) = led {
            self.shared.metrics.count_led(before, self.replica.machine().totals());
        }
        if let Some(why) = output.unknown {
            state.failed = Some(Stop::OtherProgram(why));
            return false;
        }
        let again = output.again;
        if let Some(view) = &output.view {
            self.shared.auth.publish_members(&view.configuration);
        }
        if let Some((keys, freshness)) = state.credentials.poll(&self.replica) {
            self.shared.auth.publish_with(keys, freshness);
        }
        self.carry_out(state, output);
        stopwatch.record(&self.shared.metrics, turn.now);
        self.publish_metrics(&self.shared.metrics);
        again
    }

    fn carry_out(&self, state: &mut LoopState, output: Output<ReplyTo>) {
        if let Some(batch) = output.persist {
            self.storage.persist(batch);
        }
        let mut notices = output.notices;
        if let Some(view) = output.view {
            if view.ready && state.told_term != view.term {
                state.told_term = view.term;
                notices.push(Notice::Leader);
            }
            if state.log_leader_change(&view) {
                self.shared.leaders.note(clock::wall(), &view);
            }
            self.shared.view.set(view);
            self.net.follow(&self.shared.view.load());
        }
        for (to, message) in output.send {
            if !self.net.send(to, message) {
                log::trace!("a message to node {to} was dropped: its link is full or down");
            }
        }
        for read in output.read_log {
            // Applied entries are read only for peers and clients, so a failed read is not fatal.
            let is_optional = read.from <= self.replica.machine().applied_index();
            self.storage.read_entries(read, is_optional);
        }
        if let Some((meta, machine)) = output.write_snapshot {
            // The thread that writes the snapshot also drops this copy of the state machine.
            self.storage.write_snapshot(meta, Box::new(machine));
        }
        if !output.payloads.is_empty() {
            self.storage.keep(&output.payloads);
        }
        if let Some(index) = output.release {
            self.storage.release(index);
        }
        for id in output.abort_snapshots {
            self.net.abort_snapshot(id);
        }
        for send in output.send_snapshot {
            self.net.send_snapshot(send.to, send.term, send.index_min);
        }
        for (from, index, offer) in output.offers {
            if state.verdicts.get(&from).is_some_and(|(offered, _)| *offered == index)
                && let Some((_, verdict)) = state.verdicts.remove(&from)
                && verdict.try_send(offer).is_err()
            {
                log::debug!("node {from} has abandoned its snapshot offer");
            }
        }
        for mut notice in notices {
            command_credentials::attach(&mut notice, &self.shared.auth, self.net.local_addr());
            state.has_gap &= !matches!(notice, Notice::Held { .. });
            if let Some(notices) = self.notices.as_ref().filter(|_| !state.has_gap)
                && notices.try_send(notice).is_err()
            {
                (state.resync, state.has_gap) = (true, true);
            }
        }
        ReplyTo::answer_all(output.answers);
        for machine in output.discard {
            if state.discard.try_send(machine).is_err() {
                log::debug!("dropped a state copy on the Raft thread: the discard queue is full");
            }
        }
    }

    fn publish_metrics(&self, metrics: &Metrics) {
        metrics.observe(self.replica.raft(), self.replica.machine());
        metrics.memory_is_short.set(u64::from(self.replica.is_short()));
        metrics.disk_is_short.set(u64::from(self.replica.is_disk_short()));
        if self.replica.is_short() || self.replica.is_disk_short() {
            self.net.report_shortage();
        }
        metrics.stored_bytes.set(self.replica.machine().stored_bytes());
        metrics.stale_reports.set(self.replica.stale_reports());
        metrics.snapshot_bytes.set(self.replica.snapshot_bytes());
        if let Some(status) = self.shared.snapshots.status() {
            status.memory_snapshot_index.set(self.replica.memory_snapshot_index().0);
        }
        metrics.log_disk_bytes.set(self.storage.log_bytes());
        let stats = self.storage.stats();
        metrics.log_written_bytes.set(stats.written_bytes.load(Ordering::Relaxed));
    }
}

/// The channels that wake the Raft thread. The thread reads these channels only while it holds the
/// state.
struct Receivers {
    storage: Receiver<Event>,
    outlets: Outlets,
    control: Receiver<Control>,
    /// Every sender on these channels must use it after sending.
    wakeup: Arc<Wakeup>,
}

impl Receivers {
    fn has_input(&self) -> bool {
        !(self.storage.is_empty()
            && self.control.is_empty()
            && self.outlets.rung.is_empty()
            && self.outlets.have_nothing_urgent())
    }

    /// Runs turns, and leaves the state in the slot while idle.
    fn serve(&self, slot: &TurnSlot<Runner>, mut runner: Box<Runner>) -> Result<(), Stop> {
        // From here on, the timer always matches the alarm.
        self.wakeup.set_timer(clock::until(runner.state.alarm.at()));
        loop {
            runner.listen();
            runner.plan_wakeup();
            slot.put_back(runner);
            self.wakeup.sleep(|| self.has_input());
            runner = slot.take().map_err(|Panicked| "a turn panicked".to_owned())?;
            // A hung disk can delay queued changes only until the next tick.
            let is_due = clock::ticks() >= runner.state.alarm.at();
            let is_called = self.outlets.rung.try_iter().count() > 0 || is_due;
            if runner.work(is_called)?.is_break() {
                return Ok(());
            }
        }
    }
}

impl Runner {
    /// Sets which inputs wake the Raft thread. Call it before releasing the state.
    fn listen(&self) {
        self.thread.outlets.call_for(self.thread.calls());
    }

    /// Decides how long the Raft thread sleeps if no input arrives.
    fn plan_wakeup(&mut self) {
        let former = self.state.alarm.at();
        let at = self.state.alarm.set(clock::ticks(), self.thread.replica.wake_at());
        if at != former {
            self.thread.wakeup.set_timer(clock::until(at));
        }
    }

    /// Drains the channels and runs turns. Breaks on `Control::Quit`.
    fn work(&mut self, is_called: bool) -> Result<ControlFlow<()>, Stop> {
        let Self { thread, state } = self;
        let has_written = !thread.storage_events.is_empty();
        thread.drain(state, scheduling::drains_changes(is_called || has_written, thread.calls()));
        if let Some(what) = state.failed.take() {
            return Err(what);
        }
        match thread.control.try_recv() {
            Ok(Control::Quit) => return Ok(ControlFlow::Break(())),
            Ok(Control::Stop) => state.inputs.push(Input::Stop),
            Err(_) => {}
        }
        thread.repairs.synchronize(&mut thread.replica);
        thread.turns(state);
        if let Some(what) = state.failed.take() {
            return Err(what);
        }
        thread.check_healing()?;
        Ok(ControlFlow::Continue(()))
    }

    /// Runs a turn with a caller's input, and then at most one more turn. The Raft thread does the
    /// rest.
    fn run_inline(&mut self, trigger: Trigger, add_input: impl FnOnce(&mut LoopState)) {
        let Self { thread, state } = self;
        add_input(state);
        thread.shared.metrics.turns_visited.raise();
        if scheduling::drains_changes(trigger == Trigger::Disk, thread.calls()) {
            thread.drain_changes(state);
        }
        let mut has_work = thread.turn(state);
        let is_writing = thread.replica.raft().is_writing();
        let has_changes = !thread.outlets.have_no_changes();
        let next = scheduling::after_inline_turn(
            trigger,
            thread.calls(),
            is_writing,
            has_work,
            has_changes,
        );
        if next != FollowUp::None && state.failed.is_none() {
            if next == FollowUp::DrainAndTurn {
                thread.drain_changes(state);
            }
            has_work = thread.turn(state);
        }
        let is_late = state.alarm.advance(|| thread.replica.wake_at());
        if has_work || is_late || state.failed.is_some() {
            thread.outlets.ring();
        } else if thread.looks.is_empty()
            && let Some(at) = state.alarm.postpone(|| thread.replica.wake_at())
        {
            // A resource sample wakes no thread, so the timer stays while one is waiting.
            thread.wakeup.set_timer(clock::until(at));
        }
        self.listen();
    }

    fn may_run_inline(&self, trigger: Trigger) -> bool {
        let Self { thread, state } = self;
        let raft = thread.replica.raft();
        let is_woken = !thread.outlets.rung.is_empty() || state.failed.is_some() || state.resync;
        let backlog = Backlog {
            has_urgent: is_woken
                || !thread.storage_events.is_empty()
                || !thread.control.is_empty()
                || !thread.outlets.have_nothing_urgent(),
            has_changes: !thread.outlets.have_no_changes(),
            uncommitted_entries: raft.last_index().0 - raft.commit_index().0,
        };
        scheduling::may_run_inline(trigger, thread.calls(), backlog)
    }

    /// Runs a turn with `input` if an inline turn is allowed. Otherwise returns the input.
    fn offer<T>(&mut self, trigger: Trigger, input: T, add: fn(&mut LoopState, T)) -> Option<T> {
        if !self.may_run_inline(trigger) {
            return Some(input);
        }
        self.run_inline(trigger, |state| add(state, input));
        None
    }
}

/// Explains why healing cannot succeed.
fn hopeless(healing: &HealingStatus, data: &str) -> String {
    let HealingStatus { others, whole, needed, .. } = healing;
    format!(
        "cannot heal: there has been no leader for {} s. {whole} of the {others} other nodes are \
         reachable and intact, but {needed} are needed. A majority of the cluster is damaged or \
         unreachable. Nothing was deleted, and any damaged files are in {data}/{ASIDE}*. Start the \
         other nodes, then restart this node to resume healing",
        HEALING_PATIENCE_TICKS * TICK_MS / 1000
    )
}

/// Returns a request's size for [`PROPOSAL_BYTES_PER_TURN`].
#[expect(clippy::wildcard_enum_match_arm, reason = "only submits carry bodies")]
fn weight(ask: &Ask) -> usize {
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

impl LoopState {
    /// Logs a leader change, and returns whether there was one.
    fn log_leader_change(&mut self, view: &View) -> bool {
        let leader = view.leader.as_ref().map(|leader| leader.id);
        if std::mem::replace(&mut self.logged_leader, leader) == leader {
            return false;
        }
        match leader {
            Some(id) if id == view.node => log::info!("this node leads, in term {}", view.term),
            Some(id) => log::info!("node {id} leads, in term {}", view.term),
            None => log::info!("no leader is known in term {}", view.term),
        }
        true
    }

    fn storage(&mut self, event: Event) {
        let input = match event {
            Event::Failed { what } => {
                self.failed = Some(Stop::Fault(what));
                return;
            }
            Event::Persisted { seq, sync } => {
                self.metrics.syncs.observe_duration(sync);
                Input::Persisted { seq }
            }
            Event::LogRead { token, result } => {
                let result = result.map_err(|gone| LogGone { first_index: gone.first_index });
                Input::LogRead { token, result }
            }
            Event::Released { first_index } => Input::Released { first_index },
            Event::SnapshotWritten { meta, bytes } => {
                self.metrics.snapshots_written.raise();
                Input::SnapshotWritten { meta, bytes }
            }
        };
        self.inputs.push(input);
    }

    /// Records a memory sample. During log replay, memory use keeps growing and nothing can be
    /// freed. If memory runs low during replay, the node exits with an explanation before the
    /// kernel kills it.
    fn memory(&mut self, memory: Memory, is_starting: bool) {
        self.metrics.memory_limit_bytes.set(memory.limit_bytes);
        self.metrics.memory_free_bytes.set(memory.free_bytes);
        if memory.is_at_the_brink() && is_starting {
            self.failed = Some(Stop::Fault(too_little(&memory, None)));
            return;
        }
        self.inputs.push(Input::Memory(memory));
    }

    fn peer(&mut self, event: PeerEvent) {
        let input = match event {
            PeerEvent::Message { from, dir, message } => Input::Peer { from, dir, message },
            PeerEvent::Met { who, met } => Input::Met { who, met },
            PeerEvent::Lost(id) => Input::PeerLost(id),
            PeerEvent::Short(id, Scarce::Memory) => Input::PeerShort(id),
            PeerEvent::Short(id, Scarce::Disk) => Input::PeerDiskShort(id),
            PeerEvent::Offered { from, dir, term, meta, verdict } => {
                self.verdicts.insert(from, (meta.index, verdict));
                Input::SnapshotOffered { from, dir, term, meta }
            }
            PeerEvent::Received { from, meta, bytes, machine } => {
                Input::SnapshotReceived { from, meta, bytes, machine }
            }
            PeerEvent::Sent { to, outcome } => {
                let outcome = outcome.map_err(|why| {
                    if let Some(why) = why {
                        log::warn!("cannot send a snapshot to node {to}: {why}");
                    }
                    SendError
                });
                Input::SnapshotSent { to, outcome }
            }
        };
        self.inputs.push(input);
    }

    fn ask(&mut self, ask: Ask) {
        let input = match ask {
            Ask::Request { request, reply, arrived } => {
                Input::Request { request, waiter: reply, arrived }
            }
            Ask::Submits { jobs, arrived } => Input::Submits { jobs, arrived },
            Ask::LocalWorker { worker, incarnation } => {
                self.local = Some((worker.clone(), incarnation));
                Input::LocalWorker { worker, incarnation }
            }
            Ask::Look { reply } => Input::Look { waiter: reply },
        };
        self.inputs.push(input);
    }
}
