//! The directory `.cluster`: whose addresses a client uses, and what `git clean` leaves of it.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{lchown, symlink};
use std::process::Command;

use crate::needs::{GIT, ROOT, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::certificates::{Folder, assert_contains, exits};
use crate::support::harness::Cluster;
use crate::support::ports::free_range;
use crate::support::probe::{STRANGER, add_token};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [ROOT] => {
            another_users_addresses_file_is_ignored,
        }
        [GIT] => {
            git_clean_spares_the_cluster_of_the_script,
        }
    }
}

fn another_users_addresses_file_is_ignored() {
    let cluster = Cluster::start("foreign addresses", 1, &["--slots", "0"]);
    let token = add_token(&cluster, "reader", &["--role", "reader"]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let work = cluster.dir().join("work");
    let (own, foreign) = (cluster.dir().join(".cluster"), work.join(".cluster"));
    for dir in [&own, &foreign] {
        fs::create_dir_all(dir).unwrap();
    }
    fs::write(own.join("addrs"), cluster.addrs()).unwrap();
    let (path, target) = (foreign.join("addrs"), foreign.join("target"));
    fs::write(&target, listener.local_addr().unwrap().to_string()).unwrap();
    let list = || {
        let mut command = Command::new(raftq_binary());
        command.arg("list").current_dir(&work).env_remove("CLUSTER_DIR").env("RAFTQ_TOKEN", &token);
        command
    };
    let assert_ignored = || {
        let output = list().output().unwrap();
        exits(0, &output);
        assert_contains(&String::from_utf8_lossy(&output.stderr), "belongs to another user");
        assert!(listener.accept().is_err(), "the other user's listener was contacted");
    };

    symlink(&target, &path).unwrap();
    for (of_link, of_file) in [(STRANGER, 0), (0, STRANGER)] {
        lchown(&path, Some(of_link), None).unwrap();
        lchown(&target, Some(of_file), None).unwrap();
        assert_ignored();
    }
    fs::rename(&target, &path).unwrap();
    assert_ignored();

    // CLUSTER_DIR is the caller's own choice.
    lchown(own.join("addrs"), Some(STRANGER), None).unwrap();
    exits(0, &list().env("CLUSTER_DIR", &own).output().unwrap());
}

fn git_clean_spares_the_cluster_of_the_script() {
    let checkout = Folder::new("checkout");
    let script = r#"
        unset CLUSTER_DIR "${!GIT_@}"
        git init -q
        mkdir scripts
        cp "$0/scripts/cluster.sh" scripts
        cp "$0/.gitignore" .
        git add .
        trap 'scripts/cluster.sh stop' EXIT
        scripts/cluster.sh 1
        job=$(scripts/cluster.sh raftq submit --queue kept --payload x)
        scripts/cluster.sh stop
        touch untracked
        git clean -xdf
        git clean -Xdf
        test ! -e untracked
        scripts/cluster.sh 1
        scripts/cluster.sh raftq get "$job"
        scripts/cluster.sh stop
        scripts/cluster.sh clean
        test ! -e .cluster
    "#;
    let mut bash = Command::new("bash");
    bash.args(["-ec", script, env!("CARGO_MANIFEST_DIR")]).current_dir(&checkout.0);
    bash.env("RAFTQ", raftq_binary()).env("BASE_PORT", free_range(1).to_string());
    assert_contains(&exits(0, &bash.output().unwrap()), "kept");
}
