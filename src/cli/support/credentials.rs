//! The command line's token and certificates, from the environment or `~/.config/raftq/`.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use rustix::process::geteuid;

use crate::bench::submits::Access;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::client::client::{Builder, Client};
use crate::client::credentials::{self, CredentialError};
use crate::format::display::quote;
use crate::net::auth::job_token::TOKEN_VARIABLE;
use crate::net::auth::peer_user;
use crate::transport::tls::Connector;

/// The name of the CA file in the settings directory.
pub const KNOWN: &str = credentials::CA_FILE;

/// The name of the client certificate and key file in the settings directory.
pub const OWN: &str = credentials::CERTIFICATE_FILE;

/// Returns the path of a file in the user's settings directory.
pub fn setting(name: &str) -> Option<PathBuf> {
    credentials::settings_path(name)
}

/// Returns a client builder with the credentials, which are reloaded when their files change.
///
/// # Errors
/// Fails if a credential cannot be loaded, or if other users can access it.
pub fn client() -> Result<Builder, Failure> {
    Client::builder().load_credentials(&mut warn_unless_repeated).map_err(to_failure)
}

/// Like [`client`], with the token that a worker uses to submit jobs.
pub(in crate::cli) fn submitting_client() -> Result<Builder, Failure> {
    client()?.load_submit_token(&mut warn_unless_repeated).map_err(to_failure)
}

/// Returns the current credentials, for code that opens its own connections.
///
/// # Errors
/// As [`client`].
pub fn access() -> Result<Access, Failure> {
    let token =
        credentials::load_token(&mut warn_unless_repeated).map_err(to_failure)?.reload_and_get();
    Ok(Access { token, tls: encryption()? })
}

/// Returns the TLS connector, if a CA is configured.
///
/// # Errors
/// As [`client`].
pub fn encryption() -> Result<Option<Connector>, Failure> {
    Ok(credentials::load_tls_connector(&mut warn_unless_repeated)
        .map_err(to_failure)?
        .reload_and_get())
}

/// Returns how to give commands a token, if this process is a command that has only its job token.
pub(in crate::cli) fn token_advice_for_command() -> Option<String> {
    std::env::var_os(TOKEN_VARIABLE)?;
    if credentials::load_token(&mut drop).ok()?.reload_and_get().is_some() {
        return None;
    }
    let user = quote(&peer_user::name_of(geteuid().as_raw()));
    Some(format!(
        "A job token cannot submit. To let the commands of {user} submit, run as root on this \
         host: raftq token add {user} --commands | runuser -u {user} -- sh -c 'umask 077; mkdir \
         -p ~/.config/raftq; cat > ~/.config/raftq/token'"
    ))
}

/// Prints a warning, but not twice in a row. A subcommand may load the credentials twice.
fn warn_unless_repeated(text: String) {
    static LAST: Mutex<String> = Mutex::new(String::new());
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    if *last != text {
        narrate(&format!("raftq: {text}"));
        *last = text;
    }
}

fn to_failure(CredentialError { message, is_usage }: CredentialError) -> Failure {
    Failure::new(if is_usage { Exit::Usage } else { Exit::Failure }, message)
}
