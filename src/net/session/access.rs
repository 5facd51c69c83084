//! Authorizes a request before it reaches the Raft thread.

use std::sync::Arc;

use crate::jobs::access::{KeyChange, Pass, TokenId};
use crate::replica::view::Answer;
use crate::wire::message::{Refusal, Reply, Request};
use crate::wire::rights;

/// A request that its caller's role allows.
pub(super) struct Authorized {
    /// The request in the form that is passed to the leader.
    pub(super) request: Request,
    /// The credential that the leader checks again.
    pub(super) credential: Option<TokenId>,
    /// True if the caller sent the request directly. A forwarded request cannot be relayed again.
    pub(super) is_direct: bool,
    /// The caller's name, if the request submits a command and does not name its caller.
    pub(super) submitter: Option<Arc<str>>,
}

pub(super) fn authorize(pass: &Pass, request: Request) -> Result<Authorized, Refusal> {
    rights::check(pass, &request)?;
    let credential = pass.token;
    if credential == Some(TokenId::ANONYMOUS)
        && let Request::ChangeKeys(KeyChange::Required(true)) = request.plain()
    {
        let text =
            "you would lock yourself out: do this as the node's user, or with an admin token";
        return Err(Refusal::failed_precondition(text));
    }
    if let Request::ChangeKeys(KeyChange::Revoke(id)) = request.plain()
        && id.is_certificate()
        && credential == Some(*id)
    {
        let text = "you would lock yourself out: this is the certificate that you are using. Revoke \
                    it with an admin token or another certificate";
        return Err(Refusal::failed_precondition(text));
    }
    let submitter = request.submits_command_job().then(|| Arc::clone(&pass.name));
    if matches!(request, Request::SubmitJob(_)) {
        return Ok(Authorized { request, credential, is_direct: true, submitter });
    }
    let request = rights::attach_caller_if_needed(pass, request);
    let Request::By { by, request } = request else {
        return Ok(Authorized { request, credential, is_direct: true, submitter });
    };
    let is_direct = by.token == credential;
    // A forwarded submit can share a log entry with other submits, as a direct submit does.
    let is_node = |id: TokenId| id.node().is_some();
    if matches!(*request, Request::SubmitJob(_))
        && credential.is_none_or(is_node)
        && !by.token.is_some_and(is_node)
    {
        let submitter = submitter.and(Some(by.name));
        return Ok(Authorized { request: *request, credential: by.token, is_direct, submitter });
    }
    Ok(Authorized { request: Request::By { by, request }, credential, is_direct, submitter: None })
}

/// Returns whether a response only reports the outcome of a write, and reveals no stored data.
pub(super) fn is_write_ack_without_data(answer: &Answer) -> bool {
    let Answer::Reply(reply) = answer else { return false };
    matches!(
        reply,
        Reply::Submitted(_) | Reply::SubmittedBatch(_) | Reply::KeysChanged | Reply::Refused(_)
    )
}
