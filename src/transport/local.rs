//! The interface between a node and a client in the same process, which needs no socket.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;

use futures::future::BoxFuture;

use crate::wire::frame::Frame;
use crate::wire::hello::Welcome;
use crate::wire::message::{Refusal, Request};

/// The result of a handshake.
pub(crate) type Accepted = (Welcome, Box<dyn LocalSession>);

/// The node in whose process a client runs.
pub(crate) trait LocalNode: Debug + Send + Sync + RefUnwindSafe {
    /// Opens a session with the node's own rights. Returns `None` if `addr` is another node's.
    fn connect(&self, addr: &str) -> Option<BoxFuture<'static, Result<Accepted, Refusal>>>;
}

/// An open session with a [`LocalNode`].
pub(crate) trait LocalSession: Debug + Send + Sync + RefUnwindSafe {
    /// Returns whether the session is still current. Otherwise the client must connect again.
    fn is_open(&self) -> bool;

    /// Serves a request in the calling task, and returns the response. Dropping the future has the
    /// effect of a disconnect: the request may still take effect.
    fn serve<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, Frame>;
}
