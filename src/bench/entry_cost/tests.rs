//! The worst entry of each command, and the longest turn that it costs: one row each. As a test it holds that the
//! leader takes all of them; to measure, say how many jobs there are, and build it optimised:
//!
//! ```text
//! RAFTQ_ENTRY_JOBS=100000 cargo test --release --locked --test entries -- --nocapture
//! ```
//!
//! One replica, without disk or socket, starts from a queue made for the row and is asked for the entry; what counts is
//! the longest of its turns from there on until nothing is left to do, in time of the processor. `RAFTQ_ENTRY_ROWS` names those to take.

#![expect(clippy::unwrap_used, reason = "a test that meets the unexpected fails there")]

#[path = "entries/node.rs"]
mod node;
#[path = "entries/rows.rs"]
mod rows;

use std::time::Duration;

/// Jobs there are, unless told otherwise.
const JOBS: u64 = 2_000;

#[test]
fn worst_entry_of_each_command_is_taken() {
    let jobs = std::env::var("RAFTQ_ENTRY_JOBS").map_or(JOBS, |it| it.parse().expect("a number"));
    let wanted = std::env::var("RAFTQ_ENTRY_ROWS").unwrap_or_default();
    println!("{:<22} {:>12}  WORST ENTRY, WITH {jobs} JOBS", "COMMAND", "LONGEST TURN");
    for (command, what, row) in rows::ROWS {
        if !command.contains(&wanted) && !what.contains(&wanted) {
            continue;
        }
        let longest: Duration = row(jobs);
        println!("{command:<22} {:>9.1} ms  {what}", longest.as_secs_f64() * 1000.0);
    }
}
