//! The Raft core: it takes messages, ticks and proposals, and returns [`Effects`].
//!
//! This file holds the state and the entry points. The protocol is in `election`, `bootstrap`,
//! `follower`, `replication`, `catch_up`, `flow`, `progress`, `durability`, `apply`, `read`,
//! `transfer`, `members` and `healing`.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;

use crate::raft::apply::ApplyState;
use crate::raft::bootstrap::BootstrapPeers;
use crate::raft::configuration::{self, Configurations};
use crate::raft::durability::{DeferredOutput, Disk};
use crate::raft::effects::Effects;
use crate::raft::flow::WriteWindow;
use crate::raft::follower::FollowerState;
use crate::raft::healing::Healing;
use crate::raft::log::Log;
use crate::raft::message::{Configuration, Entry, EntryKind, HardState, Message, SnapshotMeta};
use crate::raft::peer::Peer;
use crate::raft::read::Reads;
use crate::raft::replication::{LeaderState, Reply};
use crate::raft::rng::Rng;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, Term, Ticks};

// The types in the signatures of `Raft`, re-exported for its callers.
pub use crate::raft::config::{Boot, Config, PEER_NUMBER_MAX, TICK_ELAPSED_MAX};
pub use crate::raft::status::{
    FoundingStatus, HealingStatus, LogGone, PeerState, PeerStatus, ProposeError, Role, SendError,
    Status, TransferError,
};

/// The largest initial value of a process's `ReadIndex` tokens.
const READ_TOKEN_FIRST_MAX: u64 = 1 << 62;

/// One member of a Raft group. This type performs no I/O. Instead, its methods queue work that
/// [`Raft::effects`] returns.
///
/// - `applied_index <= commit_index <= last_index`. The applied and commit indexes never decrease.
/// - Every applied entry is locally durable.
/// - A message waits until the term, vote and entries that it mentions are locally durable. As an
///   exception, a leader sends entries while it is still writing them.
/// - At most one disk batch is outstanding.
#[derive(Clone, Debug)]
pub struct Raft {
    pub(super) config: Config,
    /// Whether this node is a voter of the active configuration. If not, it never campaigns.
    pub(super) is_voter: bool,
    pub(super) rng: Rng,
    /// Ticks since the start, excluding time during which this node was stalled.
    pub(super) now: u64,
    pub(super) role: Role,
    pub(super) hard: HardState,
    pub(super) leader: Option<NodeId>,
    /// When the leader's last message arrived.
    pub(super) leader_seen_at: u64,
    pub(super) election_deadline: u64,
    /// Until this time, the node lets others campaign first, because it has resigned.
    pub(super) resigned_until: u64,
    /// The pre-votes received in the current round, including this node's own.
    pub(super) pre_votes: BTreeMap<NodeId, bool>,
    /// This node has abandoned a pre-vote round for a rival in the current term.
    pub(super) has_yielded: bool,
    /// The votes received as this term's candidate, including this node's own. They outlast the
    /// election timeout, because a slow disk delays a vote without invalidating it.
    pub(super) votes: BTreeMap<NodeId, bool>,
    /// Until this time, other nodes may still be syncing their votes of this term.
    pub(super) votes_due: u64,
    pub(super) log: Log,
    pub(super) configurations: Configurations,
    pub(super) commit_index: Index,
    pub(super) applied_index: Index,
    pub(super) snapshot_index: Index,
    pub(super) disk: Disk,
    pub(super) held: Vec<DeferredOutput>,
    pub(super) follower_state: FollowerState,
    pub(super) peers: Vec<Peer>,
    pub(super) leader_state: LeaderState,
    /// No snapshot is sent until the caller has chosen it with [`Raft::direct_replication`].
    pub(super) caller_chooses_snapshots: bool,
    pub(super) flow: WriteWindow,
    pub(super) reads: Reads,
    pub(super) apply_state: ApplyState,
    /// `None` if this node is intact.
    pub(super) healing: Option<Healing>,
    /// Used only while the log has no cluster id.
    pub(super) bootstrap_peers: BootstrapPeers,
    /// The counter from which read tokens and session numbers are taken.
    pub(super) last_number: u64,
    pub(super) rejected_messages: u64,
    /// See [`Raft::contradicted_index`].
    pub(super) contradicted_index: Option<Index>,
    /// What the next call of `effects` returns.
    pub(super) out: Effects,
}

impl Raft {
    /// Starts a node from recovered state. `seed` determines the election timeouts. Use a different
    /// seed at each start, because nodes with equal timeouts split every vote.
    ///
    /// # Panics
    /// Panics if the recovered state is inconsistent. A node must not vote with an untrustworthy
    /// log.
    #[must_use]
    pub fn new(config: Config, boot: Boot, seed: u64) -> Self {
        let log = Log::new(&boot);
        let configurations = recover_configurations(&boot);
        let snapshot_index = boot.snapshot.as_ref().map_or(Index(0), |meta| meta.index);
        assert!(
            boot.applied_index >= snapshot_index,
            "the state machine has applied entries only up to {}, but its snapshot claims up to \
             {snapshot_index}",
            boot.applied_index
        );
        assert!(boot.hard_state.term >= log.last_term(), "an entry's term exceeds the stored term");
        let mut rng = Rng::new(seed);
        let hint = boot.commit_index.min(log.last_index());
        let mut raft = Self {
            is_voter: false,
            now: 0,
            role: Role::Follower,
            hard: boot.hard_state,
            leader: None,
            leader_seen_at: 0,
            election_deadline: 0,
            resigned_until: 0,
            pre_votes: BTreeMap::new(),
            has_yielded: false,
            votes: BTreeMap::new(),
            votes_due: 0,
            commit_index: hint.max(boot.applied_index),
            applied_index: boot.applied_index,
            snapshot_index,
            disk: Disk::new(boot.hard_state, log.last_index()),
            held: Vec::new(),
            follower_state: FollowerState::default(),
            peers: Vec::new(),
            leader_state: LeaderState::default(),
            caller_chooses_snapshots: false,
            flow: WriteWindow::default(),
            reads: Reads::new(rng.random_between(0, READ_TOKEN_FIRST_MAX)),
            healing: boot
                .healing
                .then(|| Healing::new(rng.random_between(0, READ_TOKEN_FIRST_MAX))),
            bootstrap_peers: BootstrapPeers::default(),
            rng,
            apply_state: ApplyState::default(),
            last_number: 0,
            rejected_messages: 0,
            contradicted_index: None,
            out: Effects::default(),
            config,
            log,
            configurations,
        };
        raft.update_peers_from_config();
        if let Some(meta) = &boot.snapshot {
            raft.reconcile_log_with_snapshot(meta);
        }
        raft.reset_election_timer();
        raft.assert_invariants();
        raft
    }

    /// Discards the log if it conflicts with the snapshot or ends before the snapshot. This happens
    /// when the node stopped just after installing the snapshot (Raft paper, Figure 13, rule 7).
    fn reconcile_log_with_snapshot(&mut self, meta: &SnapshotMeta) {
        let continues = match self.log.term_at(meta.index) {
            Some(term) => term == meta.term,
            None => false,
        };
        if !continues {
            assert_eq!(
                self.applied_index, meta.index,
                "the state machine has applied entries from a log that conflicts with the snapshot"
            );
            self.reset_to_snapshot(meta);
        }
    }

    /// Advances time by `elapsed`, but by at most [`TICK_ELAPSED_MAX`].
    pub fn tick(&mut self, elapsed: Ticks) {
        self.now += elapsed.0.min(TICK_ELAPSED_MAX);
        match self.role {
            Role::Leader => self.tick_leader(),
            Role::Follower | Role::PreCandidate | Role::Candidate => self.tick_election(),
        }
        self.tick_healing();
        self.expire_and_retry_reads();
    }

    /// Returns how many ticks may pass before [`Raft::tick`] must be called, from 1 to
    /// [`TICK_ELAPSED_MAX`]. Timeouts of a second or more may be noticed that much later.
    #[cfg(feature = "server")]
    pub(crate) fn ticks_until_next_timer(&self) -> u64 {
        let due = match self.role {
            Role::Leader => self.next_heartbeat_if_idle(),
            Role::Follower if self.leader.is_some() && !self.is_healing() => {
                Some(self.election_deadline)
            }
            Role::Follower | Role::PreCandidate | Role::Candidate => None,
        };
        due.map_or(1, |due| due.saturating_sub(self.now).clamp(1, TICK_ELAPSED_MAX))
    }

    /// Handles a peer's message. A message that is invalid or fails [`Raft::admits`] is counted and
    /// ignored.
    pub fn step(&mut self, from: NodeId, message: Message) {
        if !self.admits(from, None, &message) || message.term().0 > PEER_NUMBER_MAX {
            self.count_invalid_message();
            return;
        }
        match message {
            Message::PreVote { term, last_index, last_term } => {
                self.on_pre_vote_request(from, term, last_index, last_term);
            }
            Message::PreVoteReply { term, granted } => self.on_pre_vote_reply(from, term, granted),
            Message::Vote { term, last_index, last_term, transfer } => {
                self.on_vote_request(from, term, last_index, last_term, transfer);
            }
            Message::VoteReply { term, granted } => self.on_vote_reply(from, term, granted),
            Message::AppendEntries {
                term,
                prev_index,
                prev_term,
                entries,
                commit_index,
                session,
                round,
            } => {
                let append = crate::raft::follower::Append {
                    term,
                    prev_index,
                    prev_term,
                    entries,
                    commit_index,
                    session,
                    round,
                };
                self.on_append(from, append);
            }
            Message::AppendReply { term, outcome, session, round, healing } => {
                let reply = Reply { term, outcome, session, round, healing };
                self.on_append_reply(from, reply);
            }
            Message::InstallSnapshot { term, meta } => self.on_snapshot_offer(from, term, &meta),
            Message::TimeoutNow { term } => self.on_timeout_now(from, term),
            Message::ReadIndex { term, token, healing: false } => {
                self.on_read_index(from, term, token);
            }
            Message::ReadIndex { term, token, healing: true } => {
                self.on_healing_request(from, term, token);
            }
            Message::ReadIndexReply { term, token, index } => {
                self.on_read_index_reply(from, term, token, index);
            }
        }
    }

    /// Appends either all of the entries or none, and returns the first index. The entries have the
    /// current [`Raft::term`]. An entry with another term at the same index is a different entry.
    ///
    /// # Panics
    /// Panics if `data` is empty or contains an invalid configuration. Also panics if the proposal
    /// changes more than one voter. Removing or replacing this node causes a panic too.
    pub fn propose(&mut self, kind: EntryKind, data: Vec<Bytes>) -> Result<Index, ProposeError> {
        assert!(!data.is_empty(), "a proposal must have at least one entry");
        self.check_proposal_allowed(&data)?;
        if kind == EntryKind::Configuration {
            self.check_config_proposal(&data)?;
        }
        let first = self.log.last_index().next();
        self.log.reserve(data.len());
        for data in data {
            self.append_as_leader(kind, data);
        }
        Ok(first)
    }

    /// Returns the effects since the last call. The caller must perform them after each turn, in
    /// field order.
    pub fn effects(&mut self) -> Effects {
        self.effects_to_apply().unwrap_or_default()
    }

    /// Like `effects`, but returns `None` if there are none.
    pub fn effects_to_apply(&mut self) -> Option<Effects> {
        self.emit_entries_to_apply();
        self.evict_and_reload_entries();
        self.effects_unapplied()
    }

    /// Like `effects_to_apply`, but emits no further entries to apply. Use this method when the
    /// current turn has already spent its apply budget.
    pub fn effects_unapplied(&mut self) -> Option<Effects> {
        self.start_read_batch();
        if self.role == Role::Leader {
            self.respond_to_healing_nodes();
            self.replicate();
        }
        self.send_ack_if_needed();
        self.emit_write_batch();
        (!self.out.is_empty()).then(|| mem::take(&mut self.out))
    }

    /// Returns whether more entries can be applied now, by calling [`Raft::effects`] again.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        self.applied_index < self.highest_applicable_index() && self.next_to_apply().is_some()
    }

    /// Returns whether a leader has room for more submits. Submits may use only seven eighths of
    /// the capacity of [`Raft::propose`]. The rest is reserved for reports, registrations and
    /// expiries, which drain the queue.
    #[must_use]
    pub fn has_room(&self) -> bool {
        let most = |bound: usize| bound - bound / 8;
        self.uncommitted_entry_count() < most(self.config.uncommitted_entries_max)
            && self.leader_state.uncommitted_bytes < most(self.config.uncommitted_bytes_max)
    }

    /// Returns whether the disk is busy while entries are uncommitted. A new entry would then have
    /// to wait, so the caller should batch proposals.
    #[must_use]
    pub fn has_company(&self) -> bool {
        self.is_writing() && self.uncommitted_entry_count() > 0
    }

    /// Returns whether a disk batch is outstanding.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.disk.is_writing()
    }

    #[must_use]
    pub fn status(&self) -> Status {
        let peers = self.peers.iter().map(|peer| peer.status(self.now, self.config.liveness_ticks));
        Status { peers: peers.collect(), ..self.status_without_peers() }
    }

    pub(crate) fn status_without_peers(&self) -> Status {
        Status {
            id: self.config.id,
            role: self.role,
            term: self.hard.term,
            vote: self.hard.vote,
            leader: self.leader,
            commit_index: self.commit_index,
            applied_index: self.applied_index,
            durable_index: self.disk.durable_index(),
            last_index: self.log.last_index(),
            first_index: self.log.first_index(),
            window_first_index: self.log.first_in_memory_index(),
            window_entries: self.log.in_memory_entry_count(),
            window_bytes: self.log.in_memory_bytes(),
            snapshot_index: self.snapshot_index,
            uncommitted_entries: self.uncommitted_entry_count(),
            uncommitted_bytes: self.leader_state.uncommitted_bytes,
            transferring: self.leader_state.transfer.map(|transfer| transfer.to),
            own_term_committed: self.own_term_committed(),
            refused_messages: self.rejected_messages,
            healing: self.healing(),
            peers: Vec::new(),
        }
    }

    #[must_use]
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    #[must_use]
    pub fn term(&self) -> Term {
        self.hard.term
    }

    /// Returns the leader of the current term, if known. It may be this node.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    #[must_use]
    pub fn commit_index(&self) -> Index {
        self.commit_index
    }

    /// Returns the index of the last entry passed to the state machine.
    #[must_use]
    pub fn applied_index(&self) -> Index {
        self.applied_index
    }

    #[must_use]
    pub fn last_index(&self) -> Index {
        self.log.last_index()
    }

    /// Returns the last locally durable entry.
    #[must_use]
    pub fn durable_index(&self) -> Index {
        self.disk.durable_index()
    }

    /// Returns whether this node is the leader and has committed an entry of its own term. Until
    /// then, a leader does not know which entries are committed (Ongaro thesis §6.4).
    #[must_use]
    pub fn own_term_committed(&self) -> bool {
        self.role == Role::Leader && self.commit_index >= self.leader_state.first_index
    }

    /// Returns whether this node is the leader and has applied the first entry of its term. The
    /// state machine has then received all entries of earlier leaders.
    #[must_use]
    pub fn own_term_applied(&self) -> bool {
        self.role == Role::Leader && self.applied_index >= self.leader_state.first_index
    }

    /// Returns the active configuration: the newest in the log, committed or not.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        self.configurations.active()
    }

    /// Returns the index of the entry or snapshot that holds the active configuration.
    #[must_use]
    pub fn configuration_index(&self) -> Index {
        self.configurations.active_index()
    }

    /// Returns the newest committed configuration.
    #[must_use]
    pub fn committed_configuration(&self) -> &Configuration {
        self.configurations.active_at(self.commit_index).expect("a committed configuration exists")
    }

    /// Returns the configuration that was active at `index`, unless that index was compacted.
    #[must_use]
    pub fn configuration_at(&self, index: Index) -> Option<&Configuration> {
        self.configurations.active_at(index)
    }

    /// Returns `None` if the entry is not in the log.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the entries `from..=to`. Stops at `bytes_max` bytes, but always allows one entry.
    /// Returns `None` if the first entry is not in memory.
    #[must_use]
    pub fn entries(&self, from: Index, to: Index, bytes_max: usize) -> Option<Vec<Entry>> {
        self.log.copy_in_memory_entries(from, to, bytes_max)
    }

    /// Returns the metadata for a snapshot at `index`, or `None` if that entry is unapplied or
    /// compacted.
    #[must_use]
    pub fn snapshot_meta(&self, index: Index) -> Option<SnapshotMeta> {
        if index > self.applied_index || index == Index(0) {
            return None;
        }
        let known = self.log.term_at(index)?;
        let term = if is_planted(Bug::SnapshotWithoutTerm) { Term(0) } else { known };
        let configuration = self.configurations.active_at(index)?.clone();
        Some(SnapshotMeta { index, term, configuration })
    }

    /// Asserts the invariants that hold between turns. It is cheap enough to call after each one.
    pub fn assert_invariants(&self) {
        let last_index = self.log.last_index();
        assert!(self.applied_index <= self.commit_index, "an uncommitted entry was applied");
        assert!(self.commit_index <= last_index, "the commit index is past the end of the log");
        assert!(
            self.log.first_index() <= self.applied_index.next(),
            "an unapplied entry was compacted"
        );
        assert!(self.snapshot_index <= self.applied_index, "the snapshot has unapplied entries");
        assert!(self.hard.term >= self.log.last_term(), "an entry's term exceeds the current term");
        self.log.assert_invariants();
        self.disk.assert_invariants(self.hard, last_index);
        assert_eq!(
            self.role == Role::Leader,
            self.leader == Some(self.config.id),
            "the role and the known leader disagree"
        );
        if self.is_healing() {
            assert_eq!(self.role, Role::Follower, "a healing node must be a follower");
        }
        if self.role == Role::Leader {
            assert!(self.is_hard_state_durable(), "the leader's vote for itself is not durable");
            for peer in &self.peers {
                peer.assert_invariants(last_index);
            }
        }
    }

    /// Counts an invalid message.
    pub(super) fn count_invalid_message(&mut self) {
        self.rejected_messages += 1;
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    pub(super) fn peer_mut(&mut self, id: NodeId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }

    /// Returns a number that this process has not used before.
    pub(super) fn next_unique_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Appends an entry in memory. A configuration entry takes effect immediately.
    ///
    /// # Panics
    /// Panics if a configuration entry is invalid. Entries come only from this node or from a
    /// leader over a verified stream. An invalid entry therefore means that some node writes
    /// entries that this version cannot use.
    pub(super) fn append_entry(&mut self, entry: Entry) {
        self.activate_if_configuration(&entry);
        self.log.append(entry);
    }

    /// Like `append`, for several entries.
    pub(super) fn append_entries(&mut self, entries: Vec<Entry>) {
        entries.iter().for_each(|entry| self.activate_if_configuration(entry));
        self.log.extend(entries);
    }

    fn activate_if_configuration(&mut self, entry: &Entry) {
        match entry.kind {
            EntryKind::Noop | EntryKind::Command => {}
            EntryKind::Configuration => match configuration::decode(&entry.data) {
                Ok(configuration) => {
                    self.configurations.append(entry.index, configuration);
                    self.update_peers_from_config();
                }
                Err(error) => panic!("invalid configuration entry {}: {error}", entry.index),
            },
        }
    }

    /// Advances the commit index. A lower index is ignored.
    pub(super) fn commit_to(&mut self, index: Index) {
        assert!(index <= self.log.last_index(), "commit index {index} is past the end of the log");
        if index > self.commit_index {
            self.update_flow_control_on_commit(index);
            self.commit_index = index;
        }
    }
}

/// Rebuilds the configurations from the whole log. Unapplied entries count too, because a
/// configuration is active as soon as it is appended.
fn recover_configurations(boot: &Boot) -> Configurations {
    let mut configurations = match &boot.snapshot {
        Some(meta) => Configurations::new(meta.index, meta.configuration.clone()),
        None => Configurations::new(Index(0), initial_configuration(boot)),
    };
    let reach = boot.snapshot.as_ref().map_or(Index(0), |meta| meta.index);
    for (index, configuration) in &boot.configurations {
        if *index > reach {
            configurations.append(*index, configuration.clone());
        }
    }
    configurations
}

/// Returns the initial configuration from the command line. If the log lists different initial
/// members, the log takes precedence. The returned voters then have no directories.
fn initial_configuration(boot: &Boot) -> Configuration {
    match boot.configurations.first() {
        Some((_, logged))
            if boot.configuration.cluster.is_unknown()
                && !configuration::same_voters(logged, &boot.configuration) =>
        {
            let mut voters = logged.voters.clone();
            voters.iter_mut().for_each(|voter| voter.dir = None);
            Configuration { voters, ..Configuration::default() }
        }
        Some(_) | None => boot.configuration.clone(),
    }
}
