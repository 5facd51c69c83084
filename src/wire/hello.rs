//! Handshake messages, whose bodies can be changed only by adding keys (`wire-spec.md` §8).

use serde::{Deserialize, Serialize};

use crate::jobs::access::Secret;
use crate::types::{ClusterId, DirId, Index, Level, NodeId};
use crate::wire::error::{WireError, check_count, check_header, unexpected_kind};
use crate::wire::frame::{Frame, IGNORABLE};
use crate::wire::kind;
use crate::wire::message::{Code, LeaderHint, Refusal};
use crate::wire::named;
use crate::wire::refusal::{MESSAGE_BYTES_MAX, truncate};

/// The only protocol version so far.
pub const VERSION: u32 = 1;

/// Maximum requests in flight per connection. Further requests get `RESOURCE_EXHAUSTED`.
pub const IN_FLIGHT_MAX: u32 = 4096;

pub const AGENT_BYTES_MAX: usize = 128;

/// Maximum nodes in a `WELCOME` or `NODES`.
pub const NODES_MAX: usize = 64;

/// The first frame of every connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub version_min: u32,
    pub version_max: u32,
    /// The expected cluster; all zero if the caller does not know it yet.
    #[serde(default)]
    pub cluster: ClusterId,
    pub role: Role,
    /// Program and version, for logs; at most 128 bytes.
    #[serde(default)]
    pub agent: String,
    /// Sent only by nodes.
    pub peer: Option<PeerHello>,
    /// Sent only by nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<Holding>,
    /// Sent only by clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// A client or a library worker.
    Client,
    /// A node's connection for Raft messages.
    Raft,
    /// A node's connection for snapshots and repair.
    Bulk,
}

/// Identifies the calling node and the peer that it expects to reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerHello {
    pub node: NodeId,
    pub dir: DirId,
    /// The node that the caller means to reach.
    pub expects: NodeId,
    /// CRC-32 of the caller's peer list, `1=HOST:PORT,2=...` in order of id.
    pub peers_crc: u32,
    /// The caller has no memory for more jobs, and connects only to report that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub short_of_memory: bool,
    /// The highest level that the caller supports; older nodes omit it.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level_max: Level,
    /// The caller's own address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// The address that the caller dialled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dialled: Option<String>,
}

/// A summary of a node's log. Both sides of a handshake send this summary, so that a node with an
/// empty directory can detect an existing cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// All zero if the sender knows of no cluster.
    #[serde(default)]
    pub cluster: ClusterId,
    #[serde(default)]
    pub last_index: Index,
    /// Whether the sender has lost its log and is healing.
    #[serde(default)]
    pub healing: bool,
    /// The receiver's data directory, according to the sender's log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded: Option<DirId>,
    /// A `REJECT` sets this flag if the cluster has committed the caller's removal or replacement.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retired: bool,
}

/// The response to an accepted [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The negotiated version.
    pub version: u32,
    /// All zero until the cluster has had a leader.
    pub cluster: ClusterId,
    /// The responding node.
    pub node: NodeId,
    pub dir: DirId,
    pub leader: Option<LeaderHint>,
    /// The id and address of every member except observers.
    pub nodes: Vec<(NodeId, String)>,
    /// Maximum size of a frame's body.
    pub frame_bytes_max: u32,
    pub in_flight_max: u32,
    /// Sent only to nodes.
    pub log: Option<Holding>,
    /// The cluster's level. It is below the floor before bootstrap, and while old data rises.
    pub level: Level,
    /// The highest level that the responding node supports.
    pub level_max: Level,
}

/// The last frame of a rejected connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reject {
    pub code: Code,
    pub message: String,
    pub version_min: u32,
    pub version_max: u32,
    /// Present only if the caller is a node and has reached its intended peer.
    pub log: Option<Holding>,
}

impl Reject {
    #[must_use]
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            version_min: VERSION,
            version_max: VERSION,
            log: None,
        }
    }

    #[must_use]
    pub fn to_frame(&self, corr: u32) -> Frame {
        let body = RejectBody {
            code: self.code.number(),
            name: self.code.as_str().into(),
            message: truncate(&self.message, MESSAGE_BYTES_MAX).into(),
            version_min: self.version_min,
            version_max: self.version_max,
            log: self.log,
        };
        Frame::new(kind::REJECT, corr, named::encode(&body))
    }

    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let RejectBody { code, name, message, version_min, version_max, log } =
            decode_body(frame, kind::REJECT, "REJECT")?;
        Ok(match Code::from_number(code) {
            Some(code) => Self { code, message, version_min, version_max, log },
            None => {
                let message = format!("{name} ({code}): {message}");
                Self { code: Code::Internal, message, version_min, version_max, log }
            }
        })
    }
}

impl From<Reject> for Refusal {
    fn from(reject: Reject) -> Self {
        Self::new(reject.code, reject.message)
    }
}

impl From<&WireError> for Reject {
    fn from(error: &WireError) -> Self {
        Self::new(Code::InvalidArgument, error.to_string())
    }
}

#[derive(Serialize, Deserialize)]
struct RejectBody {
    code: u16,
    #[serde(default)]
    name: String,
    #[serde(default)]
    message: String,
    #[serde(default)]
    version_min: u32,
    #[serde(default)]
    version_max: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    log: Option<Holding>,
}

impl Hello {
    /// Creates the `HELLO` of a client that does not know the cluster id yet.
    #[must_use]
    pub fn client(agent: impl Into<String>) -> Self {
        Self {
            version_min: VERSION,
            version_max: VERSION,
            cluster: ClusterId::default(),
            role: Role::Client,
            agent: agent.into(),
            peer: None,
            log: None,
            token: None,
        }
    }

    /// Returns the highest common version, if any.
    #[must_use]
    pub fn version(&self) -> Option<u32> {
        (self.version_min..=self.version_max).contains(&VERSION).then_some(VERSION)
    }

    /// Builds the frame, truncating a long `agent`.
    #[must_use]
    pub fn to_frame(&self, corr: u32) -> Frame {
        let agent = truncate(&self.agent, AGENT_BYTES_MAX).into();
        Frame::new(kind::HELLO, corr, named::encode(&Self { agent, ..self.clone() }))
    }

    /// Decodes a `HELLO`. Checks that the version range is valid and that `peer` matches the role.
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let hello: Self = decode_body(frame, kind::HELLO, "HELLO")?;
        check_count("HELLO", "bytes of agent", hello.agent.len(), AGENT_BYTES_MAX)?;
        let invalid = |reason: &str| WireError::Invalid { name: "HELLO", reason: reason.into() };
        if hello.version_min > hello.version_max {
            return Err(invalid("version_min is above version_max"));
        }
        match (hello.role, &hello.peer) {
            (Role::Client, None) | (Role::Raft | Role::Bulk, Some(_)) => Ok(hello),
            (Role::Client, Some(_)) => Err(invalid("a client must not send the `peer` field")),
            (Role::Raft | Role::Bulk, None) => {
                Err(invalid("peer is missing: a node must identify itself"))
            }
        }
    }
}

#[derive(Serialize, Deserialize)]
struct NodeAddr {
    id: NodeId,
    addr: String,
}

#[derive(Serialize, Deserialize)]
struct WelcomeBody {
    version: u32,
    cluster: ClusterId,
    node: NodeId,
    dir: DirId,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<LeaderHint>,
    nodes: Vec<NodeAddr>,
    frame_bytes_max: u32,
    in_flight_max: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    log: Option<Holding>,
    #[serde(default, skip_serializing_if = "Level::is_first")]
    level: Level,
    #[serde(default, skip_serializing_if = "Level::is_first")]
    level_max: Level,
}

impl Welcome {
    #[must_use]
    pub fn to_frame(&self, corr: u32) -> Frame {
        let nodes = self.nodes.iter().map(|(id, addr)| NodeAddr { id: *id, addr: addr.clone() });
        let body = WelcomeBody {
            version: self.version,
            cluster: self.cluster,
            node: self.node,
            dir: self.dir,
            leader: self.leader.clone(),
            nodes: nodes.collect(),
            frame_bytes_max: self.frame_bytes_max,
            in_flight_max: self.in_flight_max,
            log: self.log,
            level: self.level,
            level_max: self.level_max,
        };
        Frame::new(kind::WELCOME, corr, named::encode(&body))
    }

    /// Decodes a `WELCOME`. Use `Greeting` if the frame could be a [`Reject`].
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let body: WelcomeBody = decode_body(frame, kind::WELCOME, "WELCOME")?;
        check_count("WELCOME", "nodes", body.nodes.len(), NODES_MAX)?;
        Ok(Self {
            version: body.version,
            cluster: body.cluster,
            node: body.node,
            dir: body.dir,
            leader: body.leader,
            nodes: body.nodes.into_iter().map(|node| (node.id, node.addr)).collect(),
            frame_bytes_max: body.frame_bytes_max,
            in_flight_max: body.in_flight_max,
            log: body.log,
            level: body.level,
            level_max: body.level_max,
        })
    }
}

/// Notifies clients that a member was added, removed or moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nodes {
    pub leader: Option<LeaderHint>,
    /// The id and address of every member except observers.
    pub nodes: Vec<(NodeId, String)>,
}

#[derive(Serialize, Deserialize)]
struct NodesBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<LeaderHint>,
    nodes: Vec<NodeAddr>,
}

impl Nodes {
    /// Builds an ignorable frame, so that older clients skip it.
    #[must_use]
    pub fn to_frame(&self) -> Frame {
        let nodes = self.nodes.iter().map(|(id, addr)| NodeAddr { id: *id, addr: addr.clone() });
        let body = NodesBody { leader: self.leader.clone(), nodes: nodes.collect() };
        Frame { flags: IGNORABLE, ..Frame::new(kind::NODES, 0, named::encode(&body)) }
    }

    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let NodesBody { leader, nodes } = decode_body(frame, kind::NODES, "NODES")?;
        check_count("NODES", "nodes", nodes.len(), NODES_MAX)?;
        Ok(Self { leader, nodes: nodes.into_iter().map(|node| (node.id, node.addr)).collect() })
    }
}

/// A node's response to `HELLO`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Greeting {
    Welcome(Welcome),
    Reject(Reject),
}

impl Greeting {
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        if frame.kind == kind::REJECT {
            return Reject::from_frame(frame).map(Self::Reject);
        }
        Welcome::from_frame(frame).map(Self::Welcome)
    }
}

fn decode_body<T: serde::de::DeserializeOwned>(
    frame: &Frame,
    kind: u8,
    name: &'static str,
) -> Result<T, WireError> {
    if frame.kind != kind {
        return Err(unexpected_kind(name, frame));
    }
    check_header(frame)?;
    named::decode(name, &frame.body)
}
