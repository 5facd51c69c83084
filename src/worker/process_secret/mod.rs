//! Stores a command worker's process secret, so that its next process can reuse it.
//!
//! A registration with a known secret tells the cluster that the earlier attempts have stopped, and
//! their jobs then need not wait for their leases. The secret is therefore reused only after the
//! previous process's commands were killed, or have ended with a reboot.

pub(super) mod file;

use std::fs;
use std::io;
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::jobs::lease::ProcessSecret;
use crate::worker::orphans::{NOTE, kill_previous_guard_orphans, remove_copied_guard_name_file};
use crate::worker::process_secret::file::{NAME, ProcessLocation, read, remove_secret_file, write};

impl ProcessLocation {
    fn current(is_never_cloned: bool) -> io::Result<Self> {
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
pub(in crate::worker) fn inherit_or_create_secret(
    notes: Option<&Path>,
    is_never_cloned: bool,
) -> Option<ProcessSecret> {
    let Some(notes) = notes else { return ProcessSecret::random() };
    remove_copied_guard_name_file(notes);
    let origin = ProcessLocation::current(is_never_cloned);
    let inherited =
        origin.as_ref().ok().and_then(|origin| kill_orphans_and_inherit_secret(notes, origin));
    remove_secret_file(notes);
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
fn kill_orphans_and_inherit_secret(notes: &Path, now: &ProcessLocation) -> Option<ProcessSecret> {
    let (secret, then) = read(notes)?;
    if then.boot_id == now.boot_id {
        return kill_previous_guard_orphans(notes).then_some(secret);
    }
    if now.host.is_empty() || then.host != now.host {
        return None;
    }
    // A power cut may have torn the guard's record, which would discard the secret later.
    let _was_missing = fs::remove_file(notes.join(NOTE)).is_err();
    log::info!("this host has rebooted: the jobs that it was running can restart at once");
    Some(secret)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::file::BOOT_ID_BYTES;
    use super::*;
    use crate::worker::orphans::record_guard_name;

    #[test]
    fn secret_is_reused_only_if_the_previous_commands_are_gone() {
        let dir = std::env::temp_dir().join(format!("raftq-secret-{}", std::process::id()));
        let copy = dir.join("copy");
        fs::create_dir_all(&copy).unwrap();
        let obtain = |notes: Option<&Path>| inherit_or_create_secret(notes, false);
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
    fn secret_survives_a_reboot_only_on_the_same_never_cloned_host() {
        let dir = std::env::temp_dir().join(format!("raftq-reboot-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let origin = |boot, host: &str| ProcessLocation {
            boot_id: vec![boot; BOOT_ID_BYTES],
            host: host.into(),
        };
        let secret = ProcessSecret([7; 16]);
        for (then, now) in ["", "a", "b"].into_iter().flat_map(|it| [(it, ""), (it, "a")]) {
            remove_secret_file(&dir);
            write(&dir, secret, &origin(1, then)).unwrap();
            fs::write(dir.join(NOTE), "").unwrap();
            assert_eq!(
                kill_orphans_and_inherit_secret(&dir, &origin(1, now)),
                None,
                "no reboot, and an unknown guard"
            );
            let expected = (then == "a" && now == "a").then_some(secret);
            assert_eq!(
                kill_orphans_and_inherit_secret(&dir, &origin(2, now)),
                expected,
                "{then:?}, then {now:?}"
            );
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
