//! The reference model's check of which job a free worker gets.
//!
//! A job is never passed over for a job of a lower priority, or for a later job of its own line. It
//! may be passed over for another queue or group, but only a few times before its own queue or
//! group gets a start. Owners do not take turns: see [`check_choice_among_owners`].

use std::collections::BTreeMap;

use crate::jobs::resources::MEMORY;
use crate::queue::index::ready_lines::Class;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::{Fence, GroupName, Index, JobId, QueueName};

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
    /// The running and stopping attempts of owners. `None` until owners have been turned on.
    owned_attempts: Option<BTreeMap<Fence, GroupName>>,
    /// The last entry that ended an attempt of each owner, or tried to start one.
    share_changes: BTreeMap<GroupName, Index>,
}

impl FairnessChecker {
    /// Records that a job is no longer ready.
    pub(super) fn remove_ready_job(&mut self, job: JobId) {
        self.waiting.remove(&job);
    }

    /// Records which owners' attempts an entry has ended.
    pub(super) fn track_attempts_of_owners(&mut self, machine: &Machine, index: Index) {
        if self.owned_attempts.is_none() && !machine.keys().is_recording_owners() {
            return;
        }
        let running = machine.workers().flat_map(|it| it.running.values());
        let running = running.filter_map(|id| machine.job(*id));
        let running = running.filter_map(|job| Some((job.fence()?, job.owner()?.clone())));
        let stopping = machine.stopping_attempts().iter();
        let stopping = stopping.filter_map(|it| Some((it.fence, it.group.clone()?)));
        let now: BTreeMap<_, _> = running.chain(stopping).collect();
        let before = self.owned_attempts.take().into_iter().flatten();
        let ended = before.filter(|(fence, _)| !now.contains_key(fence));
        self.share_changes.extend(ended.map(|(_, owner)| (owner, index)));
        self.owned_attempts = Some(now);
    }

    /// Returns whether a leader that had applied `knew` saw the present share of a job's owner.
    pub(super) fn is_share_known(&self, job: &Job, knew: Index) -> bool {
        let changed = job.owner().and_then(|owner| self.share_changes.get(owner));
        self.owned_attempts.is_some() && changed.is_none_or(|at| *at <= knew)
    }

    /// Records that the leader has given a turn to this job's queue and group.
    pub(super) fn record_turn(&mut self, job: &Job, index: Index) {
        self.share_changes.extend(job.owner().map(|owner| (owner.clone(), index)));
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
            if attempts_of_group(machine, waiting) > 0 {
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

/// Checks the last start of an entry against the equal jobs of other owners. `ready` is in queue
/// order, and has only jobs that the leader knew, together with the shares of their owners.
///
/// A plain job starts for the owner with the fewest running jobs. A job that needs a resource other
/// than memory starts for the owner who holds least of it, whatever else that owner runs.
pub(super) fn check_choice_among_owners<'a>(
    machine: &Machine,
    started: &Job,
    ready: impl Iterator<Item = &'a Job>,
) -> Result<(), Violation> {
    let is_shared = |job: &Job| job.owner().is_some() && job.owner() == job.group();
    if !is_shared(started) {
        return Ok(());
    }
    let size = started.slots_and_needs();
    let resources: Vec<_> = size.needs.iter().filter(|(name, _)| *name != MEMORY).collect();
    let (resource, amount) = match resources.as_slice() {
        [] if size.is_one_slot_without_needs() => (None, 1),
        [(name, amount)] => (Some(*name), *amount),
        // Reservations, or the order of the resources, may decide.
        _ => return Ok(()),
    };
    let share_of = |job: &Job| match resource {
        Some(name) => amount_held_by_group(machine, job, name),
        None => attempts_of_group(machine, job),
    };
    let (share, mut seen) = (share_of(started).saturating_sub(amount), vec![started.owner()]);
    for waiting in ready.filter(|it| is_shared(it) && it.lane() == started.lane()) {
        // Only an owner's next job in a line competes.
        if seen.contains(&waiting.owner()) {
            continue;
        }
        seen.push(waiting.owner());
        if waiting.slots_and_needs() == size && share_of(waiting) < share {
            return Err(format!(
                "job {} started for an owner who had {share} {}; expected job {}, whose owner had {}",
                started.id,
                resource.map_or("running jobs".into(), |name| format!("of {name}")),
                waiting.id,
                share_of(waiting)
            ));
        }
    }
    Ok(())
}

/// Counts the attempts of a job's group that are running or have not stopped yet.
fn attempts_of_group(machine: &Machine, job: &Job) -> u64 {
    let groups = machine.groups(&job.queue, usize::MAX).busiest;
    groups.iter().find(|it| Some(&it.name) == job.group()).map_or(0, |it| it.running)
}

/// Returns how much of a resource those attempts hold.
fn amount_held_by_group(machine: &Machine, job: &Job, resource: &str) -> u64 {
    let is_own = |it: &Job| it.queue == job.queue && it.group() == job.group();
    let grants = machine.allocations().grants();
    let own = grants.filter(|grant| machine.job(grant.job).is_some_and(|it| is_own(it)));
    own.filter_map(|grant| Some(grant.resources.get(resource)?.amount())).sum()
}
