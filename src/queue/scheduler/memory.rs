//! What a leader's scheduler remembers between rounds. A new leader starts without it.

use std::collections::{BTreeMap, BTreeSet};

use crate::queue::index::ready_lines::{Lane, Turn};
use crate::queue::index::sharing::accounts::RETURN_MS;
use crate::queue::machine::Machine;
use crate::queue::scheduler::returns::DeclineHistory;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{JobId, Millis, WorkerId};

/// Maximum number of jobs that keep a turn. Half are set aside for jobs with a reservation.
const KEPT_MAX: usize = 64;

/// How long a job in a large cluster reserves the same workers, before all are compared again.
const COMPARE_INTERVAL_MS: u64 = 1000;

/// The turns that a job had when a smaller job overtook it.
#[derive(Clone, Debug)]
pub(super) struct KeptTurn {
    pub(super) lane: Lane,
    pub(super) queue_turn: Turn,
    pub(super) group_turn: Turn,
}

/// What a firm reservation has cost other jobs, the least first. See `fair_share.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Firmness {
    Firm,
    /// It has blocked a job that needs a shared resource.
    IdlesSharedResource,
    /// It belongs to a large job, and another owner has already taken it over once.
    TakenOver,
}

/// What a full worker holds, including proposals, and how many more jobs it accepts.
#[derive(Clone, Debug)]
pub(super) struct AheadRoom {
    pub(super) worker: WorkerId,
    pub(super) held: u32,
    pub(super) room: u32,
}

/// The turns of overtaken jobs, and the workers that jobs have reserved or must avoid.
///
/// Jobs of different sizes share a line and its turns. A small job that overtakes a large one would
/// therefore send it behind other queues and groups, which would then take its reserved room.
#[derive(Debug, Default)]
pub(crate) struct RoundHints {
    kept_turns: BTreeMap<JobId, KeptTurn>,
    /// The turns of jobs that have just gone to a worker which may return them, and when they went.
    restorable_turns: BTreeMap<JobId, (Millis, KeptTurn)>,
    /// Each job's workers, and when they were last compared with all others.
    reserved: BTreeMap<JobId, (Millis, Vec<WorkerId>)>,
    /// The jobs of owners whose reservations have been in the way of another job.
    firm: BTreeMap<JobId, Firmness>,
    /// The jobs that have yielded their turn to a job that needs a shared resource.
    yielded: BTreeSet<JobId>,
    pub(super) returns: DeclineHistory,
    /// The only workers with room, in a round that assigns jobs ahead.
    pub(super) ahead: Vec<AheadRoom>,
    /// See [`RoundHints::for_explanation`].
    is_for_explanation: bool,
    /// Seeded bugs of this scheduler alone, so that one test can compare several rules.
    #[cfg(test)]
    pub(crate) bugs: &'static [Bug],
}

impl RoundHints {
    /// Returns the hints for a round that explains why jobs wait. It lacks the leader's hints, but
    /// a job that still waits beside a doubtful worker with room must have a firm reservation.
    pub(super) fn for_explanation() -> Self {
        Self { is_for_explanation: true, ..Self::default() }
    }

    /// Returns the hints for a round that assigns jobs ahead. What it learns is of no use later.
    pub(super) fn for_round_ahead(&self, ahead: Vec<AheadRoom>) -> Self {
        Self { kept_turns: self.kept_turns.clone(), ahead, ..Self::default() }
    }

    /// Returns whether a job keeps its reservation instead of trying a doubtful worker.
    pub(super) fn avoids_doubtful_workers(&self, job: JobId) -> bool {
        self.is_for_explanation || self.has_firm_reservation(job)
    }

    pub(super) fn has_bug(&self, bug: Bug) -> bool {
        #[cfg(test)]
        if self.bugs.contains(&bug) {
            return true;
        }
        is_planted(bug)
    }

    /// Drops what no longer applies to `machine`.
    pub(super) fn drop_stale_hints(&mut self, machine: &Machine) {
        self.returns.sweep_finished_jobs(machine);
        self.reserved.retain(|_, (at, _)| machine.now().since(*at) < COMPARE_INTERVAL_MS);
        if !self.firm.is_empty() {
            self.firm.retain(|id, _| machine.job(*id).is_some_and(|job| job.is_ready()));
        }
        if !self.yielded.is_empty() {
            self.yielded.retain(|id| machine.job(*id).is_some_and(|job| job.is_ready()));
        }
        self.restorable_turns.retain(|_, (at, _)| machine.now().since(*at) <= RETURN_MS);
        for (id, (_, turn)) in &self.restorable_turns {
            if self.kept_turns.len() < KEPT_MAX {
                self.kept_turns.entry(*id).or_insert_with(|| turn.clone());
            }
        }
        self.kept_turns.retain(|id, kept| {
            machine.job(*id).is_some_and(|job| job.is_ready() && job.lane() == kept.lane)
                && machine.rules(&kept.lane.queue).is_none_or(|it| it.paused_ms.is_none())
        });
    }

    pub(super) fn kept_round_robin_turns(&self) -> &BTreeMap<JobId, KeptTurn> {
        &self.kept_turns
    }

    /// Lets a job keep its turn, unless it has kept an earlier one.
    pub(super) fn keep_round_robin_turn(
        &mut self,
        job: JobId,
        turn: KeptTurn,
        has_reservation: bool,
    ) {
        if self.kept_turns.len() < if has_reservation { KEPT_MAX } else { KEPT_MAX / 2 } {
            self.kept_turns.entry(job).or_insert(turn);
        }
    }

    /// Lets a job have its turn again if its worker still cannot confirm the owner's account.
    /// These checks would otherwise use up every turn in which it could reserve another worker.
    pub(super) fn restore_turn_if_returned(&mut self, job: JobId, turn: KeptTurn, now: Millis) {
        if self.restorable_turns.len() < KEPT_MAX / 2 {
            self.restorable_turns.insert(job, (now, turn));
        }
    }

    /// A job yields once, and not at all if that cannot be remembered.
    pub(super) fn may_yield_tie(&self, job: JobId) -> bool {
        self.yielded.len() < KEPT_MAX && !self.yielded.contains(&job)
    }

    pub(super) fn record_yielded_tie(&mut self, job: JobId) {
        if self.may_yield_tie(job) {
            self.yielded.insert(job);
        }
    }

    pub(super) fn has_firm_reservations(&self) -> bool {
        !self.firm.is_empty()
    }

    pub(super) fn has_firm_reservation(&self, job: JobId) -> bool {
        self.firm.contains_key(&job)
    }

    pub(super) fn firmness_of(&self, job: JobId) -> Option<Firmness> {
        self.firm.get(&job).copied()
    }

    /// A reservation never becomes less firm.
    pub(super) fn make_reservation_firm(&mut self, job: JobId, firmness: Firmness) {
        if let Some(known) = self.firm.get_mut(&job) {
            *known = firmness.max(*known);
        } else if self.firm.len() < KEPT_MAX {
            self.firm.insert(job, firmness);
        }
    }

    pub(super) fn workers_reserved_by(&self, job: JobId) -> Option<&[WorkerId]> {
        self.reserved.get(&job).map(|(_, workers)| workers.as_slice())
    }

    pub(super) fn set_reserved_workers(&mut self, job: JobId, workers: Vec<WorkerId>, now: Millis) {
        self.reserved.entry(job).or_insert((now, Vec::new())).1 = workers;
    }
}
