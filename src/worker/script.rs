//! Finds and kills the script that has called this process from inside a job.

use std::ffi::CStr;
use std::{fs, iter};

use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

use crate::worker::proc::{self, ENV_FENCE, ENV_GUARD, ENV_JOB_ID, stat};
use crate::worker::steps::{RUNNING_NAME, STOPPING_NAME};

/// Maximum number of ancestors that are examined.
const ANCESTORS_MAX: usize = 256;

/// The ancestors of this process that belong to its attempt, innermost first.
pub(crate) struct Script(Vec<Pid>);

impl Script {
    /// Uses each process's initial environment, which excludes the worker, and a shell in which a
    /// user has set the variables by hand. This process may lack them, as under `env -i`.
    pub(crate) fn from_ancestor_processes() -> Self {
        let attempt_of = |pid: Pid| {
            let variables = fs::read(format!("/proc/{}/environ", pid.as_raw_nonzero())).ok()?;
            let value = |name: &str| {
                let mut all = variables.split(|byte| *byte == 0);
                all.find_map(|it| it.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
            };
            Some((pid, [value(ENV_JOB_ID)?.to_vec(), value(ENV_FENCE)?.to_vec()]))
        };
        let processes = iter::successors(Some(getpid()), |it| Pid::from_raw(stat(*it)?.parent));
        let found: Vec<_> = processes.take(ANCESTORS_MAX).filter_map(attempt_of).collect();
        let nearest = found.first().map(|(_, attempt)| attempt);
        let own = found.iter().filter(|(pid, it)| *pid != getpid() && Some(it) == nearest);
        Self(own.map(|(pid, _)| *pid).collect())
    }

    /// Returns false if this process is itself the job's command.
    pub(crate) fn exists(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns whether a worker has started this process as the job's command. A user who sets the
    /// job's variables by hand has no script either.
    pub(crate) fn is_this_job_command(&self) -> bool {
        !self.exists() && std::env::var_os(ENV_GUARD).is_some()
    }

    pub(crate) fn is_inside_step(&self) -> bool {
        self.0.iter().any(|pid| has_name(*pid, RUNNING_NAME))
    }

    /// Returns whether this process runs in the background, or beside a step. A shell without job
    /// control makes its background commands ignore SIGINT (POSIX, Shell Command Language §2.11).
    pub(crate) fn is_parallel(&self) -> bool {
        let ignores_sigint = |pid| proc::ignores_signal(pid, Signal::INT.as_raw());
        ignores_sigint(getpid()) && self.0.last().is_some_and(|pid| !ignores_sigint(*pid))
            || self.has_other_running_step()
    }

    /// Returns whether the script runs a step that can finish without this process.
    pub(crate) fn has_other_running_step(&self) -> bool {
        let can_finish = |step| {
            let inside = proc::process_trees([step]);
            !inside.iter().any(|(pid, _)| *pid == getpid() || has_name(*pid, STOPPING_NAME))
        };
        let processes = proc::process_trees(self.0.last().copied());
        processes.iter().any(|(pid, _)| has_name(*pid, RUNNING_NAME) && can_finish(*pid))
    }

    /// Passes SIGTERM on to the processes that it ends at once. A process with a trap gets the
    /// signal only from its worker, so that the trap runs once.
    pub(crate) fn terminate_unless_trapped(&self) {
        let untrapped = |pid: &&Pid| !proc::catches_signal(**pid, Signal::TERM.as_raw());
        for &pid in self.0.iter().rev().filter(untrapped) {
            kill_process(pid, Signal::TERM).ok();
        }
    }

    /// Keeps the script from continuing before it is killed, for example after a `timeout`.
    pub(crate) fn freeze(&self) {
        for &pid in self.0.iter().rev() {
            kill_process(pid, Signal::STOP).ok();
        }
    }

    /// Kills the script, usually together with this process. A script could trap SIGTERM, and then
    /// continue or exit with 0.
    pub(crate) fn kill(&self) {
        // A shell must die before its child, or it would start its next command.
        for &pid in self.0.iter().rev() {
            kill_process(pid, Signal::KILL).ok();
        }
        // The rest of a pipeline would take the end of its input for an empty value.
        for &pid in self.0.iter().rev().filter(|pid| !pid.is_init()) {
            kill_process_group(pid, Signal::KILL).ok();
        }
    }
}

fn has_name(pid: Pid, name: &CStr) -> bool {
    proc::name_of(pid).as_bytes() == name.to_bytes()
}
