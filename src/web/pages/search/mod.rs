//! Finds, counts and classifies jobs for the pages. Every scan is bounded.

mod failing_cron;
pub(crate) mod failure;
mod filter;
mod scan;
mod state;

pub(crate) use self::failing_cron::Failing;
pub(crate) use self::filter::{FILTER_NAMES, JobFilter, Terms};
pub(crate) use self::scan::{Budget, Found, related};
pub(crate) use self::state::{State, StateCounts, find_queue, ready_since};
