//! Revocation lists and other unsupported blocks are rejected wherever certificates are read.

use crate::support::certificates::{
    Ca, FRESH, PREAMBLE, UNSUPPORTED, assert_contains, configured, exits, put, read, tls_dir,
};
use crate::support::harness::{Cluster, until};

#[test]
fn unsupported_pem_blocks_fail_config_check_startup_and_install_ca() {
    let folder = configured(&Ca::new("root", FRESH, None));
    for name in ["tls/ca.crt", "tls/node.crt", "tls/node.key"] {
        let valid = read(folder.0.join(name));
        for (block, error) in UNSUPPORTED {
            put(folder.0.join(name), &format!("{valid}{block}"));
            let install = format!("cert install-ca {name} elsewhere");
            for (code, line) in
                [(2, "config check node.toml"), (1, "node --config node.toml"), (1, &install)]
            {
                let text = exits(code, &folder.raftq(line));
                assert_contains(&text, name);
                assert_contains(&text, error);
            }
        }
        put(folder.0.join(name), &format!("{PREAMBLE}{valid}"));
    }
    exits(0, &folder.raftq("config check node.toml"));
}

#[test]
fn crl_in_the_ca_file_fails_the_certificate_reload() {
    let cluster = Cluster::start_encrypted("crl", 1, &["--slots", "0"]);
    let (ca, (list, error)) = (tls_dir(&cluster, 1).join("ca.crt"), UNSUPPORTED[0]);
    put(&ca, &(read(&ca) + list));
    cluster.signal(1, "HUP");
    until("the error", || cluster.log(1).find(error));
    assert!(!cluster.log(1).contains("reloaded the certificates"));
    cluster.ok(&["list"]);
}
