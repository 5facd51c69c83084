//! The reference model's check of which job a free worker gets.
//!
//! A job is never passed over for a job of a lower priority, or for a later job of its own line. It
//! may be passed over for another queue or group, but only a few times before its own queue or
//! group gets a start. An owner with a running job may yield that start to another owner.

use std::collections::BTreeMap;

use crate::queue::index::ready_lines::Class;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::{GroupName, Index, JobId, QueueName};

/// In how many entries one rival may pass a job. Strict rotation allows one. A queue has a turn for
/// each kind of worker, and the simulated workers are of three kinds.
const PASSES_MAX: usize = 3;

/// Who started a job while another job was waiting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Competitor {
    Queue(QueueName),
    /// A group in the waiting job's queue, or the jobs without a group.
    Group(Option<GroupName>, Class),
}

/// The entries in which rivals passed one job.
#[derive(Debug)]
struct Overtakes {
    queue: QueueName,
    group: Option<GroupName>,
    by: BTreeMap<Competitor, Vec<Index>>,
}

#[derive(Debug, Default)]
pub(super) struct FairnessChecker {
    waiting: BTreeMap<JobId, Overtakes>,
}

impl FairnessChecker {
    /// Records that a job is no longer ready.
    pub(super) fn remove_ready_job(&mut self, job: JobId) {
        self.waiting.remove(&job);
    }

    /// Records that the leader has given a turn to this job's queue and group.
    pub(super) fn reset_overtakes_after_turn(&mut self, job: &Job) {
        for passes in self.waiting.values_mut().filter(|it| it.queue == job.queue) {
            let is_own_group = passes.group.as_ref() == job.group();
            passes.by.retain(|rival, _| !is_own_group && matches!(rival, Competitor::Group(..)));
        }
    }

    /// Checks that `started` may get a worker that could also have run `waiting`. Without turns,
    /// jobs of one priority start in commit order.
    pub(super) fn check_overtake_is_fair(
        &mut self,
        machine: &Machine,
        waiting: &Job,
        started: &Job,
        index: Index,
        has_turns: bool,
    ) -> Result<(), Violation> {
        let is_same_group = waiting.queue == started.queue && waiting.group() == started.group();
        let is_same_priority = waiting.options().priority == started.options().priority;
        if !has_turns || !is_same_priority || is_same_group {
            // A group has a separate line for each class, and for suspects.
            let is_other_line =
                is_same_priority && waiting.group().is_some() && waiting.lane() != started.lane();
            return match waiting.place() < started.place() && !is_other_line {
                true => Err(format!(
                    "job {} waited longer, so it was expected to start first",
                    waiting.id
                )),
                false => Ok(()),
            };
        }
        if waiting.queue == started.queue && waiting.owner().and(started.owner()).is_some() {
            // Among owners, the number of running jobs comes before the turn.
            if group_has_attempts(machine, waiting) {
                self.waiting.remove(&waiting.id);
            }
            return Ok(());
        }
        if started.is_suspect() || !started.slots_and_needs().is_one_slot_without_needs() {
            // Suspects and sized jobs have turns of their own.
            return Ok(());
        }
        let rival = match waiting.queue == started.queue {
            true => Competitor::Group(started.group().cloned(), started.class()),
            false => Competitor::Queue(started.queue.clone()),
        };
        let passes = self.waiting.entry(waiting.id).or_insert_with(|| Overtakes {
            queue: waiting.queue.clone(),
            group: waiting.group().cloned(),
            by: BTreeMap::new(),
        });
        let entries = passes.by.entry(rival.clone()).or_default();
        if entries.last() != Some(&index) {
            entries.push(index);
        }
        match entries.len() > PASSES_MAX {
            true => Err(format!(
                "job {} got no turn while {rival:?} was served in entries {entries:?}; expected a \
                 turn after at most {PASSES_MAX} entries",
                waiting.id
            )),
            false => Ok(()),
        }
    }
}

/// Returns whether a job's group has an attempt that is running or has not stopped yet.
fn group_has_attempts(machine: &Machine, job: &Job) -> bool {
    let groups = machine.groups(&job.queue, usize::MAX).busiest;
    groups.iter().any(|it| Some(&it.name) == job.group() && it.running > 0)
}
