//! Converts requests and responses to the variants that programs outside this crate expect.

use crate::wire::error::WireError;
use crate::wire::frame::Frame;
use crate::wire::message::Reply;

impl Reply {
    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        Self::decode(frame).map(Self::into_released)
    }

    /// Drops the values that only private types can hold.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other responses have one form")]
    pub(crate) fn into_released(self) -> Self {
        match self {
            Self::ExplainedInDetail(why) => Self::Explained(Box::new((*why).into())),
            other => other,
        }
    }
}
