//! Encodes and validates configuration entries, and tracks the active configuration at each index.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::collections;
use crate::msgpack;
use crate::msgpack::PackError;
use crate::raft::message::{Configuration, Learner, Retired, SnapshotMeta, Voter};
use crate::raft::quorum::VOTERS_MAX;
use crate::types::{DirId, Index, NodeId};

/// Maximum learners, including observers, in one configuration.
pub const LEARNERS_MAX: usize = 10;

/// A configuration records at most this many former members. If a forgotten member reconnects, it
/// does no harm, but the cluster ignores it without an explanation.
pub const RETIRED_MAX: usize = 64;

/// A voter or a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member<'a> {
    pub id: NodeId,
    pub addr: &'a str,
    /// `None` until the directory is recorded.
    pub dir: Option<DirId>,
    pub is_voter: bool,
    /// An observer is never promoted to voter.
    pub is_observer: bool,
}

impl Configuration {
    /// Returns the voters, then the learners.
    pub fn members(&self) -> impl Iterator<Item = Member<'_>> {
        let voters = self.voters.iter().map(|Voter { id, addr, dir }| Member {
            id: *id,
            addr,
            dir: *dir,
            is_voter: true,
            is_observer: false,
        });
        voters.chain(self.learners.iter().map(|Learner { id, addr, dir, is_observer }| Member {
            id: *id,
            addr,
            dir: Some(*dir),
            is_voter: false,
            is_observer: *is_observer,
        }))
    }

    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<Member<'_>> {
        self.members().find(|member| member.id == id)
    }

    #[must_use]
    pub fn voter(&self, id: NodeId) -> Option<&Voter> {
        self.voters.iter().find(|voter| voter.id == id)
    }

    /// Returns the record of a node's removal or replacement, if any. The result is final if this
    /// configuration is committed.
    #[must_use]
    pub fn retirement(&self, id: NodeId, dir: DirId) -> Option<&Retired> {
        let is_it = |gone: &&Retired| gone.id == id && (gone.dir == Some(dir) || !gone.is_replaced);
        self.retired.iter().find(is_it)
    }

    /// Returns whether this id can no longer be used.
    #[must_use]
    pub fn was_removed(&self, id: NodeId) -> bool {
        let was_there = Some(id) <= self.id_floor || self.retired.iter().any(|gone| gone.id == id);
        was_there && self.member(id).is_none()
    }

    /// Returns an id that is higher than every id ever used.
    #[must_use]
    pub fn next_id(&self) -> NodeId {
        let former = self.retired.iter().map(|gone| gone.id).chain(self.id_floor);
        let highest = self.members().map(|member| member.id).chain(former).max();
        NodeId(highest.unwrap_or_default().0.saturating_add(1))
    }

    /// Returns the voters that `next` adds, removes or moves to a new directory.
    #[must_use]
    pub fn voters_changed(&self, next: &Self) -> Vec<NodeId> {
        let stays = |old: &Voter| {
            next.voter(old.id).is_some_and(|new| old.dir.is_none() || old.dir == new.dir)
        };
        let gone = self.voters.iter().filter(|old| !stays(old));
        let come = next.voters.iter().filter(|new| self.voter(new.id).is_none());
        gone.chain(come).map(|voter| voter.id).collect()
    }

    pub fn add(&mut self, learner: Learner) {
        self.learners.push(learner);
        collections::sort_by_key(&mut self.learners, |learner| learner.id);
    }

    pub fn promote(&mut self, id: NodeId) {
        let promoted = self.learners.extract_if(.., |learner| learner.id == id);
        self.voters.extend(promoted.map(|it| Voter { id, addr: it.addr, dir: Some(it.dir) }));
        collections::sort_by_key(&mut self.voters, |voter| voter.id);
    }

    /// Removes a member permanently.
    pub fn remove(&mut self, id: NodeId) {
        let Some(Member { dir, .. }) = self.member(id) else { return };
        self.voters.retain(|voter| voter.id != id);
        self.learners.retain(|learner| learner.id != id);
        self.record_retired_member(Retired { id, dir, is_replaced: false });
    }

    /// Sets a member's directory, and retires its old one.
    pub fn replace(&mut self, id: NodeId, new: DirId) {
        let dir = self.member(id).and_then(|member| member.dir);
        self.voters.iter_mut().filter(|it| it.id == id).for_each(|it| it.dir = Some(new));
        self.learners.iter_mut().filter(|it| it.id == id).for_each(|it| it.dir = new);
        if dir.is_some_and(|old| old != new) {
            self.record_retired_member(Retired { id, dir, is_replaced: true });
        }
    }

    pub fn set_address(&mut self, id: NodeId, addr: &str) {
        self.voters.iter_mut().filter(|it| it.id == id).for_each(|it| it.addr = addr.into());
        self.learners.iter_mut().filter(|it| it.id == id).for_each(|it| it.addr = addr.into());
    }

    fn record_retired_member(&mut self, gone: Retired) {
        self.retired.push(gone);
        if self.retired.len() > RETIRED_MAX {
            let oldest = self.retired.remove(0);
            self.id_floor = self.id_floor.max((!oldest.is_replaced).then_some(oldest.id));
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigurationError {
    #[error("not a configuration: {0}")]
    Malformed(#[from] PackError),
    #[error("a configuration must have 1 to {VOTERS_MAX} voters, but has {0}")]
    VoterCount(usize),
    #[error("voter ids must be positive, unique and in ascending order")]
    VoterOrder,
    /// There are too many learners or former members, or a learner's id is invalid. Learner ids
    /// must be nonzero, ascending and distinct from voter ids.
    #[error("the configuration has too many learners or former members, or their ids are invalid")]
    NonVoters,
}

/// Encodes a configuration as a MessagePack map with named keys.
#[must_use]
pub fn encode(configuration: &Configuration) -> Bytes {
    let mut data = BytesMut::new();
    msgpack::encode_named(configuration, &mut data).expect("a configuration can be encoded");
    data.freeze()
}

/// Decodes a configuration entry, and validates it with [`check`].
pub fn decode(data: &[u8]) -> Result<Configuration, ConfigurationError> {
    let configuration = msgpack::decode(data)?;
    check(&configuration)?;
    Ok(configuration)
}

/// Validates a configuration: 1 to [`VOTERS_MAX`] voters, with ascending ids above 0.
pub fn check(configuration: &Configuration) -> Result<(), ConfigurationError> {
    let count = configuration.voters.len();
    if !(1..=VOTERS_MAX).contains(&count) {
        return Err(ConfigurationError::VoterCount(count));
    }
    let mut previous = NodeId(0);
    for voter in &configuration.voters {
        if voter.id <= previous {
            return Err(ConfigurationError::VoterOrder);
        }
        previous = voter.id;
    }
    let Configuration { learners, retired, .. } = configuration;
    let is_new = |it: &Learner| it.id != NodeId(0) && configuration.voter(it.id).is_none();
    let is_sound = learners.len() <= LEARNERS_MAX
        && retired.len() <= RETIRED_MAX
        && learners.is_sorted_by(|one, next| one.id < next.id)
        && learners.iter().all(is_new);
    if is_sound { Ok(()) } else { Err(ConfigurationError::NonVoters) }
}

/// Returns whether two configurations have the same voter ids.
#[must_use]
pub fn same_voters(one: &Configuration, other: &Configuration) -> bool {
    one.voters.iter().map(|voter| voter.id).eq(other.voters.iter().map(|voter| voter.id))
}

/// The active configuration at each log index, in ascending order.
///
/// The list is never empty. The first item is the snapshot's configuration. Without a snapshot, the
/// first item is the bootstrap configuration at index 0. A joining node starts with no voters, and
/// learns the voters from the log.
#[derive(Clone, Debug)]
pub(super) struct Configurations(VecDeque<(Index, Configuration)>);

impl Configurations {
    /// Creates a list with one configuration, which is active from `index` on.
    pub(super) fn new(index: Index, configuration: Configuration) -> Self {
        let joins = index == Index(0) && configuration.voters.is_empty();
        if !joins && let Err(error) = check(&configuration) {
            panic!("the configuration at index {index} is invalid: {error}");
        }
        Self(VecDeque::from([(index, configuration)]))
    }

    /// Returns the newest configuration. A configuration becomes active when it is appended, even
    /// before it is committed.
    pub(super) fn active(&self) -> &Configuration {
        &self.0.back().expect("the list is never empty").1
    }

    /// Returns the index of the newest configuration.
    pub(super) fn active_index(&self) -> Index {
        self.0.back().expect("the list is never empty").0
    }

    pub(super) fn active_at(&self, index: Index) -> Option<&Configuration> {
        self.0.iter().rev().find(|(from, _)| *from <= index).map(|(_, configuration)| configuration)
    }

    /// Adds the configuration of the entry at `index`.
    ///
    /// # Panics
    /// Panics if the configuration lowers the level. This version never writes such an entry, and
    /// the log's checksums rule out damage, so the entry indicates a bug.
    pub(super) fn append(&mut self, index: Index, configuration: Configuration) {
        let (before, level) = (self.active().level, configuration.level);
        assert!(level >= before, "the level falls from {before} to {level} at index {index}");
        self.0.push_back((index, configuration));
    }

    /// Drops the configurations at and after `from`, where the log was truncated.
    pub(super) fn truncate_from(&mut self, from: Index) {
        while self.0.len() > 1 && self.0.back().is_some_and(|(index, _)| *index >= from) {
            self.0.pop_back();
        }
    }

    /// Drops obsolete configurations after the start of the log moves to `first`.
    pub(super) fn drop_obsolete_before(&mut self, first: Index) {
        while self.0.get(1).is_some_and(|(index, _)| *index < first) {
            self.0.pop_front();
        }
    }

    pub(super) fn reset_to_snapshot(&mut self, meta: &SnapshotMeta) {
        *self = Self::new(meta.index, meta.configuration.clone());
    }
}
