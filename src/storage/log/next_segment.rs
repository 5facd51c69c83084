//! The thread that prepares the log's next segment.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::{io, mem};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::storage::disk::{Directory, Disk, DiskFile};
use crate::storage::error::is_out_of_space;
use crate::storage::log::{
    Options, Pace, Parked, Segments, make_segment, remove_file_if_disk_full, temporary_segment_name,
};

/// If a segment's appends have at least this average size, new segments are only allocated, not
/// filled with zeroes. Zeroes save a journal commit per sync, but double the bytes written. On ext4
/// and XFS, the two costs are about equal at this size.
const BULK_APPEND_BYTES: u64 = 64 << 10;

/// A small segment has this fraction of the disk's last segment: 256 KiB.
const SMALL_SEGMENT_DIVISOR: u64 = 64;

/// Returns the size of a new segment. It is small if the usual size, with the small segment after
/// it, would take from the disk's last segment. The log extends a segment for a larger batch, so it
/// then takes only what it writes, and the rest remains free for a snapshot.
pub(crate) fn new_segment_bytes(usual_bytes: u64, free_bytes: Option<u64>, last_bytes: u64) -> u64 {
    let small_bytes = usual_bytes.min(last_bytes / SMALL_SEGMENT_DIVISOR);
    let is_nearly_full = free_bytes.is_some_and(|it| it < usual_bytes + small_bytes + last_bytes);
    if is_nearly_full { small_bytes } else { usual_bytes }
}

/// What the preallocator shares with the Raft thread.
#[derive(Debug, Default)]
pub(in crate::storage) struct NextSegment {
    /// Until this is set, every segment has the usual size.
    directory: OnceLock<Directory>,
    prepared_bytes: AtomicU64,
    is_small: AtomicBool,
}

impl NextSegment {
    pub(in crate::storage) fn watch_free_space(&self, directory: &Directory) {
        self.directory.get_or_init(|| directory.clone());
    }

    /// Returns 0 while no segment is prepared.
    pub(in crate::storage) fn prepared_bytes(&self) -> u64 {
        self.prepared_bytes.load(Ordering::Relaxed)
    }

    pub(in crate::storage) fn is_small(&self) -> bool {
        self.is_small.load(Ordering::Relaxed)
    }

    fn choose_bytes(&self, usual_bytes: u64, is_reused: bool) -> u64 {
        let directory = self.directory.get().filter(|_| !is_reused);
        let free_bytes = directory.and_then(Directory::free_bytes);
        let bytes = new_segment_bytes(usual_bytes, free_bytes, Options::default().segment_bytes);
        self.is_small.store(bytes < usual_bytes, Ordering::Relaxed);
        bytes
    }

    fn set_prepared_bytes(&self, bytes: u64) {
        self.prepared_bytes.store(bytes, Ordering::Relaxed);
    }
}

/// Asks the thread for a segment.
struct Request<F> {
    number: u64,
    parked: Option<Parked<F>>,
    is_bulk: bool,
}

pub(in crate::storage) struct SegmentPreallocator<F> {
    requests: Sender<Request<F>>,
    prepared: Receiver<io::Result<F>>,
    /// The segment that was requested and not yet collected.
    requested: Option<u64>,
    /// A failure is reported only when the log needs the segment.
    spare: Option<io::Result<F>>,
    next: Arc<NextSegment>,
    /// The bytes used in the current segment ([`Pace::Ahead`]).
    filled: Arc<AtomicU64>,
    /// The number and total size of this process's appends to the current segment.
    appends: u64,
    appended_bytes: u64,
    /// The previous segment was filled by large appends.
    is_bulk: bool,
}

impl<F: DiskFile> SegmentPreallocator<F> {
    /// Starts the thread, which holds `life` until it ends.
    pub(in crate::storage) fn start<D: Disk<File = F>>(
        disk: D,
        usual_bytes: u64,
        spare: Option<F>,
        life: impl Send + 'static,
    ) -> io::Result<Self> {
        let (requests, asked) = bounded::<Request<F>>(1);
        let (hand, prepared) = bounded(1);
        let filled = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&filled);
        let next = Arc::<NextSegment>::default();
        if let Some(bytes) = spare.as_ref().and_then(|file| file.size().ok()) {
            next.set_prepared_bytes(bytes);
            next.is_small.store(bytes < usual_bytes, Ordering::Relaxed);
        }
        let shared = Arc::clone(&next);
        D::spawn("disk-prepare", move || {
            let _alive = life;
            for Request { number, parked, is_bulk } in asked {
                let bytes = shared.choose_bytes(usual_bytes, parked.is_some());
                let file = match parked {
                    None if is_bulk => allocate_segment_file(&disk, number, bytes),
                    parked => Ok(parked),
                };
                let prepared = file
                    .and_then(|file| make_segment(&disk, number, bytes, Pace::Ahead(&seen), file));
                shared.set_prepared_bytes(if prepared.is_ok() { bytes } else { 0 });
                if hand.send(prepared).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self {
            requests,
            prepared,
            requested: None,
            spare: spare.map(Ok),
            next,
            filled,
            appends: 0,
            appended_bytes: 0,
            is_bulk: false,
        })
    }

    pub(in crate::storage) fn next_segment(&self) -> Arc<NextSegment> {
        Arc::clone(&self.next)
    }

    /// Records an append of `bytes`, after which `filled` bytes of the current segment are used.
    pub(in crate::storage) fn record_append(&mut self, bytes: u64, filled: u64) {
        self.appends += 1;
        self.appended_bytes += bytes;
        self.filled.store(filled, Ordering::Relaxed);
    }

    /// Returns the next segment if it is ready.
    pub(in crate::storage) fn poll_spare(&mut self) -> Option<&F> {
        if let Ok(made) = self.prepared.try_recv() {
            (self.requested, self.spare) = (None, Some(made));
        }
        self.spare.as_ref()?.as_ref().ok()
    }

    pub(in crate::storage) fn discard_spare(&mut self) {
        self.spare = None;
        self.next.set_prepared_bytes(0);
    }

    /// Lets [`SegmentPreallocator::request_segment`] try again if the disk had no space for the
    /// next segment.
    pub(in crate::storage) fn clear_no_space_error(&mut self) {
        self.poll_spare();
        self.spare.take_if(|made| made.as_ref().is_err_and(is_out_of_space));
    }

    /// Takes the next segment, and waits for it if necessary.
    fn wait_for_segment(&mut self, number: u64, parked: &mut Vec<Parked<F>>) -> io::Result<F> {
        if let Some(made) = self.spare.take() {
            return made;
        }
        self.filled.store(u64::MAX, Ordering::Relaxed);
        self.request_segment(number, parked);
        self.requested = None;
        self.prepared.recv().map_err(io::Error::other)?
    }

    /// Requests a segment unless one is ready or being prepared. Reuses a parked file if possible.
    pub(in crate::storage) fn request_segment(&mut self, number: u64, parked: &mut Vec<Parked<F>>) {
        if self.spare.is_none()
            && self.requested.is_none()
            && self
                .requests
                .try_send(Request { number, parked: parked.pop(), is_bulk: self.is_bulk })
                .is_ok()
        {
            self.requested = Some(number);
        }
    }
}

impl<F: DiskFile> Segments<F> for SegmentPreallocator<F> {
    fn next(&mut self, number: u64, parked: &mut Vec<Parked<F>>) -> io::Result<F> {
        let average = mem::take(&mut self.appended_bytes).checked_div(mem::take(&mut self.appends));
        self.is_bulk = average.is_some_and(|bytes| bytes >= BULK_APPEND_BYTES);
        self.clear_no_space_error();
        let made = match self.wait_for_segment(number, parked) {
            // Another process deleted the temporary file, which held no data.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.wait_for_segment(number, &mut Vec::new())
            }
            made => made,
        };
        self.next.set_prepared_bytes(0);
        made
    }
}

/// Creates a segment's file without writing to it. Returns `None` if the file system cannot do so.
fn allocate_segment_file<D: Disk>(
    disk: &D,
    number: u64,
    bytes: u64,
) -> io::Result<Option<Parked<D::File>>> {
    let name = temporary_segment_name(number);
    let file = disk.create(&name)?;
    if !file.allocate(bytes).map_err(|error| remove_file_if_disk_full(disk, &name, error))? {
        return Ok(None);
    }
    file.sync()?;
    Ok(Some(Parked { name, file }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_is_small_if_the_usual_size_would_take_the_last_segment() {
        for (usual, free, expected) in [
            (640, None, 640),
            (640, Some(1290), 640),
            (640, Some(1289), 10),
            (40, Some(690), 40),
            (40, Some(689), 10),
            (5, Some(0), 5),
        ] {
            assert_eq!(new_segment_bytes(usual, free, 640), expected, "{usual}, {free:?}");
        }
    }
}
