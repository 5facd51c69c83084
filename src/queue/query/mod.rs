//! Read-only queries of the state machine.

mod assignments;
pub(crate) mod call_results;
mod children;
mod inputs;
pub mod list;
pub(crate) mod output;
mod record;
mod summaries;
pub mod why;
mod why_ahead;
mod why_arrays;
mod why_deadlock;
pub(crate) mod why_disk;
mod why_groups;
mod why_leases;
mod why_owners;
mod why_resources;
mod why_slots;
mod why_suspects;
pub(crate) mod workflow;
