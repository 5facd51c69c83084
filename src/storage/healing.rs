//! Sets damaged files aside, so that a node can restart empty and heal from its peers.
//!
//! The log and snapshots are moved unchanged into `damaged-N/` in the data directory, and are never
//! deleted. The identity file stays, because the other nodes need it to recognize this node. The
//! identity gets a healing mark and a new salt. The new salt invalidates all old records.
//!
//! The mark is durable before the first file moves. If a starting node finds the mark, the node
//! resumes the move even without `--heal`. The mark is cleared only when Raft reports that the node
//! is healed (`src/raft/healing.rs`).

use std::fs::File;
use std::io;
use std::path::Path;

use crossbeam_channel::Sender;

use crate::storage::disk::{Directory, Disk};
use crate::storage::error::{OpenError, is_unreadable};
use crate::storage::identity::{self, Identity, Mark};
use crate::storage::log::Options;
use crate::storage::recover::{Survey, check};
use crate::storage::snapshot::{SnapshotError, Snapshots};
use crate::storage::threads::{Event, Opened, open_on};
use crate::types::NodeId;

pub use crate::storage::recover::{ASIDE, resume};

/// The damage that was found, and where the files were moved.
#[derive(Debug)]
pub struct SetAside {
    pub damage: String,
    /// The subdirectory that now holds the files.
    pub into: String,
}

/// Like [`crate::storage::threads::open`], but sets damaged data aside and starts healing.
///
/// A damaged identity is still an error, because the other nodes would not recognize this node.
pub fn open(
    path: &Path,
    node: NodeId,
    options: &Options,
    events: Sender<Event>,
) -> Result<(Opened, Option<SetAside>), OpenError> {
    let (disk, identity, lock) = identity::enter(path, node)?;
    heal_on::<Directory>(disk, identity, Some(lock), options, events)
}

/// Like [`open`], on any disk whose identity is known.
pub fn heal_on<D: Disk>(
    disk: D,
    identity: Identity,
    directory_lock: Option<File>,
    options: &Options,
    events: Sender<Event>,
) -> Result<(Opened<D>, Option<SetAside>), OpenError> {
    let (mut identity, mut aside) = set_aside(&disk, identity)?;
    // Both handles share the lock, which is released when the last handle closes.
    let second = directory_lock.as_ref().map(File::try_clone).transpose();
    let second = second.map_err(OpenError::io("the lock"))?;
    match open_on(disk.clone(), identity, directory_lock, options, events.clone()) {
        Err(error) if error.is_damage() && aside.is_none() => {
            // Damage to the newest entries may be detected only when the log is fully opened.
            (identity, aside) = begin_anew(&disk, identity, error.to_string())?;
            Ok((open_on(disk, identity, second, options, events)?, aside))
        }
        opened => Ok((opened?, aside)),
    }
}

/// Resumes an interrupted move, and sets the files aside if they are damaged.
pub fn set_aside<D: Disk>(
    disk: &D,
    identity: Identity,
) -> Result<(Identity, Option<SetAside>), OpenError> {
    let identity = resume(disk, identity)?;
    match find_damage(disk, identity)? {
        Some(damage) => begin_anew(disk, identity, damage),
        None => Ok((identity, None)),
    }
}

/// Describes the damage that prevents a start, if any. An unreadable file counts as damage, because
/// moving a file does not require reading it. Fails on other I/O errors, and on files that another
/// version wrote.
pub fn find_damage<D: Disk>(disk: &D, identity: Identity) -> Result<Option<String>, OpenError> {
    let snapshots = match Snapshots::open(disk) {
        Ok(snapshots) => snapshots,
        Err(error) => return describe_snapshot_damage(error).map(Some),
    };
    let survey = Survey::of(disk, identity.salt)
        .and_then(|survey| check(&survey, identity, snapshots.reach()).map(|()| survey));
    let log_first = match survey {
        Ok(survey) => survey.first_index(),
        Err(OpenError::Io { path, error }) if is_unreadable(&error) => {
            return Ok(Some(describe_unreadable(&path, &error)));
        }
        Err(error) if error.is_damage() => return Ok(Some(error.to_string())),
        Err(error) => return Err(error),
    };
    match snapshots.load(log_first, &mut |_record| Ok(())) {
        Ok(_) => Ok(None),
        Err(error) => describe_snapshot_damage(error).map(Some),
    }
}

/// Describes a snapshot's damage. Any other kind of error is returned unchanged.
fn describe_snapshot_damage(error: SnapshotError) -> Result<String, OpenError> {
    match error {
        SnapshotError::Io(error) if is_unreadable(&error) => {
            Ok(describe_unreadable("a snapshot", &error))
        }
        SnapshotError::Io(error) => Err(OpenError::io("a snapshot")(error)),
        SnapshotError::Damaged { .. }
        | SnapshotError::OutOfOrder { .. }
        | SnapshotError::NoTransfer
        | SnapshotError::Refused { .. } => Ok(error.to_string()),
    }
}

fn describe_unreadable(path: &str, error: &io::Error) -> String {
    format!("the disk cannot read {path}: {error}")
}

/// Sets all files aside, and marks the node as healing. After an error, the move resumes at the
/// next start.
pub fn begin_anew<D: Disk>(
    disk: &D,
    identity: Identity,
    damage: String,
) -> Result<(Identity, Option<SetAside>), OpenError> {
    let names = disk.list().map_err(OpenError::io("the data directory"))?;
    let taken = names.iter().filter_map(|name| name.strip_prefix(ASIDE)?.parse::<u32>().ok());
    let number = taken.max().unwrap_or(0).saturating_add(1);
    log::warn!("{damage}");
    log::warn!("moving the files to {ASIDE}{number} in the data directory; nothing is deleted");
    let identity = identity::mark(disk, identity, Mark::SettingAside(number))?;
    let identity = resume(disk, identity)?;
    Ok((identity, Some(SetAside { damage, into: format!("{ASIDE}{number}") })))
}
