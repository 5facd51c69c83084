//! A world's fault schedule, generated in advance so that a run can omit any fault.

use std::fmt;

use fastrand::Rng;

use crate::collections;
use crate::types::NodeId;

/// A set of nodes, in which bit 0 is node 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeSet(pub(super) u8);

impl NodeSet {
    #[must_use]
    pub(super) fn contains(self, id: NodeId) -> bool {
        id.0 >= 1 && id.0 <= 8 && self.0 >> (id.0 - 1) & 1 == 1
    }

    pub(super) fn only(id: NodeId) -> Self {
        Self(1 << (id.0 - 1))
    }

    fn random_one(rng: &mut Rng, count: u64) -> Self {
        Self(1 << rng.u64(0..count))
    }

    pub(super) fn all(count: u64) -> Self {
        Self(u8::MAX >> (8 - count))
    }

    /// Picks a proper subset of the nodes, unless there is only one node.
    pub(super) fn random_subset(rng: &mut Rng, count: u64) -> Self {
        let all = Self::all(count);
        if count < 2 { all } else { Self(rng.u8(1..all.0)) }
    }

    pub(super) fn complement(self, count: u64) -> Self {
        Self(Self::all(count).0 & !self.0)
    }
}

impl fmt::Display for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> =
            (1..=8).filter(|id| self.contains(NodeId(*id))).map(|id| id.to_string()).collect();
        write!(f, "{}", names.join("+"))
    }
}

/// The nodes that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Victim {
    Of(NodeSet),
    /// The leader at the time of the fault.
    Leader,
}

impl fmt::Display for Victim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Of(nodes) => write!(f, "node {nodes}"),
            Self::Leader => f.write_str("the leader"),
        }
    }
}

/// A fault and its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultAction {
    /// Nodes restart after a kill or a power failure. If `again` is set, it gives the disk call at
    /// which the power fails after the restart.
    Crash { who: Victim, power: bool, torn: bool, down_ms: u64, again: Option<u64> },
    /// Drops messages between two sets of nodes, in one or both directions. A flapping partition
    /// does so intermittently.
    Cut { from: NodeSet, to: NodeSet, both: bool, flap_ms: u64, for_ms: u64 },
    /// Drops the leader's outgoing messages, incoming messages, or both.
    LeaderAlone { leave: bool, reach: bool, for_ms: u64 },
    /// Drops a percentage of all messages.
    Lose { percent: u32, for_ms: u64 },
    /// Duplicates a percentage of all messages.
    Repeat { percent: u32, for_ms: u64 },
    /// Delays messages by up to this long, which reorders them.
    Delay { ms: u64, for_ms: u64 },
    /// Interrupts or reorders snapshot transfers, with a probability per chunk.
    BreakTransfers { percent: u32, for_ms: u64 },
    /// Pauses a node.
    Pause { who: Victim, for_ms: u64 },
    /// Pauses the leader, and keeps it isolated for a while after it wakes.
    Asleep { for_ms: u64, isolated_ms: u64 },
    /// A node gets CPU time only at intervals.
    Starve { who: Victim, every_ms: u64, for_ms: u64 },
    /// A wall clock jumps.
    Jump { who: Victim, by_ms: i64 },
    /// Syncs take this long.
    SlowDisk { who: Victim, sync_ms: u64, for_ms: u64 },
    /// A disk stops responding.
    HangDisk { who: Victim, for_ms: u64 },
    /// A disk call fails after `calls` successful calls.
    FailDisk { who: Victim, calls: u64 },
    /// A disk has no space for new files.
    FullDisk { who: Victim, for_ms: u64 },
    /// Damages synced data while the node is down. The operator heals the node `heal_after_ms`
    /// after the damage is detected. With `None`, the operator waits for the end of the round.
    Rot { node: NodeId, seed: u64, down_ms: u64, heal_after_ms: Option<u64> },
    /// Some nodes restart with empty disks while the other nodes keep the data. The old disks
    /// return after `for_ms`.
    NewDisks { who: NodeSet, for_ms: u64 },
    /// A node is upgraded or downgraded.
    Program { node: NodeId, is_older: bool },
    /// A worker dies or pauses, and returns later.
    Worker { seed: u64 },
    /// A worker loses contact with all nodes.
    Disconnect { seed: u64, for_ms: u64 },
    /// A worker's guard dies or pauses.
    Guard { seed: u64 },
    /// Nodes stop gracefully and restart. If `signals_all` is set, guards and commands also get the
    /// signal.
    Stop { who: Victim, signals_all: bool },
    /// A membership change.
    Members { task: OperatorTask, seed: u64 },
}

/// A membership change that the operator makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OperatorTask {
    Add,
    Remove,
    ReplaceLost,
    /// Replaces a node that is still running but temporarily partitioned.
    ReplaceRunning,
    BringBack,
}

/// A scheduled fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The fault's number in the world, starting at 1.
    pub id: u32,
    /// Its round, from 0.
    pub round: usize,
    /// The fault's time, relative to the start of the round.
    pub at_ms: u64,
    pub(super) what: FaultAction,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, ms) = (self.at_ms / 1000, self.at_ms % 1000);
        let round = self.round + 1;
        write!(f, "{:4}  round {round}, {seconds:3}.{ms:03} s: {}", self.id, self.what)
    }
}

impl fmt::Display for FaultAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash { who, power, torn, down_ms, again } => {
                let how = match (power, torn) {
                    (false, _) => "is killed",
                    (true, false) => "loses its power",
                    (true, true) => "loses its power in the middle of a write",
                };
                write!(f, "{who} {how}, down for {down_ms} ms")?;
                match again {
                    Some(calls) => write!(f, ", and once more at call {calls} of its start"),
                    None => Ok(()),
                }
            }
            Self::Cut { from, to, both, flap_ms, for_ms } => {
                let way = if *both { "and" } else { "to" };
                let flaps = if *flap_ms > 0 { ", on and off" } else { "" };
                write!(f, "no message from {from} {way} {to}{flaps}, for {for_ms} ms")
            }
            Self::LeaderAlone { leave, reach, for_ms } => {
                let what = match (leave, reach) {
                    (true, true) => "is alone",
                    (true, false) => "receives messages but cannot send any",
                    (false, _) => "sends messages but cannot receive any",
                };
                write!(f, "the leader {what}, for {for_ms} ms")
            }
            Self::Lose { percent, for_ms } => {
                write!(f, "{percent} % of all messages are lost, for {for_ms} ms")
            }
            Self::Repeat { percent, for_ms } => {
                write!(f, "{percent} % of all messages are duplicated, for {for_ms} ms")
            }
            Self::Delay { ms, for_ms } => {
                write!(f, "messages take up to {ms} ms, for {for_ms} ms")
            }
            Self::BreakTransfers { percent, for_ms } => {
                write!(f, "{percent} % of snapshot chunks have a wrong offset, for {for_ms} ms")
            }
            Self::Pause { who, for_ms } => write!(f, "{who} is paused for {for_ms} ms"),
            Self::Asleep { for_ms, isolated_ms } => write!(
                f,
                "the leader is paused for {for_ms} ms, and isolated until {isolated_ms} ms later"
            ),
            Self::Starve { who, every_ms, for_ms } => {
                write!(f, "{who} runs only every {every_ms} ms, for {for_ms} ms")
            }
            Self::Jump { who, by_ms } => write!(f, "the clock of {who} jumps by {by_ms} ms"),
            Self::SlowDisk { who, sync_ms, for_ms } => {
                write!(f, "syncs of {who} take {sync_ms} ms, for {for_ms} ms")
            }
            Self::HangDisk { who, for_ms } => write!(f, "the disk of {who} hangs for {for_ms} ms"),
            Self::FailDisk { who, calls } => {
                write!(f, "the disk of {who} fails with an I/O error after {calls} calls")
            }
            Self::FullDisk { who, for_ms } => {
                write!(f, "the disk of {who} is full for {for_ms} ms")
            }
            Self::Rot { node, down_ms, heal_after_ms, .. } => {
                write!(
                    f,
                    "node {node} is killed, down for {down_ms} ms, and its disk is damaged; "
                )?;
                match heal_after_ms {
                    Some(0) => f.write_str("it heals when it starts"),
                    Some(after_ms) => write!(f, "it is told to heal after {after_ms} ms"),
                    None => f.write_str("it is told to heal in the end"),
                }
            }
            Self::NewDisks { who, for_ms } => {
                write!(
                    f,
                    "node {who} comes back with a new disk, and has its old one after {for_ms} ms"
                )
            }
            Self::Program { node, is_older } => {
                let which = if *is_older { "the older version again" } else { "the newer version" };
                write!(f, "node {node} gets {which}")
            }
            Self::Members { task, .. } => f.write_str(match task {
                OperatorTask::Add => "a node is added",
                OperatorTask::Remove => "a node is removed",
                OperatorTask::ReplaceLost => "a disk is lost, and its node replaced",
                OperatorTask::ReplaceRunning => "a node is cut off, and replaced while it runs",
                OperatorTask::BringBack => "a disk that was lost comes back",
            }),
            Self::Worker { .. } => f.write_str("a worker dies or is paused"),
            Self::Disconnect { for_ms, .. } => {
                write!(f, "a worker is disconnected for {for_ms} ms")
            }
            Self::Guard { .. } => f.write_str("a guard dies or is paused"),
            Self::Stop { who, signals_all: false } => write!(f, "{who} is stopped gracefully"),
            Self::Stop { who, .. } => write!(f, "all processes of {who} get SIGTERM"),
        }
    }
}

/// The enabled groups of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Groups {
    /// Messages and connections.
    pub net: bool,
    /// Disk faults, plus the crashes that expose their effects.
    pub disk: bool,
    /// Clocks and pauses.
    pub time: bool,
}

impl Groups {
    pub const ALL: Self = Self { net: true, disk: true, time: true };
    pub const NONE: Self = Self { net: false, disk: false, time: false };
}

/// A kind of fault, without parameters.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Crash,
    PowerAll,
    Halves,
    OneWay,
    Bridge,
    LeaderAlone,
    Flap,
    Lose,
    Repeat,
    Delay,
    BreakTransfers,
    Pause,
    Starve,
    Jump,
    SlowDisk,
    HangDisk,
    FailDisk,
    FullDisk,
    Rot,
    Worker,
    Guard,
    Stop,
}

const NET: [Kind; 9] = [
    Kind::Halves,
    Kind::OneWay,
    Kind::Bridge,
    Kind::LeaderAlone,
    Kind::Flap,
    Kind::Lose,
    Kind::Repeat,
    Kind::Delay,
    Kind::BreakTransfers,
];
const DISK: [Kind; 7] = [
    Kind::Crash,
    Kind::PowerAll,
    Kind::SlowDisk,
    Kind::HangDisk,
    Kind::FailDisk,
    Kind::FullDisk,
    Kind::Rot,
];
const TIME: [Kind; 3] = [Kind::Pause, Kind::Starve, Kind::Jump];

/// Maximum interval between `NewDisks` faults.
const NEW_DISKS_INTERVAL_MS_MAX: u64 = 20_000;

/// Maximum time that nodes keep new disks.
const NEW_DISKS_MS_MAX: u64 = 9_000;

/// Maximum interval between version changes.
const VERSION_INTERVAL_MS_MAX: u64 = 10_000;

/// Maximum interval between `Asleep` faults.
const ASLEEP_INTERVAL_MS_MAX: u64 = 20_000;

/// Maximum interval between the faults of [`with_lease_testing_faults`].
const OUTAGE_INTERVAL_MS_MAX: u64 = 8000;

/// Generates a world's faults. `rounds` holds the length of each fault phase in ms. `Asleep` faults
/// use the separate generator `sleep`.
pub(super) fn generate_faults(
    groups: Groups,
    nodes: u64,
    rounds: &[u64],
    rng: &mut Rng,
    sleep: &mut Rng,
) -> Vec<Fault> {
    let mut kinds: Vec<Kind> = Vec::new();
    for (wanted, group) in
        [(groups.net, &NET[..]), (groups.disk, &DISK[..]), (groups.time, &TIME[..])]
    {
        kinds.extend(group.iter().filter(|_| wanted));
    }
    if groups != Groups::NONE {
        kinds.extend([Kind::Worker, Kind::Guard, Kind::Stop]);
    }
    // Each world has its own mix and rate of faults, and some worlds have no faults.
    let calm = rng.u32(0..20) == 0;
    let share = rng.u32(10..90);
    let mut faults = Vec::new();
    for kind in kinds {
        if calm || rng.u32(0..100) >= share {
            continue;
        }
        let mean_ms = 1000 << rng.u32(1..6);
        faults.extend(recurring_faults(rounds, mean_ms, rng, |rng| {
            (random_action(kind, nodes, rng), rng.u64(mean_ms / 4..mean_ms * 2))
        }));
    }
    if groups.net && groups.time && !calm && sleep.u32(0..3) == 0 {
        faults.extend(recurring_faults(rounds, ASLEEP_INTERVAL_MS_MAX, sleep, |rng| {
            let (for_ms, isolated_ms) = (rng.u64(300..3000), rng.u64(10..400));
            (
                FaultAction::Asleep { for_ms, isolated_ms },
                for_ms + rng.u64(0..ASLEEP_INTERVAL_MS_MAX),
            )
        }));
    }
    if groups.disk && !calm && nodes > 1 && sleep.bool() {
        faults.extend(recurring_faults(rounds, NEW_DISKS_INTERVAL_MS_MAX, sleep, |rng| {
            let for_ms = rng.u64(300..NEW_DISKS_MS_MAX);
            let what = FaultAction::NewDisks { who: NodeSet::random_subset(rng, nodes), for_ms };
            (what, for_ms + rng.u64(0..NEW_DISKS_INTERVAL_MS_MAX))
        }));
    }
    if groups != Groups::NONE && sleep.u32(0..3) == 0 {
        faults.extend(version_change_faults(nodes, rounds, sleep));
    }
    sort_and_assign_ids(faults)
}

/// Adds membership changes, and removes the faults that need a fixed set of machines.
pub(super) fn with_member_changes(
    mut faults: Vec<Fault>,
    rounds: &[u64],
    rng: &mut Rng,
) -> Vec<Fault> {
    use OperatorTask::{Add, BringBack, Remove, ReplaceLost, ReplaceRunning};
    faults.retain(|fault| {
        !matches!(fault.what, FaultAction::NewDisks { .. } | FaultAction::Program { .. })
    });
    let every_ms = 1000 << rng.u32(0..3);
    // Frequent additions would leave no spare machine for a replacement.
    let chores = match rng.bool() {
        true => [Add, Add, Add, Remove, Remove, ReplaceLost, ReplaceRunning, BringBack],
        false => [
            Add,
            Remove,
            ReplaceLost,
            ReplaceLost,
            ReplaceLost,
            ReplaceRunning,
            ReplaceRunning,
            BringBack,
        ],
    };
    for (round, faulty_ms) in rounds.iter().enumerate() {
        for _ in 0..faulty_ms / every_ms {
            let what =
                FaultAction::Members { task: rng.choice(chores).unwrap_or(Add), seed: rng.u64(..) };
            faults.push(Fault { id: 0, round, at_ms: rng.u64(0..*faulty_ms), what });
        }
    }
    sort_and_assign_ids(faults)
}

/// Adds the faults that test leases. Some outages outlast each lease except the longest automatic
/// one. The log's clock jumps only if most wall clocks do, so all of them jump together.
pub(super) fn with_lease_testing_faults(
    mut faults: Vec<Fault>,
    groups: Groups,
    nodes: u64,
    rounds: &[u64],
    rng: &mut Rng,
) -> Vec<Fault> {
    faults.extend(recurring_faults(rounds, OUTAGE_INTERVAL_MS_MAX, rng, |rng| {
        let max = rng.choice([5000, 8000, 20_000, 45_000]).unwrap_or(5000);
        let what = match rng.u32(0..6) {
            0 => FaultAction::Worker { seed: rng.u64(..) },
            1 if groups.time => FaultAction::Jump {
                who: Victim::Of(NodeSet::all(nodes)),
                by_ms: rng.i64(2000..30_000),
            },
            _ => FaultAction::Disconnect { seed: rng.u64(..), for_ms: rng.u64(2000..max) },
        };
        (what, rng.u64(0..OUTAGE_INTERVAL_MS_MAX))
    }));
    sort_and_assign_ids(faults)
}

fn sort_and_assign_ids(mut faults: Vec<Fault>) -> Vec<Fault> {
    collections::sort_by_key(&mut faults, |fault| (fault.round, fault.at_ms));
    for (id, fault) in (1..).zip(&mut faults) {
        fault.id = id;
    }
    faults
}

/// Upgrades the nodes in turn, and occasionally downgrades a node. Some nodes are upgraded twice.
fn version_change_faults(nodes: u64, rounds: &[u64], rng: &mut Rng) -> Vec<Fault> {
    let mut next = rng.u64(..);
    recurring_faults(rounds, VERSION_INTERVAL_MS_MAX, rng, |rng| {
        let is_older = rng.u32(0..5) == 0;
        next = next.wrapping_add(1);
        let what = FaultAction::Program { node: NodeId(1 + next % nodes), is_older };
        (what, rng.u64(0..VERSION_INTERVAL_MS_MAX))
    })
}

/// Fills each round with a series of faults. The first fault starts before `first_ms_max`. `next`
/// generates a fault and the delay until the following fault.
fn recurring_faults(
    rounds: &[u64],
    first_ms_max: u64,
    rng: &mut Rng,
    mut next: impl FnMut(&mut Rng) -> (FaultAction, u64),
) -> Vec<Fault> {
    let mut faults = Vec::new();
    for (round, faulty_ms) in rounds.iter().enumerate() {
        let mut at_ms = rng.u64(0..first_ms_max);
        while at_ms < *faulty_ms {
            let (what, interval_ms) = next(rng);
            faults.push(Fault { id: 0, round, at_ms, what });
            at_ms += interval_ms;
        }
    }
    faults
}

/// Picks a victim. The victim is often the leader, because leader faults matter most.
fn random_victim(nodes: u64, rng: &mut Rng) -> Victim {
    if rng.u32(0..3) == 0 { Victim::Leader } else { Victim::Of(NodeSet::random_one(rng, nodes)) }
}

/// Picks a duration: usually short, sometimes long enough for every node to notice.
fn random_duration_ms(rng: &mut Rng) -> u64 {
    let max = rng.choice([300, 1500, 4000, 10_000]).unwrap_or(1000);
    rng.u64(20..max)
}

fn random_action(kind: Kind, nodes: u64, rng: &mut Rng) -> FaultAction {
    let for_ms = random_duration_ms(rng);
    let who = random_victim(nodes, rng);
    match kind {
        Kind::Crash => {
            let who = if rng.u32(0..4) == 0 {
                Victim::Of(NodeSet::random_subset(rng, nodes))
            } else {
                who
            };
            let again = (rng.u32(0..8) == 0).then(|| rng.u64(0..20));
            // Some nodes stay down long enough to need a snapshot.
            FaultAction::Crash { who, power: rng.bool(), torn: rng.bool(), down_ms: for_ms, again }
        }
        Kind::PowerAll => {
            let again = (rng.u32(0..8) == 0).then(|| rng.u64(0..20));
            let who = Victim::Of(NodeSet::all(nodes));
            FaultAction::Crash {
                who,
                power: true,
                torn: rng.bool(),
                down_ms: rng.u64(20..2000),
                again,
            }
        }
        Kind::Halves | Kind::OneWay => {
            let (from, both) = (NodeSet::random_subset(rng, nodes), matches!(kind, Kind::Halves));
            FaultAction::Cut { from, to: from.complement(nodes), both, flap_ms: 0, for_ms }
        }
        Kind::Bridge => {
            // One node can reach both halves, but the halves cannot reach each other.
            let bridge = NodeSet::random_one(rng, nodes);
            let from = NodeSet(NodeSet::random_subset(rng, nodes).0 & !bridge.0);
            let to = NodeSet(from.complement(nodes).0 & !bridge.0);
            FaultAction::Cut { from, to, both: true, flap_ms: 0, for_ms }
        }
        Kind::LeaderAlone => {
            let leave = rng.bool();
            FaultAction::LeaderAlone { leave, reach: !leave || rng.bool(), for_ms }
        }
        Kind::Flap => {
            let from = NodeSet::random_one(rng, nodes);
            let flap_ms = rng.u64(30..600);
            FaultAction::Cut { from, to: from.complement(nodes), both: rng.bool(), flap_ms, for_ms }
        }
        Kind::Lose => FaultAction::Lose { percent: rng.u32(1..50), for_ms },
        Kind::Repeat => FaultAction::Repeat { percent: rng.u32(1..50), for_ms },
        Kind::Delay => FaultAction::Delay { ms: rng.u64(5..400), for_ms },
        Kind::BreakTransfers => FaultAction::BreakTransfers { percent: rng.u32(5..80), for_ms },
        Kind::Pause => FaultAction::Pause { who, for_ms },
        Kind::Starve => FaultAction::Starve { who, every_ms: rng.u64(60..500), for_ms },
        Kind::Jump => {
            let far = rng.choice([2000, 60_000, 4 * 3_600_000]).unwrap_or(1000);
            FaultAction::Jump { who, by_ms: rng.i64(-far..=far) }
        }
        Kind::SlowDisk => FaultAction::SlowDisk { who, sync_ms: rng.u64(10..600), for_ms },
        Kind::HangDisk => FaultAction::HangDisk { who, for_ms },
        Kind::FailDisk => FaultAction::FailDisk { who, calls: rng.u64(0..12) },
        Kind::FullDisk => FaultAction::FullDisk { who, for_ms },
        Kind::Rot => {
            let node = NodeId(rng.u64(1..=nodes));
            let (damage, down_ms) = (rng.u64(..), rng.u64(20..3000));
            let mut rng = Rng::with_seed(!damage);
            let heal_after_ms = match rng.u32(0..4) {
                0 => Some(0),
                1 => None,
                _ => Some(rng.u64(1..15_000)),
            };
            FaultAction::Rot { node, seed: damage, down_ms, heal_after_ms }
        }
        Kind::Worker => FaultAction::Worker { seed: rng.u64(..) },
        Kind::Guard => FaultAction::Guard { seed: rng.u64(..) },
        Kind::Stop => {
            let who = if rng.u32(0..3) == 0 { Victim::Of(NodeSet::all(nodes)) } else { who };
            FaultAction::Stop { who, signals_all: rng.bool() }
        }
    }
}
