//! The access control tests that need another user or a network namespace.

use std::fs;
use std::process::Command;

use raftq::types::{ClusterId, DirId, Level, NodeId};
use raftq::wire::hello::{Hello, PeerHello, Role};
use raftq::wire::message::Code;

use crate::needs::{CURL, NET_NAMESPACE, ROOT, SETPRIV, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::harness::{self, Cluster, until};
use crate::support::probe::{Caller, Connection, wait_listening};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [ROOT] => {
            peer_link_of_another_user_closes_when_tokens_become_required,
            an_empty_node_accepts_no_other_user_as_a_peer,
        }
        [ROOT, NET_NAMESPACE, CURL, SETPRIV] => {
            uid_is_trusted_only_on_loopback,
        }
    }
}

fn hello_of_node_2(cluster: &Cluster, dir: DirId) -> Hello {
    let peer = PeerHello {
        node: NodeId(2),
        dir,
        expects: NodeId(1),
        peers_crc: crc32fast::hash(cluster.peers().as_bytes()),
        short_of_memory: false,
        level_max: Level::NEWEST,
        addr: None,
        dialled: None,
    };
    Hello { role: Role::Raft, peer: Some(peer), ..Hello::client("a test") }
}

fn peer_link_of_another_user_closes_when_tokens_become_required() {
    let cluster = Cluster::start("open peer", 1, &["--slots", "0"]);
    cluster.ok(&["auth", "off"]);
    let id = until("a leader", || cluster.status())["cluster_id"].as_str().unwrap().to_owned();
    let id = ClusterId(u128::from_str_radix(&id, 16).unwrap().to_be_bytes());
    let hello = Hello { cluster: id, ..hello_of_node_2(&cluster, DirId([2; 16])) };
    let mut link = until("the link is accepted", || {
        let mut link = Connection::new(Caller::stranger().connect(cluster.addr(1)).unwrap());
        link.greet(&hello).unwrap().is_ok().then_some(link)
    });
    cluster.ok(&["auth", "on"]);
    until("the link is closed", || link.is_closed().then_some(()));
}

fn an_empty_node_accepts_no_other_user_as_a_peer() {
    let mut cluster = Cluster::start("peer", 3, &["--slots", "0"]);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.spawn(1);
    wait_listening(&cluster, 1);
    let hello = hello_of_node_2(&cluster, DirId([2; 16]));
    let greet = |caller: Caller| {
        Connection::new(caller.connect(cluster.addr(1)).unwrap()).greet(&hello).unwrap()
    };
    assert_eq!(greet(Caller::stranger()), Err(Code::Unauthenticated));
    assert_eq!(greet(Caller::owner()), Ok(()));
}

/// Runs in a network namespace of its own, in which the host has the address 192.0.2.1.
fn uid_is_trusted_only_on_loopback() {
    let script = r#"
        set -eu
        ip link set lo up && ip address add 192.0.2.1/32 dev lo
        "$0" cert init --peers 1=192.0.2.1:7101 tls
        "$0" node --id 1 --listen 192.0.2.1:7101 --peers 1=192.0.2.1:7101 --data data --tls tls \
            --trust-socket-owner &
        trap 'kill $!; wait' EXIT
        export RAFTQ_ADDRS=192.0.2.1:7101
        "$0" cluster ready --wait --timeout 30s >&2
        token=$("$0" token add reader --role reader)
        status() { curl --noproxy '*' -s -o /dev/null -w '%{http_code} ' "$@"; }
        status http://127.0.0.1:7101/api/v1/jobs
        status --unix-socket data/raftq.sock http://localhost/api/v1/jobs
        status http://192.0.2.1:7101/api/v1/jobs
        status --cacert tls/ca.crt https://192.0.2.1:7101/api/v1/jobs
        status -H "Authorization: Bearer $token" http://192.0.2.1:7101/api/v1/jobs

        kill $! && wait
        unset RAFTQ_TRUST_SOCKET_OWNER
        "$0" node --listen 192.0.2.1:7101 --data data --insecure &
        RAFTQ_CA= "$0" cluster ready --wait --timeout 30s >&2
        status http://192.0.2.1:7101/api/v1/jobs
        status http://127.0.0.1:7101/api/v1/jobs
        for source in 192.0.2.1 127.0.0.2; do
            setpriv --reuid 64124 curl -q --noproxy '*' -s -o /dev/null -w '%{http_code} ' \
                --interface $source http://192.0.2.1:7101/api/v1/jobs
        done
    "#;
    let dir = harness::scratch("own address");
    let mut shell = Command::new("unshare");
    shell.args(["--net", "sh", "-c", script, raftq_binary()]).current_dir(&dir);
    let ended = shell.env("XDG_CONFIG_HOME", dir.join("settings")).output().unwrap();
    fs::remove_dir_all(dir).unwrap();
    assert_eq!(
        String::from_utf8_lossy(&ended.stdout),
        "200 200 401 401 200 200 401 401 401 ",
        "{ended:?}"
    );
}
