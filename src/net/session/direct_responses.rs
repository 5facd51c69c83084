//! The fast path on which the Raft thread writes responses directly to an idle client socket.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Waker};

use async_std::net::TcpStream;
use bytes::{Bytes, BytesMut};
use socket2::SockRef;

use crate::jobs::access::Pass;
use crate::net::connection;
use crate::net::inbox::{FastPath, ReplyTo};
use crate::net::metrics::Metrics;
use crate::net::session::in_flight::InFlight;
use crate::replica::view::Answer;
use crate::wire::frame::{BODY_BYTES_MAX, FrameCodec};
use crate::wire::message::Reply;
use crate::wire::rights;

/// Maximum size of one direct write, as estimated by [`Reply::bytes_max`]. The session writes
/// larger responses.
const DIRECT_BYTES_MAX: usize = 16 << 10;

/// The in-flight requests and the socket, shared by a session and the Raft thread. Waking the
/// session for a few small responses costs more than writing them.
///
/// - The side that removes a request from [`InFlight`] sends its only response.
/// - The session owns the socket from [`Direct::begin_write`] to [`Direct::end_write`], and the
///   Raft thread owns it otherwise. The session completes a partly written frame first.
#[derive(Debug)]
pub struct Direct {
    state: Mutex<State>,
    pass: Arc<Pass>,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct State {
    in_flight: InFlight,
    /// `None` disables the fast path.
    socket: Option<TcpStream>,
    /// The session is writing, or must finish a partial write.
    is_busy: bool,
    /// The unwritten rest of a direct write.
    remainder: Bytes,
    /// Wakes the session.
    waker: Option<Waker>,
}

/// A lock on the in-flight requests. Release the lock quickly, because it blocks the fast path.
#[derive(Debug)]
pub struct Held<'a>(MutexGuard<'a, State>);

impl Deref for Held<'_> {
    type Target = InFlight;

    fn deref(&self) -> &InFlight {
        &self.0.in_flight
    }
}

impl DerefMut for Held<'_> {
    fn deref_mut(&mut self) -> &mut InFlight {
        &mut self.0.in_flight
    }
}

impl Direct {
    /// `socket` is `None` for a TLS or local connection, which has no fast path.
    #[must_use]
    pub fn new(socket: Option<TcpStream>, pass: Arc<Pass>, metrics: Arc<Metrics>) -> Self {
        let state = State { socket, ..State::default() };
        Self { state: Mutex::new(state), pass, metrics }
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn in_flight(&self) -> Held<'_> {
        Held(self.lock_state())
    }

    /// Disables the fast path, leaving the socket to the session.
    pub fn close(&self) {
        self.lock_state().socket = None;
    }

    /// Releases the socket and the memory of in-flight requests when the session ends. Pending
    /// responses may keep this value alive for longer.
    pub fn end(&self) {
        let mut state = self.lock_state();
        let ended = std::mem::take(&mut *state);
        drop(state);
        drop(ended);
    }

    /// Returns `true` if the session must call [`Direct::begin_write`] to finish a partial write.
    /// Otherwise, the next partial write will wake the session.
    pub fn poll_rest(&self, cx: &Context<'_>) -> bool {
        let mut state = self.lock_state();
        if state.remainder.is_empty()
            && !state.waker.as_ref().is_some_and(|old| old.will_wake(cx.waker()))
        {
            state.waker = Some(cx.waker().clone());
        }
        !state.remainder.is_empty()
    }

    /// Gives the socket to the session. Returns the remainder of any partial write, which the
    /// session must send first. Returns `None` if there is nothing to write.
    pub fn begin_write(&self, has_more: bool) -> Option<Bytes> {
        let mut state = self.lock_state();
        if !has_more && state.remainder.is_empty() {
            return None;
        }
        state.is_busy = true;
        Some(std::mem::take(&mut state.remainder))
    }

    /// Gives the socket back to the Raft thread after the session has flushed its writes.
    pub fn end_write(&self) {
        self.lock_state().is_busy = false;
    }
}

impl FastPath for Direct {
    fn write(&self, answers: &mut [(ReplyTo, Answer)]) -> bool {
        let bytes = answers.iter().try_fold(0_usize, |sum, (_, answer)| match answer {
            Answer::Reply(reply) => sum.checked_add(reply.bytes_max()),
            Answer::Image { .. } | Answer::Look(_) | Answer::Changes(_) => None,
        });
        if bytes.is_none_or(|bytes| bytes > DIRECT_BYTES_MAX) {
            return false;
        }
        let Ok(mut state) = self.state.try_lock() else { return false };
        if state.socket.is_none() || state.is_busy {
            return false;
        }
        let mut out = BytesMut::new();
        for (to, answer) in answers {
            if let Answer::Reply(reply) = answer {
                rights::hide_values_in_reply(&self.pass, reply);
                self.complete_request_and_encode(&mut state.in_flight, to.corr, reply, &mut out);
            }
        }
        state.write_nonblocking(out);
        true
    }
}

impl Direct {
    fn complete_request_and_encode(
        &self,
        in_flight: &mut InFlight,
        number: u32,
        reply: &Reply,
        out: &mut BytesMut,
    ) {
        let Some(corr) = in_flight.end(number) else {
            return self.metrics.answers_late.raise();
        };
        if let Reply::Refused(refusal) = reply {
            self.metrics.refused(refusal.code);
        }
        match reply.encode_marking_interruption_limits(
            corr,
            &mut FrameCodec::new(BODY_BYTES_MAX),
            out,
        ) {
            Ok(()) => {
                self.metrics.frames_sent.raise();
                self.metrics.answers_direct.raise();
            }
            Err(error) => log::error!("response not sent: {error}"),
        }
    }
}

impl State {
    /// Writes what the socket accepts, and leaves the rest to the session.
    fn write_nonblocking(&mut self, out: BytesMut) {
        let Some(socket) = &self.socket else { return };
        match connection::write_now(SockRef::from(socket), out) {
            Ok(rest) if rest.is_empty() => {}
            Ok(rest) => {
                self.remainder = rest;
                self.is_busy = true;
                if let Some(waker) = self.waker.take() {
                    waker.wake();
                }
            }
            // The session will see the error as a closed connection.
            Err(error) => {
                log::debug!("a connection broke while writing a response: {error}");
                self.socket = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::shared::Budget;
    use crate::types::Ticks;
    use async_std::task::block_on;

    /// A response that is pending when the session ends keeps neither the memory nor the socket.
    #[test]
    fn closed_session_releases_the_memory_of_pending_requests() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = block_on(TcpStream::connect(listener.local_addr().unwrap())).unwrap();
        let mut far = listener.accept().unwrap().0;
        let direct = Arc::new(Direct::new(Some(socket), Arc::new(Pass::full("")), Arc::default()));
        let budget = Budget::new(10);
        let hold = budget.hold(10).expect("there is room");
        let number = direct.in_flight().begin(7, true, Ticks(1), hold).expect("there is room");
        direct.end();
        assert_eq!(budget.held(), 0);
        let (session, _answers) = async_std::channel::bounded(1);
        let reply = Answer::Reply(Reply::Pong);
        assert!(!direct.write(&mut [(ReplyTo::by(session, number), reply)]));
        assert_eq!(std::io::Read::read(&mut far, &mut [0]).unwrap(), 0, "the socket is closed");
    }
}
