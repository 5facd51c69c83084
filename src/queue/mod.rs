//! The replicated state machine. [`machine`] holds the state, and [`apply`] changes it.
//!
//! Nothing in this module reads a clock or draws a random number, and results depend only on the
//! order of the input.

pub mod apply;
pub(crate) mod calendar;
mod checkpoints;
pub mod codec;
mod codec_fast_path;
pub mod constraints;
pub mod cron_slots;
pub mod digest;
pub(crate) mod ended_work;
pub mod index;
pub mod job;
pub mod job_extra;
pub mod kept_output;
pub mod machine;
mod memo;
pub mod payload_store;
pub mod query;
pub mod queues;
pub mod scheduler;
pub mod snapshot;
#[cfg(test)]
pub(crate) mod step_counter;
pub(crate) mod task_counts;
#[cfg(test)]
mod tests;
pub mod tokens;

pub use crate::compat::queue::*;
