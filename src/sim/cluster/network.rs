//! The simulated network: partitions, loss, duplication and delay.

use fastrand::Rng;

use crate::sim::faults::NodeSet;
use crate::types::NodeId;

/// Drops messages from one set of nodes to another.
#[derive(Clone, Copy, Debug)]
struct Partition {
    from: NodeSet,
    to: NodeSet,
    both: bool,
    /// The partition alternates on and off at this interval. 0 keeps it on.
    flap_ms: u64,
    since: u64,
    until: u64,
}

/// A value that expires.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::sim) struct Expiring<T> {
    value: T,
    until: u64,
}

impl<T: Copy> Expiring<T> {
    pub(in crate::sim) fn new(value: T, until: u64) -> Self {
        Self { value, until }
    }

    pub(in crate::sim) fn value_at(&self, now: u64) -> Option<T> {
        (now < self.until).then_some(self.value)
    }
}

#[derive(Debug)]
pub(in crate::sim) struct Network {
    pub(in crate::sim) rng: Rng,
    partitions: Vec<Partition>,
    delay_ms_max: u64,
    pub(in crate::sim) loss_percent: Expiring<u32>,
    pub(in crate::sim) duplicate_percent: Expiring<u32>,
    pub(in crate::sim) delay: Expiring<u64>,
    pub(in crate::sim) misrouted: Expiring<u32>,
    /// The bytes that each node can send per second. See `uplinks.rs`.
    pub(in crate::sim) bandwidth: Expiring<u64>,
}

impl Network {
    pub(in crate::sim) fn new(mut rng: Rng) -> Self {
        Self {
            delay_ms_max: rng.u64(1..5),
            rng,
            partitions: Vec::new(),
            loss_percent: Expiring::default(),
            duplicate_percent: Expiring::default(),
            delay: Expiring::default(),
            misrouted: Expiring::default(),
            bandwidth: Expiring::default(),
        }
    }

    /// Adds a partition.
    pub(in crate::sim) fn add_partition(
        &mut self,
        now: u64,
        from: NodeSet,
        to: NodeSet,
        both: bool,
        flap_ms: u64,
        for_ms: u64,
    ) {
        self.partitions.retain(|wall| now < wall.until);
        self.partitions.push(Partition {
            from,
            to,
            both,
            flap_ms,
            since: now,
            until: now + for_ms,
        });
    }

    /// Returns whether no partition blocks this direction.
    pub(in crate::sim) fn can_reach(&self, now: u64, from: NodeId, to: NodeId) -> bool {
        !self.partitions.iter().any(|wall| {
            let stands = wall.flap_ms == 0 || ((now - wall.since) / wall.flap_ms).is_multiple_of(2);
            let between = wall.from.contains(from) && wall.to.contains(to)
                || wall.both && wall.to.contains(from) && wall.from.contains(to);
            now < wall.until && stands && between
        })
    }

    fn random_chance(&mut self, percent: Option<u32>) -> bool {
        percent.is_some_and(|percent| self.rng.u32(0..100) < percent)
    }

    /// Decides whether a message is lost.
    pub(in crate::sim) fn should_drop(&mut self, now: u64) -> bool {
        let percent = self.loss_percent.value_at(now);
        self.random_chance(percent)
    }

    /// Decides whether a message is duplicated.
    pub(super) fn should_duplicate(&mut self, now: u64) -> bool {
        let percent = self.duplicate_percent.value_at(now);
        self.random_chance(percent)
    }

    /// Decides whether a snapshot chunk is lost or misordered.
    pub(super) fn should_disrupt_chunk(&mut self, now: u64) -> bool {
        let percent = self.misrouted.value_at(now);
        self.random_chance(percent)
    }

    /// Picks a message's latency. A limited link keeps the order of its messages, like TCP.
    pub(in crate::sim) fn random_latency_ms(&mut self, now: u64) -> u64 {
        if self.bandwidth.value_at(now).is_some() {
            return self.delay_ms_max;
        }
        let max = self.delay.value_at(now).unwrap_or(self.delay_ms_max);
        self.rng.u64(1..=max)
    }

    /// Removes all network faults.
    pub(in crate::sim) fn heal(&mut self) {
        self.partitions.clear();
        self.loss_percent = Expiring::default();
        self.duplicate_percent = Expiring::default();
        self.delay = Expiring::default();
        self.misrouted = Expiring::default();
    }
}
