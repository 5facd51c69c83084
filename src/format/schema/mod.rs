//! JSON Schemas for the OpenAPI description that `#[derive(JsonSchema)]` cannot produce.

mod options;
mod transforms;
mod values;

pub(crate) use options::{CronJob, add_lease_keys, job_options};
pub(crate) use transforms::{OmitNull, StripRustDetails, mark_keys_nullable, merge_variants};
pub(crate) use values::{Amounts, Base64, Duration, LeaseText, OneOrMany, Pairs};
