//! Lets a follower with a small disk miss a backlog, and then makes the quorum depend on it.
//!
//! No catch-up may take that follower's last segment. If the follower has room for a snapshot and
//! one segment, a purge must commit. Otherwise a finding must name it, and more space must help.
//! Some trials instead choose a backlog that only the log can deliver, or that is slightly larger.
//! Others interrupt a transfer, or add space late.

mod delays;
mod rules;

use std::ops::Range;

use fastrand::Rng;
pub(in crate::sim) use rules::run_every_rule;

use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::raft::quorum::majority;
use crate::sim::actors::Actors;
use crate::sim::checks::last_segments::LastSegments;
use crate::sim::event::{Caller, EventKind, Requester};
use crate::sim::faults::{FaultAction, Groups, NodeSet, Victim};
use crate::sim::hosts::condition::HostFault;
use crate::sim::hosts::deliver_disk_space_samples;
use crate::sim::settings::SCALED_SEGMENT_BYTES;
use crate::sim::violation::Violation;
use crate::sim::world::{Plan, Report, World, mix, node_index};
use crate::types::{JobId, Level, Millis, NodeId, QueueName};
use crate::wire::health::kinds;
use crate::wire::message::{Reply, Request};

/// One in this many worlds runs the trial.
const ONE_IN: u64 = 3;

/// One in this many trials has a replay that barely fits, or barely does not.
const TIGHT_ONE_IN: u64 = 4;

/// Of this many other trials, one interrupts a transfer, and one adds space late.
const DELAYED_ONE_IN: u64 = 6;

/// Corresponds to 1 MiB.
const JOB_BYTES: u64 = SCALED_SEGMENT_BYTES / 16;

/// After more jobs, the leader may write a snapshot and release its log.
const LOGGED_JOBS_MAX: usize = 120;

/// With this much free space, a node writes large batches, whose waste is unpredictable.
const LARGE_BATCHES_FREE_BYTES: u64 = 5 * SCALED_SEGMENT_BYTES;

/// The interval between the samples of the disks, and between the client's steps.
const STEP_MS: u64 = 20;

/// A request without a response is sent again after this long.
const RESEND_MS: u64 = 500;

/// The deadline of a request. It includes an election, and a replay in steps of one segment.
const DEADLINE_MS: u64 = 15_000;

/// A node that is down for this long stays down until the trial starts it.
const FOREVER_MS: u64 = 3_600_000;

/// Runs the trial in some of the worlds that have disk faults and at least three nodes.
pub(in crate::sim) fn run_random_trial(plan: &Plan) -> Result<Option<Report>, Violation> {
    let seed = mix(0x63_6174_6368, plan.seed);
    let is_run = plan.groups.disk && plan.nodes >= 3 && seed.is_multiple_of(ONE_IN);
    is_run.then(|| CatchUpTrial::run(seed, plan.nodes)).transpose()
}

/// Runs the trial on three and five nodes, for this much simulated time.
pub(in crate::sim) fn run_random_trials_for(mut seed: u64, minutes: u64) -> Result<(), Violation> {
    let mut simulated_ms = 0;
    while simulated_ms < minutes * 60_000 {
        let report = CatchUpTrial::run(seed, 3 + seed % 2 * 2);
        simulated_ms += report.map_err(|why| format!("seed {seed}: {why}"))?.simulated_ms;
        seed = seed.wrapping_add(1);
    }
    Ok(())
}

type Case = fn(&mut CatchUpTrial) -> Result<(), Violation>;

struct CatchUpTrial {
    world: World,
    rng: Rng,
    /// The follower with the small disk.
    small: NodeId,
}

impl CatchUpTrial {
    fn run(seed: u64, nodes: u64) -> Result<Report, Violation> {
        let is_tight = mix(0x74_6967_6874, seed).is_multiple_of(TIGHT_ONE_IN);
        Self::new(seed, nodes).run_case(match mix(0x6c61_7465, seed) % DELAYED_ONE_IN {
            _ if is_tight => Self::run_tight_replay,
            0 => Self::run_interrupted_transfer,
            1 => Self::run_late_space,
            _ => Self::run_phases,
        })
    }

    fn new(seed: u64, nodes: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let plan = Plan { seed: rng.u64(..), nodes, groups: Groups::NONE, only: None };
        let mut world = World::without_workload(plan);
        world.actors = Actors::with_workers(&[], &mut rng, nodes);
        world.last_segments = Some(LastSegments::default());
        HostFault::grant_ample_disk_capacity(&mut world);
        Self { world, rng, small: NodeId(1) }
    }

    fn run_case(mut self, case: Case) -> Result<Report, Violation> {
        case(&mut self).map_err(|why| {
            format!("{why} (node {} has the small disk)\n{}", self.small, self.describe())
        })?;
        Ok(self.world.report())
    }

    fn choose_small_node(&mut self) -> Result<(), Violation> {
        self.wait_for_healthy_cluster()?;
        let leader = self.world.leader().ok_or("there is no leader; expected one")?;
        self.small = NodeId(leader.0 % self.world.plan.nodes + 1);
        Ok(())
    }

    /// Leaves a random amount of the small disk free, and returns that amount.
    fn fill_small_disk(&mut self, free_bytes: Range<u64>) -> Result<u64, Violation> {
        let free_bytes = self.rng.u64(free_bytes);
        self.leave_free(self.small, free_bytes);
        self.run_for(1_000).map(|()| free_bytes)
    }

    fn leave_free(&mut self, id: NodeId, free_bytes: u64) {
        if let Some(node) = self.world.node_mut(id) {
            node.disk.set_capacity(node.disk.used_bytes() + free_bytes);
        }
    }

    /// The backlog is about as large as all room but the last segment. That room may include the
    /// space of jobs that were purged after the follower stopped.
    fn run_tight_replay(&mut self) -> Result<(), Violation> {
        self.choose_small_node()?;
        let old = self.submit_backlog(1..48)?;
        let old_count = old.len();
        self.run_for(200)?;
        let free_bytes = self.fill_small_disk(17 * JOB_BYTES..4 * SCALED_SEGMENT_BYTES)?;
        let store = self.world.nodes.get(node_index(self.small)).and_then(|it| it.store.as_ref());
        let unused_bytes = store.map_or(0, |it| it.log_room().unused_bytes);
        let mut room_bytes = free_bytes + unused_bytes - SCALED_SEGMENT_BYTES;
        self.stop(self.small, FOREVER_MS);
        let mut free_bytes_max = free_bytes;
        if self.rng.bool() {
            free_bytes_max += (old_count as u64 * JOB_BYTES).next_multiple_of(SCALED_SEGMENT_BYTES);
            room_bytes += (old_count as u64 * JOB_BYTES).saturating_sub(SCALED_SEGMENT_BYTES);
            self.purge(old)?;
        }
        // A segment holds 15 jobs, and the leader keeps a margin.
        let fitting = u32::try_from(room_bytes * 15 / SCALED_SEGMENT_BYTES - 4).unwrap_or_default();
        let mut ids = self.submit_backlog(fitting - 4..fitting + 10)?;
        let must_fit = ids.len() <= fitting as usize
            && old_count + ids.len() <= LOGGED_JOBS_MAX
            && free_bytes_max < LARGE_BATCHES_FREE_BYTES;
        // At this scale, the retries of a large request would add to the backlog.
        ids.truncate(1);
        self.run_for(200)?;
        self.stop_all_but_a_majority(FOREVER_MS);
        self.start_small_node();
        if must_fit { self.purge(ids) } else { self.purge_or_add_space(ids) }
    }

    fn run_phases(&mut self) -> Result<(), Violation> {
        self.choose_small_node()?;
        self.fill_small_disk(2 * SCALED_SEGMENT_BYTES..14 * SCALED_SEGMENT_BYTES)?;
        if self.rng.bool() {
            self.stop(self.small, FOREVER_MS);
        }
        let mut ids = self.submit_backlog(10..260)?;
        if self.rng.bool() {
            self.start_small_node();
            self.stop_all_but_a_majority(6_000);
            self.run_for(8_000)?;
        }
        let purged = ids.split_off(self.rng.usize(1..ids.len().min(70)));
        self.purge(purged)?;
        // A successor that has not learned of this commit can send only the larger state.
        self.run_for(200)?;
        let had_room = self.has_room_for_snapshot();
        self.start_small_node();
        let pause_ms = if self.rng.bool() { 0 } else { self.rng.u64(0..4_000) };
        self.run_for(pause_ms)?;
        self.stop_all_but_a_majority(FOREVER_MS);
        if had_room || self.has_room_for_snapshot() {
            return self.purge(ids);
        }
        self.purge_or_add_space(ids)
    }

    fn purge_or_add_space(&mut self, ids: Vec<JobId>) -> Result<(), Violation> {
        if self.try_call(&Request::CancelJobs { ids: ids.clone() })? {
            return self.purge(ids);
        }
        if !self.is_full_disk_named() {
            return Err("nothing commits, and no finding names the full disk; expected one".into());
        }
        HostFault::grant_ample_disk_capacity(&mut self.world);
        self.purge(ids)
    }

    fn is_full_disk_named(&self) -> bool {
        let findings = self.world.leader().and_then(|id| self.world.replica(id));
        let findings = findings.map(|it| it.cluster_health().findings).unwrap_or_default();
        findings.iter().any(|it| it.kind == kinds::DISK_FULL && it.node == Some(self.small))
    }

    fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        for _ in 0..DEADLINE_MS / STEP_MS {
            if holds(self) {
                return Ok(());
            }
            self.run_for(STEP_MS)?;
        }
        Err(format!("{DEADLINE_MS} ms have passed; expected that {what}"))
    }

    fn wait_for_healthy_cluster(&mut self) -> Result<(), Violation> {
        self.wait_until("the cluster forms", |Self { world, .. }| {
            world.leader().and_then(|id| world.replica(id)).is_some_and(|it| {
                it.machine().level() == Level::NEWEST
                    && it.voters_in_sync().count() as u64 == world.plan.nodes
            })
        })
    }

    fn run_for(&mut self, ms: u64) -> Result<(), Violation> {
        for _ in 0..ms / STEP_MS {
            deliver_disk_space_samples(&mut self.world)?;
            self.world.run_for(STEP_MS)?;
        }
        Ok(())
    }

    fn stop(&mut self, id: NodeId, down_ms: u64) {
        let (who, power, torn) = (Victim::Of(NodeSet::only(id)), false, false);
        self.world.inject_fault(FaultAction::Crash { who, power, torn, down_ms, again: None });
    }

    fn start_small_node(&mut self) {
        if self.world.replica(self.small).is_none() {
            self.world.schedule_node_start(self.small, self.world.now + 1);
        }
    }

    /// Leaves a bare majority that includes the small node, and sometimes the leader.
    fn stop_all_but_a_majority(&mut self, down_ms: u64) {
        let mut ids: Vec<NodeId> = self.world.nodes.iter().map(|node| node.id).collect();
        let count = ids.len() - majority(ids.len());
        ids.retain(|id| *id != self.small);
        self.rng.shuffle(&mut ids);
        ids.into_iter().take(count).for_each(|id| self.stop(id, down_ms));
    }

    /// The size in memory is an upper bound for the size of a file.
    fn has_room_for_snapshot(&self) -> bool {
        let small = self.world.nodes.get(node_index(self.small));
        let space = small.and_then(|node| node.disk.total_and_free_bytes());
        let state_bytes = self.world.leader_machine().map(|it| it.bytes());
        space.zip(state_bytes).is_some_and(|((_, free), it)| it + SCALED_SEGMENT_BYTES <= free)
    }

    fn submit_backlog(&mut self, count: Range<u32>) -> Result<Vec<JobId>, Violation> {
        let queue = QueueName::new("backlog").expect("the name is valid");
        let body = Body::Payload(vec![0; usize::try_from(JOB_BYTES).unwrap_or_default()].into());
        let count = self.rng.u32(count);
        let submit = |_| {
            let id = JobId::new(Millis(self.world.now), self.rng.u128(..));
            let options = Options::shared(Options::default());
            let job = NewJob { id, queue: queue.clone(), body: body.clone(), options };
            self.call(&Request::SubmitJob(job)).map(|()| id)
        };
        (0..count).map(submit).collect()
    }

    fn purge(&mut self, ids: Vec<JobId>) -> Result<(), Violation> {
        self.call(&Request::CancelJobs { ids: ids.clone() })?;
        self.call(&Request::PurgeJobs { ids })
    }

    fn call(&mut self, request: &Request) -> Result<(), Violation> {
        self.try_call(request)?.then_some(()).ok_or_else(|| {
            format!(
                "{} did not commit in {DEADLINE_MS} ms; expected it to, because a majority has \
                 room for a catch-up and a segment",
                request.name()
            )
        })
    }

    /// Sends a request until it has committed. Returns `false` at the deadline.
    fn try_call(&mut self, request: &Request) -> Result<bool, Violation> {
        let corr = self.world.now;
        for since_ms in (0..DEADLINE_MS / STEP_MS).map(|step| step * STEP_MS) {
            if let Some(to) = self.world.leader().filter(|_| since_ms % RESEND_MS == 0) {
                let requester = Requester { caller: Caller::Submitter, corr };
                let request = Box::new(request.clone());
                self.world.schedule_after(1, EventKind::Request { to, request, requester });
            }
            self.run_for(STEP_MS)?;
            let mut replies = std::mem::take(&mut self.world.submitter_replies).into_iter();
            if replies.any(|(it, reply)| it == corr && !matches!(reply, Reply::Refused(_))) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn describe(&self) -> String {
        let leader = self.world.leader().and_then(|id| self.world.replica(id));
        let findings = leader.map(|it| it.cluster_health().findings).unwrap_or_default();
        let findings: String = findings.iter().map(|it| format!("  {it}\n")).collect();
        format!("{}{findings}", self.world.describe_nodes())
    }
}
