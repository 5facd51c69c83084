//! Raft and the state machine combined, without a clock, a thread or a disk.
//!
//! [`core::Replica::turn`] takes the time and all new [`input::Input`]s. It returns an
//! [`input::Output`], whose effects must be carried out in order. A node's Raft thread and the
//! simulator run the same code.

pub(crate) mod access;
mod backlog;
pub mod capacity;
mod catch_up;
mod compaction;
pub mod core;
mod drafts;
mod health;
pub mod input;
pub mod leader;
pub mod log_clock;
pub mod membership;
mod outcomes;
pub mod payloads;
mod peers;
mod proposal_cache;
mod purge_log;
pub mod rates;
mod readiness;
pub mod reads;
mod requests;
mod responses;
mod status;
mod submits;
pub(crate) mod task_rates;
pub(crate) mod task_totals;
pub mod view;
pub mod waiters;

pub use crate::compat::replica::*;
