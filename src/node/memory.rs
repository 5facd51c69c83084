//! Measures the memory limit and free memory of the host, this process and its cgroups.
//!
//! A cgroup's limit applies to all its descendants, so every visible ancestor is checked. In a
//! container, the visible root is often the container's own cgroup.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crossbeam_channel::{Receiver, TrySendError, bounded};

use crate::node::config::Config;
use crate::node::fatal_errors::spawn_essential_thread;
use crate::raft::core::Config as RaftConfig;
use crate::replica::capacity::disk::DiskSpace;
use crate::replica::capacity::memory::{Bound, Memory};
use crate::storage::snapshot::UNFINISHED;
use crate::worker::free_space::FreeSpace;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The polling interval while free memory is below twice the reserve. A replay or a burst of
/// submits can allocate 100 MB/s.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The polling interval while a second of writes could fill the disk.
const SMALL_DISK_POLL_INTERVAL: Duration = Duration::from_millis(200);
const SMALL_DISK_BYTES: u64 = 512 << 20;

/// The log window may use 1/16 of memory, and entries in flight may use another 1/16. With 1 GiB of
/// memory, these shares equal the defaults of [`RaftConfig::new`].
const WINDOW_DIVISOR: u64 = 16;

/// The smallest window still holds a few maximum-size entries.
const WINDOW_BYTES_MIN: u64 = 4 << 20;

/// Recent changes may use 1/32 of memory, and historical reads may use up to twice as much. With 1
/// GiB of memory, this share equals the default of `--history`.
const HISTORY_DIVISOR: u64 = 32;

/// A log file is limited to 1/32 of memory, because startup reads each file completely.
const SEGMENT_DIVISOR: u64 = 32;

/// Minimum size of a log file, because each new file costs a directory sync.
const SEGMENT_BYTES_FLOOR: u64 = 1 << 20;

/// Maximum number of nested cgroups to read, so that a sample stays cheap.
const CGROUPS_MAX: usize = 16;

/// Lists this process's cgroups (`cgroups(7)`).
const OWN_CGROUPS_PATH: &str = "proc/self/cgroup";

/// The resource limits that make an allocation fail, as `/proc/self/limits` names them.
const RESOURCE_LIMITS: [&str; 2] = ["Max data size", "Max address space"];

/// Those limits count mapped memory, of which the allocator and the threads' stacks leave a part
/// untouched. 1/4 of such a limit is therefore never counted as free.
const UNTOUCHED_DIVISOR: u64 = 4;

/// The cgroup version, which determines the file names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CgroupVersion {
    V1,
    V2,
}

impl CgroupVersion {
    /// The files with limits. Exceeding `memory.high` does not kill a process, but throttles it
    /// severely.
    fn limit_files(self) -> &'static [&'static str] {
        match self {
            Self::V1 => &["memory.limit_in_bytes"],
            Self::V2 => &["memory.max", "memory.high"],
        }
    }

    fn usage_file(self) -> &'static str {
        match self {
            Self::V1 => "memory.usage_in_bytes",
            Self::V2 => "memory.current",
        }
    }

    /// The `memory.stat` keys of reclaimable memory: the page cache and kernel caches.
    fn reclaimable_memory_stat_keys(self) -> &'static [&'static str] {
        match self {
            Self::V1 => &["total_inactive_file", "total_active_file"],
            Self::V2 => &["inactive_file", "active_file", "slab_reclaimable"],
        }
    }
}

/// Samples the memory of the host and of this process's cgroups.
#[derive(Clone, Debug)]
pub struct Lookout {
    root: PathBuf,
    /// `groups` was derived from this copy of `/proc/self/cgroup`.
    own_cgroups: String,
    cgroups: Vec<(CgroupVersion, PathBuf)>,
}

impl Lookout {
    /// Finds this process's cgroups below `root`, which is `/` except in tests.
    #[must_use]
    pub fn new(root: &Path) -> Self {
        let text = |name: &str| fs::read_to_string(root.join(name)).unwrap_or_default();
        let (own_cgroups, mounts) = (text(OWN_CGROUPS_PATH), text("proc/self/mountinfo"));
        let mut cgroups = Vec::new();
        for mount in mounts.lines().filter_map(Mount::parse) {
            let Some(path) = own_cgroups.lines().find_map(|line| mount.cgroup_path(line)) else {
                continue;
            };
            let top = root.join(mount.point.trim_start_matches('/'));
            let own_cgroups = top.join(path);
            let chain = own_cgroups.ancestors().take_while(|group| group.starts_with(&top));
            cgroups
                .extend(chain.take(CGROUPS_MAX).map(|group| (mount.version, group.to_path_buf())));
        }
        Self { root: root.to_path_buf(), own_cgroups, cgroups }
    }

    /// Finds the cgroups again if this process was moved.
    fn refresh_cgroups(&mut self) {
        let own = fs::read_to_string(self.root.join(OWN_CGROUPS_PATH)).unwrap_or_default();
        if own != self.own_cgroups {
            *self = Self::new(&self.root);
        }
    }

    /// Returns the limit that has the least free memory, or `None` if the system reports no limit.
    #[must_use]
    pub fn look(&self) -> Option<Memory> {
        self.read_all_limits().min_by_key(|memory| memory.free_bytes)
    }

    /// Returns the lowest limit, regardless of its free memory.
    #[must_use]
    pub fn lowest(&self) -> Option<Memory> {
        self.read_all_limits().min_by_key(|memory| memory.limit_bytes)
    }

    fn read_all_limits(&self) -> impl Iterator<Item = Memory> {
        self.read_host_memory()
            .into_iter()
            .chain(self.read_memory_under_ulimit())
            .chain(self.read_cgroup_limits())
    }

    fn read_cgroup_limits(&self) -> impl Iterator<Item = Memory> {
        self.cgroups.iter().filter_map(|(version, group)| read_cgroup_memory(*version, group))
    }

    /// Returns the lower of `ulimit -d` and `ulimit -v`. The mapped size does not show the use,
    /// because the allocator maps a large range at once and never unmaps it.
    fn read_memory_under_ulimit(&self) -> Option<Memory> {
        let limits = fs::read_to_string(self.root.join("proc/self/limits")).ok()?;
        let soft_limit = |name: &str| {
            let values = limits.lines().find_map(|line| line.strip_prefix(name))?;
            values.split_whitespace().next()?.parse::<u64>().ok()
        };
        let limit_bytes = RESOURCE_LIMITS.into_iter().filter_map(soft_limit).min()?;
        let status = fs::read_to_string(self.root.join("proc/self/status")).ok()?;
        let used_kib = parse_named_number(&status, "RssAnon:")?
            + parse_named_number(&status, "VmSwap:").unwrap_or(0);
        let usable = limit_bytes - limit_bytes / UNTOUCHED_DIVISOR;
        let free_bytes = usable.saturating_sub(used_kib.saturating_mul(1024));
        Some(Memory { limit_bytes, free_bytes, bound: Bound::Machine })
    }

    fn read_host_memory(&self) -> Option<Memory> {
        let text = fs::read_to_string(self.root.join("proc/meminfo")).ok()?;
        let bytes = |name| Some(parse_named_number(&text, name)?.saturating_mul(1024));
        Some(Memory {
            limit_bytes: bytes("MemTotal:")?,
            free_bytes: bytes("MemAvailable:")?,
            bound: Bound::Machine,
        })
    }
}

/// Returns the most memory that this process and its descendants may use together.
pub(crate) fn process_tree_memory_limit_bytes() -> Option<u64> {
    let lookout = Lookout::new(Path::new("/"));
    lookout
        .read_host_memory()
        .into_iter()
        .chain(lookout.read_cgroup_limits())
        .map(|it| it.limit_bytes)
        .min()
}

/// Warns if a command that runs out of memory would get this process killed too.
///
/// In cgroup version 2, `memory.oom.group` makes the OOM killer kill all processes in a cgroup and
/// its descendants together. Kubernetes has set this option on containers since 1.28.
pub(crate) fn warn_if_oom_kills_cgroup(advice: &str) {
    let groups = Lookout::new(Path::new("/")).cgroups;
    let mut files = groups.iter().map(|(_, group)| group.join("memory.oom.group"));
    let is_set = |file: &PathBuf| fs::read_to_string(file).is_ok_and(|text| text.trim() == "1");
    if let Some(file) = files.find(is_set) {
        log::warn!(
            "{} is 1: if one command runs out of memory, the kernel also kills this process and \
             all other commands. {advice}",
            file.display()
        );
    }
}

/// A field is `None` if the system does not report it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResourceSample {
    pub(super) memory: Option<Memory>,
    pub(super) disk: Option<DiskSample>,
}

/// The file system of the data directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskSample {
    /// `None` if the file system reports no size.
    pub(super) space: Option<DiskSpace>,
    pub(super) lacks_inodes: bool,
}

pub(super) fn measure_disk_space(directory: &Path) -> Option<DiskSample> {
    let found = FreeSpace::measure(directory).ok()?;
    let space = found.bytes.map(|bytes| DiskSpace {
        total_bytes: bytes.total,
        free_bytes: bytes.free,
        half_written_bytes: fs::metadata(directory.join(UNFINISHED)).map_or(0, |file| file.len()),
    });
    Some(DiskSample { space, lacks_inodes: found.lacks_inodes() })
}

/// Samples memory and disk on a separate thread, because reading either can block.
pub(super) fn spawn_sampler(
    mut lookout: Lookout,
    data: PathBuf,
) -> Result<Receiver<ResourceSample>, String> {
    let (resource_samples, seen) = bounded(1);
    let look = move || {
        loop {
            // A sample can fail temporarily, for example for lack of descriptors.
            let look = ResourceSample { memory: lookout.look(), disk: measure_disk_space(&data) };
            // If the channel is full, the queued sample is still recent enough.
            if let Err(TrySendError::Disconnected(_)) = resource_samples.try_send(look) {
                return;
            }
            let is_close =
                look.memory.is_some_and(|it| it.free_bytes < it.reserve_bytes().saturating_mul(2));
            let is_small = look
                .disk
                .and_then(|it| it.space)
                .is_some_and(|it| it.free_bytes < SMALL_DISK_BYTES);
            lookout.refresh_cgroups();
            std::thread::sleep(match (is_close, is_small) {
                (true, _) => FAST_POLL_INTERVAL,
                (false, true) => SMALL_DISK_POLL_INTERVAL,
                (false, false) => POLL_INTERVAL,
            });
        }
    };
    spawn_essential_thread("memory", look)?;
    Ok(seen)
}

/// Adapts this node to a small memory limit by shrinking the log window, the change history and the
/// log files.
pub fn fit(limit_bytes: u64, config: &mut Config, raft: &mut RaftConfig) {
    let window = (limit_bytes / WINDOW_DIVISOR).max(WINDOW_BYTES_MIN);
    let window = usize::try_from(window).unwrap_or(usize::MAX);
    for bytes_max in [
        &mut raft.window_bytes_max,
        &mut raft.uncommitted_bytes_max,
        &mut raft.inflight_bytes_max,
        &mut raft.persist_bytes_max,
        &mut raft.apply_read_bytes_max,
    ] {
        *bytes_max = window.min(*bytes_max);
    }
    config.history_bytes_max = config.history_bytes_max.min(limit_bytes / HISTORY_DIVISOR);
    let segment = (limit_bytes / SEGMENT_DIVISOR).max(SEGMENT_BYTES_FLOOR);
    config.segment_bytes = config.segment_bytes.min(segment);
}

/// Returns the error for a node that lacks the memory to start. `needed_bytes` is an estimate.
#[must_use]
pub fn too_little(memory: &Memory, needed_bytes: Option<u64>) -> String {
    let needed = match needed_bytes {
        Some(bytes) => format!("about {} MiB are needed", bytes >> 20),
        None => format!("more than {} MiB are needed", memory.limit_bytes >> 20),
    };
    format!(
        "not enough memory to load this node's jobs: {needed}, and only {} MiB are left of \
         {memory}. Nothing was changed. Start the node with more memory",
        memory.free_bytes >> 20
    )
}

/// Fails if memory is about to run out during a snapshot load. So far, `loaded` of `total` bytes
/// have been read.
pub fn check_load(before: &Memory, now: &Memory, loaded: u64, total: u64) -> Result<(), String> {
    if !now.is_at_the_brink() {
        return Ok(());
    }
    let taken = u128::from(before.free_bytes.saturating_sub(now.free_bytes));
    let whole = taken * u128::from(total) / u128::from(loaded.max(1));
    let others = before.limit_bytes.saturating_sub(before.free_bytes);
    let needed = u64::try_from(whole).unwrap_or(u64::MAX).saturating_add(others);
    Err(too_little(now, Some(needed.saturating_add(now.reserve_bytes()))))
}

/// A mounted cgroup hierarchy with the memory controller.
struct Mount<'a> {
    version: CgroupVersion,
    /// The cgroup at the root of the mount.
    root: &'a str,
    point: &'a str,
}

impl<'a> Mount<'a> {
    /// Parses a line of `mountinfo` (`proc_pid_mountinfo(5)`). Returns `None` for other mounts.
    fn parse(line: &'a str) -> Option<Self> {
        let (place, kind) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let (root, point) = (place.next()?, place.next()?);
        let mut kind = kind.split(' ');
        let version = match (kind.next()?, kind.nth(1)?) {
            ("cgroup2", _) => CgroupVersion::V2,
            ("cgroup", options) if options.split(',').any(|it| it == "memory") => CgroupVersion::V1,
            _ => return None,
        };
        Some(Self { version, root, point })
    }

    /// Parses a line of `/proc/self/cgroup`, and returns the cgroup's path below this mount. A
    /// cgroup outside the mount maps to the mount's root, because a container sees only its own
    /// cgroup.
    fn cgroup_path(&self, line: &'a str) -> Option<&'a str> {
        let mut fields = line.splitn(3, ':');
        let (_, controllers, path) = (fields.next()?, fields.next()?, fields.next()?);
        let is_here = match self.version {
            CgroupVersion::V1 => controllers.split(',').any(|it| it == "memory"),
            CgroupVersion::V2 => controllers.is_empty(),
        };
        let below = path.strip_prefix(self.root.trim_end_matches('/')).unwrap_or_default();
        let is_outside = path.split('/').any(|part| part == "..");
        is_here.then(|| if is_outside { "" } else { below.trim_start_matches('/') })
    }
}

/// Returns a cgroup's limit and free memory, or `None` if it has no limit.
fn read_cgroup_memory(version: CgroupVersion, group: &Path) -> Option<Memory> {
    let number = |name: &str| fs::read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok();
    // Unlimited is written as `max`, or as a number near 2^63.
    let limits = version.limit_files().iter().filter_map(|name| number(name));
    let limit_bytes = limits.min().filter(|limit| *limit < 1 << 62)?;
    let stat = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
    let reclaimable: u64 = version
        .reclaimable_memory_stat_keys()
        .iter()
        .filter_map(|it| parse_named_number(&stat, it))
        .sum();
    let used = number(version.usage_file())?.saturating_sub(reclaimable);
    Some(Memory { limit_bytes, free_bytes: limit_bytes.saturating_sub(used), bound: Bound::Group })
}

/// Returns the number on the line that starts with `name`.
fn parse_named_number(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| (words.next()? == name).then(|| words.next()?.parse().ok())?)
}
