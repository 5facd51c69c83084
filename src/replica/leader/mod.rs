//! What only the leader does: assigning jobs, expiring workers and attempts, and firing crons.

mod clock_steps;
pub(super) mod crons;
pub(super) mod deadlines;
pub(super) mod leases;
mod name_claims;
pub(super) mod refill;
mod tasks;
mod throttle;
mod wait_errors;
pub mod worker_liveness;

use std::collections::BTreeMap;

use crate::jobs::command::Pair;
use crate::queue::machine::Machine;
use crate::queue::scheduler::{Proposed, RoundHints};
use crate::replica::catch_up::CatchUps;
use crate::replica::leader::clock_steps::ClockSteps;
use crate::replica::leader::leases::PendingLeases;
use crate::replica::leader::name_claims::NameClaims;
use crate::replica::leader::refill::UnappliedEntries;
use crate::replica::leader::throttle::Throttle;
use crate::replica::leader::wait_errors::WaitErrors;
use crate::replica::leader::worker_liveness::Liveness;
use crate::replica::membership::changes::MemberChecks;
use crate::replica::membership::level::LevelUpgrade;
use crate::types::{Index, Term, Ticks};

/// The state that exists only while this node is the leader. It is reset in each term.
#[derive(Debug, Default)]
pub(super) struct LeaderState {
    term: Term,
    pub(super) liveness: Liveness,
    pub(super) leases: PendingLeases,
    name_claims: NameClaims,
    /// When the workers' leases were last checked. The value is `None` until the leader applies an
    /// entry of this term.
    leases_checked_at: Option<Ticks>,
    /// Set if a heartbeat has arrived since the scheduler last ran.
    pub(super) has_new_heartbeat: bool,
    /// The applied index at which the scheduler last found nothing to do. It does not run again
    /// until an entry is applied, a worker becomes available, or the leases are checked.
    pub(super) idle_at: Option<Index>,
    scheduler: RoundHints,
    pub(super) assignments: PendingAssignments,
    pub(super) refills: UnappliedEntries,
    /// The last entry that assigned jobs immediately after their submit.
    placed_index: Index,
    /// The last entry that fired crons.
    cron_fired_index: Option<Index>,
    /// The last entry that may replace a cron.
    cron_replaced_index: Option<Index>,
    /// When this leader last proposed the voters' directory ids. Before the first proposal, this is
    /// when the leader started collecting the ids.
    pub(super) configured_at: Option<Ticks>,
    clock_steps: ClockSteps,
    /// While disk space is scarce, at least the output that all attempts may keep.
    pub(super) output_bytes_bound: Option<u64>,
    /// When a job last had to wait, because the disks had no room for its output.
    pub(super) output_blocked_at: Option<Ticks>,
    /// When this leader last tried to hand over because of its own disk.
    pub(super) handed_over_at: Option<Ticks>,
    pub(super) level_upgrade: LevelUpgrade,
    pub(super) member_checks: MemberChecks,
    pub(super) throttle: Throttle,
    pub(super) catch_ups: CatchUps,
    pub(super) wait_errors: WaitErrors,
    /// The term of the previous leader, until its [`Liveness::silent_workers`] have arrived.
    awaited_handover: Option<Term>,
}

/// The assignments that are proposed and not yet applied.
#[derive(Debug, Default)]
pub(super) struct PendingAssignments {
    all: Proposed,
    by_index: BTreeMap<Index, Vec<Pair>>,
}

impl PendingAssignments {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn job_worker_pairs(&self) -> impl Iterator<Item = &Pair> {
        self.by_index.values().flatten()
    }

    fn add(&mut self, index: Index, pairs: Vec<Pair>, machine: &Machine) {
        self.all.add(&pairs, machine);
        self.by_index.insert(index, pairs);
    }

    pub(super) fn remove_applied(&mut self, index: Index) {
        if let Some(pairs) = self.by_index.remove(&index) {
            self.all.remove(&pairs);
        }
    }
}
