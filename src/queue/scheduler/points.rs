//! The points by which the scheduler searches jobs, groups, lines and workers.

use crate::queue::index::group_jobs::SmallJobMap;
use crate::queue::index::ready_lines::{GroupFront, Lane, Line, Position};
use crate::queue::index::skyline::{PointFilter, ResourceVector, SkylineKind, VectorSource};
use crate::queue::index::workers::{CachedRoom, Place};
use crate::queue::machine::Machine;
use crate::queue::scheduler::candidates::Demand;
use crate::types::{JobId, QueueName};

/// One in this many sized jobs refreshes the skylines of its line. The number is a prime, so that
/// jobs which alternate between lines refresh all of them.
const SUMMARIZE_EVERY: u64 = 251;

/// The sizes of the jobs in a line.
pub(super) struct JobSizes<'a>(pub(super) &'a Machine);

impl JobSizes<'_> {
    pub(super) fn resource_vector_of(&self, job: JobId) -> Option<ResourceVector> {
        self.0.job(job).map(|job| ResourceVector::from_size(&job.slots_and_needs()))
    }
}

impl VectorSource<u64, JobId> for JobSizes<'_> {
    const SIDE: SkylineKind = SkylineKind::Smallest;

    fn any(&self, _: &u64, job: &JobId, wanted: &mut PointFilter<'_>) -> bool {
        self.resource_vector_of(*job).is_some_and(|point| wanted(&point))
    }
}

/// The sizes of the jobs that the groups of a line may start.
pub(super) struct GroupSizes<'a>(pub(super) &'a Machine, pub(super) &'a Lane);

impl VectorSource<Position, GroupFront> for GroupSizes<'_> {
    const SIDE: SkylineKind = SkylineKind::Smallest;

    fn any(&self, position: &Position, front: &GroupFront, wanted: &mut PointFilter<'_>) -> bool {
        let Self(machine, lane) = *self;
        let group = machine.indexes.groups().get(&lane.queue, &front.group);
        let line = group.filter(|it| !it.state().rules.ordered).and_then(|it| it.lines().get(lane));
        match line.map(|line| &line.jobs) {
            Some(SmallJobMap::Many { all, .. }) => {
                all.pareto_front(&JobSizes(machine)).iter().any(wanted)
            }
            Some(SmallJobMap::Empty | SmallJobMap::One(_)) | None => {
                JobSizes(machine).any(&position.sequence, &front.job, wanted)
            }
        }
    }
}

/// The sizes of the jobs in all lines with one demand.
pub(super) struct LineSizes<'a>(pub(super) &'a Machine, pub(super) Demand<'a>);

impl VectorSource<Position, QueueName> for LineSizes<'_> {
    const SIDE: SkylineKind = SkylineKind::Smallest;

    fn any(&self, position: &Position, queue: &QueueName, wanted: &mut PointFilter<'_>) -> bool {
        let Self(machine, Demand { is_suspect, size, class, .. }) = *self;
        let (queue, class, size) = (queue.clone(), class.clone(), size.clone());
        let lane = Lane { queue, rank: position.rank, class, is_suspect, size };
        let line = machine.indexes.lines().get(&lane);
        line.is_some_and(|line| minimal_job_sizes(machine, &lane, line).iter().any(wanted))
    }
}

/// Returns the skyline of a line of sized jobs.
pub(super) fn minimal_job_sizes(
    machine: &Machine,
    lane: &Lane,
    line: &Line,
) -> Vec<ResourceVector> {
    let mut skyline = line.ungrouped_jobs().pareto_front(&JobSizes(machine)).to_vec();
    for point in line.groups().pareto_front(&GroupSizes(machine, lane)) {
        SkylineKind::Smallest.add_point(&mut skyline, *point);
    }
    skyline
}

/// What the free workers have for sized jobs, as hashed points.
pub(super) struct FreeCapacities<'a>(pub(super) &'a Machine);

impl VectorSource<Place, CachedRoom> for FreeCapacities<'_> {
    const SIDE: SkylineKind = SkylineKind::Largest;

    fn any(&self, place: &Place, cached: &CachedRoom, wanted: &mut PointFilter<'_>) -> bool {
        let machine = self.0;
        wanted(cached.0.get_or_init(|| {
            let worker =
                machine.worker(&place.worker).filter(|it| machine.worker_supports_leases(&it.id));
            let room = worker.map(|worker| machine.free_capacity(worker)).unwrap_or_default();
            ResourceVector::from_hashed_names(room.slots.into(), room.amounts())
        }))
    }
}

impl Machine {
    /// Keeps the skylines of a job's line nearly complete on every node. A new leader would
    /// otherwise read all waiting jobs in its first turn.
    pub(in crate::queue) fn cache_minimal_job_sizes(&self, id: JobId, sequence: u64) {
        if !sequence.is_multiple_of(SUMMARIZE_EVERY) {
            return;
        }
        let Some(job) = self.job(id).filter(|job| job.is_ready()) else { return };
        let lane = job.lane();
        if let Some(line) =
            self.indexes.lines().get(&lane).filter(|_| !lane.size.is_one_slot_without_needs())
        {
            minimal_job_sizes(self, &lane, line);
        }
    }

    /// Computes the skylines of all lines of a restored state.
    pub(in crate::queue) fn cache_all_minimal_job_sizes(&self) {
        for (lane, line) in
            self.indexes.lines().iter().filter(|(it, _)| !it.size.is_one_slot_without_needs())
        {
            minimal_job_sizes(self, lane, line);
        }
    }
}
