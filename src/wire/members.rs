//! Changes of the cluster's members, as they are asked for and answered.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::{DirId, Level, NodeId};
use crate::wire::error::WireError;
use crate::wire::named;

/// Bytes of a node's address, at most: the longest host name, and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;

/// A node with an empty directory that asks for a place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// The id that it wants; `None`: the next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<NodeId>,
    /// Its data directory. The same one asking again gets the same answer.
    pub dir: DirId,
    /// Where it is reached, `HOST:PORT`.
    pub addr: String,
    /// The highest level that its program knows.
    pub level_max: Level,
    /// It never wants to vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub observer: bool,
    /// It takes the place of the member `id`, and its directory is durably marked as one that heals.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
}

/// One change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// A node comes.
    Join(Applicant),
    /// A node goes for good.
    Remove(NodeId),
}

/// The body of `CHANGE_MEMBERS`: exactly one of the two.
#[derive(Serialize, Deserialize)]
pub(super) struct ChangeMembersBody {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    join: Option<Applicant>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    remove: Option<NodeId>,
}

impl From<&MemberChange> for ChangeMembersBody {
    fn from(change: &MemberChange) -> Self {
        match change {
            MemberChange::Join(new) => Self { join: Some(new.clone()), remove: None },
            MemberChange::Remove(id) => Self { join: None, remove: Some(*id) },
        }
    }
}

impl ChangeMembersBody {
    pub(super) fn read(name: &'static str, body: &Bytes) -> Result<MemberChange, WireError> {
        let Self { join, remove } = named::decode(name, body)?;
        let change = join.map(MemberChange::Join).xor(remove.map(MemberChange::Remove));
        change.ok_or_else(|| WireError::Invalid {
            name,
            reason: "it has either join or remove".into(),
        })
    }
}

/// A change of the members that is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersChanged {
    /// The node that came or went.
    pub id: NodeId,
    /// `false`: it was so already.
    pub changed: bool,
    /// How many voters there are, with the learners that will be.
    pub voters: u32,
}

/// Tells whether a text can be a node's address: `HOST:PORT`, and nothing that would break a list or a line.
#[must_use]
pub fn is_address(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b",=/<>\"'".contains(&byte);
    let has_port = |(host, port): (&str, &str)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
    };
    text.len() <= ADDRESS_BYTES_MAX
        && text.bytes().all(is_plain)
        && text.rsplit_once(':').is_some_and(has_port)
}
