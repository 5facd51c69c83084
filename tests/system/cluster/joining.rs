//! Certificates and tickets: the operator sets up one node, and the others join with tickets.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until};
use crate::support::service::Running;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Redeems a ticket. The invalid `--slots` makes the node exit after it requests a certificate.
fn join(cluster: &Cluster, ticket: &str, data: &Path) -> Output {
    Command::new(raftq_binary())
        .args(["node", "--join", ticket, "--slots", "99999", "--data"])
        .arg(data)
        .env("XDG_CONFIG_HOME", cluster.settings())
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

#[test]
fn join_ticket_is_rejected_if_reused_or_truncated() {
    let mut cluster = Cluster::start("joining", 1, &[]);
    let tls = cluster.dir().join("authority");
    let tls_text = tls.display().to_string();
    let peers = format!("1={},2=127.0.0.1:1", cluster.addr(1));
    let invite = |cluster: &Cluster| cluster.raftq(&["cluster", "invite", "2", "--tls", &tls_text]);
    assert!(
        text(&invite(&cluster).stderr).contains("raftq cert init"),
        "there is no authority yet"
    );
    cluster.ok(&["cert", "init", "--peers", &peers, &tls_text]);
    for secret in ["ca.key", "node.key"] {
        let mode = fs::metadata(tls.join(secret)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{secret}");
    }
    let wrong = cluster.raftq(&["cluster", "invite", "3", "--tls", &tls_text]);
    assert_eq!(wrong.status.code(), Some(2), "{}", text(&wrong.stderr));

    // The inviting node must use these certificates.
    assert_eq!(cluster.stop(1), Some(0));
    cluster.spawn_with(1, &["--tls", &tls_text]);
    cluster.wait_connected();
    let ticket = text(&invite(&cluster).stdout);
    // A terminal may wrap the ticket.
    let (start, end) = ticket.trim().split_at(60);
    let first = join(&cluster, &format!("{start}\n{end}"), &cluster.dir().join("new"));
    let said = text(&first.stderr);
    assert!(said.contains("node 2 has its certificate") && said.contains("--slots"), "{said}");
    assert!(cluster.dir().join("new-tls/node.crt").exists());
    // A restart does not need the ticket again, and another directory cannot reuse it.
    assert!(
        !text(&join(&cluster, &ticket, &cluster.dir().join("new")).stderr).contains("certificate")
    );
    let second = join(&cluster, &ticket, &cluster.dir().join("thief"));
    assert_eq!(second.status.code(), Some(4), "{}", text(&second.stderr));
    assert!(
        text(&second.stderr).contains("invalid, expired or already used"),
        "{}",
        text(&second.stderr)
    );
    assert!(!cluster.dir().join("thief-tls/node.crt").exists());
    let cut = join(&cluster, &ticket.trim()[..80], &cluster.dir().join("cut"));
    assert_eq!(cut.status.code(), Some(2));
    assert!(text(&cut.stderr).contains("ticket is incomplete"), "{}", text(&cut.stderr));
}

/// Rule S6, on one host: nodes get certificates one by one while jobs keep running.
#[test]
fn tls_can_be_enabled_by_a_rolling_restart() {
    let mut cluster = Cluster::start("encrypted", 3, &[]);
    cluster.create_certificates();
    for id in cluster.ids() {
        assert_eq!(cluster.stop(id), Some(0));
        cluster.spawn(id);
        cluster.wait_connected();
        assert_eq!(cluster.ok(&["submit", "--wait", "--", "echo", "goes on"]), "goes on\n");
    }
    let is_encrypted = |id: usize| {
        let log = cluster.log(id);
        let mut links = log.lines().filter(|line| line.contains("linked to node"));
        links.next_back().is_some_and(|line| line.ends_with("encrypted"))
    };
    // The link to a restarted node is reopened with that node's new settings.
    until("all links are encrypted", || cluster.ids().into_iter().all(is_encrypted).then_some(()));
    // S5: an invalid certificate is reported and does not stop the node.
    let own = cluster.tls().join("node-1/node.crt");
    let good = fs::read(&own).unwrap();
    fs::write(&own, "no certificate").unwrap();
    cluster.signal(1, "HUP");
    until("the mistake is told", || cluster.log(1).contains("reload failed").then_some(()));
    fs::write(&own, good).unwrap();
    cluster.signal(1, "HUP");
    until("it is mended", || cluster.log(1).contains("reloaded the certificates").then_some(()));
    assert_eq!(cluster.ok(&["submit", "--wait", "--", "echo", "as before"]), "as before\n");
}

/// Starts node 1 with a CA. Returns a ticket for node 2, as an initial or a later member.
fn cluster_with_ticket(is_founder: bool) -> (Cluster, String) {
    let mut cluster = Cluster::start("moved", 1, &["--slots", "0"]);
    cluster.kill(1);
    fs::remove_dir_all(cluster.data(1)).unwrap();
    let alone = cluster.peers();
    cluster.add_node();
    let peers = if is_founder { cluster.peers() } else { alone };
    let tls = cluster.dir().join("authority").display().to_string();
    cluster.ok(&["cert", "init", "--peers", &peers, &tls]);
    cluster.spawn_bare(1, &["--id", "1", "--peers", &peers, "--tls", &tls]);
    until("node 1 listens", || TcpStream::connect(cluster.addr(1)).ok());
    let mut invite = vec!["cluster", "invite", "2", "--tls", &tls];
    if !is_founder {
        invite.extend(["--at", cluster.addr(2)]);
    }
    let ticket = cluster.ok(&invite).trim().to_owned();
    (cluster, ticket)
}

fn wait_alive_at(cluster: &Cluster, addr: &str) {
    until("node 2 is alive at its address", || {
        let status = cluster.status()?;
        let node = status["nodes"].as_array()?.iter().find(|node| node["id"] == 2)?;
        (node["addr"] == addr && node["is_alive"] == true).then_some(())
    });
}

#[test]
fn node_joined_by_ticket_advertises_its_new_listen_address() {
    for is_founder in [true, false] {
        let (mut cluster, ticket) = cluster_with_ticket(is_founder);
        // The first start, a move, and a second move.
        for _ in 0..3 {
            cluster.spawn_bare(2, &["--join", &ticket]);
            wait_alive_at(&cluster, cluster.addr(2));
            assert_eq!(cluster.stop(2), Some(0));
            cluster.move_node(2);
        }
        let log = cluster.log(2);
        assert!(!log.contains("--peers") && !log.contains("--advertise"), "{log}");
    }
}

/// With a wildcard in `--listen`, only `--peers` can tell a node that its host has changed.
#[test]
fn peers_flag_updates_the_address_of_a_joined_node_unless_outdated() {
    let (cluster, ticket) = cluster_with_ticket(false);
    let (_, port) = cluster.addr(2).rsplit_once(':').unwrap();
    let (gone, moved) = ("127.0.0.1:1", format!("127.0.0.2:{port}"));
    for (entry, expected) in [(gone, cluster.addr(2)), (moved.as_str(), moved.as_str())] {
        let mut node = Command::new(raftq_binary());
        node.args(["node", "--join", &ticket, "--join", cluster.addr(1), "--slots", "0"]);
        node.args(["--listen", &format!("0.0.0.0:{port}"), "--data"]).arg(cluster.data(2));
        node.args(["--peers", &format!("1={},2={entry}", cluster.addr(1))]);
        let _node = Running::start(node.env("XDG_CONFIG_HOME", cluster.settings()));
        wait_alive_at(&cluster, expected);
    }
}

/// Behind NAT, the listen address differs from the ticket's address even at the first start.
#[test]
fn node_behind_nat_keeps_the_address_of_its_ticket_across_restarts() {
    let (mut cluster, ticket) = cluster_with_ticket(true);
    let warning = format!("advertises {}, the address in its ticket", cluster.addr(2));
    cluster.move_node(2);
    for starts in 1..=2 {
        cluster.spawn_bare(2, &["--join", &ticket]);
        until("the start", || {
            (cluster.log(2).matches("node 2 listens on").count() == starts).then_some(())
        });
        assert_eq!(cluster.log(2).matches(&warning).count(), starts, "{}", cluster.log(2));
        cluster.kill(2);
    }
    assert!(!cluster.log(2).contains("--peers"), "{}", cluster.log(2));
}
