//! Writes the CA and a client certificate to `~/.config/raftq`, so that commands need no options.

use std::fs;
use std::path::PathBuf;

use crate::cli::support::credentials::{KNOWN, OWN, setting};
use crate::cli::support::exit::narrate;
use crate::cli::support::owned_files::{FileAccess, create_private_dir, write_synced_files};
use crate::transport::tls::split_certificates;

/// Returns the settings directory if its `ca.crt` and `bundle` have a CA in common. An exact match
/// is not required, because the two differ during a rotation.
pub(in crate::cli) fn settings_dir_if_same_cluster(bundle: &str) -> Option<PathBuf> {
    let path = setting(KNOWN)?;
    let known = split_certificates(&fs::read(&path).ok()?).ok()?;
    let is_shared = split_certificates(bundle.as_bytes()).ok()?.iter().any(|ca| known.contains(ca));
    path.parent().filter(|_| is_shared).map(ToOwned::to_owned)
}

/// Writes the CA bundle and a certificate with its key. Settings that belong to another cluster are
/// not overwritten. In that case, prints `otherwise`, which explains how to reach this cluster.
pub(in crate::cli) fn save_credentials_or_warn(authority: &str, own: &str, otherwise: &str) {
    let Some(ca) = setting(KNOWN) else { return };
    let Some(folder) = ca.parent() else { return };
    if ca.exists() && settings_dir_if_same_cluster(authority).is_none() {
        let ca = ca.display();
        narrate(&format!(
            "raftq: {ca} belongs to another cluster and was kept. For this cluster: {otherwise}"
        ));
        return;
    }
    let files = [(KNOWN, authority, FileAccess::All), (OWN, own, FileAccess::Owner)];
    match create_private_dir(folder).and_then(|()| write_synced_files(folder, &files)) {
        Ok(()) => narrate(&format!(
            "raftq: wrote {KNOWN} and {OWN} to {}, where your commands find them",
            folder.display()
        )),
        Err(failure) => narrate(&format!(
            "raftq: cannot write a certificate for your commands: {}. Instead: {otherwise}",
            failure.message
        )),
    }
}
