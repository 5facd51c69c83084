//! Tells the network tasks that the node is stopping.

use async_std::channel;

/// The two phases of shutdown, each signalled by closing a channel.
#[derive(Debug)]
pub struct Stop {
    drain: (channel::Sender<()>, channel::Receiver<()>),
    abort: (channel::Sender<()>, channel::Receiver<()>),
}

impl Stop {
    pub(super) fn new() -> Self {
        Self { drain: channel::bounded(1), abort: channel::bounded(1) }
    }

    /// Stops accepting connections. Sessions finish their pending requests and end.
    pub fn drain(&self) {
        self.drain.0.close();
    }

    /// Aborts every connection.
    pub fn cut(&self) {
        self.drain();
        self.abort.0.close();
    }

    /// Returns a receiver that closes when draining starts.
    #[must_use]
    pub fn draining(&self) -> channel::Receiver<()> {
        self.drain.1.clone()
    }

    /// Returns a receiver that closes when connections are aborted.
    #[must_use]
    pub fn cutting(&self) -> channel::Receiver<()> {
        self.abort.1.clone()
    }

    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drain.1.is_closed()
    }
}
