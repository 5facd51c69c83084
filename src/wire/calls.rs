//! The static properties that a kind of request can have.

use crate::jobs::access::Right;

/// Which nodes can serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    /// Only the leader; other nodes redirect to it.
    Leader,
    /// Any node that knows a leader. The node gets a read index from that leader.
    Follower,
    /// Any node, from its own state.
    Anybody,
}

/// The channel in which a request waits for the Raft thread. Each channel has its own size limit,
/// so that one kind of load cannot starve another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Requests that add jobs.
    Proposals,
    /// Administrative writes. These writes may free capacity, so the node handles them before
    /// submits.
    Controls,
    /// Workers' requests.
    Reports,
    Reads,
}

/// The request is a write.
pub(super) const IS_WRITE: u8 = 1;
/// The request starts work, so a stopping node rejects it.
pub(super) const STARTS_WORK: u8 = 2;
/// The request is not idempotent.
pub(super) const NOT_IDEMPOTENT: u8 = 4;

/// The log records the caller's name.
pub(super) const RECORDS_CALLER: u8 = 8;

/// A row of the table of requests (`Request::call`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    pub kind: u8,
    /// The frame kind of a successful response.
    pub reply: u8,
    pub answered_by: AnsweredBy,
    pub lane: Lane,
    pub needs: Right,
    flags: u8,
    /// A verb phrase for error messages, such as "retry" or "change the rules of queue".
    pub words: &'static str,
}

pub(super) const fn define_call(
    (kind, reply): (u8, u8),
    answered_by: AnsweredBy,
    lane: Lane,
    needs: Right,
    flags: u8,
    words: &'static str,
) -> Call {
    Call { kind, reply, answered_by, lane, needs, flags, words }
}

impl Call {
    /// Returns whether this is a write. Only writes can have an unknown outcome (`wire-spec.md`
    /// §9).
    #[must_use]
    pub fn is_change(&self) -> bool {
        self.flags & IS_WRITE != 0
    }

    /// Returns whether a stopping node rejects this request. A stopping node still serves reports
    /// and plain reads.
    #[must_use]
    pub fn begins_work(&self) -> bool {
        self.flags & STARTS_WORK != 0
    }

    #[must_use]
    pub fn is_signed(&self) -> bool {
        self.flags & RECORDS_CALLER != 0
    }

    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        self.flags & NOT_IDEMPOTENT == 0
    }
}
