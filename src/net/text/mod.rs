//! Text mode, for people with `nc`.
//!
//! It is read-only and responds from this node's own state, so it works without a quorum.

pub mod command;
pub mod lines;
mod local;
mod output;
pub mod responses;
pub mod session;
pub mod table;
mod why;
