//! Records failed connection attempts, and decides when a rejection of the credentials is final.
//!
//! An `UNAUTHENTICATED` response from a single node is not conclusive. For example, a follower may
//! not have applied a new token yet. Rejection by a majority of the nodes is conclusive.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::client::call::known_nodes::{ADDRS_MAX, Addr};
use crate::client::moment::Moment;
use crate::jobs::access::Secret;
use crate::wire::message::Refusal;

/// How long a failure is remembered.
const FAILURE_TTL: Duration = Duration::from_secs(10);

/// Minimum time between two warnings about one address.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Why no connection was established. No request was sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DialError {
    /// The message, which starts with the address.
    pub(crate) why: Arc<str>,
    pub(crate) kind: DialErrorKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DialErrorKind {
    /// No node responded.
    Unreachable,
    /// The TLS handshake failed.
    Tls,
    /// The node is starting or full, and may accept the client later.
    Busy,
    /// The node belongs to another cluster or speaks another protocol version.
    Incompatible,
    /// The node runs a release that this client does not support.
    TooOld,
    /// The node rejected the credentials, which included `token`.
    Unauthenticated { refusal: Box<Refusal>, token: Option<Secret> },
}

impl DialError {
    pub(crate) fn new(addr: &str, kind: DialErrorKind, why: impl fmt::Display) -> Self {
        Self { why: Arc::from(format!("{addr}: {why}")), kind }
    }
}

/// The latest failure of each address, for at most [`ADDRS_MAX`] addresses.
#[derive(Debug, Default)]
pub(crate) struct DialFailures(BTreeMap<Addr, DialFailure>);

#[derive(Debug)]
struct DialFailure {
    error: DialError,
    at: Moment,
    warned_at: Option<Moment>,
}

impl DialFailures {
    /// Records a failure and returns whether to log a warning. A recent TLS failure is kept,
    /// because it explains more than a later timeout or refused connection.
    pub(crate) fn record_failure(&mut self, addr: &Addr, error: &DialError, now: Moment) -> bool {
        let is_tls =
            self.recent_error(addr, now).is_some_and(|known| known.kind == DialErrorKind::Tls);
        if is_tls && error.kind == DialErrorKind::Unreachable {
            return false;
        }
        let warned_at = self.0.remove(addr).and_then(|fault| fault.warned_at);
        let needs_attention =
            !matches!(error.kind, DialErrorKind::Unreachable | DialErrorKind::Busy);
        let warns = needs_attention && warned_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL);
        if self.0.len() >= ADDRS_MAX {
            self.0.pop_first();
        }
        let warned_at = if warns { Some(now) } else { warned_at };
        self.0.insert(addr.clone(), DialFailure { error: error.clone(), at: now, warned_at });
        warns
    }

    pub(crate) fn record_success(&mut self, addr: &Addr) {
        self.0.remove(addr);
    }

    pub(crate) fn recent_error(&self, addr: &str, now: Moment) -> Option<&DialError> {
        self.0.get(addr).filter(|fault| now.since(fault.at) < FAILURE_TTL).map(|fault| &fault.error)
    }

    /// Returns the rejection if the node at `addr` rejected `token` in its latest response.
    pub(crate) fn token_rejection_since(
        &self,
        addr: &str,
        token: Option<&Secret>,
        since: Moment,
    ) -> Option<&Refusal> {
        let fault = self.0.get(addr).filter(|fault| fault.at >= since)?;
        let DialErrorKind::Unauthenticated { refusal, token: sent } = &fault.error.kind else {
            return None;
        };
        (sent.as_ref() == token).then_some(refusal)
    }

    /// Returns the messages of recent TLS failures and rejected handshakes, one for each reason.
    pub(crate) fn recent_handshake_errors(&self, now: Moment) -> Vec<&str> {
        let mut by_reason = BTreeMap::new();
        for (addr, error) in
            self.0.keys().filter_map(|addr| Some((addr, self.recent_error(addr, now)?)))
        {
            if error.kind != DialErrorKind::Unreachable {
                by_reason.entry(error.why.strip_prefix(&**addr)).or_insert(&*error.why);
            }
        }
        by_reason.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_error_takes_precedence_over_a_timeout_and_is_logged_once_a_minute() {
        let (mut faults, addr) = (DialFailures::default(), Addr::from("n1:1"));
        let tls = DialError::new(&addr, DialErrorKind::Tls, "expired");
        let timeout = DialError::new(&addr, DialErrorKind::Unreachable, "timeout");
        assert!(faults.record_failure(&addr, &tls, Moment(0)));
        assert!(!faults.record_failure(&addr, &timeout, Moment(1)));
        assert_eq!(faults.recent_handshake_errors(Moment(9_999)), ["n1:1: expired"]);
        assert!(faults.recent_handshake_errors(Moment(10_000)).is_empty());
        assert!(!faults.record_failure(&addr, &tls, Moment(59_999)));
        assert!(faults.record_failure(&addr, &tls, Moment(60_000)));
        faults.record_success(&addr);
        assert!(faults.recent_handshake_errors(Moment(60_000)).is_empty());
    }
}
