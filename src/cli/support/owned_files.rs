//! Writes files such as keys atomically. Each file gets the same owner as its directory, because
//! root may create certificates for a node that runs as another user.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use crate::cli::support::exit::Failure;

/// Who may read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum FileAccess {
    Owner,
    All,
}

/// Gives a new file or directory the owner of its parent.
fn inherit_owner_if_root(new: &Path, within: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let owner = fs::metadata(within)?;
    chown(new, Some(owner.uid()), Some(owner.gid()))
}

/// Creates a directory and its parents, accessible only to the owner.
pub(in crate::cli) fn create_private_dir(dir: &Path) -> Result<(), Failure> {
    if dir.is_dir() {
        return Ok(());
    }
    let above = dir.parent().filter(|above| !above.as_os_str().is_empty());
    above.map_or(Ok(()), create_private_dir)?;
    let made = fs::DirBuilder::new().mode(0o700).create(dir);
    let above = above.unwrap_or(Path::new("."));
    let made = made.and_then(|()| inherit_owner_if_root(dir, above));
    made.map_err(|error| Failure::at_path(dir, error))?;
    sync_dir(above)
}

/// Makes the names in a directory durable. A directory that cannot be read, or whose file system
/// cannot sync directories, is accepted as it is.
pub(in crate::cli) fn sync_dir(dir: &Path) -> Result<(), Failure> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(dir.join(".")).and_then(|dir| dir.sync_all()) {
        Err(error) if !matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => {
            Err(Failure::at_path(dir, error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Writes files into a directory, durably. All files are synced before any is renamed into place.
pub(in crate::cli) fn write_synced_files(
    dir: &Path,
    files: &[(&str, &str, FileAccess)],
) -> Result<(), Failure> {
    let mut ready: Vec<(PathBuf, PathBuf)> = Vec::new();
    for (name, text, readers) in files {
        let mut new = OsString::from(name);
        new.push(".new");
        let new = dir.join(new);
        create_synced_file(&new, text, *readers, dir)
            .map_err(|error| Failure::at_path(&new, error))?;
        ready.push((new, dir.join(name)));
    }
    ready.iter().try_for_each(|(new, path)| {
        fs::rename(new, path).map_err(|error| Failure::at_path(path, error))
    })?;
    sync_dir(dir)
}

fn create_synced_file(new: &Path, text: &str, readers: FileAccess, dir: &Path) -> io::Result<()> {
    // Remove a leftover of an interrupted write.
    match fs::remove_file(new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let mode = if readers == FileAccess::Owner { 0o600 } else { 0o644 };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(new)?;
    file.write_all(text.as_bytes())?;
    inherit_owner_if_root(new, dir)?;
    file.sync_all()
}
