//! Runs shell commands against a cluster.

use std::process::{Command, Output};

use super::harness::{self, Cluster, PATIENCE};

/// The exit code, stdout and stderr of a program.
pub type Said = (i32, String, String);

pub fn said(output: Output) -> Said {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

pub fn ok(stdout: &str, stderr: &str) -> Said {
    (0, stdout.into(), stderr.into())
}

/// Runs a shell command in the cluster's directory, with `raftq` on the `PATH`.
pub fn shell(cluster: &Cluster, line: &str) -> Said {
    let mut shell = Command::new("timeout");
    shell
        .args([&PATIENCE.as_secs().to_string(), "sh", "-c", line])
        .env("PATH", harness::path_with_raftq())
        .current_dir(cluster.dir());
    shell.env("RAFTQ_ADDRS", cluster.addrs()).env("XDG_CONFIG_HOME", cluster.settings());
    said(shell.output().unwrap())
}
