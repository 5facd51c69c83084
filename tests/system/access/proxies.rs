//! Proxies, relays and `--require-token`: when a uid identifies a caller.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::{Command, Output};

use crate::support::binary::raftq_binary;
use crate::support::harness::{self, Cluster, until};
use crate::support::probe::{Caller, Outcome, Probe, add_token};

const JOBS: &str = "GET /api/v1/jobs";

/// Starts a TCP relay in this process, and returns its address.
fn relay(to: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (addr, to) = (listener.local_addr().unwrap().to_string(), to.to_owned());
    std::thread::spawn(move || {
        for near in listener.incoming().map_while(Result::ok) {
            let Ok(far) = TcpStream::connect(&to) else { continue };
            let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
            for (mut from, mut to) in [(near, far), back] {
                std::thread::spawn(move || {
                    io::copy(&mut from, &mut to).ok();
                    to.shutdown(Shutdown::Write).ok();
                });
            }
        }
    });
    addr
}

/// Runs the command line with local authentication.
fn locally(cluster: &Cluster, addrs: &str, args: &[&str]) -> Output {
    let mut command = Command::new(raftq_binary());
    command.args(["--addrs", addrs, "--timeout", "20s"]).args(args);
    command.env("XDG_CONFIG_HOME", cluster.settings()).env("RAFTQ_LOCAL_AUTH", "1");
    command.output().unwrap()
}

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

#[test]
fn require_token_rejects_relayed_callers_and_keeps_the_cluster_working() {
    let mut cluster = Cluster::start("relay", 3, &[]);
    let admin = Caller::with("admin", &add_token(&cluster, "admin", &["--role", "admin"]));
    let relayed = relay(cluster.addr(2));
    // Without the flag, a relay gives every caller its user's rights, as the manual warns.
    wait_for(&Caller::owner(), &relayed, Outcome::Allowed);
    for id in cluster.ids() {
        cluster.kill(id);
        cluster.spawn_with(id, &["--require-token"]);
    }
    for addr in [&relayed, cluster.addr(2)] {
        wait_for(&Caller::owner(), addr, Outcome::Unauthenticated);
        wait_for(&admin, addr, Outcome::Allowed);
    }
    assert_eq!(cluster.raftq(&["list"]).status.code(), Some(7));
    assert_eq!(locally(&cluster, &relayed, &["list"]).status.code(), Some(7));
    assert_eq!(until("the socket is open", || by_socket(&cluster, 2, "")), 200);

    // Built-in workers still run commands, and the commands can call raftq.
    let script = "raftq progress 50 && raftq submit --queue inner --payload x";
    let ran = locally(&cluster, &cluster.addrs(), &["submit", "--wait", "--", "sh", "-c", script]);
    assert!(ran.status.success(), "{ran:?}");

    // `auth off` does not override the flag.
    assert!(locally(&cluster, &cluster.addrs(), &["auth", "off"]).status.success());
    assert!(locally(&cluster, cluster.addr(2), &["list"]).status.success());
    wait_for(&Caller::owner(), &relayed, Outcome::Unauthenticated);

    let (seeds, id) = (cluster.addrs(), cluster.add_node());
    cluster.spawn_bare(id, &["--join", &seeds, "--require-token"]);
    wait_for(&admin, cluster.addr(id), Outcome::Allowed);
}

/// Nodes 1 and 2 simulate other hosts, which do not trust the caller's uid.
#[test]
fn uid_authenticated_user_reaches_the_leader_through_the_local_node() {
    let mut cluster = Cluster::start("own host", 3, &["--slots", "0"]);
    for id in [1, 2] {
        cluster.kill(id);
        cluster.spawn_with(id, &["--require-token"]);
    }
    until("another node leads", || {
        locally(&cluster, &cluster.addrs(), &["cluster", "transfer", "--to", "1"]);
        cluster.text_value(3, "status", "leader").filter(|leader| leader == "1")
    });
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
