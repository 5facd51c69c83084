//! Detects stalls of the host, independently of the behaviour that a test checks.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::harness::Cluster;
use super::net_node::now;

/// The shortest delay that counts as a stall. It is enough to cause an election: that takes a
/// heartbeat that is 100 ms late, and both of its ends can delay it.
pub const STALL: Duration = Duration::from_millis(50);

/// The pause between two probes of the disk or the run queue.
const WINDOW: Duration = Duration::from_millis(100);

const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// Measures how long the host delays a timer, a disk sync and the runnable threads of the nodes.
/// Each probe adds up its own stalls.
pub struct Watchdog {
    /// The probes run until this is dropped.
    alive: Arc<()>,
    probes: Vec<JoinHandle<(Duration, &'static str)>>,
}

impl Watchdog {
    /// Starts watching a test that has no cluster.
    pub fn of_timer() -> Self {
        let mut watchdog = Self { alive: Arc::default(), probes: Vec::new() };
        watchdog
            .probe("a timer", || sleep(PROBE_INTERVAL).elapsed().saturating_sub(PROBE_INTERVAL));
        watchdog
    }

    /// Starts watching. All nodes must be running.
    pub fn start(cluster: &Cluster) -> Self {
        let mut watchdog = Self::of_timer();
        let file = File::create(cluster.dir().join("watchdog")).unwrap();
        watchdog.probe("a disk sync", move || {
            let started = sleep(WINDOW);
            file.write_all_at(b"x", 0).and_then(|()| file.sync_data()).unwrap();
            started.elapsed().saturating_sub(WINDOW)
        });
        for pid in cluster.ids().into_iter().map(|id| cluster.pid(id)) {
            let mut total = run_queue_time(pid);
            watchdog.probe("a node's threads", move || {
                sleep(WINDOW);
                let before = std::mem::replace(&mut total, run_queue_time(pid));
                total.saturating_sub(before)
            });
        }
        watchdog
    }

    /// Asserts `condition`. `stall_min` is how long the host must stall to cause the failure. Only
    /// after such a stall, a failure returns a reason for [`repeat`](super::repeat::repeat)
    /// instead.
    #[track_caller]
    pub fn assert(self, condition: bool, stall_min: Duration, failure: &str) -> Result<(), String> {
        drop(self.alive);
        let stall = self.probes.into_iter().map(|it| it.join().unwrap()).max().unwrap();
        if condition { Ok(()) } else { Err(excuse(stall, stall_min.max(STALL), failure)) }
    }

    fn probe(&mut self, what: &'static str, mut delay: impl FnMut() -> Duration + Send + 'static) {
        let alive = Arc::downgrade(&self.alive);
        let run = move || {
            let mut stall = || Some(delay()).filter(|it| *it >= STALL).unwrap_or_default();
            let mut total = stall();
            while alive.strong_count() > 0 {
                total += stall();
            }
            (total, what)
        };
        self.probes.push(thread::Builder::new().name("watchdog".into()).spawn(run).unwrap());
    }
}

/// Describes a failure that a stall explains, and panics if the stall is too short for that.
#[track_caller]
pub fn excuse((delay, what): (Duration, &str), stall_min: Duration, failure: &str) -> String {
    assert!(delay >= stall_min, "{failure}; the host stalled for {delay:?}, not {stall_min:?}");
    format!("the host delayed {what} by {delay:?}, and {failure}")
}

/// Sleeps, and returns when the sleep started.
fn sleep(duration: Duration) -> Instant {
    let started = now();
    thread::sleep(duration);
    started
}

/// Returns how long the threads that carry heartbeats have waited for a core, in total. Time in
/// which they compute or block does not count.
fn run_queue_time(pid: u32) -> Duration {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let waits = threads.filter_map(|thread| {
        let read = |name| fs::read_to_string(thread.path().join(name)).ok();
        read("comm").filter(|name| ["raft", "sockets", "async-io"].contains(&name.trim()))?;
        read("schedstat")?.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
    });
    waits.sum()
}
