//! Raft consensus without I/O. [`core`] takes [`message`]s and ticks, and returns [`effects`].

mod apply;
mod bootstrap;
mod catch_up;
pub mod config;
pub mod configuration;
pub mod core;
mod durability;
pub mod effects;
mod election;
pub mod fingerprint;
mod flow;
mod follower;
mod healing;
mod log;
mod members;
pub mod message;
mod peer;
mod progress;
pub mod quorum;
mod read;
mod replication;
mod rng;
pub mod status;
mod transfer;

#[cfg(feature = "server")]
pub(crate) use catch_up::{Follower, PAUSED, Stage, UNLIMITED};
#[cfg(feature = "server")]
pub(crate) use flow::{METERED_TICKS, RateMeter};
#[cfg(feature = "server")]
pub(crate) use progress::ReceiveReport;

pub use crate::compat::raft::*;
