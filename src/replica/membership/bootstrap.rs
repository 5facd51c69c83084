//! Bootstrap: how a node without a cluster learns about its peers, and how the first leader creates
//! the cluster.

use std::collections::BTreeMap;

use crate::jobs::command::Command;
use crate::raft::configuration;
use crate::raft::core::{FoundingStatus, ProposeError};
use crate::raft::message::EntryKind;
use crate::replica::core::Replica;
use crate::types::{ClusterId, DirId, Index, Level, NodeId, TICK_MS, Ticks};

/// How often a node logs which peers it is waiting for.
const WAITING_TICKS: u64 = 1_000 / TICK_MS;

/// An empty node logs a warning if it has waited this long for the log of an existing cluster. A
/// new member normally receives the log immediately.
const NO_LOG_WARNING_TICKS: u64 = 3_000 / TICK_MS;

/// How often the node repeats that warning.
const NO_LOG_REPEAT_TICKS: u64 = 30_000 / TICK_MS;

/// How often a node warns that it has not met its inviter.
const NO_INVITER_REPEAT_TICKS: u64 = 10_000 / TICK_MS;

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
    has_ticket: bool,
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

    /// Makes a node with a ticket wait for these peers, which include its inviter.
    pub(crate) fn require_for_bootstrap(&mut self, ids: Vec<NodeId>) {
        self.cluster.discovered.has_ticket = !ids.is_empty();
        self.raft.require_for_bootstrap(ids);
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
        let (now, missing) = (self.now, self.raft.missing_founders(&founding));
        let DiscoveredPeers { met, waiting_at, no_log_warning_at, .. } =
            &mut self.cluster.discovered;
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
        } else if !missing.is_empty() {
            if poll_periodic_timer(waiting_at, now, NO_LOG_WARNING_TICKS, NO_INVITER_REPEAT_TICKS) {
                log::warn!("{}", self.missing_inviter_warning(&missing));
            }
        } else if founding.ticks_left > 0
            && !founding.unheard.is_empty()
            && poll_periodic_timer(waiting_at, now, WAITING_TICKS, WAITING_TICKS)
        {
            log::info!("{}", self.bootstrap_wait_message(&founding));
        }
    }

    fn list_nodes(&self, ids: &[NodeId]) -> String {
        let nodes = ids.iter().map(|id| format!("node {id} at {}", self.address_of(*id)));
        nodes.collect::<Vec<_>>().join(" and ")
    }

    fn missing_inviter_warning(&self, missing: &[NodeId]) -> String {
        format!(
            "the data directory of this node is empty. A node with a ticket creates no cluster \
             before it has met its inviter, so this node is waiting for {}.\n  \
             at the first start: start that node\n  \
             after a restore or recovery: add the address of the restored node, as in  \
             --join TICKET --join ADDR  or  join = [\"TICKET\", \"ADDR\"]\n  \
             if the inviter was moved or removed: add the address of any member in the same way, \
             and --replace if this node has lost its data",
            self.list_nodes(missing)
        )
    }

    fn bootstrap_wait_message(&self, founding: &FoundingStatus) -> String {
        let seconds = (founding.ticks_left * TICK_MS).div_ceil(1000);
        format!(
            "the data directory of this node is empty. This node is waiting for {}, in case a \
             cluster already exists. After {seconds} s more, a majority will create a new cluster",
            self.list_nodes(&founding.unheard)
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
        // The flag replaces the config file's `join`, and so the ticket.
        let (join, in_file) = match self.cluster.discovered.has_ticket {
            true => (
                format!("--join TICKET --join {addr}"),
                format!("\n  in a config file, write  join = [\"TICKET\", \"{addr}\"]"),
            ),
            false => (format!("--join {addr}"), String::new()),
        };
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
