//! Counts the bytes that have arrived from each peer but are no complete message yet. This node
//! reports them, so that a leader can tell a slow link from a stalled one. They also show a
//! follower that its leader is alive.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::clock;
use crate::types::{NodeId, Ticks};
use crate::wire::peer::condition::Links;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::net) enum Source {
    /// The Raft link from this node.
    Link(NodeId),
    Snapshot,
}

/// The counts of all connections that are waiting for more bytes.
#[derive(Clone, Debug, Default)]
pub(in crate::net) struct PartialReads(Arc<Mutex<BTreeMap<Source, Count>>>);

#[derive(Clone, Copy, Debug)]
struct Count {
    bytes: u64,
    changed_at: Ticks,
}

impl PartialReads {
    pub(in crate::net) fn new_byte_counter(&self, source: Source) -> Counter {
        Counter { arrivals: self.clone(), source, bytes: None }
    }

    pub(in crate::net) fn add_partial_bytes_to_report(&self, links: &mut Links) {
        for (source, Count { bytes, .. }) in self.lock_counts().iter() {
            match source {
                Source::Link(from) => links.partial_bytes.push((*from, *bytes)),
                Source::Snapshot => links.snapshot_bytes = Some(*bytes),
            }
        }
    }

    /// Returns when the latest bytes of an incomplete message arrived from a node.
    pub(in crate::net) fn last_partial_arrival_from(&self, id: NodeId) -> Option<Ticks> {
        self.lock_counts().get(&Source::Link(id)).map(|count| count.changed_at)
    }

    fn lock_counts(&self) -> MutexGuard<'_, BTreeMap<Source, Count>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One connection's count, which ends when the counter is dropped.
#[derive(Debug)]
pub(in crate::net) struct Counter {
    arrivals: PartialReads,
    source: Source,
    bytes: Option<u64>,
}

impl Counter {
    /// Takes the lock only for a change, so messages that arrive whole cost nothing.
    pub(in crate::net) fn set_partial_bytes(&mut self, bytes: Option<u64>) {
        if std::mem::replace(&mut self.bytes, bytes) == bytes {
            return;
        }
        match bytes.map(|bytes| Count { bytes, changed_at: clock::ticks() }) {
            Some(count) => self.arrivals.lock_counts().insert(self.source, count),
            None => self.arrivals.lock_counts().remove(&self.source),
        };
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        self.set_partial_bytes(None);
    }
}
