//! Writes a command's full output, in the guard. A failure leaves a gap, and never fails the job.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::jobs::job::OUTPUT_BYTES_MAX;
use crate::jobs::output_layout::Stream;
use crate::types::{Fence, JobId};
use crate::worker::clock::Moment;
use crate::worker::output_files::{FILE_BYTES_MIN, OutputDir, Segment, spans};

/// A file ends after this fraction of the directory's limit.
const SEGMENT_DIVISOR: u64 = 8;

/// Space is claimed in steps of this fraction of the limit, up to the maximum below.
const STEP_DIVISOR: u64 = 16;
const STEP_BYTES_MAX: u64 = 16 << 20;

/// After a failure, a command's output is dropped for this long.
const PAUSE: Duration = Duration::from_secs(1);

/// Short output is written to a file after this long, so that it can be followed stream by stream.
/// Most short commands have finished by then.
const FLUSH_DELAY: Duration = Duration::from_millis(100);

/// The space that all commands of a guard share.
#[derive(Debug, Default)]
pub(in crate::worker) struct Budget {
    /// This lock is never held during I/O, because the guard's main loop takes it.
    dir: Mutex<Option<OutputDir>>,
    /// The bytes that may be written before the directory is checked again. This lock is held
    /// during a write, so that a check sees all earlier writes.
    credit: Mutex<u64>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Budget {
    pub(in crate::worker) fn set_dir(&self, dir: Option<OutputDir>) {
        *lock(&self.dir) = dir;
    }

    pub(in crate::worker) fn dir(&self) -> Option<OutputDir> {
        lock(&self.dir).clone()
    }
}

/// The full output of one attempt.
pub(in crate::worker) struct Writer<'a> {
    budget: &'a Budget,
    job: JobId,
    fence: Fence,
    /// Shorter output fits the job's record, so a completed attempt keeps no file for it.
    threshold: u64,
    /// The first output, which is not stored yet, and when it began.
    held: Option<(Moment, Vec<Run>)>,
    length: u64,
    /// How many bytes were stored or dropped.
    offset: u64,
    current: Option<OpenSegment>,
    /// When the last failure happened.
    failed_at: Option<Moment>,
    has_warned: bool,
}

/// Consecutive bytes of one stream.
type Run = (Stream, Vec<u8>);

/// The files that are being written.
struct OpenSegment {
    segment: Segment,
    file: File,
    spans: Option<File>,
    /// The size of both files.
    bytes: u64,
}

fn create_private_file(path: PathBuf) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

impl<'a> Writer<'a> {
    /// `limit` is how much output the job's record keeps.
    pub(in crate::worker) fn new(
        budget: &'a Budget,
        job: JobId,
        fence: Fence,
        limit: usize,
    ) -> Self {
        Self {
            budget,
            job,
            fence,
            threshold: limit.min(OUTPUT_BYTES_MAX) as u64,
            held: None,
            length: 0,
            offset: 0,
            current: None,
            failed_at: None,
            has_warned: false,
        }
    }

    /// Appends output. Returns whether this has created a file.
    pub(in crate::worker) fn push(&mut self, stream: Stream, bytes: &[u8]) -> bool {
        self.length += bytes.len() as u64;
        if self.offset > 0 {
            return self.write_or_discard(stream, bytes);
        }
        let (_, held) = self.held.get_or_insert_with(|| (Moment::now(), Vec::new()));
        match held.last_mut() {
            Some((last, run)) if *last == stream => run.extend_from_slice(bytes),
            Some(_) | None => held.push((stream, bytes.to_vec())),
        }
        self.length > self.threshold && self.flush()
    }

    /// Returns the time until [`Writer::flush`] is due, if any output is held.
    pub(in crate::worker) fn time_until_flush(&self) -> Option<Duration> {
        self.held.as_ref().map(|(since, _)| FLUSH_DELAY.saturating_sub(Moment::now().since(*since)))
    }

    /// Stores the held output. Returns whether this has created a file.
    pub(in crate::worker) fn flush(&mut self) -> bool {
        let mut is_new = false;
        for (stream, bytes) in self.held.take().map(|(_, held)| held).unwrap_or_default() {
            is_new |= self.write_or_discard(stream, &bytes);
        }
        is_new
    }

    /// Ends the output, and returns its length if it belongs in a file. A later attempt may replace
    /// the record of one that has not completed, so that attempt's output always does.
    pub(in crate::worker) fn finish(mut self, has_completed: bool) -> Option<u64> {
        let dir = self.budget.dir()?;
        if has_completed && self.length <= self.threshold {
            self.current.iter().for_each(|current| dir.remove(current.segment));
            return None;
        }
        self.flush();
        Some(self.length)
    }

    fn write_or_discard(&mut self, stream: Stream, bytes: &[u8]) -> bool {
        let offset = self.offset;
        self.offset += bytes.len() as u64;
        let is_paused = self.failed_at.is_some_and(|at| Moment::now().since(at) < PAUSE);
        let Some(dir) = self.budget.dir().filter(|_| !is_paused) else { return false };
        self.write_to_segment(&dir, offset, stream, bytes).unwrap_or_else(|error| {
            (self.current, self.failed_at) = (None, Some(Moment::now()));
            if self.length > self.threshold && !std::mem::replace(&mut self.has_warned, true) {
                let (job, path) = (self.job, dir.path().display());
                log::warn!(
                    "dropping output of job {job}, which cannot be stored in {path}: {error}"
                );
            }
            false
        })
    }

    fn write_to_segment(
        &mut self,
        dir: &OutputDir,
        offset: u64,
        stream: Stream,
        bytes: &[u8],
    ) -> io::Result<bool> {
        let mut credit = lock(&self.budget.credit);
        let size =
            bytes.len() as u64 + if stream == Stream::Stderr { spans::ENTRY_BYTES } else { 0 };
        let cost = size + FILE_BYTES_MIN;
        if *credit < cost {
            let step = (dir.keep_bytes / STEP_DIVISOR).min(STEP_BYTES_MAX).max(cost);
            dir.create()?;
            dir.delete_files_to_fit(step)?;
            *credit = step;
        }
        // The file may have been deleted to make room.
        let is_usable = |current: &OpenSegment| {
            current.bytes < dir.keep_bytes / SEGMENT_DIVISOR
                && current.file.metadata().is_ok_and(|file| file.nlink() > 0)
        };
        let current = self.current.take().filter(is_usable);
        let is_new = current.is_none();
        let current = self.current.insert(match current {
            Some(current) => current,
            None => {
                dir.create()?;
                let segment = Segment { fence: self.fence, job: self.job, offset };
                OpenSegment {
                    segment,
                    file: create_private_file(dir.log_path(segment))?,
                    spans: None,
                    bytes: 0,
                }
            }
        });
        *credit -= if is_new { cost } else { size };
        current.bytes += size;
        if stream == Stream::Stderr {
            let path = || dir.spans_path(current.segment);
            let file = current.spans.take().map_or_else(|| create_private_file(path()), Ok)?;
            spans::append_stderr_range(current.spans.insert(file), offset..self.offset)?;
        }
        current.file.write_all_at(bytes, offset - current.segment.offset)?;
        Ok(is_new)
    }
}
