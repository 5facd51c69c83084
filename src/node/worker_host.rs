//! Connects the built-in worker to the leader, through the same client library as any other worker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};

use crate::client::client::{CallOptions, Client};
use crate::client::error::{Error, Story};
use crate::net::inbox::Ask;
use crate::net::shared::{Shared, WORKER_AGENT};
use crate::transport::tls::Connector;
use crate::wire::message::{Reply, Request};
use crate::worker::runner::Host;

pub(super) struct NodeHost {
    client: Client,
    /// See [`Request::needs_separate_connection`].
    bulk_client: Client,
    shared: Arc<Shared>,
    /// Set when the node is removed. A removed node has no leader, but its commands may still
    /// finish.
    pub(super) is_retired: Arc<AtomicBool>,
}

impl NodeHost {
    pub(super) fn new(
        addrs: &[String],
        tls: Option<Connector>,
        shared: Arc<Shared>,
    ) -> Result<Self, String> {
        let client = Client::builder()
            .seeds(addrs.iter().cloned())
            .name(format!("{WORKER_AGENT}{}", env!("CARGO_PKG_VERSION")))
            .tls_connector(tls)
            .build()
            .map_err(|error| error.to_string())?;
        Ok(Self {
            bulk_client: client.clone_with_new_connections(),
            client,
            shared,
            is_retired: Arc::default(),
        })
    }

    /// Returns a client with its own connections, whose requests cannot delay heartbeats.
    pub(super) fn new_client(&self) -> Client {
        self.client.clone_with_new_connections()
    }

    /// Notifies the replica when the worker registers a new incarnation. Returns whether the
    /// request may be sent.
    fn notify_replica_if_registration(&self, request: &Request) -> bool {
        let Request::RegisterWorker(new, process) = request else { return true };
        if process.as_ref().is_some_and(|it| it.needs_account) {
            return true;
        }
        let (worker, incarnation) = (new.worker.clone(), new.incarnation);
        self.shared.inbox.ask(Ask::LocalWorker { worker, incarnation }).is_ok()
    }
}

impl Host for NodeHost {
    fn call(
        &self,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Reply, Error>> {
        let winds_down = matches!(request, Request::Heartbeat { draining: true, .. })
            && self.is_retired.load(Ordering::Relaxed);
        if matches!(request, Request::Heartbeat { .. }) {
            // The client would otherwise wait for a silent leader that the node has already left.
            self.client.set_leader_hint_or_dial_all(self.shared.view.load().leader.as_ref());
        }
        let must_wait =
            requires_ready_node(&request) && !winds_down && !self.shared.view.load().ready;
        if must_wait || !self.notify_replica_if_registration(&request) {
            return ready(Err(not_ready_error(&request))).boxed();
        }
        let client =
            if request.needs_separate_connection() { &self.bulk_client } else { &self.client }
                .clone();
        async move { client.call(request, CallOptions::timeout(timeout)).await }.boxed()
    }
}

/// Returns whether a request needs a ready node. A worker must not send heartbeats while its
/// replica has no leader. The worker would be assigned jobs but never receive them.
pub(crate) fn requires_ready_node(request: &Request) -> bool {
    matches!(request, Request::RegisterWorker(..) | Request::Heartbeat { .. })
}

/// Returns the error for a request that arrives before the node is ready.
pub(crate) fn not_ready_error(request: &Request) -> Error {
    let last = "this node has no leader, or has not caught up with it".into();
    Error::NoLeader(Box::new(Story { what: request.name().into(), last, ..Story::default() }))
}
