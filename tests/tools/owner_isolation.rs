//! Under `--run-as-owner`, one person's processes and keys stay apart from another's.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::needs::{KEYRINGS, MOUNT_NAMESPACE, Test, USER_NAMESPACE, tests};
use crate::run_as_owner::Lab;
use crate::support::certificates::assert_contains;
use crate::support::harness::until;

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [MOUNT_NAMESPACE] => {
            memory_of_a_process_with_a_foreign_mark_does_not_count,
            process_in_a_foreign_group_is_no_leftover,
        }
        [MOUNT_NAMESPACE, USER_NAMESPACE] => {
            process_in_a_user_namespace_belongs_to_its_creator,
        }
        [MOUNT_NAMESPACE, KEYRINGS] => {
            each_command_has_its_own_session_keyring,
            command_can_replace_its_session_keyring_as_without_a_worker,
            command_runs_after_its_owner_has_revoked_a_keyring,
        }
    }
}

/// Takes 48 MiB, prints its pid, and stays.
const HOG: &str = r#"exec bash -c 'x=$(head -c 48M /dev/zero | tr "\0" x); echo $$; sleep 600; :'"#;

/// Runs until the file `go` exists.
const GATED: &str = "echo $$ >pid; until [ -e go ]; do sleep 0.05; done";

/// Waits for a file in a home directory, and returns its line.
fn read_line(lab: &Lab, name: &str) -> String {
    let read = || fs::read_to_string(lab.host.path(name)).ok().filter(|it| it.ends_with('\n'));
    until(name, read).trim().into()
}

/// Starts a command of Bob's with a memory limit. Returns its id and its fence.
fn start_limited_job(lab: &Lab) -> (String, String) {
    let job = lab.submit("bob", &["--need", "mem=24MiB", "--", "sh", "-c", GATED]);
    read_line(lab, "bob/pid");
    let fence = lab.cluster.json(&["get", &job])["fence"].to_string();
    (job, fence.trim_matches('"').into())
}

fn assert_completes_cleanly(lab: &Lab, job: &str) {
    fs::write(lab.host.path("bob/go"), "").unwrap();
    let job = lab.cluster.json(&["--timeout", "60s", "wait", job]);
    assert!(job["status"] == "completed" && !job.to_string().contains("left behind"), "{job}");
}

/// Asserts that Alice's process with Bob's mark ends with her job, and does not affect his.
fn assert_hog_belongs_to_alice(lab: &Lab, bobs: &str, alices: &str) {
    let process = Path::new("/proc").join(read_line(lab, "alice/hog"));
    // Bob's job is sampled several times meanwhile.
    lab.run(0, &lab.token("bob"), &["--", "sleep", "0.3"]);
    assert!(process.exists(), "Alice still has a running command");
    lab.cluster.ok(&["cancel", alices]);
    until("the end of the process", || (!process.exists()).then_some(()));
    assert_completes_cleanly(lab, bobs);
}

fn memory_of_a_process_with_a_foreign_mark_does_not_count() {
    // Without a valid limit, the mark is the variable.
    for claim in ["ulimit -S -x $1", "ulimit -x 1; export RAFTQ_FENCE=$1"] {
        let lab = Lab::with_worker();
        let (bobs, fence) = start_limited_job(&lab);
        let script = format!(r#"({claim}; setsid sh -c "$0" >hog &); sleep 600"#);
        let alices = lab.submit("alice", &["--", "bash", "-c", &script, HOG, &fence]);
        assert_hog_belongs_to_alice(&lab, &bobs, &alices);
    }
}

fn process_in_a_user_namespace_belongs_to_its_creator() {
    let lab = Lab::with_worker();
    let (bobs, fence) = start_limited_job(&lab);
    let inner = r#"echo $$ >inner; until grep -q . /proc/self/uid_map; do sleep 0.05; done
                   exec setpriv --reuid 1 sh -c "$0""#;
    let script = r#"(ulimit -S -x $2; setsid unshare --user --keep-caps sh -c "$1" "$0" >hog &)
                    sleep 600"#;
    let alices = lab.submit("alice", &["--", "bash", "-c", script, HOG, inner, &fence]);
    // As newuidmap does for a rootless container.
    let map = format!("/proc/{}/uid_map", read_line(&lab, "alice/inner"));
    fs::write(map, "0 1000 1\n1 231072 1\n").unwrap();
    assert_hog_belongs_to_alice(&lab, &bobs, &alices);
}

fn process_in_a_foreign_group_is_no_leftover() {
    let lab = Lab::with_worker();
    let (bobs, _) = start_limited_job(&lab);
    let script = r#"(perl -e '$| = 1; setpgrp 0, shift or die; print "$$\n"; sleep 600' $0 >hog &)
                    sleep 600"#;
    lab.submit("alice", &["--", "sh", "-c", script, &read_line(&lab, "bob/pid")]);
    read_line(&lab, "alice/hog");
    assert_completes_cleanly(&lab, &bobs);
}

fn each_command_has_its_own_session_keyring() {
    let lab = Lab::with_wrapped_worker("keyctl session -");
    let (admin, alice, bob) = (["submit", "--wait", "--"], lab.token("alice"), lab.token("bob"));
    // An admin's command has the worker's keyring.
    lab.cluster.ok(&[&admin[..], &["keyctl", "add", "user", "workers", "one", "@s"]].concat());
    let script = "keyctl add user alices two @s; keyctl print %user:alices; keyctl show";
    let shown = lab.run(0, &alice, &["--", "sh", "-ec", script]);
    ["two\n", "_uid.1000\n", "_uid_ses.1000\n"].iter().for_each(|it| assert_contains(&shown, it));
    assert!(!shown.contains("workers"), "{shown}");
    let shown = lab.run(0, &bob, &["--", "keyctl", "show"]);
    assert!(!["workers", "alices", "_uid.1000"].iter().any(|it| shown.contains(it)), "{shown}");
}

/// This is possible only if the worker has no session keyring, as under the packaged unit.
fn command_can_replace_its_session_keyring_as_without_a_worker() {
    let mut direct = Command::new("setpriv");
    direct.args(["--reuid", "1000", "--regid", "1000", "--clear-groups"]);
    let direct = direct.args(["sh", "-c", "keyctl new_session; exit $?"]).output().unwrap();
    let lab = Lab::with_worker();
    let script = "keyctl new_session >/dev/null 2>&1; echo $?";
    let printed = lab.run(0, &lab.token("alice"), &["--", "sh", "-c", script]);
    assert_eq!(printed.trim().parse().ok(), direct.status.code());
}

/// The kernel keeps a revoked keyring for some minutes, so this uses an account of its own.
fn command_runs_after_its_owner_has_revoked_a_keyring() {
    let lab = Lab::with_wrapped_worker("keyctl session -");
    let passwd = lab.host.path("passwd");
    let entry = "carol:x:61005:62000::/:/bin/sh\n";
    fs::write(&passwd, fs::read_to_string(&passwd).unwrap() + entry).unwrap();
    let carol = lab.token("carol");
    lab.run(0, &carol, &["--", "sh", "-c", "keyctl revoke @u; true"]);
    lab.run(0, &carol, &["--", "true"]);
}
