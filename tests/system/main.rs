//! Tests with real processes and sockets. They spend most of their time waiting, and run
//! concurrently.
//!
//! Tests start in alphabetical order. The modules that wait longest, `abandoned_healing` and
//! `job_workers`, must not come last, or the run ends with idle cores.

#![expect(
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "tests panic on anything unexpected, and use real time and threads"
)]

#[path = "../support/mod.rs"]
pub mod support;

mod abandoned_healing;
mod access;
mod certificates;
mod cli;
mod client;
mod cluster;
mod isolation;
mod job_workers;
mod limits;
mod net;
mod repeats;
mod web;
