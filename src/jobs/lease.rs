//! Leases: how long an attempt may run while its worker has no contact with a leader.

use std::fmt;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::jobs::duration::format_ms;
use crate::jobs::job::owners::CommandAccount;
use crate::jobs::resources::{Resources, Selection};
use crate::msgpack::unpack::list;
use crate::types::{Fence, JobId, Millis, QueueName, WorkerId};

/// The lease of an ordinary attempt. A worker is also declared lost after this long.
pub(crate) const LEASE_MS_MIN: u64 = 3000;

pub(crate) const LEASE_MS_MAX: u64 = 24 * 3_600_000;

/// An automatic lease grows to each of these lengths once the attempt has run for that long. The
/// wait for a dead host therefore never exceeds the work that the lease protects.
#[cfg(feature = "server")]
const AUTO_STEPS_MS: [u64; 2] = [30_000, 300_000];

/// An at-most-once job starts at the last step, because a short lease only buys a quick restart.
#[cfg(feature = "server")]
pub(crate) const AUTO_AT_MOST_ONCE_MS: u64 = 300_000;

/// A worker stops an attempt this long before its lease ends, because stopping takes time.
const STOP_MARGIN_MS: u64 = 500;

/// A long lease ends a hundredth earlier on the worker, in case the worker's clock is slow.
const DRIFT_DIVISOR: u64 = 100;

/// Maximum attempts in a registration's `kept`, in a list of leases, and that one entry forgets.
/// A worker has at most as many slots.
pub(crate) const ATTEMPTS_MAX: usize = 4096;

/// How long an attempt may run while its worker has no contact with a leader. If the worker's host
/// dies, the job also waits this long before it runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lease {
    /// 3 s at first, 30 s once the attempt has run for 30 s, and 5 min after 5 min. From cluster
    /// level 9 on, an at-most-once job has 5 min from the start.
    Auto,
    /// This many milliseconds, from 3 s to 24 h.
    Fixed(u64),
}

impl Lease {
    /// The lease of a cluster that has set no other default.
    #[cfg(feature = "server")]
    pub(crate) const SHORTEST: Self = Self::Fixed(LEASE_MS_MIN);

    /// Returns an error message if the lease is out of range.
    #[must_use]
    pub fn fault(self) -> Option<String> {
        match self {
            Self::Auto | Self::Fixed(LEASE_MS_MIN..=LEASE_MS_MAX) => None,
            Self::Fixed(_) => {
                Some(format!("a lease of {self} is out of range: use 3s to 24h, or auto"))
            }
        }
    }

    /// Returns the length of the lease for an attempt that has run for `age_ms`.
    #[cfg(feature = "server")]
    pub(crate) fn length_ms(self, age_ms: u64) -> u64 {
        match self {
            Self::Auto => {
                AUTO_STEPS_MS.into_iter().rfind(|step| *step <= age_ms).unwrap_or(LEASE_MS_MIN)
            }
            Self::Fixed(ms) => ms,
        }
    }
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Fixed(ms) => f.write_str(&format_ms(*ms)),
        }
    }
}

/// Written as the text `auto`, or as a number of milliseconds.
impl Serialize for Lease {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Auto => serializer.serialize_str("auto"),
            Self::Fixed(ms) => serializer.serialize_u64(*ms),
        }
    }
}

impl<'de> Deserialize<'de> for Lease {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AutoOrMillis;
        impl Visitor<'_> for AutoOrMillis {
            type Value = Lease;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("`auto` or a number of milliseconds")
            }

            fn visit_u64<E: Error>(self, ms: u64) -> Result<Lease, E> {
                Ok(Lease::Fixed(ms))
            }

            fn visit_i64<E: Error>(self, ms: i64) -> Result<Lease, E> {
                u64::try_from(ms).map(Lease::Fixed).map_err(E::custom)
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Lease, E> {
                let error = || E::custom("a lease is `auto` or a number of milliseconds");
                (text == "auto").then_some(Lease::Auto).ok_or_else(error)
            }
        }
        deserializer.deserialize_any(AutoOrMillis)
    }
}

/// Returns when a worker asks an attempt to stop, and when it kills the attempt. Both times are
/// counted from the sending of the last acknowledged heartbeat (`wire-spec.md` §12).
pub(crate) fn stop_and_kill_offsets_ms(lease_ms: u64, kill_after_ms: u64) -> (u64, u64) {
    let earliest_ms = LEASE_MS_MIN - STOP_MARGIN_MS;
    let kill_ms =
        lease_ms.saturating_sub(STOP_MARGIN_MS + lease_ms / DRIFT_DIVISOR).max(earliest_ms);
    (kill_ms.saturating_sub(kill_after_ms.min(lease_ms / 2)).max(earliest_ms), kill_ms)
}

/// The random secret with which a worker process proves that it received an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ProcessSecret(#[serde(with = "serde_bytes")] pub(crate) [u8; 16]);

impl fmt::Debug for ProcessSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProcessSecret(..)")
    }
}

/// The hash of a [`ProcessSecret`], which is all that the cluster stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ProcessId(#[serde(with = "serde_bytes")] pub(crate) [u8; 16]);

/// The part of a registration that declares support for leases, and the worker's resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub(crate) secret: ProcessSecret,
    /// Every other attempt that was received under this secret has stopped.
    pub(crate) kept: Vec<(JobId, Fence)>,
    pub(crate) resources: Resources,
    pub(crate) selection: Box<Selection>,
    pub(crate) account: Option<Box<CommandAccount>>,
    /// The registration is repeated only to declare `account`.
    pub(crate) needs_account: bool,
}

/// A [`Process`] as the log stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "StoredClaim")]
pub struct ProcessClaim {
    pub(crate) id: ProcessId,
    #[serde(deserialize_with = "list")]
    pub(crate) kept: Vec<(JobId, Fence)>,
    #[serde(default)]
    pub(crate) resources: Resources,
    #[serde(default)]
    pub(crate) selection: Selection,
    #[serde(default)]
    pub(crate) account: Option<Box<CommandAccount>>,
}

/// A record is an array, which can omit only its last fields.
#[derive(Serialize)]
struct StoredClaim {
    id: ProcessId,
    kept: Vec<(JobId, Fence)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resources: Option<Resources>,
    #[serde(skip_serializing_if = "Option::is_none")]
    selection: Option<Selection>,
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<Box<CommandAccount>>,
}

impl From<ProcessClaim> for StoredClaim {
    fn from(ProcessClaim { id, kept, resources, selection, account }: ProcessClaim) -> Self {
        let selection = Some(selection).filter(|it| !it.is_empty() || account.is_some());
        let resources = Some(resources).filter(|it| !it.is_empty() || selection.is_some());
        Self { id, kept, resources, selection, account }
    }
}

#[cfg(feature = "server")]
impl From<Process> for ProcessClaim {
    fn from(Process { secret, kept, resources, selection, account, .. }: Process) -> Self {
        use sha2::{Digest, Sha256};
        let mut id = [0; 16];
        id.iter_mut().zip(Sha256::digest(secret.0)).for_each(|(byte, hashed)| *byte = hashed);
        Self { id: ProcessId(id), kept, resources, selection: *selection, account }
    }
}

/// The result of forgetting a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForgetOutcome {
    /// This many detached attempts have ended.
    Ended(usize),
    /// The worker is live, and has no detached attempt.
    Live,
    NotFound,
}

/// An attempt's lease, in the response to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptLease {
    pub(crate) fence: Fence,
    pub(crate) lease_ms: u64,
}

/// An attempt whose lease is longer than 3 s.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseView {
    /// The attempt's job.
    pub job: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The attempt's fencing token.
    pub fence: Fence,
    /// The worker that runs the attempt.
    pub worker: WorkerId,
    /// The length of the lease, in milliseconds.
    pub lease_ms: u64,
    /// Whether the attempt was cancelled or has timed out, and may still be running.
    #[serde(default)]
    pub is_stopping: bool,
    /// When the cluster lost contact with the worker, if it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detached_ms: Option<Millis>,
    /// The earliest time at which the lease expires, unless the worker returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<Millis>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn automatic_lease_lengthens_in_steps_with_the_age_of_the_attempt() {
        let lengths = [0, 29_999, 30_000, 299_999, 300_000, u64::MAX];
        let lengths = lengths.map(|age_ms| Lease::Auto.length_ms(age_ms));
        assert_eq!(lengths, [3000, 3000, 30_000, 30_000, 300_000, 300_000]);
    }

    #[test]
    fn fixed_lease_must_be_between_three_seconds_and_a_day() {
        for (ms, is_valid) in [(2999, false), (3000, true), (86_400_000, true), (86_400_001, false)]
        {
            assert_eq!(Lease::Fixed(ms).fault().is_none(), is_valid, "{ms}");
        }
    }

    #[test]
    fn longer_lease_never_stops_an_attempt_earlier() {
        assert_eq!(stop_and_kill_offsets_ms(3000, 5000), (2500, 2500));
        assert_eq!(stop_and_kill_offsets_ms(4000, 5000), (2500, 3460));
        assert_eq!(stop_and_kill_offsets_ms(300_000, 5000), (291_500, 296_500));
        assert_eq!(stop_and_kill_offsets_ms(300_000, 3_600_000), (146_500, 296_500));
    }
}
