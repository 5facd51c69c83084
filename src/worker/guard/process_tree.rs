//! Measures a tree of processes through `/proc` (proc(5)).

use std::collections::BTreeSet;
use std::fs;

use rustix::param::clock_ticks_per_second;
use rustix::process::Pid;

use crate::worker::proc;

/// Maximum number of processes in one sample.
const PROCESSES_MAX: usize = 32_768;

/// Shared pages are not apportioned if they are at most this fraction of the total.
const SHARED_DIVISOR: u64 = 16;

/// The state of a tree at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// The CPU time of the processes, and of the children that they have reaped.
    pub(super) cpu_ms: u64,
    /// Anonymous, shared and swapped memory. Cached files do not count, because the kernel can
    /// drop them. The same holds for pages that were freed with `MADV_FREE`.
    pub(super) memory_bytes: u64,
    /// The most cached files that one process has mapped.
    pub(super) mapped_files_bytes: u64,
}

/// Samples the processes below `roots`. The result is exact if it would exceed `limit_bytes`.
pub(super) fn sample_usage(roots: &[Pid], limit_bytes: Option<u64>) -> Sample {
    let mut open: Vec<_> = roots.iter().map(|pid| (*pid, None)).collect();
    let (mut seen, mut sizes, mut cpu_ms) = (BTreeSet::new(), Vec::new(), 0);
    let mut mapped_files_bytes = 0;
    while let Some((pid, parent)) = open.pop().filter(|_| seen.len() < PROCESSES_MAX) {
        if !seen.insert(pid.as_raw_pid()) {
            continue;
        }
        let (thread, status) = live_thread_status(pid);
        mapped_files_bytes =
            parse_kib_as_bytes(&status, "RssFile").unwrap_or_default().max(mapped_files_bytes);
        let counters =
            ["RssAnon", "RssShmem", "RssFile", "VmSize"].map(|it| parse_kib_as_bytes(&status, it));
        // A child of `vfork` has its parent's memory. After `fork`, the mapped files differ.
        if Some(counters) != parent {
            sizes.push((thread, anon_shmem_and_swap_bytes(&status)));
        }
        cpu_ms += cpu_ms_of(&read_proc_file(pid, "stat")).unwrap_or_default();
        open.extend(proc::children_of(pid).into_iter().map(|child| (child, Some(counters))));
    }
    let sum: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
    let others = sum - sizes.iter().map(|(_, bytes)| *bytes).max().unwrap_or_default();
    // Forked processes share pages. Apportioning them is slow, because it walks the page tables.
    // The same walk finds the pages that were freed lazily.
    let is_exact = others <= sum / SHARED_DIVISOR && limit_bytes.is_none_or(|it| sum <= it);
    let memory_bytes =
        if is_exact { sum } else { total_pss_bytes(sizes.iter().map(|(pid, _)| *pid)) };
    Sample { cpu_ms, memory_bytes, mapped_files_bytes }
}

/// Returns the id and status of a thread that shows the process's memory. The main thread does not
/// once it has exited.
fn live_thread_status(pid: Pid) -> (Pid, String) {
    let status = read_proc_file(pid, "status");
    let has_memory = |status: &str| parse_kib_as_bytes(status, "RssAnon").is_some();
    if has_memory(&status) || parse_counter(&status, "Threads") <= Some(1) {
        return (pid, status);
    }
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_pid())).into_iter().flatten();
    let ids = threads.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let mut statuses = ids.filter_map(Pid::from_raw).map(|id| (id, read_proc_file(id, "status")));
    statuses.find(|(_, status)| has_memory(status)).unwrap_or((pid, status))
}

fn anon_shmem_and_swap_bytes(status: &str) -> u64 {
    ["RssAnon", "RssShmem", "VmSwap"]
        .into_iter()
        .filter_map(|name| parse_kib_as_bytes(status, name))
        .sum()
}

/// Adds the processes' shares of their pages. A process without a share may have all its pages in
/// common with the others, so it only gives a lower bound for the total.
fn total_pss_bytes(pids: impl Iterator<Item = Pid>) -> u64 {
    let (mut shares, mut lower_bound) = (0, 0);
    for pid in pids {
        match pss_bytes(pid) {
            Some(share) => shares += share,
            None => {
                lower_bound =
                    anon_shmem_and_swap_bytes(&read_proc_file(pid, "status")).max(lower_bound)
            }
        }
    }
    shares.max(lower_bound)
}

/// Returns `None` for a process that has exited, or that this user may not inspect.
fn pss_bytes(pid: Pid) -> Option<u64> {
    let rollup = read_proc_file(pid, "smaps_rollup");
    let shares = ["Pss_Anon", "Pss_Shmem", "SwapPss"]
        .into_iter()
        .map(|name| parse_kib_as_bytes(&rollup, name));
    let share = shares.sum::<Option<u64>>()?;
    Some(share.saturating_sub(parse_kib_as_bytes(&rollup, "LazyFree").unwrap_or_default()))
}

/// Returns the peak resident memory of this process.
pub(super) fn own_peak_rss_bytes() -> Option<u64> {
    parse_kib_as_bytes(&fs::read_to_string("/proc/self/status").ok()?, "VmHWM")
}

/// What has happened to all processes since the boot.
#[derive(Clone, Copy, Debug)]
pub(super) struct HostCounters {
    /// The processes that the kernel has killed for lack of memory.
    pub(super) oom_kills: u64,
    /// The page faults that have mapped a transparent huge page.
    pub(super) huge_page_faults: u64,
}

pub(super) fn host_counters() -> HostCounters {
    let text = fs::read_to_string("/proc/vmstat").unwrap_or_default();
    let count = |name| parse_counter(&text, name).unwrap_or_default();
    HostCounters { oom_kills: count("oom_kill"), huge_page_faults: count("thp_fault_alloc") }
}

/// Returns an empty text if the process is gone. A process's name need not be UTF-8.
fn read_proc_file(pid: Pid, file: &str) -> String {
    let bytes = fs::read(format!("/proc/{}/{file}", pid.as_raw_pid())).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Finds a line such as `oom_kill 3` or `RssAnon: 12 kB`.
pub(super) fn parse_counter(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        (words.next()?.trim_end_matches(':') == name).then(|| words.next()?.parse().ok())?
    })
}

fn parse_kib_as_bytes(text: &str, name: &str) -> Option<u64> {
    parse_counter(text, name)?.checked_mul(1024)
}

/// Adds `utime`, `stime`, `cutime` and `cstime`, which are fields 14 to 17.
fn cpu_ms_of(stat: &str) -> Option<u64> {
    let fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11).take(4);
    let ticks = fields.map(|field| field.parse::<u64>().ok()).sum::<Option<u64>>()?;
    Some(ticks.checked_mul(1000)? / clock_ticks_per_second())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_counters_are_parsed_by_exact_name() {
        let text = "Pss:\t 9 kB\nPss_Anon:\t 12 kB\noom_kill 3\n";
        assert_eq!(
            (parse_kib_as_bytes(text, "Pss_Anon"), parse_counter(text, "oom_kill")),
            (Some(12 << 10), Some(3))
        );
        assert_eq!(parse_counter(text, "oom"), None);
        let stat = "7 (a) b) R 1 7 7 0 -1 0 5 5 5 5 100 20 3 4 20 0";
        assert_eq!(cpu_ms_of(stat), Some(127_000 / clock_ticks_per_second()));
    }
}
