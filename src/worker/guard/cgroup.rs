//! Lets the kernel enforce memory limits, if the worker has a delegated cgroup of version 2.
//!
//! A cgroup whose children have limits must have no processes of its own. The worker therefore
//! moves itself into the child `worker`, and each limited command gets a sibling `job-FENCE`.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::getxattr;
use rustix::process::geteuid;

use crate::types::Fence;
use crate::worker::guard::process_tree::counter;

const MOUNT: &str = "/sys/fs/cgroup";

const JOB_PREFIX: &str = "job-";

/// Prepares this process's cgroup for commands, and returns its path. The process must not have
/// started a guard yet.
pub(in crate::worker) fn prepare() -> Option<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    let root = Path::new(MOUNT).join(own.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let lists = |file| fs::read_to_string(root.join(file)).unwrap_or_default();
    let pid = std::process::id().to_string();
    let is_usable = is_delegated(&root)
        && lists("cgroup.controllers").split_whitespace().any(|it| it == "memory")
        && lists("cgroup.procs").trim() == pid;
    if !is_usable {
        return None;
    }
    let prepared = fs::create_dir_all(root.join("worker"))
        .and_then(|()| fs::write(root.join("worker/cgroup.procs"), pid))
        .and_then(|()| fs::write(root.join("cgroup.subtree_control"), "+memory"));
    let warn = |error: &io::Error| log::warn!("cannot use the cgroup {}: {error}", root.display());
    prepared.inspect_err(warn).ok().map(|()| root)
}

/// systemd gives a delegated cgroup to the service's user, and since version 251 also marks it.
fn is_delegated(root: &Path) -> bool {
    let is_marked = |name| {
        let mut value = [0];
        getxattr(root, name, &mut value) == Ok(1) && value == *b"1"
    };
    let is_own = |uid| !geteuid().is_root() && geteuid().as_raw() == uid;
    ["user.delegate", "trusted.delegate"].into_iter().any(is_marked)
        || fs::metadata(root).is_ok_and(|root| is_own(root.uid()))
}

/// The cgroup of one command, which is removed on drop.
#[derive(Debug)]
pub(super) struct Cgroup {
    path: PathBuf,
    processes: File,
}

impl Cgroup {
    pub(super) fn create(root: &Path, fence: Fence, limit_bytes: u64) -> io::Result<Self> {
        let path = root.join(format!("{JOB_PREFIX}{fence}"));
        fs::create_dir(&path)?;
        let processes = File::options().write(true).open(path.join("cgroup.procs"))?;
        let cgroup = Self { path, processes };
        fs::write(cgroup.path.join("memory.max"), limit_bytes.to_string())?;
        fs::write(cgroup.path.join("memory.oom.group"), "1")?;
        // The file exists only if the kernel accounts for swap.
        let _has_no_swap = fs::write(cgroup.path.join("memory.swap.max"), "0");
        Ok(cgroup)
    }

    /// Returns the file to which a process writes `0` to join.
    pub(super) fn procs_file(&self) -> BorrowedFd<'_> {
        self.processes.as_fd()
    }

    /// Returns whether the kernel has killed the command because of this cgroup's limit.
    pub(super) fn has_exceeded(&self) -> bool {
        let events = fs::read_to_string(self.path.join("memory.events")).unwrap_or_default();
        ["oom", "oom_kill"].into_iter().all(|name| counter(&events, name) > Some(0))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            log::debug!("cannot remove the cgroup {}: {error}", self.path.display());
        }
    }
}

/// Removes the empty cgroups that an earlier guard has left.
pub(super) fn remove_leftovers(root: &Path) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(JOB_PREFIX) {
            let _is_in_use = fs::remove_dir(entry.path());
        }
    }
}
