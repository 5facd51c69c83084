//! One case for each rule of the catch-up. Most of them fail with a simpler rule, which they name.

use std::collections::BTreeSet;

use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::raft::status::{PeerState, Status};
use crate::sim::cluster::network::Expiring;
use crate::sim::hosts::catch_up::delays::DECLINED_MS;
use crate::sim::hosts::catch_up::{Case, CatchUpTrial, FOREVER_MS, JOB_BYTES, STEP_MS};
use crate::sim::violation::Violation;
use crate::types::{Index, JobId, Millis, NodeId, QueueName};
use crate::wire::message::Request;

/// Corresponds to the 16 MiB that a leader sends without an acknowledgement.
const INFLIGHT_BYTES_MAX: usize = 64 << 10;

/// Each case, with its number of nodes.
const CASES: [(&str, u64, Case); 19] = [
    ("interrupted transfer", 3, CatchUpTrial::run_interrupted_transfer),
    ("repeated outages", 3, transfer_resumes_after_each_outage),
    ("late space", 3, CatchUpTrial::run_late_space),
    ("high estimate", 3, file_that_seems_too_large_is_offered),
    ("low estimate", 3, low_estimate_costs_one_file_and_no_entry),
    ("declined offers", 3, declined_offers_do_not_force_a_risky_replay),
    ("two followers", 5, file_for_one_follower_keeps_the_log_of_another),
    ("leader lacks space", 3, kept_log_is_released_for_space),
    ("leader lacks inodes", 3, kept_log_is_released_for_inodes),
    ("ordinary file", 3, kept_log_is_released_by_an_ordinary_file),
    ("endless transfers", 3, files_for_a_follower_postpone_no_ordinary_file),
    ("short absence", 3, follower_that_is_not_needed_gets_the_log),
    ("needed at once", 3, needed_follower_gets_the_shorter_snapshot),
    ("needed later", 3, snapshot_replaces_a_replay_once_it_is_needed),
    ("needed for submits", 3, snapshot_replaces_a_replay_that_submits_wait_for),
    ("failing transfers", 3, log_replaces_failed_transfers),
    ("no space", 3, short_log_does_not_block_a_full_disk),
    ("no space, new leader", 3, new_leader_awaits_others_before_blocking_a_disk),
    ("little space, needed", 3, needed_follower_gets_a_short_log_that_may_not_fit),
];

pub(in crate::sim) fn run_every_rule(seed: u64) -> Result<(), Violation> {
    let failures = CASES.into_iter().filter_map(|(name, nodes, case)| {
        let mut trial = CatchUpTrial::new(seed, nodes);
        let nodes = trial.world.nodes.iter_mut();
        nodes.for_each(|it| it.inflight_bytes_max = Some(INFLIGHT_BYTES_MAX));
        trial.run_case(case).err().map(|why| format!("case `{name}`: {why}"))
    });
    let failures: Vec<_> = failures.collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.concat()) }
}

fn require(holds: bool, what: &str) -> Result<(), Violation> {
    holds.then_some(()).ok_or_else(|| format!("expected that {what}"))
}

/// A follower that deleted an idle partial file would start again each time.
fn transfer_resumes_after_each_outage(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    // The partial file soon makes the disk tight, so the follower deletes its spare files.
    trial.stop_small_node_with_free(165)?;
    trial.submit_backlog(130..131)?;
    trial.run_for(200)?;
    trial.limit_links(20);
    trial.start_small_node();
    for jobs in [30, 60, 90] {
        trial.wait_for_partial_file(jobs)?;
        trial.disconnect_small_node(8_000)?;
        let (mut received, goal) = (jobs * JOB_BYTES, trial.partial_bytes() + JOB_BYTES);
        for _ in 0..30_000 / STEP_MS {
            require(trial.partial_bytes() >= received, "the partial file stays")?;
            received = trial.partial_bytes();
            if received >= goal {
                break;
            }
            trial.run_for(STEP_MS)?;
        }
    }
    trial.wait_until("the snapshot arrives", |it| it.world.report.installs == 1)
}

/// A leader that wrote no such file would never learn that this one is a tenth of its estimate.
fn file_that_seems_too_large_is_offered(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    trial.stop_small_node_with_free(22)?;
    trial.submit_and_purge(60)?;
    let with_meta = |n: usize| Options {
        meta: [("n", n.to_string())].into_iter().collect(),
        ..Options::default()
    };
    let ids = trial.submit_small_jobs("small", (0..120).map(with_meta))?;
    trial.stop_all_but_a_majority(FOREVER_MS);
    trial.start_small_node();
    trial.call(&Request::CancelJobs { ids })?;
    require(trial.world.report.installs == 1, "the follower gets a snapshot")
}

/// The estimate ignores the queue's name, so it fits where the file does not.
fn low_estimate_costs_one_file_and_no_entry(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    let queue = "q".repeat(64);
    trial.stop_small_node_with_free(54)?;
    let first_index = trial.leader_status()?.first_index;
    trial.submit_and_purge(70)?;
    trial.submit_small_jobs(&queue, vec![Options::default(); 1600])?;
    trial.start_small_node();
    trial.run_for(3_000)?;
    let mut files = BTreeSet::new();
    for _ in 0..20 {
        files.insert(trial.leader_status()?.snapshot_index);
        trial.submit_small_jobs(&queue, [Options::default()])?;
        trial.run_for(500)?;
    }
    let is_declined = !files.contains(&Index(0)) && trial.world.report.installs == 0;
    require(is_declined, "a file seems to fit, and is declined")?;
    require(files.len() == 1, "a submit causes no further file")?;
    require(trial.leader_status()?.first_index == first_index, "the log stays")
}

/// With the added space, the file fits, but the kept log may run out of room.
fn declined_offers_do_not_force_a_risky_replay(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    trial.stop_small_node_with_free(22)?;
    let mut ids = trial.submit_backlog(60..61)?;
    trial.submit_and_purge(45)?;
    trial.stop(trial.other_follower()?, FOREVER_MS);
    trial.start_small_node();
    trial.run_for(DECLINED_MS + 6_000)?;
    trial.leave_free(trial.small, 128 * JOB_BYTES);
    ids.truncate(1);
    trial.purge(ids)?;
    require(trial.world.report.installs == 1, "the follower gets a snapshot")
}

/// Both followers lack room. A file for the one that lacks less must not decide what is kept.
fn file_for_one_follower_keeps_the_log_of_another(
    trial: &mut CatchUpTrial,
) -> Result<(), Violation> {
    trial.choose_small_node()?;
    let second = trial.other_follower()?;
    trial.submit_backlog(130..131)?;
    trial.run_for(200)?;
    trial.stop_without_spare_files(trial.small, 20)?;
    trial.submit_backlog(50..51)?;
    trial.run_for(200)?;
    trial.stop_without_spare_files(second, 20)?;
    trial.submit_backlog(50..51)?;
    let ordinary_file = trial.leader_status()?.snapshot_index;
    // Otherwise the others would form a majority, and both followers would only be paused.
    let kept = [trial.leader()?, trial.small, second];
    let third = trial.world.nodes.iter().map(|it| it.id).find(|id| !kept.contains(id));
    trial.stop(third.ok_or("there is no third follower")?, FOREVER_MS);
    trial.world.schedule_node_start(second, trial.world.now + 1);
    trial.run_for(5_000)?;
    trial.start_small_node();
    trial.run_for(DECLINED_MS)?;
    require(trial.leader_status()?.snapshot_index > ordinary_file, "a file is offered")?;
    require(trial.leader_has_log_for_small_node()?, "the other follower's entries stay")?;
    trial.leave_free(trial.small, 200 * JOB_BYTES);
    trial.wait_until_caught_up()
}

fn kept_log_is_released_for_space(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    let leader = trial.keep_log_for_small_node()?;
    // The next snapshot and the reserve need more, but the fallback file is a spare.
    trial.leave_free(leader, 260 * JOB_BYTES);
    trial.run_for(DECLINED_MS)?;
    require(trial.leader_has_log_for_small_node()?, "spare files are deleted first")?;
    trial.leave_free(leader, 260 * JOB_BYTES);
    trial.wait_until_log_is_released(leader)
}

fn kept_log_is_released_for_inodes(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    let leader = trial.keep_log_for_small_node()?;
    let replica = trial.world.node_mut(leader).and_then(|it| it.replica.as_mut());
    replica.ok_or("the leader is down")?.set_lack_of_inodes(true);
    trial.wait_until_log_is_released(leader)
}

fn kept_log_is_released_by_an_ordinary_file(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    let leader = trial.keep_log_for_small_node()?;
    trial.submit_backlog(250..251)?;
    trial.wait_until_log_is_released(leader)
}

/// The follower's transfers fail, and it has no room for the log. Each round outdates the file.
fn files_for_a_follower_postpone_no_ordinary_file(
    trial: &mut CatchUpTrial,
) -> Result<(), Violation> {
    trial.stop_small_node_with_free(60)?;
    trial.submit_backlog(3..4)?;
    trial.submit_and_purge(90)?;
    trial.break_transfers();
    trial.start_small_node();
    let mut files = BTreeSet::new();
    for round in 0..4 {
        trial.run_for(18_000)?;
        files.insert(trial.leader_status()?.snapshot_index);
        require(round > 2 || trial.leader_has_log_for_small_node()?, "the log stays at first")?;
        trial.submit_and_purge(45)?;
    }
    require(files.len() == 4, "each round causes a file")?;
    require(!trial.leader_has_log_for_small_node()?, "the log is released in the end")
}

/// A snapshot would discard the follower's history, so its listeners would miss events.
fn follower_that_is_not_needed_gets_the_log(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    trial.start_long_replay()?;
    trial.wait_until_caught_up()?;
    require(trial.world.report.installs == 0, "the follower gets no snapshot")
}

/// A leader that always replayed would stall writes for the whole replay.
fn needed_follower_gets_the_shorter_snapshot(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    let id = trial.start_long_replay()?;
    trial.stop_all_but_a_majority_beginning_with(trial.leader()?);
    trial.call(&Request::CancelJobs { ids: vec![id] })?;
    require(trial.world.report.installs == 1, "the follower gets a snapshot")
}

fn snapshot_replaces_a_replay_once_it_is_needed(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    let id = trial.start_long_replay()?;
    trial.run_for(2_000)?;
    require(trial.world.report.installs == 0, "the replay begins")?;
    trial.stop(trial.other_follower()?, FOREVER_MS);
    trial.call(&Request::CancelJobs { ids: vec![id] })?;
    require(trial.world.report.installs == 1, "the follower gets a snapshot")
}

/// The other follower still commits, but its disk has no room for submits.
fn snapshot_replaces_a_replay_that_submits_wait_for(
    trial: &mut CatchUpTrial,
) -> Result<(), Violation> {
    trial.start_long_replay()?;
    trial.run_for(2_000)?;
    require(trial.world.report.installs == 0, "the replay begins")?;
    // The follower frees some space by itself, so one filling would not last.
    for _ in 0..10 {
        trial.leave_free(trial.other_follower()?, 30 * JOB_BYTES);
        trial.run_for(100)?;
    }
    trial.wait_until("the follower gets a snapshot", |it| it.world.report.installs == 1)
}

/// A leader that chose at every tick would abandon the log for the next failing transfer.
fn log_replaces_failed_transfers(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    let id = trial.start_long_replay()?;
    trial.break_transfers();
    trial.stop(trial.other_follower()?, FOREVER_MS);
    let mut states = Vec::new();
    for _ in 0..20_000 / STEP_MS {
        let mut peers = trial.leader_status()?.peers.into_iter();
        states.extend(peers.find(|it| it.id == trial.small).map(|it| it.state));
        trial.run_for(STEP_MS)?;
    }
    states.dedup();
    let choices = states.iter().filter(|it| **it == PeerState::Snapshot).count();
    require(choices == 1, "the leader chooses a snapshot once")?;
    trial.call(&Request::CancelJobs { ids: vec![id] })
}

/// A leader that sent every short log would block the follower's disk, and with it its votes.
fn short_log_does_not_block_a_full_disk(trial: &mut CatchUpTrial) -> Result<(), Violation> {
    trial.miss_short_log_with_free(JOB_BYTES / 2)?;
    trial.start_small_node();
    trial.require_no_blocked_write()?;
    trial.leave_free(trial.small, 100 * JOB_BYTES);
    trial.wait_until_caught_up()
}

/// A leader that did not wait would need whichever follower responds first.
fn new_leader_awaits_others_before_blocking_a_disk(
    trial: &mut CatchUpTrial,
) -> Result<(), Violation> {
    let id = trial.miss_short_log_with_free(JOB_BYTES / 2)?;
    let (leader, other) = (trial.leader()?, trial.other_follower()?);
    trial.stop(other, FOREVER_MS);
    trial.stop(leader, 500);
    trial.start_small_node();
    trial.wait_until("a leader is elected", |it| it.world.leader().is_some())?;
    trial.world.schedule_node_start(other, trial.world.now + 500);
    trial.require_no_blocked_write()?;
    trial.purge(vec![id])
}

/// A leader that insisted on room for the largest waste would never commit the purge.
fn needed_follower_gets_a_short_log_that_may_not_fit(
    trial: &mut CatchUpTrial,
) -> Result<(), Violation> {
    let id = trial.miss_short_log_with_free(JOB_BYTES * 9 / 2)?;
    trial.stop(trial.other_follower()?, FOREVER_MS);
    trial.start_small_node();
    trial.purge(vec![id])
}

impl CatchUpTrial {
    /// The small node's log has no room for a job, and it misses four jobs. Returns one of them.
    fn miss_short_log_with_free(&mut self, free_bytes: u64) -> Result<JobId, Violation> {
        self.choose_small_node()?;
        // A segment holds 15 jobs.
        self.submit_backlog(30..31)?;
        self.run_for(200)?;
        self.stop(self.small, FOREVER_MS);
        let disk = &self.world.node_mut(self.small).ok_or("there is no such node")?.disk;
        let segments = disk.files().into_iter().filter(|(name, _)| name.starts_with("log-"));
        disk.lose(&segments.max().ok_or("there is no prepared segment")?.0);
        self.leave_free(self.small, free_bytes);
        // The last report, which shows ample space, expires.
        self.run_for(6_000)?;
        self.submit_backlog(4..5)?.pop().ok_or_else(|| "there is no job".into())
    }

    fn require_no_blocked_write(&mut self) -> Result<(), Violation> {
        self.run_for(10_000)?;
        let small = self.world.replica(self.small).ok_or("the follower is down")?;
        require(small.raft().pending_write_age_ticks() == 0, "no write waits for space")
    }

    fn stop_small_node_with_free(&mut self, jobs: u64) -> Result<(), Violation> {
        self.choose_small_node()?;
        // The follower's second log segment must not come out of this room.
        self.run_for(1_000)?;
        self.fill_small_disk(jobs * JOB_BYTES..jobs * JOB_BYTES + 1)?;
        self.stop(self.small, FOREVER_MS);
        Ok(())
    }

    fn other_follower(&self) -> Result<NodeId, Violation> {
        let kept = [self.leader()?, self.small];
        let other = self.world.nodes.iter().map(|it| it.id).find(|id| !kept.contains(id));
        other.ok_or_else(|| "there is no other follower".into())
    }

    fn submit_and_purge(&mut self, count: u32) -> Result<(), Violation> {
        let ids = self.submit_backlog(count..count + 1)?;
        self.purge(ids)
    }

    /// Submits one job for each of `options`, in batches.
    fn submit_small_jobs(
        &mut self,
        queue: &str,
        options: impl IntoIterator<Item = Options>,
    ) -> Result<Vec<JobId>, Violation> {
        let queue = QueueName::new(queue).expect("the name is valid");
        let new_job = |options| NewJob {
            id: JobId::new(Millis(self.world.now), self.rng.u128(..)),
            queue: queue.clone(),
            body: Body::Payload(vec![0].into()),
            options: Options::shared(options),
        };
        let jobs: Vec<NewJob> = options.into_iter().map(new_job).collect();
        for batch in jobs.chunks(30) {
            self.call(&Request::SubmitBatch(batch.to_vec()))?;
        }
        Ok(jobs.iter().map(|it| it.id).collect())
    }

    /// Starts a follower with room that lacks 11 s of log. Returns the one job that is left.
    fn start_long_replay(&mut self) -> Result<JobId, Violation> {
        self.stop_small_node_with_free(1_000)?;
        let id = self.submit_backlog(1..2)?.pop().ok_or("there is no job")?;
        self.submit_and_purge(110)?;
        self.run_for(200)?;
        self.limit_links(10);
        self.start_small_node();
        Ok(id)
    }

    /// Returns the leader, which has written a file that the small node has declined.
    fn keep_log_for_small_node(&mut self) -> Result<NodeId, Violation> {
        self.miss_backlog_without_room()?;
        let ordinary_file = self.leader_status()?.snapshot_index;
        self.stop(self.other_follower()?, DECLINED_MS);
        self.start_small_node();
        self.run_for(DECLINED_MS + 2_000)?;
        require(self.leader_status()?.snapshot_index > ordinary_file, "a file is offered")?;
        require(self.leader_has_log_for_small_node()?, "that file releases no missing entry")?;
        self.leader()
    }

    fn break_transfers(&mut self) {
        self.world.network.misrouted = Expiring::new(100, u64::MAX);
    }

    fn leader_status(&self) -> Result<Status, Violation> {
        Ok(self.world.replica(self.leader()?).ok_or("the leader is down")?.raft().status())
    }

    fn has_log_for_small_node(&self, id: NodeId) -> bool {
        let ends = self.world.replica(id).zip(self.world.replica(self.small));
        ends.is_some_and(|(it, small)| {
            it.raft().status().first_index <= small.raft().last_index().next()
        })
    }

    fn leader_has_log_for_small_node(&self) -> Result<bool, Violation> {
        Ok(self.has_log_for_small_node(self.leader()?))
    }

    fn wait_until_log_is_released(&mut self, id: NodeId) -> Result<(), Violation> {
        self.wait_until("the kept log is released", |it| !it.has_log_for_small_node(id))
    }

    fn wait_until_caught_up(&mut self) -> Result<(), Violation> {
        let goal = self.leader_status()?.commit_index;
        self.wait_until("the follower catches up", |it| {
            it.world.replica(it.small).is_some_and(|small| small.raft().applied_index() >= goal)
        })
    }
}
