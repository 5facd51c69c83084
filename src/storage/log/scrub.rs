//! Verifies the log's segments while the node runs.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Advice, fadvise};

use crate::storage::damage::DataFile;
use crate::storage::disk::{DiskFile, read_up_to};
use crate::storage::error::is_unreadable;
use crate::storage::format::{Found, Place, read};
use crate::storage::log::{Shared, lock, segment_name};
use crate::types::Index;

/// Bytes per read, unless a single record is longer.
const READ_BYTES: u64 = 256 << 10;

/// Drops the clean pages of segments and snapshots from the page cache. The next reads then come
/// from the disk.
pub(crate) fn evict_data_from_page_cache(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if ["log-", "snap-"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            match File::open(entry.path()) {
                Ok(file) => fadvise(&file, 0, None, Advice::DontNeed)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// A view of a log for finding and removing damage.
#[derive(Debug)]
pub(crate) struct LogScrubber<F> {
    catalogue: Shared<F>,
    salt: u64,
}

impl<F: DiskFile> LogScrubber<F> {
    pub(in crate::storage) fn new(catalogue: Shared<F>, salt: u64) -> Self {
        Self { catalogue, salt }
    }

    /// Returns the numbers of all segments, the oldest first.
    pub(crate) fn segment_numbers(&self) -> Vec<u64> {
        lock(&self.catalogue).segments.keys().copied().collect()
    }

    pub(crate) fn has_segment(&self, segment: u64) -> bool {
        lock(&self.catalogue).segments.contains_key(&segment)
    }

    /// Returns the snapshot index that allows a segment's release. Returns `None` if the segment is
    /// still being written.
    pub(crate) fn min_snapshot_index_to_release_segment(&self, segment: u64) -> Option<Index> {
        let catalogue = lock(&self.catalogue);
        let (newest, _) = catalogue.segments.last_key_value()?;
        let last =
            catalogue.blocks.last_block_up_to_segment(segment).map_or(Index(0), |block| block.last);
        (*newest > segment).then_some(last)
    }

    /// Checks a segment's records up to its last entry and reports damage. `progress` gets the
    /// number of bytes checked and returns whether to continue.
    ///
    /// # Errors
    /// Damage is not an error. Fails only for other reasons, such as too many open files.
    pub(crate) fn verify_segment(
        &self,
        segment: u64,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> io::Result<()> {
        let Err(error) = self.verify_records(segment, progress) else { return Ok(()) };
        let is_damage = is_unreadable(&error)
            || matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound);
        if !is_damage {
            return Err(error);
        }
        if self.has_segment(segment) {
            let alarm = lock(&self.catalogue).alarm.clone();
            let what = format!("{} cannot be read: {error}", segment_name(segment));
            alarm.report_for_repair_or_raise_alarm(DataFile::Segment(segment), what);
        }
        Ok(())
    }

    fn verify_records(
        &self,
        segment: u64,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> io::Result<()> {
        let last = lock(&self.catalogue).blocks.last_block_up_to_segment(segment);
        let end = last.filter(|block| block.segment == segment).map_or(0, |block| block.to);
        let place = Place { salt: self.salt, segment };
        let (mut at, mut wanted) = (0, READ_BYTES);
        while at < end {
            let bytes = self.read(segment, at, wanted.min(end - at))?;
            let mut rest = bytes.as_slice();
            let found = loop {
                match read(rest, place) {
                    Found::Record(record) => rest = rest.get(record.len()..).unwrap_or_default(),
                    other @ (Found::Nothing | Found::Foreign | Found::Broken | Found::Cut) => {
                        break other;
                    }
                }
            };
            let checked = (bytes.len() - rest.len()) as u64;
            let is_stuck = checked == 0 && wanted >= end - at;
            at += checked;
            if found != Found::Cut || is_stuck {
                let what = format!("{} at byte {at}", found.what());
                return Err(io::Error::new(io::ErrorKind::InvalidData, what));
            }
            if checked == 0 {
                wanted *= 2;
            } else if !progress(checked) {
                break;
            }
        }
        Ok(())
    }

    /// Holds the file only during this read, because an open file handle prevents recycling.
    fn read(&self, segment: u64, at: u64, bytes: u64) -> io::Result<Vec<u8>> {
        let (file, opener) = {
            let catalogue = lock(&self.catalogue);
            let (file, _) = catalogue.segments.get(&segment).ok_or(io::ErrorKind::NotFound)?;
            (file.clone(), catalogue.opener.clone())
        };
        let file = file.map_or_else(|| opener.open(segment).map(Arc::new), Ok)?;
        read_up_to(&*file, at, usize::try_from(bytes).map_err(io::Error::other)?)
    }
}
