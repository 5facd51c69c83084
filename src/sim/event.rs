//! The simulator's events and their queue.

use std::collections::BTreeMap;

use crate::jobs::access::TokenId;
use crate::raft::effects::ReadLog;
use crate::replica::capacity::disk::Cleanup;
use crate::sim::actors::Actor;
use crate::types::{DirId, Index, NodeId};
use crate::wire::message::{Reply, Request};
use crate::wire::peer::PeerMessage;
use crate::wire::peer::condition::Condition;

/// Identifies a request that awaits a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Requester {
    pub(super) caller: Caller,
    pub(super) corr: u64,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// An actor that needs no credential.
    Actor(Actor),
    /// The token user. The value is the credential of the request's connection.
    TokenUser(Option<TokenId>),
    /// The client that runs during a lasting condition or a scenario.
    Submitter,
    /// That client, with this credential.
    SubmitterWith(Option<TokenId>),
}

impl Requester {
    pub(super) fn credential(&self) -> Option<TokenId> {
        match self.caller {
            Caller::Actor(_) | Caller::Submitter => None,
            Caller::TokenUser(credential) | Caller::SubmitterWith(credential) => credential,
        }
    }
}

/// An event. Events from an earlier `life` (run of the node's process) are ignored.
#[derive(Debug)]
pub(super) enum EventKind {
    Tick {
        node: NodeId,
        life: u64,
    },
    /// A node dials another, and redials after a pause if there is no response.
    Dial {
        from: NodeId,
        life: u64,
        to: NodeId,
        pause_ms: u64,
    },
    Message {
        from: NodeId,
        /// The sender's node id and directory.
        name: NodeId,
        dir: DirId,
        to: NodeId,
        /// The data directory that the sender expects the recipient to have.
        to_dir: DirId,
        message: Box<PeerMessage>,
    },
    Condition {
        name: NodeId,
        dir: DirId,
        to: NodeId,
        condition: Box<Condition>,
    },
    /// The data that waits on the links moves on.
    Transmit,
    PeerLost {
        node: NodeId,
        lost: NodeId,
    },
    Synced {
        node: NodeId,
        life: u64,
        seq: u64,
    },
    Read {
        node: NodeId,
        life: u64,
        read: ReadLog,
    },
    SnapshotWritten {
        node: NodeId,
        life: u64,
    },
    Release {
        node: NodeId,
        life: u64,
        up_to: Index,
    },
    Clean {
        node: NodeId,
        life: u64,
        cleanup: Cleanup,
    },
    Prepare {
        node: NodeId,
        life: u64,
    },
    Bulk {
        from: NodeId,
        to: NodeId,
        token: u64,
        step: TransferStep,
    },
    SnapshotEnded {
        from: NodeId,
        life: u64,
        to: NodeId,
        outcome: Option<Index>,
    },
    Request {
        to: NodeId,
        request: Box<Request>,
        requester: Requester,
    },
    Response {
        requester: Requester,
        reply: Box<Reply>,
    },
    Actors,
    Operator,
    Start(NodeId),
    /// Returns the old disks to nodes that have new disks. A stale event is ignored.
    OldDisks(u64),
    /// Cuts a node's power if it is still healing.
    Relapse {
        node: NodeId,
        life: u64,
    },
    /// A node transfers its leadership during a graceful stop, after draining its worker.
    HandOver(NodeId),
    /// That node's process exits.
    Exit {
        node: NodeId,
        life: u64,
    },
    Fault(usize),
    /// The fault phase of a round ends.
    Heal,
    /// Checks whether the healed world has settled.
    Settle,
}

/// The next step of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransferStep {
    Connect,
    NoVerdict,
    Chunk,
    Finish,
    Done,
}

/// Pending events, ordered by time and then by insertion.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The key is the event's time and its sequence number.
    events: BTreeMap<(u64, u64), EventKind>,
    order: u64,
}

impl Queue {
    pub(super) fn schedule(&mut self, at: u64, what: EventKind) {
        self.order += 1;
        self.events.insert((at, self.order), what);
    }

    pub(super) fn pop(&mut self) -> Option<(u64, EventKind)> {
        self.events.pop_first().map(|((at, _), what)| (at, what))
    }

    pub(super) fn next_event_at(&self) -> Option<u64> {
        self.events.first_key_value().map(|((at, _), _)| *at)
    }

    /// Returns the number of events ever scheduled.
    pub(super) fn total_scheduled(&self) -> u64 {
        self.order
    }
}
