//! Chooses among the owners of one backlog: the owner with the fewest running jobs goes first.
//!
//! Turns only break ties. The chosen owner then competes with the jobs that have no owner by its
//! own turn, so the unused turns of busy owners starve no one. Two rules protect large jobs:
//!
//! - A reservation that has kept another job from starting comes first until its job starts. It
//!   would otherwise lose what it has collected, because the other owners' counts fall meanwhile.
//!   It yields to a less busy owner whose job is at least as large, because nothing is lost then.
//! - A large job keeps its turn whatever the counts, unless its owner already runs a similar one.

use crate::jobs::resources::Size;
use crate::queue::index::skyline::ResourceVector;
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
}

impl<'a> Contender<'a> {
    /// Returns whether the job could start before the latest reservation, and no longer can.
    pub(super) fn is_blocked_by_reservation(&self, workers: &mut FreeWorkers<'a>) -> bool {
        !self.target.is_reserving
            && workers
                .least_loaded_fitting_worker(
                    self.pool,
                    &ResourceVector::from_size(&self.job.slots_and_needs()),
                )
                .is_none()
    }

    /// Returns whether this is a large job whose turn comes before that of `rival`.
    fn is_larger_and_ahead_of(&self, rival: &Self, machine: &Machine) -> bool {
        let Some(owner) = self.job.owner().filter(|_| self.key < rival.key) else { return false };
        let size = self.job.slots_and_needs();
        let fits_worse = self.target.is_reserving && !rival.target.is_reserving;
        (fits_worse || needs_at_least_double_of_any_resource(&size, &rival.job.slots_and_needs()))
            && {
                let running = machine.indexes.owned_jobs().running_sizes(&self.job.queue, owner);
                running
                    .take(SIZES_COMPARED_MAX)
                    .all(|other| needs_at_least_double_of_any_resource(&size, other))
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
        let size = firm.job.slots_and_needs();
        let heirs = owners()
            .filter(|it| it.active < firm.active && it.job.slots_and_needs().is_at_least(&size));
        heirs.min_by_key(|it| (it.active, it.key)).unwrap_or(firm)
    });
    let owner = firm.or_else(|| {
        let least_busy = owners().min_by_key(|it| (it.active, it.key))?;
        let large = owners().filter(|it| it.is_larger_and_ahead_of(least_busy, machine));
        large.min_by_key(|it| it.key).or(Some(least_busy))
    });
    all.iter().filter(|it| it.job.fair_share_owner().is_none()).chain(owner).min_by_key(|it| it.key)
}

/// Returns whether `size` needs at least twice as much of something as `other`.
fn needs_at_least_double_of_any_resource(size: &Size, other: &Size) -> bool {
    size.slots() / 2 >= other.slots()
        || size.needs.iter().any(|(name, amount)| amount / 2 >= other.needs.get(name))
}
