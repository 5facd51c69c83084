//! Counts the bytes that have arrived from each peer but are no complete message yet. This node
//! reports them, so that a leader can tell a slow link from a stalled one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::types::NodeId;
use crate::wire::peer::condition::Links;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::net) enum Source {
    /// The Raft link from this node.
    Link(NodeId),
    Snapshot,
}

/// The counts of all connections that are waiting for more bytes.
#[derive(Clone, Debug, Default)]
pub(in crate::net) struct Arrivals(Arc<Mutex<BTreeMap<Source, u64>>>);

impl Arrivals {
    pub(in crate::net) fn counter(&self, source: Source) -> Counter {
        Counter { arrivals: self.clone(), source, bytes: None }
    }

    pub(in crate::net) fn add_to(&self, links: &mut Links) {
        for (source, bytes) in self.counts().iter() {
            match source {
                Source::Link(from) => links.partial_bytes.push((*from, *bytes)),
                Source::Snapshot => links.snapshot_bytes = Some(*bytes),
            }
        }
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<Source, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One connection's count, which ends when the counter is dropped.
#[derive(Debug)]
pub(in crate::net) struct Counter {
    arrivals: Arrivals,
    source: Source,
    bytes: Option<u64>,
}

impl Counter {
    /// Takes the lock only for a change, so messages that arrive whole cost nothing.
    pub(in crate::net) fn set(&mut self, bytes: Option<u64>) {
        if std::mem::replace(&mut self.bytes, bytes) == bytes {
            return;
        }
        match bytes {
            Some(bytes) => self.arrivals.counts().insert(self.source, bytes),
            None => self.arrivals.counts().remove(&self.source),
        };
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        self.set(None);
    }
}
