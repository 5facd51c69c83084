//! Workers, and what happens to their attempts when they stop or are lost.

mod leases;
mod options;
mod registration;
mod stopping_slots;
mod suspects;
mod worker_controls;
