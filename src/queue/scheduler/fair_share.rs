//! Chooses among the owners of one backlog: the owner with the fewest running jobs goes first. If
//! that job needs a shared resource, the start goes to the contender who holds least of it. Owners
//! who hold none of it take turns. At equal counts, a job that needs none yields once to a job that
//! can start on an idle one, unless its owner runs nothing. It could starve if it lost every tie.
//!
//! Otherwise turns only break ties. The chosen owner then competes with the jobs that have no owner
//! by its own turn, so the unused turns of busy owners starve no one. Two rules protect large jobs:
//!
//! - A reservation that has kept another job from starting comes first until its job starts. It
//!   would otherwise lose what it has collected, because the other owners' counts fall meanwhile.
//!   It may yield to a less busy owner whose job is at least as large, because nothing is lost
//!   then. Until it has blocked a job that needs a shared resource, an owner who holds less of that
//!   resource may also take it over with fewer slots or less memory. A large job yields only once,
//!   because its reservation would otherwise block the small jobs of all owners without end.
//! - A large job keeps its turn whatever the counts, unless its owner already runs a similar one.
//!
//! `queue/tests/scheduler/workloads/` measures what a change of these rules costs.

use std::cmp::min_by_key;
use std::collections::BTreeSet;

use crate::collections::CollectExt;
use crate::jobs::resources::Size;
use crate::queue::index::sharing::owned_jobs::shared_needs;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::memory::{Firmness, RoundHints};
use crate::queue::scheduler::open_line::Key;
use crate::queue::scheduler::workers::{FreeWorkers, StartOrReserve};
use crate::seeded_bugs::Bug;
use crate::types::JobId;

/// How many groups of a line are compared, in turn order. An index by running jobs would have to
/// change at every start and end.
pub(super) const CONTENDERS_MAX: usize = 32;

/// Maximum number of sizes of an owner's running jobs that are compared with a large job.
const SIZES_COMPARED_MAX: usize = 16;

/// A group's next job in one line, which can start or reserve.
pub(super) struct Contender<'a> {
    /// The position of the line in its backlog.
    pub(super) line: usize,
    pub(super) pool: usize,
    pub(super) key: Key,
    pub(super) job: &'a Job,
    pub(super) target: StartOrReserve<'a>,
    /// The number of the group's running, stopping and proposed attempts.
    pub(super) active: u64,
    /// How much the owner holds of each of the job's [`shared_needs`].
    pub(super) held: Vec<(&'a str, u128)>,
}

impl<'a> Contender<'a> {
    /// Returns whether the job could start before the latest reservation, and no longer can.
    fn is_blocked_by_reservation(&self, workers: &mut FreeWorkers<'a>) -> bool {
        !self.target.is_reserving && !workers.can_start(self.pool, self.job)
    }

    /// Returns how much the owner holds of a resource, if the job needs it.
    fn amount_held(&self, resource: &str) -> Option<u128> {
        self.held.iter().find(|(name, _)| *name == resource).map(|(_, amount)| *amount)
    }

    /// Returns whether both jobs need the same shared resource.
    fn competes_with(&self, rival: &Self) -> bool {
        self.held.iter().any(|(name, _)| rival.amount_held(name).is_some())
    }

    /// Returns whether the job needs shared resources, and its owner holds none of them.
    fn holds_none(&self) -> bool {
        !self.held.is_empty() && self.held.iter().all(|(_, amount)| *amount == 0)
    }

    /// Returns whether both jobs need a resource of which this owner holds more.
    fn holds_more_than(&self, rival: &Self) -> bool {
        self.held.iter().any(|(name, own)| rival.amount_held(name).is_some_and(|it| it < *own))
    }

    /// Returns whether this job can use an idle shared resource, and its owner runs as many jobs as
    /// that of `rival`.
    fn can_use_resource_in_tie_with(&self, rival: &Self) -> bool {
        !self.held.is_empty() && !self.target.is_reserving && self.active == rival.active
    }

    /// Returns whether this is a large job whose turn comes before that of `rival`.
    fn is_larger_and_ahead_of(&self, rival: &Self, machine: &Machine) -> bool {
        let fits_worse = self.target.is_reserving && !rival.target.is_reserving;
        self.key < rival.key
            && (fits_worse || is_much_larger(self.job, rival.job))
            && is_larger_than_running_jobs(self.job, machine)
    }

    /// Returns whether this job may take what the reservation of `firm` has collected.
    fn may_take_over_from(&self, firm: &Self, memory: &RoundHints) -> bool {
        let size = self.job.slots_and_needs();
        let is_as_large = || size.is_at_least(&firm.job.slots_and_needs());
        let is_protected = match memory.firmness_of(firm.job.id) {
            None | Some(Firmness::TakenOver) => return false,
            Some(firmness) => firmness == Firmness::IdlesSharedResource,
        };
        let (is_protected, holds_none) = match memory.has_bug(Bug::SmallerJobTakesReservation) {
            true => (false, false),
            false => (is_protected, firm.holds_none()),
        };
        match (self.holds_more_than(firm), firm.holds_more_than(self)) {
            (true, _) => false,
            (false, true) if is_protected => is_as_large(),
            (false, true) => shared_needs(firm.job).all(|(name, it)| it <= size.needs.get(name)),
            // An owner who stays busier would otherwise lose the reservation again and again.
            (false, false) if is_protected || holds_none => false,
            (false, false) => self.active < firm.active && is_as_large(),
        }
    }
}

/// Returns how firm the latest reservation is, or `None` if it has blocked no contender.
pub(super) fn firmness_of_latest_reservation<'a>(
    all: &[Contender<'a>],
    workers: &mut FreeWorkers<'a>,
) -> Option<Firmness> {
    let mut blocks_any = |needs_resource: bool| {
        let mut kind = all.iter().filter(|it| it.held.is_empty() != needs_resource);
        kind.any(|it| it.is_blocked_by_reservation(workers))
    };
    if blocks_any(true) {
        return Some(Firmness::IdlesSharedResource);
    }
    blocks_any(false).then_some(Firmness::Firm)
}

/// Records that a job without shared needs has yielded its turn to a starting job.
pub(super) fn note_yielded_tie(all: &[Contender<'_>], started: JobId, memory: &mut RoundHints) {
    let owners = || all.iter().filter(|it| it.job.fair_share_owner().is_some());
    if let Some(started) = owners().find(|it| it.job.id == started && !it.held.is_empty())
        && let Some(first) = owners().min_by_key(|it| (it.active, it.key))
        && let Some(plain) = next_without_shared_needs(owners(), first.active)
        && plain.key <= first.key.max(started.key)
    {
        memory.record_yielded_tie(plain.job.id);
    }
}

/// Records that a starting job takes over the firm reservations of large jobs.
pub(super) fn note_takeovers(
    all: &[Contender<'_>],
    started: JobId,
    machine: &Machine,
    memory: &mut RoundHints,
) {
    let has_no_limit =
        || memory.has_bug(Bug::EndlessTakeovers) || memory.has_bug(Bug::SmallerJobTakesReservation);
    if !memory.has_firm_reservations() || has_no_limit() {
        return;
    }
    let owners = || all.iter().filter(|it| it.job.fair_share_owner().is_some());
    let Some(heir) = owners().find(|it| it.job.id == started) else { return };
    for firm in owners() {
        if heir.may_take_over_from(firm, memory) && is_larger_than_running_jobs(firm.job, machine) {
            memory.make_reservation_firm(firm.job.id, Firmness::TakenOver);
        }
    }
}

/// Returns the contender that goes first.
pub(super) fn fair_share_winner<'a, 'b>(
    all: &'b [Contender<'a>],
    machine: &Machine,
    memory: &RoundHints,
) -> Option<&'b Contender<'a>> {
    let owners = || all.iter().filter(|it| it.job.fair_share_owner().is_some());
    let firm = owners().filter(|it| memory.has_firm_reservation(it.job.id)).min_by_key(|it| it.key);
    let firm = firm.map(|firm| {
        let heirs = owners().filter(|it| it.may_take_over_from(firm, memory));
        least_busy(heirs, memory).unwrap_or(firm)
    });
    let owner = firm.or_else(|| {
        let least_busy = least_busy(owners(), memory)?;
        let large = owners().filter(|it| {
            let holding_less = owners().filter(|rival| it.holds_more_than(rival));
            let mut rivals = [least_busy].into_iter().chain(holding_less);
            rivals.all(|rival| it.is_larger_and_ahead_of(rival, machine))
        });
        large.min_by_key(|it| it.key).or(Some(least_busy))
    });
    all.iter().filter(|it| it.job.fair_share_owner().is_none()).chain(owner).min_by_key(|it| it.key)
}

/// Returns the contender with the fewest running jobs, or the one who holds least of what it needs.
///
/// The counts come first. Otherwise a busy owner who holds least of a resource would exclude the
/// other jobs that need it, and then lose the slot to a job that needs none.
fn least_busy<'a, 'b>(
    all: impl Iterator<Item = &'b Contender<'a>> + Clone,
    memory: &RoundHints,
) -> Option<&'b Contender<'a>> {
    let order = |it: &&Contender<'_>| (it.active, it.key);
    if memory.has_bug(Bug::DevicesBeforeJobCounts) {
        let mut all: Vec<_> = all.collect();
        for resource in all.iter().flat_map(|it| &it.held).map(|(name, _)| *name).collect_set() {
            let least = all.iter().filter_map(|it| it.amount_held(resource)).min();
            all.retain(|it| it.amount_held(resource) <= least);
        }
        return all.into_iter().min_by_key(order);
    }
    let mut first = all.clone().min_by_key(order)?;
    let plain = next_without_shared_needs(all.clone(), first.active);
    let may_yield = plain.is_some_and(|it| it.active > 0 && memory.may_yield_tie(it.job.id));
    if first.held.is_empty() && may_yield {
        let tied = all.clone().filter(|it| it.can_use_resource_in_tie_with(first));
        first = tied.min_by_key(order).unwrap_or(first);
    }
    if first.held.is_empty() {
        return Some(first);
    }
    let mut winner = holder_of_least(first, all.clone())?;
    // A job that passes its start on keeps its turn, so it could stay ahead of other jobs for ever.
    if winner.job.id != first.job.id {
        let mut resources = BTreeSet::new();
        let others = all.clone().filter(|it| it.active == first.active && !it.competes_with(first));
        // One job stands for each resource, so that the cost is not quadratic in the contenders.
        let others = others.filter(|it| it.held.first().is_some_and(|it| resources.insert(it.0)));
        let winners = others.filter_map(|it| holder_of_least(it, all.clone()));
        winner = winners.fold(winner, |one, other| min_by_key(one, other, |it| it.key));
    }
    plain.filter(|it| !may_yield && it.key < winner.key).or(Some(winner))
}

/// Returns the contender who holds least of the shared resources that `first` needs.
fn holder_of_least<'a, 'b>(
    first: &Contender<'a>,
    all: impl Iterator<Item = &'b Contender<'a>>,
) -> Option<&'b Contender<'a>> {
    // The resources narrow the choice one after another, so that a contender always remains.
    let mut all: Vec<_> = all.filter(|it| it.competes_with(first)).collect();
    for (resource, _) in &first.held {
        let least = all.iter().filter_map(|it| it.amount_held(resource)).min();
        all.retain(|it| it.amount_held(resource) <= least);
    }
    // With fewer devices than owners, the counts would leave the busiest owner without any.
    all.into_iter().min_by_key(|it| (if it.holds_none() { 0 } else { it.active }, it.key))
}

/// Returns the next job that needs no shared resource, among the owners with this many jobs.
fn next_without_shared_needs<'a, 'b>(
    all: impl Iterator<Item = &'b Contender<'a>>,
    active: u64,
) -> Option<&'b Contender<'a>> {
    all.filter(|it| it.held.is_empty() && it.active == active).min_by_key(|it| it.key)
}

pub(in crate::queue) fn is_much_larger(job: &Job, other: &Job) -> bool {
    needs_at_least_double_of_any_resource(&job.slots_and_needs(), &other.slots_and_needs())
}

/// Returns whether a job's owner runs no job of a similar size.
pub(in crate::queue) fn is_larger_than_running_jobs(job: &Job, machine: &Machine) -> bool {
    let Some(owner) = job.owner() else { return false };
    let (size, running) =
        (job.slots_and_needs(), machine.indexes.owned_jobs().running_sizes(&job.queue, owner));
    running.take(SIZES_COMPARED_MAX).all(|it| needs_at_least_double_of_any_resource(&size, it))
}

/// Returns whether `size` needs at least twice as much of something as `other`.
fn needs_at_least_double_of_any_resource(size: &Size, other: &Size) -> bool {
    size.slots() / 2 >= other.slots()
        || size.needs.iter().any(|(name, amount)| amount / 2 >= other.needs.get(name))
}
