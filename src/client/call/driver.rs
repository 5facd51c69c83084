//! Drives a [`Call`] over the connections of a [`Pool`]. It also handles credentials, TLS failures
//! and an unreachable leader.

use std::fmt::Debug;
use std::future::poll_fn;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::client::call::decisions::{Call, Reached, Step, deadline_for_one_try};
use crate::client::call::forwarding::Forwarding;
use crate::client::call::known_nodes::Addr;
use crate::client::call::request_info::{is_valid_reply, needs_leader};
use crate::client::clock;
use crate::client::connection::dial_errors::DialErrorKind;
use crate::client::connection::in_flight::ConnectionLost;
use crate::client::connection::pool::Pool;
use crate::client::connection::{Connection, RequestOutcome, Route};
use crate::client::error::Error;
use crate::client::moment::Moment;
use crate::jobs::access::Right;
use crate::phrases::LEADER_UNREACHABLE;
use crate::wire::message::{Code, LeaderHint, Refusal, Reply, Request};

/// How long a call keeps retrying when most nodes reject its token. A follower applies a new token
/// shortly after the leader has acknowledged it.
const NEW_TOKEN_GRACE: Duration = Duration::from_millis(250);

/// How long a call retries when only the leader, or only half of the nodes, reject its credentials.
/// This gives the followers time to replace a leader that restarted with an empty disk.
const ELECTION_GRACE: Duration = Duration::from_millis(1500);

/// A call ends this long before its deadline if the follower does not forward requests. Otherwise
/// the deadline could interrupt a try. The call would then report an unknown outcome instead of a
/// definite failure.
const LAST_ATTEMPT_MARGIN: Duration = Duration::from_millis(500);

/// Lets a node withdraw the writes that it relays for a caller.
pub(crate) trait RelayCheck: Debug + Send + Sync + RefUnwindSafe {
    /// Returns the reason, from the moment at which no further write may be sent.
    fn refusal(&self) -> Option<Refusal>;

    /// Returns until when the caller wants `RESOURCE_EXHAUSTED` to be retried.
    fn exhausted_deadline(&self) -> Moment {
        Moment::NEVER
    }
}

/// Sends a request, with retries. With `only`, no other node is tried.
///
/// Most calls succeed with one try on the open connection to the leader. The state for retries is
/// several times larger than that of a try, so it is created only when it is needed.
pub(in crate::client) async fn call_with_retries(
    pool: &Arc<Pool>,
    request: Arc<Request>,
    only: Option<Addr>,
    deadline: Moment,
) -> Result<Reply, Error> {
    let began = clock::now();
    if request.registration().is_some_and(|new| new.worker.is_built_in()) {
        // A built-in worker gets its jobs from its node's log, so it must not use forwarding. If
        // the node lost contact with the leader, forwarded heartbeats would keep the worker
        // registered, but its jobs would never start.
        *pool.lock_forwarding() = Forwarding::Disabled;
    }
    let may_forward = only.is_none() && !matches!(*request, Request::By { .. });
    let leader =
        (only.is_none() && began < deadline).then(|| pool.leader_connection_for_new_call());
    let Some(leader) = leader.flatten() else {
        let call = Call::new(request, only.clone(), &mut pool.lock_cluster(), began, deadline);
        return Box::pin(Driver::new(pool, call, only, may_forward, began).run(began)).await;
    };
    let until = deadline_for_one_try(&request, began).min(deadline);
    let retries = match leader
        .request(&request, mergeable_or_direct_route(may_forward), until, deadline)
        .await
    {
        RequestOutcome::Response(reply)
            if !matches!(reply, Reply::Refused(_)) && is_valid_reply(&request, &reply) =>
        {
            return Ok(reply);
        }
        asked @ (RequestOutcome::Response(_)
        | RequestOutcome::Lost(_)
        | RequestOutcome::TimedOut { .. }) => {
            let call = Call::resume_after_first_try(
                request,
                leader.addr(),
                &mut pool.lock_cluster(),
                began,
                deadline,
            );
            let mut driver = Driver::new(pool, call, None, may_forward, began);
            if let Some(result) = driver.on_request_outcome(&leader, asked) {
                return result;
            }
            Box::pin(driver.run(clock::now()))
        }
    };
    drop(leader);
    retries.await
}

/// Like [`call_with_retries`], for a request that a node relays. To prevent loops, no follower is
/// asked to forward it again.
pub(in crate::client) async fn relay_with_retries(
    pool: &Arc<Pool>,
    request: Arc<Request>,
    only: Option<Addr>,
    veto: &dyn RelayCheck,
    deadline: Moment,
) -> Result<Reply, Error> {
    let (began, exhausted_deadline) = (clock::now(), veto.exhausted_deadline());
    let veto = request.is_change().then_some(veto);
    let mut call = Call::new(request, only.clone(), &mut pool.lock_cluster(), began, deadline);
    call.set_exhausted_deadline(exhausted_deadline);
    Driver { veto, ..Driver::new(pool, call, only, false, began) }.run(began).await
}

/// Returns the route of a request that is not forwarded. A node does not merge the requests that it
/// relays, because each of its callers counts separately towards the leader's limit.
fn mergeable_or_direct_route(may_forward: bool) -> Route {
    if may_forward { Route::Mergeable } else { Route::Direct }
}

struct Driver<'a> {
    pool: &'a Arc<Pool>,
    call: Call,
    pinned_node: Option<Addr>,
    may_forward: bool,
    started_at: Moment,
    /// When nodes started rejecting the current credentials.
    rejected_at: Option<Moment>,
    /// The leader that the latest response reported. Set only if that leader is unreachable.
    unreached_leader: Option<LeaderHint>,
    /// The follower redirected a request instead of forwarding it.
    is_not_forwarded: bool,
    veto: Option<&'a dyn RelayCheck>,
}

impl<'a> Driver<'a> {
    fn new(
        pool: &'a Arc<Pool>,
        call: Call,
        pinned_node: Option<Addr>,
        may_forward: bool,
        started_at: Moment,
    ) -> Self {
        Self {
            pool,
            call,
            pinned_node,
            may_forward,
            started_at,
            rejected_at: None,
            unreached_leader: None,
            is_not_forwarded: false,
            veto: None,
        }
    }

    /// Performs the call's steps until it is decided.
    async fn run(mut self, mut now: Moment) -> Result<Reply, Error> {
        let deadline = self.call.deadline();
        loop {
            if let Some(refusal) = self.veto.and_then(RelayCheck::refusal) {
                return Err(self.call.fail_with_rejection(&self.pool.lock_cluster(), refusal, now));
            }
            if self.pool.is_closed() {
                self.call.closed();
            }
            if self.is_not_forwarded && deadline.since(now) < LAST_ATTEMPT_MARGIN {
                self.call.stop_retrying();
            }
            let step = self.call.step(&mut self.pool.lock_cluster(), now);
            match step {
                Step::Reach(addrs) => {
                    if let Some(result) = self.try_once(addrs, now).await {
                        return result;
                    }
                }
                Step::Wait { until } => clock::sleep_until(until).await,
                Step::Fail(error) => return Err(self.with_dial_errors(error, now)),
            }
            now = clock::now();
        }
    }

    /// Sends the request to one of the nodes. Returns the result of the call once it is decided.
    async fn try_once(
        &mut self,
        mut addrs: Vec<Addr>,
        mut now: Moment,
    ) -> Option<Result<Reply, Error>> {
        let pool = self.pool;
        let is_forwarding = self.may_forward && pool.reorder_if_forwarding(&mut addrs);
        let connection = match addrs.first().and_then(|addr| pool.existing_connection(addr)) {
            Some(connection) => connection,
            None => {
                let reached =
                    clock::timeout_at(self.call.deadline(), pool.connect_to_any(&addrs)).await;
                now = clock::now();
                match reached {
                    Some(Ok(connection)) => connection,
                    Some(Err(failures)) => {
                        let why: Vec<&str> = failures.iter().map(|it| &*it.why).collect();
                        let is_final = failures.iter().all(|it| {
                            matches!(it.kind, DialErrorKind::Incompatible | DialErrorKind::TooOld)
                        });
                        return self.on_no_node_reached(why.join("; "), is_final, now).map(Err);
                    }
                    None => {
                        return self
                            .on_no_node_reached(pool.connect_timeout_message(&addrs), false, now)
                            .map(Err);
                    }
                }
            }
        };
        let addr = connection.addr();
        let reached = self.call.reached(&pool.lock_cluster(), addr, now);
        let Reached::Send { until } = reached else { return None };
        let request = Arc::clone(self.call.request());
        let forward = is_forwarding
            && needs_leader(&request)
            && pool.lock_forwarding().choose_forward_over_probe(now);
        let route =
            if forward { Route::Forwarded } else { mergeable_or_direct_route(self.may_forward) };
        let asked = {
            let deadline = self.call.deadline();
            let mut asking = std::pin::pin!(connection.request(&request, route, until, deadline));
            let (veto, mut was_sent) = (self.veto, false);
            // The request may wait for a permit. Dropping the future withdraws an unsent request.
            poll_fn(|cx| {
                if veto.and_then(RelayCheck::refusal).is_some() {
                    return Poll::Ready(RequestOutcome::TimedOut { was_sent });
                }
                was_sent = true;
                asking.as_mut().poll(cx)
            })
            .await
        };
        if let Some(result) = self.on_request_outcome(&connection, asked) {
            return Some(result);
        }
        self.is_not_forwarded = forward && self.unreached_leader.is_some();
        if is_forwarding {
            // During forwarding, calls prefer open connections. Only this code tries the other
            // addresses.
            pool.dial_in_background(&addrs);
        }
        None
    }

    /// Records the outcome of a try. Returns the result of the call once it is decided.
    fn on_request_outcome(
        &mut self,
        connection: &Connection,
        asked: RequestOutcome,
    ) -> Option<Result<Reply, Error>> {
        let (addr, now) = (connection.addr(), clock::now());
        self.unreached_leader = None;
        match asked {
            RequestOutcome::Response(reply) => return self.on_response(connection, reply, now),
            RequestOutcome::Lost(ConnectionLost { was_sent, why }) => {
                self.call.lost(&mut self.pool.lock_cluster(), addr, was_sent, why.as_ref(), now);
            }
            RequestOutcome::TimedOut { was_sent } => {
                self.call.unanswered(&mut self.pool.lock_cluster(), addr, was_sent, now);
            }
        }
        None
    }

    fn on_response(
        &mut self,
        connection: &Connection,
        reply: Reply,
        now: Moment,
    ) -> Option<Result<Reply, Error>> {
        let (pool, addr) = (self.pool, connection.addr());
        if let Reply::Refused(refusal) = &reply {
            let is_denied = matches!(refusal.code, Code::Unauthenticated | Code::PermissionDenied);
            if is_denied && !refusal.unknown && pool.retire_connections_if_token_changed(connection)
            {
                self.call.lost(&mut pool.lock_cluster(), addr, false, refusal.to_string(), now);
                return None;
            }
            if let Some(hint) = refusal.leader.as_ref().filter(|_| refusal.code == Code::NotLeader)
            {
                if let Some(rejection) = pool.auth_rejection_from(&hint.addr, self.started_at) {
                    if self.start_or_read_rejection_timer(now) >= ELECTION_GRACE {
                        return Some(Err(self.call.fail_with_rejection(
                            &pool.lock_cluster(),
                            rejection,
                            now,
                        )));
                    }
                    if self.may_forward {
                        // A follower on this host can identify the caller by uid, but the leader
                        // cannot.
                        pool.lock_forwarding().on_redirect(addr, hint, true, now);
                    }
                } else if self.may_forward && pool.on_redirect(addr, hint, now) {
                    self.unreached_leader = Some(hint.clone());
                }
            }
        }
        self.call.answered(&mut pool.lock_cluster(), addr, reply, now)
    }

    /// Handles an attempt that reached no node. Returns the error if the credentials are rejected.
    fn on_no_node_reached(&mut self, why: String, is_final: bool, now: Moment) -> Option<Error> {
        match self.auth_rejection_and_retry_window() {
            Some((refusal, grace)) if self.start_or_read_rejection_timer(now) >= grace => {
                return Some(self.call.fail_with_rejection(
                    &self.pool.lock_cluster(),
                    refusal,
                    now,
                ));
            }
            Some(_) => {}
            None => self.rejected_at = None,
        }
        self.call.unreached(&mut self.pool.lock_cluster(), why, is_final, now);
        None
    }

    fn start_or_read_rejection_timer(&mut self, now: Moment) -> Duration {
        now.since(*self.rejected_at.get_or_insert(now))
    }

    /// Returns a rejection and a time limit for retries, if enough nodes have rejected the current
    /// credentials.
    fn auth_rejection_and_retry_window(&self) -> Option<(Refusal, Duration)> {
        let nodes = match &self.pinned_node {
            Some(only) => vec![only.clone()],
            None => self.pool.lock_cluster().one_addr_per_node(),
        };
        let (refusal, count, has_token) =
            self.pool.auth_rejections_since(&nodes, self.started_at)?;
        // A service manager does not restart a rejected worker, so a worker stops only if a
        // majority rejects it.
        let request = self.call.request();
        let is_worker =
            request.call().needs == Right::Work && !matches!(**request, Request::ReportProgress(_));
        let grace = if !has_token {
            Duration::ZERO
        } else if count * 2 > nodes.len() {
            NEW_TOKEN_GRACE
        } else if count * 2 == nodes.len() && !is_worker {
            ELECTION_GRACE
        } else {
            return None;
        };
        Some((refusal, grace))
    }

    /// Adds the known connection failures to the error of a call that timed out.
    fn with_dial_errors(&self, error: Error, now: Moment) -> Error {
        if self.pool.is_closed() {
            return error;
        }
        if matches!(error, Error::Unreachable(_))
            && let Some((refusal, _)) = self.auth_rejection_and_retry_window()
        {
            return Error::Refused { refusal: Box::new(refusal), story: Box::default() };
        }
        let faults = self.pool.lock_dial_failures();
        let mut error = error;
        let (Error::Unreachable(story)
        | Error::NoLeader(story)
        | Error::Timeout(story)
        | Error::Unknown(story)) = &mut error
        else {
            return error;
        };
        if let Some(LeaderHint { id, addr, .. }) = &self.unreached_leader {
            let fault = faults.recent_error(addr, now).map(|fault| fault.why.to_string());
            let why = fault.unwrap_or_else(|| format!("no connection to {addr}"));
            story.last = format!("node {id} {LEADER_UNREACHABLE}: {why}");
        }
        for fault in faults.recent_handshake_errors(now) {
            if !story.last.contains(fault) {
                story.last = format!("{fault}; {}", story.last);
            }
        }
        error
    }
}
