//! Notifies the service manager of loading, readiness, liveness and shutdown (`sd_notify(3)`).

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_std::task::JoinHandle;
use futures::FutureExt;

use crate::tasks::{self, Probe};

/// Maximum time between two notifications.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Notifications per watchdog interval. With only two notifications per interval, missing one would
/// be fatal.
const REPORTS_PER_INTERVAL: u32 = 4;

/// How long a send may block before the message is dropped.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause between health checks before the node reports ready. The first turn runs within a tick.
const HEALTH_PAUSE: Duration = Duration::from_millis(5);

/// After this many checks, the node reports ready anyway. That report starts the watchdog.
const HEALTH_CHECKS_MAX: u32 = 400;

/// Extends the start timeout by a minute, because loading a large queue can exceed any fixed limit.
const EXTEND_START_TIMEOUT: &str = "EXTEND_TIMEOUT_USEC=60000000";

/// Extends the stop timeout, because SIGKILL would strand jobs or interrupt a repair. The message
/// is repeated while the process is working.
const EXTEND_STOP_TIMEOUT: &str = "EXTEND_TIMEOUT_USEC=360000000";

/// The connection to the service manager. Does nothing if there is none.
pub(crate) struct Notifier(Option<Arc<Link>>);

struct Link {
    socket: UnixDatagram,
    manager: SocketAddr,
    /// Set once the process is ready.
    probe: OnceLock<Probe>,
    is_stopping: AtomicBool,
}

impl Notifier {
    /// Starts notifying if `NOTIFY_SOCKET` is set. An unreachable manager is not fatal.
    pub(crate) fn start() -> Self {
        let name = notify_socket_from_env();
        let log_error =
            |error| log::warn!("cannot notify the service manager: NOTIFY_SOCKET: {error}");
        Self(name.and_then(|name| Link::start_notifying(&name).map_err(log_error).ok()))
    }

    /// Returns whether a manager is listening, which then waits for as long as a shutdown takes.
    pub(crate) fn can_extend_stop_timeout(&self) -> bool {
        self.0.is_some()
    }

    /// Reports that the process has started and a health check passes. This function must not wait
    /// for a leader, because starting nodes one at a time would then deadlock. From now on, the
    /// watchdog is fed whenever `probe` completes.
    pub(crate) fn notify_ready(&self, probe: Probe, mut is_healthy: impl FnMut() -> bool) {
        let Some(link) = &self.0 else { return };
        for _ in (0..HEALTH_CHECKS_MAX).take_while(|_| !is_healthy()) {
            std::thread::sleep(HEALTH_PAUSE);
        }
        link.probe.get_or_init(|| probe);
        link.notify("READY=1\nSTATUS=running");
    }

    pub(crate) fn notify_stopping(&self) {
        let Some(link) = &self.0 else { return };
        link.notify("STOPPING=1\nSTATUS=stopping");
        link.notify(EXTEND_STOP_TIMEOUT);
        link.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Shows why the start failed in `systemctl status`, even if restarts flood the journal.
    pub(crate) fn notify_failed(&self, why: &str) {
        self.0.iter().for_each(|link| link.notify(&format!("STATUS={}", why.replace('\n', " "))));
    }
}

fn notify_socket_from_env() -> Option<OsString> {
    env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
}

/// Returns whether a service manager started this process and expects notifications.
pub(super) fn has_service_manager() -> bool {
    notify_socket_from_env().is_some()
}

/// Extends the start timeout and sets the status, before a [`Notifier`] exists.
pub(super) fn notify_waiting(status: &str) {
    // `Notifier::start` logs an invalid socket name.
    if let Some(link) = notify_socket_from_env().and_then(|name| Link::new(&name).ok()) {
        link.notify(&format!("{EXTEND_START_TIMEOUT}\nSTATUS={}", status.replace('\n', " ")));
    }
}

impl Link {
    fn new(name: &OsStr) -> io::Result<Self> {
        let manager = match name.as_encoded_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(Self { socket, manager, probe: OnceLock::new(), is_stopping: AtomicBool::new(false) })
    }

    /// Sends the first message, and starts the notification thread.
    fn start_notifying(name: &OsStr) -> io::Result<Arc<Self>> {
        let link = Arc::new(Self::new(name)?);
        link.notify(&format!("{EXTEND_START_TIMEOUT}\nSTATUS=starting"));
        let reporter = Arc::clone(&link);
        std::thread::Builder::new()
            .name("notify".into())
            .spawn(move || reporter.run_notification_loop())?;
        Ok(link)
    }

    fn run_notification_loop(&self) {
        let interval = watchdog_interval();
        let pause = interval.map_or(PAUSE_MAX, |it| PAUSE_MAX.min(it / REPORTS_PER_INTERVAL));
        let mut probing = None;
        loop {
            std::thread::sleep(pause);
            match self.probe.get() {
                None => self.notify(EXTEND_START_TIMEOUT),
                Some(probe) => {
                    self.poll_probe_and_feed_watchdog(probe, &mut probing, interval.is_some())
                }
            }
        }
    }

    /// If the last probe has completed, reports that and starts the next. A probe runs on
    /// async-std's executor, so it also checks the socket threads.
    fn poll_probe_and_feed_watchdog(
        &self,
        probe: &Probe,
        probing: &mut Option<JoinHandle<()>>,
        has_watchdog: bool,
    ) {
        let is_stopping = self.is_stopping.load(Ordering::Relaxed);
        if let Some(task) = probing.as_mut() {
            if task.now_or_never().is_none() {
                return;
            }
            if has_watchdog {
                self.notify("WATCHDOG=1");
            }
            if is_stopping {
                self.notify(EXTEND_STOP_TIMEOUT);
            }
        }
        *probing = (has_watchdog || is_stopping).then(|| tasks::spawn_boxed(probe()));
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
    fn link_pair() -> (Link, UnixDatagram) {
        let name = format!("raftq-watchdog-{}", fastrand::u64(..));
        let manager = SocketAddr::from_abstract_name(&name).unwrap();
        let inbox = UnixDatagram::bind_addr(&manager).unwrap();
        inbox.set_nonblocking(true).unwrap();
        (Link::new(OsStr::new(&format!("@{name}"))).unwrap(), inbox)
    }

    #[test]
    fn p2_ready_is_sent_only_after_a_health_check_has_passed() {
        let (link, inbox) = link_pair();
        let (mut checks, mut message) = (0, [0; 64]);
        Notifier(Some(Arc::new(link))).notify_ready(Box::new(|| async {}.boxed()), || {
            assert!(inbox.recv(&mut message).is_err(), "too early");
            checks += 1;
            checks == 3
        });
        assert_eq!(checks, 3);
        inbox.recv(&mut message).unwrap();
        assert!(message.starts_with(b"READY=1"));
    }

    #[test]
    fn p3_watchdog_ping_and_stop_timeout_extension_wait_for_a_health_probe() {
        let (link, inbox) = link_pair();
        link.is_stopping.store(true, Ordering::Relaxed);
        let (pass, passes) = async_std::channel::unbounded();
        let probe: Probe = Box::new(move || {
            let passes = passes.clone();
            async move { passes.recv().await.unwrap_or_default() }.boxed()
        });
        let mut probing = None;
        let mut report = || {
            link.poll_probe_and_feed_watchdog(&probe, &mut probing, true);
            let next = || {
                let mut bytes = [0; 64];
                let count = inbox.recv(&mut bytes).ok()?;
                Some(String::from_utf8_lossy(&bytes[..count]).into_owned())
            };
            std::iter::from_fn(next).collect::<Vec<_>>()
        };
        for _ in 0..3 {
            assert!((0..5).all(|_| report().is_empty()), "the probe is stuck");
            pass.try_send(()).unwrap();
            let mut tries = (0..60_000).map(|_| {
                std::thread::sleep(Duration::from_millis(1));
                report()
            });
            assert_eq!(
                tries.find(|sent| !sent.is_empty()).unwrap(),
                ["WATCHDOG=1", EXTEND_STOP_TIMEOUT]
            );
        }
    }
}
