//! Waits for signals and for the exits of child processes, and ends the processes that remain.

use std::time::Duration;
use std::{fs, io, thread};

use nix::libc::{SI_KERNEL, siginfo_t};
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, set_child_subreaper, wait, waitpid,
};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::narrate;
use crate::worker::proc;

/// The signals that become events.
const HANDLED_SIGNALS: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// Time between two checks while a deadline is pending.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The signals for leftover processes, each with the time that they have to exit.
const ESCALATION: [(Signal, Duration); 2] =
    [(Signal::TERM, Duration::from_secs(5)), (Signal::KILL, Duration::from_secs(2))];

pub(super) enum Event {
    /// A child has exited, and has been reaped.
    Exited(Pid, WaitStatus),
    Signalled {
        signal: Signal,
        /// A terminal signals the whole process group, so the command has this signal too.
        is_from_terminal: bool,
    },
}

/// The children of this process. As a subreaper, it also adopts every orphaned descendant.
pub(super) struct Children {
    signals: SignalsInfo<WithRawSiginfo>,
    /// Children from before `exec`, such as the `tee` in `raftq dev > >(tee log)`.
    inherited: Vec<Pid>,
}

impl Children {
    pub(super) fn new() -> io::Result<Self> {
        let handled =
            HANDLED_SIGNALS.into_iter().filter(|it| *it != Signal::HUP || !ignores_hangups());
        let signals = SignalsInfo::new(handled.chain([Signal::CHILD]).map(Signal::as_raw))?;
        set_child_subreaper(Some(getpid()))?;
        Ok(Self { signals, inherited: proc::own_children() })
    }

    /// Returns the next event, or `None` at the deadline.
    pub(super) fn next_event(&mut self, deadline: Deadline) -> Option<Event> {
        loop {
            // Reap after reading the signals. In the other order, a SIGCHLD could be lost.
            if let Some(event) =
                self.signals.pending().find_map(|info| event_from_signal_info(&info))
            {
                return Some(event);
            }
            if let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
                self.inherited.retain(|it| *it != pid);
                return Some(Event::Exited(pid, status));
            }
            match deadline.left() {
                None => drop(self.signals.wait()),
                Some(Duration::ZERO) => return None,
                Some(left) => thread::sleep(left.min(POLL_INTERVAL)),
            }
        }
    }

    /// Ends all descendants, except for `spared` and its own. Does not reap `spared`.
    pub(super) fn terminate_all_except(&self, spared: Option<Pid>) {
        let mut left = Vec::new();
        for (signal, time) in ESCALATION {
            let deadline = Deadline::after(Some(time));
            left.clear();
            while !deadline.has_passed() {
                let mut found = proc::own_children();
                found.retain(|pid| Some(*pid) != spared && !self.inherited.contains(pid));
                if found.is_empty() {
                    return;
                }
                // The children of a process that has exited appear in the next round.
                found.retain(|pid| matches!(waitpid(Some(*pid), WaitOptions::NOHANG), Ok(None)));
                found
                    .iter()
                    .filter(|pid| !left.contains(*pid))
                    .for_each(|pid| send_signal(*pid, signal));
                left = found;
                thread::sleep(POLL_INTERVAL);
            }
        }
        narrate(&format!("raftq: cannot end {} processes that were left behind", left.len()));
    }
}

/// Signals a child that has not been reaped, so that its pid cannot have been reused.
pub(super) fn send_signal(child: Pid, signal: Signal) {
    if let Err(error) = kill_process(child, signal) {
        narrate(&format!("raftq: cannot signal process {}: {error}", child.as_raw_pid()));
    }
}

fn event_from_signal_info(info: &siginfo_t) -> Option<Event> {
    let signal = HANDLED_SIGNALS.into_iter().find(|it| it.as_raw() == info.si_signo)?;
    // The kernel also sends SIGHUP, but at first only to the session leader.
    let is_from_terminal = info.si_code == SI_KERNEL && signal != Signal::HUP;
    Some(Event::Signalled { signal, is_from_terminal })
}

/// Returns whether this process runs under `nohup`. A handler would undo that for the command too.
fn ignores_hangups() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (Signal::HUP.as_raw() - 1)) != 0)
}
