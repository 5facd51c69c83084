//! JSON Schemas for the OpenAPI description that `#[derive(JsonSchema)]` cannot produce.

mod options;
mod transforms;
mod values;

pub(crate) use options::{CronJob, add_lease_keys, job_options_schema};
pub(crate) use transforms::{
    OmitNull, StripRustDetails, exempt_from_omit_null, merge_variants_into_object,
};
pub(crate) use values::{Amounts, Base64, Duration, LeaseText, OneOrMany, Pairs};
