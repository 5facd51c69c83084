//! Detects other load on the machine, in which case an election does not indicate a bug.

use std::fs;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The CPU usage, in percent, above which timing is not checked.
const BUSY_PERCENT: u64 = 20;

/// A sleeping thread wakes up promptly even on busy cores. If it is this late, the host has
/// stalled, and a heartbeat was as late.
const STALL: Duration = Duration::from_millis(100);

const NAP: Duration = Duration::from_millis(10);

/// The CPU usage of other processes during a test, and the stalls of the host.
pub(crate) struct Machine {
    /// A reason to tolerate elections even on an idle machine.
    excuse: Option<&'static str>,
    /// The highest usage by other processes in any second. One busy second can cause an election.
    peak_percent: Arc<AtomicU64>,
    has_stalled: Arc<AtomicBool>,
}

/// Returns the busy ticks and the total ticks of all CPUs.
fn ticks() -> (u64, u64) {
    let stat = fs::read_to_string("/proc/stat").expect("Linux has it");
    let line = stat.lines().next().unwrap_or_default();
    let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let all = numbers.iter().sum();
    let idle: u64 = numbers.iter().skip(3).take(2).sum();
    (all - idle, all)
}

/// Returns the ticks of this process and its children, including children that have exited.
fn own_ticks() -> u64 {
    let me = std::process::id().to_string();
    let mut sum = 0;
    for entry in fs::read_dir("/proc").expect("Linux has it").flatten() {
        // The process may have exited in the meantime.
        let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        let Some((_, rest)) = stat.rsplit_once(')') else { continue };
        let words: Vec<&str> = rest.split_whitespace().collect();
        let is_me = entry.file_name().to_str() == Some(me.as_str());
        if is_me || words.get(1) == Some(&me.as_str()) {
            let times = words.iter().skip(11).take(if is_me { 4 } else { 2 });
            sum += times.filter_map(|word| word.parse::<u64>().ok()).sum::<u64>();
        }
    }
    sum
}

/// Measures the CPU usage of other processes for one second, in percent.
fn foreign_cpu_percent() -> u64 {
    let (before, own) = (ticks(), own_ticks());
    thread::sleep(Duration::from_secs(1));
    let (after, own) = (ticks(), own_ticks().saturating_sub(own));
    (after.0 - before.0).saturating_sub(own) * 100 / (after.1 - before.1).max(1)
}

impl Machine {
    /// Measures in the background until the result is dropped.
    pub(crate) fn monitored() -> Self {
        let peak_percent = Arc::new(AtomicU64::new(0));
        let peak = Arc::downgrade(&peak_percent);
        thread::spawn(move || {
            while let Some(peak) = peak.upgrade() {
                peak.fetch_max(foreign_cpu_percent(), Ordering::Relaxed);
            }
        });
        let has_stalled = Arc::new(AtomicBool::new(false));
        let stalled = Arc::downgrade(&has_stalled);
        thread::spawn(move || {
            let mut woke = Instant::now();
            while let Some(stalled) = stalled.upgrade() {
                thread::sleep(NAP);
                let before = std::mem::replace(&mut woke, Instant::now());
                stalled.fetch_or(woke - before >= NAP + STALL, Ordering::Relaxed);
            }
        });
        Self { excuse: None, peak_percent, has_stalled }
    }

    /// Tolerates every election, for the given reason.
    pub(crate) fn too_slow(excuse: &'static str) -> Self {
        Self { excuse: Some(excuse), peak_percent: Arc::default(), has_stalled: Arc::default() }
    }

    /// Returns whether there was no election. An election fails the test unless it is tolerated.
    pub(crate) fn had_no_election(&self, is_same_term: bool) -> bool {
        if is_same_term {
            return true;
        }
        let excuse = self.excuse.map_or_else(|| self.other_load(), str::to_owned);
        // The harness would hide the output of `println!` in a passing test.
        let told = writeln!(std::io::stderr(), "\nNOT PROVEN: there was an election; {excuse}\n");
        told.expect("standard error is there");
        false
    }

    /// Describes the other load that explains an election, and fails the test if there was none.
    fn other_load(&self) -> String {
        // During this second, the measurement that covers the election also completes.
        let percent = foreign_cpu_percent().max(self.peak_percent.load(Ordering::Relaxed));
        if self.has_stalled.load(Ordering::Relaxed) {
            return format!("the host stalled for {STALL:?} or longer. Run it again.");
        }
        assert!(
            percent > BUSY_PERCENT,
            "an election, and the machine had nothing else to do: {percent} %"
        );
        format!(
            "the machine was up to {percent} % busy with other things, so only losses and deaths \
             were looked for. Run it again on a quiet machine."
        )
    }
}
