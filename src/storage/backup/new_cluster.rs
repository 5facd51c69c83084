//! Writes the data directory of a new one-voter cluster, for `cluster init`, a restore or a forced
//! recovery.
//!
//! A node starts on either the old files or the new files, never on a mix. A commit first moves the
//! old identity file away, and installs the new identity file last. Between those steps, the
//! directory has files but no identity, so a node rejects it. The name of the new identity file
//! records the progress:
//!
//! | name | state |
//! |---|---|
//! | `staged.identity` | the new files are being written, each as `staged.NAME` |
//! | `staged.retire-N` | they are complete; the old ones are being moved to `before-recovery-N/` |
//! | `staged.install` | the new files are being renamed |

use std::io;

use crate::queue::machine::Machine;
use crate::queue::snapshot::rebase::cluster_id;
use crate::raft::effects::Persist;
use crate::raft::message::{Configuration, HardState, SnapshotMeta, Voter};
use crate::storage::backup::Head;
use crate::storage::disk::Disk;
use crate::storage::identity::{self, Keeper};
use crate::storage::log::{MakeNow, Options};
use crate::storage::recover::move_data_files_aside;
use crate::storage::recover::open_log;
use crate::storage::snapshot::Snapshots;
use crate::types::{Index, NodeId};

/// The name prefix of new files that are not installed yet.
pub const STAGED: &str = "staged.";

/// The prefix of the directories that hold the old files.
pub const RETIRED: &str = "before-recovery-";

const RETIRE: &str = "staged.retire-";
const INSTALL: &str = "staged.install";

/// The size of the first log segment. The node creates later segments at its configured size.
const SEGMENT_BYTES: u64 = 64 << 10;

/// Writes the new cluster's files beside the existing ones, and verifies the snapshot. Unless it
/// is new, `machine` must have been through [`Machine::rebase`]. A node sees no change until
/// [`commit`].
///
/// Fails if an earlier commit is unfinished.
pub fn stage<D: Disk>(
    disk: &D,
    origin: &Head,
    machine: Machine,
    node: NodeId,
    addr: &str,
) -> io::Result<SnapshotMeta> {
    discard(disk)?;
    let staged = StagingDisk(disk.clone());
    let identity = identity::make(&staged, node).map_err(io::Error::other)?;
    let mut configuration = Configuration {
        cluster: cluster_id(fastrand::u64(..), machine.applied_index()),
        level: machine.level(),
        is_held: origin.is_held,
        ..Configuration::default()
    };
    configuration.voters.push(Voter { id: node, addr: addr.into(), dir: Some(identity.dir) });
    let meta =
        SnapshotMeta { index: machine.applied_index(), term: origin.term.next(), configuration };
    let snapshots = Snapshots::open(&staged).map_err(io::Error::other)?;
    snapshots.write(&meta, Box::new(machine)).map_err(io::Error::other)?;
    snapshots.load(meta.index.next(), &mut |_record| Ok(())).map_err(io::Error::other)?;
    let options = Options { segment_bytes: SEGMENT_BYTES, ..Options::default() };
    let (mut found, identity) =
        open_log(&staged, identity, Index(0), &options).map_err(io::Error::other)?;
    found.log.append(&first_batch(&meta), &mut MakeNow { disk: &staged, bytes: SEGMENT_BYTES })?;
    found.log.seal()?;
    Keeper::new(staged, identity).rise(meta.configuration.level)?;
    Ok(meta)
}

/// Returns the entire log of the new cluster.
#[must_use]
pub fn first_batch(meta: &SnapshotMeta) -> Persist {
    let hard_state = Some(HardState { term: meta.term, vote: None });
    Persist { hard_state, reset: Some(meta.clone()), ..Persist::default() }
}

/// Removes staged files. Fails if an earlier commit is unfinished.
pub fn discard<D: Disk>(disk: &D) -> io::Result<()> {
    if is_interrupted(disk)? {
        return Err(io::Error::other("an interrupted restore or recovery must be finished first"));
    }
    let names = disk.list()?;
    names.iter().filter(|name| name.starts_with(STAGED)).try_for_each(|name| disk.remove(name))?;
    disk.sync_dir()
}

/// Replaces the existing files with the staged files. If there were old files, returns the
/// directory that now holds them. An error leaves one of three states: the old files are in effect,
/// the new files are in effect, or [`is_interrupted`] returns true.
pub fn commit<D: Disk>(disk: &D) -> io::Result<Option<String>> {
    let names = disk.list()?;
    let new = StagingDisk::<D>::staged_name(identity::NAME);
    if !names.iter().any(|name| name == identity::NAME) {
        disk.rename(&new, INSTALL)?;
        return finish(disk).map(|()| None);
    }
    let taken = names.iter().filter_map(|name| name.strip_prefix(RETIRED)?.parse::<u32>().ok());
    let number = taken.max().unwrap_or(0).saturating_add(1);
    let into = format!("{RETIRED}{number}");
    disk.make_dir(&into)?;
    disk.rename(&new, &format!("{RETIRE}{number}"))?;
    disk.sync_dir()?;
    disk.rename(identity::NAME, &format!("{into}/{}", identity::NAME))?;
    disk.sync_inner(&into)?;
    finish(disk).map(|()| Some(into))
}

/// Returns whether a commit was interrupted after it moved the old identity. If the old identity
/// still exists, the node may have run after the files were staged. The staged files are then
/// invalid.
pub fn is_interrupted<D: Disk>(disk: &D) -> io::Result<bool> {
    let names = disk.list()?;
    let has_begun = names.iter().any(|name| name == INSTALL || name.starts_with(RETIRE));
    Ok(has_begun && !names.iter().any(|name| name == identity::NAME))
}

/// Finishes an interrupted commit (see [`is_interrupted`]). A call may be repeated after an error.
pub fn finish<D: Disk>(disk: &D) -> io::Result<()> {
    disk.sync_dir()?;
    let names = disk.list()?;
    if let Some(number) = names.iter().find_map(|name| name.strip_prefix(RETIRE)) {
        move_data_files_aside(disk, &format!("{RETIRED}{number}"))?;
        disk.rename(&format!("{RETIRE}{number}"), INSTALL)?;
        disk.sync_dir()?;
    }
    for name in disk.list()?.iter().filter(|name| *name != INSTALL) {
        if let Some(plain) = name.strip_prefix(STAGED) {
            disk.rename(name, plain)?;
        }
    }
    disk.sync_dir()?;
    disk.rename(INSTALL, identity::NAME)?;
    disk.sync_dir()
}

/// Presents the staged files as if they were a separate directory.
#[derive(Clone)]
struct StagingDisk<D>(D);

impl<D> StagingDisk<D> {
    fn staged_name(plain: &str) -> String {
        format!("{STAGED}{plain}")
    }
}

impl<D: Disk> Disk for StagingDisk<D> {
    type File = D::File;

    fn create(&self, name: &str) -> io::Result<D::File> {
        self.0.create(&Self::staged_name(name))
    }

    fn open(&self, name: &str) -> io::Result<D::File> {
        self.0.open(&Self::staged_name(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(&Self::staged_name(from), &Self::staged_name(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(&Self::staged_name(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.list()?.iter().filter_map(|it| it.strip_prefix(STAGED).map(Into::into)).collect())
    }

    fn make_dir(&self, name: &str) -> io::Result<()> {
        self.0.make_dir(&Self::staged_name(name))
    }

    fn sync_inner(&self, name: &str) -> io::Result<()> {
        self.0.sync_inner(&Self::staged_name(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }
}
