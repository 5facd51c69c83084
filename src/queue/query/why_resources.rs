//! Explains waits for slots and resources, and the reservations that prevent starvation.

use crate::collections::CollectExt;
use crate::jobs::reason::JobReason;
use crate::jobs::resources::{Resources, Size, format_amount};
use crate::queue::index::ready_lines::Class;
use crate::queue::index::resources::Room;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::{Reservation, reservations};

/// Maximum number of declared resources that a message lists.
const NAMED_MAX: usize = 8;

impl Machine {
    /// Iterates over the live workers that serve a class.
    fn serving<'a>(&'a self, class: &'a Class) -> impl Iterator<Item = &'a Worker> {
        let all = self.registry.iter().map(|worker| &**worker);
        all.filter(move |it| it.state == WorkerState::Live && it.takes(class))
    }

    /// Says why no live worker could run a job of this class and size, even if it were idle.
    pub(crate) fn explain_no_fit(&self, class: &Class, size: &Size) -> Option<String> {
        if size.is_plain() || self.serving(class).any(|it| self.is_large_enough(it, size)) {
            return None;
        }
        let rooms: Vec<Room> = self.serving(class).map(|it| self.capacity(it)).collect();
        let slots = rooms.iter().map(|room| room.slots).max();
        let lacking = size.needs.iter().find_map(|(name, needed)| {
            match rooms.iter().map(|room| room.amount(name)).max().unwrap_or_default() {
                0 => Some(format!("none declares the resource `{name}`{}", self.declared(class))),
                most if most < needed => {
                    Some(format!("the largest has {name}={}", format_amount(name, most)))
                }
                _ => None,
            }
        });
        let is_old = |it: &Worker| it.slots >= size.slots() && !self.supports_leases(&it.id);
        let why = match (slots, lacking) {
            (None, _) => "none serves its queue and tags".into(),
            (Some(_), Some(lacking)) => lacking,
            (Some(most), None) if most >= size.slots() => "none has all of it".into(),
            (Some(_), None) if self.serving(class).any(is_old) => {
                "the workers that are large enough run an older version; upgrade them".into()
            }
            (Some(most), None) => format!("the largest has {most}"),
        };
        Some(format!("no live worker has {size}: {why}"))
    }

    /// Lists the resources of the workers that serve a class, which reveals a misspelled name.
    fn declared(&self, class: &Class) -> String {
        let offers = self.serving(class).filter_map(|it| self.allocations.offer_of(&it.id));
        let names = offers.flat_map(Resources::iter).map(|(name, _)| name).collect_set();
        let names: Vec<_> = names.into_iter().take(NAMED_MAX).collect();
        if names.is_empty() { String::new() } else { format!(" (only {})", names.join(", ")) }
    }

    /// Returns a reason if a job is too large for all of the workers that serve it.
    pub(super) fn too_large(&self, job: &Job) -> Option<JobReason> {
        let class = job.class();
        let misfit = self.explain_no_fit(&class, &job.size())?;
        let text = format!("It waits for a larger worker, because {misfit}.");
        Some(JobReason::TooLarge { text, workers: self.serving(&class).count() as u64 })
    }

    /// Returns a reason if other jobs hold what a sized job needs.
    pub(super) fn resources_busy(&self, job: &Job, workers: &[&Worker]) -> Option<JobReason> {
        let size = job.size();
        let rooms = workers.iter().map(|worker| (self.room(worker), &worker.id));
        let (room, worker) = rooms.min_by_key(|(room, _)| room.shortfall(&size))?;
        if size.is_plain() || room.fits(&size) {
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

    /// Names the worker that is reserved for a ready job, or the job for which its room is.
    pub(super) fn reservation(&self, job: &Job) -> Option<JobReason> {
        if !job.is_ready() || self.indexes.sizes().is_empty() {
            return None;
        }
        let (all, is_waiting) = reservations(self, job.id);
        if let Some(Reservation { worker, .. }) = all.iter().find(|it| it.job == job.id) {
            let text = format!(
                "Worker {worker} is reserved for it: later jobs get only what this job leaves over."
            );
            return Some(JobReason::HasReservation { text, worker: worker.clone() });
        }
        let (class, size) = (job.class(), job.size());
        let has_room = |it: &&Reservation| {
            self.registry
                .get(&it.worker)
                .is_some_and(|it| it.takes(&class) && self.has_room(it, &size))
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
        let Reservation { job: other, worker } = found.filter(|_| is_waiting)?;
        let other = self.jobs.get(other)?;
        // The caller's token may be limited to this job's queue.
        let id = (other.queue == job.queue).then_some(other.id);
        let who = id.map_or("a job of another queue".into(), |id| format!("job {id}"));
        let text = format!(
            "Worker {worker} is reserved for {who}, which comes first and needs {}.",
            other.size()
        );
        Some(JobReason::WorkerReserved { text, worker: worker.clone(), job: id })
    }
}
