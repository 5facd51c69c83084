//! Whether this machine was busy with other things before or during a test: then an election proves nothing.

use std::fs;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

/// Of a machine that is busier than this, in percent, no timing is asked.
const BUSY_PERCENT: u64 = 20;

/// What was seen before the test began, and where the counts stood then.
pub(crate) struct Machine {
    /// Why an election proves nothing, however idle the machine is.
    excuse: Option<&'static str>,
    busy_percent: u64,
    /// The most that others took in one second since, in percent: an election needs no more.
    peak_percent: Arc<AtomicU64>,
}

/// Ticks of all processors: those not idle, and all.
fn ticks() -> (u64, u64) {
    let stat = fs::read_to_string("/proc/stat").expect("Linux has it");
    let line = stat.lines().next().unwrap_or_default();
    let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let all = numbers.iter().sum();
    let idle: u64 = numbers.iter().skip(3).take(2).sum();
    (all - idle, all)
}

/// Ticks of this process and of its children, those that have ended too.
fn own_ticks() -> u64 {
    let me = std::process::id().to_string();
    let mut sum = 0;
    for entry in fs::read_dir("/proc").expect("Linux has it").flatten() {
        // It may end while it is looked at.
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

/// Returns what others took of the processors within a second, in percent.
fn taken_percent() -> u64 {
    let (before, own) = (ticks(), own_ticks());
    thread::sleep(Duration::from_secs(1));
    let (after, own) = (ticks(), own_ticks().saturating_sub(own));
    (after.0 - before.0).saturating_sub(own) * 100 / (after.1 - before.1).max(1)
}

impl Machine {
    /// Watches the processors for a second, and goes on for as long as this value is kept.
    pub(crate) fn watched() -> Self {
        let busy_percent = taken_percent();
        let peak_percent = Arc::new(AtomicU64::new(0));
        let peak = Arc::downgrade(&peak_percent);
        thread::spawn(move || {
            while let Some(peak) = peak.upgrade() {
                peak.fetch_max(taken_percent(), Ordering::Relaxed);
            }
        });
        Self { excuse: None, busy_percent, peak_percent }
    }

    /// Judges no election at all, and says why.
    pub(crate) fn too_slow(excuse: &'static str) -> Self {
        Self { excuse: Some(excuse), busy_percent: 0, peak_percent: Arc::default() }
    }

    /// Fails the test for an election, unless the machine had no time for anybody anyhow; returns whether
    /// there was none.
    pub(crate) fn elected_nobody(&self, is_same_term: bool) -> bool {
        let taken_percent = self.peak_percent.load(Ordering::Relaxed);
        if let Some(excuse) = self.excuse.filter(|_| !is_same_term) {
            let told =
                writeln!(std::io::stderr(), "\nNOT PROVEN: there was an election; {excuse}\n");
            told.expect("standard error is there");
            return false;
        }
        if !is_same_term && self.busy_percent.max(taken_percent) > BUSY_PERCENT {
            // Not by `println!`: a test that ends well keeps that to itself.
            let told = writeln!(
                std::io::stderr(),
                "\nNOT PROVEN: there was an election, on a machine that was {} % busy before the test \
                 began, and up to {taken_percent} % busy with other things while it ran; only losses and deaths \
                 were looked for. Run it again on a quiet machine.\n",
                self.busy_percent
            );
            told.expect("standard error is there");
            return false;
        }
        assert!(
            is_same_term,
            "an election, and the machine had nothing else to do: {taken_percent} %"
        );
        true
    }
}
