//! Real nodes on file systems that are small, unlimited or out of inodes, and files after a
//! power cut.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use crate::needs::{EXT4, MOUNT_NAMESPACE, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::certificates::{Process, assert_contains};
use crate::support::harness::{Cluster, scratch, until};
use crate::support::http::get;
use crate::support::probe::wait_listening;

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [MOUNT_NAMESPACE] => {
            file_system_reporting_zero_size_is_not_treated_as_full,
            inode_exhaustion_is_reported_and_recoverable,
            doctor_reports_a_full_disk_if_a_snapshot_of_the_jobs_would_not_fit,
            why_names_a_full_disk,
        }
        [MOUNT_NAMESPACE, EXT4] => {
            certificates_survive_a_power_cut,
        }
    }
}

/// A single node whose data directory is a tmpfs, in a mount namespace of its own.
struct OnTmpfs {
    process: Process,
    cluster: Cluster,
}

impl OnTmpfs {
    fn start(name: &str, options: &str) -> Self {
        Self::start_with(name, options, &[])
    }

    fn start_with(name: &str, options: &str, flags: &[&str]) -> Self {
        let mut cluster = Cluster::start(name, 1, flags);
        cluster.kill(1);
        let node = cluster.node_command(1);
        let script = format!("mount -t tmpfs -o mode=700,{options} none \"$0\" && exec \"$@\"");
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", &script]).arg(cluster.data(1));
        command.arg(node.get_program()).args(node.get_args()).stdin(Stdio::null());
        command.stderr(fs::File::create(cluster.dir().join("node1.log")).unwrap());
        let process = Process(command.spawn().unwrap());
        wait_listening(&cluster, 1);
        cluster.wait_connected();
        cluster.wait_workers();
        Self { process, cluster }
    }

    /// Returns the data directory, as it is reached from outside the namespace.
    fn data(&self) -> PathBuf {
        format!("/proc/{}/root{}", self.process.0.id(), self.cluster.data(1).display()).into()
    }

    fn doctor(&self) -> String {
        text(&self.cluster.raftq(&["doctor", "--data", self.data().to_str().unwrap()]))
    }

    fn wait_for_finding(&self, words: &str) {
        let status = || text(&self.cluster.raftq(&["cluster", "status"]));
        until(words, || status().contains(words).then_some(()));
    }

    fn submit(&self) -> Output {
        self.cluster.raftq(&["--timeout", "1s", "submit", "--payload", "x"])
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn file_system_reporting_zero_size_is_not_treated_as_full() {
    let node = OnTmpfs::start("no size", "size=0,nr_inodes=0");
    let id = node.cluster.ok(&["submit", "--", "seq", "20000"]);
    node.cluster.ok(&["wait", id.trim()]);
    assert_eq!(node.cluster.ok(&["logs", id.trim(), "--full"]).lines().count(), 20_000);
    let report = node.doctor();
    assert!(report.contains("HEALTHY") && !report.contains("not a node's file"), "{report}");
}

fn inode_exhaustion_is_reported_and_recoverable() {
    let node = OnTmpfs::start("no inodes", "size=2g,nr_inodes=100");
    let id = node.cluster.ok(&["submit", "--", "true"]);
    node.cluster.ok(&["wait", id.trim()]);
    let others = node.data().join("others");
    fs::create_dir(&others).unwrap();
    (0..100).for_each(|at| drop(fs::write(others.join(at.to_string()), "")));
    node.wait_for_finding("run out of inodes");
    assert!(!node.submit().status.success());
    let report = node.doctor();
    assert!(report.contains("FULL") && report.contains("inodes"), "{report}");
    fs::remove_dir_all(&others).unwrap();
    until("a submit", || node.submit().status.success().then_some(()));
    node.cluster.ok(&["get", id.trim()]);
}

fn doctor_reports_a_full_disk_if_a_snapshot_of_the_jobs_would_not_fit() {
    let node = OnTmpfs::start("no snapshot", "size=200m");
    let lines = format!("{{\"payload\":\"{}\"}}\n", "x".repeat(1_000_000)).repeat(8);
    assert!(node.cluster.raftq_in(&["submit", "--batch", "-"], lines.as_bytes()).status.success());
    assert_contains(&node.doctor(), "HEALTHY");
    // This leaves room for the reserve of 48 MiB, but not for a snapshot of the jobs.
    let disk = rustix::fs::statvfs(node.data()).unwrap();
    let filler = usize::try_from(disk.f_bavail * disk.f_frsize).unwrap() - (50 << 20);
    fs::write(node.data().join("filler"), vec![0; filler]).unwrap();
    node.wait_for_finding("nearly full");
    assert_contains(&node.doctor(), "FULL");
}

fn why_names_a_full_disk() {
    let node = OnTmpfs::start_with("why disk", "size=200m", &["--segment", "16MiB"]);
    node.cluster.ok(&["queue", "pause", "default"]);
    // These failures use up the space that a full disk still allows for output.
    let script = "head -c 1000000 /dev/zero; false";
    let submit =
        |_| node.cluster.ok(&["submit", "--keep-output", "1MiB", "--", "sh", "-c", script]);
    let (ids, filler): (Vec<String>, _) =
        ((0..12).map(submit).collect(), node.data().join("filler"));
    let id = ids[11].trim();
    let disk = rustix::fs::statvfs(node.data()).unwrap();
    let bytes = usize::try_from(disk.f_bavail * disk.f_frsize).unwrap() - (18 << 20);
    fs::write(&filler, vec![0; bytes]).unwrap();
    node.wait_for_finding("nearly full");
    node.cluster.ok(&["queue", "resume", "default"]);
    let addr = node.cluster.addr(1);
    until("no job starts", || {
        let why = node.cluster.ok(&["why", id]);
        let is_idle = node.cluster.ok(&["list", "--status", "running", "--json"]).is_empty();
        (is_idle && why.contains("waiting for disk space")).then_some(())
    });
    for why in [
        node.cluster.ok(&["why", id]),
        node.cluster.text(1, &format!("why {id}\n")),
        get(addr, &format!("/api/v1/jobs/{id}/why")).text(),
        get(addr, &format!("/jobs/{id}")).text(),
    ] {
        assert!(why.contains("waiting for disk space") && !why.contains("Nothing blocks"), "{why}");
    }
    fs::remove_file(filler).unwrap();
    until("the job runs", || (node.cluster.json(&["get", id])["status"] == "failed").then_some(()));
}

/// A copy of a mounted image has only what was synced. The journal does not commit by itself here.
fn certificates_survive_a_power_cut() {
    const SCRIPT: &str = r#"
        truncate -s 16M image && mkfs.ext4 -q image && mkdir live cut
        mount -o loop,commit=600 image live
        XDG_CONFIG_HOME=$PWD/settings "$0" cert init live/new/tls --peers 1=127.0.0.1:1 "$@"
        cp image copy && mount -o loop copy cut
        find cut -name node.key | grep . && diff -r live/new cut/new"#;
    for flags in [&[][..], &["--all"]] {
        let dir = scratch("cert power cut");
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-ec", SCRIPT]).arg(raftq_binary()).args(flags);
        let output = command.current_dir(&dir).output().unwrap();
        fs::remove_dir_all(&dir).unwrap();
        assert!(output.status.success(), "{flags:?}: {}", text(&output));
    }
}
