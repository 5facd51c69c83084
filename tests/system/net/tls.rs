//! TLS connections: the protocols inside them, authentication, and certificate renewal.

use std::fs::{self, Permissions};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raftq::net::auth::{Auth, Trust};
use raftq::net::shared::Patience;
use raftq::net::tls::Tls;
use raftq::queue::machine::Machine;
use raftq::transport::certificates::{Authority, Pair, new_authority};
use raftq::transport::plaintext::OrPlain;
use raftq::transport::tls::{Acceptor, Connector};
use raftq::types::{Millis, NodeId};
use raftq::wire::hello::Role;
use raftq::wire::message::{Code, Request};

use crate::support::net_client::{
    Client, connect, encoded, exchange, peer_hello, read_until_closed,
};
use crate::support::net_node::{Node, Plan, until};
use crate::support::tunnel;

fn now() -> Millis {
    raftq::clock::wall()
}

/// A CA, and a temporary directory with the certificate of node 1.
struct Files {
    pair: Pair,
    authority: Authority,
    dir: PathBuf,
}

impl Drop for Files {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.dir).unwrap();
    }
}

impl Files {
    fn new(name: &str) -> Self {
        let pair = new_authority(now()).unwrap();
        let authority = Authority::new(&pair).unwrap();
        let dir = std::env::temp_dir().join(format!("raftq-tls-{name}-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let files = Self { pair, authority, dir };
        files.write(&files.node(1));
        files
    }

    fn node(&self, id: u64) -> Pair {
        self.authority.node(NodeId(id), "127.0.0.1", now()).unwrap()
    }

    fn write(&self, own: &Pair) {
        fs::write(self.dir.join("ca.crt"), &self.pair.certificate).unwrap();
        fs::write(self.dir.join("node.crt"), &own.certificate).unwrap();
        fs::write(self.dir.join("node.key"), &own.key).unwrap();
        fs::set_permissions(self.dir.join("node.key"), Permissions::from_mode(0o600)).unwrap();
    }

    fn start(&self, patience: Patience) -> Node {
        let mut machine = Machine::new();
        machine.apply_level(raftq::types::Index(1), raftq::types::Level::NEWEST);
        let trust = Trust { socket_owner: true, ..Trust::default() };
        let auth = Some(Arc::new(Auth::new(trust, Arc::clone(machine.keys()))));
        let tls = Some(Arc::new(Tls::load(&self.dir, NodeId(1), OrPlain::Here).unwrap()));
        Plan { auth, tls, patience, ..Plan::of_two() }.start()
    }

    /// Opens a TLS tunnel to `node` that presents the certificate `shown`.
    fn open_tunnel(&self, node: &Node, shown: Option<&Pair>) -> SocketAddr {
        let shown = shown.map(|pair| (pair.certificate.as_bytes(), pair.key.as_bytes()));
        tunnel::to(node.addr, Connector::new(self.pair.certificate.as_bytes(), shown).unwrap())
    }
}

/// Rule S1: protocol detection also works inside TLS, and no response bypasses the encryption.
#[test]
fn all_protocols_work_over_tls() {
    let files = Files::new("inside");
    let node = files.start(Plan::default().patience);
    let way = files.open_tunnel(&node, None);
    let mut client = Client::connect(way);
    let pings: Vec<u8> = (1..=2000).flat_map(|at| encoded(&Request::Ping.to_frame(at))).collect();
    client.stream.write_all(&pings).unwrap();
    for at in 1..=2000 {
        assert_eq!(client.reply().0, at);
    }
    let healthy =
        exchange(way, b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    assert!(healthy.starts_with(b"HTTP/1.1 "), "{}", String::from_utf8_lossy(&healthy));
    let help = exchange(way, b"help\nquit\n");
    assert!(
        String::from_utf8_lossy(&help).contains("version"),
        "{}",
        String::from_utf8_lossy(&help)
    );
    // TLS nested in TLS is rejected.
    assert_eq!(exchange(way, b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"), b"");
}

/// Rule S2: an unfinished handshake times out like a silent connection.
#[test]
fn incomplete_handshake_times_out() {
    let files = Files::new("silent");
    let node =
        files.start(Patience { handshake: Duration::from_millis(50), ..Patience::default() });
    let mut slow: Vec<_> = (0..20).map(|_| connect(node.addr)).collect();
    for stream in &mut slow {
        stream.write_all(b"\x16\x03\x01\x02\x00").unwrap();
    }
    for stream in &mut slow {
        read_until_closed(stream);
    }
    until("every place is given back", || node.metrics().connections_open.value() == 0);
    // A prompt client is served, although a busy machine may need several attempts.
    let way = files.open_tunnel(&node, None);
    until("somebody is served", || exchange(way, b"help\nquit\n").starts_with(b"raftq"));
}

/// Rule S3: a peer must present the certificate of the node that it claims to be.
#[test]
fn peer_certificate_must_match_its_claimed_node_id() {
    let files = Files::new("nodes");
    let node = files.start(Plan::default().patience);
    drop(Client::peer(files.open_tunnel(&node, Some(&files.node(2))), 2, 1, Role::Raft));
    let ann = files.authority.client("ann", now()).unwrap();
    for other in [files.node(3), ann] {
        let way = files.open_tunnel(&node, Some(&other));
        for role in [Role::Raft, Role::Bulk] {
            let reject = Client::greeting(way, &peer_hello(2, 1, role)).rejected();
            assert_eq!(reject.code, Code::Unauthenticated, "{}", reject.message);
        }
        Client::connect(way).ping();
    }
    // Both sides reject a certificate from another CA.
    let strangers = Files::new("strangers");
    let theirs = strangers.node(2);
    let shown = Some((theirs.certificate.as_bytes(), theirs.key.as_bytes()));
    for ca in [&files.pair, &strangers.pair] {
        let connector = Connector::new(ca.certificate.as_bytes(), shown).unwrap();
        assert_eq!(exchange(tunnel::to(node.addr, connector), b"help\nquit\n"), b"");
    }
}

/// Rule S5: a reload ignores invalid certificates, loads valid ones, and closes no connection.
#[test]
fn certificate_reload_rejects_invalid_files_and_keeps_connections_open() {
    let files = Files::new("renewed");
    let node = files.start(Plan::default().patience);
    let tls = node.shared.tls.clone().unwrap();
    let mut client = Client::connect(files.open_tunnel(&node, None));
    let good_until = || {
        tls.measure(node.metrics());
        node.metrics().certificate_expires.value()
    };
    let first = good_until();
    assert!(first > now().0 / 1000 + 300 * 86_400);

    fs::write(files.dir.join("node.crt"), "no certificate").unwrap();
    assert!(tls.reload().unwrap_err().contains("certificate"));
    // Try another node's certificate, and then a mismatched key.
    let other = files.node(2);
    files.write(&other);
    assert!(tls.reload().unwrap_err().contains("does not belong to node 1"));
    fs::write(files.dir.join("node.crt"), files.node(1).certificate).unwrap();
    tls.reload().unwrap_err();
    assert_eq!(good_until(), first);
    Client::connect(files.open_tunnel(&node, None)).ping();

    let earlier = Millis(now().0 - 30 * 86_400_000);
    files.write(&files.authority.node(NodeId(1), "127.0.0.1", earlier).unwrap());
    tls.reload().unwrap();
    // Allow a margin, because a year has 365 or 366 days.
    assert!(good_until() < first - 25 * 86_400);
    client.ping();

    fs::set_permissions(files.dir.join("node.key"), Permissions::from_mode(0o644)).unwrap();
    assert!(tls.reload().unwrap_err().contains("chmod 600"), "S8");
}

#[test]
fn expiry_and_clock_errors_are_explained() {
    let files = Files::new("expired");
    let error = |at: Millis| {
        let own = files.authority.node(NodeId(1), "127.0.0.1", at).unwrap();
        files.write(&own);
        Tls::load(&files.dir, NodeId(1), OrPlain::Here).unwrap_err();
        // A node rejects these files, so a bare acceptor presents them.
        let ca = files.pair.certificate.as_bytes();
        let acceptor = Acceptor::new(ca, own.certificate.as_bytes(), own.key.as_bytes()).unwrap();
        let connector = Connector::new(ca, None).unwrap();
        let (connected, _) = async_std::task::block_on(async {
            let listener = async_std::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            let near = async_std::net::TcpStream::connect(addr).await.unwrap();
            let (far, _) = listener.accept().await.unwrap();
            futures::future::join(connector.connect("127.0.0.1", near), acceptor.accept(far)).await
        });
        connected.unwrap_err().to_string()
    };
    let year = 366 * 86_400_000;
    let old = error(Millis(now().0 - 2 * year));
    assert!(old.contains("expired") && old.contains("clock"), "{old}");
    let early = error(Millis(now().0 + year));
    assert!(early.contains("not valid yet") && early.contains("clock"), "{early}");
}
