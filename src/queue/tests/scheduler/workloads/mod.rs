//! Tests the policy of sharing on generated workloads, and keeps a record of what it achieves.
//!
//! ```sh
//! cargo test --lib workloads:: -- --nocapture    # the sample
//! RAFTQ_TEST_FULL_SIZE=1 ...                     # all, also under the rules of earlier releases
//! RAFTQ_TEST_RECORD=1 ...                        # rewrites that size's averages in recorded.txt
//! RAFTQ_TEST_SEED=7 ...                          # describes one workload under each rule
//! ```

mod generate;
mod report;
mod run;

use std::{env, fs};

use crate::queue::tests::scheduler::workloads::report::Report;
use crate::queue::tests::size::sample_or_full;
use crate::seeded_bugs::{Bug, enable_bug_from_env};

const RECORDED: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/src/queue/tests/scheduler/workloads/recorded.txt");

/// The number of workloads at full size.
const WORKLOADS: u64 = 240;

/// By how many percent an average may be worse than its record.
const LOSS_PERCENT_MAX: f64 = 1.0;

const OLDER_RULES: [(&str, &[Bug]); 2] = [
    ("0.7.0", &[Bug::SmallerJobTakesReservation, Bug::DevicesBeforeJobCounts]),
    ("0.6.0", &[Bug::ShareIgnoresDevices, Bug::EndlessTakeovers]),
];

#[derive(Clone, Copy)]
struct Averages {
    gpu_use: f64,
    slot_use: f64,
    longest_wait_s: f64,
}

impl Averages {
    fn of(reports: &[Report]) -> Self {
        let mean = |value: fn(&Report) -> Option<f64>| {
            let all: Vec<_> = reports.iter().filter_map(value).collect();
            all.iter().sum::<f64>() / all.len() as f64
        };
        Self {
            gpu_use: mean(Report::gpu_use),
            slot_use: mean(Report::slot_use),
            longest_wait_s: mean(|it| Some(it.longest_wait_ms() as f64 / 1000.0)),
        }
    }

    fn row(self) -> String {
        format!("{:.1} {:.1} {:.1}", self.gpu_use, self.slot_use, self.longest_wait_s)
    }

    /// Describes each average that is worse than in the recorded row.
    fn losses(self, key: &str) -> Vec<String> {
        let [gpu_use, slot_use, wait_s]: [f64; 3] = recorded::<f64>(key).try_into().unwrap();
        let all = [
            ("use of GPUs", self.gpu_use, gpu_use, -1.0),
            ("use of slots", self.slot_use, slot_use, -1.0),
            ("longest wait", self.longest_wait_s, wait_s, 1.0),
        ];
        let worse = all
            .into_iter()
            .filter(|(_, now, then, sign)| sign * (now / then - 1.0) * 100.0 > LOSS_PERCENT_MAX);
        worse
            .map(|(name, now, then, _)| format!("the mean {name} is {now:.1}, not {then}"))
            .collect()
    }
}

/// Returns the numbers in the recorded rows with this key.
fn recorded<T: std::str::FromStr<Err: std::fmt::Debug>>(key: &str) -> Vec<T> {
    let text = fs::read_to_string(RECORDED).unwrap();
    let rows = text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
    rows.flat_map(str::split_whitespace).map(|it| it.parse().unwrap()).collect()
}

fn record(key: &str, row: &str) {
    let rewrite = |line: &str| match line.split_once(':') {
        Some((name, _)) if name == key => format!("{key}: {row}\n"),
        _ => format!("{line}\n"),
    };
    let text: String = fs::read_to_string(RECORDED).unwrap().lines().map(rewrite).collect();
    fs::write(RECORDED, text).unwrap();
}

/// Describes the violations of bounds, and the known exceptions that have none any more.
fn unexpected_results(reports: &[Report]) -> Vec<String> {
    let (exceptions, mut found) = (recorded::<u64>("exceptions"), Vec::new());
    for report in reports {
        let (seed, violations) = (report.workload.seed, report.violations());
        let described = violations.iter().map(|it| format!("workload {seed}: {it}"));
        if !exceptions.contains(&seed) {
            found.extend(described);
        } else if violations.is_empty() {
            found.push(format!("workload {seed} is within the bounds: remove its exception"));
        } else {
            described.for_each(|it| println!("known exception: {it}"));
        }
    }
    found
}

/// Prints the averages and the outliers of the same workloads under older rules.
fn print_differences(reports: &[Report], older: &[Report], name: &str) {
    for (new, old) in reports.iter().zip(older) {
        let seed = new.workload.seed;
        old.violations().iter().for_each(|it| println!("under {name}, workload {seed}: {it}"));
        if new.longest_wait_ms() >= 2 * old.longest_wait_ms().max(1) {
            println!("a wait has doubled since {name}:\n  now  {new}\n  then {old}");
        }
        if new.gpu_use().zip(old.gpu_use()).is_some_and(|(new, old)| (new - old).abs() >= 10.0) {
            println!("the use of GPUs has changed since {name}:\n  now  {new}\n  then {old}");
        }
    }
    let [now, then] = [reports, older].map(|it| Averages::of(it).row());
    println!("averages: {then} under {name}, and {now} today");
}

fn describe(seed: u64) {
    for (name, bugs) in [("today", &[][..])].into_iter().chain(OLDER_RULES) {
        let report = Report::new(seed, bugs);
        println!("{name}: {report}\n{}", report.details());
    }
}

#[test]
fn owners_share_generated_workloads_within_the_bounds() {
    enable_bug_from_env();
    if let Ok(seed) = env::var("RAFTQ_TEST_SEED") {
        describe(seed.parse().unwrap());
    }
    let (key, seeds) = sample_or_full(
        ("sample averages", recorded::<u64>("sample")),
        ("full averages", (1..=WORKLOADS).collect()),
    );
    let reports: Vec<_> = seeds.into_iter().map(|seed| Report::new(seed, &[])).collect();
    reports.iter().for_each(|report| println!("{report}"));
    let averages = Averages::of(&reports);
    if env::var_os("RAFTQ_TEST_RECORD").is_some() {
        record(key, &averages.row());
    }
    let mut failures = unexpected_results(&reports);
    failures.extend(averages.losses(key));
    let mut summary =
        format!("{} workloads use {:.1}% of the GPUs", reports.len(), averages.gpu_use);
    for (name, bugs) in sample_or_full(&[][..], &OLDER_RULES) {
        let older: Vec<_> = reports.iter().map(|it| Report::new(it.workload.seed, bugs)).collect();
        print_differences(&reports, &older, name);
        let older_use = Averages::of(&older).gpu_use;
        summary += &format!("; {name}: {older_use:.1}%");
        // A rule can keep the GPUs busy by starving a job, so the other workloads are compared too.
        let pairs = reports.iter().zip(&older).filter(|(_, old)| old.violations().is_empty());
        let uses = pairs.filter_map(|(new, old)| new.gpu_use().zip(old.gpu_use()));
        let gains: Vec<_> = uses.map(|(new, old)| new - old).collect();
        let gain = gains.iter().sum::<f64>() / gains.len() as f64;
        summary += &format!(" ({gain:+.1} today, in the {} within the bounds)", gains.len());
        if averages.gpu_use < older_use || gain < 0.0 {
            failures.push(format!("the rules of {name} use more of the GPUs"));
        }
    }
    println!("{summary}");
    // scripts/check/planted.sh looks for this word.
    failures.iter().for_each(|it| println!("BROKEN: {it}"));
    assert!(failures.is_empty(), "{} checks have failed", failures.len());
}
