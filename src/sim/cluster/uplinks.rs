//! Links on which data has to wait: a node's uplink has a limited bandwidth, which its busy
//! connections share equally, and a link may stall on large messages.

use std::collections::{BTreeMap, VecDeque};

use crate::sim::event::EventKind;
use crate::sim::world::World;
use crate::types::{NodeId, TICK_MS, Ticks};
use crate::wire::peer::condition::Links;

/// A stalling link passes only this much of a message.
pub(in crate::sim) const MTU_BYTES: u64 = 1400;

/// The interval at which waiting data moves.
const STEP_MS: u64 = 10;

/// A real link breaks when its data has been unacknowledged for this long.
const UNACKED_MS_MAX: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Connection {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// A snapshot has its own connection.
    pub(super) is_bulk: bool,
}

#[derive(Debug, Default)]
pub(in crate::sim) struct Uplinks {
    /// The directions in which large messages stall, with everything behind them.
    pub(in crate::sim) stalling: Vec<(NodeId, NodeId)>,
    /// Whether a stalled link breaks. It does not if a proxy acknowledges the data.
    pub(in crate::sim) do_stalls_break: bool,
    /// The bytes per second that a connection to each of these nodes carries at most.
    pub(in crate::sim) downlinks: BTreeMap<NodeId, u64>,
    /// Only connections with waiting data have a queue.
    queues: BTreeMap<Connection, Queue>,
    is_step_due: bool,
}

#[derive(Debug, Default)]
struct Queue {
    /// The size of each message, and its arrival.
    messages: VecDeque<(u64, EventKind)>,
    /// How much of the first message has arrived.
    sent_bytes: u64,
    /// For a chunk, its place in the snapshot.
    offset: u64,
    stalled_ms: u64,
}

impl Uplinks {
    /// Returns how many bytes a connection could send in one step, if the uplink were unlimited.
    fn sendable_bytes(&self, link: Connection, queue: &Queue) -> u64 {
        let stalls = self.stalling.contains(&(link.from, link.to));
        let mut bytes = 0;
        for (size, _) in &queue.messages {
            if stalls && *size > MTU_BYTES {
                bytes += MTU_BYTES;
                break;
            }
            bytes += size;
        }
        let most = self.downlinks.get(&link.to).map_or(u64::MAX, |rate| rate * STEP_MS / 1000);
        bytes.saturating_sub(queue.sent_bytes).min(most)
    }

    /// Divides each node's `step_bytes` among its connections. What one leaves, the others get.
    fn divide_bandwidth(&self, step_bytes: u64) -> Vec<(Connection, u64)> {
        let mut shares: Vec<_> = self
            .queues
            .iter()
            .map(|(link, queue)| (*link, self.sendable_bytes(*link, queue)))
            .collect();
        for of_node in shares.chunk_by_mut(|one, other| one.0.from == other.0.from) {
            let (mut left, mut count) = (step_bytes, of_node.len() as u64);
            of_node.sort_unstable_by_key(|(link, demand)| (*demand, *link));
            for (_, bytes) in of_node {
                *bytes = (left / count).min(*bytes);
                (left, count) = (left - *bytes, count - 1);
            }
        }
        shares
    }
}

impl World {
    /// Schedules the arrival of `bytes` after `latency_ms`, or queues them if the link is limited.
    /// `offset` is the place of a snapshot chunk.
    pub(super) fn transmit(
        &mut self,
        link: Connection,
        (offset, bytes): (u64, u64),
        latency_ms: u64,
        arrival: EventKind,
    ) {
        let stalls = bytes > MTU_BYTES && self.uplinks.stalling.contains(&(link.from, link.to));
        let is_limited = bytes > 0 && self.network.bandwidth.value_at(self.now).is_some();
        if link.is_bulk {
            // A transfer sends one chunk at a time, so a waiting one belongs to an earlier
            // transfer.
            self.uplinks.queues.remove(&link);
        }
        if !stalls && !is_limited && !self.uplinks.queues.contains_key(&link) {
            return self.schedule_after(latency_ms, arrival);
        }
        let queue = self.uplinks.queues.entry(link).or_default();
        queue.messages.push_back((bytes, arrival));
        queue.offset = offset;
        if !std::mem::replace(&mut self.uplinks.is_step_due, true) {
            self.schedule_after(STEP_MS, EventKind::Transmit);
        }
    }

    /// Moves the waiting data by one step.
    pub(in crate::sim) fn transmit_queued_data(&mut self) {
        let bandwidth = self.network.bandwidth.value_at(self.now);
        let step_bytes = bandwidth.map_or(u64::MAX, |rate| rate * STEP_MS / 1000);
        for (link, bytes) in self.uplinks.divide_bandwidth(step_bytes) {
            let Some(mut queue) = self.uplinks.queues.remove(&link) else { continue };
            // The connection of a stopped node uses no more bandwidth.
            let is_closed = self.replica(link.from).is_none() || self.replica(link.to).is_none();
            queue.sent_bytes = if is_closed { u64::MAX } else { queue.sent_bytes + bytes };
            queue.stalled_ms = if bytes == 0 { queue.stalled_ms + STEP_MS } else { 0 };
            while let Some((size, arrival)) =
                queue.messages.pop_front_if(|(size, _)| *size <= queue.sent_bytes)
            {
                queue.sent_bytes -= size;
                let latency_ms = self.network.random_latency_ms(self.now);
                self.schedule_after(latency_ms, arrival);
            }
            if self.uplinks.do_stalls_break && !link.is_bulk && queue.stalled_ms >= UNACKED_MS_MAX {
                self.schedule_after(
                    1,
                    EventKind::PeerLost { node: link.from, lost: self.node_id_on_host(link.to) },
                );
            } else if !queue.messages.is_empty() {
                self.uplinks.queues.insert(link, queue);
            }
        }
        self.uplinks.is_step_due = !self.uplinks.queues.is_empty();
        if self.uplinks.is_step_due {
            self.schedule_after(STEP_MS, EventKind::Transmit);
        }
    }

    /// Tells a node about the incomplete messages that have just advanced.
    pub(super) fn notify_of_partly_received_messages(&mut self, id: NodeId) {
        let is_incomplete = |(link, queue): &(&Connection, &Queue)| {
            link.to == id && !link.is_bulk && queue.sent_bytes > 0
        };
        let queues = self.uplinks.queues.iter().filter(is_incomplete);
        let ages: Vec<_> =
            queues.map(|(link, it)| (self.node_id_on_host(link.from), it.stalled_ms)).collect();
        let now = self.now;
        let Some(node) = self.node_mut(id) else { return };
        let ticks = node.uptime_ticks(now);
        let Some(replica) = &mut node.replica else { return };
        for (from, age_ms) in ages {
            replica.count_partial_message_as_contact(
                from,
                Ticks(ticks.0.saturating_sub(age_ms / TICK_MS)),
            );
        }
    }

    /// Adds the incomplete messages on a node's connections to its report.
    pub(super) fn add_partial_bytes_to_report(&self, id: NodeId, links: &mut Links) {
        for (link, queue) in self.uplinks.queues.iter().filter(|(link, _)| link.to == id) {
            match link.is_bulk {
                true => links.snapshot_bytes = Some(queue.offset + queue.sent_bytes),
                false => {
                    links.partial_bytes.push((self.node_id_on_host(link.from), queue.sent_bytes))
                }
            }
        }
    }
}
