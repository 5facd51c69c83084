//! How the commands of the log change the state machine.

mod atomic_submit;
mod bulk;
mod change_feed;
pub(super) mod cron_outcomes;
mod crons;
pub mod cycle_search_cost;
mod dependencies;
pub(super) mod draining_workers;
pub(super) mod entry_jobs;
mod groups;
mod intake_and_progress;
pub(super) mod job_changes;
mod jobs;
mod leases;
mod prediction;
mod purge_preview;
mod queue_rules;
pub(crate) mod resources;
pub(super) mod results;
mod retention;
pub(super) mod retries;
mod retry_ordering;
pub(crate) mod stopping_attempts;
pub(crate) mod timeouts;
pub mod timers;
pub mod unique_keys;
pub(super) mod workers;
