//! The deterministic simulator: real replicas and storage on a virtual network, disk and clock.
//!
//! The simulator runs in one thread, and the same seed gives the same history.
//!
//! The [`world`] module runs the [`cluster`] and the [`actors`] outside it, and injects [`faults`].
//! The [`checks`] module runs after every step. At the end, the [`history`] module checks
//! linearizability. The `hosts` module then runs a cluster under a condition that does not end,
//! `links` runs one on bad links, and `scenarios` runs workloads that lead to rare situations.

pub mod actors;
pub mod checks;
pub mod cluster;
mod event;
mod fault_injection;
pub mod faults;
pub mod history;
mod hosts;
mod links;
pub mod runner;
mod scenarios;
mod settings;
pub mod shrink;
mod submitter;
pub(crate) mod trials;
pub mod violation;
pub mod world;
