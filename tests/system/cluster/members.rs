//! Real nodes that join, move, are replaced and are removed. The prefixes of the test names refer
//! to `docs/raft-rules.md`.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, Output, Stdio};

use crate::support::harness::{Cluster, until};

const JOBS: usize = 5;

/// The exit code of a node that was removed or replaced.
const RETIRED: Option<i32> = Some(10);

fn fill(cluster: Cluster) -> Cluster {
    (0..JOBS).for_each(|_| drop(cluster.ok(&["submit", "--queue", "kept", "--payload", "x"])));
    cluster
}

fn with_jobs(name: &str, nodes: usize) -> Cluster {
    fill(Cluster::start(name, nodes, &["--slots", "0"]))
}

fn jobs(cluster: &Cluster) -> usize {
    cluster.ok(&["list", "--queue", "kept", "--json"]).lines().count()
}

/// Waits until the leader reports the node as alive at its address, in one of `roles`.
fn wait_role(cluster: &Cluster, id: usize, roles: &[&str]) {
    until(&format!("node {id} as {roles:?}"), || {
        let status = cluster.status()?;
        let node = status["nodes"].as_array()?.iter().find(|node| node["id"] == id)?;
        let is_there = node["is_alive"] == true && node["addr"] == cluster.addr(id);
        (is_there && roles.contains(&node["role"].as_str()?)).then_some(())
    });
}

fn wait_voter(cluster: &Cluster, id: usize) {
    cluster.ok(&["--addrs", cluster.addr(id), "cluster", "ready", "--wait", "--timeout", "60s"]);
    wait_role(cluster, id, &["follower", "leader"]);
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, words: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(words), "{output:?}");
}

/// Runs a node that should refuse to start. Kills it at the deadline, so that the test cannot hang.
pub(super) fn run_until_exit(node: &mut Command) -> Output {
    let mut child = node.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    catch_unwind(AssertUnwindSafe(|| until("the node ends", || child.try_wait().unwrap()))).ok();
    child.kill().ok();
    child.wait_with_output().unwrap()
}

#[test]
fn m4_m9_m11_lost_directory_is_replaced_and_the_old_one_is_retired() {
    let mut cluster = with_jobs("replace", 3);
    // `--replace` is required only once the log records the node's directory.
    cluster.wait_directories();
    let seed = cluster.addr(1).to_owned();
    let spare = cluster.add_node();
    let ask = |flags: &[&str]| {
        run_until_exit(cluster.bare_command(spare).args(["--join", &seed]).args(flags))
    };
    assert_exit(&ask(&["--replace"]), 2, "--id N");
    assert_exit(&ask(&["--id", "3", "--replace"]), 1, "node 3 is running");
    assert_exit(
        &ask(&["--id", "9", "--replace"]),
        1,
        "there is no node 9: the members are 1, 2, 3",
    );
    assert_exit(&ask(&["--id", "3"]), 1, "add --replace");

    cluster.kill(3);
    fs::remove_dir_all(cluster.data(spare)).unwrap();
    fs::rename(cluster.data(3), cluster.data(spare)).unwrap();
    assert_exit(
        &run_until_exit(cluster.bare_command(3).args(["--join", &seed])),
        1,
        "--id 3 --replace",
    );
    let line = ["--id", "3", "--join", &seed, "--replace"];
    cluster.spawn_bare(3, &line);
    wait_voter(&cluster, 3);

    assert_exit(&run_until_exit(&mut cluster.bare_command(spare)), 10, "node 3 was replaced");
    [1, 2, 3].into_iter().for_each(|id| cluster.kill(id));
    assert_exit(&run_until_exit(&mut cluster.bare_command(spare)), 10, "can never start again");

    // The same flags restart the node while its seed is down. The election needs its vote.
    cluster.spawn_bare(3, &line);
    cluster.spawn_bare(2, &[]);
    cluster.leader();
    assert_eq!(jobs(&cluster), JOBS);
}

#[test]
fn node_can_be_replaced_right_after_its_last_response() {
    let mut cluster = with_jobs("replace-at-once", 3);
    cluster.wait_directories();
    let (leader, spare) = (cluster.leader(), cluster.add_node());
    let (lost, seed) = (leader % 3 + 1, cluster.addr(leader).to_owned());
    // Like a host without power, a frozen node does not close its connections.
    cluster.signal(lost, "STOP");
    cluster.spawn_bare(spare, &["--id", &lost.to_string(), "--join", &seed, "--replace"]);
    let log = until("the join to end", || {
        Some(cluster.log(spare)).filter(|it| it.contains("now belongs") || it.contains("ERROR"))
    });
    assert!(log.contains(&format!("this directory now belongs to node {lost}")), "{log}");
}

#[test]
fn m6_m8_m10_cluster_grows_and_its_first_node_leaves_gracefully() {
    let mut cluster = fill(Cluster::start("grow", 1, &[]));
    assert_exit(&cluster.raftq(&["cluster", "remove", "1"]), 1, "the last voter");
    let go = cluster.dir().join("go");
    let waits = [
        "submit",
        "--",
        "sh",
        "-c",
        "until [ -e \"$0\" ]; do sleep 0.1; done",
        go.to_str().unwrap(),
    ];
    let job = cluster.ok(&waits);
    until("the command runs", || {
        (cluster.json(&["get", job.trim()])["status"] == "running").then_some(())
    });
    let seed = cluster.addr(1).to_owned();
    for id in [cluster.add_node(), cluster.add_node()] {
        cluster.spawn_bare(id, &["--join", &seed]);
        wait_role(&cluster, id, &["learner", "follower"]);
    }
    [2, 3].into_iter().for_each(|id| wait_voter(&cluster, id));

    assert_exit(&cluster.raftq(&["cluster", "remove", "1"]), 0, "both must be up");
    until("the word", || cluster.log(1).contains("node 1 was removed").then_some(()));
    fs::write(&go, "").unwrap();
    assert_eq!(cluster.wait_exit(1), RETIRED);
    let done = cluster.json(&["wait", job.trim()]);
    assert_eq!(
        (&done["status"], &done["worker"]),
        (&"completed".into(), &"node-1".into()),
        "{done}"
    );
    assert_eq!(jobs(&cluster), JOBS);

    assert_exit(&cluster.raftq(&["cluster", "remove", "1"]), 0, "already removed");
    assert_exit(&cluster.raftq(&["cluster", "remove", "9"]), 3, "no node 9");
    fs::remove_dir_all(cluster.data(1)).unwrap();
    let again =
        run_until_exit(cluster.bare_command(1).args(["--id", "1", "--join", cluster.addr(2)]));
    assert_exit(&again, 1, "never reused: use --id 4");
}

#[test]
fn m9_m11_nodes_needed_for_a_quorum_cannot_be_removed_or_stopped() {
    let mut cluster = with_jobs("remove", 3);
    cluster.ok(&["cluster", "may-stop", "3", "--wait", "--timeout", "60s"]);
    assert_exit(&cluster.raftq(&["cluster", "may-stop", "2", "3"]), 5, "a quorum is 2");
    assert_exit(&cluster.raftq(&["cluster", "may-stop", "4"]), 3, "no node 4");
    cluster.kill(3);
    assert_exit(&cluster.raftq(&["cluster", "remove", "2", "--timeout", "60s"]), 1, "no majority");
    assert_exit(&cluster.raftq(&["cluster", "may-stop", "2"]), 5, "catching up: node 3");
    cluster.ok(&["cluster", "remove", "3"]);
    // Node 3 was down when it was removed, and learns of the removal when it restarts.
    cluster.spawn(3);
    assert_eq!(cluster.wait_exit(3), RETIRED);
    cluster.ok(&["cluster", "remove", "2"]);
    assert_eq!(cluster.wait_exit(2), RETIRED);
    assert_eq!(jobs(&cluster), JOBS);
}

#[test]
fn p8_one_or_all_nodes_can_change_address() {
    let mut cluster = with_jobs("move", 3);
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.move_node(leader);
    cluster.spawn_bare(leader, &[]);
    wait_voter(&cluster, leader);
    for id in cluster.ids() {
        cluster.kill(id);
        cluster.move_node(id);
    }
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    cluster.ids().into_iter().for_each(|id| wait_voter(&cluster, id));
    assert_eq!(jobs(&cluster), JOBS);
}

#[test]
fn observer_serves_reads_and_runs_commands_without_affecting_the_quorum() {
    let mut cluster = fill(Cluster::start("observer", 1, &[]));
    let (seed, id) = (cluster.addr(1).to_owned(), cluster.add_node());
    cluster.spawn_bare(id, &["--join", &seed, "--observer", "--tag", "far"]);
    wait_role(&cluster, id, &["observer"]);
    assert_eq!(
        cluster.ok(&["submit", "--tag", "far", "--wait", "--", "echo", "hello"]).trim(),
        "hello"
    );
    let read = ["--addrs", cluster.addr(id), "list", "--stale", "--queue", "kept", "--json"];
    until("the observer has all", || (cluster.ok(&read).lines().count() == JOBS).then_some(()));
    assert_exit(&cluster.raftq(&["cluster", "transfer", "--to", "2"]), 1, "no voter");
    cluster.ok(&["cluster", "may-stop", "2"]);
    cluster.kill(id);
    assert_eq!(jobs(&fill(cluster)), 2 * JOBS);
}

#[test]
fn m5_returning_node_votes_for_a_node_replaced_in_its_absence() {
    let mut cluster = with_jobs("stranger", 5);
    let seed = cluster.addr(1).to_owned();
    wait_voter(&cluster, 5);
    [4, 5].into_iter().for_each(|id| cluster.kill(id));
    fs::remove_dir_all(cluster.data(4)).unwrap();
    cluster.move_node(4);
    cluster.spawn_bare(4, &["--id", "4", "--join", &seed, "--replace"]);
    wait_voter(&cluster, 4);
    ["1", "2"].into_iter().for_each(|id| drop(cluster.ok(&["cluster", "remove", id])));
    [1, 2].into_iter().for_each(|id| assert_eq!(cluster.wait_exit(id), RETIRED));
    cluster.kill(3);
    cluster.spawn_bare(5, &[]);
    wait_voter(&cluster, 5);
    assert_eq!(jobs(&cluster), JOBS);
}

#[test]
fn b10_outdated_directory_copy_is_reported_with_a_hint() {
    let mut cluster = with_jobs("older copy", 1);
    let (seed, id) = (cluster.addr(1).to_owned(), cluster.add_node());
    let copy = cluster.dir().join("copy");
    let catch_up = |cluster: &mut Cluster| {
        cluster.spawn_bare(id, &["--join", &seed, "--observer"]);
        until("the whole log", || {
            let status = cluster.status()?;
            (status["nodes"][1]["match_index"] == status["commit_index"]).then_some(())
        });
        cluster.kill(id);
    };
    catch_up(&mut cluster);
    assert!(
        Command::new("cp").arg("-a").args([&cluster.data(id), &copy]).status().unwrap().success()
    );
    cluster = fill(cluster);
    catch_up(&mut cluster);
    fs::remove_dir_all(cluster.data(id)).unwrap();
    fs::rename(&copy, cluster.data(id)).unwrap();
    cluster.spawn_bare(id, &[]);
    until("a word in the log", || cluster.log(1).contains("is an older copy").then_some(()));
    assert_exit(&cluster.raftq(&["cluster", "status"]), 5, "--id 2 --join ADDR --replace");
}

#[test]
fn last_copy_of_acknowledged_jobs_stops_and_can_be_recovered() {
    check_last_copy(1);
}

/// Raft's own comparison of terms cannot tell such histories apart.
#[test]
fn last_copy_stops_although_the_other_history_reuses_its_term() {
    check_last_copy(0);
}

/// Nodes 2 and 3 forget ten jobs, and reach a term that is at least this far above node 1's.
fn check_last_copy(terms_above: u64) {
    let mut cluster = with_jobs("last copy", 3);
    let name = until("a leader", || cluster.status())["cluster_id"].as_str().unwrap().to_owned();
    cluster.wait_directories();
    let copy = cluster.dir().join("copy");
    cluster.kill(2);
    let copied = Command::new("cp").arg("-a").args([&cluster.data(2), &copy]).status();
    assert!(copied.unwrap().success());
    cluster.spawn(2);
    until("node 3 leads", || {
        cluster.raftq(&["cluster", "transfer", "--to", "3"]);
        (cluster.leader() == 3).then_some(())
    });
    cluster.kill(3);
    for _ in 0..10 {
        cluster.ok(&["submit", "--queue", "kept", "--payload", "late"]);
    }
    let (acknowledged, term) =
        (jobs(&cluster), until("a status", || cluster.status())["term"].as_u64());
    cluster.kill(1);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).unwrap();
    fs::rename(&copy, cluster.data(2)).unwrap();
    cluster.spawn(2);
    cluster.spawn(3);
    until("the term is high enough", || {
        let is_reached = cluster.status()?["term"].as_u64() >= term.map(|it| it + terms_above);
        if !is_reached {
            cluster.raftq(&["cluster", "transfer"]);
        }
        is_reached.then_some(())
    });
    assert_eq!(jobs(&cluster), acknowledged - 10);

    cluster.spawn(1);
    assert_eq!(cluster.wait_exit(1), Some(1));
    let data = cluster.data(1).display().to_string();
    assert!(cluster.log(1).contains("raftq recover"), "{}", cluster.log(1));
    cluster.kill(2);
    cluster.kill(3);
    let restarted = cluster.node_command(1).stderr(Stdio::piped()).output().unwrap();
    assert_exit(&restarted, 1, "last copy of acknowledged jobs");
    let report = cluster.raftq(&["doctor", "--data", &data, "--json"]).stdout;
    assert!(String::from_utf8(report).unwrap().contains(r#""advice":"recover""#));

    let other = cluster.data(3).display().to_string();
    assert_exit(&cluster.raftq(&["recover", &data, &other, "--dry-run"]), 1, "none is best");
    let recovered = cluster.raftq(&["recover", &data, "--confirm", &name]);
    assert_exit(&recovered, 0, "have continued without");
    cluster.spawn(1);
    assert_eq!(cluster.leader(), 1);
    assert_eq!(jobs(&cluster), acknowledged);
}

#[test]
fn m12_m15_p9_following_the_hint_recovers_all_jobs_from_a_wiped_majority() {
    let mut cluster = with_jobs("blank majority", 3);
    let name = until("a leader", || cluster.status())["cluster_id"].as_str().unwrap().to_owned();
    let (seed, data) = (cluster.addr(3).to_owned(), cluster.data(3));
    let kept = ["--addrs", &seed, "list", "--stale", "--json"];
    until("node 3 has all", || (cluster.ok(&kept).lines().count() == JOBS).then_some(()));
    cluster.wait_durable(3);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    for id in [1, 2] {
        // Imitate a new file system.
        fs::remove_dir_all(cluster.data(id)).unwrap();
        fs::create_dir_all(cluster.data(id).join("lost+found")).unwrap();
    }
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    for words in ["raftq recover DIR  on node 3", &format!("each empty node  --join {seed}")] {
        until(words, || cluster.log(1).contains(words).then_some(()));
    }
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    assert_exit(
        &run_until_exit(&mut cluster.node_command(1)),
        1,
        "will not bootstrap a new cluster",
    );
    cluster.ok(&["recover", data.to_str().unwrap(), "--confirm", &name, "--paused=false"]);
    cluster.spawn(3);
    [1, 2].into_iter().for_each(|id| cluster.spawn_with(id, &["--join", &seed]));
    [1, 2].into_iter().for_each(|id| wait_voter(&cluster, id));
    cluster.kill(3);
    assert_eq!(jobs(&cluster), JOBS);
}

#[test]
fn tickets_add_and_replace_a_node_of_an_encrypted_cluster() {
    let mut cluster = with_jobs("ticket", 1);
    let tls = cluster.dir().join("authority").display().to_string();
    cluster.ok(&["cert", "init", "--peers", &cluster.peers(), &tls]);
    cluster.kill(1);
    cluster.spawn_with(1, &["--tls", &tls]);
    cluster.wait_connected();
    let id = cluster.add_node();
    assert_exit(&cluster.raftq(&["cluster", "invite", "2", "--tls", &tls]), 2, "--at HOST:PORT");
    for flag in ["--observer", "--replace"] {
        let ticket =
            cluster.ok(&["cluster", "invite", "2", "--tls", &tls, "--at", cluster.addr(id)]);
        cluster.spawn_bare(id, &["--join", ticket.trim(), flag, "--join", &cluster.addrs()]);
        cluster.ok(&[
            "--addrs",
            cluster.addr(id),
            "cluster",
            "ready",
            "--wait",
            "--timeout",
            "60s",
        ]);
        wait_role(&cluster, id, &["observer"]);
        let linked = format!("node 2 at {}, encrypted", cluster.addr(id));
        until(&linked, || cluster.log(1).find(&linked));
        cluster.kill(id);
        cluster.move_node(id);
        for dir in ["node2", "node2-tls"] {
            fs::remove_dir_all(cluster.dir().join(dir)).unwrap();
        }
    }
}

/// If the wrong address were in the log, the other nodes would have no other after a restart.
#[test]
fn unreachable_advertised_address_is_not_recorded() {
    let mut cluster = with_jobs("mistyped", 3);
    let nowhere = cluster.add_node();
    let wrong = cluster.addr(nowhere).to_owned();
    [2, 3].into_iter().for_each(|id| cluster.kill(id));
    cluster.spawn_with(2, &["--advertise", &wrong]);
    until("a warning", || cluster.log(1).contains("check its --advertise").then_some(()));
    // Moves are recorded in id order, so node 2 has been checked once node 3 is recorded.
    cluster.move_node(3);
    cluster.spawn_bare(3, &[]);
    wait_voter(&cluster, 3);
    assert!(!cluster.ok(&["log", "list"]).contains(&wrong));
}

#[test]
fn used_directory_cannot_join_another_cluster() {
    let (mut own, other) = (with_jobs("own", 1), with_jobs("other", 1));
    own.kill(1);
    let joining = run_until_exit(own.bare_command(1).args(["--join", other.addr(1)]));
    assert_exit(&joining, 1, "can join only with an empty directory");
}

#[test]
fn b10_copied_directory_is_rejected_while_the_original_runs() {
    let mut cluster = with_jobs("two copies", 2);
    let copy = cluster.add_node();
    cluster.kill(2);
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([cluster.data(2), cluster.data(copy)])
            .status()
            .unwrap()
            .success()
    );
    cluster.spawn(2);
    wait_voter(&cluster, 2);
    cluster.spawn_bare(copy, &[]);
    until("a refusal", || cluster.log(copy).contains("two copies").then_some(()));
    assert_eq!(jobs(&fill(cluster)), 2 * JOBS);
}
