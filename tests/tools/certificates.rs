//! The certificate tests that need root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};

use crate::needs::{BRIDGE, ROOT, Test, tests};
use crate::support::certificates::{Ca, FRESH, assert_contains, configured, exits};
use crate::support::hosts::Hosts;
use crate::support::rotation::rotate_and_renew_under_load;

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [ROOT] => {
            group_may_read_the_key_only_if_root_owns_it,
        }
        [ROOT, BRIDGE] => {
            ca_rotation_and_renewal_succeed_under_load_in_network_namespaces,
        }
    }
}

fn group_may_read_the_key_only_if_root_owns_it() {
    let folder = configured(&Ca::new("root", FRESH, None));
    let key = folder.0.join("tls/node.key");
    let check = |mode| {
        fs::set_permissions(&key, Permissions::from_mode(mode)).unwrap();
        folder.raftq("config check node.toml")
    };
    exits(0, &check(0o400));
    for mode in [0o604, 0o660] {
        assert_contains(&exits(2, &check(mode)), "chmod 600");
    }
    exits(0, &check(0o440));
    exits(0, &check(0o640));
    chown(&key, Some(65_534), None).unwrap();
    exits(2, &check(0o640));
}

fn ca_rotation_and_renewal_succeed_under_load_in_network_namespaces() {
    rotate_and_renew_under_load(Hosts::in_namespaces());
}
