//! Bootstrap: how a node without a cluster learns about its peers, and how the first leader creates
//! the cluster.

use std::collections::BTreeMap;

use crate::jobs::command::Command;
use crate::raft::configuration;
use crate::raft::core::ProposeError;
use crate::raft::message::EntryKind;
use crate::replica::core::Replica;
use crate::types::{ClusterId, DirId, Index, Level, NodeId, TICK_MS, Ticks};

/// An empty node logs a warning if it has waited this long for its peers, or for the log of an
/// existing cluster. A new member normally receives the log immediately.
const NO_LOG_WARNING_TICKS: u64 = 3_000 / TICK_MS;

/// How often the node repeats that it has no log.
const NO_LOG_REPEAT_TICKS: u64 = 30_000 / TICK_MS;

/// How often the node repeats which peers it is waiting for.
const WAITING_REPEAT_TICKS: u64 = 10_000 / TICK_MS;

/// What a peer reports about itself in the handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Met {
    pub dir: Option<DirId>,
    /// The address that the peer advertises.
    pub addr: Option<String>,
    /// The address at which this node reached the peer, on an outgoing connection.
    pub reached_at: Option<String>,
    /// The address at which the peer reached this node, on an incoming connection.
    pub dialled: Option<String>,
    /// The peer's cluster id, or the unknown id if the peer belongs to no cluster.
    pub cluster: ClusterId,
    /// The last index in the peer's log, if the peer has described it.
    pub last_index: Option<Index>,
    /// The peer has lost its log and is healing, which proves that a cluster existed.
    pub is_healing: bool,
    /// The peer's log records another directory for this node, so this node has lost its data.
    pub knows_other_dir: bool,
    /// The highest level that the peer supports, if it reports one.
    pub level_max: Option<Level>,
}

impl Met {
    /// Returns whether the peer has evidence that a cluster already exists.
    #[must_use]
    pub fn knows_cluster(&self) -> bool {
        !self.cluster.is_unknown() || self.is_healing || self.knows_other_dir
    }
}

/// What a node remembers about its peers before it joins a cluster.
#[derive(Debug, Default)]
pub(in crate::replica) struct DiscoveredPeers {
    met: BTreeMap<NodeId, Met>,
    /// The next time to print each of the two periodic log messages.
    waiting_at: Option<Ticks>,
    no_log_warning_at: Option<Ticks>,
}

/// A periodic timer. The timer fires `first` ticks after the first call, and then every `again`
/// ticks.
fn poll_periodic_timer(at: &mut Option<Ticks>, now: Ticks, first: u64, again: u64) -> bool {
    let is_due = now >= *at.get_or_insert(Ticks(now.0 + first));
    if is_due {
        *at = Some(Ticks(now.0 + again));
    }
    is_due
}

impl<W> Replica<W> {
    pub(in crate::replica) fn record_peer_handshake(&mut self, who: NodeId, met: Met) {
        self.record_peer_level(who, &met);
        self.record_addresses(&met);
        if self.raft.founding().is_none() {
            return;
        }
        if let Some(dir) = met.dir {
            self.record_sender_dir(who, dir);
        }
        self.raft.met(who, met.knows_cluster());
        self.cluster.discovered.met.insert(who, met);
    }

    /// Periodically logs why a node without a cluster does not bootstrap one.
    pub(in crate::replica) fn log_bootstrap_state(&mut self) {
        if self.raft.configuration().voters.is_empty() {
            if poll_periodic_timer(
                &mut self.cluster.discovered.no_log_warning_at,
                self.now,
                NO_LOG_WARNING_TICKS,
                NO_LOG_REPEAT_TICKS,
            ) && self.raft.leader().is_none()
            {
                log::warn!(
                    "this node is a member of the cluster, but no leader has contacted it yet. \
                     If the others cannot reach it at {}, restart it with --advertise HOST:PORT",
                    self.address_of(self.raft.id())
                );
            }
            return;
        }
        let Some(founding) = self.raft.founding().filter(|_| !self.raft.is_healing()) else {
            return;
        };
        let now = self.now;
        let DiscoveredPeers { met, waiting_at, no_log_warning_at } = &mut self.cluster.discovered;
        let members = founding.members.iter().filter_map(|id| Some((*id, met.get(id)?.clone())));
        // Mention the peer with the longest log.
        if let Some((id, met)) =
            members.max_by_key(|(_, met)| (met.knows_other_dir, met.last_index))
        {
            if poll_periodic_timer(
                no_log_warning_at,
                now,
                NO_LOG_WARNING_TICKS,
                NO_LOG_REPEAT_TICKS,
            ) {
                log::warn!("{}", self.empty_data_dir_warning(id, &met));
            }
        } else if !founding.unheard.is_empty()
            && poll_periodic_timer(waiting_at, now, NO_LOG_WARNING_TICKS, WAITING_REPEAT_TICKS)
        {
            log::warn!("{}", self.unheard_peers_warning(&founding.unheard));
        }
    }

    fn unheard_peers_warning(&self, unheard: &[NodeId]) -> String {
        let nodes = unheard.iter().map(|id| format!("node {id} at {}", self.address_of(*id)));
        format!(
            "the data directory of this node is empty. A new cluster needs every listed peer, in \
             case one of them has data, so this node is waiting for {}.\n  \
             at the first start: start every peer, or list fewer in --peers and let the others \
             --join later\n  \
             if the cluster exists: start this node with its original directory, or add a \
             member's address to --join, and --replace if this node has lost its data",
            nodes.collect::<Vec<_>>().join(" and ")
        )
    }

    fn empty_data_dir_warning(&self, id: NodeId, met: &Met) -> String {
        let (me, addr) = (self.config.raft.id, self.address_of(id));
        let reach =
            met.last_index.map_or(String::new(), |last| format!(", with a log up to {last}"));
        if met.is_healing && met.cluster.is_unknown() {
            return format!(
                "node {id} at {addr} has lost its log and is healing, and the data directory of \
                 this node is empty. A cluster existed, so this node does not create a new one. \
                 Start a majority of the nodes with their original directories"
            );
        }
        let cluster = match met.cluster.is_unknown() {
            true => "a cluster".to_owned(),
            false => format!("cluster {}", met.cluster),
        };
        let join = format!("--join {addr}");
        // The flag would replace the config file's `join`, and so its ticket.
        let in_file = format!("\n  in a config file, add  \"{addr}\"  to the list  join");
        if !met.knows_other_dir {
            return format!(
                "node {id} at {addr} belongs to {cluster}{reach}, and the data directory of this \
                 node is empty. This node does not create a new cluster, and is waiting for a \
                 leader to send the log. Check that a majority of the nodes are running with their \
                 original directories. If this node is not a member, start it with {join}{in_file}"
            );
        }
        format!(
            "node {id} at {addr} belongs to {cluster}{reach}. That cluster has recorded another \
             data directory for this node. The current directory is empty, so the data is lost or \
             elsewhere. This node cannot vote, and does not create a new cluster. If you can, \
             start it with its original directory, as it was when node {me} last ran. \
             Otherwise:\n  \
             if most nodes still have their data: add to this node's command line  \
             {join} --replace\n  \
             if most have lost it permanently: stop all nodes, run  raftq recover DIR  on node \
             {id} and start it again, then add to the command line of each empty node  \
             {join}{in_file}"
        )
    }

    fn address_of(&self, id: NodeId) -> String {
        self.route_to(id).map(|route| route.addr).unwrap_or_default()
    }

    /// As the first leader, sets the cluster's limits and id, and records all known directory ids.
    ///
    /// These entries precede all other proposals. If a node has any job, it therefore also knows
    /// the cluster id. The node also knows which members must not vote with an empty directory. The
    /// limits precede the id in the log, so that a cluster with an id always has limits.
    pub(in crate::replica) fn initialize_cluster_if_new(&mut self) {
        if self.raft.configuration().cluster.is_unknown()
            && let Err(error) = self.propose_first_entries()
        {
            log::debug!("cannot assign the cluster id yet: {error}");
        }
    }

    fn propose_first_entries(&mut self) -> Result<(), ProposeError> {
        self.append_command(Command::SetLimits(self.config.limits))?;
        let mut first = self.raft.configuration().clone();
        first.cluster = ClusterId(self.config.seed.to_be_bytes());
        self.fill_missing_dir_ids(&mut first);
        first.level = self.level_of_new_cluster();
        if let Some(leader) = &mut self.leader {
            leader.configured_at = Some(self.now);
        }
        self.raft.propose(EntryKind::Configuration, vec![configuration::encode(&first)])?;
        Ok(())
    }
}
