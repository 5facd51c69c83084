//! Writes the state machine as snapshot records, and restores it from those records.

mod calls;
mod checkpoints;
pub mod consistency;
mod groups;
pub mod image;
mod leases;
pub mod rebase;
mod resources;
pub mod restore;
mod restore_job;
mod results;
mod signals;
