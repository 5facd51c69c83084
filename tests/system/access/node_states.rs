//! Checks the role table in every state that a node can be in.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::support::harness::{Cluster, until};
use crate::support::probe::{Caller, Outcome, Probe, add_token, is_root, revoke, wait_listening};

/// Jobs submitted between a token's creation and its revocation, to slow down log replay.
const FILLER_JOBS: usize = 3000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Serves {
    Everything,
    /// Only reads of the node's local state.
    StaleReads,
    /// No request that needs a token.
    Nothing,
}

struct Table(Vec<Caller>);

impl Table {
    /// Creates the tokens. The revocation is the last entry in the log.
    fn of(cluster: &Cluster) -> Self {
        let token = |name, flags: &[&str]| Caller::with(name, &add_token(cluster, name, flags));
        let revoked = token("revoked", &["--role", "admin"]);
        let mut callers = vec![token("expired", &["--role", "admin", "--expires", "1s"])];
        let filler = "{\"queue\":\"filler\",\"payload\":\"x\"}\n".repeat(FILLER_JOBS);
        assert!(cluster.raftq_in(&["submit", "--batch", "-"], filler.as_bytes()).status.success());
        callers.extend(
            ["reader", "submitter", "worker", "admin"].map(|role| token(role, &["--role", role])),
        );
        until("the token has expired", || {
            let outcome = callers[0].probe(cluster.addr(1), Probe::Metrics);
            (outcome == Outcome::Unauthenticated).then_some(())
        });
        revoke(cluster, revoked.token.as_ref().unwrap());
        callers.push(revoked);
        callers.extend(is_root().then(Caller::stranger));
        for id in cluster.ids() {
            until("every node knows the revocation", || {
                let outcome = callers[5].probe(cluster.addr(id), Probe::Metrics);
                (outcome == Outcome::Unauthenticated).then_some(())
            });
        }
        Self(callers)
    }

    /// Returns the only outcome other than `Unavailable` that a caller may ever get.
    fn verdict(caller: &Caller, probe: Probe) -> Outcome {
        match (caller.name, probe) {
            ("revoked" | "expired" | "stranger", _) => Outcome::Unauthenticated,
            ("admin", _) => Outcome::Allowed,
            ("worker", _) | (_, Probe::Backup) => Outcome::Denied,
            ("reader", _) if probe.is_write() => Outcome::Denied,
            _ => Outcome::Allowed,
        }
    }

    /// Makes a request and checks that the outcome is the verdict, or retryable.
    fn sample(caller: &Caller, addr: &str, probe: Probe) -> Outcome {
        let outcome = match caller.probe(addr, probe) {
            Outcome::Redirected => Outcome::Allowed,
            other @ (Outcome::Allowed
            | Outcome::Unauthenticated
            | Outcome::Denied
            | Outcome::Unavailable) => other,
        };
        let verdict = Self::verdict(caller, probe);
        let is_right = outcome == verdict || outcome == Outcome::Unavailable;
        assert!(is_right, "{} got {outcome:?} for {probe:?}, not {verdict:?}", caller.name);
        outcome
    }

    /// Checks every caller with every probe against a node that stays in one state.
    fn check(&self, addr: &str, serves: Serves) {
        let check_one = |caller: &Caller, probe: Probe| {
            let verdict = Self::verdict(caller, probe);
            let needs_quorum = probe.is_write() && verdict == Outcome::Allowed;
            let what = format!("{} with {probe:?} at a node that serves {serves:?}", caller.name);
            if serves == Serves::Nothing || serves == Serves::StaleReads && needs_quorum {
                assert_eq!(Self::sample(caller, addr, probe), Outcome::Unavailable, "{what}");
            } else {
                until(&what, || (Self::sample(caller, addr, probe) == verdict).then_some(()));
            }
        };
        // Reads first: once they pass, the node has settled in its state.
        for is_write in [false, true] {
            std::thread::scope(|scope| {
                for caller in &self.0 {
                    let probes = Probe::ALL.into_iter().filter(move |it| it.is_write() == is_write);
                    scope.spawn(move || probes.for_each(|probe| check_one(caller, probe)));
                }
            });
        }
    }

    /// Probes `addr` continuously while `change` runs. Returns the number of requests.
    fn during(callers: &[&Caller], addr: &str, change: impl FnOnce()) -> u64 {
        struct StopOnDrop<'a>(&'a AtomicBool);
        impl Drop for StopOnDrop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let (is_done, requests) = (AtomicBool::new(false), AtomicU64::new(0));
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&is_done);
            for caller in callers {
                scope.spawn(|| {
                    let probes = Probe::ALL.into_iter().cycle();
                    for probe in probes.take_while(|_| !is_done.load(Ordering::Relaxed)) {
                        Self::sample(caller, addr, probe);
                        requests.fetch_add(1, Ordering::Relaxed);
                        std::thread::park_timeout(std::time::Duration::from_millis(1));
                    }
                });
            }
            change();
        });
        requests.into_inner()
    }

    /// Returns the callers that must always be rejected, and one that must never be rejected.
    fn intruders_and_reader(&self) -> Vec<&Caller> {
        self.0.iter().filter(|it| matches!(it.name, "revoked" | "stranger" | "reader")).collect()
    }
}

fn start(name: &str, nodes: usize) -> (Cluster, Table) {
    let cluster = Cluster::start(name, nodes, &["--slots", "0"]);
    let table = Table::of(&cluster);
    (cluster, table)
}

fn wait_ready(cluster: &Cluster, id: usize) {
    until("the node is ready", || {
        let response = Caller::owner().http(cluster.addr(id), "GET /readyz", "", "");
        response.is_ok_and(|(status, _)| status == 200).then_some(())
    });
}

fn assert_no_intruder_wrote(cluster: &Cluster) {
    for queue in ["revoked", "expired", "stranger", "reader", "worker"] {
        assert_eq!(cluster.ok(&["list", "--queue", queue, "--json"]), "", "{queue}");
    }
}

fn count(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |count| count.parse().unwrap())
}

#[test]
fn healthy_and_partitioned_nodes_enforce_role_permissions() {
    let (mut cluster, table) = start("steady", 3);
    cluster.ids().into_iter().for_each(|id| table.check(cluster.addr(id), Serves::Everything));
    assert_no_intruder_wrote(&cluster);
    let leader = cluster.leader();
    cluster.ids().into_iter().filter(|id| *id != leader).for_each(|id| cluster.kill(id));
    until("the leader has stepped down", || {
        (cluster.text_value(leader, "status", "role")? != "leader").then_some(())
    });
    table.check(cluster.addr(leader), Serves::StaleReads);
}

/// The node does not know that the revocation, its last entry, was committed.
#[test]
fn node_restarted_without_a_quorum_enforces_tokens_from_its_log() {
    let (mut cluster, table) = start("alone", 3);
    // A follower can apply an entry before it has written it.
    cluster.wait_durable(2);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    let addr = cluster.addr(2).to_owned();
    Table::during(&table.intruders_and_reader(), &addr, || {
        cluster.spawn(2);
        table.check(&addr, Serves::StaleReads);
    });
}

#[test]
fn restarting_node_never_accepts_a_token_revoked_while_it_was_down() {
    let (mut cluster, table) = start("missed", 3);
    let missed = Caller::with("revoked", &add_token(&cluster, "missed", &["--role", "admin"]));
    let addr = cluster.addr(3).to_owned();
    until("the node knows the token", || {
        (missed.probe(&addr, Probe::Metrics) == Outcome::Allowed).then_some(())
    });
    cluster.kill(3);
    revoke(&cluster, missed.token.as_ref().unwrap());
    Table::during(&[&missed], &addr, || {
        cluster.spawn(3);
        wait_ready(&cluster, 3);
    });
    table.check(&addr, Serves::Everything);
    assert_no_intruder_wrote(&cluster);
}

/// Set `RAFTQ_TEST_RESTARTS` and `RAFTQ_TEST_JOINS` for a longer run.
#[test]
fn replaying_joining_and_removed_nodes_reject_unauthorized_callers() {
    let (mut cluster, table) = start("restarts", 3);
    let (callers, mut requests) = (table.intruders_and_reader(), 0);
    let (restarts, joins) = (count("RAFTQ_TEST_RESTARTS", 6), count("RAFTQ_TEST_JOINS", 2));
    for id in (1..=3).cycle().take(restarts) {
        let addr = cluster.addr(id).to_owned();
        requests += Table::during(&callers, &addr, || {
            cluster.kill(id);
            cluster.spawn(id);
            wait_ready(&cluster, id);
        });
    }
    for _ in 0..joins {
        let (seeds, id) = (cluster.addrs(), cluster.add_node());
        let addr = cluster.addr(id).to_owned();
        requests += Table::during(&callers, &addr, || {
            cluster.spawn_bare(id, &["--join", &seeds, "--id", &id.to_string()]);
            wait_ready(&cluster, id);
            table.check(&addr, Serves::Everything);
            cluster.ok(&["cluster", "remove", &id.to_string()]);
            assert_eq!(cluster.wait_exit(id), Some(10));
        });
        table.check(&addr, Serves::Nothing);
    }
    assert_no_intruder_wrote(&cluster);
    println!("{restarts} restarts, {joins} joins, {requests} requests");
}

#[test]
fn wiped_node_does_not_report_tokens_as_revoked() {
    let (mut cluster, table) = start("empty", 3);
    cluster.kill(3);
    fs::remove_dir_all(cluster.data(3)).unwrap();
    cluster.spawn(3);
    wait_listening(&cluster, 3);
    table.check(cluster.addr(3), Serves::Nothing);
}

#[test]
fn node_rejects_callers_until_it_has_healed() {
    let (mut cluster, table) = start("healing", 3);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    let files = fs::read_dir(cluster.data(3)).unwrap().map(|entry| entry.unwrap().path());
    let is_log =
        |path: &std::path::PathBuf| path.file_name().unwrap().to_string_lossy().starts_with("log-");
    let log = files.filter(is_log).min().unwrap();
    let mut bytes = fs::read(&log).unwrap();
    bytes[200] ^= 0x40;
    fs::write(&log, bytes).unwrap();
    cluster.spawn_with(3, &["--heal"]);
    wait_listening(&cluster, 3);
    until("the node is healing", || cluster.log(3).contains("this node is healing").then_some(()));
    let addr = cluster.addr(3).to_owned();
    table.check(&addr, Serves::Nothing);
    Table::during(&table.intruders_and_reader(), &addr, || {
        [1, 2].into_iter().for_each(|id| cluster.spawn(id));
        wait_ready(&cluster, 3);
    });
    table.check(&addr, Serves::Everything);
}

#[test]
fn a_restored_node_keeps_the_revocations() {
    let (mut cluster, table) = start("restored", 1);
    let (file, addr) = (cluster.dir().join("backup"), cluster.addr(1).to_owned());
    let [file, data] = [file, cluster.data(1)].map(|path| path.display().to_string());
    cluster.ok(&["backup", "save", &file]);
    cluster.kill(1);
    fs::remove_dir_all(&data).unwrap();
    cluster.ok(&["backup", "restore", &file, "--data", &data, "--id", "1", "--advertise", &addr]);
    Table::during(&table.intruders_and_reader(), &addr, || {
        cluster.spawn(1);
        wait_ready(&cluster, 1);
    });
    table.check(&addr, Serves::Everything);
    assert_no_intruder_wrote(&cluster);
}
