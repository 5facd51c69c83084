//! Lets the kernel limit the tasks and memory of commands, in a delegated cgroup of version 2.
//!
//! A cgroup whose children have limits must have no processes of its own. The worker therefore
//! moves itself into the child `worker`, and each command gets a cgroup `commands/job-FENCE`. The
//! limit of `commands` keeps tasks free for the worker, however many commands leak them.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use rustix::fs::{Access, access};
use rustix::process::{Resource, geteuid, getrlimit};

use crate::types::Fence;
use crate::worker::guard::delegation::is_delegated;
use crate::worker::guard::process_tree::{Sample, parse_counter};

const MOUNT: &str = "/sys/fs/cgroup";

const JOB_PREFIX: &str = "job-";

/// Each slot needs a guard thread. Its command's first process can also exceed the limit of
/// `commands`, because the kernel checks a limit at a fork, but not when a process joins.
const TASKS_PER_SLOT: u64 = 2;

/// The tasks that the worker keeps besides its present ones and those of its slots. They cover the
/// rest of its startup, a new guard, and the service manager's reload command.
const SPARE_TASKS: u64 = 32;

/// The commands get at least this fraction of a limit that is too small for that reserve.
const COMMANDS_SHARE_DIVISOR: u64 = 4;

/// The keys of `memory.stat` for what the kernel cannot drop, and so counts against a limit. The
/// `anon` lists include files in memory, and exclude pages that were freed with `MADV_FREE`.
const UNRECLAIMABLE: [&str; 7] = [
    "active_anon",
    "inactive_anon",
    "unevictable",
    "pagetables",
    "kernel_stack",
    "slab_unreclaimable",
    "sock",
];

/// How often, and at what interval, a cgroup is removed again while its last processes die.
const REMOVALS_MAX: usize = 50;
const REMOVAL_INTERVAL: Duration = Duration::from_millis(10);

/// Prepares this process's cgroup for commands, and returns the parent of their cgroups. The
/// process must not have started a guard yet.
pub(in crate::worker) fn prepare_parent_cgroup(slots: u32, limits_memory: bool) -> Option<PathBuf> {
    let path = own_delegated_cgroup().and_then(|root| {
        create_worker_and_commands_cgroups(&root, slots, limits_memory)
            .inspect_err(|error| log::warn!("cannot use the cgroup {}: {error}", root.display()))
            .ok()?
    });
    let parent = path.clone().map(|path| ParentCgroup::read(path, slots));
    if limits_memory {
        let has_memory = parent.as_ref().is_some_and(|it| it.has_memory);
        let how = if has_memory { "by cgroups" } else { "by sampling, without a cgroup" };
        log::info!("memory limits are enforced {how}");
    }
    if let Some((one, all)) = parent.and_then(|it| it.command_tasks_max(1).zip(it.shared_tasks_max))
    {
        log::info!("a command may have {one} processes and threads, and all commands {all}");
    }
    path
}

/// Returns this process's cgroup, if it is delegated and has no other process.
fn own_delegated_cgroup() -> Option<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    let root = Path::new(MOUNT).join(own.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let is_usable = read_number(&root, "cgroup.procs") == Some(std::process::id().into())
        && access(&root, Access::WRITE_OK).is_ok()
        && is_delegated(&root);
    is_usable.then_some(root)
}

/// Creates `worker` and `commands`, unless there is nothing to limit.
fn create_worker_and_commands_cgroups(
    root: &Path,
    slots: u32,
    limits_memory: bool,
) -> io::Result<Option<PathBuf>> {
    let is_available = |controller| lists_controller(root, "cgroup.controllers", controller);
    let tasks_max = lowest_task_limit(root).filter(|_| is_available("pids"));
    let memory = (limits_memory && is_available("memory")).then_some("+memory");
    let controllers = Vec::from_iter(tasks_max.map(|_| "+pids").into_iter().chain(memory));
    if controllers.is_empty() {
        return Ok(None);
    }
    let (worker, commands) = (root.join("worker"), root.join("commands"));
    fs::create_dir_all(&worker)?;
    fs::write(worker.join("cgroup.procs"), std::process::id().to_string())?;
    fs::create_dir_all(&commands)?;
    for cgroup in [root, commands.as_path()] {
        fs::write(cgroup.join("cgroup.subtree_control"), controllers.join(" "))?;
    }
    if let Some(limit) = tasks_max {
        let present = read_number(root, "pids.current").unwrap_or_default();
        let left = limit.saturating_sub(present + TASKS_PER_SLOT * u64::from(slots) + SPARE_TASKS);
        fs::write(commands.join("pids.max"), left.max(limit / COMMANDS_SHARE_DIVISOR).to_string())?;
    }
    Ok(Some(commands))
}

/// Returns the lowest limit on tasks of the cgroup, its ancestors, the user and the kernel.
fn lowest_task_limit(root: &Path) -> Option<u64> {
    let of_cgroups = root.ancestors().map(|cgroup| read_number(cgroup, "pids.max"));
    let of_kernel =
        ["threads-max", "pid_max"].map(|it| read_number(Path::new("/proc/sys/kernel"), it));
    let of_user = getrlimit(Resource::Nproc).current.filter(|_| !geteuid().is_root());
    of_cgroups.chain(of_kernel).chain([of_user]).flatten().min()
}

/// Returns an empty text if the kernel lacks the file.
fn read_text(cgroup: &Path, file: &str) -> String {
    fs::read_to_string(cgroup.join(file)).unwrap_or_default()
}

fn read_number(cgroup: &Path, file: &str) -> Option<u64> {
    read_text(cgroup, file).trim().parse().ok()
}

fn lists_controller(cgroup: &Path, file: &str, controller: &str) -> bool {
    read_text(cgroup, file).split_whitespace().any(|it| it == controller)
}

/// The cgroup that contains those of the commands.
#[derive(Debug)]
pub(super) struct ParentCgroup {
    path: PathBuf,
    has_memory: bool,
    /// The limit of all commands together.
    shared_tasks_max: Option<u64>,
    slots: u32,
}

impl ParentCgroup {
    /// `slots` is the worker's number of slots.
    pub(super) fn read(path: PathBuf, slots: u32) -> Self {
        let is_enabled = |controller| lists_controller(&path, "cgroup.subtree_control", controller);
        let has_memory = is_enabled("memory");
        let shared_tasks_max = read_number(&path, "pids.max").filter(|_| is_enabled("pids"));
        Self { path, has_memory, shared_tasks_max, slots: slots.max(1) }
    }

    /// Returns the limit of a command with this many slots. It leaves each other slot half of an
    /// even share. An even share itself would be too small for many programs.
    fn command_tasks_max(&self, slots: u32) -> Option<u64> {
        let (all, others) = (u64::from(self.slots), u64::from(self.slots.saturating_sub(slots)));
        self.shared_tasks_max.map(|shared| shared - shared * others / (2 * all))
    }

    pub(super) fn create_child(
        &self,
        fence: Fence,
        slots: u32,
        limit_bytes: Option<u64>,
    ) -> io::Result<Cgroup> {
        let path: Arc<Path> = self.path.join(format!("{JOB_PREFIX}{fence}")).into();
        fs::create_dir(&path)?;
        let processes = File::options().write(true).open(path.join("cgroup.procs"))?;
        let (has_memory, tasks_max) = (self.has_memory, self.command_tasks_max(slots));
        let cgroup = Cgroup { path, processes, has_memory, tasks_max };
        if let Some(tasks_max) = tasks_max {
            fs::write(cgroup.path.join("pids.max"), tasks_max.to_string())?;
        }
        if let Some(limit_bytes) = limit_bytes.filter(|_| has_memory) {
            fs::write(cgroup.path.join("memory.max"), limit_bytes.to_string())?;
            fs::write(cgroup.path.join("memory.oom.group"), "1")?;
            // The file exists only if the kernel accounts for swap.
            let _has_no_swap = fs::write(cgroup.path.join("memory.swap.max"), "0");
        }
        Ok(cgroup)
    }

    /// Removes the empty cgroups that an earlier guard has left.
    pub(super) fn remove_stale_job_cgroups(&self) {
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(JOB_PREFIX) {
                let _is_in_use = fs::remove_dir(entry.path());
            }
        }
    }
}

/// The cgroup of one command. Dropping it kills its remaining processes, and removes it.
#[derive(Debug)]
pub(super) struct Cgroup {
    path: Arc<Path>,
    processes: File,
    has_memory: bool,
    tasks_max: Option<u64>,
}

impl Cgroup {
    /// Returns the file to which a process writes `0` to join.
    pub(super) fn procs_file(&self) -> BorrowedFd<'_> {
        self.processes.as_fd()
    }

    /// Returns the path for [`sample_memory`], if the kernel counts and limits this cgroup's
    /// memory.
    pub(super) fn path_if_memory_controlled(&self) -> Option<Arc<Path>> {
        self.has_memory.then(|| Arc::clone(&self.path))
    }

    /// Returns the CPU time of all processes that have been in the cgroup.
    pub(super) fn cpu_ms(&self) -> u64 {
        parse_counter(&read_text(&self.path, "cpu.stat"), "usage_usec").unwrap_or_default() / 1000
    }

    /// Returns the size of the files that the exited command has left in memory, as in a tmpfs.
    pub(super) fn in_memory_file_bytes(&self) -> Option<u64> {
        let stat = self.has_memory.then(|| read_text(&self.path, "memory.stat"))?;
        parse_counter(&stat, "shmem").filter(|bytes| *bytes > 0)
    }

    /// Returns whether the kernel has killed the command because of this cgroup's limit.
    pub(super) fn was_killed_by_memory_limit(&self) -> bool {
        let events = read_text(&self.path, "memory.events");
        ["oom", "oom_kill"].into_iter().all(|name| parse_counter(&events, name) > Some(0))
    }

    /// Returns the limit on tasks, if the kernel has denied the command one.
    pub(super) fn task_limit_if_reached(&self) -> Option<u64> {
        self.tasks_max
            .filter(|_| parse_counter(&read_text(&self.path, "pids.events"), "max") > Some(0))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for _ in 0..REMOVALS_MAX {
            match fs::remove_dir(&self.path) {
                // No process escapes this by forking. The file exists since Linux 5.14.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    let _is_too_old = fs::write(self.path.join("cgroup.kill"), "1");
                    sleep(REMOVAL_INTERVAL);
                }
                Ok(()) | Err(_) => return,
            }
        }
        log::warn!("cannot remove the cgroup {}: it is still in use", self.path.display());
    }
}

/// Samples the memory of a cgroup.
pub(super) fn sample_memory(cgroup: &Path) -> Sample {
    let stat = read_text(cgroup, "memory.stat");
    let resident: u64 = UNRECLAIMABLE.into_iter().filter_map(|key| parse_counter(&stat, key)).sum();
    Sample {
        cpu_ms: 0,
        memory_bytes: resident + read_number(cgroup, "memory.swap.current").unwrap_or_default(),
        mapped_files_bytes: parse_counter(&stat, "file_mapped").unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn one_command_cannot_exhaust_the_pids_of_other_slots(
            shared in 0..=(4_u64 << 20),
            slots in 1..=4096_u32,
            taken in 1..=4096_u32,
        ) {
            let (path, shared_tasks_max) = (PathBuf::new(), Some(shared));
            let parent = ParentCgroup { path, has_memory: false, shared_tasks_max, slots };
            let own = parent.command_tasks_max(taken).unwrap();
            let half_share = shared / u64::from(slots) / 2;
            prop_assert!(own >= shared / 2);
            prop_assert!(shared - own >= half_share * u64::from(slots.saturating_sub(taken)));
            prop_assert_eq!(parent.command_tasks_max(slots), Some(shared));
        }
    }
}
