//! The backup format, written and read as a stream.
//!
//! ```text
//! "RQBACKUP" | version u32
//! records: length u32 | CRC-32 u32 | bytes     the header (MessagePack, named keys), then the
//! image of the queue ff ff ff ff | SHA-256 of everything before it
//! ```
//!
//! Numbers are little-endian. The checksums detect damage, not forgery.

pub mod file;
pub mod new_cluster;
pub mod survivor;

use std::io::{self, Read, Write};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::msgpack;
use crate::msgpack::unpack::list;
use crate::queue::machine::Machine;
use crate::queue::payload_store::{Placed, Shelf};
use crate::queue::snapshot::image::RECORD_BYTES_MAX;
use crate::queue::snapshot::restore::Restore;
use crate::raft::message::Configuration;
use crate::storage::disk::{Alarm, DiskFile};
use crate::storage::format::NUMBER_MAX;
use crate::storage::payload_files;
use crate::types::{ClusterId, Index, Level, Millis, NodeId, Term};

const MAGIC: [u8; 8] = *b"RQBACKUP";

/// The version of the framing and the header. The queue image is versioned by its level.
pub const VERSION: u32 = 1;

/// This marker follows the last record, in place of a length.
const END: [u8; 4] = [0xff; 4];

/// The header of a backup, which describes its origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub cluster: ClusterId,
    /// The node that the backup was read from.
    pub node: NodeId,
    /// The source node's term.
    pub term: Term,
    /// The last applied entry.
    pub index: Index,
    /// The level that a binary must support to read the backup.
    pub level: Level,
    /// Whether the cluster's level was on hold.
    pub is_held: bool,
    /// The source node's wall clock time.
    pub taken_ms: Millis,
    /// The backup may lack earlier acknowledged writes, because no leader confirmed it.
    pub is_stale: bool,
    /// The number of jobs, in any status.
    pub jobs: u64,
    /// The voters and their addresses. A restore does not use them.
    #[serde(deserialize_with = "list")]
    pub members: Vec<(NodeId, String)>,
}

impl Head {
    /// Creates the header for one node's state, and marks it as stale.
    #[must_use]
    pub fn of(
        machine: &Machine,
        configuration: &Configuration,
        node: NodeId,
        term: Term,
        taken_ms: Millis,
    ) -> Self {
        let counts = machine.counts();
        Self {
            cluster: configuration.cluster,
            node,
            term,
            index: machine.applied_index(),
            level: machine.level(),
            is_held: configuration.is_held,
            taken_ms,
            is_stale: true,
            jobs: counts.pending
                + counts.running
                + counts.completed
                + counts.failed
                + counts.cancelled,
            members: configuration.voters.iter().map(|it| (it.id, it.addr.clone())).collect(),
        }
    }
}

/// A backup whose checksums were all verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    pub head: Head,
    pub bytes: u64,
}

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("it is not a raftq backup (if it is compressed or encrypted, unpack it first)")]
    Foreign,
    #[error(
        "it has backup format {0}, but this raftq reads format {VERSION}: use the release that \
         wrote it, or a newer one"
    )]
    Version(u32),
    #[error("it was written by a newer raftq (level {0}), but this version supports up to level {newest}: use the newer version", newest = Level::NEWEST)]
    Newer(Level),
    #[error("it is truncated after byte {0}")]
    Truncated(u64),
    #[error("it is damaged at byte {offset}: {what}")]
    Damaged {
        /// The start of the damaged record.
        offset: u64,
        what: String,
    },
    #[error("{0}")]
    Read(io::Error),
    #[error("{0}")]
    Write(io::Error),
}

/// Writes a backup, with one record in memory at a time.
pub fn write(head: &Head, machine: &Machine, sink: &mut dyn Write) -> io::Result<()> {
    let _pinned = machine.pin_payloads();
    let mut hash = Sha256::new();
    let mut put = |bytes: &[u8]| {
        hash.update(bytes);
        sink.write_all(bytes)
    };
    put(&MAGIC)?;
    put(&VERSION.to_le_bytes())?;
    let gone = |job| io::Error::other(format!("the payload of job {job} is no longer on the disk"));
    let image = machine.parts().map(|part| part.map(|part| part.record).map_err(gone));
    let head = rmp_serde::to_vec_named(head).map_err(io::Error::other);
    for record in std::iter::once(head).chain(image) {
        let record = record?;
        put(&u32::try_from(record.len()).map_err(io::Error::other)?.to_le_bytes())?;
        put(&crc32fast::hash(&record).to_le_bytes())?;
        put(&record)?;
    }
    put(&END)?;
    sink.write_all(&hash.finalize())?;
    sink.flush()
}

/// Copies a backup of any level and verifies its checksums. Only one record is in memory at a time.
/// After an error, the sink has a partial copy.
pub fn copy(source: &mut dyn Read, sink: &mut dyn Write) -> Result<Verified, BackupError> {
    let (mut reader, head) = Reader::open(source, sink)?;
    while reader.next_record()?.is_some() {}
    reader.verify_trailer(head)
}

/// Verifies a backup, rebuilds its queue and checks its digest. Large payloads stay in the file.
pub fn load<F: DiskFile>(file: F, name: &str) -> Result<(Verified, Machine), BackupError> {
    let file = Arc::new(file);
    let shelf: Arc<dyn Shelf> =
        Arc::new(payload_files::Snapshot::new(&file, name.into(), &Alarm::default()));
    let (mut source, mut sink) = (SequentialReader { file: &*file, at: 0 }, io::sink());
    let (mut reader, head) = Reader::open(&mut source, &mut sink)?;
    if head.level > Level::NEWEST {
        return Err(BackupError::Newer(head.level));
    }
    let mut restore = Restore::new();
    while let Some(record) = reader.next_record()? {
        let at = reader.at - record.len() as u64;
        let placed = Placed { bytes: &record, shelf: Some(&shelf), at };
        restore.push_placed(&placed).map_err(|error| reader.damaged_error(error))?;
    }
    let machine = restore.finish().map_err(|error| reader.damaged_error(error))?;
    if (machine.applied_index(), machine.level()) != (head.index, head.level) {
        return Err(reader.damaged_error("its header does not match its contents"));
    }
    Ok((reader.verify_trailer(head)?, machine))
}

struct SequentialReader<'a, F> {
    file: &'a F,
    at: u64,
}

impl<F: DiskFile> Read for SequentialReader<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}

/// Parses a backup, and copies its bytes to a sink.
struct Reader<'a> {
    source: &'a mut dyn Read,
    sink: &'a mut dyn Write,
    hash: Sha256,
    at: u64,
    /// The offset of the last record read.
    record_at: u64,
}

impl<'a> Reader<'a> {
    fn open(
        source: &'a mut dyn Read,
        sink: &'a mut dyn Write,
    ) -> Result<(Self, Head), BackupError> {
        let mut reader = Self { source, sink, hash: Sha256::new(), at: 0, record_at: 0 };
        if reader.read_array()? != MAGIC {
            return Err(BackupError::Foreign);
        }
        let version = u32::from_le_bytes(reader.read_array()?);
        if version != VERSION {
            return Err(BackupError::Version(version));
        }
        let head = reader.next_record()?.ok_or_else(|| reader.damaged_error("it has no header"))?;
        let head: Head = msgpack::decode(&head).map_err(|error| reader.damaged_error(error))?;
        if head.term.0 > NUMBER_MAX / 2 {
            return Err(reader.damaged_error("an invalid term"));
        }
        Ok((reader, head))
    }

    /// Returns the next record; `None` after the last one.
    fn next_record(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        self.record_at = self.at;
        let length = self.read_array()?;
        if length == END {
            return Ok(None);
        }
        let length = u32::from_le_bytes(length) as usize;
        if !(1..=RECORD_BYTES_MAX).contains(&length) {
            return Err(self.damaged_error("a record has an invalid length"));
        }
        let crc = u32::from_le_bytes(self.read_array()?);
        let mut record = vec![0; length];
        self.read_hash_and_copy_to_sink(&mut record)?;
        if crc32fast::hash(&record) != crc {
            return Err(self.damaged_error("a record has a wrong checksum"));
        }
        Ok(Some(record))
    }

    fn verify_trailer(mut self, head: Head) -> Result<Verified, BackupError> {
        let computed = self.hash.clone().finalize();
        if self.read_array::<32>()? != computed.as_slice() {
            return Err(self.damaged_error("its SHA-256 does not match"));
        }
        self.record_at = self.at;
        if self.source.read(&mut [0]).map_err(BackupError::Read)? > 0 {
            return Err(self.damaged_error("it has trailing data"));
        }
        self.sink.flush().map_err(BackupError::Write)?;
        Ok(Verified { head, bytes: self.at })
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        let mut bytes = [0; N];
        self.read_hash_and_copy_to_sink(&mut bytes).map(|()| bytes)
    }

    fn read_hash_and_copy_to_sink(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        self.source.read_exact(bytes).map_err(|error| {
            let is_end = error.kind() == io::ErrorKind::UnexpectedEof;
            if is_end { BackupError::Truncated(self.at) } else { BackupError::Read(error) }
        })?;
        self.hash.update(&*bytes);
        self.at += bytes.len() as u64;
        self.sink.write_all(bytes).map_err(BackupError::Write)
    }

    fn damaged_error(&self, what: impl ToString) -> BackupError {
        BackupError::Damaged { offset: self.record_at, what: what.to_string() }
    }
}
