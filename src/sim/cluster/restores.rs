//! Restores new clusters, one after another, from data saved during a world.
//!
//! The simulator takes backups and disk copies at random times during faults. Each new cluster is
//! restored or recovered from one copy, and immediately loses power. The cluster then serves new
//! clients and workers under the usual checks. Every saved job must be present. Every new fence
//! must exceed the fences of all earlier clusters.

use std::error::Error;

use fastrand::Rng;

use crate::jobs::filter::Filter;
use crate::jobs::job::Status;
use crate::queue::machine::Machine;
use crate::queue::snapshot::rebase::Rebase;
use crate::sim::actors::workflows::is_workflow_job;
use crate::sim::cluster::disk::SimDisk;
use crate::sim::event::Queue;
use crate::sim::faults::Groups;
use crate::sim::violation::Violation;
use crate::sim::world::{Plan, World, mix};
use crate::storage::backup::new_cluster;
use crate::storage::backup::survivor::Survivor;
use crate::storage::backup::{self, Head};
use crate::storage::disk::{Disk, DiskFile};
use crate::types::{Fence, Millis, NodeId};

/// New clusters per world.
const RESTORES: usize = 3;

/// How long each new cluster runs. The run is shorter than a round, because anything that the old
/// clients paused stays paused.
const RUN_MS: u64 = 2_000;

/// Maximum number of copies. Beyond this limit, a new copy replaces a random old copy.
const SAVED_MAX: usize = 3;

/// Maximum interval between copies in the original world.
const SAVE_INTERVAL_MS_MAX: u64 = 40_000;

/// Jobs compared per page.
const PAGE: u32 = 1000;

const NODE: NodeId = NodeId(1);
const FILE: &str = "backup";

/// The data saved from a node.
#[derive(Clone)]
struct SavedNodeData {
    /// The state that the node had applied.
    applied: Machine,
    /// This disk holds either a backup or the node's data directory after a power cut.
    disk: SimDisk,
    is_backup: bool,
}

/// Uses a separate random generator, so that taking copies does not affect the world.
pub(in crate::sim) struct Restores {
    rng: Rng,
    saved: Vec<SavedNodeData>,
    save_at: u64,
}

impl Restores {
    pub(in crate::sim) fn new(world: &World) -> Self {
        let mut rng = Rng::with_seed(mix(0x7265_7374_6f72_6573, world.plan.seed));
        let save_at = if world.plan.groups.disk {
            world.now + rng.u64(..SAVE_INTERVAL_MS_MAX / 4)
        } else {
            u64::MAX
        };
        Self { rng, saved: Vec::new(), save_at }
    }

    /// Saves a node's data when the next copy is due.
    pub(in crate::sim) fn back_up_random_node_if_due(&mut self, world: &World) {
        if world.now < self.save_at {
            return;
        }
        let Some(saved) = self.back_up_or_copy_random_node(world) else { return };
        self.save_at = world.now + self.rng.u64(..SAVE_INTERVAL_MS_MAX);
        if self.saved.len() == SAVED_MAX {
            self.saved.swap_remove(self.rng.usize(..SAVED_MAX));
        }
        self.saved.push(saved);
    }

    fn back_up_or_copy_random_node(&mut self, world: &World) -> Option<SavedNodeData> {
        let node = self.rng.choice(&world.nodes).filter(|node| !node.is_damaged)?;
        let (replica, view) = (node.replica.as_ref()?, node.view.as_ref()?);
        if view.configuration.cluster.is_unknown() {
            return None;
        }
        let applied = replica.machine().clone();
        if self.rng.bool() {
            return Some(SavedNodeData {
                applied,
                disk: node.disk.synced_copy(),
                is_backup: false,
            });
        }
        let head =
            Head::of(&applied, &view.configuration, node.id, view.term, node.wall_time(world.now));
        let (mut bytes, disk) = (Vec::new(), SimDisk::default());
        // The node's disk may be failing right now.
        backup::write(&head, &applied, &mut bytes).ok()?;
        disk.create(FILE).ok()?.write_at(&bytes, 0).ok()?;
        Some(SavedNodeData { applied, disk, is_backup: true })
    }

    /// Runs the restored clusters after a world has ended.
    pub(in crate::sim) fn run_restored_clusters(
        &mut self,
        ended: &mut World,
    ) -> Result<(), Violation> {
        let (mut now, mut highest) = (ended.now, highest_fence(ended));
        for _ in 0..RESTORES {
            let Some(saved) = self.rng.choice(&self.saved).cloned() else { break };
            let what = if saved.is_backup { "restore" } else { "recovery" };
            let mut world = self
                .build_restored_world(&saved, &ended.plan, now)
                .map_err(|why| format!("a {what} failed: {why}"))?;
            self.run_and_check_restored_cluster(&mut world, &saved.applied, highest)
                .map_err(|why| format!("after a {what}, {why}"))?;
            (now, highest) = (world.now, highest.max(highest_fence(&world)));
            ended.mix_into_trace(world.report.trace);
            ended.report.restores += 1;
        }
        Ok(())
    }

    /// Builds a single-node world from saved data.
    fn build_restored_world(
        &mut self,
        saved: &SavedNodeData,
        old: &Plan,
        now: u64,
    ) -> Result<World, Box<dyn Error>> {
        let mut plan = old.clone();
        (plan.seed, plan.nodes, plan.groups) = (self.rng.u64(..), 1, Groups::NONE);
        let mut world = World::new(plan);
        let survivor;
        let (disk, head, machine) = if saved.is_backup {
            let (verified, machine) = backup::load(saved.disk.open(FILE)?, FILE)?;
            (SimDisk::default(), verified.head, machine)
        } else {
            survivor = Survivor::read(&saved.disk)?;
            (saved.disk.synced_copy(), survivor.head(), survivor.machine.clone())
        };
        // If wrong clocks have moved the log's time into the future, the operator waits.
        world.now = now.max(machine.applied_wall_time().0) + self.rng.u64(1_000..60_000);
        let (machine, _) =
            machine.rebase(Rebase { now: Millis(world.now), ..Rebase::default() })?;
        let pending = Filter { status: Some(Status::Pending), limit: PAGE, ..Filter::default() };
        let runs_once = |id| machine.job(id).is_some_and(|job| job.options().is_at_most_once());
        if let Some(job) = machine.list(&pending).0.iter().find(|job| runs_once(job.id)) {
            return Err(format!(
                "at-most-once job {} is pending and would run again; expected it to be finished",
                job.id
            )
            .into());
        }
        let meta = new_cluster::stage(&disk, &head, machine, NODE, &format!("sim:{NODE}"))?;
        new_cluster::commit(&disk)?;
        disk.cut(&mut self.rng, true);
        let node = world.nodes.first_mut().ok_or("no node")?;
        // The operator has checked the clock, from which the fences of later restores derive.
        (node.disk, node.wall_ahead_ms) = (disk, 0);
        world.durable.first_mut().ok_or("no disk")?.record_batch(&new_cluster::first_batch(&meta));
        world.queue = Queue::default();
        world.schedule_node_start(NODE, world.now);
        world.start_round();
        Ok(world)
    }

    fn run_and_check_restored_cluster(
        &mut self,
        world: &mut World,
        saved: &Machine,
        highest: Fence,
    ) -> Result<(), Violation> {
        let end = world.now + RUN_MS;
        self.save_at = world.now + self.rng.u64(..RUN_MS);
        while world.now < end && world.step()? {
            self.back_up_random_node_if_due(world);
            let workers = live_state_machines(world).flat_map(Machine::workers);
            let lowest =
                workers.filter_map(|it| it.running.get_min()).map(|(fence, _)| *fence).min();
            if let Some(fence) = lowest.filter(|fence| *fence <= highest) {
                return Err(format!(
                    "a job is running under fence {fence}; expected a fence above {highest}, the \
                     highest of the earlier clusters"
                ));
            }
        }
        world.leader().ok_or("the restored cluster has no leader; expected one to be elected")?;
        let mut filter = Filter { limit: PAGE, ..Filter::default() };
        loop {
            let (jobs, more) = saved.list(&filter);
            // Workflow jobs may be missing, because clients purge them and a recovery also applies
            // uncommitted purges.
            let mut kept = jobs.iter().filter(|job| !is_workflow_job(job.id));
            if let Some(job) =
                kept.find(|job| !live_state_machines(world).any(|it| it.is_known(job.id)))
            {
                return Err(format!(
                    "job {} is missing; expected every job of the saved state",
                    job.id
                ));
            }
            filter.after = jobs.last().map(|job| job.id);
            if !more || filter.after.is_none() {
                return Ok(());
            }
        }
    }
}

fn live_state_machines(world: &World) -> impl Iterator<Item = &Machine> {
    world.nodes.iter().filter_map(|node| Some(node.replica.as_ref()?.machine()))
}

fn highest_fence(world: &World) -> Fence {
    live_state_machines(world)
        .flat_map(Machine::workers)
        .map(|it| it.last_assigned)
        .max()
        .unwrap_or_default()
}
