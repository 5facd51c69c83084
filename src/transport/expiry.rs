//! Tracks the expiry of a node's certificate and CA, and decides when to warn.

use crate::types::Millis;

/// A certificate counts as expiring once less than 1/`WARNING_DIVISOR` of its lifetime is left. A
/// fraction suits any lifetime, from a day to many years.
const WARNING_DIVISOR: i64 = 5;

/// The validity period of one certificate, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
}

/// How close a certificate is to its expiry, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    Valid,
    Expiring,
    Expired,
}

impl Validity {
    pub(crate) fn lifetime_seconds(self) -> i64 {
        self.not_after.saturating_sub(self.not_before)
    }

    pub(crate) fn expiry_state(self, now: Millis) -> State {
        match self.seconds_left(now) {
            ..0 => State::Expired,
            left if left < self.lifetime_seconds() / WARNING_DIVISOR => State::Expiring,
            _ => State::Valid,
        }
    }

    fn seconds_left(self, now: Millis) -> i64 {
        self.not_after.saturating_sub_unsigned(now.0 / 1000)
    }
}

/// Formats seconds since 1970 as in RFC 3339.
pub(crate) fn format_timestamp(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).map_or_else(|_| seconds.to_string(), |at| at.to_string())
}

/// The validity of a node's certificate and of its issuers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expiry {
    pub(crate) node: Validity,
    /// The validity of whichever issuer expires first, root or intermediate. `None` if the chain
    /// has no issuer.
    pub(crate) ca: Option<Validity>,
}

/// An expired or expiring certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Warning {
    pub(crate) state: State,
    /// What expires, when, and what to do.
    pub(crate) text: String,
}

impl Expiry {
    /// Returns the validity of the certificate that expires first.
    pub(crate) fn earliest_expiring_validity(&self) -> Validity {
        self.ca.filter(|ca| ca.not_after <= self.node.not_after).unwrap_or(self.node)
    }

    /// Returns the states of the node's certificate and CA, in that order.
    pub(crate) fn node_and_ca_states(&self, now: Millis) -> (State, State) {
        (self.node.expiry_state(now), self.ca.map_or(State::Valid, |ca| ca.expiry_state(now)))
    }

    pub(crate) fn warnings(&self, now: Millis) -> Vec<Warning> {
        let node = expiry_warning(self.node, now, "certificate", "renew it");
        let ca = self.ca.and_then(|ca| expiry_warning(ca, now, "CA certificate", "rotate the CA"));
        node.into_iter().chain(ca).collect()
    }
}

fn expiry_warning(validity: Validity, now: Millis, what: &str, remedy: &str) -> Option<Warning> {
    let (state, at) = (validity.expiry_state(now), format_timestamp(validity.not_after));
    let when = match state {
        State::Valid => return None,
        State::Expiring => {
            format!("expires in {}, at {at}", format_duration(validity.seconds_left(now)))
        }
        State::Expired => format!("has expired, at {at}"),
    };
    Some(Warning { state, text: format!("the {what} {when}: {remedy} (see raftq cert --help)") })
}

/// Formats a duration in the largest unit that fits into it at least twice.
fn format_duration(seconds: i64) -> String {
    let units = [(86_400, "days"), (3600, "hours"), (60, "minutes")];
    match units.into_iter().find(|(unit, _)| seconds >= 2 * unit) {
        Some((unit, name)) => format!("{} {name}", seconds / unit),
        None => format!("{seconds} s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_starts_below_one_fifth_of_the_lifetime() {
        let validity = Validity { not_before: 1000, not_after: 2000 };
        let states = [1800, 1801, 2000, 2001]
            .map(|seconds: u64| validity.expiry_state(Millis(seconds * 1000)));
        assert_eq!(states, [State::Valid, State::Expiring, State::Expiring, State::Expired]);
    }
}
