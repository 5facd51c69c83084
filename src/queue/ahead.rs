//! The rules for attempts that a worker holds ahead of its slots.
//!
//! A slot is idle for one commit between two jobs. A worker of quick jobs therefore asks for some
//! more, which wait in the worker. Such an attempt is running like any other. It differs only in
//! the load that its [`Chosen`] records.

use crate::jobs::intake::Intake;
use crate::jobs::options::UniqueUntil;
use crate::jobs::reason::Chosen;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::types::{AHEAD_MAX, Level};

/// What an assignment needs of its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum Room {
    FreeSlot,
    /// A free slot, or room beyond the slots if the job may go ahead.
    Ahead,
}

impl Job {
    /// Returns whether the latest attempt was assigned to a worker without a free slot.
    pub(crate) fn is_ahead(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.chosen.is_ahead())
    }
}

impl Worker {
    /// Like [`Worker::has_slot`], for an attempt that is assigned ahead.
    pub(in crate::queue) fn has_room_ahead(&self) -> bool {
        self.state == WorkerState::Live && self.running.len() < (self.slots + AHEAD_MAX) as usize
    }
}

impl Machine {
    /// Returns whether a job loses nothing, and keeps nothing from other jobs, if it waits in a
    /// worker and is then returned or lost.
    pub(in crate::queue) fn may_go_ahead(&self, job: &Job) -> bool {
        let options = job.options();
        let rules = self.indexes.queue_with_rules(&job.queue).and_then(|it| it.rules.as_deref());
        // An assignment ends a TTL, and may release a unique key. After a crash, a job waits for
        // the end of its lease.
        let has_option = options.is_at_most_once()
            || options.interruptions.is_some()
            || self.lease_ms_if_extension_due(job, 0).is_some()
            || options.unique_until == UniqueUntil::Started
            || job.extra.as_ref().is_some_and(|it| it.expires_ms.is_some());
        let is_limited = rules.is_some_and(|it| it.limit.is_some() || it.rate.is_some())
            || !self.group_rules_for(job).is_empty()
            || self.indexes.arrays().get_for_element(job).is_some_and(|it| it.limit.is_some());
        // A job that was lost, returned or declined needs a slot. A crash is then its own fault,
        // and it cannot travel between workers forever.
        let has_come_back = job.is_suspect()
            || job.extra.as_ref().is_some_and(|extra| {
                extra.put_off > 0 || extra.past.iter().any(|past| !past.reported)
            });
        job.kind == Kind::Payload
            && job.slots_and_needs().is_one_slot_without_needs()
            && !(has_option || is_limited || has_come_back)
    }

    /// Returns whether a worker without a free slot can be assigned this job.
    pub(in crate::queue) fn can_assign_ahead(&self, worker: &Worker, job: &Job) -> bool {
        worker.intake == Intake::Open
            && worker.has_room_ahead()
            && !self.has_attempt_with_several_slots(worker)
            && self.slots_held_by(worker) < worker.slots + AHEAD_MAX
            && self.may_go_ahead(job)
    }

    /// A worker starts a job that waits ahead when it has fewer handlers than slots, which such an
    /// attempt would make wrong.
    pub(in crate::queue) fn has_attempt_with_several_slots(&self, worker: &Worker) -> bool {
        self.allocations.slots_used_beyond_one_per_attempt(&worker.id) > 0
    }

    /// Returns whether a worker could hold one more attempt, whatever the order of their arrival.
    /// Only attempts that were assigned ahead may exceed its slots.
    pub(in crate::queue) fn can_hold(&self, worker: &Worker, job: &Job) -> bool {
        worker.has_slot()
            || worker.has_room_ahead()
                && (job.is_ahead() || self.attempts_with_slots(worker) < worker.slots as usize)
    }

    /// Returns whether an attempt can have been assigned in this way.
    pub(in crate::queue) fn is_possible_choice(&self, chosen: Chosen) -> bool {
        chosen.is_possible() || chosen.is_ahead() && self.level >= Level::AHEAD
    }

    /// Counts a worker's attempts that were not assigned ahead.
    pub(crate) fn attempts_with_slots(&self, worker: &Worker) -> usize {
        let jobs = worker.running.values().filter_map(|id| self.job(*id));
        worker.running.len() - jobs.filter(|job| job.is_ahead()).count()
    }
}
