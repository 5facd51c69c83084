//! Runs every command in docs/tutorial.md and checks its output.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::support::binary::raftq_binary;
use crate::support::harness;
use crate::support::ports::free_range;

const PAGE: &str = include_str!("../../../docs/tutorial.md");

/// Number of nodes that the tutorial starts.
const NODES: u16 = 5;

/// A command and its expected output. `...` matches any text, or any lines if it is alone on a
/// line.
struct Step {
    command: String,
    prints: Vec<String>,
}

fn steps() -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for block in PAGE.split("```console\n").skip(1) {
        let (block, _) = block.split_once("\n```").expect("a block ends");
        for line in block.lines() {
            match (line.strip_prefix("$ "), steps.last_mut()) {
                (Some(command), _) => {
                    steps.push(Step { command: command.into(), prints: Vec::new() })
                }
                (None, Some(step)) if step.command.ends_with('\\') => {
                    step.command.push('\n');
                    step.command.push_str(line);
                }
                (None, Some(step)) => step.prints.push(line.into()),
                (None, None) => panic!("output before a command: {line}"),
            }
        }
    }
    steps
}

/// A shell in the repository, with a temporary cluster that is stopped on drop.
struct Shell {
    dir: PathBuf,
    port: u16,
}

impl Shell {
    fn new() -> Self {
        Self { dir: harness::scratch("tutorial"), port: free_range(NODES) }
    }

    /// Runs a command. Variables persist between commands.
    fn run(&self, command: &str) -> Output {
        let state = self.dir.join("variables");
        let script = format!(
            "[ ! -e '{0}' ] || . '{0}'\n{command}\nended=$?\ndeclare -p ID IDS LEADER > '{0}' 2>/dev/null\nexit $ended",
            state.display()
        );
        let program = Path::new(raftq_binary());
        Command::new("timeout")
            .args(["120", "bash", "-c", &script])
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .env("PATH", harness::path_with_raftq())
            .env("RAFTQ", program)
            .env("CLUSTER_DIR", self.dir.join("cluster"))
            .env("BASE_PORT", self.port.to_string())
            .env("TZ", "UTC")
            .env_remove("RAFTQ_ADDRS")
            .env_remove("NODE_FLAGS")
            .output()
            .unwrap()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        self.run("scripts/cluster.sh stop");
        fs::remove_dir_all(&self.dir).ok();
    }
}

/// Matches a line against the pattern `said`.
fn line_matches(said: &str, line: &str) -> bool {
    let mut rest = line;
    let parts: Vec<&str> = said.split("...").collect();
    for (at, part) in parts.iter().enumerate() {
        let Some(found) = rest.find(part) else { return false };
        if at == 0 && found > 0 {
            return false;
        }
        rest = &rest[found + part.len()..];
    }
    rest.is_empty() || said.ends_with("...")
}

fn lines_match(said: &[String], lines: &[&str]) -> bool {
    match (said.split_first(), lines.split_first()) {
        (None, None) => true,
        (Some((first, more)), _) if first == "..." => {
            lines_match(more, lines) || !lines.is_empty() && lines_match(said, &lines[1..])
        }
        (Some((first, more)), Some((line, rest))) => {
            line_matches(first, line) && lines_match(more, rest)
        }
        (Some(_), None) | (None, Some(_)) => false,
    }
}

#[test]
fn tutorial_matches_actual_output() {
    let steps = steps();
    assert!(steps.len() > 18);
    let shell = Shell::new();
    for Step { command, prints } in &steps {
        // The binary under test is already in `PATH`.
        if command.starts_with("PATH=") {
            continue;
        }
        let output = shell.run(command);
        let printed = String::from_utf8(output.stdout).unwrap();
        let lines: Vec<&str> = printed.lines().map(str::trim_end).collect();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && lines_match(prints, &lines),
            "$ {command}\nthe tutorial says:\n{}\nit prints:\n{printed}\nand says:\n{stderr}",
            prints.join("\n")
        );
    }
}

#[test]
fn tutorial_checker_detects_mismatched_output() {
    let said = |lines: &[&str]| lines.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert!(lines_match(&said(&["a ... b", "...", "z"]), &["a 7 b", "x", "y", "z"]));
    assert!(lines_match(&said(&["...", "z"]), &["z"]));
    assert!(!lines_match(&said(&["a ... b"]), &["a 7 c"]));
    assert!(!lines_match(&said(&["a"]), &["a", "b"]));
    assert!(!lines_match(&said(&["a", "b"]), &["a"]));
    assert!(!lines_match(&said(&["b ..."]), &["a b 7"]));
}
