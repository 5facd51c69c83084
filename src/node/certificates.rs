//! Loads a node's certificates, reloads them when their files change, and logs their expiry.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::future::timeout;
use crossbeam_channel::{Receiver, never, tick};
use futures::FutureExt;

use crate::clock;
use crate::net::shared::Shared;
use crate::net::tls::{CertFiles, Tls, node_id_from_certificate};
use crate::node::config::Config;
use crate::storage::identity::UNNAMED;
use crate::tasks::{self, BlockingTask};
use crate::transport::expiry::State;
use crate::transport::plaintext::OrPlain;
use crate::worker::hung_paths;

/// Interval between two calls of [`Monitor::reload_if_changed`].
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Invalid files are logged only after they stay unchanged for this many polls. Until then, the
/// files are probably still being replaced.
const POLLS_BEFORE_ERROR: u32 = 5;

/// Interval between warnings about an expiring certificate.
const EXPIRING_WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// Interval between log messages about an expired certificate.
const EXPIRED_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Loads the certificates in `--tls`. Without `--id`, the certificate determines the node's id.
pub(super) fn load(config: &mut Config) -> Result<Option<Arc<Tls>>, String> {
    let Some(dir) = &config.tls else { return Ok(None) };
    let or_plain = if config.insecure { OrPlain::Anywhere } else { OrPlain::Here };
    hung_paths::run_and_warn_if_slow("--tls", dir, || {
        if config.id == UNNAMED {
            config.id = node_id_from_certificate(dir).unwrap_or(UNNAMED);
        }
        Tls::load(dir, config.id, or_plain).map(|tls| Some(Arc::new(tls)))
    })
}

/// Keeps the certificates of a running node current. Does nothing on a node without TLS.
///
/// The monitor compares file contents instead of inodes or timestamps. The monitor therefore
/// detects in-place rewrites, renames and swapped symbolic links (as in a Kubernetes secret).
pub(super) struct Monitor {
    shared: Arc<Shared>,
    pending: Option<PendingReload>,
    /// A read that has timed out. No other read starts until it has finished.
    hung_read: Option<BlockingTask<Result<CertFiles, String>>>,
    /// The last logged states of the certificate and the CA, with the time of that message.
    logged: Option<((State, State), Duration)>,
}

/// Files on disk that differ from those in use.
struct PendingReload {
    files: Result<CertFiles, String>,
    unchanged_polls: u32,
    is_reported: bool,
}

impl Monitor {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let mut monitor =
            Self { shared: Arc::clone(shared), pending: None, hung_read: None, logged: None };
        monitor.report_expiry();
        monitor
    }

    /// Returns a channel that fires whenever [`Self::reload_if_changed`] should be called.
    pub(super) fn ticker(&self) -> Receiver<Instant> {
        if self.shared.tls.is_some() { tick(POLL_INTERVAL) } else { never() }
    }

    /// Installs changed files once two polls have seen the same contents. The delay matters because
    /// a half-written `ca.crt` can be valid but incomplete. Open connections may depend on the
    /// missing CA.
    pub(super) fn reload_if_changed(&mut self) {
        let Some(tls) = self.shared.tls.clone() else { return };
        let files = self.read_files_with_timeout(&tls);
        match &mut self.pending {
            _ if files.as_ref().is_ok_and(|files| tls.is_using(files)) => self.pending = None,
            Some(pending) if pending.files == files => {
                pending.unchanged_polls = pending.unchanged_polls.saturating_add(1);
                let is_due = pending.unchanged_polls >= POLLS_BEFORE_ERROR && !pending.is_reported;
                // Retry rejected files on every poll, because a certificate may have become valid.
                self.try_reload_certificates(&tls, files, is_due);
            }
            Some(_) | None => {
                self.pending =
                    Some(PendingReload { files, unchanged_polls: 0, is_reported: false });
            }
        }
        self.report_expiry();
    }

    /// Reloads the certificates now, as SIGHUP requests. After an error, the old certificates stay
    /// in use.
    pub(super) fn reload(&mut self) {
        let Some(tls) = self.shared.tls.clone() else { return };
        let files = self.read_files_with_timeout(&tls);
        self.try_reload_certificates(&tls, files, true);
        self.report_expiry();
    }

    /// Reads the files on another thread, because the caller also handles the stop signals.
    fn read_files_with_timeout(&mut self, tls: &Tls) -> Result<CertFiles, String> {
        let hung = || format!("{} does not respond. Check its mount", tls.dir().display());
        if self.hung_read.as_mut().is_some_and(|read| read.now_or_never().is_none()) {
            return Err(hung());
        }
        let dir = tls.dir().to_owned();
        let mut read = tasks::spawn_blocking(move || CertFiles::read(&dir));
        let files = tasks::block_on(timeout(hung_paths::RESPONSE_TIMEOUT, &mut read));
        self.hung_read = files.is_err().then_some(read);
        files.unwrap_or_else(|_timeout| Err(hung()))
    }

    fn try_reload_certificates(
        &mut self,
        tls: &Tls,
        files: Result<CertFiles, String>,
        reports_error: bool,
    ) {
        match files.clone().and_then(|files| tls.install_cert_files(files)) {
            Ok(()) => {
                log::info!("reloaded the certificates in {}", tls.dir().display());
                (self.pending, self.logged) = (None, None);
            }
            Err(why) if reports_error => {
                self.shared.metrics.certificate_faults.raise();
                log::error!("certificate reload failed, keeping the previous certificates: {why}");
                self.pending = Some(PendingReload { files, unchanged_polls: 0, is_reported: true });
            }
            Err(_) => {}
        }
    }

    fn report_expiry(&mut self) {
        let Some(tls) = &self.shared.tls else { return };
        tls.measure(&self.shared.metrics);
        let (expiry, wall, now) = (tls.expiry(), clock::wall(), clock::monotonic());
        let states = expiry.node_and_ca_states(wall);
        let is_expired = states.0.max(states.1) == State::Expired;
        let interval =
            if is_expired { EXPIRED_WARNING_INTERVAL } else { EXPIRING_WARNING_INTERVAL };
        if self.logged.is_some_and(|(last, at)| last == states && now.saturating_sub(at) < interval)
        {
            return;
        }
        self.logged = Some((states, now));
        for warning in expiry.warnings(wall) {
            let is_error = warning.state == State::Expired;
            let level = if is_error { log::Level::Error } else { log::Level::Warn };
            log::log!(level, "{}: {}", tls.dir().display(), warning.text);
        }
    }
}
