//! The Python files and task packages of each release from 0.8.0 on run against this node, and
//! programs written for them run with today's Python code.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Output};

use crate::needs::{NODE_JS, PYTHON, Test, python, tests};
use crate::support::harness::{Cluster, scratch};
use crate::support::released::{Release, check_each, release_dir, releases, unpack_python_file};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PYTHON] => {
            released_python_command_lines_work_with_the_current_node,
            released_python_packages_run_tasks,
            released_python_tasks_run_with_the_current_package,
        }
        [NODE_JS] => {
            released_nodejs_packages_run_tasks,
        }
    }
}

fn interpreter() -> Command {
    let mut command = Command::new(python());
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

fn started(name: &str) -> Cluster {
    Cluster::start(name, 1, &["--slots", "4"])
}

/// Returns the exit code, and stdout followed by stderr.
fn exit_and_output(output: &Output) -> (Option<i32>, String) {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout) + &text(&output.stderr))
}

fn released_python_command_lines_work_with_the_current_node() {
    check_each(releases().filter(Release::has_packages), |release| run_subcommands(release.commit));
}

/// Runs the subcommands of a release's `raftq.py`.
fn run_subcommands(release: &str) {
    let cluster = started("released verbs");
    let file = unpack_python_file(release, cluster.dir()).join("raftq.py");
    let run = |args: &[&str]| {
        let mut command = interpreter();
        command.arg(&file).args(args).env("RAFTQ_ADDRS", cluster.addrs());
        exit_and_output(&command.output().unwrap())
    };
    let submit = |args: &[&str]| run(&[&["submit"], args].concat());
    assert_eq!(submit(&["--wait", "--", "echo", "hello"]), (Some(0), "hello\n".into()));
    assert_eq!(submit(&["--wait", "--timeout", "30", "--", "false"]).0, Some(8));
    let (code, done) = submit(&["--", "echo", "done"]);
    let done = done.trim();
    assert_eq!((code, run(&["wait", done])), (Some(0), (Some(0), format!("{done} completed\n"))));
    assert_eq!(run(&["logs", "--follow", done]), (Some(0), "done\n".into()));

    let letter = ["--queue", "mail", "--payload", "x"];
    let (_, id) = submit(&letter);
    let id = id.trim();
    assert_eq!(submit(&[&letter[..], &["--id", id]].concat()), (Some(0), format!("{id}\n")));
    assert_eq!(run(&["cancel", id]), (Some(0), format!("{id} cancelled\n")));
    for (args, part) in [
        (&["get", id][..], "\"payload\""),
        (&["list", "--status", "cancelled", "--queue", "mail", "--limit", "5"], id),
        (&["workers"], "node-1"),
        (&["status"], "commit_index"),
    ] {
        let (code, told) = run(args);
        assert!(code == Some(0) && told.contains(part), "{args:?}: {told}");
    }
    assert_eq!(run(&["get", &"0".repeat(32)]).0, Some(3));
}

fn released_python_packages_run_tasks() {
    check_each(releases().filter(Release::has_packages), |Release { commit, .. }| {
        run_tasks(commit, None, |packages| python_tasks(commit, &packages.join("python")));
    });
}

fn released_python_tasks_run_with_the_current_package() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python");
    check_each(releases().filter(Release::has_packages), |Release { commit, .. }| {
        let mut apply = interpreter();
        apply.args(["-m", "raftq", "apply", "tasks:app"]).env("PYTHONPATH", &package);
        apply.current_dir(release_dir(commit));
        run_tasks(commit, Some(apply), |_| python_tasks(commit, &package));
    });
}

fn released_nodejs_packages_run_tasks() {
    check_each(releases().filter(Release::has_packages), |Release { commit, .. }| {
        run_tasks(commit, None, |packages| {
            let mut node = Command::new("node");
            node.arg(release_dir(commit).join("tasks.cjs"));
            node.env("NODE_PATH", packages.join("node_modules"));
            node
        });
    });
}

fn python_tasks(release: &str, search_path: &Path) -> Command {
    let mut python = interpreter();
    python.arg(release_dir(release).join("tasks.py")).env("PYTHONPATH", search_path);
    python
}

/// Runs a task program as a worker and as a submitter. `program` receives the directory of the
/// released packages. `apply` installs the program's limits before its worker starts.
fn run_tasks(release: &str, apply: Option<Command>, program: impl Fn(&Path) -> Command) {
    let (cluster, dir) = (started("released tasks"), scratch("released packages"));
    let archive = release_dir(release).join("packages.tar.gz");
    let unpacked = Command::new("tar").arg("xzf").arg(archive).arg("-C").arg(&dir).status();
    assert!(unpacked.unwrap().success());
    if let Some(mut apply) = apply {
        let output = apply.env("RAFTQ_ADDRS", cluster.addrs()).output().unwrap();
        let (code, text) = exit_and_output(&output);
        assert_eq!(code, Some(0), "{text}");
    }
    let command = |role: &str| {
        let mut command = program(&dir);
        command.arg(role).env("RAFTQ_ADDRS", cluster.addrs());
        command
    };
    let log = File::create(dir.join("worker.log")).unwrap();
    let mut worker = command("work").stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
    let output = command("submit").output();
    worker.kill().unwrap();
    worker.wait().unwrap();
    let log = fs::read_to_string(dir.join("worker.log")).unwrap();
    fs::remove_dir_all(&dir).unwrap();
    let (code, text) = exit_and_output(&output.unwrap());
    assert!(code == Some(0) && text.contains("round passed"), "{text}\n--- the worker\n{log}");
}
