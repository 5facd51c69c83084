//! Encodes and decodes Raft messages, including log entries (`wire-spec.md` §14).

pub mod bulk;
#[cfg(feature = "server")]
pub mod condition;
pub mod repair;

use bytes::{Bytes, BytesMut};

use crate::msgpack::{PackError, Reader};
use crate::raft::message::{AppendOutcome, Entry, EntryKind, Message};
use crate::types::{Index, Millis, Term};
use crate::wire::error::{WireError, check_flags, checked_kind_name};
use crate::wire::frame::{Frame, FrameCodec, FrameError, HEADER_BYTES};
use crate::wire::kind;
use crate::wire::positional::{
    BodyWriter, expect_array, read_bytes16, read_log_index, read_snapshot_meta, read_term,
};

/// Maximum entries accepted in one `AppendEntries`. The leader sends far fewer.
pub const ENTRIES_MAX: usize = 1 << 16;

/// Maximum digests attached to a message.
pub const DIGESTS_MAX: usize = 4;

/// The decoder copies entries that are smaller than this size. A slice would keep the whole frame
/// in memory until the log drops the entry.
pub const SLICE_BYTES_MIN: usize = 4 << 10;

/// A slice must cover at least 1/8 of its frame. The log therefore uses at most eight times its
/// accounted memory.
const SLICE_DIVISOR: usize = 8;

/// Memory allowed for decoded `Entry` structs, per byte of the frame. Entries that contain a
/// command need far less.
const ENTRY_ALLOWANCE_PER_BYTE: usize = 3;

/// Added to the allowance of [`ENTRY_ALLOWANCE_PER_BYTE`].
const ENTRY_ALLOWANCE_BYTES: usize = 48 << 10;

/// A Raft message and the status fields that accompany it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMessage {
    /// The Raft group; currently always 0.
    pub group: u16,
    /// The sender's wall clock.
    pub wall_ms: Millis,
    /// The sender's last applied entry.
    pub applied_index: Index,
    /// The sender's most recent digests, newest last; at most 4.
    pub digests: Vec<(Index, u128)>,
    pub message: Message,
}

/// Every message starts with the wall clock, the applied index and the digests.
const COMMON_FIELDS: usize = 3;

/// Capacity for a message's fields, apart from entries.
const FIELDS_BYTES: usize = 256;

/// Upper bound on an entry's encoded term, kind and headers.
const ENTRY_BYTES: usize = 1 + 9 + 1 + 5;

impl PeerMessage {
    #[must_use]
    pub fn kind(&self) -> u8 {
        match self.message {
            Message::PreVote { .. } => kind::PRE_VOTE,
            Message::PreVoteReply { .. } => kind::PRE_VOTE_REPLY,
            Message::Vote { .. } => kind::VOTE,
            Message::VoteReply { .. } => kind::VOTE_REPLY,
            Message::AppendEntries { .. } => kind::APPEND_ENTRIES,
            Message::AppendReply { .. } => kind::APPEND_REPLY,
            Message::InstallSnapshot { .. } => kind::INSTALL_SNAPSHOT,
            Message::TimeoutNow { .. } => kind::TIMEOUT_NOW,
            Message::ReadIndex { .. } => kind::READ_INDEX,
            Message::ReadIndexReply { .. } => kind::READ_INDEX_REPLY,
        }
    }

    /// Returns the name used in `wire-spec.md`, logs and metrics.
    #[must_use]
    pub fn name(&self) -> &'static str {
        kind::name(self.kind()).unwrap_or("UNKNOWN")
    }

    /// Builds the frame, copying each entry once.
    ///
    /// # Panics
    /// Panics if the entries do not follow `prev_index` consecutively. The frame contains no
    /// indexes for them, so the receiver would number the entries wrongly.
    #[must_use]
    pub fn to_frame(&self) -> Frame {
        let mut body = BytesMut::new();
        self.write_body(&mut body);
        Frame { body: body.freeze(), ..self.frame_without_body() }
    }

    /// Like [`Self::to_frame`], but appends to `out`. Appends nothing if the frame is too large.
    pub fn encode(&self, codec: &FrameCodec, out: &mut BytesMut) -> Result<(), FrameError> {
        out.reserve(HEADER_BYTES + FIELDS_BYTES + self.entries_bytes_max());
        codec.encode_with(&self.frame_without_body(), out, |body| self.write_body(body))
    }

    /// Upper bound on the encoded size of the entries.
    fn entries_bytes_max(&self) -> usize {
        let Message::AppendEntries { entries, .. } = &self.message else { return 0 };
        entries.iter().map(|entry| entry.data.len() + ENTRY_BYTES).sum()
    }

    fn frame_without_body(&self) -> Frame {
        Frame { group: self.group, ..Frame::new(self.kind(), 0, Bytes::new()) }
    }

    fn write_body(&self, out: &mut BytesMut) {
        match &self.message {
            Message::PreVote { term, last_index, last_term } => {
                self.write_leading_fields(out, 0, 0, &[term.0, last_index.0, last_term.0]);
            }
            Message::PreVoteReply { term, granted } | Message::VoteReply { term, granted } => {
                self.write_leading_fields(out, 1, 0, &[term.0]).write_bool(*granted);
            }
            Message::Vote { term, last_index, last_term, transfer } => {
                self.write_leading_fields(out, 1, 0, &[term.0, last_index.0, last_term.0])
                    .write_bool(*transfer);
            }
            Message::AppendEntries {
                term,
                prev_index,
                prev_term,
                entries,
                commit_index,
                session,
                round,
            } => {
                let bytes = self.entries_bytes_max();
                let numbers = [term.0, prev_index.0, prev_term.0, commit_index.0, *session, *round];
                write_entries(
                    &mut self.write_leading_fields(out, 1, bytes, &numbers),
                    *prev_index,
                    entries,
                );
            }
            Message::AppendReply { term, outcome, session, round, healing } => {
                let mut body = self.write_leading_fields(out, 1, 0, &[term.0, *session, *round]);
                write_outcome(&mut body, outcome, *healing);
            }
            Message::InstallSnapshot { term, meta } => {
                self.write_leading_fields(out, 1, 0, &[term.0]).write_snapshot_meta(meta);
            }
            Message::TimeoutNow { term } => {
                self.write_leading_fields(out, 0, 0, &[term.0]);
            }
            Message::ReadIndex { term, token, healing: false } => {
                self.write_leading_fields(out, 0, 0, &[term.0, *token]);
            }
            Message::ReadIndex { term, token, healing: true } => {
                self.write_leading_fields(out, 1, 0, &[term.0, *token]).write_bool(true);
            }
            Message::ReadIndexReply { term, token, index } => {
                let mut body = self.write_leading_fields(out, 1, 0, &[term.0, *token]);
                match index {
                    Some(index) => body.write_uint(index.0),
                    None => body.write_nil(),
                }
            }
        }
    }

    pub fn from_frame(frame: &Frame) -> Result<Self, WireError> {
        let name = checked_kind_name(frame, kind::is_peer, "a Raft message")?;
        check_flags(frame)?;
        Self::read(frame).map_err(|error| WireError::Body { name, error })
    }

    fn read(frame: &Frame) -> Result<Self, PackError> {
        let mut reader = Reader::new(&frame.body);
        if frame.kind == kind::READ_INDEX {
            return decode_read_index_request(frame, &mut reader);
        }
        let fields = match frame.kind {
            kind::TIMEOUT_NOW => 1,
            kind::PRE_VOTE_REPLY | kind::VOTE_REPLY | kind::INSTALL_SNAPSHOT => 2,
            kind::PRE_VOTE | kind::READ_INDEX_REPLY => 3,
            kind::VOTE | kind::APPEND_REPLY => 4,
            _ => 7,
        };
        expect_array(&mut reader, COMMON_FIELDS + fields)?;
        let wall_ms = Millis(reader.unsigned()?);
        let applied_index = read_log_index(&mut reader)?;
        let digests = read_digests(&mut reader)?;
        let message = read_message(frame, &mut reader)?;
        reader.finish()?;
        Ok(Self { group: frame.group, wall_ms, applied_index, digests, message })
    }

    /// Writes the common fields and `numbers`. `more` is the number of fields that the caller will
    /// append. `bytes` is the size of the entries in those fields.
    fn write_leading_fields<'a>(
        &self,
        out: &'a mut BytesMut,
        more: usize,
        bytes: usize,
        numbers: &[u64],
    ) -> BodyWriter<'a> {
        let fields = COMMON_FIELDS + numbers.len() + more;
        let mut body = BodyWriter::start_array(out, fields, FIELDS_BYTES + bytes);
        body.write_uints(&[self.wall_ms.0, self.applied_index.0]);
        // Only the newest digests are useful, so drop the older ones.
        let digests = self.digests.len().min(DIGESTS_MAX);
        body.write_array_header(digests);
        for (index, digest) in self.digests.iter().skip(self.digests.len() - digests) {
            body.write_array_header(2);
            body.write_uint(index.0);
            body.write_bytes(&digest.to_be_bytes());
        }
        body.write_uints(numbers);
        body
    }
}

fn read_message(frame: &Frame, reader: &mut Reader<'_>) -> Result<Message, PackError> {
    let sent_term = read_term(reader)?;
    Ok(match frame.kind {
        kind::PRE_VOTE => {
            let (last_index, last_term) = (read_log_index(reader)?, read_term(reader)?);
            Message::PreVote { term: sent_term, last_index, last_term }
        }
        kind::PRE_VOTE_REPLY => {
            Message::PreVoteReply { term: sent_term, granted: reader.boolean()? }
        }
        kind::VOTE => {
            let (last_index, last_term) = (read_log_index(reader)?, read_term(reader)?);
            Message::Vote { term: sent_term, last_index, last_term, transfer: reader.boolean()? }
        }
        kind::VOTE_REPLY => Message::VoteReply { term: sent_term, granted: reader.boolean()? },
        kind::APPEND_ENTRIES => {
            let (prev_index, prev_term) = (read_log_index(reader)?, read_term(reader)?);
            let commit_index = read_log_index(reader)?;
            let (session, round) = (reader.unsigned()?, reader.unsigned()?);
            let entries = read_entries(reader, &frame.body, prev_index)?;
            Message::AppendEntries {
                term: sent_term,
                prev_index,
                prev_term,
                entries,
                commit_index,
                session,
                round,
            }
        }
        kind::APPEND_REPLY => {
            let (session, round) = (reader.unsigned()?, reader.unsigned()?);
            let (outcome, healing) = read_outcome(reader)?;
            Message::AppendReply { term: sent_term, outcome, session, round, healing }
        }
        kind::INSTALL_SNAPSHOT => {
            Message::InstallSnapshot { term: sent_term, meta: read_snapshot_meta(reader)? }
        }
        kind::TIMEOUT_NOW => Message::TimeoutNow { term: sent_term },
        _ => {
            let token = reader.unsigned()?;
            let index = if reader.nil()? { None } else { Some(read_log_index(reader)?) };
            Message::ReadIndexReply { term: sent_term, token, index }
        }
    })
}

fn read_digests(reader: &mut Reader<'_>) -> Result<Vec<(Index, u128)>, PackError> {
    let count = reader.array_head()?;
    if count > DIGESTS_MAX {
        return Err(PackError::Mismatch(format!(
            "{count} digests, but the limit is {DIGESTS_MAX}"
        )));
    }
    let digest = |_| {
        expect_array(reader, 2)?;
        Ok((read_log_index(reader)?, u128::from_be_bytes(read_bytes16(reader)?)))
    };
    (0..count).map(digest).collect()
}

fn write_entries(body: &mut BodyWriter<'_>, prev_index: Index, entries: &[Entry]) {
    body.write_array_header(entries.len());
    let mut expected = prev_index;
    for entry in entries {
        expected = expected.next();
        assert_eq!(entry.index, expected, "a gap in the entries after {prev_index}");
        body.write_array_header(3);
        body.write_uint(entry.term.0);
        body.write_uint(entry_kind_to_number(entry.kind));
        body.write_bytes(&entry.data);
    }
}

fn read_entries(
    reader: &mut Reader<'_>,
    frame: &Bytes,
    prev_index: Index,
) -> Result<Vec<Entry>, PackError> {
    let count = reader.array_head()?;
    if count > ENTRIES_MAX {
        return Err(PackError::Mismatch(format!(
            "{count} entries, but the limit is {ENTRIES_MAX}"
        )));
    }
    // An `Entry` is larger than its smallest encoding, so check the count before allocating.
    let room =
        frame.len().saturating_mul(ENTRY_ALLOWANCE_PER_BYTE).saturating_add(ENTRY_ALLOWANCE_BYTES);
    if count.saturating_mul(size_of::<Entry>()) > room {
        return Err(PackError::Mismatch(format!(
            "implausible count: {count} entries in {} bytes",
            frame.len()
        )));
    }
    let mut entries = Vec::with_capacity(count);
    let mut last = prev_index.0;
    for _ in 0..count {
        last = last
            .checked_add(1)
            .ok_or_else(|| PackError::Mismatch("an entry index is beyond 64 bits".into()))?;
        expect_array(reader, 3)?;
        let term = Term(reader.unsigned()?);
        let kind = entry_kind_from_number(reader.unsigned()?)?;
        entries.push(Entry {
            index: Index(last),
            term,
            kind,
            data: slice_or_copy(reader.bytes()?, frame),
        });
    }
    Ok(entries)
}

/// Slices or copies an entry's data; see [`SLICE_BYTES_MIN`].
fn slice_or_copy(data: &[u8], frame: &Bytes) -> Bytes {
    if data.len() >= SLICE_BYTES_MIN && data.len() >= frame.len() / SLICE_DIVISOR {
        frame.slice_ref(data)
    } else {
        Bytes::copy_from_slice(data)
    }
}

fn entry_kind_to_number(kind: EntryKind) -> u64 {
    match kind {
        EntryKind::Noop => 0,
        EntryKind::Configuration => 1,
        EntryKind::Command => 2,
    }
}

fn entry_kind_from_number(number: u64) -> Result<EntryKind, PackError> {
    match number {
        0 => Ok(EntryKind::Noop),
        1 => Ok(EntryKind::Configuration),
        2 => Ok(EntryKind::Command),
        _ => Err(PackError::Mismatch(format!("unknown entry kind {number}"))),
    }
}

/// Writes `[true, match_index]` or `[false, prev_index, hint_index, hint_term]`. A healing node
/// appends its nonce.
fn write_outcome(body: &mut BodyWriter<'_>, outcome: &AppendOutcome, healing: Option<u64>) {
    let more = usize::from(healing.is_some());
    match outcome {
        AppendOutcome::Accepted { match_index } => {
            body.write_array_header(2 + more);
            body.write_bool(true);
            body.write_uint(match_index.0);
        }
        AppendOutcome::Rejected { prev_index, hint_index, hint_term } => {
            body.write_array_header(4 + more);
            body.write_bool(false);
            body.write_uint(prev_index.0);
            body.write_uint(hint_index.0);
            body.write_uint(hint_term.0);
        }
    }
    if let Some(number) = healing {
        body.write_uint(number);
    }
}

/// Returns the outcome, and the nonce if the sender is healing.
fn read_outcome(reader: &mut Reader<'_>) -> Result<(AppendOutcome, Option<u64>), PackError> {
    let count = reader.array_head()?;
    let outcome = match (count, reader.boolean()?) {
        (2 | 3, true) => AppendOutcome::Accepted { match_index: read_log_index(reader)? },
        (4 | 5, false) => AppendOutcome::Rejected {
            prev_index: read_log_index(reader)?,
            hint_index: read_log_index(reader)?,
            hint_term: read_term(reader)?,
        },
        (count, accepted) => {
            let what = format!("invalid append outcome ({count} elements, accepted = {accepted})");
            return Err(PackError::Mismatch(what));
        }
    };
    let healing = if matches!(count, 3 | 5) { Some(reader.unsigned()?) } else { None };
    Ok((outcome, healing))
}

/// Decodes a `READ_INDEX`. A healing node adds a top-level field to this message only.
fn decode_read_index_request(
    frame: &Frame,
    reader: &mut Reader<'_>,
) -> Result<PeerMessage, PackError> {
    let count = reader.array_head()?;
    let healing = count == COMMON_FIELDS + 3;
    if !healing && count != COMMON_FIELDS + 2 {
        return Err(PackError::Mismatch(format!("unexpected field count {count}")));
    }
    let wall_ms = Millis(reader.unsigned()?);
    let applied_index = read_log_index(reader)?;
    let digests = read_digests(reader)?;
    let (term, token) = (read_term(reader)?, reader.unsigned()?);
    if healing && !reader.boolean()? {
        return Err(PackError::Mismatch("the healing flag must not be false".into()));
    }
    reader.finish()?;
    let message = Message::ReadIndex { term, token, healing };
    Ok(PeerMessage { group: frame.group, wall_ms, applied_index, digests, message })
}
