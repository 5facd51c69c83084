//! Nodes with damaged data report the damaged file, and heal from their peers on request.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftq::client::blocking::Client;
use raftq::client::job::Job;
use raftq::types::JobId;

use super::members::run_until_exit;
use crate::support::harness::{Cluster, until};

/// Small files keep transfers short and leave log on both sides of a snapshot.
const SMALL: [&str; 8] =
    ["--segment", "64KiB", "--log-keep", "64KiB", "--snapshot-at", "128KiB", "--slots", "0"];

const PAYLOAD_BYTES: usize = 400;

pub(crate) fn small(name: &str, count: usize) -> Cluster {
    let cluster = Cluster::start(name, count, &SMALL);
    // The log must record the directories before a test damages one of them.
    cluster.wait_directories();
    cluster
}

/// Submits a batch of jobs that stay pending.
pub(crate) fn fill(cluster: &Cluster, count: usize) {
    let line = serde_json::json!({"queue": "kept", "payload": "x".repeat(PAYLOAD_BYTES)});
    let batch = format!("{line}\n").repeat(count);
    let output = cluster.raftq_in(&["submit", "--batch", "-"], batch.as_bytes());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Returns the files in `data` whose names start with `prefix`, oldest first.
pub(crate) fn files(data: &Path, prefix: &str) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = fs::read_dir(data)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.file_name().unwrap().to_string_lossy().starts_with(prefix))
        .collect();
    found.sort();
    found
}

fn name(path: &Path) -> String {
    path.file_name().unwrap().to_string_lossy().into_owned()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    FlipLog,
    CutLog,
    DeleteLog,
    DeleteAllLog,
    FlipSnapshot,
    CutSnapshot,
    DeleteSnapshots,
}

const DAMAGES: [Damage; 7] = [
    Damage::FlipLog,
    Damage::CutLog,
    Damage::DeleteLog,
    Damage::DeleteAllLog,
    Damage::FlipSnapshot,
    Damage::CutSnapshot,
    Damage::DeleteSnapshots,
];

fn flip(path: &Path, at: u64) {
    let mut bytes = fs::read(path).unwrap();
    let at = usize::try_from(at).unwrap() % bytes.len();
    bytes[at] ^= 0x40;
    fs::write(path, bytes).unwrap();
}

fn cut(path: &Path, to: u64) {
    fs::File::options().write(true).open(path).unwrap().set_len(to).unwrap();
}

impl Damage {
    /// Damages the directory, and returns text that the error must contain. The end of the last
    /// segment is left alone, because damage there looks like a torn write.
    pub(crate) fn inflict(self, data: &Path, rng: &mut fastrand::Rng) -> String {
        let logs = files(data, "log-");
        let snapshots = files(data, "snap-");
        assert!(logs.len() > 1 && !snapshots.is_empty(), "{logs:?} {snapshots:?}");
        let log = &logs[0];
        match self {
            Self::FlipLog => {
                flip(log, rng.u64(24..400));
                name(log)
            }
            Self::CutLog => {
                cut(log, rng.u64(0..400));
                name(log)
            }
            Self::DeleteLog => {
                let victim = &logs[logs.len() - 2];
                fs::remove_file(victim).unwrap();
                if logs.len() == 2 { "log".into() } else { name(victim) }
            }
            Self::DeleteAllLog => {
                logs.iter().for_each(|log| fs::remove_file(log).unwrap());
                "the log is gone".into()
            }
            Self::FlipSnapshot => {
                let newest = snapshots.last().unwrap();
                // Otherwise the node could start from an older snapshot.
                snapshots.iter().rev().skip(1).for_each(|old| fs::remove_file(old).unwrap());
                flip(newest, rng.u64(0..fs::metadata(newest).unwrap().len()));
                name(newest)
            }
            Self::CutSnapshot => {
                let newest = snapshots.last().unwrap();
                snapshots.iter().rev().skip(1).for_each(|old| fs::remove_file(old).unwrap());
                cut(newest, rng.u64(0..fs::metadata(newest).unwrap().len()));
                name(newest)
            }
            Self::DeleteSnapshots => {
                snapshots.iter().for_each(|path| fs::remove_file(path).unwrap());
                "no intact snapshot".into()
            }
        }
    }
}

/// Kills a node once it has a snapshot and more than one log segment to damage.
pub(crate) fn kill_with_snapshot(cluster: &mut Cluster, victim: usize) {
    let data = cluster.data(victim);
    until("a snapshot on the disk", || {
        let is_there = files(&data, "log-").len() > 1 && !files(&data, "snap-").is_empty();
        is_there.then_some(())
    });
    cluster.kill(victim);
}

/// Starts a node that must refuse to run, and returns its stderr.
fn refusal(cluster: &Cluster, id: usize) -> String {
    let output = run_until_exit(&mut cluster.node_command(id));
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "node {id} starts on damaged data: {told}");
    told
}

fn wait_healed(cluster: &Cluster, id: usize) {
    until("healed", || {
        let log = cluster.log(id);
        assert!(!log.contains("stopping after a fatal error"), "{log}");
        // A node is not ready while it is healing.
        let ready = cluster.raftq(&["--addrs", cluster.addr(id), "cluster", "ready"]);
        ready.status.success().then_some(())
    });
}

pub(crate) fn others(cluster: &Cluster, id: usize) -> Vec<usize> {
    cluster.ids().into_iter().filter(|other| *other != id).collect()
}

/// Returns the contents of the log segments and snapshots in `dir`, by name.
pub(crate) fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for prefix in ["log-", "snap-"] {
        for path in files(dir, prefix) {
            found.insert(name(&path), fs::read(&path).unwrap());
        }
    }
    found
}

#[test]
fn damaged_node_reports_the_file_heals_and_votes_again() {
    let mut cluster = small("damage", 3);
    let mut rng = fastrand::Rng::with_seed(7);
    fill(&cluster, 1000);
    for (number, damage) in DAMAGES.into_iter().enumerate() {
        let victim = number % 3 + 1;
        fill(&cluster, 400);
        cluster.wait_connected();
        kill_with_snapshot(&mut cluster, victim);
        let word = damage.inflict(&cluster.data(victim), &mut rng);
        let told = refusal(&cluster, victim);
        for word in [word.as_str(), "--heal", "raftq doctor --data", "must not vote"] {
            let is_there = told.contains(word) || (word == "must not vote" && told.contains("log"));
            assert!(is_there, "{damage:?}: {word}: {told}");
        }
        let before = contents(&cluster.data(victim));
        cluster.spawn_with(victim, &["--heal"]);
        wait_healed(&cluster, victim);
        // The damaged files were set aside unchanged.
        let asides = files(&cluster.data(victim), "damaged-");
        assert_eq!(contents(asides.last().unwrap()), before, "{damage:?}");
        // Kill another node, so that the quorum depends on the healed node.
        let rest = others(&cluster, victim);
        let leader = cluster.leader();
        let dead = if rest.contains(&leader) { leader } else { rest[0] };
        cluster.kill(dead);
        fill(&cluster, 130);
        cluster.spawn(dead);
        cluster.wait_connected();
        fill(&cluster, 70);
        // Digests are computed every 64 entries.
        let client = Client::builder().seeds(cluster.addrs().split(',')).build().unwrap();
        for _ in 0..70 {
            client.submit(Job::payload("kept", &b"x"[..])).unwrap();
        }
        client.close();
        cluster.wait_digests(0);
    }
    // The flag has no effect if nothing is damaged.
    cluster.stop(1);
    cluster.spawn_with(1, &["--heal"]);
    cluster.wait_connected();
    until("a word that nothing is damaged", || {
        cluster.log(1).contains("--heal: nothing is damaged").then_some(())
    });
}

#[test]
fn node_heals_from_its_peers_if_the_join_address_is_unreachable() {
    let mut cluster = small("damage", 3);
    fill(&cluster, 1000);
    kill_with_snapshot(&mut cluster, 3);
    DAMAGES[0].inflict(&cluster.data(3), &mut fastrand::Rng::with_seed(7));
    let gone = cluster.add_node();
    let (gone, peers) = (cluster.addr(gone).to_owned(), cluster.peers());
    let (peers, _gone) = peers.rsplit_once(',').unwrap();
    cluster.spawn_bare(3, &["--id", "3", "--peers", peers, "--join", &gone, "--heal"]);
    wait_healed(&cluster, 3);
}

#[test]
fn damaged_identity_is_named_and_cannot_be_healed() {
    let mut cluster = small("identity damage", 3);
    cluster.kill(2);
    cut(&cluster.data(2).join("identity"), 30);
    let told = refusal(&cluster, 2);
    assert!(told.contains("identity is damaged") && told.contains("cannot be healed"), "{told}");
    let output = run_until_exit(cluster.node_command(2).arg("--heal"));
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{told}");
    assert!(told.contains("cannot be healed"), "{told}");
    assert!(files(&cluster.data(2), "damaged-").is_empty());
    cluster.ok(&["submit", "--queue", "kept", "--payload", "x"]);
}

/// Submits jobs until `stop` is set. The thread returns the ids of the acknowledged jobs.
fn load(addrs: &str, stop: &Arc<AtomicBool>) -> std::thread::JoinHandle<Vec<JobId>> {
    let seeds: Vec<String> = addrs.split(',').map(ToString::to_string).collect();
    let stop = Arc::clone(stop);
    std::thread::spawn(move || {
        let client = Client::builder().seeds(seeds).build().unwrap();
        let mut acknowledged = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let job = Job::payload("kept", "x".repeat(PAYLOAD_BYTES));
            match client.submit(job) {
                Ok(submitted) => acknowledged.push(submitted.id),
                Err(error) => eprintln!("a submit without an answer: {error}"),
            }
        }
        acknowledged
    })
}

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

/// `scripts/faults/damage.sh` runs this test for many more cycles.
#[test]
fn minority_damaged_under_load_loses_no_acknowledged_job() {
    let cycles = number("RAFTQ_DAMAGE_CYCLES", 5);
    let first = number("RAFTQ_DAMAGE_FIRST", 1);
    let nodes = usize::try_from(number("RAFTQ_DAMAGE_NODES", 3)).unwrap();
    let mut cluster = small("damage cycles", nodes);
    fill(&cluster, 1500);
    let stop = Arc::new(AtomicBool::new(false));
    let loads = [load(&cluster.addrs(), &stop), load(&cluster.addrs(), &stop)];
    let begun = Instant::now();
    for cycle in first..first + cycles {
        let mut rng = fastrand::Rng::with_seed(cycle);
        let minority = rng.usize(1..=(nodes - 1) / 2);
        let mut victims = cluster.ids();
        rng.shuffle(&mut victims);
        victims.truncate(minority);
        let started = Instant::now();
        let mut told = Vec::new();
        for victim in &victims {
            // A node that still has its whole log needs no snapshot.
            cluster.wait_released(*victim, 1);
            kill_with_snapshot(&mut cluster, *victim);
            let damage = DAMAGES[rng.usize(0..DAMAGES.len())];
            told.push(format!("node {victim}: {damage:?}"));
            damage.inflict(&cluster.data(*victim), &mut rng);
        }
        for victim in &victims {
            refusal(&cluster, *victim);
            cluster.spawn_with(*victim, &["--heal"]);
        }
        // Sometimes kill the node while it is healing.
        if rng.bool() {
            std::thread::park_timeout(Duration::from_millis(rng.u64(0..600)));
            cluster.kill(victims[0]);
            // The node still needs `--heal` if it was killed before it wrote its marker.
            cluster.spawn_with(victims[0], &["--heal"]);
        }
        victims.iter().for_each(|victim| wait_healed(&cluster, *victim));
        cluster.wait_connected();
        for victim in &victims {
            for aside in files(&cluster.data(*victim), "damaged-") {
                assert!(!contents(&aside).is_empty() || told.iter().any(|t| t.contains("Delete")));
                fs::remove_dir_all(aside).unwrap();
            }
        }
        println!("cycle {cycle}: {} healed in {:?}", told.join(", "), started.elapsed());
        std::io::stdout().flush().unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    let acknowledged: Vec<JobId> =
        loads.into_iter().flat_map(|load| load.join().expect("the load ends")).collect();
    assert!(!acknowledged.is_empty());
    let seeds: Vec<String> = cluster.addrs().split(',').map(ToString::to_string).collect();
    let client = Client::builder().seeds(seeds).build().unwrap();
    for id in &acknowledged {
        client.get(*id).unwrap_or_else(|error| panic!("acknowledged, and lost: {id}: {error}"));
    }
    for _ in 0..70 {
        cluster.ok(&["submit", "--queue", "kept", "--payload", "x"]);
    }
    cluster.wait_digests(0);
    println!(
        "{cycles} cycles on {nodes} nodes in {:?}: {} jobs acknowledged, none lost, digests equal",
        begun.elapsed(),
        acknowledged.len()
    );
}
