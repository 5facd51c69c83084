//! The connections of one client: one to a node at most, made when needed, shared by all calls.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_std::future::timeout;
use async_std::task;
use futures::channel::oneshot;
use futures::future::Shared;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use crate::client::clock;
use crate::client::cluster::{Addr, Cluster};
use crate::client::connection::{Connection, DialError, Settings};
use crate::wire::message::{Refusal, Reply};

/// The next address is tried too when one has not let us in after this long.
const STAGGER: Duration = Duration::from_millis(200);

/// What all clones of a client share.
#[derive(Debug)]
pub(crate) struct Pool {
    cluster: Arc<Mutex<Cluster>>,
    /// One for each address that was asked for; addresses are bounded by
    /// [`crate::client::cluster::ADDRS_MAX`] and hints, and broken connections are taken out.
    slots: Mutex<BTreeMap<Addr, Slot>>,
    /// Shared with the siblings.
    settings: Arc<Settings>,
    /// The node that last asked for another key than ours.
    no_key: Mutex<Option<(Addr, Box<Refusal>)>>,
    is_closed: AtomicBool,
    /// A node has turned it away, and the log says so.
    was_rejected: AtomicBool,
}

#[derive(Clone, Debug)]
enum Slot {
    Dialing(Dial),
    Up(Connection),
}

/// A connection being made by a task of its own; all who wait for it share the outcome.
type Dial = Shared<oneshot::Receiver<Result<Connection, DialError>>>;

impl Pool {
    pub(crate) fn new(cluster: Cluster, settings: Arc<Settings>) -> Arc<Self> {
        Arc::new(Self {
            cluster: Arc::new(Mutex::new(cluster)),
            slots: Mutex::default(),
            settings,
            no_key: Mutex::default(),
            is_closed: AtomicBool::new(false),
            was_rejected: AtomicBool::new(false),
        })
    }

    /// Makes a pool with the same settings and no connections.
    pub(crate) fn sibling(&self, cluster: Cluster) -> Arc<Self> {
        Self::new(cluster, Arc::clone(&self.settings))
    }

    /// Returns what is known of the cluster; held for a decision, never over a wait.
    pub(crate) fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<Addr, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn no_key(&self) -> MutexGuard<'_, Option<(Addr, Box<Refusal>)>> {
        self.no_key.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns why the leader does not let us in, if a node sends us there and it has refused our key: asking on would lead
    /// to the same two for ever.
    pub(crate) fn refused_by_leader(&self, reply: &Reply) -> Option<Box<Refusal>> {
        let Reply::Refused(Refusal { leader: Some(hint), .. }) = reply else { return None };
        // The next call tries again: keys change.
        self.no_key().take_if(|(addr, _)| **addr == *hint.addr).map(|(_, refusal)| refusal)
    }

    /// Says that none of these nodes has let us in, where there was no more time.
    pub(crate) fn out_of_time(&self, addrs: &[Addr]) -> String {
        let why = format!("no connection to {} in time", addrs.join(", "));
        let unanswered = addrs.iter().find(|addr| self.settings.names.is_unanswered(addr));
        let silence = unanswered.map(|addr| format!(": no name server has answered for {addr}"));
        why + &silence.unwrap_or_default()
    }

    /// Tells whether the names of nodes are being looked up.
    pub(crate) fn is_looking_up(&self) -> bool {
        self.settings.names.are_looked_up()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Closes every connection, and lets none be made any more.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        for slot in std::mem::take(&mut *self.slots()).into_values() {
            if let Slot::Up(connection) = slot {
                connection.close();
            }
        }
    }

    /// Returns the connection to an address, if there is one that can be asked.
    pub(crate) fn up(&self, addr: &Addr) -> Option<Connection> {
        match self.slots().get(addr) {
            Some(Slot::Up(connection)) if !connection.is_broken() => Some(connection.clone()),
            Some(Slot::Up(_) | Slot::Dialing(_)) | None => None,
        }
    }

    /// Returns a connection to the first of these nodes that lets us in. The first one has a head start
    /// of [`STAGGER`] over the second, and so on, so that a dead one costs little; one that refuses
    /// costs nothing.
    ///
    /// # Errors
    /// Why each of them could not be reached.
    pub(crate) async fn reach(
        self: &Arc<Self>,
        addrs: &[Addr],
    ) -> Result<Connection, Vec<DialError>> {
        let mut dials = FuturesUnordered::new();
        let mut failures: Vec<DialError> = Vec::new();
        let mut rest = addrs.iter();
        loop {
            match rest.next().map(|addr| self.slot(addr)) {
                Some(Slot::Up(connection)) => return Ok(connection),
                Some(Slot::Dialing(dial)) => dials.push(dial),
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
                    failures.push(DialError::new("this client", "it was closed"));
                }
                Ok(None) | Err(_) => {}
            }
        }
    }

    /// Returns the connection to an address, or begins to make one.
    fn slot(self: &Arc<Self>, addr: &Addr) -> Slot {
        let mut slots = self.slots();
        match slots.get(addr) {
            Some(Slot::Up(connection)) if connection.is_broken() => {}
            Some(slot) => return slot.clone(),
            None => {}
        }
        // The address of a node that has left is never asked for again, and its socket must not stay.
        slots.retain(|_, slot| !matches!(slot, Slot::Up(connection) if connection.is_broken()));
        let (done, dial) = oneshot::channel();
        let slot = Slot::Dialing(dial.shared());
        slots.insert(addr.clone(), slot.clone());
        drop(slots);
        task::spawn(dial_into(Arc::downgrade(self), addr.clone(), done));
        slot
    }

    /// Puts a connection into its slot, or empties the slot of one that failed or leads elsewhere.
    fn dialled(
        &self,
        addr: &Addr,
        outcome: Result<Connection, DialError>,
    ) -> Result<Connection, DialError> {
        match &outcome {
            Ok(connection) => {
                self.slots().insert(addr.clone(), Slot::Up(connection.clone()));
            }
            Err(error) => {
                log::debug!("cannot connect to {}", error.why);
                if let Some(refusal) = &error.no_key {
                    *self.no_key() = Some((addr.clone(), refusal.clone()));
                } else if error.is_rejected && !self.was_rejected.swap(true, Ordering::Relaxed) {
                    // A worker tries for ever, and would idle without a word.
                    log::warn!("{} (after a restore, restart this program)", error.why);
                }
                self.cluster().failed(addr, clock::now());
                self.slots().remove(addr);
            }
        }
        if self.is_closed() {
            self.close();
        }
        outcome
    }
}

/// Makes a connection for everyone who waits for it. It goes on when they do not wait any more: a spare
/// connection is of use when the other one breaks.
async fn dial_into(
    pool: Weak<Pool>,
    addr: Addr,
    done: oneshot::Sender<Result<Connection, DialError>>,
) {
    let shared = pool.upgrade().map(|pool| (Arc::clone(&pool.cluster), Arc::clone(&pool.settings)));
    let Some((cluster, settings)) = shared else { return };
    let mut outcome = Connection::dial(cluster, &addr, &settings).await;
    // A client that is gone needs no connection.
    if let Some(pool) = pool.upgrade() {
        outcome = pool.dialled(&addr, outcome);
    }
    let _nobody_waits = done.send(outcome).is_err();
}
