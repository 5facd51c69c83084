//! Tracks a connection's requests in flight. The callers and the connection's task share this
//! state.
//!
//! A caller writes its request directly if no other request is in flight and the last responses
//! went to one caller. That saves waking the task. Otherwise the task writes requests in batches.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use async_std::channel::{Receiver, Sender, bounded};
use futures::channel::oneshot;
use futures::task::{AtomicWaker, noop_waker_ref};

use crate::client::call::known_nodes::Addr;
use crate::client::clock;
use crate::client::connection::merging::{self, MERGED_IN_FLIGHT_MAX};
use crate::client::connection::pacing::{self, PROPOSALS_IN_FLIGHT, Permit, ProposalLimiter};
use crate::client::connection::write_buffer::WriteBuffer;
use crate::client::connection::{RequestOutcome, Route};
use crate::client::moment::Moment;
use crate::transport::stream::Stream;
use crate::wire::frame::{Frame, FrameError};
use crate::wire::hello::IN_FLIGHT_MAX;
use crate::wire::hello::Welcome;
use crate::wire::kind;
use crate::wire::message::{Refusal, Reply, Request};

/// Sending this many bytes extends the silence timeout by one interval. Otherwise a large batch on
/// a slow link would make the node appear dead.
const BYTES_PER_STEP: u64 = 512 << 10;

/// The correlation id reserved for pings. At most one ping is in flight.
const PING_CORR: u32 = u32::MAX;

/// A request whose connection broke before the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLost {
    /// At least part of the request was written, so it may have taken effect.
    pub(crate) was_sent: bool,
    pub(crate) why: Arc<str>,
}

impl ConnectionLost {
    pub(super) fn invalid_response(addr: &str, why: impl Display) -> Self {
        Self { was_sent: true, why: format!("invalid response from {addr}: {why}").into() }
    }
}

/// The outcome of a queued request.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The caller decodes the frame, so that a large response does not delay the others.
    Response(Frame),
    Ended(RequestOutcome),
}

/// State shared by the connection's task and all callers.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) addr: Addr,
    pub(crate) welcome: Welcome,
    pub(super) socket: Stream,
    /// A channel used as a semaphore. Each request in flight adds one message. Callers wait while
    /// the channel is full.
    permit_sender: Sender<()>,
    permit_receiver: Receiver<()>,
    /// See [`Shared::acquire_proposal_permit`]. Never lock `state` while the pacer is locked.
    proposals: ProposalLimiter,
    /// Bytes written since the last frame from the node.
    bytes_since_response: AtomicU64,
    /// The socket was full, and has since accepted bytes.
    has_drained: AtomicBool,
    /// Wakes the connection's task.
    task: AtomicWaker,
    state: Mutex<State>,
    /// Only the current [`State::writer`] takes this lock, so the lock is never contended.
    out: Mutex<WriteBuffer>,
}

#[derive(Debug)]
struct State {
    last_corr: u32,
    waiting: BTreeMap<u32, PendingRequest>,
    /// Requests to write. Bounded by `permit_sender`, plus one ping.
    outbox: VecDeque<Outgoing>,
    /// The sum of [`PendingRequest::merged`].
    merged: usize,
    writer: Writer,
    /// The latest responses went to several callers, which will probably send requests together.
    /// Writing the first request directly would give it a commit of its own, and delay the others.
    expects_burst: bool,
    /// When the task next checks for timeouts. This is no later than any request's deadline.
    /// `None` if the last check found no requests.
    next_check_at: Option<Moment>,
    broken: Option<Arc<str>>,
}

impl State {
    /// Schedules a check for timeouts at `until` or earlier. Returns `true` if the caller must wake
    /// the task.
    fn schedule_timeout_check(&mut self, until: Moment) -> bool {
        // After an idle period, an immediate check restarts the silence timer.
        let next_check_at =
            Some(self.next_check_at.map_or(Moment(0), |next_check_at| next_check_at.min(until)));
        std::mem::replace(&mut self.next_check_at, next_check_at) != next_check_at
    }

    fn remove_request(&mut self, corr: u32) -> Option<PendingRequest> {
        let waiting = self.waiting.remove(&corr)?;
        self.merged -= waiting.merged;
        Some(waiting)
    }
}

/// The current owner of the socket's write side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writer {
    /// There is nothing to write.
    Idle,
    /// A caller is writing, without blocking.
    Caller,
    /// The task has been woken to write.
    Task,
}

/// A request that is queued or awaits its response.
#[derive(Debug)]
struct PendingRequest {
    was_sent: bool,
    /// One caller, or one for each job of a merged batch.
    callers: Vec<Caller>,
    /// The number of submits that have joined this request.
    merged: usize,
}

#[derive(Debug)]
struct Caller {
    until: Moment,
    /// Replaces `until` while a large frame is in transit, because another try would repeat it.
    deadline: Moment,
    /// `None` after a timeout. The request keeps its permit until the response arrives, because the
    /// node is still counting the request.
    responder: Option<oneshot::Sender<Outcome>>,
}

impl Caller {
    fn is_waiting(&self) -> bool {
        self.responder.as_ref().is_some_and(|answer| !answer.is_canceled())
    }

    /// Does nothing if the caller has timed out or was dropped.
    fn send_outcome(self, outcome: Outcome) {
        let _gone = self.responder.is_none_or(|answer| answer.send(outcome).is_err());
    }
}

/// A queued request. The request is encoded only when it is written, to avoid holding a second
/// copy.
#[derive(Debug)]
struct Outgoing {
    corr: u32,
    /// The request of each caller in [`PendingRequest::callers`].
    requests: Vec<Arc<Request>>,
    route: Route,
}

impl Shared {
    pub(crate) fn new(
        addr: Addr,
        welcome: Welcome,
        socket: Stream,
        frame_bytes_max: usize,
    ) -> Self {
        // Cap the node's limit at the client's own limit, because this value also bounds the
        // client's memory.
        let places_max = welcome.in_flight_max.clamp(1, IN_FLIGHT_MAX);
        let (permit_sender, permit_receiver) = bounded(usize::try_from(places_max).unwrap_or(1));
        let state = State {
            last_corr: 0,
            waiting: BTreeMap::new(),
            outbox: VecDeque::new(),
            merged: 0,
            writer: Writer::Idle,
            expects_burst: false,
            next_check_at: None,
            broken: None,
        };
        Self {
            addr,
            welcome,
            out: Mutex::new(WriteBuffer::new(socket.clone(), frame_bytes_max)),
            socket,
            permit_sender,
            permit_receiver,
            proposals: ProposalLimiter::new(PROPOSALS_IN_FLIGHT),
            bytes_since_response: AtomicU64::new(0),
            has_drained: AtomicBool::new(false),
            task: AtomicWaker::new(),
            state: Mutex::new(state),
        }
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        // A panic never leaves the state half updated.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acquires an in-flight permit. Returns `Some(false)` if the connection is broken, and `None`
    /// on timeout.
    pub(crate) async fn acquire_in_flight_permit(&self, until: Moment) -> Option<bool> {
        if self.permit_sender.try_send(()).is_ok() {
            return Some(true);
        }
        // Boxed, because every call copies its future and few calls get here.
        Box::pin(clock::timeout_at(until, self.permit_sender.send(())))
            .await
            .map(|sent| sent.is_ok())
    }

    /// Waits briefly until the number of proposals in flight is below the leader's limit. Waiting
    /// is cheaper than being rejected and backing off. After the timeout, the request is sent
    /// anyway, so that an overloaded leader can report the overload.
    pub(super) async fn acquire_proposal_permit(&self, until: Moment) -> Permit<'_> {
        if let Some(permit) = self.proposals.try_acquire() {
            return permit;
        }
        let until = pacing::wait_deadline(clock::now(), until);
        // Join the queue first, so that a concurrent `expire` cannot discard the scheduled check.
        let permit = self.proposals.acquire(until);
        if self.lock_state().schedule_timeout_check(until) {
            self.task.wake();
        }
        permit.await
    }

    /// Releases an in-flight permit.
    fn release_in_flight_permit(&self) {
        let _none_taken = self.permit_receiver.try_recv().is_err();
    }

    /// Returns the error for a request that could not be queued.
    pub(crate) fn not_sent_error(&self) -> ConnectionLost {
        let why = self.lock_state().broken.clone().unwrap_or_else(|| Arc::from("it is closed"));
        ConnectionLost { was_sent: false, why }
    }

    /// Adds a submit to the last queued request if possible, and returns a receiver for the
    /// outcome. Such a submit needs no permit.
    pub(super) fn try_merge_submit(
        &self,
        request: &Arc<Request>,
        until: Moment,
    ) -> Option<oneshot::Receiver<Outcome>> {
        let mut guard = self.lock_state();
        let state = &mut *guard;
        let last = state.outbox.back_mut().filter(|last| last.route == Route::Mergeable)?;
        if state.merged >= MERGED_IN_FLIGHT_MAX
            || !merging::may_join_merged_batch(last.requests.first()?, last.requests.len(), request)
        {
            return None;
        }
        let waiting = state.waiting.get_mut(&last.corr)?;
        let (answer, received) = oneshot::channel();
        last.requests.push(Arc::clone(request));
        waiting.callers.push(Caller { until, deadline: until, responder: Some(answer) });
        waiting.merged += 1;
        state.merged += 1;
        let is_sooner = state.schedule_timeout_check(until);
        drop(guard);
        if is_sooner {
            self.task.wake();
        }
        Some(received)
    }

    /// Queues a request and returns a receiver for the outcome. The caller must hold a permit.
    pub(crate) fn enqueue(
        &self,
        request: &Arc<Request>,
        route: Route,
        until: Moment,
        deadline: Moment,
    ) -> Result<oneshot::Receiver<Outcome>, ConnectionLost> {
        let (answer, received) = oneshot::channel();
        let mut state = self.lock_state();
        if let Some(why) = state.broken.clone() {
            return Err(ConnectionLost { was_sent: false, why });
        }
        let corr = next_free_correlation_id(&state);
        state.last_corr = corr;
        let callers = vec![Caller { until, deadline, responder: Some(answer) }];
        state.waiting.insert(corr, PendingRequest { was_sent: false, callers, merged: 0 });
        state.outbox.push_back(Outgoing { corr, requests: vec![Arc::clone(request)], route });
        let is_sooner = state.schedule_timeout_check(until);
        let former = state.writer;
        if former == Writer::Idle {
            let is_alone = state.waiting.len() == 1 && !state.expects_burst;
            state.writer = if is_alone { Writer::Caller } else { Writer::Task };
        }
        let writer = state.writer;
        drop(state);
        if former == Writer::Idle && writer == Writer::Caller {
            self.try_write_inline();
        }
        if is_sooner || former == Writer::Idle && writer == Writer::Task {
            self.task.wake();
        }
        Ok(received)
    }

    /// Closes the connection and fails all waiting requests.
    pub(crate) fn close_with_error(&self, why: &str) {
        let why: Arc<str> = Arc::from(format!("connection to {}: {why}", self.addr));
        let waiting = {
            let mut state = self.lock_state();
            if state.broken.is_some() {
                return;
            }
            state.broken = Some(Arc::clone(&why));
            state.outbox.clear();
            state.merged = 0;
            std::mem::take(&mut state.waiting)
        };
        self.permit_sender.close();
        self.proposals.admit_all_and_disable();
        for PendingRequest { was_sent, callers, .. } in waiting.into_values() {
            fail_callers(callers, &ConnectionLost { was_sent, why: Arc::clone(&why) });
        }
        if let Err(error) = self.socket.socket().shutdown(Shutdown::Both) {
            log::trace!("closing the connection to {}: {error}", self.addr);
        }
        self.task.wake();
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.lock_state().broken.is_some()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.lock_state().waiting.is_empty()
    }

    pub(crate) fn register_task_waker(&self, waker: &Waker) {
        self.task.register(waker);
    }

    /// Delivers responses to their callers. Drops a response if its caller has timed out or was
    /// dropped.
    pub(crate) fn deliver_responses(&self, frames: impl Iterator<Item = Frame>) {
        let mut answered = Vec::with_capacity(frames.size_hint().0);
        let mut state = self.lock_state();
        for frame in frames {
            // Skip ignorable frames from newer versions, whatever their correlation id.
            if frame.is_ignorable() && kind::name(frame.kind).is_none() {
                continue;
            }
            if let Some(waiting) = state.remove_request(frame.corr) {
                answered.push((waiting.callers, frame));
            }
        }
        if let [(callers, _), others @ ..] = answered.as_slice() {
            state.expects_burst = callers.len() > 1 || !others.is_empty();
        }
        drop(state);
        for (callers, frame) in answered {
            self.release_in_flight_permit();
            match <[Caller; 1]>::try_from(callers) {
                Ok([caller]) => caller.send_outcome(Outcome::Response(frame)),
                Err(callers) => self.deliver_merged_response(callers, &frame),
            }
        }
    }

    fn deliver_merged_response(&self, callers: Vec<Caller>, frame: &Frame) {
        let replies = self.decode_reply(frame).and_then(|reply| {
            merging::split_batch_reply(reply, callers.len())
                .ok_or_else(|| self.invalid_response_error("it does not match the request"))
        });
        match replies {
            Ok(replies) => {
                for (caller, reply) in callers.into_iter().zip(replies) {
                    caller.send_outcome(Outcome::Ended(RequestOutcome::Response(reply)));
                }
            }
            Err(lost) => fail_callers(callers, &lost),
        }
    }

    pub(super) fn decode_reply(&self, frame: &Frame) -> Result<Reply, ConnectionLost> {
        Reply::from_frame(frame).map_err(|error| self.invalid_response_error(error))
    }

    fn invalid_response_error(&self, why: impl Display) -> ConnectionLost {
        ConnectionLost::invalid_response(&self.addr, why)
    }

    pub(crate) fn next_timeout_check_at(&self) -> Option<Moment> {
        self.lock_state().next_check_at
    }

    /// Fails overdue requests with a timeout, and admits proposals that have waited too long.
    /// Returns the time of the next check, which is `next` or earlier, or `None` without requests.
    pub(crate) fn expire_overdue_requests(
        &self,
        now: Moment,
        next: Moment,
        is_in_transit: bool,
    ) -> Option<Moment> {
        let mut late = Vec::new();
        let mut state = self.lock_state();
        let (overdue, paced_until) = self.proposals.admit_overdue_waiters(now);
        let mut next_check_at = paced_until.map_or(next, |until| until.min(next));
        for PendingRequest { was_sent, callers, .. } in state.waiting.values_mut() {
            for caller in callers.iter_mut().filter(|caller| caller.responder.is_some()) {
                let is_extended = is_in_transit && caller.until <= now;
                let until = if is_extended { caller.deadline } else { caller.until };
                if until <= now {
                    late.extend(caller.responder.take().map(|answer| (answer, *was_sent)));
                } else {
                    next_check_at = next_check_at.min(until);
                }
            }
        }
        let next_check_at =
            (paced_until.is_some() || !state.waiting.is_empty()).then_some(next_check_at);
        state.next_check_at = next_check_at;
        drop(state);
        drop(overdue);
        for (answer, was_sent) in late {
            let _gone = answer.send(Outcome::Ended(RequestOutcome::TimedOut { was_sent })).is_err();
        }
        next_check_at
    }

    /// Records that the node sent a frame.
    pub(crate) fn record_frame_received(&self) {
        self.bytes_since_response.store(0, Ordering::Relaxed);
    }

    /// Returns whether the node has acknowledged bytes that filled the socket, since the last call.
    pub(crate) fn take_write_progress_flag(&self) -> bool {
        self.has_drained.swap(false, Ordering::Relaxed)
    }

    /// Returns the number of extra intervals for the silence timeout. The number grows with the
    /// bytes sent since the node last responded.
    pub(crate) fn extra_silence_timeout_intervals(&self) -> u64 {
        self.bytes_since_response.load(Ordering::Relaxed) / BYTES_PER_STEP
    }

    /// Queues a ping. Only the connection's task calls this method, and the task then writes the
    /// ping.
    pub(crate) fn enqueue_ping(&self) {
        let mut state = self.lock_state();
        // At the back, the ping would keep further submits from joining the last request.
        state.outbox.push_front(Outgoing {
            corr: PING_CORR,
            requests: vec![Arc::new(Request::Ping)],
            route: Route::Direct,
        });
        if state.writer == Writer::Idle {
            state.writer = Writer::Task;
        }
    }

    /// Performs one write in the caller's context, and leaves any remaining bytes to the
    /// connection's task.
    fn try_write_inline(&self) {
        let mut out = self.out.lock().unwrap_or_else(PoisonError::into_inner);
        self.fill_buffer(&mut out);
        // Use a no-op waker: the task waits for the socket to become writable.
        let context = &mut Context::from_waker(noop_waker_ref());
        let written = out.poll_write(context);
        let is_done = out.is_empty() && out.poll_flush(context).is_ready();
        drop(out);
        let mut state = self.lock_state();
        let is_done = is_done && state.outbox.is_empty();
        state.writer = if is_done { Writer::Idle } else { Writer::Task };
        drop(state);
        match written {
            Poll::Ready(Err(error)) => self.close_with_error(&error.to_string()),
            Poll::Ready(Ok(())) | Poll::Pending if !is_done => self.task.wake(),
            Poll::Ready(Ok(())) | Poll::Pending => {}
        }
    }

    /// Writes until the outbox is empty or the socket is full, and returns any socket error. Does
    /// nothing unless the connection's task is the current writer.
    pub(crate) fn write_until_blocked(&self, context: &mut Context<'_>) -> Option<String> {
        if self.lock_state().writer != Writer::Task {
            return None;
        }
        let mut out = self.out.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            self.fill_buffer(&mut out);
            if out.is_empty() {
                match out.poll_flush(context) {
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(error)) => return Some(error.to_string()),
                    Poll::Pending => return None,
                }
                let mut state = self.lock_state();
                if state.outbox.is_empty() {
                    state.writer = Writer::Idle;
                    return None;
                }
                continue;
            }
            let was_full = out.is_socket_full();
            match out.poll_write(context) {
                Poll::Ready(Ok(())) => _ = self.has_drained.fetch_or(was_full, Ordering::Relaxed),
                Poll::Ready(Err(error)) => return Some(error.to_string()),
                Poll::Pending => return None,
            }
        }
    }

    /// Encodes queued requests while the buffer has room.
    fn fill_buffer(&self, out: &mut WriteBuffer) {
        while out.has_room() {
            let Some(Outgoing { corr, requests, route }) = self.pop_outgoing_and_mark_sent() else {
                return;
            };
            match out.push_frame(corr, &requests, route) {
                Ok(bytes) => {
                    _ = self.bytes_since_response.fetch_add(bytes as u64, Ordering::Relaxed)
                }
                Err(error) => {
                    // Nothing was written, so the connection is still usable.
                    log::warn!("cannot encode a request for {}: {error}", self.addr);
                    self.deliver_responses(std::iter::once(oversized_rejection(corr, &error)));
                }
            }
        }
    }

    /// Pops the next request and marks it as sent. Omits the requests of callers that are gone,
    /// because their timeouts have already reported those requests as unsent.
    fn pop_outgoing_and_mark_sent(&self) -> Option<Outgoing> {
        loop {
            let mut state = self.lock_state();
            let mut next = state.outbox.pop_front()?;
            if next.corr == PING_CORR {
                return Some(next);
            }
            if let Some(waiting) = state.waiting.get_mut(&next.corr) {
                if !waiting.callers.iter().all(Caller::is_waiting) {
                    let pairs = std::mem::take(&mut waiting.callers).into_iter().zip(next.requests);
                    (waiting.callers, next.requests) = pairs.filter(|it| it.0.is_waiting()).unzip();
                }
                if !waiting.callers.is_empty() {
                    waiting.was_sent = true;
                    return Some(next);
                }
                state.remove_request(next.corr);
                drop(state);
                self.release_in_flight_permit();
            }
        }
    }
}

fn fail_callers(callers: Vec<Caller>, lost: &ConnectionLost) {
    for caller in callers {
        caller.send_outcome(Outcome::Ended(RequestOutcome::Lost(lost.clone())));
    }
}

/// Returns the next unused correlation id.
fn next_free_correlation_id(state: &State) -> u32 {
    let mut corr = state.last_corr;
    loop {
        // 0 and `PING_CORR` are reserved.
        corr = if corr >= PING_CORR - 1 { 1 } else { corr + 1 };
        if !state.waiting.contains_key(&corr) {
            return corr;
        }
    }
}

/// Builds the rejection that a node would send for an oversized request.
fn oversized_rejection(corr: u32, error: &FrameError) -> Frame {
    Reply::Refused(Refusal::invalid(format!("cannot send the request: {error}"))).to_frame(corr)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::types::{ClusterId, DirId, Level, NodeId};
    use crate::wire::frame::BODY_BYTES_MAX;

    /// Returns a connection without a task, so that only callers and the test write to it.
    fn connect(node: &TcpListener) -> Shared {
        let socket = TcpStream::connect(node.local_addr().unwrap()).unwrap();
        let welcome = Welcome {
            version: 1,
            cluster: ClusterId([1; 16]),
            node: NodeId(1),
            dir: DirId([1; 16]),
            leader: None,
            nodes: Vec::new(),
            frame_bytes_max: 1024,
            in_flight_max: 8,
            log: None,
            level: Level::NEWEST,
            level_max: Level::NEWEST,
        };
        let stream = async_std::net::TcpStream::from(socket).into();
        Shared::new(Addr::from("node:1"), welcome, stream, BODY_BYTES_MAX)
    }

    #[test]
    fn direct_writes_are_used_only_with_a_single_caller() {
        let node = TcpListener::bind("127.0.0.1:0").unwrap();
        let (shared, request) = (connect(&node), Arc::new(Request::ListWorkers));
        let direct_writes = [1, 2, 2, 1, 1].map(|callers| {
            let never = Moment::NEVER;
            let enqueue = |_| shared.enqueue(&request, Route::Direct, never, never).unwrap();
            let _outcomes: Vec<_> = (0..callers).map(enqueue).collect();
            let written = callers - shared.lock_state().outbox.len();
            assert_eq!(shared.write_until_blocked(&mut Context::from_waker(Waker::noop())), None);
            assert!(shared.lock_state().outbox.is_empty());
            let sent: Vec<u32> = shared.lock_state().waiting.keys().copied().collect();
            shared.deliver_responses(
                sent.into_iter().map(|corr| Reply::Workers(Vec::new()).to_frame(corr)),
            );
            written
        });
        assert_eq!(direct_writes, [1, 1, 0, 0, 1]);
    }
}
