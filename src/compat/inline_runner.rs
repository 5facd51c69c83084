//! The hook with which a program that embeds the network layer can intercept messages.

use std::fmt::Debug;

use crate::net::inbox::{Ask, Inbox, NotTaken, PeerEvent};
use crate::types::{DirId, NodeId};
use crate::wire::peer::PeerMessage;

/// Lets a program that embeds the network layer intercept messages, without blocking. It exists
/// only for compatibility: a node installs no runner, so all of its messages pass through the
/// lanes.
pub trait InlineRunner: Debug + Send + Sync {
    /// Returns `None` if the message was handled.
    fn peer(&self, event: PeerEvent) -> Option<PeerEvent>;

    /// Returns `None` if the request was handled. Its response may already have been sent.
    fn ask(&self, ask: Ask) -> Option<Ask>;

    /// Never called: a queued write needs no help from the runner.
    fn defer_writes(&self) -> bool {
        false
    }
}

impl Inbox {
    /// Installs a runner, which is offered the last message of a burst. Later calls have no effect.
    pub fn set_inline(&self, runner: Box<dyn InlineRunner>) {
        if self.inline.set(runner).is_err() {
            log::debug!("an inline runner is already installed");
        }
    }

    /// Offers a single request to the inline runner, and enqueues it if the runner declines.
    #[expect(clippy::result_large_err, reason = "the ask is handed back as it came")]
    pub fn ask_alone(&self, ask: Ask) -> Result<(), NotTaken> {
        let left = match self.inline.get() {
            Some(runner) => runner.ask(ask),
            None => Some(ask),
        };
        left.map_or(Ok(()), |ask| self.ask(ask))
    }

    /// Offers the last available message from a peer to the inline runner. Falls back to
    /// [`Inbox::peer_message`].
    #[must_use]
    pub fn last_peer_message(&self, from: NodeId, dir: DirId, message: PeerMessage) -> bool {
        let event = PeerEvent::Message { from, dir, message };
        let left = match self.inline.get() {
            Some(runner) => runner.peer(event),
            None => Some(event),
        };
        left.is_none_or(|event| self.enqueue_peer_event(event))
    }
}
