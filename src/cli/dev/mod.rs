//! The `dev` subcommand: one node for development, or for the duration of a command.

mod children;
mod local_node;

use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Args;
use rustix::process::Pid;

use crate::bench::cleanup::Traces;
use crate::cli::dev::children::{Children, Event, send_signal};
use crate::cli::dev::local_node::LocalNode;
use crate::cli::support::addresses::Target;
use crate::cli::support::container_init::{SHELL_SIGNAL_BASE, shell_style_exit_code};
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::output::Out;
use crate::net::auth::job_token;

const EXAMPLES: &str = "\
Examples:
  raftq dev                          a node on 127.0.0.1:7101, until Ctrl-C
  raftq dev --data .raftq            the same, and jobs survive a restart
  raftq dev -- pytest                a node for this command only
  raftq dev -- raftq submit --wait -- echo hello

Without a command, the node's address is printed when the node is ready.

A command starts when the node is ready, with RAFTQ_ADDRS set, and without the token and \
certificate variables of other clusters. Signals are forwarded to it, and raftq exits with its \
exit code. Processes that it leaves behind get SIGTERM, and SIGKILL after 5 s. If the node fails, \
the command is stopped in the same way, and the exit code is 1.

The node logs warnings to stderr; set RUST_LOG=info for more. One node keeps one copy of its jobs, \
so use `raftq node` for production.";

/// The port on which clients look for a node by default.
const PORT_DEFAULT: u16 = 7101;

/// The node's directory inside `--data`. A member of a real cluster would move to the address of
/// this node, so `--data` never names a node's directory itself.
const NODE_DIR: &str = "dev-node";

/// How long the node may take to start, unless `--timeout` is given.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Credentials that belong to another cluster.
const FOREIGN_VARIABLES: [&str; 5] = [
    "RAFTQ_TOKEN",
    "RAFTQ_TOKEN_FILE",
    "RAFTQ_CERT",
    job_token::TOKEN_VARIABLE,
    job_token::ADDR_VARIABLE,
];

/// A shell's exit codes for a command that it cannot start.
const EXIT_NOT_FOUND: u8 = 127;
const EXIT_CANNOT_RUN: u8 = 126;

/// Options of `dev`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DevArgs {
    /// Keep the jobs in this directory, which is created if missing [default: a temporary
    /// directory, deleted at exit].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,

    /// The port on 127.0.0.1, or 0 for a free port [default: 7101; with a command, 0].
    #[arg(long, value_name = "N")]
    port: Option<u16>,

    /// Run this command, and stop the node when the command exits.
    ///
    /// The command has raftq at the end of its PATH. The node keeps running until the command has
    /// exited. If raftq dev gets SIGKILL, the node exits but the command does not.
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// Runs the node and the command, and returns the exit code. `clients` is where other programs in
/// this environment look for nodes.
pub(super) fn run(
    args: &DevArgs,
    clients: Option<Target>,
    timeout: Option<Duration>,
    json: bool,
) -> Result<u8, Failure> {
    let raftq = env::current_exe()
        .map_err(|error| Failure::other(format!("cannot find the raftq binary: {error}")))?;
    // Handle signals first, so that none of them can skip the removal of the directory.
    let mut children = Children::new()
        .map_err(|error| Failure::other(format!("cannot supervise processes: {error}")))?;
    let temporary;
    let dir = match &args.data {
        Some(dir) => dir.as_path(),
        None => {
            let place = Traces::default().place(&env::temp_dir(), "raftq-dev");
            temporary = place.map_err(|why| {
                Failure::other(format!("cannot create a temporary directory: {why}"))
                    .hint("Set TMPDIR, or use --data DIR")
            })?;
            temporary.path()
        }
    };
    let port = args.port.unwrap_or(if args.command.is_empty() { PORT_DEFAULT } else { 0 });
    let mut node = LocalNode::start(&raftq, &dir.join(NODE_DIR), port)?;
    let ready = node.wait_until_ready(&mut children, timeout.unwrap_or(START_TIMEOUT));
    let code = ready.and_then(|interruption| match (interruption, args.command.split_first()) {
        (Some(_), None) => Ok(Exit::Ok.code()),
        (Some(signal), Some(_)) => {
            Ok(u8::try_from(SHELL_SIGNAL_BASE + signal.as_raw()).unwrap_or(Exit::Failure.code()))
        }
        (None, None) => {
            print_ready_message(node.addr());
            print_hints(args, node.addr(), clients);
            print_address(node.addr(), dir, json)?;
            forward_signals_until_exit(&mut node, None, &mut children)
        }
        (None, Some((program, arguments))) => {
            print_ready_message(node.addr());
            let mut command = Command::new(program);
            set_client_env(command.args(arguments), node.addr(), &raftq);
            spawn_and_wait_for_command(&mut command, &mut node, &mut children)
        }
    });
    // A worker that the command left behind needs the node in order to stop gracefully.
    children.terminate_all_except(node.pid());
    node.stop(&mut children);
    children.terminate_all_except(None);
    code
}

fn print_ready_message(addr: &str) {
    narrate(&format!("raftq: node ready at {addr}, web UI at http://{addr}/"));
}

fn print_hints(args: &DevArgs, addr: &str, clients: Option<Target>) {
    if args.data.is_none() {
        narrate("raftq: jobs are deleted at exit; use --data DIR to keep them");
    }
    if clients.is_none_or(|target| target.addrs != [addr]) {
        narrate(&format!("raftq: clients look elsewhere until you set RAFTQ_ADDRS={addr}"));
    }
}

fn print_address(addr: &str, dir: &Path, json: bool) -> Result<(), Failure> {
    let mut out = Out::stdout();
    if json {
        let (url, data) = (format!("http://{addr}/"), dir.display().to_string());
        out.json(&serde_json::json!({ "addr": addr, "url": url, "data": data }))?;
    } else {
        out.line(addr)?;
    }
    out.flush()
}

/// Points the command's clients at the node, and lets the command find `raftq`.
fn set_client_env(command: &mut Command, addr: &str, raftq: &Path) {
    // An empty RAFTQ_CA also overrides a CA in the user's settings directory.
    command.env("RAFTQ_ADDRS", addr).env("RAFTQ_CA", "");
    for name in FOREIGN_VARIABLES {
        command.env_remove(name);
    }
    if let Some((mut path, dir)) = env::var_os("PATH").zip(raftq.parent()) {
        path.push(":");
        path.push(dir);
        command.env("PATH", path);
    }
}

/// The command stays in this process group, so that it can read from the terminal.
fn spawn_and_wait_for_command(
    command: &mut Command,
    node: &mut LocalNode,
    children: &mut Children,
) -> Result<u8, Failure> {
    match command.spawn() {
        Ok(child) => forward_signals_until_exit(node, Some(Pid::from_child(&child)), children),
        Err(error) => {
            narrate(&format!("raftq: cannot run {}: {error}", command.get_program().display()));
            Ok(if error.kind() == ErrorKind::NotFound { EXIT_NOT_FOUND } else { EXIT_CANNOT_RUN })
        }
    }
}

/// Waits until the command exits or, without a command, until a signal arrives.
fn forward_signals_until_exit(
    node: &mut LocalNode,
    command: Option<Pid>,
    children: &mut Children,
) -> Result<u8, Failure> {
    loop {
        match (children.next_event(Deadline::after(None)), command) {
            (Some(Event::Exited(pid, status)), _) if Some(pid) == command => {
                return Ok(shell_style_exit_code(status));
            }
            (Some(Event::Exited(pid, status)), _) => node.fail_if_node_exited(pid, status)?,
            (Some(Event::Signalled { .. }), None) => return Ok(Exit::Ok.code()),
            (Some(Event::Signalled { signal, is_from_terminal: false }), Some(pid)) => {
                send_signal(pid, signal);
            }
            (Some(Event::Signalled { is_from_terminal: true, .. }), Some(_)) | (None, _) => {}
        }
    }
}
