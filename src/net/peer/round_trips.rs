//! Measures the round trip to each peer with the conditions that the nodes exchange.
//!
//! A condition has its sender's time. The receiver returns that time in its next condition,
//! advanced by how long it has held it, so the two clocks need not agree.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::clock;
use crate::types::NodeId;
use crate::wire::peer::condition::Links;

/// The shortest of this many measurements is reported, because a busy host delays some.
const SAMPLES: usize = 5;

/// A peer is forgotten after this long without a condition.
const SILENCE_MS_MAX: u64 = 3000;

#[derive(Debug, Default)]
pub(in crate::net) struct RoundTrips(Mutex<BTreeMap<NodeId, Peer>>);

#[derive(Debug, Default)]
struct Peer {
    /// When its latest condition was sent, on its own clock.
    sent_ms: u64,
    received_ms: u64,
    samples_ms: VecDeque<u64>,
}

pub(in crate::net) fn now_ms() -> u64 {
    u64::try_from(clock::monotonic().as_millis()).unwrap_or(u64::MAX)
}

impl RoundTrips {
    fn lock_peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records what the node `own` has received from the node `from`.
    pub(in crate::net) fn record_peer_timestamps(
        &self,
        own: NodeId,
        from: NodeId,
        links: &Links,
        now_ms: u64,
    ) {
        let Some(sent_ms) = links.sent_ms else { return };
        let mut peers = self.lock_peers();
        let peer = peers.entry(from).or_default();
        (peer.sent_ms, peer.received_ms) = (sent_ms, now_ms);
        let echo = links.echoes_ms.iter().find(|(id, _)| *id == own);
        peer.samples_ms.extend(echo.map(|(_, echo_ms)| now_ms.saturating_sub(*echo_ms)));
        if peer.samples_ms.len() > SAMPLES {
            peer.samples_ms.pop_front();
        }
    }

    /// Completes a condition that this node is about to send.
    pub(in crate::net) fn add_timings_to_report(&self, links: &mut Links, now_ms: u64) {
        let mut peers = self.lock_peers();
        peers.retain(|_, peer| now_ms.saturating_sub(peer.received_ms) <= SILENCE_MS_MAX);
        links.sent_ms = Some(now_ms);
        for (id, Peer { sent_ms, received_ms, samples_ms }) in peers.iter() {
            let held_ms = now_ms.saturating_sub(*received_ms);
            links.echoes_ms.push((*id, sent_ms.saturating_add(held_ms)));
            let shortest = samples_ms.iter().min().filter(|_| samples_ms.len() == SAMPLES);
            links.round_trips_ms.extend(shortest.map(|ms| (*id, *ms)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rtt_estimate_ignores_clock_offsets_reply_delays_and_outliers() {
        let (one, two) = (RoundTrips::default(), RoundTrips::default());
        let report = |node: &RoundTrips, now_ms| {
            let mut links = Links::default();
            node.add_timings_to_report(&mut links, now_ms);
            links
        };
        for (second, back_ms) in (0..).zip([400, 75, 90, 75, 300]) {
            let (now_ms, offset_ms) = (second * 1000, 777_000);
            let sent = report(&one, now_ms);
            assert_eq!(sent.round_trips_ms, [], "too few measurements");
            two.record_peer_timestamps(NodeId(2), NodeId(1), &sent, offset_ms + now_ms + 60);
            let returned = report(&two, offset_ms + now_ms + 500);
            one.record_peer_timestamps(NodeId(1), NodeId(2), &returned, now_ms + 500 + back_ms);
        }
        assert_eq!(report(&one, 5000).round_trips_ms, [(NodeId(2), 135)]);
        assert_eq!(report(&one, 9000).round_trips_ms, [], "the peer is silent");
    }
}
