//! Raft and the state machine combined, without a clock, a thread or a disk.
//!
//! `raft` orders opaque entries, and `queue` applies them to the jobs. A replica connects the two:
//! it turns requests into entries, and applied entries into responses. [`core::Replica::turn`]
//! takes the time and all new [`input::Input`]s. It returns an [`input::Output`], whose effects
//! must be carried out in order. A node's Raft thread and the simulator run the same code.
//!
//! Numbers such as R31 refer to `docs/raft-rules.md`.
//!
//! # A submit
//!
//! 1. The leader checks the caller, the job, and the free memory and disk space (`submits.rs`).
//!    Under overload, the request first waits outside the log (`backlog.rs`). A request that is
//!    rejected here has no effect.
//! 2. Submits of one turn normally share an entry (`drafts.rs`). The leader proposes it, and
//!    records the waiting requests under its index and term (`waiters.rs`).
//! 3. Raft commits the entry, and each node applies it. The state machine can still reject a job,
//!    for example because the queue is full.
//! 4. The leader responds with the state machine's outcome (`responses.rs`).
//!
//! **A submit is therefore acknowledged only after a majority of the voters, including the leader,
//! has synced its entry, and the leader has applied it** (R19, R31).
//!
//! If an entry of another term commits at that index, the request had no effect, and the client is
//! told to retry. If nothing is decided within 5 s, the response is `DEADLINE_EXCEEDED`: the entry
//! may still commit, so the outcome is unknown.
//!
//! The Raft paper detects repeated requests with client sessions. raftq uses the job's id instead:
//! submitting a job again with the same id creates no second job while the cluster remembers that
//! id (`atomic_submit_accepts_all_jobs_or_none_and_is_idempotent`).
//!
//! # After an election
//!
//! Assignments are log entries, so a new leader knows which worker runs each job. Workers'
//! heartbeats are only in the leader's memory, so the new leader starts every live worker's lease
//! again (`leader/worker_liveness.rs`). If the old leader reports that a worker was already silent,
//! that time is deducted. An election can thus delay a reassignment, but cannot hasten one. Each
//! attempt has a fencing token, by which the state machine rejects the report of a superseded
//! attempt.
//!
//! The state machine reads no clock. The leader stamps each command with a time that never
//! decreases, and that follows a majority of the clocks, except when they jump
//! (`one_fast_clock_does_not_advance_log_time`).
//!
//! A deposed leader may not know of the election. A read therefore waits until a majority has
//! confirmed the leader, and this node has applied that leader's commit index. A client must ask
//! for a weaker read explicitly (`without_a_quorum_only_stale_reads_succeed`).
//!
//! # A snapshot
//!
//! The state is in persistent maps, so a copy is cheap. The replica takes one whenever it has
//! applied more than 1,000 further entries. It normally writes a copy to a file only once the log
//! has outgrown that file (`compaction.rs`). A delay is safe, because entries are deleted from disk
//! only after storage has reported a durable snapshot that covers them (R30).
//!
//! The paper sends a snapshot only if the entries are gone. Here the leader also sends one if it is
//! much smaller than the missing log, or if the log may not fit on the follower's disk. If neither
//! fits, the follower gets no entries, and so keeps the space that it needs to vote (`catch_up/`,
//! checked by `sim/checks/last_segments.rs`). The rule for commits does not change.
//!
//! An installed snapshot replaces the whole state machine. It does not show which proposals
//! committed, so requests that waited for the entries it covers get `DEADLINE_EXCEEDED`.
//!
//! # Damage and divergence
//!
//! A replica never sees a failed sync, because the node stops first. After a restart, the replica
//! starts from a snapshot, and applies the committed log again. A node that is healing from data
//! loss starts empty, and is not ready until Raft has healed it. The overviews of `storage` and
//! `raft` describe both cases.
//!
//! Every node must compute the same state, even during an upgrade. The leader therefore proposes no
//! command above the cluster's *level*, the format version that all members support. A node that
//! still meets an unknown entry stops instead of skipping it
//! (`unknown_entry_stops_the_node_with_a_reason`). Followers also send digests of their state to
//! the leader, which reports a difference as the finding `diverged`. A follower that differs from
//! the leader and a majority stops (`health/contradictions.rs`).

pub(crate) mod access;
mod backlog;
mod calls;
pub mod capacity;
mod catch_up;
mod compaction;
pub mod core;
mod drafts;
mod health;
pub mod input;
pub mod leader;
pub mod log_clock;
pub mod membership;
mod outcomes;
pub mod payloads;
mod peers;
mod proposal_cache;
mod purge_log;
pub mod rates;
mod readiness;
pub mod reads;
mod requests;
mod responses;
mod status;
mod submits;
pub(crate) mod task_rates;
pub(crate) mod task_totals;
pub mod view;
pub mod waiters;
