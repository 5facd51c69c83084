//! Decides when to send requests through a follower because the leader is unreachable.
//!
//! An unreachable leader has usually failed, and forwarding to it would only delay the failover.
//! The client therefore forwards in only two cases:
//!
//! - Followers keep reporting the same unreachable leader, although an election should be over.
//! - The client appears to be outside the cluster's network.
//!
//! Forwarding stops as soon as the client connects to the leader.

use std::time::Duration;

use crate::client::call::known_nodes::Addr;
use crate::client::moment::Moment;
use crate::wire::message::LeaderHint;

/// The client starts forwarding after followers have reported an unreachable leader for this long.
/// If the leader had failed, the followers would have noticed by then.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);

/// Interval between probes. A probe omits `forward`, so that the client learns the current leader
/// and can try to connect to it.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// How a client reaches the leader. Shared by all its calls.
#[derive(Clone, Debug, Default)]
pub(crate) enum Forwarding {
    #[default]
    Direct,
    /// This client never forwards.
    Disabled,
    /// A follower reported this leader, but the client has not connected to the leader yet.
    Suspected { leader: LeaderHint, since: Moment },
    /// The client sends requests through followers, and prefers the follower `via`.
    Active { leader: LeaderHint, via: Addr, probe_at: Moment },
}

impl Forwarding {
    /// Returns the leader to which the client has no connection.
    pub(crate) fn unreachable_leader(&self) -> Option<&LeaderHint> {
        match self {
            Self::Direct | Self::Disabled => None,
            Self::Suspected { leader, .. } | Self::Active { leader, .. } => Some(leader),
        }
    }

    /// Returns the preferred follower while requests are forwarded.
    pub(crate) fn forwarding_follower(&self) -> Option<&Addr> {
        match self {
            Self::Active { via, .. } => Some(via),
            Self::Direct | Self::Disabled | Self::Suspected { .. } => None,
        }
    }

    /// Records a redirect from `follower` to a leader that has no open connection. `is_outside` is
    /// true if the nodes' advertised addresses seem to be unreachable from this client.
    pub(crate) fn on_redirect(
        &mut self,
        follower: &Addr,
        hint: &LeaderHint,
        is_outside: bool,
        now: Moment,
    ) {
        let is_confirmed = match self {
            Self::Disabled => return,
            Self::Suspected { leader, .. } | Self::Active { leader, .. }
                if leader.term > hint.term =>
            {
                return;
            }
            Self::Active { leader, .. } => return leader.clone_from(hint),
            Self::Suspected { leader, since } if leader == hint => {
                if !is_outside && now.since(*since) < CONFIRM_AFTER {
                    return;
                }
                true
            }
            Self::Direct | Self::Suspected { .. } => is_outside,
        };
        let leader = hint.clone();
        *self = if is_confirmed {
            log::info!("cannot reach the leader at {}: forwarding through {follower}", leader.addr);
            Self::Active { leader, via: follower.clone(), probe_at: now.after(PROBE_INTERVAL) }
        } else {
            Self::Suspected { leader, since: now }
        };
    }

    pub(crate) fn on_leader_reached(&mut self) {
        if !matches!(self, Self::Disabled) {
            *self = Self::Direct;
        }
    }

    /// Returns whether the next request for the leader carries `forward`, and schedules the probes.
    pub(crate) fn choose_forward_over_probe(&mut self, now: Moment) -> bool {
        let Self::Active { probe_at, .. } = self else { return false };
        let is_probe = now >= *probe_at;
        if is_probe {
            *probe_at = now.after(PROBE_INTERVAL);
        }
        !is_probe
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{NodeId, Term};

    fn redirect(state: &mut Forwarding, term: u64, is_outside: bool, now_ms: u64) -> bool {
        let hint = LeaderHint { id: NodeId(term), addr: format!("n{term}:1"), term: Term(term) };
        state.on_redirect(&"follower:1".into(), &hint, is_outside, Moment(now_ms));
        state.choose_forward_over_probe(Moment(now_ms))
    }

    #[test]
    fn forwarding_starts_when_one_leader_stays_unreachable_for_a_second() {
        let mut state = Forwarding::default();
        assert!(!redirect(&mut state, 1, false, 0));
        assert!(!redirect(&mut state, 1, false, 999));
        assert!(redirect(&mut state, 1, false, 1000));
        assert!(redirect(&mut state, 2, false, 1001), "it continues with the next leader");
    }

    #[test]
    fn disabled_forwarding_stays_disabled() {
        let mut state = Forwarding::Disabled;
        state.on_leader_reached();
        assert!(!redirect(&mut state, 1, true, 0));
    }

    #[test]
    fn new_term_restarts_the_forwarding_delay() {
        let mut state = Forwarding::default();
        assert!(!redirect(&mut state, 1, false, 0));
        assert!(!redirect(&mut state, 2, false, 900));
        assert!(!redirect(&mut state, 1, false, 1500), "an older term is ignored");
        assert!(!redirect(&mut state, 2, false, 1899));
        assert!(redirect(&mut state, 2, false, 1900));
    }

    #[test]
    fn client_forwards_and_periodically_probes_an_unreachable_leader() {
        let mut state = Forwarding::default();
        assert!(redirect(&mut state, 1, true, 0));
        let forwarded =
            [4999, 5000, 5001, 10_000].map(|now| state.choose_forward_over_probe(Moment(now)));
        assert_eq!(forwarded, [true, false, true, false]);
    }
}
