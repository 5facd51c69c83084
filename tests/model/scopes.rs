//! The scopes that are searched. They take from seconds to many minutes.

use crate::scope::{Scope, Situation, Start};

/// The minimal scope on which the others are based.
const MINIMAL: Scope = Scope {
    name: "least",
    start: Start::Empty,
    terms: 2,
    entries: 2,
    messages: 2,
    crashes: 0,
    damages: 0,
    duplicates: 0,
    reads: 0,
    changes: 0,
    directions: 0,
    has_learner: false,
    proposes: false,
    heartbeats: false,
    compacts: false,
    pre_votes: false,
    syncs_at_once: false,
    one_by_one: false,
    watches_words: true,
    sights: &[],
};

/// A new cluster with elections, crashes and slow disks.
pub(crate) const BOOTSTRAP: Scope = Scope {
    name: "birth",
    crashes: 1,
    sights: &[Situation::Leader, Situation::Commit, Situation::CommitAfterCrash],
    ..MINIMAL
};

/// The same, with pre-votes sent over the network.
pub(crate) const PRE_VOTES: Scope = Scope {
    name: "pre-votes",
    pre_votes: true,
    syncs_at_once: true,
    sights: &[Situation::Leader, Situation::Commit],
    ..MINIMAL
};

/// A leader change with proposals, heartbeats and duplicated messages.
pub(crate) const CHANGE: Scope = Scope {
    name: "change of leader",
    start: Start::Led,
    entries: 3,
    proposes: true,
    heartbeats: true,
    duplicates: 1,
    syncs_at_once: true,
    sights: &[Situation::TwoLeaders, Situation::CommitOfTwoTerms],
    ..MINIMAL
};

/// A lagging follower installs a snapshot and may crash at any step.
pub(crate) const BEHIND: Scope = Scope {
    name: "snapshot for one behind",
    start: Start::Behind,
    entries: 3,
    crashes: 1,
    proposes: true,
    sights: &[Situation::Install, Situation::CommitAfterInstall, Situation::CommitOfTwoTerms],
    ..MINIMAL
};

/// Nodes compact their logs, crash and vote.
pub(crate) const COMPACTED: Scope = Scope {
    name: "compacted logs",
    start: Start::Led,
    entries: 3,
    crashes: 1,
    proposes: true,
    compacts: true,
    syncs_at_once: true,
    sights: &[Situation::CommitOfTwoTerms, Situation::Install],
    ..MINIMAL
};

/// A leader pauses a follower, resumes it, or chooses a snapshot although it has the log.
pub(crate) const PAUSES: Scope = Scope {
    name: "paused followers",
    start: Start::Led,
    terms: 1,
    directions: 2,
    proposes: true,
    compacts: true,
    syncs_at_once: true,
    sights: &[Situation::CommitWithoutPaused, Situation::InstallInsteadOfLog],
    ..MINIMAL
};

/// Figure 8 of the Raft paper. The old entry is not committed by counting replicas. It is either
/// overwritten or committed with an entry of the leader's term.
pub(crate) const FIGURE_8: Scope = Scope {
    name: "figure 8",
    start: Start::Figure8,
    terms: 4,
    syncs_at_once: true,
    one_by_one: true,
    sights: &[Situation::Danger, Situation::DangerOverwritten, Situation::DangerCommitted],
    ..MINIMAL
};

/// Reads on leaders that may have been deposed.
pub(crate) const READS: Scope = Scope {
    name: "reads",
    start: Start::Led,
    reads: 1,
    syncs_at_once: true,
    sights: &[Situation::ReadAnswered, Situation::TwoLeaders],
    ..MINIMAL
};

/// Any one disk is erased at any time. The healed node never contradicts its earlier messages.
pub(crate) const HEALING: Scope = Scope {
    name: "healing",
    entries: 3,
    damages: 1,
    syncs_at_once: true,
    sights: &[Situation::Healed, Situation::HealedLeads, Situation::CommitOfTwoTerms],
    ..MINIMAL
};

/// One of three voters is removed, with a crash and an election at any moment of it.
pub(crate) const REMOVAL: Scope = Scope {
    name: "removal of a voter",
    start: Start::Led,
    entries: 3,
    changes: 1,
    crashes: 1,
    syncs_at_once: true,
    sights: &[Situation::Changed, Situation::ChangeUndone, Situation::CommitOfTwoTerms],
    ..MINIMAL
};

/// The same while a learner becomes the third voter.
pub(crate) const PROMOTION: Scope = Scope {
    name: "promotion of a learner",
    has_learner: true,
    sights: &[Situation::Changed, Situation::CommitOfTwoTerms],
    ..REMOVAL
};

/// How long a search may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// Takes seconds when unoptimised, and runs with the other tests.
    Small,
    /// A few minutes, optimised, on two cores.
    Middle,
    /// The first four scopes finish in minutes each. They have two terms and one crash, with
    /// immediate syncs (4 messages, or 3 messages and two entries) or delayed syncs (2 messages).
    /// The others have never finished, nor has 3 messages with delayed syncs (8,559,379 states in
    /// 575 s).
    Large,
}

pub(crate) fn scopes(size: Size) -> Vec<Scope> {
    match size {
        Size::Small => vec![
            Scope { terms: 1, entries: 1, ..BOOTSTRAP },
            Scope { terms: 1, entries: 1, ..PRE_VOTES },
            Scope { heartbeats: false, duplicates: 0, entries: 2, ..CHANGE },
            Scope { crashes: 0, syncs_at_once: true, ..BEHIND },
            Scope { terms: 1, entries: 2, sights: &[Situation::CommitAfterCrash], ..COMPACTED },
            Scope {
                terms: 3,
                sights: &[Situation::Danger, Situation::DangerCommitted],
                ..FIGURE_8
            },
            READS,
            Scope { messages: 1, ..PAUSES },
            Scope { messages: 1, ..REMOVAL },
            Scope { messages: 1, ..PROMOTION },
            Scope {
                start: Start::Led,
                terms: 1,
                entries: 2,
                messages: 1,
                heartbeats: true,
                sights: &[Situation::Healed],
                ..HEALING
            },
        ],
        Size::Middle => vec![
            Scope { terms: 1, entries: 1, messages: 4, ..BOOTSTRAP },
            Scope {
                crashes: 0,
                sights: &[Situation::Leader, Situation::CommitOfTwoTerms],
                ..BOOTSTRAP
            },
            Scope { syncs_at_once: true, ..BOOTSTRAP },
            PRE_VOTES,
            Scope { syncs_at_once: true, ..BEHIND },
            Scope {
                terms: 1,
                crashes: 0,
                heartbeats: true,
                sights: &[Situation::Install, Situation::CommitAfterInstall],
                ..BEHIND
            },
            FIGURE_8,
            Scope { messages: 3, ..READS },
            PAUSES,
            Scope { terms: 2, entries: 3, messages: 1, directions: 1, ..PAUSES },
            HEALING,
            REMOVAL,
            PROMOTION,
        ],
        Size::Large => vec![
            Scope { entries: 1, syncs_at_once: true, messages: 4, ..BOOTSTRAP },
            Scope { syncs_at_once: true, messages: 3, ..BOOTSTRAP },
            Scope { entries: 1, ..BOOTSTRAP },
            BOOTSTRAP,
            CHANGE,
            Scope { heartbeats: true, crashes: 0, syncs_at_once: true, ..BEHIND },
            BEHIND,
            COMPACTED,
            Scope { messages: 3, ..FIGURE_8 },
            Scope { messages: 3, reads: 2, crashes: 1, terms: 3, entries: 3, ..READS },
            Scope { start: Start::Led, heartbeats: true, ..HEALING },
            Scope { messages: 4, ..BOOTSTRAP },
        ],
    }
}

/// Parses a scope such as `start=led terms=3 reads`. Defaults come from `MINIMAL`.
pub(crate) fn custom(words: &str) -> Scope {
    let mut scope = Scope { name: "custom", ..MINIMAL };
    for word in words.split_whitespace() {
        let (key, value) = word.split_once('=').unwrap_or((word, "1"));
        let number = || value.parse::<u8>().unwrap_or_else(|_| panic!("{word}: no number"));
        match key {
            "start" => {
                scope.start = match value {
                    "empty" => Start::Empty,
                    "led" => Start::Led,
                    "behind" => Start::Behind,
                    "figure8" => Start::Figure8,
                    _ => panic!("{word}: empty, led, behind or figure8"),
                }
            }
            "terms" => scope.terms = number().into(),
            "entries" => scope.entries = number().into(),
            "messages" => scope.messages = number().into(),
            "crashes" => scope.crashes = number(),
            "damages" => scope.damages = number(),
            "duplicates" => scope.duplicates = number(),
            "changes" => scope.changes = number(),
            "directions" => scope.directions = number(),
            "has_learner" => scope.has_learner = number() > 0,
            "reads" => scope.reads = number(),
            "proposes" => scope.proposes = number() > 0,
            "heartbeats" => scope.heartbeats = number() > 0,
            "compacts" => scope.compacts = number() > 0,
            "pre_votes" => scope.pre_votes = number() > 0,
            "syncs_at_once" => scope.syncs_at_once = number() > 0,
            "one_by_one" => scope.one_by_one = number() > 0,
            "watches_words" => scope.watches_words = number() > 0,
            _ => panic!("{word}: no such limit"),
        }
    }
    scope
}

/// Returns the scope that must detect a seeded bug.
#[cfg(debug_assertions)]
#[expect(clippy::too_many_lines, reason = "one line per bug")]
pub(crate) fn planted(bug: raftq::seeded_bugs::Bug) -> Option<Scope> {
    use raftq::seeded_bugs::Bug;
    // These bugs must be detected by their consequences, not by the premature message.
    let one_term = Scope { terms: 1, watches_words: false, ..MINIMAL };
    let scope = match bug {
        Bug::AckBeforeSync => Scope { start: Start::Led, proposes: true, ..one_term },
        Bug::VoteNotPersisted => Scope { entries: 1, messages: 3, crashes: 1, ..one_term },
        Bug::OldTermCommit => FIGURE_8,
        Bug::CommitUnverified => CHANGE,
        Bug::TruncateWithoutConflict => {
            Scope { terms: 1, messages: 3, one_by_one: true, heartbeats: false, ..CHANGE }
        }
        Bug::ChangeUncommitted => Scope { changes: 2, crashes: 0, ..REMOVAL },
        Bug::StaleRead => READS,
        Bug::SnapshotWithoutTerm => COMPACTED,
        Bug::DirectoryNotSynced
        | Bug::DamageAsTornTail
        | Bug::ChunkOutOfOrder
        | Bug::SubmitTwice
        | Bug::FenceUnchecked
        | Bug::LeaseByWallClock
        | Bug::LostWithoutGrace
        | Bug::CompletedAfterCancel
        | Bug::UnstableOrder
        | Bug::HealVotes
        | Bug::HealUnwitnessed
        | Bug::AtomicInPart
        | Bug::QuietIgnored
        | Bug::CronStuck
        | Bug::RestoreFencesFall
        | Bug::OutputCutOff
        | Bug::NeighbourBlamed
        | Bug::CommandWithoutLease
        | Bug::RetrySkipsFailed
        | Bug::RetryStartsEarly
        | Bug::CancelFreesAtOnce
        | Bug::TimeoutUnenforced
        | Bug::RateRestarts
        | Bug::GroupSlotFreedEarly
        | Bug::GroupRateForgotten
        | Bug::GroupOrderSkipsRetry
        | Bug::GroupKeepsTurn
        | Bug::BulkStartsJobs
        | Bug::BulkInListOrder
        | Bug::BulkNotifiesEarly
        | Bug::ExpiryByWallClock
        | Bug::ExpiryIgnoresAdoption
        | Bug::LeaseBeforeCommit
        | Bug::LeaseIgnored
        | Bug::AtMostOnceRequeued
        | Bug::ElectionIgnoresSyncs
        | Bug::HeartbeatsQueue
        | Bug::ShortageOfOneStopsAll
        | Bug::ShortageUnreported
        | Bug::DurationsFollowJumps
        | Bug::TimeStaysAhead
        | Bug::DeviceFreedOnCancel
        | Bug::NoReservation
        | Bug::ReservationPinned
        | Bug::PlaceIgnoresReservation
        | Bug::SmallJobsUseTurn
        | Bug::StepOverwritten
        | Bug::RetryDiscardsSteps
        | Bug::StaleStepsReplayed
        | Bug::LevelJumps
        | Bug::OwnerUnchecked
        | Bug::ArrayLimitIgnoresRetry
        | Bug::GroupExceptionIgnored
        | Bug::SignalLosesWakeUp
        | Bug::SignalAfterTimeout
        | Bug::CatchUpIgnoresSpace
        | Bug::CatchUpKeepsOldFile
        | Bug::ValueReceivedTwice
        | Bug::ValueLostBetweenRounds
        | Bug::StaleAttemptSaves
        | Bug::CursorRewinds
        | Bug::AssignmentHidesSteps
        | Bug::StalledLeaderStays
        | Bug::SlowLinkStalls
        | Bug::StallUnreported
        | Bug::LinksAssumed
        | Bug::LaggingVoterIgnored
        | Bug::RevocationOvertaken
        | Bug::AfterIgnored
        | Bug::BatchEarly
        | Bug::FoundUnasked
        | Bug::LearnerCounts
        | Bug::OldDiskCounts
        | Bug::NonVoterCampaigns
        | Bug::BelowLevel
        | Bug::PartialFileTakesRoom
        | Bug::FollowerFileReleasesLog
        | Bug::SmallerJobTakesReservation
        | Bug::DevicesBeforeJobCounts
        | Bug::ShareIgnoresDevices
        | Bug::EndlessTakeovers
        | Bug::LostAttemptWaits
        | Bug::FailedStepRunsAgain
        | Bug::HandledTimeoutReopens
        | Bug::ParentNeverWakes
        | Bug::ChildSubmittedTwice
        | Bug::ChildOutlivesCall
        | Bug::CascadeNeverEnds
        | Bug::LevelUnasked => return None,
    };
    Some(Scope { sights: &[], ..scope })
}
