//! The client against real nodes.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, fs, process, thread};

use raftq_tiny::{Body, Client, JobId, new_job_id};

use crate::ports::free_addr;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const PAYLOAD: Body = Body::Payload(b"hello");

/// Nodes on loopback. Dropping the cluster kills them and deletes their files.
struct Cluster {
    dir: PathBuf,
    addrs: Vec<String>,
    nodes: Vec<Child>,
}

impl Cluster {
    fn start(size: usize, flags: &[&str]) -> Self {
        let addrs: Vec<_> = (0..size).map(|_| free_addr()).collect();
        let peers: Vec<_> =
            addrs.iter().zip(1..).map(|(addr, id)| format!("{id}={addr}")).collect();
        let name = format!("raftq-tiny-{}-{}", process::id(), addrs[0].replace(':', "-"));
        let mut cluster = Self { dir: env::temp_dir().join(name), addrs, nodes: Vec::new() };
        fs::create_dir(&cluster.dir).unwrap();
        for id in 1..=size {
            let mut node = cluster.command();
            node.args(["node", "--id", &id.to_string(), "--listen", &cluster.addrs[id - 1]]);
            node.args(["--peers", &peers.join(","), "--data", &format!("node-{id}")]).args(flags);
            // As in scripts/cluster.sh, because this client has no local authentication.
            node.env("RAFTQ_TRUST_SOCKET_OWNER", "true");
            cluster.nodes.push(node.env("RUST_LOG", "error").spawn().unwrap());
        }
        cluster
    }

    fn command(&self) -> Command {
        let server = env::var_os("RAFTQ_TEST_SERVER").and_then(|path| fs::canonicalize(path).ok());
        let mut command = Command::new(server.expect("set RAFTQ_TEST_SERVER to a raftq binary"));
        command.env_clear().env("HOME", &self.dir).current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    /// Runs the command line as the node's own user, and returns its output.
    fn cli(&self, args: &[&str]) -> String {
        let mut command = self.command();
        command.env("RAFTQ_ADDRS", self.addrs.join(","));
        let output = command.args(["--timeout", "50s"]).args(args).output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn client(&self) -> Client {
        Client::new(&self.addrs.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Returns the leader's position in `addrs` and `nodes`.
    fn leader(&self) -> usize {
        self.client().cluster_status().unwrap().leader.unwrap() as usize - 1
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            node.kill().unwrap();
            node.wait().unwrap();
        }
        fs::remove_dir_all(&self.dir).unwrap();
    }
}

fn hex(id: JobId) -> String {
    format!("{:032x}", u128::from_be_bytes(*id))
}

/// Returns the value of a string in one line of the command line's JSON.
fn field(json: &str, key: &str) -> String {
    let (_, rest) = json.split_once(&format!("\"{key}\":\"")).expect(json);
    rest.split('"').next().unwrap().to_owned()
}

#[test]
fn thousand_jobs_exist_once_after_a_leader_kill() {
    let mut cluster = Cluster::start(3, &["--slots", "0"]);
    // The channel has no buffer, so most submits start after the kill.
    let (acknowledge, acknowledged) = mpsc::sync_channel(0);
    let mut submitted = Vec::new();
    thread::scope(|scope| {
        for first in (0..1000).step_by(100) {
            let (mut client, acknowledge) = (cluster.client(), acknowledge.clone());
            scope.spawn(move || {
                for number in first..first + 100 {
                    let (id, payload) = (new_job_id(), format!("job-{number}"));
                    client.submit(id, "mail", Body::Payload(payload.as_bytes())).unwrap();
                    acknowledge.send((hex(id), payload)).unwrap();
                }
            });
        }
        drop(acknowledge);
        let mut acknowledged = acknowledged.into_iter();
        submitted.extend(acknowledged.by_ref().take(300));
        let leader = cluster.leader();
        // This releases the submitters, so that the kill meets requests in flight.
        submitted.extend(acknowledged.by_ref().take(15));
        cluster.nodes[leader].kill().unwrap();
        submitted.extend(acknowledged);
    });

    let list = cluster.cli(&["list", "--json", "--limit", "2000"]);
    let mut stored: Vec<_> =
        list.lines().map(|job| (field(job, "id"), field(job, "preview"))).collect();
    stored.sort();
    submitted.sort();
    assert_eq!(stored.len(), 1000);
    assert_eq!(stored, submitted);
}

#[test]
fn wait_returns_output_and_exit_code() {
    let cluster = Cluster::start(1, &[]);
    let (mut client, id) = (cluster.client(), new_job_id());
    client.submit(id, "default", Body::Command(&["sh", "-c", "echo hello; exit 3"])).unwrap();
    let job = client.wait(id, WAIT_TIMEOUT).unwrap();
    assert_eq!((job.status.as_str(), job.exit_code), ("failed", Some(3)));
    assert_eq!(job.output, b"hello\n");
    assert_eq!(client.cancel(id).unwrap_err().name, "FAILED_PRECONDITION");
}

#[test]
fn payload_job_stays_pending_until_cancelled() {
    let cluster = Cluster::start(1, &["--slots", "0"]);
    let (mut client, id) = (cluster.client(), new_job_id());
    client.submit(id, "mail", PAYLOAD).unwrap();
    let json = cluster.cli(&["get", "--json", &hex(id)]);
    assert_eq!([field(&json, "queue"), field(&json, "payload")], ["mail", "hello"]);

    let (start, timeout) = (Instant::now(), Duration::from_millis(100));
    assert_eq!(client.wait(id, timeout).unwrap().status, "pending");
    assert!(start.elapsed() >= timeout - Duration::from_millis(1));
    client.cancel(id).unwrap();
    assert_eq!(client.get(id).unwrap().status, "cancelled");
}

#[test]
fn invalid_requests_are_rejected() {
    let cluster = Cluster::start(1, &["--slots", "0"]);
    let (mut client, id) = (cluster.client(), new_job_id());
    assert_eq!(client.get(id).unwrap_err().name, "NOT_FOUND");
    assert_eq!(client.wait(id, WAIT_TIMEOUT).unwrap_err().name, "NOT_FOUND");
    assert_eq!(client.cancel(id).unwrap_err().name, "NOT_FOUND");
    let error = client.submit(id, "mail", Body::Payload(&vec![0; 5 << 20])).unwrap_err();
    assert_eq!((error.name.as_str(), error.unknown), ("INVALID_ARGUMENT", false));

    client.submit(id, "mail", PAYLOAD).unwrap();
    client.submit(id, "mail", PAYLOAD).unwrap();
    let error = client.submit(id, "other", PAYLOAD).unwrap_err();
    assert_eq!((error.name.as_str(), error.unknown, error.id), ("ALREADY_EXISTS", false, Some(id)));
}

#[test]
fn follower_redirects_to_the_leader() {
    let cluster = Cluster::start(3, &["--slots", "0"]);
    let follower = &cluster.addrs[(cluster.leader() + 1) % 3];
    let status = Client::new(&[follower]).cluster_status().unwrap();
    assert_eq!(status.nodes.iter().map(|node| node.id).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(status.nodes.iter().any(|node| Some(node.id) == status.leader && node.is_alive));
}

#[test]
fn only_a_valid_token_is_accepted() {
    let cluster = Cluster::start(1, &["--slots", "0", "--require-token"]);
    let token = cluster.cli(&["token", "add", "tiny"]).trim().to_owned();
    let submit = |token| {
        let mut client = cluster.client();
        client.token = token;
        client.submit(new_job_id(), "mail", PAYLOAD).map_err(|error| (error.name, error.unknown))
    };
    assert_eq!(submit(Some(token.clone())), Ok(()));
    assert_eq!(submit(Some(token + "x")), Err(("UNAUTHENTICATED".into(), false)));
    assert_eq!(submit(None), Err(("UNAUTHENTICATED".into(), false)));
}

#[test]
fn frozen_first_node_is_skipped() {
    let cluster = Cluster::start(1, &["--slots", "0"]);
    // The kernel accepts connections for this listener, as it does for a stopped process.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = Client::new(&[&frozen.local_addr().unwrap().to_string(), &cluster.addrs[0]]);
    client.submit(new_job_id(), "mail", PAYLOAD).unwrap();
    frozen.set_nonblocking(true).unwrap();
    frozen.accept().expect("the client tried the frozen node");
}
