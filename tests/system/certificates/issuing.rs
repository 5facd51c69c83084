//! The `cert` subcommands write only valid files, and otherwise explain how to fix the problem.

use std::fs;
use std::path::Path;

use crate::support::certificates::{
    Ca, DAY, FRESH, Folder, assert_contains, exits, put, read, tls_dir,
};
use crate::support::harness::{Cluster, until};

const INIT: &str = "cert init --peers 1=127.0.0.1:1,2=127.0.0.1:2";

fn node_files(dir: &Path) -> [String; 3] {
    ["ca.crt", "node.crt", "node.key"].map(|name| read(dir.join(name)))
}

#[test]
fn mismatched_ca_key_cannot_sign() {
    let folder = Folder::new("mismatch");
    exits(0, &folder.raftq(&format!("{INIT} tls")));
    put(folder.0.join("tls/ca.key"), &Ca::new("old", FRESH, None).key);
    let before = node_files(&folder.0.join("tls"));
    let init = format!("{INIT} tls");
    for line in [&init, "cert client alice tls", "cluster invite 2 --tls tls", "cert reissue tls"] {
        assert_contains(&exits(1, &folder.raftq(line)), "ca.key does not match");
    }
    assert_eq!(node_files(&folder.0.join("tls")), before);
    assert!(!folder.0.join("alice.pem").exists());
}

#[test]
fn expired_ca_cannot_sign() {
    let folder = Folder::new("expired ca");
    let ca = Ca::new("old", (-9 * DAY, -DAY), None);
    put(folder.0.join("tls/ca.crt"), &ca.certificate);
    put(folder.0.join("tls/ca.key"), &ca.key);
    assert_contains(&exits(1, &folder.raftq("cert client alice tls")), "raftq cert rotate");
}

#[test]
fn generated_private_keys_use_ecdsa_p256() {
    let folder = Folder::new("curve");
    exits(0, &folder.raftq(&format!("{INIT} tls")));
    let files = ["tls/ca.key", "tls/node.key"].map(|name| read(folder.0.join(name)));
    for key in files.into_iter().chain([raftq::transport::certificates::request().unwrap().1]) {
        let key = rcgen::KeyPair::from_pem(&key).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}

#[test]
fn repeated_init_keeps_the_node_id() {
    let folder = Folder::new("again");
    exits(0, &folder.raftq(&format!("{INIT} --id 2 tls")));
    assert_contains(&exits(0, &folder.raftq(&format!("{INIT} tls"))), "certificate for node 2");
}

#[test]
fn failed_install_keeps_the_existing_files() {
    let folder = Folder::new("install");
    exits(0, &folder.raftq(&format!("{INIT} tls")));
    let other = Ca::new("other", FRESH, None);
    put(folder.0.join("other.crt"), &other.certificate);
    put(folder.0.join("other.pem"), &other.client("alice"));
    put(folder.0.join("keyless.pem"), &read(folder.0.join("tls/node.crt")));
    let watched = ["tls/ca.crt", "settings/raftq/ca.crt", "settings/raftq/client.pem"];
    let before = watched.map(|name| read(folder.0.join(name)));
    for (line, reason) in [
        ("cert install-ca other.crt tls", "Replace node.crt first"),
        ("cert install-ca other.crt", "Replace client.pem first"),
        ("cert install-ca - tls", "no certificate"),
        ("cert install-client other.pem", "no CA in ca.crt signed it"),
        ("cert install-client keyless.pem", "the key"),
    ] {
        assert_contains(&exits(1, &folder.raftq(line)), reason);
    }
    assert_eq!(watched.map(|name| read(folder.0.join(name))), before);
}

#[test]
fn invite_works_after_copying_the_ca_key_as_hinted() {
    let cluster = Cluster::start_encrypted("tickets", 2, &["--slots", "0"]);
    let (first, second) = (tls_dir(&cluster, 1), tls_dir(&cluster, 2));
    let invite =
        |dir: &Path| cluster.raftq(&["cluster", "invite", "2", "--tls", dir.to_str().unwrap()]);
    for dir in [&cluster.tls(), &first] {
        assert_contains(&exits(1, &invite(dir)), "copy ca.key and peers");
    }
    for name in ["ca.key", "peers"] {
        fs::copy(cluster.tls().join(name), first.join(name)).unwrap();
    }
    let ticket = String::from_utf8(invite(&first).stdout).unwrap();
    let renew = |dir: &Path| cluster.raftq(&["cert", "renew", &ticket, dir.to_str().unwrap()]);

    // The directory of another cluster is not overwritten.
    let (foreign, other) = (cluster.dir().join("foreign"), Ca::new("other", FRESH, None));
    put(foreign.join("ca.crt"), &other.certificate);
    other.node(2, FRESH).install(&foreign);
    assert_contains(&exits(2, &renew(&foreign)), "a CA that is not in");

    // The node does not sign with a wrong key either, and the ticket stays valid.
    let before = node_files(&second);
    put(first.join("ca.key"), &other.key);
    assert_contains(&exits(4, &renew(&second)), "ca.key does not match");
    assert_eq!(node_files(&second), before);

    put(first.join("ca.key"), &read(cluster.tls().join("ca.key")));
    exits(0, &renew(&second));
    until("node 2 reloads", || cluster.log(2).contains("reloaded the certificates").then_some(()));
}

#[test]
fn rotation_steps_wait_for_every_node() {
    let cluster = Cluster::start_encrypted("steps", 1, &["--slots", "0"]);
    // Simulate a CA directory on another host, from which files must be copied to the node.
    let (ca, node) = (cluster.dir().join("offline"), tls_dir(&cluster, 1));
    for name in ["ca.crt", "ca.key", "peers"] {
        put(ca.join(name), &read(cluster.tls().join(name)));
    }
    let rotate = |step| cluster.raftq(&["cert", "rotate", step, ca.to_str().unwrap()]);
    assert_contains(&exits(1, &rotate("switch")), "rotate start");
    exits(0, &rotate("start"));
    let (both, old_key) = (read(ca.join("ca.crt")), read(ca.join("ca.key")));
    exits(0, &rotate("start"));
    assert_contains(&exits(1, &rotate("finish")), "rotate switch");
    assert_contains(&exits(5, &rotate("switch")), &format!("node 1 at {}", cluster.addr(1)));
    assert_eq!((read(ca.join("ca.crt")), read(ca.join("ca.key"))), (both.clone(), old_key));

    put(node.join("ca.crt"), &both);
    exits(0, &rotate("switch"));
    assert_contains(&exits(5, &rotate("finish")), "node 1 at");
    Ca::load(&ca).node(1, FRESH).install(&node);
    exits(0, &rotate("finish"));
    assert_eq!(read(ca.join("ca.crt")).matches("BEGIN CERTIFICATE").count(), 1);
}
