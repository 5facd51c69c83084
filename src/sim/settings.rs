//! Randomized node settings, with small limits so that rare events happen constantly.

use fastrand::Rng;

use crate::jobs::command::Limits;
use crate::raft::core::Config as RaftConfig;
use crate::storage::log::Options;
use crate::types::{NodeId, TICK_MS};

/// A log segment of 16 MiB, scaled down.
pub(super) const SCALED_SEGMENT_BYTES: u64 = 64 << 10;

/// The smallest write window of 512 KiB, scaled down.
pub(super) const SCALED_WINDOW_BYTES: usize = 16 << 10;

/// The settings for one run of a node's process.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) raft: RaftConfig,
    pub(super) storage: Options,
    pub(super) snapshot_bytes_min: u64,
    pub(super) history_bytes_max: u64,
    pub(super) tick_ms: u64,
    pub(super) sync_ms_max: u64,
    /// Percentage of inputs that are delayed until the next tick, so that several inputs share a
    /// turn.
    pub(super) batched_percent: u32,
}

pub(super) fn random_limits(rng: &mut Rng) -> Limits {
    // The limit on finished jobs keeps its default. With a lower limit, a job could be purged
    // before a resent report arrives. The job model would then need a bound on report delays. The
    // age limit is disabled, because a clock jump of an hour would purge jobs.
    Limits { finished_age_ms_max: u64::MAX / 4, attempts_max: rng.u32(2..5), ..Limits::default() }
}

impl Settings {
    /// Returns the production defaults, with smaller files.
    pub(super) fn with_scaled_down_defaults(self) -> Self {
        let segment_bytes = SCALED_SEGMENT_BYTES;
        Self {
            raft: RaftConfig::new(self.raft.id),
            storage: Options { segment_bytes, log_keep_bytes: 4 * segment_bytes },
            snapshot_bytes_min: 8 * segment_bytes,
            ..self
        }
    }

    pub(super) fn random(id: NodeId, rng: &mut Rng) -> Self {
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
            batched_percent: if rng.bool() { 0 } else { rng.u32(0..100) },
        }
    }
}
