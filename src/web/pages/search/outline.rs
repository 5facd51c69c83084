//! Reduces a workflow's stages to a graph that fits on a page, however large the workflow is.

use std::collections::BTreeSet;

use crate::collections::{self, CollectExt};
use crate::jobs::job::Status;
use crate::queue::job::Job;
use crate::queue::query::workflow::{Stage, WorkflowGraph, primary_failure};
use crate::types::JobId;

/// A workflow of at most this depth is shown without omissions.
const UNFOLDED_ROWS_MAX: usize = 12;

/// Maximum nodes in a row.
const ROW_NODES_MAX: usize = 4;

/// One stage, or several that were merged to save space.
pub(crate) struct Node<'a> {
    /// Never empty.
    pub(crate) stages: Vec<&'a Stage<'a>>,
    pub(crate) row: usize,
    /// The positions of the nodes that this one waits for. All of them are in earlier rows.
    pub(crate) after: BTreeSet<usize>,
}

/// Returns the nodes by ascending row. `origin` is the job whose workflow was asked for.
pub(crate) fn layout_workflow_nodes<'a>(
    graph: &'a WorkflowGraph<'a>,
    origin: JobId,
) -> Vec<Node<'a>> {
    let stages =
        graph.stages.iter().enumerate().filter(|(_, stage)| !stage.has_only_redundant_arrays());
    let stages: Vec<Numbered<'a>> = stages.collect();
    let levels: Vec<_> = stages.chunk_by(|one, other| one.1.depth == other.1.depth).collect();
    let levels: Vec<_> = levels.iter().zip(choose_visible_depths(graph, &levels, origin)).collect();
    let rows = levels.chunk_by(|one, other| !one.1 && !other.1).map(|run| match run {
        [(level, _)] => group_stages_into_nodes(level),
        _ => vec![run.iter().flat_map(|(level, _)| level.iter().copied()).collect()],
    });
    let (mut nodes, mut node_of) = (Vec::new(), vec![None; graph.stages.len()]);
    for (row, groups) in rows.enumerate() {
        for group in groups {
            let inputs = group.iter().flat_map(|(_, stage)| &stage.after);
            // A job that waits for an array follows that array's elements.
            let inputs = inputs.flat_map(|at| {
                let arrays =
                    graph.stages.get(*at).filter(|stage| stage.has_only_redundant_arrays());
                arrays.into_iter().flat_map(|stage| &stage.after).chain([at])
            });
            let after = inputs.filter_map(|at| *node_of.get(*at)?).collect_set();
            for (at, _) in &group {
                *node_of.get_mut(*at).expect("every stage has an entry") = Some(nodes.len());
            }
            nodes.push(Node { stages: group.into_iter().map(|it| it.1).collect(), row, after });
        }
    }
    nodes
}

/// A stage and its position in [`WorkflowGraph::stages`].
type Numbered<'a> = (usize, &'a Stage<'a>);

/// Decides for each depth whether to show it. A deep workflow shows its ends, and the surroundings
/// of the origin, the first failure and the first unfinished job.
fn choose_visible_depths(
    graph: &WorkflowGraph<'_>,
    levels: &[&[Numbered<'_>]],
    origin: JobId,
) -> Vec<bool> {
    let find = |is_wanted: &dyn Fn(&Job) -> bool| {
        let has_job = |(_, stage): &Numbered<'_>| stage.jobs.iter().any(|job| is_wanted(job));
        levels.iter().position(|level| level.iter().any(has_job))
    };
    let failure = primary_failure(&graph.jobs).map(|job| job.id);
    let centres = [
        Some(0),
        levels.len().checked_sub(1),
        find(&|job| job.id == origin),
        find(&|job| Some(job.id) == failure),
        find(&|job| !job.status.is_final()),
    ];
    let is_near = |at: usize| centres.iter().flatten().any(|centre| centre.abs_diff(at) <= 1);
    (0..levels.len()).map(|at| levels.len() <= UNFOLDED_ROWS_MAX || is_near(at)).collect()
}

/// Divides the stages of one depth into nodes. If there are too many, those that need the least
/// attention share the last node.
fn group_stages_into_nodes<'a>(level: &[Numbered<'a>]) -> Vec<Vec<Numbered<'a>>> {
    let (mut single, mut rest) = (level.to_vec(), None);
    if single.len() > ROW_NODES_MAX {
        single.sort_by_cached_key(|(_, stage)| {
            stage.jobs.iter().map(|job| urgency_sort_key(job)).min()
        });
        rest = Some(single.split_off(ROW_NODES_MAX - 1));
    }
    // Following the order of the inputs avoids most crossing edges.
    collections::sort_by_key(&mut single, |(at, stage)| (stage.after.last(), *at));
    single.into_iter().map(|stage| vec![stage]).chain(rest).collect()
}

/// Returns a key by which the jobs that hold up a workflow come first.
pub(crate) fn urgency_sort_key(job: &Job) -> u8 {
    match job.status {
        Status::Failed if !job.ended_waiting_for_inputs() => 0,
        Status::Running => 1,
        Status::Pending => 2,
        Status::Failed | Status::Cancelled => 3,
        Status::Completed => 4,
    }
}
