//! Kills the processes that a guard cannot kill, because it is dead or frozen. A dead guard's
//! processes are killed immediately or at the node's next start.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, getpid, kill_process, pidfd_open, pidfd_send_signal,
    waitpid,
};

use crate::collections::CollectExt;
use crate::types::Fence;
use crate::worker::clock::Moment;
use crate::worker::proc;
use crate::worker::process_secret::file as secret_file;

/// How long killed processes may take to exit. Processes that survive longer are left running.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of scans after that timeout. They continue only while they find new processes.
const LATE_SCANS_MAX: u32 = 8;

/// Processes that are nested more deeply are killed in any order.
const DEPTH_MAX: usize = 32;

/// Maximum interval between scans.
const SCAN_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };

/// This file in the data directory holds the last guard's name, as 16 hex digits and a newline. The
/// file is not synced, because no process survives a power failure.
pub const NOTE: &str = "guard";

const NAME_DIGITS: usize = 16;

/// The processes of a dead guard. These processes are the members of the guard's session, the
/// guard's descendants, and the current process's adopted children.
///
/// No other process can match. The guard's pid is its session id, and cannot be reused until the
/// guard is reaped. The next guard starts only after the old guard is reaped.
pub(super) struct Orphans {
    pub(super) guard: Pid,
    pub(super) name: String,
    pub(super) adopts: bool,
}

impl Orphans {
    /// Kills the orphans and waits up to [`KILL_TIMEOUT`] for them to exit.
    pub(super) fn kill(&self) {
        kill_matching_and_wait(|pid| self.check_live_orphan_or_reap_zombie(pid));
    }

    /// Returns whether `pid` is a live orphan. Reaps adopted zombies.
    fn check_live_orphan_or_reap_zombie(&self, pid: Pid) -> bool {
        if pid == self.guard {
            return false;
        }
        let Some(stat) = proc::stat(pid) else { return false };
        let adopted = self.adopts && stat.parent == getpid().as_raw_pid();
        if stat.zombie {
            if adopted && let Err(error) = waitpid(Some(pid), WaitOptions::NOHANG) {
                log::debug!("cannot reap {pid:?}: {error}");
            }
            return false;
        }
        let in_session = stat.session == self.guard.as_raw_pid();
        adopted || in_session || proc::descends_from_guard(pid, &self.name)
    }
}

/// Kills the processes of some commands of a live guard, and waits up to [`KILL_TIMEOUT`]. A
/// command's pid is also the id of its process group.
pub(super) fn kill_commands(guard: Pid, name: &str, commands: &[(Fence, Option<u32>)]) {
    let fences: BTreeSet<Fence> = commands.iter().map(|(fence, _)| *fence).collect();
    let groups = commands.iter().filter_map(|(_, pid)| pid.map(u32::cast_signed)).collect_set();
    kill_matching_and_wait(|pid| {
        let Some(stat) = proc::stat(pid).filter(|stat| !stat.zombie) else { return false };
        // A command's first process may have changed its mark and its group.
        if stat.parent == guard.as_raw_pid() && groups.contains(&pid.as_raw_pid()) {
            return true;
        }
        match proc::command_fence_under_guard(pid, name) {
            Some(fence) => fences.contains(&fence),
            None => stat.session == guard.as_raw_pid() && groups.contains(&stat.group),
        }
    });
}

/// Returns a warning if `pidfd_open` is unavailable. The check makes a real call, because the
/// kernel version does not reveal backports or seccomp filters.
pub(super) fn missing_pidfd_warning() -> Option<String> {
    let error = pidfd_open(getpid(), PidfdFlags::empty())
        .err()
        .filter(|error| is_syscall_unavailable(*error))?;
    Some(format!(
        "pidfd_open: {error}. Commands still run, but their exits are noticed later. Use Linux 5.3 \
         or later, and allow this call in any seccomp filter"
    ))
}

fn is_syscall_unavailable(error: Errno) -> bool {
    matches!(error, Errno::NOSYS | Errno::PERM)
}

/// Kills the processes that match `has`, and waits up to [`KILL_TIMEOUT`]. Returns the number of
/// killed processes, or `None` if some are still alive.
fn kill_matching_and_wait(has: impl Fn(Pid) -> bool) -> Option<usize> {
    kill_matching_before_deadline(Moment::now().after(KILL_TIMEOUT), has)
}

/// On an overloaded host, one scan can outlast the deadline. It must still kill what it has found.
fn kill_matching_before_deadline(deadline: Moment, has: impl Fn(Pid) -> bool) -> Option<usize> {
    let (mut killed, mut late_scans) = (BTreeSet::new(), 0);
    loop {
        let found: Vec<_> = proc::all_pids().into_iter().filter(|pid| has(*pid)).collect();
        if found.is_empty() {
            return Some(killed.len());
        }
        let (count, killed_before, mut last) = (found.len(), killed.len(), None);
        for pid in sort_parents_first(found) {
            // Open a pidfd and check again before the kill, in case the pid was reused.
            let process = pidfd_open(pid, PidfdFlags::empty());
            if process.as_ref().is_err_and(|error| !is_syscall_unavailable(*error)) || !has(pid) {
                continue;
            }
            let sent = match &process {
                Ok(process) => pidfd_send_signal(process, Signal::KILL),
                Err(_missing) => kill_process(pid, Signal::KILL),
            };
            match sent {
                Ok(()) => drop(killed.insert(pid.as_raw_pid())),
                Err(error) => log::debug!("cannot kill {pid:?}: {error}"),
            }
            last = process.ok();
        }
        if Moment::now() >= deadline {
            late_scans += 1;
            if killed.len() == killed_before || late_scans == LATE_SCANS_MAX {
                log::error!("cannot kill {count} processes of commands");
                return None;
            }
        }
        // Scan again when the last process has exited. Without a pidfd, this only sleeps.
        let mut exit: Vec<_> = last.iter().map(|it| PollFd::new(it, PollFlags::IN)).collect();
        if let Err(error) = poll(&mut exit, Some(&SCAN_INTERVAL)) {
            log::debug!("cannot wait for a killed process: {error}");
        }
    }
}

/// Orders processes for killing. A shell that outlives its child runs its next line, which may be
/// the one after `raftq wait-for`. The order of pids is not enough, because they wrap around.
fn sort_parents_first(mut pids: Vec<Pid>) -> Vec<Pid> {
    let parents = pids
        .iter()
        .filter_map(|pid| Some((pid.as_raw_pid(), proc::stat(*pid)?.parent)))
        .collect_map();
    crate::collections::sort_by_key(&mut pids, |pid| {
        let ancestors =
            std::iter::successors(Some(pid.as_raw_pid()), |it| parents.get(it).copied());
        ancestors.take(DEPTH_MAX).count()
    });
    pids
}

/// Kills the processes left over from the previous run on this data directory. Such processes can
/// exist if the node and its guard were killed together. Commands die with their guard, but their
/// descendants may survive.
///
/// A node calls this function before accepting jobs, so that two attempts of one job never overlap.
/// On a node that has slots, [`crate::worker::guard_link::Link::open`] makes the call. The search
/// misses a process that has changed both its mark and its environment.
pub fn end_survivors(notes: &Path) {
    remove_copied_guard_name_file(notes);
    if notes.join(NOTE).exists() && !kill_previous_guard_orphans(notes) {
        secret_file::remove_secret_file(notes);
    }
}

/// Removes the guard's record from a copied directory. That guard belongs to the original, which
/// may still be running commands on this host.
pub(super) fn remove_copied_guard_name_file(notes: &Path) {
    if secret_file::is_from_other_directory(notes) {
        let _was_missing = std::fs::remove_file(notes.join(NOTE)).is_err();
    }
}

/// Like [`end_survivors`]. Returns whether the previous guard is known, and has no process left.
pub(super) fn kill_previous_guard_orphans(notes: &Path) -> bool {
    let path = notes.join(NOTE);
    let mut text = String::new();
    let read = File::open(&path)
        .and_then(|file| file.take(NAME_DIGITS as u64 + 2).read_to_string(&mut text));
    match read {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return false,
        Err(error) => {
            log::warn!("ignoring {}, which cannot be read: {error}", path.display());
            return false;
        }
    }
    let Some(name) = parse_guard_name_file(&text) else {
        log::warn!("ignoring {}, which does not contain a guard's name", path.display());
        return false;
    };
    // This node may itself be a descendant of that guard.
    let own = getpid();
    let lives = |pid| proc::stat(pid).is_some_and(|stat| !stat.zombie);
    let count = kill_matching_and_wait(|pid| {
        pid != own && proc::descends_from_guard(pid, name) && lives(pid)
    });
    if let Some(count @ 1..) = count {
        log::warn!("killed {count} processes that were still running from the node's previous run");
    }
    count.is_some()
}

fn parse_guard_name_file(text: &str) -> Option<&str> {
    let name = text.strip_suffix('\n')?;
    let is_name = name.len() == NAME_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_name.then_some(name)
}

/// Records the name of the next guard, so that the node's next start can find its orphans.
pub(super) fn record_guard_name(notes: &Path, name: &str) {
    let path = notes.join(NOTE);
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
    if let Err(error) = file.and_then(|mut file| file.write_all(format!("{name}\n").as_bytes())) {
        log::warn!("cannot write {}: {error}", path.display());
        secret_file::remove_secret_file(notes);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn kill_order_puts_parents_before_their_children() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let (parent, pid) = (getpid(), Pid::from_child(&child));
        let ordered = sort_parents_first(vec![pid, parent]);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(ordered, [parent, pid]);
    }

    #[test]
    fn matching_process_is_killed_even_after_the_scan_deadline() {
        let mut child = std::process::Command::new("sleep").arg("30").spawn().unwrap();
        let own = Pid::from_child(&child);
        // The child matches even as a zombie, like a process that cannot exit.
        assert_eq!(kill_matching_before_deadline(Moment(0), |pid| pid == own), None);
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
    }

    #[test]
    fn truncated_or_malformed_guard_name_file_is_ignored() {
        assert_eq!(parse_guard_name_file("0123456789abcdef\n"), Some("0123456789abcdef"));
        for text in [
            "",
            "0123456789abcdef",
            "0123456789abcde\n",
            "0123456789abcdeg\n",
            "0123456789abcdef\n\n",
        ] {
            assert_eq!(parse_guard_name_file(text), None, "{text:?}");
        }
    }
}
