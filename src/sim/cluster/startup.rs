//! Starts simulated nodes from their disks, normally or with healing.

use crate::node::membership::{boot, first_view};
use crate::replica::core::{Config, Replica};
use crate::replica::input::Turn;
use crate::sim::cluster::storage::{Opened, Refused, Store};
use crate::sim::event::{Asker, EventKind};
use crate::sim::settings::{SCALED_WINDOW_BYTES, Settings};
use crate::sim::violation::Violation;
use crate::sim::world::{World, place};
use crate::storage::threads::Recovered;
use crate::types::{Index, NodeId, Ticks};

/// Approximate number of disk calls in a start with `--heal`. A dozen calls set files aside, and
/// the rest create a new log.
const HEALING_CALLS: u64 = 25;

impl World {
    /// Starts a node, unless the start event is stale.
    pub(in crate::sim) fn start(&mut self, id: NodeId) -> Result<(), Violation> {
        let now = self.now;
        let hurts = self.healed_at.is_none();
        let Some(node) = self.nodes.get_mut(place(id)) else { return Ok(()) };
        if node.replica.is_some() || node.out.is_some() || node.starts_at != now {
            return Ok(());
        }
        if let Some(rot) = node.rots.take() {
            node.rotted |= node.rot(rot.seed).is_some();
            node.heal_after_ms = rot.heal_after_ms;
            node.heals_on_start |= rot.heal_after_ms == Some(0);
        }
        let heals = std::mem::take(&mut node.heals_on_start);
        if heals && node.rotted && hurts && node.rng.u32(0..3) == 0 {
            node.cut_at_start = Some(node.rng.u64(0..HEALING_CALLS));
        }
        if let Some(calls) = node.cut_at_start.take() {
            node.disk.cut_after(calls);
        }
        node.disk.set_full(now < node.full_until);
        node.settings = Settings::draw(node.name, &mut node.rng);
        if self.is_scaled {
            node.settings = node.settings.clone().scaled();
        }
        match Store::open(&node.disk, id, &node.settings.storage, heals) {
            Ok(opened) => self.start_from(id, opened),
            Err(refused) => self.refused(id, heals, refused),
        }
    }

    /// Handles a failed start.
    fn refused(&mut self, id: NodeId, heals: bool, refused: Refused) -> Result<(), Violation> {
        let now = self.now;
        let hurts = self.healed_at.is_none();
        let Some(node) = self.nodes.get_mut(place(id)) else { return Ok(()) };
        match refused {
            Refused::Failed(_) => {
                // The node's power failed, or its disk is full.
                let torn = node.rng.bool();
                node.disk.cut(&mut node.rng, torn);
                let after = node.rng.u64(20..1000);
                // A node that has started healing continues, even if `--heal` is not given again.
                node.heals_on_start = heals && (!hurts || node.rng.bool());
                self.start_at(id, now + after);
                Ok(())
            }
            Refused::Damaged(why) if node.rotted && !heals => {
                self.report.damaged += u64::from(node.damage.replace(why).is_none());
                if let Some(after_ms) = if hurts { node.heal_after_ms } else { Some(0) } {
                    node.heals_on_start = true;
                    self.start_at(id, now + after_ms.max(1));
                }
                Ok(())
            }
            Refused::Lost(why) if node.rotted => {
                self.report.damaged += 1;
                node.out = Some(why);
                Ok(())
            }
            Refused::Damaged(why) | Refused::Lost(why) => Err(match node.rotted {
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
    fn start_from(&mut self, id: NodeId, opened: Opened) -> Result<(), Violation> {
        let now = self.now;
        self.choose_program(id);
        let peers = self.peers();
        let Opened { store, recovered, snapshot, machine } = opened;
        let reach = snapshot.as_ref().map_or(Index(0), |meta| meta.index);
        self.found(id, &recovered, reach)?;
        let heals = recovered.healing;
        let Some(node) = self.nodes.get_mut(place(id)) else { return Ok(()) };
        node.disk.mend();
        node.dir = recovered.dir;
        let boot = boot(if node.has_joined { &[] } else { &peers }, recovered, snapshot)?;
        node.view = Some(first_view(node.name, &boot));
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
            self.oracle.has_disk(id, node.name, node.dir);
        }
        node.started = now;
        node.paused_until = 0;
        node.store = Some(store);
        let turn = Turn { now: Ticks(0), wall: node.wall(now) };
        let mut replica = Replica::new(config, boot, machine, turn);
        replica.identify_callers(Asker::credential);
        replica.set_segment_bytes(node.settings.storage.segment_bytes);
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
            self.later(after, EventKind::Relapse { node: id, life });
        }
        self.report.starts += 1;
        self.oracle.restarted(id);
        self.questions.restarted(id);
        if let Some(access) = &mut self.access {
            access.restarted(id);
        }
        self.actors.started(id, now);
        self.wake_actors();
        self.later(1, EventKind::Tick { node: id, life });
        self.call_others(id, life);
        Ok(())
    }

    /// Checks the recovered state against what was durable.
    fn found(&mut self, id: NodeId, found: &Recovered, reach: Index) -> Result<(), Violation> {
        let committed = self.oracle.commit_index();
        let Some(node) = self.nodes.get_mut(place(id)) else { return Ok(()) };
        let Some(durable) = self.durable.get_mut(place(id)) else { return Ok(()) };
        if found.healing && !durable.healing && node.rotted {
            self.report.damaged += u64::from(node.damage.take().is_none());
            node.doubtful = None;
            durable.begin_anew();
            self.oracle.restarted_as_healing(id);
        }
        if let Some(batch) = node.doubtful.take()
            && !durable.is_found(found, reach)
        {
            // The batch reached the disk, but the completion event was lost.
            durable.take_log(&batch);
            if batch.healed && !found.healing {
                durable.take(&batch);
                self.questions.healed(id, durable)?;
                self.report.healed += 1;
                node.healed();
            }
        }
        if !durable.is_found(found, reach) {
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
        self.oracle.found(id, &found.tail)
    }
}
