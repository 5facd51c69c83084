//! Input parsing and output formatting for the command line, the HTTP API and the web UI.

pub mod catch_up;
pub mod change;
pub mod cron;
pub mod crontab;
pub mod display;
pub(crate) mod fields;
pub(crate) mod input_limits;
pub mod job_options;
pub mod job_references;
pub mod json;
pub(crate) mod lease;
pub mod metadata;
mod natural_time;
pub mod new_job;
pub mod number;
pub mod queue_rules;
pub(crate) mod raw_json;
pub(crate) mod resources;
pub mod schedule;
pub(crate) mod schema;
pub(crate) mod shapes;
pub mod ticket;
pub mod timeline;
pub mod times;
pub mod values;
pub mod variable;
pub mod why;
