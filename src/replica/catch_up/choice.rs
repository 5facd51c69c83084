//! Chooses between the log and a snapshot for one follower, from sizes alone.

use crate::replica::capacity::disk::received_snapshot_fits;
use crate::replica::catch_up::SIZE_STEP_DIVISOR;
use crate::replica::catch_up::room::{Space, WASTE_FACTOR, is_up_to_date};

/// A snapshot must save at least this fraction of a segment, 4 MiB. It costs a write and an
/// installation, and the follower loses its recent changes for watchers.
const SAVING_DIVISOR: u64 = 4;

/// How a follower catches up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Log,
    NewestFile,
    FreshFile,
}

/// The entries that a follower lacks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Missing {
    pub(super) committed_bytes: u64,
    /// Includes the uncommitted entries, without which the follower cannot restore a quorum.
    pub(super) all_bytes: u64,
    /// The space that the follower gains during a replay, because the entries remove jobs.
    pub(super) freed_bytes: u64,
}

/// A snapshot file that is ahead of the follower.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    pub(super) bytes: u64,
    /// Includes the committed entries after the file.
    pub(super) bytes_with_log: u64,
}

/// Everything on which the choice depends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub(super) segment_bytes: u64,
    /// The estimated size of a fresh file.
    pub(super) state_bytes: u64,
    /// `None` if the log is gone.
    pub(super) missing: Option<Missing>,
    pub(super) newest: Option<File>,
    /// The leader can write a file that is ahead of both the follower and the newest file.
    pub(super) can_write_file: bool,
    /// Without a report, everything is assumed to fit.
    pub(super) space: Option<Space>,
    /// The other voters cannot accept jobs without this follower.
    pub(super) is_needed: bool,
    /// They cannot commit without it either, so the state does not change.
    pub(super) blocks_commits: bool,
}

impl Sizes {
    /// Returns a way that fits. If neither does, returns a snapshot to offer, if any. The log is
    /// preferred unless writes wait for it, because a snapshot discards the follower's history.
    pub(super) fn choose(&self, has_snapshot_failed: bool) -> Option<Way> {
        let Some(missing) = self.missing.filter(|_| self.fits(Way::Log)) else {
            return self.choose_file();
        };
        // A replay that runs out of room may leave too little for a snapshot as well.
        let is_tight = |space: Space| {
            space.entry_room_bytes(self.segment_bytes)
                < space.bytes_with_waste(missing.all_bytes, self.segment_bytes)
        };
        let may_run_out = self.space.is_some_and(is_tight)
            && !is_up_to_date(missing.committed_bytes, self.segment_bytes);
        let log_bytes = missing.committed_bytes * if may_run_out { WASTE_FACTOR } else { 1 };
        let is_shorter = |way: &Way| self.fits(*way) && self.transfer_bytes(*way) < log_bytes;
        let prefers_file =
            (self.is_needed && self.is_log_long() || may_run_out) && !has_snapshot_failed;
        Some(self.choose_file().filter(|way| prefers_file && is_shorter(way)).unwrap_or(Way::Log))
    }

    /// Returns the file to offer, even one that seems too large. The estimate of a fresh file may
    /// be far too high, and an offer makes the follower delete the partial file of any other.
    pub(super) fn choose_file(&self) -> Option<Way> {
        let fresh = self.can_write_file.then_some(Way::FreshFile);
        let Some(newest) = self.newest else { return fresh };
        if self.fits(Way::NewestFile) && !self.is_outdated(newest.bytes_with_log) {
            return Some(Way::NewestFile);
        }
        // While the state does not fit, a growing log alone must not cause one file after another.
        // Stalled writes cause at most one, and only that file shows how far the state has shrunk.
        let may_fit =
            self.blocks_commits && self.state_bytes < newest.bytes && !self.file_fits(newest.bytes);
        let fresh = fresh
            .filter(|_| self.fits(Way::FreshFile) || self.is_outdated(newest.bytes) || may_fit);
        // The follower would accept this file, and then have room for neither way.
        let is_dead_end = self.space.is_some_and(|space| {
            let freed_bytes = space.file_room_bytes().saturating_add(space.state_bytes);
            let log_bytes = newest.bytes_with_log - newest.bytes;
            self.file_fits(newest.bytes)
                && !is_up_to_date(log_bytes, self.segment_bytes)
                && freed_bytes < newest.bytes + self.required_log_bytes(log_bytes)
        });
        fresh.or((!is_dead_end).then_some(Way::NewestFile))
    }

    /// Returns whether the log is gone, or much larger than the state.
    pub(super) fn is_log_long(&self) -> bool {
        let bytes_max = 2 * self.state_bytes + self.segment_bytes / SAVING_DIVISOR;
        let is_long = |bytes| bytes > bytes_max && !is_up_to_date(bytes, self.segment_bytes);
        self.missing.is_none_or(|it| is_long(it.committed_bytes))
    }

    /// A fresh file needs to save only half as much as a snapshot, because it costs only a write.
    fn is_outdated(&self, bytes: u64) -> bool {
        2 * bytes > 3 * self.state_bytes + self.segment_bytes / SAVING_DIVISOR
    }

    /// Returns whether the catch-up is so short that it may take the follower's last segment.
    pub(super) fn is_short(&self) -> bool {
        let file_bytes = self.newest.map(|it| it.bytes_with_log);
        let bytes = self.missing.map(|it| it.all_bytes).or(file_bytes);
        bytes.is_some_and(|it| is_up_to_date(it, self.segment_bytes))
    }

    /// Returns whether the follower lacks more than the error of the log's sizes.
    pub(super) fn is_log_measurable(&self) -> bool {
        self.missing.is_some_and(|it| it.all_bytes > self.segment_bytes / SIZE_STEP_DIVISOR)
    }

    /// Returns whether even a short log may find no space. The write would then block all later
    /// ones, so that the follower could neither vote nor install a small snapshot.
    pub(super) fn may_short_log_block(&self) -> bool {
        let Some((missing, space)) = self.missing.zip(self.space) else { return false };
        self.is_short()
            && self.is_log_measurable()
            && !space.can_store(missing.all_bytes, self.segment_bytes)
    }

    fn transfer_bytes(&self, way: Way) -> u64 {
        match way {
            Way::Log => self.missing.map_or(u64::MAX, |it| it.all_bytes),
            Way::NewestFile => self.newest.map_or(u64::MAX, |it| it.bytes_with_log),
            Way::FreshFile => self.state_bytes,
        }
    }

    fn file_fits(&self, bytes: u64) -> bool {
        let room_bytes = self.space.map_or(u64::MAX, |it| it.file_room_bytes());
        received_snapshot_fits(bytes, room_bytes, self.segment_bytes)
    }

    /// Returns the free space with which a way leaves the last segment.
    fn required_bytes(&self, way: Way) -> u64 {
        let bytes = self.transfer_bytes(way);
        match way {
            Way::Log => self.missing.map_or(u64::MAX, |missing| {
                self.required_log_bytes(bytes).saturating_sub(missing.freed_bytes)
            }),
            Way::NewestFile if self.newest.is_none() => u64::MAX,
            Way::NewestFile | Way::FreshFile => {
                let partial_bytes = self.space.map_or(0, |it| it.partial_bytes);
                bytes.saturating_add(self.segment_bytes).saturating_sub(partial_bytes)
            }
        }
    }

    fn required_log_bytes(&self, bytes: u64) -> u64 {
        self.space.map_or(0, |it| it.required_bytes(bytes, self.segment_bytes))
    }

    /// Returns the least free space with which the follower could catch up, if it has less.
    pub(super) fn least_required_bytes(&self) -> Option<u64> {
        let file = if self.can_write_file { Way::FreshFile } else { Way::NewestFile };
        let bytes = self.required_bytes(Way::Log).min(self.required_bytes(file));
        (self.space?.free_bytes < bytes && bytes < u64::MAX).then_some(bytes)
    }

    pub(super) fn fits(&self, way: Way) -> bool {
        let free_bytes = self.space.map_or(u64::MAX, |it| it.free_bytes);
        match way {
            Way::Log if self.missing.is_none() => false,
            Way::Log if self.may_short_log_block() => self.is_needed,
            Way::Log => self.is_short() || self.required_bytes(way) <= free_bytes,
            Way::NewestFile | Way::FreshFile => self.file_fits(self.transfer_bytes(way)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Way::{FreshFile, Log, NewestFile};
    use super::*;
    use crate::wire::peer::condition::LogRoom;

    const MIB: u64 = 1 << 20;

    /// All sizes are in MiB. `newest` has the file, and the log after it.
    fn sizes(state: u64, lacks: Option<u64>, newest: Option<(u64, u64)>, free: u64) -> Sizes {
        let space = Space { free_bytes: free * MIB, state_bytes: 0, log: None, partial_bytes: 0 };
        let missing = |bytes| Missing { committed_bytes: bytes, all_bytes: bytes, freed_bytes: 0 };
        let file = |(file, log)| File { bytes: file * MIB, bytes_with_log: (file + log) * MIB };
        Sizes {
            segment_bytes: 16 * MIB,
            state_bytes: state * MIB,
            missing: lacks.map(|it| missing(it * MIB)),
            newest: newest.map(file),
            can_write_file: true,
            space: Some(space),
            is_needed: true,
            blocks_commits: true,
        }
    }

    fn with_unused_log(sizes: Sizes, unused: u64) -> Sizes {
        let log = Some(LogRoom { file_bytes: 16 * MIB, unused_bytes: unused * MIB });
        Sizes { space: sizes.space.map(|space| Space { log, ..space }), ..sizes }
    }

    #[test]
    fn needed_follower_gets_the_shorter_way_if_both_fit() {
        for (state, lacks, newest, expected) in [
            (0, Some(8), None, Log),
            (5, Some(14), None, Log),
            (5, Some(15), None, FreshFile),
            (5, Some(100), Some((4, 5)), NewestFile),
            (5, Some(100), Some((4, 6)), FreshFile),
            (55, None, Some((135, 125)), FreshFile),
            (100, None, Some((60, 40)), NewestFile),
            (100, Some(100), Some((60, 40)), Log),
        ] {
            let sizes = sizes(state, lacks, newest, 1000);
            assert_eq!(sizes.choose(false), Some(expected), "{sizes:?}");
        }
    }

    #[test]
    fn follower_that_is_not_needed_gets_a_log_that_safely_fits() {
        let choose =
            |free| Sizes { is_needed: false, ..sizes(5, Some(100), None, free) }.choose(false);
        assert_eq!([224, 223, 100].map(choose), [Log, FreshFile, FreshFile].map(Some));
    }

    #[test]
    fn uncommitted_entries_cause_no_snapshot() {
        let missing = Some(Missing { committed_bytes: 0, all_bytes: 60 * MIB, freed_bytes: 0 });
        assert_eq!(Sizes { missing, ..sizes(0, None, None, 1000) }.choose(false), Some(Log));
        let full = Sizes { missing, can_write_file: false, ..sizes(0, None, None, 20) };
        assert_eq!((full.choose(false), full.least_required_bytes()), (None, Some(80 * MIB)));
    }

    #[test]
    fn other_way_is_chosen_if_one_is_impossible() {
        let long = sizes(5, Some(100), None, 1000);
        assert_eq!(long.choose(true), Some(Log));
        assert_eq!(Sizes { can_write_file: false, ..long }.choose(false), Some(Log));
        assert_eq!(sizes(40, Some(49), None, 80).choose(true), Some(Log));
        assert_eq!(sizes(40, Some(49), None, 79).choose(false), Some(FreshFile));
        assert_eq!(sizes(40, Some(49), None, 79).choose(true), Some(FreshFile));
        assert_eq!(sizes(40, None, Some((30, 20)), 65).choose(false), Some(FreshFile));
    }

    #[test]
    fn snapshot_is_preferred_to_a_log_that_barely_fits() {
        assert_eq!(sizes(40, Some(49), None, 128).choose(false), Some(Log));
        assert_eq!(sizes(40, Some(49), None, 127).choose(false), Some(FreshFile));
        assert_eq!(sizes(98, Some(49), None, 127).choose(false), Some(Log));
        let choose = |lacks| with_unused_log(sizes(60, Some(lacks), None, 84), 16).choose(false);
        assert_eq!((choose(64), choose(65)), (Some(Log), Some(FreshFile)));
    }

    #[test]
    fn follower_that_lacks_a_few_entries_gets_them_on_a_full_disk() {
        assert_eq!(sizes(100, Some(8), None, 0).choose(false), Some(Log));
        assert_ne!(sizes(100, Some(9), None, 31).choose(false), Some(Log));
        assert_eq!(sizes(100, Some(16), None, 32).choose(false), Some(Log));
    }

    #[test]
    fn short_log_without_space_goes_only_to_a_needed_follower() {
        for (lacks, free, unused, has_space) in [
            (0, 0, 0, true),
            (1, 0, 1, false),
            (1, 0, 2, true),
            (6, 4, 2, false),
            (6, 4, 3, true),
            (8, 9, 0, true),
        ] {
            let needed = with_unused_log(sizes(100, Some(lacks), None, free), unused);
            assert_eq!(needed.choose(false), Some(Log), "{needed:?}");
            let spare = Sizes { is_needed: false, blocks_commits: false, ..needed };
            assert_eq!(spare.choose(false) == Some(Log), has_space, "{spare:?}");
        }
    }

    #[test]
    fn log_may_use_prepared_and_freed_space_but_not_the_last_segment() {
        for (free, unused, freed, most) in [(28, 20, 0, 30), (0, 30, 0, 12), (28, 20, 50, 80)] {
            for lacks in [most, most + 1] {
                let sizes = with_unused_log(sizes(100, Some(lacks), None, free), unused);
                let missing = sizes.missing.map(|it| Missing { freed_bytes: freed * MIB, ..it });
                assert_eq!(Sizes { missing, ..sizes }.fits(Log), lacks == most, "{sizes:?}");
            }
        }
    }

    #[test]
    fn entries_after_a_file_may_use_the_prepared_segment() {
        let choose =
            |log| with_unused_log(sizes(170, None, Some((135, log)), 160), 30).choose(false);
        assert_eq!((choose(37), choose(38)), (Some(NewestFile), None));
    }

    #[test]
    fn partial_file_is_room_for_a_snapshot_but_not_for_entries() {
        let with_partial = |sizes: Sizes, partial: u64| {
            let space = sizes.space.map(|it| Space { partial_bytes: partial * MIB, ..it });
            Sizes { space, ..sizes }
        };
        let interrupted = sizes(220, None, Some((128, 92)), 178);
        assert_eq!(interrupted.choose(false), None);
        assert_eq!(with_partial(interrupted, 62).choose(false), Some(NewestFile));
        assert_eq!(with_partial(interrupted, 57).least_required_bytes(), Some(179 * MIB));
        assert_eq!(with_partial(interrupted, 58).least_required_bytes(), None);

        assert!(!with_partial(sizes(220, Some(90), None, 40), 100).fits(Log));
        let no_way = Sizes { can_write_file: false, ..sizes(220, None, None, 40) };
        assert_eq!(with_partial(no_way, 100).least_required_bytes(), None);
    }

    /// The prediction may still include the excess of jobs that are gone.
    #[test]
    fn needed_follower_is_offered_a_state_that_has_shrunk() {
        let shrunk = sizes(14, None, Some((16, 1)), 28);
        assert_eq!(shrunk.choose(false), Some(FreshFile));
        assert_eq!(Sizes { blocks_commits: false, ..shrunk }.choose(false), Some(NewestFile));
        assert_eq!(Sizes { can_write_file: false, ..shrunk }.choose(false), Some(NewestFile));
    }

    #[test]
    fn follower_without_room_is_offered_one_file_and_no_dead_end() {
        assert_eq!(sizes(110, Some(60), None, 33).choose(false), Some(FreshFile));
        assert_eq!(sizes(110, Some(900), Some((110, 800)), 33).choose(false), Some(NewestFile));
        let dead_end = sizes(260, None, Some((135, 125)), 200);
        assert_eq!(dead_end.choose(false), None);
        assert_eq!(dead_end.least_required_bytes(), Some(276 * MIB));
        let space = dead_end.space.map(|space| Space { state_bytes: 100 * MIB, ..space });
        assert_eq!(Sizes { space, ..dead_end }.choose(false), Some(NewestFile));
    }
}
