//! One module per page, and the health checks that the overview and the cluster page share.

mod array;
pub(super) mod batch;
mod certificates;
pub(super) mod cluster;
pub(super) mod cron;
pub(super) mod cron_form;
pub(super) mod crons;
pub(super) mod failed;
mod health;
pub(super) mod job;
mod job_checkpoints;
pub(super) mod job_edit;
mod job_failures;
mod job_output;
mod job_relations;
mod job_signals;
pub(super) mod jobs;
pub(super) mod log;
pub(super) mod new_job;
pub(super) mod overview;
pub(super) mod queue;
pub(super) mod queues;
pub(super) mod tasks;
mod wait_reasons;
pub(super) mod workers;
pub(super) mod workflow;
