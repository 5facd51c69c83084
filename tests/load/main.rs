//! Tests that saturate or measure the machine. Each test first reserves the machine, or a part of
//! it, through [`exclusive`], so at most three tests load the machine at a time.

#![expect(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "tests panic on anything unexpected, and use real time and threads"
)]

#[path = "../support/mod.rs"]
pub mod support;

mod bench;
mod bulk_changes;
mod catching_up;
mod exclusive;
mod hostile;
mod limit;
mod machine;
mod net;
mod overload;
mod oversized;
mod reassignment;
mod trial;
