//! A data directory's identity, the salt for its records, and its lock.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use crate::msgpack::PackError;
use crate::msgpack::unpack::{Structs, unpack};
use crate::storage::disk::{Directory, Disk, DiskFile, read_up_to};
use crate::storage::error::{OpenError, is_out_of_space};
use crate::storage::permissions::{DIRECTORY_MODE, restrict_data_directory};
use crate::types::{DirId, Level, NodeId};

pub const NAME: &str = "identity";
pub(super) const TEMPORARY_NAME: &str = "identity.tmp";
/// The lock file of a running node.
pub const LOCK: &str = "lock";

/// The format of the whole directory. The logs of formats 1 and 2 would be misread as empty.
const FORMAT: u32 = 3;

/// The format while a node is healing. A version without healing would vote, so it must not start
/// on such a directory.
const FORMAT_HEALING: u32 = 4;

/// The format after the cluster's level has risen. The identity records the level. Versions without
/// support for that level must not start. The first release rejects this format number before it
/// reads the log.
const FORMAT_UPGRADED: u32 = 5;

/// A placeholder node id: the directory has no id yet, or the caller accepts any id.
pub const UNNAMED: NodeId = NodeId(0);

/// Longer than any identity.
const IDENTITY_BYTES_MAX: usize = 4096;

/// Whether the directory has lost synced data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mark {
    /// Nothing was lost.
    #[default]
    Whole,
    /// Synced data is damaged, and is being moved into the subdirectory with this number.
    SettingAside(u32),
    /// The node restarted with an empty log. It must not vote or count towards a quorum until Raft
    /// has healed it.
    Healing,
}

/// The contents of the identity file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    format: u32,
    pub node: NodeId,
    /// The directory's own id. A recreated directory gets a different id.
    pub dir: DirId,
    /// Part of every record's checksum.
    pub salt: u64,
    /// Whether the first log record was written. If this flag is set and the directory has no
    /// records, the node has lost its votes. If the flag is clear, the first start was interrupted
    /// before any vote or acknowledgement.
    pub begun: bool,
    #[serde(default)]
    pub mark: Mark,
    /// The highest level of any data in the directory.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
    /// The node was removed or replaced, and must never start on this directory again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retired: bool,
    /// A cluster had recorded an earlier directory for this node, and this directory replaces it.
    /// This node must therefore never bootstrap a new cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_founds: bool,
    /// The log has a durable record in this segment or in a later one. This is only a lower bound,
    /// so it stays true under versions that ignore or drop the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    newest_segment: Option<u64>,
    /// The number of the log's last record at the last clean stop. Record numbers only grow, even
    /// when Raft replaces entries, so this is a lower bound too, and a start need not clear it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_record: Option<u64>,
}

/// Every version writes these fields, so they are read first.
#[derive(Deserialize)]
struct Head {
    format: u32,
    #[serde(default)]
    level: Level,
}

impl Identity {
    pub(super) fn newest_segment(&self) -> u64 {
        self.newest_segment.unwrap_or(0)
    }

    pub(super) fn last_record_seq(&self) -> Option<u64> {
        self.last_record
    }

    /// Chooses the lowest format that keeps unsuitable versions from starting.
    fn with_lowest_safe_format(self) -> Self {
        let format = match self.mark {
            _ if !self.level.is_first() => FORMAT_UPGRADED,
            Mark::Whole => FORMAT,
            Mark::Healing | Mark::SettingAside(_) => FORMAT_HEALING,
        };
        Self { format, ..self }
    }
}

/// A shared handle through which threads update an open directory's identity. Clones share it.
#[derive(Clone, Debug)]
pub struct Keeper<D: Disk> {
    disk: D,
    identity: Arc<Mutex<Identity>>,
}

impl<D: Disk> Keeper<D> {
    #[must_use]
    pub fn new(disk: D, identity: Identity) -> Self {
        Self { disk, identity: Arc::new(Mutex::new(identity)) }
    }

    fn lock_identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Durably raises the directory's level before data of that level is written. An older version
    /// then refuses to start on the directory.
    pub fn rise(&self, level: Level) -> io::Result<()> {
        self.update_and_persist(|identity| identity.level = identity.level.max(level))
    }

    #[must_use]
    pub fn now(&self) -> Identity {
        *self.lock_identity()
    }

    /// Durably records the node id that the cluster assigned.
    pub fn name(&self, node: NodeId) -> io::Result<()> {
        self.update_and_persist(|identity| identity.node = node)
    }

    /// Durably records that this directory has left its cluster permanently.
    pub fn retire(&self) -> io::Result<()> {
        self.update_and_persist(|identity| identity.is_retired = true)
    }

    /// Durably records that this directory replaces a lost directory, and must not bootstrap.
    pub fn forbid_founding(&self) -> io::Result<()> {
        self.update_and_persist(|identity| identity.never_founds = true)
    }

    /// Durably records that the log has reached a segment. Call it after the segment's first record
    /// is synced, so that a power cut cannot look like a loss, and before it is acknowledged.
    ///
    /// On a full disk, a later call records the segment. The node must keep running on its
    /// preallocated segments, so that it can drain its backlog.
    pub(crate) fn persist_newest_segment(&self, number: u64) -> io::Result<()> {
        let mut identity = self.lock_identity();
        if number <= identity.newest_segment() {
            return Ok(());
        }
        let changed = Identity { newest_segment: Some(number), ..*identity };
        match write_temporary(&self.disk, &changed) {
            Ok(file) => rename_into_place(&self.disk, &file).map(|()| *identity = changed),
            Err(error) if is_out_of_space(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Durably records that the log has synced the record with this number.
    pub(super) fn persist_last_record_seq(&self, seq: u64) -> io::Result<()> {
        self.update_and_persist(|identity| identity.last_record = Some(seq))
    }

    pub(super) fn disk(&self) -> &D {
        &self.disk
    }

    /// Returns whether the file holds the current identity.
    pub(super) fn is_stored_on(&self, disk: &impl Disk) -> Result<bool, OpenError> {
        let identity = self.lock_identity();
        Ok(load(disk)? == *identity)
    }

    /// Durably replaces a lost or damaged file.
    pub(super) fn rewrite_file(&self) -> io::Result<()> {
        write_atomically(&self.disk, &self.lock_identity())
    }

    fn update_and_persist(&self, change: impl FnOnce(&mut Identity)) -> io::Result<()> {
        let mut identity = self.lock_identity();
        let mut changed = *identity;
        change(&mut changed);
        if changed != *identity {
            changed = changed.with_lowest_safe_format();
            write_atomically(&self.disk, &changed)?;
            *identity = changed;
        }
        Ok(())
    }

    /// Changes the mark, as [`mark`] does.
    pub fn mark(&self, to: Mark) -> Result<(), OpenError> {
        let mut identity = self.lock_identity();
        *identity = mark(&self.disk, *identity, to)?;
        Ok(())
    }
}

/// Opens or creates the directory, and takes its lock. The returned file holds the lock.
pub fn enter(path: &Path, node: NodeId) -> Result<(Directory, Identity, File), OpenError> {
    let shown = path.display().to_string();
    let parent = parent_of(path);
    // The path may exist but be inaccessible, so do not advise creating it.
    if !path.try_exists().map_err(OpenError::io(shown.as_str()))? {
        if !parent.try_exists().map_err(OpenError::io(parent.display().to_string()))? {
            return Err(OpenError::NoParent(parent.to_path_buf()));
        }
        let made = fs::DirBuilder::new().mode(DIRECTORY_MODE).create(path);
        made.map_err(OpenError::io(shown.as_str()))?;
    }
    let directory = Directory::new(path);
    let known = is_known(&directory, path)?;
    let lock = directory.create(LOCK).map_err(OpenError::io(shown.as_str()))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(OpenError::InUse(path.to_path_buf())),
        Err(TryLockError::Error(error)) => {
            return Err(OpenError::Io { path: format!("{shown}/{LOCK}"), error });
        }
    }
    let identity = if known {
        load(&directory)?
    } else {
        // Without this sync, a power cut could lose the directory, and the node would restart
        // empty.
        sync_parent(parent).map_err(OpenError::io(parent.display().to_string()))?;
        log::info!("{shown} has no data: initializing a new, empty data directory");
        make(&directory, node)?
    };
    if identity.node != node && identity.node != UNNAMED && node != UNNAMED {
        let dir = path.to_path_buf();
        return Err(OpenError::OtherNode { dir, owner: identity.node, node });
    }
    restrict_data_directory(path);
    Ok((directory, identity, lock))
}

/// Returns whether a directory has an identity. Fails with [`OpenError::Foreign`] if the directory
/// has other files but no identity. `path` is used in errors.
pub fn is_known<D: Disk>(disk: &D, path: &Path) -> Result<bool, OpenError> {
    let names = disk.list().map_err(OpenError::io(path.display().to_string()))?;
    let known = names.iter().any(|name| name == NAME);
    if !known
        && names.iter().any(|name| ![TEMPORARY_NAME, LOCK, "lost+found"].contains(&name.as_str()))
    {
        return Err(OpenError::Foreign(path.to_path_buf()));
    }
    Ok(known)
}

pub(super) fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Makes a new directory's entry in its parent durable. An unreadable parent is not an error. In
/// that case, another user created the directory long ago.
pub(super) fn sync_parent(parent: &Path) -> io::Result<()> {
    match File::open(parent) {
        Ok(directory) => directory.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            log::warn!("{} cannot be synced: {error}", parent.display());
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Generates an identity and makes it durable.
pub fn make<D: Disk>(disk: &D, node: NodeId) -> Result<Identity, OpenError> {
    let identity = Identity {
        format: FORMAT,
        node,
        dir: DirId(fastrand::u128(..).to_be_bytes()),
        salt: fastrand::u64(..),
        begun: false,
        mark: Mark::Whole,
        level: Level::FIRST,
        is_retired: false,
        never_founds: false,
        newest_segment: None,
        last_record: None,
    };
    write_atomically(disk, &identity).map_err(OpenError::io(NAME))?;
    Ok(identity)
}

/// Durably records that the log was started.
pub fn begin<D: Disk>(disk: &D, identity: Identity) -> Result<Identity, OpenError> {
    let identity = Identity { begun: true, ..identity };
    write_atomically(disk, &identity).map_err(OpenError::io(NAME))?;
    Ok(identity)
}

/// Durably changes the mark. `SettingAside` also forgets the log and generates a new salt.
pub fn mark<D: Disk>(disk: &D, identity: Identity, mark: Mark) -> Result<Identity, OpenError> {
    let identity = match mark {
        Mark::Whole | Mark::Healing => Identity { mark, ..identity },
        Mark::SettingAside(_) => {
            let salt = fastrand::u64(..);
            Identity {
                mark,
                begun: false,
                newest_segment: None,
                last_record: None,
                salt,
                ..identity
            }
        }
    };
    let identity = identity.with_lowest_safe_format();
    write_atomically(disk, &identity).map_err(OpenError::io(NAME))?;
    Ok(identity)
}

fn write_atomically<D: Disk>(disk: &D, identity: &Identity) -> io::Result<()> {
    rename_into_place(disk, &write_temporary(disk, identity)?)
}

fn write_temporary<D: Disk>(disk: &D, identity: &Identity) -> io::Result<D::File> {
    let body = rmp_serde::to_vec_named(identity).map_err(io::Error::other)?;
    let mut bytes = crc32fast::hash(&body).to_le_bytes().to_vec();
    bytes.extend(body);
    let file = disk.create(TEMPORARY_NAME)?;
    file.write_at(&bytes, 0)?;
    Ok(file)
}

fn rename_into_place<D: Disk>(disk: &D, file: &D::File) -> io::Result<()> {
    file.sync()?;
    disk.rename(TEMPORARY_NAME, NAME)?;
    disk.sync_dir()
}

/// Reads the identity of a directory that has one.
pub fn load<D: Disk>(disk: &D) -> Result<Identity, OpenError> {
    let file = disk.open(NAME).map_err(OpenError::io(NAME))?;
    let bytes = read_up_to(&file, 0, IDENTITY_BYTES_MAX).map_err(OpenError::io(NAME))?;
    let damaged = |what: &str| OpenError::Identity { file: NAME.into(), what: what.into() };
    let (crc, body) = bytes.split_at_checked(4).ok_or_else(|| damaged("it is truncated"))?;
    if crc32fast::hash(body).to_le_bytes() != crc {
        return Err(damaged("a wrong checksum"));
    }
    // Check the version before decoding the rest.
    let unreadable = |error: PackError| damaged(&error.to_string());
    let Head { format, level } = unpack(body, Structs::Either).map_err(unreadable)?;
    if level > Level::NEWEST {
        return Err(OpenError::Newer(level));
    }
    if !(FORMAT..=FORMAT_UPGRADED).contains(&format) {
        return Err(OpenError::Version(format));
    }
    unpack(body, Structs::Either).map_err(unreadable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk::memory::{Fault, Memory};

    #[test]
    fn interrupted_log_end_update_leaves_a_valid_identity() {
        for step in 0.. {
            let first = Memory::default();
            Keeper::new(first.clone(), make(&first, NodeId(1)).unwrap())
                .persist_last_record_seq(3)
                .unwrap();
            let disk = first.after_power_cut();
            let keeper = Keeper::new(disk.clone(), load(&disk).unwrap());
            disk.fail_at(step, Fault::Io);
            let is_recorded = keeper.persist_last_record_seq(7).is_ok();
            let found = load(&disk.after_power_cut()).unwrap().last_record_seq();
            assert!(found == Some(7) || (found == Some(3) && !is_recorded), "{step}: {found:?}");
            if is_recorded {
                break;
            }
        }
    }

    #[test]
    fn full_disk_postpones_the_identity_update_without_an_error() {
        let disk = Memory::default();
        let keeper = Keeper::new(disk.clone(), make(&disk, NodeId(1)).unwrap());
        for (full_from, recorded) in [(0, 0), (u64::MAX, 3)] {
            disk.fail_at(full_from, Fault::Full);
            keeper.persist_newest_segment(3).unwrap();
            assert_eq!(load(&disk).unwrap().newest_segment(), recorded);
        }
        disk.fail_at(0, Fault::Io);
        assert!(keeper.persist_newest_segment(4).is_err());
    }
}
