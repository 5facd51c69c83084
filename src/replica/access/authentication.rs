//! Decides whether a node can authenticate callers, and which credentials the node should use.
//!
//! A node that is replaying its log or catching up has an old token set. In that set, a revoked
//! token may still be valid, and tokens may not be required yet.

use std::sync::Arc;

use crate::jobs::command::Command;
use crate::queue::codec;
use crate::queue::machine::Machine;
use crate::queue::tokens::Keys;
use crate::raft::configuration;
use crate::raft::message::EntryKind;
use crate::replica::core::Replica;
use crate::types::{Index, TICK_MS, Term, Ticks};

/// After replaying its log, a node waits this long (3 s) for a leader. The node then relies on its
/// own log.
const LEADER_WAIT_TICKS: u64 = 3000 / TICK_MS;

/// A node that was caught up with a leader treats its token set as current for this much longer.
/// The value is 1 s, which is enough for an election.
const ELECTION_TICKS: u64 = 1000 / TICK_MS;

/// How much a node knows about the cluster's credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The node cannot authenticate callers, because its state is missing or out of date.
    Behind,
    /// The node has caught up with the leader.
    Current,
    /// No leader is reachable. The node relies on everything in its own log.
    Isolated,
}

/// Watches a replica, and reports which credentials to use for checking connections.
#[derive(Debug)]
pub(crate) struct CredentialWatch {
    freshness: Freshness,
    /// When the node was last caught up with a leader.
    current_at: Option<Ticks>,
    /// The last time at which the node had a leader, or had committed entries left to apply.
    busy_at: Option<Ticks>,
    /// The applied token state at the last report.
    applied: Arc<Keys>,
    /// The last log entry at the time of the previous search through unapplied entries.
    searched: Option<(Index, Option<Term>)>,
}

impl CredentialWatch {
    pub(crate) fn new() -> Self {
        let (freshness, applied) = (Freshness::Behind, Arc::default());
        Self { freshness, current_at: None, busy_at: None, applied, searched: None }
    }

    /// Returns the token state and its freshness if either has changed. Call this method after
    /// every turn, before sending the turn's responses.
    pub(crate) fn poll_token_changes<W>(
        &mut self,
        replica: &Replica<W>,
    ) -> Option<(Arc<Keys>, Freshness)> {
        let mut freshness = self.update_token_state_freshness(replica);
        let applied = replica.machine.keys();
        let is_same_keys = Arc::ptr_eq(&self.applied, applied);
        let mut keys = None;
        if freshness == Freshness::Isolated {
            let last = replica.raft.last_index();
            let end = Some((last, replica.raft.term_at(last)));
            if is_same_keys && std::mem::replace(&mut self.searched, end) == end {
                return None;
            }
            self.searched = end;
            keys = replica.tokens_at_end_of_log().map(Arc::new);
            if keys.is_none() {
                freshness = Freshness::Behind;
            }
        } else {
            self.searched = None;
            if is_same_keys && freshness == self.freshness {
                return None;
            }
        }
        (self.freshness, self.applied) = (freshness, Arc::clone(applied));
        Some((keys.unwrap_or_else(|| Arc::clone(applied)), freshness))
    }

    fn update_token_state_freshness<W>(&mut self, replica: &Replica<W>) -> Freshness {
        let (raft, now) = (&replica.raft, replica.now);
        let age = |since: Ticks| now.0.saturating_sub(since.0);
        if raft.is_healing() {
            return Freshness::Behind;
        }
        if replica.readiness.is_ready() && !replica.applied.configuration.cluster.is_unknown() {
            self.current_at = Some(now);
        }
        if self.current_at.is_some_and(|at| age(at) < ELECTION_TICKS) {
            return Freshness::Current;
        }
        let is_busy = raft.leader().is_some() || raft.applied_index() < raft.commit_index();
        if is_busy || self.busy_at.is_none() && self.current_at.is_none() {
            self.busy_at = Some(now);
        }
        let wait = if self.current_at.is_some() { ELECTION_TICKS } else { LEADER_WAIT_TICKS };
        let has_waited = self.busy_at.is_none_or(|at| age(at) >= wait);
        let is_empty = raft.configuration().cluster.is_unknown();
        if has_waited && !is_empty { Freshness::Isolated } else { Freshness::Behind }
    }
}

impl<W> Replica<W> {
    /// Returns the token state that the unapplied entries will produce. Returns `None` if those
    /// entries cannot be read. A node learns of commits late. After a restart, a revocation may
    /// therefore be acknowledged but still unapplied.
    fn tokens_at_end_of_log(&self) -> Option<Keys> {
        let (mut keys, mut level) = (Keys::clone(self.machine.keys()), self.machine.level());
        let mut starts_clean = self.machine.starts_clean();
        let (from, to) = (self.machine.applied_index().next(), self.raft.last_index());
        if from > to {
            return Some(keys);
        }
        for entry in self.raft.entries(from, to, usize::MAX)? {
            match entry.kind {
                EntryKind::Noop => {}
                EntryKind::Configuration => {
                    let next = configuration::decode(&entry.data).ok()?.level;
                    keys = keys.after_level_change(level, next, starts_clean);
                    starts_clean |= Machine::is_clean_founding(level, next);
                    level = next;
                }
                EntryKind::Command => {
                    let stamped = codec::decode(&entry.data).ok()?;
                    let command = &stamped.command;
                    let command = if let Command::By(_, inner) = command { inner } else { command };
                    if let Command::ChangeKeys(change) = command
                        && let Ok(changed) = keys.with_change(change, level, stamped.now)
                    {
                        keys = changed;
                    }
                }
            }
        }
        Some(keys)
    }
}
