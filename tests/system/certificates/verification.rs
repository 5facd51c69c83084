//! A node verifies its own certificate at start and in `config check`.

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use crate::support::certificates::{
    Ca, DAY, FRESH, Folder, Leaf, NODE, assert_contains, configured, exits, put, tls_dir,
};
use crate::support::harness::Cluster;

#[test]
fn certificate_that_peers_would_reject_fails_config_check_and_start() {
    let ca = Ca::new("root", FRESH, None);
    let intermediate = Ca::new("intermediate", FRESH, Some(&ca));
    let folder = configured(&ca);
    exits(0, &folder.raftq("config check node.toml"));
    let other_key = Leaf { key: ca.node(1, FRESH).key, ..ca.node(1, FRESH) };
    for (leaf, reason) in [
        (Ca::new("other", FRESH, None).node(1, FRESH), "no CA in ca.crt signed it"),
        (Ca::new("root", FRESH, None).node(1, FRESH), "no CA in ca.crt signed it"),
        (intermediate.node(1, FRESH), "missing intermediate"),
        (ca.node(1, (-2 * DAY, -DAY)), "has expired"),
        (ca.node(1, (DAY, 2 * DAY)), "not valid before"),
        (ca.leaf("1.node.raftq", FRESH, &[ServerAuth]), "lacks clientAuth"),
        (ca.leaf("1.node.raftq", FRESH, &[ClientAuth]), "lacks serverAuth"),
        (other_key, "node.key: cannot be used with node.crt"),
    ] {
        leaf.install(&folder.0.join("tls"));
        assert_contains(&exits(2, &folder.raftq("config check node.toml")), reason);
        assert_contains(&exits(1, &folder.raftq("node --config node.toml")), reason);
    }
    let mut complete = intermediate.node(1, FRESH);
    complete.chain += &intermediate.certificate;
    complete.install(&folder.0.join("tls"));
    exits(0, &folder.raftq("config check node.toml"));
}

#[test]
fn config_check_verifies_the_certificate_of_a_node_that_joins() {
    let folder = Folder::new("joins");
    exits(0, &folder.raftq("cert init --peers 1=127.0.0.1:1,2=127.0.0.1:2 ca"));
    let ticket = String::from_utf8(folder.raftq("cluster invite 2 --tls ca").stdout).unwrap();
    let ca = Ca::load(&folder.0.join("ca"));
    let by_ticket = format!("data = 'data'\njoin = ['{}']", ticket.trim());
    for (config, dir) in [(format!("{NODE}join = ['127.0.0.1:2']"), "tls"), (by_ticket, "data-tls")]
    {
        put(folder.0.join("node.toml"), &config);
        put(folder.0.join(dir).join("ca.crt"), &ca.certificate);
        ca.node(2, FRESH).install(&folder.0.join(dir));
        exits(0, &folder.raftq("config check node.toml"));
        ca.node(2, (-2 * DAY, -DAY)).install(&folder.0.join(dir));
        assert_contains(&exits(2, &folder.raftq("config check node.toml")), "has expired");
    }
}

#[test]
fn intermediate_ca_admits_only_its_own_certificates() {
    let root = Ca::new("company", FRESH, None);
    let [production, staging] = ["production", "staging"].map(|it| Ca::new(it, FRESH, Some(&root)));
    let mut cluster = Cluster::start("intermediate", 2, &[]);
    put(cluster.tls().join("ca.crt"), &production.certificate);
    put(cluster.tls().join("ca.key"), &production.key);
    cluster.create_certificates();
    // Node 2 has a certificate from outside raftq, with the full chain.
    let mut leaf = production.node(2, FRESH);
    leaf.chain += &format!("{}{}", production.certificate, root.certificate);
    leaf.install(&tls_dir(&cluster, 2));
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.ids().into_iter().for_each(|id| cluster.spawn(id));
    cluster.wait_connected();
    assert_eq!(cluster.ok(&["submit", "--wait", "--", "echo", "hello"]), "hello\n");

    let foreign = staging.client("alice") + &staging.certificate + &root.certificate;
    put(cluster.settings().join("raftq/client.pem"), &foreign);
    assert!(!cluster.raftq(&["list", "--timeout", "1s"]).status.success());
}
