//! Reads a stopped node's entire log for a forced recovery, including uncommitted entries.

use std::error::Error;

use crate::queue::codec;
use crate::queue::machine::Machine;
use crate::queue::payload_store::Placed;
use crate::queue::snapshot::restore::Restore;
use crate::raft::configuration;
use crate::raft::effects::ReadLog;
use crate::raft::message::{Configuration, Entry, EntryKind, SnapshotMeta};
use crate::replica::payloads::brought;
use crate::storage::backup::Head;
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::error::OpenError;
use crate::storage::identity::{self, Identity, Mark};
use crate::storage::log::blocks::Blocks;
use crate::storage::log::{Shared, lock, read_entries};
use crate::storage::recover::Survey;
use crate::storage::snapshot::Snapshots;
use crate::types::{Index, Term};

const READ_BYTES_MAX: usize = 4 << 20;

/// A directory with its whole log applied. This includes entries beyond the commit index. A
/// follower learns the commit index late, so clients may already have acknowledgements for those
/// entries.
#[derive(Debug)]
pub struct Survivor<F> {
    /// The queue after the last entry. Large payloads stay readable until the `Survivor` is
    /// dropped.
    pub machine: Machine,
    /// The term of that entry.
    pub last_term: Term,
    /// The last entry that this node knew to be committed.
    pub commit_index: Index,
    missing_tail: Option<String>,
    identity: Identity,
    term: Term,
    configuration: Configuration,
    log: Shared<F>,
}

impl<F: DiskFile> Survivor<F> {
    /// Reads a directory without changing it. Fails if a node would be unable to start from that
    /// directory, unless only the end of the log is missing.
    pub fn read<D: Disk<File = F>>(disk: &D) -> Result<Self, Box<dyn Error>> {
        let identity = identity::load(disk)?;
        if matches!(identity.mark, Mark::SettingAside(_)) {
            return Err("its files are damaged, and --heal has started to move them aside".into());
        }
        let snapshots = Snapshots::from_names(disk, disk.list()?)?;
        let survey = Survey::of(disk, identity.salt)?;
        let missing_tail = survey.describe_missing_tail(identity);
        if identity.begun && survey.is_blank() && snapshots.newest().is_none() {
            return Err(OpenError::NoLog.into());
        }
        survey.check_no_gap_after_snapshot(snapshots.reach())?;
        let mut restore = Restore::new();
        let mut push = |it: &Placed<'_>| restore.push_placed(it).map_err(|why| why.to_string());
        let snapshot = snapshots.load(survey.first_index(), &mut push)?;
        let machine = if snapshot.is_some() { restore.finish()? } else { Machine::new() };
        let (log, hard, commit_index) = survey.into_read_only_log(disk);
        let last = last_valid_index(&lock(&log).blocks, snapshot.as_ref());
        let commit_index = commit_index.min(last).max(machine.applied_index());
        let (last_term, configuration) =
            snapshot.map(|meta| (meta.term, meta.configuration)).unwrap_or_default();
        let mut survivor = Self {
            machine,
            last_term,
            commit_index,
            missing_tail,
            identity,
            term: hard.term,
            configuration,
            log,
        };
        while survivor.machine.applied_index() < last {
            let from = survivor.machine.applied_index().next();
            let read = ReadLog { token: 0, from, to: last, bytes_max: READ_BYTES_MAX };
            let entries = read_entries(&survivor.log, identity.salt, &read)?.unwrap_or_default();
            if entries.is_empty() {
                return Err(format!("entry {from} is missing").into());
            }
            for entry in &entries {
                survivor.apply(entry).map_err(|why| format!("entry {}: {why}", entry.index))?;
            }
        }
        Ok(survivor)
    }

    /// Returns the header for a backup at the last entry.
    #[must_use]
    pub fn head(&self) -> Head {
        let term = self.term.max(self.last_term);
        Head::of(&self.machine, &self.configuration, self.identity.node, term, self.machine.now())
    }

    /// Describes the loss if the end of the log is missing.
    pub(crate) fn missing_tail_description(&self) -> Option<&str> {
        self.missing_tail.as_deref()
    }

    /// Returns whether this node was a voter, according to its own data.
    #[must_use]
    pub fn can_vote(&self) -> bool {
        let Identity { node, dir, mark, is_retired, .. } = self.identity;
        let mut voters = self.configuration.voters.iter();
        mark == Mark::Whole
            && !is_retired
            && self.missing_tail.is_none()
            && voters.any(|it| it.id == node && it.dir.is_none_or(|it| it == dir))
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Box<dyn Error>> {
        self.last_term = entry.term;
        match entry.kind {
            EntryKind::Noop => self.machine.apply_noop(entry.index),
            EntryKind::Configuration => {
                self.configuration = configuration::decode(&entry.data)?;
                if self.configuration.level < self.machine.level() {
                    return Err("it lowers the level".into());
                }
                self.machine.apply_level(entry.index, self.configuration.level);
            }
            EntryKind::Command => {
                let stamped = codec::decode(&entry.data)?;
                self.machine.apply(entry.index, &stamped);
                let payloads = brought(entry, &stamped, &self.machine);
                lock(&self.log).keep(&payloads);
            }
        }
        Ok(())
    }
}

/// Returns the last valid entry. The log is discarded if it conflicts with the snapshot or ends
/// before it (Raft paper, Figure 13, rule 7).
fn last_valid_index(log: &Blocks, snapshot: Option<&SnapshotMeta>) -> Index {
    let Some(meta) = snapshot else { return log.last_index() };
    let run = log.runs().into_iter().rfind(|(first, _)| *first <= meta.index);
    let continues =
        log.first_index() == meta.index.next() || run.is_some_and(|(_, term)| term == meta.term);
    if continues { log.last_index().max(meta.index) } else { meta.index }
}
