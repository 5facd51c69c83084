//! Decides whether the children of a call fit in the cluster.
//!
//! Parents keep their earlier results, so the parents of a full cluster could wait for each other
//! forever. One tree at a time may therefore exceed the resident limit by a *reserve*, until it has
//! finished and its memory is free.

use crate::jobs::job::NewJob;
use crate::queue::calls::Reserve;
use crate::queue::job;
use crate::queue::machine::Machine;
use crate::queue::signals::SignalRecord;
use crate::types::{JobId, Millis};

/// The reserve is this fraction of the resident limit: half of the headroom of checkpoints.
const RESERVE_DIVISOR: u64 = 8;

/// The reserve never purges the finished jobs that fit in this fraction of the resident limit.
const FINISHED_KEPT_DIVISOR: u64 = 16;

/// Another tree may take the reserve over after this long without a use. The holder may be waiting
/// for a signal, and so not finish for days.
const IDLE_MS: u64 = 30_000;

/// The longest delays after which a call looks for room again, of which the last recurs.
const POLLS_MS: [u64; 5] = [250, 500, 1000, 2000, 5000];

/// During a node's shortage each look takes an attempt, so the delays are this many times longer.
const SHORTAGE_FACTOR: u64 = 6;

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
    pub(crate) fn room_for_call(&self, parent: JobId, bytes: u64) -> Option<Room> {
        let limit = self.limits.resident_bytes_max;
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

    /// Returns when a call that awaits room should look again.
    pub(super) fn next_poll_ms(&self, record: &SignalRecord) -> Option<Millis> {
        let state = record.call_state();
        let earlier = state.room_polls.checked_sub(1)? as usize;
        let delay_ms = *POLLS_MS.get(earlier).or(POLLS_MS.last())?;
        let delay_ms = if state.room_bytes == 0 { delay_ms * SHORTAGE_FACTOR } else { delay_ms };
        // Parents that polled together would leave the reserve idle.
        let [.., draw] = record.child()?.0;
        Some(Millis(self.now.0.saturating_add(delay_ms - delay_ms * u64::from(draw) / 512)))
    }

    /// Holds a parent again if its call still has no room. Returns whether it did. An attempt would
    /// take a slot from the children whose end makes room.
    pub(in crate::queue) fn hold_again_without_room(&mut self, id: JobId) -> bool {
        let job = self.jobs.get(&id).filter(|job| !job.is_retrying_beside_wait());
        let wait = job.and_then(|job| job.find_wait(&job.suspending_wait()?.name));
        let Some((index, record)) = wait.filter(|(_, it)| it.call_state().room_bytes > 0) else {
            return false;
        };
        let Some(deadline_ms) = record.deadline_ms().filter(|at| *at > self.now) else {
            return false;
        };
        if self.room_for_call(id, record.call_state().room_bytes).is_some() {
            return false;
        }
        let mut record = record.clone();
        if let Some(call) = &mut record.call {
            call.state.room_polls = call.state.room_polls.saturating_add(1);
        }
        let held_ms = self.next_poll_ms(&record).map_or(deadline_ms, |at| at.min(deadline_ms));
        self.change_job(id, |job| {
            job.change_signals(|it| it.put(Some(index), record));
            job.with_extra(|extra| extra.held_ms = Some(held_ms));
        });
        true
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
