//! The environment variables that tell a command its job's metadata, cron and resources.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use crate::format::times;
use crate::jobs::cron::CronOrigin;
use crate::jobs::metadata::{Metadata, env_var_suffix};
use crate::jobs::resources::{GPU, Resources};
use crate::worker::proc::ENV_IS_CHILD;

/// Metadata that also sets the variables that OpenTelemetry reads (W3C Trace Context, Baggage).
const TRACE_CONTEXT: [&str; 3] = ["TRACEPARENT", "TRACESTATE", "BAGGAGE"];

pub(super) const CUDA: &str = "CUDA_VISIBLE_DEVICES";
pub(super) const CUDA_ORDER: &str = "CUDA_DEVICE_ORDER";

/// AMD's runtime prefers this variable to CUDA's, and may take an empty one for unset.
pub(super) const HIP: &str = "HIP_VISIBLE_DEVICES";

const META_PREFIX: &str = "RAFTQ_META_";
const RESOURCE_PREFIX: &str = "RAFTQ_RESOURCE_";
const SLOTS: &str = "RAFTQ_SLOTS";
const CRON: &str = "RAFTQ_CRON";
const SLOT: &str = "RAFTQ_SLOT";
const FAILED_JOB: &str = "RAFTQ_FAILED_JOB";

/// A node adds these to a job's own variables, which may already be at their limit.
pub(super) const CREDENTIALS: [&str; 2] = ["RAFTQ_JOB_TOKEN", "RAFTQ_JOB_ADDR"];

/// Returns the variables of a job.
pub(super) fn metadata_and_cron_variables(
    meta: &Metadata,
    cron: Option<&CronOrigin>,
) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for (name, value) in meta.iter() {
        let suffix: String = env_var_suffix(name).collect();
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

/// Returns the variables for what an attempt has received.
pub(super) fn for_granted_resources(
    slots: Option<u32>,
    resources: &Resources,
) -> Vec<(String, String)> {
    let variable = |name: &str| format!("{RESOURCE_PREFIX}{}", name.to_ascii_uppercase());
    let mut variables: Vec<_> =
        resources.iter().map(|(name, it)| (variable(name), it.to_string())).collect();
    variables.push((SLOTS.into(), slots.unwrap_or(1).to_string()));
    // CUDA rejects a list that has a device twice.
    let mut gpus: Vec<&str> = Vec::new();
    for device in resources.get(GPU).into_iter().flat_map(|it| it.devices()) {
        if !gpus.contains(&device.as_str()) {
            gpus.push(device);
        }
    }
    variables.extend((!gpus.is_empty()).then(|| (CUDA.into(), gpus.join(","))));
    variables
}

/// Hides a worker's GPUs from a command that has received none.
pub(super) fn hide_ungranted_gpus(variables: &mut BTreeMap<String, String>, offered: &Resources) {
    if offered.get(GPU).is_some_and(|it| !it.devices().is_empty()) && !variables.contains_key(CUDA)
    {
        variables.extend([(CUDA.into(), String::new()), (HIP.into(), "-1".into())]);
    }
}

/// Returns the slots that [`for_granted_resources`] has recorded.
pub(super) fn slots_of(variables: &BTreeMap<String, String>) -> u32 {
    variables.get(SLOTS).and_then(|slots| slots.parse().ok()).unwrap_or(1)
}

/// Returns whether a variable says what an attempt has received. A job's own variable must not
/// override it, or two jobs could use one device.
pub(super) fn is_resource_grant_variable(name: &str) -> bool {
    name == CUDA || name == HIP || name.starts_with(RESOURCE_PREFIX)
}

/// Returns whether a variable describes one job. A worker may itself run inside a job, and its
/// commands must not inherit that job's values.
pub(super) fn is_job_specific(name: &OsStr) -> bool {
    [CRON, SLOT, FAILED_JOB, ENV_IS_CHILD].iter().any(|it| name == *it)
        || [META_PREFIX, RESOURCE_PREFIX]
            .iter()
            .any(|it| name.as_encoded_bytes().starts_with(it.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_and_cron_variables_are_classified_as_job_specific() {
        let meta: Metadata = [("user-id", "7")].into_iter().collect();
        let cron = CronOrigin {
            name: "nightly".parse().unwrap(),
            slot_ms: crate::types::Millis(0),
            failed_job: Some(crate::types::JobId([6; 16])),
        };
        let variables = metadata_and_cron_variables(&meta, Some(&cron));
        assert_eq!(variables.len(), 4);
        assert!(variables.keys().all(|name| is_job_specific(OsStr::new(name))));
        assert!(!is_job_specific(OsStr::new("RAFTQ_SLOTS")));
    }

    #[test]
    fn baggage_metadata_sets_the_opentelemetry_variable() {
        let meta: Metadata = [("baggage", "tenant=ada")].into_iter().collect();
        assert_eq!(metadata_and_cron_variables(&meta, None)["BAGGAGE"], "tenant=ada");
    }
}
