//! Starts and stops a node's network layer. The Raft thread uses the network through this module.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_std::channel::{self, Receiver, Sender};
use async_std::future::timeout;
use async_std::net::TcpListener;
use async_std::task;
use futures::FutureExt;

use crate::net::bulk::sending;
use crate::net::connection;
use crate::net::executors;
use crate::net::inbox::PeerEvent;
use crate::net::listener;
use crate::net::peer::control::ControlQueue;
use crate::net::peer::outgoing;
use crate::net::peer::outgoing::PeerQueue;
use crate::net::peer::round_trips;
use crate::net::peer::shortage;
use crate::net::peer::target::{Target, Wanted};
use crate::net::shared::{BudgetSizes, Ctx, Lane, NetConfig, Shared, Verdict};
use crate::replica::membership::routes::Route;
use crate::replica::view::View;
use crate::tasks;
use crate::transport::dns::Names;
use crate::types::{Index, NodeId, Term, Ticks};
use crate::wire::peer::PeerMessage;
use crate::wire::peer::condition::Condition;

/// Time for sessions to write their pending responses at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for aborted connections to end.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The sockets of one node. Every method except [`Net::close`] is called by the Raft thread and
/// never blocks.
#[derive(Debug)]
pub struct Net {
    ctx: Arc<Ctx>,
    local_addr: SocketAddr,
    links: Mutex<BTreeMap<NodeId, Link>>,
    shortage: Sender<()>,
    /// Every task holds a clone, so the channel closes when the last task ends. The field is `None`
    /// once shutdown has started.
    task_guard: Mutex<Option<Sender<()>>>,
    tasks_ended: Receiver<()>,
}

#[derive(Debug)]
struct Link {
    target: Arc<Target>,
    queue: PeerQueue,
    control: ControlQueue,
}

/// Binds the port, and starts the accept loop and a link to each other node.
pub fn start(config: NetConfig, shared: Arc<Shared>, names: Names) -> io::Result<Net> {
    start_with_budgets(config, shared, names, BudgetSizes::for_memory(None))
}

/// Like [`start`], for a node with limited memory.
pub(crate) fn start_with_budgets(
    config: NetConfig,
    shared: Arc<Shared>,
    names: Names,
    sizes: BudgetSizes,
) -> io::Result<Net> {
    executors::start_all()?;
    let (first, mut others) = connection::listen_all(&config.listen)?;
    let local_addr = first.local_addr()?;
    let is_local = |listener: &std::net::TcpListener| {
        listener.local_addr().is_ok_and(|at| at.ip().is_loopback() || at.ip().is_unspecified())
    };
    if !is_local(&first) && !others.iter().any(is_local) {
        // Local clients look for a node on loopback, and send it a token without TLS.
        match connection::listen(&format!("127.0.0.1:{}", local_addr.port())) {
            Ok(loopback) => others.push(loopback),
            Err(error) => log::warn!("local callers cannot use 127.0.0.1: {error}"),
        }
    }
    let ctx = Arc::new(Ctx::new(config, shared, names, sizes));
    if let Some(site) = &ctx.shared.site {
        site.attach(&ctx);
    }
    let (alive, tasks_ended) = channel::bounded(1);
    for bound in std::iter::once(first).chain(others) {
        bound.set_nonblocking(true)?;
        tasks::spawn(listener::run(Arc::clone(&ctx), TcpListener::from(bound), alive.clone()));
    }
    let (shortage, shortages) = channel::bounded(1);
    spawn_until_shutdown_abort(
        &ctx,
        &alive,
        shortage::run_shortage_reporter(Arc::clone(&ctx), shortages),
    );
    let net = Net {
        ctx,
        local_addr,
        links: Mutex::default(),
        shortage,
        task_guard: Mutex::new(Some(alive)),
        tasks_ended,
    };
    net.follow(&net.ctx.shared.view.load());
    Ok(net)
}

/// Runs a task until it finishes or connections are aborted.
fn spawn_until_shutdown_abort(
    ctx: &Arc<Ctx>,
    alive: &Sender<()>,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let (cutting, alive) = (ctx.stop.cutting(), alive.clone());
    tasks::spawn(async move {
        let mut work = Box::pin(work.fuse());
        futures::select_biased! {
            _ = cutting.recv().fuse() => {}
            () = work => {}
        }
        drop(alive);
    });
}

impl Net {
    fn lock_links(&self) -> MutexGuard<'_, BTreeMap<NodeId, Link>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a handle for a new task to hold, or `None` during shutdown.
    fn task_guard(&self) -> Option<Sender<()>> {
        self.task_guard.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Updates the links to match a newly published view. Later messages use its routes.
    pub fn follow(&self, view: &View) {
        let (ctx, Some(alive)) = (&self.ctx, self.task_guard()) else { return };
        let mut links = self.lock_links();
        let mut former = std::mem::take(&mut *links);
        for Route { id, dir, addr, recorded } in ctx.config.routes(view) {
            if id == ctx.config.node {
                continue;
            }
            let mut addrs: Vec<String> = std::iter::once(addr).chain(recorded).collect();
            addrs.extend(ctx.config.seed(id).filter(|seed| !addrs.contains(seed)).cloned());
            let wanted = Wanted { addrs, dir };
            let kept = former.remove(&id).filter(|link| link.target.change(&wanted));
            let link = kept.unwrap_or_else(|| {
                let (target, (queue, outbox)) = (Arc::new(Target::new(wanted)), outgoing::queue());
                let link = outgoing::keep_link(Arc::clone(ctx), id, Arc::clone(&target), outbox);
                spawn_until_shutdown_abort(ctx, &alive, link);
                let (control, task) = ControlQueue::new(Arc::clone(ctx), id, Arc::clone(&target));
                spawn_until_shutdown_abort(ctx, &alive, task);
                Link { target, queue, control }
            });
            links.insert(id, link);
        }
        // A removed node redials, and learns of its removal in the handshake.
        let gone = view
            .configuration
            .retired
            .iter()
            .filter_map(|gone| Some(Lane::Raft(gone.id, gone.dir?)));
        gone.for_each(|lane| ctx.lanes.end(lane));
    }

    /// Returns the channel of peers' reports about this node's membership.
    #[must_use]
    pub fn verdicts(&self) -> crossbeam_channel::Receiver<Verdict> {
        self.ctx.verdicts.1.clone()
    }

    pub(crate) fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    /// Sends a message to a peer. The message is counted as dropped if the peer is unknown, the
    /// link is down or the queue is full. A result of `true` does not guarantee delivery.
    #[must_use]
    pub fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        let is_sent = self.lock_links().get(&to).is_some_and(|link| link.queue.send(message));
        match is_sent {
            true => self.ctx.metrics().peer_messages_sent.raise(),
            false => self.ctx.metrics().peer_messages_dropped.raise(),
        }
        is_sent
    }

    /// Sends a message past the queued entries if possible, and otherwise like [`Net::send`].
    pub(crate) fn send_preferring_control_link(&self, to: NodeId, message: PeerMessage) -> bool {
        if self.lock_links().get(&to).is_some_and(|link| link.control.send(&message)) {
            self.ctx.metrics().peer_messages_sent.raise();
            return true;
        }
        self.send(to, message)
    }

    /// Returns when the latest bytes of an incomplete message arrived from a node.
    pub(crate) fn last_partial_message_time(&self, from: NodeId) -> Option<Ticks> {
        self.ctx.lanes.arrivals.last_partial_arrival_from(from)
    }

    /// Sends this node's condition to every peer that supports it.
    pub(crate) fn broadcast_health_report(&self, mut condition: Condition) {
        if let Some(links) = &mut condition.links {
            self.ctx.lanes.arrivals.add_partial_bytes_to_report(links);
            self.ctx.lanes.round_trips.add_timings_to_report(links, round_trips::now_ms());
        }
        self.lock_links().values().for_each(|link| link.control.queue_health_report(&condition));
    }

    /// Starts notifying the leader of a shortage, until the metrics show that it has ended.
    pub(crate) fn start_shortage_reports(&self) {
        let _already_signalled = self.shortage.try_send(()).is_err();
    }

    #[must_use]
    pub fn is_linked(&self, to: NodeId) -> bool {
        self.lock_links().get(&to).is_some_and(|link| link.queue.is_up())
    }

    /// Starts sending the newest snapshot, which must include `index_min`. The new transfer
    /// silently replaces any running transfer to the same peer. The outcome arrives as
    /// [`PeerEvent::Sent`].
    pub fn send_snapshot(&self, to: NodeId, term: Term, index_min: Index) {
        let Some(addr) = self.lock_links().get(&to).and_then(|link| link.target.addr()) else {
            let outcome = Err(Some(format!("node {to} is not a peer")));
            if !self.ctx.shared.inbox.peer_event(PeerEvent::Sent { to, outcome }) {
                log::error!("cannot send a snapshot to node {to}, which is not a peer");
            }
            return;
        };
        let Some(alive) = self.task_guard() else {
            return log::debug!("no snapshot for node {to}: the node is closing");
        };
        // Take the lane before spawning the task, so that an immediate abort finds the transfer.
        let ended = self.ctx.lanes.take(Lane::Sending(to));
        let transfer = sending::Transfer { to, addr, term, index_min };
        spawn_until_shutdown_abort(
            &self.ctx,
            &alive,
            sending::run(Arc::clone(&self.ctx), transfer, ended),
        );
    }

    pub fn abort_snapshot(&self, to: NodeId) {
        self.ctx.lanes.end(Lane::Sending(to));
    }

    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Stops accepting connections and reading requests. Pending requests still get responses, and
    /// peer links stay up.
    pub fn stop_listening(&self) {
        self.ctx.stop.drain();
    }

    /// Lets sessions write their pending responses, then aborts every connection. Later messages
    /// are dropped.
    pub async fn close(&self) {
        let ctx = &self.ctx;
        ctx.stop.drain();
        drop(self.task_guard.lock().unwrap_or_else(PoisonError::into_inner).take());
        let sessions_ended = timeout(DRAIN_TIMEOUT, async {
            while ctx.metrics().sessions_open.value() > 0 || ctx.http.taken() > 0 {
                task::sleep(Duration::from_millis(5)).await;
            }
        });
        if sessions_ended.await.is_err() {
            let sessions = ctx.metrics().sessions_open.value();
            log::info!("aborting {sessions} sessions and {} HTTP connections", ctx.http.taken());
        }
        ctx.stop.cut();
        if timeout(ABORT_TIMEOUT, self.tasks_ended.recv()).await.is_err() {
            log::warn!("some connections did not end in time");
        }
    }
}
