//! Job bodies and large outputs. Small bodies stay in memory; the rest is read from the log or a
//! snapshot.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::types::{Index, Term};

/// Payloads of at least this size are stored on disk. Commands always stay in memory.
pub const STORED_BYTES_MIN: usize = 4 << 10;

/// Estimated memory use of a payload on disk. Covers the prefix, the location and the log's entry
/// data.
pub const STORED_WEIGHT: u64 = 320;

/// The length of the prefix that stays in memory, for lists.
const PREFIX_BYTES: usize = 128;

/// Keeps a file open.
pub type Pinned = Arc<dyn Send + Sync>;

/// A log or snapshot file that contains payloads.
pub trait Shelf: fmt::Debug + Send + Sync {
    /// Returns `None` if the file was released or the read fails.
    fn read(&self, at: u64, bytes: usize) -> Option<Vec<u8>>;

    /// Reports that the data at this offset is corrupt.
    fn accuse(&self, at: u64);

    /// Returns whether the file was released. A failed read of a released file does not indicate
    /// damage.
    fn is_released(&self) -> bool {
        false
    }

    /// Keeps the file readable until the result is dropped, even if the file is released. Returns
    /// `None` if pinning is unnecessary or impossible.
    fn pin(&self) -> Option<Pinned> {
        None
    }
}

/// Bytes that were read from a file, with their location.
#[derive(Clone, Copy, Debug)]
pub struct Placed<'a> {
    pub bytes: &'a [u8],
    /// `None` if the file will not be read again.
    pub shelf: Option<&'a Arc<dyn Shelf>>,
    pub at: u64,
}

impl Placed<'_> {
    /// Returns the location of a subslice.
    #[must_use]
    pub fn place_of(&self, part: &[u8]) -> Option<(Arc<dyn Shelf>, u64)> {
        let at = offset_in(self.bytes, part)? as u64;
        Some((Arc::clone(self.shelf?), self.at + at))
    }
}

impl Deref for Placed<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes
    }
}

/// Returns the offset of `part` in `whole`, or `None` if it is not a subslice.
#[must_use]
pub fn offset_in(whole: &[u8], part: &[u8]) -> Option<usize> {
    let at = part.as_ptr().addr().checked_sub(whole.as_ptr().addr())?;
    (at.checked_add(part.len())? <= whole.len()).then_some(at)
}

/// A payload and its location in a log entry.
#[derive(Clone, Debug)]
pub struct InEntry {
    pub index: Index,
    /// The term is needed because the disk may hold another term's entry at this index.
    pub term: Term,
    /// The offset in the entry's data.
    pub at: usize,
    pub body: Arc<Stored>,
}

/// A payload and its location in a snapshot record.
#[derive(Clone, Debug)]
pub struct InRecord {
    /// The offset in the record.
    pub at: usize,
    pub body: Arc<Stored>,
}

/// A payload stored on disk. Its log entry may not have been written yet.
///
/// All images share this value. To move a payload, make the new location readable, then change the
/// location, and then release the old location.
pub struct Stored {
    len: usize,
    prefix: Box<[u8]>,
    location: Mutex<Location>,
}

#[derive(Clone, Debug)]
enum Location {
    Memory(Bytes),
    Shelf(Arc<dyn Shelf>, u64),
}

/// A payload's move to another file. The move can be undone until this value is dropped.
#[derive(Debug)]
pub struct Move {
    payload: Arc<Stored>,
    from: Location,
}

impl Move {
    /// Moves the payload back to its previous location. Does nothing if the payload is no longer in
    /// `shelf`.
    pub fn undo(self, shelf: &Arc<dyn Shelf>) {
        let mut place = self.payload.lock_location();
        if matches!(&*place, Location::Shelf(current, _) if Arc::ptr_eq(current, shelf)) {
            *place = self.from;
        }
    }
}

impl fmt::Debug for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes on disk", self.len)
    }
}

impl Stored {
    fn new(payload: &[u8], place: Location) -> Self {
        let start = payload.get(..PREFIX_BYTES).unwrap_or(payload);
        Self { len: payload.len(), prefix: Box::from(start), location: Mutex::new(place) }
    }

    pub(crate) fn byte_len(&self) -> usize {
        self.len
    }

    fn lock_location(&self) -> MutexGuard<'_, Location> {
        self.location.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn move_to(&self, shelf: &Arc<dyn Shelf>, at: u64) {
        let new = Location::Shelf(Arc::clone(shelf), at);
        let old = std::mem::replace(&mut *self.lock_location(), new);
        drop(old);
    }

    /// Like [`Stored::move_to`], but for a file that may still be abandoned.
    #[must_use]
    pub fn move_tentatively(self: Arc<Self>, shelf: &Arc<dyn Shelf>, at: u64) -> Move {
        let from =
            std::mem::replace(&mut *self.lock_location(), Location::Shelf(Arc::clone(shelf), at));
        Move { payload: self, from }
    }

    /// Replaces the in-memory copy with a disk location. A payload that is already on disk keeps
    /// its location, because a snapshot may outlive the log.
    pub fn let_go(&self, shelf: &Arc<dyn Shelf>, at: u64) {
        let mut place = self.lock_location();
        if matches!(*place, Location::Memory(_)) {
            let old = std::mem::replace(&mut *place, Location::Shelf(Arc::clone(shelf), at));
            drop(place);
            drop(old);
        }
    }

    pub(in crate::queue) fn payload_file(&self) -> Option<Arc<dyn Shelf>> {
        match &*self.lock_location() {
            Location::Memory(_) => None,
            Location::Shelf(shelf, _) => Some(Arc::clone(shelf)),
        }
    }

    fn bytes_if_in_memory(&self) -> Option<Bytes> {
        match &*self.lock_location() {
            Location::Memory(bytes) => Some(bytes.clone()),
            Location::Shelf(..) => None,
        }
    }

    /// Reads the payload. If the payload moves during the read, retries at the new location.
    fn read(&self, is_right: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        let mut former: Option<(Arc<dyn Shelf>, u64)> = None;
        loop {
            let (shelf, at) = match self.lock_location().clone() {
                Location::Memory(bytes) => return Some(bytes),
                Location::Shelf(shelf, at) => (shelf, at),
            };
            if former.is_some_and(|(old, place)| place == at && Arc::ptr_eq(&old, &shelf)) {
                return None;
            }
            match shelf.read(at, self.len) {
                Some(bytes) if is_right(&bytes) => return Some(Bytes::from(bytes)),
                Some(_) => shelf.accuse(at),
                None => {}
            }
            former = Some((shelf, at));
        }
    }
}

/// A job's stored body.
#[derive(Clone, Debug)]
pub enum Kept {
    Here(Arc<[u8]>),
    Stored(Arc<Stored>),
}

/// Compares only what is in memory. The hashes stored with the bodies cover the rest.
impl PartialEq for Kept {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.start() == other.start()
    }
}

impl Eq for Kept {}

impl Kept {
    /// Stores a payload. A large payload is shared instead of copied, until it is on disk.
    #[must_use]
    pub fn payload(bytes: &Bytes) -> Self {
        match bytes.len() {
            0..STORED_BYTES_MIN => Self::Here(Arc::from(bytes.as_ref())),
            _ => Self::Stored(Arc::new(Stored::new(bytes, Location::Memory(bytes.clone())))),
        }
    }

    /// Stores a payload that was read from a file. A large payload is left on disk if the file can
    /// be read again.
    #[must_use]
    pub fn payload_in(bytes: &[u8], file: &Placed<'_>) -> Self {
        if bytes.len() < STORED_BYTES_MIN {
            return Self::Here(Arc::from(bytes));
        }
        let place = match file.place_of(bytes) {
            Some((shelf, at)) => Location::Shelf(shelf, at),
            None => Location::Memory(Bytes::copy_from_slice(bytes)),
        };
        Self::Stored(Arc::new(Stored::new(bytes, place)))
    }

    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Here(bytes) => bytes.len(),
            Self::Stored(stored) => stored.len,
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the whole body if the body is in memory. Otherwise returns a short prefix.
    #[must_use]
    pub fn start(&self) -> &[u8] {
        match self {
            Self::Here(bytes) => bytes,
            Self::Stored(stored) => &stored.prefix,
        }
    }

    /// Returns the number of bytes that do not count toward the memory limit.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        match self {
            Self::Here(_) => 0,
            Self::Stored(stored) => stored_bytes(stored.len),
        }
    }

    /// Returns whether the payload's file was released. The file is released only after the job is
    /// purged.
    pub(crate) fn is_file_released(&self) -> bool {
        matches!(
            self,
            Self::Stored(stored) if stored.payload_file().is_some_and(|it| it.is_released())
        )
    }

    /// Returns the whole body, unless a disk read would be needed.
    #[must_use]
    pub fn here(&self) -> Option<Whole<'_>> {
        match self {
            Self::Here(bytes) => Some(Whole::Lent(bytes)),
            Self::Stored(stored) => stored.bytes_if_in_memory().map(Whole::Read),
        }
    }

    /// Returns the whole body, and may block on a disk read. Returns `None` if the body is gone or
    /// `is_right` rejects it.
    #[must_use]
    pub fn whole(&self, is_right: impl Fn(&[u8]) -> bool) -> Option<Whole<'_>> {
        match self {
            Self::Here(bytes) => Some(Whole::Lent(bytes)),
            Self::Stored(stored) => stored.read(is_right).map(Whole::Read),
        }
    }
}

/// Returns how many bytes of a payload do not count toward the memory limit.
#[must_use]
pub fn stored_bytes(len: usize) -> u64 {
    if len < STORED_BYTES_MIN { 0 } else { len as u64 - STORED_WEIGHT }
}

/// A complete body.
#[derive(Clone, Debug)]
pub enum Whole<'a> {
    /// Borrowed from memory.
    Lent(&'a Arc<[u8]>),
    /// Read from disk, or still shared with its log entry.
    Read(Bytes),
}

impl Deref for Whole<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Lent(bytes) => bytes,
            Self::Read(bytes) => bytes,
        }
    }
}

impl Whole<'_> {
    /// Converts without copying.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Lent(bytes) => Bytes::from_owner(Arc::clone(bytes)),
            Self::Read(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file that records where corruption was reported.
    #[derive(Debug)]
    struct File(Vec<u8>, Mutex<Vec<u64>>);

    impl Shelf for File {
        fn read(&self, at: u64, bytes: usize) -> Option<Vec<u8>> {
            let at = usize::try_from(at).unwrap();
            self.0.get(at..at + bytes).map(Vec::from)
        }

        fn accuse(&self, at: u64) {
            self.1.lock().unwrap().push(at);
        }
    }

    fn file(bytes: Vec<u8>) -> Arc<File> {
        Arc::new(File(bytes, Mutex::default()))
    }

    fn stored(kept: &Kept) -> &Stored {
        let Kept::Stored(stored) = kept else { panic!("{kept:?}") };
        stored
    }

    #[test]
    fn stored_body_is_sixteen_bytes() {
        assert_eq!(size_of::<Kept>(), 16);
    }

    #[test]
    fn evicted_payload_is_read_from_its_latest_location() {
        let payload = Bytes::from(vec![7; STORED_BYTES_MIN]);
        let kept = Kept::payload(&payload);
        assert_eq!(kept.here().unwrap().as_ptr(), payload.as_ptr(), "shared until then");
        let log: Arc<dyn Shelf> = file([&[0; 9], &payload[..]].concat());
        let snapshot: Arc<dyn Shelf> = file(payload.to_vec());
        stored(&kept).let_go(&log, 9);
        assert!(kept.here().is_none());
        assert_eq!(*kept.whole(|bytes| bytes == payload).unwrap(), payload);
        stored(&kept).move_to(&snapshot, 0);
        // The log reports its location late.
        stored(&kept).let_go(&log, 0);
        assert_eq!(*kept.whole(|bytes| bytes == payload).unwrap(), payload);
    }

    #[test]
    fn corrupt_payload_is_reported_and_not_returned() {
        let payload = Bytes::from(vec![7; STORED_BYTES_MIN]);
        let kept = Kept::payload(&payload);
        let wrong = file(vec![8; STORED_BYTES_MIN]);
        let shelf: Arc<dyn Shelf> = Arc::clone(&wrong) as _;
        stored(&kept).let_go(&shelf, 0);
        assert!(kept.whole(|bytes| bytes == payload).is_none());
        assert_eq!(*wrong.1.lock().unwrap(), [0]);
        stored(&kept).move_to(&shelf, 1);
        assert!(kept.whole(|_| true).is_none(), "the file is too short");
    }

    #[test]
    fn slice_outside_the_buffer_has_no_offset() {
        let bytes = [1, 2, 3, 4];
        assert_eq!(offset_in(&bytes, &bytes[1..3]), Some(1));
        assert_eq!(offset_in(&bytes[..2], &bytes[1..3]), None);
        assert_eq!(offset_in(&bytes[1..], &bytes[..1]), None);
    }
}
