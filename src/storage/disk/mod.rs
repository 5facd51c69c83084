//! The file system interface that storage needs, and its real implementation.

pub mod memory;
pub mod read_only;
pub(super) mod stopwatch;

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};

use crate::storage::damage::{Damage, DataFile};
use crate::storage::permissions::{DIRECTORY_MODE, FILE_MODE};

/// Called when a write fails or durable data cannot be read back. The node must then stop.
pub type Hears = dyn Fn(String) + Send + Sync;

/// Holds the record of damaged files and a weak handle to the failure callback.
#[derive(Clone, Default)]
pub struct Alarm {
    callback: Option<Weak<Hears>>,
    damage: Arc<Damage>,
}

impl fmt::Debug for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Alarm")
    }
}

impl Alarm {
    #[must_use]
    pub fn to(hears: &Arc<Hears>) -> Self {
        Self { callback: Some(Arc::downgrade(hears)), damage: Arc::default() }
    }

    /// Reports a fatal failure to the callback. Logs the failure if the callback is gone.
    pub fn raise(&self, what: String) {
        match self.callback.as_ref().and_then(Weak::upgrade) {
            Some(hears) => hears(what),
            None => log::error!("{what}"),
        }
    }

    /// Reports a damaged file for repair, or raises the alarm if repair is not enabled.
    pub(super) fn report_for_repair_or_raise_alarm(&self, file: DataFile, what: String) {
        if !self.damage.try_report_for_repair(file, &what) {
            self.raise(what);
        }
    }

    pub(super) fn damage(&self) -> &Arc<Damage> {
        &self.damage
    }
}

pub(super) fn remove_if_present<D: Disk>(disk: &D, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// One flat directory. A name contains a path only when a file is moved into a subdirectory. Such a
/// file is never accessed again.
pub trait Disk: Clone + Send + Sync + 'static {
    type File: DiskFile;

    /// Creates an empty file, replacing any existing one.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Opens a file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Renames a file, replacing any existing one. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Durable after [`Disk::sync_dir`].
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Lists all names, in ascending order.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates a subdirectory unless it exists. Durable after [`Disk::sync_dir`]. To move a file
    /// into it, rename the file to `DIRECTORY/NAME`.
    fn make_dir(&self, name: &str) -> io::Result<()>;

    /// Like [`Disk::sync_dir`], for a subdirectory.
    fn sync_inner(&self, name: &str) -> io::Result<()>;

    /// Makes creations, renames and removals durable. Never retry after an error, because the
    /// kernel may have marked the unwritten data as clean.
    fn sync_dir(&self) -> io::Result<()>;

    /// Starts an I/O thread. Tests that explore all interleavings override this.
    fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        std::thread::Builder::new().name(name.into()).spawn(work).map(drop)
    }
}

pub trait DiskFile: Send + Sync + fmt::Debug + 'static {
    /// Reads until the buffer is full or the file ends, and returns the number of bytes read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes`. Durable after [`DiskFile::sync`].
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes earlier writes durable (`fdatasync`). Never retry after an error, because the kernel
    /// may have marked the unwritten data as clean.
    fn sync(&self) -> io::Result<()>;

    fn size(&self) -> io::Result<u64>;

    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Extends an empty file and reserves its blocks without writing them. They read as zeroes.
    /// Returns `false` if the file system cannot do this. Durable after [`DiskFile::sync`].
    fn allocate(&self, _bytes: u64) -> io::Result<bool> {
        Ok(false)
    }
}

/// The number of file descriptors that a [`Directory`] holds in reserve. If the process or the
/// system runs out of descriptors, the directory closes a reserved descriptor. A log or snapshot
/// file can then be opened. The reserve equals the number of files that may be opened concurrently.
pub const RESERVE_FILES: usize = 8;

/// How long to wait for a descriptor when the reserve is used up. Retrying is safe, because a
/// failed open writes nothing.
const FILES_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval between those retries.
const FILES_PAUSE: Duration = Duration::from_millis(20);

/// A real directory. Clones share its descriptors.
#[derive(Clone, Debug)]
pub struct Directory(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    /// The first sync opens this handle. The handle stays open, so that later syncs need no new
    /// descriptor.
    handle: Mutex<Option<Arc<File>>>,
    /// At most [`RESERVE_FILES`] files. Each file is opened separately, because duplicated
    /// descriptors do not count towards the system-wide limit.
    reserve: Mutex<Vec<File>>,
}

impl Directory {
    /// The directory must exist.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        let reserve = Mutex::default();
        Self(Arc::new(Inner { path: path.to_path_buf(), handle: Mutex::default(), reserve }))
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Returns the space that is available to this process, if the file system reports a size.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let found = rustix::fs::statvfs(self.path()).ok().filter(|it| it.f_blocks > 0)?;
        Some(found.f_bavail.saturating_mul(found.f_frsize))
    }

    /// Returns the open directory, which may have been moved or deleted since it was opened.
    pub(super) fn dir_handle(&self) -> io::Result<Arc<File>> {
        let mut slot = self.0.handle.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(handle) = &*slot {
            return Ok(Arc::clone(handle));
        }
        let handle = self.open_retrying_on_fd_exhaustion(|| File::open(self.path()))?;
        Ok(Arc::clone(slot.insert(Arc::new(handle))))
    }

    /// Continues in a new directory at the same path, after the old one was deleted.
    pub(super) fn recreate(&self) -> io::Result<()> {
        self.make_dir("")?;
        let handle = self.open_retrying_on_fd_exhaustion(|| File::open(self.path()))?;
        *self.0.handle.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(handle));
        Ok(())
    }

    /// Calls `open`, and uses the reserve if needed. Retries the call, because another thread or
    /// process may briefly hold the last descriptor.
    fn open_retrying_on_fd_exhaustion<T>(&self, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut waited = Duration::ZERO;
        loop {
            let error = match open() {
                Err(error) if is_out_of_descriptors(&error) => error,
                opened => return opened,
            };
            if self.lock_reserved_fds().pop().is_some() {
                continue;
            }
            if waited == Duration::ZERO {
                log::warn!("waiting to open a file in {}: {error}", self.path().display());
            }
            if waited >= FILES_TIMEOUT {
                return Err(error);
            }
            std::thread::sleep(FILES_PAUSE);
            waited += FILES_PAUSE;
        }
    }

    /// Opens a log or snapshot file, and refills the reserve if possible.
    fn open_file(&self, name: &str, options: &OpenOptions) -> io::Result<File> {
        let path = self.path().join(name);
        let file = self.open_retrying_on_fd_exhaustion(|| options.open(&path))?;
        let mut reserve = self.lock_reserved_fds();
        while reserve.len() < RESERVE_FILES {
            let Ok(place) = File::open(self.path()) else { break };
            reserve.push(place);
        }
        Ok(file)
    }

    fn lock_reserved_fds(&self) -> MutexGuard<'_, Vec<File>> {
        self.0.reserve.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    let number = error.raw_os_error();
    number == Some(Errno::MFILE.raw_os_error()) || number == Some(Errno::NFILE.raw_os_error())
}

impl Disk for Directory {
    type File = File;

    fn create(&self, name: &str) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(FILE_MODE);
        self.open_file(name, &options)
    }

    fn open(&self, name: &str) -> io::Result<File> {
        self.open_file(name, OpenOptions::new().read(true).write(true))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path().join(from), self.path().join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path().join(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in self.open_retrying_on_fd_exhaustion(|| fs::read_dir(self.path()))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn make_dir(&self, name: &str) -> io::Result<()> {
        match fs::DirBuilder::new().mode(DIRECTORY_MODE).create(self.path().join(name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            outcome => outcome,
        }
    }

    fn sync_inner(&self, name: &str) -> io::Result<()> {
        self.open_retrying_on_fd_exhaustion(|| File::open(self.path().join(name)))?.sync_all()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.dir_handle()?.sync_all()
    }
}

impl DiskFile for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match FileExt::read_at(self, rest, offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        Self::set_len(self, bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<bool> {
        match retry_on_intr(|| fallocate(self, FallocateFlags::empty(), 0, bytes)) {
            Ok(()) => Ok(true),
            // A seccomp filter may deny the call with `EPERM`.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }
}

/// Reads `len` bytes at `offset`, or fewer if the file ends first.
pub(super) fn read_up_to(file: &impl DiskFile, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    let read = file.read_at(&mut bytes, offset)?;
    bytes.truncate(read);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

    use super::*;

    fn empty_file() -> File {
        memfd_create("segment", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING).unwrap().into()
    }

    #[test]
    fn allocated_file_has_its_size_and_reads_as_zeroes() {
        let file = empty_file();
        assert!(file.allocate(10_000).unwrap());
        assert_eq!(read_up_to(&file, 0, 20_000).unwrap(), [0; 10_000]);
    }

    #[test]
    fn allocate_returns_false_if_the_kernel_denies_preallocation() {
        let file = empty_file();
        fcntl_add_seals(&file, SealFlags::GROW).unwrap();
        assert!(!file.allocate(10_000).unwrap());
    }
}
