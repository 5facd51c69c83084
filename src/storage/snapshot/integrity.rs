//! Verifies the snapshot files of a running node, and removes the damaged ones.

use std::io;
use std::sync::Arc;

use super::{SnapshotError, SnapshotFile, Snapshots, snapshot_file_name};
use crate::queue::payload_store::{Placed, Shelf, Stored};
use crate::storage::damage::DataFile;
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::error::is_unreadable;
use crate::storage::payload_files;
use crate::storage::snapshot::file::{read_head, scan};

/// The name of a [`FetchedPayloads`] file until it is unlinked.
const FETCHED_NAME: &str = "snap.fetched";

/// Holds payloads that were fetched from peers, until they are written to a snapshot. The file is
/// unlinked and never synced. After a crash, the directory is therefore still damaged.
pub(crate) struct FetchedPayloads<F> {
    file: Arc<F>,
    shelf: Arc<dyn Shelf>,
    end: u64,
}

impl<F: DiskFile> FetchedPayloads<F> {
    /// Stores a verified copy of a payload, and redirects all reads to that copy.
    pub(crate) fn store_copy_and_redirect_reads(
        &mut self,
        payload: &Stored,
        copy: &[u8],
    ) -> io::Result<()> {
        self.file.write_at(copy, self.end)?;
        payload.move_to(&self.shelf, self.end);
        self.end += copy.len() as u64;
        Ok(())
    }
}

impl<D: Disk> Snapshots<D> {
    /// Returns all snapshot files, the oldest first.
    pub(crate) fn all_files(&self) -> Vec<SnapshotFile> {
        self.lock_state().known.clone()
    }

    /// Returns the newest file that is not known to be damaged.
    pub(crate) fn newest_intact(&self) -> Option<SnapshotFile> {
        let damaged = self.alarm.damage().damaged_files();
        self.all_files()
            .into_iter()
            .rfind(|file| !damaged.contains(&DataFile::Snapshot(snapshot_file_name(file))))
    }

    /// Checks every byte of a file and reports damage. `progress` gets the size of each record and
    /// returns whether to continue. A file that was removed meanwhile is not an error.
    pub(crate) fn verify(
        &self,
        id: [u8; 16],
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), SnapshotError> {
        let find =
            || self.lock_state().known.iter().find(|file| file.id == id).map(snapshot_file_name);
        let is_current = || self.lock_state().known.iter().any(|file| file.id == id);
        let Some(name) = find() else { return Ok(()) };
        let mut push = |record: &Placed<'_>| match is_current() && progress(record.len() as u64) {
            true => Ok(()),
            false => Err("its verification was interrupted".to_owned()),
        };
        let verified = self.disk.open(&name).map_err(SnapshotError::Io).and_then(|file| {
            let (head, start) = read_head(&file, &name)?;
            if head.id != id {
                let what = "its header does not match its file name".into();
                return Err(SnapshotError::Damaged { file: name.clone(), offset: 0, what });
            }
            scan(&file, &name, start, None, &mut push)
        });
        let Some(error) = verified.err().filter(|_| is_current()) else { return Ok(()) };
        let what = match &error {
            SnapshotError::Damaged { .. } => error.to_string(),
            SnapshotError::Io(io) if is_unreadable(io) || io.kind() == io::ErrorKind::NotFound => {
                format!("{name} cannot be read: {io}")
            }
            SnapshotError::Io(_)
            | SnapshotError::Refused { .. }
            | SnapshotError::OutOfOrder { .. }
            | SnapshotError::NoTransfer => return Err(error),
        };
        self.alarm.report_for_repair_or_raise_alarm(DataFile::Snapshot(name), what);
        Err(error)
    }

    /// Removes a damaged file unless it is the newest. Returns whether it is gone.
    pub(crate) fn remove_unless_newest(&self, name: &str) -> Result<bool, SnapshotError> {
        let removed = {
            let mut state = self.lock_state();
            match state.known.iter().position(|file| snapshot_file_name(file) == name) {
                None => return Ok(true),
                Some(position) if position + 1 == state.known.len() => return Ok(false),
                Some(position) => state.known.remove(position),
            }
        };
        self.lock_state().sending.retain(|(id, _)| *id != removed.id);
        self.remove(&[removed]).map(|()| true)
    }

    /// Creates an empty file for fetched payloads.
    pub(crate) fn create_fetched_payloads_file(&self) -> io::Result<FetchedPayloads<D::File>> {
        let file = Arc::new(self.disk.create(FETCHED_NAME)?);
        self.disk.remove(FETCHED_NAME)?;
        let shelf = Arc::new(payload_files::Snapshot::new(&file, FETCHED_NAME.into(), &self.alarm));
        Ok(FetchedPayloads { file, shelf, end: 0 })
    }
}
