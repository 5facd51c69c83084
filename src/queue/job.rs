//! The state machine's compact representation of a job.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::dependencies::Members;
use crate::jobs::job::attempt::{Attempt, JobDetails};
use crate::jobs::job::error_summary::FailedAttempt;
use crate::jobs::job::{
    AttemptView, Body, ERROR_BYTES_MAX, JobView, NewJob, OUTPUT_BYTES_MAX, Status, Verdict,
};
use crate::jobs::options::{Options, PRIORITY_MAX, Setup};
use crate::jobs::output_layout::Layout;
use crate::jobs::reason::Chosen;
use crate::jobs::resources::Resources;
use crate::queue::digest::{Content, Fold};
use crate::queue::index::groups::GROUP_BYTES;
use crate::queue::index::ready_lines::{Class, Lane, Work};
use crate::queue::index::sorted_map::min_of_options;
use crate::queue::index::unique_keys;
use crate::queue::job_extra::{Extra, Past, options_weight};
use crate::queue::payload_store::{Kept, Whole, stored_bytes};
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Fence, GroupName, Incarnation, JobId, Millis, QueueName, WorkerId};

/// The fixed overhead of a job in all byte limits. It covers the job's record, its map entries and
/// allocator overhead. A test with a million pending jobs measured 273 bytes per job, without the
/// 24 bytes for the order of submission. This value is replicated behaviour, so it is fixed.
pub const JOB_OVERHEAD_BYTES: u64 = 288;

/// The overhead of the last assignment.
pub const RUN_BYTES: u64 = 80;

/// The overhead of an ending, excluding output and error.
pub const ENDING_BYTES: u64 = 144;

/// How to interpret a job's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The words of a command, separated by NUL. Words cannot contain NUL.
    Command,
    Payload,
}

impl Kind {
    /// Returns the code used in digests and images.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Command => 0,
            Self::Payload => 1,
        }
    }

    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        [Self::Command, Self::Payload].into_iter().find(|kind| kind.code() == code)
    }
}

/// A job. Large fields are shared. Changing a job therefore copies only about a hundred bytes, even
/// if an image shares the job.
///
/// - `status` is `Running` if and only if a live worker's `running` map contains the job, keyed by
///   the fence in `run`, or the attempt is detached (see `queue/apply/leases.rs`).
/// - `ending` is set if and only if `status` is final.
/// - `run` is set if the job was ever assigned.
/// - `extra` is set if and only if it is not empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    pub id: JobId,
    /// The name is shared with all jobs of the queue.
    pub queue: QueueName,
    pub body: Kept,
    /// The hash of queue, body and options. The hash distinguishes a repeated submit from a reused
    /// id.
    pub content: Content,
    /// The position in commit order, at most [`SEQUENCE_MAX`]. A requeued job keeps its position.
    pub sequence: u64,
    pub created_ms: Millis,
    /// Starts at 1.
    pub attempt: u32,
    pub status: Status,
    pub kind: Kind,
    /// The last assignment.
    pub run: Option<Arc<Run>>,
    pub ending: Option<Arc<Ending>>,
    /// Fields that most jobs do not need.
    pub extra: Option<Arc<Extra>>,
}

/// The highest sequence number. In [`Job::place`], the higher bits contain the priority.
pub const SEQUENCE_MAX: u64 = (1 << PRIORITY_SHIFT) - 1;

const PRIORITY_SHIFT: u32 = 60;

/// One assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub worker: WorkerId,
    pub incarnation: Incarnation,
    pub fence: Fence,
    pub started_ms: Millis,
    pub chosen: Chosen,
}

/// How a job ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// The position in finish order, which is also the order of purging.
    pub order: u64,
    pub finished_ms: Millis,
    /// Whether the worker reported this result. Only a reported ending can have duplicate reports.
    pub reported: bool,
    /// See [`Verdict::exit_code`].
    pub exit_code: Option<i32>,
    /// See [`Verdict::output_cut`].
    pub output_cut: bool,
    /// [`Verdict::output`] followed by [`Verdict::layout`]. Sharing one buffer means that an empty
    /// layout takes no space.
    pub printed: Box<[u8]>,
    /// The length of the layout at the end of `printed`.
    pub layout_bytes: u16,
    pub error: Option<Box<str>>,
    /// The hash of `printed` and `error`.
    pub content: Content,
}

impl Ending {
    pub(crate) fn as_failed_attempt(&self) -> FailedAttempt<'_> {
        let error = self.error.as_deref().unwrap_or_default();
        FailedAttempt { error, output: self.output(), layout: self.layout() }
    }

    #[must_use]
    pub fn output(&self) -> &[u8] {
        let len = self.printed.len().saturating_sub(usize::from(self.layout_bytes));
        self.printed.get(..len).unwrap_or_default()
    }

    #[must_use]
    pub fn layout(&self) -> Layout {
        Layout::from_bytes(self.printed.get(self.output().len()..).unwrap_or_default())
    }
}

/// Builds [`Ending::printed`] and [`Ending::layout_bytes`], dropping a layout that does not fit.
pub(in crate::queue) fn pack_output(output: &[u8], layout: &Layout) -> (Box<[u8]>, u16) {
    match u16::try_from(layout.as_bytes().len()) {
        Ok(len @ 1..) if layout.fits(output.len()) => {
            ([output, layout.as_bytes()].concat().into(), len)
        }
        Ok(_) | Err(_) => (Box::from(output), 0),
    }
}

/// An ending that has no position or time yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    /// A final status.
    pub status: Status,
    /// See [`Ending::reported`].
    pub reported: bool,
    /// See [`Verdict::exit_code`].
    pub exit_code: Option<i32>,
    /// See [`Ending::printed`].
    pub printed: Box<[u8]>,
    /// See [`Ending::layout_bytes`].
    pub layout_bytes: u16,
    /// See [`Verdict::output_cut`].
    pub output_cut: bool,
    /// At most [`ERROR_BYTES_MAX`].
    pub error: Option<Box<str>>,
}

impl End {
    pub(in crate::queue) fn as_failed_attempt(&self) -> FailedAttempt<'_> {
        let len = self.printed.len().saturating_sub(usize::from(self.layout_bytes));
        let (output, layout) = self.printed.split_at(len);
        let error = self.error.as_deref().unwrap_or_default();
        FailedAttempt { error, output, layout: Layout::from_bytes(layout) }
    }

    /// Converts a worker's report. Oversized fields are truncated here, because the worker is not
    /// trusted to truncate them.
    #[must_use]
    pub fn reported(verdict: &Verdict) -> Self {
        let surplus = verdict.output.len().saturating_sub(OUTPUT_BYTES_MAX);
        let layout = if surplus == 0 { &verdict.layout } else { &verdict.layout.after(surplus) };
        let (printed, layout_bytes) =
            pack_output(verdict.output.get(surplus..).unwrap_or_default(), layout);
        Self {
            status: if verdict.completed { Status::Completed } else { Status::Failed },
            reported: true,
            exit_code: verdict.exit_code,
            printed,
            layout_bytes,
            output_cut: verdict.output_cut || surplus > 0,
            error: verdict
                .error
                .as_deref()
                .map(|error| Box::from(truncate(error, ERROR_BYTES_MAX))),
        }
    }

    /// Creates an ending that the state machine decided, without a worker's report.
    #[must_use]
    pub fn decided(status: Status, reason: &str) -> Self {
        Self {
            status,
            reported: false,
            exit_code: None,
            printed: Box::default(),
            layout_bytes: 0,
            output_cut: false,
            error: Some(Box::from(truncate(reason, ERROR_BYTES_MAX))),
        }
    }

    #[must_use]
    pub fn at(self, order: u64, finished_ms: Millis) -> Ending {
        let content = ending_content(&self.printed, self.error.as_deref());
        Ending {
            order,
            finished_ms,
            reported: self.reported,
            exit_code: self.exit_code,
            output_cut: self.output_cut,
            printed: self.printed,
            layout_bytes: self.layout_bytes,
            error: self.error,
            content,
        }
    }
}

/// Returns the longest prefix of at most `bytes_max` bytes.
pub(in crate::queue) fn truncate(text: &str, bytes_max: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes_max)).unwrap_or(text)
}

#[must_use]
pub fn ending_content(output: &[u8], error: Option<&str>) -> Content {
    let (has_error, error) = (u8::from(error.is_some()), error.unwrap_or_default());
    Content::of(Fold::new(b'e').bytes(output).u8(has_error).bytes(error.as_bytes()))
}

#[must_use]
pub fn job_content(
    queue: &QueueName,
    kind: Kind,
    body: &[u8],
    options: Option<&Options>,
) -> Content {
    let mut fold = Fold::new(b'b');
    fold.bytes(queue.as_str().as_bytes()).u8(kind.code()).bytes(body);
    match options {
        Some(options) if options.has_options_ignored_by_dedup() => {
            // A job that has only annotations is identical to a job without options.
            let identity = options.options_for_dedup().to_bytes();
            if !identity.is_empty() {
                fold.bytes(&identity);
            }
        }
        Some(options) => {
            fold.bytes(&options.to_bytes());
        }
        None => {}
    }
    Content::of(&fold)
}

/// Returns the output without copying it.
fn shared_output_bytes(ending: &Arc<Ending>) -> Bytes {
    struct Output(Arc<Ending>);
    impl AsRef<[u8]> for Output {
        fn as_ref(&self) -> &[u8] {
            self.0.output()
        }
    }
    if ending.printed.is_empty() {
        return Bytes::new();
    }
    Bytes::from_owner(Output(Arc::clone(ending)))
}

/// Converts a body to its stored form. This is lossless, because a valid command has at least one
/// word and no NUL.
#[must_use]
pub fn pack(body: &Body) -> (Kind, Kept) {
    match body {
        Body::Command(words) => {
            (Kind::Command, Kept::Here(Arc::from(words.join("\0").into_bytes())))
        }
        Body::Payload(bytes) => (Kind::Payload, Kept::payload(bytes)),
    }
}

impl Job {
    /// Returns the complete body, and may block on a disk read. Returns `None` if the data on disk
    /// is damaged or the job was purged after this image was taken.
    #[must_use]
    pub fn whole(&self) -> Option<Whole<'_>> {
        self.body.whole(|body| self.matches_body_hash(body))
    }

    /// Returns whether `body` matches the hash of the body that was submitted.
    pub(crate) fn matches_body_hash(&self, body: &[u8]) -> bool {
        job_content(&self.queue, self.kind, body, self.submitted_options()) == self.content
    }

    /// Like [`Job::whole`], but returns the body as it was submitted.
    #[must_use]
    pub fn unpacked(&self) -> Option<Body> {
        self.whole().map(|whole| self.unpack_body(whole))
    }

    /// Unpacks a body. A payload is shared, not copied.
    ///
    /// # Panics
    /// Panics if a command is not UTF-8. Every submitted command is UTF-8.
    fn unpack_body(&self, whole: Whole<'_>) -> Body {
        match self.kind {
            Kind::Command => {
                let words = std::str::from_utf8(&whole).expect("a command is valid UTF-8");
                Body::Command(words.split('\0').map(String::from).collect())
            }
            Kind::Payload => Body::Payload(whole.into_bytes()),
        }
    }

    /// Returns the options that identify the job, unless they are the defaults.
    pub(in crate::queue) fn submitted_options(&self) -> Option<&Options> {
        self.extra.as_ref()?.submitted_options()
    }

    /// Returns the options in force.
    #[must_use]
    pub fn options(&self) -> &Options {
        self.asked().map_or(Options::NONE, |options| options)
    }

    /// Returns the options, unless they are the defaults.
    #[must_use]
    pub fn asked(&self) -> Option<&Arc<Options>> {
        self.extra.as_ref().and_then(|extra| extra.options.as_ref())
    }

    /// Changes `extra`, and drops it if it becomes empty.
    pub fn with_extra(&mut self, change: impl FnOnce(&mut Extra)) {
        let extra = self.extra.get_or_insert_default();
        change(Arc::make_mut(extra));
        if extra.is_empty() {
            self.extra = None;
        }
    }

    /// Returns the job's scheduling class.
    #[must_use]
    pub fn class(&self) -> Class {
        let work = match self.kind {
            Kind::Command => Work::Commands,
            Kind::Payload => Work::Payloads(self.queue.clone()),
        };
        Class { work, tags: self.options().tags.clone() }
    }

    /// Returns the job's ready line, even if the job is not ready yet.
    #[must_use]
    pub fn lane(&self) -> Lane {
        let (queue, is_suspect, size) =
            (self.queue.clone(), self.is_suspect(), self.scheduling_size_class());
        Lane { queue, rank: self.priority_rank(), class: self.class(), is_suspect, size }
    }

    /// See [`Lane::rank`].
    pub(in crate::queue) fn priority_rank(&self) -> u8 {
        PRIORITY_MAX.saturating_sub(self.options().priority)
    }

    #[must_use]
    pub fn group(&self) -> Option<&GroupName> {
        self.asked()?.scheduling_group()
    }

    /// Returns a key that sorts by descending priority, then in commit order.
    #[must_use]
    pub fn place(&self) -> u64 {
        self.first_place() | self.sequence
    }

    /// Returns the first position that a job of this priority can have.
    #[must_use]
    pub fn first_place(&self) -> u64 {
        u64::from(self.priority_rank()) << PRIORITY_SHIFT
    }

    /// Returns whether the job is waiting for a start time or for other jobs. Such a job is in no
    /// ready line.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.extra.is_some() && (self.has_unmet_start_condition() || self.is_held_by_array_limit())
    }

    /// Returns whether anything other than its array's limit holds the job.
    pub(crate) fn has_unmet_start_condition(&self) -> bool {
        let is_held = |extra: &Arc<Extra>| {
            extra.held_ms.is_some()
                || extra.is_tied_up()
                || extra.blocked_until_ms().is_some()
                || extra.awaits_unique_key()
        };
        self.status == Status::Pending && self.extra.as_ref().is_some_and(is_held)
    }

    /// Returns whether the job waits only for a worker, or for its queue's or group's rules.
    pub(in crate::queue) fn is_ready(&self) -> bool {
        self.status == Status::Pending && !self.is_held()
    }

    /// Returns one bit per awaited prerequisite. Returns 0 unless the job is pending.
    #[must_use]
    pub fn waits(&self) -> u64 {
        match &self.extra {
            Some(extra) if self.status == Status::Pending => extra.waits,
            Some(_) | None => 0,
        }
    }

    /// Returns the batch's counts, if this is a callback.
    #[must_use]
    pub fn members(&self) -> Option<&Members> {
        self.extra.as_ref()?.members.as_deref()
    }

    /// Changes the batch's counts, if this is a callback.
    pub fn with_members(&mut self, change: impl FnOnce(&mut Members)) {
        self.with_extra(|extra| {
            if let Some(members) = &mut extra.members {
                change(members);
            }
        });
    }

    /// Returns whether the job is a callback that is still counting its members.
    pub(in crate::queue) fn is_callback_counting_members(&self) -> bool {
        self.members().is_some_and(|it| !it.released || self.constraints().counts_members)
    }

    /// Lets this callback start. If `counts_members` is set, the callback keeps counting its
    /// members to detect later retries.
    pub(in crate::queue) fn release_callback(&mut self, counts_members: bool) {
        self.with_members(|members| members.released = true);
        self.modify_constraints(|it| {
            (it.counts_members, it.awaits_retries) = (counts_members, false)
        });
    }

    /// Returns the callback of the job's batch, and the job's own sequence number. A callback with
    /// a later sequence number is an unrelated job that reuses the id.
    #[must_use]
    pub fn batch(&self) -> Option<(JobId, u64)> {
        self.asked()?.batch.map(|callback| (callback, self.sequence))
    }

    #[must_use]
    pub fn held_ms(&self) -> Option<Millis> {
        self.extra.as_ref().and_then(|extra| extra.held_ms)
    }

    /// Returns the log time at which the job's next timer fires. The timer for a date is separate,
    /// and the TTL starts with that date.
    #[must_use]
    pub fn wakes_ms(&self) -> Option<Millis> {
        let extra = self.extra.as_ref()?;
        let own = match self.status {
            Status::Pending if self.held_until_wall_time().is_some() => extra.blocked_until_ms(),
            Status::Pending => [extra.held_ms, extra.expires_ms, extra.blocked_until_ms()]
                .into_iter()
                .flatten()
                .min(),
            Status::Running | Status::Completed | Status::Failed | Status::Cancelled => None,
        };
        let call = extra.signals.as_ref().filter(|_| !self.status.is_final());
        min_of_options(own, call.and_then(|signals| signals.call_deadline_ms()))
    }

    /// Returns the number of attempts used, including the current or next one.
    #[must_use]
    pub fn attempts_used(&self) -> u32 {
        let free = |extra: &Arc<Extra>| extra.forgiven.saturating_add(extra.put_off);
        self.attempt.saturating_sub(self.extra.as_ref().map_or(0, free))
    }

    #[must_use]
    pub fn fence(&self) -> Option<Fence> {
        self.run.as_ref().map(|run| run.fence)
    }

    /// Returns the current or last worker.
    #[must_use]
    pub fn worker(&self) -> Option<&WorkerId> {
        self.run.as_ref().map(|run| &run.worker)
    }

    /// Returns the worker that ran the attempt with this fence. Returns `None` if the attempt is no
    /// longer recorded.
    #[must_use]
    pub fn worker_under(&self, fence: Fence) -> Option<&WorkerId> {
        let last = self.run.as_ref().filter(|run| run.fence == fence).map(|run| &run.worker);
        let mut past = self.extra.iter().flat_map(|extra| &extra.past);
        last.or_else(|| past.find(|it| it.fence == fence).and_then(|it| it.worker.as_ref()))
    }

    /// Returns the job's size for the byte limits.
    #[must_use]
    pub fn weight(&self) -> u64 {
        let run = self.run.as_ref().map_or(0, |_| RUN_BYTES);
        let ending = self.ending.as_ref().map_or(0, |_| ENDING_BYTES);
        let extra = self.extra.as_ref().map_or(0, |extra| extra.weight());
        JOB_OVERHEAD_BYTES + self.body.len() as u64 + run + ending + extra + self.told_bytes()
    }

    /// Returns the part of the weight that is only on disk.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.body.stored_bytes() + self.kept_output().map_or(0, |it| it.bytes.stored_bytes())
    }

    /// Returns the combined length of output and error.
    #[must_use]
    pub fn told_bytes(&self) -> u64 {
        self.ending.as_ref().map_or(0, |ending| {
            (ending.printed.len() + ending.error.as_ref().map_or(0, |error| error.len())) as u64
        })
    }

    /// Returns the job's view. If `whole` is set, the view includes the body, past attempts and any
    /// kept output, which may require disk reads. If a read fails, the view has no body. Output and
    /// payload are shared, not copied.
    #[must_use]
    pub fn view(&self, whole: bool) -> JobView {
        let view = whole.then(|| self.add_output_to_view(self.view_here(true))).flatten();
        view.map_or_else(|| self.view_here(whole), |view| JobView { body: self.unpacked(), ..view })
    }

    /// Like [`Job::view`], but without the body and the kept output.
    #[must_use]
    pub fn view_here(&self, whole: bool) -> JobView {
        let ending = self.ending.as_deref();
        JobView {
            id: self.id,
            queue: self.queue.clone(),
            status: self.status,
            attempt: self.attempt,
            worker: self.worker().cloned(),
            fence: self.fence(),
            exit_code: ending.and_then(|ending| ending.exit_code),
            output: self.ending.as_ref().map_or_else(Bytes::new, shared_output_bytes),
            output_cut: ending.is_some_and(|ending| ending.output_cut),
            error: ending.and_then(|ending| ending.error.as_deref()).map(String::from),
            created_ms: self.created_ms,
            started_ms: self.run.as_ref().map(|run| run.started_ms),
            finished_ms: ending.map(|ending| ending.finished_ms),
            options: self.asked().map(|options| match options.shared_env() {
                Some(_) => Arc::new(options.with_full_env().into_owned()),
                None => Arc::clone(options),
            }),
            held_ms: self.held_ms().filter(|_| self.status == Status::Pending),
            progress: self.extra.as_ref().and_then(|extra| extra.progress.as_deref().cloned()),
            waits_for: self.waits().count_ones(),
            members: self.members().copied(),
            interrupted: self.extra.as_ref().map_or(0, |extra| extra.interrupted),
            past: self.past_attempt_views(whole),
            preview: None,
            body: None,
            record: None,
            layout: ending.map_or(Layout::NONE, Ending::layout),
        }
    }

    /// Returns whether a past attempt was reported under this fence.
    #[must_use]
    pub fn has_past_report(&self, fence: Fence) -> bool {
        let mut past = self.extra.iter().flat_map(|extra| &extra.past);
        past.any(|past| past.fence == fence && past.reported)
    }

    fn past_attempt_views(&self, whole: bool) -> Vec<AttemptView> {
        let past = self.extra.iter().filter(|_| whole).flat_map(|extra| &extra.past);
        past.map(Past::view).collect()
    }

    /// Builds the attempt for a worker. `clean` means that the cluster starts commands in a clean
    /// environment.
    pub(crate) fn build_attempt_for_worker(
        &self,
        fence: Fence,
        whole: Whole<'_>,
        clean: bool,
        lease_ms: Option<u64>,
        resources: Resources,
    ) -> Attempt {
        let is_hidden = is_planted(Bug::AssignmentHidesSteps) && self.attempt == 1;
        let has_checkpoints = (self.has_checkpoints() || self.has_waits_or_signals()) && !is_hidden;
        let options = self.options();
        let details = match self.asked() {
            Some(_) => {
                JobDetails { resources, ..JobDetails::from_options(options, self.attempts_used()) }
            }
            None => JobDetails::NONE,
        };
        Attempt {
            id: self.id,
            queue: self.queue.clone(),
            attempt: self.attempt,
            fence,
            timeout_ms: options.timeout_ms,
            setup: options.setup_with_full_env().and_then(Setup::for_worker),
            clean: clean && self.kind == Kind::Command,
            details: JobDetails { lease_ms, has_checkpoints, ..details },
            body: self.unpack_body(whole),
        }
    }

    /// Hashes the job, using the stored hashes of its body and output.
    #[must_use]
    pub fn record(&self) -> u128 {
        let mut fold = Fold::new(b'j');
        fold.id(&self.id.0)
            .id(&self.content.0)
            .u64(self.sequence)
            .millis(self.created_ms)
            .u64(u64::from(self.attempt))
            .u8(status_code(self.status));
        match &self.run {
            None => fold.u8(0),
            Some(run) => fold
                .u8(1)
                .bytes(run.worker.as_str().as_bytes())
                .u64(run.incarnation.0)
                .fence(run.fence)
                .millis(run.started_ms)
                .u64(u64::from(run.chosen.running) << 32 | u64::from(run.chosen.slots))
                .u64(u64::from(run.chosen.free_workers)),
        };
        match &self.ending {
            None => fold.u8(0),
            Some(ending) => fold
                .u8(1)
                .u64(ending.order)
                .millis(ending.finished_ms)
                .u8(u8::from(ending.reported))
                .u8(u8::from(ending.output_cut))
                .u8(u8::from(ending.exit_code.is_some()))
                .u64(u64::from(ending.exit_code.unwrap_or_default().cast_unsigned()))
                .id(&ending.content.0),
        };
        if let Some(ending) = self.ending.as_ref().filter(|ending| ending.layout_bytes != 0) {
            fold.u8(b'l').u64(u64::from(ending.layout_bytes));
        }
        if let Some(extra) = &self.extra {
            fold.id(&extra.record().0);
        }
        fold.finish()
    }
}

/// Returns a new job's size for the byte limits.
#[must_use]
pub fn weight(new: &NewJob) -> u64 {
    let key = new.options.as_deref().map_or(0, |it| unique_keys::weight_of_new(&new.queue, it));
    // The job may be the first of its group.
    let group = new.options.as_ref().and_then(|it| it.scheduling_group());
    let group = group.map_or(0, |name| GROUP_BYTES + name.as_str().len() as u64);
    JOB_OVERHEAD_BYTES
        + new.body.len() as u64
        + options_weight(new.options.as_deref())
        + key
        + group
}

/// Returns how many of a new job's bytes are only on disk.
#[must_use]
pub fn stored_bytes_of(new: &NewJob) -> u64 {
    match &new.body {
        Body::Command(_) => 0,
        Body::Payload(payload) => stored_bytes(payload.len()),
    }
}

/// Returns the code used in digests and images.
#[must_use]
pub fn status_code(status: Status) -> u8 {
    match status {
        Status::Pending => 0,
        Status::Running => 1,
        Status::Completed => 2,
        Status::Failed => 3,
        Status::Cancelled => 4,
    }
}

#[must_use]
pub fn status_from_code(code: u8) -> Option<Status> {
    Status::ALL.into_iter().find(|status| status_code(*status) == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate("aé", 2), "a");
        assert_eq!(truncate("aé", 3), "aé");
    }

    #[test]
    fn job_fits_in_a_128_byte_allocation() {
        // With the two `Arc` counters, this is a 128-byte chunk, which matters for a million jobs.
        assert!(size_of::<Job>() <= 112, "{}", size_of::<Job>());
        assert!(size_of::<Ending>() <= 80, "{}", size_of::<Ending>());
    }
}
