//! The schedule of faults, which depends only on the seed, the duration and the number of nodes.

use fastrand::Rng;

/// The target of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultTarget {
    /// The node that is the leader when the fault starts.
    Leader,
    These(Vec<usize>),
    All,
}

/// The shape of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// These nodes are cut off from all others, which stay connected.
    Alone(FaultTarget),
    /// These nodes can receive but not send.
    Mute(FaultTarget),
    /// These nodes can send but not receive.
    Deaf(FaultTarget),
    /// Two groups are cut off from each other, and one node can reach both.
    Bridge { middle: usize, group: Vec<usize> },
    /// The partition comes and goes a few times per second.
    Flapping(FaultTarget),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL, with a restart when the fault ends.
    Kill(FaultTarget),
    /// A graceful stop and a restart.
    Restart(FaultTarget),
    /// SIGSTOP, with SIGCONT when the fault ends.
    Pause(FaultTarget),
    /// The wall clock is shifted by this many seconds.
    Clock(FaultTarget, i64),
    /// A network partition.
    Cut(Shape),
    Delay {
        ms: u64,
        /// The maximum random delay on top of `ms`.
        jitter_ms: u64,
    },
    /// Packet loss.
    Loss { percent: u32 },
    /// A bandwidth limit.
    Narrow {
        /// Kilobytes per second.
        kb_s: u32,
    },
    /// Every connection between nodes is reset.
    Reset,
}

/// The kinds of faults, for colours and counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Kill,
    Restart,
    Pause,
    Clock,
    Cut,
    /// Delay, packet loss, a bandwidth limit or a connection reset.
    Slow,
}

impl Kind {
    /// Every kind, in the order of the legend.
    pub const ALL: [Self; 6] =
        [Self::Kill, Self::Restart, Self::Pause, Self::Cut, Self::Slow, Self::Clock];

    /// Returns the label for the legend.
    pub fn words(self) -> &'static str {
        match self {
            Self::Kill => "killed (kill -9)",
            Self::Restart => "restarted",
            Self::Pause => "stopped (SIGSTOP)",
            Self::Cut => "cut off",
            Self::Slow => "slow or lossy links",
            Self::Clock => "wrong clock",
        }
    }
}

impl Fault {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Kill(_) => Kind::Kill,
            Self::Restart(_) => Kind::Restart,
            Self::Pause(_) => Kind::Pause,
            Self::Clock(..) => Kind::Clock,
            Self::Cut(_) => Kind::Cut,
            Self::Delay { .. } | Self::Loss { .. } | Self::Narrow { .. } | Self::Reset => {
                Kind::Slow
            }
        }
    }

    /// Describes the fault.
    pub fn words(&self) -> String {
        match self {
            Self::Kill(who) => format!("kill -9 {}", who.words()),
            Self::Restart(who) => format!("restart {}", who.words()),
            Self::Pause(who) => format!("stop {}", who.words()),
            Self::Clock(who, seconds) => format!("clock of {} {seconds:+} s", who.words()),
            Self::Cut(Shape::Alone(who)) => format!("cut off {}", who.words()),
            Self::Cut(Shape::Mute(who)) => format!("one way: nothing leaves {}", who.words()),
            Self::Cut(Shape::Deaf(who)) => format!("one way: nothing reaches {}", who.words()),
            Self::Cut(Shape::Bridge { middle, group }) => {
                format!("bridge: {group:?} hear the others through node {middle} alone")
            }
            Self::Cut(Shape::Flapping(who)) => format!("flapping link of {}", who.words()),
            Self::Delay { ms, jitter_ms } => format!("delay {ms}+{jitter_ms} ms"),
            Self::Loss { percent } => format!("loss {percent} %"),
            Self::Narrow { kb_s } => format!("links of {kb_s} kB/s"),
            Self::Reset => "every connection torn".into(),
        }
    }

    /// Returns whether the affected nodes cannot take part in the cluster for the whole fault. They
    /// still can across a bridge or a flapping link.
    pub fn disables_nodes(&self) -> bool {
        match self {
            Self::Kill(_) | Self::Restart(_) | Self::Pause(_) => true,
            Self::Cut(shape) => !matches!(shape, Shape::Bridge { .. } | Shape::Flapping(_)),
            Self::Clock(..)
            | Self::Delay { .. }
            | Self::Loss { .. }
            | Self::Narrow { .. }
            | Self::Reset => false,
        }
    }

    fn is_of_network(&self) -> bool {
        matches!(self.kind(), Kind::Cut | Kind::Slow)
    }
}

impl FaultTarget {
    fn words(&self) -> String {
        match self {
            Self::Leader => "the leader".into(),
            Self::All => "all nodes".into(),
            Self::These(nodes) => match nodes.as_slice() {
                [one] => format!("node {one}"),
                several => format!("nodes {several:?}"),
            },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub at_ms: u64,
    pub until_ms: u64,
    pub fault: Fault,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Process and clock faults, in order.
    pub processes: Vec<Step>,
    /// Network faults, in order. They run concurrently with the process faults.
    pub network: Vec<Step>,
}

/// The delay before the first fault, which lets the cluster form.
const CALM_FIRST_MS: u64 = 2_000;

/// The interval between calm periods, in which there are no faults and the cluster must recover.
const CALM_EVERY_MS: u64 = 60_000;

/// The length of a calm period.
pub const CALM_MS: u64 = 8_000;

/// Generates the schedule of a run.
pub fn plan(seed: u64, faults_ms: u64, nodes: usize) -> Plan {
    let mut rng = Rng::with_seed(seed);
    let processes = schedule_faults(&mut rng, faults_ms, nodes, processes);
    let network = schedule_faults(&mut rng, faults_ms, nodes, network);
    debug_assert!(network.iter().all(|step| step.fault.is_of_network()));
    Plan { processes, network }
}

/// Schedules faults in sequence with pauses. Every kind occurs once before any kind repeats.
fn schedule_faults(
    rng: &mut Rng,
    faults_ms: u64,
    nodes: usize,
    deck: fn(&mut Rng, usize) -> Vec<(Fault, u64)>,
) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut cards: Vec<(Fault, u64)> = Vec::new();
    let mut at_ms = CALM_FIRST_MS + rng.u64(0..1_500);
    loop {
        let Some((fault, lasts_ms)) = cards.pop() else {
            cards = deck(rng, nodes);
            rng.shuffle(&mut cards);
            continue;
        };
        let until_ms = at_ms + lasts_ms;
        if until_ms + 1_000 > faults_ms {
            return steps;
        }
        // Each minute ends with a calm period, and every fault must be healed before that period.
        let calm_ms = (at_ms / CALM_EVERY_MS + 1) * CALM_EVERY_MS - CALM_MS;
        if until_ms > calm_ms && faults_ms > CALM_EVERY_MS {
            at_ms = calm_ms + CALM_MS + rng.u64(0..1_000);
            cards.push((fault, lasts_ms));
            continue;
        }
        steps.push(Step { at_ms, until_ms, fault });
        at_ms = until_ms + rng.u64(800..3_500);
    }
}

/// Returns the end of each calm period, by which the cluster must have recovered.
pub fn calm_ends_ms(faults_ms: u64) -> Vec<u64> {
    (1..).map(|minute| minute * CALM_EVERY_MS).take_while(|at_ms| *at_ms < faults_ms).collect()
}

fn one(rng: &mut Rng, nodes: usize) -> FaultTarget {
    FaultTarget::These(vec![rng.usize(1..=nodes)])
}

/// Picks as many random nodes as may fail without losing the quorum.
fn minority(rng: &mut Rng, nodes: usize) -> Vec<usize> {
    some(rng, nodes, (nodes - 1) / 2)
}

fn some(rng: &mut Rng, nodes: usize, count: usize) -> Vec<usize> {
    let mut ids: Vec<usize> = (1..=nodes).collect();
    rng.shuffle(&mut ids);
    ids.truncate(count);
    ids.sort_unstable();
    ids
}

/// Returns each process and clock fault once, with its duration.
fn processes(rng: &mut Rng, nodes: usize) -> Vec<(Fault, u64)> {
    let hours = |rng: &mut Rng| i64::from(rng.i32(1..=5)) * 3_600;
    let short_ms = 250..900;
    let long_ms = 3_500..6_500;
    vec![
        (Fault::Kill(one(rng, nodes)), rng.u64(500..4_000)),
        (Fault::Kill(FaultTarget::Leader), rng.u64(500..4_000)),
        (Fault::Kill(FaultTarget::Leader), rng.u64(100..600)),
        (Fault::Kill(FaultTarget::These(minority(rng, nodes))), rng.u64(1_500..5_000)),
        (Fault::Kill(FaultTarget::All), rng.u64(300..1_500)),
        (Fault::Restart(one(rng, nodes)), rng.u64(300..1_000)),
        (Fault::Restart(FaultTarget::Leader), rng.u64(300..1_000)),
        // Shorter and longer than the leases of leaders (0.6 s) and workers (3 s).
        (Fault::Pause(FaultTarget::Leader), rng.u64(short_ms.clone())),
        (Fault::Pause(FaultTarget::Leader), rng.u64(long_ms.clone())),
        (Fault::Pause(one(rng, nodes)), rng.u64(short_ms)),
        (Fault::Pause(FaultTarget::These(minority(rng, nodes))), rng.u64(long_ms)),
        (Fault::Clock(one(rng, nodes), hours(rng)), rng.u64(1_500..5_000)),
        (Fault::Clock(FaultTarget::Leader, -hours(rng)), rng.u64(1_500..5_000)),
        (Fault::Clock(FaultTarget::These(minority(rng, nodes)), hours(rng)), rng.u64(1_500..5_000)),
    ]
}

/// Returns each network fault once, with its duration.
fn network(rng: &mut Rng, nodes: usize) -> Vec<(Fault, u64)> {
    let long_ms = 2_000..6_500;
    let middle = rng.usize(1..=nodes);
    let mut others: Vec<usize> = (1..=nodes).filter(|id| *id != middle).collect();
    rng.shuffle(&mut others);
    others.truncate((nodes - 1) / 2);
    others.sort_unstable();
    let cuts = [
        Shape::Alone(FaultTarget::Leader),
        Shape::Alone(one(rng, nodes)),
        Shape::Alone(FaultTarget::These(some(rng, nodes, nodes / 2))),
        Shape::Alone(FaultTarget::These(some(rng, nodes, nodes / 2))),
        Shape::Mute(FaultTarget::Leader),
        Shape::Deaf(FaultTarget::Leader),
        Shape::Mute(one(rng, nodes)),
        Shape::Deaf(one(rng, nodes)),
        Shape::Bridge { middle, group: others },
        Shape::Flapping(FaultTarget::Leader),
        Shape::Flapping(one(rng, nodes)),
    ];
    let mut deck: Vec<(Fault, u64)> =
        cuts.into_iter().map(|shape| (Fault::Cut(shape), rng.u64(long_ms.clone()))).collect();
    let ms = rng.u64(5..60);
    deck.push((Fault::Delay { ms, jitter_ms: ms / 2 }, rng.u64(long_ms.clone())));
    deck.push((Fault::Loss { percent: rng.u32(2..15) }, rng.u64(long_ms.clone())));
    deck.push((Fault::Narrow { kb_s: rng.u32(64..512) }, rng.u64(long_ms)));
    deck.push((Fault::Reset, 300));
    deck
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_is_determined_by_its_seed() {
        assert_eq!(plan(7, 300_000, 5), plan(7, 300_000, 5));
        assert_ne!(plan(7, 300_000, 5), plan(8, 300_000, 5));
    }

    #[test]
    fn plan_ends_each_minute_with_a_fault_free_period() {
        for seed in 0..200 {
            let plan = plan(seed, 300_000, 5);
            for step in plan.processes.iter().chain(&plan.network) {
                assert!(step.until_ms <= 300_000);
                let (from, until) = (step.at_ms % CALM_EVERY_MS, step.until_ms % CALM_EVERY_MS);
                assert!(from <= until && until <= CALM_EVERY_MS - CALM_MS, "{step:?}");
            }
            assert!(plan.processes.len() > 20 && plan.network.len() > 20);
        }
    }
}
