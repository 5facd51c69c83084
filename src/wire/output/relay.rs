//! The bodies with which an external worker serves live output (`wire-spec.md` §12,
//! `SERVE_OUTPUT`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::output_layout::Layout;
use crate::msgpack::unpack::list;
use crate::types::{Fence, JobId};

/// Maximum output in one [`OutputAnswer`].
pub(crate) const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The reads that a worker should answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputWanted {
    #[serde(deserialize_with = "list")]
    pub(crate) reads: Vec<OutputRead>,
}

/// A read of one attempt's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutputRead {
    /// Identifies the answer.
    pub(crate) ticket: u64,
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
    /// Offset of the first requested byte.
    pub(crate) from: u64,
    /// How long to wait for that byte.
    pub(crate) wait_ms: u64,
    /// Read the full output, and not only the most recent part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) full: bool,
}

impl OutputRead {
    /// Returns an answer without output.
    pub(crate) fn empty_response(&self, found: Found) -> OutputAnswer {
        let (ticket, bytes) = (self.ticket, Bytes::new());
        OutputAnswer { ticket, found, attempt: 0, from: 0, bytes, over: false, layout: None }
    }
}

/// A worker's answer to one read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputAnswer {
    pub(crate) ticket: u64,
    pub(crate) found: Found,
    #[serde(default)]
    pub(crate) attempt: u32,
    /// The offset of `bytes`. If output was dropped, this offset exceeds the requested offset.
    #[serde(default)]
    pub(crate) from: u64,
    #[serde(default)]
    pub(crate) bytes: Bytes,
    /// These are the attempt's last bytes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) over: bool,
    /// Which of `bytes` are stderr, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) layout: Option<Layout>,
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Found {
    /// The attempt's output, which may be empty.
    Output,
    /// The worker has no output buffer for the attempt.
    Nothing,
    /// A handler has ended, and the reader has all of its log.
    Ended,
    /// The worker has too many concurrent reads.
    Busy,
}
