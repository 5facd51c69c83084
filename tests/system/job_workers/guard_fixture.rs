//! A fixture that runs a guard process, with the test acting as its node.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use raftq::jobs::job::Verdict;
use raftq::jobs::options::Setup;
use raftq::types::{Fence, JobId, QueueName};
use raftq::worker::clock::Moment;
use raftq::worker::guard_protocol::{Event, Order, Start, read_frame, write_frame};
use rustix::process::Pid;

use crate::support::binary::raftq_binary;

/// Timeout for every wait.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A lease that outlives every test.
pub(crate) const LONG: Duration = Duration::from_secs(600);

/// A first attempt with no input.
pub(crate) fn plain(fence: u64, argv: Vec<String>) -> Start {
    let (fence, job, queue) = (Fence(fence), JobId([7; 16]), QueueName::default());
    Start {
        fence,
        job,
        attempt: 1,
        timeout_ms: None,
        argv,
        queue,
        setup: Setup::default(),
        clean: false,
        keep_output: None,
        variables: std::collections::BTreeMap::new(),
        group: None,
        lease_ms: None,
        memory_limit_bytes: None,
        owner: None,
        owner_group: None,
    }
}

pub(crate) struct Guard {
    pub child: Child,
    /// `None` simulates the node's death.
    pub orders: Option<ChildStdin>,
    pub events: Receiver<Event>,
    /// A `cat` between the test and the guard, which stands in for the node's process.
    pub node: Option<Child>,
    pub folder: PathBuf,
    pub name: String,
}

impl Guard {
    pub(crate) fn new(name: &str) -> Self {
        Self::spawn_guard(name, None, "")
    }

    /// Starts a guard with a limit of `count` file descriptors.
    pub(crate) fn with_descriptors(name: &str, count: u32) -> Self {
        Self::spawn_guard(name, None, &format!("ulimit -n {count}; "))
    }

    /// Starts a guard whose orders pass through a process that can be stopped and killed.
    pub(crate) fn with_node(name: &str) -> Self {
        let node = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        Self::spawn_guard(name, Some(node.unwrap()), "")
    }

    fn spawn_guard(name: &str, mut node: Option<Child>, prelude: &str) -> Self {
        let folder =
            std::env::temp_dir().join(format!("raftq-guard-{name}-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let stdin = match node.as_mut() {
            Some(node) => Stdio::from(node.stdout.take().unwrap()),
            None => Stdio::piped(),
        };
        let name = format!("{:016x}", fastrand::u64(..));
        let mut child = Command::new("sh")
            .args(["-c", &format!("{prelude}exec \"$0\" guard"), raftq_binary()])
            .stdin(stdin)
            .stdout(Stdio::piped())
            .env("RAFTQ_TEST_INHERITED", "from the node")
            .env("RAFTQ_GUARD", &name)
            .spawn()
            .unwrap();
        let orders = match node.as_mut() {
            Some(node) => node.stdin.take(),
            None => child.stdin.take(),
        };
        let mut pipe = child.stdout.take().unwrap();
        let (sender, events) = channel();
        thread::Builder::new()
            .spawn(move || {
                while let Ok(Some(event)) = read_frame(&mut pipe) {
                    if sender.send(event).is_err() {
                        return;
                    }
                }
            })
            .unwrap();
        Self { child, orders, events, node, folder, name }
    }

    pub(crate) fn order(&mut self, order: &Order) {
        write_frame(self.orders.as_mut().unwrap(), order).unwrap();
    }

    pub(crate) fn lease(&mut self, span: Duration) {
        self.order(&Order::Lease { until: Moment::now().after(span) });
    }

    pub(crate) fn start(&mut self, fence: u64, argv: &[&str]) {
        self.start_for(fence, argv, None);
    }

    pub(crate) fn start_for(&mut self, fence: u64, argv: &[&str], timeout_ms: Option<u64>) {
        let argv = argv.iter().map(ToString::to_string).collect();
        self.order(&Order::Start(Start { attempt: 2, timeout_ms, ..plain(fence, argv) }));
    }

    pub(crate) fn shell(&mut self, fence: u64, script: &str) {
        let script = format!("cd '{}'; {script}", self.folder.display());
        self.start(fence, &["sh", "-c", &script]);
    }

    /// Waits for one command to finish, and discards all other events.
    pub(crate) fn ended(&self, fence: u64) -> (Verdict, bool) {
        loop {
            match self.events.recv_timeout(WAIT_TIMEOUT).expect("the guard tells every end") {
                Event::Ended { fence: Fence(ended), verdict, taken } if ended == fence => {
                    return (verdict, taken);
                }
                Event::Ended { .. }
                | Event::Started { .. }
                | Event::Leased { .. }
                | Event::Seen { .. }
                | Event::Unfit { .. }
                | Event::Signalled => {}
            }
        }
    }

    pub(crate) fn await_file(&self, file: &str) {
        until(&format!("{file} is there"), || self.folder.join(file).exists());
    }

    /// Runs one command to completion under a long lease.
    pub(crate) fn run(&mut self, argv: &[&str]) -> Verdict {
        self.lease(LONG);
        self.start(1, argv);
        let (verdict, taken) = self.ended(1);
        assert!(!taken);
        verdict
    }

    /// Waits until a command has written a PID to `file`.
    pub(crate) fn pid_in(&self, file: &str) -> Pid {
        let path = self.folder.join(file);
        let mut pid = None;
        until(&format!("{} holds a process number", path.display()), || {
            let text = fs::read_to_string(&path).unwrap_or_default();
            pid =
                text.strip_suffix('\n').and_then(|line| line.parse().ok()).and_then(Pid::from_raw);
            pid.is_some()
        });
        pid.unwrap()
    }

    /// Waits for the guard to exit, and returns its exit code.
    pub(crate) fn wait(&mut self) -> Option<i32> {
        let mut code = None;
        until("the guard has ended", || {
            code = self.child.try_wait().unwrap();
            code.is_some()
        });
        code.and_then(|status| status.code())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.orders = None;
        if let Some(node) = &mut self.node {
            node.kill().unwrap();
            node.wait().unwrap();
        }
        self.wait();
        fs::remove_dir_all(&self.folder).unwrap();
    }
}

pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Moment::now();
    while !holds() {
        assert!(Moment::now().since(start) < WAIT_TIMEOUT, "in vain: {what}");
        thread::sleep(Duration::from_millis(2));
    }
}

/// Returns `false` for a zombie (state `Z`), also while its parent is reaping it (state `X`).
pub(crate) fn is_alive(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid())).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with(['Z', 'X']))
}

pub(crate) fn wait_gone(pid: Pid) {
    until(&format!("{pid:?} is gone"), || !is_alive(pid));
}

pub(crate) fn text(verdict: &Verdict) -> &str {
    std::str::from_utf8(&verdict.output).unwrap()
}
