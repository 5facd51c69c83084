//! Converts requests and responses to the variants that programs outside this crate expect.

use crate::wire::error::WireError;
use crate::wire::frame::Frame;
use crate::wire::message::{Reply, Request};

impl Request {
    /// Decodes a request and enforces every limit of `wire-spec.md` §3. A request for a job's
    /// record becomes a [`Request::GetJob`], and every list of jobs a [`Request::ListJobs`], as on
    /// an older node.
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        Self::decode(frame).map(Self::into_legacy_form)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other requests have one form")]
    fn into_legacy_form(self) -> Self {
        match self {
            Self::GetJobRecord { id, .. } => Self::GetJob { id },
            Self::ListJobsBySubmission(filter) => Self::ListJobs(filter),
            Self::ReadAt { consistency, read } => {
                Self::ReadAt { consistency, read: Box::new(read.into_legacy_form()) }
            }
            other => other,
        }
    }
}

impl Reply {
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        Self::decode(frame).map(Self::into_legacy_form)
    }

    /// Drops the added details. A job's record stays, because its caller has asked for it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other responses have one form")]
    pub(crate) fn into_legacy_form(self) -> Self {
        match self {
            Self::ExplainedInDetail(why) => Self::Explained(Box::new((*why).into())),
            Self::BatchClosedWithStatus(members, _) => Self::BatchClosed(members),
            other => other,
        }
    }
}
