//! Revoked credentials, and the jobs that a queue-scoped token can refer to.

use std::process::{Command, Output};

use raftq::client::job::new_id;
use raftq::jobs::access::{By, KeyChange, Secret, TokenId};
use raftq::jobs::command::Registration;
use raftq::jobs::job::Serves;
use raftq::jobs::options::Tags;
use raftq::jobs::token_format;
use raftq::transport::tls::Connector;
use raftq::types::{Fence, Incarnation, NodeId, WorkerId};
use raftq::wire::hello::Hello;
use raftq::wire::message::Request;

use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until};
use crate::support::probe::{Caller, Connection, Outcome, Probe, add_token, revoke};
use crate::support::tunnel;

fn raftq_with(cluster: &Cluster, variables: &[(&str, &str)], args: &[&str]) -> Output {
    let mut command = Command::new(raftq_binary());
    command.args(["--addrs", &cluster.addrs()]).args(args).envs(variables.iter().copied());
    command.env("XDG_CONFIG_HOME", cluster.settings()).output().unwrap()
}

#[test]
fn only_an_unknown_token_falls_back_to_uid_authentication() {
    let cluster = Cluster::start("fallback", 1, &["--slots", "0"]);
    let outcome = |token: &str| {
        let probe = || Caller::with("owner", token).probe(cluster.addr(1), Probe::Backup);
        until("a verdict", || Some(probe()).filter(|outcome| *outcome != Outcome::Unavailable))
    };
    let mut rng = fastrand::Rng::with_seed(1);
    assert_eq!(outcome(token_format::make(|| rng.u8(..)).expose()), Outcome::Allowed);
    let reader = add_token(&cluster, "reader", &["--role", "reader"]);
    assert_eq!(outcome(&reader), Outcome::Denied);
    assert_eq!(outcome(&format!("{}x", &reader[..40])), Outcome::Unauthenticated);
}

/// A follower applies the new token up to a heartbeat later than the leader.
#[test]
fn new_token_is_recognized_by_every_node_immediately() {
    let cluster = Cluster::start("new token", 3, &["--slots", "0"]);
    for id in (1..=3).cycle().take(15) {
        let reader = Caller::with("reader", &add_token(&cluster, "reader", &["--role", "reader"]));
        let outcome = reader.probe(cluster.addr(id), Probe::Backup);
        assert!(matches!(outcome, Outcome::Denied | Outcome::Unavailable), "{outcome:?}");
    }
}

#[test]
fn half_closed_connection_closes_when_its_token_is_revoked() {
    let cluster = Cluster::start("half closed", 1, &["--slots", "0"]);
    let token = add_token(&cluster, "reader", &["--role", "reader"]);
    let job = cluster.ok(&["submit", "--payload", "x"]).trim().to_owned();
    let mut connection = Connection::new(Caller::owner().connect(cluster.addr(1)).unwrap());
    let hello = Hello { token: Some(Secret::new(&token)), ..Hello::client("a test") };
    connection.greet(&hello).unwrap().unwrap();
    let wait = Request::WaitJobs { ids: vec![job.parse().unwrap()], wait_ms: 30_000 };
    connection.send(&wait.to_frame(1)).unwrap();
    connection.half_close();
    revoke(&cluster, &token);
    cluster.ok(&["cancel", &job]);
    assert_eq!(until("a response", || connection.outcome().ok()), Outcome::Unauthenticated);
}

#[test]
fn a_client_cannot_revoke_the_certificate_that_it_is_using() {
    let cluster = Cluster::start_encrypted("own certificate", 1, &["--slots", "0"]);
    let own = cluster.settings().join("raftq/client.pem").display().to_string();
    let ended = cluster.raftq(&["cert", "revoke", &own]);
    assert!(String::from_utf8_lossy(&ended.stderr).contains("lock yourself out"), "{ended:?}");
    cluster.ok(&["list"]);
}

/// Simulates a stolen host, which uses its node's certificate and keeps sending heartbeats.
#[test]
fn the_worker_of_a_removed_node_gets_no_more_jobs() {
    let mut cluster = Cluster::start_encrypted("stolen", 3, &["--slots", "0"]);
    cluster.kill(3);
    let read = |name: &str| std::fs::read(cluster.tls().join("node-3").join(name)).unwrap();
    let tls =
        Connector::new(&read("ca.crt"), Some((&read("node.crt"), &read("node.key")))).unwrap();
    let tunnels = [1, 2].map(|id| tunnel::to(cluster.addr(id).parse().unwrap(), tls.clone()));
    let (worker, incarnation) = (WorkerId::built_in(NodeId(3)), Incarnation(1 << 60));
    // Returns whether a node accepts the request. On a slow host, the worker's lease can expire
    // between two requests, so any error is possible.
    let ask = |request: &Request| {
        let at = |addr: &std::net::SocketAddr| {
            let mut connection = Connection::new(Caller::owner().connect(&addr.to_string()).ok()?);
            connection.greet(&Hello::client("raftq worker/0")).ok()?.ok()?;
            connection.send(&request.to_frame(1)).ok()?;
            connection.error_code().ok()
        };
        tunnels.iter().filter_map(at).any(|code| code.is_none())
    };
    let register = Request::RegisterWorker(
        Registration {
            worker: worker.clone(),
            incarnation,
            slots: 4,
            serves: Serves::Commands,
            tags: Tags::default(),
            gave_up: None,
        },
        None,
    );
    let heartbeat = Request::Heartbeat {
        worker: worker.clone(),
        incarnation,
        draining: false,
        held: Vec::new(),
    };
    let reserve = Request::Reserve { worker, incarnation, after: Fence(0), max: 1, wait_ms: 0 };
    until("the worker is registered", || (ask(&register) && ask(&reserve)).then_some(()));
    cluster.ok(&["cluster", "remove", "3"]);
    until("it cannot poll for jobs", || (!ask(&reserve)).then_some(()));
    assert!(!ask(&register));
    ask(&heartbeat);
    let job = cluster.ok(&["submit", "--", "true"]).trim().to_owned();
    ask(&heartbeat);
    // The scheduler has run once a later entry is committed.
    cluster.ok(&["submit", "--payload", "x"]);
    assert_eq!(cluster.json(&["get", &job])["status"], "pending");
}

/// The owner's connection simulates a node that forwards with an outdated token set.
#[test]
fn the_leader_checks_the_caller_of_a_forwarded_write() {
    let cluster = Cluster::start("forwarded", 1, &["--slots", "0"]);
    let (owner, addr) = (Caller::owner(), cluster.addr(1));
    let id: TokenId = add_token(&cluster, "web", &[])[3..11].parse().unwrap();
    let forwarded = |token| {
        let by = By { name: "web".into(), token: Some(token) };
        Request::By { by, request: Box::new(owner.submit()) }
    };
    for id in [id, TokenId::for_certificate("web")] {
        assert_eq!(owner.frame(addr, &forwarded(id)).unwrap(), Outcome::Allowed);
        // The submit arrives when the revocation is proposed but not yet applied.
        let (stream, _proof) = owner.connect_with_proof(addr).unwrap();
        let mut connection = Connection::new(stream);
        connection.greet(&Hello::client("a test")).unwrap().unwrap();
        connection.send(&Request::ChangeKeys(KeyChange::Revoke(id)).to_frame(1)).unwrap();
        connection.send(&forwarded(id).to_frame(2)).unwrap();
        let outcomes = [connection.outcome().unwrap(), connection.outcome().unwrap()];
        assert_eq!(outcomes.iter().filter(|it| **it == Outcome::Allowed).count(), 1);
        assert_eq!(owner.frame(addr, &forwarded(id)).unwrap(), Outcome::Unauthenticated);
    }
    assert_eq!(cluster.ok(&["list", "--json"]).lines().count(), 2);
}

#[test]
fn scoped_token_cannot_refer_to_jobs_of_other_queues() {
    let cluster = Cluster::start("references", 3, &["--slots", "0"]);
    let token = add_token(&cluster, "mail", &["--queue", "mail*"]);
    let submit = |queue: &str| {
        let batch = cluster.ok(&["batch", "open", "--queue", queue, "--payload", "x"]);
        batch.trim().to_owned()
    };
    let (own, foreign) = (submit("mail.high"), submit("pay"));
    let caller = Caller::with("mail", &token);
    for (option, key) in [("--after", r#""after":["ID"]"#), ("--in-batch", r#""in-batch":"ID""#)] {
        for (other, code, status) in [(&own, 0, 201), (&foreign, 3, 404)] {
            let args = ["submit", "--queue", "mail", "--payload", "x", option, other];
            let ended = raftq_with(&cluster, &[("RAFTQ_TOKEN", &token)], &args);
            assert_eq!(ended.status.code(), Some(code), "{option}: {ended:?}");
            let job = format!(r#"{{"queue":"mail","payload":"x",{}}}"#, key.replace("ID", other));
            for id in cluster.ids() {
                let post = |path: &str, body: &str| {
                    let line = format!("POST /api/v1/{path}");
                    until("a verdict", || {
                        let response = caller.http(cluster.addr(id), &line, "", body).ok();
                        response.filter(|(status, _)| !matches!(status, 503 | 504))
                    })
                };
                assert_eq!(post("jobs", &job).0, status, "{job}");
                for atomic in [false, true] {
                    let body = format!(r#"{{"atomic":{atomic},"jobs":[{job}]}}"#);
                    let (_, response) = post("jobs:batch", &body);
                    assert_eq!(response.contains("NOT_FOUND"), code != 0, "{response}");
                }
            }
        }
    }
    // A job that does not exist gets the same response.
    let error = |other: &str| {
        let args = ["submit", "--queue", "mail", "--payload", "x", "--after", other];
        let ended = raftq_with(&cluster, &[("RAFTQ_TOKEN", &token)], &args);
        String::from_utf8(ended.stderr).unwrap().contains(&format!("job {other}, which was not"))
    };
    assert!(error(&foreign) && error(&new_id().to_string()));
}

#[test]
fn scoped_token_lists_and_cancels_only_its_own_batch_members() {
    let cluster = Cluster::start("own members", 1, &["--slots", "0"]);
    let token = add_token(&cluster, "mail", &["--queue", "mail*"]);
    let id = |args: &[&str]| cluster.ok(&[args, &["--payload", "x"]].concat()).trim().to_owned();
    let raftq = |args: &[&str]| raftq_with(&cluster, &[("RAFTQ_TOKEN", &token)], args);
    let http =
        |line: String| Caller::with("mail", &token).http(cluster.addr(1), &line, "", "").unwrap();
    for over_http in [false, true] {
        let batch = id(&["batch", "open", "--queue", "mail"]);
        let members = ["pay", "mail", "mail.high"]
            .map(|queue| id(&["submit", "--queue", queue, "--in-batch", &batch]));
        let listed = |text: &str| members.each_ref().map(|id| text.contains(id));
        if over_http {
            assert_eq!(
                listed(&http(format!("GET /api/v1/jobs?batch={batch}")).1),
                [false, true, true]
            );
            assert_eq!(http(format!("GET /api/v1/jobs?batch={batch}&text=x")).0, 403);
            assert_eq!(http(format!("POST /api/v1/batches/{batch}:cancel")).0, 200);
        } else {
            // With a limit of 1, the first page has only the hidden job.
            for (limit, expected) in [("1", [false, true, false]), ("9", [false, true, true])] {
                let list = raftq(&["list", "--json", "--batch", &batch, "--limit", limit]);
                assert_eq!(listed(&String::from_utf8_lossy(&list.stdout)), expected);
            }
            assert_eq!(raftq(&["list", "--batch", &batch, "--text", "x"]).status.code(), Some(7));
            assert!(raftq(&["batch", "cancel", &batch]).status.success());
        }
        let cancelled = cluster.ok(&["list", "--json", "--status", "cancelled"]);
        assert_eq!(listed(&cancelled), [false, true, true]);
    }
}

#[test]
fn removed_node_finishes_its_command_though_its_certificate_is_rejected() {
    let mut cluster = Cluster::start_encrypted("removed", 3, &["--grace", "30s"]);
    cluster.kill(3);
    cluster.spawn_with(3, &["--tag", "leaving"]);
    let file = |name: &str| cluster.tls().join("node-3").join(name).display().to_string();
    let (ca, certificate) = (file("ca.crt"), file("node.crt"));
    let as_node_3 = |cluster: &Cluster| {
        let variables = [("RAFTQ_CA", &*ca), ("RAFTQ_CERT", &*certificate)];
        raftq_with(cluster, &variables, &["token", "add", "back door", "--role", "admin"])
    };
    assert!(as_node_3(&cluster).status.success());
    let go = cluster.dir().join("go");
    let script = r#": > "$0.started"; until [ -e "$0" ]; do sleep 0.05; done"#;
    let command = ["submit", "--tag", "leaving", "--", "sh", "-c", script, go.to_str().unwrap()];
    let job = cluster.ok(&command).trim().to_owned();
    // The status is `running` before the worker has received the job.
    until("the command has started", || go.with_extension("started").exists().then_some(()));
    cluster.wait_connected();
    cluster.ok(&["cluster", "remove", "3"]);
    until("the certificate is rejected", || {
        (as_node_3(&cluster).status.code() == Some(7)).then_some(())
    });
    std::fs::write(go, "").unwrap();
    assert_eq!(cluster.wait_exit(3), Some(10));
    let job = cluster.json(&["get", &job]);
    assert_eq!((&job["status"], &job["attempt"]), (&"completed".into(), &1.into()), "{job}");
}
