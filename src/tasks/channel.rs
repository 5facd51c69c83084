//! A bounded channel whose receiver sleeps as soon as it is empty.
//!
//! crossbeam's receiver first yields the core several times, and on a busy host each yield costs a
//! time slice. The standard library's does not, but has no length.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvError, TrySendError};
pub(crate) use std::sync::mpsc::{RecvTimeoutError, TryRecvError};
use std::time::Duration;

pub(crate) struct Sender<T> {
    channel: mpsc::SyncSender<T>,
    len: Arc<AtomicUsize>,
}

pub(crate) struct Receiver<T> {
    channel: mpsc::Receiver<T>,
    len: Arc<AtomicUsize>,
}

pub(crate) fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let ((sender, receiver), len) = (mpsc::sync_channel(capacity), Arc::default());
    (Sender { channel: sender, len: Arc::clone(&len) }, Receiver { channel: receiver, len })
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { channel: self.channel.clone(), len: Arc::clone(&self.len) }
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.channel.fmt(f)
    }
}

impl<T> Sender<T> {
    pub(crate) fn try_send(&self, value: T) -> Result<(), TrySendError<T>> {
        self.len.fetch_add(1, Ordering::Relaxed);
        self.channel.try_send(value).inspect_err(|_| _ = self.len.fetch_sub(1, Ordering::Relaxed))
    }

    /// Includes the messages that are being sent or received.
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }
}

impl<T> Receiver<T> {
    pub(crate) fn recv(&self) -> Result<T, RecvError> {
        self.decrement_len_if_ok(self.channel.recv())
    }

    pub(crate) fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        self.decrement_len_if_ok(self.channel.recv_timeout(timeout))
    }

    pub(crate) fn try_recv(&self) -> Result<T, TryRecvError> {
        self.decrement_len_if_ok(self.channel.try_recv())
    }

    fn decrement_len_if_ok<E>(&self, received: Result<T, E>) -> Result<T, E> {
        received.inspect(|_| _ = self.len.fetch_sub(1, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_counts_only_queued_messages() {
        let (sender, receiver) = bounded(2);
        assert_eq!([1, 2, 3].map(|it| sender.try_send(it).is_ok()), [true, true, false]);
        assert_eq!(sender.len(), 2);
        assert_eq!((receiver.recv(), receiver.try_recv()), (Ok(1), Ok(2)));
        assert_eq!(receiver.recv_timeout(Duration::ZERO), Err(RecvTimeoutError::Timeout));
        assert_eq!(sender.len(), 0);
    }
}
