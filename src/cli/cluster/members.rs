//! The `cluster remove` and `cluster may-stop` subcommands.

use std::time::Duration;

use clap::Args;
use serde::Serialize;

use crate::cli::cluster::interrupted_jobs;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::session::Session;
use crate::client::poll_interval::PollInterval;
use crate::format::number::Number;
use crate::format::values;
use crate::node::membership::even_number;
use crate::raft::quorum::majority;
use crate::types::{Index, NodeId};
use crate::wire::health::{Health, kinds};
use crate::wire::members::MembersChanged;
use crate::wire::message::NodeStatus;

/// Pause between the checks without `--wait`, and the longest pause with it.
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Without `--wait`, check this many times before reporting "no". A node may only be lagging
/// briefly.
const CHECKS_MIN: u64 = 5;

/// The same, while all nodes are alive. The followers dial a restarted node within a second.
const CHECKS_MIN_IF_ALIVE: u64 = 20;

/// Options of `cluster remove`.
#[derive(Clone, Debug, Args)]
pub struct RemoveArgs {
    /// The node to remove. Its id is never reused.
    #[arg(value_name = "ID", value_parser = values::count, allow_negative_numbers = true)]
    pub id: u64,
}

/// Options of `cluster may-stop`.
#[derive(Clone, Debug, Args)]
pub struct MayStopArgs {
    /// The node to check, or several nodes that would stop together.
    #[arg(value_name = "ID", required = true, value_parser = values::count, allow_negative_numbers = true)]
    pub ids: Vec<u64>,

    /// Wait until the answer is yes, or until --timeout expires.
    #[arg(long)]
    pub wait: bool,
}

#[derive(Serialize)]
struct RemovedShape {
    id: Number,
    changed: bool,
    voters: u32,
}

#[derive(Serialize)]
struct MayStopShape<'a> {
    may_stop: bool,
    why: &'a str,
}

pub(in crate::cli) fn run_remove(args: &RemoveArgs, session: &Session, out: &mut Out) -> Outcome {
    let MembersChanged { id, changed, voters } = session.remove_node(NodeId(args.id))?;
    if session.json() {
        out.json(&RemovedShape { id: Number(id.0), changed, voters })?;
    } else if changed {
        narrate(&format!(
            "raftq: node {id} is removed. If it is running, it will finish its commands and exit. \
             You can then delete its directory"
        ));
        even_number(usize::try_from(voters).unwrap_or_default())
            .inspect(|text| narrate(&format!("raftq: {text}")));
    } else {
        narrate(&format!("raftq: node {id} was already removed"));
    }
    out.flush().map(|()| Exit::Ok)
}

/// Runs `cluster may-stop`.
pub(super) fn run_may_stop(args: &MayStopArgs, session: &Session, out: &mut Out) -> Outcome {
    let deadline = Deadline::after(session.limit());
    let ids: Vec<NodeId> = args.ids.iter().copied().map(NodeId).collect();
    let (mut looks, mut looks_min, mut goal) = (0, CHECKS_MIN, Index(0));
    let mut interval = PollInterval::with_max_pause(POLL_PAUSE);
    let (verdict, keeps_quorum) = loop {
        let quorum = session.fetch_health(None).and_then(|health| {
            // The goal stays for a few checks, so that a busy node can reach it.
            if looks % CHECKS_MIN == 0 {
                goal = health.status.commit_index;
            }
            let voters = || health.status.voters();
            if voters().all(|it| it.is_alive) && health.status.in_sync.len() < voters().count() {
                looks_min = CHECKS_MIN_IF_ALIVE;
            }
            check_quorum_without_nodes(&health, &ids, goal)
        });
        let keeps_quorum = quorum.as_ref().ok().map(Result::is_ok);
        let verdict = quorum.and_then(|verdict| verdict);
        looks += 1;
        let may_change = |no: &Failure| {
            (no.exit == Exit::Unhealthy && (args.wait || looks < looks_min))
                || (no.exit == Exit::Unreachable && args.wait)
        };
        if !verdict.as_ref().is_err_and(may_change) || deadline.has_passed() {
            break (verdict, keeps_quorum);
        }
        let pause = if args.wait { interval.next_pause() } else { POLL_PAUSE };
        std::thread::sleep(deadline.left_at_most(pause));
    };
    if session.json() {
        let why = verdict.as_ref().unwrap_or_else(|no| &no.message);
        out.json(&MayStopShape { may_stop: verdict.is_ok(), why })?;
    } else if let Ok(why) = &verdict {
        out.line(why)?;
    }
    out.flush()?;
    let warnings =
        keeps_quorum.map(|keeps| interrupted_jobs::interruption_warnings(&ids, !keeps, session));
    warnings.iter().flatten().for_each(|line| narrate(line));
    verdict.map(|_why| Exit::Ok)
}

/// Explains whether the cluster keeps its quorum without these nodes. The outer error is any other
/// obstacle. A remaining node counts only if it has stored the entries up to `goal`, has no problem
/// that would stop submits, and can reach the others.
fn check_quorum_without_nodes(
    health: &Health,
    ids: &[NodeId],
    goal: Index,
) -> Result<Result<String, Failure>, Failure> {
    let Health { status, findings } = health;
    if !status.from_leader {
        return Err(Failure::new(Exit::Unreachable, "no: there is no leader"));
    }
    if let Some(id) = ids.iter().find(|id| status.nodes.iter().all(|node| node.id != **id)) {
        let text = format!(
            "there is no node {id}: the members are {}",
            NodeId::list(status.nodes.iter().map(|node| node.id))
        );
        return Err(Failure::new(Exit::NotFound, text));
    }
    if !status.committed_voters.is_empty() {
        return Err(Failure::new(Exit::Unhealthy, "no: a membership change is not committed yet"));
    }
    // A damaged node may fail to restart. Any other node may hold the only intact copy of the data.
    if let Some(node) = status.nodes.iter().find(|node| node.role == "damaged") {
        let no = format!("no: damaged data is not repaired yet on node {}", node.id);
        return Err(Failure::new(Exit::Unhealthy, no).hint("See that node's log for what to do"));
    }
    let rest = || status.voters().filter(|node| !ids.contains(&node.id));
    let has_all = |node: &NodeStatus| node.match_index >= goal || status.leader == Some(node.id);
    let up = health.largest_healthy_voter_set_without(ids, &has_all);
    let down: Vec<NodeId> = rest().map(|node| node.id).filter(|id| !up.contains(id)).collect();
    let voters = status.voters().count();
    let count = format!(
        "{} of {voters} voters would be up, and a quorum is {}",
        up.len(),
        majority(voters)
    );
    if up.len() >= majority(voters) {
        return Ok(Ok(format!("yes: {count}")));
    }
    let no = Failure::new(Exit::Unhealthy, format!("no: {count}"));
    Ok(Err(match down.as_slice() {
        [] => no.hint("The cluster would stop accepting jobs, but would not lose any"),
        down => {
            let ids = NodeId::list(down.iter().copied());
            let no = no.hint(format!("Cut off, down or catching up: node {ids}"));
            let links = findings.iter().filter(|it| it.kind == kinds::LINK_DOWN);
            let problems = down.iter().filter_map(|id| health.node_local_problem(*id)).chain(links);
            problems.fold(no, |no, problem| no.hint(problem.to_string()))
        }
    }))
}
