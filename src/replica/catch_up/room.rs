//! How many entries a follower can store, judging by its last report.

use crate::replica::catch_up::choice::Space;
use crate::replica::health::Report;
use crate::types::{Index, Ticks};
use crate::wire::peer::condition::LogRoom;

/// A follower that is writing may need this many log files that its report shows as free: one for
/// the batch in progress, and one that its log has yet to prepare.
const UNREPORTED_FILES: u64 = 2;

/// This fraction of a log file is left for the headers of its records.
const HEADERS_DIVISOR: u64 = 256;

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
    pub(super) fn new(report: &Report, segment_bytes: u64) -> Option<Self> {
        let disk = report.condition.disk?;
        let log = disk.log.filter(|it| it.file_bytes > 0);
        let log = log.unwrap_or(LogRoom { file_bytes: segment_bytes, unused_bytes: 0 });
        let unused_bytes = log.unused_bytes.saturating_sub(log.file_bytes / HEADERS_DIVISOR);
        let log = LogRoom { unused_bytes, ..log };
        let (free_bytes, state_bytes) = (disk.free_bytes, disk.snapshot_bytes);
        Some(Self {
            space: Space { free_bytes, state_bytes, log },
            last_index: report.condition.links.as_ref()?.last_index,
            received_at: report.received_at,
            is_idle: report.is_log_idle(),
            is_writing: report.condition.writing_ms > 0,
        })
    }

    /// Returns how many bytes of entries may follow `last_index`, in order of preference.
    ///
    /// A batch that does not fit into the current log file wastes the rest of that file, which can
    /// be half of it. If at most one new file fits, the current one is therefore filled first. One
    /// file's worth of entries never takes more than one new file.
    pub(super) fn entry_budgets(&self, segment_bytes: u64) -> [u64; 2] {
        let (free_bytes, LogRoom { file_bytes, unused_bytes }) =
            (self.space.free_bytes, self.space.log);
        let is_settled = self.is_idle && !self.is_writing;
        let owed_files = if is_settled { 0 } else { UNREPORTED_FILES };
        let files =
            (free_bytes.saturating_sub(segment_bytes) / file_bytes).saturating_sub(owed_files);
        [
            if is_settled && files <= 1 { unused_bytes } else { 0 },
            if files > 0 { (files * file_bytes).midpoint(file_bytes) } else { 0 },
        ]
    }

    /// Returns whether this report accounts for everything that the follower was sent.
    pub(super) fn is_current(&self, sent_index: Index) -> bool {
        self.is_idle && self.last_index >= sent_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_leave_the_last_segment_even_if_batches_waste_half_of_each_file() {
        for (free_bytes, file_bytes, is_idle, expected) in [
            (31, 16, true, [1, 0]),
            (32, 16, true, [1, 16]),
            (80, 16, true, [0, 40]),
            (63, 16, false, [0, 0]),
            (64, 16, false, [0, 16]),
            (31, 1, true, [0, 8]),
            (79, 64, true, [1, 0]),
        ] {
            let log = LogRoom { file_bytes, unused_bytes: 1 };
            let space = Space { free_bytes, state_bytes: 0, log };
            let (last_index, received_at) = (Index(0), Ticks(0));
            let room = Room { space, last_index, received_at, is_idle, is_writing: false };
            assert_eq!(room.entry_budgets(16), expected, "{room:?}");
        }
    }
}
