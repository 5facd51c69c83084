//! Tests of the state machine, which drive it through [`rig::Rig`].
//!
//! A test stays in the file of its module only if it needs that module's private items.

#![expect(
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::wildcard_enum_match_arm,
    reason = "tests panic on anything unexpected, and one of them measures real time"
)]

pub(super) mod builders;
mod calendar;
mod cron_alerts;
mod crons;
mod declarations;
mod formats;
mod jobs;
mod owners;
mod properties;
mod reads;
pub(super) mod rig;
mod scheduler;
mod size;
mod tokens;
mod workers;
