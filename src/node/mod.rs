//! A running node: its configuration, its threads, its startup and its shutdown.

pub mod backups;
mod certificates;
mod command_credentials;
pub mod config;
pub(crate) mod container;
pub mod fatal_errors;
pub(crate) mod file_limit;
mod job_output;
pub(crate) mod journal;
pub mod membership;
pub mod memory;
pub(crate) mod prerequisites;
pub mod process;
mod raft_thread;
mod relay;
mod repair;
pub(crate) mod snapshots;
pub(crate) mod systemd;
pub(crate) mod worker_host;
