//! Runs a simulated node's turns and disk operations.

use crate::raft::effects::ReadLog;
use crate::raft::message::Message;
use crate::replica::capacity::disk::Cleanup;
use crate::replica::core::Replica;
use crate::replica::input::{Input, Output, Turn};
use crate::replica::view::Answer;
use crate::sim::checks::oracle::check_sent_state_is_durable;
use crate::sim::cluster::new_disks::check_new_disk_node_stays_empty;
use crate::sim::cluster::node::Node;
use crate::sim::cluster::storage::{StartError, Store};
use crate::sim::cluster::uplinks::Connection;
use crate::sim::event::{EventKind, Requester};
use crate::sim::violation::Violation;
use crate::sim::world::{World, mix, node_index};
use crate::types::{Index, NodeId};
use crate::wire::peer::PeerMessage;
use crate::wire::peer::condition::Condition;

/// One in this many messages is checked against the data that would survive a power cut.
const SAMPLE_ONE_IN: u64 = 4096;

/// The pause between two attempts to write a batch to a full disk.
const FULL_DISK_PAUSE_MS: u64 = 250;

impl World {
    pub(in crate::sim) fn tick_node(&mut self, id: NodeId, life: u64) -> Result<(), Violation> {
        let now = self.now;
        let Some(node) = self.node_if_alive(id, life) else { return Ok(()) };
        let after = node.ms_until_next_tick(now);
        let sleeps = now < node.paused_until;
        let sealed = if sleeps {
            Ok(())
        } else {
            node.store.as_mut().map_or(Ok(()), |store| store.seal_log_if_idle(now))
        };
        self.schedule_after(after, EventKind::Tick { node: id, life });
        if let Err(why) = sealed {
            self.stop_and_schedule_restart(id, &why);
            return Ok(());
        }
        let is_idle = self.node_mut(id).is_some_and(|node| {
            let wake_at = node.replica.as_ref().map(Replica::next_wake_time);
            node.waiting.is_empty() && wake_at.is_some_and(|at| node.uptime_ticks(now) < at)
        });
        if sleeps || is_idle {
            return Ok(());
        }
        self.run_turns(id)?;
        let healing = self.replica(id).and_then(|replica| replica.raft().healing());
        if healing.is_some_and(|healing| healing.is_hopeless) {
            // A real node also stops here. Healing continues at the next start.
            self.stop_and_schedule_restart(id, "it cannot heal");
        }
        Ok(())
    }

    /// Queues an input, and runs a turn unless the node is paused or batching.
    pub(in crate::sim) fn deliver_input(
        &mut self,
        id: NodeId,
        input: Input<Requester>,
    ) -> Result<(), Violation> {
        let now = self.now;
        let Some(node) = self.node_mut(id).filter(|node| node.replica.is_some()) else {
            return Ok(());
        };
        // A paused node receives all queued inputs together when it wakes.
        node.enqueue_input(input);
        if now < node.paused_until || node.should_defer_input(now) {
            return Ok(());
        }
        self.run_turns(id)
    }

    /// Runs a turn with all queued inputs, and more turns while the replica has work.
    pub(super) fn run_turns(&mut self, id: NodeId) -> Result<(), Violation> {
        self.notify_of_partly_received_messages(id);
        loop {
            let Some(node) = self.nodes.get_mut(node_index(id)) else { return Ok(()) };
            let turn = Turn { now: node.uptime_ticks(self.now), wall: node.wall_time(self.now) };
            let life = node.life;
            let Some(replica) = &mut node.replica else { return Ok(()) };
            let output = replica.turn(turn, node.waiting.drain(..));
            for (from, (dir, condition)) in std::mem::take(&mut node.conditions) {
                replica.record_peer_condition(from, dir, condition);
            }
            let (condition, cleanup) =
                (replica.take_outgoing_health_report(), replica.take_cleanup_request());
            let raft = replica.raft();
            let state = [
                id.0,
                raft.term().0,
                raft.commit_index().0,
                raft.last_index().0,
                replica.machine().applied_index().0,
            ];
            let digest = replica.machine().digest().0 % u128::from(u64::MAX);
            let has_old_disk = node.old_disk.is_none();
            if has_old_disk {
                self.oracle.check_after_turn(id, replica, &self.durable)?;
            } else {
                check_new_disk_node_stays_empty(id, replica.raft())?;
            }
            if let Some(why) = output.unknown {
                return Err(format!(
                    "node {id} cannot apply its log; expected it to know every entry: {why}"
                ));
            }
            if node.state != state {
                node.state = state;
                if has_old_disk {
                    // A fault may have ended a worker since the workers' last step.
                    self.actors.run_checks_on_worker_events(&mut self.checks)?;
                    self.checks.after_turn(id, replica)?;
                    self.expiries.record_detachments(id, life, replica.machine(), self.now);
                }
                for value in state.into_iter().chain(u64::try_from(digest)) {
                    self.report.trace = mix(self.report.trace, value);
                }
            }
            if let Some(access) = &mut self.access {
                access.check_tokens_after_turn(id, replica, output.persist.as_ref())?;
            }
            let again = output.again;
            self.check_level_increase(id)?;
            self.execute_output(id, life, output)?;
            if let Some(condition) = condition {
                self.broadcast_health_report(id, condition);
            }
            if let Some(cleanup) = cleanup {
                self.schedule_after(1, EventKind::Clean { node: id, life, cleanup });
            }
            if !again {
                return Ok(());
            }
        }
    }

    fn execute_output(
        &mut self,
        id: NodeId,
        life: u64,
        output: Output<Requester>,
    ) -> Result<(), Violation> {
        let now = self.now;
        if !output.notices.is_empty() || output.view.is_some() {
            self.actors.noticed(id, output.notices, output.view.as_ref());
            self.schedule_actor_run();
        }
        if let Some(view) = output.view
            && let Some(node) = self.node_mut(id)
        {
            node.view = Some(view);
        }
        if let Some(batch) = output.persist {
            self.oracle.check_written_entries(id, &batch)?;
            if let Some(check) = &mut self.last_segments {
                check.record_batch(id, &batch, self.oracle.commit_index());
            }
            let seq = batch.seq;
            let Some(node) = self.node_mut(id) else { return Ok(()) };
            let after = node.random_sync_ms(now);
            if let Some(store) = &mut node.store {
                if store.batch.is_some() {
                    return Err(format!(
                        "node {id} issued a second write batch; expected it to wait until the \
                         first is durable"
                    ));
                }
                store.batch = Some(batch);
            }
            self.schedule_after(after, EventKind::Synced { node: id, life, seq });
        }
        for (to, message) in output.send {
            self.check_and_send_message(id, to, message)?;
        }
        for read in output.read_log {
            let after = self.random_disk_latency_ms(id);
            self.schedule_after(after, EventKind::Read { node: id, life, read });
        }
        if let Some(image) = output.write_snapshot {
            let after = self.random_disk_latency_ms(id) + self.rng.u64(1..60);
            if let Some(store) = self.node_mut(id).and_then(|node| node.store.as_mut()) {
                store.image = Some(image);
            }
            self.schedule_after(after, EventKind::SnapshotWritten { node: id, life });
        }
        if let Some(store) = self.node_mut(id).and_then(|node| node.store.as_ref()) {
            store.store_payloads(&output.payloads);
        }
        if let Some(up_to) = output.release {
            self.schedule_after(1, EventKind::Release { node: id, life, up_to });
        }
        for to in output.abort_snapshots {
            self.abort_snapshot_transfer(id, to);
        }
        for send in output.send_snapshot {
            self.start_snapshot_transfer(id, send);
        }
        for (from, index, offer) in output.offers {
            self.on_offer_response(from, id, index, offer);
        }
        for (asker, answer) in output.answers {
            let reply = match answer {
                Answer::Reply(reply) => reply,
                Answer::Changes(slice) => slice.reply(),
                Answer::Image { image, request } => image.answer(&request),
                Answer::Look(_) => continue,
            };
            if !self.network.should_drop(now) {
                let after = self.network.random_latency_ms(now);
                self.schedule_after(
                    after,
                    EventKind::Response { requester: asker, reply: Box::new(reply) },
                );
            }
        }
        Ok(())
    }

    /// Sends a node's condition to the other nodes.
    fn broadcast_health_report(&mut self, from: NodeId, mut condition: Condition) {
        condition.links.iter_mut().for_each(|links| self.add_partial_bytes_to_report(from, links));
        let Some(sender) = self.nodes.iter().find(|node| node.id == from) else { return };
        let (name, dir) = (sender.name, sender.dir);
        if let Some(store) = &sender.store {
            condition.set_storage_room(store.log_room(), store.snapshots().partial_bytes());
        }
        let is_linked = |node: &&Node| {
            self.host_for_node_id(from, node.name) == Some(node.id)
                && self.can_nodes_connect(from, node.id)
                && self.network.can_reach(self.now, from, node.id)
        };
        let peers = self.nodes.iter().filter(|node| node.id != from).filter(is_linked);
        for to in peers.map(|node| node.id).collect::<Vec<_>>() {
            let condition = Box::new(condition.clone());
            self.schedule_after(1, EventKind::Condition { name, dir, to, condition });
        }
    }

    /// Returns the bytes that a message takes on the main link, or `None` if it takes the control
    /// link.
    fn main_link_bytes(&self, from: NodeId, to: NodeId, message: &Message) -> Option<u64> {
        if self
            .replica(from)
            .is_some_and(|it| it.raft().should_use_control_link(self.node_id_on_host(to), message))
        {
            return None;
        }
        let Message::AppendEntries { entries, .. } = message else { return Some(0) };
        Some(entries.iter().map(|entry| entry.data.len() as u64).sum())
    }

    fn random_disk_latency_ms(&mut self, id: NodeId) -> u64 {
        let now = self.now;
        self.node_mut(id).map_or(1, |node| node.random_sync_ms(now))
    }

    fn check_and_send_message(
        &mut self,
        from: NodeId,
        addressee: NodeId,
        message: PeerMessage,
    ) -> Result<(), Violation> {
        let now = self.now;
        let Some(disk) = self.durable.get(node_index(from)) else { return Ok(()) };
        let name = self.node_id_on_host(from);
        check_sent_state_is_durable(name, addressee, &message.message, disk)?;
        let Some(node) = self.nodes.get(node_index(from)) else { return Ok(()) };
        let dir = node.dir;
        let Some(to) =
            self.host_for_node_id(from, addressee).filter(|to| self.can_nodes_connect(from, *to))
        else {
            return Ok(());
        };
        let to_dir = self.nodes.get(node_index(to)).map(|node| node.dir).unwrap_or_default();
        if node.old_disk.is_none() {
            self.oracle.check_one_vote_per_term(from, name, addressee, &message.message)?;
        }
        self.healing_requests.check_outgoing_message(
            from,
            to,
            &message.message,
            self.oracle.last_committed(),
        )?;
        self.sampled += 1;
        if self.sampled.is_multiple_of(SAMPLE_ONE_IN) {
            self.check_survives_power_cut(from)?;
        }
        if !self.network.can_reach(now, from, to) || self.network.should_drop(now) {
            return Ok(());
        }
        let message = Box::new(message);
        if self.network.should_duplicate(now) {
            let again = self.network.random_latency_ms(now) + self.network.random_latency_ms(now);
            let message = message.clone();
            self.schedule_after(again, EventKind::Message { from, name, dir, to, to_dir, message });
        }
        let (bytes, after) =
            (self.main_link_bytes(from, to, &message.message), self.network.random_latency_ms(now));
        let arrival = EventKind::Message { from, name, dir, to, to_dir, message };
        match bytes {
            Some(bytes) => {
                self.transmit(Connection { from, to, is_bulk: false }, (0, bytes), after, arrival);
            }
            None => self.schedule_after(after, arrival),
        }
        Ok(())
    }

    /// Simulates a power cut on a copy of the disk. All data that counts as durable must survive.
    fn check_survives_power_cut(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(node) = self.nodes.get(node_index(id)) else { return Ok(()) };
        let Some(durable) = self.durable.get(node_index(id)) else { return Ok(()) };
        let copy = node.disk.synced_copy();
        match Store::open(&copy, id, &node.settings.storage, false) {
            Ok(opened) => {
                let snapshot = opened.snapshot.map_or(Index(0), |meta| meta.index);
                if durable.matches_recovered(&opened.recovered, snapshot) {
                    return Ok(());
                }
                Err(format!(
                    "after a power cut, node {id} would recover {:?} and a log up to {}; expected \
                     the durable {:?} and a log up to {}",
                    opened.recovered.hard_state,
                    opened.recovered.last_index,
                    durable.hard,
                    durable.last
                ))
            }
            Err(StartError::Failed(why) | StartError::Damaged(why) | StartError::Lost(why)) => {
                Err(format!(
                    "after a power cut, node {id} would not start; expected it to recover: {why}"
                ))
            }
        }
    }

    /// Completes the pending batch.
    pub(in crate::sim) fn complete_sync(
        &mut self,
        id: NodeId,
        life: u64,
        seq: u64,
    ) -> Result<(), Violation> {
        let now = self.now;
        let Some(node) = self.node_if_alive(id, life) else { return Ok(()) };
        let prepares = now + node.rng.u64(1..40);
        let Some(store) = &mut node.store else { return Ok(()) };
        if store.batch.as_ref().is_none_or(|batch| batch.seq != seq) {
            return Ok(());
        }
        let free_before = store.settled_free_bytes();
        let written = store.write_pending_batch(now);
        let (wants_segment, free_after) = (store.needs_next_segment(), store.settled_free_bytes());
        if let Some((check, free_bytes)) =
            self.last_segments.as_ref().zip(free_before.zip(free_after))
        {
            check.check_write(id, free_bytes, matches!(written, Ok(None)))?;
        }
        match written {
            Ok(Some(batch)) => {
                if let Some(durable) = self.durable.get_mut(node_index(id)) {
                    durable.record_batch(&batch);
                    if batch.healed {
                        self.healing_requests.check_healed(id, durable)?;
                        self.report.healed += 1;
                    }
                }
                if batch.healed
                    && let Some(node) = self.node_mut(id)
                {
                    node.mark_healed_and_maybe_delete_set_aside();
                }
                if wants_segment {
                    self.queue.schedule(prepares, EventKind::Prepare { node: id, life });
                }
                self.deliver_input(id, Input::Persisted { seq })
            }
            Ok(None) => {
                self.schedule_after(FULL_DISK_PAUSE_MS, EventKind::Synced { node: id, life, seq });
                Ok(())
            }
            Err(why) => {
                self.stop_and_schedule_restart(id, &why);
                Ok(())
            }
        }
    }

    /// Completes a read of old entries.
    pub(in crate::sim) fn complete_log_read(
        &mut self,
        id: NodeId,
        life: u64,
        read: &ReadLog,
    ) -> Result<(), Violation> {
        let Some(store) = self.store_if_alive(id, life) else { return Ok(()) };
        match store.read_log(read) {
            Ok(result) => self.deliver_input(id, Input::LogRead { token: read.token, result }),
            Err(why) => Err(format!("node {id}: {why}")),
        }
    }

    /// Completes a snapshot write.
    pub(in crate::sim) fn complete_snapshot_write(
        &mut self,
        id: NodeId,
        life: u64,
    ) -> Result<(), Violation> {
        let Some(store) = self.store_if_alive(id, life).filter(|it| it.image.is_some()) else {
            return Ok(());
        };
        match store.write_snapshot() {
            Ok(Some((meta, bytes))) => {
                self.deliver_input(id, Input::SnapshotWritten { meta, bytes })
            }
            Ok(None) => {
                let replica = self.node_mut(id).and_then(|node| node.replica.as_mut());
                replica.into_iter().for_each(Replica::on_snapshot_no_space);
                Ok(())
            }
            Err(why) => {
                self.stop_and_schedule_restart(id, &why);
                Ok(())
            }
        }
    }

    /// Deletes the files that a node can do without.
    pub(in crate::sim) fn delete_spare_files(
        &mut self,
        id: NodeId,
        life: u64,
        cleanup: Cleanup,
    ) -> Result<(), Violation> {
        let Some(store) = self.store_if_alive(id, life) else { return Ok(()) };
        match store.delete_old_segments_and_snapshots(cleanup) {
            Ok(first_index) => self.deliver_input(id, Input::Released { first_index }),
            Err(why) => {
                self.stop_and_schedule_restart(id, &why);
                Ok(())
            }
        }
    }

    /// Releases one old segment.
    pub(in crate::sim) fn release_old_segment(
        &mut self,
        id: NodeId,
        life: u64,
        up_to: Index,
    ) -> Result<(), Violation> {
        let Some(store) = self.store_if_alive(id, life) else { return Ok(()) };
        match store.release_oldest_segment(up_to) {
            Ok(None) => {
                self.schedule_after(1, EventKind::Release { node: id, life, up_to });
                Ok(())
            }
            Ok(Some(first_index)) => self.deliver_input(id, Input::Released { first_index }),
            Err(why) => {
                self.stop_and_schedule_restart(id, &why);
                Ok(())
            }
        }
    }
}
