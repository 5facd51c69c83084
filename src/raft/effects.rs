//! The I/O that one turn of Raft requests, in execution order.

use crate::raft::configuration;
use crate::raft::message::{Entry, EntryKind, HardState, Message, SnapshotMeta};
use crate::types::{Index, Level, NodeId, Term};

/// Everything that a turn produced. The caller must handle the fields in order. The caller first
/// passes `persist` to the disk, which writes in the background. The caller then sends messages,
/// applies entries and responds to requests.
///
/// If a message depends on state that is not durable yet, the core holds the message back. The core
/// emits the message after [`crate::raft::core::Raft::persisted`] reports the batch.
#[must_use]
#[derive(Clone, Debug, Default)]
pub struct Effects {
    /// One batch to write and sync; at most one is outstanding at any time.
    pub persist: Option<Persist>,
    /// Messages that may be sent now.
    pub send: Vec<(NodeId, Message)>,
    /// Committed entries to apply, without a gap, in order.
    pub apply: Vec<Entry>,
    /// Reads to serve once their index is applied.
    pub reads: Vec<ReadReady>,
    /// Disk reads to start. Report each result with one call of
    /// [`crate::raft::core::Raft::log_read`].
    pub read_log: Vec<ReadLog>,
    /// Snapshot transfers to start or restart. Report the end of each transfer with
    /// [`crate::raft::core::Raft::snapshot_sent`].
    pub send_snapshot: Vec<SendSnapshot>,
    /// Transfers to abort, because the term has changed or the follower no longer needs a snapshot.
    pub abort_snapshots: Vec<NodeId>,
    /// Responses to snapshot offers, to be sent on the snapshot channel. Each response includes the
    /// offer's sender and index.
    pub offers: Vec<(NodeId, Index, Offer)>,
    /// A received snapshot that replaces the log and the state machine. Restore it before anything
    /// in `apply`. Its [`Persist::reset`] is in this turn's batch or a later one.
    pub install: Option<SnapshotMeta>,
}

impl Effects {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Self {
            persist,
            send,
            apply,
            reads,
            read_log,
            send_snapshot,
            abort_snapshots,
            offers,
            install,
        } = self;
        persist.is_none()
            && install.is_none()
            && send.is_empty()
            && apply.is_empty()
            && reads.is_empty()
            && read_log.is_empty()
            && send_snapshot.is_empty()
            && abort_snapshots.is_empty()
            && offers.is_empty()
    }
}

/// One batch for the disk: one record, one sync. Everything in it becomes durable together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Persist {
    /// Increases by one with each batch, and is passed to [`crate::raft::core::Raft::persisted`].
    pub seq: u64,
    /// Term and vote, when they changed.
    pub hard_state: Option<HardState>,
    /// Discard the whole log, and restart it after this snapshot, whose file is already durable.
    pub reset: Option<SnapshotMeta>,
    /// Entries to append. A new entry replaces all existing entries at or after its index.
    pub entries: Vec<Entry>,
    /// The commit index, which is stored as a hint for the next startup.
    pub commit_index: Index,
    /// This node has healed. Storage must first sync the rest of the batch, and then durably clear
    /// the healing mark. The batch counts as persisted only after both steps.
    pub healed: bool,
}

impl Persist {
    /// Returns the highest level in the batch. Storage records the level before it writes the
    /// batch, so that older versions refuse to start.
    #[must_use]
    pub fn level(&self) -> Level {
        let reset = self.reset.iter().map(|meta| meta.configuration.level);
        let is_configuration = |entry: &&Entry| entry.kind == EntryKind::Configuration;
        let decoded = |entry: &Entry| configuration::decode(&entry.data).map(|it| it.level).ok();
        let entries = self.entries.iter().filter(is_configuration).filter_map(decoded);
        reset.chain(entries).max().unwrap_or_default()
    }
}

/// A read that may be served as soon as `index` is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadReady {
    /// The caller's token from [`crate::raft::core::Raft::read`].
    pub token: u64,
    /// `None` if no leader confirmed the read. It may be retried.
    pub index: Option<Index>,
}

/// A read of entries that are on disk and no longer in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLog {
    /// Identifies the read in its result.
    pub token: u64,
    pub from: Index,
    /// Inclusive.
    pub to: Index,
    /// Stop after this many bytes of data, but return at least one entry.
    pub bytes_max: usize,
}

/// A request to send a snapshot to a follower, in place of the entries that it lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendSnapshot {
    pub to: NodeId,
    /// The leader's term, for the offer.
    pub term: Term,
    /// The snapshot must reach at least this index.
    pub index_min: Index,
}

/// A follower's response to a snapshot offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Offer {
    /// The follower needs the snapshot.
    Wanted,
    /// The follower has already committed everything in the snapshot.
    Held,
    /// The offer's term is stale. The value is the follower's current term.
    Stale(Term),
}
