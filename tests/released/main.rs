//! Data stored by earlier releases opens intact, and programs written against them keep working.

#![expect(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "tests panic on anything unexpected, and use real time and threads"
)]

#[path = "../support/mod.rs"]
pub mod support;

mod answers;
mod arguments;
mod directory;
mod floor;
mod frames;
mod logs;
mod names;
mod node;
mod stored;
mod table;
mod values;
