//! Addresses change: clients stay connected, and an outdated address is reported.

use raftq::client::blocking::Client;
use raftq::client::job::Job;

use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::http;

#[test]
fn an_idle_client_finds_the_nodes_that_moved_before_its_leader_died() {
    let mut cluster = Cluster::start("addresses", 3, &["--slots", "0"]);
    let leader = cluster.leader();
    let client = Client::builder()
        .seeds([cluster.addr(leader)])
        .request_timeout(WAIT_TIMEOUT)
        .build()
        .unwrap();
    client.submit(Job::payload("kept", "before")).unwrap();
    cluster.move_peers_and_kill(leader);
    client.submit(Job::payload("kept", "after")).unwrap();
    assert_eq!(cluster.ok(&["list", "--queue", "kept", "--json"]).lines().count(), 2);
}

/// Returns the members whose address is outdated, if this node reports as the leader.
fn outdated(cluster: &Cluster, node: usize) -> Option<Vec<String>> {
    let page = http::request(cluster.addr(node), "GET", "/metrics", &[], "").text();
    let start = "raftq_finding{kind=\"address_outdated\",severity=\"warning\",member=\"";
    let members = page.lines().filter_map(|line| line.strip_prefix(start)?.split('"').next());
    page.contains("raftq_member_alive{").then(|| members.map(str::to_owned).collect())
}

#[test]
fn outdated_address_is_reported_only_while_its_node_runs() {
    let mut cluster = Cluster::start("addresses", 3, &["--slots", "0"]);
    cluster.wait_directories();
    let old = cluster.addr(3).to_owned();
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.move_node(3);
    cluster.spawn(1);
    cluster.spawn(2);
    let wait_for = |cluster: &Cluster, members: &[&str]| {
        until("the findings", || (outdated(cluster, cluster.leader())? == members).then_some(()));
    };
    wait_for(&cluster, &[]);

    cluster.spawn_with(3, &["--advertise", &old]);
    wait_for(&cluster, &["3"]);
    until("node 3 leads, and reports itself", || {
        cluster.raftq(&["cluster", "transfer", "--to", "3", "--timeout", "1s"]);
        (outdated(&cluster, 3)? == ["3"]).then_some(())
    });

    cluster.kill(3);
    wait_for(&cluster, &[]);
    cluster.spawn(3);
    until("the new address", || {
        (cluster.status()?["nodes"][2]["addr"] == cluster.addr(3)).then_some(())
    });
    wait_for(&cluster, &[]);
}
