//! One finding, and the names of its kinds.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// The names in [`Finding::kind`]. A newer node may send others.
pub(crate) mod kinds {
    pub(crate) const NO_LEADER: &str = "no_leader";
    pub(crate) const UNREACHABLE: &str = "unreachable";
    pub(crate) const DIVERGED: &str = "diverged";
    pub(crate) const ROLLED_BACK: &str = "rolled_back";
    pub(crate) const DAMAGED: &str = "damaged";
    pub(crate) const HEALING: &str = "healing";
    #[cfg(feature = "server")]
    pub(crate) use measured::*;

    #[cfg(feature = "server")]
    mod measured {
        pub(crate) const COMMITS_STALLED: &str = "commits_stalled";
        pub(crate) const LEADER_RESIGNED: &str = "leader_resigned";
        pub(crate) const FREQUENT_ELECTIONS: &str = "frequent_elections";
        pub(crate) const LINK_DOWN: &str = "link_down";
        pub(crate) const LINK_STALLED: &str = "link_stalled";
        pub(crate) const LINK_SLOW: &str = "link_slow";
        pub(crate) const ADDRESS_OUTDATED: &str = "address_outdated";
        pub(crate) const LAGGING: &str = "lagging";
        pub(crate) const DISK_FULL: &str = "disk_full";
        pub(crate) const DISK_LOW: &str = "disk_low";
        pub(crate) const DISK_STALLED: &str = "disk_stalled";
        pub(crate) const DISK_SLOW: &str = "disk_slow";
        pub(crate) const MEMORY_LOW: &str = "memory_low";
        pub(crate) const QUEUE_FULL: &str = "queue_full";
        pub(crate) const SATURATED: &str = "saturated";
        pub(crate) const CLOCK_WRONG: &str = "clock_wrong";
        pub(crate) const TIME_WRONG: &str = "time_wrong";
        pub(crate) const MEMBER_UNTRUSTED: &str = "member_untrusted";
        pub(crate) const COMMANDS_ARE_ADMINS: &str = "commands_are_admins";
    }
}

/// One thing that is wrong with a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub kind: String,
    /// The node that it concerns, unless it concerns the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The nodes that `node` cannot reach, if it concerns links.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) peers: Vec<NodeId>,
    /// Set if work or fault tolerance is impaired. Otherwise the finding is a warning.
    pub is_problem: bool,
    /// What is wrong and what follows from it, in sentences.
    pub cause: String,
    pub remedy: String,
}

impl Finding {
    pub(crate) fn problem(kind: &str, node: Option<NodeId>, cause: String, remedy: &str) -> Self {
        let (kind, remedy) = (kind.into(), remedy.into());
        Self { kind, node, peers: Vec::new(), is_problem: true, cause, remedy }
    }

    pub(crate) fn warning(kind: &str, node: Option<NodeId>, cause: String, remedy: &str) -> Self {
        Self { is_problem: false, ..Self::problem(kind, node, cause, remedy) }
    }

    /// Returns whether this concerns a setting that may be deliberate. Such a finding is listed,
    /// but raises no alert.
    #[cfg(feature = "server")]
    pub(crate) fn is_advisory_only(&self) -> bool {
        self.kind == kinds::COMMANDS_ARE_ADMINS
    }

    #[cfg(feature = "server")]
    pub(crate) fn severity(&self) -> &'static str {
        if self.is_problem { "problem" } else { "warning" }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.cause, self.remedy)
    }
}
