//! Waits for DNS, the listen address and mounts. These may be missing while the host boots.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use signal_hook::consts::SIGHUP;

use crate::clock;
use crate::node::config::Config;
use crate::node::systemd;
use crate::storage::identity;
use crate::worker::hung_paths;

/// Maximum wait. The wait is so long that restarts never reach the start limit of `raftq.service`.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Time between two checks.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How glibc and musl describe `EAI_AGAIN`. The standard library exposes only this text.
const TEMPORARY_LOOKUP_ERRORS: [&str; 2] = ["Temporary failure in name resolution", "Try again"];

/// Why a node cannot start.
#[derive(Debug)]
pub(crate) enum StartError {
    /// A setting is wrong, so a restart does not help.
    Invalid(String),
    /// A prerequisite is missing and may still appear.
    Unavailable(String),
}

/// Checks the configuration, and waits up to [`WAIT_MAX`] for missing prerequisites.
///
/// SIGTERM and SIGINT have no handlers yet. Either signal therefore ends the wait immediately, even
/// during a DNS lookup or on a hung mount.
pub(crate) fn wait_for_prerequisites(config: &Config) -> Result<(), StartError> {
    hung_paths::wait_for_file_system("--data", &config.data);
    config.tls.iter().for_each(|dir| hung_paths::wait_for_file_system("--tls", dir));
    config.check_values().map_err(StartError::Invalid)?;
    // A missing address or directory could also be a typo. A typo is far more likely on a manual
    // first start.
    let may_be_booting =
        systemd::has_service_manager() || config.data.join(identity::NAME).exists();
    let deadline = clock::monotonic() + WAIT_MAX;
    let mut logged = None;
    while let Some(missing) = first_missing_prerequisite(config, may_be_booting)? {
        let seconds = WAIT_MAX.as_secs();
        if clock::monotonic() >= deadline {
            let why = format!("cannot start after waiting {seconds} s: {missing}");
            systemd::notify_waiting(&why);
            return Err(StartError::Unavailable(why));
        }
        if logged.is_none() {
            ignore_sighup();
        }
        if logged.as_ref() != Some(&missing) {
            log::warn!("waiting up to {seconds} s to start: {missing}");
        }
        systemd::notify_waiting(&format!("waiting: {missing}"));
        logged = Some(missing);
        std::thread::sleep(RETRY_PAUSE);
    }
    // Avoid `Config::check`: a repeated DNS lookup could fail temporarily.
    command_dir_type_error(config).map_or(Ok(()), |why| Err(StartError::Invalid(why)))
}

/// Returns an error message if `--command-dir` responds, but is not a directory.
fn command_dir_type_error(config: &Config) -> Option<String> {
    let (dir, commands) = (config.commands.command_dir.as_ref()?, config.commands.clone());
    hung_paths::run_with_path_timeout("--command-dir", dir, move || commands.fault())?
}

/// Describes the first prerequisite that is worth waiting for.
fn first_missing_prerequisite(
    config: &Config,
    may_be_booting: bool,
) -> Result<Option<String>, StartError> {
    let listen = &config.listen;
    let addrs: Vec<SocketAddr> = match listen.to_socket_addrs() {
        Ok(addrs) => addrs.collect(),
        Err(error) if is_temporary_dns_error(&error) => {
            return Ok(Some(format!("cannot resolve {listen}: {error}. Check the name server")));
        }
        Err(error) => {
            return Err(StartError::Invalid(format!(
                "--listen {listen}: {error}; use an address of this host"
            )));
        }
    };
    config.reject_insecure_public_listen(&addrs).map_err(StartError::Invalid)?;
    if !may_be_booting {
        return Ok(None);
    }
    if addrs.iter().all(is_ip_unassigned_locally) {
        return Ok(Some(format!(
            "cannot listen on {listen}: no network interface has this address. Bring the \
             interface up, or set --listen to an address of this host"
        )));
    }
    let commands = config.commands.command_dir.as_ref().and_then(|dir| {
        let owned = dir.clone();
        hung_paths::run_with_path_timeout("--command-dir", dir, move || {
            missing_dir_error("--command-dir", &owned)
        })?
    });
    Ok(commands.or_else(|| missing_dir_error("--tls", config.tls.as_ref()?)))
}

fn missing_dir_error(flag: &str, dir: &Path) -> Option<String> {
    let is_missing = dir.try_exists().is_ok_and(|exists| !exists);
    is_missing.then(|| format!("{flag} {}: no such directory. Mount or create it", dir.display()))
}

/// Returns whether a lookup failed with `EAI_AGAIN` or `EAI_SYSTEM` (`getaddrinfo(3)`).
fn is_temporary_dns_error(error: &io::Error) -> bool {
    let text = error.to_string();
    error.raw_os_error().is_some() || TEMPORARY_LOOKUP_ERRORS.iter().any(|it| text.ends_with(it))
}

/// Returns whether this IP address is missing from all interfaces. Binding a UDP socket occupies no
/// TCP port.
fn is_ip_unassigned_locally(addr: &SocketAddr) -> bool {
    let mut any_port = *addr;
    any_port.set_port(0);
    UdpSocket::bind(any_port).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Keeps SIGHUP from ending the process. systemd would see a clean exit and would not restart the
/// node.
fn ignore_sighup() {
    if let Err(error) = signal_hook::flag::register(SIGHUP, Arc::default()) {
        log::warn!("cannot handle SIGHUP: {error}");
    }
}
