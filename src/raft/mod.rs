//! Consensus, sans-IO: one Raft group that takes messages and ticks and returns effects.
//!
//! `message` and `effects` are what comes in and goes out, `core` is the state and its calls.
//! `election`, `founding`, `follower`, `replication`, `read`, `transfer` and `healing` are what a node does in
//! its roles; `members` says who counts in them;
//! `log`, `durability` and `apply` are an entry's way from memory to disk to machine;
//! `peer`, `quorum`, `configuration`, `config`, `status` and `rng` are the parts they share;
//! `fingerprint` is what a checker compares of all that.

mod apply;
pub mod config;
pub mod configuration;
pub mod core;
mod durability;
pub mod effects;
mod election;
pub mod essence;
pub mod fingerprint;
mod follower;
mod founding;
mod healing;
mod log;
mod members;
pub mod message;
mod peer;
pub mod quorum;
mod read;
mod replication;
mod rng;
pub mod status;
mod transfer;
