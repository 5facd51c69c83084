//! Finds, counts and classifies jobs for the pages. Every scan is bounded.

pub(crate) mod failure;
mod filter;
mod scan;
mod state;

pub(crate) use self::filter::{FILTER_NAMES, JobFilter, Terms};
pub(crate) use self::scan::{Budget, Found, related};
pub(crate) use self::state::{State, StateCounts, find_queue, ready_since};
