//! Decides how a call is retried and what it returns. This module does no I/O.
//!
//! A driver performs each [`Step`] from [`Call::step`] and reports the outcome. The driver is the
//! [`crate::client::client::Client`] or the simulator. The decisions are deterministic, because the
//! driver passes in the time as a [`Moment`] and the [`Cluster`] supplies the random numbers.
//!
//! The rules are in `wire-spec.md` §13. Requests are idempotent and may be resent. The only
//! exception is a leadership transfer that has no target. If a write request was sent but got no
//! response, its outcome is reported as unknown.

use std::sync::Arc;
use std::time::Duration;

use crate::client::call::known_nodes::{Addr, Cluster};
use crate::client::call::request_info::{
    describe_request, is_valid_reply, long_poll_ms, needs_leader,
};
use crate::client::error::{Error, Story};
use crate::client::moment::Moment;
use crate::wire::message::{Code, Refusal, Reply, Request};

/// Maximum number of consecutive redirects. More redirects suggest that the nodes disagree, so the
/// call backs off.
pub const HOPS_MAX: u32 = 3;

/// Upper bound of the first backoff. The bound doubles with each retry.
pub const PAUSE_MIN: Duration = Duration::from_millis(50);

/// Maximum backoff, unless a node requests a longer delay.
pub const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Maximum backoff while a call is younger than [`SOON`]. The limit is low because elections are
/// short. The limit does not apply when a queue is full or a node requests a longer backoff.
pub const PAUSE_SOON_MAX: Duration = Duration::from_millis(200);

/// Maximum backoff of a worker's registration, because the leases of its attempts are running out.
const PAUSE_REGISTRATION_MAX: Duration = Duration::from_secs(1);

/// How long a call expects to wait for an election.
pub const SOON: Duration = Duration::from_secs(3);

/// If less time than this remains, a call fails instead of backing off.
const LAST_TRY_MARGIN: Duration = Duration::from_millis(100);

/// Timeout for one try. A node responds within 5.5 s (`wire-spec.md` §9).
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);

/// Timeout for one heartbeat. It is short, because sending a new heartbeat to another node is more
/// useful than waiting.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// Half of 1 Mbit/s. A slower worker may time out while it reports a large output.
const SLOW_BYTES_PER_S: u64 = 64 << 10;

/// How long a submit is retried once its outcome is unknown. A later retry could create a
/// duplicate, because the cluster may forget a job's id 60 s after the job finishes (`wire-spec.md`
/// §16).
pub(crate) const SUBMIT_RETRY_TIMEOUT: Duration = Duration::from_secs(50);

/// Maximum number of recent addresses kept for error messages.
const TRIED_ADDRS_MAX: usize = 8;

/// What the driver does next.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Connect to one of these nodes, preferring the first, then call [`Call::reached`] or
    /// [`Call::unreached`]. Never empty.
    Reach(Vec<Addr>),
    /// Wait, then take the next step.
    Wait {
        /// The end of the wait.
        until: Moment,
    },
    /// The call has failed.
    Fail(Error),
}

/// What the driver does with a node that it reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reached {
    /// Send the request and wait for the response.
    Send {
        /// The deadline for the response. At this time, the driver calls [`Call::unanswered`].
        until: Moment,
    },
    /// The handshake showed that another node is the leader. Take the next step.
    Elsewhere,
}

/// The state of one request across its retries.
#[derive(Debug)]
pub struct Call {
    request: Arc<Request>,
    /// The only node to use, if the caller specified a node.
    pinned_node: Option<Addr>,
    started_at: Moment,
    deadline: Moment,
    /// `RESOURCE_EXHAUSTED` is not retried after this time. It never interrupts a try.
    exhausted_deadline: Moment,
    not_before: Moment,
    /// The node to try next: the hinted leader, or a node that requested a retry.
    next: Option<Addr>,
    /// The node that failed most recently. It is tried last.
    last: Option<Addr>,
    /// The first address in the last `Step::Reach`.
    wanted: Option<Addr>,
    /// When the last try started.
    last_try_at: Moment,
    hops: u32,
    pause: Duration,
    attempts: u32,
    tried_addrs: Vec<Addr>,
    /// An earlier try of a write request may have taken effect.
    is_unknown: bool,
    /// The call cannot succeed in the time left.
    is_over: bool,
    /// At least one node has rejected the request.
    was_rejected: bool,
    latest: LastAttempt,
    rng: fastrand::Rng,
}

#[derive(Debug)]
enum LastAttempt {
    Nothing,
    Rejected(Refusal),
    Unreachable(String),
    Lost(String),
}

impl Call {
    /// Starts a call that must finish by `deadline`. If `only` is set, no other node is tried.
    #[must_use]
    pub fn new(
        request: Arc<Request>,
        only: Option<Addr>,
        cluster: &mut Cluster,
        now: Moment,
        deadline: Moment,
    ) -> Self {
        cluster.credit_retry_budget();
        Self::new_without_budget_deposit(request, only, cluster, now, deadline)
    }

    /// Continues a call whose first try went to `addr` at `began`. The driver has already counted
    /// the call, and must now report the outcome of that try.
    pub(super) fn resume_after_first_try(
        request: Arc<Request>,
        addr: &Addr,
        cluster: &mut Cluster,
        began: Moment,
        deadline: Moment,
    ) -> Self {
        let mut call = Self::new_without_budget_deposit(request, None, cluster, began, deadline);
        call.record_try(addr, began);
        call
    }

    fn new_without_budget_deposit(
        request: Arc<Request>,
        pinned_node: Option<Addr>,
        cluster: &mut Cluster,
        now: Moment,
        deadline: Moment,
    ) -> Self {
        Self {
            request,
            pinned_node,
            started_at: now,
            deadline,
            exhausted_deadline: Moment::NEVER,
            not_before: now,
            next: None,
            last: None,
            wanted: None,
            last_try_at: now,
            hops: 0,
            pause: PAUSE_MIN,
            attempts: 0,
            tried_addrs: Vec::new(),
            is_unknown: false,
            is_over: false,
            was_rejected: false,
            latest: LastAttempt::Nothing,
            rng: cluster.fork_rng(),
        }
    }

    #[must_use]
    pub fn request(&self) -> &Arc<Request> {
        &self.request
    }

    #[must_use]
    pub fn deadline(&self) -> Moment {
        self.deadline
    }

    pub(super) fn set_exhausted_deadline(&mut self, deadline: Moment) {
        self.exhausted_deadline = deadline;
    }

    pub fn step(&mut self, cluster: &mut Cluster, now: Moment) -> Step {
        self.is_over |= self.is_unknown && !self.request.call().is_idempotent();
        if self.is_over || now >= self.deadline {
            return Step::Fail(self.final_error(cluster, now));
        }
        if now < self.not_before {
            return Step::Wait { until: self.not_before };
        }
        let order = match &self.pinned_node {
            Some(only) => vec![only.clone()],
            None => {
                let first = self.next.take().or_else(|| cluster.leader().cloned());
                let last = self.last.as_ref().filter(|last| first.as_ref() != Some(*last));
                cluster.order(first.as_ref(), last, now)
            }
        };
        self.wanted = order.first().cloned();
        if order.is_empty() {
            self.latest = LastAttempt::Unreachable("no address is known".into());
            return Step::Fail(self.final_error(cluster, now));
        }
        Step::Reach(order)
    }

    pub fn reached(&mut self, cluster: &Cluster, addr: &Addr, now: Moment) -> Reached {
        // The handshake identifies the leader, which saves a `NOT_LEADER` round trip. However, stay
        // with this node if it is a fallback for a node that did not respond.
        let is_wanted = self.wanted.as_ref() == Some(addr);
        let leader = cluster.leader().filter(|leader| *leader != addr);
        if let Some(leader) = leader
            && self.pinned_node.is_none()
            && needs_leader(&self.request)
            && is_wanted
            && self.attempts == 0
            && self.hops < HOPS_MAX
        {
            self.hops += 1;
            self.next = Some(leader.clone());
            return Reached::Elsewhere;
        }
        self.record_try(addr, now);
        Reached::Send { until: deadline_for_one_try(&self.request, now).min(self.deadline) }
    }

    fn record_try(&mut self, addr: &Addr, now: Moment) {
        self.attempts = self.attempts.saturating_add(1);
        self.last_try_at = now;
        self.tried_addrs.retain(|asked| asked != addr);
        if self.tried_addrs.len() == TRIED_ADDRS_MAX {
            self.tried_addrs.remove(0);
        }
        self.tried_addrs.push(addr.clone());
    }

    /// Makes the next step the last one.
    pub(crate) fn stop_retrying(&mut self) {
        self.is_over = true;
    }

    /// Records that the client was closed. The next step fails.
    pub fn closed(&mut self) {
        self.latest = LastAttempt::Unreachable("the client was closed".into());
        self.is_over = true;
    }

    /// Records that no node could be reached. If all of them rejected the client (`are_rejected`),
    /// the call does not retry.
    pub fn unreached(
        &mut self,
        cluster: &mut Cluster,
        why: String,
        are_rejected: bool,
        now: Moment,
    ) {
        self.latest = LastAttempt::Unreachable(why);
        self.is_over |= are_rejected;
        self.back_off(cluster, Duration::ZERO, now);
    }

    /// Ends the call because the nodes are rejecting the credentials, or the request is withdrawn.
    /// The outcome of an earlier attempt may still be unknown.
    pub(crate) fn fail_with_rejection(
        &mut self,
        cluster: &Cluster,
        refusal: Refusal,
        now: Moment,
    ) -> Error {
        self.latest = LastAttempt::Rejected(refusal);
        // The handshake was rejected, so the node did not receive the request.
        self.tried_addrs.clear();
        self.final_error(cluster, now)
    }

    /// Records a broken connection. `was_sent` means that at least part of the request was written.
    pub fn lost(
        &mut self,
        cluster: &mut Cluster,
        addr: &Addr,
        was_sent: bool,
        why: impl Into<String>,
        now: Moment,
    ) {
        cluster.failed(addr, now);
        self.on_connection_lost(addr, was_sent, why.into());
        self.back_off(cluster, Duration::ZERO, now);
    }

    /// Records that no response arrived before the deadline from [`Call::reached`].
    pub fn unanswered(&mut self, cluster: &mut Cluster, addr: &Addr, was_sent: bool, now: Moment) {
        cluster.does_not_lead(addr);
        let why = if was_sent { "no response from" } else { "could not send to" };
        self.on_connection_lost(addr, was_sent, format!("{why} {addr} in time"));
        // The timeout has already served as a backoff.
        self.not_before = now;
    }

    /// Handles a response. Returns the call's result, or `None` to take the next step.
    pub fn answered(
        &mut self,
        cluster: &mut Cluster,
        addr: &Addr,
        reply: Reply,
        now: Moment,
    ) -> Option<Result<Reply, Error>> {
        let Reply::Refused(refusal) = reply else {
            if is_valid_reply(&self.request, &reply) {
                return Some(Ok(reply));
            }
            self.on_connection_lost(
                addr,
                true,
                format!("{addr} sent a response to a different request"),
            );
            self.back_off(cluster, Duration::ZERO, now);
            return None;
        };
        self.mark_outcome_unknown_if(refusal.unknown);
        self.was_rejected = true;
        // `learn` ignores a stale hint, so the newer known leader is used instead.
        if let Some(hint) = refusal.leader.as_ref().filter(|hint| *hint.addr != **addr) {
            cluster.learn(hint);
        }
        let code = refusal.code;
        let retry_after = Duration::from_millis(refusal.retry_after_ms.unwrap_or(0));
        let is_final = !refusal.is_retryable() && !refusal.unknown;
        self.latest = LastAttempt::Rejected(refusal);
        if is_final {
            let settles = rejection_overrides_unknown_outcome(&self.request, code);
            self.is_unknown &= !settles;
            return Some(Err(self.final_error(cluster, now)));
        }
        match code {
            Code::NotLeader => self.on_redirect(cluster, addr, retry_after, now),
            Code::ResourceExhausted => {
                self.next = Some(addr.clone());
                self.back_off(cluster, retry_after, now);
            }
            Code::DeadlineExceeded => self.back_off(cluster, retry_after, now),
            Code::Unavailable
            | Code::Internal
            | Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::Unauthenticated
            | Code::PermissionDenied
            | Code::StaleFence => {
                cluster.does_not_lead(addr);
                self.last = Some(addr.clone());
                self.back_off(cluster, retry_after, now);
            }
        }
        None
    }

    /// Follows the leader hint. Backs off instead if the hint is stale or the call has reached the
    /// redirect limit.
    fn on_redirect(
        &mut self,
        cluster: &mut Cluster,
        addr: &Addr,
        retry_after: Duration,
        now: Moment,
    ) {
        cluster.does_not_lead(addr);
        self.last = Some(addr.clone());
        match cluster.leader() {
            Some(leader) if self.hops < HOPS_MAX => {
                self.hops += 1;
                self.next = Some(leader.clone());
                self.not_before = now;
            }
            Some(_) | None => self.back_off(cluster, retry_after, now),
        }
    }

    /// Records that the last try of a write request may still take effect.
    fn mark_outcome_unknown_if(&mut self, may_be: bool) {
        if !may_be || self.is_unknown || !self.request.is_change() {
            return;
        }
        self.is_unknown = true;
        if matches!(
            self.request.plain(),
            Request::SubmitJob(_) | Request::SubmitBatch(_) | Request::SubmitAtomic(_)
        ) {
            self.deadline = self.deadline.min(self.last_try_at.after(SUBMIT_RETRY_TIMEOUT));
        }
    }

    fn on_connection_lost(&mut self, addr: &Addr, was_sent: bool, why: String) {
        self.mark_outcome_unknown_if(was_sent);
        self.last = Some(addr.clone());
        self.latest = LastAttempt::Lost(why);
    }

    /// Backs off with full jitter. The pause is `least` plus a random delay. The maximum random
    /// delay doubles with each backoff.
    fn back_off(&mut self, cluster: &mut Cluster, least: Duration, now: Moment) {
        let is_full =
            matches!(&self.latest, LastAttempt::Rejected(no) if no.code == Code::ResourceExhausted);
        let is_soon = now.since(self.started_at) < SOON && !is_full;
        let longest = if is_soon { PAUSE_SOON_MAX } else { PAUSE_MAX };
        let bound = if cluster.try_spend_retry(now) { self.pause.min(longest) } else { PAUSE_MAX };
        let bound = match self.request.registration() {
            Some(_) => bound.min(PAUSE_REGISTRATION_MAX),
            None => bound,
        };
        self.pause = self.pause.saturating_mul(2).min(longest);
        self.hops = 0;
        let deadline = if is_full { self.exhausted_deadline } else { Moment::NEVER };
        let left = deadline.min(self.deadline).since(now);
        let pause = least.saturating_add(bound.mul_f64(self.rng.f64()));
        if pause < left {
            self.not_before = now.after(pause);
        } else if least < left && left >= LAST_TRY_MARGIN {
            // The random pause would end after the deadline, but there is still time for one more
            // try.
            self.not_before = now.after(least.max(left / 2));
        } else {
            self.is_over = true;
        }
    }

    fn final_error(&self, cluster: &Cluster, now: Moment) -> Error {
        let last = match &self.latest {
            LastAttempt::Nothing => String::new(),
            LastAttempt::Rejected(refusal) => refusal.to_string(),
            LastAttempt::Unreachable(why) | LastAttempt::Lost(why) => why.clone(),
        };
        let story = Box::new(Story {
            what: describe_request(&self.request),
            ids: self.request.jobs(),
            asked: self.tried_addrs.iter().map(ToString::to_string).collect(),
            attempts: self.attempts,
            waited: now.since(self.started_at),
            last,
            leader: cluster.hint().cloned(),
        });
        if self.is_unknown {
            return Error::Unknown(story);
        }
        match &self.latest {
            LastAttempt::Rejected(no) if matches!(no.code, Code::NotLeader | Code::Unavailable) => {
                Error::NoLeader(story)
            }
            LastAttempt::Rejected(refusal) => {
                let refusal = Box::new(Refusal { unknown: false, ..refusal.clone() });
                Error::Refused { refusal, story }
            }
            // Some nodes respond, but the leader does not.
            LastAttempt::Unreachable(_) if self.was_rejected => Error::NoLeader(story),
            LastAttempt::Nothing | LastAttempt::Unreachable(_) => Error::Unreachable(story),
            LastAttempt::Lost(_) => Error::Timeout(story),
        }
    }
}

/// Returns when a try that starts at `now` times out.
pub(super) fn deadline_for_one_try(request: &Request, now: Moment) -> Moment {
    now.after(match long_poll_ms(request) {
        Some(wait_ms) => RESPONSE_TIMEOUT.saturating_add(Duration::from_millis(wait_ms)),
        None if matches!(request.plain(), Request::Heartbeat { .. }) => HEARTBEAT_TIMEOUT,
        None => RESPONSE_TIMEOUT.saturating_add(slow_link_upload_time(request)),
    })
}

/// Returns how long the outputs in a request take on a slow link.
pub(in crate::client) fn slow_link_upload_time(request: &Request) -> Duration {
    Duration::from_secs(request.output_and_checkpoint_bytes() as u64 / SLOW_BYTES_PER_S)
}

/// Returns whether this rejection is final even if an earlier try had an unknown outcome. A
/// rejection is final if the id belongs to another job or the worker's incarnation has ended.
fn rejection_overrides_unknown_outcome(request: &Request, code: Code) -> bool {
    code == Code::AlreadyExists
        || code == Code::FailedPrecondition && request.plain().registration().is_some()
}
