//! Trials on slow links, which the client keeps full.

use crate::sim::cluster::network::Expiring;
use crate::sim::links::{STEP_MS, Trial};
use crate::sim::settings::SCALED_WINDOW_BYTES;
use crate::sim::violation::Violation;
use crate::types::{NodeId, Term};

/// The jobs per second that a link carries. The client can submit twice as many.
const JOBS_PER_S: u64 = 5;

/// The deadline for a node to catch up under load.
const CATCH_UP_MS_MAX: u64 = 180_000;

/// The cluster's rate is judged over this time, which is three cycles of the throttle.
const RATE_MS: u64 = 30_000;

/// One entry takes longer to arrive than a leader takes to resign. No election may follow.
pub(in crate::sim) fn run_very_slow_links(trial: &mut Trial) -> Result<(), Violation> {
    let job_bytes = set_random_job_size(trial);
    let (before, entry_ms) = (leader_term(trial), trial.rng.u64(5_000..9_000));
    limit_uplinks(trial, (trial.world.plan.nodes - 1) * job_bytes * 1000 / entry_ms);
    let commit_index = trial.world.oracle.commit_index();
    trial.run_for(2 * entry_ms + 2_000)?;
    if leader_term(trial) != before {
        return Err(format!(
            "the leader was deposed on a link that takes {entry_ms} ms per entry; expected it to \
             keep its term"
        ));
    }
    match trial.world.oracle.commit_index() > commit_index {
        true => Ok(()),
        false => Err(format!(
            "nothing was committed on a link that takes {entry_ms} ms per entry; expected an \
             entry after {commit_index}"
        )),
    }
}

/// A restarted voter must catch up, although the others could use all of the leader's uplink.
pub(in crate::sim) fn run_restart_on_shared_uplink(trial: &mut Trial) -> Result<(), Violation> {
    let bytes_per_s = set_random_job_size(trial) * JOBS_PER_S;
    limit_uplinks(trial, (trial.world.plan.nodes - 1) * bytes_per_s);
    trial.run_for(3_000)?;
    let id = NodeId(trial.rng.u64(1..=trial.world.plan.nodes));
    kill_and_await_restart(trial, id)?;
    wait_for_catch_up(trial, id)
}

/// One follower's link is slower than the others. It must not cost more than half of the cluster's
/// rate, and must catch up if its link can carry over half.
pub(in crate::sim) fn run_slow_follower(trial: &mut Trial) -> Result<(), Violation> {
    let bytes_per_s = set_random_job_size(trial) * JOBS_PER_S;
    let slow = NodeId(trial.leader()?.0 % trial.world.plan.nodes + 1);
    let percent = trial.rng.u64(5..100);
    limit_uplinks(trial, trial.world.plan.nodes * bytes_per_s);
    let rate = |id| (id, if id == slow { bytes_per_s * percent / 100 } else { bytes_per_s });
    let downlinks = trial.node_ids().map(rate);
    trial.world.uplinks.downlinks.extend(downlinks);
    kill_and_await_restart(trial, slow)?;
    let before = trial.submitter.accepted_count();
    trial.run_for(RATE_MS)?;
    let (accepted, possible) =
        (trial.submitter.accepted_count() - before, JOBS_PER_S * RATE_MS / 1000);
    // Entries are a little larger than their jobs, and the jobs in flight are not counted yet.
    if accepted * 100 < possible * 45 {
        return Err(format!(
            "{accepted} of {possible} jobs were accepted over a link with {percent}% of the rate; \
             expected at least 45%"
        ));
    }
    if percent < 70 {
        return Ok(());
    }
    wait_for_catch_up(trial, slow)
        .map_err(|why| format!("{why} (on a link with {percent}% of the rate)"))
}

fn set_random_job_size(trial: &mut Trial) -> u64 {
    trial.job_bytes = trial.rng.usize(SCALED_WINDOW_BYTES / 4..SCALED_WINDOW_BYTES);
    trial.job_bytes as u64
}

fn limit_uplinks(trial: &mut Trial, bytes_per_s: u64) {
    trial.world.network.bandwidth = Expiring::new(bytes_per_s, u64::MAX);
}

fn kill_and_await_restart(trial: &mut Trial, id: NodeId) -> Result<(), Violation> {
    let down_ms = trial.rng.u64(4_000..10_000);
    trial.kill_node(id, down_ms);
    trial.run_for(down_ms + STEP_MS)
}

fn wait_for_catch_up(trial: &mut Trial, id: NodeId) -> Result<(), Violation> {
    let before = leader_term(trial);
    let is_in_sync = |trial: &Trial| {
        let leader = trial.world.leader().and_then(|leader| trial.world.replica(leader));
        leader.is_some_and(|leader| leader.voters_in_sync().any(|it| it == id))
    };
    trial.wait_until(CATCH_UP_MS_MAX, &format!("node {id} to catch up under load"), &is_in_sync)?;
    match leader_term(trial) == before {
        true => Ok(()),
        false => Err(format!(
            "the leader was deposed while node {id} caught up; expected it to keep its term"
        )),
    }
}

fn leader_term(trial: &Trial) -> Option<Term> {
    Some(trial.world.replica(trial.world.leader()?)?.raft().term())
}
