//! Token files: their permissions, and their replacement under a running worker.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::program::{Language, Program, for_both_clients, set_mode};
use crate::needs::{ROOT, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::harness::Cluster;
use crate::support::tunnel::relay;

/// A uid that no user of the test host has.
const STRANGER: u32 = 64_124;

pub(crate) fn tests() -> Vec<Test> {
    let unprivileged = for_both_clients! {
        [] => {
            a_missing_token_file_is_an_error,
            a_worker_survives_the_replacement_of_its_token,
            a_worker_exits_when_its_token_is_revoked_and_one_node_is_down,
            local_authentication_replaces_a_token,
        }
    };
    let as_root = for_both_clients! {
        [ROOT] => {
            the_group_may_read_a_token_file_only_if_root_owns_it,
        }
    };
    let rust_only = tests! {
        [ROOT] => {
            an_unreadable_credential_is_reported_as_permission_denied,
        }
    };
    [unprivileged, as_root, rust_only].concat()
}

fn add_token(cluster: &Cluster, name: &str, role: &str) -> String {
    cluster.ok(&["token", "add", name, "--role", role]).trim().to_owned()
}

fn revoke(cluster: &Cluster, token: &str) {
    cluster.ok(&["token", "revoke", &token[3..11]]);
}

fn the_group_may_read_a_token_file_only_if_root_owns_it(mut program: Program) {
    let cluster = Cluster::start("token modes", 1, &["--slots", "0"]);
    program.addrs = cluster.addrs();
    // A reader cannot submit, so a rejection shows that the token was used.
    program.write_setting("token", add_token(&cluster, "reader", "reader"));
    let path = program.setting("token");
    for (owner, mode, is_used) in [
        (0, 0o440, true),
        (0, 0o640, true),
        (STRANGER, 0o600, true),
        (0, 0o660, false),
        (0, 0o644, false),
        (STRANGER, 0o640, false),
    ] {
        chown(&path, Some(owner), None).unwrap();
        set_mode(&path, mode);
        let ended = program.submit(10);
        let text = if is_used { "PERMISSION_DENIED" } else { "chmod 600" };
        assert!(ended.code != Some(0) && ended.stderr.contains(text), "{owner} {mode:o} {ended:?}");
    }
}

fn a_missing_token_file_is_an_error(mut program: Program) {
    let cluster = Cluster::start("missing token", 1, &["--slots", "0"]);
    program.addrs = cluster.addrs();
    program.env.push(("RAFTQ_TOKEN_FILE", program.setting("absent").display().to_string()));
    let ended = program.submit(10);
    assert!(ended.code != Some(0) && ended.stderr.contains("absent"), "{ended:?}");
    assert!(ended.stderr.to_lowercase().contains("no such file"), "{ended:?}");
}

fn an_unreadable_credential_is_reported_as_permission_denied() {
    let program = Program::new(Language::Rust);
    let (binary, settings) = (program.setting("program"), program.setting(""));
    // A separate process copies it: a child forked meanwhile would hold it open for writing.
    let copied = Command::new("cp").arg(raftq_binary()).arg(&binary).status();
    assert!(copied.unwrap().success());
    let home = settings.parent().unwrap();
    for path in [home, &settings, &binary] {
        set_mode(path, 0o755);
    }
    let stderr = |variable: &str, name: &str| {
        let mut command = Command::new(&binary);
        command.args([
            "--addrs",
            &crate::support::scripted_node::closed_addr(),
            "--timeout",
            "1s",
            "list",
        ]);
        command.env_clear().env("XDG_CONFIG_HOME", home).env(variable, program.setting(name));
        let output = command.current_dir("/").uid(STRANGER).gid(STRANGER).output().unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    for (variable, name) in
        [("RAFTQ_TOKEN_FILE", "named"), ("UNUSED", "ca.crt"), ("UNUSED", "token")]
    {
        program.write_setting(name, "x");
        let text = stderr(variable, name);
        assert!(text.contains(&format!("{name}: permission denied")), "{text}");
    }
}

fn a_worker_survives_the_replacement_of_its_token(mut program: Program) {
    let cluster = Cluster::start("token rotation", 1, &["--slots", "0"]);
    program.addrs = cluster.addrs();
    let old = add_token(&cluster, "old", "worker");
    program.write_setting("token", &old);
    let mut worker = program.worker();
    worker.completes_a_job(&cluster);

    let new = add_token(&cluster, "new", "worker");
    program.write_setting("token", &new);
    revoke(&cluster, &old);
    worker.completes_a_job(&cluster);

    // The worker must be using the new token, not the rights of its uid.
    revoke(&cluster, &new);
    assert_eq!(worker.exit_code(), Some(program.denied()));
}

fn a_worker_exits_when_its_token_is_revoked_and_one_node_is_down(mut program: Program) {
    let mut cluster = Cluster::start("revoked", 3, &["--slots", "0"]);
    program.addrs = cluster.addrs();
    let token = add_token(&cluster, "worker", "worker");
    program.write_setting("token", &token);
    let mut worker = program.worker();
    worker.completes_a_job(&cluster);
    cluster.kill(cluster.leader() % 3 + 1);
    revoke(&cluster, &token);
    assert_eq!(worker.exit_code(), Some(program.denied()));
    program.expect_prompt_rejection("UNAUTHENTICATED");
}

fn local_authentication_replaces_a_token(mut program: Program) {
    let mut cluster = Cluster::start("local auth", 1, &["--slots", "0"]);
    cluster.kill(1);
    cluster.spawn_with(1, &["--require-token"]);
    program.addrs = cluster.addrs();
    program.submit(30).expect(0, "");
    program.addrs = relay(cluster.addr(1));
    program.submit(30).expect(program.denied(), "UNAUTHENTICATED");
}
