//! Parses the `lease` option, and describes the lease of a running attempt.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::format::number::Number;
use crate::format::values;
use crate::jobs::job::record::RunningLease;
use crate::jobs::lease::{Lease, LeaseView};
use crate::types::WorkerId;

/// Parses `auto` or a duration.
pub(crate) fn parse(text: &str) -> Result<Lease, String> {
    if text.trim().eq_ignore_ascii_case("auto") {
        return Ok(Lease::Auto);
    }
    let duration = values::duration(text).map_err(|why| format!("{why}; or write auto"))?;
    let lease = Lease::Fixed(values::whole_ms(duration));
    lease.fault().map_or(Ok(lease), Err)
}

/// Counts the detached attempts of each worker that has any. Detached attempts must come first.
pub(crate) fn count_detached_by_worker(
    leases: impl Iterator<Item = LeaseView>,
) -> BTreeMap<WorkerId, u32> {
    let mut counts = BTreeMap::new();
    for lease in leases.take_while(|it| it.detached_ms.is_some()) {
        *counts.entry(lease.worker).or_default() += 1;
    }
    counts
}

/// The lease of a running attempt.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[schemars(rename = "JobLease")]
pub(crate) struct AttemptLeaseShape {
    /// How long the attempt may run without contact with a leader.
    lease_ms: Number,
    /// The job should have a longer lease, but its worker does not support one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    worker_too_old: bool,
    /// When the worker was found to be out of contact, if it still is.
    #[serde(skip_serializing_if = "Option::is_none")]
    detached_ms: Option<Number>,
    /// The earliest time at which the attempt expires, unless the worker returns.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<Number>,
}

impl From<RunningLease> for AttemptLeaseShape {
    fn from(lease: RunningLease) -> Self {
        Self {
            lease_ms: Number(lease.lease_ms),
            worker_too_old: lease.worker_too_old,
            detached_ms: lease.detached_ms.map(|at| Number(at.0)),
            expires_ms: lease.expires_ms.map(|at| Number(at.0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_auto_or_from_three_seconds_to_a_day() {
        assert_eq!(parse("auto"), Ok(Lease::Auto));
        assert_eq!(parse("3s"), Ok(Lease::Fixed(3000)));
        assert_eq!(parse("24h"), Ok(Lease::Fixed(86_400_000)));
        for invalid in ["2999ms", "86400001ms", "0s", "-5s", "10", "none", ""] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
