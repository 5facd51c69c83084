//! The inputs and outputs of a replica's turn, as plain values.

use crate::jobs::job::NewJob;
use crate::queue::machine::Machine;
use crate::queue::payload_store::InEntry;
use crate::raft::core::{LogGone, SendError};
use crate::raft::effects::{Offer, Persist, ReadLog, SendSnapshot};
use crate::raft::message::{Entry, SnapshotMeta};
use crate::replica::capacity::disk::DiskSpace;
use crate::replica::capacity::memory::Memory;
use crate::replica::membership::bootstrap::Met;
use crate::replica::view::{Answer, Notice, View};
use crate::types::{DirId, Incarnation, Index, Millis, NodeId, Term, Ticks, WorkerId};
use crate::wire::message::Request;
use crate::wire::peer::PeerMessage;

/// The time at the start of a turn. A replica reads no other clock.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// Monotonic time since the node started.
    pub now: Ticks,
    /// The wall clock, which may be wrong.
    pub wall: Millis,
}

/// An event since the last turn. `W` identifies the caller that waits for a response.
#[derive(Debug)]
pub enum Input<W> {
    /// A batch is durable.
    Persisted {
        seq: u64,
    },
    /// Entries read from the log on disk.
    LogRead {
        token: u64,
        /// The entries. If they were deleted, the error has the first index that is still on disk.
        result: Result<Vec<Entry>, LogGone>,
    },
    /// The log on disk now starts at this index.
    Released {
        first_index: Index,
    },
    /// A snapshot file is durable.
    SnapshotWritten {
        meta: SnapshotMeta,
        bytes: u64,
    },
    Peer {
        from: NodeId,
        dir: DirId,
        message: PeerMessage,
    },
    /// A peer described its log in the handshake. This node needs the description only until it
    /// knows of a cluster.
    Met {
        who: NodeId,
        met: Met,
    },
    /// The link to a peer broke.
    PeerLost(NodeId),
    /// A peer offers a snapshot.
    SnapshotOffered {
        from: NodeId,
        dir: DirId,
        term: Term,
        meta: SnapshotMeta,
    },
    /// A peer's snapshot is durable and decoded.
    SnapshotReceived {
        from: NodeId,
        meta: SnapshotMeta,
        bytes: u64,
        machine: Box<Machine>,
    },
    /// A snapshot transfer has finished or failed.
    SnapshotSent {
        to: NodeId,
        outcome: Result<Index, SendError>,
    },
    Request {
        request: Request,
        waiter: W,
        arrived: Ticks,
    },
    /// Submits that arrived together.
    Submits {
        jobs: Vec<(NewJob, W)>,
        arrived: Ticks,
    },
    /// The built-in worker has started a new incarnation.
    LocalWorker {
        worker: WorkerId,
        incarnation: Incarnation,
    },
    Memory(Memory),
    Disk(DiskSpace),
    /// A peer reports a memory shortage.
    PeerShort(NodeId),
    /// A request for this node's local status.
    Look {
        waiter: W,
    },
    /// Stop accepting work, and transfer leadership if possible.
    Stop,
}

/// The I/O that a turn requests. The caller performs the I/O in the following order. Disk writes
/// come first, because they run in the background. Network messages come next, and responses last.
#[must_use]
#[derive(Debug)]
pub struct Output<W> {
    /// One batch to write and sync.
    pub persist: Option<Persist>,
    pub send: Vec<(NodeId, PeerMessage)>,
    pub read_log: Vec<ReadLog>,
    /// An image to write as a snapshot.
    pub write_snapshot: Option<(SnapshotMeta, Machine)>,
    /// Large payloads of applied entries, which can now be evicted from memory.
    pub payloads: Vec<InEntry>,
    /// Entries up to this index may be deleted, because a durable snapshot covers them.
    pub release: Option<Index>,
    /// The followers that need the newest snapshot.
    pub send_snapshot: Vec<SendSnapshot>,
    pub abort_snapshots: Vec<NodeId>,
    /// Decisions on offered snapshots, each with its sender and last index.
    pub offers: Vec<(NodeId, Index, Offer)>,
    pub answers: Vec<(W, Answer)>,
    /// Notifications for the built-in worker.
    pub notices: Vec<Notice>,
    /// The view, if it has changed.
    pub view: Option<View>,
    /// Images to drop on another thread, because freeing a large image would block the turn.
    pub discard: Vec<Machine>,
    /// Work remains, so run another turn without waiting for input.
    pub again: bool,
    /// The log has an entry from a newer version. The node must exit with this message, and discard
    /// the rest of this output.
    pub unknown: Option<String>,
}

impl<W> Default for Output<W> {
    fn default() -> Self {
        Self {
            persist: None,
            send: Vec::new(),
            read_log: Vec::new(),
            write_snapshot: None,
            payloads: Vec::new(),
            release: None,
            send_snapshot: Vec::new(),
            abort_snapshots: Vec::new(),
            offers: Vec::new(),
            answers: Vec::new(),
            notices: Vec::new(),
            view: None,
            discard: Vec::new(),
            again: false,
            unknown: None,
        }
    }
}
