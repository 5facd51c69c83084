//! The bodies with which a job's full output is read (`wire-spec.md` §11, `READ_FULL_OUTPUT`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::jobs::output_layout::Layout;
use crate::msgpack::unpack::list;
use crate::types::{Fence, JobId, WorkerId};

/// Maximum attempts in a `CHECK_OUTPUT_FILES`.
pub(crate) const CHECKED_MAX: usize = 1024;

/// A piece of an attempt's full output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullOutput {
    pub(crate) status: Status,
    pub(crate) attempt: u32,
    /// `None` if the job has never started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fence: Option<Fence>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) worker: Option<WorkerId>,
    /// The offset of `bytes`. If output was dropped, this offset exceeds the requested offset.
    #[serde(default)]
    pub(crate) from: u64,
    /// Empty if there is no more output at the moment.
    #[serde(default)]
    pub(crate) bytes: Bytes,
    /// The attempt may print more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) running: bool,
    /// How much the attempt has printed in all, once its worker has reported that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) length: Option<u64>,
    /// Which of `bytes` are stderr, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) layout: Option<Layout>,
}

/// The fields of a [`FullOutput`] that a worker provides.
#[cfg(feature = "server")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub(crate) from: u64,
    pub(crate) bytes: Bytes,
    pub(crate) layout: Option<Layout>,
}

/// The body of `UNUSED_OUTPUT_FILES`.
#[derive(Serialize, Deserialize)]
pub(in crate::wire) struct UnusedBody {
    #[serde(deserialize_with = "list")]
    pub(in crate::wire) attempts: Vec<(JobId, Fence)>,
}

/// Who has sent a read of full output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "bool", into = "bool")]
pub enum Asker {
    #[default]
    Client,
    /// Another node has relayed the read, so it must not be relayed again.
    Node,
}

impl Asker {
    pub(in crate::wire) fn is_client(&self) -> bool {
        *self == Self::Client
    }
}

impl From<bool> for Asker {
    fn from(relayed: bool) -> Self {
        if relayed { Self::Node } else { Self::Client }
    }
}

impl From<Asker> for bool {
    fn from(choice: Asker) -> Self {
        choice == Asker::Node
    }
}
