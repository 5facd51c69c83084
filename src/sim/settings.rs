//! The limits of one life of a node, drawn small, so that what a real node meets once a day happens all the time.

use fastrand::Rng;

use crate::jobs::command::Limits;
use crate::raft::core::Config as RaftConfig;
use crate::storage::log::Options;
use crate::types::{NodeId, TICK_MS};

/// The limits and the pace of one life of a node.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) raft: RaftConfig,
    pub(super) storage: Options,
    pub(super) snapshot_bytes_min: u64,
    pub(super) history_bytes_max: u64,
    /// How often it looks at its clock, in ms.
    pub(super) tick_ms: u64,
    /// How long a sync takes at most, in ms.
    pub(super) sync_ms_max: u64,
    /// How much of what comes waits for its next tick, to be one turn with what else comes, in percent.
    pub(super) together_percent: u32,
}

/// Draws the limits of a cluster.
pub(super) fn limits(rng: &mut Rng) -> Limits {
    // No few jobs kept: a report that is sent again finds its job forgotten, and the model of a job would have to know
    // how late that may be. No age either: an hour more or less on one clock would make a job forgotten.
    Limits { finished_age_ms_max: u64::MAX / 4, attempts_max: rng.u32(2..5), ..Limits::default() }
}

impl Settings {
    /// Draws the limits of a life.
    pub(super) fn draw(id: NodeId, rng: &mut Rng) -> Self {
        let mut raft = RaftConfig { promotion_ticks: 1_000 / TICK_MS, ..RaftConfig::new(id) };
        let small = |rng: &mut Rng| rng.u32(0..3) == 0;
        raft.window_entries_max = if rng.bool() { rng.usize(0..16) } else { rng.usize(16..200) };
        if small(rng) {
            raft.append_bytes_max = rng.usize(1..2000);
        }
        if small(rng) {
            raft.inflight_entries_max = rng.usize(1..20);
        }
        if small(rng) {
            raft.inflight_bytes_max = raft.append_bytes_max.max(rng.usize(1..4000));
        }
        if small(rng) {
            raft.uncommitted_entries_max = rng.usize(16..64);
        }
        if small(rng) {
            raft.window_bytes_max = rng.usize(8_000..40_000);
            raft.uncommitted_bytes_max = raft.window_bytes_max;
        }
        if small(rng) {
            raft.apply_entries_max = rng.usize(1..10);
            raft.apply_bytes_max = rng.usize(1..2000);
            raft.apply_read_bytes_max = rng.usize(1..2000);
        }
        if small(rng) {
            raft.persist_entries_max = rng.usize(1..10);
            raft.persist_bytes_max = rng.usize(1..2000);
        }
        let segment_bytes = 1 << rng.u32(10..15);
        Self {
            raft,
            storage: Options { segment_bytes, log_keep_bytes: rng.u64(0..3) * segment_bytes },
            snapshot_bytes_min: 1 << rng.u32(9..15),
            history_bytes_max: 1 << rng.u32(9..20),
            tick_ms: TICK_MS * rng.u64(1..=5),
            sync_ms_max: if rng.bool() { 2 } else { rng.u64(2..30) },
            together_percent: if rng.bool() { 0 } else { rng.u32(0..100) },
        }
    }
}
