//! Keeps stored data private to its owner.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::OFlags;
use rustix::process::geteuid;

pub(crate) const FILE_MODE: u32 = 0o600;
pub(crate) const DIRECTORY_MODE: u32 = 0o700;

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const SEARCH: u32 = 0o011;
const SETGID: u32 = 0o2000;

/// The files of a command worker, in a node's directory or in its own.
const WORKER_FILES: [&str; 5] = ["lock", "guard", "process", "worker", "worker.tmp"];

/// The prefixes of a node's other files.
const NODE_FILES: [&str; 6] = ["identity", "log-", "log.tmp-", "snap-", "snap.", "staged."];

/// The prefixes of the subdirectories that hold files which were set aside.
const SUBDIRECTORIES: [&str; 2] = ["damaged-", "before-recovery-"];

/// Removes other users' access to a node's directory and to raftq's files in it. A failure is only
/// logged, because some file systems have no modes, and a volume's root often has another owner.
pub(crate) fn restrict_data_directory(path: &Path) {
    let mut bits = GROUP | OTHERS;
    for name in list_file_names(path) {
        let entry = path.join(&name);
        if is_data_file(&name) {
            remove_group_and_other_access(&entry);
        } else if has_prefix(&name, &SUBDIRECTORIES) && !entry.is_symlink() {
            remove_group_and_other_access(&entry);
            let files = list_file_names(&entry).filter(|name| is_data_file(name));
            files.for_each(|name| remove_group_and_other_access(&entry.join(name)));
        } else if !["lost+found", "raftq.sock"].contains(&name.as_str()) {
            // Commands of another user may need this entry, for example as their working directory.
            bits &= !SEARCH;
        }
    }
    let shown = path.display();
    match File::open(path).and_then(|directory| clear_mode_bits(&directory, bits)) {
        Ok(true) => log::info!("removed other users' access to {shown}"),
        Ok(false) => {}
        Err(error) => log::info!("cannot restrict {shown} itself, only the files in it: {error}"),
    }
}

/// Removes other users' access to a worker's files. The directory may have other uses.
pub(crate) fn restrict_worker_files(path: &Path) {
    WORKER_FILES.iter().for_each(|name| remove_group_and_other_access(&path.join(name)));
}

/// Returns whether the modes of a directory and of a data file let every user read that file.
pub(crate) fn is_data_world_readable(path: &Path) -> bool {
    let allows = |path: &Path, bit: u32| fs::metadata(path).is_ok_and(|it| it.mode() & bit != 0);
    allows(path, 0o001)
        && list_file_names(path).any(|it| is_data_file(&it) && allows(&path.join(it), 0o004))
}

/// Returns advice if `error` says that this process may not write to the data directory `path`.
pub(crate) fn unwritable_dir_advice(error: &io::Error, path: &Path) -> Option<String> {
    let path = std::path::absolute(path).ok()?;
    let (dir, owner) = path.ancestors().find_map(|it| Some((it, it.metadata().ok()?.uid())))?;
    let (uid, shown) = (geteuid().as_raw(), dir.display());
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        return Some(format!("Mount a writable volume at {shown}, or choose another --data"));
    }
    let path = path.display();
    (error.kind() == io::ErrorKind::PermissionDenied).then(|| {
        format!(
            "This process runs as uid {uid}, and {shown} belongs to uid {owner}. As root, run \
             `mkdir -p {path} && chown -R {uid} {path}`; in Kubernetes, set `fsGroup`"
        )
    })
}

/// Lists a directory. If it is unreadable, the caller's next access reports that.
fn list_file_names(path: &Path) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned())
}

fn has_prefix(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

fn is_data_file(name: &str) -> bool {
    WORKER_FILES.contains(&name) || has_prefix(name, &NODE_FILES)
}

/// Does not follow a symbolic link, because another user may have created it.
fn remove_group_and_other_access(path: &Path) {
    if !fs::metadata(path).is_ok_and(|it| it.mode() & (GROUP | OTHERS) != 0) {
        return;
    }
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(path);
    if let Err(error) = opened.and_then(|file| clear_mode_bits(&file, GROUP | OTHERS)) {
        log::warn!("cannot make {} private: {error}. Run `chmod go=` on it", path.display());
    }
}

/// Clears permission bits, and returns whether any was set.
///
/// The group keeps its access to another owner's file, because this process may depend on it. It
/// also keeps its access to a setgid directory, by which Kubernetes recognizes an `fsGroup` volume.
fn clear_mode_bits(file: &File, bits: u32) -> io::Result<bool> {
    let metadata = file.metadata()?;
    let needs_group = metadata.uid() != geteuid().as_raw() || metadata.mode() & SETGID != 0;
    let bits = metadata.mode() & if needs_group { bits & OTHERS } else { bits };
    if bits != 0 {
        file.set_permissions(Permissions::from_mode(metadata.mode() & !bits))?;
    }
    Ok(bits != 0)
}
