//! Runs shell commands against a cluster.

use std::process::{Command, Output};

use super::harness::{self, Cluster, WAIT_TIMEOUT};

/// The exit code, stdout and stderr of a program.
pub type ExitAndOutput = (i32, String, String);

pub fn exit_and_output(output: Output) -> ExitAndOutput {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

pub fn ok(stdout: &str, stderr: &str) -> ExitAndOutput {
    (0, stdout.into(), stderr.into())
}

/// Runs a shell command in the cluster's directory, with `raftq` on the `PATH`.
pub fn shell(cluster: &Cluster, line: &str) -> ExitAndOutput {
    let mut shell = Command::new("timeout");
    shell
        .args([&WAIT_TIMEOUT.as_secs().to_string(), "sh", "-c", line])
        .env("PATH", harness::path_with_raftq())
        .current_dir(cluster.dir());
    shell.env("RAFTQ_ADDRS", cluster.addrs()).env("XDG_CONFIG_HOME", cluster.settings());
    exit_and_output(shell.output().unwrap())
}
