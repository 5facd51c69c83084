//! Runs every row, prints its cost and checks its bound.

use super::rows::ROWS;

/// The number of jobs in the queue. The bounds of the rows assume this number.
const JOBS: u64 = 2_000;

#[test]
fn worst_case_log_entries_stay_within_their_step_limits() {
    let jobs = std::env::var("RAFTQ_ENTRY_JOBS").map_or(JOBS, |it| it.parse().expect("a number"));
    let wanted = std::env::var("RAFTQ_ENTRY_ROWS").unwrap_or_default();
    println!("{:<22} {:>12} {:>9}  WORST ENTRY, WITH {jobs} JOBS", "COMMAND", "CPU", "STEPS");
    let mut excesses = Vec::new();
    for (command, what, row, steps_max) in ROWS {
        if !command.contains(&wanted) && !what.contains(&wanted) {
            continue;
        }
        let cost = row(jobs);
        let cpu_ms = cost.cpu.as_secs_f64() * 1000.0;
        println!("{command:<22} {cpu_ms:>9.1} ms {:>9}  {what}", cost.steps);
        if jobs == JOBS && cost.steps > steps_max {
            excesses.push(format!("{command} ({what}): {} steps, limit {steps_max}", cost.steps));
        }
    }
    assert!(excesses.is_empty(), "{}", excesses.join("\n"));
}
