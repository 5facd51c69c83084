//! The requests of one connection that await a response, and their deadlines.

use std::collections::{BTreeMap, BTreeSet};

use crate::net::shared::Hold;
use crate::types::Ticks;
use crate::wire::hello;

/// Maximum requests in flight per connection, as announced in the handshake. More get
/// `RESOURCE_EXHAUSTED` immediately.
pub const IN_FLIGHT_MAX: usize = hello::IN_FLIGHT_MAX as usize;

/// Each request gets a sequential internal number, because a client may reuse a correlation id. A
/// late response therefore cannot match a newer request.
///
/// - Every request ends exactly once, with either a response or a timeout.
/// - `pending` and `deadlines` hold the same requests.
#[derive(Debug, Default)]
pub struct InFlight {
    next: u32,
    pending: BTreeMap<u32, PendingRequest>,
    deadlines: BTreeSet<(Ticks, u32)>,
}

#[derive(Debug)]
struct PendingRequest {
    corr: u32,
    deadline: Ticks,
    /// The request is a write, so its outcome is unknown after a timeout.
    is_write: bool,
    /// Its memory reservation.
    _reservation: Hold,
}

impl InFlight {
    /// Registers a request and returns its internal number, or `None` if too many are in flight.
    pub fn begin(&mut self, corr: u32, is_write: bool, deadline: Ticks, hold: Hold) -> Option<u32> {
        if self.pending.len() >= IN_FLIGHT_MAX {
            return None;
        }
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        self.pending
            .insert(number, PendingRequest { corr, deadline, is_write, _reservation: hold });
        self.deadlines.insert((deadline, number));
        Some(number)
    }

    /// Removes a request and returns its correlation id. Returns `None` if the request has already
    /// timed out.
    pub fn end(&mut self, number: u32) -> Option<u32> {
        self.remove(number).map(|flight| flight.corr)
    }

    fn remove(&mut self, number: u32) -> Option<PendingRequest> {
        let flight = self.pending.remove(&number)?;
        self.deadlines.remove(&(flight.deadline, number));
        Some(flight)
    }

    #[must_use]
    pub fn has(&self, number: u32) -> bool {
        self.pending.contains_key(&number)
    }

    /// Removes one expired request. Returns its correlation id and a flag that is true for a write.
    pub fn expire(&mut self, now: Ticks) -> Option<(u32, bool)> {
        let (deadline, number) = *self.deadlines.first()?;
        if deadline > now {
            return None;
        }
        self.remove(number).map(|flight| (flight.corr, flight.is_write))
    }

    /// Returns the earliest deadline.
    #[must_use]
    pub fn deadline(&self) -> Option<Ticks> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.pending.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::shared::Budget;

    #[test]
    fn request_finishes_or_expires_once_and_frees_its_memory_budget() {
        let budget = Budget::new(10);
        let hold = || budget.hold(5).expect("there is room");
        let mut in_flight = InFlight::default();
        let first = in_flight.begin(7, true, Ticks(10), hold()).expect("there is room");
        let second = in_flight.begin(7, false, Ticks(5), hold()).expect("there is room");
        assert!(budget.hold(1).is_none(), "all ten bytes are held");
        assert_eq!(in_flight.deadline(), Some(Ticks(5)));
        assert_eq!(in_flight.expire(Ticks(4)), None);
        assert_eq!(in_flight.expire(Ticks(6)), Some((7, false)));
        assert_eq!(in_flight.end(second), None, "it was given up");
        assert_eq!(in_flight.end(first), Some(7));
        assert_eq!(in_flight.end(first), None);
        assert!(in_flight.is_empty());
        assert_eq!(in_flight.deadline(), None);
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn request_above_the_in_flight_limit_is_rejected() {
        let budget = Budget::new(0);
        let mut in_flight = InFlight::default();
        let mut begin =
            || in_flight.begin(1, true, Ticks(1), budget.hold(0).expect("nothing always fits"));
        assert!((0..IN_FLIGHT_MAX).all(|_| begin().is_some()));
        assert_eq!(begin(), None);
        assert_eq!(in_flight.len(), IN_FLIGHT_MAX);
    }
}
