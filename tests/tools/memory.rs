//! A real node on a host that appears to have very little memory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::needs::{MOUNT_NAMESPACE, Test, tests};
use crate::support::harness::{ALLOW_HUGE_PAGES, Cluster, until};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [MOUNT_NAMESPACE] => {
            low_memory_node_rejects_jobs_and_recovers,
        }
    }
}

/// A node in its own mount namespace, with a fake file mounted on `/proc/meminfo`.
struct LowMemoryNode {
    child: Child,
    meminfo: PathBuf,
}

impl LowMemoryNode {
    fn start(cluster: &Cluster, id: usize, available_kib: u64) -> Self {
        let meminfo = cluster.dir().join("meminfo");
        write_meminfo(&meminfo, available_kib);
        let node = cluster.node_command(id);
        let child = Command::new("unshare")
            .args(["-m", "sh", "-c", "mount --bind \"$0\" /proc/meminfo && exec \"$@\""])
            .arg(&meminfo)
            .arg(node.get_program())
            .args(node.get_args())
            .env_remove(ALLOW_HUGE_PAGES)
            .stdin(Stdio::null())
            .stderr(fs::File::create(cluster.dir().join(format!("node{id}.log"))).unwrap())
            .spawn()
            .unwrap();
        Self { child, meminfo }
    }
}

fn write_meminfo(meminfo: &Path, available_kib: u64) {
    // Write in place, because the bind mount refers to this inode.
    fs::write(meminfo, format!("MemTotal: 65536 kB\nMemAvailable: {available_kib} kB\n")).unwrap();
}

impl Drop for LowMemoryNode {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Submits must be rejected whether the node that is short of memory is a follower or the leader.
fn low_memory_node_rejects_jobs_and_recovers() {
    let mut cluster = Cluster::start("memory", 3, &["--slots", "0"]);
    let payload = "x".repeat(1000);
    let lines: String = (0..3000).map(|_| format!("{{\"payload\":\"{payload}\"}}\n")).collect();
    assert!(cluster.raftq_in(&["submit", "--batch", "-"], lines.as_bytes()).status.success());
    cluster.kill(3);
    let small = LowMemoryNode::start(&cluster, 3, 60_000);
    until("the small node", || cluster.log(3).contains("linked to node").then_some(()));
    let try_one = || cluster.raftq(&["--timeout", "2s", "submit", "--payload", "one more"]);
    until("a job taken", || try_one().status.success().then_some(()));
    write_meminfo(&small.meminfo, 4_000);
    until("a refusal that says why", || {
        let said = String::from_utf8(try_one().stderr).unwrap();
        (said.contains("node 3 has too little") && said.contains("RESOURCE_EXHAUSTED"))
            .then_some(())
    });
    // The queue can be read and emptied.
    let first = cluster.json(&["list", "--limit", "1"]);
    cluster.ok(&["cancel", first["id"].as_str().unwrap()]);
    write_meminfo(&small.meminfo, 60_000);
    until("room for more", || try_one().status.success().then_some(()));
    assert!(cluster.log(3).contains("less than --resident-max"), "{}", cluster.log(3));
}
