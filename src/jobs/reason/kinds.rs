//! The table of all reasons: their names, their values, and whether they block a job.

use crate::jobs::job::Status;
use crate::jobs::options::Tags;
use crate::jobs::queue_rules::Rate;
use crate::jobs::reason::Chosen;
use crate::jobs::reason::keys::ReasonKeys;
use crate::types::{Fence, GroupName, JobId, Millis, Tag, WorkerId};

/// Declares [`JobReason`], and its conversions from and to [`ReasonKeys`].
///
/// A row has a variant, its name on the wire, whether it prevents an assignment, and its values.
/// Each value is the key of the same name. A value after `=` replaces a missing key.
///
/// `DetailedExplanation::sentence` writes the sentence of a `computed` reason from its values. The
/// sentence of a `worded` reason needs more of the state, so the node writes it into `text`.
macro_rules! reasons {
    (
        computed {$(
            $(#[$doc:meta])* $computed:ident = $name:literal, blocks: $blocks:literal
            $({ $($key:ident: $type:ty $(= $default:expr)?),* })?
        )*}
        worded {$(
            $(#[$worded_doc:meta])* $worded:ident = $worded_name:literal,
            blocks: $worded_blocks:literal { $($worded_key:ident: $worded_type:ty),* }
        )*}
    ) => {
        /// One reason for a job's state. `wire-spec.md` describes the values, under `WHY_JOB`.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) enum JobReason {
            $($(#[$doc])* $computed $({ $($key: $type),* })?,)*
            $($(#[$worded_doc])* $worded { text: String, $($worded_key: $worded_type),* },)*
            /// A reason of a newer version, or one that lacks a required key.
            Unknown(Box<ReasonKeys>),
        }

        /// A pattern that matches every `worded` reason and binds its sentence, so that a `match`
        /// can stay exhaustive.
        macro_rules! worded_reason {
            ($text:pat) => { $(JobReason::$worded { text: $text, .. })|* };
        }
        pub(crate) use worded_reason;

        impl JobReason {
            /// Returns the name used on the wire and in JSON.
            pub(crate) fn name(&self) -> &str {
                match self {
                    $(Self::$computed { .. } => $name,)*
                    $(Self::$worded { .. } => $worded_name,)*
                    Self::Unknown(keys) => &keys.reason,
                }
            }

            /// Returns whether this reason alone prevents a pending job from being assigned.
            pub(crate) fn blocks_assignment(&self) -> bool {
                match self {
                    Self::Retry { until_ms: None, .. } => false,
                    $(Self::$computed { .. } => $blocks,)*
                    $(Self::$worded { .. } => $worded_blocks,)*
                    Self::Unknown(keys) => [$(($worded_name, $worded_blocks)),*]
                        .contains(&(keys.reason.as_str(), true)),
                }
            }

            /// Returns `None` if the name is unknown or a required key is missing.
            fn try_from_reason_keys(keys: ReasonKeys) -> Option<Self> {
                Some(match keys.reason.as_str() {
                    $($name => Self::$computed $({
                        $($key: FromReasonKey::of(keys.$key $(.or(Some($default)))?)?),*
                    })?,)*
                    $($worded_name => Self::$worded {
                        text: keys.text,
                        $($worded_key: FromReasonKey::of(keys.$worded_key)?),*
                    },)*
                    _ => return None,
                })
            }
        }

        /// The `text` of a `computed` reason stays empty.
        impl From<JobReason> for ReasonKeys {
            fn from(reason: JobReason) -> Self {
                let named = Self { reason: reason.name().into(), ..Self::default() };
                match reason {
                    $(JobReason::$computed $({ $($key),* })? => {
                        Self { $($($key: $key.into(),)*)? ..named }
                    })*
                    $(JobReason::$worded { text, $($worded_key),* } => {
                        Self { text, $($worded_key: $worded_key.into(),)* ..named }
                    })*
                    JobReason::Unknown(keys) => *keys,
                }
            }
        }
    };
}

reasons! {
    computed {
        /// The job's start time is still in the future.
        Delayed = "delayed", blocks: true { until_ms: Millis }
        /// An attempt failed. The job is blocked only until `until_ms`.
        Retry = "retry", blocks: true {
            attempt: u32,
            until_ms: Option<Millis>,
            exit_code: Option<i32>,
            error: String = String::new()
        }
        /// The job is waiting for its prerequisites.
        After = "after", blocks: true {
            job: JobId, status: Option<Status>, worker: Option<WorkerId>, more: u64 = 0
        }
        /// The job is the callback of an unfinished batch.
        Batch = "batch", blocks: true { open: u64, submitted: u64, is_closed: bool = false }
        Paused = "queue_paused", blocks: true { since_ms: Millis }
        /// No live worker accepts this kind of job.
        NoWorker = "no_worker", blocks: true { is_payload: bool }
        /// All live workers that could run the job are quiet or draining.
        Closed = "workers_closed", blocks: true { workers: u64 }
        NoWorkerWithTags = "no_worker_with_tags", blocks: true {
            tags: Tags, missing: Vec<Tag> = Vec::new(), workers: u64
        }
        AtLimit = "queue_at_limit", blocks: true { running: u64, limit: u32 }
        Rate = "queue_rate", blocks: true { until_ms: Millis, rate: Rate }
        /// No worker that could run the job has a free slot.
        Full = "workers_full", blocks: true { workers: u64, running: u64, slots: u64 }
        /// Other jobs of the queue are ahead of this job.
        Behind = "behind", blocks: false {
            priority: u8, ahead: u64, higher: u64, is_more: bool = false
        }
        /// Nothing blocks the job.
        Next = "next", blocks: false
        /// The job fails unless it starts before its TTL expires.
        Expires = "expires", blocks: false { until_ms: Millis }
        /// The job was requeued without losing an attempt.
        Interrupted = "interrupted", blocks: false {
            times: u32, lasted_ms: u64, limit: Option<u32>
        }
        Running = "running", blocks: false {
            worker: WorkerId,
            since_ms: Millis,
            fence: Fence,
            attempt: u32,
            timeout_ms: Option<u64>,
            chosen: Chosen
        }
        Ended = "ended", blocks: false {
            since_ms: Millis,
            attempt: u32,
            worker: Option<WorkerId>,
            exit_code: Option<i32>,
            error: Option<String>
        }
    }
    worded {
        /// The job is in a cycle of pending jobs, or waits for one.
        Deadlock = "deadlock", blocks: true { jobs: Vec<JobId>, more: u64 }
        /// The job's checkpoints are based on stale inputs, so it fails when it is assigned.
        StaleInputs = "stale_inputs", blocks: false {}
        /// A cancelled or expired attempt may still be running.
        AttemptStopping = "attempt_stopping", blocks: true {
            job: JobId, worker: WorkerId, timeout_ms: u64
        }
        /// A retried callback waits until the failed jobs of its batch are retried too.
        BatchFailed = "batch_failed", blocks: true { failed: u64, submitted: u64 }
        /// The job waits for the signal `name`.
        Waiting = "waiting", blocks: true { name: String, until_ms: Millis }
        Sleeping = "sleeping", blocks: true { name: String, until_ms: Millis }
        /// The job waits for its child `job`, which is omitted if the caller may not read it.
        Child = "child", blocks: true { name: String, until_ms: Millis, job: Option<JobId> }
        /// The children of `job` are being cancelled, have yet to stop, or are being retried.
        ChildrenStopping = "children_stopping", blocks: true { job: JobId }
        /// The job, or its array, is a child of `job`.
        Parent = "parent", blocks: false { job: JobId }
        /// Other elements have all the places that the limit of the array `job` allows.
        ArrayAtLimit = "array_at_limit", blocks: true { job: JobId, running: u64, limit: u32 }
        /// The job is an array.
        Array = "array", blocks: false { submitted: u64, running: u64, failed: u64 }
        /// An array's first element with this status. The reasons of a pending element follow.
        Element = "element", blocks: false { job: JobId, status: Status }
        /// Every worker that could run the job reports that it accepts no jobs.
        WorkersStopping = "workers_stopping", blocks: true { workers: u64 }
        KeyInUse = "unique_key_in_use", blocks: true { job: JobId }
        GroupHeld = "group_held", blocks: true {
            group: GroupName, until_ms: Millis, job: Option<JobId>
        }
        GroupOrder = "group_order", blocks: true {
            group: GroupName, ahead: u64, is_more: bool, job: JobId, until_ms: Option<Millis>
        }
        GroupAtLimit = "group_at_limit", blocks: true {
            group: GroupName, running: u64, limit: u32, jobs: Vec<JobId>
        }
        GroupRate = "group_rate", blocks: true { group: GroupName, until_ms: Millis, rate: Rate }
        /// The job's lane is beyond the lanes that its group offers.
        GroupTagLimit = "group_tag_limit", blocks: true {
            group: GroupName, combinations: u64, limit: u32
        }
        /// The job's group or queue reserves its last slot for another job.
        SlotReserved = "slot_reserved", blocks: true { group: Option<GroupName>, job: JobId }
        /// The job may be crashing its workers, and each of them already runs such a job.
        Suspect = "crash_suspect", blocks: true { worker: WorkerId }
        TooLarge = "no_worker_large_enough", blocks: true { workers: u64 }
        /// The workers that could run the job have `--queue` or `--dedicated`.
        NotSelected = "workers_kept_for_others", blocks: true { workers: u64 }
        /// These workers, such as `worker`, cannot confirm the account of the owner `group`.
        OwnerAccount = "owner_account", blocks: true {
            group: GroupName, worker: WorkerId, workers: u64
        }
        ResourcesBusy = "resources_busy", blocks: true { worker: WorkerId, workers: u64 }
        /// The room that the job needs is reserved for a larger job.
        WorkerReserved = "worker_reserved", blocks: true { worker: WorkerId, job: Option<JobId> }
        HasReservation = "has_reservation", blocks: false { worker: WorkerId }
        /// Many jobs of the queue are being changed at once.
        BulkOperation = "bulk_operation", blocks: true {}
        /// The disks have no room for the output that the job may produce.
        DiskFull = "disk_full", blocks: true {}
        /// Running jobs hold the slots that the job needs while they wait for other jobs.
        HoldersWaiting = "holders_waiting", blocks: false { running: u64, jobs: Vec<JobId> }
        /// Owners with less of a resource, or with fewer running jobs, come first.
        FairShare = "fair_share", blocks: false { group: GroupName, running: u64, groups: u64 }
        /// Other groups and queues come first.
        Turn = "turn", blocks: false { groups: u64, queues: u64, is_more: bool }
        /// The running attempt has a long lease.
        Lease = "lease", blocks: false {
            worker: WorkerId, lease_ms: u64, until_ms: Option<Millis>
        }
        /// The running attempt would have a longer lease on a newer worker.
        LeaseUnsupported = "lease_unsupported", blocks: false { worker: WorkerId, lease_ms: u64 }
        /// The attempt's worker is out of contact, and the attempt's lease has not expired.
        OutOfContact = "worker_out_of_contact", blocks: false {
            worker: WorkerId, lease_ms: u64, since_ms: Millis, until_ms: Option<Millis>
        }
    }
}

/// A value of a reason whose key has the type `T`. The key is required unless the value is an
/// `Option`.
trait FromReasonKey<T>: Sized {
    fn of(key: Option<T>) -> Option<Self>;
}

impl<T> FromReasonKey<T> for T {
    fn of(key: Option<T>) -> Option<Self> {
        key
    }
}

impl<T> FromReasonKey<T> for Option<T> {
    fn of(key: Self) -> Option<Self> {
        Some(key)
    }
}

impl From<ReasonKeys> for JobReason {
    fn from(keys: ReasonKeys) -> Self {
        Self::try_from_reason_keys(keys.clone()).unwrap_or_else(|| Self::Unknown(Box::new(keys)))
    }
}

impl JobReason {
    /// Returns the time that the reason refers to, unless its sentence has that time already.
    pub(crate) fn time_to_display(&self) -> Option<Millis> {
        match self {
            Self::Delayed { until_ms }
            | Self::Rate { until_ms, .. }
            | Self::Expires { until_ms } => Some(*until_ms),
            Self::Retry { until_ms, .. } => *until_ms,
            Self::Paused { since_ms }
            | Self::Running { since_ms, .. }
            | Self::Ended { since_ms, .. } => Some(*since_ms),
            Self::After { .. }
            | Self::Batch { .. }
            | Self::NoWorker { .. }
            | Self::Closed { .. }
            | Self::NoWorkerWithTags { .. }
            | Self::AtLimit { .. }
            | Self::Full { .. }
            | Self::Behind { .. }
            | Self::Next
            | Self::Interrupted { .. }
            | worded_reason!(_)
            | Self::Unknown(_) => None,
        }
    }

    /// Returns whether the job cannot start until another job is retried.
    #[cfg(feature = "server")]
    pub(crate) fn awaits_retry_of_other_job(&self) -> bool {
        matches!(
            self,
            Self::After { status: Some(Status::Failed | Status::Cancelled), .. }
                | Self::BatchFailed { .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason_keys(name: &str) -> ReasonKeys {
        ReasonKeys { reason: name.into(), text: "Later.".into(), ..ReasonKeys::default() }
    }

    #[test]
    fn unknown_or_incomplete_reason_round_trips_as_unknown() {
        for name in ["moon_phase", "delayed", "group_held"] {
            let keys = ReasonKeys { workers: Some(3), ..reason_keys(name) };
            let reason = JobReason::from(keys.clone());
            assert_eq!(reason, JobReason::Unknown(Box::new(keys.clone())));
            assert_eq!((reason.name(), reason.blocks_assignment()), (name, name == "group_held"));
            assert_eq!(ReasonKeys::from(reason), keys);
        }
    }

    #[test]
    fn optional_keys_may_be_missing() {
        let (job, text) = (JobId([7; 16]), "Later.".into());
        let with_job = |name| JobReason::from(ReasonKeys { job: Some(job), ..reason_keys(name) });
        assert_eq!(with_job("slot_reserved"), JobReason::SlotReserved { text, group: None, job });
        assert_eq!(
            with_job("after"),
            JobReason::After { job, status: None, worker: None, more: 0 }
        );
    }
}
