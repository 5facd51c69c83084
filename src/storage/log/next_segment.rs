//! The thread that prepares the log's next segment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{io, mem};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::storage::disk::{Disk, DiskFile};
use crate::storage::error::is_out_of_space;
use crate::storage::log::{
    Pace, Parked, Segments, make_segment, remove_file_if_disk_full, temporary_segment_name,
};

/// If a segment's appends have at least this average size, new segments are only allocated, not
/// filled with zeroes. Zeroes save a journal commit per sync, but double the bytes written. On ext4
/// and XFS, the two costs are about equal at this size.
const BULK_APPEND_BYTES: u64 = 64 << 10;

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
        bytes: u64,
        spare: Option<F>,
        life: impl Send + 'static,
    ) -> io::Result<Self> {
        let (requests, asked) = bounded::<Request<F>>(1);
        let (hand, prepared) = bounded(1);
        let filled = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&filled);
        D::spawn("disk-prepare", move || {
            let _alive = life;
            for Request { number, parked, is_bulk } in asked {
                let file = match parked {
                    None if is_bulk => allocate_segment_file(&disk, number, bytes),
                    parked => Ok(parked),
                };
                let prepared = file
                    .and_then(|file| make_segment(&disk, number, bytes, Pace::Ahead(&seen), file));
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
            filled,
            appends: 0,
            appended_bytes: 0,
            is_bulk: false,
        })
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
        match self.wait_for_segment(number, parked) {
            // Another process deleted the temporary file, which held no data.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.wait_for_segment(number, &mut Vec::new())
            }
            made => made,
        }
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
