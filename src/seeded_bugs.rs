//! Deliberate bugs that prove that the checkers can fail.
//!
//! Each variant breaks one rule where the production code enforces that rule.
//! `scripts/check/planted.sh` runs every bug and reports which check caught it. The bugs are
//! compiled out of builds without debug assertions, which include all releases. In those builds,
//! [`is_planted`] is always `false`.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

/// A seeded bug. The command line uses the same names in kebab case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Bug {
    /// Entries count as durable before they are synced.
    AckBeforeSync = 1,
    /// The vote is not persisted, so a restarted node votes twice in one term.
    VoteNotPersisted,
    /// A leader commits entries of earlier terms by counting replicas (Raft paper §5.4.2, Figure
    /// 8).
    OldTermCommit,
    /// A follower commits up to its last entry, including unverified entries (Raft paper, Figure
    /// 2).
    CommitUnverified,
    /// A follower truncates its log after every append, even without a conflict (Raft paper §5.3).
    TruncateWithoutConflict,
    /// A leader serves reads without confirming its leadership (Ongaro thesis §6.4).
    StaleRead,
    /// A snapshot omits the term of its last entry.
    SnapshotWithoutTerm,
    /// File creations and renames are not synced.
    DirectoryNotSynced,
    /// Corruption in the middle of the log is treated as a torn tail.
    DamageAsTornTail,
    /// A snapshot chunk is accepted regardless of its offset.
    ChunkOutOfOrder,
    /// A repeated submit creates the job again.
    SubmitTwice,
    /// A report is accepted regardless of its fence.
    FenceUnchecked,
    /// Worker leases use the wall clock.
    LeaseByWallClock,
    /// A new leader declares workers lost without a grace period.
    LostWithoutGrace,
    /// A report is accepted after the job was cancelled.
    CompletedAfterCancel,
    /// Applying a command is nondeterministic, as it would be with hash map iteration.
    UnstableOrder,
    /// A node that lost its data votes while healing, and so may vote twice (Raft paper §5.2).
    HealVotes,
    /// A leader sends its commit index to a healing node. A correct leader first appends a new
    /// entry.
    HealUnwitnessed,
    /// A rejected atomic submit keeps the jobs before the invalid one.
    AtomicInPart,
    /// A worker that has stopped sending heartbeats is still assigned jobs.
    QuietIgnored,
    /// Leaders in odd-numbered terms do not fire crons.
    CronStuck,
    /// A job does not wait for its prerequisites.
    AfterIgnored,
    /// A batch callback does not wait for running members.
    BatchEarly,
    /// A node without a cluster bootstraps one without asking its peers.
    FoundUnasked,
    /// A leader proposes a command above the cluster's level.
    BelowLevel,
    /// The cluster's level is raised even though a node does not support the new level.
    LevelUnasked,
    /// A leader changes the membership too early. A correct leader first commits the previous
    /// change and an entry of its own term.
    ChangeUncommitted,
    /// A learner's log counts toward a quorum.
    LearnerCounts,
    /// After a node's data directory is replaced, responses from the old directory still count.
    OldDiskCounts,
    /// A node campaigns even though it is not a voter in the current configuration.
    NonVoterCampaigns,
    /// A restore advances the backup's fences by a fixed amount, so two restores use the same
    /// fences.
    RestoreFencesFall,
    /// A command killed by its guard is reported with the shell's exit code and partial output.
    OutputCutOff,
    /// Every job that was running when a guard died is charged an attempt.
    NeighbourBlamed,
    /// A guard's lease never expires.
    CommandWithoutLease,
    /// The leader ignores unapplied token changes when it authorizes a write. It therefore misses a
    /// revocation that is already in its log.
    RevocationOvertaken,
    /// A retried job treats a failed prerequisite as completed.
    RetrySkipsFailed,
    /// A retried job does not wait for its start time.
    RetryStartsEarly,
    /// A cancelled attempt frees its slot, its key and its dependents while it is still running.
    CancelFreesAtOnce,
    /// The leader relies on workers to enforce timeouts.
    TimeoutUnenforced,
    /// Setting a rate limit again discards the time of the last job start.
    RateRestarts,
    /// A cancelled attempt frees its group's slot while it is still running.
    GroupSlotFreedEarly,
    /// A group that runs out of jobs forgets the time of its last start.
    GroupRateForgotten,
    /// In an ordered group, later jobs overtake a job that waits for its retry.
    GroupOrderSkipsRetry,
    /// A group stays first in the rotation after it has started a job.
    GroupKeepsTurn,
    /// Jobs start between the entries of a bulk operation.
    BulkStartsJobs,
    /// A bulk operation orders its jobs only within each request.
    BulkInListOrder,
    /// Dependents are notified between the entries of a bulk operation.
    BulkNotifiesEarly,
    /// A detached attempt expires by the leader's wall clock, which may jump.
    ExpiryByWallClock,
    /// A lease expires although its attempt was adopted.
    ExpiryIgnoresAdoption,
    /// A worker is given a longer lease before that lease is committed.
    LeaseBeforeCommit,
    /// A lost worker's attempts are requeued at once, whatever their leases.
    LeaseIgnored,
    /// An at-most-once job is requeued when its worker is lost.
    AtMostOnceRequeued,
    /// An election times out while its votes are being synced, and late votes are ignored.
    ElectionIgnoresSyncs,
    /// Heartbeats wait behind the entries on a slow link.
    HeartbeatsQueue,
    /// One follower's full disk stops all submits.
    ShortageOfOneStopsAll,
    /// The health check overlooks full disks.
    ShortageUnreported,
    /// The log clock follows a jump of the wall clocks, so durations end early.
    DurationsFollowJumps,
    /// The cluster's time never returns to corrected wall clocks.
    TimeStaysAhead,
    /// A cancelled attempt loses its resources while it is still stopping.
    DeviceFreedOnCancel,
    /// A large job reserves no worker, so small jobs starve it.
    NoReservation,
    /// A job that is assigned with its submit may take a reserved worker.
    PlaceIgnoresReservation,
    /// The start of a small job uses up the turn of its queue's large jobs.
    SmallJobsUseTurn,
    /// A second save replaces the value of a step.
    StepOverwritten,
    /// A manual retry discards the checkpoints, although no restart was requested.
    RetryDiscardsSteps,
    /// A checkpoint is saved regardless of its fence.
    StaleAttemptSaves,
    /// A cursor is saved regardless of its version.
    CursorRewinds,
    /// An assignment says that a released job has no checkpoints.
    AssignmentHidesSteps,
    /// A leader stays in office although its entries reach no majority.
    StalledLeaderStays,
    /// A follower counts as stalled until a whole message has arrived.
    SlowLinkStalls,
    /// No finding reports that nothing commits.
    StallUnreported,
    /// Followers that reach the leader are assumed to reach each other.
    LinksAssumed,
    /// The leader does not slow down for a voter that is catching up.
    LaggingVoterIgnored,
    /// A job resumes from its checkpoints although an input has run again.
    StaleStepsReplayed,
    /// A large job reserves only one worker, even if that worker's jobs never end.
    ReservationPinned,
    /// A leader raises old data to the floor in one entry, which looks like a new cluster.
    LevelJumps,
    /// A user may change another user's command.
    OwnerUnchecked,
    /// A retried element starts regardless of its array's limit.
    ArrayLimitIgnoresRetry,
    /// A group with an exception follows the rule for all groups.
    GroupExceptionIgnored,
    /// A signal that arrives while the attempt is ending does not end the wait.
    SignalLosesWakeUp,
    /// A signal is accepted after its wait has timed out, so the wait has two outcomes.
    SignalAfterTimeout,
    /// A catch-up ignores the follower's free space, and fills its disk.
    CatchUpIgnoresSpace,
    /// The leader writes no fresh snapshot for a follower, which then stays behind after a purge.
    CatchUpKeepsOldFile,
    /// A wait copies a signal's value instead of taking it, so the next round receives it too.
    ValueReceivedTwice,
    /// A value that arrives between two rounds goes to the finished one.
    ValueLostBetweenRounds,
    /// A follower's partial snapshot file counts against its room for a snapshot.
    PartialFileTakesRoom,
    /// A snapshot that is written for a follower releases the entries that it is waiting for.
    FollowerFileReleasesLog,
    /// A job with fewer slots or less memory takes over a reservation that has idled a device.
    SmallerJobTakesReservation,
    /// Owners are compared by their devices first, so no device job starts while slots are scarce.
    DevicesBeforeJobCounts,
    /// Owners are compared only by their running jobs, so one of them can hold every device.
    ShareIgnoresDevices,
    /// Other owners take over a large job's reservation without end, so smaller jobs starve too.
    EndlessTakeovers,
    /// A lost or interrupted attempt is not repeated if its wait is open.
    LostAttemptWaits,
    /// A script's step runs again, although its job has gone on after its failure.
    FailedStepRunsAgain,
    /// A retry reopens a timeout on which the job has acted.
    HandledTimeoutReopens,
    /// A child that stops after it has finished does not wake its parent.
    ParentNeverWakes,
    /// Retention purges a child whose parent has not waited yet, so a repeated call runs it again.
    ChildSubmittedTwice,
    /// A child keeps running, and starts, after its call has ended.
    ChildOutlivesCall,
    /// A cascade that waits for a child is not told when the child has stopped.
    CascadeNeverEnds,
}

impl Bug {
    pub const ALL: [Self; 97] = [
        Self::AckBeforeSync,
        Self::VoteNotPersisted,
        Self::OldTermCommit,
        Self::CommitUnverified,
        Self::TruncateWithoutConflict,
        Self::StaleRead,
        Self::SnapshotWithoutTerm,
        Self::DirectoryNotSynced,
        Self::DamageAsTornTail,
        Self::ChunkOutOfOrder,
        Self::SubmitTwice,
        Self::FenceUnchecked,
        Self::LeaseByWallClock,
        Self::LostWithoutGrace,
        Self::CompletedAfterCancel,
        Self::UnstableOrder,
        Self::HealVotes,
        Self::HealUnwitnessed,
        Self::AtomicInPart,
        Self::QuietIgnored,
        Self::CronStuck,
        Self::AfterIgnored,
        Self::BatchEarly,
        Self::FoundUnasked,
        Self::BelowLevel,
        Self::LevelUnasked,
        Self::ChangeUncommitted,
        Self::LearnerCounts,
        Self::OldDiskCounts,
        Self::NonVoterCampaigns,
        Self::RestoreFencesFall,
        Self::OutputCutOff,
        Self::NeighbourBlamed,
        Self::CommandWithoutLease,
        Self::RevocationOvertaken,
        Self::RetrySkipsFailed,
        Self::RetryStartsEarly,
        Self::CancelFreesAtOnce,
        Self::TimeoutUnenforced,
        Self::RateRestarts,
        Self::GroupSlotFreedEarly,
        Self::GroupRateForgotten,
        Self::GroupOrderSkipsRetry,
        Self::GroupKeepsTurn,
        Self::BulkStartsJobs,
        Self::BulkInListOrder,
        Self::BulkNotifiesEarly,
        Self::ExpiryByWallClock,
        Self::ExpiryIgnoresAdoption,
        Self::LeaseBeforeCommit,
        Self::LeaseIgnored,
        Self::AtMostOnceRequeued,
        Self::ElectionIgnoresSyncs,
        Self::HeartbeatsQueue,
        Self::ShortageOfOneStopsAll,
        Self::ShortageUnreported,
        Self::DurationsFollowJumps,
        Self::TimeStaysAhead,
        Self::DeviceFreedOnCancel,
        Self::NoReservation,
        Self::PlaceIgnoresReservation,
        Self::SmallJobsUseTurn,
        Self::StepOverwritten,
        Self::RetryDiscardsSteps,
        Self::StaleAttemptSaves,
        Self::CursorRewinds,
        Self::AssignmentHidesSteps,
        Self::StalledLeaderStays,
        Self::SlowLinkStalls,
        Self::StallUnreported,
        Self::LinksAssumed,
        Self::LaggingVoterIgnored,
        Self::StaleStepsReplayed,
        Self::ReservationPinned,
        Self::LevelJumps,
        Self::OwnerUnchecked,
        Self::ArrayLimitIgnoresRetry,
        Self::GroupExceptionIgnored,
        Self::SignalLosesWakeUp,
        Self::SignalAfterTimeout,
        Self::CatchUpIgnoresSpace,
        Self::CatchUpKeepsOldFile,
        Self::ValueReceivedTwice,
        Self::ValueLostBetweenRounds,
        Self::PartialFileTakesRoom,
        Self::FollowerFileReleasesLog,
        Self::SmallerJobTakesReservation,
        Self::DevicesBeforeJobCounts,
        Self::ShareIgnoresDevices,
        Self::EndlessTakeovers,
        Self::LostAttemptWaits,
        Self::FailedStepRunsAgain,
        Self::HandledTimeoutReopens,
        Self::ParentNeverWakes,
        Self::ChildSubmittedTwice,
        Self::ChildOutlivesCall,
        Self::CascadeNeverEnds,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::AckBeforeSync => "ack-before-sync",
            Self::VoteNotPersisted => "vote-not-persisted",
            Self::OldTermCommit => "old-term-commit",
            Self::CommitUnverified => "commit-unverified",
            Self::TruncateWithoutConflict => "truncate-without-conflict",
            Self::StaleRead => "stale-read",
            Self::SnapshotWithoutTerm => "snapshot-without-term",
            Self::DirectoryNotSynced => "directory-not-synced",
            Self::DamageAsTornTail => "damage-as-torn-tail",
            Self::ChunkOutOfOrder => "chunk-out-of-order",
            Self::SubmitTwice => "submit-twice",
            Self::FenceUnchecked => "fence-unchecked",
            Self::LeaseByWallClock => "lease-by-wall-clock",
            Self::LostWithoutGrace => "lost-without-grace",
            Self::CompletedAfterCancel => "completed-after-cancel",
            Self::UnstableOrder => "unstable-order",
            Self::HealVotes => "heal-votes",
            Self::HealUnwitnessed => "heal-unwitnessed",
            Self::AtomicInPart => "atomic-in-part",
            Self::QuietIgnored => "quiet-ignored",
            Self::CronStuck => "cron-stuck",
            Self::AfterIgnored => "after-ignored",
            Self::BatchEarly => "batch-early",
            Self::FoundUnasked => "found-unasked",
            Self::BelowLevel => "below-level",
            Self::LevelUnasked => "level-unasked",
            Self::ChangeUncommitted => "change-uncommitted",
            Self::LearnerCounts => "learner-counts",
            Self::OldDiskCounts => "old-disk-counts",
            Self::NonVoterCampaigns => "non-voter-campaigns",
            Self::RestoreFencesFall => "restore-fences-fall",
            Self::OutputCutOff => "output-cut-off",
            Self::NeighbourBlamed => "neighbour-blamed",
            Self::CommandWithoutLease => "command-without-lease",
            Self::RevocationOvertaken => "revocation-overtaken",
            Self::RetrySkipsFailed => "retry-skips-failed",
            Self::RetryStartsEarly => "retry-starts-early",
            Self::CancelFreesAtOnce => "cancel-frees-at-once",
            Self::TimeoutUnenforced => "timeout-unenforced",
            Self::RateRestarts => "rate-restarts",
            Self::GroupSlotFreedEarly => "group-slot-freed-early",
            Self::GroupRateForgotten => "group-rate-forgotten",
            Self::GroupOrderSkipsRetry => "group-order-skips-retry",
            Self::GroupKeepsTurn => "group-keeps-turn",
            Self::BulkStartsJobs => "bulk-starts-jobs",
            Self::BulkInListOrder => "bulk-in-list-order",
            Self::BulkNotifiesEarly => "bulk-notifies-early",
            Self::ExpiryByWallClock => "expiry-by-wall-clock",
            Self::ExpiryIgnoresAdoption => "expiry-ignores-adoption",
            Self::LeaseBeforeCommit => "lease-before-commit",
            Self::LeaseIgnored => "lease-ignored",
            Self::AtMostOnceRequeued => "at-most-once-requeued",
            Self::ElectionIgnoresSyncs => "election-ignores-syncs",
            Self::HeartbeatsQueue => "heartbeats-queue",
            Self::ShortageOfOneStopsAll => "shortage-of-one-stops-all",
            Self::ShortageUnreported => "shortage-unreported",
            Self::DurationsFollowJumps => "durations-follow-jumps",
            Self::TimeStaysAhead => "time-stays-ahead",
            Self::DeviceFreedOnCancel => "device-freed-on-cancel",
            Self::NoReservation => "no-reservation",
            Self::ReservationPinned => "reservation-pinned",
            Self::PlaceIgnoresReservation => "place-ignores-reservation",
            Self::SmallJobsUseTurn => "small-jobs-use-turn",
            Self::StepOverwritten => "step-overwritten",
            Self::RetryDiscardsSteps => "retry-discards-steps",
            Self::StaleAttemptSaves => "stale-attempt-saves",
            Self::CursorRewinds => "cursor-rewinds",
            Self::AssignmentHidesSteps => "assignment-hides-steps",
            Self::StalledLeaderStays => "stalled-leader-stays",
            Self::SlowLinkStalls => "slow-link-stalls",
            Self::StallUnreported => "stall-unreported",
            Self::LinksAssumed => "links-assumed",
            Self::LaggingVoterIgnored => "lagging-voter-ignored",
            Self::StaleStepsReplayed => "stale-steps-replayed",
            Self::LevelJumps => "level-jumps",
            Self::OwnerUnchecked => "owner-unchecked",
            Self::ArrayLimitIgnoresRetry => "array-limit-ignores-retry",
            Self::GroupExceptionIgnored => "group-exception-ignored",
            Self::SignalLosesWakeUp => "signal-loses-wake-up",
            Self::SignalAfterTimeout => "signal-after-timeout",
            Self::CatchUpIgnoresSpace => "catch-up-ignores-space",
            Self::CatchUpKeepsOldFile => "catch-up-keeps-old-file",
            Self::ValueReceivedTwice => "value-received-twice",
            Self::ValueLostBetweenRounds => "value-lost-between-rounds",
            Self::PartialFileTakesRoom => "partial-file-takes-room",
            Self::FollowerFileReleasesLog => "follower-file-releases-log",
            Self::SmallerJobTakesReservation => "smaller-job-takes-reservation",
            Self::DevicesBeforeJobCounts => "devices-before-job-counts",
            Self::ShareIgnoresDevices => "share-ignores-devices",
            Self::EndlessTakeovers => "endless-takeovers",
            Self::LostAttemptWaits => "lost-attempt-waits",
            Self::FailedStepRunsAgain => "failed-step-runs-again",
            Self::HandledTimeoutReopens => "handled-timeout-reopens",
            Self::ParentNeverWakes => "parent-never-wakes",
            Self::ChildSubmittedTwice => "child-submitted-twice",
            Self::ChildOutlivesCall => "child-outlives-call",
            Self::CascadeNeverEnds => "cascade-never-ends",
        }
    }
}

/// The active bug, or 0 for none.
static PLANTED: AtomicU8 = AtomicU8::new(0);

/// The number of calls to [`tosses`].
static TOSSES: AtomicU64 = AtomicU64::new(0);

/// Sets or clears this process's bug.
#[cfg(debug_assertions)]
pub fn plant(bug: Option<Bug>) {
    TOSSES.store(0, Ordering::Relaxed);
    PLANTED.store(bug.map_or(0, |bug| bug as u8), Ordering::Relaxed);
}

/// Returns whether this bug is active. Always `false` without debug assertions.
#[must_use]
pub fn is_planted(bug: Bug) -> bool {
    cfg!(debug_assertions) && PLANTED.load(Ordering::Relaxed) == bug as u8
}

/// Enables the bug that `RAFTQ_BUG` names, if any. The calling test must then fail.
#[cfg(test)]
pub(crate) fn enable_bug_from_env() {
    #[cfg(debug_assertions)]
    if let Ok(name) = std::env::var("RAFTQ_BUG") {
        plant(Bug::ALL.into_iter().find(|bug| bug.name() == name));
    }
}

/// Returns a pseudorandom result if the bug is active. Every single-threaded run gets the same
/// sequence.
#[must_use]
pub fn tosses(bug: Bug) -> bool {
    is_planted(bug)
        && (TOSSES.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 62) == 0
}
