//! The leader decides what each follower gets: entries, a snapshot, or only heartbeats.
//!
//! 1. When a catch-up begins, after a probe, a silence or a pause, the leader chooses the shorter
//!    way that fits (`choice.rs`). It does not choose again while the follower advances.
//! 2. A catch-up never takes the follower's last segment, even if the quorum needs that follower.
//!    A follower restores a quorum only with the whole log, so a part of it would gain nothing, and
//!    would cost the follower its vote. Each report of free space therefore limits a replay.
//! 3. A follower that is up to date is not catching up. If its disk is full, it is paused only
//!    while the others form a majority with room, so that a cluster of full disks can still purge.

mod choice;
mod log_sizes;
mod room;

use std::collections::BTreeMap;

pub(super) use log_sizes::LogSizes;

use crate::raft::{Follower, PAUSED, Stage, UNLIMITED};
use crate::replica::catch_up::choice::{File, Missing, Sizes, Way};
use crate::replica::catch_up::room::{Room, is_up_to_date, replay_limit};
use crate::replica::core::Replica;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, Level, NodeId, TICK_MS, Ticks};

/// How long a long catch-up waits for the follower's report of its free space.
const REPORT_WAIT_TICKS: u64 = 2_000 / TICK_MS;

/// How long a follower may take to find room for the log, by deleting spare files or by loading its
/// state after a restart. A fresh file would let the leader release that log.
const ROOM_WAIT_TICKS: u64 = 5_000 / TICK_MS;

/// After this many failed transfers, a follower gets the log if that fits.
const FAILED_TRANSFERS_MAX: u32 = 2;

/// The log's size is recorded at this fraction of a segment: every 256 KiB.
const SIZE_STEP_DIVISOR: u64 = 64;

/// No snapshot includes this entry, so a follower that waits for one gets nothing.
const NO_FILE: Index = Index(u64::MAX);

/// What a leader remembers about one follower.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CatchUp {
    /// When the choice began to wait for the follower's report.
    awaits_report_since: Option<Ticks>,
    /// When the current catch-up began, and the last entry that the follower had then.
    began: Option<(Ticks, Index)>,
    /// The follower is paused by rule 3.
    is_paused_as_full: bool,
    /// The free space that the follower needs, if it has room for neither way.
    required_bytes: Option<u64>,
    /// Until this time, the leader writes no file that seems too large for the follower.
    awaits_room_until: u64,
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
        match follower.stage {
            Stage::Streaming if !follower.is_paused => self.send_log(follower, catch_up),
            Stage::AwaitingFile(index) if self.is_snapshot_file_coming(index) => {}
            Stage::BackingOff => {
                // New room is a reason to end the backoff early.
                let lacked_room = catch_up.required_bytes.is_some();
                let way = self.choose_way(follower, catch_up);
                if lacked_room && catch_up.required_bytes.is_none() {
                    self.start_catch_up(follower, way, catch_up);
                }
            }
            Stage::Starting | Stage::Streaming | Stage::AwaitingFile(_) => {
                let way = self.choose_way(follower, catch_up);
                self.start_catch_up(follower, way, catch_up);
            }
        }
    }

    /// Returns `None` if the follower must wait. Records how much space it lacks.
    fn choose_way(&self, follower: &Follower, catch_up: &mut CatchUp) -> Option<Way> {
        let room = self.reported_room(follower.id);
        let sizes = self.catch_up_sizes(follower, room);
        let is_current = room.is_some_and(|it| it.is_current(follower.sent_index));
        if catch_up.is_paused_as_full && follower.can_use_log {
            catch_up.required_bytes = None;
            return self.choose_relief(follower.id, sizes).filter(|_| is_current);
        }
        // The next report may show that the log fits.
        let is_undecided = !sizes.fits(Way::Log) && !sizes.is_log_long() && !is_current;
        if self.is_choice_premature(follower.id, &sizes, catch_up) || is_undecided {
            return None;
        }
        let way = sizes.choose(follower.failed_transfers >= FAILED_TRANSFERS_MAX);
        let lacks_room = way.is_none_or(|way| !sizes.fits(way));
        if catch_up.required_bytes.is_none() {
            catch_up.awaits_room_until = self.now.0 + ROOM_WAIT_TICKS;
        }
        catch_up.required_bytes = sizes.least_required_bytes().filter(|_| lacks_room);
        let awaits_room = catch_up.required_bytes.is_some()
            && follower.can_use_log
            && self.now.0 < catch_up.awaits_room_until;
        way.filter(|way| *way != Way::FreshFile || !awaits_room)
    }

    /// A paused follower's own copy of the queue keeps its disk short, and cannot shrink without
    /// entries. Returns a snapshot that would shrink it.
    fn choose_relief(&self, id: NodeId, sizes: Sizes) -> Option<Way> {
        let relieves = |bytes| self.would_queue_size_relieve(id, bytes);
        let sizes =
            Sizes { newest: sizes.newest.filter(|it| relieves(it.bytes_with_log)), ..sizes };
        sizes.choose_file().filter(|way| relieves(self.machine.bytes()) && sizes.fits(*way))
    }

    /// Returns whether a long catch-up must wait for the follower's report, or for this node to
    /// apply the committed entries that determine the size of the state.
    fn is_choice_premature(&self, id: NodeId, sizes: &Sizes, catch_up: &mut CatchUp) -> bool {
        let do_all_report = self.raft.configuration().level >= Level::RESILIENCE;
        let is_missing = do_all_report && self.health.recent_report_of(id, self.now).is_none();
        let since = catch_up.awaits_report_since.unwrap_or(self.now);
        catch_up.awaits_report_since = (is_missing && !sizes.is_short()).then_some(since);
        let is_waiting = is_missing && self.now.0 - since.0 < REPORT_WAIT_TICKS;
        let is_applied = self.is_near(self.machine.applied_index(), self.raft.commit_index());
        !sizes.is_short() && (is_waiting || !is_applied)
    }

    /// Without a way, the follower gets only heartbeats until the next choice.
    fn start_catch_up(&mut self, follower: &Follower, way: Option<Way>, catch_up: &mut CatchUp) {
        catch_up.began = Some((self.now, follower.sent_index));
        let snapshot_min = match way {
            Some(Way::Log) => return self.send_log(follower, catch_up),
            None => {
                let snapshot_min = if follower.can_use_log { Index(0) } else { NO_FILE };
                return self.raft.direct_replication(follower.id, PAUSED, snapshot_min);
            }
            // The newest intact file may be an older one.
            Some(Way::NewestFile) if self.is_damaged() => follower.sent_index.next(),
            Some(Way::NewestFile) => self.newest_snapshot_file().0,
            Some(Way::FreshFile) => {
                self.request_snapshot(false);
                self.machine.applied_index()
            }
        };
        // The entries after the snapshot wait for a limit of their own.
        let limit = if catch_up.is_paused_as_full { PAUSED } else { snapshot_min };
        self.raft.direct_replication(follower.id, limit, snapshot_min);
    }

    /// Lets a follower have the entries for which it has room.
    fn send_log(&mut self, follower: &Follower, catch_up: &mut CatchUp) {
        (catch_up.awaits_report_since, catch_up.required_bytes) = (None, None);
        // Outside a catch-up, only the write window limits the uncommitted entries.
        let goal = catch_up.began.map_or(self.raft.commit_index(), |_| self.raft.last_index());
        let limit = if catch_up.is_paused_as_full {
            PAUSED
        } else if self.is_near(follower.match_index, goal) {
            catch_up.began = None;
            UNLIMITED
        } else {
            let room = self.reported_room(follower.id);
            room.map_or(UNLIMITED, |room| self.last_index_that_fits(follower, room, catch_up))
        };
        self.raft.direct_replication(follower.id, limit, Index(0));
    }

    fn last_index_that_fits(&self, follower: &Follower, room: Room, catch_up: &CatchUp) -> Index {
        // Before the catch-up, the follower's log may have ended in entries of an earlier leader.
        let began = catch_up.began.filter(|(at, _)| room.received_at <= *at);
        let after = room.last_index.min(began.map_or(follower.sent_index, |(_, index)| index));
        let room_bytes = room.certain_bytes(self.segment_bytes());
        let missing_bytes = self.log_sizes.bytes_between(after, self.raft.last_index());
        // A node up to 0.6.0 takes a whole segment even for a part of these entries.
        if room.space.log.is_none()
            && (1..=room_bytes.min(self.segment_bytes())).contains(&missing_bytes)
        {
            return self.raft.last_index();
        }
        let limit = replay_limit(&self.log_sizes, after, room_bytes, self.segment_bytes());
        // A follower without further room is paused, which leads to a new choice.
        if limit == after && room.is_current(follower.sent_index) {
            return PAUSED;
        }
        // A report ignores the entries that wait for the disk, and `certain_bytes` allows for only
        // one segment of them.
        let stored = follower.match_index;
        let window_end = self.log_sizes.last_index_within(stored, self.segment_bytes());
        window_end
            .filter(|_| limit != UNLIMITED)
            .map_or(limit, |end| limit.min(end.max(stored.next())))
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
        }
    }
}
