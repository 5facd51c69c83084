//! Raft consensus without I/O.
//!
//! [`core::Raft`] takes messages, clock ticks and proposals, and returns [`effects::Effects`]: a
//! batch to write, messages to send and entries to apply. Its caller, `replica`, reports when the
//! batch is *durable*, which means synced to disk. The simulator (`sim`) and the model checker
//! (`tests/model/`) therefore run the production code.
//!
//! This overview assumes the Raft paper. Numbers such as R19 refer to `docs/raft-rules.md`, and are
//! also the prefixes of tests (`r19_...`). The tests named here are in `tests/logic/raft/`.
//!
//! # An election
//!
//! Nodes A, B and C form a cluster, and the leader A dies.
//!
//! 1. After a random 150 to 300 ms without contact, B requests *pre-votes*, which ask whether it
//!    could win. An isolated node thus never raises its term (R05).
//! 2. C grants the pre-vote, which gives B a majority. B enters the next term, syncs its own vote,
//!    and requests votes.
//! 3. C syncs its vote before it responds, so it cannot vote twice after a crash (R01).
//! 4. B leads, and appends a no-op. Entries of earlier terms commit only with an entry of B's term
//!    (R14).
//!
//! As in the paper, a node votes once per term, and only for a log at least as up-to-date as its
//! own. It also casts no vote:
//!
//! - while it is *healing* from data loss, as described below;
//! - while it leads, or within 150 ms of contact with its leader, unless that leader is
//!   transferring leadership (`vote_is_ignored_while_the_leader_is_active`);
//! - while its disk hangs, because the vote cannot be synced;
//! - for an empty log at bootstrap, until every peer has reported that it knows of no cluster.
//!   Nodes that lost their disks could otherwise create an empty cluster (`bootstrap.rs`).
//!
//! Learners and observers never campaign. They respond to vote requests, in case they missed a
//! promotion, but a candidate counts only the voters of its configuration (M3, M5).
//!
//! # A commit
//!
//! B appends an entry, and sends it to the followers while its own disk writes it. A follower
//! acknowledges only durable entries, and B counts itself only after its own sync (R19). The entry
//! is *committed* once it is durable on a majority of the voters. A node applies it once it is both
//! committed and durable on that node (R31).
//!
//! # A snapshot
//!
//! When A returns, B may have deleted the entries that A lacks. B offers a snapshot, whose file
//! travels outside this module. Once the file is verified and durable, it replaces A's state and
//! log. If A's log already has the snapshot's last entry, A keeps the log instead (R32). A snapshot
//! never undoes a commit (R33).
//!
//! # Recovery from damage
//!
//! The paper assumes that synced data survives. If C's disk loses some, C may have forgotten a vote
//! or an acknowledged entry. Started with `--heal`, C receives entries, but does not vote, campaign
//! or count towards any quorum.
//!
//! C asks B to commit a new entry with a majority that excludes C. Once C has stored and applied
//! that entry, it may vote again, but only in terms after B's, as it may already have voted in B's.
//! The entry follows everything that C helped to commit. It also defeats any candidate that still
//! holds C's forgotten vote, because a majority now has a later log
//! (`vote_lost_to_disk_damage_cannot_elect_two_leaders_in_a_term`). `healing.rs` has the proof.
//! Healing needs an intact majority, so a cluster of one or two nodes cannot heal.
//!
//! # Other departures from the paper
//!
//! - **Elections wait for slow disks,** and a vote counts even after the candidate's timeout. It
//!   counts only in its own term, so a term still has one leader (R63).
//! - **A node abandons its pre-vote for a better rival,** once per term, to avoid a split vote.
//!   Declining to campaign is always safe (R10).
//! - **A leader steps down** after 600 ms without a majority
//!   (`leader_steps_down_only_without_a_majority`), or once a write has hung for 3 s (R62). It
//!   remembers voting for itself, so it cannot vote again in that term (R01).
//! - **A heartbeat may overtake entries.** It then refers to index 0, so it commits none of them
//!   (R64).
//! - **The caller may pause a follower, or prefer a snapshot to the log.** To Raft, that looks like
//!   message loss or compaction. `catch_up.rs` has its own tests.
//! - **Voters change one at a time,** without joint consensus, so consecutive majorities intersect
//!   (M1).
//!
//! Reads use no leader lease. A majority confirms the leader after the read has arrived (R50), so
//! no clock affects Raft's safety.

mod apply;
mod bootstrap;
mod catch_up;
pub mod config;
pub mod configuration;
pub mod core;
mod durability;
pub mod effects;
mod election;
pub mod fingerprint;
mod flow;
mod follower;
mod healing;
mod log;
mod members;
pub mod message;
mod peer;
mod progress;
pub mod quorum;
mod read;
mod replication;
mod rng;
pub mod status;
mod transfer;

#[cfg(feature = "server")]
pub(crate) use catch_up::{Follower, PAUSED, Stage, UNLIMITED};
#[cfg(feature = "server")]
pub(crate) use flow::{METERED_TICKS, RateMeter};
#[cfg(feature = "server")]
pub(crate) use progress::ReceiveReport;
