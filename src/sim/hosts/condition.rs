//! The lasting conditions, and what the cluster must do under each.

use std::fmt;

use fastrand::Rng;

use crate::raft::quorum::majority;
use crate::sim::cluster::network::Expiring;
use crate::sim::faults::{FaultAction, Groups, NodeSet, Victim};
use crate::sim::hosts::CONDITION_MS;
use crate::sim::settings::{SCALED_SEGMENT_BYTES, SCALED_WINDOW_BYTES};
use crate::sim::world::World;
use crate::wire::health::kinds;

/// The size of a disk that has room.
const AMPLE_BYTES: u64 = 10_000 * SCALED_SEGMENT_BYTES;

/// When the leader is killed, if the syncs are slow. By then each node has timed a few of them.
const KILL_MS: u64 = 4_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum HostFault {
    /// Each node can send this many bytes a second, and the jobs are large.
    SlowLinks {
        bytes_per_s: u64,
    },
    /// Every sync takes this long, and the leader is killed.
    SlowSyncs {
        sync_ms: u64,
    },
    HungDisks {
        who: NodeSet,
    },
    /// Another program leaves this many bytes free.
    FullDisks {
        who: NodeSet,
        free_bytes: u64,
    },
    /// The jobs soon fill every disk, which has room for this many segments.
    SmallDisks {
        segments: u64,
    },
    /// The clocks of a majority jump, and are corrected after `for_ms`.
    ClockJump {
        who: NodeSet,
        by_ms: i64,
        for_ms: u64,
    },
}

impl HostFault {
    pub(super) fn random(groups: Groups, nodes: u64, rng: &mut Rng) -> Option<Self> {
        let who = NodeSet::random_subset(rng, nodes);
        let most = [who, who.complement(nodes)].into_iter().find(|it| is_majority(*it, nodes));
        let far = rng.choice([5_000, 7_200_000, 31_536_000_000]).unwrap_or_default();
        // The world's clock starts only a day after 1970.
        let by_ms = if rng.bool() { far } else { -far.min(7_200_000) };
        let (jumpers, for_ms) = (most.unwrap_or(NodeSet::all(nodes)), rng.u64(1_000..CONDITION_MS));
        // A large job takes 0.3 to 1 s to reach all followers.
        let copies_bytes = (nodes - 1) * 2 * SCALED_WINDOW_BYTES as u64;
        let bytes_per_s = copies_bytes * 1000 / rng.u64(300..1000);
        let all = [
            (groups.net && nodes > 1, Self::SlowLinks { bytes_per_s }),
            (groups.disk, Self::SlowSyncs { sync_ms: rng.u64(250..450) }),
            (groups.disk, Self::HungDisks { who }),
            (
                groups.disk,
                Self::FullDisks { who, free_bytes: rng.u64(0..2 * SCALED_SEGMENT_BYTES) },
            ),
            (groups.disk, Self::SmallDisks { segments: rng.u64(16..40) }),
            (groups.time, Self::ClockJump { who: jumpers, by_ms, for_ms }),
        ];
        let allowed: Vec<_> = all.into_iter().filter(|(is_allowed, _)| *is_allowed).collect();
        rng.choice(allowed).map(|(_, condition)| condition)
    }

    pub(super) fn inject(self, world: &mut World) {
        // The condition still holds at the last check.
        let until = world.now + CONDITION_MS + 1;
        if let Self::SlowLinks { bytes_per_s } = self {
            world.network.bandwidth = Expiring::new(bytes_per_s, until);
        }
        for node in &mut world.nodes {
            match self {
                Self::SlowSyncs { sync_ms } => node.throttled = Expiring::new(sync_ms, until),
                Self::HungDisks { who } if who.contains(node.id) => node.hung_until = until,
                Self::FullDisks { who, free_bytes } if who.contains(node.id) => {
                    node.disk.set_capacity(node.disk.used_bytes() + free_bytes);
                }
                Self::SmallDisks { segments } => {
                    node.disk.set_capacity(segments * SCALED_SEGMENT_BYTES);
                }
                Self::ClockJump { who, by_ms, .. } if who.contains(node.id) => {
                    node.wall_ahead_ms = by_ms
                }
                Self::SlowLinks { .. }
                | Self::HungDisks { .. }
                | Self::FullDisks { .. }
                | Self::ClockJump { .. } => {}
            }
        }
    }

    /// Injects what happens `since_ms` after the beginning.
    pub(super) fn inject_timed_events(self, world: &mut World, since_ms: u64) {
        // During a handover, there is no leader to kill.
        let is_due = since_ms == KILL_MS && world.leader().is_some();
        if matches!(self, Self::SlowSyncs { .. }) && is_due {
            let (who, down_ms) = (Victim::Leader, 1_000);
            world.inject_fault(FaultAction::Crash {
                who,
                power: false,
                torn: false,
                down_ms,
                again: None,
            });
            // This start is expected.
            world.report.starts -= 1;
        }
        if matches!(self, Self::ClockJump { for_ms, .. } if since_ms >= for_ms) {
            world.nodes.iter_mut().for_each(|node| node.wall_ahead_ms = 0);
        }
    }

    /// Ends whatever does not end by itself.
    pub(super) fn grant_ample_disk_capacity(world: &mut World) {
        world.nodes.iter().for_each(|node| node.disk.set_capacity(AMPLE_BYTES));
    }

    /// Returns the size of the jobs. Each size corresponds to 1 MiB at the scale of its limits.
    pub(super) fn job_bytes(self) -> usize {
        match self {
            Self::SlowLinks { .. } => 2 * SCALED_WINDOW_BYTES,
            Self::SmallDisks { .. } | Self::FullDisks { .. } => {
                usize::try_from(SCALED_SEGMENT_BYTES / 16).unwrap_or_default()
            }
            Self::SlowSyncs { .. } | Self::HungDisks { .. } | Self::ClockJump { .. } => 0,
        }
    }

    /// Returns whether a majority is able to accept jobs.
    pub(super) fn allows_progress(self, world: &World) -> bool {
        let nodes = world.plan.nodes;
        match self {
            Self::HungDisks { who } | Self::FullDisks { who, .. } => {
                is_majority(who.complement(nodes), nodes)
            }
            // Only completed jobs are purged to make room. The others need space three times.
            Self::SmallDisks { segments } => {
                let machines = world.nodes.iter().filter_map(|node| node.replica.as_ref());
                let kept =
                    machines.map(|it| it.machine().bytes() - it.machine().counts().finished_bytes);
                kept.max().unwrap_or_default() * 3 < (segments - 12) * SCALED_SEGMENT_BYTES
            }
            Self::SlowLinks { .. } | Self::SlowSyncs { .. } | Self::ClockJump { .. } => true,
        }
    }

    /// Returns the kind of finding that explains why no job is accepted.
    pub(super) fn expected_finding_kind(self) -> Option<&'static str> {
        match self {
            Self::HungDisks { .. } => Some(kinds::DISK_STALLED),
            Self::FullDisks { .. } | Self::SmallDisks { .. } => Some(kinds::DISK_FULL),
            Self::SlowLinks { .. } | Self::SlowSyncs { .. } | Self::ClockJump { .. } => None,
        }
    }

    /// Returns whether the finding is required even while jobs are accepted.
    pub(super) fn always_requires_health_finding(self) -> bool {
        matches!(self, Self::HungDisks { .. } | Self::FullDisks { .. })
    }

    /// Returns whether the condition is no reason for an election.
    pub(super) fn expects_no_election(self) -> bool {
        matches!(self, Self::SlowLinks { .. } | Self::ClockJump { .. })
    }
}

fn is_majority(who: NodeSet, nodes: u64) -> bool {
    who.0.count_ones() as usize >= majority(NodeSet::all(nodes).0.count_ones() as usize)
}

impl fmt::Display for HostFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SlowLinks { bytes_per_s } => {
                write!(f, "links carry {bytes_per_s} bytes a second")
            }
            Self::SlowSyncs { sync_ms } => write!(f, "every sync takes {sync_ms} ms"),
            Self::HungDisks { who } => write!(f, "the disk of node {who} hangs"),
            Self::FullDisks { who, free_bytes } => {
                write!(f, "the disk of node {who} has {free_bytes} bytes free")
            }
            Self::SmallDisks { segments } => write!(f, "each disk holds {segments} segments"),
            Self::ClockJump { who, by_ms, for_ms } => {
                write!(f, "the clock of node {who} is off by {by_ms} ms for {for_ms} ms")
            }
        }
    }
}
