//! What the library and `raftq call` share when they call child jobs (`wire-spec.md`, CALL).

use std::time::Duration;

use crate::client::error::Error;
use crate::jobs::job::calls::{CallRequest, CallResults};
use crate::phrases::NEEDS_LEVEL;
use crate::types::Level;
use crate::wire::message::{Code, Request};
use crate::wire::request::BATCH_BYTES_MAX;

/// Below [`Level::CALLS`], each attempt of a calling job waits this much longer than the last.
const UPGRADE_DELAY_STEP: Duration = Duration::from_secs(2);
const UPGRADE_DELAY_MAX: Duration = Duration::from_secs(300);

/// Returns the request for a call, or why every node would reject it.
pub(crate) fn checked_request(call: CallRequest) -> Result<Request, String> {
    call.validation_error().map_or(Ok(()), Err)?;
    let request = Request::Call(Box::new(call));
    match request.to_frame(0).body.len() {
        ..=BATCH_BYTES_MAX => Ok(request),
        bytes => Err(format!(
            "its children have {bytes} bytes, and the limit is {BATCH_BYTES_MAX}: split it into \
             several calls"
        )),
    }
}

pub(crate) fn is_rejected_with(error: &Error, code: Code) -> bool {
    error.refusal().is_some_and(|it| it.code == code)
}

/// Returns whether a second set of credentials is of no use for a call. Those of another worker get
/// STALE_FENCE, and a process without any may not even reach a node.
pub(crate) fn is_unauthorized(error: &Error) -> bool {
    let codes = [Code::PermissionDenied, Code::Unauthenticated, Code::StaleFence, Code::NotFound];
    matches!(error, Error::Unreachable(_)) || codes.iter().any(|it| is_rejected_with(error, *it))
}

/// Returns the delay and the error with which an attempt ends, if `error` says that a node or a
/// worker is too old for the call `name`.
pub(crate) fn wait_for_upgrade(
    error: &Error,
    name: &str,
    attempt: u32,
) -> Option<(Duration, String)> {
    let refusal = error.refusal().filter(|it| it.code == Code::FailedPrecondition)?;
    NEEDS_LEVEL.occurs_in(&refusal.message).then(|| {
        let why = format!(
            "the call {name:?} needs cluster level {}: upgrade the nodes, and see `raftq cluster \
             level`",
            Level::CALLS
        );
        (UPGRADE_DELAY_STEP.saturating_mul(attempt).min(UPGRADE_DELAY_MAX), why)
    })
}

impl CallResults {
    /// Returns the index of the first result that has not been read, if there is one.
    pub(crate) fn next_index(&self) -> Option<u32> {
        let read = u32::try_from(self.results.len()).unwrap_or(u32::MAX);
        Some(self.from.saturating_add(read)).filter(|next| *next < self.count.unwrap_or(1))
    }
}
