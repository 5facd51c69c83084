//! A link's destination: the addresses to try, and the data directory expected there.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::types::DirId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The most likely address comes first.
    pub addrs: Vec<String>,
    /// `None` accepts any directory.
    pub dir: Option<DirId>,
}

/// A link's destination. The Raft thread sets the destination, and the link's task records which
/// node responded.
#[derive(Debug)]
pub struct Target(Mutex<State>);

#[derive(Debug)]
struct State {
    wanted: Wanted,
    connected: Option<(String, DirId)>,
}

impl Target {
    #[must_use]
    pub fn new(wanted: Wanted) -> Self {
        Self(Mutex::new(State { wanted, connected: None }))
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[must_use]
    pub fn addrs(&self) -> Vec<String> {
        self.lock_state().wanted.addrs.clone()
    }

    /// Returns the connected address. If the link is down, returns the most likely address.
    #[must_use]
    pub fn addr(&self) -> Option<String> {
        let state = self.lock_state();
        state.connected.as_ref().map(|(addr, _)| addr).or(state.wanted.addrs.first()).cloned()
    }

    /// Records the node that responded, and returns whether it is the expected one.
    #[must_use]
    pub fn reach(&self, addr: &str, dir: DirId) -> bool {
        let mut state = self.lock_state();
        let is_wanted = state.wanted.dir.is_none_or(|wanted| wanted == dir);
        state.connected = is_wanted.then(|| (addr.to_owned(), dir));
        is_wanted
    }

    /// Returns the connected node's address and directory.
    pub(in crate::net) fn control_link_destination(&self) -> Option<(String, DirId)> {
        self.lock_state().connected.clone()
    }

    /// Records that the connection has closed.
    pub fn lose(&self) {
        self.lock_state().connected = None;
    }

    /// Changes the destination. Returns `false` if the link must be replaced. A link is replaced if
    /// it is connected to the wrong destination or would redial too late.
    #[must_use]
    pub fn change(&self, wanted: &Wanted) -> bool {
        let mut state = self.lock_state();
        let former = std::mem::replace(&mut state.wanted, wanted.clone());
        let first = wanted.addrs.first();
        let fits = |(addr, dir): &(String, DirId)| {
            wanted.dir.is_none_or(|wanted| wanted == *dir)
                && (first == former.addrs.first() || first == Some(addr))
        };
        former == *wanted || state.connected.as_ref().is_some_and(fits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted_peer(addrs: &[&str], dir: Option<u8>) -> Wanted {
        let addrs = addrs.iter().map(ToString::to_string).collect();
        Wanted { addrs, dir: dir.map(|byte| DirId([byte; 16])) }
    }

    #[test]
    fn peer_connection_is_dropped_when_the_peer_moves_or_is_replaced() {
        let linked = || {
            let target = Target::new(wanted_peer(&["old:1", "new:1"], None));
            assert!(target.reach("new:1", DirId([1; 16])));
            target
        };
        assert!(
            linked().change(&wanted_peer(&["old:1", "new:1"], Some(1))),
            "its directory is recorded"
        );
        assert!(linked().change(&wanted_peer(&["new:1"], None)), "its move is recorded");
        assert!(!linked().change(&wanted_peer(&["new:1"], Some(2))), "it is replaced");
        assert!(!linked().change(&wanted_peer(&["newer:1", "new:1"], None)), "it has moved again");
        assert!(!Target::new(wanted_peer(&["old:1"], Some(2))).reach("old:1", DirId([1; 16])));
    }
}
