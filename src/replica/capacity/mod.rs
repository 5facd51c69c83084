//! Whether a node has the memory, disk space and time to accept more jobs.

pub(super) mod cycle_searches;
pub mod disk;
pub mod memory;
mod quorum_disk;
pub(super) mod shortage;

use crate::replica::capacity::disk::OwnDisk;
use crate::replica::capacity::shortage::Shortage;
use crate::types::Ticks;

/// What a replica knows about the resources of its own host and of its peers.
#[derive(Debug, Default)]
pub(super) struct Capacity {
    pub(super) memory: Shortage,
    pub(super) disk: OwnDisk,
    /// When the leader last proposed a submit despite a full queue.
    pub(super) probed_at: Option<Ticks>,
}

impl Capacity {
    /// Returns `true` for at most one submit per tick. The leader proposes that submit even though
    /// the queue is full. The entry advances the log clock, which lets old jobs expire. The other
    /// submits are rejected without being proposed, so that an overload causes no disk writes.
    pub(super) fn try_admit_one_submit_per_tick(&mut self, now: Ticks) -> bool {
        self.probed_at.replace(now) != Some(now)
    }
}
