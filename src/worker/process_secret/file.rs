//! The file that holds a process secret.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::jobs::lease::ProcessSecret;

/// The file holds the secret, its own inode number, and a [`ProcessLocation`]. A copy has another
/// inode, and cannot vouch for commands that may still run where it came from. Losing the file only
/// delays jobs.
pub(super) const NAME: &str = "process";

const FILE_BYTES_MAX: u64 = 128;

/// The length of the kernel's boot id: a UUID and a newline.
pub(super) const BOOT_ID_BYTES: usize = 37;

/// Where a process runs.
pub(super) struct ProcessLocation {
    pub(super) boot_id: Vec<u8>,
    /// A hash of the machine id and the host name. It is empty unless the host is never cloned,
    /// because a clone of a running host looks the same as that host after a reboot.
    pub(super) host: Vec<u8>,
}

/// Returns whether the file was copied from another directory.
pub(in crate::worker) fn is_from_other_directory(notes: &Path) -> bool {
    fs::metadata(notes.join(NAME)).is_ok_and(|it| it.len() > 0) && read(notes).is_none()
}

/// Makes the next process draw a new secret.
pub(in crate::worker) fn remove_secret_file(notes: &Path) {
    if let Err(error) = fs::remove_file(notes.join(NAME))
        && error.kind() != io::ErrorKind::NotFound
    {
        log::warn!("cannot remove {}: {error}", notes.join(NAME).display());
    }
}

pub(super) fn read(notes: &Path) -> Option<(ProcessSecret, ProcessLocation)> {
    let (file, mut bytes) = (File::open(notes.join(NAME)).ok()?, Vec::new());
    let inode = file.metadata().ok()?.ino().to_le_bytes();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let (secret, rest) = bytes.split_first_chunk()?;
    let (boot_id, host) = rest.strip_prefix(&inode)?.split_at_checked(BOOT_ID_BYTES)?;
    Some((ProcessSecret(*secret), ProcessLocation { boot_id: boot_id.into(), host: host.into() }))
}

pub(super) fn write(
    notes: &Path,
    secret: ProcessSecret,
    origin: &ProcessLocation,
) -> io::Result<()> {
    let path = notes.join(NAME);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let inode = file.metadata()?.ino().to_le_bytes();
    file.write_all(&[&secret.0[..], &inode, &origin.boot_id, &origin.host].concat())?;
    // Only a file that names its host is of use after a power cut.
    if origin.host.is_empty() {
        return Ok(());
    }
    file.sync_all()?;
    File::open(notes)?.sync_all()
}
