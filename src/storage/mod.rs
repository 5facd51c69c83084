//! The data directory: the log in segments, snapshot files, and the threads that write them.
//!
//! Raft requires that synced data survives a crash. Storage assumes that a successful sync is
//! durable, but that unsynced writes may be lost or torn, and that files may be damaged later. A
//! directory holds the `log-*` segments, normally two snapshots, and an `identity` file, by which
//! peers recognize it.
//!
//! The tests named here are in `tests/logic/storage/`. Numbers such as R02 refer to
//! `docs/raft-rules.md`.
//!
//! # A vote or a commit
//!
//! Raft hands over one *batch* at a time, with new entries and any change of its term and vote. The
//! log thread writes the batch as one record, with checksums and a sequence number (`format.rs`).
//! It calls `fdatasync`, and only then reports the batch as durable. Raft sends no vote and
//! acknowledges no entry before that report (`power_cut_at_any_point_keeps_acknowledged_entries`).
//!
//! A record is recovered entirely or not at all, so term, vote and entries change atomically (R02,
//! R03). The Raft paper deletes conflicting entries. Here a later record supersedes them, so no
//! synced record changes (`append_at_a_lower_index_replaces_later_entries`).
//!
//! # A failed sync
//!
//! **A failed write or sync of the log stops the node, and the batch is not acknowledged**
//! (`nothing_is_acknowledged_after_a_failed_write_or_sync`). A retry would be unsafe: the kernel
//! may have dropped the pages, and would report the next sync as successful. For the same reason,
//! startup rewrites and syncs the last record, which may be only in the page cache
//! (`startup_syncs_unsynced_records`).
//!
//! A full disk normally stops no node. Segments are allocated before they are used, so the batch
//! has not been written yet, and waits for space.
//!
//! # A torn write
//!
//! Only one record is written at a time, so a crash can tear only the last. At startup,
//! `recover.rs` reads every segment. If it finds an invalid record, it searches for a later valid
//! one:
//!
//! - **If there is none, the record counts as torn.** The sync of a torn write never finished, so
//!   this node never acknowledged it. The node discards the record, and starts normally, with its
//!   right to vote.
//! - **If there is one, synced data is damaged,** and the node refuses to start. So does a node
//!   that finds a segment truncated inside a record, or misses one that it has recorded.
//!
//! Headers are hashed with a secret salt, so a job's payload cannot imitate a record
//! (`payload_resembling_a_record_is_not_parsed_as_one`).
//!
//! Damage to the last record would look like a torn write. After 200 ms of idleness, the log
//! therefore appends an empty record if the segment has room
//! (`sealed_log_distinguishes_corruption_from_a_torn_write`). A clean stop also records the log's
//! end in `identity`. **Three losses go undetected:**
//!
//! - the last synced records, after a crash or a stop on a full disk;
//! - the newest segments, if the disk was too full to record them in `identity`;
//! - everything since an older copy of the whole directory was made.
//!
//! Such a node votes as if it were intact, so the cluster can lose committed entries, or elect two
//! leaders in a term. See `docs/disks.md`.
//!
//! # A snapshot
//!
//! The snapshot thread writes a temporary file, syncs it, renames it, and syncs the directory
//! (`snapshot_write_is_atomic_under_power_cuts`). Only then are the segments that it covers
//! released, oldest first. Each segment's first record repeats the term and vote, so a release
//! loses neither (`releasing_segments_keeps_the_vote_and_later_entries`).
//!
//! A snapshot from the leader arrives in chunks. It is verified and made durable before a record
//! resets the log (`crash_during_install_leaves_the_old_log_or_the_new_snapshot`). If the newest
//! snapshot is damaged, startup uses the older one, provided that the log continues from it.
//!
//! # Recovery from damage
//!
//! The paper does not consider damaged disks. raftq has two remedies.
//!
//! A **running** node still has its term, vote and state in memory, so it keeps voting. It rereads
//! its files in the background. If one is damaged, the node fetches any unreadable payloads from
//! its peers, and writes a snapshot that makes the file obsolete (`node/repair.rs`, tested in
//! `tests/system/cluster/repair.rs`).
//!
//! A **starting** node cannot know what it has lost, so it exits. With `--heal`, it durably marks
//! `identity` as healing, moves its log and snapshots to `damaged-N/`, and starts empty. The mark
//! survives further crashes (`healing_resumes_after_any_crash_and_loses_no_file`), and keeps the
//! node from voting until `raft` has restored its data from an intact majority. A node whose
//! `identity` is damaged must be replaced.

pub mod backup;
pub(crate) mod contradiction;
pub(crate) mod damage;
pub mod disk;
pub mod doctor;
pub mod error;
mod file_watch;
pub mod format;
pub mod healing;
pub mod identity;
pub mod log;
pub mod payload_files;
pub(crate) mod permissions;
pub mod recover;
pub mod snapshot;
pub mod threads;
