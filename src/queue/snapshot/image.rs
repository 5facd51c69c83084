//! Encodes the state machine as bounded snapshot records, which [`crate::queue::snapshot::restore`]
//! reads.
//!
//! A record is the MessagePack value `[code, argument]`. The order is: header, queue rules, crons,
//! workers, leases, jobs, purged ids, timed unique keys, pending notifications, tokens,
//! revocations, stopping attempts, draining workers, kept outputs, retained jobs, checkpoints,
//! signals, failures, groups, sweeps, the number of starts, turns, bulk operations, the calendar,
//! offers and grants of resources, the switch for owners, exceptions, declarations, and a trailer
//! with the counts and the digest. Each kind is sorted by key.
//!
//! Indexes, counts and hashes are not written. A restore rebuilds these values with the normal
//! update code, and the digest verifies the result.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize};
use serde_bytes::Bytes;

use crate::jobs::access::TokenId;
use crate::jobs::command::Limits;
use crate::jobs::cron::{LostSlots, NewCron};
use crate::jobs::dependencies::Members;
use crate::jobs::job::Serves;
use crate::jobs::options::{
    Options, Tags, deserialize_strict_options, deserialize_strict_without_arc,
};
use crate::jobs::output_layout::Layout;
use crate::jobs::reason::Chosen;
use crate::jobs::resources::AttemptUsage;
use crate::msgpack::unpack::list;
use crate::msgpack::{PackError, Reader};
use crate::queue::calendar::Calendar;
use crate::queue::constraints::{Constraints, FamilyFlags};
use crate::queue::digest::{Content, Digest};
use crate::queue::index::crons::Cron;
use crate::queue::index::dependencies::Due;
use crate::queue::index::workers::Worker;
use crate::queue::job;
use crate::queue::job::Job;
use crate::queue::job_extra::Extra;
use crate::queue::machine::Machine;
use crate::queue::payload_store::{InRecord, Kept, Pinned, Whole};
use crate::queue::queues::Rules;
use crate::queue::tokens::{Keys, Revocations, Token};
use crate::types::{
    ASSIGNMENTS_PER_ENTRY_MAX, CronName, Fence, Incarnation, Index, JobId, Level, Millis,
    QueueName, UniqueKey, WorkerId,
};

/// The image version of the first level. Each later level adds one.
pub const IMAGE_VERSION: u32 = 5;

pub(in crate::queue) fn image_version_for_level(level: Level) -> u32 {
    IMAGE_VERSION.saturating_add(level.0).saturating_sub(Level::FIRST.0)
}

pub(in crate::queue) fn level_for_image_version(version: u32) -> Result<Level, ImageError> {
    let above = version.checked_sub(IMAGE_VERSION).ok_or(ImageError::Version(version))?;
    let level = Level(above.saturating_add(Level::FIRST.0));
    if level > Level::NEWEST { Err(ImageError::Newer(level)) } else { Ok(level) }
}

/// Maximum length of a record. The limit fits one job with the largest body and output, or a group
/// of smaller jobs. A longer record is rejected without being decoded.
pub const RECORD_BYTES_MAX: usize = 2 << 20;

/// A group of jobs or crons is closed when it reaches this size.
pub(super) const GROUP_BYTES: usize = 64 << 10;

/// Workers per record. Each worker may have a few kilobytes of queue names.
const GROUP_WORKERS: usize = 16;

const GROUP_QUEUES: usize = 256;

const GROUP_IDS: usize = 1024;

const GROUP_KEYS: usize = 1024;

/// Tokens per record. Each token may have a few kilobytes of queue patterns.
const GROUP_TOKENS: usize = 256;

const GROUP_DUE: usize = 1024;

/// Stopping attempts, draining workers, groups, sweeps or turns per record.
const GROUP_ATTEMPTS: usize = 256;

/// The highest index or counter in an image. A fence is 4096 times an index.
pub(in crate::queue) const COUNTER_MAX: u64 = (u64::MAX >> 1) / ASSIGNMENTS_PER_ENTRY_MAX;

pub(in crate::queue) const HEADER: u8 = 0;
pub(in crate::queue) const QUEUES: u8 = 1;
pub(in crate::queue) const CRONS: u8 = 2;
pub(in crate::queue) const WORKERS: u8 = 3;
pub(in crate::queue) const JOBS: u8 = 4;
pub(in crate::queue) const FORGOTTEN: u8 = 5;
pub(in crate::queue) const UNIQUES: u8 = 6;
pub(in crate::queue) const TRAILER: u8 = 7;
/// The record kinds from here on precede the trailer, despite their higher codes.
pub(in crate::queue) const DUE: u8 = 8;
/// A group of tokens, with a flag that says whether tokens are required. The record is omitted if
/// there are no tokens and tokens are not required.
pub(in crate::queue) const KEYS: u8 = 9;
/// All revoked credentials, from [`Level::ACCESS`] on.
pub(in crate::queue) const REVOKED: u8 = 10;
/// Stopping attempts, from [`Level::ORDERING`] on.
pub(in crate::queue) const STOPPING: u8 = 11;
/// The names of draining workers, from [`Level::ORDERING`] on.
pub(in crate::queue) const DRAINING: u8 = 12;
/// The state of each group. This and the following kinds exist from [`Level::GROUPS`] on.
pub(in crate::queue) const GROUPS: u8 = 13;
/// The unfinished sweeps of groups.
pub(in crate::queue) const SWEEPS: u8 = 14;
/// The number of starts, unless it is 0.
pub(in crate::queue) const STARTS: u8 = 15;
pub(in crate::queue) const TURNS: u8 = 16;
/// Kept outputs, from [`Level::RESULTS`] on.
pub(in crate::queue) const OUTPUTS: u8 = 17;
/// Retained jobs as (reader, job), from [`Level::RESULTS`] on.
pub(in crate::queue) const RETAINED: u8 = 18;
/// The records of bulk operations, from [`Level::RESILIENCE`] on.
pub(in crate::queue) const BULK: u8 = 19;
/// The records of leases, from [`Level::RESILIENCE`] on. They precede the jobs.
pub(in crate::queue) const LEASES: u8 = 20;
/// The relation of the two clocks, from [`Level::RESILIENCE`] on, unless it is the default.
pub(in crate::queue) const CALENDAR: u8 = 21;
/// Offers and grants of resources, from [`Level::RESILIENCE`] on, and later also accounts.
pub(in crate::queue) const RESOURCES: u8 = 22;
/// Checkpoints as (job, record), from [`Level::RESILIENCE`] on.
pub(in crate::queue) const CHECKPOINTS: u8 = 23;
/// The waits and signals of jobs, from [`Level::WAITS`] on.
pub(in crate::queue) const SIGNALS: u8 = 24;
/// The switch for owners, if it has ever been on.
pub(in crate::queue) const OWNERS: u8 = 25;
/// The rules that single groups override, from level 11 on.
pub(in crate::queue) const EXCEPTIONS: u8 = 26;
/// One set of shared variables, from [`Level::SHARED_ENV`] on. These records precede the jobs.
pub(in crate::queue) const SHARED_ENV: u8 = 27;
/// Failures of steps as (job, record), from [`Level::SAVED_FAILURES`] on.
pub(in crate::queue) const FAILURES: u8 = 28;
/// The unfinished cascades. This and the following kinds exist from [`Level::CALLS`] on.
pub(in crate::queue) const CASCADES: u8 = 29;
/// What admits calls, unless it is the default.
pub(in crate::queue) const CALL_ADMISSION: u8 = 30;
/// The digests of the children of calls, as (job, name, children).
pub(in crate::queue) const CHILDREN: u8 = 31;
/// Applied declarations as (fingerprint, index).
pub(in crate::queue) const DECLARATIONS: u8 = 32;

/// An invalid image. The partly restored state is dropped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// A record is too long or cannot be decoded.
    #[error("a record of the image cannot be read: {0}")]
    Malformed(String),
    /// Written by a version before the first release.
    #[error("the image has version {0}, but this raftq needs version {IMAGE_VERSION} or later")]
    Version(u32),
    /// Written by a newer version.
    #[error("the image was {}", .0.too_new())]
    Newer(Level),
    /// A record is out of order or repeated.
    #[error("records of the image are out of order: {0}")]
    Order(&'static str),
    /// A record describes an impossible state.
    #[error("the image is inconsistent: {0}")]
    Contradiction(String),
    /// The image is truncated.
    #[error("the image ends before its trailer")]
    Cut,
    /// The restored state differs from the one that was written.
    #[error("the image records the digest {written}, but the restored state has {restored}")]
    Digest { written: Digest, restored: Digest },
}

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct Header {
    pub(in crate::queue) version: u32,
    pub(in crate::queue) applied: Index,
    pub(in crate::queue) now: Millis,
    pub(in crate::queue) limits: Limits,
    pub(in crate::queue) next_sequence: u64,
    pub(in crate::queue) next_ending: u64,
    pub(in crate::queue) dead_dropped: u64,
    pub(in crate::queue) crons_fired: u64,
    pub(in crate::queue) digests: Vec<(Index, Digest)>,
    /// From [`Level::COMMANDS`] on. This field must stay last, because `false` is not serialized.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::queue) starts_clean: bool,
}

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct Trailer {
    pub(in crate::queue) jobs: u64,
    pub(in crate::queue) workers: u64,
    pub(in crate::queue) forgotten: u64,
    pub(in crate::queue) crons: u64,
    pub(in crate::queue) digest: Digest,
}

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct CronRecord {
    pub(in crate::queue) new: Arc<NewCron>,
    pub(in crate::queue) created: Index,
    pub(in crate::queue) created_ms: Millis,
    pub(in crate::queue) paused_ms: Option<Millis>,
    pub(in crate::queue) next_ms: Option<Millis>,
    pub(in crate::queue) last_slot_ms: Option<Millis>,
    pub(in crate::queue) last_job: Option<JobId>,
    pub(in crate::queue) last_error: Option<Arc<str>>,
    pub(in crate::queue) fired: u64,
    pub(in crate::queue) skipped: u64,
    pub(in crate::queue) made_up: u32,
    /// From [`Level::CORRECTIONS`] on. Must stay last, because `None` is not serialized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) additions: Option<(LostSlots, Option<CronName>)>,
}

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct WorkerRecord {
    pub(in crate::queue) id: WorkerId,
    pub(in crate::queue) incarnation: Incarnation,
    pub(in crate::queue) slots: u32,
    pub(in crate::queue) serves: Serves,
    pub(in crate::queue) tags: Tags,
    pub(in crate::queue) state: u8,
    pub(in crate::queue) registered_ms: Millis,
    pub(in crate::queue) since_ms: Millis,
    pub(in crate::queue) last_assigned: Fence,
    pub(in crate::queue) intake: u8,
    /// From [`Level::KEYS`] on. Must stay last, because `None` is not serialized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) owner: Option<TokenId>,
}

/// The position of `body` in a job record.
const BODY_FIELD: usize = 3;

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct JobRecord<'a> {
    pub(in crate::queue) id: JobId,
    #[serde(borrow)]
    pub(in crate::queue) queue: &'a str,
    pub(in crate::queue) kind: u8,
    #[serde(borrow)]
    pub(in crate::queue) body: &'a Bytes,
    pub(in crate::queue) sequence: u64,
    pub(in crate::queue) created_ms: Millis,
    pub(in crate::queue) status: u8,
    pub(in crate::queue) attempt: u32,
    #[serde(borrow)]
    pub(in crate::queue) run: Option<RunRecord<'a>>,
    #[serde(borrow)]
    pub(in crate::queue) ending: Option<EndingRecord<'a>>,
    #[serde(borrow)]
    /// The box keeps a decoded list of small jobs from growing to many times its encoded size.
    pub(in crate::queue) extra: Option<Box<ExtraRecord<'a>>>,
}

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct ExtraRecord<'a> {
    #[serde(deserialize_with = "deserialize_strict_without_arc")]
    pub(in crate::queue) options: Option<Options>,
    pub(in crate::queue) held_ms: Option<Millis>,
    pub(in crate::queue) expires_ms: Option<Millis>,
    pub(in crate::queue) forgiven: u32,
    #[serde(borrow, deserialize_with = "list")]
    pub(in crate::queue) past: Vec<PastRecord<'a>>,
    pub(in crate::queue) put_off: u32,
    /// A tuple, because `Progress` omits an empty note, and an array cannot omit a middle element.
    #[serde(borrow)]
    pub(in crate::queue) progress: Option<(u8, &'a str, Millis)>,
    pub(in crate::queue) waits: u64,
    pub(in crate::queue) members: Option<Members>,
    /// From [`Level::INTERRUPTIONS`] on. The field is omitted if it is 0 and no later field is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) interrupted: Option<u32>,
    /// From [`Level::ORDERING`] on. The field is omitted if it is unset and no later field is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) constraints: Option<Option<Constraints>>,
    /// From [`Level::RESILIENCE`] on. Omitted if it is empty and no later field is set.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "deserialize_list_as_some"
    )]
    pub(in crate::queue) usage: Option<Vec<AttemptUsage>>,
    /// From [`Level::PLACEMENT`] on. The field is omitted if it is unset and no later field is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) has_stale_inputs: Option<bool>,
    /// From [`Level::PLACEMENT`] on. The field is omitted if it is unset and no later field is set.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "deserialize_some_options"
    )]
    pub(in crate::queue) submitted: Option<Option<Arc<Options>>>,
    /// The id of the variables that `options` and `submitted` omit, from [`Level::SHARED_ENV`] on.
    /// The field is omitted if it is unset and no later field is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) shared_env: Option<Option<u64>>,
    /// From [`Level::CHILDREN`] on. The field is omitted if it is unset and no later field is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) children_from: Option<Option<NonZeroU64>>,
    /// From [`Level::CALLS`] on. Must stay last, because `None` is not serialized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) family: Option<FamilyFlags>,
}

fn deserialize_some_options<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Option<Arc<Options>>>, D::Error> {
    deserialize_strict_options(deserializer).map(Some)
}

fn deserialize_list_as_some<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<T>>, D::Error> {
    list(deserializer).map(Some)
}

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct PastRecord<'a> {
    pub(in crate::queue) attempt: u32,
    #[serde(borrow)]
    pub(in crate::queue) worker: Option<&'a str>,
    pub(in crate::queue) fence: Fence,
    pub(in crate::queue) started_ms: Millis,
    pub(in crate::queue) ended_ms: Millis,
    pub(in crate::queue) reported: bool,
    pub(in crate::queue) exit_code: Option<i32>,
    #[serde(borrow)]
    pub(in crate::queue) error: &'a str,
    /// From [`Level::ERROR_SUMMARIES`] on. Must stay last, because `None` is not serialized.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) summary: Option<&'a str>,
}

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct RunRecord<'a> {
    #[serde(borrow)]
    pub(in crate::queue) worker: &'a str,
    pub(in crate::queue) incarnation: Incarnation,
    pub(in crate::queue) fence: Fence,
    pub(in crate::queue) started_ms: Millis,
    pub(in crate::queue) chosen: Chosen,
}

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct EndingRecord<'a> {
    pub(in crate::queue) order: u64,
    pub(in crate::queue) finished_ms: Millis,
    pub(in crate::queue) reported: bool,
    pub(in crate::queue) exit_code: Option<i32>,
    pub(in crate::queue) output_cut: bool,
    #[serde(borrow)]
    pub(in crate::queue) output: &'a Bytes,
    #[serde(borrow)]
    pub(in crate::queue) error: Option<&'a str>,
    /// From [`Level::COMMANDS`] on. Must stay last, because an empty layout is not serialized.
    #[serde(default, skip_serializing_if = "Layout::is_empty")]
    pub(in crate::queue) layout: Layout,
}

#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct ForgottenRecord {
    pub(in crate::queue) id: JobId,
    pub(in crate::queue) content: Content,
    pub(in crate::queue) expires_ms: Millis,
    /// From [`Level::CORRECTIONS`] on. Must stay last, because `None` is not serialized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::queue) status: Option<u8>,
}

/// A pending notification. A notification without a status refers to a finished batch.
#[derive(Serialize, Deserialize)]
pub(in crate::queue) struct DueRecord {
    pub(in crate::queue) order: u64,
    pub(in crate::queue) job: JobId,
    pub(in crate::queue) status: Option<u8>,
    pub(in crate::queue) below: u64,
}

#[derive(Serialize)]
struct UniqueRecord<'a> {
    queue: &'a QueueName,
    key: &'a UniqueKey,
    job: JobId,
    until: Option<Millis>,
}

/// The owned form of `UniqueRecord`, for decoding.
#[derive(Deserialize)]
pub(in crate::queue) struct UniqueIn {
    pub(in crate::queue) queue: QueueName,
    pub(in crate::queue) key: UniqueKey,
    pub(in crate::queue) job: JobId,
    pub(in crate::queue) until: Option<Millis>,
}

/// One encoded record.
#[derive(Clone, Debug)]
pub struct Part {
    pub record: Vec<u8>,
    /// The large payloads in the record. Once the record is on disk, the payloads can be read from
    /// the record.
    pub bodies: Vec<InRecord>,
}

impl Part {
    fn from_record(record: Vec<u8>) -> Self {
        Self { record, bodies: Vec::new() }
    }
}

impl Machine {
    /// Keeps open the files that contain this image's payloads and outputs. Otherwise purging a job
    /// could release a log file that a slow reader still needs.
    #[must_use]
    pub fn pin_payloads(&self) -> Vec<Pinned> {
        if self.stored_bytes() == 0 {
            return Vec::new();
        }
        let mut shelves = BTreeMap::new();
        for shelf in self.stored_parts().filter_map(|(_, _, stored)| stored.payload_file()) {
            shelves.entry(Arc::as_ptr(&shelf).addr()).or_insert(shelf);
        }
        shelves.values().filter_map(|shelf| shelf.pin()).collect()
    }

    /// Iterates over the image's records, each at most [`RECORD_BYTES_MAX`] long. Equal states
    /// produce identical bytes.
    ///
    /// # Panics
    /// If a payload cannot be read. Use [`Machine::parts`] if payloads are on disk.
    pub fn records(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        self.parts().map(|part| part.expect("all payloads are readable").record)
    }

    /// Iterates over the records, each with the locations of its large payloads. Payloads that are
    /// on disk are read. An unreadable payload yields the job's id as an error, and makes the image
    /// unusable.
    pub fn parts(&self) -> impl Iterator<Item = Result<Part, JobId>> + '_ {
        let trailer = self.image_trailer();
        let ruled = self.indexes.queues().iter();
        let mut ruled =
            ruled.filter_map(|(name, it)| Some((name, it.rules.as_deref()?))).peekable();
        let mut crons = self.crons.after(None).peekable();
        let mut workers = self.registry.iter().peekable();
        let shared_envs = self.indexes.shared_envs().iter().map(|it| encode_part(SHARED_ENV, it));
        let mut before_jobs =
            encode_in_chunks(LEASES, self.leases.snapshot_records()).chain(shared_envs);
        let mut jobs = self.jobs.values().peekable();
        let mut forgotten = self.forgotten.iter().peekable();
        let mut uniques = self.uniques.timed().peekable();
        let mut due = self.dependencies.due().peekable();
        let groups = std::iter::from_fn(move || {
            if ruled.peek().is_some() {
                let group = ruled.by_ref().take(GROUP_QUEUES);
                return Some(encode_part(QUEUES, &group.collect::<Vec<(&QueueName, &Rules)>>()));
            }
            if crons.peek().is_some() {
                let mut bytes = 0;
                let group = std::iter::from_fn(|| {
                    let cron = (bytes < GROUP_BYTES).then(|| crons.next()).flatten()?;
                    bytes = bytes.saturating_add(usize::try_from(cron.weight()).unwrap_or(bytes));
                    Some(cron_record(cron))
                });
                return Some(encode_part(CRONS, &group.collect::<Vec<_>>()));
            }
            if workers.peek().is_some() {
                let group = workers.by_ref().take(GROUP_WORKERS);
                return Some(encode_part(
                    WORKERS,
                    &group.map(|it| worker_record(it)).collect::<Vec<_>>(),
                ));
            }
            if let Some(part) = before_jobs.next() {
                return Some(part);
            }
            if jobs.peek().is_some() {
                let mut bytes = 0;
                let group = std::iter::from_fn(|| {
                    let job = (bytes < GROUP_BYTES).then(|| jobs.next()).flatten()?;
                    bytes = bytes.saturating_add(usize::try_from(job.weight()).unwrap_or(bytes));
                    Some(&**job)
                });
                return Some(encode_jobs(&group.collect::<Vec<_>>()));
            }
            if forgotten.peek().is_none() && uniques.peek().is_none() {
                due.peek()?;
                let group = due
                    .by_ref()
                    .take(GROUP_DUE)
                    .map(|(order, due)| notification_record(order, due));
                return Some(encode_part(DUE, &group.collect::<Vec<_>>()));
            }
            if forgotten.peek().is_none() {
                let group = uniques.by_ref().take(GROUP_KEYS).map(|((queue, key), lock)| {
                    UniqueRecord { queue, key, job: lock.job, until: lock.until }
                });
                return Some(encode_part(UNIQUES, &group.collect::<Vec<_>>()));
            }
            let group = forgotten.by_ref().take(GROUP_IDS).map(|(id, it)| ForgottenRecord {
                id,
                content: it.content,
                expires_ms: it.expires_ms,
                status: it.status.map(job::status_code),
            });
            Some(encode_part(FORGOTTEN, &group.collect::<Vec<_>>()))
        });
        let keys = Arc::clone(&self.keys);
        std::iter::once(encode_part(HEADER, &self.image_header()))
            .chain(groups)
            .chain(
                encode_token_records(&keys).into_iter().map(|record| Ok(Part::from_record(record))),
            )
            .chain(encode_in_chunks(STOPPING, self.stopping.iter()))
            .chain(encode_in_chunks(DRAINING, self.draining.iter()))
            .chain(self.encode_output_parts())
            .chain(encode_in_chunks(
                RETAINED,
                self.indexes.retained_results().dependent_input_pairs(),
            ))
            .chain(self.encode_checkpoint_parts())
            .chain(self.encode_signal_parts())
            .chain(self.encode_failure_parts())
            .chain(self.encode_call_parts())
            .chain(self.encode_group_parts())
            .chain(encode_in_chunks(BULK, self.bulk.snapshot_records()))
            .chain(
                (self.calendar != Calendar::default())
                    .then(|| encode_part(CALENDAR, &self.calendar)),
            )
            .chain(encode_in_chunks_of(RESOURCES, GROUP_WORKERS, self.resource_records()))
            .chain(
                keys.was_owner_recording_ever_set()
                    .then(|| encode_part(OWNERS, &keys.is_recording_owners())),
            )
            .chain(encode_in_chunks(EXCEPTIONS, self.group_exception_records()))
            .chain(encode_in_chunks(DECLARATIONS, self.declarations.iter()))
            .chain(std::iter::once_with(move || encode_part(TRAILER, &trailer)))
    }

    fn image_trailer(&self) -> Trailer {
        Trailer {
            jobs: self.jobs.len() as u64,
            workers: self.registry.len(),
            forgotten: self.forgotten.len(),
            crons: self.crons.len() as u64,
            digest: self.digest(),
        }
    }

    fn image_header(&self) -> Header {
        Header {
            version: image_version_for_level(self.level),
            applied: self.applied,
            now: self.now,
            limits: self.limits,
            next_sequence: self.next_sequence,
            next_ending: self.next_finish_order,
            dead_dropped: self.dead_dropped,
            crons_fired: self.crons_fired,
            digests: self.digests(),
            starts_clean: self.starts_clean,
        }
    }

    fn encode_group_parts(&self) -> impl Iterator<Item = Result<Part, JobId>> {
        let starts = self.indexes.ready_lines().total_start_count();
        encode_in_chunks(GROUPS, self.group_records())
            .chain(encode_in_chunks(SWEEPS, self.indexes.groups().rule_update_cursors().iter()))
            .chain((starts > 0).then(|| encode_part(STARTS, &starts)))
            .chain(encode_in_chunks(TURNS, self.round_robin_records()))
    }
}

/// Writes small items in records of [`GROUP_ATTEMPTS`].
fn encode_in_chunks<T: Serialize>(
    code: u8,
    items: impl Iterator<Item = T>,
) -> impl Iterator<Item = Result<Part, JobId>> {
    encode_in_chunks_of(code, GROUP_ATTEMPTS, items)
}

pub(super) fn encode_in_chunks_of<T: Serialize>(
    code: u8,
    count: usize,
    mut items: impl Iterator<Item = T>,
) -> impl Iterator<Item = Result<Part, JobId>> {
    std::iter::from_fn(move || {
        let group: Vec<T> = items.by_ref().take(count).collect();
        (!group.is_empty()).then(|| encode_part(code, &group))
    })
}

/// Encodes the token state, unless it is the default.
fn encode_token_records(keys: &Keys) -> Vec<Vec<u8>> {
    let tokens: Vec<&Token> = keys.iter().collect();
    let groups = tokens.chunks(GROUP_TOKENS);
    let mut records: Vec<_> =
        groups.map(|it| encode_record(KEYS, &(keys.are_required(), it))).collect();
    if tokens.is_empty() && keys.are_required() {
        records.push(encode_record(KEYS, &(true, tokens)));
    }
    let revocations = keys.revocations();
    if *revocations != Revocations::default() {
        records.push(encode_record(REVOKED, &(revocations.is_complete, &revocations.ids)));
    }
    records
}

pub(super) fn encode_record<T: Serialize>(code: u8, argument: &T) -> Vec<u8> {
    let bytes = rmp_serde::to_vec(&(code, argument)).expect("a record fits MessagePack");
    assert!(bytes.len() <= RECORD_BYTES_MAX, "record too long: {} bytes", bytes.len());
    bytes
}

pub(super) fn encode_part<T: Serialize>(code: u8, argument: &T) -> Result<Part, JobId> {
    Ok(Part::from_record(encode_record(code, argument)))
}

/// Encodes a group of jobs, and locates their large payloads in the record.
fn encode_jobs(group: &[&Job]) -> Result<Part, JobId> {
    let whole = group.iter().map(|job| job.whole().ok_or(job.id));
    let bodies: Vec<Whole<'_>> = whole.collect::<Result<_, _>>()?;
    let jobs: Vec<_> = group.iter().zip(&bodies).map(|(job, body)| job_record(job, body)).collect();
    let mut part = Part::from_record(encode_record(JOBS, &jobs));
    if group.iter().any(|job| matches!(job.body, Kept::Stored(_))) {
        let written = body_offsets(&part.record).expect("a newly encoded record is valid");
        part.bodies = (group.iter().zip(written))
            .filter_map(|(job, at)| match &job.body {
                Kept::Here(_) => None,
                Kept::Stored(body) => Some(InRecord { at, body: Arc::clone(body) }),
            })
            .collect();
    }
    Ok(part)
}

/// Returns the offset of each job's body in a record.
fn body_offsets(record: &[u8]) -> Result<Vec<usize>, PackError> {
    let mut reader = Reader::new(record);
    reader.array_head()?;
    reader.unsigned()?;
    let mut bodies = Vec::new();
    for _ in 0..reader.array_head()? {
        let fields = reader.array_head()?;
        (0..BODY_FIELD).try_for_each(|_| reader.skip())?;
        let body = reader.bytes()?;
        bodies.push(record.len() - reader.left() - body.len());
        (BODY_FIELD + 1..fields).try_for_each(|_| reader.skip())?;
    }
    Ok(bodies)
}

fn notification_record(order: u64, due: &Due) -> DueRecord {
    match *due {
        Due::Ended { job, status, below } => {
            DueRecord { order, job, status: Some(job::status_code(status)), below }
        }
        Due::Batch(job) => DueRecord { order, job, status: None, below: 0 },
    }
}

fn cron_record(cron: &Cron) -> CronRecord {
    CronRecord {
        new: Arc::clone(&cron.new),
        created: cron.created,
        created_ms: cron.created_ms,
        paused_ms: cron.paused_ms,
        next_ms: cron.next_ms,
        last_slot_ms: cron.last_slot_ms,
        last_job: cron.last_job,
        last_error: cron.last_error.clone(),
        fired: cron.fired,
        skipped: cron.skipped,
        made_up: cron.made_up,
        additions: cron.lost_slots_and_source_if_set(),
    }
}

fn worker_record(worker: &Worker) -> WorkerRecord {
    WorkerRecord {
        id: worker.id.clone(),
        incarnation: worker.incarnation,
        slots: worker.slots,
        serves: worker.serves.clone(),
        tags: worker.tags.clone(),
        state: worker.state.code(),
        registered_ms: worker.registered_ms,
        since_ms: worker.since_ms,
        last_assigned: worker.last_assigned,
        intake: worker.intake.code(),
        owner: worker.owner,
    }
}

fn job_record<'a>(job: &'a Job, body: &'a [u8]) -> JobRecord<'a> {
    JobRecord {
        id: job.id,
        queue: job.queue.as_str(),
        kind: job.kind.code(),
        body: Bytes::new(body),
        sequence: job.sequence,
        created_ms: job.created_ms,
        status: job::status_code(job.status),
        attempt: job.attempt,
        run: job.run.as_deref().map(|run| RunRecord {
            worker: run.worker.as_str(),
            incarnation: run.incarnation,
            fence: run.fence,
            started_ms: run.started_ms,
            chosen: run.chosen,
        }),
        ending: job.ending.as_deref().map(|ending| EndingRecord {
            order: ending.order,
            finished_ms: ending.finished_ms,
            reported: ending.reported,
            exit_code: ending.exit_code,
            output_cut: ending.output_cut,
            output: Bytes::new(ending.output()),
            layout: ending.layout(),
            error: ending.error.as_deref(),
        }),
        extra: job
            .extra
            .as_deref()
            .filter(|extra| needs_extra_record(extra))
            .map(|extra| Box::new(job_extra_to_record(extra))),
    }
}

/// Returns whether any field is set that [`ExtraRecord`] stores. The others have their own records.
fn needs_extra_record(extra: &Extra) -> bool {
    extra.options.is_some()
        || !Extra {
            output: None,
            retained_for: None,
            checkpoints: None,
            signals: None,
            ..extra.clone()
        }
        .is_empty()
}

fn job_extra_to_record(extra: &Extra) -> ExtraRecord<'_> {
    let past = extra.past.iter().map(|past| PastRecord {
        attempt: past.attempt,
        worker: past.worker.as_ref().map(WorkerId::as_str),
        fence: past.fence,
        started_ms: past.started_ms,
        ended_ms: past.ended_ms,
        reported: past.reported,
        exit_code: past.exit_code,
        error: &past.error,
        summary: past.summary.as_deref(),
    });
    let shared_env = extra.options.as_ref().and_then(|options| Some(options.shared_env()?.id));
    let family = extra.constraints.as_ref().map(|it| it.family);
    let family = family.filter(|it| *it != FamilyFlags::default());
    let children_from = extra.constraints.as_ref().and_then(|it| it.children_from);
    let children_from = Some(children_from).filter(|it| it.is_some() || family.is_some());
    let shared_env = Some(shared_env).filter(|it| it.is_some() || children_from.is_some());
    let submitted = extra.submitted.as_ref().map(|options| Arc::new(options.without_shared_env()));
    let submitted = Some(submitted).filter(|it| it.is_some() || shared_env.is_some());
    let has_stale_inputs = Some(extra.has_stale_inputs).filter(|it| *it || submitted.is_some());
    let usage =
        Some(extra.usage.to_vec()).filter(|it| !it.is_empty() || has_stale_inputs.is_some());
    let constraints = extra.constraints.as_deref().map(|it| Constraints {
        children_from: None,
        family: FamilyFlags::default(),
        ..*it
    });
    let constraints = constraints.filter(|it| *it != Constraints::default());
    let constraints = Some(constraints).filter(|it| it.is_some() || usage.is_some());
    ExtraRecord {
        options: extra.options.as_deref().map(Options::without_shared_env),
        held_ms: extra.held_ms,
        expires_ms: extra.expires_ms,
        forgiven: extra.forgiven,
        past: past.collect(),
        put_off: extra.put_off,
        progress: extra.progress.as_deref().map(|it| (it.percent, it.note.as_str(), it.at_ms)),
        waits: extra.waits,
        members: extra.members.as_deref().copied(),
        interrupted: Some(extra.interrupted).filter(|it| *it > 0 || constraints.is_some()),
        constraints,
        usage,
        has_stale_inputs,
        submitted,
        shared_env,
        children_from,
        family,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_record_struct_is_small() {
        // A group of the smallest jobs, about 60 bytes each, must decode within the memory
        // allowance for lists (see `msgpack::unpack`).
        assert!(size_of::<JobRecord<'_>>() <= 256, "{}", size_of::<JobRecord<'_>>());
    }
}
