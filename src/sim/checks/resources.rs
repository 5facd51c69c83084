//! Checks that attempts never exceed their worker's resources, and that large jobs do not starve.

use std::collections::BTreeMap;

use crate::jobs::command::Event;
use crate::jobs::job::Status;
use crate::jobs::resources::{Resource, Resources};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::sim::violation::Violation;
use crate::types::{Fence, GroupName, Index, JobId, QueueName, WorkerId};

/// In how many entries one queue or group may take what a large job is waiting for. It gets one
/// turn for each group that is ahead of the job, and some entries were proposed before the wait.
const PASSES_MAX: usize = 5;

/// What a worker was told about a sized attempt.
#[derive(Debug)]
struct HeldResources {
    job: JobId,
    worker: WorkerId,
    slots: u32,
    resources: Resources,
}

type Rival = (QueueName, Option<GroupName>);

#[derive(Debug, Default)]
pub(super) struct ResourceChecker {
    /// The sized attempts that may still be running. They are tracked apart from the grants.
    holdings: BTreeMap<Fence, HeldResources>,
    passes: BTreeMap<JobId, BTreeMap<Rival, Vec<Index>>>,
    sized_starts: u64,
    starts_ahead: u64,
}

impl ResourceChecker {
    pub(super) fn sized_job_start_count(&self) -> u64 {
        self.sized_starts
    }

    pub(super) fn start_ahead_count(&self) -> u64 {
        self.starts_ahead
    }

    /// Adopts a machine's grants without checking them.
    pub(super) fn reset_to(&mut self, machine: &Machine) {
        self.passes.clear();
        self.holdings.clear();
        for grant in machine.allocations().grants() {
            let (job, worker, resources) =
                (grant.job, grant.worker.clone(), grant.resources.clone());
            self.holdings.insert(
                grant.fence,
                HeldResources { job, worker, slots: grant.extra_slots + 1, resources },
            );
        }
    }

    /// Records that a job is no longer ready.
    pub(super) fn remove_ready_job(&mut self, job: JobId) {
        self.passes.remove(&job);
    }

    /// Checks the workers to which an entry has assigned jobs.
    pub(super) fn check_assignments(
        &mut self,
        machine: &Machine,
        events: &[Event],
    ) -> Result<(), Violation> {
        self.holdings.retain(|fence, HeldResources { job, .. }| {
            machine
                .job(*job)
                .is_some_and(|it| it.status == Status::Running && it.fence() == Some(*fence))
                || machine.stopping_attempts().get(*job).is_some_and(|it| it.fence == *fence)
        });
        for event in events {
            let Event::Assigned { worker, incarnation, job, fence } = event else { continue };
            let size = machine.job(*job).map(|job| job.slots_and_needs()).unwrap_or_default();
            if let Some(job) = machine.job(*job).filter(|job| job.is_ahead()) {
                check_job_ahead(machine, job)?;
                if self.holdings.values().any(|it| it.worker == *worker && it.slots > 1) {
                    return Err(format!(
                        "job {} went ahead beside an attempt with several slots; expected it to \
                         wait for a slot",
                        job.id
                    ));
                }
                self.starts_ahead += 1;
            }
            if !size.is_one_slot_without_needs() {
                let assignments = machine.assignments(worker, *incarnation, Fence(fence.0 - 1), 1);
                // The payload may be on a simulated disk that the reference cannot read.
                let granted = || Some(machine.allocations().grant_of(*job)?.resources.clone());
                let resources =
                    assignments.first().map(|it| it.details.resources.clone()).or_else(granted);
                let resources = resources.unwrap_or_default();
                if !resources.iter().map(|(name, it)| (name, it.amount())).eq(size.needs.iter()) {
                    return Err(format!(
                        "job {job} was granted `{resources}`; expected what it needs: {size}"
                    ));
                }
                let (job, worker, slots) = (*job, worker.clone(), size.slots());
                self.holdings.insert(*fence, HeldResources { job, worker, slots, resources });
                self.sized_starts += 1;
                // The jobs behind this one have not had their turn yet.
                let place = |id| machine.job(id).map(|job| job.place());
                self.passes.retain(|waiting, _| place(*waiting) < place(job));
            }
            machine
                .worker(worker)
                .map_or(Ok(()), |worker| self.check_worker_capacity(machine, worker))?;
        }
        Ok(())
    }

    fn check_worker_capacity(&self, machine: &Machine, worker: &Worker) -> Result<(), Violation> {
        let own = || self.holdings.values().filter(|it| it.worker == worker.id);
        let slots = own().map(|it| it.slots as usize - 1).sum::<usize>()
            + machine.attempts_with_slots(worker);
        if slots > worker.slots as usize {
            return Err(format!(
                "attempts occupy {slots} slots; expected at most the {} slots of worker {}",
                worker.slots, worker.id
            ));
        }
        let offer = machine
            .allocations()
            .declared_resources_of(&worker.id)
            .unwrap_or(&Resources::NONE)
            .clone();
        for (name, offered) in offer.iter() {
            let held: Vec<&Resource> = own().filter_map(|it| it.resources.get(name)).collect();
            let mut devices = offered.devices().to_vec();
            let is_free = |device: &String| {
                let at = devices.iter().position(|free| free == device);
                at.map(|at| devices.remove(at)).is_some()
            };
            if held.iter().map(|it| it.amount()).sum::<u64>() > offered.amount()
                || !held.iter().flat_map(|it| it.devices()).all(is_free)
            {
                return Err(format!(
                    "the attempts on worker {} hold {held:?}; expected no more than its \
                     {name}={offered}, and no device twice",
                    worker.id
                ));
            }
        }
        Ok(())
    }

    /// Checks a start against the ready jobs, which are in queue order. A job's flag says that the
    /// leader knew of it, and that no rule blocked it. If a large job is first in its queue, and
    /// only this worker can run it, the worker must keep the slots that it has collected.
    pub(super) fn check_large_job_not_starved(
        &mut self,
        machine: &Machine,
        ready: &[(&Job, bool)],
        (started, worker, index): (&Job, &Worker, Index),
    ) -> Result<(), Violation> {
        let suits = |worker: &Worker, job: &Job| {
            worker.takes(&job.class())
                && machine.fits_on_idle_worker(worker, &job.slots_and_needs())
        };
        let mut sized = ready.iter().filter(|(job, _)| {
            !job.slots_and_needs().is_one_slot_without_needs() && suits(worker, job)
        });
        let Some(&(large, true)) = sized.next() else { return Ok(()) };
        let mut live = machine.workers().filter(|it| it.state == WorkerState::Live);
        let mut running = worker.running.values().filter_map(|id| machine.job(*id));
        let is_due = sized.all(|(other, _)| other.slots_and_needs() == large.slots_and_needs())
            && ready
                .iter()
                .find(|(job, _)| job.queue == large.queue)
                .is_some_and(|(it, _)| it.id == large.id)
            && large.group().is_none()
            && !large.is_suspect()
            && started.options().priority <= large.options().priority
            && (started.queue != large.queue || started.place() > large.place())
            && live.all(|other| other.id == worker.id || !suits(other, large))
            && running.all(|job| job.constraints().awaits_job.is_none());
        if !is_due
            || worker.slots - machine.occupied_slots(worker) >= large.slots_and_needs().slots()
        {
            return Ok(());
        }
        let rival = (started.queue.clone(), started.group().cloned());
        let entries = self.passes.entry(large.id).or_default().entry(rival.clone()).or_default();
        if entries.last() != Some(&index) {
            entries.push(index);
        }
        match entries.len() > PASSES_MAX {
            true => Err(format!(
                "large job {} starved while {rival:?} was served in entries {entries:?}; expected \
                 a turn after at most {PASSES_MAX} entries",
                large.id
            )),
            false => Ok(()),
        }
    }
}

/// Checks a job that has just been assigned to a worker without a free slot.
fn check_job_ahead(machine: &Machine, job: &Job) -> Result<(), Violation> {
    let rules = machine.rules(&job.queue);
    let is_plain = !job.options().is_at_most_once()
        && job.slots_and_needs().is_one_slot_without_needs()
        && job.crashed_attempts().next().is_none()
        && rules.is_none_or(|it| it.limit.is_none() && it.rate.is_none());
    match is_plain {
        true => Ok(()),
        false => Err(format!("job {} was assigned ahead; expected it to wait for a slot", job.id)),
    }
}
