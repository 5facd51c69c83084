//! Notifies a client when nodes join, leave or move.

use std::sync::Arc;
use std::task::{Context, Waker};

use async_std::channel::Receiver;
use futures::StreamExt;

use crate::net::handshake;
use crate::net::shared::Ctx;
use crate::replica::view::View;
use crate::wire::frame::Frame;
use crate::wire::hello::Nodes;

/// The node list that one client knows. Changes are coalesced while the client is not reading.
pub(super) struct NodesWatch {
    ctx: Arc<Ctx>,
    /// The view that the client last received.
    announced: Arc<View>,
    /// Closed when the routes change.
    rerouted: Receiver<()>,
    /// The waker registered with `rerouted`. While the waker stays registered, polling costs one
    /// atomic load and takes no shared lock.
    waker: Option<Waker>,
}

impl NodesWatch {
    pub(super) fn new(ctx: &Arc<Ctx>) -> Self {
        // Subscribe before loading the view, so that no change is missed.
        let rerouted = ctx.shared.view.rerouted();
        Self { announced: ctx.shared.view.load(), rerouted, waker: None, ctx: Arc::clone(ctx) }
    }

    /// Returns a frame to send if the node list has changed. The next change wakes the task.
    pub(super) fn poll_update_frame(&mut self, cx: &mut Context<'_>) -> Option<Frame> {
        let is_armed = self.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker()));
        if is_armed && !self.rerouted.is_closed() {
            return None;
        }
        let mut former = None;
        while self.rerouted.poll_next_unpin(cx).is_ready() {
            former.get_or_insert_with(|| handshake::nodes(&self.ctx.config, &self.announced));
            *self = Self::new(&self.ctx);
        }
        self.waker = Some(cx.waker().clone());
        let (former, nodes) = (former?, handshake::nodes(&self.ctx.config, &self.announced));
        (nodes != former).then(|| Nodes { leader: self.announced.leader.clone(), nodes }.to_frame())
    }
}
