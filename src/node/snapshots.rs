//! Reads, writes and decodes snapshot files for startup and for transfers.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::clock;
use crate::net::metrics::storage_status::StorageStatus;
use crate::net::shared::{SnapshotFile, SnapshotFiles};
use crate::queue::machine::Machine;
use crate::queue::payload_store::Placed;
use crate::queue::snapshot::restore::Restore;
use crate::raft::message::SnapshotMeta;
use crate::storage::disk::Disk;
use crate::storage::error::{advice, is_unreadable};
use crate::storage::snapshot::{SnapshotError, SnapshotFile as DiskFile, Snapshots};
use crate::storage::threads::BACKGROUND;
use crate::tasks::block_on;
use crate::types::Index;

/// Bytes loaded between two memory checks.
const MEMORY_CHECK_BYTES: u64 = 256 << 10;

/// Maximum pause after writing a received chunk. Without this limit, a disk stall would be followed
/// by an equally long pause.
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// A verified file can be sent for this long before it needs another verification.
const VERIFICATION_TTL: Duration = Duration::from_secs(60);

pub(super) struct Files {
    snapshots: Snapshots,
    status: Arc<StorageStatus>,
    /// The last file that was verified for sending, with the time of verification. The lock is held
    /// during a verification, so that concurrent transfers share the result.
    verified: Mutex<Option<([u8; 16], Duration)>>,
}

impl Files {
    pub(super) fn new(snapshots: Snapshots, status: Arc<StorageStatus>) -> Self {
        Self { snapshots, status, verified: Mutex::new(None) }
    }
}

impl SnapshotFiles for Files {
    fn newest(&self) -> Option<SnapshotFile> {
        self.snapshots.newest_intact().map(|file| SnapshotFile {
            meta: file.meta,
            id: file.id,
            bytes: file.bytes,
        })
    }

    fn read_chunk(&self, id: [u8; 16], offset: u64, max: usize) -> io::Result<Option<Vec<u8>>> {
        self.snapshots.read_chunk(id, offset, max)
    }

    fn begin(&self, file: &SnapshotFile) -> Result<u64, String> {
        let file = DiskFile { meta: file.meta.clone(), id: file.id, bytes: file.bytes };
        self.snapshots.begin(&file).map_err(|error| error.to_string())
    }

    fn write_chunk(&self, id: [u8; 16], offset: u64, data: &[u8]) -> Result<u64, String> {
        let began = clock::monotonic();
        let written =
            self.snapshots.write_chunk(id, offset, data).map_err(|error| error.to_string());
        // Pause for as long as the write took, so that the log gets half of the disk's time.
        std::thread::sleep(clock::monotonic().saturating_sub(began).min(PAUSE_MAX));
        written
    }

    fn finish(&self, id: [u8; 16]) -> Result<(SnapshotMeta, Box<Machine>), String> {
        let snapshots = self.snapshots.clone();
        // Decoding millions of jobs takes seconds of CPU time, which other threads need.
        block_on(BACKGROUND.spawn(move || finish_transfer(&snapshots, id)))
    }

    fn verify(&self, id: [u8; 16]) -> Result<(), String> {
        let mut verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        if verified
            .is_some_and(|(file, at)| file == id && clock::monotonic() < at + VERIFICATION_TTL)
        {
            return Ok(());
        }
        self.snapshots.verify(id, &mut |_bytes| true).map_err(|error| error.to_string())?;
        *verified = Some((id, clock::monotonic()));
        Ok(())
    }

    fn distrust(&self, id: [u8; 16]) {
        self.verified.lock().unwrap_or_else(PoisonError::into_inner).take_if(|(it, _)| *it == id);
    }

    fn status(&self) -> Option<&StorageStatus> {
        Some(&self.status)
    }
}

/// Completes a transfer: verifies the file, makes it durable, and restores its state machine.
pub(crate) fn finish_transfer<D: Disk>(
    snapshots: &Snapshots<D>,
    id: [u8; 16],
) -> Result<(SnapshotMeta, Box<Machine>), String> {
    let mut restore = Restore::new();
    let mut push =
        |record: &Placed<'_>| restore.push_placed(record).map_err(|error| error.to_string());
    let meta = snapshots.finish(id, &mut push).map_err(|error| error.to_string())?;
    let machine = finish_restore(restore, &meta)?;
    Ok((meta, Box::new(machine)))
}

/// Loads the newest snapshot that connects to the log without a gap. The log starts at `log_first`.
/// Returns an empty state machine if there is no snapshot. The load periodically calls `look` with
/// the number of bytes loaded. `look` can abort the load. After an error, the node must not start.
pub(crate) fn load_newest<D: Disk>(
    snapshots: &Snapshots<D>,
    log_first: Index,
    data: &Path,
    look: &mut dyn FnMut(u64) -> Result<(), String>,
) -> Result<(Option<SnapshotMeta>, Machine), String> {
    let mut restore = Restore::new();
    let (mut loaded, mut looked) = (0, 0);
    let mut stopped = None;
    let mut push = |record: &Placed<'_>| {
        loaded += record.len() as u64;
        if loaded - looked >= MEMORY_CHECK_BYTES {
            looked = loaded;
            look(loaded).inspect_err(|why| stopped = Some(why.clone()))?;
        }
        restore.push_placed(record).map_err(|error| error.to_string())
    };
    let explain = |error: SnapshotError| match error {
        SnapshotError::Damaged { .. } => format!(
            "{error}, and no other snapshot covers the entries before the start of the log. This \
             node must not vote without those entries. Nothing was changed. {}",
            advice(data)
        ),
        SnapshotError::Io(error) if is_unreadable(&error) => {
            format!("cannot read a snapshot from disk: {error}. {}", advice(data))
        }
        SnapshotError::OutOfOrder { .. }
        | SnapshotError::NoTransfer
        | SnapshotError::Refused { .. }
        | SnapshotError::Io(_) => error.to_string(),
    };
    let found = snapshots.load(log_first, &mut push);
    if let Some(why) = stopped {
        return Err(why);
    }
    match found.map_err(explain)? {
        None => Ok((None, Machine::new())),
        Some(meta) => {
            let machine = finish_restore(restore, &meta)?;
            Ok((Some(meta), machine))
        }
    }
}

/// Checks that the restored state has the index and level that its snapshot claims.
fn finish_restore(restore: Restore, meta: &SnapshotMeta) -> Result<Machine, String> {
    let machine = restore.finish().map_err(|error| error.to_string())?;
    if machine.applied_index() != meta.index {
        return Err(format!(
            "the snapshot at index {} contains the state at index {}",
            meta.index,
            machine.applied_index()
        ));
    }
    let (level, queue_level) = (meta.configuration.level, machine.level());
    if level != queue_level {
        return Err(format!("a snapshot of level {level} contains state of level {queue_level}"));
    }
    Ok(machine)
}
