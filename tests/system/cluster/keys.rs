//! Two users on one machine: the owner of the nodes never sees a key, and the other one gets no further than one allows.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    unreachable_pub,
    reason = "a test that meets the unexpected fails there; it watches real processes"
)]

#[expect(dead_code, reason = "shared with the tests of whole clusters")]
mod harness;

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Output};

use async_std::task::block_on;
use harness::{Cluster, until};
use raftq::client::client::{CallOptions, Client};
use raftq::jobs::command::{Registration, StatusUpdate};
use raftq::jobs::job::{Serves, Verdict};
use raftq::jobs::layout::Layout;
use raftq::jobs::options::Tags;
use raftq::types::{Fence, Incarnation, JobId, QueueName, WorkerId};
use raftq::wire::message::{Code, Reply, Request};

/// A number that no user of a test's machine has.
const STRANGER: u32 = 64_123;

/// Somebody else on this machine. Only root can be one.
struct Stranger {
    program: PathBuf,
    addrs: String,
}

impl Stranger {
    /// Makes one who has a copy of the program; `None`: this process is not root's.
    fn of(cluster: &Cluster) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let number = cluster.pid(1);
        let folder = std::env::temp_dir().join(format!("raftq-stranger-{number}"));
        fs::create_dir_all(&folder).unwrap();
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).unwrap();
        let program = folder.join("raftq");
        // By a process of its own: whatever is started meanwhile would hold the file open to write.
        let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_raftq")).arg(&program).status();
        assert!(copied.unwrap().success());
        Some(Self { program, addrs: cluster.addrs() })
    }

    fn raftq(&self, token: &str, args: &[&str]) -> Output {
        let mut command = Command::new(&self.program);
        command.args(["--addrs", &self.addrs, "--timeout", "10s"]).args(args);
        command.current_dir("/").env("HOME", "/nonexistent").env("RAFTQ_TOKEN", token);
        command.uid(STRANGER).gid(STRANGER).output().unwrap()
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        fs::remove_dir_all(self.program.parent().unwrap()).ok();
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Sends something as this process's own user, and returns all that comes back.
fn say(addr: &str, words: &str) -> String {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.write_all(words.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    text(&answer)
}

#[test]
fn owner_needs_no_key_and_a_stranger_needs_one() {
    let cluster = Cluster::start("keys", 3, &[]);
    cluster.wait_whole();
    // The owner sees nothing of it: program, text, HTTP.
    assert_eq!(cluster.ok(&["submit", "--wait", "--", "echo", "hello"]), "hello\n");
    assert!(say(cluster.addr(1), "status\n").contains("role="));
    assert!(say(cluster.addr(1), "GET /api/v1/jobs HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 200"));
    assert!(cluster.ok(&["auth"]).starts_with("on: "));
    let Some(stranger) = Stranger::of(&cluster) else { return };
    let refused = stranger.raftq("", &["submit", "--", "id"]);
    let told = text(&refused.stderr);
    assert_eq!(refused.status.code(), Some(7), "{told}");
    assert!(
        told.contains("raftq token add") && told.matches("raftq token add").count() == 1,
        "{told}"
    );

    // With a token it may do what the token says, and the log says who did it.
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

    // S9: what was begun with a token ends with it.
    cluster.ok(&["token", "revoke", &token[3..11]]);
    until("the token is not known any more", || {
        (stranger.raftq(&token, &["list"]).status.code() == Some(7)).then_some(())
    });
}

/// S6, S12: whoever would be locked out cannot close a cluster, and one that was open goes on without a gap.
#[test]
fn open_cluster_is_closed_by_somebody_who_stays_inside() {
    let cluster = Cluster::start("open", 1, &[]);
    cluster.ok(&["auth", "off"]);
    let Some(stranger) = Stranger::of(&cluster) else { return };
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

fn call(client: &Client, request: Request) -> Result<Reply, Code> {
    let options = CallOptions::timeout(std::time::Duration::from_secs(10));
    let answer = block_on(client.call(request, options));
    answer.map_err(|error| error.refusal().map_or(Code::Internal, |refusal| refusal.code))
}

/// S11: a worker ends only what it was given. The tokens are shown by this process, whose user would need none.
#[test]
fn worker_reports_only_the_jobs_that_it_was_given() {
    let cluster = Cluster::start("reports", 1, &["--slots", "0"]);
    let client = |name: &str| {
        let token = cluster.ok(&["token", "add", name, "--role", "worker"]);
        Client::builder().seeds([cluster.addr(1)]).token(token).build().unwrap()
    };
    let (own, other) = (client("own"), client("other"));
    let worker = WorkerId::new("w").unwrap();
    let registration = |start| Registration {
        worker: worker.clone(),
        incarnation: Incarnation(start),
        slots: 1,
        serves: Serves::Payloads(vec![QueueName::new("mail").unwrap()]),
        tags: Tags::default(),
        gave_up: None,
    };
    let start = Incarnation::first(raftq::types::Millis(1_800_000_000_000), 1).0;
    assert_eq!(call(&own, Request::RegisterWorker(registration(start))), Ok(Reply::Registered));
    let taken_over = call(&other, Request::RegisterWorker(registration(start + 1)));
    assert_eq!(taken_over, Err(Code::PermissionDenied));
    let beat = Request::Heartbeat {
        worker: worker.clone(),
        incarnation: Incarnation(start),
        draining: false,
        held: Vec::new(),
    };
    assert!(call(&own, beat.clone()).is_ok());
    assert_eq!(call(&other, beat), Err(Code::PermissionDenied));
    let id = cluster.ok(&["submit", "--queue", "mail", "--payload", "x"]);
    let id: JobId = id.trim().parse().unwrap();
    let after = Fence(0);
    let incarnation = Incarnation(start);
    let reserve = Request::Reserve { worker, incarnation, after, max: 1, wait_ms: 10_000 };
    let Ok(Reply::Reserved(jobs)) = call(&own, reserve) else { panic!("no job came") };
    let verdict = Verdict {
        completed: true,
        exit_code: None,
        output: bytes::Bytes::new(),
        output_cut: false,
        error: None,
        layout: Layout::NONE,
    };
    let report = Request::UpdateJobStatus(StatusUpdate { job: id, fence: jobs[0].fence, verdict });
    let answered = |client| match call(client, report.clone()) {
        Ok(Reply::Updated(results)) => results[0].as_ref().map_err(|no| no.code).copied(),
        other => panic!("{other:?}"),
    };
    assert_eq!(answered(&other), Err(Code::StaleFence));
    assert_eq!(cluster.json(&["get", &id.to_string()])["status"], "running");
    assert_eq!(answered(&own), Ok(()));
    assert_eq!(answered(&own), Ok(()), "said twice, counted once");
    assert_eq!(cluster.json(&["get", &id.to_string()])["status"], "completed");
}

/// S8, and what commands can do: as another user they read no key of the node, and print as ever.
#[test]
fn command_runs_as_the_user_that_the_node_names() {
    if !rustix::process::geteuid().is_root() {
        harness::left_out("only root can run commands as somebody else");
        return;
    }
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
    // It ends with its time, as any other, and so does what it has started.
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

/// The socket in the data directory lets in whoever may open it, with all that the port speaks.
#[test]
fn socket_in_the_data_directory_speaks_as_the_port_does() {
    let mut cluster = Cluster::start("socket", 1, &[]);
    let path = cluster.data(1).join("raftq.sock");
    // It opens a moment after the port.
    let is_answered = || {
        let mut stream = std::os::unix::net::UnixStream::connect(&path).ok()?;
        stream.write_all(b"workers\nquit\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        answer.contains("node-1").then_some(())
    };
    until("it answers", is_answered);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    // One that was left behind is no obstacle, and one that ends takes it away.
    cluster.kill(1);
    assert!(path.exists());
    cluster.spawn(1);
    cluster.wait_whole();
    until("it answers again", is_answered);
    assert_eq!(cluster.stop(1), Some(0));
    assert!(!path.exists());
}
