//! A session checks leadership and validity here before it passes a request to the Raft thread.

use crate::net::inbox::{Inbox, PROPOSALS_MAX, PendingProposal};
use crate::replica::view::View;
use crate::wire::calls::{AnsweredBy, Lane};
use crate::wire::message::{Refusal, Request};

/// Suggested retry delay when a lane is full: a few turns of the Raft thread.
pub const FULL_RETRY_MS: u64 = 20;

/// Suggested retry delay when there is no leader: about one election.
pub const NO_LEADER_RETRY_MS: u64 = 150;

/// Suggested retry delay when too many proposals are pending. With a shorter delay, the leader
/// would spend its time on rejections.
const PROPOSAL_RETRY_MS: u64 = 100;

#[must_use]
pub fn full(message: &str) -> Refusal {
    Refusal::exhausted(message, FULL_RETRY_MS)
}

#[must_use]
pub fn unavailable(message: &str) -> Refusal {
    Refusal { retry_after_ms: Some(NO_LEADER_RETRY_MS), ..Refusal::unavailable(message) }
}

/// The rejection of a read that timed out.
#[must_use]
pub fn too_slow() -> Refusal {
    let message = "this node did not respond in time; retry, or use another node";
    Refusal { unknown: false, message: message.into(), ..Refusal::deadline_exceeded() }
}

#[must_use]
pub fn stopping() -> Refusal {
    unavailable("this node is stopping; use another node")
}

/// Checks a request against the published view. A rejected request definitely had no effect.
///
/// Leadership is checked first, so that a client at the wrong node is redirected without waiting.
pub fn admit(request: &Request, view: &View) -> Result<(), Refusal> {
    check_node_can_serve(request.answered_by(), view)?;
    if view.stopping && request.call().begins_work() {
        return Err(stopping());
    }
    invalid_single_submit_error(request).map_or(Ok(()), |fault| Err(Refusal::invalid(fault)))
}

/// Counts the request as pending if it is a proposal. Worker reports and control requests have
/// their own lanes and are not counted.
pub(super) fn reserve_proposal_slot(
    request: &Request,
    inbox: &Inbox,
) -> Result<Option<PendingProposal>, Refusal> {
    if request.call().lane != Lane::Proposals {
        return Ok(None);
    }
    let rejection = || {
        let message = format!("{PROPOSALS_MAX} proposals are pending; retry with backoff");
        Refusal::exhausted(message, PROPOSAL_RETRY_MS)
    };
    inbox.reserve_proposal_slot().map(Some).ok_or_else(rejection)
}

fn check_node_can_serve(answered_by: AnsweredBy, view: &View) -> Result<(), Refusal> {
    let elsewhere = view.leader.as_ref().filter(|hint| hint.id != view.node);
    match (answered_by, elsewhere) {
        (AnsweredBy::Anybody, _) | (AnsweredBy::Follower, Some(_)) => Ok(()),
        _ if view.leads => Ok(()),
        (AnsweredBy::Leader, Some(hint)) => Err(Refusal::not_leader(Some(hint.clone()))),
        (AnsweredBy::Leader | AnsweredBy::Follower, None) => {
            Err(unavailable("no leader is known; retry after the election"))
        }
    }
}

/// Validates a single submitted job. Jobs in a batch are validated later, when the entry is
/// applied, so that each job gets its own result. All other limits were checked when the frame was
/// decoded.
fn invalid_single_submit_error(request: &Request) -> Option<String> {
    if let Request::SubmitJob(job) = request.plain() { job.fault() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::job::{Body, NewJob};
    use crate::raft::message::Configuration;
    use crate::types::{Index, JobId, NodeId, QueueName, Term};
    use crate::wire::message::{Code, LeaderHint};
    use crate::wire::reads::{Findings, Viewpoint};

    fn view(leads: bool, leader: Option<u64>) -> View {
        let hint = |id| LeaderHint { id: NodeId(id), addr: "h:1".into(), term: Term(3) };
        View {
            node: NodeId(1),
            leads,
            term: Term(3),
            leader: leader.map(hint),
            configuration: Configuration::default(),
            routes: Vec::new(),
            last_index: Index(0),
            ready: true,
            healing: false,
            stopping: false,
        }
    }

    fn job(words: &[&str]) -> NewJob {
        let body = Body::Command(words.iter().map(ToString::to_string).collect());
        NewJob { id: JobId::default(), queue: QueueName::default(), body, options: None }
    }

    fn rejection_code(request: Request, view: &View) -> Option<Code> {
        admit(&request, view).err().map(|refusal| refusal.code)
    }

    #[test]
    fn only_the_leader_admits_a_submit() {
        let submit = || Request::SubmitJob(job(&["true"]));
        assert_eq!(rejection_code(submit(), &view(true, Some(1))), None);
        assert_eq!(rejection_code(submit(), &view(false, Some(2))), Some(Code::NotLeader));
        assert_eq!(rejection_code(submit(), &view(false, None)), Some(Code::Unavailable));
        assert_eq!(
            rejection_code(submit(), &view(false, Some(1))),
            Some(Code::Unavailable),
            "taking office"
        );
    }

    #[test]
    fn not_leader_takes_precedence_over_validation_errors() {
        let request = Request::SubmitJob(job(&[]));
        let no = admit(&request, &view(false, Some(2))).expect_err("a follower");
        assert_eq!((no.code, no.leader.map(|hint| hint.id)), (Code::NotLeader, Some(NodeId(2))));
        assert_eq!(rejection_code(request, &view(true, Some(1))), Some(Code::InvalidArgument));
    }

    #[test]
    fn reads_are_admitted_wherever_a_leader_is_known() {
        let read = || Request::get_job(JobId::default());
        assert_eq!(rejection_code(read(), &view(false, Some(2))), None);
        assert_eq!(rejection_code(read(), &view(true, Some(1))), None);
        assert_eq!(rejection_code(read(), &view(false, None)), Some(Code::Unavailable));
    }

    #[test]
    fn cluster_status_needs_the_leader_unless_local() {
        let ask = |of| Request::GetClusterStatus(of, Findings::Omit);
        assert_eq!(
            rejection_code(ask(Viewpoint::Leader), &view(false, Some(2))),
            Some(Code::NotLeader)
        );
        assert_eq!(
            rejection_code(ask(Viewpoint::Leader), &view(false, None)),
            Some(Code::Unavailable)
        );
        assert_eq!(rejection_code(ask(Viewpoint::Local), &view(false, Some(2))), None);
        assert_eq!(rejection_code(ask(Viewpoint::Local), &view(false, None)), None);
    }

    #[test]
    fn stopping_node_rejects_submits_but_admits_cancels_and_reads() {
        let mut view = view(true, Some(1));
        view.stopping = true;
        assert_eq!(
            rejection_code(Request::SubmitJob(job(&["true"])), &view),
            Some(Code::Unavailable)
        );
        assert_eq!(rejection_code(Request::CancelJobs { ids: Vec::new() }, &view), None);
        assert_eq!(rejection_code(Request::ListWorkers, &view), None);
    }
}
