//! A running node reloads its certificates, and closes connections that it no longer trusts.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::symlink;

use raftq::transport::plaintext::Duplex;
use raftq::transport::tls::Connector;

use crate::support::binary::raftq_binary;
use crate::support::certificates::{
    Ca, DAY, FRESH, Process, assert_contains, command, metric, put, read, tls_dir,
};
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};

const RELOADED: &str = "reloaded the certificates";
const FAILED: &str = "certificate reload failed, keeping the previous certificates";

fn until_count(cluster: &Cluster, id: usize, line: &str, count: usize) {
    until(line, || (cluster.log(id).matches(line).count() >= count).then_some(()));
}

#[test]
fn failed_reload_is_reported_once_and_keeps_the_old_certificates() {
    let cluster = Cluster::start_encrypted("bad reload", 1, &[]);
    let (dir, ca) = (tls_dir(&cluster, 1), Ca::load(&cluster.tls()));
    Ca::new("other", FRESH, None).node(1, FRESH).install(&dir);
    until_count(&cluster, 1, FAILED, 1);
    assert_contains(&cluster.log(1), "no CA in ca.crt signed it");
    // The job outlasts several polls.
    cluster.ok(&["submit", "--wait", "--", "sleep", "3"]);
    assert_eq!(metric(&cluster, 1, "raftq_certificate_faults_total"), Some(1));
    cluster.signal(1, "HUP");
    until_count(&cluster, 1, FAILED, 2);
    cluster.ok(&["list"]);

    // A certificate from a host whose clock is ahead is loaded once it becomes valid.
    ca.node(1, (4, DAY)).install(&dir);
    until_count(&cluster, 1, RELOADED, 1);
    cluster.ok(&["list"]);
}

#[test]
fn swapped_symbolic_link_is_loaded_once_and_without_an_error() {
    let mut cluster = Cluster::start_encrypted("secret", 1, &["--slots", "0"]);
    let (dir, ca) = (tls_dir(&cluster, 1), Ca::load(&cluster.tls()));
    // The kubelet's layout: each file links through `..data` into a directory per version.
    let publish = |version: &str, days: i64| {
        put(dir.join(version).join("ca.crt"), &ca.certificate);
        ca.node(1, (-DAY, days * DAY)).install(&dir.join(version));
        symlink(version, dir.join("..data_tmp")).unwrap();
        fs::rename(dir.join("..data_tmp"), dir.join("..data")).unwrap();
    };
    cluster.kill(1);
    publish("..1", 10);
    for name in ["ca.crt", "node.crt", "node.key"] {
        fs::remove_file(dir.join(name)).unwrap();
        symlink(format!("..data/{name}"), dir.join(name)).unwrap();
    }
    cluster.spawn(1);
    cluster.wait_connected();
    publish("..2", 20);
    fs::remove_dir_all(dir.join("..1")).unwrap();
    until_count(&cluster, 1, RELOADED, 1);
    assert_eq!(metric(&cluster, 1, "raftq_certificate_lifetime_seconds").unwrap() / DAY, 21);
    let log = cluster.log(1);
    assert_eq!((log.matches(RELOADED).count(), log.matches(FAILED).count()), (1, 0), "{log}");
}

/// Opens an HTTP event stream with a client certificate, and waits for its first byte.
fn event_stream(cluster: &Cluster, ca: &str, own: &str) -> Box<dyn Duplex> {
    let socket = TcpStream::connect(cluster.addr(1)).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let tls = Connector::new(ca.as_bytes(), Some((own.as_bytes(), own.as_bytes()))).unwrap();
    let mut stream = tls.blocking("localhost", socket).unwrap();
    let headers = "Host: localhost\r\nAccept: text/event-stream\r\n";
    write!(stream, "GET /api/v1/events HTTP/1.1\r\n{headers}\r\n").unwrap();
    assert!(reads(&mut stream, "200 OK"));
    stream
}

/// Reads until `wanted` arrives; returns false if the connection closes first.
fn reads(stream: &mut dyn Duplex, wanted: &str) -> bool {
    let (mut seen, mut chunk) = (String::new(), [0; 4096]);
    until(wanted, || {
        match Read::read(stream, &mut chunk) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("no {wanted}: {seen}"),
            Ok(0) | Err(_) => return Some(false),
            Ok(count) => seen += &String::from_utf8_lossy(&chunk[..count]),
        }
        seen.contains(wanted).then_some(true)
    })
}

#[test]
fn removing_a_ca_closes_only_the_connections_that_depend_on_it() {
    let mut cluster = Cluster::start_encrypted("distrust", 1, &["--slots", "0"]);
    let (dir, current) = (tls_dir(&cluster, 1), Ca::load(&cluster.tls()));
    let old = Ca::new("old", FRESH, None);
    cluster.kill(1);
    put(dir.join("ca.crt"), &format!("{}{}", current.certificate, old.certificate));
    cluster.spawn(1);
    cluster.wait_connected();
    let mut kept = event_stream(&cluster, &current.certificate, &current.client("alice"));
    let mut closed = event_stream(&cluster, &current.certificate, &old.client("bob"));

    let (pem, events) = (cluster.dir().join("carol.pem"), cluster.dir().join("watch.out"));
    put(&pem, &old.client("carol"));
    let mut watch = command(raftq_binary(), &cluster.settings());
    watch.args(["watch", "--json", "--addrs", cluster.addr(1)]).env("RAFTQ_CERT", pem);
    let output = fs::File::create(&events).unwrap();
    watch.stdout(output.try_clone().unwrap()).stderr(output);
    let _watch = Process(watch.spawn().unwrap());
    let submit = |queue| cluster.ok(&["submit", "--queue", queue, "--payload", "x"]);
    until("watch shows a job", || {
        submit("earlier");
        read(&events).contains("earlier").then_some(())
    });

    put(dir.join("ca.crt"), &current.certificate);
    cluster.signal(1, "HUP");
    assert!(!reads(&mut closed, "never sent"));
    until_count(&cluster, 1, "closing a connection from", 1);
    let is_idle = |open: &i64| *open == 0;
    until("the session ends", || metric(&cluster, 1, "raftq_sessions_open").filter(is_idle));
    submit("afterwards");
    assert!(reads(&mut kept, "afterwards"));
    assert!(!read(&events).contains("afterwards"));
}

#[test]
fn distrusted_node_is_disconnected_with_a_logged_tls_error() {
    let cluster = Cluster::start_encrypted("links", 3, &["--slots", "0"]);
    let (old, new) = (Ca::load(&cluster.tls()), Ca::new("new", FRESH, None));
    let links = |id| metric(&cluster, id, "raftq_peer_links_up");
    until("node 3 is linked", || links(3).filter(|up| *up == 2));
    put(tls_dir(&cluster, 3).join("ca.crt"), &format!("{}{}", old.certificate, new.certificate));
    until_count(&cluster, 3, RELOADED, 1);
    for id in [1, 2] {
        put(tls_dir(&cluster, id).join("ca.crt"), &new.certificate);
        new.node(id, FRESH).install(&tls_dir(&cluster, id));
    }
    for id in [1, 2] {
        until_count(&cluster, id, "TLS handshake with node 3", 1);
        until("only the other new node is linked", || links(id).filter(|up| *up == 1));
    }
    until("node 3 has no link", || links(3).filter(|up| *up == 0));
    until_count(&cluster, 3, "it rejected our certificate", 1);
}
