//! Detects when this node's data may be out of date. Every page shows the warning.

use crate::net::shared::Ctx;
use crate::types::Millis;
use crate::web::pages::layout::Zone;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Warning {
    /// `since` is `None` if this node has had no leader since it started.
    NoLeader { since: Option<Millis> },
    /// This node knows a leader, but has not confirmed that it has that leader's entries.
    Behind,
}

impl Warning {
    /// Returns the current warning, without waiting for the Raft thread or another node.
    pub(crate) fn current(ctx: &Ctx) -> Option<Self> {
        let view = ctx.shared.view.load();
        if view.leader.is_some() {
            return (!view.ready).then_some(Self::Behind);
        }
        let changes = ctx.shared.leaders.all();
        let leaderless = changes.iter().take_while(|change| change.leader.is_none());
        let had_leader = changes.iter().any(|change| change.leader.is_some());
        Some(Self::NoLeader { since: leaderless.last().filter(|_| had_leader).map(|it| it.at) })
    }

    pub(crate) fn text(self, zone: &Zone) -> String {
        let no_leader = "No leader: jobs are neither accepted nor started.";
        match self {
            Self::NoLeader { since: Some(since) } => {
                format!("{no_leader} Data as of {}.", zone.format_clock(since))
            }
            Self::NoLeader { since: None } => format!("{no_leader} Data may be out of date."),
            Self::Behind => {
                "This node is not in sync with the leader. Data may be out of date.".into()
            }
        }
    }
}
