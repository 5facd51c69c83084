//! The core's status and error types.

use crate::types::{Index, NodeId, Term};

/// A node's role (Raft paper, Figure 4; for the pre-candidate, Ongaro thesis §9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    Follower,
    /// Collects pre-votes before it starts an election.
    PreCandidate,
    Candidate,
    Leader,
}

/// How a leader replicates to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// The leader sends one probe at a time, until the match index is known.
    Probe,
    Replicate,
    Snapshot,
}

/// One other member, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub id: NodeId,
    /// Meaningful only on a leader.
    pub state: PeerState,
    /// The last entry known to be durable on the peer. Meaningful only on a leader.
    pub match_index: Index,
    /// Meaningful only on a leader.
    pub next_index: Index,
    /// A message arrived within the liveness window. A follower gets messages only from its leader.
    pub is_alive: bool,
    /// `None` if no message has ever arrived.
    pub ticks_since_heard: Option<u64>,
    /// Only a leader knows this, from the peer's responses.
    pub is_healing: bool,
}

/// The progress of a healing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealingStatus {
    /// The number of other voters.
    pub others: usize,
    /// The number of other voters that are intact and have responded recently.
    pub whole: usize,
    /// How many intact voters healing needs.
    pub needed: usize,
    /// The index that this node must reach, once its leader has sent it.
    pub goal: Option<Index>,
    /// Whether the node has gone a minute without a leader and with too few intact peers.
    pub is_hopeless: bool,
}

/// The reasons why a node cannot bootstrap a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundingStatus {
    /// The peers that this node has had no contact with yet.
    pub unheard: Vec<NodeId>,
    /// The peers that know of an existing cluster.
    pub members: Vec<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub id: NodeId,
    pub role: Role,
    pub term: Term,
    pub vote: Option<NodeId>,
    /// The leader of this term, if known. It may be this node.
    pub leader: Option<NodeId>,
    pub commit_index: Index,
    /// The last entry passed to the state machine.
    pub applied_index: Index,
    /// The last entry that is durable here.
    pub durable_index: Index,
    pub last_index: Index,
    /// The first entry on disk.
    pub first_index: Index,
    /// The first entry whose body is in memory.
    pub window_first_index: Index,
    pub window_entries: usize,
    pub window_bytes: usize,
    /// The last entry of the newest durable snapshot; 0 if there is none.
    pub snapshot_index: Index,
    /// Proposals that this leader accepted and has not committed.
    pub uncommitted_entries: usize,
    pub uncommitted_bytes: usize,
    /// The target of a leadership transfer.
    pub transferring: Option<NodeId>,
    /// This leader has committed an entry of its own term, so it may serve reads.
    pub own_term_committed: bool,
    /// Invalid messages ignored since the start.
    pub refused_messages: u64,
    /// `None` if this node is intact.
    pub healing: Option<HealingStatus>,
    /// The other members, in the order of their ids.
    pub peers: Vec<PeerStatus>,
}

/// Why a proposal was rejected. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("not the leader")]
    NotLeader,
    #[error("too many entries are waiting to be committed")]
    Overfull,
    #[error("leadership is being transferred")]
    Transferring,
    /// Voters change one at a time, and only after the leader has committed an entry of its term.
    #[error("the leader was only just elected, or another membership change is not committed yet")]
    Reconfiguring,
}

/// Why a leadership transfer was not started. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    #[error("not the leader")]
    NotLeader,
    #[error("leadership is already being transferred to another node")]
    Transferring,
    /// The target must be a voter other than this node. If no target is given, another voter must
    /// be alive.
    #[error("no voter to transfer leadership to")]
    NoTarget,
}

/// The requested entries are no longer on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogGone {
    /// The first entry still on disk.
    pub first_index: Index,
}

/// A snapshot transfer failed. It is retried after a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendError;
