//! Memory admission: compares the last sample of free memory with the queue's growth since then.
//!
//! The limit `--resident-max` is the same on every node, regardless of the host. `apply` enforces
//! that limit. The limit in this module is local to one node. The leader checks the local limit
//! before proposing a submit. The local limit therefore never affects how the log is applied.

use std::fmt;

/// 1/8 of the memory is kept in reserve. The reserve covers:
///
/// - Unapplied entries, buffers and connections.
/// - Old job versions, which an image retains while it is being written.
/// - Job results and purged ids, which accumulate while a queue drains.
const RESERVE_DIVISOR: u64 = 8;

/// The smallest reserve. The reserve covers a few full batches with their responses, and the extra
/// memory that a restart needs. In a test with two nodes whose memory was full, one node needed 7
/// MiB more to restart.
const RESERVE_BYTES_MIN: u64 = 12 << 20;

/// The largest reserve. The reserve can be capped because each of its uses is bounded.
const RESERVE_BYTES_MAX: u64 = 128 << 20;

/// Each byte of queue growth since the last sample is assumed to use this many bytes of memory.
/// Measurements with 15,000 new jobs at a time gave 1.5 for 256-byte payloads and 1.9 for 1 KiB
/// payloads. About half of that memory is the log entry, which is cached for a while.
const GROWTH: u64 = 2;

/// If the queue is smaller than 1/4 of the reserve, something else caused the shortage. Rejecting
/// jobs would then not help.
const NEGLIGIBLE_DIVISOR: u64 = 4;

/// With less than 1/4 of the reserve free, the process is about to be killed.
const CRITICAL_DIVISOR: u64 = 4;

/// The source of a memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// The host's total memory, or a resource limit of the process.
    Machine,
    /// The control group of the process, or one of its ancestors.
    Group,
}

/// A sample of memory use. If several limits apply, the sample describes the limit with the least
/// headroom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    pub limit_bytes: u64,
    /// Free memory, including caches that the system can reclaim immediately.
    pub free_bytes: u64,
    pub bound: Bound,
}

impl Memory {
    #[must_use]
    pub fn reserve_bytes(&self) -> u64 {
        (self.limit_bytes / RESERVE_DIVISOR).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX)
    }

    /// Returns whether the process is about to be killed for lack of memory.
    #[must_use]
    pub fn is_at_the_brink(&self) -> bool {
        self.free_bytes < self.reserve_bytes() / CRITICAL_DIVISOR
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mebibytes = self.limit_bytes >> 20;
        match self.bound {
            Bound::Machine => write!(f, "the {mebibytes} MiB that the machine gives this process"),
            Bound::Group => write!(f, "the control group's memory limit of {mebibytes} MiB"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    memory: Memory,
    queue_bytes: u64,
}

/// The queue size at which memory ran short.
#[derive(Clone, Copy, Debug)]
struct ShortageMark {
    queue_bytes: u64,
    /// Free memory when the shortage began.
    free_bytes: u64,
}

/// Decides from past samples whether there is memory for more jobs.
///
/// The process may return freed memory to the system late or only in part, but new jobs reuse that
/// memory. If a queue shrinks after a shortage, it may therefore grow back to its size at the start
/// of the shortage. This is allowed only while the process does not grow.
#[derive(Debug, Default)]
pub struct Room {
    sample: Option<Sample>,
    full: Option<ShortageMark>,
}

impl Room {
    /// Records a sample, with the queue's current size.
    pub fn look(&mut self, memory: Memory, queue_bytes: u64) {
        self.sample = Some(Sample { memory, queue_bytes });
        let reserve = memory.reserve_bytes();
        if memory.free_bytes >= reserve {
            self.full = None;
            return;
        }
        let full =
            self.full.get_or_insert(ShortageMark { queue_bytes, free_bytes: memory.free_bytes });
        // Free memory has dropped further, so new jobs are not reusing the freed memory.
        if memory.free_bytes.saturating_add(reserve / RESERVE_DIVISOR) < full.free_bytes {
            full.queue_bytes = full.queue_bytes.min(queue_bytes);
        }
    }

    /// Returns the exhausted limit if a queue of this size has no room for more jobs.
    #[must_use]
    pub fn short_of(&self, queue_bytes: u64) -> Option<Memory> {
        let look = self.sample?;
        let reserve = look.memory.reserve_bytes();
        if queue_bytes < reserve / NEGLIGIBLE_DIVISOR {
            return None;
        }
        let is_short = match self.full {
            Some(full) => queue_bytes >= full.queue_bytes,
            None => {
                let grown = queue_bytes.saturating_sub(look.queue_bytes).saturating_mul(GROWTH);
                look.memory.free_bytes < reserve.saturating_add(grown)
            }
        };
        is_short.then_some(look.memory)
    }

    /// Returns whether the last sample found less free memory than the reserve.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn cgroup_memory(limit: u64, free: u64) -> Memory {
        Memory { limit_bytes: limit * MIB, free_bytes: free * MIB, bound: Bound::Group }
    }

    #[test]
    fn reserve_is_an_eighth_of_the_limit_within_bounds() {
        let reserves =
            [16, 64, 512, 1024, 65_536].map(|it| cgroup_memory(it, 0).reserve_bytes() / MIB);
        assert_eq!(reserves, [12, 12, 64, 128, 128]);
    }

    #[test]
    fn jobs_are_accepted_before_sampling_or_with_free_memory() {
        let mut room = Room::default();
        assert_eq!(room.short_of(u64::MAX), None);
        room.look(cgroup_memory(512, 64), 300 * MIB);
        assert_eq!(room.short_of(300 * MIB), None);
        room.look(cgroup_memory(512, 63), 300 * MIB);
        assert_eq!(room.short_of(300 * MIB), Some(cgroup_memory(512, 63)));
    }

    #[test]
    fn growth_between_samples_counts_towards_the_limit() {
        let mut room = Room::default();
        room.look(cgroup_memory(512, 164), 100 * MIB);
        assert_eq!(room.short_of(150 * MIB), None);
        assert!(room.short_of(151 * MIB).is_some());
    }

    #[test]
    fn shrinking_queue_accepts_jobs_although_memory_usage_stays_high() {
        let mut room = Room::default();
        room.look(cgroup_memory(512, 60), 300 * MIB);
        assert!(room.short_of(300 * MIB).is_some());
        room.look(cgroup_memory(512, 60), 200 * MIB);
        assert_eq!(room.short_of(299 * MIB), None, "new jobs take the place of old ones");
        assert!(room.short_of(300 * MIB).is_some());
        // The memory was not reused: the process has grown.
        room.look(cgroup_memory(512, 40), 250 * MIB);
        assert!(room.short_of(250 * MIB).is_some());
        assert_eq!(room.short_of(249 * MIB), None);
        room.look(cgroup_memory(512, 64), 250 * MIB);
        assert!(!room.is_full());
    }

    #[test]
    fn small_queue_accepts_jobs_when_memory_is_nearly_full() {
        let mut room = Room::default();
        room.look(cgroup_memory(512, 1), MIB);
        assert_eq!(room.short_of(16 * MIB - 1), None);
        assert!(room.short_of(16 * MIB).is_some());
    }

    #[test]
    fn memory_is_critical_below_16_mib_free_of_512() {
        assert!(!cgroup_memory(512, 16).is_at_the_brink());
        assert!(cgroup_memory(512, 15).is_at_the_brink());
    }
}
