//! Reads the live output of this node's commands from the guard.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_std::channel;
use async_std::future::timeout;
use crossbeam_channel::{Sender, TrySendError};

use crate::types::{Fence, JobId};
use crate::worker::clock::Moment;
use crate::worker::guard_link::Link;
use crate::worker::guard_protocol::{Look, Piece};

/// Timeout for a read that does not wait for output. After this timeout, the output is assumed to
/// be empty.
const GUARD_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// Output. An empty piece marks the end of the output.
    Piece(Piece),
    /// The command produced no new output before the timeout.
    Nothing,
    /// No such command is running here.
    Unknown,
    /// The guard's read queue is full. The caller should retry.
    Busy,
}

/// The channel to the guard, shared by the worker and the readers. The caller must limit the number
/// of concurrent reads.
#[derive(Clone, Debug, Default)]
pub struct Live(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// `None` while there is no guard.
    output_reads: Option<Sender<Look>>,
    last_ticket: u64,
    waiting: BTreeMap<u64, channel::Sender<Option<Piece>>>,
}

impl Live {
    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends later reads to this guard.
    pub(super) fn attach_guard(&self, link: &Link) {
        let mut state = self.lock_state();
        state.output_reads = Some(link.looks());
        state.waiting.clear();
    }

    /// Handles the guard's exit. Waiting readers get `Seen::Unknown`.
    pub(super) fn detach_guard(&self) {
        let mut state = self.lock_state();
        state.output_reads = None;
        state.waiting.clear();
    }

    /// Passes the guard's response to its reader, if the reader is still waiting.
    pub(super) fn deliver_response(&self, ticket: u64, piece: Option<Piece>) {
        let waiting = self.lock_state().waiting.remove(&ticket);
        if let Some(waiting) = waiting
            && waiting.try_send(piece).is_err()
        {
            log::debug!("the reader of output request {ticket} is gone");
        }
    }

    /// Reads a command's output from offset `from`, waiting up to `wait` for the first byte.
    pub async fn look(&self, job: JobId, fence: Fence, from: u64, wait: Duration) -> Seen {
        let (ticket, answer) = {
            let mut state = self.lock_state();
            let Some(looks) = state.output_reads.clone() else { return Seen::Unknown };
            state.last_ticket += 1;
            let ticket = state.last_ticket;
            let until = Moment::now().after(wait);
            match looks.try_send(Look { ticket, fence, job, from, until }) {
                Ok(()) => {}
                Err(TrySendError::Full(_)) => return Seen::Busy,
                Err(TrySendError::Disconnected(_)) => return Seen::Unknown,
            }
            let (answer, answered) = channel::bounded(1);
            state.waiting.insert(ticket, answer);
            (ticket, answered)
        };
        let ticket = ReadGuard { live: self, ticket };
        // The guard sends nothing on timeout. Even a read with no wait must allow time for the
        // guard to respond.
        let wait = if wait.is_zero() { GUARD_TIMEOUT } else { wait };
        let answer = timeout(wait, answer.recv()).await;
        drop(ticket);
        match answer {
            Ok(Ok(Some(piece))) => Seen::Piece(piece),
            Ok(Ok(None) | Err(_)) => Seen::Unknown,
            Err(_) => Seen::Nothing,
        }
    }
}

/// Removes a reader from `waiting` on drop, even if the read is cancelled.
struct ReadGuard<'a> {
    live: &'a Live,
    ticket: u64,
}

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        self.live.lock_state().waiting.remove(&self.ticket);
    }
}
