//! Wiring: a node's configuration, its threads, its start and its end.
//!
//! - `config`: what a node is told, checked;
//! - `backups`: those that it saves on a timetable;
//! - `certificates`: loading, reloading and expiry of its TLS certificates;
//! - `memory`: how much memory there is, and what is left of it;
//! - `place`: its id and address, and how it joins a cluster;
//! - `thread`: the Raft thread's loop;
//! - `turn_slot`: where it leaves its state, so that others can run a turn inline;
//! - `snapshots`, `host`, `outputs`: what the sockets and the built-in worker need of the rest;
//! - `repair`: scrubbing of stored data, and repair of what is damaged;
//! - `notify`: what a service manager is told;
//! - `process`: start, signals, stop; `stop`: why it ended by itself.

pub mod backups;
mod certificates;
mod command_credentials;
pub mod config;
mod files;
pub(crate) mod host;
pub mod memory;
mod notify;
mod outputs;
pub mod place;
pub(crate) mod prerequisites;
pub mod process;
mod repair;
pub(crate) mod snapshots;
pub mod stop;
mod thread;
mod turn_slot;
