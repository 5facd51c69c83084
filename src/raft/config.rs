//! Raft's timeouts and limits, and the state that it starts from.

use crate::raft::message::{Configuration, Entry, HardState, SnapshotMeta};
use crate::types::{DirId, Index, NodeId, TICK_MS, Term};

pub const ELECTION_TICKS_MIN: u64 = 150 / TICK_MS;

pub const ELECTION_TICKS_MAX: u64 = 300 / TICK_MS;

pub const HEARTBEAT_TICKS: u64 = 50 / TICK_MS;

/// A leader steps down after this long without responses from a majority.
pub const CHECK_QUORUM_TICKS: u64 = 600 / TICK_MS;

/// The disk is considered hung once a batch has been outstanding for this long.
pub const DISK_HUNG_TICKS: u64 = 3_000 / TICK_MS;

/// A peer is considered alive for this long after its last message.
pub const LIVENESS_TICKS: u64 = 3_000 / TICK_MS;

/// A read fails if it is not confirmed within this time.
pub const READ_TICKS_MAX: u64 = 1_000 / TICK_MS;

/// The delay before a failed snapshot transfer is retried.
pub const SNAPSHOT_RETRY_TICKS: u64 = 1_000 / TICK_MS;

/// A fully sent snapshot is offered again if the follower has not installed it within this time.
pub const SNAPSHOT_INSTALL_TICKS: u64 = 30_000 / TICK_MS;

/// How often a healing node polls the other nodes to learn which of them are intact.
pub const HEALING_POLL_TICKS: u64 = 500 / TICK_MS;

/// How long a healing node waits for its leader's response before it retries.
pub const HEALING_ASK_TICKS: u64 = 300 / TICK_MS;

/// A healing node reports that it is stuck after this long. The timer runs while there is no leader
/// and too few nodes are intact to elect one.
pub const HEALING_PATIENCE_TICKS: u64 = 60_000 / TICK_MS;

/// How long a learner must keep up with the log before it is promoted.
pub const PROMOTION_TICKS: u64 = 10_000 / TICK_MS;

/// One `tick` advances the clock by at most half the shortest election timeout. A stalled node
/// receives no messages, so it must not conclude from the silence that a peer has failed.
pub const TICK_ELAPSED_MAX: u64 = ELECTION_TICKS_MIN / 2;

/// Maximum reads awaiting confirmation. Further reads fail immediately.
pub const READS_MAX: usize = 65_536;

/// Maximum concurrent read confirmation rounds or `ReadIndex` requests. Further reads wait and
/// share the next round.
pub const READ_ROUNDS_MAX: usize = 8;

/// Maximum messages that can be waiting for a disk write. Further messages are dropped, like lost
/// packets.
pub const HELD_MAX: usize = 256;

/// The largest term or index accepted from a peer. No real cluster reaches this value. The limit is
/// far below `u64::MAX`, so fences and sums cannot overflow.
pub const PEER_NUMBER_MAX: u64 = 1 << 50;

/// Maximum entries in flight to one follower. At this limit, the follower gets only heartbeats
/// until it responds.
pub const INFLIGHT_ENTRIES_MAX: usize = 16_384;

/// Maximum bytes in flight to one follower. One message may exceed it.
pub const INFLIGHT_BYTES_MAX: usize = 16 << 20;

/// Maximum bytes of entries in one message. A single entry may exceed it.
pub const APPEND_BYTES_MAX: usize = 1 << 20;

/// At most this many entries stay in memory after they are committed, applied and locally durable.
pub const WINDOW_ENTRIES_MAX: usize = 1000;

/// When the entry bodies in memory exceed this size, committed and durable entries are evicted.
pub const WINDOW_BYTES_MAX: usize = 64 << 20;

/// Applied entries are already evicted when the bodies in memory exceed this size. Lagging
/// followers and point-in-time reads then get them from the log on disk.
pub(super) const WINDOW_APPLIED_BYTES_MAX: usize = 8 << 20;

/// A leader with this many uncommitted entries rejects proposals.
pub const UNCOMMITTED_ENTRIES_MAX: usize = 65_536;

/// A leader with this many uncommitted bytes rejects proposals.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// Maximum entries applied in one turn. A small limit lets the node handle other inputs between
/// turns. The next turn follows immediately.
pub const APPLY_ENTRIES_MAX: usize = 256;

/// Maximum bytes applied in one turn. A single entry may exceed it.
pub const APPLY_BYTES_MAX: usize = 128 << 10;

/// Maximum bytes in one disk read of entries to apply. A single entry may exceed it. A disk batch
/// has one checksum, so smaller reads would each read and verify the whole batch again.
pub const APPLY_READ_BYTES_MAX: usize = PERSIST_BYTES_MAX;

/// Maximum entries in one disk batch.
pub const PERSIST_ENTRIES_MAX: usize = 16_384;

/// Maximum bytes in one disk batch. A single entry may exceed it.
pub const PERSIST_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(HEARTBEAT_TICKS * 2 < ELECTION_TICKS_MIN, "heartbeats are too infrequent");
const _: () = assert!(ELECTION_TICKS_MIN < ELECTION_TICKS_MAX, "election timeouts must vary");
const _: () = assert!(CHECK_QUORUM_TICKS >= ELECTION_TICKS_MAX, "the quorum check is too early");
const _: () = assert!(DISK_HUNG_TICKS > CHECK_QUORUM_TICKS, "the disk timeout is too short");
const _: () = assert!(0 < TICK_ELAPSED_MAX && TICK_ELAPSED_MAX < ELECTION_TICKS_MIN);
const _: () = assert!(APPEND_BYTES_MAX <= INFLIGHT_BYTES_MAX && APPEND_BYTES_MAX <= 4 << 20);
const _: () = assert!(UNCOMMITTED_BYTES_MAX <= WINDOW_BYTES_MAX);

/// The limits and timeouts of one node. Each field is documented at the constant of the same name.
#[derive(Clone, Debug)]
pub struct Config {
    pub id: NodeId,
    /// This node's data directory. `None` matches any directory in the configuration.
    pub dir: Option<DirId>,
    pub election_ticks_min: u64,
    pub election_ticks_max: u64,
    pub heartbeat_ticks: u64,
    pub check_quorum_ticks: u64,
    pub disk_hung_ticks: u64,
    pub liveness_ticks: u64,
    pub promotion_ticks: u64,
    pub append_bytes_max: usize,
    pub inflight_entries_max: usize,
    pub inflight_bytes_max: usize,
    pub window_entries_max: usize,
    pub window_bytes_max: usize,
    pub uncommitted_entries_max: usize,
    pub uncommitted_bytes_max: usize,
    pub apply_entries_max: usize,
    pub apply_bytes_max: usize,
    pub apply_read_bytes_max: usize,
    pub persist_entries_max: usize,
    pub persist_bytes_max: usize,
}

impl Config {
    /// Returns the production values.
    #[must_use]
    pub fn new(id: NodeId) -> Self {
        Self {
            id,
            dir: None,
            election_ticks_min: ELECTION_TICKS_MIN,
            election_ticks_max: ELECTION_TICKS_MAX,
            heartbeat_ticks: HEARTBEAT_TICKS,
            check_quorum_ticks: CHECK_QUORUM_TICKS,
            disk_hung_ticks: DISK_HUNG_TICKS,
            liveness_ticks: LIVENESS_TICKS,
            promotion_ticks: PROMOTION_TICKS,
            append_bytes_max: APPEND_BYTES_MAX,
            inflight_entries_max: INFLIGHT_ENTRIES_MAX,
            inflight_bytes_max: INFLIGHT_BYTES_MAX,
            window_entries_max: WINDOW_ENTRIES_MAX,
            window_bytes_max: WINDOW_BYTES_MAX,
            uncommitted_entries_max: UNCOMMITTED_ENTRIES_MAX,
            uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
            apply_entries_max: APPLY_ENTRIES_MAX,
            apply_bytes_max: APPLY_BYTES_MAX,
            apply_read_bytes_max: APPLY_READ_BYTES_MAX,
            persist_entries_max: PERSIST_ENTRIES_MAX,
            persist_bytes_max: PERSIST_BYTES_MAX,
        }
    }
}

/// The state that storage recovered at startup.
#[derive(Clone, Debug)]
pub struct Boot {
    /// All zero in a new directory.
    pub hard_state: HardState,
    /// The newest durable, intact snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// The configuration from the command line. The node uses it until the log or a snapshot
    /// provides a configuration. A joining node starts with no voters.
    pub configuration: Configuration,
    /// The first index on disk, or `last_index + 1` if the log is empty.
    pub first_index: Index,
    /// The last entry on disk; `first_index - 1` if there is none.
    pub last_index: Index,
    /// The index at which each term starts in the log on disk, in ascending order.
    pub runs: Vec<(Index, Term)>,
    /// The newest entries, as many as fit in the in-memory window.
    pub tail: Vec<Entry>,
    /// Every configuration entry on disk, ascending.
    pub configurations: Vec<(Index, Configuration)>,
    /// The commit index that was persisted as a hint.
    pub commit_index: Index,
    /// The last index that the state machine has applied: the snapshot's index, or 0.
    pub applied_index: Index,
    /// Synced data was lost. This node must not vote or count towards a quorum until it is healed.
    pub healing: bool,
}

impl Boot {
    /// Returns the state of a new directory.
    #[must_use]
    pub fn empty(configuration: Configuration) -> Self {
        Self {
            hard_state: HardState::default(),
            snapshot: None,
            configuration,
            first_index: Index(1),
            last_index: Index(0),
            runs: Vec::new(),
            tail: Vec::new(),
            configurations: Vec::new(),
            commit_index: Index(0),
            applied_index: Index(0),
            healing: false,
        }
    }
}
