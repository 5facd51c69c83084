//! Raft's messages and persistent types: entries, votes and configurations.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::{ClusterId, DirId, Index, Level, NodeId, Term};

/// The kind of an entry. Raft interprets no-ops and configurations, and treats commands as opaque.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EntryKind {
    /// Empty: the first entry of a leader's term (Raft paper §8).
    Noop,
    /// A [`Configuration`], active from the moment it is appended.
    Configuration,
    /// A command for the state machine.
    Command,
}

/// One entry of the replicated log. Its data is encoded once, on the node that proposes it. The
/// same bytes are stored, sent and applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Starts at 1.
    pub index: Index,
    /// The term of the leader that appended the entry.
    pub term: Term,
    pub kind: EntryKind,
    /// Empty for a no-op; MessagePack otherwise.
    pub data: Bytes,
}

/// The per-entry overhead that counts towards byte limits, in addition to the entry's data.
pub const ENTRY_OVERHEAD_BYTES: usize = 32;

impl Entry {
    /// Returns the entry's size for byte limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.data.len() + ENTRY_OVERHEAD_BYTES
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    pub id: NodeId,
    /// `HOST:PORT`, for peers and clients.
    pub addr: String,
    /// `None` until the first leader has had contact with this voter. From then on, only this
    /// directory may vote under this id, because another directory lacks the earlier votes.
    pub dir: Option<DirId>,
}

/// A member that receives the log but does not vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Learner {
    pub id: NodeId,
    /// `HOST:PORT`, for peers and clients.
    pub addr: String,
    pub dir: DirId,
    /// An observer is never promoted to voter.
    pub is_observer: bool,
}

/// A removed member, or a member's former directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retired {
    pub id: NodeId,
    /// `None` if it was never recorded.
    pub dir: Option<DirId>,
    /// True if another directory replaced this one, and false if the id was removed.
    pub is_replaced: bool,
}

/// The cluster's members and level. It is stored as a log entry and in every snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// Unknown (all zero) until the first leader generates it.
    pub cluster: ClusterId,
    /// The 1 to 7 voters, in ascending order of id, without duplicates.
    pub voters: Vec<Voter>,
    /// The feature level that all voters support. It never decreases.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
    /// Whether an operator has blocked increases of the level.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
    /// The non-voting members, ordered by id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub learners: Vec<Learner>,
    /// The most recently retired members, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<Retired>,
    /// The highest id of any removed member that was dropped from `retired`. New members get higher
    /// ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_floor: Option<NodeId>,
}

/// The state that must be durable before any message refers to it (Raft paper, Figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: Term,
    /// The candidate that received this node's vote in `term`.
    pub vote: Option<NodeId>,
}

/// Describes a snapshot, which covers the log up to and including one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The index of the last entry in the snapshot.
    pub index: Index,
    /// Term of that entry.
    pub term: Term,
    /// The configuration that was active at that entry, and is therefore committed.
    pub configuration: Configuration,
}

/// A message between two nodes. `term` is normally the sender's current term. In
/// [`Message::PreVote`], `term` is the term of the proposed election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would grant a vote, without side effects (Ongaro thesis §9.6).
    PreVote {
        /// The term in which the sender would campaign: its current term plus one.
        term: Term,
        last_index: Index,
        last_term: Term,
    },
    /// The response to [`Message::PreVote`]. A separate variant ensures that it never counts as a
    /// vote.
    PreVoteReply {
        /// The requested term if the pre-vote is granted; otherwise the voter's own term.
        term: Term,
        granted: bool,
    },
    /// `RequestVote` (Raft paper §5.2).
    Vote {
        term: Term,
        last_index: Index,
        last_term: Term,
        /// The old leader requested this election ([`Message::TimeoutNow`]), so a voter may grant
        /// its vote even though it has a live leader.
        transfer: bool,
    },
    VoteReply {
        /// The voter's term, after handling the request.
        term: Term,
        granted: bool,
    },
    /// `AppendEntries` (Raft paper §5.3). Without entries, it is a heartbeat or a probe.
    AppendEntries {
        term: Term,
        /// The entry just before `entries`.
        prev_index: Index,
        prev_term: Term,
        /// Entries that follow `prev_index` without a gap.
        entries: Vec<Entry>,
        commit_index: Index,
        /// The leader's replication session with this follower. The follower echoes it, so that the
        /// leader can ignore responses to an earlier session.
        session: u64,
        /// The leader's newest round of leadership confirmation, which increases within a term. The
        /// follower echoes it.
        round: u64,
    },
    /// The response to [`Message::AppendEntries`]. The follower sends it once the reported state is
    /// durable.
    AppendReply {
        term: Term,
        outcome: AppendOutcome,
        /// From the request.
        session: u64,
        /// From the request.
        round: u64,
        /// Set while the follower is healing. The outcome is then accurate, but must not count
        /// towards a quorum. The value identifies the follower's process, and changes when the
        /// follower restarts.
        healing: Option<u64>,
    },
    /// Offers a snapshot, whose chunks are sent on a separate channel (Raft paper §7).
    InstallSnapshot { term: Term, meta: SnapshotMeta },
    /// Transfers leadership: the receiver campaigns immediately, without a pre-vote (Ongaro thesis
    /// §3.10).
    TimeoutNow { term: Term },
    /// A follower requests a read index from its leader (Ongaro thesis §6.4). For a healing
    /// follower, the leader commits a new entry and returns that entry's index.
    ReadIndex {
        term: Term,
        /// Chosen by the follower. The leader only echoes it.
        token: u64,
        healing: bool,
    },
    ReadIndexReply {
        term: Term,
        /// From the request.
        token: u64,
        /// A commit index that the leader confirmed after it received the request. `None` if the
        /// sender is not the leader.
        index: Option<Index>,
    },
}

/// The result of an `AppendEntries`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AppendOutcome {
    /// The follower's log is durable and matches the leader's up to `match_index`.
    Accepted {
        /// The last entry that is durable and known to match the leader's log.
        match_index: Index,
    },
    /// The entry at `prev_index` is missing or has another term.
    Rejected {
        /// Copied from the request, so that the leader can recognize a stale rejection.
        prev_index: Index,
        /// The largest index at which the follower's log could still match. For a short log, this
        /// is the last index. After a conflict, it is the index just before the conflicting term
        /// starts.
        hint_index: Index,
        /// The follower's term at `hint_index`.
        hint_term: Term,
    },
}

impl Message {
    #[must_use]
    pub fn term(&self) -> Term {
        match self {
            Self::PreVote { term, .. }
            | Self::PreVoteReply { term, .. }
            | Self::Vote { term, .. }
            | Self::VoteReply { term, .. }
            | Self::AppendEntries { term, .. }
            | Self::AppendReply { term, .. }
            | Self::InstallSnapshot { term, .. }
            | Self::TimeoutNow { term }
            | Self::ReadIndex { term, .. }
            | Self::ReadIndexReply { term, .. } => *term,
        }
    }
}
