//! Workers, and what happens to their attempts when they stop or are lost.

pub(crate) mod leases;
mod registration;
mod stopping_slots;
mod suspects;
mod worker_controls;
