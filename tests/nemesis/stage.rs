//! A cluster with its clients and workers, and the checks at the end of a run.

use std::fs;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_std::task::{self, JoinHandle};
use futures::future::{join_all, select};
use raftq::types::JobId;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::args::{Args, NetChoice, STATE};
use crate::clients::{Caller, Load, pinned_reader};
use crate::cluster::Cluster;
use crate::finish::Inspector;
use crate::net::Net;
use crate::netns::Netns;
use crate::proxy::Proxies;
use crate::record::Record;
use crate::verify::{Findings, effects, history};
use crate::watch::Watch;
use crate::workers;

/// Number of concurrent clients, which also bounds the concurrent operations on one job.
const CALLERS: u64 = 8;

/// Number of readers pinned to each node.
const PINNED_READERS_PER_NODE: usize = 2;

/// The client ids of pinned readers start above this value, which is above all other ids.
const PINNED_READER_IDS: u64 = 1_000_000;

/// How often the tasks that use an address check that a node still has that address.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a cluster may take to start.
const START_MAX: Duration = Duration::from_secs(60);

/// Creates the requested network, and prints which kind it is.
pub fn network(args: &Args, missing: &mut Vec<String>) -> Result<Net, String> {
    let netns = match args.net {
        NetChoice::Proxy => None,
        NetChoice::Netns => Some(Netns::new(args.nodes)?),
        NetChoice::Auto => match Netns::new(args.nodes) {
            Ok(netns) => Some(netns),
            Err(why) => {
                let text = "network namespaces do not work here";
                missing.push(format!("{text} ({why}); proxies are used instead"));
                None
            }
        },
    };
    match netns {
        Some(netns) => Ok(Net::Netns(netns)),
        None => Proxies::new(args.nodes).map(Net::Proxy),
    }
}

/// Returns a flag that SIGINT, SIGTERM and SIGHUP set.
pub fn interrupts() -> Result<Arc<AtomicBool>, String> {
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(&flag))
            .map_err(|error| error.to_string())?;
    }
    Ok(flag)
}

/// A file through which the script finds what a killed run left behind.
#[derive(Debug)]
pub struct Trace(Option<PathBuf>);

impl Trace {
    /// Records the directory in use, if a script started this run.
    pub fn leave(out: &Path) -> Result<Self, String> {
        let Some(folder) = std::env::var_os(STATE).map(PathBuf::from) else {
            return Ok(Self(None));
        };
        let file = folder.join(format!("nemesis.{}", std::process::id()));
        fs::write(&file, out.display().to_string()).map_err(|error| error.to_string())?;
        Ok(Self(Some(file)))
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.0.as_ref().map(fs::remove_file) {
            eprintln!("nemesis: {error}");
        }
    }
}

/// A cluster under load.
pub struct Stage {
    pub cluster: Arc<Cluster>,
    pub watch: Arc<Watch>,
    pub record: Arc<Record>,
    pub inspector: Inspector,
    /// When the load started.
    pub began: Instant,
    load: Arc<Load>,
    working: Arc<Load>,
    callers: Vec<JoinHandle<Option<String>>>,
    readers: Vec<JoinHandle<()>>,
    workers: JoinHandle<Vec<String>>,
    effects: PathBuf,
}

impl Stage {
    /// Starts the nodes, waits until they form a cluster, and starts the load.
    pub fn set(args: &Args, seed: u64, net: Net, out: &Path) -> Result<Self, String> {
        let cluster = Arc::new(Cluster::new(net, args, out));
        let inspector = Inspector::new(&cluster).map_err(|error| error.to_string())?;
        for node in cluster.ids() {
            cluster.offset_clock(node, 0)?;
            cluster.start(node)?;
        }
        if task::block_on(inspector.wait_connected(START_MAX)).is_none() {
            return Err(format!("the cluster was not whole within {START_MAX:?} of its start"));
        }
        let began = Instant::now();
        let record = Arc::new(Record::new(&out.join("history.jsonl"), began)?);
        let effects = out.join("effects.txt");
        let shared = || Load::new(Arc::clone(&record), cluster.addrs(), effects.clone());
        let (load, working) = (Arc::new(shared()), Arc::new(shared()));
        let watch = Arc::new(Watch::new(began));
        let pause = Duration::from_secs(CALLERS) / args.rate;
        let callers: Result<Vec<Caller>, _> =
            (1..=CALLERS).map(|number| Caller::new(&load, number, seed)).collect();
        let callers = callers.map_err(|error| error.to_string())?;
        let callers = callers.into_iter().map(|caller| task::spawn(caller.run(pause))).collect();
        let workers = task::spawn(workers::all(Arc::clone(&working), seed));
        let mut stage = Self {
            cluster,
            watch,
            record,
            inspector,
            began,
            load,
            working,
            callers,
            readers: Vec::new(),
            workers,
            effects,
        };
        stage.cluster.ids().into_iter().for_each(|node| stage.monitor(node));
        Ok(stage)
    }

    /// Watches a node and reads through it, for as long as the node keeps its current address.
    pub fn monitor(&mut self, node: usize) {
        let (addr, listen) = (self.cluster.net.addr(node), self.cluster.net.listen(node));
        self.spawn_while_address_exists(addr.clone(), Arc::clone(&self.watch).run(node, listen));
        for _ in 0..PINNED_READERS_PER_NODE {
            let number = PINNED_READER_IDS + self.readers.len() as u64;
            let reader = pinned_reader(Arc::clone(&self.load), number, addr.clone());
            self.readers.push(self.spawn_while_address_exists(addr.clone(), reader));
        }
    }

    fn spawn_while_address_exists(
        &self,
        addr: String,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        // Dropping the cluster kills the nodes, so the task must not keep the cluster alive.
        let cluster = Arc::downgrade(&self.cluster);
        let vacated = async move {
            while cluster.upgrade().is_some_and(|cluster| cluster.addrs().contains(&addr)) {
                task::sleep(ADDRESS_CHECK_INTERVAL).await;
            }
        };
        task::spawn(async move {
            select(pin!(work), pin!(vacated)).await;
        })
    }

    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Stops the clients, waits for all jobs to finish, stops the workers, reads every job from
    /// every node, and checks the history. Every node must be running.
    pub fn check(&mut self, findings: &mut Findings) {
        self.load.over.store(true, Ordering::SeqCst);
        task::block_on(join_all(std::mem::take(&mut self.readers)));
        let astray = task::block_on(join_all(std::mem::take(&mut self.callers)));
        findings.add(
            "clients still find the cluster",
            CALLERS,
            astray.into_iter().flatten().collect(),
        );
        let tickets = self.record.tickets();
        let acknowledged: Vec<JobId> =
            tickets.iter().filter(|(_, ticket)| ticket.acknowledged).map(|(id, _)| *id).collect();
        let open = task::block_on(self.inspector.wait_finished(&acknowledged));
        findings.add("acknowledged jobs end after healing", acknowledged.len(), open);
        self.working.over.store(true, Ordering::SeqCst);
        let worker_faults = task::block_on(&mut self.workers);
        findings.add("workers end when they are asked to", 3, worker_faults);
        let nodes = self.cluster.ids().len();
        match task::block_on(self.inspector.digests()) {
            Ok(index) => {
                let amount = format!("{nodes} nodes at index {index}");
                findings.add("all nodes have equal digests", amount, Vec::new());
            }
            Err(why) => findings.add("all nodes have equal digests", nodes, vec![why]),
        }
        self.watch.end();
        let everything = self.inspector.read_all_jobs(&self.cluster, &self.record);
        match task::block_on(everything) {
            Ok(finals) => {
                history(findings, &self.record.lines(), &tickets, &finals);
                effects(findings, &self.effects, finals.first(), &tickets);
            }
            Err(why) => findings.add("every node shows every job", nodes, vec![why]),
        }
        self.record.flush();
        let reigns = self.watch.reigns().len();
        let amount = format!("{reigns} terms with a leader");
        findings.add("one leader a term", amount, self.watch.faults());
        let mut ended = self.cluster.unexpected_exits();
        ended.extend(self.panics());
        findings.add("no node ends by itself", nodes, ended);
    }

    /// Finds panics in the nodes' logs.
    fn panics(&self) -> Vec<String> {
        let panicked = |node: usize| {
            let log = fs::read_to_string(self.cluster.log_file(node)).unwrap_or_default();
            let line = log.lines().find(|line| line.contains("panicked at"))?;
            Some(format!("node {node}: {line}"))
        };
        self.cluster.all_ids().into_iter().filter_map(panicked).collect()
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        for over in [&self.load.over, &self.working.over] {
            over.store(true, Ordering::SeqCst);
        }
        self.watch.end();
    }
}
