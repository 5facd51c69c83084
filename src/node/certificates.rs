//! Loads a node's certificates, reloads them, and reports when they expire.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, never, tick};

use crate::clock;
use crate::dial::plain::OrPlain;
use crate::dial::tls::node_of;
use crate::net::shared::Shared;
use crate::net::tls::{CERTIFICATE, Tls};
use crate::node::config::Config;
use crate::storage::identity::UNNAMED;

/// Interval between two calls of [`Monitor::poll`].
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between two reloads that nobody requested.
const RELOAD_INTERVAL: Duration = Duration::from_secs(86_400);

/// Days before its expiry from which the log warns about a certificate.
const WARNING_DAYS: i64 = 30;

/// Loads the certificates in `--tls`. Without `--id`, the certificate determines the node's id.
pub(super) fn load(config: &mut Config) -> Result<Option<Arc<Tls>>, String> {
    let Some(dir) = &config.tls else { return Ok(None) };
    if config.id == UNNAMED {
        let certificate = std::fs::read(dir.join(CERTIFICATE)).unwrap_or_default();
        config.id = node_of(&certificate).unwrap_or(UNNAMED);
    }
    let or_plain = if config.insecure { OrPlain::Anywhere } else { OrPlain::Here };
    Tls::load(dir, config.id, or_plain).map(|tls| Some(Arc::new(tls)))
}

/// Keeps the certificates of a running node current. Does nothing on a node without TLS.
pub(super) struct Monitor {
    shared: Arc<Shared>,
    reloaded_at: Duration,
}

impl Monitor {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let monitor = Self { shared: Arc::clone(shared), reloaded_at: clock::monotonic() };
        monitor.report_expiry();
        monitor
    }

    /// Returns a channel that fires whenever [`Self::poll`] is due.
    pub(super) fn ticks(&self) -> Receiver<Instant> {
        if self.shared.tls.is_some() { tick(POLL_INTERVAL) } else { never() }
    }

    pub(super) fn poll(&mut self) {
        if clock::monotonic().saturating_sub(self.reloaded_at) >= RELOAD_INTERVAL {
            self.reload();
        }
    }

    /// Reloads the certificates now, as SIGHUP requests. On an error the old ones stay in use.
    pub(super) fn reload(&mut self) {
        let Some(tls) = &self.shared.tls else { return };
        self.reloaded_at = clock::monotonic();
        match tls.reload() {
            Ok(()) => log::info!("the certificates were read again"),
            Err(why) => {
                self.shared.metrics.certificate_faults.raise();
                log::error!("the certificates stay as they were: {why}");
            }
        }
        self.report_expiry();
    }

    fn report_expiry(&self) {
        let Some(tls) = &self.shared.tls else { return };
        tls.measure(&self.shared.metrics);
        let left = tls.good_until().saturating_sub_unsigned(clock::wall().0 / 1000);
        if left < WARNING_DAYS * 86_400 {
            log::warn!(
                "the certificate in {} is good for {} days more: see raftq cert renew --help",
                tls.dir().display(),
                (left / 86_400).max(0)
            );
        }
    }
}
