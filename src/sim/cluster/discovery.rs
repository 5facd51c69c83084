//! Simulates peer discovery. A new node uses discovery to learn whether a cluster already exists.
//!
//! A starting node dials each peer until the peer responds, and then runs the production handshake.

use crate::net::handshake;
use crate::net::peer::discovery;
use crate::net::shared::{NetConfig, Patience};
use crate::replica::input::Input;
use crate::sim::actors::calls::node_at;
use crate::sim::cluster::node::Node;
use crate::sim::event::EventKind;
use crate::sim::violation::Violation;
use crate::sim::world::{World, node_index};
use crate::types::{Level, NodeId};
use crate::wire::hello::{Greeting, Role};

/// Initial and maximum redial backoff.
const PAUSE_MS_MIN: u64 = 20;
const PAUSE_MS_MAX: u64 = 1000;

impl World {
    /// Makes a newly started node dial the others.
    pub(super) fn dial_peers(&mut self, id: NodeId, life: u64) {
        if self.has_membership_changes() {
            return;
        }
        for to in (1..=self.plan.nodes).map(NodeId).filter(|to| *to != id) {
            let after = self.network.random_latency_ms(self.now);
            let call = EventKind::Dial { from: id, life, to, pause_ms: PAUSE_MS_MIN };
            self.schedule_after(after, call);
        }
    }

    pub(in crate::sim) fn dial_with_retry(
        &mut self,
        from: NodeId,
        life: u64,
        to: NodeId,
        pause_ms: u64,
    ) -> Result<(), Violation> {
        if self.node_if_alive(from, life).is_some() && !self.try_handshake(from, to, to)? {
            let next_ms = (pause_ms * 2).min(PAUSE_MS_MAX);
            self.schedule_after(pause_ms, EventKind::Dial { from, life, to, pause_ms: next_ms });
        }
        Ok(())
    }

    /// Makes every node dial its disconnected peers. Only worlds with membership changes need this.
    pub(super) fn dial_disconnected_peers(&mut self) -> Result<(), Violation> {
        let mut calls = Vec::new();
        for node in self.nodes.iter().filter(|node| self.now >= node.paused_until) {
            let routes = node.view.iter().flat_map(|view| &view.routes);
            let unlinked = routes.filter(|route| {
                route.id != node.name && self.host_for_node_id(node.id, route.id).is_none()
            });
            calls.extend(
                unlinked.filter_map(|route| Some((node.id, node_at(&route.addr)?, route.id))),
            );
        }
        calls
            .into_iter()
            .try_for_each(|(from, to, expects)| self.try_handshake(from, to, expects).map(drop))
    }

    /// Uses the sender's routes to find the machine that receives messages for the node `name`.
    pub(in crate::sim) fn host_for_node_id(&self, from: NodeId, name: NodeId) -> Option<NodeId> {
        if !self.has_membership_changes() {
            return Some(name);
        }
        let caller = self.nodes.get(node_index(from))?;
        let route = caller.view.as_ref()?.routes.iter().find(|route| route.id == name)?;
        let callee = self.nodes.get(node_index(node_at(&route.addr)?))?;
        let stands = caller.links.get(&callee.id) == Some(&callee.life)
            && callee.name == name
            && route.dir.is_none_or(|dir| dir == callee.dir)
            && callee.view.as_ref()?.configuration.retirement(caller.name, caller.dir).is_none();
        stands.then_some(callee.id)
    }

    /// Returns a machine's node id.
    pub(in crate::sim) fn node_id_on_host(&self, id: NodeId) -> NodeId {
        self.nodes.get(node_index(id)).map_or(id, |node| node.name)
    }

    /// Performs the handshake with the machine at a node's expected address. Returns whether it
    /// responded.
    fn try_handshake(
        &mut self,
        from: NodeId,
        to: NodeId,
        expects: NodeId,
    ) -> Result<bool, Violation> {
        let now = self.now;
        let up = |id| {
            let node = self.nodes.get(node_index(id)).filter(|node| node.replica.is_some())?;
            Some((node, node.view.as_ref()?, self.net_config(node)))
        };
        let (Some((caller, calling, own)), Some((callee, called, other))) = (up(from), up(to))
        else {
            return Ok(false);
        };
        if now < callee.paused_until
            || !self.network.can_reach(now, from, to)
            || !self.network.can_reach(now, to, from)
        {
            return Ok(false);
        }
        let hello = handshake::hello(&own, calling, Role::Raft, expects);
        let (who, life) = (caller.name, callee.life);
        let greeting = match handshake::check(&hello, &other, called) {
            Ok(guest) => {
                let welcome = handshake::welcome(&other, called, &guest);
                if handshake::check_welcome(&welcome, expects, &own, calling).is_ok()
                    && let Some(caller) = self.node_mut(from)
                {
                    caller.links.insert(to, life);
                }
                self.deliver_input(
                    to,
                    Input::Met { who, met: discovery::of_caller(&hello, other.dir) },
                )?;
                Greeting::Welcome(welcome)
            }
            Err(reject) if reject.log.is_some_and(|log| log.retired) => {
                return self.stop_removed_node(from).map(|()| true);
            }
            Err(reject) => Greeting::Reject(reject),
        };
        if let Some(met) = discovery::of_answer(&greeting, expects, own.dir) {
            self.deliver_input(from, Input::Met { who: expects, met })?;
        }
        Ok(true)
    }

    fn net_config(&self, node: &Node) -> NetConfig {
        NetConfig {
            node: node.name,
            dir: node.dir,
            listen: String::new(),
            peers: if node.has_joined {
                vec![(node.name, format!("sim:{}", node.id))]
            } else {
                self.initial_peers()
            },
            peers_crc: u32::from(node.has_joined),
            level_max: node.level_max,
            connections_max: 0,
            patience: Patience::default(),
        }
    }

    /// Returns the list of initial members that every node is given.
    pub(in crate::sim) fn initial_peers(&self) -> Vec<(NodeId, String)> {
        (1..=self.initial_nodes).map(|id| (NodeId(id), format!("sim:{id}"))).collect()
    }

    /// Returns whether two nodes can connect. Each node must support the other's level. If a node
    /// has recorded the other's directory, that directory must match.
    pub(in crate::sim) fn can_nodes_connect(&self, one: NodeId, other: NodeId) -> bool {
        let follows = |this: NodeId, that: NodeId| {
            let needed = self.replica(that).map(|it| it.raft().configuration().level);
            self.nodes.get(node_index(this)).is_none_or(|node| Some(node.level_max) >= needed)
        };
        if self.level > Level::FLOOR && !(follows(one, other) && follows(other, one)) {
            return false;
        }
        if self.nodes.iter().all(|node| node.old_disk.is_none()) {
            return true;
        }
        let accepts = |this: NodeId, that: NodeId| {
            let replica = self.replica(this);
            let mut voters =
                replica.iter().flat_map(|replica| &replica.raft().configuration().voters);
            let recorded = voters.find(|voter| voter.id == that).and_then(|voter| voter.dir);
            let dir = self.nodes.get(node_index(that)).map(|node| node.dir);
            recorded.is_none() || recorded == dir
        };
        accepts(one, other) && accepts(other, one)
    }
}
