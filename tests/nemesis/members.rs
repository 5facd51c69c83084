//! Membership changes under load. In each round, two nodes join, some nodes move, lose their disks
//! or are killed, and two nodes leave.
//!
//! Clients are given only the original addresses, all of which soon become obsolete.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_std::task::block_on;
use fastrand::Rng;
use raftq::wire::message::{ClusterStatus, NodeStatus};

use crate::args::Args;
use crate::cluster::Cluster;
use crate::finish::HEALING_MAX;
use crate::loopback::Loopback;
use crate::net::Net;
use crate::report::totals;
use crate::run::create_output_dir;
use crate::stage::{Stage, Trace, interrupts};
use crate::verify::Findings;

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(100);

/// How long killed nodes stay down.
const DEAD_MS: std::ops::Range<u64> = 0..700;

/// The delay between requesting a change and killing the leader, roughly the duration of a change.
const KILL_DELAY_MS: std::ops::Range<u64> = 0..60;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Add,
    Observe,
    Move,
    Replace,
    Kill,
    Promote,
    Remove,
    RemoveLeader,
}

/// One round, which preserves the number of nodes. The order within each part is random.
const ROUND: [&[Change]; 3] = [
    &[Change::Add, Change::Add, Change::Move, Change::Replace, Change::Kill, Change::Observe],
    &[Change::Promote],
    &[Change::Remove, Change::RemoveLeader, Change::Move, Change::Replace, Change::Kill],
];

impl Change {
    fn words(self) -> &'static str {
        match self {
            Self::Add => "added",
            Self::Observe => "observed",
            Self::Move => "moved",
            Self::Replace => "replaced",
            Self::Kill => "killed",
            Self::Promote => "promoted",
            Self::Remove => "removed",
            Self::RemoveLeader => "removed as leader",
        }
    }
}

/// Returns whether all checks passed, or an error if the run could not be carried out.
pub fn run(args: &Args) -> Result<bool, String> {
    let out = create_output_dir(&args.out)?;
    let stopped = interrupts()?;
    let _trace = Trace::leave(&out)?;
    println!("members: {}; everything in {}", args.reproduce_command(""), out.display());
    let net = Arc::new(Loopback::default());
    let mut stage = Stage::set(args, args.seed, Net::Loopback(Arc::clone(&net)), &out)?;
    let mut changer = Changer {
        cluster: Arc::clone(&stage.cluster),
        stage: &mut stage,
        net,
        stopped: &stopped,
        rng: Rng::with_seed(args.seed),
        counts: ROUND.concat().into_iter().map(|change| (change, 0)).collect(),
        learners: Vec::new(),
    };
    let stuck = changer.rounds(args.faults_ms()).err();
    let counts = changer.counts;
    if stopped.load(Ordering::SeqCst) {
        return Err("interrupted; nothing was checked".into());
    }
    let mut findings = Findings::default();
    let total: usize = counts.values().sum();
    findings.add("every change ends as it should", total, stuck.into_iter().collect());
    let never = counts.iter().filter(|(_, count)| **count == 0);
    let never = never.map(|(change, _)| format!("no node was {}", change.words()));
    findings.add("every kind of change happens", counts.len(), never.collect());
    let acknowledged = totals(&stage.record.samples()).acknowledged;
    stage.check(&mut findings);
    findings.print();
    let counts = counts.iter().map(|(change, count)| format!("{count} {}", change.words()));
    println!(
        "members: {} violations in {acknowledged} operations; {}",
        findings.violations.len(),
        counts.collect::<Vec<_>>().join(", ")
    );
    Ok(findings.violations.is_empty())
}

/// Applies the changes in turn. An error from its methods is a violation.
struct Changer<'a> {
    stage: &'a mut Stage,
    cluster: Arc<Cluster>,
    net: Arc<Loopback>,
    stopped: &'a AtomicBool,
    rng: Rng,
    /// The number of nodes that each kind of change was applied to.
    counts: BTreeMap<Change, usize>,
    /// The nodes added in this round.
    learners: Vec<usize>,
}

impl Changer<'_> {
    /// Runs until `end_ms`, but always completes the first round.
    fn rounds(&mut self, end_ms: u64) -> Result<(), String> {
        let mut leader = self.settle()?;
        // Drop `--peers`, so that nodes must take the other addresses from the log.
        self.cluster.ids().into_iter().for_each(|id| self.cluster.set_peer_flags(id, &[]));
        for (number, part) in ROUND.iter().cycle().enumerate() {
            let mut changes = part.to_vec();
            self.rng.shuffle(&mut changes);
            for change in changes {
                if number >= ROUND.len() && self.stage.now_ms() >= end_ms {
                    return Ok(());
                }
                let began = Instant::now();
                let failed = |why| format!("a node was to be {}: {why}", change.words());
                let nodes = self.change(change, leader).map_err(failed)?;
                leader = self.settle().map_err(failed)?;
                *self.counts.entry(change).or_default() += nodes.len();
                let (at_s, took) = (self.stage.now_ms() as f64 / 1000.0, began.elapsed());
                println!(
                    "{at_s:>8.1} s  {nodes:?} {} in {took:.1?}; node {leader} leads",
                    change.words()
                );
            }
        }
        Ok(())
    }

    /// Returns the affected nodes.
    fn change(&mut self, change: Change, leader: usize) -> Result<Vec<usize>, String> {
        let mut others = self.cluster.ids();
        others.retain(|id| *id != leader);
        let other = self.rng.choice(others).ok_or("only the leader is left")?;
        let any = if self.rng.bool() { leader } else { other };
        let node = match change {
            Change::Add => {
                let id = self.add(&[], leader)?;
                self.learners.push(id);
                id
            }
            Change::Observe => {
                let id = self.add(&["--observer"], leader)?;
                let leader = self.settle()?;
                self.remove(id, leader)?
            }
            Change::Move => {
                self.cluster.kill(&[any]);
                self.net.vacate(any);
                self.stage.monitor(any);
                self.crash(any)?
            }
            Change::Replace => self.replace(any)?,
            Change::Kill => self.crash(any)?,
            Change::Promote => {
                self.until("every learner votes", |status| status.learners.is_empty())?;
                return Ok(std::mem::take(&mut self.learners));
            }
            Change::Remove => self.remove(other, leader)?,
            Change::RemoveLeader => self.remove(leader, leader)?,
        };
        Ok(vec![node])
    }

    fn crash(&mut self, id: usize) -> Result<usize, String> {
        self.cluster.kill(&[id]);
        std::thread::sleep(Duration::from_millis(self.rng.u64(DEAD_MS)));
        self.cluster.start(id).map(|()| id)
    }

    /// Kills the leader during a change, one time in three.
    fn maybe_kill_leader(&mut self, leader: usize) -> Result<(), String> {
        if self.rng.u8(..3) == 0 {
            std::thread::sleep(Duration::from_millis(self.rng.u64(KILL_DELAY_MS)));
            println!("{:>12}node {leader}, which leads, is killed amid the next change", "");
            self.crash(leader)?;
        }
        Ok(())
    }

    fn add(&mut self, flags: &[&str], leader: usize) -> Result<usize, String> {
        let seeds = self.cluster.addrs().join(",");
        let id = self.cluster.add();
        self.cluster.set_peer_flags(id, &[&["--join", &seeds], flags].concat());
        self.cluster.start(id)?;
        self.stage.monitor(id);
        self.maybe_kill_leader(leader).map(|()| id)
    }

    /// Removes a node, which must then exit. A follower may be down during its removal, and learns
    /// of the removal when it restarts.
    fn remove(&mut self, id: usize, leader: usize) -> Result<usize, String> {
        if id != leader && self.rng.bool() {
            self.cluster.kill(&[id]);
        }
        let removal = self.stage.inspector.remove(id);
        self.maybe_kill_leader(leader)?;
        block_on(removal).map_err(|error| error.to_string())?;
        self.cluster.check_removed_node_exits(id).map(|()| id)
    }

    /// Gives a node an empty directory, and starts the old directory as soon as it has been
    /// replaced.
    fn replace(&mut self, id: usize) -> Result<usize, String> {
        self.cluster.kill(&[id]);
        let data = self.cluster.data(id);
        let old = data.with_extension("old");
        fs::rename(&data, &old).map_err(|error| format!("{}: {error}", data.display()))?;
        let old_addr = if self.rng.bool() {
            let addr = self.net.addr(id);
            self.net.vacate(id);
            self.stage.monitor(id);
            addr
        } else {
            self.net.spare()
        };
        self.cluster.set_peer_flags(id, &["--join", &self.cluster.addrs().join(","), "--replace"]);
        self.cluster.start(id)?;
        let addr = self.net.addr(id);
        self.until("the new directory has its place", |_| {
            block_on(self.stage.inspector.responds(&addr))
        })?;
        self.cluster.check_retired_directory(id, &old, &old_addr).map(|()| id)
    }

    /// Waits until the membership matches the running nodes and their addresses, and every node has
    /// reached the current commit index. Returns the leader.
    fn settle(&self) -> Result<usize, String> {
        let ids = self.cluster.ids();
        let goal = self.until("there is a leader", |_| true)?.commit_index;
        let is_well = |(node, id): (&NodeStatus, &usize)| {
            (node.id.0, &node.addr) == (*id as u64, &self.net.addr(*id))
                && node.match_index > goal
                && node.role != "healing"
        };
        let status = self.until(&format!("nodes {ids:?} are well"), |status| {
            status.committed_voters.is_empty()
                && status.nodes.len() == ids.len()
                && status.nodes.iter().zip(&ids).all(is_well)
        })?;
        usize::try_from(status.node.0).map_err(|error| error.to_string())
    }

    /// Waits until the leader's status satisfies a condition.
    fn until(
        &self,
        what: &str,
        holds: impl Fn(&ClusterStatus) -> bool,
    ) -> Result<ClusterStatus, String> {
        let end = Instant::now() + HEALING_MAX;
        loop {
            if let Some(ended) = self.cluster.unexpected_exits().pop() {
                return Err(ended);
            }
            match block_on(self.stage.inspector.status()) {
                Some(status) if holds(&status) => return Ok(status),
                last if Instant::now() >= end || self.stopped.load(Ordering::SeqCst) => {
                    return Err(format!("not within {HEALING_MAX:?}: {what}; last seen: {last:?}"));
                }
                _ => std::thread::sleep(PAUSE),
            }
        }
    }
}
