//! Hand-written codecs for bodies between nodes, which are arrays with a fixed layout.
//!
//! The layout changes only with the protocol version. The only optional fields are the healing
//! marker, a level above 1, and the lists of learners and former members. Trailing bytes are
//! rejected. The fixed layout already limits the decoder's work, so the input is not scanned first.

use bytes::BytesMut;

use crate::msgpack::{PackError, Reader, put};
use crate::raft::configuration::{LEARNERS_MAX, RETIRED_MAX};
use crate::raft::message::{Configuration, Learner, Retired, SnapshotMeta, Voter};
use crate::types::{ClusterId, DirId, Index, Level, NodeId, Term};

/// Maximum voters in a configuration.
pub const VOTERS_MAX: usize = 7;

pub(crate) struct BodyWriter<'a>(&'a mut BytesMut);

impl<'a> BodyWriter<'a> {
    /// Starts an array of `count` elements, and reserves `bytes`.
    pub(crate) fn start_array(out: &'a mut BytesMut, count: usize, bytes: usize) -> Self {
        out.reserve(bytes);
        let mut body = Self(out);
        body.write_array_header(count);
        body
    }

    /// Starts a nested array.
    pub(crate) fn write_array_header(&mut self, count: usize) {
        put::array(self.0, count);
    }

    pub(crate) fn write_uint(&mut self, number: u64) {
        put::uint(self.0, number);
    }

    pub(crate) fn write_uints(&mut self, numbers: &[u64]) {
        put::uints(self.0, numbers);
    }

    pub(crate) fn write_bool(&mut self, flag: bool) {
        put::boolean(self.0, flag);
    }

    pub(crate) fn write_nil(&mut self) {
        put::nil(self.0);
    }

    pub(crate) fn write_bytes(&mut self, bytes: &[u8]) {
        put::bytes(self.0, bytes);
    }

    pub(crate) fn write_text(&mut self, text: &str) {
        put::text(self.0, text);
    }

    pub(crate) fn write_snapshot_meta(&mut self, meta: &SnapshotMeta) {
        let Configuration { cluster, voters, level, is_held, learners, retired, id_floor } =
            &meta.configuration;
        // Level 1 omits the optional fields, because older nodes must still be able to decode the
        // configuration. The snapshot file records whether the level is on hold.
        let has_risen = !level.is_first();
        let has_changed = has_risen && !(learners.is_empty() && retired.is_empty());
        self.write_array_header(4 + usize::from(has_risen) + usize::from(has_changed));
        self.write_uint(meta.index.0);
        self.write_uint(meta.term.0);
        self.write_bytes(&cluster.0);
        self.write_array_header(voters.len());
        for voter in voters {
            self.write_array_header(3);
            self.write_uint(voter.id.0);
            self.write_text(&voter.addr);
            self.write_dir_id(voter.dir);
        }
        if has_risen {
            self.write_array_header(2);
            self.write_uint(u64::from(level.0));
            self.write_bool(*is_held);
        }
        if has_changed {
            self.write_non_voters(learners, retired, *id_floor);
        }
    }

    fn write_non_voters(
        &mut self,
        learners: &[Learner],
        retired: &[Retired],
        id_floor: Option<NodeId>,
    ) {
        self.write_array_header(3);
        self.write_array_header(learners.len());
        for Learner { id, addr, dir, is_observer } in learners {
            self.write_array_header(4);
            self.write_uint(id.0);
            self.write_text(addr);
            self.write_bytes(&dir.0);
            self.write_bool(*is_observer);
        }
        self.write_array_header(retired.len());
        for Retired { id, dir, is_replaced } in retired {
            self.write_array_header(3);
            self.write_uint(id.0);
            self.write_dir_id(*dir);
            self.write_bool(*is_replaced);
        }
        self.write_uint(id_floor.unwrap_or_default().0);
    }

    fn write_dir_id(&mut self, dir: Option<DirId>) {
        match dir {
            Some(dir) => self.write_bytes(&dir.0),
            None => self.write_nil(),
        }
    }
}

/// Reads the header of an array that must have exactly `count` elements.
pub(crate) fn expect_array(reader: &mut Reader<'_>, count: usize) -> Result<(), PackError> {
    let found = reader.array_head()?;
    if found == count {
        return Ok(());
    }
    Err(PackError::Mismatch(format!("expected an array of {count} elements, found {found}")))
}

pub(crate) fn read_log_index(reader: &mut Reader<'_>) -> Result<Index, PackError> {
    reader.unsigned().map(Index)
}

pub(crate) fn read_term(reader: &mut Reader<'_>) -> Result<Term, PackError> {
    reader.unsigned().map(Term)
}

pub(crate) fn read_bytes16(reader: &mut Reader<'_>) -> Result<[u8; 16], PackError> {
    let bytes = reader.bytes()?;
    <[u8; 16]>::try_from(bytes)
        .map_err(|_length| PackError::Mismatch(format!("expected 16 bytes, got {}", bytes.len())))
}

pub(crate) fn read_snapshot_meta(reader: &mut Reader<'_>) -> Result<SnapshotMeta, PackError> {
    let fields = reader.array_head()?;
    if !(4..=6).contains(&fields) {
        return Err(PackError::Mismatch(format!("invalid snapshot metadata: {fields} fields")));
    }
    let (index, term) = (read_log_index(reader)?, read_term(reader)?);
    let cluster = ClusterId(read_bytes16(reader)?);
    let count = reader.array_head()?;
    if !(1..=VOTERS_MAX).contains(&count) {
        return Err(PackError::Mismatch(format!("{count} voters, expected 1 to {VOTERS_MAX}")));
    }
    let mut voters: Vec<Voter> = Vec::with_capacity(count);
    for _ in 0..count {
        let voter = read_voter(reader)?;
        if voters.last().is_some_and(|last| last.id >= voter.id) {
            return Err(PackError::Mismatch("voters are not in ascending order of id".into()));
        }
        voters.push(voter);
    }
    let (level, is_held) =
        if fields >= 5 { read_level_and_hold_flag(reader)? } else { (Level::FIRST, false) };
    let mut configuration =
        Configuration { cluster, voters, level, is_held, ..Configuration::default() };
    if fields == 6 {
        expect_array(reader, 3)?;
        configuration.learners = read_bounded_list(reader, LEARNERS_MAX, read_learner)?;
        configuration.retired = read_bounded_list(reader, RETIRED_MAX, read_retired_node)?;
        configuration.id_floor = Some(NodeId(reader.unsigned()?)).filter(|id| id.0 > 0);
        if configuration.retired.is_empty() && configuration.id_floor.is_some() {
            return Err(PackError::Mismatch("`id_floor` is set without former members".into()));
        }
    }
    Ok(SnapshotMeta { index, term, configuration })
}

fn read_bounded_list<T>(
    reader: &mut Reader<'_>,
    max: usize,
    item: fn(&mut Reader<'_>) -> Result<T, PackError>,
) -> Result<Vec<T>, PackError> {
    let count = reader.array_head()?;
    if count > max {
        return Err(PackError::Mismatch(format!("{count} nodes exceed the limit of {max}")));
    }
    (0..count).map(|_| item(reader)).collect()
}

fn read_learner(reader: &mut Reader<'_>) -> Result<Learner, PackError> {
    expect_array(reader, 4)?;
    let (id, addr) = (NodeId(reader.unsigned()?), reader.str()?.to_owned());
    Ok(Learner { id, addr, dir: DirId(read_bytes16(reader)?), is_observer: reader.boolean()? })
}

fn read_retired_node(reader: &mut Reader<'_>) -> Result<Retired, PackError> {
    expect_array(reader, 3)?;
    Ok(Retired {
        id: NodeId(reader.unsigned()?),
        dir: read_dir_id(reader)?,
        is_replaced: reader.boolean()?,
    })
}

fn read_dir_id(reader: &mut Reader<'_>) -> Result<Option<DirId>, PackError> {
    Ok(if reader.nil()? { None } else { Some(DirId(read_bytes16(reader)?)) })
}

fn read_level_and_hold_flag(reader: &mut Reader<'_>) -> Result<(Level, bool), PackError> {
    expect_array(reader, 2)?;
    let level = u32::try_from(reader.unsigned()?).ok().map(Level).filter(|level| !level.is_first());
    let level = level.ok_or_else(|| PackError::Mismatch("the level is invalid".into()))?;
    Ok((level, reader.boolean()?))
}

fn read_voter(reader: &mut Reader<'_>) -> Result<Voter, PackError> {
    expect_array(reader, 3)?;
    let id = NodeId(reader.unsigned()?);
    let addr = reader.str()?.to_owned();
    Ok(Voter { id, addr, dir: read_dir_id(reader)? })
}
