//! Tracks the jobs and directories that a benchmark creates, so that it can remove them.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::client::job::new_id;
use crate::types::JobId;

/// The prefix of all benchmark directories.
const DIR_PREFIX: &str = "raftq-";

/// The file that a benchmark keeps locked while it uses the directory.
const LOCK_NAME: &str = "raftq-bench.lock";

/// Estimated size of a job without its payload.
const JOB_BYTES: usize = 512;

/// Limits the bytes of jobs per cleanup step, because cancelled jobs use memory until they are
/// purged. A single larger job may exceed the limit.
const NEWEST_BYTES_MAX: usize = 2 << 20;

const NAMES_TRIED_MAX: usize = 8;

/// Everything that a benchmark has created and not yet removed. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Traces {
    blocks: Arc<Mutex<Vec<Arc<Block>>>>,
    dirs: Arc<Mutex<Vec<PathBuf>>>,
}

/// A range of job ids. The ids differ only in their last 32 bits, so cleanup can enumerate them.
#[derive(Debug)]
pub struct Block {
    base: u128,
    issued: AtomicU64,
    /// Estimated size of each job.
    job_bytes: usize,
}

impl Block {
    /// Returns the next id.
    #[must_use]
    pub fn make(&self) -> JobId {
        self.job_id_at(self.issued.fetch_add(1, Ordering::Relaxed))
    }

    fn job_id_at(&self, number: u64) -> JobId {
        JobId((self.base | u128::from(number)).to_be_bytes())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Traces {
    /// Starts a block of ids for jobs with this payload size.
    #[must_use]
    pub fn block(&self, payload_bytes: usize) -> Arc<Block> {
        // The low 32 bits do not overlap the id's timestamp.
        let base = u128::from_be_bytes(new_id().0) & !u128::from(u32::MAX);
        let job_bytes = payload_bytes.saturating_add(JOB_BYTES);
        let block = Arc::new(Block { base, issued: AtomicU64::new(0), job_bytes });
        lock(&self.blocks).push(Arc::clone(&block));
        block
    }

    /// Returns how many jobs may still exist.
    #[must_use]
    pub fn jobs_count(&self) -> u64 {
        lock(&self.blocks).iter().map(|block| block.issued.load(Ordering::Relaxed)).sum()
    }

    /// Returns the newest ids of one block, limited by `count_max` and `NEWEST_BYTES_MAX`.
    #[must_use]
    pub fn newest_jobs(&self, count_max: u64) -> Vec<JobId> {
        let mut blocks = lock(&self.blocks);
        while let Some(block) = blocks.last() {
            let end = block.issued.load(Ordering::Relaxed);
            if end > 0 {
                let fitting = NEWEST_BYTES_MAX / block.job_bytes;
                let count_max = count_max.min(u64::try_from(fitting).unwrap_or(u64::MAX)).max(1);
                return (end.saturating_sub(count_max)..end)
                    .map(|number| block.job_id_at(number))
                    .collect();
            }
            blocks.pop();
        }
        Vec::new()
    }

    /// Stops tracking the ids from [`Self::newest_jobs`]. The caller must not create more ids from
    /// their block.
    pub fn forget_newest_jobs(&self, count: usize) {
        if let Some(block) = lock(&self.blocks).last() {
            block.issued.fetch_sub(count as u64, Ordering::Relaxed);
        }
    }

    /// Creates the directory `KIND-PID-RANDOM` in `parent`. Also removes any directories that
    /// killed processes left there.
    pub fn place(&self, parent: &Path, kind: &str) -> Result<Place, String> {
        let wrong = |error: io::Error| format!("{}: {error}", parent.display());
        fs::create_dir_all(parent).map_err(wrong)?;
        remove_stale_dirs(parent).map_err(wrong)?;
        for _ in 0..NAMES_TRIED_MAX {
            let name = format!("{kind}-{}-{:08x}", std::process::id(), fastrand::u32(..));
            let path = parent.join(name);
            if let Some(lock_file) = create_locked_dir(&path).map_err(wrong)? {
                lock(&self.dirs).push(path.clone());
                return Ok(Place { path, traces: self.clone(), _lock: lock_file });
            }
        }
        Err(format!(
            "{}: another process keeps removing new directories; choose another directory",
            parent.display()
        ))
    }

    /// Stops tracking a removed directory.
    pub fn forget_dir(&self, dir: &Path) {
        lock(&self.dirs).retain(|path| path != dir);
    }

    #[must_use]
    pub fn dirs(&self) -> Vec<PathBuf> {
        lock(&self.dirs).clone()
    }
}

/// A benchmark's directory. The directory is locked while the process runs, and removed on drop.
#[derive(Debug)]
pub struct Place {
    path: PathBuf,
    traces: Traces,
    _lock: File,
}

impl Place {
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        match remove(&self.path) {
            Ok(()) => self.traces.forget_dir(&self.path),
            Err(error) => log::warn!("{}: {error}", self.path.display()),
        }
    }
}

/// Creates and locks a directory. Returns `None` if another process removed the directory first.
fn create_locked_dir(path: &Path) -> io::Result<Option<File>> {
    fs::create_dir(path)?;
    let name = path.join(LOCK_NAME);
    let file = match File::create_new(&name) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(remove_dir_after_lock_failure(path, error)),
    };
    match file.try_lock() {
        // A process holds the lock while it removes the directory. We now hold the lock, so the
        // directory is safe if the lock file still exists.
        Ok(()) => Ok(name.exists().then_some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(remove_dir_after_lock_failure(path, error)),
    }
}

/// Removes a directory that could not be locked, and returns `why`.
fn remove_dir_after_lock_failure(path: &Path, why: io::Error) -> io::Error {
    if let Err(error) = fs::remove_dir_all(path) {
        log::warn!("{}: {error}", path.display());
    }
    why
}

/// Removes a directory. Remove the lock file last, so that a partial removal is retried later.
pub fn remove(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_name() != LOCK_NAME {
            match entry.file_type()?.is_dir() {
                true => fs::remove_dir_all(entry.path())?,
                false => fs::remove_file(entry.path())?,
            }
        }
    }
    fs::remove_dir_all(path)
}

/// Removes benchmark directories whose lock is not held.
fn remove_stale_dirs(parent: &Path) -> io::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        let is_kind = entry.file_name().to_str().is_some_and(|name| name.starts_with(DIR_PREFIX));
        // A temporary directory is shared, so skip symbolic links and other users' files.
        let is_ours = |metadata: fs::Metadata| metadata.is_dir() && metadata.uid() == user;
        if !is_kind || !entry.metadata().is_ok_and(is_ours) {
            continue;
        }
        let path = entry.path();
        let Ok(lock_file) = File::open(path.join(LOCK_NAME)) else { continue };
        if lock_file.try_lock().is_ok() {
            match remove(&path) {
                Ok(()) => log::info!("removed {} (left by a killed benchmark)", path.display()),
                Err(error) => log::warn!("{}: {error}", path.display()),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scratch_dir(name: &str) -> PathBuf {
        std::env::temp_dir().join(format!("raftq unit {name} {}", std::process::id()))
    }

    #[test]
    fn cleanup_selects_the_newest_jobs_first() {
        let traces = Traces::default();
        let (one, two) = (traces.block(256), traces.block(256));
        let old = [one.make(), one.make()];
        let new = [two.make(), two.make(), two.make()];
        assert_eq!(traces.jobs_count(), 5);
        assert_eq!(traces.newest_jobs(2), new[1..]);
        traces.forget_newest_jobs(2);
        assert_eq!(traces.newest_jobs(2), new[..1]);
        traces.forget_newest_jobs(1);
        assert_eq!(traces.newest_jobs(1000), old);
        traces.forget_newest_jobs(2);
        assert_eq!(traces.newest_jobs(1000), []);
        assert_eq!(traces.jobs_count(), 0);
    }

    #[test]
    fn large_jobs_are_cleaned_up_in_small_batches() {
        let traces = Traces::default();
        let large = traces.block(1 << 20);
        let made = [large.make(), large.make(), large.make()];
        assert_eq!(traces.newest_jobs(1000), made[2..]);
    }

    #[test]
    fn only_directories_of_dead_processes_are_removed() {
        let parent = scratch_dir("traces");
        let traces = Traces::default();
        let living = traces.place(&parent, "raftq-x").unwrap();
        let dead = traces.place(&parent, "raftq-x").unwrap();
        let dead_path = dead.path().to_owned();
        let foreign = parent.join("raftq-x-results");
        fs::create_dir(&foreign).unwrap();
        // A killed process runs no destructor, but the kernel releases its lock.
        dead._lock.unlock().unwrap();
        let other_path = parent.join("somebody-else");
        fs::create_dir(&other_path).unwrap();
        fs::write(other_path.join(LOCK_NAME), "").unwrap();
        let next = traces.place(&parent, "raftq-y").unwrap();
        assert!(!dead_path.exists(), "its process is gone");
        assert!(other_path.exists(), "a name that is not ours");
        assert!(living.path().exists() && foreign.exists());
        drop((living, next));
        assert_eq!(traces.dirs(), [dead_path]);
        assert_eq!(fs::read_dir(&parent).unwrap().count(), 2);
        fs::remove_dir_all(&parent).unwrap();
    }
}
