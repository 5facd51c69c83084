//! Two users on one host: the owner of the nodes needs no token, and the other user does.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Output};

use crate::needs::{ROOT, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [ROOT] => {
            only_users_other_than_the_node_owner_need_a_token,
            requiring_tokens_does_not_lock_out_the_caller,
            run_as_flag_switches_the_command_user_and_hides_the_node_files,
        }
    }
}

/// A uid that no user of a test host has.
const STRANGER: u32 = 64_123;

/// Another user on this host. Only root can switch to that user.
struct OtherUser {
    program: PathBuf,
    addrs: String,
}

impl OtherUser {
    /// Copies the binary to a place where this user can run it.
    fn of(cluster: &Cluster) -> Self {
        let number = cluster.pid(1);
        let folder = std::env::temp_dir().join(format!("raftq-stranger-{number}"));
        fs::create_dir_all(&folder).unwrap();
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).unwrap();
        let program = folder.join("raftq");
        // Copy in another process, or a child forked meanwhile would hold the file open for
        // writing.
        let copied = Command::new("cp").arg(raftq_binary()).arg(&program).status();
        assert!(copied.unwrap().success());
        Self { program, addrs: cluster.addrs() }
    }

    fn raftq(&self, token: &str, args: &[&str]) -> Output {
        let mut command = Command::new(&self.program);
        command.args(["--addrs", &self.addrs, "--timeout", "10s"]).args(args);
        command.current_dir("/").env("HOME", "/nonexistent").env("RAFTQ_TOKEN", token);
        command.uid(STRANGER).gid(STRANGER).output().unwrap()
    }
}

impl Drop for OtherUser {
    fn drop(&mut self) {
        fs::remove_dir_all(self.program.parent().unwrap()).ok();
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Sends text as this process's own user, and returns the whole response.
fn send_text(addr: &str, words: &str) -> String {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.write_all(words.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    text(&answer)
}

fn only_users_other_than_the_node_owner_need_a_token() {
    let cluster = Cluster::start("keys", 3, &[]);
    cluster.wait_connected();
    // The owner needs no token for the command line, text mode or HTTP.
    assert_eq!(cluster.ok(&["submit", "--wait", "--", "echo", "hello"]), "hello\n");
    assert!(send_text(cluster.addr(1), "status\n").contains("role="));
    assert!(
        send_text(cluster.addr(1), "GET /api/v1/jobs HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 200")
    );
    assert!(cluster.ok(&["auth"]).starts_with("on: "));
    let stranger = OtherUser::of(&cluster);
    let refused = stranger.raftq("", &["submit", "--", "id"]);
    let told = text(&refused.stderr);
    assert_eq!(refused.status.code(), Some(7), "{told}");
    assert!(
        told.contains("raftq token add") && told.matches("raftq token add").count() == 1,
        "{told}"
    );

    // A token grants its rights to the other user, and the log records the token's name.
    let token = cluster.ok(&["token", "add", "bob", "--commands"]).trim().to_owned();
    let done =
        stranger.raftq(&token, &["submit", "--wait", "--", "sh", "-c", "echo $RAFTQ_TOKEN-$HOME"]);
    assert!(!text(&done.stdout).contains("rq_"), "S8: no command sees a token");
    let id =
        text(&stranger.raftq(&token, &["submit", "--", "sleep", "60"]).stdout).trim().to_owned();
    assert_eq!(stranger.raftq(&token, &["cancel", &id]).status.code(), Some(0));
    assert!(cluster.json(&["get", &id])["error"].as_str().unwrap().ends_with("by bob"));
    assert!(cluster.ok(&["log", "list", "--limit", "100"]).contains("by bob"));
    assert_eq!(stranger.raftq(&token, &["token", "list"]).status.code(), Some(7));

    // S9: revoking a token ends the access that it granted.
    cluster.ok(&["token", "revoke", &token[3..11]]);
    until("the token is not known any more", || {
        (stranger.raftq(&token, &["list"]).status.code() == Some(7)).then_some(())
    });
}

/// S6, S12: a user who would be locked out cannot enable authentication, and enabling it causes no
/// outage.
fn requiring_tokens_does_not_lock_out_the_caller() {
    let cluster = Cluster::start("open", 1, &[]);
    cluster.ok(&["auth", "off"]);
    let stranger = OtherUser::of(&cluster);
    until("the node has heard that it is open", || {
        stranger.raftq("", &["submit", "--", "true"]).status.success().then_some(())
    });
    let refused = stranger.raftq("", &["auth", "on"]);
    assert!(text(&refused.stderr).contains("lock yourself out"), "{}", text(&refused.stderr));
    let token = cluster.ok(&["token", "add", "root of bob", "--role", "admin"]).trim().to_owned();
    let done = stranger.raftq(&token, &["auth", "on"]);
    assert!(done.status.success(), "{}", text(&done.stderr));
    until("the node has heard that it is closed", || {
        (stranger.raftq("", &["list"]).status.code() == Some(7)).then_some(())
    });
    assert!(cluster.raftq(&["list"]).status.success());
}

/// S8: commands that run as another user cannot read the node's files, and their output still
/// works.
fn run_as_flag_switches_the_command_user_and_hides_the_node_files() {
    let cluster = Cluster::start("run-as", 1, &["--run-as", "nobody"]);
    let said = cluster.raftq(&[
        "submit",
        "--wait",
        "--",
        "sh",
        "-c",
        "id -un >/dev/stdout; echo aside >/dev/stderr",
    ]);
    assert_eq!((&said.stdout[..], &said.stderr[..]), (&b"nobody\n"[..], &b"aside\n"[..]));
    let data = cluster.data(1).display().to_string();
    let read = cluster.raftq(&["submit", "--wait", "--", "ls", &data]);
    assert_eq!(read.status.code(), Some(8), "{}", text(&read.stdout));
    let entered = cluster.raftq(&["submit", "--wait", "--chdir", &data, "--", "true"]);
    assert!(text(&entered.stderr).contains("Permission denied"), "{entered:?}");
    // The job timeout still kills the command and its children.
    let late = cluster.raftq(&[
        "submit",
        "--wait",
        "--job-timeout",
        "300ms",
        "--",
        "sh",
        "-c",
        "sleep 60 & sleep 60",
    ]);
    assert_eq!(late.status.code(), Some(8), "{}", text(&late.stderr));
}
