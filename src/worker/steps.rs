//! Recognizes a running `raftq step`, which may outlive its script for longer than other processes.

use std::ffi::CStr;

use rustix::process::Pid;

use crate::worker::proc;

/// The process name of `raftq step` from its claim until its result is saved. It
/// must not contain `raftq`, or `pkill -HUP raftq` would end the step.
pub(super) const RUNNING_NAME: &CStr = c"running-step";

/// Maximum number of processes in a scan.
const PROCESSES_MAX: usize = 4096;

/// Marks this process as a running step.
pub(crate) fn mark_process_as_step() {
    // Without the name, the step gets no more time than other processes.
    let _is_named = rustix::thread::set_name(RUNNING_NAME).is_ok();
}

/// Says that this process will not run its step after all.
pub(crate) fn unmark_process_as_step() {
    let _is_named = rustix::thread::set_name(c"raftq").is_ok();
}

/// Returns whether `raftq step` is at work in any of these process trees.
pub(super) fn has_running_step_process(roots: &[Pid]) -> bool {
    let mut open = roots.to_vec();
    for _ in 0..PROCESSES_MAX {
        let Some(pid) = open.pop() else { break };
        if proc::name_of(pid).as_bytes() == RUNNING_NAME.to_bytes()
            && proc::stat(pid).is_some_and(|stat| !stat.zombie)
        {
            return true;
        }
        open.extend(proc::children_of(pid));
    }
    false
}
