//! The handshake's acceptance rules and rejection messages, for both ends.

use crate::net::shared::NetConfig;
use crate::raft::message::{Configuration, Retired};
use crate::replica::view::View;
use crate::types::{ClusterId, DirId, Level, NodeId};
use crate::wire::frame::BODY_BYTES_MAX;
use crate::wire::hello::{Hello, Holding, PeerHello, Role, Welcome};
use crate::wire::hello::{IN_FLIGHT_MAX, Reject, VERSION};
use crate::wire::message::Code;

/// An accepted caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guest {
    /// The negotiated protocol version.
    pub version: u32,
    pub entry: Entry,
    /// The name that the caller reports, for logs.
    pub agent: String,
}

/// The purpose of a connection, which determines the frames that it may carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Client requests.
    Client,
    /// Messages between nodes.
    Raft { node: NodeId, dir: DirId },
    /// A notification that a node lacks memory for more jobs.
    Short { node: NodeId },
    /// A snapshot.
    Bulk { node: NodeId, dir: DirId },
}

/// Checks the version and cluster in a caller's hello. For a peer, also checks the intended node,
/// the level and the membership. A rejection describes this node's log, unless the peer dialled the
/// wrong node.
pub fn check(hello: &Hello, config: &NetConfig, view: &View) -> Result<Guest, Reject> {
    let meant = hello.peer.as_ref().filter(|peer| peer.expects == config.node);
    let log = meant.map(|peer| describe_local_log(view, peer.node));
    if let Some(gone) =
        meant.and_then(|peer| caller_removal_record(hello, peer, &view.configuration))
    {
        let how = if gone.is_replaced { "replaced by another data directory" } else { "removed" };
        let text = format!(
            "node {} was {how}, and has left cluster {} permanently",
            gone.id, view.configuration.cluster
        );
        return Err(Reject {
            log: log.map(|log| Holding { retired: true, ..log }),
            ..precondition_error(text)
        });
    }
    check_hello(hello, config, view).map_err(|reject| Reject { log, ..reject })
}

/// Rejects the command line and the Rust library of release 0.1.0. Both fail to decode a list in
/// which any job has more than 64 variables. The command line also takes an awaited job that did
/// not fit in the response for an error.
pub(super) fn check_client_release(hello: &Hello) -> Result<(), Reject> {
    const AGENTS: [&str; 2] = ["raftq cli/0.1.0", "raftq client/0.1.0"];
    if !AGENTS.contains(&hello.agent.as_str()) {
        return Ok(());
    }
    Err(precondition_error(format!(
        "this client is raftq 0.1.0, which cannot read the responses of raftq {}: upgrade the client",
        env!("CARGO_PKG_VERSION")
    )))
}

/// Returns the caller's retirement record, if the caller has left this cluster. The record must
/// match the caller's directory, or the caller must report this cluster's id.
fn caller_removal_record<'a>(
    hello: &Hello,
    peer: &PeerHello,
    known: &'a Configuration,
) -> Option<&'a Retired> {
    let gone = known.retirement(peer.node, peer.dir);
    gone.filter(|gone| gone.dir == Some(peer.dir) || hello.cluster == known.cluster)
}

/// The other node's description of itself, from an incoming or outgoing connection.
struct RemoteNode {
    node: NodeId,
    dir: DirId,
    cluster: ClusterId,
    log: Option<Holding>,
}

impl RemoteNode {
    /// Returns whether the other node is known to belong to this cluster. A matching cluster id
    /// proves this. So does a record of one node's directory in the other node's log. The other
    /// node need not be a known member, because it may have joined while this node was down. Raft
    /// decides whose votes count.
    fn is_in_cluster(&self, config: &NetConfig, known: &Configuration) -> bool {
        (!self.cluster.is_unknown() && self.cluster == known.cluster)
            || known.member(self.node).is_some_and(|member| member.dir == Some(self.dir))
            || self.log.is_some_and(|log| log.recorded == Some(config.dir))
    }
}

fn check_hello(hello: &Hello, config: &NetConfig, view: &View) -> Result<Guest, Reject> {
    let version = hello.version().ok_or_else(|| {
        precondition_error(format!(
            "this node speaks protocol version {VERSION}, but the caller speaks {} to {}: \
             upgrade whichever is older",
            hello.version_min, hello.version_max
        ))
    })?;
    let cluster = view.configuration.cluster;
    if !hello.cluster.is_unknown() && !cluster.is_unknown() && hello.cluster != cluster {
        let (me, other) = (config.node, hello.cluster);
        return Err(precondition_error(match &hello.peer {
            None => format!(
                "node {me} belongs to cluster {cluster}, but the client expects cluster {other}: \
                 check its --addrs"
            ),
            Some(peer) => format!(
                "node {me} belongs to cluster {cluster}, but node {} belongs to cluster {other}: \
                 clusters cannot be merged, and each keeps its data. Check --peers and --data. To \
                 move a node, start it with an empty data directory and --join ADDR",
                peer.node
            ),
        }));
    }
    let entry = match (hello.role, &hello.peer) {
        (Role::Client, _) => Entry::Client,
        (Role::Raft | Role::Bulk, None) => {
            return Err(Reject::new(
                Code::InvalidArgument,
                "a node's hello must include its node id",
            ));
        }
        (Role::Raft, Some(peer)) => {
            check_peer(hello, peer, config, &view.configuration)?;
            Entry::Raft { node: peer.node, dir: peer.dir }
        }
        (Role::Bulk, Some(peer)) => {
            check_peer(hello, peer, config, &view.configuration)?;
            match peer.short_of_memory {
                true => Entry::Short { node: peer.node },
                false => Entry::Bulk { node: peer.node, dir: peer.dir },
            }
        }
    };
    let agent = hello.agent.chars().filter(|c| !c.is_control()).collect();
    Ok(Guest { version, entry, agent })
}

fn precondition_error(message: String) -> Reject {
    Reject::new(Code::FailedPrecondition, message)
}

fn check_peer(
    hello: &Hello,
    peer: &PeerHello,
    config: &NetConfig,
    known: &Configuration,
) -> Result<(), Reject> {
    let me = config.node;
    if peer.expects != me {
        return Err(precondition_error(format!(
            "this is node {me}, but node {} is trying to reach node {}: an address in its --peers \
             is wrong",
            peer.node, peer.expects
        )));
    }
    if peer.node == me {
        return Err(precondition_error(format!(
            "the caller and this node are both node {me}: two nodes were started with --id {me}"
        )));
    }
    check_level_supported(peer.node, peer.level_max, known)?;
    let other =
        RemoteNode { node: peer.node, dir: peer.dir, cluster: hello.cluster, log: hello.log };
    if other.is_in_cluster(config, known) {
        return Ok(());
    }
    // After bootstrap, this error is more useful than the error about mismatched peer lists.
    if !known.cluster.is_unknown() {
        check_bootstrap_peer(peer.node, peer.dir, config, known)?;
    }
    if peer.peers_crc != config.peers_crc {
        return Err(precondition_error(format!(
            "the peer lists differ: node {me} has {} (checksum {:08x}), node {} has a list with \
             checksum {:08x}; start every node with the same --peers, or add a new node with \
             --join ADDR",
            peer_list(&config.peers),
            config.peers_crc,
            peer.node,
            peer.peers_crc
        )));
    }
    check_bootstrap_peer(peer.node, peer.dir, config, known)
}

/// Checks that a node's binary supports the cluster's level. Otherwise its state would diverge.
fn check_level_supported(
    node: NodeId,
    level_max: Level,
    known: &Configuration,
) -> Result<(), Reject> {
    if level_max < Level::FLOOR {
        return Err(precondition_error(format!(
            "node {node} runs a raftq older than 0.8.0 (highest level {level_max}), which this \
             version cannot work with. Either upgrade every node to 0.8.0 first, one at a time, or \
             stop all nodes and upgrade them together"
        )));
    }
    let level = known.level;
    if level_max >= level {
        return Ok(());
    }
    Err(precondition_error(format!(
        "node {node} runs an older raftq, which supports up to level {level_max}, but the \
         cluster has level {level}: upgrade the node to the same version as the other nodes. The \
         level cannot be lowered"
    )))
}

/// Checks a node that is not known to belong to this cluster. The node may be an initial member
/// whose directory is not recorded yet.
fn check_bootstrap_peer(
    node: NodeId,
    dir: DirId,
    config: &NetConfig,
    known: &Configuration,
) -> Result<(), Reject> {
    let member = known.member(node);
    if member.is_none() && (config.seed(node).is_none() || !known.voters.is_empty()) {
        return Err(precondition_error(format!(
            "node {node} is not a member of this cluster, whose nodes are {}; to add it, start it \
             with --join ADDR",
            NodeId::list(known.members().map(|member| member.id))
        )));
    }
    match member.and_then(|member| member.dir) {
        Some(recorded) if recorded != dir => Err(precondition_error(format!(
            "node {node} has data directory {dir}, but the cluster recorded {recorded}. Its \
             directory was emptied or replaced, so it has forgotten its votes and cannot vote. \
             Start it with its original directory, or add --join ADDR --replace"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Checks the welcome of a dialled node. The error is a message for the log.
pub fn check_welcome(
    welcome: &Welcome,
    expected: NodeId,
    config: &NetConfig,
    view: &View,
) -> Result<(), String> {
    if welcome.node != expected {
        return Err(format!(
            "this address belongs to node {} instead of node {expected}: correct --peers",
            welcome.node
        ));
    }
    if welcome.version != VERSION {
        let theirs = welcome.version;
        return Err(format!(
            "it chose protocol version {theirs}, but this node speaks version {VERSION}"
        ));
    }
    let cluster = view.configuration.cluster;
    if !cluster.is_unknown() && !welcome.cluster.is_unknown() && cluster != welcome.cluster {
        return Err(format!(
            "it belongs to cluster {}, but this node is in {cluster}: check --peers and --data",
            welcome.cluster
        ));
    }
    let known = &view.configuration;
    check_level_supported(expected, welcome.level_max, known).map_err(|no| no.message)?;
    let other =
        RemoteNode { node: expected, dir: welcome.dir, cluster: welcome.cluster, log: welcome.log };
    if other.is_in_cluster(config, known) {
        return Ok(());
    }
    check_bootstrap_peer(expected, welcome.dir, config, known).map_err(|no| no.message)
}

/// Describes this node's log to another node.
fn describe_local_log(view: &View, to: NodeId) -> Holding {
    Holding {
        cluster: view.configuration.cluster,
        last_index: view.last_index,
        healing: view.healing,
        recorded: view.configuration.member(to).and_then(|member| member.dir),
        retired: false,
    }
}

#[must_use]
pub fn hello(config: &NetConfig, view: &View, role: Role, expects: NodeId) -> Hello {
    Hello {
        version_min: VERSION,
        version_max: VERSION,
        cluster: view.configuration.cluster,
        role,
        agent: concat!("raftq-node/", env!("CARGO_PKG_VERSION")).into(),
        peer: Some(PeerHello {
            node: config.node,
            dir: config.dir,
            expects,
            peers_crc: config.peers_crc,
            short_of_memory: false,
            level_max: config.level_max,
            addr: config.seed(config.node).cloned(),
            dialled: None,
        }),
        log: Some(describe_local_log(view, expects)),
        token: None,
    }
}

#[must_use]
pub fn welcome(config: &NetConfig, view: &View, guest: &Guest) -> Welcome {
    let log = match guest.entry {
        Entry::Client => None,
        Entry::Raft { node, .. } | Entry::Bulk { node, .. } | Entry::Short { node } => {
            Some(describe_local_log(view, node))
        }
    };
    Welcome {
        version: guest.version,
        cluster: view.configuration.cluster,
        node: config.node,
        dir: config.dir,
        leader: view.leader.clone(),
        nodes: nodes(config, view),
        frame_bytes_max: u32::try_from(BODY_BYTES_MAX).unwrap_or(u32::MAX),
        in_flight_max: IN_FLIGHT_MAX,
        log,
        level: view.configuration.level,
        level_max: config.level_max,
    }
}

/// Returns the nodes to advertise to clients. Observers never lead and may be far away, so they are
/// omitted.
#[must_use]
pub fn nodes(config: &NetConfig, view: &View) -> Vec<(NodeId, String)> {
    let observes = |id| view.configuration.member(id).is_some_and(|member| member.is_observer);
    let routes = config.routes(view).into_iter().filter(|route| !observes(route.id));
    routes.map(|route| (route.id, route.addr)).collect()
}

/// Formats a peer list in the syntax of `--peers`.
#[must_use]
pub fn peer_list(peers: &[(NodeId, String)]) -> String {
    let items: Vec<String> = peers.iter().map(|(id, addr)| format!("{id}={addr}")).collect();
    items.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::shared::Patience;
    use crate::raft::message::Voter;
    use crate::types::{Index, Term};

    fn config() -> NetConfig {
        NetConfig {
            node: NodeId(1),
            dir: DirId([1; 16]),
            listen: "127.0.0.1:0".into(),
            peers: vec![(NodeId(1), "a:1".into()), (NodeId(2), "b:2".into())],
            peers_crc: 7,
            level_max: Level::NEWEST,
            connections_max: 10,
            patience: Patience::default(),
        }
    }

    fn view(cluster: ClusterId, dir_of_2: Option<DirId>) -> View {
        let voter = |id, dir| Voter { id: NodeId(id), addr: String::new(), dir };
        View {
            node: NodeId(1),
            leads: false,
            term: Term(1),
            leader: None,
            configuration: Configuration {
                cluster,
                voters: vec![voter(1, None), voter(2, dir_of_2)],
                ..Configuration::default()
            },
            routes: Vec::new(),
            last_index: Index(7),
            ready: false,
            healing: false,
            stopping: false,
        }
    }

    fn from_node_2() -> Hello {
        let mut hello = hello(&config(), &view(ClusterId::default(), None), Role::Raft, NodeId(1));
        hello.peer = Some(PeerHello {
            node: NodeId(2),
            dir: DirId([2; 16]),
            expects: NodeId(1),
            peers_crc: 7,
            short_of_memory: false,
            level_max: Level::NEWEST,
            addr: None,
            dialled: None,
        });
        hello
    }

    fn rejection(hello: &Hello, view: &View) -> String {
        check(hello, &config(), view).expect_err("must be refused").message
    }

    #[test]
    fn peer_with_the_same_cluster_and_peer_list_is_accepted() {
        let guest =
            check(&from_node_2(), &config(), &view(ClusterId([9; 16]), Some(DirId([2; 16]))));
        let entry = Entry::Raft { node: NodeId(2), dir: DirId([2; 16]) };
        assert_eq!(guest.map(|guest| guest.entry), Ok(entry));
    }

    #[test]
    fn each_handshake_rejection_explains_the_fix() {
        let plain = view(ClusterId::default(), None);
        let peer = |change: fn(&mut PeerHello)| {
            let mut hello = from_node_2();
            change(hello.peer.as_mut().expect("it is a node's"));
            hello
        };
        assert!(
            rejection(&peer(|p| p.expects = NodeId(3)), &plain)
                .contains("is trying to reach node 3")
        );
        assert!(rejection(&peer(|p| p.node = NodeId(1)), &plain).contains("--id 1"));
        assert!(rejection(&peer(|p| p.node = NodeId(9)), &plain).contains("not a member"));
        let differs = rejection(&peer(|p| p.peers_crc = 0xAB), &plain);
        assert!(
            differs.contains("1=a:1,2=b:2")
                && differs.contains("00000007")
                && differs.contains("000000ab")
        );
        let forgot = rejection(&from_node_2(), &view(ClusterId::default(), Some(DirId([8; 16]))));
        assert!(forgot.contains("forgotten its votes"), "{forgot}");
    }

    /// A node with an outdated binary is rejected, whichever end connects.
    #[test]
    fn node_older_than_the_cluster_level_is_rejected() {
        let mut risen = view(ClusterId([9; 16]), None);
        risen.configuration.level = Level::NEWEST;
        let mut hello = from_node_2();
        assert!(check(&hello, &config(), &risen).is_ok());
        hello.peer.as_mut().expect("it is a node's").level_max = Level::FLOOR;
        let error_text = rejection(&hello, &risen);
        assert!(
            error_text.contains("node 2 runs an older raftq") && error_text.contains("level 14"),
            "{error_text}"
        );
        let entry = Entry::Raft { node: NodeId(1), dir: DirId([1; 16]) };
        let guest = Guest { version: VERSION, entry, agent: String::new() };
        let theirs = Welcome {
            node: NodeId(2),
            dir: DirId([2; 16]),
            level_max: Level::FLOOR,
            ..welcome(&config(), &view(ClusterId([9; 16]), None), &guest)
        };
        let error_text =
            check_welcome(&theirs, NodeId(2), &config(), &risen).expect_err("it is older");
        assert!(error_text.contains("node 2 runs an older raftq"), "{error_text}");
    }

    #[test]
    fn node_below_the_floor_is_rejected_with_both_ways_to_upgrade() {
        let mut old = view(ClusterId([9; 16]), None);
        old.configuration.level = Level(12);
        let mut hello = from_node_2();
        hello.peer.as_mut().expect("it is a node's").level_max = Level::FLOOR;
        assert!(check(&hello, &config(), &old).is_ok());
        hello.peer.as_mut().expect("it is a node's").level_max = Level(12);
        let text = rejection(&hello, &old);
        for part in ["node 2 runs a raftq older than 0.8.0", "0.8.0 first", "stop all nodes"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn cluster_id_mismatch_is_rejected_only_if_both_ids_are_known() {
        let mut hello = from_node_2();
        hello.cluster = ClusterId([5; 16]);
        assert!(check(&hello, &config(), &view(ClusterId::default(), None)).is_ok());
        assert!(check(&hello, &config(), &view(ClusterId([5; 16]), None)).is_ok());
        assert!(rejection(&hello, &view(ClusterId([6; 16]), None)).contains("belongs to cluster"));
    }

    #[test]
    fn versions_without_overlap_are_rejected() {
        let mut hello = from_node_2();
        (hello.version_min, hello.version_max) = (VERSION + 1, VERSION + 2);
        assert!(rejection(&hello, &view(ClusterId::default(), None)).contains("upgrade"));
        (hello.version_min, hello.version_max) = (0, VERSION + 9);
        let guest = check(&hello, &config(), &view(ClusterId::default(), None));
        assert_eq!(guest.map(|guest| guest.version), Ok(VERSION));
    }

    #[test]
    fn peer_hello_without_a_node_id_is_rejected() {
        let mut hello = from_node_2();
        hello.peer = None;
        assert!(rejection(&hello, &view(ClusterId::default(), None)).contains("its node id"));
    }

    #[test]
    fn welcome_from_the_wrong_node_or_directory_is_rejected() {
        let recorded = view(ClusterId::default(), Some(DirId([2; 16])));
        let entry = Entry::Raft { node: NodeId(1), dir: DirId([1; 16]) };
        let guest = Guest { version: VERSION, entry, agent: String::new() };
        let mut theirs = welcome(&config(), &recorded, &guest);
        theirs.node = NodeId(2);
        theirs.dir = DirId([2; 16]);
        assert_eq!(check_welcome(&theirs, NodeId(2), &config(), &recorded), Ok(()));
        assert!(check_welcome(&theirs, NodeId(1), &config(), &recorded).is_err());
        theirs.dir = DirId([3; 16]);
        assert!(check_welcome(&theirs, NodeId(2), &config(), &recorded).is_err());
    }
}
