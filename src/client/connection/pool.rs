//! A client's connections: at most one per node, opened on demand and shared by all calls.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_std::future::timeout;
use futures::channel::oneshot;
use futures::future::Shared;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use crate::client::call::forwarding::Forwarding;
use crate::client::call::known_nodes::{Addr, Cluster};
use crate::client::clock;
use crate::client::connection::dial_errors::{DialError, DialErrorKind, DialFailures};
use crate::client::connection::{Connection, Settings};
use crate::client::moment::Moment;
use crate::jobs::access::Secret;
use crate::tasks;
use crate::wire::message::{LeaderHint, Refusal};

/// Delay before the next address is tried in parallel.
const STAGGER: Duration = Duration::from_millis(200);

/// State shared by all clones of a client.
#[derive(Debug)]
pub(crate) struct Pool {
    cluster: Arc<Mutex<Cluster>>,
    /// One slot per dialled address. Broken connections are removed. The map therefore holds at
    /// most [`crate::client::call::known_nodes::ADDRS_MAX`] known addresses, plus the addresses
    /// from leader hints.
    slots: Mutex<BTreeMap<Addr, PoolEntry>>,
    /// Shared with sibling pools.
    settings: Arc<Settings>,
    /// Shared with sibling pools, so that a failure is logged once.
    dial_failures: Arc<Mutex<DialFailures>>,
    forwarding: Mutex<Forwarding>,
    spare: Mutex<Weak<Self>>,
    /// When a connection last answered although it had seemed silent.
    last_false_alarm: Mutex<Option<Moment>>,
    is_closed: AtomicBool,
}

#[derive(Clone, Debug)]
enum PoolEntry {
    Dialing(Dial),
    Connected(Connection),
}

/// A connection attempt in its own task. All waiters share the result.
type Dial = Shared<oneshot::Receiver<Result<Connection, DialError>>>;

impl Pool {
    pub(crate) fn new(cluster: Cluster, settings: Arc<Settings>) -> Arc<Self> {
        Self::with_shared_state(Arc::new(Mutex::new(cluster)), settings, Arc::default())
    }

    fn with_shared_state(
        cluster: Arc<Mutex<Cluster>>,
        settings: Arc<Settings>,
        dial_failures: Arc<Mutex<DialFailures>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            slots: Mutex::default(),
            settings,
            dial_failures,
            forwarding: Mutex::default(),
            spare: Mutex::default(),
            last_false_alarm: Mutex::default(),
            is_closed: AtomicBool::new(false),
        })
    }

    /// Returns a pool with its own connections. Both pools learn of a new leader together, so that
    /// one that only polls for jobs does not stay with a former leader.
    pub(crate) fn clone_without_connections(&self) -> Arc<Self> {
        Self::with_shared_state(
            Arc::clone(&self.cluster),
            Arc::clone(&self.settings),
            Arc::clone(&self.dial_failures),
        )
    }

    /// Returns a sibling that can replace silent connections. Concurrent callers share it, so a
    /// node that relays many heartbeats opens one set of connections.
    pub(crate) fn get_or_create_spare_pool(&self) -> Arc<Self> {
        let forwarding = self.lock_forwarding().clone();
        let mut shared = self.spare.lock().unwrap_or_else(PoisonError::into_inner);
        shared.upgrade().unwrap_or_else(|| {
            let spare = self.clone_without_connections();
            *spare.lock_forwarding() = forwarding;
            *shared = Arc::downgrade(&spare);
            spare
        })
    }

    pub(crate) fn lock_last_false_ping_timeout(&self) -> MutexGuard<'_, Option<Moment>> {
        self.last_false_alarm.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces all open connections with those of `spare`. Requests in flight still finish.
    pub(crate) fn replace_connections_with(&self, spare: &Self) {
        let mut open = spare.lock_entries().clone();
        open.retain(|_, slot| matches!(slot, PoolEntry::Connected(_)));
        let mut slots = self.lock_entries();
        if !self.is_closed() {
            slots.retain(|_, slot| matches!(slot, PoolEntry::Dialing(_)));
            slots.extend(open);
        }
    }

    /// Returns the connections that have requests in flight.
    pub(crate) fn busy_connections(&self) -> Vec<Connection> {
        let busy = |slot: &PoolEntry| match slot {
            PoolEntry::Connected(connection) if !connection.is_idle() => Some(connection.clone()),
            PoolEntry::Connected(_) | PoolEntry::Dialing(_) => None,
        };
        self.lock_entries().values().filter_map(busy).collect()
    }

    /// Locks the cluster state. Never hold the lock across an await, and never take it while the
    /// slots are locked.
    pub(crate) fn lock_cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_entries(&self) -> MutexGuard<'_, BTreeMap<Addr, PoolEntry>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn lock_dial_failures(&self) -> MutexGuard<'_, DialFailures> {
        self.dial_failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn lock_forwarding(&self) -> MutexGuard<'_, Forwarding> {
        self.forwarding.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds the nodes that have rejected the current credentials at or after `since`. The result
    /// contains:
    /// - the first node's rejection
    /// - the number of nodes found
    /// - `true` if the credentials include a token
    pub(crate) fn auth_rejections_since(
        &self,
        nodes: &[Addr],
        since: Moment,
    ) -> Option<(Refusal, usize, bool)> {
        let token = self.settings.token.reload_and_get();
        let faults = self.lock_dial_failures();
        let mut all = nodes
            .iter()
            .filter_map(|addr| faults.token_rejection_since(addr, token.as_ref(), since));
        Some((all.next()?.clone(), 1 + all.count(), token.is_some()))
    }

    /// Returns the rejection if this node rejected the current credentials at or after `since`.
    pub(crate) fn auth_rejection_from(&self, addr: &str, since: Moment) -> Option<Refusal> {
        // Return early to avoid reading the token file. The leader usually has no recorded failure.
        self.lock_dial_failures().recent_error(addr, clock::now())?;
        self.auth_rejections_since(&[addr.into()], since).map(|(refusal, ..)| refusal)
    }

    /// Returns whether the token has changed since the connection was opened. After a token change,
    /// requests use new connections.
    pub(crate) fn retire_connections_if_token_changed(&self, connection: &Connection) -> bool {
        let token = self.settings.token.reload_and_get();
        self.retire_old_token_connections(token.as_ref());
        connection.token() != token.as_ref()
    }

    /// Stops using connections that were opened with another token. A worker belongs to the token
    /// that registered it, so all its connections must use the same token. Requests in flight still
    /// finish.
    fn retire_old_token_connections(&self, token: Option<&Secret>) {
        self.lock_entries()
            .retain(|_, slot| !matches!(slot, PoolEntry::Connected(open) if open.token() != token));
    }

    fn is_connected_to(&self, leader: &LeaderHint) -> bool {
        let connection = self.existing_connection(&leader.addr.as_str().into());
        connection.is_some_and(|connection| connection.node() == leader.id)
    }

    /// Records a `NOT_LEADER` redirect from `follower` to `leader`. Returns `true` if the leader is
    /// known to be unreachable. The client then forwards its requests.
    pub(crate) fn on_redirect(&self, follower: &Addr, leader: &LeaderHint, now: Moment) -> bool {
        let fault = self
            .lock_dial_failures()
            .recent_error(&leader.addr, now)
            .map(|error| error.kind.clone());
        let responds =
            matches!(fault, Some(DialErrorKind::Busy | DialErrorKind::Unauthenticated { .. }));
        if responds || self.is_connected_to(leader) {
            self.lock_forwarding().on_leader_reached();
            return false;
        }
        // With port forwarding, a follower may even be reached at the leader's advertised address.
        let is_outside = **follower == *leader.addr
            || fault.is_some() && !self.lock_cluster().has_reached_advertised_addr();
        let mut forwarding = self.lock_forwarding();
        forwarding.on_redirect(follower, leader, is_outside, now);
        forwarding.forwarding_follower().is_some()
    }

    /// Returns whether requests are being forwarded. During forwarding, this method also moves
    /// reachable nodes to the front of `addrs`, so that requests do not wait for dead addresses.
    pub(crate) fn reorder_if_forwarding(&self, addrs: &mut [Addr]) -> bool {
        let mut forwarding = self.lock_forwarding();
        if forwarding.unreachable_leader().is_some_and(|leader| self.is_connected_to(leader)) {
            forwarding.on_leader_reached();
        }
        let Some(via) = forwarding.forwarding_follower() else { return false };
        addrs.sort_by_cached_key(|addr| {
            self.existing_connection(addr).is_none().then_some(addr != via)
        });
        true
    }

    /// Starts connecting to each address that has no connection, without waiting.
    pub(crate) fn dial_in_background(self: &Arc<Self>, addrs: &[Addr]) {
        let leader =
            self.lock_forwarding().unreachable_leader().map(|hint| hint.addr.as_str().into());
        for addr in addrs.iter().chain(&leader) {
            self.get_or_dial(addr);
        }
    }

    /// Starts connecting to every known node.
    pub(crate) fn dial_all(self: &Arc<Self>) {
        let addrs = self.lock_cluster().addrs();
        self.dial_in_background(&addrs);
    }

    /// Describes a timeout while connecting to these nodes.
    pub(crate) fn connect_timeout_message(&self, addrs: &[Addr]) -> String {
        let why = format!("no connection to {} in time", addrs.join(", "));
        let unanswered = addrs.iter().find(|addr| self.settings.names.is_unanswered(addr));
        let silence = unanswered.map(|addr| format!(": no response from a name server for {addr}"));
        why + &silence.unwrap_or_default()
    }

    #[cfg(any(feature = "json", feature = "server"))]
    pub(crate) fn token(&self) -> Option<Secret> {
        self.settings.token.reload_and_get()
    }

    pub(crate) fn is_resolving_names(&self) -> bool {
        self.settings.names.are_looked_up()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Closes all connections and prevents new ones.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        for slot in std::mem::take(&mut *self.lock_entries()).into_values() {
            if let PoolEntry::Connected(connection) = slot {
                connection.close();
            }
        }
    }

    /// Returns the connection to `addr` if it is usable.
    pub(crate) fn existing_connection(&self, addr: &Addr) -> Option<Connection> {
        match self.lock_entries().get(addr) {
            Some(PoolEntry::Connected(connection)) if !connection.is_broken() => {
                Some(connection.clone())
            }
            Some(PoolEntry::Connected(_) | PoolEntry::Dialing(_)) | None => None,
        }
    }

    /// Returns the connection to the known leader if it is usable and requests are not forwarded.
    /// In that case, also credits the retry budget for one call.
    pub(crate) fn leader_connection_for_new_call(&self) -> Option<Connection> {
        if self.is_closed() || self.lock_forwarding().unreachable_leader().is_some() {
            return None;
        }
        let mut cluster = self.lock_cluster();
        let connection = self.existing_connection(cluster.leader()?)?;
        cluster.credit_retry_budget();
        Some(connection)
    }

    /// Returns a connection to the first node that accepts, or every node's error.
    ///
    /// Attempts start [`STAGGER`] apart, so a dead node causes only a short delay. After a failure
    /// the next attempt starts immediately.
    pub(crate) async fn connect_to_any(
        self: &Arc<Self>,
        addrs: &[Addr],
    ) -> Result<Connection, Vec<DialError>> {
        let mut dials = FuturesUnordered::new();
        let mut failures: Vec<DialError> = Vec::new();
        let mut rest = addrs.iter();
        loop {
            match rest.next().map(|addr| self.get_or_dial(addr)) {
                Some(PoolEntry::Connected(connection)) => return Ok(connection),
                Some(PoolEntry::Dialing(dial)) => dials.push(dial),
                None if dials.is_empty() => return Err(failures),
                None => {}
            }
            let is_last = rest.len() == 0;
            let ended =
                if is_last { Ok(dials.next().await) } else { timeout(STAGGER, dials.next()).await };
            match ended {
                Ok(Some(Ok(Ok(connection)))) => return Ok(connection),
                Ok(Some(Ok(Err(error)))) => failures.push(error),
                Ok(Some(Err(_canceled))) => {
                    let kind = DialErrorKind::Unreachable;
                    failures.push(DialError::new("this client", kind, "it was closed"));
                }
                Ok(None) | Err(_) => {}
            }
        }
    }

    /// Returns the slot for `addr`, and starts connecting if necessary.
    fn get_or_dial(self: &Arc<Self>, addr: &Addr) -> PoolEntry {
        let mut slots = self.lock_entries();
        match slots.get(addr) {
            Some(PoolEntry::Connected(connection)) if connection.is_broken() => {}
            Some(slot) => return slot.clone(),
            None => {}
        }
        // Drop all broken connections: a removed node is never dialled again and would leak a
        // socket.
        slots.retain(
            |_, slot| !matches!(slot, PoolEntry::Connected(connection) if connection.is_broken()),
        );
        let (done, dial) = oneshot::channel();
        let slot = PoolEntry::Dialing(dial.shared());
        slots.insert(addr.clone(), slot.clone());
        drop(slots);
        tasks::spawn(dial_and_store_in_pool(Arc::downgrade(self), addr.clone(), done));
        slot
    }

    /// Stores a new connection in its slot, or clears the slot after a failure.
    fn finish_dial(
        &self,
        addr: &Addr,
        outcome: Result<Connection, DialError>,
    ) -> Result<Connection, DialError> {
        match &outcome {
            Ok(connection) => {
                self.lock_dial_failures().record_success(addr);
                let mut forwarding = self.lock_forwarding();
                let is_leader =
                    |leader: &LeaderHint| *leader.addr == **addr && leader.id == connection.node();
                if forwarding.unreachable_leader().is_some_and(is_leader) {
                    forwarding.on_leader_reached();
                }
                drop(forwarding);
                self.retire_old_token_connections(connection.token());
                self.lock_entries().insert(addr.clone(), PoolEntry::Connected(connection.clone()));
            }
            Err(error) => {
                // Warn, because a worker retries indefinitely and would otherwise be idle without
                // explanation.
                let warns = self.lock_dial_failures().record_failure(addr, error, clock::now());
                let level = if warns { log::Level::Warn } else { log::Level::Debug };
                let advice = match error.kind == DialErrorKind::Incompatible {
                    true => " (after a restore, restart this program)",
                    false => "",
                };
                log::log!(level, "cannot connect to {}{advice}", error.why);
                self.lock_cluster().failed(addr, clock::now());
                self.lock_entries().remove(addr);
            }
        }
        if self.is_closed() {
            self.close();
        }
        outcome
    }
}

/// Connects on behalf of all waiting calls. The attempt continues even if the calls stop waiting,
/// because a spare connection speeds up failover.
async fn dial_and_store_in_pool(
    pool: Weak<Pool>,
    addr: Addr,
    done: oneshot::Sender<Result<Connection, DialError>>,
) {
    let shared = pool.upgrade().map(|pool| (Arc::clone(&pool.cluster), Arc::clone(&pool.settings)));
    let Some((cluster, settings)) = shared else { return };
    let mut outcome = Connection::dial(cluster, &addr, &settings).await;
    // The client may have been dropped.
    if let Some(pool) = pool.upgrade() {
        outcome = pool.finish_dial(&addr, outcome);
    }
    let _nobody_waits = done.send(outcome).is_err();
}
