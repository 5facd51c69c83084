//! Writes a command's full output, in the guard. A failure leaves a gap, and never fails the job.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::jobs::job::OUTPUT_BYTES_MAX;
use crate::types::{Fence, JobId};
use crate::worker::clock::Moment;
use crate::worker::output_files::{FILE_BYTES_MIN, OutputDir, Segment};

/// A file ends after this fraction of the directory's limit.
const SEGMENT_PART: u64 = 4;

/// Space is claimed in steps of this fraction of the limit, up to the maximum below.
const STEP_PART: u64 = 16;
const STEP_BYTES_MAX: u64 = 16 << 20;

/// After a failure, a command's output is dropped for this long.
const PAUSE: Duration = Duration::from_secs(1);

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
    /// Shorter output needs no file. It fits the job's record, and the buffer for live readers.
    threshold: u64,
    /// The output, until it exceeds the threshold.
    head: Vec<u8>,
    length: u64,
    /// The current file, and the offset at which it starts.
    file: Option<(File, u64)>,
    /// When the last failure happened.
    failed_at: Option<Moment>,
}

impl<'a> Writer<'a> {
    /// `limit` is how much output the job's record keeps.
    pub(in crate::worker) fn new(
        budget: &'a Budget,
        job: JobId,
        fence: Fence,
        limit: usize,
    ) -> Self {
        let threshold = limit.min(OUTPUT_BYTES_MAX) as u64;
        Self {
            budget,
            job,
            fence,
            threshold,
            head: Vec::new(),
            length: 0,
            file: None,
            failed_at: None,
        }
    }

    /// Returns the length of the output, if it belongs in a file.
    pub(in crate::worker) fn length(&self) -> Option<u64> {
        (self.length > self.threshold && self.budget.dir().is_some()).then_some(self.length)
    }

    /// Appends output. Returns whether this has created a file.
    pub(in crate::worker) fn push(&mut self, bytes: &[u8]) -> bool {
        let was_short = self.length <= self.threshold;
        self.length += bytes.len() as u64;
        if !was_short {
            return self.store(bytes);
        }
        self.head.extend_from_slice(bytes);
        self.length > self.threshold && {
            let head = std::mem::take(&mut self.head);
            self.store(&head)
        }
    }

    /// Stores the last bytes of the output.
    fn store(&mut self, bytes: &[u8]) -> bool {
        let is_paused = self.failed_at.is_some_and(|at| Moment::now().since(at) < PAUSE);
        let Some(dir) = self.budget.dir().filter(|_| !is_paused) else { return false };
        self.write(&dir, bytes).unwrap_or_else(|error| {
            self.file = None;
            if self.failed_at.replace(Moment::now()).is_none() {
                let (job, path) = (self.job, dir.path().display());
                log::warn!(
                    "dropping output of job {job}, which cannot be stored in {path}: {error}"
                );
            }
            false
        })
    }

    fn write(&mut self, dir: &OutputDir, bytes: &[u8]) -> io::Result<bool> {
        let offset = self.length - bytes.len() as u64;
        let mut credit = lock(&self.budget.credit);
        let cost = bytes.len() as u64 + FILE_BYTES_MIN;
        if *credit < cost {
            let step = (dir.keep_bytes / STEP_PART).min(STEP_BYTES_MAX).max(cost);
            dir.create()?;
            dir.make_room(step)?;
            *credit = step;
        }
        // The file may have been deleted to make room.
        let is_usable = |(file, start): &(File, u64)| {
            offset - start < dir.keep_bytes / SEGMENT_PART
                && file.metadata().is_ok_and(|file| file.nlink() > 0)
        };
        let current = self.file.take().filter(is_usable);
        let is_new = current.is_none();
        let (file, start) = self.file.insert(match current {
            Some(current) => current,
            None => {
                dir.create()?;
                let path = dir.file(Segment { fence: self.fence, job: self.job, offset });
                (File::options().write(true).create_new(true).mode(0o600).open(path)?, offset)
            }
        });
        *credit -= if is_new { cost } else { bytes.len() as u64 };
        file.write_all_at(bytes, offset - *start)?;
        Ok(is_new)
    }
}
