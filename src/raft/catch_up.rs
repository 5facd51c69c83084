//! Lets the leader's caller decide whether a follower gets entries, a snapshot or only heartbeats.
//!
//! The core knows no sizes on disk. By default, it sends the log, and a snapshot only if the log is
//! gone. No decision here can affect safety, because each one only withholds or replaces messages.

use crate::raft::core::{Raft, Role};
use crate::raft::peer::{Peer, ReplicationMode, Transfer};
use crate::types::{Index, NodeId};

/// The send limit of a follower that gets every entry.
pub(crate) const UNLIMITED: Index = Index(u64::MAX);

/// The send limit of a paused follower.
pub(crate) const PAUSED: Index = Index(0);

/// What a leader knows about a follower that it can direct.
#[derive(Clone, Copy, Debug)]
#[cfg(feature = "server")]
pub(crate) struct Follower {
    pub(crate) id: NodeId,
    pub(crate) stage: Stage,
    pub(crate) match_index: Index,
    /// The last entry that the follower has, or that is on its way.
    pub(crate) sent_index: Index,
    /// Whether the log still has the entries that the follower lacks.
    pub(crate) can_use_log: bool,
    pub(crate) is_paused: bool,
    /// Snapshot transfers that have failed since the follower last received entries.
    pub(crate) failed_transfers: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg(feature = "server")]
pub(crate) enum Stage {
    /// A catch-up begins, and nothing has been sent for it yet.
    Starting,
    Streaming,
    /// A transfer starts once the newest snapshot has this index.
    AwaitingFile(Index),
    /// The last transfer has failed, and the next one is not due.
    BackingOff,
}

impl Peer {
    /// A follower that has lost data without noticing must not catch up until it heals.
    #[cfg(feature = "server")]
    fn stage(&self, can_use_log: bool) -> Option<Stage> {
        let stage = match self.mode {
            ReplicationMode::Replicate if self.is_returning || !can_use_log => Stage::Starting,
            ReplicationMode::Replicate => Stage::Streaming,
            ReplicationMode::Snapshot(Transfer::Due) => Stage::Starting,
            ReplicationMode::Snapshot(Transfer::Chosen) => Stage::AwaitingFile(self.snapshot_min),
            ReplicationMode::Snapshot(Transfer::Paused { .. }) => Stage::BackingOff,
            ReplicationMode::Snapshot(Transfer::Running | Transfer::Sent { .. })
            | ReplicationMode::Probe { .. } => return None,
        };
        (self.rollback_signs == 0).then_some(stage)
    }

    /// Returns the entry that the next message of entries would follow.
    fn resume_index(&self) -> Index {
        match self.mode {
            ReplicationMode::Snapshot(_) => self.match_index,
            ReplicationMode::Probe { .. } | ReplicationMode::Replicate => self.next_index.prev(),
        }
    }
}

impl Raft {
    /// Directs what a leader sends to a follower, until the next call or the end of the term.
    ///
    /// The follower gets no entry after `send_limit`, so 0 pauses it. If it lacks the entry at
    /// `snapshot_min`, it gets a snapshot instead, as soon as the newest one includes that entry.
    /// A probe or a transfer in progress is not interrupted, and a backoff ends.
    #[doc(hidden)]
    pub fn direct_replication(&mut self, id: NodeId, send_limit: Index, snapshot_min: Index) {
        let session = self.last_number + 1;
        let is_leader = self.role == Role::Leader;
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id && is_leader) else {
            return;
        };
        peer.send_limit = send_limit;
        let is_streaming = match peer.mode {
            ReplicationMode::Replicate => true,
            ReplicationMode::Snapshot(Transfer::Due | Transfer::Chosen) => false,
            ReplicationMode::Snapshot(Transfer::Paused { .. }) => {
                peer.failed_transfers = 0;
                false
            }
            ReplicationMode::Snapshot(Transfer::Running | Transfer::Sent { .. })
            | ReplicationMode::Probe { .. } => return,
        };
        (peer.snapshot_min, peer.is_returning) = (snapshot_min, false);
        let uses_log =
            snapshot_min <= peer.match_index && self.log.term_at(peer.resume_index()).is_some();
        if uses_log != is_streaming {
            self.last_number = session;
            match uses_log {
                true => peer.stream_from_match_index(session),
                false => peer.enter_snapshot_mode(session),
            }
        }
        if !uses_log {
            peer.mode = ReplicationMode::Snapshot(Transfer::Chosen);
        }
    }
}

#[cfg(feature = "server")]
impl Raft {
    /// Leaves every snapshot to [`Raft::direct_replication`]. A silent follower would otherwise be
    /// offered the newest file once its log is gone, and could return in time to accept that file.
    pub(crate) fn let_caller_choose_snapshots(&mut self) {
        self.caller_chooses_snapshots = true;
    }

    /// Returns whether a catch-up begins in this turn.
    pub(crate) fn is_catch_up_starting(&self) -> bool {
        self.peers.iter().any(|peer| {
            peer.stage(self.can_use_log(peer)) == Some(Stage::Starting) && self.is_responding(peer)
        })
    }

    fn is_responding(&self, peer: &Peer) -> bool {
        self.now - peer.responded_at <= self.config.liveness_ticks
    }

    fn can_use_log(&self, peer: &Peer) -> bool {
        let index = peer.resume_index();
        index >= self.log.first_index() || self.log.term_at(index).is_some()
    }

    /// On a leader, returns the last entry that no follower could still be sent. A follower whose
    /// position is not known yet may need all of them.
    pub(crate) fn last_index_needed_by_no_follower(&self) -> Option<Index> {
        let on_log = self.peers.iter().filter(|peer| self.can_use_log(peer));
        let index = on_log.map(|peer| peer.match_index).min().unwrap_or(UNLIMITED);
        (self.role == Role::Leader).then_some(index)
    }

    pub(crate) fn peer_count(&self) -> usize {
        self.peers.len()
    }

    /// On a leader, describes the peer at this position. It has no description while it is silent,
    /// is being probed, or is receiving a snapshot.
    pub(crate) fn follower_at(&self, position: usize) -> Option<(NodeId, Option<Follower>)> {
        let peer = self.peers.get(position)?;
        let can_use_log = self.can_use_log(peer);
        let describe = |stage| Follower {
            id: peer.id,
            stage,
            match_index: peer.match_index,
            sent_index: peer.resume_index(),
            can_use_log,
            is_paused: peer.is_paused(),
            failed_transfers: peer.failed_transfers,
        };
        Some((peer.id, peer.stage(can_use_log).filter(|_| self.is_responding(peer)).map(describe)))
    }

    pub(crate) fn is_replication_paused(&self, id: NodeId) -> bool {
        self.role == Role::Leader && self.peer(id).is_some_and(Peer::is_paused)
    }

    /// On a leader, returns whether a member has acknowledged any entry in this term.
    pub(crate) fn has_acknowledged_entries(&self, id: NodeId) -> bool {
        id == self.config.id || self.peer(id).is_some_and(|peer| peer.match_index > Index(0))
    }
}

#[cfg(test)]
#[cfg(feature = "server")]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::raft::config::{Boot, Config, LIVENESS_TICKS, SNAPSHOT_RETRY_TICKS};
    use crate::raft::core::SendError;
    use crate::raft::effects::Effects;
    use crate::raft::message::{AppendOutcome, Configuration, EntryKind, Message, Voter};
    use crate::types::{ClusterId, Term, Ticks};

    const LAGGING: NodeId = NodeId(3);
    const LAST: Index = Index(6);

    fn sync(raft: &mut Raft) {
        while let Some(batch) = raft.effects().persist {
            raft.persisted(batch.seq);
        }
    }

    fn receive_ack(raft: &mut Raft, from: NodeId, match_index: Index) {
        let (term, session) = (raft.term(), raft.peer(from).unwrap().session);
        let outcome = AppendOutcome::Accepted { match_index };
        raft.step(from, Message::AppendReply { term, outcome, session, round: 0, healing: None });
    }

    fn acknowledge(raft: &mut Raft, from: NodeId, match_index: Index) -> Effects {
        receive_ack(raft, from, match_index);
        raft.effects()
    }

    fn stage(raft: &Raft) -> Option<Stage> {
        raft.follower_at(1).unwrap().1.map(|follower| follower.stage)
    }

    fn sent_entries(effects: &Effects) -> Vec<u64> {
        let entries = effects.send.iter().filter_map(|(to, message)| {
            let Message::AppendEntries { entries, .. } = message else { return None };
            (*to == LAGGING).then_some(entries)
        });
        entries.flatten().map(|entry| entry.index.0).collect()
    }

    /// Lets time pass, during which only the other follower responds.
    fn wait(raft: &mut Raft, ticks: u64) {
        for _ in 0..ticks {
            raft.tick(Ticks(1));
            drop(acknowledge(raft, NodeId(2), LAST));
        }
    }

    /// Returns a leader whose empty follower has just accepted its first probe.
    fn leader() -> Raft {
        let voter = |id| Voter { id: NodeId(id), addr: format!("node-{id}:7101"), dir: None };
        let (cluster, voters) = (ClusterId([1; 16]), (1..=3).map(voter).collect());
        let boot = Boot::empty(Configuration { cluster, voters, ..Configuration::default() });
        let mut raft = Raft::new(Config::new(NodeId(1)), boot, 1);
        raft.campaign();
        raft.step(NodeId(2), Message::PreVoteReply { term: Term(1), granted: true });
        sync(&mut raft);
        raft.step(NodeId(2), Message::VoteReply { term: Term(1), granted: true });
        raft.propose(EntryKind::Command, vec![Bytes::from_static(b"x"); 5]).unwrap();
        sync(&mut raft);
        drop(acknowledge(&mut raft, NodeId(2), LAST));
        receive_ack(&mut raft, LAGGING, Index(0));
        assert_eq!(stage(&raft), Some(Stage::Starting));
        raft
    }

    fn leader_sending_snapshot() -> Raft {
        let mut raft = leader();
        raft.direct_replication(LAGGING, LAST, LAST);
        let effects = acknowledge(&mut raft, LAGGING, Index(0));
        assert!(effects.send_snapshot.is_empty() && sent_entries(&effects).is_empty());
        assert_eq!(stage(&raft), Some(Stage::AwaitingFile(LAST)));
        raft.snapshot_written(&raft.snapshot_meta(LAST).unwrap());
        let sent = raft.effects().send_snapshot;
        assert_eq!(sent.iter().map(|it| it.index_min).collect::<Vec<_>>(), [LAST]);
        raft
    }

    #[test]
    fn follower_gets_no_entry_after_its_limit() {
        let mut raft = leader();
        for (limit, sent) in [(PAUSED, &[][..]), (Index(2), &[1, 2]), (UNLIMITED, &[3, 4, 5, 6])] {
            raft.direct_replication(LAGGING, limit, Index(0));
            assert_eq!(sent_entries(&raft.effects()), sent);
            assert_eq!(raft.is_replication_paused(LAGGING), limit == PAUSED);
        }
    }

    #[test]
    fn chosen_snapshot_is_not_interrupted_by_heartbeats_or_directions() {
        let mut raft = leader_sending_snapshot();
        raft.direct_replication(LAGGING, UNLIMITED, Index(0));
        let effects = acknowledge(&mut raft, LAGGING, Index(0));
        assert!(effects.abort_snapshots.is_empty() && sent_entries(&effects).is_empty());
        assert_eq!(stage(&raft), None);
        drop(acknowledge(&mut raft, LAGGING, LAST));
        assert_eq!(stage(&raft), Some(Stage::Streaming));
    }

    #[test]
    fn failed_snapshot_is_retried_after_a_delay() {
        let mut raft = leader_sending_snapshot();
        raft.snapshot_sent(LAGGING, Err(SendError));
        for _ in 0..SNAPSHOT_RETRY_TICKS {
            assert!(acknowledge(&mut raft, LAGGING, Index(0)).send_snapshot.is_empty());
            assert_eq!(stage(&raft), Some(Stage::BackingOff));
            receive_ack(&mut raft, NodeId(2), LAST);
            raft.tick(Ticks(1));
        }
        assert!(raft.is_catch_up_starting());
        assert_eq!(raft.effects().send_snapshot.len(), 1);
    }

    #[test]
    fn release_of_the_log_starts_a_catch_up() {
        let mut raft = leader();
        raft.direct_replication(LAGGING, PAUSED, Index(0));
        raft.snapshot_written(&raft.snapshot_meta(LAST).unwrap());
        assert_eq!(stage(&raft), Some(Stage::Streaming));
        raft.log_released(LAST);
        assert_eq!(stage(&raft), Some(Stage::Starting));
    }

    #[test]
    fn follower_that_cannot_be_directed_gets_no_snapshot() {
        for (is_probed, ticks) in
            [(true, 0), (true, LIVENESS_TICKS + 1), (false, LIVENESS_TICKS + 1)]
        {
            let mut raft = leader();
            raft.let_caller_choose_snapshots();
            raft.direct_replication(NodeId(2), UNLIMITED, Index(0));
            raft.direct_replication(LAGGING, PAUSED, Index(0));
            wait(&mut raft, ticks);
            if is_probed {
                raft.peer_lost(LAGGING);
            }
            raft.snapshot_written(&raft.snapshot_meta(LAST).unwrap());
            raft.log_released(LAST);
            assert!(!raft.is_catch_up_starting());
            assert!(raft.effects().send_snapshot.is_empty(), "probed: {is_probed}, after {ticks}");

            receive_ack(&mut raft, LAGGING, Index(0));
            assert!(raft.is_catch_up_starting());
            raft.direct_replication(LAGGING, LAST, LAST);
            assert_eq!(raft.effects().send_snapshot.len(), 1);
        }
    }

    #[test]
    fn log_can_replace_a_failed_snapshot() {
        let mut raft = leader_sending_snapshot();
        raft.snapshot_sent(LAGGING, Err(SendError));
        raft.direct_replication(LAGGING, UNLIMITED, Index(0));
        assert_eq!(sent_entries(&raft.effects()), [1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn catch_up_starts_again_only_if_the_follower_was_not_advancing() {
        for (is_probed, ticks, expected) in [
            (true, 10, Stage::Streaming),
            (true, 200, Stage::Starting),
            (false, 200, Stage::Streaming),
            (false, LIVENESS_TICKS + 1, Stage::Starting),
        ] {
            let mut raft = leader();
            raft.direct_replication(LAGGING, Index(2), Index(0));
            drop(raft.effects());
            drop(acknowledge(&mut raft, LAGGING, Index(2)));
            wait(&mut raft, ticks);
            if is_probed {
                raft.peer_lost(LAGGING);
            }
            receive_ack(&mut raft, LAGGING, Index(2));
            assert_eq!(stage(&raft), Some(expected), "probed: {is_probed}, after {ticks} ticks");
        }
    }
}
