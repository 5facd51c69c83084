//! How much disk space a node keeps.

use std::fs;
use std::path::Path;

use raftq::client::blocking::Client;
use raftq::client::job::Job;
use raftq::types::JobId;

use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};

/// Returns the bytes in node 1's data directory, including removed files that it still holds open.
fn bytes_used(cluster: &Cluster) -> u64 {
    let paths = |dir: &Path| fs::read_dir(dir).unwrap().flatten().map(|entry| entry.path());
    let is_removed = |fd: &Path| {
        let is_ours = |to: &Path| to.starts_with(cluster.data(1)) && !to.exists();
        fs::read_link(fd).is_ok_and(|to| is_ours(&to))
    };
    let open = paths(Path::new(&format!("/proc/{}/fd", cluster.pid(1))));
    let files = paths(&cluster.data(1)).chain(open.filter(|fd| is_removed(fd)));
    files.filter_map(|path| fs::metadata(path).ok()).map(|file| file.len()).sum()
}

#[test]
fn emptied_queue_frees_disk_space() {
    let cluster = Cluster::start("emptied", 1, &["--slots", "0", "--log-keep", "1MiB"]);
    let client = Client::builder().seeds([cluster.addr(1)]).request_timeout(WAIT_TIMEOUT);
    let client = client.build().unwrap();
    let submit = |n: u8| client.submit(Job::payload("mail", vec![n; 250 << 10])).unwrap().id;
    let ids: Vec<JobId> = (0..100).map(submit).collect();
    until("a large snapshot", || {
        let bytes: u64 = cluster.text_value(1, "raft", "snapshot_bytes")?.parse().ok()?;
        (bytes > 10 << 20).then_some(())
    });
    client.cancel(&ids).unwrap();
    client.purge(&ids).unwrap();
    // The retained log (`--log-keep`), the current segment and the next segment remain.
    until("the disk is given back", || (bytes_used(&cluster) < 5 << 20).then_some(()));
}
