//! The queue state machine: commands and their outcomes, properties, scheduling and images.

#![expect(
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::wildcard_enum_match_arm,
    reason = "tests panic on anything unexpected, and one of them measures real time"
)]

mod cron_alerts;
mod crons;
mod formats;
mod jobs;
mod properties;
mod reads;
mod scheduler;
mod support;
mod tokens;
pub(super) mod workers;
