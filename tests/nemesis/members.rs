//! Changes of members under load, round after round: two nodes come, some move, lose their disks or are killed, two go.
//!
//! The clients are given the founders' addresses alone, and soon none of those leads anywhere.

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
use crate::run::fresh;
use crate::stage::{Stage, Trace, interrupts};
use crate::verify::Findings;

/// From one look at the cluster to the next.
const PAUSE: Duration = Duration::from_millis(100);

/// How long the dead are dead.
const DEAD_MS: std::ops::Range<u64> = 0..700;

/// How long after a change was asked for the leader is killed, if it is: about what the change takes.
const AMID_MS: std::ops::Range<u64> = 0..60;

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

/// One round, after which there are as many nodes as before it. The order within each part is drawn.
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

/// Runs it all. Returns whether every promise held.
///
/// # Errors
/// Why it could not be run.
pub fn run(args: &Args) -> Result<bool, String> {
    let out = fresh(&args.out)?;
    let stopped = interrupts()?;
    let _trace = Trace::leave(&out)?;
    println!("members: {}; everything in {}", args.again(""), out.display());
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
    findings.tell();
    let counts = counts.iter().map(|(change, count)| format!("{count} {}", change.words()));
    println!(
        "members: {} violations in {acknowledged} operations; {}",
        findings.violations.len(),
        counts.collect::<Vec<_>>().join(", ")
    );
    Ok(findings.violations.is_empty())
}

/// Makes one change after the other. An error of its methods is a broken promise.
struct Changer<'a> {
    stage: &'a mut Stage,
    cluster: Arc<Cluster>,
    net: Arc<Loopback>,
    stopped: &'a AtomicBool,
    rng: Rng,
    /// The nodes to which each change was seen to happen.
    counts: BTreeMap<Change, usize>,
    /// Those added in this round.
    learners: Vec<usize>,
}

impl Changer<'_> {
    /// Goes on until the time is over; the first round is finished however slow the machine is.
    fn rounds(&mut self, end_ms: u64) -> Result<(), String> {
        let mut leader = self.settle()?;
        // Without --peers from now on: the log alone says where the others are.
        self.cluster.ids().into_iter().for_each(|id| self.cluster.set_place(id, &[]));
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

    /// Returns the nodes that it happened to.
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
                self.stage.attend(any);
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

    /// One time in three, kills the leader while it is at a change.
    fn disturb(&mut self, leader: usize) -> Result<(), String> {
        if self.rng.u8(..3) == 0 {
            std::thread::sleep(Duration::from_millis(self.rng.u64(AMID_MS)));
            println!("{:>12}node {leader}, which leads, is killed amid the next change", "");
            self.crash(leader)?;
        }
        Ok(())
    }

    fn add(&mut self, flags: &[&str], leader: usize) -> Result<usize, String> {
        let seeds = self.cluster.addrs().join(",");
        let id = self.cluster.add();
        self.cluster.set_place(id, &[&["--join", &seeds], flags].concat());
        self.cluster.start(id)?;
        self.stage.attend(id);
        self.disturb(leader).map(|()| id)
    }

    /// Removes a node, which must end for good. A follower may be down meanwhile, and hears of it when it comes back.
    fn remove(&mut self, id: usize, leader: usize) -> Result<usize, String> {
        if id != leader && self.rng.bool() {
            self.cluster.kill(&[id]);
        }
        let removal = self.stage.looker.remove(id);
        self.disturb(leader)?;
        block_on(removal).map_err(|error| error.to_string())?;
        self.cluster.see_off(id).map(|()| id)
    }

    /// Gives a node an empty directory. The old one comes back as soon as the new one has its place.
    fn replace(&mut self, id: usize) -> Result<usize, String> {
        self.cluster.kill(&[id]);
        let data = self.cluster.data(id);
        let old = data.with_extension("old");
        fs::rename(&data, &old).map_err(|error| format!("{}: {error}", data.display()))?;
        let old_addr = if self.rng.bool() {
            let addr = self.net.addr(id);
            self.net.vacate(id);
            self.stage.attend(id);
            addr
        } else {
            self.net.spare()
        };
        self.cluster.set_place(id, &["--join", &self.cluster.addrs().join(","), "--replace"]);
        self.cluster.start(id)?;
        let addr = self.net.addr(id);
        self.until("the new directory has its place", |_| {
            block_on(self.stage.looker.answers(&addr))
        })?;
        self.cluster.bring_back(id, &old, &old_addr).map(|()| id)
    }

    /// Waits until the members are the nodes that run, each at its address, whole, and past what is committed now.
    /// Returns the leader.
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

    /// Waits for a leader that shows this.
    fn until(
        &self,
        what: &str,
        holds: impl Fn(&ClusterStatus) -> bool,
    ) -> Result<ClusterStatus, String> {
        let end = Instant::now() + HEALING_MAX;
        loop {
            if let Some(ended) = self.cluster.ended_by_themselves().pop() {
                return Err(ended);
            }
            match block_on(self.stage.looker.status()) {
                Some(status) if holds(&status) => return Ok(status),
                last if Instant::now() >= end || self.stopped.load(Ordering::SeqCst) => {
                    return Err(format!("not within {HEALING_MAX:?}: {what}; last seen: {last:?}"));
                }
                _ => std::thread::sleep(PAUSE),
            }
        }
    }
}
