//! Encodes and decodes log records, each of which holds one batch. This module does no I/O.
//!
//! A record is a header of 32 bytes and a payload, all numbers little-endian:
//!
//! ```text
//! magic u32 | payload length u32 | payload CRC-32 u32 | group u32 | sequence u64 | header check
//! u64 | payload: items
//! ```
//!
//! The header check is the XXH3 of the preceding header bytes and the segment number. The hash is
//! seeded with the directory's random salt. A job payload cannot imitate a header, because the
//! 64-bit salt is not in the log and cannot be guessed. The segment number makes a record invalid
//! in any other segment.
//!
//! A blank header follows the last record. The blank header is written together with that record,
//! and the next record overwrites it. Bytes after the blank header are meaningless, because segment
//! files are reused without being wiped.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::msgpack::unpack::{Structs, unpack};
use crate::raft::message::{Entry, EntryKind, HardState, SnapshotMeta};
use crate::types::{Index, NodeId, Term};

/// The first bytes of a record.
pub const MAGIC: [u8; 4] = *b"rqL2";

/// Bytes before a record's payload.
pub const HEADER_BYTES: usize = 32;

/// The header check covers this many bytes of the header.
const CHECKED_BYTES: usize = HEADER_BYTES - 8;

/// The Raft group of a record. There is only one group now. The field is reserved so that several
/// groups could share a log.
pub const GROUP: u32 = 0;

/// Maximum payload size, far above any Raft batch. A header with a larger length is invalid.
pub const PAYLOAD_BYTES_MAX: usize = 256 << 20;

/// The highest record number, index or term. Reaching this limit takes 146,000 years at a million
/// increments per second. A larger value counts as damage, even with a valid checksum. Incrementing
/// a valid value therefore cannot overflow.
pub const NUMBER_MAX: u64 = 1 << 62;

const HARD_STATE: u8 = 1;
const RESET: u8 = 2;
const ENTRY: u8 = 3;
const COMMIT: u8 = 4;
const BASE: u8 = 5;

/// The header check also covers these values, although the record does not store them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub salt: u64,
    pub segment: u64,
}

/// One item of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// Term and vote.
    HardState(HardState),
    /// The log restarts after a snapshot.
    Reset(SnapshotMeta),
    /// An entry. This entry replaces all existing entries at or after its index.
    Entry(Entry),
    /// The commit index, which is only a hint.
    Commit(Index),
    /// The last index before this segment. Every segment starts with this item. Later entries may
    /// still replace earlier entries.
    Base(Index),
}

/// Builds records in a reused buffer.
#[derive(Debug, Default)]
pub struct RecordBuilder {
    buffer: Vec<u8>,
}

impl RecordBuilder {
    pub fn begin(&mut self) {
        self.buffer.clear();
        self.buffer.resize(HEADER_BYTES, 0);
    }

    pub fn add(&mut self, item: &Item) {
        match item {
            Item::HardState(hard) => {
                self.buffer.push(HARD_STATE);
                self.write_u64(hard.term.0);
                self.write_u64(hard.vote.map_or(0, |id| id.0));
            }
            Item::Reset(meta) => {
                let bytes =
                    rmp_serde::to_vec_named(meta).expect("snapshot metadata can be encoded");
                self.buffer.push(RESET);
                self.write_length_prefixed(&bytes);
            }
            Item::Entry(entry) => self.add_entry(entry),
            Item::Commit(index) => {
                self.buffer.push(COMMIT);
                self.write_u64(index.0);
            }
            Item::Base(index) => {
                self.buffer.push(BASE);
                self.write_u64(index.0);
            }
        }
    }

    /// Adds an entry without an intermediate copy.
    pub fn add_entry(&mut self, entry: &Entry) {
        self.buffer.push(ENTRY);
        self.write_u64(entry.index.0);
        self.write_u64(entry.term.0);
        self.buffer.push(match entry.kind {
            EntryKind::Noop => 0,
            EntryKind::Configuration => 1,
            EntryKind::Command => 2,
        });
        self.write_length_prefixed(&entry.data);
    }

    /// Returns the record's current size, without the trailing blank header.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.buffer.len() as u64
    }

    /// Finishes the record, and returns its bytes followed by a blank header.
    ///
    /// # Panics
    /// If the payload exceeds [`PAYLOAD_BYTES_MAX`]. Raft's batches are far smaller.
    pub fn finish(&mut self, place: Place, seq: u64) -> &[u8] {
        let payload = self.buffer.get(HEADER_BYTES..).unwrap_or_default();
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "batch too large: {} bytes", payload.len());
        let length = u32::try_from(payload.len()).expect("at most 256 MiB");
        let header = header(place, length, crc32fast::hash(payload), seq);
        for (into, byte) in self.buffer.iter_mut().zip(header) {
            *into = byte;
        }
        self.buffer.resize(self.buffer.len() + HEADER_BYTES, 0);
        &self.buffer
    }

    fn write_u64(&mut self, value: u64) {
        self.buffer.extend_from_slice(&value.to_le_bytes());
    }

    fn write_length_prefixed(&mut self, bytes: &[u8]) {
        let length = u32::try_from(bytes.len()).expect("data is far shorter than 4 GiB");
        self.buffer.extend_from_slice(&length.to_le_bytes());
        self.buffer.extend_from_slice(bytes);
    }
}

/// Returns the header of a record whose payload has this length and checksum.
#[must_use]
pub fn header(place: Place, length: u32, crc: u32, seq: u64) -> Vec<u8> {
    let mut header = MAGIC.to_vec();
    header.extend(length.to_le_bytes());
    header.extend(crc.to_le_bytes());
    header.extend(GROUP.to_le_bytes());
    header.extend(seq.to_le_bytes());
    header.extend(header_checksum(place, &header).to_le_bytes());
    header
}

fn header_checksum(place: Place, header: &[u8]) -> u64 {
    let mut covered = [0; CHECKED_BYTES + 8];
    let bytes = header.iter().copied().chain(place.segment.to_le_bytes());
    covered.iter_mut().zip(bytes).for_each(|(into, byte)| *into = byte);
    xxh3_64_with_seed(&covered, place.salt)
}

/// An intact record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The sequence number, which is consecutive across the log.
    pub seq: u64,
    /// The undecoded items.
    pub payload: &'a [u8],
}

impl Record<'_> {
    /// Returns the record's size in the file.
    #[must_use]
    pub fn len(&self) -> usize {
        HEADER_BYTES + self.payload.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.payload.is_empty()
    }
}

/// The result of reading at a possible record start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found<'a> {
    Record(Record<'a>),
    /// A blank header: the records end here.
    Nothing,
    /// The bytes are not a valid header. These bytes are either left from the file's previous use
    /// or partly written.
    Foreign,
    /// A valid header whose payload fails its checksum.
    Broken,
    /// The file was truncated inside a record or inside the trailing blank header. A torn write
    /// cannot truncate the file, because a segment has its full size before its first record.
    Cut,
}

impl Found<'_> {
    /// Describes what was found in place of an expected record.
    #[must_use]
    pub fn what(&self) -> &'static str {
        match self {
            Self::Record(_) => "a record",
            Self::Nothing => "expected a record, found no data",
            Self::Foreign => "expected a record header",
            Self::Broken => "a wrong checksum",
            Self::Cut => "the file was truncated",
        }
    }

    /// Returns whether this finding is a torn write. `at` is the offset after the last record.
    /// Unrecognized data at the start of a segment is left from the file's previous use.
    #[must_use]
    pub fn is_torn(&self, at: usize) -> bool {
        match self {
            Self::Broken => true,
            Self::Foreign => at > 0,
            Self::Record(_) | Self::Nothing | Self::Cut => false,
        }
    }
}

/// Looks for a record at the start of `bytes`.
#[must_use]
pub fn read(bytes: &[u8], place: Place) -> Found<'_> {
    read_next(bytes, place, None)
}

/// Looks for the record that follows record number `before`. A header with any other number is not
/// a record. Such a header belongs to log data that a user submitted as a job payload. The header
/// is exposed if the end of a batch never reached the disk. Its length and payload are meaningless.
#[must_use]
pub fn read_next(bytes: &[u8], place: Place, before: Option<u64>) -> Found<'_> {
    let Some((header, rest)) = bytes.split_at_checked(HEADER_BYTES) else { return Found::Cut };
    if header.iter().all(|byte| *byte == 0) {
        return Found::Nothing;
    }
    let is_next = |header: &Header| before.is_none_or(|before| header.seq == before + 1);
    let Some(Header { length, crc, seq }) = Header::read(header, place).filter(is_next) else {
        return Found::Foreign;
    };
    let Some(payload) = rest.get(..length) else { return Found::Cut };
    if crc32fast::hash(payload) != crc {
        return Found::Broken;
    }
    Found::Record(Record { seq, payload })
}

struct Header {
    length: usize,
    crc: u32,
    seq: u64,
}

impl Header {
    /// Returns `None` unless the bytes are a valid header for this directory and segment.
    fn read(bytes: &[u8], place: Place) -> Option<Self> {
        let mut reader = Reader(bytes);
        if reader.take(4)? != MAGIC {
            return None;
        }
        let length = usize::try_from(reader.read_u32()?).ok()?;
        let crc = reader.read_u32()?;
        let group = reader.read_u32()?;
        let seq = reader.read_u64()?;
        let is_whole = header_checksum(place, bytes.get(..CHECKED_BYTES)?) == reader.read_u64()?;
        let is_possible = length <= PAYLOAD_BYTES_MAX && group == GROUP && seq <= NUMBER_MAX;
        (is_whole && is_possible).then_some(Self { length, crc, seq })
    }
}

/// Returns the next intact record in `bytes` with a number above `after`, and the record's offset.
///
/// The number distinguishes a later record from a copy of an earlier record. Copies can exist
/// because a user may have submitted this log's own bytes as a job. The search tests the number and
/// the header check before the payload. Otherwise data full of magic numbers would take quadratic
/// time.
#[must_use]
pub fn search(bytes: &[u8], place: Place, after: Option<u64>) -> Option<(usize, Record<'_>)> {
    let is_later = |header: Header| after.is_none_or(|after| header.seq > after);
    let finder = memchr::memmem::Finder::new(&MAGIC);
    let mut at = 0;
    while let Some(rest) = bytes.get(at..) {
        at += finder.find(rest)?;
        if let Some(rest) = bytes.get(at..)
            && Header::read(rest, place).is_some_and(is_later)
            && let Found::Record(record) = read(rest, place)
        {
            return Some((at, record));
        }
        at += 1;
    }
    None
}

/// Why a payload with a valid checksum cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// It is malformed.
    Damaged(&'static str),
    /// A newer version wrote it.
    Unknown(&'static str),
}

impl From<&'static str> for Unreadable {
    fn from(what: &'static str) -> Self {
        Self::Damaged(what)
    }
}

impl Unreadable {
    #[must_use]
    pub fn what(self) -> &'static str {
        match self {
            Self::Damaged(what) | Self::Unknown(what) => what,
        }
    }
}

/// Decodes a payload's items in order, and copies their data. A payload with a valid checksum
/// always decodes, unless another version wrote it.
pub fn items(payload: &[u8], mut each: impl FnMut(Item)) -> Result<(), Unreadable> {
    items_to(payload, |item, _end| each(item))
}

/// Like [`items`], but also passes each item's end offset. An entry's data is its last field.
pub fn items_to(payload: &[u8], mut each: impl FnMut(Item, usize)) -> Result<(), Unreadable> {
    let mut reader = Reader(payload);
    while !reader.0.is_empty() {
        let item = reader.read_item()?;
        each(item, payload.len() - reader.0.len());
    }
    Ok(())
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn read_u8(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn read_u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    fn read_u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    fn read_length_prefixed(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.read_u32()?).ok()?;
        self.take(length)
    }

    /// Reads an index or a term.
    fn read_index_or_term(&mut self) -> Result<u64, &'static str> {
        let number = self.read_u64().ok_or("a truncated item")?;
        if number > NUMBER_MAX { Err("an invalid index or term") } else { Ok(number) }
    }

    fn read_item(&mut self) -> Result<Item, Unreadable> {
        let cut = "a truncated item";
        match self.read_u8().ok_or(cut)? {
            HARD_STATE => {
                let term = Term(self.read_index_or_term()?);
                let vote = self.read_u64().ok_or(cut)?;
                let vote = (vote > 0).then_some(NodeId(vote));
                Ok(Item::HardState(HardState { term, vote }))
            }
            RESET => unpack(self.read_length_prefixed().ok_or(cut)?, Structs::Either)
                .map_err(|_unreadable| "unreadable snapshot metadata")
                .and_then(|meta: SnapshotMeta| {
                    let is_possible = meta.index.0.max(meta.term.0) <= NUMBER_MAX;
                    is_possible.then_some(Item::Reset(meta)).ok_or("an invalid index or term")
                })
                .map_err(Unreadable::Damaged),
            ENTRY => {
                let index = Index(self.read_index_or_term()?);
                let term = Term(self.read_index_or_term()?);
                let kind = match self.read_u8().ok_or(cut)? {
                    0 => EntryKind::Noop,
                    1 => EntryKind::Configuration,
                    2 => EntryKind::Command,
                    _ => return Err(Unreadable::Unknown("it has an entry of an unknown kind")),
                };
                let data = Bytes::copy_from_slice(self.read_length_prefixed().ok_or(cut)?);
                Ok(Item::Entry(Entry { index, term, kind, data }))
            }
            COMMIT => Ok(Item::Commit(Index(self.read_index_or_term()?))),
            BASE => Ok(Item::Base(Index(self.read_index_or_term()?))),
            _ => Err(Unreadable::Unknown("it has an item of an unknown kind")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: Place = Place { salt: 7, segment: 3 };

    #[test]
    fn out_of_range_numbers_are_reported_as_corruption() {
        for number in [NUMBER_MAX + 1, u64::MAX] {
            let bytes = [&[COMMIT][..], &number.to_le_bytes()].concat();
            let impossible = Err(Unreadable::Damaged("an invalid index or term"));
            assert_eq!(items(&bytes, drop), impossible);
            let hard = [&[HARD_STATE][..], &number.to_le_bytes(), &[0; 8]].concat();
            assert_eq!(items(&hard, drop), impossible);
        }
        let most = [&[COMMIT][..], &NUMBER_MAX.to_le_bytes()].concat();
        assert_eq!(items(&most, drop), Ok(()));
    }

    fn record() -> Vec<u8> {
        let mut builder = RecordBuilder::default();
        builder.begin();
        builder.add(&Item::Base(Index(4)));
        builder.add(&Item::HardState(HardState { term: Term(9), vote: Some(NodeId(2)) }));
        builder.add(&Item::Entry(Entry {
            index: Index(5),
            term: Term(9),
            kind: EntryKind::Command,
            data: Bytes::from_static(b"rqL2 looks like magic"),
        }));
        builder.add(&Item::Commit(Index(4)));
        let bytes = builder.finish(PLACE, 11);
        bytes[..bytes.len() - HEADER_BYTES].to_vec()
    }

    #[test]
    fn record_round_trips() {
        let bytes = record();
        let Found::Record(record) = read(&bytes, PLACE) else { panic!("no record") };
        assert_eq!((record.seq, record.len()), (11, bytes.len()));
        let mut read = Vec::new();
        items(record.payload, |item| read.push(item)).unwrap();
        assert_eq!(read.len(), 4);
        assert_eq!(read[0], Item::Base(Index(4)));
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let bytes = record();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!matches!(read(&flipped, PLACE), Found::Record(_)), "bit {bit}");
        }
        for cut in 0..bytes.len() {
            assert!(!matches!(read(&bytes[..cut], PLACE), Found::Record(_)), "cut at {cut}");
        }
    }

    #[test]
    fn record_from_another_directory_or_segment_is_rejected() {
        let bytes = record();
        assert!(!matches!(read(&bytes, Place { salt: 8, ..PLACE }), Found::Record(_)));
        assert!(!matches!(read(&bytes, Place { segment: 4, ..PLACE }), Found::Record(_)));
    }

    #[test]
    fn search_finds_a_record_after_garbage() {
        let mut noise = b"rqL2rqL2 noise".to_vec();
        noise.extend(record());
        let found = |noise, after| search(noise, PLACE, after).map(|(at, record)| (at, record.seq));
        assert_eq!(found(&noise, None), Some((14, 11)));
        assert_eq!(found(&noise, Some(10)), Some((14, 11)));
        assert_eq!(found(&noise[..noise.len() - 1], None), None);
    }

    #[test]
    fn search_ignores_records_with_an_old_sequence_number() {
        assert_eq!(search(&record(), PLACE, Some(11)), None);
        assert_eq!(read_next(&record(), PLACE, Some(11)), Found::Foreign);
        assert!(matches!(read_next(&record(), PLACE, Some(10)), Found::Record(_)));
    }
}
