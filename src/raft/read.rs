//! Linearizable reads by ReadIndex (Ongaro thesis §6.4), on the leader and on followers. There are
//! no lease reads, because clocks may jump and a process may stall without noticing.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::mem;

use crate::raft::config::{READ_ROUNDS_MAX, READ_TICKS_MAX, READS_MAX};
use crate::raft::core::{Raft, Role};
use crate::raft::effects::ReadReady;
use crate::raft::fingerprint::Names;
use crate::raft::message::Message;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, Term};

/// The origin of a read, with its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadOrigin {
    Local(u64),
    Follower(NodeId, u64),
}

#[derive(Clone, Copy, Debug)]
struct Read {
    origin: ReadOrigin,
    since: u64,
}

/// Reads that share one confirmation.
#[derive(Clone, Debug)]
struct Batch {
    /// A leader stores the confirmation round here, and a follower stores the request token. This
    /// node generates its own unique, increasing numbers, so it never has to compare callers'
    /// tokens.
    number: u64,
    /// On a leader, the commit index when the round started.
    index: Index,
    /// The time at which the leader started the round or the follower last sent the request.
    requested_at: u64,
    /// Oldest first, and never empty.
    reads: Vec<Read>,
}

/// All pending reads.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    /// The reads that are not yet part of a batch.
    waiting: Vec<Read>,
    /// Oldest first.
    batches: VecDeque<Batch>,
    /// The total number of reads.
    count: usize,
    /// The last request token. The first token is random. Otherwise, this process could accept a
    /// late response that was meant for an earlier process.
    last_token: u64,
}

impl Reads {
    /// Request tokens start after `last_token`.
    pub(super) fn new(last_token: u64) -> Self {
        Self { last_token, ..Self::default() }
    }
}

impl Reads {
    pub(super) fn hash_state<H: Hasher>(&self, names: &impl Names, into: &mut H) {
        let Self { waiting, batches, count: _, last_token: _ } = self;
        let mut hash_reads = |reads: &[Read]| {
            reads.len().hash(into);
            for Read { origin, since: _ } in reads {
                match origin {
                    ReadOrigin::Local(token) => (0_u8, token).hash(into),
                    ReadOrigin::Follower(id, token) => (1_u8, names.node(*id), token).hash(into),
                }
            }
        };
        hash_reads(waiting);
        for Batch { number: _, index: _, requested_at: _, reads } in batches {
            hash_reads(reads);
        }
        for Batch { number, index, requested_at: _, reads: _ } in batches {
            (number, index).hash(into);
        }
    }
}

impl Raft {
    /// Requests a read index. Once that index is applied, a read sees everything that was committed
    /// before this call.
    ///
    /// The result appears in [`crate::raft::effects::Effects::reads`] with this `token`. The result
    /// has no index if:
    ///
    /// - No leader is known.
    /// - Leadership changes.
    /// - Too many reads are pending.
    /// - The read times out after [`READ_TICKS_MAX`].
    pub fn read(&mut self, token: u64) {
        self.enqueue_read(ReadOrigin::Local(token));
    }

    fn enqueue_read(&mut self, origin: ReadOrigin) {
        let is_hopeless = self.leader.is_none() || self.leader_state.transfer.is_some();
        if is_hopeless || self.reads.count >= READS_MAX {
            self.complete_read(origin, None);
            return;
        }
        self.reads.count += 1;
        self.reads.waiting.push(Read { origin, since: self.now });
    }

    fn complete_read(&mut self, asker: ReadOrigin, index: Option<Index>) {
        match asker {
            ReadOrigin::Local(token) => self.out.reads.push(ReadReady { token, index }),
            ReadOrigin::Follower(to, token) => {
                self.send_when_durable(
                    to,
                    Message::ReadIndexReply { term: self.hard.term, token, index },
                );
            }
        }
    }

    fn complete_reads(&mut self, reads: Vec<Read>, index: Option<Index>) {
        self.reads.count -= reads.len();
        reads.into_iter().for_each(|read| self.complete_read(read.origin, index));
    }

    /// Batches all waiting reads. A leader starts one confirmation round, and a follower sends one
    /// request to its leader.
    pub(super) fn start_read_batch(&mut self) {
        if self.reads.waiting.is_empty() || self.reads.batches.len() >= READ_ROUNDS_MAX {
            return;
        }
        match self.role {
            Role::Leader => self.start_read_confirmation(),
            Role::Follower => self.request_read_index(),
            // All pending reads already failed when the node entered this role.
            Role::PreCandidate | Role::Candidate => {}
        }
    }

    fn start_read_confirmation(&mut self) {
        // A new leader does not know the commit index until it commits an entry of its own term.
        if !self.own_term_committed() {
            return;
        }
        let reads = mem::take(&mut self.reads.waiting);
        if is_planted(Bug::StaleRead) {
            return self.complete_reads(reads, Some(self.commit_index));
        }
        self.leader_state.round += 1;
        self.reads.batches.push_back(Batch {
            number: self.leader_state.round,
            index: self.commit_index,
            requested_at: self.now,
            reads,
        });
        // A single voter is its own majority.
        self.complete_confirmed_reads();
    }

    fn request_read_index(&mut self) {
        let Some(leader) = self.leader else { return };
        self.reads.last_token += 1;
        let token = self.reads.last_token;
        let reads = mem::take(&mut self.reads.waiting);
        let batch = Batch { number: token, index: Index(0), requested_at: self.now, reads };
        self.reads.batches.push_back(batch);
        self.send_when_durable(
            leader,
            Message::ReadIndex { term: self.hard.term, token, healing: false },
        );
    }

    /// Completes the rounds that a majority has confirmed. A voter confirms a round by
    /// acknowledging a message of that round or a later round. Such a message was sent after the
    /// read arrived.
    pub(super) fn complete_confirmed_reads(&mut self) {
        if self.reads.batches.is_empty() {
            return;
        }
        let confirmed =
            self.value_reached_by_quorum(self.leader_state.round, |peer| peer.acked_round);
        while let Some(batch) = self.reads.batches.pop_front_if(|b| b.number <= confirmed) {
            self.complete_reads(batch.reads, Some(batch.index));
        }
    }

    /// Handles a follower's `ReadIndex` request.
    pub(super) fn on_read_index(&mut self, from: NodeId, term: Term, token: u64) {
        if term > self.hard.term {
            self.become_follower(term, None);
        }
        let asker = ReadOrigin::Follower(from, token);
        if self.role == Role::Leader && term == self.hard.term {
            self.enqueue_read(asker);
        } else {
            self.complete_read(asker, None);
        }
    }

    /// Handles the leader's response. A response from an earlier term or leader is ignored.
    pub(super) fn on_read_index_reply(
        &mut self,
        from: NodeId,
        term: Term,
        token: u64,
        index: Option<Index>,
    ) {
        if term > self.hard.term {
            self.become_follower(term, None);
            return;
        }
        if term < self.hard.term || self.role != Role::Follower || self.leader != Some(from) {
            return;
        }
        if self.try_accept_healing_target(token, index) {
            return;
        }
        let position = self.reads.batches.iter().position(|batch| batch.number == token);
        if let Some(batch) = position.and_then(|at| self.reads.batches.remove(at)) {
            self.complete_reads(batch.reads, index);
        }
    }

    /// Fails all pending reads, because the leader has changed or is about to change.
    pub(super) fn fail_reads(&mut self) {
        for batch in mem::take(&mut self.reads.batches) {
            self.complete_reads(batch.reads, None);
        }
        let waiting = mem::take(&mut self.reads.waiting);
        self.complete_reads(waiting, None);
    }

    /// Fails the reads that have timed out, and retries requests that have had no response.
    pub(super) fn expire_and_retry_reads(&mut self) {
        let now = self.now;
        let is_late = |reads: &[Read]| {
            reads.first().is_some_and(|oldest| now >= oldest.since + READ_TICKS_MAX)
        };
        while let Some(batch) = self.reads.batches.pop_front_if(|batch| is_late(&batch.reads)) {
            self.complete_reads(batch.reads, None);
        }
        if is_late(&self.reads.waiting) {
            let late = mem::take(&mut self.reads.waiting);
            self.complete_reads(late, None);
        }
        if let (Role::Follower, Some(leader)) = (self.role, self.leader) {
            self.retry_read_requests(leader);
        }
    }

    /// Retries requests, because a request or its response may be lost. The response to any copy of
    /// a request is valid, because every copy was sent after the reads arrived.
    fn retry_read_requests(&mut self, leader: NodeId) {
        let (now, term) = (self.now, self.hard.term);
        let pause = self.config.election_ticks_min;
        let mut tokens = Vec::new();
        for batch in self.reads.batches.iter_mut().filter(|batch| now >= batch.requested_at + pause)
        {
            batch.requested_at = now;
            tokens.push(batch.number);
        }
        for token in tokens {
            self.send_when_durable(leader, Message::ReadIndex { term, token, healing: false });
        }
    }
}
