//! Chooses among the owners of one backlog: the owner with the fewest running jobs goes first. Of
//! the jobs that need one resource, only those whose owners hold least of it compete.
//!
//! Turns only break ties. The chosen owner then competes with the jobs that have no owner by its
//! own turn, so the unused turns of busy owners starve no one. Two rules protect large jobs:
//!
//! - A reservation that has kept another job from starting comes first until its job starts. It
//!   would otherwise lose what it has collected, because the other owners' counts fall meanwhile.
//!   It yields to a less busy owner whose job is at least as large, because nothing is lost then.
//! - A large job keeps its turn whatever the counts, unless its owner already runs a similar one.

use crate::collections::CollectExt;
use crate::jobs::resources::Size;
use crate::queue::index::sharing::owned_jobs::shared_needs;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::memory::RoundHints;
use crate::queue::scheduler::open_line::Key;
use crate::queue::scheduler::workers::{FreeWorkers, StartOrReserve};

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
    pub(super) fn is_blocked_by_reservation(&self, workers: &mut FreeWorkers<'a>) -> bool {
        !self.target.is_reserving && !workers.can_start(self.pool, self.job)
    }

    /// Returns how much the owner holds of a resource, if the job needs it.
    fn amount_held(&self, resource: &str) -> Option<u128> {
        self.held.iter().find(|(name, _)| *name == resource).map(|(_, amount)| *amount)
    }

    /// Returns whether both jobs need a resource of which this owner holds more.
    fn holds_more_than(&self, rival: &Self) -> bool {
        self.held.iter().any(|(name, own)| rival.amount_held(name).is_some_and(|it| it < *own))
    }

    /// Returns whether this is a large job whose turn comes before that of `rival`.
    fn is_larger_and_ahead_of(&self, rival: &Self, machine: &Machine) -> bool {
        let fits_worse = self.target.is_reserving && !rival.target.is_reserving;
        self.key < rival.key
            && (fits_worse || is_much_larger(self.job, rival.job))
            && is_larger_than_running_jobs(self.job, machine)
    }

    /// Returns whether this job may take what the reservation of `firm` has collected.
    fn may_take_over_from(&self, firm: &Self) -> bool {
        let size = self.job.slots_and_needs();
        match (self.holds_more_than(firm), firm.holds_more_than(self)) {
            (true, _) => false,
            (false, true) => shared_needs(firm.job).all(|(name, it)| it <= size.needs.get(name)),
            (false, false) => {
                self.active < firm.active && size.is_at_least(&firm.job.slots_and_needs())
            }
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
    let firm = firm
        .map(|firm| least_busy(owners().filter(|it| it.may_take_over_from(firm))).unwrap_or(firm));
    let owner = firm.or_else(|| {
        let least_busy = least_busy(owners())?;
        let large = owners().filter(|it| {
            let holding_less = owners().filter(|rival| it.holds_more_than(rival));
            let mut rivals = [least_busy].into_iter().chain(holding_less);
            rivals.all(|rival| it.is_larger_and_ahead_of(rival, machine))
        });
        large.min_by_key(|it| it.key).or(Some(least_busy))
    });
    all.iter().filter(|it| it.job.fair_share_owner().is_none()).chain(owner).min_by_key(|it| it.key)
}

/// Returns the contender with the fewest running jobs, among those that hold least of what they
/// need. The resources narrow the choice one after another, so that a contender always remains.
fn least_busy<'a, 'b>(all: impl Iterator<Item = &'b Contender<'a>>) -> Option<&'b Contender<'a>> {
    let mut all: Vec<_> = all.collect();
    for resource in all.iter().flat_map(|it| &it.held).map(|(name, _)| *name).collect_set() {
        let least = all.iter().filter_map(|it| it.amount_held(resource)).min();
        all.retain(|it| it.amount_held(resource) <= least);
    }
    all.into_iter().min_by_key(|it| (it.active, it.key))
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
