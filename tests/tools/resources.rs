//! Sampled memory limits against programs that use memory in unusual ways.

use serde_json::Value;

use crate::needs::{PYTHON, Test, python, tests};
use crate::support::harness::{Cluster, until};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PYTHON] => {
            mapped_file_is_excluded_from_the_memory_limit_and_peak,
            lazily_freed_memory_is_excluded_from_the_memory_limit_and_peak,
            memory_limit_applies_after_the_main_thread_has_exited,
            brief_huge_page_allocation_counts_towards_peak_memory,
        }
    }
}

const LIMIT_BYTES: u64 = 50 << 20;

/// Runs a program under a limit, and returns its job and its peak.
fn run_limited(name: &str, limit_bytes: u64, program: &str) -> (Value, u64) {
    let cluster = Cluster::start(name, 1, &["--resource", "mem=1GiB"]);
    let (need, dir) = (format!("mem={limit_bytes}"), cluster.dir().display().to_string());
    let args = ["submit", "--need", &need, "--chdir", &dir, "--", python(), "-c", program];
    let id = cluster.ok(&args);
    let job = until("the job has finished", || {
        Some(cluster.json(&["get", id.trim()])).filter(|job| !job["finished_ms"].is_null())
    });
    let peak = job["peak_memory_bytes"].as_u64().unwrap_or_default();
    (job, peak)
}

fn mapped_file_is_excluded_from_the_memory_limit_and_peak() {
    // A mapped file of a tmpfs would count, so map the same installed file many times.
    let program = "
import mmap, os, sys
file, maps = open(sys.executable, 'rb'), []
while sum(map(len, maps)) < 300 << 20 and len(maps) < 900:
    maps.append(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ))
    maps[-1][::4096]
    if len(maps) == 1:
        paths = {line.split()[-1] for line in open('/proc/self/maps')}
        file = open(max(filter(os.path.isfile, paths), key=os.path.getsize), 'rb')
";
    let (job, peak) = run_limited("resources mapped", LIMIT_BYTES, program);
    assert!(job["status"] == "completed" && peak <= LIMIT_BYTES, "{job}");
}

fn lazily_freed_memory_is_excluded_from_the_memory_limit_and_peak() {
    let program = "
import mmap, time
maps = [mmap.mmap(-1, 10 << 20, flags=mmap.MAP_PRIVATE) for _ in range(12)]
for part in maps:
    part[::4096] = b'x' * len(part[::4096])
    part.madvise(mmap.MADV_FREE)
time.sleep(0.5)
";
    let (job, peak) = run_limited("resources lazy", LIMIT_BYTES, program);
    assert!(job["status"] == "completed" && peak <= LIMIT_BYTES, "{job}");
}

fn memory_limit_applies_after_the_main_thread_has_exited() {
    let program = "
import ctypes, threading, time
def take():
    while 'RssAnon' in open('/proc/self/status').read():
        time.sleep(0.01)
    held = b'x' * (100 << 20)
    time.sleep(600)
threading.Thread(target=take).start()
ctypes.CDLL(None).pthread_exit(None)
";
    let (job, peak) = run_limited("resources thread", LIMIT_BYTES, program);
    assert!(job["cause"] == "out_of_memory" && peak > LIMIT_BYTES, "{job}");
    let advice = format!("raftq dead retry {} --need mem=", job["id"].as_str().unwrap());
    assert!(job["error"].as_str().unwrap().contains(&advice), "{job}");
}

fn brief_huge_page_allocation_counts_towards_peak_memory() {
    // The memory exists for a few milliseconds, which a sample rarely sees.
    let program = "
import contextlib, mmap, os
part = mmap.mmap(-1, 200 << 20, flags=mmap.MAP_PRIVATE)
with contextlib.suppress(OSError):
    part.madvise(mmap.MADV_HUGEPAGE)
part[::4096] = b'x' * (len(part) // 4096)
os._exit(0)
";
    let (job, peak) = run_limited("resources huge", 1 << 30, program);
    assert!(job["status"] == "completed" && peak >= 190 << 20, "{job}");
}
