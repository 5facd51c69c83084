//! Explains waits for slots and resources, and the reservations that prevent starvation.

use crate::collections::CollectExt;
use crate::jobs::reason::JobReason;
use crate::jobs::resources::{Resources, Size, format_amount};
use crate::phrases::NO_WORKER_ACCEPTS;
use crate::queue::index::ready_lines::Class;
use crate::queue::index::resources::WorkerCapacity;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::{Reservation, simulate_reservations};
use crate::types::{QueueName, WorkerId};

/// Maximum number of declared resources that a message lists.
const NAMED_MAX: usize = 8;

/// Maximum number of lines in which [`Machine::first_unschedulable_job`] looks, and of jobs in
/// each.
const UNSCHEDULABLE_LINES_MAX: usize = 256;
const UNSCHEDULABLE_JOBS_MAX: usize = 16;

impl Machine {
    /// Returns a ready job that no live worker could run even if it were idle, and the reason. Only
    /// the fronts of the lines are examined, which is where such jobs end up.
    pub(crate) fn first_unschedulable_job(&self) -> Option<(&Job, String)> {
        if self.indexes.size_counts().is_empty() {
            return None;
        }
        let sized =
            self.indexes.lines().iter().filter(|(lane, _)| !lane.size.is_one_slot_without_needs());
        let fronts = sized.take(UNSCHEDULABLE_LINES_MAX).flat_map(|(_, line)| {
            let grouped =
                line.groups().values().map(|front| &front.job).take(UNSCHEDULABLE_JOBS_MAX);
            line.ungrouped_jobs().values().take(UNSCHEDULABLE_JOBS_MAX).chain(grouped)
        });
        let has_model = |job: &Job| {
            let (class, size) = (job.class(), job.slots_and_needs());
            let models = self.hardware_index().profiles();
            let models = models.filter(|(capacity, it)| capacity.fits(&size) && it.may_run(&class));
            let mut workers = models.flat_map(|(_, model)| &model.workers);
            workers.any(|id| {
                self.worker(id).is_some_and(|worker| self.worker_accepts_job(worker, job))
            })
        };
        let job = fronts.filter_map(|id| self.job(*id)).find(|job| !has_model(job))?;
        Some((
            &**job,
            self.explain_why_no_worker_fits(&job.queue, &job.class(), &job.slots_and_needs())?,
        ))
    }

    /// Says why no live worker could run a job of this queue, class and size, even if it were idle.
    /// For a plain size, only the workers' selections count as a reason.
    pub(crate) fn explain_why_no_worker_fits(
        &self,
        queue: &QueueName,
        class: &Class,
        size: &Size,
    ) -> Option<String> {
        if size.is_one_slot_without_needs()
            && self.registry.job_filters_by_worker().next().is_none()
        {
            return None;
        }
        let all = self.registry.iter().map(|worker| &**worker);
        let mut serving = Vec::new();
        let mut selective = Vec::new();
        for worker in all.filter(|it| it.state == WorkerState::Live && it.takes(class)) {
            match (
                self.registry.worker_accepts(worker, Some(queue), class, size),
                self.fits_on_idle_worker(worker, size),
            ) {
                (true, true) => return None,
                (true, false) => serving.push(worker),
                (false, true) => selective.push(worker),
                (false, false) => {}
            }
        }
        if let Some(worker) = selective.first() {
            return Some(self.explain_queue_restriction(queue, worker, selective.len() - 1));
        }
        if size.is_one_slot_without_needs() {
            return None;
        }
        let rooms: Vec<WorkerCapacity> = serving.iter().map(|it| self.total_capacity(it)).collect();
        let slots = rooms.iter().map(|room| room.slots).max();
        let lacking = size.needs.iter().find_map(|(name, needed)| {
            match rooms.iter().map(|room| room.amount(name)).max().unwrap_or_default() {
                0 => Some(format!(
                    "none declares the resource `{name}`{}",
                    self.declared_resources_hint(&serving)
                )),
                most if most < needed => {
                    Some(format!("the largest has {name}={}", format_amount(name, most)))
                }
                _ => None,
            }
        });
        let is_old =
            |it: &&Worker| it.slots >= size.slots() && !self.worker_supports_leases(&it.id);
        let why = match (slots, lacking) {
            (None, _) => "none serves its queue and tags".into(),
            (Some(_), Some(lacking)) => lacking,
            (Some(most), None) if most >= size.slots() => "none has all of it".into(),
            (Some(_), None) if serving.iter().any(is_old) => {
                "the workers that are large enough run an older version; upgrade them".into()
            }
            (Some(most), None) => format!("the largest has {most}"),
        };
        Some(format!("no live worker has {size}: {why}"))
    }

    /// Says why a worker that could run a job of `queue` does not. The caller's token may be
    /// limited to that queue, so the worker's queues are not named.
    fn explain_queue_restriction(
        &self,
        queue: &QueueName,
        worker: &Worker,
        others: usize,
    ) -> String {
        let queues = self.worker_job_filter(&worker.id).queues;
        let why = match queues.is_empty() || queues.contains(queue) {
            true => "runs only jobs that ask for its tags or resources (--dedicated)".into(),
            false => format!("does not serve queue '{queue}' (--queue)"),
        };
        let more = match others {
            0 => String::new(),
            _ => format!(", and {others} more cannot run it either"),
        };
        format!("no live worker {NO_WORKER_ACCEPTS}: worker {} {why}{more}", worker.id)
    }

    /// Returns a reason if the workers that could run a job are kept for other jobs.
    pub(super) fn worker_queue_restriction_reason(
        &self,
        job: &Job,
        workers: &[&Worker],
    ) -> Option<JobReason> {
        let size = job.slots_and_needs();
        let mut able = workers.iter().filter(|it| self.fits_on_idle_worker(it, &size)).peekable();
        let first = *able.peek()?;
        if able.clone().any(|it| self.worker_accepts_job(it, job)) {
            return None;
        }
        let workers = able.count();
        let why = self.explain_queue_restriction(&job.queue, first, workers - 1);
        let text = format!("It waits for another worker, because {why}.");
        Some(JobReason::NotSelected { text, workers: workers as u64 })
    }

    /// Lists the resources of some workers, which reveals a misspelled name.
    fn declared_resources_hint(&self, workers: &[&Worker]) -> String {
        let offers = workers.iter().filter_map(|it| self.allocations.declared_resources_of(&it.id));
        let names = offers.flat_map(Resources::iter).map(|(name, _)| name).collect_set();
        let names: Vec<_> = names.into_iter().take(NAMED_MAX).collect();
        if names.is_empty() { String::new() } else { format!(" (only {})", names.join(", ")) }
    }

    /// Returns a reason if a job is too large for all of the workers that serve it.
    pub(super) fn too_large_reason(&self, job: &Job) -> Option<JobReason> {
        let class = job.class();
        let misfit = self.explain_why_no_worker_fits(&job.queue, &class, &job.slots_and_needs())?;
        let serving =
            self.registry.iter().filter(|it| it.state == WorkerState::Live && it.takes(&class));
        let text = format!("It waits for a larger worker, because {misfit}.");
        Some(JobReason::TooLarge { text, workers: serving.count() as u64 })
    }

    /// Returns a reason if other jobs hold what a sized job needs.
    pub(super) fn resources_busy_reason(
        &self,
        job: &Job,
        workers: &[&Worker],
    ) -> Option<JobReason> {
        let size = job.slots_and_needs();
        let rooms = workers.iter().map(|worker| (self.free_capacity(worker), &worker.id));
        let (room, worker) = rooms.min_by_key(|(room, _)| room.shortfall_ppm(&size))?;
        if size.is_one_slot_without_needs() || room.fits(&size) {
            return None;
        }
        let slots = (room.slots < size.slots()).then(|| format!("slots: {}", room.slots));
        let scarce = size.needs.iter().filter(|(name, needed)| room.amount(name) < *needed);
        let scarce =
            scarce.map(|(name, _)| format!("{name}: {}", format_amount(name, room.amount(name))));
        let text = format!(
            "It needs {size}, and no worker has that free. The closest is {worker} (free {}).",
            slots.into_iter().chain(scarce).collect::<Vec<_>>().join(", ")
        );
        Some(JobReason::ResourcesBusy {
            text,
            worker: worker.clone(),
            workers: workers.len() as u64,
        })
    }

    /// Names the workers that are reserved for a ready job, and the job for which its room is.
    pub(super) fn reservation_reasons(&self, job: &Job) -> (Option<JobReason>, Option<JobReason>) {
        if !job.is_ready() || self.indexes.size_counts().is_empty() {
            return (None, None);
        }
        let (all, is_waiting) = simulate_reservations(self, job.id);
        let (own, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it.job == job.id);
        let mut own = own.iter().map(|it| &it.worker);
        let own = own.next().map(|worker| {
            let mut text = format!(
                "Worker {worker} is reserved for it: later jobs get only what this job leaves over."
            );
            let others: Vec<&str> = own.map(WorkerId::as_str).collect();
            if !others.is_empty() {
                text += &format!(" Its jobs run long, so also reserved: {}.", others.join(", "));
            }
            JobReason::HasReservation { text, worker: worker.clone() }
        });
        (own, is_waiting.then(|| self.reserved_for_other_reason(job, &others)).flatten())
    }

    fn reserved_for_other_reason(&self, job: &Job, all: &[Reservation]) -> Option<JobReason> {
        let size = job.slots_and_needs();
        let has_room = |it: &&Reservation| {
            self.registry.get(&it.worker).is_some_and(|it| {
                self.worker_accepts_job(it, job) && self.has_free_capacity_for(it, &size)
            })
        };
        let shares_limit = |it: &&Reservation| {
            let rules = self.rules(&job.queue);
            let is_limited = rules.is_some_and(|it| it.limit.is_some() || it.rate.is_some());
            self.jobs.get(&it.job).is_some_and(|other| {
                other.queue == job.queue
                    && (is_limited || job.group().is_some() && other.group() == job.group())
            })
        };
        let found = all.iter().find(has_room).or_else(|| all.iter().find(shares_limit));
        let Reservation { job: other, worker } = found?;
        let other = self.jobs.get(other)?;
        // The caller's token may be limited to this job's queue.
        let id = (other.queue == job.queue).then_some(other.id);
        let who = id.map_or("a job of another queue".into(), |id| format!("job {id}"));
        let text = format!(
            "Worker {worker} is reserved for {who}, which comes first and needs {}.",
            other.slots_and_needs()
        );
        Some(JobReason::WorkerReserved { text, worker: worker.clone(), job: id })
    }
}
