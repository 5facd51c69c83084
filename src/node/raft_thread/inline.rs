//! Lets the event loops and the log's thread run turns while the Raft thread sleeps.
//!
//! The changes that an event loop reads wait for the end of its pass, unless another input starts a
//! turn earlier. Otherwise the first change would start a commit of its own, and the others would
//! wait for the disk.

use std::fmt;
use std::sync::Arc;
use std::task::{Wake, Waker};

use crate::net::inbox::{Ask, InlineRunner, PeerEvent};
use crate::node::raft_thread::scheduling::Trigger;
use crate::node::raft_thread::{LoopState, Runner};
use crate::node::turn_slot::TurnSlot;
use crate::storage::threads::Event;
use crate::tasks::event_loop::EventLoop;
use crate::wire::calls::Lane;

/// Runs a turn on the caller's thread if the slot is free and the Raft thread has no work.
#[derive(Clone)]
pub(super) struct InlineHandle {
    slot: TurnSlot<Runner>,
    /// Wakes a [`DeferredTurn`].
    deferred: Waker,
}

impl fmt::Debug for InlineHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InlineHandle")
    }
}

impl InlineHandle {
    /// `announcer` tells the Raft thread that changes are queued.
    pub(super) fn new(slot: TurnSlot<Runner>, announcer: Waker) -> Self {
        let deferred = Arc::new(DeferredTurn { slot: slot.clone(), announcer }).into();
        Self { slot, deferred }
    }

    /// Runs on the disk thread, and sends the responses for a durable batch.
    pub(super) fn persisted(&self, event: Event) -> Option<Event> {
        self.offer(Trigger::Disk, event, LoopState::storage)
    }

    fn offer<T>(&self, trigger: Trigger, input: T, add: fn(&mut LoopState, T)) -> Option<T> {
        self.slot.run_inline(input, |runner, input| runner.offer(trigger, input, add))
    }
}

impl InlineRunner for InlineHandle {
    fn peer(&self, event: PeerEvent) -> Option<PeerEvent> {
        self.offer(Trigger::Peer, event, LoopState::peer)
    }

    fn ask(&self, ask: Ask) -> Option<Ask> {
        if ask.lane() == Lane::Reads {
            self.offer(Trigger::Read, ask, LoopState::ask)
        } else if EventLoop::has_more_tasks() {
            Some(ask)
        } else {
            self.offer(Trigger::Change, ask, LoopState::ask)
        }
    }

    fn defer_writes(&self) -> bool {
        EventLoop::wake_after_pass(&self.deferred)
    }
}

/// Runs one turn for the changes that an event loop has queued, or leaves them to the Raft thread.
struct DeferredTurn {
    slot: TurnSlot<Runner>,
    announcer: Waker,
}

impl Wake for DeferredTurn {
    fn wake(self: Arc<Self>) {
        let declined = self.slot.run_inline((), |runner, ()| {
            // The turn for another input may have taken the changes.
            let is_done = runner.thread.outlets.have_no_changes();
            if is_done { None } else { runner.offer(Trigger::Queued, (), |_, ()| {}) }
        });
        if declined.is_some() {
            self.announcer.wake_by_ref();
        }
    }
}
