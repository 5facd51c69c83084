//! Checks that a revoked token cannot be used to write or authenticate.
//!
//! The checker sees every entry that a node passes to its disk, including uncommitted entries.
//! Snapshots therefore cannot hide an entry. An entry's index and term identify the whole log up to
//! that entry (Raft paper §5.3). The checker stores the revoked tokens for each such log.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::jobs::access::{KeyChange, TokenId};
use crate::jobs::command::Command;
use crate::queue::codec;
use crate::queue::tokens::Keys;
use crate::raft::configuration;
use crate::raft::core::Raft;
use crate::raft::message::{Entry, EntryKind};
use crate::replica::access::authentication::Freshness;
use crate::sim::checks::bounded::trim_to_highest_keys;
use crate::sim::violation::Violation;
use crate::types::{Index, JobId, Level, NodeId, Term};

/// Maximum number of entries whose state is kept. The oldest are dropped first.
const ENTRIES_MAX: usize = 8192;

#[derive(Clone, Copy, Debug)]
struct Revocation {
    index: Index,
    term: Term,
    /// Below [`Level::ACCESS`], revoked ids are not stored, so a delayed duplicate request can add
    /// a revoked token again.
    is_permanent: bool,
}

/// The token state of a log.
#[derive(Clone, Debug, Default)]
struct LogState {
    has_access_level: bool,
    revoked: BTreeMap<TokenId, Revocation>,
}

/// Tracks the logs of all nodes.
#[derive(Debug, Default)]
pub(in crate::sim) struct RevocationChecker {
    /// The token that submits and cancels each job. Most entries do not name their author.
    authors: BTreeMap<JobId, TokenId>,
    /// For each entry, the state of the log up to that entry.
    logs: BTreeMap<(Index, Term), Arc<LogState>>,
    /// Number of submit entries that named a token.
    pub(in crate::sim) signed_submits: u64,
    /// Counts the checks of an isolated node whose log has revocations.
    pub(in crate::sim) isolated_checks: u64,
}

impl RevocationChecker {
    /// Records that only `token` writes to `job`.
    pub(in crate::sim) fn record_job_token(&mut self, job: JobId, token: TokenId) {
        self.authors.insert(job, token);
    }

    /// Checks the entries that a node hands to its disk.
    pub(in crate::sim) fn check_entries_for_revoked_writers(
        &mut self,
        raft: &Raft,
        entries: &[Entry],
    ) -> Result<(), Violation> {
        for entry in entries {
            let previous = Index(entry.index.0.saturating_sub(1));
            self.check_entry_for_revoked_writer(
                raft.term_at(previous).map(|term| (previous, term)),
                entry,
            )?;
        }
        Ok(())
    }

    /// Checks that a node accepts no revoked token. `freshness` selects the log entries that count.
    pub(in crate::sim) fn check_revoked_tokens_denied(
        &mut self,
        node: NodeId,
        raft: &Raft,
        keys: &Keys,
        freshness: Freshness,
    ) -> Result<(), Violation> {
        let end = match freshness {
            Freshness::Behind => return Ok(()),
            Freshness::Current => raft.applied_index(),
            Freshness::Isolated => raft.last_index(),
        };
        let Some(log) = raft.term_at(end).and_then(|term| self.logs.get(&(end, term))) else {
            return Ok(());
        };
        self.isolated_checks +=
            u64::from(freshness == Freshness::Isolated && !log.revoked.is_empty());
        for id in keys.iter().map(|token| token.new.id) {
            if let Some(Revocation { index, .. }) = log.revoked.get(&id) {
                return Err(format!(
                    "node {node} ({freshness:?} at entry {end}) accepts token {id}, which entry \
                     {index} revoked; expected a rejection"
                ));
            }
        }
        Ok(())
    }

    fn check_entry_for_revoked_writer(
        &mut self,
        previous: Option<(Index, Term)>,
        entry: &Entry,
    ) -> Result<(), Violation> {
        let Entry { index, term, .. } = *entry;
        if self.logs.contains_key(&(index, term)) {
            return Ok(());
        }
        let is_oldest = self.logs.keys().next().is_none_or(|(oldest, _)| index <= oldest.next());
        let mut log = match previous.and_then(|previous| self.logs.get(&previous)) {
            Some(log) => Arc::clone(log),
            None if is_oldest => Arc::default(),
            None => {
                return Err(format!(
                    "entry {index} of term {term} follows an unknown entry; expected its \
                     predecessor to be written first"
                ));
            }
        };
        let unreadable = |error: String| format!("entry {index} cannot be decoded: {error}");
        match entry.kind {
            EntryKind::Noop => {}
            EntryKind::Configuration => {
                let decoded = configuration::decode(&entry.data);
                let level = decoded.map_err(|error| unreadable(error.to_string()))?.level;
                Arc::make_mut(&mut log).has_access_level = level >= Level::ACCESS;
            }
            EntryKind::Command => {
                let decoded = codec::decode(&entry.data);
                let command = decoded.map_err(|error| unreadable(error.to_string()))?.command;
                self.check_no_revoked_writer(&mut log, entry, &command)?;
            }
        }
        self.logs.insert((index, term), log);
        trim_to_highest_keys(&mut self.logs, ENTRIES_MAX);
        Ok(())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "tokens write nothing else here")]
    fn check_no_revoked_writer(
        &mut self,
        log: &mut Arc<LogState>,
        entry: &Entry,
        command: &Command,
    ) -> Result<(), Violation> {
        let Entry { index, term, .. } = *entry;
        let check_author =
            |id: Option<&TokenId>| match id.and_then(|id| log.revoked.get_key_value(id)) {
                None => Ok(()),
                Some((id, revocation)) => Err(format!(
                    "entry {index} of term {term} is a write by token {id}, which entry {} of \
                     term {} revoked; expected a rejection: {}",
                    revocation.index,
                    revocation.term,
                    command.summary().0
                )),
            };
        match command {
            Command::By(by, command) => {
                check_author(by.token.as_ref())?;
                self.signed_submits += u64::from(command.is_submit());
                self.check_no_revoked_writer(log, entry, command)?;
            }
            Command::SubmitJob(jobs) | Command::SubmitAtomic(jobs, _) => {
                jobs.iter().try_for_each(|job| check_author(self.authors.get(&job.id)))?;
            }
            Command::CancelJob(ids) => {
                ids.iter().try_for_each(|id| check_author(self.authors.get(id)))?;
            }
            Command::ChangeKeys(KeyChange::Revoke(id)) => {
                let revocation = Revocation { index, term, is_permanent: log.has_access_level };
                Arc::make_mut(log).revoked.entry(*id).or_insert(revocation);
            }
            Command::ChangeKeys(KeyChange::Add(token))
                if log.revoked.get(&token.id).is_some_and(|known| !known.is_permanent) =>
            {
                Arc::make_mut(log).revoked.remove(&token.id);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::access::By;
    use crate::jobs::command::Stamped;
    use crate::jobs::job::{Body, NewJob};
    use crate::types::{Millis, QueueName};

    const JOB: JobId = JobId([1; 16]);

    fn token() -> TokenId {
        "abcdefgh".parse().unwrap()
    }

    fn submit(id: JobId) -> Command {
        let body = Body::Command(vec!["true".into()]);
        Command::SubmitJob(vec![NewJob::plain(id, QueueName::default(), body)])
    }

    /// Appends an entry to the log that ends with the given index and term.
    fn append(
        checker: &mut RevocationChecker,
        (index, previous_term): (u64, u64),
        term: u64,
        command: Command,
    ) -> Result<(), Violation> {
        let data = codec::encode(&Stamped { now: Millis(0), command });
        let entry =
            Entry { index: Index(index + 1), term: Term(term), kind: EntryKind::Command, data };
        checker.check_entry_for_revoked_writer(Some((Index(index), Term(previous_term))), &entry)
    }

    /// Returns a checker whose log has a submit at index 1 and the revocation at index 2.
    fn after_revocation() -> RevocationChecker {
        let mut checker = RevocationChecker::default();
        checker.record_job_token(JOB, token());
        append(&mut checker, (0, 0), 1, submit(JOB)).unwrap();
        append(&mut checker, (1, 1), 1, Command::ChangeKeys(KeyChange::Revoke(token()))).unwrap();
        checker
    }

    #[test]
    fn every_kind_of_write_after_a_revocation_is_reported() {
        let by = By { name: "user".into(), token: Some(token()) };
        let signed = Command::By(by, Box::new(submit(JobId([2; 16]))));
        for write in [submit(JOB), Command::CancelJob(vec![JOB]), signed] {
            let violation = append(&mut after_revocation(), (2, 1), 2, write).unwrap_err();
            assert!(violation.contains("which entry 2 of term 1 revoked"), "{violation}");
        }
    }

    #[test]
    fn write_by_an_unrevoked_caller_passes_the_check() {
        assert_eq!(append(&mut after_revocation(), (2, 1), 1, submit(JobId([2; 16]))), Ok(()));
    }

    #[test]
    fn a_revocation_that_a_new_leader_overwrote_does_not_count() {
        let mut checker = after_revocation();
        append(&mut checker, (1, 1), 2, Command::Tick).unwrap();
        assert_eq!(append(&mut checker, (2, 2), 2, submit(JOB)), Ok(()));
    }
}
