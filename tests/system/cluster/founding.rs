//! Nodes that restart with empty directories found no second cluster: with `--peers` they wait for
//! every peer, and with `--join` they wait for `cluster init` or a restore.

use std::fs;

use crate::support::certificates::exits;
use crate::support::harness::{Cluster, until};
use crate::support::hosts::{Hosts, NODE_HOSTS};

const JOBS: usize = 5;

/// Starts three nodes with pending jobs, and waits until the log records their directories.
fn with_jobs(name: &str) -> Cluster {
    let cluster = Cluster::start(name, 3, &["--slots", "0"]);
    (0..JOBS).for_each(|_| drop(cluster.ok(&["submit", "--queue", "kept", "--payload", "x"])));
    cluster.wait_directories();
    cluster.wait_connected();
    // Nodes 1 and 2 can commit without node 3.
    until("node 3 has every job", || {
        let jobs = cluster.ok(&["--addrs", cluster.addr(3), "list", "--stale", "--json"]);
        let committed = cluster.status()?["commit_index"].as_u64()?;
        let durable: u64 = cluster.text_value(3, "raft", "durable_index")?.parse().ok()?;
        (jobs.lines().count() == JOBS && durable >= committed).then_some(())
    });
    cluster
}

/// Moves the data directories of stopped nodes aside.
fn move_data_aside(cluster: &Cluster, ids: &[usize]) {
    for id in ids {
        fs::rename(cluster.data(*id), cluster.dir().join(format!("lost{id}"))).unwrap();
    }
}

/// Undoes `lose`.
fn restore(cluster: &Cluster, ids: &[usize]) {
    for id in ids {
        fs::remove_dir_all(cluster.data(*id)).unwrap();
        fs::rename(cluster.dir().join(format!("lost{id}")), cluster.data(*id)).unwrap();
    }
}

fn cluster_id(cluster: &Cluster) -> String {
    until("a leader", || Some(cluster.status()?["cluster_id"].as_str()?.to_owned()))
}

fn jobs(cluster: &Cluster, how: &[&str]) -> usize {
    cluster.ok(&[how, &["list", "--queue", "kept", "--json"]].concat()).lines().count()
}

#[test]
fn empty_majority_does_not_bootstrap_while_a_peer_has_data() {
    let mut cluster = with_jobs("blank majority");
    let name = cluster_id(&cluster);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    move_data_aside(&cluster, &[1, 2]);
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    for id in [1, 2] {
        until("a word about the cluster that there is", || {
            let log = cluster.log(id);
            let told = log.lines().find(|line| line.contains("does not create a new"))?;
            let is_whole = told.contains(&name) && told.contains(cluster.addr(3));
            assert!(is_whole && told.contains("its original directory"), "{told}");
            Some(())
        });
        // Several election timeouts have passed by now.
        assert_eq!(cluster.text_value(id, "raft", "last_index").as_deref(), Some("0"));
    }
    assert!(cluster.status().is_none(), "somebody leads");
    let survivor = ["--addrs", cluster.addr(3)];
    let read = cluster.ok(&[&survivor[..], &["list", "--stale", "--json"]].concat());
    // Without a quorum, the node cannot know that the last job was committed.
    assert!(read.lines().count() + 1 >= JOBS, "{read}");

    [1, 2].into_iter().for_each(|id| cluster.kill(id));
    restore(&cluster, &[1, 2]);
    [1, 2].into_iter().for_each(|id| cluster.spawn(id));
    cluster.wait_connected();
    assert_eq!((cluster_id(&cluster), jobs(&cluster, &[])), (name, JOBS));
}

#[test]
fn empty_majority_waits_for_an_absent_peer() {
    let mut cluster = with_jobs("absent survivor");
    let name = cluster_id(&cluster);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    move_data_aside(&cluster, &[1, 2]);
    let warning = format!("waiting for node 3 at {}.", cluster.addr(3));
    let before = [1, 2].map(|id| (id, cluster.log(id).matches(&warning).count()));
    [1, 2].into_iter().for_each(|id| cluster.spawn(id));
    for (id, before) in before {
        // The second warning comes after 13 s.
        until("two warnings", || cluster.log(id).matches(&warning).nth(before + 1).map(drop));
        assert_eq!(cluster.text_value(id, "raft", "last_index").as_deref(), Some("0"));
    }

    [1, 2].into_iter().for_each(|id| cluster.kill(id));
    restore(&cluster, &[1, 2]);
    // A cluster that exists needs only a majority.
    [1, 2].into_iter().for_each(|id| cluster.spawn(id));
    cluster.ok(&["cluster", "status", "--wait", "--alive", "2", "--timeout", "60s"]);
    assert_eq!(jobs(&cluster, &[]), JOBS);
    cluster.spawn(3);
    assert_eq!(cluster_id(&cluster), name);
}

#[test]
fn node_with_old_data_keeps_it_and_does_not_join_a_new_cluster() {
    let mut cluster = with_jobs("late survivor");
    let name = cluster_id(&cluster);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    move_data_aside(&cluster, &[1, 2, 3]);
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    let other = cluster_id(&cluster);
    assert_ne!(other, name);

    cluster.kill(3);
    restore(&cluster, &[3]);
    cluster.spawn(3);
    for id in [1, 3] {
        until("a word about two clusters", || {
            let log = cluster.log(id);
            log.lines()
                .any(|line| {
                    line.contains(&name) && line.contains(&other) && line.contains("be merged")
                })
                .then_some(())
        });
    }
    let survivor = ["--addrs", cluster.addr(3)];
    let read = cluster.ok(&[&survivor[..], &["list", "--stale", "--json"]].concat());
    // Without a quorum, the node cannot know that the last job was committed.
    assert!(read.lines().count() + 1 >= JOBS, "{read}");

    cluster.kill(3);
    move_data_aside(&cluster, &[3]);
    let seed = cluster.addr(1).to_owned();
    cluster.spawn_with(3, &["--join", &seed, "--replace"]);
    cluster.wait_connected();
    assert_eq!((cluster_id(&cluster), jobs(&cluster, &[])), (other, 0));
}

#[test]
fn nodes_with_tickets_bootstrap_with_a_renamed_inviter() {
    let mut hosts = Hosts::on_loopback();
    let (_, port) = hosts.addr(1).rsplit_once(':').unwrap();
    let (renamed, peers) = (format!("localhost:{port}"), hosts.peers());
    hosts.run(
        "queue-a",
        &format!(
            "raftq cert init --peers {peers} tls
             raftq cluster invite 1 --at {renamed} --tls tls > /dev/null
             raftq cert reissue tls"
        ),
    );
    hosts.start(1);
    hosts.run("queue-a", "raftq cluster invite 2 --tls tls > ../queue-b/ticket");
    hosts.run("queue-a", "raftq cluster invite 3 --tls tls > ../queue-c/ticket");
    // 0.8.0 left this file in the directory.
    hosts.run("queue-b", "mkdir -m 700 tls; echo 1 > tls/inviter");
    [2, 3].into_iter().for_each(|id| hosts.start(id));
    let addr = hosts.addr(2);
    hosts.run("queue-b", &format!("raftq --addrs {addr} cluster ready --wait --timeout 60s"));
}

#[test]
fn nodes_with_tickets_wait_for_their_inviter_during_a_restore() {
    let mut hosts = Hosts::on_loopback();
    hosts.bootstrap();
    let job = hosts.run("queue-a", "raftq submit --queue kept --payload x 2> hints");
    hosts.run("queue-a", "raftq backup save queue.backup");
    hosts.kill_all();
    for host in NODE_HOSTS {
        hosts.run(host, "mv data old-data; rm log");
    }
    [2, 3].into_iter().for_each(|id| hosts.start(id));
    let (inviter, invited) = (hosts.addr(1).to_owned(), ["queue-b", "queue-c"]);
    let warning = format!("so this node is waiting for node 1 at {inviter}");
    for host in invited {
        until("two warnings", || (hosts.log(host).matches(&warning).count() >= 2).then_some(()));
        assert!(!hosts.log(host).contains("leads, in term"));
    }

    hosts.run(
        "queue-a",
        &format!("raftq backup restore queue.backup --data data --advertise {inviter}"),
    );
    let flags = "--slots 0 --segment 1MiB --data data --tls tls";
    let _restored = hosts.spawn("queue-a", &format!("raftq node --listen {inviter} {flags}"));
    let advice = format!("add  \"{inviter}\"  to the list  join");
    until("the advice", || hosts.log("queue-b").contains(&advice).then_some(()));
    [2, 3].into_iter().for_each(|id| hosts.kill(id));
    let _joined = invited.map(|host| {
        let config = format!("join = ['@ticket', '{inviter}']");
        fs::write(hosts.dir(host).join("raftq.toml"), config).unwrap();
        hosts.spawn(host, &format!("raftq node --config raftq.toml {flags}"))
    });
    for id in [2, 3] {
        let list = format!("raftq --addrs {} --timeout 30s list --json", hosts.addr(id));
        until("the restored job", || {
            let listed = hosts.try_run("queue-a", &format!("{list} --stale")).stdout;
            String::from_utf8_lossy(&listed).contains(job.trim()).then_some(())
        });
    }
}

/// Writes the config file of a node that has `join` from its first start.
fn write_joining_config(hosts: &Hosts, id: usize) {
    let (own, all) = (hosts.addr(id), [1, 2, 3].map(|id| hosts.addr(id)));
    let config = format!(
        "id = {id}\nlisten = '{own}'\njoin = {all:?}\ndata = 'data'\nslots = 0\nsegment = '1MiB'\n\
         finished-keep = 77\n"
    );
    fs::write(hosts.dir(NODE_HOSTS[id - 1]).join("raftq.toml"), config).unwrap();
}

#[test]
fn init_founds_a_cluster_once_and_empty_nodes_never_do() {
    let hosts = Hosts::on_loopback();
    (1..=3).for_each(|id| write_joining_config(&hosts, id));
    let init = "raftq cluster init --config raftq.toml";
    let start = || NODE_HOSTS.map(|host| hosts.spawn(host, "raftq node --config raftq.toml"));
    hosts.run("queue-a", init);
    assert!(exits(1, &hosts.try_run("queue-a", init)).contains("it belongs to a node"));

    let nodes = start();
    hosts.run("queue-a", "raftq cluster ready --wait --timeout 60s");
    let status = hosts.run("queue-a", "raftq cluster status");
    assert_eq!(status.matches(" follower ").count(), 2, "ready waits for the votes: {status}");
    let settings = hosts.run("queue-a", "raftq auth; raftq cluster level; raftq cluster limits");
    for expected in ["on: ", &format!("level {}\n", raftq::types::Level::NEWEST), " 77"] {
        assert!(settings.contains(expected), "{expected:?} is missing: {settings}");
    }
    let elsewhere = hosts.try_run("queue-a", &format!("{init} -- --data other"));
    assert!(exits(1, &elsewhere).contains("a node already responds"));
    assert!(!hosts.dir("queue-a").join("other").exists());

    drop(nodes);
    for host in NODE_HOSTS {
        hosts.run(host, "rm -r data log");
    }
    let _nodes = start();
    for host in NODE_HOSTS {
        until("a failed join", || hosts.log(host).find("has not joined yet"));
        assert!(!hosts.log(host).contains("listens on"));
    }
}

#[test]
fn init_rejects_the_settings_of_other_nodes() {
    let hosts = Hosts::on_loopback();
    for (flags, why) in [
        ("--listen 127.0.0.1:1 --id 1 --peers 1=127.0.0.1:1", "has `peers`"),
        ("--listen 127.0.0.1:1 --join @ticket,127.0.0.1:2", "has a ticket"),
        ("--listen 127.0.0.1:1 --join 127.0.0.1:2 --replace", "cannot found"),
        ("--listen 0.0.0.0:1", "--advertise"),
        ("--id 1", "--listen"),
    ] {
        let init = hosts.try_run("queue-a", &format!("raftq cluster init -- --data data {flags}"));
        assert!(exits(2, &init).contains(why), "{init:?}");
        assert!(!hosts.dir("queue-a").join("data").exists());
    }
}
