//! Deletes, moves, replaces and truncates each kind of data file. The result is a repair or a clear
//! error, never a silent loss.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftq::client::blocking::Client;
use raftq::client::job::Job;
use raftq::jobs::job::Body;
use raftq::storage::disk::read_only::ReadOnly;
use raftq::storage::doctor::examine;
use raftq::storage::log::OPEN_MAX;
use raftq::types::{JobId, Level};

use self::Fault::{Delete, Empty, Move, Rename, Replace, Shorten};
use self::Target::{
    AllFiles, AllSegments, AllSnapshots, Current, Directory, Identity, Lock, Oldest, Previous,
    Spare, Tail,
};
use super::repair::{metric, read, wait_repaired};
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};

/// A node keeps payloads of this size in memory, so it needs no peer to repair them.
const SMALL_BYTES: usize = 3500;
const LARGE_BYTES: usize = 40 << 10;

/// With these flags, [`JOBS`] give a snapshot, released segments, and several segments after them.
const SHORT_LOG: [&str; 4] = ["--log-keep", "64KiB", "--snapshot-at", "256KiB"];
const JOBS: usize = 115;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Target {
    Identity,
    Lock,
    Oldest,
    /// The segment before the current one.
    Previous,
    Current,
    /// The next segment, which is still empty.
    Spare,
    /// This many of the newest segments, including the spare.
    Tail(usize),
    AllSegments,
    AllSnapshots,
    AllFiles,
    Directory,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Delete,
    /// Moves the file out of the directory.
    Move,
    /// Adds a suffix to the name.
    Rename,
    /// Puts an identical copy in the file's place.
    Replace,
    Empty,
    /// Truncates the file inside its first record.
    Shorten,
}

/// A running node repairs each of these.
const RUNNING: &[(Target, &[Fault])] = &[
    (Identity, &[Delete, Rename, Empty]),
    (Lock, &[Delete, Rename]),
    (Previous, &[Delete, Move, Shorten]),
    (Current, &[Delete, Move, Replace, Empty]),
    (Spare, &[Delete, Move, Empty]),
    (Tail(2), &[Delete]),
    (AllSegments, &[Delete]),
    (AllSnapshots, &[Delete, Move, Shorten]),
    (AllFiles, &[Delete, Empty]),
    (Directory, &[Delete]),
];

/// The error at the next start, or `None` if no data is lost.
const STOPPED: &[(Target, &[Fault], Option<&str>)] = &[
    (Identity, &[Delete, Rename], Some("no identity file")),
    (Identity, &[Empty], Some("identity is damaged")),
    (Lock, &[Delete, Rename, Empty], None),
    (Previous, &[Delete, Move], Some("is missing")),
    (Previous, &[Shorten], Some("truncated")),
    (Current, &[Delete, Rename], Some("is missing")),
    (Current, &[Empty, Shorten], Some("truncated")),
    (Spare, &[Delete, Move, Rename], None),
    (Spare, &[Empty], Some("truncated")),
    (Tail(2), &[Delete, Move, Rename], Some("the end of the log is missing")),
    (Tail(3), &[Delete], Some("the end of the log is missing")),
    (AllSegments, &[Delete, Rename], Some("the log is gone")),
    (AllSnapshots, &[Delete], Some("no intact snapshot")),
    (AllSnapshots, &[Rename, Shorten], Some("is damaged")),
];

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

impl Fault {
    fn apply(self, path: &Path, outside: &Path) {
        let outside = outside.join(path.file_name().unwrap());
        let truncate = |bytes| File::options().write(true).open(path)?.set_len(bytes);
        let outcome = match self {
            Delete if path.is_dir() => fs::remove_dir_all(path),
            Delete => fs::remove_file(path),
            Move => fs::rename(path, outside),
            Rename => fs::rename(path, path.with_extension("old")),
            Replace => fs::copy(path, &outside).and_then(|_| fs::rename(outside, path)),
            Empty => truncate(0),
            Shorten => truncate(40),
        };
        outcome.unwrap();
    }
}

/// A cluster, and the jobs that it has acknowledged.
struct Fixture {
    cluster: Cluster,
    jobs: Vec<(JobId, String)>,
}

impl Fixture {
    fn new(nodes: usize, flags: &[&str]) -> Self {
        let flags = [flags, &["--segment", "64KiB", "--slots", "0"]].concat();
        let cluster = Cluster::start("lost files", nodes, &flags);
        until("the newest level", || (cluster.status()?["level"] == Level::NEWEST.0).then_some(()));
        cluster.wait_directories();
        Self { cluster, jobs: Vec::new() }
    }

    fn with_snapshot(nodes: usize) -> Self {
        let mut fixture = Self::new(nodes, &SHORT_LOG);
        fixture.submit(JOBS, SMALL_BYTES);
        fixture.cluster.wait_released(1, 1);
        fixture.settle(1);
        fixture
    }

    /// Returns a stopped cluster, whose directories are saved for [`Fixture::reset`].
    fn saved(nodes: usize) -> Self {
        let mut fixture = Self::with_snapshot(nodes);
        fixture.kill_all();
        for data in fixture.cluster.ids().into_iter().map(|node| fixture.cluster.data(node)) {
            copy(&data, &data.with_extension("saved"));
        }
        fixture
    }

    fn reset(&mut self) {
        self.kill_all();
        self.jobs.truncate(JOBS);
        for data in self.cluster.ids().into_iter().map(|node| self.cluster.data(node)) {
            fs::remove_dir_all(&data).unwrap();
            copy(&data.with_extension("saved"), &data);
        }
    }

    fn kill_all(&mut self) {
        self.cluster.ids().into_iter().for_each(|node| self.cluster.kill(node));
    }

    fn start_all(&mut self) {
        self.cluster.ids().into_iter().for_each(|node| self.cluster.spawn(node));
    }

    fn submit(&mut self, count: usize, bytes: usize) {
        let client = Client::builder().seeds(self.cluster.addrs().split(','));
        let client = client.request_timeout(WAIT_TIMEOUT).build().unwrap();
        for _ in 0..count {
            let payload = self.jobs.len().to_string() + &".".repeat(bytes);
            let id = client.submit(Job::payload("q", payload.clone())).unwrap().id;
            self.jobs.push((id, payload));
            // A lagging follower would write several jobs at once, and so use fewer segments.
            if self.cluster.ids().len() > 1 {
                until("a listening node", || TcpStream::connect(self.cluster.addr(1)).ok());
                until("node 1 has the job", || read(&self.cluster, 1, id).ok());
            }
        }
    }

    /// Checks the node's own copy of every job.
    fn assert_complete(&self, node: usize) {
        until("a listening node", || TcpStream::connect(self.cluster.addr(node)).ok());
        for (id, payload) in &self.jobs {
            let body = until("an acknowledged job", || read(&self.cluster, node, *id).ok());
            assert!(body == Body::Payload(payload.clone().into()), "job {id}");
        }
    }

    /// Waits until the node has stored every job and prepared its spare segment.
    fn settle(&self, node: usize) {
        self.assert_complete(node);
        self.cluster.wait_durable(node);
        until("a spare segment", || {
            let report = examine(&ReadOnly::new(&self.cluster.data(node))).ok()?.ok()?;
            (report.log.segments.last()?.records == 0).then_some(())
        });
    }

    fn doctor(&self, node: usize) -> (Option<i32>, String) {
        let data = self.cluster.data(node).display().to_string();
        let output = self.cluster.raftq(&["doctor", "--data", &data]);
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    }

    fn files(&self, node: usize, prefix: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.cluster.data(node)).unwrap().flatten();
        let entries = entries.filter(|it| it.file_name().to_string_lossy().starts_with(prefix));
        let mut files: Vec<_> = entries.map(|it| it.path()).filter(|it| it.is_file()).collect();
        assert!(!files.is_empty(), "no file starts with {prefix}");
        files.sort();
        files
    }

    fn paths(&self, node: usize, target: Target) -> Vec<PathBuf> {
        let segments = self.files(node, "log-");
        let newest = |count: usize| &segments[segments.len() - count..];
        match target {
            Identity => self.files(node, "identity"),
            Lock => self.files(node, "lock"),
            Oldest => segments[..1].to_vec(),
            Previous => newest(3)[..1].to_vec(),
            Current => newest(2)[..1].to_vec(),
            Spare => newest(1).to_vec(),
            Tail(count) => newest(count).to_vec(),
            AllSegments => segments,
            AllSnapshots => self.files(node, "snap-"),
            AllFiles => self.files(node, ""),
            Directory => vec![self.cluster.data(node)],
        }
    }

    fn damage(&self, node: usize, target: Target, fault: Fault) {
        eprintln!("node {node}: {fault:?} {target:?}");
        self.paths(node, target).iter().for_each(|path| fault.apply(path, self.cluster.dir()));
    }

    /// Pauses the node meanwhile, so that its repair does not remove a file that is still to come.
    fn damage_running(&self, node: usize, target: Target, fault: Fault) {
        self.settle(node);
        self.cluster.signal(node, "STOP");
        self.damage(node, target, fault);
        self.cluster.signal(node, "CONT");
    }

    /// Stops node 1, and zeroes its first segment from the payload of this job on.
    fn stop_and_zero_from(&mut self, job: usize) {
        self.settle(1);
        assert_eq!(self.cluster.stop(1), Some(0));
        let path = self.paths(1, Oldest).remove(0);
        let (mut bytes, payload) = (fs::read(&path).unwrap(), self.jobs[job].1.as_bytes());
        let at = bytes.windows(payload.len()).position(|it| it == payload).unwrap();
        bytes[at..].fill(0);
        fs::write(path, bytes).unwrap();
    }

    /// Starts node 1, which must fail, and returns its log.
    fn refusal(&mut self) -> String {
        let before = self.cluster.log(1).len();
        self.cluster.spawn(1);
        until("an error", || self.cluster.log(1)[before..].find("ERROR"));
        assert_eq!(self.cluster.wait_exit(1), Some(1));
        self.cluster.log(1).split_off(before)
    }

    fn assert_restarts(&mut self) {
        self.kill_all();
        let (code, report) = self.doctor(1);
        assert_eq!(code, Some(0), "{report}");
        self.start_all();
        self.assert_complete(1);
    }
}

fn check_running(nodes: usize, after_damage: impl Fn(&mut Fixture)) {
    let mut fixture = Fixture::saved(nodes);
    for &(target, faults) in RUNNING {
        for &fault in faults {
            fixture.reset();
            fixture.start_all();
            fixture.submit(1, 1);
            fixture.damage_running(1, target, fault);
            after_damage(&mut fixture);
            fixture.assert_restarts();
        }
    }
}

/// The later jobs fill more than a segment.
fn repair_and_continue(fixture: &mut Fixture) {
    wait_repaired(&fixture.cluster, 1);
    fixture.submit(2, LARGE_BYTES);
}

#[test]
fn single_node_restores_lost_files_while_running() {
    check_running(1, repair_and_continue);
}

#[test]
fn cluster_member_restores_lost_files_while_running() {
    check_running(3, repair_and_continue);
}

#[test]
fn node_restores_lost_files_during_shutdown() {
    check_running(1, |fixture| assert_eq!(fixture.cluster.stop(1), Some(0)));
}

fn check_stopped(nodes: usize) {
    let mut fixture = Fixture::saved(nodes);
    for &(target, faults, error) in STOPPED {
        for &fault in faults {
            fixture.reset();
            fixture.damage(1, target, fault);
            let Some(error) = error else {
                fixture.assert_restarts();
                continue;
            };
            let (code, report) = fixture.doctor(1);
            assert!(code == Some(5) && report.contains("raftq backup restore"), "{report}");
            let log = fixture.refusal();
            assert!(log.contains(error) && log.contains("raftq doctor"), "{log}");
            if nodes > 1 && target != Identity {
                (1..=nodes).for_each(|node| fixture.cluster.spawn_with(node, &["--heal"]));
                fixture.assert_complete(1);
            }
        }
    }
}

#[test]
fn single_node_with_lost_files_starts_only_if_no_data_is_missing() {
    check_stopped(1);
}

#[test]
fn member_with_lost_files_starts_intact_or_heals() {
    check_stopped(3);
}

#[test]
fn clean_stop_after_all_logs_are_deleted_loses_nothing() {
    let mut fixture = Fixture::new(3, &[]);
    fixture.submit(4, LARGE_BYTES);
    (1..=3).for_each(|node| fixture.settle(node));
    (1..=3).for_each(|node| fixture.damage(node, AllSegments, Delete));
    (1..=3).for_each(|node| fixture.cluster.signal(node, "TERM"));
    (1..=3).for_each(|node| assert_eq!(fixture.cluster.wait_exit(node), Some(0)));
    fixture.start_all();
    (1..=3).for_each(|node| fixture.assert_complete(node));
}

#[test]
fn job_acknowledged_after_file_loss_survives_a_kill() {
    let mut fixture = Fixture::new(1, &[]);
    for (target, fault) in [(Tail(2), Delete), (Current, Replace), (Directory, Delete)] {
        fixture.submit(2, LARGE_BYTES);
        fixture.damage_running(1, target, fault);
        fixture.submit(1, 1);
        fixture.assert_restarts();
    }
}

#[test]
fn stale_segment_moved_over_its_repaired_copy_loses_no_job() {
    let mut fixture = Fixture::with_snapshot(1);
    let current = fixture.paths(1, Current).remove(0);
    fixture.damage_running(1, Current, Rename);
    fixture.submit(3, 1);
    fixture.kill_all();
    fs::rename(current.with_extension("old"), current).unwrap();
    fixture.assert_restarts();
}

#[test]
fn segment_overwritten_by_an_older_copy_is_repaired() {
    let mut fixture = Fixture::new(1, &[]);
    let current = fixture.paths(1, Oldest).remove(0);
    let older = fs::read(&current).unwrap();
    fixture.submit(3, 1);
    fixture.cluster.signal(1, "STOP");
    fs::write(current, older).unwrap();
    fixture.cluster.signal(1, "CONT");
    assert_eq!(fixture.cluster.stop(1), Some(0));
    fixture.assert_restarts();
}

#[test]
fn deleted_segments_without_an_open_descriptor_are_repaired_from_peers() {
    let mut fixture = Fixture::new(3, &[]);
    fixture.submit(OPEN_MAX + 4, LARGE_BYTES);
    fixture.damage_running(1, AllSegments, Delete);
    wait_repaired(&fixture.cluster, 1);
    assert!(metric(&fixture.cluster, 1, "raftq_fetched_payloads_total") > 0);
    fixture.assert_restarts();
}

#[test]
fn losing_spare_segment_files_is_harmless() {
    for fault in [Delete, Move, Empty] {
        let mut fixture = Fixture::new(1, &["--log-keep", "64KiB", "--snapshot-at", "512KiB"]);
        fixture.submit(13, LARGE_BYTES);
        fixture.cluster.wait_released(1, 1);
        fixture.settle(1);
        fixture.files(1, "log.tmp-").iter().for_each(|it| fault.apply(it, fixture.cluster.dir()));
        fixture.submit(4, LARGE_BYTES);
        fixture.assert_restarts();
    }
}

#[test]
fn lost_payload_makes_shutdown_and_the_next_startup_fail() {
    let mut fixture = Fixture::new(1, &[]);
    fixture.submit(3, LARGE_BYTES);
    fixture.damage_running(1, Previous, Empty);
    assert_eq!(fixture.cluster.stop(1), Some(1));
    assert!(fixture.cluster.log(1).contains("stopping with damaged data"));
    assert!(fixture.refusal().contains("truncated"));
    assert!(!fixture.cluster.log(1).contains("intact records follow"));
}

#[test]
fn moving_the_directory_stops_the_node_without_data_loss() {
    for nodes in [1, 3] {
        let mut fixture = Fixture::new(nodes, &[]);
        fixture.submit(3, LARGE_BYTES);
        fixture.damage_running(1, Directory, Rename);
        until("the error", || fixture.cluster.log(1).find("Move it back"));
        assert_eq!(fixture.cluster.wait_exit(1), Some(1));
        let data = fixture.cluster.data(1);
        fs::rename(data.with_extension("old"), data).unwrap();
        fixture.assert_restarts();
    }
}

/// Only the flags distinguish a lost directory from a first start.
#[test]
fn missing_data_directory_is_reported_at_startup() {
    for (nodes, fault, words) in [(1, Delete, "new, empty data"), (3, Rename, "--replace")] {
        let mut fixture = Fixture::new(nodes, &[]);
        fixture.cluster.kill(1);
        fixture.damage(1, Directory, fault);
        assert_eq!(fixture.doctor(1).0, Some(3));
        fixture.cluster.spawn_bare(1, &[]);
        assert_eq!(fixture.cluster.wait_exit(1), Some(2));
        let before = fixture.cluster.log(1).len();
        fixture.cluster.spawn(1);
        until(words, || fixture.cluster.log(1)[before..].find(words));
    }
}

#[test]
fn recover_keeps_the_jobs_before_a_missing_tail() {
    for target in [Tail(2), AllSegments] {
        let mut fixture = Fixture::with_snapshot(1);
        let status = until("the status", || fixture.cluster.status());
        fixture.kill_all();
        fixture.damage(1, target, Delete);
        assert!(fixture.refusal().contains("raftq recover"));
        let data = fixture.cluster.data(1).display().to_string();
        let id = status["cluster_id"].as_str().unwrap();
        let output = fixture.cluster.raftq(&["recover", &data, "--confirm", id, "--paused=false"]);
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && notes.contains("log is missing"), "{notes}");
        fixture.jobs.truncate(JOBS / 2);
        fixture.assert_restarts();
    }
}

#[test]
fn zeroed_tail_after_a_clean_stop_is_rejected_and_can_be_recovered() {
    for kept in [1, 4] {
        let mut fixture = Fixture::new(1, &[]);
        fixture.submit(5, 20);
        let status = until("the status", || fixture.cluster.status());
        fixture.stop_and_zero_from(kept);
        let (code, report) = fixture.doctor(1);
        assert!(code == Some(5) && report.contains("the end of the log is missing"), "{report}");
        let log = fixture.refusal();
        assert!(log.contains("the end of the log is missing") && log.contains("--heal"), "{log}");
        let data = fixture.cluster.data(1).display().to_string();
        fixture.cluster.ok(&[
            "recover",
            &data,
            "--confirm",
            status["cluster_id"].as_str().unwrap(),
        ]);
        fixture.jobs.truncate(kept);
        fixture.assert_restarts();
    }
}

/// The healed log has fewer records than the lost one.
#[test]
fn zeroed_tail_after_a_clean_stop_is_healed() {
    let mut fixture = Fixture::new(3, &[]);
    fixture.submit(30, 20);
    fixture.stop_and_zero_from(10);
    assert!(fixture.refusal().contains("the end of the log is missing"));
    fixture.cluster.spawn_with(1, &["--heal"]);
    fixture.assert_complete(1);
    fixture.assert_restarts();
}

#[test]
fn log_growth_and_compaction_after_a_clean_stop_do_not_block_restart() {
    let mut fixture = Fixture::new(1, &SHORT_LOG);
    assert_eq!(fixture.cluster.stop(1), Some(0));
    fixture.start_all();
    fixture.submit(JOBS, SMALL_BYTES);
    fixture.assert_restarts();
}

#[test]
fn renamed_segments_are_ignored_after_their_repair() {
    let mut fixture = Fixture::new(1, &[]);
    fixture.submit(3, LARGE_BYTES);
    fixture.damage_running(1, AllSegments, Rename);
    wait_repaired(&fixture.cluster, 1);
    fixture.assert_restarts();
    let warning = "log-0000000000000000.old is not a log segment";
    assert!(fixture.cluster.log(1).contains(warning));
    let data = fixture.cluster.data(1).display().to_string();
    let output = fixture.cluster.raftq(&["doctor", "--data", &data]);
    assert!(String::from_utf8_lossy(&output.stderr).contains(warning));
}

/// An earlier version does not record the newest segment in the identity.
#[test]
fn renamed_last_segments_are_detected_despite_a_stale_identity_file() {
    let mut fixture = Fixture::new(1, &[]);
    let path = fixture.cluster.data(1).join("identity");
    let identity = fs::read(&path).unwrap();
    fixture.submit(3, LARGE_BYTES);
    fixture.settle(1);
    fixture.kill_all();
    fs::write(path, identity).unwrap();
    fixture.damage(1, Tail(2), Rename);
    assert_eq!(fixture.doctor(1).0, Some(5));
    assert!(fixture.refusal().contains("the end of the log is missing"));
}
