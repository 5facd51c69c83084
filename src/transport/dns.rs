//! A DNS cache. Lookups run on blocking threads, at most one per name.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_std::future::timeout;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;

use crate::collections;
use crate::tasks;

/// Maximum number of cached names. The limit exceeds the number of nodes and seeds. The limit also
/// bounds the number of lookup threads. When the cache is full, it evicts a name that is not being
/// looked up.
pub const NAMES_MAX: usize = 160;

/// Maximum addresses tried per name.
pub const ADDRS_MAX: usize = 16;

/// How long to wait for a lookup before using cached addresses. A working name server responds
/// sooner (RFC 8305 §3 uses the same delay).
const HEAD_START: Duration = Duration::from_millis(50);

/// Resolves `HOST:PORT`. The function may block. The system resolver blocks for about 5 s per
/// unresponsive server.
pub type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// The cache. Clones share it.
#[derive(Clone)]
pub struct Names(Arc<Inner>);

struct Inner {
    /// A lookup that panics changes no state, so a client stays usable after `catch_unwind`.
    look_up: AssertUnwindSafe<Box<LookUp>>,
    cache: Mutex<BTreeMap<String, CacheEntry>>,
}

#[derive(Debug, Default)]
struct CacheEntry {
    /// Up to [`ADDRS_MAX`] addresses from the last successful lookup. The address that responded
    /// most recently is first. The address that failed most recently is last.
    addrs: Vec<SocketAddr>,
    in_flight: Option<Lookup>,
}

/// A shared future that completes after a lookup has updated the cache.
type Lookup = Shared<oneshot::Receiver<Result<(), Arc<str>>>>;

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").field("known", &self.0.cache).finish_non_exhaustive()
    }
}

impl Default for Names {
    fn default() -> Self {
        Self::new(|name| Ok(name.to_socket_addrs()?.collect()))
    }
}

impl Names {
    /// Uses a custom resolver.
    #[must_use]
    pub fn new(
        look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(Inner {
            look_up: AssertUnwindSafe(Box::new(look_up)),
            cache: Mutex::default(),
        }))
    }

    fn lock_cache(&self) -> MutexGuard<'_, BTreeMap<String, CacheEntry>> {
        self.0.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cached addresses, which are empty until the first lookup finishes.
    #[must_use]
    pub fn addrs(&self, name: &str) -> Vec<SocketAddr> {
        self.lock_cache().get(name).map(|known| known.addrs.clone()).unwrap_or_default()
    }

    /// Returns whether any lookup is running.
    #[must_use]
    pub fn are_looked_up(&self) -> bool {
        self.lock_cache().values().any(|known| known.in_flight.is_some())
    }

    /// Returns whether a name has a lookup running and no cached address.
    #[must_use]
    pub fn is_unanswered(&self, name: &str) -> bool {
        let all = self.lock_cache();
        all.get(name).is_some_and(|known| known.addrs.is_empty() && known.in_flight.is_some())
    }

    /// Starts a lookup and returns the addresses to try, in order. If the lookup is slow or fails,
    /// returns the cached addresses. If the cache has no addresses, waits up to `patience`. The
    /// lookup continues after a timeout, and later calls wait for that same lookup.
    pub async fn find(&self, name: &str, patience: Duration) -> io::Result<Vec<SocketAddr>> {
        let is_known = !self.addrs(name).is_empty();
        let answer = self.start_or_join_lookup(name)?;
        let ended = timeout(if is_known { HEAD_START } else { patience }, answer).await;
        let addrs = self.addrs(name);
        if !addrs.is_empty() {
            return Ok(addrs);
        }
        Err(match ended {
            Ok(Ok(Err(why))) => io::Error::other(why.to_string()),
            Ok(Ok(Ok(())) | Err(_)) => io::Error::other("the name lookup failed"),
            Err(_late) => {
                let secs = patience.as_secs_f64();
                let text = format!("no response from a name server within {secs:.1} s");
                io::Error::new(io::ErrorKind::TimedOut, text)
            }
        })
    }

    /// Starts a lookup, unless one is running for that name.
    fn start_or_join_lookup(&self, name: &str) -> io::Result<Lookup> {
        let mut all = self.lock_cache();
        if !all.contains_key(name) && all.len() >= NAMES_MAX {
            let idle = all.iter().find(|(_, known)| known.in_flight.is_none());
            let idle = idle.map(|(name, _)| name.clone());
            let idle =
                idle.ok_or_else(|| io::Error::other("too many names are being looked up"))?;
            all.remove(&idle);
        }
        let known = all.entry(name.to_owned()).or_default();
        // A lookup removes its record when it finishes, unless it panics.
        if let Some(answer) = known.in_flight.as_ref().filter(|answer| answer.peek().is_none()) {
            return Ok(answer.clone());
        }
        let (done, answer) = oneshot::channel();
        let answer = answer.shared();
        known.in_flight = Some(answer.clone());
        drop(all);
        let (names, name) = (self.clone(), name.to_owned());
        tasks::LOOKUPS.spawn(move || {
            let found = (names.0.look_up)(&name);
            let _nobody_waits = done.send(names.store_result(&name, found)).is_err();
        });
        Ok(answer)
    }

    /// Stores a lookup's result. Known addresses keep their order. A failed lookup leaves the
    /// cached addresses unchanged.
    fn store_result(&self, name: &str, found: io::Result<Vec<SocketAddr>>) -> Result<(), Arc<str>> {
        let mut all = self.lock_cache();
        let Some(known) = all.get_mut(name) else { return Ok(()) };
        known.in_flight = None;
        let found = found.map_err(|error| Arc::from(error.to_string()))?;
        if found.is_empty() {
            return Err(Arc::from("the name has no address"));
        }
        known.addrs.retain(|addr| found.contains(addr));
        for addr in found {
            if known.addrs.len() < ADDRS_MAX && !known.addrs.contains(&addr) {
                known.addrs.push(addr);
            }
        }
        Ok(())
    }

    /// Moves an address that responded to the front.
    pub fn answered(&self, name: &str, addr: SocketAddr) {
        self.deprioritize_addrs(name, |known| *known != addr);
    }

    /// Moves an address that failed to the back.
    pub fn failed(&self, name: &str, addr: SocketAddr) {
        self.deprioritize_addrs(name, |known| *known == addr);
    }

    /// Moves the matching addresses to the back, with a stable sort.
    fn deprioritize_addrs(&self, name: &str, is_last: impl Fn(&SocketAddr) -> bool) {
        if let Some(known) = self.lock_cache().get_mut(name) {
            collections::sort_by_key(&mut known.addrs, is_last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_std::task::block_on;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    /// Only a failing test waits this long.
    const LONG: Duration = Duration::from_secs(20);

    fn addr(last: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, last], 7101))
    }

    /// Returns a cache whose lookups block until the test sends their results.
    fn scripted_names() -> (Names, mpsc::Sender<io::Result<Vec<SocketAddr>>>, Arc<AtomicUsize>) {
        let (say, said) = mpsc::channel();
        let (said, begun) = (Mutex::new(said), Arc::new(AtomicUsize::new(0)));
        let count = Arc::clone(&begun);
        let names = Names::new(move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            said.lock().unwrap().recv().unwrap_or_else(|_end| Err(io::Error::other("the end")))
        });
        (names, say, begun)
    }

    fn find(names: &Names, patience: Duration) -> io::Result<Vec<SocketAddr>> {
        block_on(names.find("n1:7101", patience))
    }

    /// Waits until no lookup is running.
    fn wait_for_lookups(names: &Names) {
        while names.are_looked_up() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn retry_after_a_timeout_joins_the_lookup_in_progress() {
        let (names, say, begun) = scripted_names();
        for _ in 0..3 {
            let error = find(&names, Duration::from_millis(5)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        }
        say.send(Ok(vec![addr(1)])).unwrap();
        assert_eq!(find(&names, LONG).unwrap(), [addr(1)]);
        assert!(begun.load(Ordering::SeqCst) <= 2, "the three waited for one look-up");
    }

    #[test]
    fn cached_addresses_are_used_while_a_lookup_hangs_or_fails() {
        let (names, say, _) = scripted_names();
        say.send(Ok(vec![addr(1), addr(2)])).unwrap();
        assert_eq!(find(&names, LONG).unwrap(), [addr(1), addr(2)]);
        assert_eq!(find(&names, LONG).unwrap(), [addr(1), addr(2)], "the server is silent");
        say.send(Err(io::Error::other("no such name"))).unwrap();
        wait_for_lookups(&names);
        assert_eq!(names.addrs("n1:7101"), [addr(1), addr(2)]);
        say.send(Ok(vec![addr(3), addr(2)])).unwrap();
        assert_eq!(find(&names, LONG).map(|found| found.len()).unwrap(), 2);
        wait_for_lookups(&names);
        assert_eq!(names.addrs("n1:7101"), [addr(2), addr(3)], "what is told no more is forgotten");
    }

    #[test]
    fn lookup_failure_has_a_reason() {
        let (names, say, _) = scripted_names();
        say.send(Err(io::Error::other("no such name"))).unwrap();
        assert_eq!(find(&names, LONG).unwrap_err().to_string(), "no such name");
        say.send(Ok(Vec::new())).unwrap();
        assert!(find(&names, LONG).unwrap_err().to_string().contains("no address"));
    }

    #[test]
    fn concurrent_lookups_are_bounded_by_the_cache_size() {
        let (names, say, _) = scripted_names();
        for number in 0..NAMES_MAX {
            drop(names.start_or_join_lookup(&format!("n{number}:1")).unwrap());
        }
        assert!(
            names.start_or_join_lookup("n1:1").is_ok()
                && names.start_or_join_lookup("another:1").is_err()
        );
        drop(say);
        wait_for_lookups(&names);
        assert!(
            names.start_or_join_lookup("another:1").is_ok(),
            "it takes the place of one that is known"
        );
        assert_eq!(names.lock_cache().len(), NAMES_MAX);
    }
}
