//! Limits a running process's memory with a cgroup. Without one, only the peak is checked.

use std::fs;
use std::path::PathBuf;

/// The root, limit file and peak file of memory cgroups, for v1 and v2.
const ROOTS: [(&str, &str, &str); 2] = [
    ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", "memory.max_usage_in_bytes"),
    ("/sys/fs/cgroup", "memory.max", "memory.peak"),
];

/// A memory limit on a process. Dropping it removes the cgroup.
pub(crate) struct Limited {
    group: Option<(PathBuf, &'static str)>,
    bytes: u64,
    how: String,
}

impl Limited {
    /// Applies the limit. Memory already in use (a few MiB for a new node) is not counted.
    pub(crate) fn new(pid: u32, bytes: u64) -> Self {
        for (root, limit, peak) in ROOTS {
            let group =
                PathBuf::from(root).join(format!("raftq-test-{}-{pid}", std::process::id()));
            if fs::create_dir(&group).is_err() {
                continue;
            }
            let limited = fs::write(group.join(limit), bytes.to_string())
                .and_then(|()| fs::write(group.join("cgroup.procs"), pid.to_string()));
            if limited.is_ok() {
                let how = format!("a control group, {root}/.../{limit}");
                return Self { group: Some((group, peak)), bytes, how };
            }
            let _empty = fs::remove_dir(&group).is_err();
        }
        // Resource limits are no substitute: they count reserved address space, and the allocator
        // reserves 1 GiB at startup.
        let how = "a check of the peak, because no control group can be created".into();
        Self { group: None, bytes, how }
    }

    /// Describes the mechanism of the limit.
    pub(crate) fn mechanism(&self) -> &str {
        &self.how
    }

    /// Describes the memory usage of the process, and checks that its peak was within the limit.
    pub(crate) fn used(&self, pid: u32) -> String {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the node lives");
        let lines =
            status.lines().filter(|line| line.starts_with("VmHWM") || line.starts_with("VmRSS"));
        let memory: Vec<String> =
            lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        // A zombie process has a status file without memory lines.
        assert!(!memory.is_empty(), "the node with pid {pid} is dead");
        let peak = memory.iter().find_map(|line| line.strip_prefix("VmHWM: ")?.strip_suffix(" kB"));
        let peak_kib: u64 = peak.unwrap().parse().unwrap();
        assert!(peak_kib << 10 <= self.bytes, "the node with pid {pid} used {peak_kib} KiB");
        let group =
            self.group.as_ref().and_then(|(group, peak)| fs::read_to_string(group.join(peak)).ok());
        let group = group.and_then(|it| it.trim().parse::<u64>().ok());
        match group {
            Some(peak) => {
                format!("{}; the group's peak, caches too: {} kB", memory.join(", "), peak >> 10)
            }
            None => memory.join(", "),
        }
    }
}

impl Drop for Limited {
    fn drop(&mut self) {
        let Some((group, _)) = &self.group else { return };
        // Only an empty cgroup can be removed, so move the process to the parent cgroup.
        let procs = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
        for pid in procs.lines() {
            let parent = group.parent().expect("a group has a parent").join("cgroup.procs");
            let _gone = fs::write(parent, pid).is_err();
        }
        if let Err(error) = fs::remove_dir(group) {
            eprintln!("{} is left behind: {error}", group.display());
        }
    }
}
