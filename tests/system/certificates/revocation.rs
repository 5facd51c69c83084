//! `cert revoke` rejects the certificates of one name, and no others.

use crate::support::binary::raftq_binary;
use crate::support::certificates::{Ca, assert_contains, command, exits, put, tls_dir};
use crate::support::harness::{Cluster, until};

#[test]
fn certificate_is_revoked_by_name_or_by_file() {
    let cluster = Cluster::start_encrypted("revoke", 1, &["--slots", "0"]);
    let ca = Ca::load(&cluster.tls());
    let file = |name: &str| cluster.dir().join(format!("{name}.pem"));
    let list_as = |name: &str| {
        put(file(name), &ca.client(name));
        let mut list = command(raftq_binary(), &cluster.settings());
        list.args(["list", "--addrs", cluster.addr(1)]).env("RAFTQ_CERT", file(name));
        list.output().unwrap()
    };
    for name in ["alice", "bob"] {
        exits(0, &list_as(name));
    }
    cluster.ok(&["cert", "revoke", "alice", "--addrs", cluster.addr(1), "--timeout", "20s"]);
    cluster.ok(&["cert", "revoke", file("bob").to_str().unwrap()]);
    for name in ["alice", "Alice", "bob"] {
        let output = until("a rejection", || Some(list_as(name)).filter(|it| !it.status.success()));
        assert_contains(&exits(7, &output), "revoked");
    }
    exits(0, &list_as("carol"));

    let revoke = |value: &str| cluster.raftq(&["cert", "revoke", value]);
    let in_tls = |name| tls_dir(&cluster, 1).join(name).display().to_string();
    assert_contains(&exits(2, &revoke(&in_tls("node.crt"))), "raftq cluster remove 1");
    assert_contains(&exits(2, &revoke(&in_tls("ca.crt"))), "contains no certificate named");
    assert_contains(&exits(1, &revoke("missing.pem")), "missing.pem");
    assert_contains(&exits(2, &revoke("two words")), "invalid name");
}
