//! What the Raft thread publishes about the cluster: its view, and recent leadership changes.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use async_std::channel;

use crate::net::metrics::Number;
use crate::replica::view::View;
use crate::tasks;
use crate::types::{Millis, NodeId, Term};

/// The replica's published view. The Raft thread updates the view after every change. Sessions read
/// the view before each request.
#[derive(Debug)]
pub struct ViewCell {
    view: RwLock<Arc<View>>,
    /// This channel carries no messages. A route change closes and replaces the channel.
    rerouted: Mutex<(channel::Sender<()>, channel::Receiver<()>)>,
    /// How long the cluster has committed nothing, or 0 unless requests are timing out for it.
    pub(crate) commit_stall_ms: Number,
}

impl ViewCell {
    #[must_use]
    pub fn new(view: View) -> Self {
        let rerouted = Mutex::new(channel::bounded(1));
        Self { view: RwLock::new(Arc::new(view)), rerouted, commit_stall_ms: Number::default() }
    }

    #[must_use]
    pub fn load(&self) -> Arc<View> {
        Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Publishes a view. Readers hold the lock only to copy a pointer, so this does not block the
    /// Raft thread.
    pub fn set(&self, view: View) {
        let is_rerouted = self.load().routes != view.routes;
        *self.view.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(view);
        if is_rerouted {
            let mut rerouted = self.rerouted.lock().unwrap_or_else(PoisonError::into_inner);
            let former = std::mem::replace(&mut *rerouted, channel::bounded(1));
            drop(rerouted);
            // Waking up to ten thousand sessions is too slow for the Raft thread.
            tasks::spawn(async move { drop(former) });
        }
    }

    /// Returns a receiver that is closed when a published view changes the routes.
    #[must_use]
    pub fn rerouted(&self) -> channel::Receiver<()> {
        self.rerouted.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }
}

/// Maximum number of leadership changes kept.
const LEADERS_MAX: usize = 64;

/// A change of leadership, as this node saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Led {
    /// The time of the change, on this node's wall clock.
    pub at: Millis,
    pub term: Term,
    /// `None` if no leader is known.
    pub leader: Option<NodeId>,
}

/// Recent leadership changes.
#[derive(Debug, Default)]
pub struct Leaders(Mutex<VecDeque<Led>>);

impl Leaders {
    pub fn note(&self, at: Millis, view: &View) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= LEADERS_MAX {
            all.pop_front();
        }
        let leader = view.leader.as_ref().map(|leader| leader.id);
        all.push_back(Led { at, term: view.term, leader });
    }

    /// Returns the changes, newest first.
    #[must_use]
    pub fn all(&self) -> Vec<Led> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().rev().copied().collect()
    }
}
