//! Reads tokens and private keys from files, and rejects a file that other users can access.
//!
//! As in PostgreSQL, a file must grant no permissions to its group or to others. As an exception,
//! the group may read a file that root owns. Several platforms deliver secrets that way, and the
//! service cannot `chmod` them:
//!
//! - Kubernetes with `fsGroup` adds 0440 to a secret's `defaultMode`, and root stays the owner.
//! - systemd's `LoadCredential=` uses an ACL, so the file appears as mode 0440, owned by root.
//! - Debian keeps private keys as `root:ssl-cert` 0640.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a secret file. A key may share its file with a certificate chain.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why a secret file was not read. The message omits the path, which the caller adds.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretFileError {
    /// The file does not exist.
    #[error("no such file")]
    Missing,
    /// The file, or a directory above it, is not accessible to this user.
    #[error("permission denied: this user cannot read the file or search a directory above it")]
    Denied,
    /// The permissions give other users access.
    #[error(
        "other users can read or change this secret (mode {mode:04o}): use chmod 600, or 640 if \
         root owns the file"
    )]
    #[cfg_attr(not(unix), expect(dead_code, reason = "only Unix has permission bits"))]
    Exposed {
        /// The permission bits.
        mode: u32,
    },
    /// Any other failure.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for SecretFileError {
    fn from(error: io::Error) -> Self {
        let kind = error.kind();
        if matches!(kind, io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
            Self::Missing
        } else if kind == io::ErrorKind::PermissionDenied {
            Self::Denied
        } else {
            Self::Io(error)
        }
    }
}

/// Reads a secret. Symbolic links are followed, and the permissions are checked on the open file,
/// so the check applies to the bytes that are returned.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, SecretFileError> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        return Err(SecretFileError::Io(io::ErrorKind::IsADirectory.into()));
    }
    check_permissions(&metadata)?;
    let mut bytes = Vec::new();
    if file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(SecretFileError::Io(io::ErrorKind::FileTooLarge.into()));
    }
    Ok(bytes)
}

/// Checks the permissions of a secret file.
#[cfg(unix)]
pub(crate) fn check_permissions(metadata: &Metadata) -> Result<(), SecretFileError> {
    use std::os::unix::fs::MetadataExt;

    let mode = metadata.mode() & 0o7777;
    if is_safe_secret_mode(metadata.uid(), mode) {
        Ok(())
    } else {
        Err(SecretFileError::Exposed { mode })
    }
}

/// Other systems have no permission bits to check.
#[cfg(not(unix))]
pub(crate) fn check_permissions(_metadata: &Metadata) -> Result<(), SecretFileError> {
    Ok(())
}

#[cfg(unix)]
fn is_safe_secret_mode(owner: u32, mode: u32) -> bool {
    let forbidden = if owner == 0 { 0o037 } else { 0o077 };
    mode & forbidden == 0
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn group_readable_secret_file_must_be_owned_by_root() {
        for mode in [0o400, 0o600, 0o700] {
            assert!(is_safe_secret_mode(0, mode) && is_safe_secret_mode(1000, mode), "{mode:o}");
        }
        for mode in [0o440, 0o640] {
            assert!(is_safe_secret_mode(0, mode) && !is_safe_secret_mode(1000, mode), "{mode:o}");
        }
        for mode in [0o660, 0o650, 0o644, 0o604, 0o602, 0o601] {
            assert!(!is_safe_secret_mode(0, mode) && !is_safe_secret_mode(1000, mode), "{mode:o}");
        }
    }
}
