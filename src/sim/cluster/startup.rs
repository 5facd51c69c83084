//! Starts simulated nodes from their disks, normally or with healing.

use crate::node::membership::{build_boot_state, initial_view};
use crate::raft::effects::Persist;
use crate::replica::capacity::disk::DiskSpace;
use crate::replica::core::{Config, Replica};
use crate::replica::input::Turn;
use crate::sim::cluster::storage::{Opened, StartError, Store};
use crate::sim::event::{EventKind, Requester};
use crate::sim::settings::{SCALED_WINDOW_BYTES, Settings};
use crate::sim::violation::Violation;
use crate::sim::world::{World, node_index};
use crate::storage::threads::Recovered;
use crate::types::{Index, NodeId, Ticks};

/// Approximate number of disk calls in a start with `--heal`. A dozen calls set files aside, and
/// the rest create a new log.
const HEALING_CALLS: u64 = 25;

impl World {
    /// Starts a node, unless the start event is stale.
    pub(in crate::sim) fn start_node(&mut self, id: NodeId) -> Result<(), Violation> {
        let now = self.now;
        let hurts = self.healed_at.is_none();
        let Some(node) = self.nodes.get_mut(node_index(id)) else { return Ok(()) };
        if node.replica.is_some() || node.down_reason.is_some() || node.starts_at != now {
            return Ok(());
        }
        if let Some(rot) = node.pending_damage.take() {
            node.is_damaged |= node.corrupt_disk(rot.seed).is_some();
            node.heal_after_ms = rot.heal_after_ms;
            node.heals_on_start |= rot.heal_after_ms == Some(0);
        }
        let heals = std::mem::take(&mut node.heals_on_start);
        if heals && node.is_damaged && hurts && node.rng.u32(0..3) == 0 {
            node.cut_at_start = Some(node.rng.u64(0..HEALING_CALLS));
        }
        if let Some(calls) = node.cut_at_start.take() {
            node.disk.cut_after(calls);
        }
        node.disk.set_full(now < node.full_until);
        node.settings = Settings::random(node.name, &mut node.rng);
        if self.is_scaled {
            node.settings = node.settings.clone().with_scaled_down_defaults();
        }
        if let Some(bytes) = node.inflight_bytes_max {
            let raft = &mut node.settings.raft;
            (raft.inflight_bytes_max, raft.append_bytes_max) = (bytes, bytes / 16);
        }
        match Store::open(&node.disk, id, &node.settings.storage, heals) {
            Ok(opened) => self.start_from_recovered(id, opened),
            Err(refused) => self.on_start_failed(id, heals, refused),
        }
    }

    /// Gives a node that has never started a log, as if an earlier release had written it.
    pub(in crate::sim) fn write_log(
        &mut self,
        id: NodeId,
        batch: Persist,
    ) -> Result<(), Violation> {
        let now = self.now;
        let node = self.node_mut(id).ok_or("no node")?;
        let opened = Store::open(&node.disk, id, &node.settings.storage, false).ok();
        let mut store = opened.ok_or("the directory of a new node cannot be created")?.store;
        store.batch = Some(batch);
        let batch = store.write_pending_batch(now)?.ok_or("the disk of a new node is full")?;
        self.durable.get_mut(node_index(id)).ok_or("no disk")?.record_batch(&batch);
        self.oracle.check_written_entries(id, &batch)
    }

    /// Handles a failed start.
    fn on_start_failed(
        &mut self,
        id: NodeId,
        heals: bool,
        refused: StartError,
    ) -> Result<(), Violation> {
        let now = self.now;
        let hurts = self.healed_at.is_none();
        let Some(node) = self.nodes.get_mut(node_index(id)) else { return Ok(()) };
        match refused {
            StartError::Failed(_) => {
                // The node's power failed, or its disk is full.
                let torn = node.rng.bool();
                node.disk.cut(&mut node.rng, torn);
                let after = node.rng.u64(20..1000);
                // A node that has started healing continues, even if `--heal` is not given again.
                node.heals_on_start = heals && (!hurts || node.rng.bool());
                self.schedule_node_start(id, now + after);
                Ok(())
            }
            StartError::Damaged(why) if node.is_damaged && !heals => {
                self.report.damaged += u64::from(node.damage.replace(why).is_none());
                if let Some(after_ms) = if hurts { node.heal_after_ms } else { Some(0) } {
                    node.heals_on_start = true;
                    self.schedule_node_start(id, now + after_ms.max(1));
                }
                Ok(())
            }
            StartError::Lost(why) if node.is_damaged => {
                self.report.damaged += 1;
                node.down_reason = Some(why);
                Ok(())
            }
            StartError::Damaged(why) | StartError::Lost(why) => Err(match node.is_damaged {
                true => format!(
                    "node {id} did not start although it was told to heal; expected it to start: \
                     {why}"
                ),
                false => format!(
                    "node {id} did not start although its disk is intact; expected it to start: \
                     {why}"
                ),
            }),
        }
    }

    /// Starts a new run of a node from its recovered state.
    fn start_from_recovered(&mut self, id: NodeId, opened: Opened) -> Result<(), Violation> {
        let now = self.now;
        self.upgrade_if_needed(id);
        let peers = self.initial_peers();
        let Opened { store, recovered, snapshot, machine } = opened;
        let reach = snapshot.as_ref().map_or(Index(0), |meta| meta.index);
        self.check_recovered_state(id, &recovered, reach)?;
        let heals = recovered.healing;
        let Some(node) = self.nodes.get_mut(node_index(id)) else { return Ok(()) };
        node.disk.mend();
        node.dir = recovered.dir;
        let boot =
            build_boot_state(if node.has_joined { &[] } else { &peers }, recovered, snapshot)?;
        node.view = Some(initial_view(node.name, &boot));
        let config = Config {
            raft: node.settings.raft.clone(),
            dir: node.dir,
            level_max: node.level_max,
            limits: self.limits,
            snapshot_bytes_min: node.settings.snapshot_bytes_min,
            history_bytes_max: node.settings.history_bytes_max,
            snapshot_bytes: store.snapshots().newest().map_or(0, |file| file.bytes),
            seed: node.rng.u128(..),
        };
        node.life += 1;
        node.links.clear();
        if node.old_disk.is_none() {
            self.oracle.record_node_identity(id, node.name, node.dir);
        }
        node.started = now;
        node.paused_until = 0;
        let log_sizes = store.log_sizes();
        node.store = Some(store);
        let turn = Turn { now: Ticks(0), wall: node.wall_time(now) };
        let mut replica = Replica::new(config, boot, machine, turn);
        replica.set_credential_lookup(Requester::credential);
        replica.set_segment_bytes(node.settings.storage.segment_bytes);
        replica.set_recovered_log_sizes(log_sizes);
        if let Some((total_bytes, free_bytes)) = node.disk.total_and_free_bytes() {
            replica.look_at_disk(DiskSpace { total_bytes, free_bytes, half_written_bytes: 0 });
        }
        // In other worlds, the random limit on uncommitted bytes stays within reach.
        if self.is_scaled || node.life % 2 == 0 {
            replica.set_window_bytes_min(SCALED_WINDOW_BYTES);
        }
        node.replica = Some(replica);
        node.conditions.clear();
        let life = node.life;
        if heals && node.rng.u32(0..3) == 0 {
            let magnitude = node.rng.u32(0..11);
            let after = node.rng.u64(1..2 << magnitude);
            self.schedule_after(after, EventKind::Relapse { node: id, life });
        }
        self.report.starts += 1;
        self.oracle.on_restart(id);
        self.healing_requests.on_restart(id);
        if let Some(access) = &mut self.access {
            access.on_restart(id);
        }
        self.actors.started(id, now);
        self.schedule_actor_run();
        self.schedule_after(1, EventKind::Tick { node: id, life });
        self.dial_peers(id, life);
        Ok(())
    }

    /// Checks the recovered state against what was durable.
    fn check_recovered_state(
        &mut self,
        id: NodeId,
        found: &Recovered,
        reach: Index,
    ) -> Result<(), Violation> {
        let committed = self.oracle.commit_index();
        let Some(node) = self.nodes.get_mut(node_index(id)) else { return Ok(()) };
        let Some(durable) = self.durable.get_mut(node_index(id)) else { return Ok(()) };
        if found.healing && !durable.healing && node.is_damaged {
            self.report.damaged += u64::from(node.damage.take().is_none());
            node.in_flight_batch = None;
            durable.reset_for_healing();
            self.oracle.on_healing_restart(id);
        }
        if let Some(batch) = node.in_flight_batch.take()
            && !durable.matches_recovered(found, reach)
        {
            // The batch reached the disk, but the completion event was lost.
            durable.record_batch_without_healing_mark(&batch);
            if batch.healed && !found.healing {
                durable.record_batch(&batch);
                self.healing_requests.check_healed(id, durable)?;
                self.report.healed += 1;
                node.mark_healed_and_maybe_delete_set_aside();
            }
        }
        if !durable.matches_recovered(found, reach) {
            let mark = |heals| if heals { ", with the healing mark" } else { "" };
            return Err(format!(
                "node {id} recovered {:?} and a log from {} to {}{}, with a snapshot at {reach}; \
                 expected the durable {:?} and a log up to {}{}",
                found.hard_state,
                found.first_index,
                found.last_index,
                mark(found.healing),
                durable.hard,
                durable.last,
                mark(durable.healing)
            ));
        }
        durable.snapshot = reach;
        if found.commit_index > committed {
            return Err(format!(
                "node {id} recovered commit index {}; expected at most {committed}",
                found.commit_index
            ));
        }
        self.oracle.check_recovered_entries(id, &found.tail)
    }
}
