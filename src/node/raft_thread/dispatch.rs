//! Hands a turn's output to the disk, the peers, the built-in worker and the clients, without
//! blocking.

use std::sync::atomic::Ordering;

use crate::clock;
use crate::net::inbox::ReplyTo;
use crate::node::command_credentials;
use crate::node::raft_thread::{LoopState, RaftThread};
use crate::replica::capacity::disk::Cleanup;
use crate::replica::input::Output;
use crate::replica::view::{Notice, View};
use crate::wire::peer::condition::LogRoom;

impl RaftThread {
    pub(super) fn dispatch_output(&self, state: &mut LoopState, output: Output<ReplyTo>) {
        state.has_work = output.again;
        if let Some(view) = &output.view {
            self.shared.auth.publish_members(&view.configuration);
        }
        if let Some((tokens, freshness)) = state.credentials.poll_token_changes(&self.replica) {
            self.shared.auth.publish_token_set(tokens, freshness);
        }
        if let Some(batch) = output.persist {
            self.storage.persist(batch);
        }
        let mut notices = output.notices;
        if let Some(view) = output.view {
            if view.ready && state.announced_term != view.term {
                state.announced_term = view.term;
                notices.push(Notice::Leader);
            }
            if state.detect_and_log_leader_change(&view) {
                self.shared.leaders.note(clock::wall(), &view);
            }
            self.shared.view.set(view);
            self.net.follow(&self.shared.view.load());
        }
        for (to, message) in output.send {
            let is_sent = match self.replica.raft().should_use_control_link(to, &message.message) {
                true => self.net.send_preferring_control_link(to, message),
                false => self.net.send(to, message),
            };
            if !is_sent {
                log::trace!("a message to node {to} was dropped: its link is full or down");
            }
        }
        for read in output.read_log {
            // Applied entries are read only for peers and clients, so a failed read is not fatal.
            let is_optional = read.from <= self.replica.machine().applied_index();
            self.storage.read_log(read, is_optional);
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
            if state.offers.get(&from).is_some_and(|(offered, _)| *offered == index)
                && let Some((_, verdict)) = state.offers.remove(&from)
                && verdict.try_send(offer).is_err()
            {
                log::debug!("node {from} has abandoned its snapshot offer");
            }
        }
        for mut notice in notices {
            command_credentials::add_credentials_to_assignments(
                &mut notice,
                &self.shared.auth,
                self.net.local_addr(),
            );
            state.has_gap &= !matches!(notice, Notice::Held { .. });
            if let Some(notices) = self.notices.as_ref().filter(|_| !state.has_gap)
                && notices.try_send(notice).is_err()
            {
                (state.needs_resend, state.has_gap) = (true, true);
            }
        }
        ReplyTo::answer_all(output.answers);
        for machine in output.discard {
            if state.discard.try_send(machine).is_err() {
                log::debug!("dropped a state copy on the Raft thread: the discard queue is full");
            }
        }
        self.publish_metrics();
    }

    /// Passes on what the replica's periodic health check has requested.
    pub(super) fn dispatch_health_check_output(&mut self) {
        if self.shared.inbox.take_new_link_flag() {
            self.replica.prepare_own_condition_report();
        }
        if let Some(mut condition) = self.replica.take_outgoing_health_report() {
            let unused_bytes = self.storage.unused_log_bytes();
            let log = LogRoom { file_bytes: self.segment_bytes, unused_bytes };
            condition.set_storage_room(log, self.storage.snapshots().partial_bytes());
            if let Some((files, room)) = self.output_files.as_ref().zip(condition.disk) {
                files.set_min_free_bytes(room.snapshot_bytes.saturating_add(room.reserve_bytes));
            }
            self.net.broadcast_health_report(condition);
            let untrusted = self.shared.auth.untrusted_members(self.replica.raft().configuration());
            self.replica.set_untrusted_members(untrusted);
        }
        if let Some(Cleanup { up_to, closes_sent_files }) = self.replica.take_cleanup_request() {
            self.storage.request_disk_cleanup(up_to, closes_sent_files);
        }
        self.shared.view.commit_stall_ms.set(self.replica.commit_wait_ms_if_stalled().unwrap_or(0));
        self.shared.auth.set_clock_skew(self.replica.own_clock_error_ms());
    }

    fn publish_metrics(&self) {
        let metrics = &self.shared.metrics;
        metrics.observe(self.replica.raft(), self.replica.machine());
        metrics.memory_is_short.set(u64::from(self.replica.is_short()));
        metrics.disk_is_short.set(u64::from(self.replica.is_disk_short()));
        if self.replica.is_short() {
            self.net.start_shortage_reports();
        }
        metrics.stored_bytes.set(self.replica.machine().stored_bytes());
        metrics.stale_reports.set(self.replica.stale_reports());
        metrics.snapshot_bytes.set(self.replica.snapshot_bytes());
        if let Some(status) = self.shared.snapshots.status() {
            status.memory_snapshot_index.set(self.replica.memory_snapshot_index().0);
            status.needs_space.set(u64::from(self.replica.needs_disk_space()));
        }
        metrics.log_disk_bytes.set(self.storage.log_bytes());
        let stats = self.storage.stats();
        metrics.log_written_bytes.set(stats.written_bytes.load(Ordering::Relaxed));
    }
}

impl LoopState {
    /// Logs a leader change, and returns whether there was one.
    fn detect_and_log_leader_change(&mut self, view: &View) -> bool {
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
}
