//! The snapshot file format, which is written sequentially and fully verified when read.
//!
//! ```text
//! "RQSNAP01" | id 16 | group u32 | meta length u32 | CRC-32 of id, group and meta u32
//! meta (MessagePack)
//! records: length u32 | CRC-32 u32 | bytes
//! trailer: ff ff ff ff | count u64 | CRC-32 of everything before the trailer u32
//! ```
//!
//! All numbers are little-endian. The checksums are zlib's CRC-32.

use std::io;
use std::sync::Arc;

use crate::msgpack::PackError;
use crate::msgpack::unpack::{Structs, unpack};
use crate::queue::payload_store::{Placed, Shelf};
use crate::raft::message::SnapshotMeta;
use crate::storage::disk::{DiskFile, read_up_to};
use crate::storage::format::{GROUP, NUMBER_MAX};
use crate::storage::snapshot::error::SnapshotError;

/// Describes a snapshot file in an offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub meta: SnapshotMeta,
    /// Random, to distinguish two files with the same index.
    pub id: [u8; 16],
    pub bytes: u64,
}

/// Consumes a record, or rejects it with a reason.
pub type Push<'a> = dyn FnMut(&Placed<'_>) -> Result<(), String> + 'a;

const MAGIC: &[u8; 8] = b"RQSNAP01";
const HEADER_BYTES: usize = 36;
const RECORD_HEADER_BYTES: u64 = 8;
const TRAILER_BYTES: u64 = 16;

/// A longer record is treated as damage.
const RECORD_BYTES_MAX: u32 = 16 << 20;

/// Bytes written between syncs. Frequent syncs limit how much snapshot data a log sync has to wait
/// for. With 1 MiB steps the slowest submits take 1.7 times as long. With 128 KiB there are too
/// many syncs.
pub(in crate::storage) const SYNC_BYTES: u64 = 256 << 10;

const META_BYTES_MAX: u32 = 64 << 10;

const READ_BYTES: usize = 1 << 20;

pub(in crate::storage) struct Writer<'a, F> {
    file: &'a F,
    buffer: Vec<u8>,
    at: u64,
    count: u64,
    crc: crc32fast::Hasher,
}

impl<'a, F: DiskFile> Writer<'a, F> {
    pub(in crate::storage) fn new(file: &'a F) -> Self {
        let crc = crc32fast::Hasher::new();
        Self { file, buffer: Vec::new(), at: 0, count: 0, crc }
    }

    pub(in crate::storage) fn write_header(
        &mut self,
        meta: &SnapshotMeta,
        id: &[u8; 16],
    ) -> io::Result<()> {
        let meta = rmp_serde::to_vec_named(meta).map_err(io::Error::other)?;
        let length = u32::try_from(meta.len()).map_err(io::Error::other)?;
        let group = GROUP.to_le_bytes();
        let crc = crc32fast::hash(&[&id[..], &group, &meta].concat()).to_le_bytes();
        self.write_checksummed(
            &[MAGIC, &id[..], &group, &length.to_le_bytes(), &crc, &meta].concat(),
        )
    }

    /// Returns how many bytes have been flushed to the file.
    pub(super) fn flushed_bytes(&self) -> u64 {
        self.at
    }

    /// Writes a record, and returns the offset of its data.
    pub(in crate::storage) fn write_record(&mut self, record: &[u8]) -> io::Result<u64> {
        let length = u32::try_from(record.len()).map_err(io::Error::other)?;
        if length > RECORD_BYTES_MAX {
            return Err(io::Error::other(format!("a record of {length} bytes")));
        }
        self.count += 1;
        self.write_checksummed(&length.to_le_bytes())?;
        self.write_checksummed(&crc32fast::hash(record).to_le_bytes())?;
        let at = self.at + self.buffer.len() as u64;
        self.write_checksummed(record)?;
        Ok(at)
    }

    pub(super) fn write_trailer(&mut self) -> io::Result<u64> {
        let crc = self.crc.clone().finalize();
        self.buffer.extend_from_slice(&[0xff; 4]);
        self.buffer.extend_from_slice(&self.count.to_le_bytes());
        self.buffer.extend_from_slice(&crc.to_le_bytes());
        self.flush()?;
        Ok(self.at)
    }

    fn write_checksummed(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.crc.update(bytes);
        self.buffer.extend_from_slice(bytes);
        if (self.buffer.len() as u64) < SYNC_BYTES {
            return Ok(());
        }
        self.flush()?;
        self.file.sync()
    }

    /// Fails if another program has truncated the file. The next write would hide that behind a
    /// hole, and the snapshot would then replace an intact log.
    pub(super) fn check_not_truncated(&self) -> io::Result<()> {
        if self.file.size()? < self.at {
            return Err(io::Error::other("its file was truncated by another program"));
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.check_not_truncated()?;
        self.file.write_at(&self.buffer, self.at)?;
        self.at += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

/// Reads a file's header, and returns it with the offset of the first record.
pub fn read_head<F: DiskFile>(file: &F, name: &str) -> Result<(SnapshotFile, u64), SnapshotError> {
    let damaged =
        |what: &str| SnapshotError::Damaged { file: name.into(), offset: 0, what: what.into() };
    let mut head = [0; HEADER_BYTES];
    if file.read_at(&mut head, 0)? < HEADER_BYTES {
        return Err(damaged("its header is truncated"));
    }
    let (magic, rest) = head.split_at(8);
    let (id, rest) = rest.split_at(16);
    let (group, rest) = rest.split_at(4);
    let (length, crc) = rest.split_at(4);
    if magic != MAGIC {
        return Err(damaged("it is not in a snapshot format that this version reads"));
    }
    let length = read_u32(length);
    if length > META_BYTES_MAX {
        return Err(damaged("its metadata has an invalid length"));
    }
    let mut meta = vec![0; length as usize];
    if file.read_at(&mut meta, HEADER_BYTES as u64)? < meta.len() {
        return Err(damaged("its metadata is truncated"));
    }
    if crc32fast::hash(&[id, group, &meta].concat()) != read_u32(crc) {
        return Err(damaged("its header has a wrong checksum"));
    }
    if read_u32(group) != GROUP {
        return Err(damaged("it belongs to an unknown Raft group"));
    }
    let id = <[u8; 16]>::try_from(id).map_err(|_short| damaged("its id is truncated"))?;
    let meta: SnapshotMeta =
        unpack(&meta, Structs::Either).map_err(|error: PackError| damaged(&error.to_string()))?;
    if meta.index.0.max(meta.term.0) > NUMBER_MAX {
        return Err(damaged("an invalid index or term"));
    }
    let start = HEADER_BYTES as u64 + u64::from(length);
    Ok((SnapshotFile { meta, id, bytes: file.size()? }, start))
}

/// Verifies each record from `start` on, and passes the record to `push`. Finally verifies the
/// whole file's checksum. `shelf` refers to the same file, so that `push` can reread data later.
/// Fails with [`SnapshotError::Refused`] if `push` rejects a record.
pub fn scan<F: DiskFile>(
    file: &F,
    name: &str,
    start: u64,
    shelf: Option<&Arc<dyn Shelf>>,
    push: &mut Push<'_>,
) -> Result<(), SnapshotError> {
    let end = file.size()?;
    let mut at = 0;
    let damaged = |offset: u64, what: &str| SnapshotError::Damaged {
        file: name.into(),
        offset,
        what: what.into(),
    };
    let mut crc = crc32fast::Hasher::new();
    let mut reader = Buffered { file, buffer: Vec::new(), from: 0, end };
    let head = usize::try_from(start).map_err(io::Error::other)?;
    crc.update(
        reader.read_and_advance(&mut at, head)?.ok_or_else(|| damaged(0, "it is truncated"))?,
    );
    let mut count = 0;
    loop {
        let here = at;
        let length =
            reader.read_and_advance(&mut at, 4)?.ok_or_else(|| damaged(here, "it is truncated"))?;
        let length_bytes = [0, 1, 2, 3].map(|i| length.get(i).copied().unwrap_or_default());
        let length = u32::from_le_bytes(length_bytes);
        if length == u32::MAX {
            let tail = reader
                .read_and_advance(&mut at, 12)?
                .ok_or_else(|| damaged(here, "it is truncated"))?;
            let (written, whole) = tail.split_at(8);
            let written = u64::from(read_u32(written))
                | u64::from(read_u32(written.get(4..).unwrap_or_default())) << 32;
            if written != count || read_u32(whole) != crc.finalize() {
                return Err(damaged(here, "its trailer does not match its contents"));
            }
            if at != end {
                return Err(damaged(at, "data follows its trailer"));
            }
            return Ok(());
        }
        // The length is unverified, so check that the record fits before reading it.
        let needed = RECORD_HEADER_BYTES + u64::from(length) + TRAILER_BYTES;
        if length > RECORD_BYTES_MAX || here + needed > end {
            return Err(damaged(here, "a record has an invalid length"));
        }
        crc.update(&length_bytes);
        let sum =
            reader.read_and_advance(&mut at, 4)?.ok_or_else(|| damaged(here, "it is truncated"))?;
        crc.update(sum);
        let sum = read_u32(sum);
        let record = reader
            .read_and_advance(&mut at, length as usize)?
            .ok_or_else(|| damaged(here, "a record is truncated"))?;
        if crc32fast::hash(record) != sum {
            return Err(damaged(here, "a record has a wrong checksum"));
        }
        crc.update(record);
        let placed = Placed { bytes: record, shelf, at: here + RECORD_HEADER_BYTES };
        push(&placed).map_err(|what| SnapshotError::Refused { file: name.into(), what })?;
        count += 1;
    }
}

/// Reads a file forward through one buffer.
struct Buffered<'a, F> {
    file: &'a F,
    buffer: Vec<u8>,
    /// The offset of the buffer's first byte.
    from: u64,
    /// The file's size.
    end: u64,
}

impl<F: DiskFile> Buffered<'_, F> {
    /// Returns `count` bytes at `at`, and advances `at`. `None` if the file is too short.
    fn read_and_advance(&mut self, at: &mut u64, count: usize) -> io::Result<Option<&[u8]>> {
        let held = self.from + self.buffer.len() as u64;
        if *at < self.from || *at + count as u64 > held {
            let left = usize::try_from(self.end.saturating_sub(*at)).map_err(io::Error::other)?;
            if count > left {
                return Ok(None);
            }
            self.buffer = read_up_to(self.file, *at, count.max(READ_BYTES).min(left))?;
            self.from = *at;
        }
        let start = usize::try_from(*at - self.from).map_err(io::Error::other)?;
        let Some(bytes) = self.buffer.get(start..start + count) else { return Ok(None) };
        *at += count as u64;
        Ok(Some(bytes))
    }
}

fn read_u32(bytes: &[u8]) -> u32 {
    let byte = |place: usize| bytes.get(place).copied().unwrap_or_default();
    u32::from_le_bytes([byte(0), byte(1), byte(2), byte(3)])
}
