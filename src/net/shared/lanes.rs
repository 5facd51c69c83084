//! Roles that only one connection may hold at a time.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use async_std::channel;

use crate::net::output_relay::OutputRelay;
use crate::net::peer::arrivals::PartialReads;
use crate::net::peer::round_trips::RoundTrips;
use crate::types::{DirId, NodeId};

/// A role that only one connection may hold at a time. The newest one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// The incoming Raft link from that node and directory.
    Raft(NodeId, DirId),
    /// The snapshot being received, from any node.
    Receiving,
    /// The snapshot being sent to that node.
    Sending(NodeId),
}

/// The connection that holds each lane. A node that redials has lost its previous connection, even
/// if the kernel has not noticed. The old connection must not deliver messages after the new
/// connection starts.
///
/// Each worker's poll for reads of its output is such a role too.
#[derive(Debug, Default)]
pub struct Lanes {
    active: Mutex<BTreeMap<Lane, channel::Sender<()>>>,
    output_relay: OutputRelay,
    /// What the receiving lanes have received of their next messages.
    pub(in crate::net) arrivals: PartialReads,
    pub(in crate::net) round_trips: RoundTrips,
}

impl Lanes {
    pub(in crate::net) fn output_relay(&self) -> &OutputRelay {
        &self.output_relay
    }

    fn lock_active(&self) -> MutexGuard<'_, BTreeMap<Lane, channel::Sender<()>>> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes over a lane. The returned channel closes when the lane is cancelled or has a new
    /// holder.
    #[must_use]
    pub fn take(&self, lane: Lane) -> channel::Receiver<()> {
        let (holder, taken_away) = channel::bounded(1);
        if let Some(former) = self.lock_active().insert(lane, holder) {
            former.close();
        }
        taken_away
    }

    /// Cancels the connection that holds a lane. Unlike a takeover, this sends the holder a
    /// message.
    pub fn end(&self, lane: Lane) {
        if let Some(holder) = self.lock_active().remove(&lane)
            && holder.try_send(()).is_err()
        {
            log::debug!("{lane:?} had already ended");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_can_distinguish_being_replaced_from_being_closed() {
        let lanes = Lanes::default();
        let former = lanes.take(Lane::Receiving);
        let newer = lanes.take(Lane::Receiving);
        assert!(matches!(former.try_recv(), Err(channel::TryRecvError::Closed)));
        assert!(matches!(newer.try_recv(), Err(channel::TryRecvError::Empty)));
        lanes.end(Lane::Receiving);
        assert_eq!(newer.try_recv(), Ok(()));
    }
}
