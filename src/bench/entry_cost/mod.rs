//! Checks that each command's most expensive log entry stays within a work limit.
//!
//! A node does nothing else while it applies an entry. Each row of the table is one test case. A
//! test case prepares a queue and starts a replica without disk or sockets. It sends the request
//! that creates the entry, and runs turns until the replica is idle. The most expensive turn
//! determines the entry's cost. Cost is counted in the steps of `queue::steps`.
//!
//! To measure CPU time with a larger queue (`RAFTQ_ENTRY_ROWS` selects rows):
//!
//! ```text
//! RAFTQ_ENTRY_JOBS=100000 cargo test --release --locked --lib entry_cost -- --nocapture
//! ```

mod calls;
mod node;
mod rows;
mod sharing;
mod tests;
