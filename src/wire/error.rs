//! Errors for intact frames that are not valid messages.

use crate::msgpack::PackError;
use crate::wire::frame::{Frame, IGNORABLE};
use crate::wire::kind;
use crate::wire::refusal::{Code, Refusal};

/// An intact frame that is not a valid message. It is always the sender's fault and has no effect.
/// The connection can continue, because the frame boundary is known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The frame kind is unknown. The receiver rejects the frame unless `ignorable` allows skipping
    /// it.
    #[error("unknown frame kind 0x{kind:02x}")]
    UnknownKind { kind: u8, ignorable: bool },
    /// A known kind in the wrong place, such as a Raft message from a client.
    #[error("{name} is not {wanted}")]
    UnexpectedKind {
        name: &'static str,
        /// The expected kind as a noun phrase, such as "a request".
        wanted: &'static str,
    },
    #[error("unknown flags 0x{flags:02x}")]
    Flags {
        /// All flags of the frame, including known ones.
        flags: u8,
    },
    #[error("group {group} is not supported: only group 0 exists")]
    Group { group: u16 },
    /// The body violates our MessagePack profile, lacks a key, or has a value of the wrong type.
    #[error("{name}: {error}")]
    Body { name: &'static str, error: PackError },
    #[error("{name}: {count} {what}; at most {max}")]
    TooMany {
        name: &'static str,
        /// A plural noun.
        what: &'static str,
        count: usize,
        max: usize,
    },
    /// A well-formed but invalid value.
    #[error("{name}: {reason}")]
    Invalid { name: &'static str, reason: String },
}

impl WireError {
    #[must_use]
    pub fn is_skippable(&self) -> bool {
        matches!(self, Self::UnknownKind { ignorable: true, .. })
    }
}

impl From<WireError> for Refusal {
    fn from(error: WireError) -> Self {
        Self::new(Code::InvalidArgument, error.to_string())
    }
}

impl From<&WireError> for Refusal {
    fn from(error: &WireError) -> Self {
        Self::new(Code::InvalidArgument, error.to_string())
    }
}

/// Returns the error for a frame whose kind the decoder did not expect.
pub(crate) fn unexpected_kind(wanted: &'static str, frame: &Frame) -> WireError {
    match kind::name(frame.kind) {
        Some(name) => WireError::UnexpectedKind { name, wanted },
        None => WireError::UnknownKind { kind: frame.kind, ignorable: frame.is_ignorable() },
    }
}

/// Rejects unknown flags, because they could change the frame's meaning.
pub(crate) fn check_flags(frame: &Frame) -> Result<(), WireError> {
    if frame.flags & !IGNORABLE == 0 {
        Ok(())
    } else {
        Err(WireError::Flags { flags: frame.flags })
    }
}

/// Rejects unknown flags and nonzero groups.
pub(crate) fn check_header(frame: &Frame) -> Result<(), WireError> {
    check_flags(frame)?;
    if frame.group == 0 { Ok(()) } else { Err(WireError::Group { group: frame.group }) }
}

pub(crate) fn check_count(
    name: &'static str,
    what: &'static str,
    count: usize,
    max: usize,
) -> Result<(), WireError> {
    if count <= max { Ok(()) } else { Err(WireError::TooMany { name, what, count, max }) }
}

/// Rejects a request that failed validation.
pub(super) fn reject_if_invalid(
    name: &'static str,
    fault: Option<String>,
) -> Result<(), WireError> {
    fault.map_or(Ok(()), |reason| Err(WireError::Invalid { name, reason }))
}

/// Returns the name of a frame's kind, or an error if the kind is not of the `wanted` family.
pub(super) fn checked_kind_name(
    frame: &Frame,
    is_wanted: fn(u8) -> bool,
    wanted: &'static str,
) -> Result<&'static str, WireError> {
    kind::name(frame.kind)
        .filter(|_| is_wanted(frame.kind))
        .ok_or_else(|| unexpected_kind(wanted, frame))
}
