//! The environment variables that tell a command its job's metadata and cron.

use std::collections::BTreeMap;

use crate::format::times;
use crate::jobs::cron::CronOrigin;
use crate::jobs::metadata::{Metadata, variable_suffix};

/// Metadata that also sets the variables that OpenTelemetry reads (W3C Trace Context).
const TRACE_CONTEXT: [&str; 2] = ["TRACEPARENT", "TRACESTATE"];

/// Adds the variables to `env`. A variable that the job sets itself keeps its value.
pub(super) fn add(env: &mut BTreeMap<String, String>, meta: &Metadata, cron: Option<&CronOrigin>) {
    let mut set = |name: &str, value: &str| {
        env.entry(name.into()).or_insert_with(|| value.into());
    };
    for (name, value) in meta.iter() {
        let suffix: String = variable_suffix(name).collect();
        set(&format!("RAFTQ_META_{suffix}"), value);
        if TRACE_CONTEXT.contains(&suffix.as_str()) {
            set(&suffix, value);
        }
    }
    if let Some(cron) = cron {
        set("RAFTQ_CRON", cron.name.as_str());
        set("RAFTQ_SLOT", &times::written(cron.slot_ms));
        cron.failed_job.iter().for_each(|id| set("RAFTQ_FAILED_JOB", &id.to_string()));
    }
}
