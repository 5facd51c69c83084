//! The Python file of each release, and a program written against the first, run against this node.

use std::process::{Command, Output};

use crate::needs::{PYTHON, Test, python, python_path, tests};
use crate::support::harness::Cluster;
use crate::support::released::{release_dir, text};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PYTHON] => {
            python_file_of_43d448b_works_at_this_node,
            python_file_of_04e96b8_works_at_this_node,
            python_program_of_43d448b_works_with_the_file_of_today,
            python_command_line_of_43d448b_works_at_this_node,
            python_command_line_of_04e96b8_works_at_this_node,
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
fn said(output: &Output) -> (Option<i32>, String) {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout) + &text(&output.stderr))
}

/// Runs the program of 43d448b with the `raftq.py` in the directory `module`.
fn run_program(name: &str, module: &str) {
    let mut python = interpreter();
    let cluster = started(name);
    // Pass the source, not the path, or Python would import the `raftq.py` next to the program.
    let program = python.arg("-c").arg(text("program.py")).arg(cluster.addrs());
    let output = program.env("PYTHONPATH", module).output().unwrap();
    assert!(output.status.success(), "{}", said(&output).1);
    assert_eq!(output.stdout, b"all is well\n");
}

fn python_file_of_43d448b_works_at_this_node() {
    run_program("released python", release_dir("43d448b").to_str().unwrap());
}

fn python_file_of_04e96b8_works_at_this_node() {
    run_program("released python", release_dir("04e96b8").to_str().unwrap());
}

fn python_program_of_43d448b_works_with_the_file_of_today() {
    run_program("released program", python_path());
}

fn python_command_line_of_43d448b_works_at_this_node() {
    run_subcommands("43d448b");
}

fn python_command_line_of_04e96b8_works_at_this_node() {
    run_subcommands("04e96b8");
}

/// Runs the subcommands of a release's `raftq.py`.
fn run_subcommands(release: &str) {
    let cluster = started("released verbs");
    let run = |args: &[&str]| {
        let mut command = interpreter();
        command
            .arg(release_dir(release).join("raftq.py"))
            .args(args)
            .env("RAFTQ_ADDRS", cluster.addrs());
        said(&command.output().unwrap())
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
