//! Notifies the service manager of loading, readiness, liveness and shutdown (`sd_notify(3)`).

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::net::metrics::Metrics;

/// Maximum time between two notifications.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Notifications per watchdog interval. With only two notifications per interval, missing one would
/// be fatal.
const REPORTS_PER_INTERVAL: u32 = 4;

/// How long a send may block before the message is dropped.
const SEND_TIME_MAX: Duration = Duration::from_secs(1);

/// Pause between health checks before the node reports ready. The first turn runs within a tick.
const HEALTH_PAUSE: Duration = Duration::from_millis(5);

/// After this many checks, the node reports ready anyway. That report starts the watchdog.
const HEALTH_CHECKS_MAX: u32 = 400;

/// Extends the start timeout by a minute, because loading a large queue can exceed any fixed limit.
const LOADING: &str = "EXTEND_TIMEOUT_USEC=60000000";

/// Extends the stop timeout, because killing a node during a repair may lose its only copy.
const REPAIRING: &str = "EXTEND_TIMEOUT_USEC=360000000";

/// The connection to the service manager. Does nothing if there is none.
#[derive(Debug)]
pub(super) struct Notifier(Option<Arc<Link>>);

#[derive(Debug)]
struct Link {
    socket: UnixDatagram,
    manager: SocketAddr,
    /// Set once the node is ready.
    metrics: OnceLock<Arc<Metrics>>,
}

impl Notifier {
    /// Starts notifying if `NOTIFY_SOCKET` is set. An unreachable manager is not fatal.
    pub(super) fn start() -> Self {
        let name = manager_name();
        let log_error =
            |error| log::warn!("cannot notify the service manager: NOTIFY_SOCKET: {error}");
        Self(name.and_then(|name| Link::open(&name).map_err(log_error).ok()))
    }

    /// Reports that the data is loaded, the port is open and a health check passes. This function
    /// must not wait for a leader, because starting nodes one at a time would then deadlock.
    pub(super) fn ready(&self, metrics: &Arc<Metrics>, mut is_healthy: impl FnMut() -> bool) {
        let Some(link) = &self.0 else { return };
        for _ in (0..HEALTH_CHECKS_MAX).take_while(|_| !is_healthy()) {
            std::thread::sleep(HEALTH_PAUSE);
        }
        link.metrics.get_or_init(|| Arc::clone(metrics));
        link.notify("READY=1\nSTATUS=running");
    }

    pub(super) fn stopping(&self) {
        self.0.iter().for_each(|link| link.notify("STOPPING=1\nSTATUS=stopping"));
        self.0.iter().for_each(|link| link.notify(REPAIRING));
    }

    /// Shows why the start failed in `systemctl status`, even if restarts flood the journal.
    pub(super) fn failed(&self, why: &str) {
        self.0.iter().for_each(|link| link.notify(&format!("STATUS={}", why.replace('\n', " "))));
    }
}

fn manager_name() -> Option<OsString> {
    env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
}

/// Returns whether a service manager started this process and expects notifications.
pub(super) fn has_manager() -> bool {
    manager_name().is_some()
}

/// Extends the start timeout and sets the status, before a [`Notifier`] exists.
pub(super) fn waiting(status: &str) {
    // `Notifier::start` logs an invalid socket name.
    if let Some(link) = manager_name().and_then(|name| Link::new(&name).ok()) {
        link.notify(&format!("{LOADING}\nSTATUS={}", status.replace('\n', " ")));
    }
}

impl Link {
    fn new(name: &OsStr) -> io::Result<Self> {
        let manager = match name.as_encoded_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIME_MAX))?;
        Ok(Self { socket, manager, metrics: OnceLock::new() })
    }

    /// Sends the first message, and starts the notification thread.
    fn open(name: &OsStr) -> io::Result<Arc<Self>> {
        let link = Arc::new(Self::new(name)?);
        link.notify(&format!("{LOADING}\nSTATUS=starting"));
        let reporter = Arc::clone(&link);
        std::thread::Builder::new().name("notify".into()).spawn(move || reporter.report())?;
        Ok(link)
    }

    fn report(&self) {
        let interval = watchdog_interval();
        let pause = interval.map_or(PAUSE_MAX, |it| PAUSE_MAX.min(it / REPORTS_PER_INTERVAL));
        let mut turns_seen = 0;
        loop {
            std::thread::sleep(pause);
            match self.metrics.get() {
                None => self.notify(LOADING),
                Some(_) if interval.is_none() => return,
                Some(metrics) => self.feed_watchdog(metrics, &mut turns_seen),
            }
        }
    }

    /// Feeds the watchdog only if the Raft thread has run a turn. Turns continue even if there is
    /// no leader or the disk hangs. Neither condition triggers the watchdog.
    fn feed_watchdog(&self, metrics: &Metrics, turns_seen: &mut u64) {
        let turns = metrics.turns.count();
        if std::mem::replace(turns_seen, turns) != turns {
            self.notify("WATCHDOG=1");
        }
    }

    fn notify(&self, message: &str) {
        if let Err(error) = self.socket.send_to_addr(message.as_bytes(), &self.manager) {
            log::warn!("cannot send {message:?} to the service manager (NOTIFY_SOCKET): {error}");
        }
    }
}

/// Returns the watchdog interval, if the watchdog applies to this process.
fn watchdog_interval() -> Option<Duration> {
    let number = |name| env::var(name).ok()?.parse::<u64>().ok();
    let is_own = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
    number("WATCHDOG_USEC").filter(|micros| is_own && *micros > 0).map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a link and the manager's end of it.
    fn linked() -> (Link, UnixDatagram) {
        let name = format!("raftq-watchdog-{}", fastrand::u64(..));
        let manager = SocketAddr::from_abstract_name(name).unwrap();
        let inbox = UnixDatagram::bind_addr(&manager).unwrap();
        inbox.set_nonblocking(true).unwrap();
        let socket = UnixDatagram::unbound().unwrap();
        (Link { socket, manager, metrics: OnceLock::new() }, inbox)
    }

    #[test]
    fn p2_ready_is_sent_only_after_a_health_check_has_passed() {
        let (link, inbox) = linked();
        let (mut checks, mut message) = (0, [0; 64]);
        Notifier(Some(Arc::new(link))).ready(&Arc::default(), || {
            assert!(inbox.recv(&mut message).is_err(), "too early");
            checks += 1;
            checks == 3
        });
        assert_eq!(checks, 3);
        inbox.recv(&mut message).unwrap();
        assert!(message.starts_with(b"READY=1"));
    }

    #[test]
    fn p3_watchdog_is_fed_only_after_a_turn() {
        let (link, inbox) = linked();
        let (metrics, mut turns_seen) = (Metrics::default(), 0);
        for has_turned in [false, true, false, false, true, true] {
            if has_turned {
                metrics.turns.observe(1);
            }
            link.feed_watchdog(&metrics, &mut turns_seen);
            assert_eq!(inbox.recv(&mut [0; 64]).is_ok(), has_turned);
        }
    }
}
