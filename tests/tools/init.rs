//! As process 1 of a PID namespace, a node or worker reaps orphans and kills only its own
//! processes.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process, kill_process_group};

use crate::needs::{PID_NAMESPACE, Test, tests};
use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PID_NAMESPACE] => {
            node_reaps_an_orphan,
            worker_reaps_an_orphan_and_stops_gracefully,
            guard_death_kills_command_descendants_but_not_other_orphans,
            guard_death_does_not_kill_container_entrypoint_processes,
            health_subcommand_checks_the_worker_in_its_container,
            ctrl_c_is_delivered_once,
            second_ctrl_c_exits_immediately_with_the_node_exit_code,
            exit_code_reports_the_signal_that_killed_the_child,
        }
    }
}

/// A container entry point that only executes the program.
const PLAIN: &str = r#"exec "$@""#;

/// The program running as process 1 of a PID namespace, which is destroyed on drop.
struct Container {
    unshare: Child,
    /// The pid of process 1 as seen from outside the namespace.
    first: Pid,
    cluster: Cluster,
}

impl Container {
    /// Runs the only node of a cluster, through an entry point.
    fn node(entry: &str) -> Self {
        let mut cluster = Cluster::start("init", 1, &["--grace", "60s"]);
        cluster.stop(1);
        let node = cluster.node_command(1);
        let container = Self::start(cluster, entry, &node);
        container.cluster.wait_connected();
        container.cluster.ok(&["--timeout", "30s", "submit", "--wait", "--", "true"]);
        container
    }

    /// Runs a worker for a node outside the namespace.
    fn worker() -> Self {
        let cluster = Cluster::start("init", 1, &[]);
        let mut worker = Command::new(raftq_binary());
        worker.args(["--addrs", &cluster.addrs(), "worker", "--queue", "q", "--exec", "cat"]);
        let container = Self::start(cluster, PLAIN, &worker);
        let submit = ["--timeout", "30s", "submit", "--wait", "--queue", "q", "--payload", "x"];
        container.cluster.ok(&submit);
        container
    }

    fn start(cluster: Cluster, entry: &str, program: &Command) -> Self {
        let unshare = unshare()
            .args(["setsid", "sh", "-c", entry, "entry"])
            .arg(program.get_program())
            .args(program.get_args())
            .envs(program.get_envs().filter_map(|(name, value)| Some((name, value?))))
            // In a user namespace the node is root, and cannot enter the real root's home.
            .env("RAFTQ_COMMAND_DIR", cluster.dir())
            .stderr(File::create(cluster.dir().join("container.log")).unwrap())
            .spawn()
            .unwrap();
        let first = until("process 1", || children(Pid::from_child(&unshare)).pop());
        Self { unshare, first, cluster }
    }

    /// Returns a command that enters the namespace, as `docker exec` does.
    fn enter(&self) -> Command {
        let mut nsenter = Command::new("nsenter");
        nsenter.args(["--target", &self.first.as_raw_pid().to_string(), "--pid"]);
        if !geteuid().is_root() {
            nsenter.args(["--user", "--preserve-credentials"]);
        }
        nsenter
    }

    /// Creates an orphan from outside the namespace.
    fn orphan(&self) -> Pid {
        assert!(self.enter().args(["sh", "-c", "setsid sleep 777 &"]).status().unwrap().success());
        self.find("777")
    }

    /// Waits for the process that has this first argument.
    fn find(&self, argument: &str) -> Pid {
        until(argument, || find_descendant(self.first, argument))
    }

    /// Kills the guard and waits for its replacement, by which time the node has cleaned up.
    fn replace_guard(&self) {
        let guard = self.find("guard");
        kill_process(guard, Signal::KILL).unwrap();
        until("the next guard", || {
            find_descendant(self.first, "guard").filter(|next| *next != guard)
        });
    }

    /// Starts a command and simulates Ctrl-C. Returns the command's pid once the node is stopping.
    fn interrupt_while_running(&self) -> Pid {
        self.cluster.ok(&["submit", "--", "sleep", "888"]);
        let command = self.find("888");
        kill_process_group(self.first, Signal::INT).unwrap();
        until("a gentle stop", || self.log().contains("stopping gracefully").then_some(command))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.cluster.dir().join("container.log")).unwrap()
    }

    fn exit_code(&mut self) -> Option<i32> {
        until("the end of the container", || self.unshare.try_wait().unwrap()).code()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if matches!(self.unshare.try_wait(), Ok(None)) {
            let _has_just_ended = kill_process(self.first, Signal::KILL).is_err();
            drop(self.unshare.wait());
        }
    }
}

fn unshare() -> Command {
    let mut unshare = Command::new("unshare");
    if !geteuid().is_root() {
        unshare.arg("--map-root-user");
    }
    unshare.args(["--pid", "--kill-child", "--mount-proc"]).stdin(Stdio::null());
    unshare
}

/// Returns the parent of a process, until that process is reaped.
fn parent(pid: Pid) -> Option<Pid> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid())).ok()?;
    Pid::from_raw(stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?)
}

fn children(of: Pid) -> Vec<Pid> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let all = entries.filter_map(|it| Pid::from_raw(it.file_name().to_str()?.parse().ok()?));
    all.filter(|pid| parent(*pid) == Some(of)).collect()
}

/// Finds a living descendant by its first argument.
fn find_descendant(top: Pid, argument: &str) -> Option<Pid> {
    children(top).into_iter().find_map(|pid| {
        let words = fs::read_to_string(format!("/proc/{}/cmdline", pid.as_raw_pid())).ok()?;
        if words.split('\0').nth(1) == Some(argument) {
            Some(pid)
        } else {
            find_descendant(pid, argument)
        }
    })
}

fn assert_is_reaped(orphan: Pid) {
    kill_process(orphan, Signal::KILL).unwrap();
    until("the orphan is reaped", || parent(orphan).is_none().then_some(()));
}

fn node_reaps_an_orphan() {
    let container = Container::node(PLAIN);
    assert_is_reaped(container.orphan());
}

fn worker_reaps_an_orphan_and_stops_gracefully() {
    let mut container = Container::worker();
    assert_is_reaped(container.orphan());
    kill_process(container.first, Signal::HUP).unwrap();
    until("the reload", || container.log().contains("SIGHUP").then_some(()));
    kill_process(container.first, Signal::TERM).unwrap();
    assert_eq!(container.exit_code(), Some(0), "{}", container.log());
}

fn guard_death_kills_command_descendants_but_not_other_orphans() {
    let container = Container::node(PLAIN);
    container.cluster.ok(&["submit", "--", "sh", "-c", "env -i setsid sleep 888 & wait"]);
    let (own, orphan) = (container.find("888"), container.orphan());
    container.replace_guard();
    until("the command's child is gone", || parent(own).is_none().then_some(()));
    assert_eq!(find_descendant(container.first, "777"), Some(orphan));
}

fn guard_death_does_not_kill_container_entrypoint_processes() {
    let container = Container::node(r#"sleep 777 & exec "$@""#);
    let helper = container.find("777");
    container.replace_guard();
    assert_eq!(find_descendant(container.first, "777"), Some(helper));
}

fn health_subcommand_checks_the_worker_in_its_container() {
    let mut container = Container::worker();
    container.cluster.kill(1);
    let addrs = container.cluster.addrs();
    let health = |flags: &[&str]| {
        let mut command = container.enter();
        command.args(["--mount", raftq_binary(), "health"]).args(flags);
        let output = command.env("RAFTQ_ADDRS", &addrs).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(health(&[]), (0, "worker  ok\n".into()));
    assert_eq!(health(&["--addrs", &addrs]).0, 1, "the node is down");
    let worker = container.find("--addrs");
    kill_process(worker, Signal::STOP).unwrap();
    let frozen = until("the freeze", || Some(health(&["--timeout", "1s"])).filter(|it| it.0 != 0));
    assert_eq!(frozen, (1, "worker  no response in time\n".into()));
}

fn ctrl_c_is_delivered_once() {
    let mut container = Container::node(PLAIN);
    let command = container.interrupt_while_running();
    kill_process(command, Signal::TERM).unwrap();
    assert_eq!(container.exit_code(), Some(0), "{}", container.log());
}

fn second_ctrl_c_exits_immediately_with_the_node_exit_code() {
    let mut container = Container::node(PLAIN);
    container.interrupt_while_running();
    // The node treats a signal that closely follows the first as a duplicate, so keep sending.
    until("it has heard a second one", || {
        let _has_ended = kill_process_group(container.first, Signal::INT).is_err();
        container.log().contains("a second signal").then_some(())
    });
    assert_eq!(container.exit_code(), Some(1), "{}", container.log());
}

fn exit_code_reports_the_signal_that_killed_the_child() {
    let mut container = Container::worker();
    kill_process(container.find("--addrs"), Signal::KILL).unwrap();
    assert_eq!(container.exit_code(), Some(137), "{}", container.log());
}
