//! A minimal init for a node or worker that starts as process 1 of a container.
//!
//! Process 1 inherits every orphaned process of its container (pid_namespaces(7)). A node cannot be
//! process 1, because it treats every unknown child as the leftover of a guard. Process 1 therefore
//! only reaps children and forwards signals. The node runs as a child of process 1, and inherits
//! only its own descendants.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};
use signal_hook::iterator::Signals;

use crate::cli::support::exit::{Exit, Failure, narrate};

/// The subcommands that run jobs as child processes.
const SUBCOMMANDS: [&str; 2] = ["node", "worker"];

/// The signals to forward. The kernel drops a signal if process 1 has no handler for it.
const FORWARDED_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// When a signal kills a command, a shell reports this value plus the signal number.
pub(in crate::cli) const SHELL_SIGNAL_BASE: i32 = 128;

/// Runs the program again as a child and returns its exit code. Returns `None` if no init is
/// needed.
pub(in crate::cli) fn run_as_init_if_pid_1(
    args: &[OsString],
    grammar: fn() -> clap::Command,
) -> Option<ExitCode> {
    if !getpid().is_init() || !subcommand_spawns_jobs(args, grammar()) {
        return None;
    }
    let (name, rest) = args.split_first()?;
    let code = spawn_and_supervise(name, rest).unwrap_or_else(|error| {
        let text = format!("cannot start the child process that process 1 needs: {error}");
        Failure::other(text).report();
        Exit::Failure.code()
    });
    Some(ExitCode::from(code))
}

/// Checks only the subcommand. The child process validates the other arguments and expands
/// `--join`.
fn subcommand_spawns_jobs(args: &[OsString], grammar: clap::Command) -> bool {
    let matches = grammar.ignore_errors(true).try_get_matches_from(args);
    matches.is_ok_and(|it| it.subcommand_name().is_some_and(|verb| SUBCOMMANDS.contains(&verb)))
}

/// Starts the child and waits for it. When this process exits, the kernel kills the rest of the
/// container.
fn spawn_and_supervise(name: &OsString, args: &[OsString]) -> io::Result<u8> {
    let mut signals =
        Signals::new(FORWARDED_SIGNALS.iter().chain([&Signal::CHILD]).map(|it| it.as_raw()))?;
    let program = std::env::current_exe().unwrap_or_else(|_no_proc| name.into());
    // A terminal signals a whole process group. If the child were in our group, it would get Ctrl-C
    // twice and exit immediately.
    let child = Command::new(program).arg0(name).args(args).process_group(0).spawn()?;
    let child = Pid::from_child(&child);
    loop {
        while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
            if pid == child {
                return Ok(shell_style_exit_code(status));
            }
        }
        for number in signals.wait() {
            if let Some(signal) = FORWARDED_SIGNALS.into_iter().find(|it| it.as_raw() == number)
                && let Err(error) = kill_process(child, signal)
            {
                narrate(&format!("raftq: cannot forward signal {number}: {error}"));
            }
        }
    }
}

/// Returns the exit code that a shell would report.
pub(in crate::cli) fn shell_style_exit_code(status: WaitStatus) -> u8 {
    let signalled = status.terminating_signal().map(|signal| SHELL_SIGNAL_BASE + signal);
    let code = status.exit_status().or(signalled);
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(Exit::Failure.code())
}
