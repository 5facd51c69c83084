//! Explains who holds the slots that a pending job needs, and who gets a slot before it.

use std::collections::BTreeSet;

use crate::jobs::reason::{JobReason, format_count};
use crate::jobs::resources::Size;
use crate::queue::index::ready_lines::{Class, Lane, Position};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::SlotReservations;
use crate::types::{Level, QueueName};

/// Maximum number of jobs that one reason names.
pub(super) const NAMED_MAX: usize = 3;

/// Limits the tree leaves read when counting the jobs ahead. The limit covers over 100,000 jobs.
/// For a longer line, the count is reported as a lower bound.
pub(super) const AHEAD_LEAVES_MAX: usize = 4096;

/// Maximum number of running jobs to examine.
const RUNNING_MAX: usize = 16_384;

/// Maximum number of workers, classes and lines to examine when counting the queues ahead.
pub(super) const EXAMINED_MAX: usize = 256;

/// The limits that a job shares with other jobs and that are currently reached.
#[derive(Clone, Copy)]
pub(super) struct Shortage {
    pub(super) workers: bool,
    pub(super) queue_limit: bool,
    pub(super) queue_rate: bool,
    pub(super) group_limit: bool,
}

impl Machine {
    /// Iterates over at most [`RUNNING_MAX`] running jobs, each with its worker.
    pub(super) fn running_jobs(&self) -> impl Iterator<Item = (&Worker, &Job)> {
        let ids =
            self.registry.iter().flat_map(|it| it.running.values().map(move |id| (&**it, id)));
        ids.take(RUNNING_MAX).filter_map(|(worker, id)| Some((worker, &**self.jobs.get(id)?)))
    }

    /// Names the job for which a ready job's group or queue reserves its last slot.
    pub(super) fn last_slot_reserved_reason(&self, job: &Job) -> Option<JobReason> {
        let queue = self.queue(&job.queue).filter(|_| job.is_ready())?;
        let (rules, lane) = (self.group_rules_for(job), job.lane());
        let queue_limit = queue.rules.as_ref().and_then(|rules| rules.limit);
        let is_last = |limit: Option<u32>, active: u64| limit.map(u64::from) == Some(active + 1);
        let is_alive = |_: &_, _| true;
        let mut slots = SlotReservations::new(self, &is_alive);
        let group = self
            .group_of(job)
            .filter(|it| !rules.ordered && is_last(rules.limit, it.active_count()));
        let (urgent, group) =
            match group.and_then(|group| slots.job_reserving_group_slot(group, &lane)) {
                Some(urgent) => (urgent, job.group().cloned()),
                None if is_last(queue_limit, queue.active_count()) => {
                    (slots.job_reserving_queue_slot(&lane)?, None)
                }
                None => return None,
            };
        let owner = group
            .as_ref()
            .map_or_else(|| format!("Queue '{}'", job.queue), |group| format!("Group '{group}'"));
        let text = format!(
            "{owner} reserves its last slot for job {urgent}, which comes first and is waiting for \
             a worker."
        );
        Some(JobReason::SlotReserved { text, group, job: urgent })
    }

    /// Finds running jobs that hold a slot which this job needs while they wait for other jobs.
    ///
    /// The caller's token may be limited to this job's queue. A job of another queue is therefore
    /// named only if it waits for this job.
    pub(super) fn slots_held_by_waiters_reason(
        &self,
        job: &Job,
        shortage: Shortage,
    ) -> Option<JobReason> {
        if !(shortage.workers || shortage.queue_limit || shortage.group_limit) {
            return None;
        }
        let (mut total, mut named) = (0, Vec::new());
        for (worker, holder) in self.running_jobs() {
            let awaited = holder.constraints().awaits_job.and_then(|id| self.jobs.get(&id));
            let Some(awaited) = awaited.filter(|it| !it.status.is_final()) else { continue };
            let is_sibling = holder.queue == job.queue;
            let holds_slot = shortage.workers && self.worker_accepts_job(worker, job)
                || shortage.queue_limit && is_sibling
                || shortage.group_limit && is_sibling && holder.group() == job.group();
            total += u64::from(holds_slot);
            if holds_slot && awaited.id == job.id {
                named.insert(0, (holder.id, "this job".to_owned()));
            } else if holds_slot && is_sibling && awaited.queue == job.queue {
                named.push((holder.id, awaited.id.to_string()));
            } else if holds_slot && is_sibling {
                named.push((holder.id, "a job of another queue".into()));
            }
            named.truncate(NAMED_MAX);
        }
        let jobs = named.iter().map(|(id, _)| *id).collect();
        let named: Vec<_> =
            named.iter().map(|(id, it)| format!("job {id} waits for {it}")).collect();
        let examples =
            if named.is_empty() { String::new() } else { format!(": {}", named.join("; ")) };
        let text = format!(
            "{} that it needs while waiting for other jobs{examples}. If all holders wait, no job \
             can start: add slots, or use --after instead of waiting inside a job.",
            format_count(total, "running job holds a slot", "running jobs hold slots")
        );
        (total > 0).then_some(JobReason::HoldersWaiting { text, running: total, jobs })
    }

    /// Counts the other groups and queues whose turn comes before this job's.
    pub(super) fn round_robin_reason(&self, job: &Job, shortage: Shortage) -> Option<JobReason> {
        let is_contended = shortage.workers || shortage.queue_limit || shortage.queue_rate;
        if self.level < Level::GROUPS || !is_contended || job.is_held() {
            return None;
        }
        let lane = job.lane();
        let front = self.indexes.lines().get(&lane)?.front_position()?;
        let (groups, has_all_groups) = self.count_groups_ahead(job, &lane)?;
        let (queues, has_all_queues) =
            if shortage.workers { self.count_queues_ahead(&lane, front) } else { (0, true) };
        let ahead = [
            (groups > 0).then(|| {
                format!("{} of its queue", format_count(groups, "other group", "other groups"))
            }),
            (queues > 0).then(|| format_count(queues, "other queue", "other queues")),
        ];
        let ahead: Vec<String> = ahead.into_iter().flatten().collect();
        let is_more = !(has_all_groups && has_all_queues);
        let at_least = if is_more { "at least " } else { "" };
        let text = format!("It is waiting for its turn, behind {at_least}{}.", ahead.join(" and "));
        (!ahead.is_empty()).then_some(JobReason::Turn { text, groups, queues, is_more })
    }

    /// Counts the groups that are ahead of a ready job in its line. The jobs without a group count
    /// as one group. Also returns whether the count is complete.
    fn count_groups_ahead(&self, job: &Job, lane: &Lane) -> Option<(u64, bool)> {
        let line = self.indexes.lines().get(lane)?;
        let ungrouped = line.ungrouped_jobs().get_min().map(|(sequence, _)| Position {
            rank: lane.rank,
            turn: line.ungrouped_turn(),
            sequence: *sequence,
        });
        let own = match self.group_of(job) {
            Some(group) => group.lines().get(lane)?.next_startable_job()?.position,
            None => ungrouped?,
        };
        let (groups, is_all) = line.groups().count_below(&own, AHEAD_LEAVES_MAX);
        // Between two owners, the turn only breaks a tie.
        let ahead = line.groups().iter().take(EXAMINED_MAX).take_while(|(it, _)| **it < own);
        let rivals = ahead.filter_map(|(_, front)| self.jobs.get(&front.job));
        let groups = groups - rivals.filter(|it| self.are_owners_unequal(job, it)).count() as u64;
        Some((groups + u64::from(ungrouped.is_some_and(|it| it < own)), is_all))
    }

    /// Counts the other queues that are ahead of a line and share workers with it. Also returns
    /// whether the count is complete.
    fn count_queues_ahead(&self, lane: &Lane, front: Position) -> (u64, bool) {
        let live = self.registry.iter().filter(|it| it.state == WorkerState::Live);
        let workers: Vec<_> =
            live.filter(|it| self.registry.accepts_lane(it, lane)).take(EXAMINED_MAX).collect();
        let fronts = self.indexes.fronts();
        let shared = fronts.iter().take(EXAMINED_MAX);
        let shared = shared.filter(|(class, _)| workers.iter().any(|it| it.takes(class)));
        let lines = shared.flat_map(|(class, lines)| {
            lines.iter().take_while(move |(it, _)| **it < front).map(move |(_, it)| (class, it))
        });
        let lines: Vec<_> = lines.take(EXAMINED_MAX).collect();
        let is_all = workers.len().max(fronts.len()).max(lines.len()) < EXAMINED_MAX;
        let is_rival = |&(class, queue): &(&Class, &QueueName)| {
            let accepts = |it| self.registry.worker_accepts(it, Some(queue), class, &Size::PLAIN);
            *queue != lane.queue && workers.iter().map(|it| &***it).any(accepts)
        };
        let queues: BTreeSet<_> = lines.into_iter().filter(is_rival).map(|(_, it)| it).collect();
        (queues.len() as u64, is_all)
    }
}
