//! Running nodes find damaged data, report it and repair it without stopping.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use raftq::client::blocking::Client;
use raftq::client::job::Job;
use raftq::jobs::job::Body;
use raftq::types::{JobId, Level};
use raftq::wire::message::{Code, Reply, Request};
use raftq::wire::reads::Consistency;

use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::raw::{RawConnection, encoded};

const PAYLOAD_BYTES: usize = 8 << 10;

/// These flags trigger a snapshot after about 16 payloads.
const FREQUENT_SNAPSHOTS: [&str; 6] =
    ["--segment", "64KiB", "--log-keep", "64KiB", "--snapshot-at", "128KiB"];

fn start(name: &str, flags: &[&str]) -> (Cluster, Client) {
    let cluster = Cluster::start(name, 3, &[flags, &["--slots", "0"]].concat());
    until("the newest level", || (cluster.status()?["level"] == Level::NEWEST.0).then_some(()));
    let client = Client::builder().seeds(cluster.addrs().split(',')).request_timeout(WAIT_TIMEOUT);
    (cluster, client.build().unwrap())
}

fn marker(number: usize) -> String {
    format!("payload {number:04}")
}

fn payload(number: usize) -> String {
    marker(number) + &".".repeat(PAYLOAD_BYTES)
}

fn submit(client: &Client, numbers: std::ops::Range<usize>) -> Vec<JobId> {
    numbers.map(|number| client.submit(Job::payload("q", payload(number))).unwrap().id).collect()
}

/// Flips a bit of a payload in each of the node's matching files. Returns whether it was found.
fn flip(cluster: &Cluster, node: usize, prefix: &str, number: usize) -> bool {
    let mut has_flipped = false;
    for entry in fs::read_dir(cluster.data(node)).unwrap().flatten() {
        let is_wanted = entry.file_name().to_string_lossy().starts_with(prefix);
        let file = File::options().read(true).write(true).open(entry.path());
        let (true, Ok(file), Ok(bytes)) = (is_wanted, file, fs::read(entry.path())) else {
            continue;
        };
        let text: String = bytes.iter().map(|byte| char::from(byte & 0x7f)).collect();
        if let Some(at) = text.find(&marker(number)) {
            file.write_all_at(&[b'.' ^ 1], at as u64 + 1000).unwrap();
            has_flipped = true;
        }
    }
    has_flipped
}

/// Reads a payload from one node's own copy.
pub(super) fn read(cluster: &Cluster, node: usize, id: JobId) -> Result<Body, Code> {
    let read = Box::new(Request::get_job(id));
    let request = Request::ReadAt { consistency: Consistency::Stale, read };
    let mut guest = RawConnection::client(cluster.addr(node));
    std::io::Write::write_all(&mut guest.stream, &encoded(&request.to_frame(1))).unwrap();
    match guest.reply().expect("a response").1 {
        Reply::ReadAt { reply, .. } => match *reply {
            Reply::Job(job) => Ok(job.body.expect("a payload")),
            other => panic!("{other:?}"),
        },
        Reply::Refused(refusal) => Err(refusal.code),
        other => panic!("{other:?}"),
    }
}

/// Waits until the node has applied the job's entry and written it to its log.
fn wait_applied(cluster: &Cluster, node: usize, id: JobId) {
    until("the job on the node", || read(cluster, node, id).ok());
    cluster.wait_durable(node);
}

fn assert_intact(cluster: &Cluster, node: usize, ids: &[JobId]) {
    for (number, id) in ids.iter().enumerate() {
        let body = until("a readable payload", || read(cluster, node, *id).ok());
        assert!(body == Body::Payload(payload(number).into()), "payload {number} on node {node}");
    }
}

pub(super) fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let page = cluster.text(node, "GET /metrics HTTP/1.0\r\n\r\n");
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {page}"))
}

pub(super) fn wait_repaired(cluster: &Cluster, node: usize) {
    until("a repair", || {
        let is_repaired = metric(cluster, node, "raftq_repaired_files_total") > 0
            && metric(cluster, node, "raftq_storage_damaged") == 0;
        is_repaired.then_some(())
    });
}

/// A node verifies all of its files when it starts.
fn restart_all(cluster: &mut Cluster) {
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    cluster.wait_connected();
}

#[test]
fn large_output_is_repaired_and_survives_a_restart() {
    let (mut cluster, client) = start("output repair", &[]);
    let id = client.submit(Job::payload("q", "").keep_output(1 << 20)).unwrap().id;
    let output = payload(0).repeat(3);
    let result = output.clone();
    let seeds = raftq::Client::builder().seeds(cluster.addrs().split(',')).build().unwrap();
    let worker =
        raftq::Worker::new(&seeds).queue_blocking("q", move |_, _| Ok::<_, String>(result.clone()));
    let running = client.clone();
    let finished = async_std::task::spawn_blocking(move || drop(running.wait(&[id], None)));
    async_std::task::block_on(worker.run_until(finished)).unwrap();
    until("the output on disk", || flip(&cluster, 1, "", 0).then_some(()));
    // The read fails only if the output has left the node's memory.
    until("the damage", || {
        let is_found = read(&cluster, 1, id).is_err()
            || metric(&cluster, 1, "raftq_fetched_payloads_total") > 0;
        is_found.then_some(())
    });
    wait_repaired(&cluster, 1);
    restart_all(&mut cluster);
    let result = crate::support::http::get(cluster.addr(1), &format!("/api/v1/jobs/{id}/result"));
    assert!(result.text() == output && read(&cluster, 1, id).is_ok());
}

#[test]
fn scrub_repairs_a_different_payload_on_each_node() {
    let (mut cluster, client) = start("scrub", &["--segment", "128KiB"]);
    let ids = submit(&client, 0..24);
    // The last payload is in the active segment.
    for (node, number) in [(1, 0), (2, 11), (3, 23)] {
        wait_applied(&cluster, node, ids[23]);
        assert!(flip(&cluster, node, "log-", number));
    }
    for node in cluster.ids() {
        wait_repaired(&cluster, node);
        assert_eq!(metric(&cluster, node, "raftq_fetched_payloads_total"), 1);
        for words in ["is damaged", "is repaired"] {
            until(words, || cluster.log(node).find(words));
        }
        assert_intact(&cluster, node, &ids);
    }
    restart_all(&mut cluster);
    submit(&client, 24..25);
    cluster.ids().into_iter().for_each(|node| assert_intact(&cluster, node, &ids));
}

#[test]
fn repair_also_fixes_other_damaged_files() {
    let (mut cluster, client) = start("second damage", &["--segment", "128KiB"]);
    let ids = submit(&client, 0..24);
    // No job refers to the second damaged payload, so only a scrub can find it.
    client.cancel(&ids[23..]).unwrap();
    client.purge(&ids[23..]).unwrap();
    wait_applied(&cluster, 1, submit(&client, 24..25)[0]);
    cluster.signal(1, "STOP");
    assert!(flip(&cluster, 1, "log-", 23) && flip(&cluster, 1, "log-", 0));
    cluster.signal(1, "CONT");
    assert_intact(&cluster, 1, &ids[..1]);
    wait_repaired(&cluster, 1);
    restart_all(&mut cluster);
    assert_intact(&cluster, 1, &ids[..23]);
}

#[test]
fn damaged_snapshot_is_replaced_before_it_is_sent() {
    let (mut cluster, client) = start("damaged snapshot", &FREQUENT_SNAPSHOTS);
    let behind = cluster.leader() % 3 + 1;
    cluster.kill(behind);
    let ids = submit(&client, 0..40);
    for node in cluster.ids().into_iter().filter(|node| *node != behind) {
        cluster.wait_released(node, 1);
    }
    let leader = cluster.leader();
    until("a snapshot with the payload", || flip(&cluster, leader, "snap-", 0).then_some(()));
    cluster.spawn(behind);
    cluster.wait_connected();
    assert_intact(&cluster, behind, &ids);
    assert_intact(&cluster, leader, &ids);
    assert!(!cluster.log(behind).contains("checksum"), "{}", cluster.log(behind));
}

#[test]
fn payload_without_a_good_copy_is_reported_until_its_job_is_purged() {
    let (mut cluster, client) = start("no good copy", &FREQUENT_SNAPSHOTS);
    let ids = submit(&client, 0..4);
    cluster.ids().into_iter().for_each(|node| wait_applied(&cluster, node, ids[3]));
    // Pause the nodes, so that none fetches the payload before all copies are damaged.
    cluster.ids().into_iter().for_each(|node| cluster.signal(node, "STOP"));
    cluster.ids().into_iter().for_each(|node| assert!(flip(&cluster, node, "log-", 3)));
    cluster.ids().into_iter().for_each(|node| cluster.signal(node, "CONT"));
    for node in cluster.ids() {
        assert_eq!(read(&cluster, node, ids[3]), Err(Code::Unavailable));
    }
    until("the status names all nodes", || {
        let status = cluster.raftq(&["cluster", "status"]);
        let names_all =
            String::from_utf8_lossy(&status.stdout).matches("has damaged data").count() == 3;
        (names_all && status.status.code() == Some(5)).then_some(())
    });

    assert_eq!(cluster.raftq(&["cluster", "may-stop", "1"]).status.code(), Some(5));
    // The client reports its last try, which the timeout may cut short.
    until("a search that names the damage", || {
        let search = cluster.raftq(&["list", "--text", &marker(3), "--timeout", "2s"]);
        assert!(!search.status.success(), "{search:?}");
        String::from_utf8_lossy(&search.stderr).contains("is damaged").then_some(())
    });

    let more = submit(&client, 4..30);
    for node in cluster.ids() {
        until("a postponed snapshot", || cluster.log(node).find("is postponed"));
        until("the job's id in the log", || {
            cluster.log(node).find(&format!("{} is damaged", ids[3]))
        });
        assert_eq!(metric(&cluster, node, "raftq_storage_damaged"), 1);
    }
    client.cancel(&ids[3..]).unwrap();
    client.purge(&ids[3..]).unwrap();
    cluster.ids().into_iter().for_each(|node| wait_repaired(&cluster, node));
    until("a healthy status", || cluster.status());
    cluster.ids().into_iter().for_each(|node| assert_intact(&cluster, node, &ids[..3]));
    restart_all(&mut cluster);
    cluster.ids().into_iter().for_each(|node| wait_applied(&cluster, node, more[25]));
}
