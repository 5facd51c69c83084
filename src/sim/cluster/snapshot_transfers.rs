//! Simulates snapshot transfers between nodes, chunk by chunk.

use std::collections::BTreeMap;

use fastrand::Rng;

use crate::node::snapshots::finish_transfer;
use crate::phrases::SNAPSHOT_IO_FAILED;
use crate::raft::core::SendError;
use crate::raft::effects::{Offer, SendSnapshot};
use crate::replica::capacity::disk::received_snapshot_fits;
use crate::replica::input::Input;
use crate::sim::checks::last_segments::LastSegments;
use crate::sim::cluster::uplinks::Connection;
use crate::sim::event::{EventKind, TransferStep};
use crate::sim::settings::{SCALED_SEGMENT_BYTES, SCALED_WINDOW_BYTES};
use crate::sim::violation::Violation;
use crate::sim::world::{World, node_index};
use crate::storage::snapshot::{SnapshotError, SnapshotFile};
use crate::types::{Index, NodeId};

/// The attempt limit and the pause between attempts match the real sender.
const ATTEMPTS_MAX: u32 = 5;
const ATTEMPT_PAUSE_MS: u64 = 200;

/// How long the receiver waits for its replica to accept or decline an offer.
const VERDICT_MS: u64 = 5_000;

#[derive(Debug)]
struct Transfer {
    token: u64,
    send: SendSnapshot,
    /// The `life` of each node when the transfer started.
    lives: (u64, u64),
    attempt: u32,
    chunk_bytes: usize,
    /// The offered file.
    file: Option<SnapshotFile>,
    /// The next offset, once the offer is accepted.
    offset: Option<u64>,
}

/// All transfers in progress.
#[derive(Debug)]
pub(in crate::sim) struct Transfers {
    rng: Rng,
    in_progress: BTreeMap<(NodeId, NodeId), Transfer>,
    tokens: u64,
}

impl Transfers {
    pub(in crate::sim) fn new(rng: Rng) -> Self {
        Self { rng, in_progress: BTreeMap::new(), tokens: 0 }
    }
}

enum TransferEnd {
    /// A retry may succeed.
    Broken,
    /// A retry would fail in the same way.
    Final,
    /// The receiver has the snapshot up to this index.
    Delivered(Index),
}

impl World {
    /// Starts sending the newest snapshot, silently replacing any transfer between the two nodes.
    pub(super) fn start_snapshot_transfer(&mut self, from: NodeId, send: SendSnapshot) {
        self.transfers
            .in_progress
            .retain(|(sender, _), it| (*sender, it.send.to) != (from, send.to));
        let Some(to) = self.host_for_node_id(from, send.to) else {
            let life = self.node_process_generation(from);
            return self.schedule_after(
                1,
                EventKind::SnapshotEnded { from, life, to: send.to, outcome: None },
            );
        };
        let lives = (self.node_process_generation(from), self.node_process_generation(to));
        let transfers = &mut self.transfers;
        transfers.tokens += 1;
        let token = transfers.tokens;
        let chunk_bytes = match self.is_scaled {
            true => SCALED_WINDOW_BYTES / 2,
            false => 1 << transfers.rng.u32(7..16),
        };
        let transfer =
            Transfer { token, send, lives, attempt: 1, chunk_bytes, file: None, offset: None };
        transfers.in_progress.insert((from, to), transfer);
        let after = transfers.rng.u64(1..20);
        self.schedule_after(
            after,
            EventKind::Bulk { from, to, token, step: TransferStep::Connect },
        );
    }

    /// Aborts a transfer and notifies its sender.
    pub(super) fn abort_snapshot_transfer(&mut self, from: NodeId, to: NodeId) {
        let is_it =
            |(sender, _): &(NodeId, NodeId), it: &mut Transfer| (*sender, it.send.to) == (from, to);
        if self.transfers.in_progress.extract_if(.., is_it).count() > 0 {
            let life = self.node_process_generation(from);
            self.schedule_after(1, EventKind::SnapshotEnded { from, life, to, outcome: None });
        }
    }

    fn node_process_generation(&self, id: NodeId) -> u64 {
        self.nodes.get(node_index(id)).map_or(0, |node| node.life)
    }

    /// Runs the next step of a transfer.
    pub(in crate::sim) fn run_transfer_step(
        &mut self,
        from: NodeId,
        to: NodeId,
        token: u64,
        step: TransferStep,
    ) -> Result<(), Violation> {
        let lives = (self.node_process_generation(from), self.node_process_generation(to));
        let Some(transfer) = self.transfers.in_progress.get_mut(&(from, to)) else { return Ok(()) };
        if transfer.token != token {
            return Ok(());
        }
        if transfer.lives.0 != lives.0 {
            // The sender has restarted, and no longer knows the transfer.
            self.transfers.in_progress.remove(&(from, to));
            return Ok(());
        }
        let met_anew = step == TransferStep::Connect;
        let same_peer = transfer.lives.1 == lives.1;
        if met_anew {
            transfer.lives = lives;
        }
        let (now, addressee) = (self.now, transfer.send.to);
        let reaches = self.can_nodes_connect(from, to)
            && self.host_for_node_id(from, addressee) == Some(to)
            && self.network.can_reach(now, from, to)
            && self.network.can_reach(now, to, from);
        let there = self.replica(to).is_some();
        if !reaches || !there || !met_anew && !same_peer {
            self.retry_or_end_transfer(from, to, TransferEnd::Broken);
            return Ok(());
        }
        let asleep = self.nodes.get(node_index(to)).map_or(0, |node| node.paused_until);
        if asleep > now {
            self.queue.schedule(asleep, EventKind::Bulk { from, to, token, step });
            return Ok(());
        }
        match step {
            TransferStep::Connect => self.offer_snapshot(from, to, token),
            TransferStep::NoVerdict => {
                let decided = self.transfers.in_progress.get(&(from, to));
                if decided.is_some_and(|transfer| transfer.offset.is_none()) {
                    self.retry_or_end_transfer(from, to, TransferEnd::Final);
                }
                Ok(())
            }
            TransferStep::Chunk => self.transfer_chunk(from, to, token),
            TransferStep::Finish => self.verify_and_deliver_snapshot(from, to, token),
            TransferStep::Done => {
                let file =
                    self.transfers.in_progress.get(&(from, to)).and_then(|it| it.file.as_ref());
                let end =
                    file.map_or(TransferEnd::Final, |file| TransferEnd::Delivered(file.meta.index));
                self.retry_or_end_transfer(from, to, end);
                Ok(())
            }
        }
    }

    /// Offers the newest snapshot.
    fn offer_snapshot(&mut self, from: NodeId, to: NodeId, token: u64) -> Result<(), Violation> {
        let Some(transfer) = self.transfers.in_progress.get(&(from, to)) else { return Ok(()) };
        let (term, index_min) = (transfer.send.term, transfer.send.index_min);
        let Some(node) = self.node_mut(from) else { return Ok(()) };
        let dir = node.dir;
        let newest = node.store.as_ref().and_then(|store| store.snapshots().newest());
        let Some(file) = newest.filter(|file| file.meta.index >= index_min) else {
            self.retry_or_end_transfer(from, to, TransferEnd::Final);
            return Ok(());
        };
        let meta = file.meta.clone();
        if let Some(transfer) = self.transfers.in_progress.get_mut(&(from, to)) {
            (transfer.file, transfer.offset) = (Some(file), None);
        }
        self.schedule_after(
            VERDICT_MS,
            EventKind::Bulk { from, to, token, step: TransferStep::NoVerdict },
        );
        self.deliver_input(
            to,
            Input::SnapshotOffered { from: self.node_id_on_host(from), dir, term, meta },
        )
    }

    /// Handles the receiving replica's decision on an offer.
    pub(in crate::sim) fn on_offer_response(
        &mut self,
        sender: NodeId,
        to: NodeId,
        index: Index,
        offer: Offer,
    ) {
        let mut ends = self.transfers.in_progress.keys().copied();
        let Some((from, _)) =
            ends.find(|(from, into)| *into == to && self.node_id_on_host(*from) == sender)
        else {
            return;
        };
        let Some(transfer) = self.transfers.in_progress.get(&(from, to)) else { return };
        let Some(file) = transfer.file.clone().filter(|file| file.meta.index == index) else {
            return;
        };
        if transfer.offset.is_some() {
            return;
        }
        let token = transfer.token;
        match offer {
            Offer::Held => {
                return self.retry_or_end_transfer(from, to, TransferEnd::Delivered(index));
            }
            Offer::Stale(_) => return self.retry_or_end_transfer(from, to, TransferEnd::Final),
            Offer::Wanted => {}
        }
        // The newest offer wins, and any earlier transfer to this node stops.
        let others: Vec<NodeId> = self
            .transfers
            .in_progress
            .iter()
            .filter(|((other, into), it)| *into == to && *other != from && it.offset.is_some())
            .map(|((other, _), _)| *other)
            .collect();
        for other in others {
            self.retry_or_end_transfer(other, to, TransferEnd::Final);
        }
        let Some(store) = self.node_mut(to).and_then(|node| node.store.as_ref()) else { return };
        let fits = |bytes| {
            let free_bytes = store.settled_free_bytes();
            free_bytes.is_none_or(|it| received_snapshot_fits(bytes, it, SCALED_SEGMENT_BYTES))
        };
        match store.snapshots().begin(&file) {
            Ok(offset) if offset <= file.bytes && fits(file.bytes - offset) => {
                if let Some(transfer) = self.transfers.in_progress.get_mut(&(from, to)) {
                    transfer.offset = Some(offset);
                }
                let after = self.network.random_latency_ms(self.now) * 2;
                let step =
                    if offset < file.bytes { TransferStep::Chunk } else { TransferStep::Finish };
                self.schedule_after(after, EventKind::Bulk { from, to, token, step });
            }
            Ok(_) => self.retry_or_end_transfer(from, to, TransferEnd::Final),
            Err(error) if error.is_out_of_space() => {
                self.retry_or_end_transfer(from, to, TransferEnd::Final)
            }
            Err(error) => {
                self.stop_and_schedule_restart(
                    to,
                    &format!("a received snapshot cannot be written: {error}"),
                );
                self.retry_or_end_transfer(from, to, TransferEnd::Broken);
            }
        }
    }

    /// Sends and receives one chunk.
    fn transfer_chunk(&mut self, from: NodeId, to: NodeId, token: u64) -> Result<(), Violation> {
        let Some(transfer) = self.transfers.in_progress.get(&(from, to)) else { return Ok(()) };
        let (Some(file), Some(offset)) = (transfer.file.clone(), transfer.offset) else {
            return Ok(());
        };
        let chunk_bytes = transfer.chunk_bytes;
        let strays = self.network.should_disrupt_chunk(self.now);
        if strays && self.network.rng.bool() {
            self.retry_or_end_transfer(from, to, TransferEnd::Broken);
            return Ok(());
        }
        let store = |id| self.nodes.get(node_index(id)).and_then(|node| node.store.as_ref());
        let (Some(sender), Some(receiver)) = (store(from), store(to)) else { return Ok(()) };
        let data = match sender.snapshots().read_chunk(file.id, offset, chunk_bytes) {
            Ok(Some(data)) if !data.is_empty() => data,
            Ok(Some(_)) => {
                return Err(format!(
                    "node {from} read no data at offset {offset} of its snapshot; expected a \
                     chunk"
                ));
            }
            Ok(None) => {
                // A newer snapshot has replaced the one being sent.
                self.retry_or_end_transfer(from, to, TransferEnd::Broken);
                return Ok(());
            }
            Err(error) => return Err(format!("node {from}: its snapshot cannot be read: {error}")),
        };
        let wrong =
            if strays { offset.wrapping_add(self.network.rng.u64(1..5) * 64) } else { offset };
        match receiver.snapshots().write_chunk(file.id, wrong, &data) {
            Ok(_) if wrong != offset => Err(format!(
                "node {to} accepted a snapshot chunk at offset {wrong}; expected it to accept \
                 only offset {offset}"
            )),
            Ok(next) => {
                if let Some(transfer) = self.transfers.in_progress.get_mut(&(from, to)) {
                    transfer.offset = Some(next);
                }
                let step =
                    if next < file.bytes { TransferStep::Chunk } else { TransferStep::Finish };
                let (link, after) = (
                    Connection { from, to, is_bulk: true },
                    self.network.random_latency_ms(self.now),
                );
                let arrival = EventKind::Bulk { from, to, token, step };
                self.transmit(link, (offset, data.len() as u64), after, arrival);
                Ok(())
            }
            Err(SnapshotError::OutOfOrder { .. }) if wrong != offset => {
                self.retry_or_end_transfer(from, to, TransferEnd::Final);
                Ok(())
            }
            Err(error) if error.is_out_of_space() => {
                self.retry_or_end_transfer(from, to, TransferEnd::Final);
                Ok(())
            }
            Err(error @ SnapshotError::Io(_)) => {
                self.stop_and_schedule_restart(
                    to,
                    &format!("a received snapshot cannot be written: {error}"),
                );
                self.retry_or_end_transfer(from, to, TransferEnd::Broken);
                Ok(())
            }
            Err(error) => Err(format!(
                "node {to} rejected the snapshot chunk at offset {offset}; expected it to accept \
                 that chunk: {error}"
            )),
        }
    }

    /// Verifies and installs the file after the last chunk.
    fn verify_and_deliver_snapshot(
        &mut self,
        from: NodeId,
        to: NodeId,
        token: u64,
    ) -> Result<(), Violation> {
        let Some(transfer) = self.transfers.in_progress.get(&(from, to)) else { return Ok(()) };
        let Some(file) = transfer.file.clone() else { return Ok(()) };
        let Some(store) = self.node_mut(to).and_then(|node| node.store.as_ref()) else {
            return Ok(());
        };
        let free_bytes = store.settled_free_bytes();
        let (meta, machine) = match finish_transfer(store.snapshots(), file.id) {
            Ok(received) => received,
            Err(why) if SNAPSHOT_IO_FAILED.occurs_in(&why) => {
                self.stop_and_schedule_restart(
                    to,
                    &format!("a received snapshot cannot be written: {why}"),
                );
                self.retry_or_end_transfer(from, to, TransferEnd::Broken);
                return Ok(());
            }
            Err(why) => {
                return Err(format!("node {to} received a snapshot that it cannot use: {why}"));
            }
        };
        if let Some(free_bytes) = free_bytes.filter(|_| self.last_segments.is_some()) {
            LastSegments::check_snapshot(to, file.bytes, free_bytes)?;
        }
        self.report.installs += 1;
        if let Some(durable) = self.durable.get_mut(node_index(to)) {
            durable.snapshot = durable.snapshot.max(meta.index);
        }
        // The final message may be lost. The sender then offers a snapshot that the receiver
        // already has.
        let step = if self.network.should_disrupt_chunk(self.now) {
            TransferStep::Connect
        } else {
            TransferStep::Done
        };
        let after = self.network.random_latency_ms(self.now);
        self.schedule_after(after, EventKind::Bulk { from, to, token, step });
        let bytes = file.bytes;
        self.deliver_input(
            to,
            Input::SnapshotReceived { from: self.node_id_on_host(from), meta, bytes, machine },
        )
    }

    /// Retries a transfer, or reports its outcome to the sender.
    fn retry_or_end_transfer(&mut self, from: NodeId, to: NodeId, end: TransferEnd) {
        let Some(transfer) = self.transfers.in_progress.get_mut(&(from, to)) else { return };
        let (token, life, addressee) = (transfer.token, transfer.lives.0, transfer.send.to);
        let outcome = match end {
            TransferEnd::Broken if transfer.attempt < ATTEMPTS_MAX => {
                transfer.attempt += 1;
                // Invalidate the pending events of the previous attempt.
                self.transfers.tokens += 1;
                let token = self.transfers.tokens;
                (transfer.token, transfer.offset) = (token, None);
                let step = TransferStep::Connect;
                self.schedule_after(ATTEMPT_PAUSE_MS, EventKind::Bulk { from, to, token, step });
                return;
            }
            TransferEnd::Broken | TransferEnd::Final => None,
            TransferEnd::Delivered(index) => Some(index),
        };
        self.transfers.in_progress.remove(&(from, to));
        self.mix_into_trace(token);
        self.schedule_after(1, EventKind::SnapshotEnded { from, life, to: addressee, outcome });
    }

    /// Delivers a transfer's outcome to its sender.
    pub(in crate::sim) fn report_transfer_outcome(
        &mut self,
        from: NodeId,
        life: u64,
        to: NodeId,
        outcome: Option<Index>,
    ) -> Result<(), Violation> {
        if self.node_if_alive(from, life).is_none() {
            return Ok(());
        }
        self.deliver_input(from, Input::SnapshotSent { to, outcome: outcome.ok_or(SendError) })
    }
}
