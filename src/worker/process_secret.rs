//! Stores a command worker's process secret, so that its next process can reuse it.
//!
//! A registration with a known secret tells the cluster that the earlier attempts have stopped, and
//! their jobs then need not wait for their leases. The secret is therefore reused only after the
//! previous process's commands were killed.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::jobs::lease::ProcessSecret;
use crate::worker::orphans::kill_survivors;

/// The file holds the secret, and then its [`origin`]. It is not synced, because losing it only
/// delays jobs.
const NAME: &str = "process";

const FILE_BYTES_MAX: u64 = 128;

/// Returns this process's secret, or `None` if the system has no random source. Call this before
/// the first guard starts, which replaces the record of the previous guard.
pub(in crate::worker) fn obtain(notes: Option<&Path>) -> Option<ProcessSecret> {
    let Some(notes) = notes else { return ProcessSecret::random() };
    if let Some(secret) = read(notes).filter(|_| kill_survivors(notes)) {
        return Some(secret);
    }
    forget(notes);
    let secret = ProcessSecret::random()?;
    if let Err(error) = write(notes, secret) {
        log::warn!(
            "cannot write {}: {error}. After a crash, jobs will wait for their leases",
            notes.join(NAME).display()
        );
    }
    Some(secret)
}

/// Makes the next process draw a new secret.
pub(super) fn forget(notes: &Path) {
    if let Err(error) = fs::remove_file(notes.join(NAME))
        && error.kind() != io::ErrorKind::NotFound
    {
        log::warn!("cannot remove {}: {error}", notes.join(NAME).display());
    }
}

/// Returns a file's inode number and the kernel's boot id. A directory that was copied, or moved to
/// another host, cannot vouch for commands that may still run where it came from. A reboot looks
/// the same.
fn origin(file: &File) -> io::Result<Vec<u8>> {
    let boot_id = fs::read("/proc/sys/kernel/random/boot_id")?;
    Ok([&file.metadata()?.ino().to_le_bytes()[..], &boot_id].concat())
}

fn read(notes: &Path) -> Option<ProcessSecret> {
    let (file, mut bytes) = (File::open(notes.join(NAME)).ok()?, Vec::new());
    let origin = origin(&file).ok()?;
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let (secret, rest) = bytes.split_first_chunk()?;
    (rest == origin).then_some(ProcessSecret(*secret))
}

fn write(notes: &Path, secret: ProcessSecret) -> io::Result<()> {
    let path = notes.join(NAME);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let origin = origin(&file)?;
    file.write_all(&[&secret.0[..], &origin].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::orphans::{NOTE, record_guard_name};

    #[test]
    fn secret_is_reused_only_if_the_previous_commands_are_gone() {
        let dir = std::env::temp_dir().join(format!("raftq-secret-{}", std::process::id()));
        let copy = dir.join("copy");
        fs::create_dir_all(&copy).unwrap();
        let first = obtain(Some(&dir)).unwrap();
        assert_eq!(fs::metadata(dir.join(NAME)).unwrap().mode() & 0o777, 0o600);
        record_guard_name(&dir, &format!("{:016x}", fastrand::u64(..)));
        assert_eq!(obtain(Some(&dir)), Some(first));
        for name in [NAME, NOTE] {
            fs::copy(dir.join(name), copy.join(name)).unwrap();
        }
        assert_ne!(obtain(Some(&copy)), Some(first), "the original may still be running");
        let mut bytes = fs::read(dir.join(NAME)).unwrap();
        bytes[24] ^= 1;
        fs::write(dir.join(NAME), bytes).unwrap();
        let second = obtain(Some(&dir)).unwrap();
        assert_ne!(second, first, "the directory comes from another host");
        fs::write(dir.join(NOTE), "").unwrap();
        assert_ne!(obtain(Some(&dir)), Some(second), "the previous guard is unknown");
        assert_ne!(obtain(None), obtain(None));
        fs::remove_dir_all(dir).unwrap();
    }
}
