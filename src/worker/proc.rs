//! Reads process information from `/proc`: adopted children, groups, sessions and fences.

use std::collections::VecDeque;
use std::env;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::str;

use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, waitid};
use rustix::thread::gettid;

use crate::types::Fence;
use crate::worker::guard::process_mark;
use crate::worker::guard::process_mark::AncestryMarker;

pub(crate) const ENV_JOB_ID: &str = "RAFTQ_JOB_ID";

pub(crate) const ENV_ATTEMPT: &str = "RAFTQ_ATTEMPT";

/// Set for a child job, whose success counts unless it was signalled.
pub(crate) const ENV_IS_CHILD: &str = "RAFTQ_IS_CHILD";

/// The attempt's fence. The variable also identifies a guard's descendant that has left its process
/// group.
pub(crate) const ENV_FENCE: &str = "RAFTQ_FENCE";

pub(super) const ENV_QUEUE: &str = "RAFTQ_QUEUE";

/// Set only if the job has a group.
pub(super) const ENV_GROUP: &str = "RAFTQ_GROUP";

/// The token of the user who started this process. It is hidden from commands.
pub(super) const ENV_TOKEN: &str = "RAFTQ_TOKEN";

/// The certificates that a command uses to connect to nodes.
pub(super) const ENV_CA: &str = "RAFTQ_CA";
pub(super) const ENV_CERT: &str = "RAFTQ_CERT";

/// The cluster's addresses, in the format of `--addrs`.
pub(super) const ENV_ADDRS: &str = "RAFTQ_ADDRS";

/// The name of a command's guard, unique to each guard process. A fence alone is ambiguous, because
/// a host may run several clusters.
pub(super) const ENV_GUARD: &str = "RAFTQ_GUARD";

/// Maximum number of bytes read from a process's environment.
const ENVIRON_BYTES_MAX: u64 = 1 << 20;

/// Maximum number of threads whose children one walk lists, so that a command that leaks them
/// cannot stall the guard.
const WALK_THREADS_MAX: usize = 2048;

/// Fields of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stat {
    /// All threads have exited. The kernel shows the state `Z` once the main thread has.
    pub(super) zombie: bool,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    threads: usize,
}

/// Returns whether a child has exited, without reaping it.
pub(super) fn has_exited(child: Pid) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::Pid(child), options), Ok(None) | Err(Errno::INTR))
}

/// Blocks until a child has exited, without reaping it.
pub(crate) fn await_exit(child: Pid) {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    if let Err(error) = retry_on_intr(|| waitid(WaitId::Pid(child), options)) {
        log::debug!("cannot wait for {child:?}: {error}");
    }
}

/// Returns `None` if the process is gone.
pub(super) fn stat(pid: Pid) -> Option<Stat> {
    let text = fs::read(format!("/proc/{}/stat", pid.as_raw_pid())).ok()?;
    parse_stat(&text)
}

/// Parses `state ppid pgrp session` after the name, which may itself contain `)` and spaces.
fn parse_stat(text: &[u8]) -> Option<Stat> {
    let name_end = text.iter().rposition(|byte| *byte == b')')?;
    let rest = str::from_utf8(text.get(name_end + 1..)?).ok()?;
    let mut fields = rest.split_ascii_whitespace();
    let is_dead = matches!(fields.next()?, "Z" | "X");
    let mut number = || fields.next()?.parse().ok();
    let (parent, group, session) = (number()?, number()?, number()?);
    // `num_threads` is field 20.
    let threads: usize = fields.nth(13).and_then(|it| it.parse().ok()).unwrap_or(1);
    Some(Stat { zombie: is_dead && threads <= 1, parent, group, session, threads })
}

/// Returns the live processes of the trees below `roots`, within [`WALK_THREADS_MAX`].
pub(super) fn process_trees(roots: impl IntoIterator<Item = Pid>) -> Vec<(Pid, Stat)> {
    let (mut open, mut found) = (VecDeque::from_iter(roots), Vec::new());
    let mut threads_left = WALK_THREADS_MAX;
    while let Some(pid) = open.pop_front().filter(|_| threads_left > 0) {
        let Some(stat) = stat(pid) else { continue };
        let is_affordable = stat.threads <= threads_left;
        threads_left -= if is_affordable { stat.threads.max(1) } else { 1 };
        if is_affordable {
            open.extend(children_of(pid));
        }
        found.extend((!stat.zombie).then_some((pid, stat)));
    }
    found
}

/// Returns the fence of the command that a process descends from. Uses the process's mark if this
/// guard set it. Otherwise uses the process's initial environment.
pub(super) fn fence_of(pid: Pid) -> Option<Fence> {
    let marked = AncestryMarker::read(pid).filter(|mark| mark.guard == own_guard_rlimit_marker());
    marked.map(|mark| mark.fence).or_else(|| parse_fence(&read_environ(pid)?))
}

/// Returns the number of the current guard, which is this process or its ancestor.
pub(super) fn own_guard_rlimit_marker() -> u64 {
    process_mark::rlimit_marker_for_guard(&env::var(ENV_GUARD).unwrap_or_default())
}

/// Returns whether a process descends from `guard`, according to its mark or environment.
pub(super) fn descends_from_guard(pid: Pid, guard: &str) -> bool {
    AncestryMarker::read(pid)
        .is_some_and(|mark| mark.guard == process_mark::rlimit_marker_for_guard(guard))
        || read_environ(pid)
            .is_some_and(|environ| find_env_value(&environ, ENV_GUARD) == Some(guard.as_bytes()))
}

/// Returns the fence of the command of `guard` that a process descends from.
pub(super) fn command_fence_under_guard(pid: Pid, guard: &str) -> Option<Fence> {
    let marked = AncestryMarker::read(pid)
        .filter(|mark| mark.guard == process_mark::rlimit_marker_for_guard(guard));
    marked.map(|mark| mark.fence).or_else(|| {
        let environ = read_environ(pid)?;
        parse_fence(&environ)
            .filter(|_| find_env_value(&environ, ENV_GUARD) == Some(guard.as_bytes()))
    })
}

/// Returns a process's name, which the kernel truncates. Returns an empty string if the process is
/// gone.
pub(super) fn name_of(pid: Pid) -> String {
    let name = fs::read(format!("/proc/{}/comm", pid.as_raw_pid())).unwrap_or_default();
    String::from_utf8_lossy(&name).trim_end().to_owned()
}

/// Returns whether a process ignores a signal. This also works after it has exited, until it is
/// reaped.
pub(crate) fn ignores_signal(pid: Pid, signal: i32) -> bool {
    is_signal_in_mask(pid, signal, "SigIgn:")
}

pub(super) fn catches_signal(pid: Pid, signal: i32) -> bool {
    is_signal_in_mask(pid, signal, "SigCgt:")
}

fn is_signal_in_mask(pid: Pid, signal: i32, label: &str) -> bool {
    let status = fs::read(format!("/proc/{}/status", pid.as_raw_pid())).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| line.strip_prefix(label));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}

fn read_environ(pid: Pid) -> Option<Vec<u8>> {
    let mut environ = Vec::new();
    let file = File::open(format!("/proc/{}/environ", pid.as_raw_pid())).ok()?;
    file.take(ENVIRON_BYTES_MAX).read_to_end(&mut environ).ok()?;
    Some(environ)
}

fn find_env_value<'a>(environ: &'a [u8], name: &str) -> Option<&'a [u8]> {
    environ
        .split(|byte| *byte == 0)
        .find_map(|entry| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

fn parse_fence(environ: &[u8]) -> Option<Fence> {
    str::from_utf8(find_env_value(environ, ENV_FENCE)?).ok()?.parse().ok().map(Fence)
}

/// Returns this process's children, including adopted ones. The list can miss a child that is
/// starting or exiting, so callers repeat the call.
pub(crate) fn own_children() -> Vec<Pid> {
    if !has_children() {
        return Vec::new();
    }
    children_of(getpid())
}

/// Returns the children of any process, or nothing if it is gone.
pub(super) fn children_of(pid: Pid) -> Vec<Pid> {
    children_of_all_threads(pid).unwrap_or_else(|_| {
        match Path::new("/proc/thread-self/children").exists() {
            true => Vec::new(),
            false => children_by_scan(pid),
        }
    })
}

/// Returns whether this process has any child, dead or alive.
pub(super) fn has_children() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::All, options), Err(Errno::CHILD))
}

/// Like [`own_children`], but may omit the children that other threads started. The cost then does
/// not depend on the number of threads. The kernel gives all adopted children to the main thread.
pub(super) fn children_of_main_and_current_thread() -> Vec<Pid> {
    let mut children = Vec::new();
    let read = [getpid(), gettid()].into_iter().try_for_each(|thread| {
        read_children(format!("/proc/self/task/{}/children", thread.as_raw_pid()), &mut children)
    });
    read.map_or_else(|_| children_by_scan(getpid()), |()| children)
}

/// The kernel lists children per thread.
fn children_of_all_threads(pid: Pid) -> io::Result<Vec<Pid>> {
    let (pid, mut children) = (pid.as_raw_pid(), Vec::new());
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let path = thread?.path();
        // A missing file means that the thread has exited. If the main thread's file is missing,
        // the kernel does not provide these files.
        if let Err(error) = read_children(path.join("children"), &mut children)
            && path.ends_with(pid.to_string())
        {
            return Err(error);
        }
    }
    Ok(children)
}

fn read_children(path: impl AsRef<Path>, children: &mut Vec<Pid>) -> io::Result<()> {
    let mut text = String::new();
    // `take` saves the calls that ask for the file's size.
    File::open(path)?.take(u64::MAX).read_to_string(&mut text)?;
    let pids = text.split_ascii_whitespace().filter_map(|pid| pid.parse().ok());
    children.extend(pids.filter_map(Pid::from_raw));
    Ok(())
}

/// For kernels built without `CONFIG_PROC_CHILDREN`.
fn children_by_scan(parent: Pid) -> Vec<Pid> {
    let ours = |pid: &Pid| stat(*pid).is_some_and(|stat| stat.parent == parent.as_raw_pid());
    all_pids().into_iter().filter(ours).collect()
}

/// Returns every visible process on the host.
pub(super) fn all_pids() -> Vec<Pid> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter_map(Pid::from_raw)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parses_names_with_parentheses_and_spaces() {
        let stat = Stat { zombie: true, parent: 4, group: 5, session: 6, threads: 1 };
        assert_eq!(parse_stat(b"77 (a) Z 1 (b) Z 4 5 6 0 -1 4194560"), Some(stat));
        assert_eq!(parse_stat(b"77 (sleep) S 4 5"), None);
        assert_eq!(parse_stat(b""), None);
        let without_main_thread = parse_stat(b"77 (a) Z 4 5 6 0 -1 0 0 0 0 0 0 0 0 0 20 0 2 0 9");
        assert_eq!(without_main_thread, Some(Stat { zombie: false, threads: 2, ..stat }));
    }

    #[test]
    fn fence_is_parsed_only_from_the_exact_variable_name() {
        assert_eq!(parse_fence(b"XRAFTQ_FENCE=1\0RAFTQ_FENCE=8193\0A=b\0"), Some(Fence(8193)));
        assert_eq!(parse_fence(b"RAFTQ_FENCES=1\0RAFTQ_FENCE=x\0"), None);
        assert_eq!(parse_fence(b""), None);
    }

    #[test]
    fn stat_of_this_process_names_its_parent() {
        let own = stat(getpid()).unwrap();
        assert_eq!(Some(own.parent), rustix::process::getppid().map(Pid::as_raw_pid));
        assert!(!own.zombie);
    }
}
