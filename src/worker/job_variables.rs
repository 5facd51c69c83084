//! The environment variables that tell a command its job's metadata and cron.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use crate::format::times;
use crate::jobs::cron::CronOrigin;
use crate::jobs::metadata::{Metadata, variable_suffix};

/// Metadata that also sets the variables that OpenTelemetry reads (W3C Trace Context).
const TRACE_CONTEXT: [&str; 2] = ["TRACEPARENT", "TRACESTATE"];

const META_PREFIX: &str = "RAFTQ_META_";
const CRON: &str = "RAFTQ_CRON";
const SLOT: &str = "RAFTQ_SLOT";
const FAILED_JOB: &str = "RAFTQ_FAILED_JOB";

/// Returns the variables of a job.
pub(super) fn of(meta: &Metadata, cron: Option<&CronOrigin>) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for (name, value) in meta.iter() {
        let suffix: String = variable_suffix(name).collect();
        variables.insert(format!("{META_PREFIX}{suffix}"), value.to_owned());
        if TRACE_CONTEXT.contains(&suffix.as_str()) {
            variables.insert(suffix, value.to_owned());
        }
    }
    if let Some(cron) = cron {
        variables.insert(CRON.to_owned(), cron.name.as_str().to_owned());
        variables.insert(SLOT.to_owned(), times::written(cron.slot_ms));
        variables.extend(cron.failed_job.map(|id| (FAILED_JOB.to_owned(), id.to_string())));
    }
    variables
}

/// Returns whether a variable describes one job. A worker may itself run inside a job, and its
/// commands must not inherit that job's values.
pub(super) fn is_job_specific(name: &OsStr) -> bool {
    [CRON, SLOT, FAILED_JOB].iter().any(|it| name == *it)
        || name.as_encoded_bytes().starts_with(META_PREFIX.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_of_a_job_are_not_inherited() {
        let meta: Metadata = [("user-id", "7")].into_iter().collect();
        let cron = CronOrigin {
            name: "nightly".parse().unwrap(),
            slot_ms: crate::types::Millis(0),
            failed_job: Some(crate::types::JobId([6; 16])),
        };
        let variables = of(&meta, Some(&cron));
        assert_eq!(variables.len(), 4);
        assert!(variables.keys().all(|name| is_job_specific(OsStr::new(name))));
        assert!(!is_job_specific(OsStr::new("RAFTQ_SLOTS")));
    }
}
