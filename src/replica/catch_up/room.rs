//! How many entries a follower can store, judging by its last report.

use crate::raft::UNLIMITED;
use crate::replica::capacity::disk::{SMALL_BATCH_DIVISOR, TIGHT_SEGMENTS};
use crate::replica::catch_up::log_sizes::LogSizes;
use crate::replica::health::Report;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, Ticks};
use crate::wire::peer::condition::LogRoom;

/// A follower is up to date while it lacks at most this fraction of a segment: 8 MiB.
const UP_TO_DATE_DIVISOR: u64 = 2;

/// Entries can take this many times their size on disk, because a batch that does not fit into a
/// log file wastes the rest of that file.
pub(super) const WASTE_FACTOR: u64 = 2;

/// The small batches of a nearly full disk waste at most this fraction of their size.
const SMALL_WASTE_DIVISOR: u64 = 8;

/// The report of a follower that is writing may show this many segments too much: one for the
/// entries that wait for its disk, and one that its log has prepared since the disk was measured.
const UNREPORTED_SEGMENTS: u64 = 2;

/// This fraction of a segment, 2 MiB, covers the waste of a replay's last, small batches, the next
/// small segment, and the error of the log's sizes.
const MARGIN_DIVISOR: u64 = 8;

pub(super) fn is_up_to_date(missing_bytes: u64, segment_bytes: u64) -> bool {
    missing_bytes <= segment_bytes / UP_TO_DATE_DIVISOR
}

/// What a follower has reported about its disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    pub(super) free_bytes: u64,
    /// The size of its own state, whose files it deletes after installing a snapshot.
    pub(super) state_bytes: u64,
    /// `None` for nodes up to 0.6.0, whose log always takes whole segments.
    pub(super) log: Option<LogRoom>,
    /// The size of a partly received snapshot. Nodes up to 0.7.0 do not report it.
    pub(super) partial_bytes: u64,
}

impl Space {
    /// An offer resumes or deletes a partial file, so a snapshot may use its space, unlike entries.
    pub(super) fn file_room_bytes(&self) -> u64 {
        self.free_bytes.saturating_add(self.partial_bytes)
    }

    /// Returns how many bytes of entries leave the last segment.
    pub(super) fn entry_room_bytes(&self, segment_bytes: u64) -> u64 {
        let Some(log) = self.log else {
            return (self.free_bytes / segment_bytes).saturating_sub(1) * segment_bytes;
        };
        let kept_bytes = segment_bytes + segment_bytes / MARGIN_DIVISOR;
        self.free_bytes.saturating_add(log.unused_bytes).saturating_sub(kept_bytes)
    }

    /// Returns whether these entries find space if they may take the last segment. The unused end
    /// of the current log file may be too short for their first batch.
    pub(super) fn can_store(&self, entry_bytes: u64, segment_bytes: u64) -> bool {
        let end_bytes = entry_bytes.min(segment_bytes / SMALL_BATCH_DIVISOR);
        let bytes = self.bytes_with_waste(entry_bytes, segment_bytes).max(entry_bytes + end_bytes);
        self.log.is_none_or(|log| bytes <= self.free_bytes.saturating_add(log.unused_bytes))
    }

    /// Returns the most room that these entries can take.
    pub(super) fn bytes_with_waste(&self, entry_bytes: u64, segment_bytes: u64) -> u64 {
        let bytes_max = entry_bytes * WASTE_FACTOR;
        if self.log.is_none_or(|it| it.file_bytes < segment_bytes) {
            return bytes_max;
        }
        let for_large_batches =
            self.free_bytes.saturating_sub((TIGHT_SEGMENTS - 1) * segment_bytes);
        let wasted = for_large_batches / WASTE_FACTOR + entry_bytes / SMALL_WASTE_DIVISOR;
        bytes_max.min(entry_bytes + wasted)
    }

    /// Returns the most space that the follower gains with a snapshot of its own, after a replay
    /// has removed jobs. The replay must get that far, and must leave room for that snapshot.
    pub(super) fn bytes_freed_by_replay(
        &self,
        log: &LogSizes,
        after: Index,
        segment_bytes: u64,
    ) -> u64 {
        let room_bytes = self.entry_room_bytes(segment_bytes);
        if replay_limit(log, after, room_bytes, segment_bytes) == after {
            return 0;
        }
        let missing_bytes = log.bytes_between(after, UNLIMITED);
        let sent_bytes = room_bytes.min(bytes_before_up_to_date(missing_bytes, segment_bytes));
        let last = log.last_index_within(after, sent_bytes).unwrap_or(UNLIMITED);
        let has_room = |(replayed, state): &(u64, u64)| {
            *state <= room_bytes.min(self.free_bytes) / 2
                && self.bytes_with_waste(*replayed, segment_bytes) + state <= room_bytes
        };
        // The follower cannot delete the segment that it is writing.
        let gain = |(replayed, state): (u64, u64)| {
            self.state_bytes.saturating_add(replayed).saturating_sub(state + segment_bytes)
        };
        log.shrunk_states_between(after, last).filter(has_room).map(gain).max().unwrap_or(0)
    }

    /// Returns the least free space with which these entries leave the last segment.
    pub(super) fn required_bytes(&self, entry_bytes: u64, segment_bytes: u64) -> u64 {
        let Some(log) = self.log else {
            return entry_bytes.next_multiple_of(segment_bytes) + segment_bytes;
        };
        let kept_bytes = segment_bytes + segment_bytes / MARGIN_DIVISOR;
        (entry_bytes + kept_bytes).saturating_sub(log.unused_bytes)
    }
}

/// Returns the last entry that may follow `after` until the follower's next report.
pub(super) fn replay_limit(
    log: &LogSizes,
    after: Index,
    room_bytes: u64,
    segment_bytes: u64,
) -> Index {
    match entry_budget(room_bytes, log.bytes_between(after, UNLIMITED), segment_bytes) {
        0 => after,
        budget => log.last_index_within(after, budget).unwrap_or(UNLIMITED),
    }
}

/// Returns how many of the missing bytes may be sent before the follower's next report.
fn entry_budget(room_bytes: u64, missing_bytes: u64, segment_bytes: u64) -> u64 {
    let budget = room_bytes / WASTE_FACTOR;
    if missing_bytes <= room_bytes {
        return budget;
    }
    budget.min(bytes_before_up_to_date(missing_bytes, segment_bytes))
}

/// A follower without room for all entries must not become up to date, because it would then get
/// the rest without a limit.
fn bytes_before_up_to_date(missing_bytes: u64, segment_bytes: u64) -> u64 {
    missing_bytes.saturating_sub(segment_bytes / UP_TO_DATE_DIVISOR + 1)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) space: Space,
    /// The last entry that the free space accounts for.
    pub(super) last_index: Index,
    pub(super) received_at: Ticks,
    /// The follower's log had stopped growing.
    is_idle: bool,
    is_writing: bool,
}

impl Room {
    /// Returns `None` without a free space, and for nodes up to 0.3.0, which report no last index.
    pub(super) fn new(report: &Report) -> Option<Self> {
        let disk = report.condition.disk?;
        let (free_bytes, state_bytes, log) = (disk.free_bytes, disk.snapshot_bytes, disk.log);
        let partial_bytes = disk.partial_bytes.filter(|_| !is_planted(Bug::PartialFileTakesRoom));
        Some(Self {
            space: Space {
                free_bytes,
                state_bytes,
                log,
                partial_bytes: partial_bytes.unwrap_or(0),
            },
            last_index: report.condition.links.as_ref()?.last_index,
            received_at: report.received_at,
            is_idle: report.is_log_idle(),
            is_writing: report.condition.writing_ms > 0,
        })
    }

    /// Returns the room that the follower is sure to have for the entries after `last_index`.
    pub(super) fn certain_bytes(&self, segment_bytes: u64) -> u64 {
        let file_bytes = self.space.log.map_or(0, |it| it.file_bytes).max(segment_bytes);
        let files = if self.is_idle && !self.is_writing { 0 } else { UNREPORTED_SEGMENTS };
        self.space.entry_room_bytes(segment_bytes).saturating_sub(file_bytes.saturating_mul(files))
    }

    /// Returns whether this report accounts for everything that the follower was sent.
    pub(super) fn is_current(&self, sent_index: Index) -> bool {
        self.is_idle && self.last_index >= sent_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(free_bytes: u64, log: Option<(u64, u64)>) -> Space {
        let log = log.map(|(file_bytes, unused_bytes)| LogRoom { file_bytes, unused_bytes });
        Space { free_bytes, state_bytes: 0, log, partial_bytes: 0 }
    }

    #[test]
    fn room_excludes_the_last_segment_and_unreported_writes() {
        for (free_bytes, log, is_idle, expected) in [
            (28, Some((16, 20)), true, 30),
            (0, Some((16, 30)), true, 12),
            (28, Some((16, 23)), false, 1),
            (50, Some((1, 1)), false, 1),
            (83, Some((64, 64)), false, 1),
            (31, None, true, 0),
            (47, None, true, 16),
            (64, None, false, 16),
        ] {
            let (space, last_index, received_at) = (space(free_bytes, log), Index(0), Ticks(0));
            let room = Room { space, last_index, received_at, is_idle, is_writing: false };
            assert_eq!(room.certain_bytes(16), expected, "{room:?}");
        }
    }

    /// Returns a log with entries of these sizes. The entry `purge` shrinks the state to `state`.
    fn log(entry_bytes: &[u64], purge: u64, state: u64) -> LogSizes {
        let mut log = LogSizes::default();
        for (index, bytes) in (1..).map(Index).zip(entry_bytes) {
            log.record_block((index, index), *bytes, 1);
        }
        log.record_state(Index(0), 1000, 1);
        log.record_state(Index(purge), state, 1);
        log
    }

    #[test]
    fn purge_frees_space_wherever_the_replay_leaves_room_for_a_snapshot() {
        // The room is 62.
        let space = Space { state_bytes: 40, ..space(60, Some((16, 20))) };
        for (purge, state, expected) in
            [(1, 4, 21), (1, 30, 0), (1, 31, 0), (52, 4, 72), (53, 4, 0)]
        {
            let freed = space.bytes_freed_by_replay(&log(&[1; 100], purge, state), Index(0), 16);
            assert_eq!(freed, expected, "a purge at {purge} leaves {state}");
        }
    }

    /// The leader would otherwise choose the log, send nothing, and choose it again.
    #[test]
    fn replay_that_counts_on_a_purge_advances() {
        let mut counted = 0;
        for (free, count) in (18..50).flat_map(|free| (6..40).map(move |count| (free, count))) {
            let space = Space { state_bytes: 40, ..space(free, Some((16, 0))) };
            for (first, purge) in (1..=count).flat_map(|purge| [(1, purge), (4, purge)]) {
                let entries: Vec<u64> =
                    (0..=count).map(|at| if at == 0 { first } else { 1 }).collect();
                let log = log(&entries, purge, 0);
                if space.bytes_freed_by_replay(&log, Index(0), 16) > 0 {
                    counted += 1;
                    let limit = replay_limit(&log, Index(0), space.entry_room_bytes(16), 16);
                    assert!(limit > Index(0), "{free} free, {count} entries after {first}");
                    let rest = log.bytes_between(Index(purge), UNLIMITED);
                    assert!(
                        !is_up_to_date(rest, 16),
                        "the purge at {purge} of {count} is withheld"
                    );
                }
            }
        }
        assert!(counted > 0);
    }

    #[test]
    fn required_space_agrees_with_the_room() {
        for log in [None, Some((16, 0)), Some((16, 29))] {
            for (free, bytes) in (0..80).flat_map(|free| (1..80).map(move |it| (free, it))) {
                let space = space(free, log);
                let fits = bytes <= space.entry_room_bytes(16);
                assert_eq!(space.required_bytes(bytes, 16) <= free, fits, "{bytes}, {space:?}");
            }
        }
    }

    #[test]
    fn replay_becomes_up_to_date_exactly_if_all_of_it_fits() {
        for start in (0..100).flat_map(|room| (9..100).map(move |missing| (room, missing))) {
            let (mut room, mut missing) = start;
            while let sent @ 1.. = entry_budget(room, missing, 16).min(missing) {
                assert!(2 * sent <= room, "batches may waste half of each file");
                (room, missing) = (room - sent, missing - sent);
            }
            assert_eq!(is_up_to_date(missing, 16), start.1 <= start.0, "{start:?}");
        }
    }
}
