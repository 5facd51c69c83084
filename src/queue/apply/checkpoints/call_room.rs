//! Decides whether the children of a call fit in the cluster.
//!
//! Parents keep their earlier results, so the parents of a full cluster could wait for each other
//! forever. One tree at a time may therefore exceed the resident limit by a *reserve*, until it has
//! finished and its memory is free.

use crate::jobs::job::NewJob;
use crate::queue::calls::Reserve;
use crate::queue::job;
use crate::queue::machine::Machine;
use crate::types::JobId;

/// The reserve is this fraction of the resident limit: half of the headroom of checkpoints.
const RESERVE_DIVISOR: u64 = 8;

/// The reserve never purges the finished jobs that fit in this fraction of the resident limit.
const FINISHED_KEPT_DIVISOR: u64 = 16;

/// Another tree may take the reserve over after this long without a use. The holder may be waiting
/// for a signal, and so not finish for days.
const IDLE_MS: u64 = 30_000;

/// Where the children of a call fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    WithinLimit,
    /// The state of the reserve after the call.
    Reserve(Reserve),
}

/// Returns the bytes that these jobs add to the resident bytes.
pub(crate) fn resident_bytes_of(jobs: &[NewJob]) -> u64 {
    jobs.iter().map(|new| job::weight(new) - job::stored_bytes_of(new)).sum()
}

impl Machine {
    pub(crate) fn room_for_call(&self, parent: JobId, jobs: &[NewJob]) -> Option<Room> {
        let (bytes, limit) = (resident_bytes_of(jobs), self.limits.resident_bytes_max);
        let (resident, reserve) = (self.resident_bytes(), limit / RESERVE_DIVISOR);
        if resident.saturating_add(bytes) <= limit {
            return Some(Room::WithinLimit);
        }
        let is_nearly_full = resident.saturating_add(bytes) <= limit.saturating_add(reserve);
        let root = self.ancestors_of(self.jobs.get(&parent)?).last().map_or(parent, |it| it.id);
        let is_unfinished = |it: &Reserve| self.status_of(it.root).is_some_and(|it| !it.is_final());
        let taken = match self.admission.reserve.filter(is_unfinished) {
            Some(holder) if holder.root == root => holder.bytes,
            None => 0,
            Some(holder) => {
                let is_idle = self.now.since(holder.used_ms) >= IDLE_MS;
                (is_nearly_full && (is_idle || resident <= limit)).then_some(0)?
            }
        };
        let taken = taken.saturating_add(bytes);
        // Results arrive after their calls were admitted, and may have used up the reserve.
        let fits = is_nearly_full || taken <= reserve && !self.exceeds_memory_headroom(bytes);
        fits.then_some(Room::Reserve(Reserve { root, bytes: taken, used_ms: self.now }))
    }

    /// Records the use of the reserve by `count` new jobs. Finished trees leave jobs in the
    /// reserve, so this also purges the oldest finished jobs.
    pub(super) fn take_room(&mut self, room: Room, count: usize) {
        let Room::Reserve(reserve) = room else { return };
        self.admission.reserve = Some(reserve);
        let limit = self.limits.resident_bytes_max;
        for _ in 0..count.saturating_mul(2) {
            let is_over = self.resident_bytes() > limit.saturating_add(limit / RESERVE_DIVISOR)
                && self.indexes.finished_memory_bytes() > limit / FINISHED_KEPT_DIVISOR;
            let Some((_, id)) = self.indexes.finished().get_min().filter(|_| is_over) else {
                return;
            };
            self.retain_or_purge(*id, false);
        }
    }
}
