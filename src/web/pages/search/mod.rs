//! Finds, counts and classifies jobs for the pages. Every scan is bounded.

mod failing_cron;
pub(crate) mod failure;
mod filter;
mod outline;
mod scan;
mod stalled;
mod state;
mod text;

pub(crate) use self::failing_cron::CronFailure;
pub(crate) use self::filter::{FILTER_NAMES, QueryParams, Search};
pub(crate) use self::outline::{Node, layout_workflow_nodes, urgency_sort_key};
pub(crate) use self::scan::{Budget, ScanResult, find_matching_jobs_near_id};
pub(crate) use self::stalled::{StalledJobs, is_blocked_by_failed_input};
pub(crate) use self::state::{Count, StateCounts, find_queue, ready_since};
pub(crate) use crate::jobs::filter::State;
