//! Tests that start no process and open no socket.
//!
//! Do not start a process here: between fork and exec, a child holds every open file of its
//! parent, including the locks of the data directories in other tests.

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

mod architecture;
mod cli_parsing;
mod client_core;
mod corpus;
mod encodings;
mod linear;
mod manual;
mod memory;
mod message_text;
mod payloads;
mod raft;
mod replica;
#[path = "../../src/queue/tests/size.rs"]
mod size;
mod storage;
mod wire;
