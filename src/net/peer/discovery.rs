//! Records what a handshake reveals about a peer: the state of its log and its supported level.
//!
//! A node that has no cluster yet uses this information to find its cluster.

use crate::net::inbox::PeerEvent;
use crate::net::shared::{Ctx, Verdict};
use crate::replica::membership::bootstrap::Met;
use crate::types::{ClusterId, DirId, NodeId};
use crate::wire::hello::{Greeting, Hello, Holding};
use crate::wire::members::is_address;

/// Records an accepted caller, if it is a node.
pub fn caller(ctx: &Ctx, hello: &Hello) {
    if let Some(peer) = &hello.peer {
        report_discovered_peer(ctx, peer.node, of_caller(hello, ctx.config.dir));
    }
}

/// Records a rejected caller if the caller's log lists a different data directory for this node.
/// Such a log proves that a cluster already exists.
pub fn stranger(ctx: &Ctx, hello: &Hello) {
    let met = Met { level_max: None, ..of_caller(hello, ctx.config.dir) };
    if let Some(peer) = &hello.peer
        && peer.expects == ctx.config.node
        && met.knows_other_dir
    {
        report_discovered_peer(ctx, peer.node, met);
    }
}

/// Records a handshake response, provided that node `to` sent it.
pub fn answer(ctx: &Ctx, to: NodeId, addr: &str, greeting: &Greeting) {
    if let Greeting::Reject(reject) = greeting
        && reject.log.is_some_and(|log| log.retired)
    {
        let _comes_again =
            ctx.verdicts.0.try_send(Verdict::Retired(reject.message.clone())).is_err();
    }
    if let Some(met) = of_answer(greeting, to, ctx.config.dir) {
        report_discovered_peer(ctx, to, Met { reached_at: Some(addr.to_owned()), ..met });
    }
}

fn report_discovered_peer(ctx: &Ctx, who: NodeId, met: Met) {
    if met.knows_other_dir
        && !met.cluster.is_unknown()
        && ctx.shared.view.load().configuration.cluster.is_unknown()
    {
        let _comes_again = ctx.verdicts.0.try_send(Verdict::Emptied).is_err();
    }
    if !ctx.shared.inbox.peer_event(PeerEvent::Met { who, met }) {
        log::warn!("cannot notify the Raft thread of the handshake with node {who}");
    }
}

/// Extracts a peer's description from its hello. `own` is this node's directory.
#[must_use]
pub fn of_caller(hello: &Hello, own: DirId) -> Met {
    let peer = hello.peer.as_ref();
    let level_max = peer.map(|peer| peer.level_max);
    let addr = peer.and_then(|peer| peer.addr.clone()).filter(|addr| is_address(addr));
    let dialled = peer.and_then(|peer| peer.dialled.clone());
    Met {
        level_max,
        addr,
        dialled,
        ..peer_info_from_handshake(hello.cluster, peer.map(|peer| peer.dir), hello.log, own)
    }
}

/// Extracts the description of node `expected` from its response. Returns `None` if another node
/// responded, or if a rejection does not describe the node.
#[must_use]
pub fn of_answer(greeting: &Greeting, expected: NodeId, own: DirId) -> Option<Met> {
    match greeting {
        Greeting::Welcome(welcome) => (welcome.node == expected).then(|| Met {
            level_max: Some(welcome.level_max),
            ..peer_info_from_handshake(welcome.cluster, Some(welcome.dir), welcome.log, own)
        }),
        Greeting::Reject(reject) => {
            reject.log.map(|log| peer_info_from_handshake(log.cluster, None, Some(log), own))
        }
    }
}

fn peer_info_from_handshake(
    cluster: ClusterId,
    dir: Option<DirId>,
    log: Option<Holding>,
    own: DirId,
) -> Met {
    let log_or_none = log.unwrap_or_default();
    Met {
        dir,
        addr: None,
        reached_at: None,
        dialled: None,
        cluster,
        last_index: log.map(|log| log.last_index),
        is_healing: log_or_none.healing,
        knows_other_dir: log_or_none.recorded.is_some_and(|recorded| recorded != own),
        level_max: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Index, Level};
    use crate::wire::hello::{PeerHello, Reject, Role};
    use crate::wire::message::Code;

    const OWN: DirId = DirId([1; 16]);
    const THEIRS: DirId = DirId([2; 16]);
    const CLUSTER: ClusterId = ClusterId([9; 16]);

    fn hello(cluster: ClusterId, log: Option<Holding>) -> Hello {
        let peer = PeerHello {
            node: NodeId(2),
            dir: THEIRS,
            expects: NodeId(1),
            peers_crc: 0,
            short_of_memory: false,
            level_max: Level::FIRST,
            addr: None,
            dialled: None,
        };
        Hello { cluster, role: Role::Raft, peer: Some(peer), log, ..Hello::client("a node") }
    }

    #[test]
    fn peer_without_a_log_is_a_member_only_if_it_sends_a_cluster_id() {
        let met = of_caller(&hello(ClusterId::default(), None), OWN);
        let level_max = Some(Level::FIRST);
        assert_eq!(met, Met { dir: Some(THEIRS), level_max, ..Met::default() });
        assert!(!met.knows_cluster());
        assert!(of_caller(&hello(CLUSTER, None), OWN).knows_cluster());
        let refusal =
            Greeting::Reject(Reject::new(Code::FailedPrecondition, "forgotten its votes"));
        assert_eq!(of_answer(&refusal, NodeId(2), OWN), None);
    }

    /// The peer proves that a cluster existed even if it has lost its log, or if its last entries
    /// are not known to be committed.
    #[test]
    fn cluster_exists_if_a_peer_is_healing_or_recorded_our_previous_directory() {
        let knows = |log| of_caller(&hello(ClusterId::default(), Some(log)), OWN).knows_cluster();
        let log = Holding { last_index: Index(3), ..Holding::default() };
        assert!(!knows(log));
        assert!(!knows(Holding { recorded: Some(OWN), ..log }));
        assert!(knows(Holding { recorded: Some(THEIRS), ..log }));
        assert!(knows(Holding { healing: true, ..log }));
    }

    #[test]
    fn cluster_id_is_learned_from_a_handshake_rejection() {
        let log = Some(Holding { cluster: CLUSTER, ..Holding::default() });
        let refusal =
            Reject { log, ..Reject::new(Code::FailedPrecondition, "forgotten its votes") };
        let met = of_answer(&Greeting::Reject(refusal), NodeId(2), OWN);
        assert_eq!(met.map(|met| met.cluster), Some(CLUSTER));
    }
}
