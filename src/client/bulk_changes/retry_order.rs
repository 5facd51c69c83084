//! Orders the jobs of a bulk retry that takes several requests, in a cluster below level 8.
//!
//! A retried job normally waits if one of its prerequisites is still in the failed state. It must
//! be retried before that prerequisite. Otherwise the prerequisite could fail again between two
//! requests, and the job would stay pending. A job with the policy [`AfterFailed::Run`] would start
//! immediately instead of waiting, so it must be retried after its prerequisites.

use std::collections::BTreeMap;

use crate::collections::CollectExt;
use crate::jobs::dependencies::AfterFailed;
use crate::jobs::options::Options;
use crate::types::{JobId, Level};

/// Returns the positions of `jobs` in the retry order for a cluster at `level`. The jobs keep their
/// order, except that a job moves ahead of another job if it must be retried first.
pub(crate) fn retry_order(jobs: &[(JobId, &Options)], level: Level) -> Vec<usize> {
    // Below this level, no retried job waits for a failed prerequisite.
    let predecessors = jobs_to_retry_before_each(jobs, level >= Level::ORDERING);
    let mut is_seen = vec![false; jobs.len()];
    let mut order = Vec::with_capacity(jobs.len());
    // A depth-first search with its own stack, because a chain may be long.
    let mut stack: Vec<(usize, bool)> = (0..jobs.len()).rev().map(|at| (at, false)).collect();
    while let Some((at, is_expanded)) = stack.pop() {
        if is_expanded {
            order.push(at);
            continue;
        }
        let Some(seen @ false) = is_seen.get_mut(at) else { continue };
        *seen = true;
        stack.push((at, true));
        stack.extend(predecessors.get(&at).into_iter().flatten().rev().map(|at| (*at, false)));
    }
    order
}

/// Maps the position of a job to the positions of the jobs that must be retried before it.
fn jobs_to_retry_before_each(
    jobs: &[(JobId, &Options)],
    moves_dependents: bool,
) -> BTreeMap<usize, Vec<usize>> {
    let positions = jobs.iter().enumerate().map(|(at, (id, _))| (*id, at)).collect_map();
    let mut members: BTreeMap<JobId, Vec<usize>> = BTreeMap::new();
    for (at, (_, options)) in jobs.iter().enumerate() {
        if let Some(callback) = options.batch {
            members.entry(callback).or_default().push(at);
        }
    }
    let mut predecessors: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    // The previous job of each group, its prerequisites, and whether it moves ahead of them.
    let mut previous: BTreeMap<_, (JobId, &[JobId], bool)> = BTreeMap::new();
    for (at, (id, options)) in jobs.iter().enumerate() {
        let (after, group) = (options.after.as_slice(), options.group.as_ref());
        let waits = options.if_failed() != AfterFailed::Run;
        // A group may be ordered, so a job moves only if it cannot start before the previous job
        // of its group is retried.
        let keeps_group_order = group.and_then(|group| previous.get(group)).is_none_or(
            |(other, others_after, other_moves)| {
                after.contains(other) || *other_moves && !after.is_empty() && after == *others_after
            },
        );
        let moves = moves_dependents && waits && keeps_group_order;
        if let Some(group) = group {
            previous.insert(group.clone(), (*id, after, moves));
        }
        let prerequisites = after.iter().filter_map(|id| positions.get(id));
        for &prerequisite in prerequisites.chain(members.get(id).into_iter().flatten()) {
            if !waits {
                predecessors.entry(at).or_default().push(prerequisite);
            } else if moves {
                predecessors.entry(prerequisite).or_default().push(at);
            }
        }
    }
    predecessors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::dependencies::JobIds;
    use crate::types::GroupName;

    fn id(number: u8) -> JobId {
        JobId([number; 16])
    }

    fn order(jobs: &[Options]) -> Vec<usize> {
        let jobs: Vec<_> = (0..).map(id).zip(jobs).collect();
        retry_order(&jobs, Level::CORRECTIONS)
    }

    fn after(number: u8, policy: AfterFailed) -> Options {
        Options {
            after: JobIds::new([id(number)]),
            after_failed: Some(policy),
            ..Options::default()
        }
    }

    #[test]
    fn prerequisites_are_retried_first_only_if_dependents_run_on_failure() {
        let plain = Options::default();
        let chain = |policy| [after(1, policy), after(3, policy), plain.clone(), plain.clone()];
        assert_eq!(order(&chain(AfterFailed::Run)), [3, 1, 0, 2]);
        assert_eq!(order(&chain(AfterFailed::Fail)), [0, 1, 2, 3]);
    }

    fn order_at(level: Level, jobs: &[Options]) -> Vec<usize> {
        let jobs: Vec<_> = (0..).map(id).zip(jobs).collect();
        retry_order(&jobs, level)
    }

    #[test]
    fn retry_order_puts_dependents_first_at_newer_feature_levels() {
        let jobs = [
            Options::default(),
            after(0, AfterFailed::Fail),
            after(1, AfterFailed::Run),
            after(2, AfterFailed::Cancel),
            after(0, AfterFailed::Fail),
        ];
        assert_eq!(order_at(Level::ORDERING, &jobs), [1, 4, 0, 3, 2]);
        assert_eq!(order_at(Level::COMMANDS, &jobs), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn reordering_preserves_group_order() {
        let group = |options| Options { group: GroupName::new("a").ok(), ..options };
        let (plain, dependent) = (group(Options::default()), group(after(0, AfterFailed::Fail)));
        let jobs = [plain.clone(), dependent.clone(), dependent.clone(), plain, dependent];
        assert_eq!(order_at(Level::ORDERING, &jobs), [1, 2, 0, 3, 4]);
    }

    #[test]
    fn callback_is_retried_after_its_members() {
        let callback =
            Options { hold: true, after_failed: Some(AfterFailed::Run), ..Options::default() };
        let member = Options { batch: Some(id(0)), ..Options::default() };
        assert_eq!(order(&[callback, member.clone(), member]).last(), Some(&0));
    }
}
