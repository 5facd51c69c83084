//! Why a worker stopped an attempt before it had a result.

use std::time::Duration;

use crate::client::clock;
use crate::client::worker_protocol::abandoned::Abandoned;
use crate::jobs::duration::format_ms;
use crate::jobs::lease::LEASE_MS_MIN;
use crate::phrases::{GUARD_FAILED, LEASE_EXPIRED, TIMED_OUT, WORKER_STOPPED};

/// Why a worker stopped an attempt before it had a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interruption {
    Cancelled,
    /// The cluster has withdrawn the attempt, and may reassign its job at any moment.
    Withdrawn,
    /// A handler exceeded this timeout. Unlike the other interruptions, this fails the attempt.
    TimedOut(Duration),
    LeaseExpired,
    WorkerStopped,
    /// Another process has registered with the worker's name.
    WorkerReplaced,
    /// The command's guard died or stopped responding.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "there is no guard"))]
    GuardFailed,
}

impl Interruption {
    /// Returns the reason that a handler sees.
    pub(super) fn abandon_reason(self) -> Abandoned {
        match self {
            Self::Cancelled => Abandoned::Cancelled,
            Self::TimedOut(_) => Abandoned::TimedOut,
            Self::Withdrawn
            | Self::LeaseExpired
            | Self::WorkerStopped
            | Self::WorkerReplaced
            | Self::GuardFailed => Abandoned::TakenAway,
        }
    }

    /// Returns the error for the attempt's report.
    pub(super) fn error_message(self, lease_ms: Option<u64>) -> String {
        match self {
            Self::Cancelled => "it was cancelled".into(),
            Self::Withdrawn => "the cluster took it from its worker".into(),
            Self::TimedOut(timeout) => {
                format!("{TIMED_OUT}{}", format_ms(clock::ceil_ms(timeout)))
            }
            Self::LeaseExpired => format!(
                "{}: no leader acknowledged a heartbeat",
                LEASE_EXPIRED.format_with([&format_ms(lease_ms.unwrap_or(LEASE_MS_MIN))])
            ),
            Self::WorkerStopped => WORKER_STOPPED.to_string(),
            Self::WorkerReplaced => "another worker registered with its worker's name".into(),
            Self::GuardFailed => format!("{GUARD_FAILED}exited or stopped responding"),
        }
    }
}
