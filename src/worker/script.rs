//! Finds and kills the script that has called this process from inside a job.

use std::{fs, iter};

use rustix::process::{Pid, Signal, getppid, kill_process, kill_process_group};

use crate::types::{Fence, JobId};
use crate::worker::proc::{self, ENV_FENCE, ENV_JOB_ID};
use crate::worker::steps::RUNNING_NAME;

/// Maximum number of ancestors that are examined.
const ANCESTORS_MAX: usize = 256;

/// The ancestors of this process that belong to its attempt, innermost first.
pub(crate) struct Script(Vec<Pid>);

impl Script {
    /// Uses each process's initial environment, which excludes the worker, and a shell in which a
    /// user has set the variables by hand.
    pub(crate) fn of_attempt((job, fence): (JobId, Fence)) -> Self {
        let wanted = [format!("{ENV_JOB_ID}={job}"), format!("{ENV_FENCE}={fence}")];
        let is_in_attempt = |pid: &Pid| {
            let path = format!("/proc/{}/environ", pid.as_raw_nonzero());
            let variables = fs::read(path).unwrap_or_default();
            let variables = || variables.split(|byte| *byte == 0);
            wanted.iter().all(|wanted| variables().any(|it| it == wanted.as_bytes()))
        };
        let ancestors = iter::successors(getppid(), |pid| Pid::from_raw(proc::stat(*pid)?.parent));
        Self(ancestors.take(ANCESTORS_MAX).filter(is_in_attempt).collect())
    }

    pub(crate) fn is_inside_step(&self) -> bool {
        self.0.iter().any(|pid| proc::name_of(*pid).as_bytes() == RUNNING_NAME.to_bytes())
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
