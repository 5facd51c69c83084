//! The leader decides what each follower gets: entries, a snapshot, or only heartbeats.
//!
//! *The last segment* means 16 MiB of free space (one default `--segment`), and not the newest log
//! file. A follower needs that space to vote and to store a purge. The log or a snapshot *fits* if
//! it leaves the last segment. A catch-up never takes it, even if the quorum needs that follower:
//! only the whole log restores a quorum, so a part would gain nothing.
//!
//! The leader chooses when a catch-up begins, after a probe, a silence or a pause. During a long
//! replay, it chooses once more when the quorum begins to need that follower. Each report of free
//! space limits a replay. The first matching row applies (`choice.rs` compares the sizes):
//!
//! | situation | the follower gets |
//! |---|---|
//! | its disk is full, and the others are a majority with room | a smaller state, or nothing |
//! | it lacks at most 256 KiB | the log |
//! | it lacks at most 8 MiB, and has that much space | the log, so that full disks can purge |
//! | it lacks at most 8 MiB, and is needed | the log, once a new leader has waited for the others |
//! | its free space or the state's size is not known yet | nothing |
//! | the log fits, and two transfers have failed | the log |
//! | the log barely fits, and a snapshot may take less room | the snapshot |
//! | both fit, the quorum needs it, and the snapshot is much shorter | the snapshot |
//! | the log fits | the log, which keeps its history for listeners |
//! | a snapshot fits | the snapshot |
//! | neither fits | a finding, and an offer that it may decline |
//!
//! For example, a follower lacks 90 MiB of entries, and the state has 220 MiB. With 25 MiB free,
//! neither fits, and the finding asks for about 90 + 16 MiB. The file that it declines does not
//! release those entries (`compaction.rs`), so with 135 MiB it gets the log. If that log is gone,
//! it needs 220 + 16 MiB, towards which a partly received file counts.

mod choice;
mod direction;
mod file_size;
mod log_sizes;
mod room;

use std::collections::BTreeMap;

pub(super) use file_size::FileSize;
pub(super) use log_sizes::LogSizes;

use crate::raft::{Follower, Stage, UNLIMITED};
use crate::replica::catch_up::choice::{File, Missing, Sizes, Way};
use crate::replica::catch_up::direction::{Direction, Wait};
use crate::replica::catch_up::room::{Room, is_up_to_date, replay_limit};
use crate::replica::core::Replica;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, TICK_MS, Ticks};

/// How long a long catch-up waits for the follower's report of its free space.
const REPORT_WAIT_TICKS: u64 = 2_000 / TICK_MS;

/// How long a follower may take to find room for the log, by deleting spare files or by loading its
/// state after a restart. A needless file may take so much space that the leader releases that log.
const ROOM_WAIT_TICKS: u64 = 5_000 / TICK_MS;

/// After this many failed transfers, a follower gets the log if that fits.
const FAILED_TRANSFERS_MAX: u32 = 2;

/// The log's size is recorded at this fraction of a segment: every 256 KiB.
const SIZE_STEP_DIVISOR: u64 = 64;

/// What a leader remembers about one follower.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CatchUp {
    /// When the choice began to wait for the follower's report.
    awaits_report_since: Option<Ticks>,
    /// When the current catch-up began, and the last entry that the follower had then.
    began: Option<(Ticks, Index)>,
    /// The follower's disk is full, and the others form a majority with room.
    is_paused_as_full: bool,
    /// When the follower was last directed, it was behind, and the others could not do without it.
    is_needed: bool,
    /// The free space that the follower needs, if it has room for neither way.
    required_bytes: Option<u64>,
    /// Until this time, the leader writes no file that seems too large for the follower.
    awaits_room_until: u64,
    /// Why the follower gets only heartbeats.
    wait: Option<Wait>,
}

impl CatchUp {
    /// Records whether the follower's report is missing. Returns whether to keep waiting for it.
    fn poll_report_wait(&mut self, is_missing: bool, now: Ticks) -> bool {
        self.awaits_report_since = is_missing.then(|| self.awaits_report_since.unwrap_or(now));
        self.awaits_report_since.is_some_and(|since| now.0 - since.0 < REPORT_WAIT_TICKS)
    }

    /// Records the space that the follower needs. Returns whether it may still find that space.
    fn poll_room_wait(&mut self, required_bytes: Option<u64>, now: Ticks) -> bool {
        if std::mem::replace(&mut self.required_bytes, required_bytes).is_none() {
            self.awaits_room_until = now.0 + ROOM_WAIT_TICKS;
        }
        required_bytes.is_some() && now.0 < self.awaits_room_until
    }
}

pub(super) type CatchUps = BTreeMap<NodeId, CatchUp>;

impl<W> Replica<W> {
    pub(super) fn log_size_step_bytes(&self) -> u64 {
        (self.segment_bytes() / SIZE_STEP_DIVISOR).max(1)
    }

    /// Records the size of the log that was found at startup. Each item has a range of entries and
    /// its bytes, in log order.
    pub(crate) fn set_recovered_log_sizes(&mut self, blocks: Vec<((Index, Index), u64)>) {
        let step_bytes = self.log_size_step_bytes();
        for (range, bytes) in blocks {
            self.log_sizes.record_block(range, bytes, step_bytes);
        }
    }

    /// On a leader, returns the free space that a follower needs, if it has too little to catch up.
    pub(super) fn bytes_required_to_catch_up(&self, id: NodeId) -> Option<u64> {
        let required_bytes = self.leader.as_ref()?.catch_ups.get(&id)?.required_bytes?;
        self.health.recent_report_of(id, self.now).map(|_| required_bytes)
    }

    /// Directs every follower. This must precede Raft's effects, which would start a replay.
    pub(super) fn direct_followers(&mut self) {
        let Some(leader) = &mut self.leader else { return };
        leader.catch_ups.retain(|id, _| self.raft.configuration().member(*id).is_some());
        for position in 0..self.raft.peer_count() {
            let Some((id, follower)) = self.raft.follower_at(position) else { continue };
            let former = self.leader.as_ref().and_then(|it| it.catch_ups.get(&id));
            let mut catch_up = former.copied().unwrap_or_default();
            match follower {
                Some(follower) => self.direct_follower(&follower, &mut catch_up),
                None => catch_up.awaits_report_since = None,
            }
            if let Some(leader) = &mut self.leader {
                leader.catch_ups.insert(id, catch_up);
            }
        }
    }

    fn direct_follower(&mut self, follower: &Follower, catch_up: &mut CatchUp) {
        catch_up.is_paused_as_full =
            self.should_pause_for_full_disk(follower.id, catch_up.is_paused_as_full);
        let Some(direction) = self.next_direction(follower, catch_up) else { return };
        let former = std::mem::replace(&mut catch_up.wait, direction.wait());
        if let Some(wait) = catch_up.wait.filter(|it| Some(*it) != former) {
            log::debug!("node {} gets only heartbeats, because {wait}", follower.id);
        }
        let (send_limit, snapshot_min) = direction.to_indexes(follower.can_use_log);
        self.raft.direct_replication(follower.id, send_limit, snapshot_min);
    }

    /// Returns `None` if the last direction still holds.
    fn next_direction(&mut self, follower: &Follower, catch_up: &mut CatchUp) -> Option<Direction> {
        let is_needed =
            follower.sent_index < self.raft.commit_index() && self.is_needed(follower.id);
        let was_needed = std::mem::replace(&mut catch_up.is_needed, is_needed);
        // A choice at every tick would abandon the log that has replaced a failed transfer.
        let is_urgent = is_needed && !was_needed && self.is_unsent_log_long(follower);
        match follower.stage {
            Stage::Streaming if !follower.is_paused && !is_urgent => {
                Some(self.continue_log(follower, catch_up))
            }
            Stage::AwaitingFile(index) if self.is_snapshot_file_coming(index) => None,
            Stage::BackingOff => {
                // New room is a reason to end the backoff early.
                let lacked_room = catch_up.required_bytes.is_some();
                let way = self.choose_way(follower, catch_up);
                (lacked_room && catch_up.required_bytes.is_none())
                    .then(|| self.start_catch_up(follower, way, catch_up))
            }
            Stage::Starting | Stage::Streaming | Stage::AwaitingFile(_) => {
                let way = self.choose_way(follower, catch_up);
                Some(self.start_catch_up(follower, way, catch_up))
            }
        }
    }

    /// Another follower's full disk counts as an absence, because it stops submits.
    fn is_needed(&self, id: NodeId) -> bool {
        let has_room = |other| other == self.raft.id() || !self.is_short_of_disk(other);
        self.is_voter(id) && !self.has_in_sync_majority_where(|it| it != id && has_room(it))
    }

    fn blocks_commits(&self, id: NodeId) -> bool {
        self.is_voter(id) && !self.has_in_sync_majority_where(|other| other != id)
    }

    /// The entries in flight arrive in any case, so a snapshot cannot save them.
    fn is_unsent_log_long(&self, follower: &Follower) -> bool {
        let follower = Follower { match_index: follower.sent_index, ..*follower };
        self.catch_up_sizes(&follower, None).is_log_long()
    }

    /// Follows the table of this module. Records how much space the follower lacks.
    fn choose_way(&self, follower: &Follower, catch_up: &mut CatchUp) -> Result<Way, Wait> {
        let room = self.reported_room(follower.id);
        let sizes = self.catch_up_sizes(follower, room);
        let is_current = room.is_some_and(|it| it.is_current(follower.sent_index));
        if catch_up.is_paused_as_full && follower.can_use_log {
            catch_up.required_bytes = None;
            let relief = self.choose_relief(follower.id, sizes).filter(|_| is_current);
            return relief.ok_or(Wait::FullDisk);
        }
        // A short log waits for the report only while the other voters seem to form a majority.
        let needs_report = !sizes.is_short() || sizes.is_log_measurable() && !sizes.is_needed;
        let lacks_report = needs_report && self.is_report_missing(follower.id);
        // The next report may show that the log fits.
        let is_undecided = !sizes.fits(Way::Log) && !sizes.is_log_long() && !is_current;
        // A new leader needs every follower until the others have responded.
        let awaits_others =
            sizes.is_needed && sizes.may_short_log_block() && self.has_unheard_voter();
        if catch_up.poll_report_wait(lacks_report || awaits_others, self.now) || is_undecided {
            return Err(if awaits_others { Wait::OtherVoters } else { Wait::Report });
        }
        let is_applied = self.is_near(self.machine.applied_index(), self.raft.commit_index());
        if !sizes.is_short() && !is_applied {
            return Err(Wait::UnappliedEntries);
        }
        // A follower without room declines every file, which says nothing about the link.
        let has_snapshot_failed =
            follower.failed_transfers >= FAILED_TRANSFERS_MAX && catch_up.required_bytes.is_none();
        let way = sizes.choose(has_snapshot_failed);
        let lacks_room = way.is_none_or(|way| !sizes.fits(way));
        let required_bytes = sizes.least_required_bytes().filter(|_| lacks_room);
        let may_find_room = catch_up.poll_room_wait(required_bytes, self.now);
        match way {
            Some(Way::FreshFile) if may_find_room && follower.can_use_log => Err(Wait::Room),
            Some(way) => Ok(way),
            None if required_bytes.is_some() => Err(Wait::Room),
            None => Err(Wait::File),
        }
    }

    /// A paused follower's own copy of the queue keeps its disk short, and cannot shrink without
    /// entries. Returns a snapshot that would shrink it.
    fn choose_relief(&self, id: NodeId, sizes: Sizes) -> Option<Way> {
        let relieves = |bytes| self.would_queue_size_relieve(id, bytes);
        let sizes =
            Sizes { newest: sizes.newest.filter(|it| relieves(it.bytes_with_log)), ..sizes };
        sizes.choose_file().filter(|way| relieves(self.machine.bytes()) && sizes.fits(*way))
    }

    fn has_unheard_voter(&self) -> bool {
        self.raft.configuration().voters.iter().any(|it| !self.raft.has_acknowledged_entries(it.id))
    }

    fn is_report_missing(&self, id: NodeId) -> bool {
        self.health.recent_report_of(id, self.now).is_none()
    }

    fn start_catch_up(
        &mut self,
        follower: &Follower,
        way: Result<Way, Wait>,
        catch_up: &mut CatchUp,
    ) -> Direction {
        catch_up.began = Some((self.now, follower.sent_index));
        let includes = match way {
            Err(wait) => return Direction::Wait(wait),
            Ok(Way::Log) => return self.continue_log(follower, catch_up),
            // The newest intact file may be an older one.
            Ok(Way::NewestFile) if self.is_damaged() => follower.sent_index.next(),
            Ok(Way::NewestFile) => self.newest_snapshot_file().0,
            Ok(Way::FreshFile) => {
                self.request_snapshot_for_follower();
                self.machine.applied_index()
            }
        };
        Direction::Snapshot { includes, stays_paused: catch_up.is_paused_as_full }
    }

    /// Lets a follower have the entries for which it has room.
    fn continue_log(&self, follower: &Follower, catch_up: &mut CatchUp) -> Direction {
        (catch_up.awaits_report_since, catch_up.required_bytes) = (None, None);
        if catch_up.is_paused_as_full {
            return Direction::Wait(Wait::FullDisk);
        }
        // Outside a catch-up, only the write window limits the uncommitted entries.
        let goal = catch_up.began.map_or(self.raft.commit_index(), |_| self.raft.last_index());
        if self.is_near(follower.match_index, goal) {
            catch_up.began = None;
            return Direction::Log { up_to: UNLIMITED };
        }
        match self.reported_room(follower.id) {
            Some(room) => self.entries_that_fit(follower, room, catch_up),
            None => Direction::Log { up_to: UNLIMITED },
        }
    }

    fn entries_that_fit(&self, follower: &Follower, room: Room, catch_up: &CatchUp) -> Direction {
        // Before the catch-up, the follower's log may have ended in entries of an earlier leader.
        let began = catch_up.began.filter(|(at, _)| room.received_at <= *at);
        let after = room.last_index.min(began.map_or(follower.sent_index, |(_, index)| index));
        let room_bytes = room.certain_bytes(self.segment_bytes());
        let missing_bytes = self.log_sizes.bytes_between(after, self.raft.last_index());
        // A node up to 0.6.0 takes a whole segment even for a part of these entries.
        if room.space.log.is_none()
            && (1..=room_bytes.min(self.segment_bytes())).contains(&missing_bytes)
        {
            return Direction::Log { up_to: self.raft.last_index() };
        }
        let limit = replay_limit(&self.log_sizes, after, room_bytes, self.segment_bytes());
        // A follower without further room is paused, which leads to a new choice.
        if limit == after && room.is_current(follower.sent_index) {
            return Direction::Wait(Wait::Room);
        }
        // A report ignores the entries that wait for the disk, and `certain_bytes` allows for only
        // one segment of them.
        let stored = follower.match_index;
        let window_end = self.log_sizes.last_index_within(stored, self.segment_bytes());
        let up_to = window_end
            .filter(|_| limit != UNLIMITED)
            .map_or(limit, |end| limit.min(end.max(stored.next())));
        Direction::Log { up_to }
    }

    /// Returns whether only a few entries follow `index`, up to `goal`.
    fn is_near(&self, index: Index, goal: Index) -> bool {
        index >= goal
            || is_up_to_date(self.log_sizes.bytes_between(index, goal), self.segment_bytes())
    }

    fn reported_room(&self, id: NodeId) -> Option<Room> {
        let report = self.health.recent_report_of(id, self.now)?;
        Room::new(report).filter(|_| !is_planted(Bug::CatchUpIgnoresSpace))
    }

    fn catch_up_sizes(&self, follower: &Follower, room: Option<Room>) -> Sizes {
        let (stored, commit_index) = (follower.match_index, self.raft.commit_index());
        let (file_index, bytes) = self.newest_snapshot_file();
        let bytes_with_log = bytes + self.log_sizes.bytes_between(file_index, commit_index);
        Sizes {
            segment_bytes: self.segment_bytes(),
            state_bytes: self.estimated_snapshot_bytes(),
            missing: follower.can_use_log.then(|| Missing {
                committed_bytes: self.log_sizes.bytes_between(stored, commit_index),
                all_bytes: self.log_sizes.bytes_between(stored, self.raft.last_index()),
                freed_bytes: room.map_or(0, |it| {
                    it.space.bytes_freed_by_replay(&self.log_sizes, stored, self.segment_bytes())
                }),
            }),
            newest: (file_index > follower.sent_index).then_some(File { bytes, bytes_with_log }),
            can_write_file: self.can_write_snapshot_file()
                && self.machine.applied_index() > follower.sent_index.max(file_index)
                && !is_planted(Bug::CatchUpKeepsOldFile),
            space: room.map(|it| it.space),
            is_needed: self.is_needed(follower.id),
            blocks_commits: self.blocks_commits(follower.id),
        }
    }
}
