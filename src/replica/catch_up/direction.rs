//! The result of the leader's decision about one follower, and its form for Raft.

use std::fmt;

use crate::raft::PAUSED;
use crate::types::Index;

/// The `snapshot_min` of a follower that needs no snapshot.
const NO_SNAPSHOT: Index = Index(0);

/// No snapshot includes this entry, so a follower that waits for one gets nothing.
const NO_FILE: Index = Index(u64::MAX);

/// What a follower gets until the next decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Log {
        up_to: Index,
    },
    /// The newest file, once it includes this entry. Later entries wait for another decision.
    Snapshot {
        includes: Index,
        stays_paused: bool,
    },
    /// Only heartbeats.
    Wait(Wait),
}

/// Why a follower gets only heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    FullDisk,
    Report,
    OtherVoters,
    UnappliedEntries,
    Room,
    File,
}

impl Direction {
    pub(super) fn wait(self) -> Option<Wait> {
        match self {
            Self::Wait(wait) => Some(wait),
            Self::Log { .. } | Self::Snapshot { .. } => None,
        }
    }

    /// Returns the `send_limit` and the `snapshot_min` of `Raft::direct_replication`.
    pub(super) fn to_indexes(self, can_use_log: bool) -> (Index, Index) {
        match self {
            Self::Log { up_to } => (up_to, NO_SNAPSHOT),
            Self::Snapshot { includes, stays_paused: false } => (includes, includes),
            Self::Snapshot { includes, stays_paused: true } => (PAUSED, includes),
            Self::Wait(_) if can_use_log => (PAUSED, NO_SNAPSHOT),
            Self::Wait(_) => (PAUSED, NO_FILE),
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FullDisk => "its disk is full, and the others form a majority",
            Self::Report => "it has not reported its current free space",
            Self::OtherVoters => "its disk is full, and the other voters may still respond",
            Self::UnappliedEntries => "the size of the state depends on unapplied entries",
            Self::Room => "it has no room to catch up",
            Self::File => "this node has no snapshot for it",
        })
    }
}
