//! A client's connection: every request gets exactly one response, in any order.

mod access;
pub mod admission;
mod cost;
pub mod direct_responses;
pub(super) mod forward;
pub mod in_flight;
pub(crate) mod job;
pub(crate) mod local;
mod membership_updates;
mod worker_requests;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_std::channel::{self, Receiver};
use async_std::task;
use futures::future::BoxFuture;
use futures::{Future, FutureExt, StreamExt};

use crate::jobs::access::Pass;
use crate::jobs::job::NewJob;
use crate::net::auth::job_token::AttemptId;
use crate::net::connection;
use crate::net::connection::Frames;
use crate::net::frame_memory::is_crowded;
use crate::net::full_output;
use crate::net::handshake::Guest;
use crate::net::inbox::{
    Ask, Back, FastPath, NotTaken, ReplyTo, SUBMITS_SHARED_BYTES_MAX, SUBMITS_SHARED_MAX,
};
use crate::net::job_output;
use crate::net::session::access::{Authorized, authorize, is_write_ack_without_data};
use crate::net::session::cost::{requested_wait, response_bytes_estimate, submitted_job_count};
use crate::net::session::direct_responses::Direct;
use crate::net::session::in_flight::IN_FLIGHT_MAX;
use crate::net::shared::{Ctx, Hold, ticks_in};
use crate::net::stalls::{InputEpochTracker, StallEpoch};
use crate::replica::reads::from_image;
use crate::replica::reads::point_in_time::Image;
use crate::replica::view::{Answer, View};
use crate::tasks::{self, spawn_blocking};
use crate::types::Ticks;
use crate::wire::forward::is_forwarded;
use crate::wire::frame::{Frame, FrameError};
use crate::wire::hello::Reject;
use crate::wire::message::{Code, Refusal, Reply, Request};
use crate::wire::output::ServedBy;
use crate::wire::rights;

/// Maximum frames read before writing responses and yielding.
const FRAMES_PER_TURN: usize = 512;

/// A session yields at least this often, so that a steady sender cannot monopolize its thread.
const TURNS_PER_YIELD: u32 = 32;

/// A turn stops reading frames once it has read this many bytes.
const BYTES_PER_TURN: usize = 1 << 20;

/// Maximum responses collected before a write.
const RESPONSES_PER_TURN: usize = 512;

/// A turn stops collecting responses once it has this many bytes. Queued responses are cheap until
/// they are encoded, so this bounds the memory used by a client that does not read.
const RESPONSE_BYTES_PER_TURN: usize = 1 << 20;

/// Limits reads of queue images: a connection can have at most this many unsent responses from
/// them. Each response may list a thousand jobs. Further requests wait in `queued_reads`.
const IMAGE_READS_MAX: usize = 8;

/// New image reads wait while a connection's unsent responses use this much memory. This limits the
/// payloads that are loaded for a stalled client.
const UNSENT_READ_BYTES_MAX: usize = 2 << 20;

/// A list smaller than this does not count towards the memory limit.
const LIST_FREE_BYTES: usize = 64 << 10;

/// Maximum responses that are queued or still expected. Half of the limit is for requests in
/// flight, and half is for requests that timed out. The session rejects further requests, so the
/// response channel is bounded. The channel allocates on demand, so idle sessions cost almost
/// nothing.
const RESPONSES_MAX: usize = 2 * IN_FLIGHT_MAX;

/// Serves a client until the node stops or the client disconnects. The session also ends if the
/// client violates the protocol, reads too slowly or loses access. A client that only closes its
/// sending side still gets every response. The input may have waited `since` an earlier epoch.
pub(super) async fn serve_connection(
    ctx: Arc<Ctx>,
    frames: Frames,
    since: StallEpoch,
    guest: &Guest,
    pass: Arc<Pass>,
    revoked: Option<BoxFuture<'static, ()>>,
) {
    let arrivals = InputEpochTracker::from_epoch(since);
    if let Some(attempt) = AttemptId::from_pass(&pass) {
        return job::serve_job_token_session(&ctx, frames, arrivals, attempt).await;
    }
    ctx.metrics().sessions_open.raise();
    let (sender, responses) = channel::unbounded();
    let socket = frames.get_ref().get_ref().plain().cloned();
    let direct = Arc::new(Direct::new(socket, Arc::clone(&pass), Arc::clone(&ctx.shared.metrics)));
    if pass.is_bound() {
        // Only the session filters responses by the queues that the pass allows.
        direct.close();
    }
    let short: Arc<dyn FastPath> = Arc::<Direct>::clone(&direct);
    let back = Back { session: sender, direct: Some(short) };
    let session = Session::new(&ctx, pass, Arc::clone(&direct), back);
    let reader = Reader {
        frames,
        arrivals,
        direct,
        responses,
        draining: Box::pin(wait_for_drain_signal(ctx.stop.draining())),
        revoked,
        nodes: membership_updates::NodesWatch::new(&ctx),
        timer: None,
        end: None,
        frame_check: ctx.config.patience.frame / 2,
    };
    if let Some(reason) = session.run(reader).await {
        log::debug!("the session of {} ended: {reason}", guest.agent);
    }
    ctx.metrics().sessions_open.lower();
}

async fn wait_for_drain_signal(draining: Receiver<()>) {
    while draining.recv().await.is_ok() {}
}

/// Why no more frames are read.
#[derive(Debug)]
enum CloseReason {
    /// The client closed its side, or the node is stopping.
    Closed,
    /// A frame was invalid, or the connection broke.
    Broken(FrameError),
    /// A frame was not completed in time.
    Unfinished,
    /// The client has lost access.
    Denied,
}

/// The input of one turn of a session.
#[derive(Debug, Default)]
struct SessionInput {
    frames: Vec<Frame>,
    /// The epoch of the first frame, which is the oldest.
    epoch: Option<StallEpoch>,
    responses: Vec<(u32, Answer)>,
    nodes: Option<Frame>,
    /// A per-turn limit was reached, so more input may be ready.
    is_full: bool,
}

/// A session's event sources.
struct Reader {
    frames: Frames,
    arrivals: InputEpochTracker,
    direct: Arc<Direct>,
    responses: Receiver<(u32, Answer)>,
    draining: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Completes when the client's credential expires or is revoked.
    revoked: Option<BoxFuture<'static, ()>>,
    nodes: membership_updates::NodesWatch,
    timer: Option<Timer>,
    /// Once set, no more frames are read.
    end: Option<CloseReason>,
    /// Interval between checks for an incomplete frame.
    frame_check: Duration,
}

/// A session's only timer. It fires at the next request deadline or the next check for a stalled
/// frame.
struct Timer {
    at: Ticks,
    sleep: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Reader {
    /// Waits for input, and collects as much as one turn allows.
    async fn next_input_batch(&mut self) -> SessionInput {
        let mut turn = SessionInput::default();
        poll_fn(|cx| self.poll_input(cx, &mut turn)).await;
        turn
    }

    fn poll_input(&mut self, cx: &mut Context<'_>, turn: &mut SessionInput) -> Poll<()> {
        let mut bytes = 0;
        while turn.responses.len() < RESPONSES_PER_TURN && bytes < RESPONSE_BYTES_PER_TURN {
            let Poll::Ready(Some(answer)) = self.responses.poll_next_unpin(cx) else { break };
            if let (_, Answer::Reply(reply)) = &answer {
                bytes += reply.bytes_max();
            }
            turn.responses.push(answer);
        }
        turn.is_full =
            turn.responses.len() == RESPONSES_PER_TURN || bytes >= RESPONSE_BYTES_PER_TURN;
        let had_ended = self.end.is_some();
        if !had_ended {
            self.poll_frames(cx, turn);
        }
        // A half-closed client still receives responses, so its access must be checked too.
        let is_denied = self.revoked.as_mut().is_some_and(|ended| ended.poll_unpin(cx).is_ready());
        if is_denied {
            (self.revoked, self.end) = (None, Some(CloseReason::Denied));
            // Both the frames and the data in the responses may be newer than the revocation.
            turn.frames.clear();
            turn.responses.retain(|(_, answer)| is_write_ack_without_data(answer));
        }
        let has_ended = is_denied || !had_ended && self.end.is_some();
        let fired = self.timer.take_if(|timer| timer.sleep.as_mut().poll(cx).is_ready()).is_some();
        turn.nodes = self.nodes.poll_update_frame(cx);
        let has_news = fired || has_ended || turn.nodes.is_some();
        let has_work = has_news || !turn.responses.is_empty() || !turn.frames.is_empty();
        if has_work || self.direct.poll_rest(cx) { Poll::Ready(()) } else { Poll::Pending }
    }

    fn poll_frames(&mut self, cx: &mut Context<'_>, turn: &mut SessionInput) {
        let (read_in, mut bytes) = (self.arrivals.epoch_before_read(cx), 0);
        while turn.frames.len() < FRAMES_PER_TURN && bytes < BYTES_PER_TURN {
            match connection::poll_next_frame(&mut self.frames, cx) {
                Poll::Ready(Ok(Some(frame))) => {
                    bytes += frame.wire_bytes();
                    turn.frames.push(frame);
                    turn.epoch.get_or_insert_with(|| self.arrivals.input_epoch());
                }
                Poll::Ready(Err(error)) => {
                    self.end = Some(CloseReason::Broken(error));
                    return;
                }
                Poll::Ready(Ok(None)) => {
                    self.end = Some(CloseReason::Closed);
                    return;
                }
                Poll::Pending => {
                    if self.frames.read_buffer().is_empty() {
                        self.arrivals.record_empty_read(read_in);
                    }
                    break;
                }
            }
        }
        turn.is_full |= turn.frames.len() == FRAMES_PER_TURN || bytes >= BYTES_PER_TURN;
        if self.draining.poll_unpin(cx).is_ready() {
            self.end = Some(CloseReason::Closed);
        }
    }

    /// Sets the timer, unless it already fires early enough.
    fn arm_timer(&mut self, at: Ticks, now: Ticks) {
        if self.timer.as_ref().is_some_and(|timer| timer.at <= at) {
            return;
        }
        let wait = Duration::from_millis((at.0.saturating_sub(now.0) + 1) * crate::types::TICK_MS);
        self.timer = Some(Timer { at, sleep: Box::pin(tasks::sleep(wait)) });
    }
}

/// Submits that were read together and will share a slot in the proposal lane.
#[derive(Debug, Default)]
struct Submits {
    jobs: Vec<(NewJob, ReplyTo)>,
    bytes: usize,
}

/// A request to be served from a queue image.
#[derive(Debug)]
struct ImageRead {
    number: u32,
    image: Box<Image>,
    request: Request,
}

/// The state of one client's connection.
#[derive(Debug)]
struct Session {
    ctx: Arc<Ctx>,
    pass: Arc<Pass>,
    forwarder: forward::Forwarder,
    direct: Arc<Direct>,
    submits: Submits,
    /// Requests waiting to read an image.
    queued_reads: VecDeque<ImageRead>,
    /// The memory reserved for each image read that is running or has a queued response.
    running_reads: BTreeMap<u32, Hold>,
    /// Responses to write at the end of the turn.
    out: Vec<Frame>,
    /// The memory reserved for those responses.
    out_reservations: Vec<Hold>,
    back: Arc<Back>,
}

impl Session {
    fn new(ctx: &Arc<Ctx>, pass: Arc<Pass>, direct: Arc<Direct>, back: Back) -> Self {
        Self {
            ctx: Arc::clone(ctx),
            pass,
            forwarder: forward::Forwarder::default(),
            direct,
            submits: Submits::default(),
            queued_reads: VecDeque::new(),
            running_reads: BTreeMap::new(),
            out: Vec::new(),
            out_reservations: Vec::new(),
            back: Arc::new(back),
        }
    }

    /// Runs the session. Returns the reason if this side had to close the connection.
    async fn run(mut self, mut reader: Reader) -> Option<String> {
        let write_patience = self.ctx.config.patience.write;
        let mut unfinished = FrameWatchdog::default();
        let mut turns = 0;
        loop {
            let now = (self.ctx.shared.clock)();
            if reader.end.is_none() {
                unfinished.close_if_frame_stalled(&mut reader, now);
            }
            let deadline = self.direct.in_flight().deadline();
            if let Some(deadline) = deadline {
                reader.arm_timer(deadline, now);
            }
            let turn = if reader.end.is_some() && self.direct.in_flight().is_empty() {
                SessionInput::default()
            } else {
                reader.next_input_batch().await
            };
            let is_full = turn.is_full;
            if !turn.frames.is_empty() {
                unfinished = FrameWatchdog::default();
            }
            self.process_input(turn);
            let closing_frame = reader.end.as_ref().and_then(|end| self.close_reason_frame(end));
            let is_over = closing_frame.is_some();
            self.out.extend(closing_frame);
            if reader.end.is_some() {
                // From now on, responses must wake the session, so that it can end after the last
                // response.
                self.direct.close();
            }
            if let Some(rest) = self.direct.begin_write(!self.out.is_empty()) {
                reader.frames.write_buffer_mut().extend_from_slice(&rest);
                // Update the counter before the client can see a response, as the fast path does.
                let count = u64::try_from(self.out.len()).unwrap_or(u64::MAX);
                self.ctx.metrics().frames_sent.add(count);
                let bytes: usize = self.out.iter().map(Frame::wire_bytes).sum();
                let written =
                    connection::write(&mut reader.frames, self.out.drain(..), write_patience).await;
                if let Err(error) = written {
                    if error.kind() == std::io::ErrorKind::TimedOut {
                        self.ctx.metrics().readers_slow.raise();
                        self.direct.close();
                        connection::cut(reader.frames);
                    }
                    return Some(format!("cannot write: {error}"));
                }
                // The buffer would otherwise keep its size, uncounted, until the client leaves.
                if bytes > connection::WRITE_BYTES {
                    drop(std::mem::take(reader.frames.write_buffer_mut()));
                }
                self.direct.end_write();
            }
            self.out_reservations.clear();
            match reader.end {
                Some(end)
                    if is_over || self.direct.in_flight().is_empty() || is_disconnected(&end) =>
                {
                    connection::linger_frames(reader.frames, self.ctx.config.patience.linger).await;
                    return if is_over { Some(format!("{end:?}")) } else { None };
                }
                Some(_) | None => {}
            }
            // Yield explicitly, because nothing above yields while more input is ready.
            turns = (turns + 1) % TURNS_PER_YIELD;
            if is_full || turns == 0 {
                task::yield_now().await;
            }
        }
    }

    /// Handles one turn: responses first, then requests in arrival order.
    fn process_input(&mut self, turn: SessionInput) {
        self.out.extend(turn.nodes);
        for (number, answer) in turn.responses {
            self.on_response(number, answer);
        }
        if let Some(epoch) = turn.epoch {
            // The clock is read first, so that the deadline covers a stall after the check.
            let arrived = (self.ctx.shared.clock)();
            let fresh = epoch.ensure_no_stall_since().map(|()| epoch);
            let view = self.ctx.shared.view.load();
            let count = u64::try_from(turn.frames.len()).unwrap_or(u64::MAX);
            self.ctx.metrics().frames_received.add(count);
            for frame in turn.frames {
                self.handle_frame(&frame, &view, arrived, &fresh);
            }
            self.flush_submits(arrived);
        }
        let now = (self.ctx.shared.clock)();
        while let Some((corr, is_change)) = self.pop_expired_request(now) {
            let refusal =
                if is_change { Refusal::deadline_exceeded() } else { admission::too_slow() };
            self.reject(corr, refusal);
        }
        // Drop requests that timed out, because each pins a queue image.
        if !self.queued_reads.is_empty() {
            let in_flight = self.direct.in_flight();
            self.queued_reads.retain(|question| in_flight.has(question.number));
        }
    }

    fn pop_expired_request(&self, now: Ticks) -> Option<(u32, bool)> {
        self.direct.in_flight().expire(now)
    }

    /// Returns the rejection to send before closing the connection, if any.
    fn close_reason_frame(&self, end: &CloseReason) -> Option<Frame> {
        let message = match end {
            CloseReason::Broken(error) if is_crowded(error) => {
                self.ctx.metrics().connections_refused.raise();
                return Some(Reject::new(Code::ResourceExhausted, error.to_string()).to_frame(0));
            }
            CloseReason::Denied => {
                let why = self.ctx.shared.auth.disconnect_reason();
                return Some(Reject::new(why.code, why.message).to_frame(0));
            }
            CloseReason::Closed
            | CloseReason::Broken(FrameError::Io(_) | FrameError::Truncated { .. }) => {
                return None;
            }
            CloseReason::Broken(
                error @ (FrameError::TooLarge { .. } | FrameError::Checksum { .. }),
            ) => error.to_string(),
            CloseReason::Unfinished => {
                let patience = self.ctx.config.patience.frame;
                format!("a frame was still incomplete after {patience:?}")
            }
        };
        self.ctx.metrics().frames_bad.raise();
        Some(Reject::new(Code::InvalidArgument, message).to_frame(0))
    }

    fn reply_handle(&self, number: u32) -> ReplyTo {
        ReplyTo::new(Arc::clone(&self.back), number)
    }

    fn queue_reply(&mut self, corr: u32, reply: &Reply) {
        if let Reply::Refused(refusal) = reply {
            self.ctx.metrics().refused(refusal.code);
        }
        self.out.push(reply.to_frame_marking_interruption_limits(corr));
    }

    fn reject(&mut self, corr: u32, refusal: Refusal) {
        self.queue_reply(corr, &Reply::Refused(refusal));
    }

    /// Rejects a request that is in flight, unless it has already timed out.
    fn reject_in_flight_request(&mut self, number: u32, refusal: Refusal) {
        let ended = self.direct.in_flight().end(number);
        if let Some(corr) = ended {
            self.reject(corr, refusal);
        }
    }

    /// Handles one frame: responds to it, relays it, or passes it to the Raft thread.
    fn handle_frame(
        &mut self,
        frame: &Frame,
        view: &View,
        arrived: Ticks,
        fresh: &Result<StallEpoch, Refusal>,
    ) {
        let request = match Request::from_frame(frame) {
            Ok(request) => request,
            Err(error) if error.is_skippable() => return,
            Err(error) => return self.reject(frame.corr, Refusal::from(error)),
        };
        self.ctx.metrics().requests.raise();
        if request == Request::Ping {
            return self.queue_reply(frame.corr, &Reply::Pong);
        }
        let accept = |epoch| self.admit_and_route_request(request, frame, view, arrived, epoch);
        if let Err(refusal) = fresh.clone().and_then(accept) {
            self.reject(frame.corr, refusal);
        }
    }

    fn admit_and_route_request(
        &mut self,
        request: Request,
        frame: &Frame,
        view: &View,
        arrived: Ticks,
        epoch: StallEpoch,
    ) -> Result<(), Refusal> {
        let Authorized { request, credential, is_direct, submitter } =
            authorize(&self.pass, request)?;
        self.ctx.metrics().submits.add(submitted_job_count(&request));
        let (is_relayed, proposal) = match admission::admit(&request, view) {
            Ok(()) => (false, admission::reserve_proposal_slot(&request, &self.ctx.shared.inbox)?),
            Err(no) if no.code == Code::NotLeader && is_direct && is_forwarded(&frame.body) => {
                (true, None)
            }
            Err(refusal) => return Err(refusal),
        };
        let reply = self.register_in_flight_request(&request, frame, arrived)?;
        let reply = reply
            .with_credential(credential)
            .with_submitter(submitter)
            .with_proposal_slot(proposal);
        if !is_relayed {
            self.dispatch_request(request, reply, arrived);
        } else if let Request::ReadOutput(asked) = request {
            let (ctx, pass) = (Arc::clone(&self.ctx), Arc::clone(&self.pass));
            self.answer_with_output(reply, job_output::forward_read_to_leader(ctx, pass, asked));
        } else {
            self.forwarder.send(&self.ctx, &self.pass, request, reply, epoch);
        }
        Ok(())
    }

    /// Counts a request against the in-flight limits, and returns where its response goes.
    fn register_in_flight_request(
        &self,
        request: &Request,
        frame: &Frame,
        arrived: Ticks,
    ) -> Result<ReplyTo, Refusal> {
        let mut hold = cost::reserve_memory(&self.ctx, request, frame.body.len())?;
        // A large request keeps its memory in a lane, even after a timeout or a disconnect.
        let lasting = (hold.bytes() > cost::SMALL_BYTES).then(|| Arc::new(hold.take()));
        // Every response that may still come holds a reference to `back`.
        if self.back.session.len() + Arc::strong_count(&self.back) > RESPONSES_MAX {
            let message = "too many requests on this connection timed out and are still running";
            return Err(admission::full(message));
        }
        let deadline =
            Ticks(arrived.0 + ticks_in(self.ctx.config.patience.request + requested_wait(request)));
        let number = self.direct.in_flight().begin(frame.corr, request.is_change(), deadline, hold);
        let number = number.ok_or_else(|| {
            admission::full(&format!("{IN_FLIGHT_MAX} requests are in flight on this connection"))
        })?;
        Ok(self.reply_handle(number).with_memory_reservation(lasting))
    }

    fn answer_with_output(
        &self,
        reply: ReplyTo,
        reading: impl Future<Output = Reply> + Send + 'static,
    ) {
        let budget = self.ctx.bytes_listed.clone();
        tasks::spawn(async move {
            reply.answer(job_output::charge_to_budget(reading.await, &budget).into());
        });
    }

    fn dispatch_request(&mut self, request: Request, reply: ReplyTo, arrived: Ticks) {
        if let Request::SubmitJob(job) = request {
            let bytes = job.memory();
            self.add_submit_to_batch(job, reply, bytes, arrived);
        } else if let Request::ReadOutput(asked) = request {
            let (ctx, pass) = (Arc::clone(&self.ctx), Arc::clone(&self.pass));
            match asked.served_by {
                ServedBy::AnyNode => {
                    self.answer_with_output(reply, job_output::read(ctx, pass, asked))
                }
                ServedBy::Leader => self.answer_with_output(
                    reply,
                    job_output::read_following_redirect(ctx, pass, asked),
                ),
            }
        } else if let Request::ReadFullOutput { id, fence, from, asker } = *request.plain() {
            let (ctx, pass) = (Arc::clone(&self.ctx), Arc::clone(&self.pass));
            let reading = full_output::serve_read(ctx, pass, (id, fence), from, asker);
            tasks::spawn(async {
                reply.answer(reading.await.unwrap_or_else(Reply::Refused).into())
            });
        } else if worker_requests::is_output_relay_or_attempt_read(&request) {
            let (ctx, pass) = (Arc::clone(&self.ctx), Arc::clone(&self.pass));
            let serving = worker_requests::serve(ctx, pass, request);
            tasks::spawn(async move { reply.answer(serving.await.into()) });
        } else {
            // Keep the submits of one connection in arrival order.
            self.flush_submits(arrived);
            self.send_to_raft(Ask::Request { request, reply, arrived });
        }
    }

    /// Adds a submit to the current batch, flushing the batch first if it is full.
    fn add_submit_to_batch(&mut self, job: NewJob, reply: ReplyTo, bytes: usize, arrived: Ticks) {
        let is_full = self.submits.jobs.len() >= SUBMITS_SHARED_MAX
            || self.submits.bytes + bytes > SUBMITS_SHARED_BYTES_MAX;
        if is_full {
            self.flush_submits(arrived);
        }
        self.submits.jobs.push((job, reply));
        self.submits.bytes += bytes;
    }

    fn flush_submits(&mut self, arrived: Ticks) {
        let Submits { jobs, .. } = std::mem::take(&mut self.submits);
        if !jobs.is_empty() {
            self.ctx.metrics().submits_shared.raise();
            self.send_to_raft(Ask::Submits { jobs, arrived });
        }
    }

    /// Sends a request to the Raft thread, or rejects it if the lane is full.
    fn send_to_raft(&mut self, ask: Ask) {
        let (ask, refusal) = match self.ctx.shared.inbox.ask(ask) {
            Ok(()) => return,
            Err(NotTaken::Full(ask)) => {
                (ask, admission::full("the Raft thread's inbox is full; wait a moment"))
            }
            Err(NotTaken::Stopped(ask)) => (ask, admission::stopping()),
        };
        let waiters: Vec<ReplyTo> = match ask {
            Ask::Request { reply, .. } | Ask::Look { reply } => vec![reply],
            Ask::Submits { jobs, .. } => jobs.into_iter().map(|(_, reply)| reply).collect(),
            Ask::LocalWorker { .. } => Vec::new(),
        };
        for waiter in waiters {
            self.reject_in_flight_request(waiter.corr, refusal.clone());
        }
    }

    /// Queues a response for writing, unless its request has timed out.
    fn on_response(&mut self, number: u32, answer: Answer) {
        let reply = match answer {
            Answer::Reply(reply) => reply,
            Answer::Changes(slice) => slice.reply(),
            Answer::Image { image, request } => {
                self.queued_reads.push_back(ImageRead { number, image, request });
                return self.start_queued_image_reads();
            }
            Answer::Look(_) => {
                Reply::Refused(Refusal::internal("unexpected response from the Raft thread"))
            }
        };
        let ended = self.direct.in_flight().end(number);
        match ended {
            Some(corr) => self.queue_reply(corr, &rights::shown(&self.pass, reply)),
            None => self.ctx.metrics().answers_late.raise(),
        }
        if let Some(hold) = self.running_reads.remove(&number) {
            self.out_reservations.push(hold);
            self.start_queued_image_reads();
        }
    }

    /// Starts queued image reads, up to this connection's limits. Skips requests that have timed
    /// out.
    fn start_queued_image_reads(&mut self) {
        let is_free = |reading: &BTreeMap<u32, Hold>| {
            reading.len() < IMAGE_READS_MAX
                && reading.values().map(Hold::bytes).sum::<usize>() < UNSENT_READ_BYTES_MAX
        };
        while is_free(&self.running_reads) {
            let Some(question) = self.queued_reads.pop_front() else { return };
            if !self.direct.in_flight().has(question.number) {
                continue;
            }
            let payloads = question.image.payload_bytes(&question.request);
            let bytes = match response_bytes_estimate(&question.request).saturating_add(payloads) {
                bytes if bytes < LIST_FREE_BYTES => 0,
                bytes => bytes.min(self.ctx.bytes_listed.bytes_max()),
            };
            let Some(hold) = self.ctx.bytes_listed.hold(bytes) else {
                let message =
                    "too many large responses in flight; request less data, or retry later";
                self.reject_in_flight_request(question.number, admission::full(message));
                continue;
            };
            let ImageRead { number, image, request } = question;
            if self.try_start_image_read(number, image, request) {
                self.running_reads.insert(number, hold);
            }
        }
    }

    /// Builds a response from a queue image on a blocking thread. That thread also drops the image,
    /// which can be just as slow. Returns whether the read started.
    fn try_start_image_read(&mut self, number: u32, image: Box<Image>, request: Request) -> bool {
        let Some(place) = self.ctx.images.of(&request).queue() else {
            self.reject_in_flight_request(
                number,
                admission::full("too many reads are waiting on this node"),
            );
            return false;
        };
        let reply = self.reply_handle(number);
        let ctx = Arc::clone(&self.ctx);
        let pass = Arc::clone(&self.pass);
        tasks::spawn(async move {
            let working = ctx.images.of(&request).work(place).await;
            let read = move || {
                from_image::build_reply_for_caller(&image.machine(), &request, Some(&*pass))
            };
            let answer = spawn_blocking(read).await;
            drop(working);
            reply.answer(answer.into());
        });
        true
    }
}

/// Releases the socket and the requests' memory, even if responses are still pending.
impl Drop for Session {
    fn drop(&mut self) {
        self.direct.end();
    }
}

/// Returns whether the client can no longer receive responses.
fn is_disconnected(end: &CloseReason) -> bool {
    matches!(end, CloseReason::Broken(FrameError::Io(_)))
}

/// Detects a stalled frame. A frame is stalled if [`STALLED_CHECKS_MAX`] consecutive checks find
/// buffered bytes and no frame completes in between. Detection takes 1 to 1.5 times the frame
/// timeout.
#[derive(Debug, Default)]
struct FrameWatchdog {
    seen: u32,
    next_check: Option<Ticks>,
}

/// The connection is closed after this many checks find the same incomplete frame.
const STALLED_CHECKS_MAX: u32 = 3;

impl FrameWatchdog {
    fn close_if_frame_stalled(&mut self, reader: &mut Reader, now: Ticks) {
        if reader.frames.read_buffer().is_empty() {
            *self = Self::default();
        } else if self.next_check.is_some_and(|at| now >= at) {
            self.seen += 1;
            self.next_check = None;
        }
        if self.seen >= STALLED_CHECKS_MAX {
            reader.end = Some(CloseReason::Unfinished);
            return;
        }
        let at = self.next_check.unwrap_or(Ticks(now.0 + ticks_in(reader.frame_check).max(1)));
        self.next_check = Some(at);
        reader.arm_timer(at, now);
    }
}
