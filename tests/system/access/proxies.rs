//! Proxies, relays and `--require-token`: when a uid identifies a caller.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;

use raftq::blocking::Client;
use raftq::wire::message::Code;

use crate::support::binary::raftq_binary;
use crate::support::harness::{self, Cluster, until};
use crate::support::net_client::exchange;
use crate::support::probe::{Caller, Outcome, Probe, add_token};
use crate::support::tunnel::relay;

const JOBS: &str = "GET /api/v1/jobs";

fn by_socket(cluster: &Cluster, id: usize, headers: &str) -> Option<u16> {
    let mut stream = UnixStream::connect(cluster.data(id).join("raftq.sock")).ok()?;
    write!(stream, "{JOBS} HTTP/1.1\r\n{headers}\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.get(9..12)?.parse().ok()
}

fn wait_for(caller: &Caller, addr: &str, expected: Outcome) {
    for probe in [Probe::FrameRead, Probe::Text, Probe::HttpRead, Probe::HttpWrite] {
        let outcome = until("a verdict", || {
            Some(caller.probe(addr, probe)).filter(|outcome| *outcome != Outcome::Unavailable)
        });
        assert_eq!(outcome, expected, "{} with {probe:?}", caller.name);
    }
}

#[test]
fn proxy_header_disables_uid_authentication() {
    let cluster = Cluster::start("headers", 1, &["--slots", "0"]);
    let reader = Caller::with("reader", &add_token(&cluster, "reader", &["--role", "reader"]));
    let status =
        |caller: &Caller, headers: &str| caller.http(cluster.addr(1), JOBS, headers, "").unwrap().0;
    assert_eq!(status(&Caller::owner(), ""), 200);
    assert_eq!(until("the socket is open", || by_socket(&cluster, 1, "")), 200);
    let names = "Forwarded X-Forwarded-For x-real-ip VIA X-Forwarded-Host X-Forwarded-Proto";
    for header in names.split(' ').map(|name| format!("{name}: 192.0.2.7\r\n")) {
        assert_eq!(status(&Caller::owner(), &header), 401, "{header}");
        assert_eq!(by_socket(&cluster, 1, &header), Some(401), "{header}");
        assert_eq!(status(&reader, &header), 200, "{header}");
    }
}

/// The relay runs as the node's user, like root's nginx, `socat` or `ssh -L` beside a node.
#[test]
fn forwarder_lends_nobody_its_identity() {
    let cluster = Cluster::start("forwarder", 1, &[]);
    let (addr, relayed) = (cluster.addr(1), relay(cluster.addr(1)));
    let job = r#"{"command":["true"]}"#;
    for header in ["", "X-Forwarded-For: 192.0.2.7\r\n"] {
        let response = Caller::owner().http(&relayed, "POST /api/v1/jobs", header, job).unwrap();
        assert_eq!(response.0, 401, "{response:?}");
    }
    for probe in Probe::ALL {
        assert_eq!(Caller::owner().probe(&relayed, probe), Outcome::Unauthenticated, "{probe:?}");
    }
    assert_eq!(cluster.raftq(&["--addrs", &relayed, "list"]).status.code(), Some(7));
    let library = |addr: &str| Client::builder().seeds([addr]).build().unwrap().cluster_status();
    assert_eq!(library(&relayed).unwrap_err().refusal().unwrap().code, Code::Unauthenticated);
    assert_eq!(cluster.ok(&["list", "--json"]), "");

    library(addr).unwrap();
    let script = "raftq progress 50 && raftq submit --queue inner --payload x";
    cluster.ok(&["submit", "--wait", "--", "sh", "-c", script]);
    let admin = Caller::with("admin", &add_token(&cluster, "admin", &["--role", "admin"]));
    wait_for(&admin, &relayed, Outcome::Allowed);

    // `auth off` admits every local caller, and therefore also a forwarder.
    cluster.ok(&["auth", "off"]);
    wait_for(&Caller::owner(), &relayed, Outcome::Allowed);
}

#[test]
fn rejected_local_program_is_told_the_command_that_admits_it() {
    let cluster = Cluster::start("told", 1, &["--slots", "0"]);
    let send = |text: &str| {
        let response = exchange(cluster.addr(1).parse().unwrap(), text.as_bytes());
        String::from_utf8(response).unwrap()
    };
    let http = |path: &str, header: &str| format!("GET {path} HTTP/1.1\r\n{header}\r\n");
    let mut command = String::new();
    for request in [http("/api/v1/jobs", ""), http("/", ""), http("/metrics", ""), "jobs\n".into()]
    {
        let response = send(&request);
        assert_eq!(response.matches("`raftq ").count(), 1, "{response}");
        command = response.split_once("`raftq ").unwrap().1.split('`').next().unwrap().into();
    }
    let token = cluster.ok(&command.split(' ').collect::<Vec<_>>()).trim().to_owned();
    for path in ["/api/v1/jobs", "/", "/metrics"] {
        let response = send(&http(path, &format!("Authorization: Bearer {token}\r\n")));
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    assert!(!send(&format!("auth {token}\njobs\n")).contains("ERR"));
    for probe in ["/healthz", "/readyz"] {
        assert!(send(&http(probe, "")).starts_with("HTTP/1.1 200"));
    }
}

#[test]
fn trust_flags_admit_a_forwarder() {
    for flag in ["--trust-socket-owner", "--trust-local"] {
        let cluster = Cluster::start("trusted", 1, &["--slots", "0", flag]);
        wait_for(&Caller::owner(), &relay(cluster.addr(1)), Outcome::Allowed);
    }
}

#[test]
fn require_token_rejects_relayed_callers_and_keeps_the_cluster_working() {
    let mut cluster = Cluster::start("relay", 3, &["--require-token", "--trust-socket-owner"]);
    let admin = Caller::with("admin", &add_token(&cluster, "admin", &["--role", "admin"]));
    let relayed = relay(cluster.addr(2));
    wait_for(&Caller::owner(), &relayed, Outcome::Unauthenticated);
    wait_for(&admin, &relayed, Outcome::Allowed);
    assert_eq!(cluster.raftq(&["--addrs", &relayed, "list"]).status.code(), Some(7));
    assert_eq!(until("the socket is open", || by_socket(&cluster, 2, "")), 200);

    // Built-in workers still run commands, and the commands can call raftq.
    let script = "raftq progress 50 && raftq submit --queue inner --payload x";
    cluster.ok(&["submit", "--wait", "--", "sh", "-c", script]);

    // `auth off` does not override the flag.
    cluster.ok(&["auth", "off"]);
    cluster.ok(&["--addrs", cluster.addr(2), "list"]);
    wait_for(&Caller::owner(), &relayed, Outcome::Unauthenticated);

    let (seeds, id) = (cluster.addrs(), cluster.add_node());
    cluster.spawn_bare(id, &["--join", &seeds]);
    wait_for(&admin, cluster.addr(id), Outcome::Allowed);
}

/// Behind their relays, nodes 1 and 2 simulate other hosts, which do not know the caller's uid.
#[test]
fn uid_authenticated_user_reaches_the_leader_through_the_local_node() {
    let mut cluster = Cluster::start_encrypted("own host", 3, &["--slots", "0"]);
    for id in [1, 2] {
        let relayed = relay(cluster.addr(id));
        cluster.kill(id);
        cluster.spawn_bare(id, &["--advertise", &relayed]);
        until("the new address", || {
            (cluster.status()?["nodes"][id - 1]["addr"] == relayed).then_some(())
        });
    }
    until("another node leads", || {
        cluster.raftq(&["cluster", "transfer", "--to", "1"]);
        cluster.text_value(3, "status", "leader").filter(|leader| leader == "1")
    });
    // Without its certificate, the command line has only its uid.
    std::fs::remove_file(cluster.settings().join("raftq/client.pem")).unwrap();
    cluster.ok(&["--addrs", cluster.addr(3), "submit", "--payload", "x"]);
    let status = until("a status", || {
        let output = cluster.raftq(&["--addrs", cluster.addr(3), "cluster", "status", "--json"]);
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    });
    assert!(status.contains(r#""leader":"#) && !status.contains(r#""leader":null"#), "{status}");
}

#[test]
fn require_token_conflicts_with_trust_local() {
    let dir = harness::scratch("contradiction");
    let mut node = Command::new("timeout");
    node.args(["30", raftq_binary()]);
    node.args("node --id 1 --listen 127.0.0.1:1 --peers 1=127.0.0.1:1 --trust-local".split(' '));
    let ended = node.arg("--data").arg(&dir).env("RAFTQ_REQUIRE_TOKEN", "true").output().unwrap();
    std::fs::remove_dir_all(dir).unwrap();
    assert_eq!(ended.status.code(), Some(2), "{ended:?}");
}
