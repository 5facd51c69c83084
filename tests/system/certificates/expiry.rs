//! Expiring and expired certificates show in the status, the log, the pages and the metrics.

use crate::support::certificates::{
    Ca, DAY, FRESH, HOUR, Leaf, assert_contains, exits, get, metric, put, tls_dir,
};
use crate::support::harness::{Cluster, until};
use crate::support::repeat::repeat;

const LIFETIME: &str = "raftq_certificate_lifetime_seconds";

fn until_status_says(cluster: &Cluster, line: &str) -> String {
    until(line, || {
        let output = cluster.raftq(&["cluster", "status", "--timeout", "1s"]);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        text.contains(line).then_some(text)
    })
}

fn until_logged(cluster: &Cluster, id: usize, line: &str) {
    until(line, || cluster.log(id).contains(line).then_some(()));
}

#[test]
fn expiry_warning_depends_on_the_remaining_lifetime_and_names_the_node() {
    let cluster = Cluster::start_encrypted("expiring", 3, &["--slots", "0"]);
    let ca = Ca::load(&cluster.tls());
    ca.node(2, (-HOUR, 23 * HOUR)).install(&tls_dir(&cluster, 2));
    ca.node(3, (-21 * HOUR, 3 * HOUR)).install(&tls_dir(&cluster, 3));
    for id in [2, 3] {
        // The two dates may be computed in different seconds.
        let is_one_day = |seconds: &i64| (DAY..DAY + 60).contains(seconds);
        until("the lifetime is a day", || metric(&cluster, id, LIFETIME).filter(is_one_day));
    }
    let text = until_status_says(&cluster, "node 3: the certificate expires in 2 hours");
    assert!(!text.contains("node 2:"), "{text}");
    until("the JSON has every state", || {
        let status = cluster.status()?;
        let states = [0, 1, 2].map(|at| status["certificates"][at]["state"].as_str());
        (states == ["valid", "valid", "expiring"].map(Some)).then_some(())
    });
    until_logged(&cluster, 3, "the certificate expires in");
    assert!(!cluster.log(2).contains("expires in"));
    for path in ["/", "/cluster"] {
        let is_shown = || get(&cluster, 1, path).contains("Node 3: the certificate expires in");
        until("another node's page shows it", || is_shown().then_some(()));
    }
}

#[test]
fn certificate_that_expires_while_the_node_runs_is_reported_and_can_be_reissued() {
    let cluster = Cluster::start_encrypted("expired", 1, &["--slots", "0"]);
    let ca = Ca::load(&cluster.tls());
    // On a busy host a certificate can expire before it is loaded, so retry with a longer one.
    let mut attempt = 0;
    repeat("load a short-lived certificate", 5, || {
        attempt += 1;
        ca.node(1, (-HOUR, 4 * attempt)).install(&tls_dir(&cluster, 1));
        let is_loaded = until("the node loads or rejects it", || {
            let faults = metric(&cluster, 1, "raftq_certificate_faults_total")?;
            let is_loaded = metric(&cluster, 1, LIFETIME)? < DAY;
            (is_loaded || faults >= attempt).then_some(is_loaded)
        });
        if is_loaded { Ok(()) } else { Err("it expired before the node loaded it") }
    });
    until_logged(&cluster, 1, "the certificate has expired");
    let page = get(&cluster, 1, "/");
    assert_contains(&page, "Node 1: the certificate has expired");
    assert!(!page.contains("Healthy"));
    until_status_says(&cluster, &format!("{}: the certificate has expired", cluster.addr(1)));

    exits(0, &cluster.raftq(&["cert", "reissue", cluster.tls().to_str().unwrap()]));
    cluster.wait_connected();
    assert!(!get(&cluster, 1, "/").contains("has expired"));
}

#[test]
fn expiring_ca_is_reported_unless_unused() {
    let cluster = Cluster::start_encrypted("old ca", 1, &["--slots", "0"]);
    let (dir, current) = (tls_dir(&cluster, 1), Ca::load(&cluster.tls()));
    let old = Ca::new("old", (-1000 * DAY, 10 * DAY), None);
    let both = format!("{}{}", old.certificate, current.certificate);
    put(cluster.settings().join("raftq/ca.crt"), &both);
    put(dir.join("ca.crt"), &both);
    let leaf = current.node(1, FRESH);
    Leaf { chain: leaf.chain + &both, ..leaf }.install(&dir);
    until("the new files", || metric(&cluster, 1, LIFETIME).filter(|it| it / DAY == 100));
    assert!(!cluster.ok(&["cluster", "status"]).contains("expires"));

    old.node(1, FRESH).install(&dir);
    until_status_says(&cluster, "node 1: the CA certificate expires in 9 days");
    until_logged(&cluster, 1, "the CA certificate expires in 9 days");
    assert_contains(&get(&cluster, 1, "/"), "the CA certificate expires");
    for name in [LIFETIME, "raftq_ca_lifetime_seconds"] {
        assert_eq!(metric(&cluster, 1, name).unwrap() / DAY, 1010);
    }
}
