//! Stores a command worker's process secret, so that its next process can reuse it.
//!
//! A registration with a known secret tells the cluster that the earlier attempts have stopped, and
//! their jobs then need not wait for their leases. The secret is therefore reused only after the
//! previous process's commands were killed, or have ended with a reboot.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::jobs::lease::ProcessSecret;
use crate::worker::orphans::{NOTE, kill_survivors};

/// The file holds the secret, its own inode number, and an [`Origin`]. A copy has another inode,
/// and cannot vouch for commands that may still run where it came from. Losing the file only delays
/// jobs.
const NAME: &str = "process";

const FILE_BYTES_MAX: u64 = 128;

/// The length of the kernel's boot id: a UUID and a newline.
const BOOT_ID_BYTES: usize = 37;

/// Where a process runs.
struct Origin {
    boot_id: Vec<u8>,
    /// A hash of the machine id and the host name. It is empty unless the host is never cloned,
    /// because a clone of a running host looks the same as that host after a reboot.
    host: Vec<u8>,
}

impl Origin {
    fn here(is_never_cloned: bool) -> io::Result<Self> {
        let boot_id = fs::read("/proc/sys/kernel/random/boot_id")?;
        Ok(Self {
            boot_id,
            host: is_never_cloned.then(host_identity).flatten().unwrap_or_default(),
        })
    }
}

fn host_identity() -> Option<Vec<u8>> {
    let machine_id = fs::read_to_string("/etc/machine-id").unwrap_or_default();
    if u128::from_str_radix(machine_id.trim(), 16).unwrap_or(0) == 0 {
        log::warn!(
            "--never-cloned has no effect, because /etc/machine-id has no id: run \
             systemd-machine-id-setup, or mount the host's file into the container"
        );
        return None;
    }
    let name = fs::read("/proc/sys/kernel/hostname").ok()?;
    Some(Sha256::digest([machine_id.as_bytes(), &name].concat()).to_vec())
}

/// Returns this process's secret, or `None` if the system has no random source. Call this before
/// the first guard starts, which replaces the record of the previous guard.
pub(in crate::worker) fn obtain(
    notes: Option<&Path>,
    is_never_cloned: bool,
) -> Option<ProcessSecret> {
    let Some(notes) = notes else { return ProcessSecret::random() };
    disown_copy(notes);
    let origin = Origin::here(is_never_cloned);
    let inherited = origin.as_ref().ok().and_then(|origin| inherit(notes, origin));
    forget(notes);
    let secret = inherited.or_else(ProcessSecret::random)?;
    if let Err(error) = origin.and_then(|origin| write(notes, secret, &origin)) {
        log::warn!(
            "cannot write {}: {error}. After a crash, jobs will wait for their leases",
            notes.join(NAME).display()
        );
    }
    Some(secret)
}

/// Returns the previous process's secret, if none of its commands can be running.
fn inherit(notes: &Path, now: &Origin) -> Option<ProcessSecret> {
    let (secret, then) = read(notes)?;
    if then.boot_id == now.boot_id {
        return kill_survivors(notes).then_some(secret);
    }
    if now.host.is_empty() || then.host != now.host {
        return None;
    }
    // A power cut may have torn the guard's record, which would discard the secret later.
    let _was_missing = fs::remove_file(notes.join(NOTE)).is_err();
    log::info!("this host has rebooted: the jobs that it was running can restart at once");
    Some(secret)
}

/// Removes the guard's record from a copied directory. That guard belongs to the original, which
/// may still be running commands on this host.
pub(super) fn disown_copy(notes: &Path) {
    let is_written = fs::metadata(notes.join(NAME)).is_ok_and(|it| it.len() > 0);
    if is_written && read(notes).is_none() {
        let _was_missing = fs::remove_file(notes.join(NOTE)).is_err();
    }
}

/// Makes the next process draw a new secret.
pub(super) fn forget(notes: &Path) {
    if let Err(error) = fs::remove_file(notes.join(NAME))
        && error.kind() != io::ErrorKind::NotFound
    {
        log::warn!("cannot remove {}: {error}", notes.join(NAME).display());
    }
}

fn read(notes: &Path) -> Option<(ProcessSecret, Origin)> {
    let (file, mut bytes) = (File::open(notes.join(NAME)).ok()?, Vec::new());
    let inode = file.metadata().ok()?.ino().to_le_bytes();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let (secret, rest) = bytes.split_first_chunk()?;
    let (boot_id, host) = rest.strip_prefix(&inode)?.split_at_checked(BOOT_ID_BYTES)?;
    Some((ProcessSecret(*secret), Origin { boot_id: boot_id.into(), host: host.into() }))
}

fn write(notes: &Path, secret: ProcessSecret, origin: &Origin) -> io::Result<()> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::orphans::record_guard_name;

    #[test]
    fn secret_is_reused_only_if_the_previous_commands_are_gone() {
        let dir = std::env::temp_dir().join(format!("raftq-secret-{}", std::process::id()));
        let copy = dir.join("copy");
        fs::create_dir_all(&copy).unwrap();
        let obtain = |notes: Option<&Path>| obtain(notes, false);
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

    #[test]
    fn secret_outlasts_a_reboot_only_on_the_same_host_that_is_never_cloned() {
        let dir = std::env::temp_dir().join(format!("raftq-reboot-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let origin =
            |boot, host: &str| Origin { boot_id: vec![boot; BOOT_ID_BYTES], host: host.into() };
        let secret = ProcessSecret([7; 16]);
        for (then, now) in ["", "a", "b"].into_iter().flat_map(|it| [(it, ""), (it, "a")]) {
            forget(&dir);
            write(&dir, secret, &origin(1, then)).unwrap();
            fs::write(dir.join(NOTE), "").unwrap();
            assert_eq!(inherit(&dir, &origin(1, now)), None, "no reboot, and an unknown guard");
            let expected = (then == "a" && now == "a").then_some(secret);
            assert_eq!(inherit(&dir, &origin(2, now)), expected, "{then:?}, then {now:?}");
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
