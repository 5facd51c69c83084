//! The disk threads, and the non-blocking handle through which the Raft thread uses them.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};

use crate::queue::payload_store::InEntry;
use crate::raft::effects::{Persist, ReadLog};
use crate::raft::message::{Entry, HardState, SnapshotMeta};
use crate::storage::damage::{Damage, DataFile};
use crate::storage::disk::stopwatch::now;
use crate::storage::disk::{Alarm, Directory, Disk, DiskFile, Hears};
use crate::storage::error::{OpenError, is_out_of_space};
use crate::storage::file_watch::{CheckContext, FileChecker, FileWatch};
use crate::storage::identity::{self, Identity, Keeper, Mark};
use crate::storage::log::next_segment::{NextSegment, SegmentPreallocator};
use crate::storage::log::scrub::LogScrubber;
use crate::storage::log::{Gone, Log, Options, Shared, lock, read_entries_tracking_segment};
use crate::storage::recover::{Recovery, open_log, resume};
use crate::storage::snapshot::{SnapshotError, Snapshots, Source};
use crate::tasks::Pool;
use crate::tasks::channel::{self, RecvTimeoutError, TryRecvError};
use crate::types::{DirId, Index, NodeId, Term};

/// The log thread's queue holds one batch and a few release requests. If the queue is full, the
/// request is dropped. The next snapshot triggers a new request.
const LOG_WAITING_MAX: usize = 16;

/// Maximum queued reads of old entries. Beyond this limit, a read gets an empty result and is
/// retried.
const READS_WAITING_MAX: usize = 256;

/// The snapshot thread's queue holds one snapshot, and a few requests to remove old snapshots.
const SNAPSHOTS_WAITING_MAX: usize = 4;

/// An idle log is sealed after this long. Damage to the last batch then looks different from a torn
/// write.
const SEAL_AFTER: Duration = Duration::from_millis(200);

/// How often the log thread checks that the files are still in place.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The log's parked files are removed when the snapshot size falls by more than half. This applies
/// only if the previous snapshot had at least this size.
const TRIM_BYTES_MIN: u64 = 4 << 20;

/// A read of damaged data returns an empty result after this delay. Raft retries the read
/// immediately.
const DAMAGED_READ_PAUSE: Duration = Duration::from_millis(50);

/// The pause between two attempts to write a batch to a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(250);

/// The completion of a disk operation.
#[derive(Debug)]
pub enum Event {
    /// A batch is durable.
    Persisted { seq: u64, sync: Duration },
    LogRead {
        token: u64,
        /// The entries. If they were released, the error holds the first index on disk.
        result: Result<Vec<Entry>, Gone>,
    },
    /// Old segments were released.
    Released { first_index: Index },
    /// A snapshot is durable.
    SnapshotWritten { meta: SnapshotMeta, bytes: u64 },
    /// A write or sync failed, or synced data could not be read. Nothing is retried, and the node
    /// must stop with this message.
    Failed { what: String },
}

/// The state recovered at startup.
#[derive(Debug)]
pub struct Recovered {
    pub dir: DirId,
    pub hard_state: HardState,
    /// The first index on disk, or the next index if the log is empty.
    pub first_index: Index,
    /// The last index on disk. For an empty log, it is the first index minus one.
    pub last_index: Index,
    /// The first index of each run of equal terms.
    pub runs: Vec<(Index, Term)>,
    /// The last entries, at most one window.
    pub tail: Vec<Entry>,
    /// The data of every configuration entry on disk.
    pub configurations: Vec<(Index, Bytes)>,
    /// The commit index, which is only a hint.
    pub commit_index: Index,
    /// Synced data was lost. The node must not vote or count towards a quorum until it is healed.
    pub healing: bool,
}

impl Recovered {
    /// Splits a recovery into the writable log and the state that Raft needs.
    #[must_use]
    pub fn of<D: Disk>(identity: Identity, recovery: Recovery<D>) -> (Ready<D>, Self) {
        let Recovery { log, spare, hard_state, tail, configurations, commit_index } = recovery;
        let shared = log.shared();
        let catalogue = lock(&shared);
        let blocks = &catalogue.blocks;
        let recovered = Self {
            dir: identity.dir,
            hard_state,
            first_index: blocks.first_index(),
            last_index: blocks.last_index(),
            runs: blocks.runs(),
            tail,
            configurations,
            commit_index,
            healing: identity.mark != Mark::Whole,
        };
        drop(catalogue);
        (Ready { log, spare }, recovered)
    }
}

/// A log that was opened and is ready to be written.
#[derive(Debug)]
pub struct Ready<D: Disk> {
    pub log: Log<D>,
    /// The next segment, if it was already prepared.
    pub spare: Option<D::File>,
}

/// An open data directory.
#[derive(Debug)]
pub struct Opened<D: Disk = Directory> {
    pub storage: Storage<D>,
    pub recovered: Recovered,
}

#[derive(Debug, Default)]
pub struct Stats {
    /// Syncs of the log.
    pub syncs: AtomicU64,
    /// Their total duration.
    pub sync_micros: AtomicU64,
    /// Bytes of records written.
    pub written_bytes: AtomicU64,
    /// Bytes of log on disk.
    pub log_bytes: AtomicU64,
}

enum LogTask<D: Disk> {
    Persist(Persist),
    Release {
        up_to: Index,
        /// The queue has shrunk, so the files of released segments are not kept for reuse.
        trims: bool,
    },
    /// Deletes the segments up to an index and all spare files, and closes the sent snapshots if
    /// the flag is set.
    Clean(Index, bool),
    Retire(u64),
    Watch(Box<dyn FileChecker<D>>),
    /// Checks all files, and then responds.
    Check(Sender<()>),
    /// Records the end of the log in the identity, and then responds.
    RecordEnd(Sender<io::Result<()>>),
}

struct Read {
    read: ReadLog,
    /// The node can continue without these entries.
    is_optional: bool,
}

/// The Raft thread's handle. Every method queues a task and returns immediately.
#[derive(Debug)]
pub struct Storage<D: Disk = Directory> {
    log: channel::Sender<LogTask<D>>,
    reads: Sender<Read>,
    images: Sender<SnapshotTask>,
    events: Events,
    snapshots: Snapshots<D>,
    catalogue: Shared<D::File>,
    next_segment: Arc<NextSegment>,
    stats: Arc<Stats>,
    log_first: Index,
    keeper: Keeper<D>,
    /// Set when a snapshot was abandoned for lack of space.
    lacked_space: Arc<AtomicBool>,
}

/// A derived implementation would require the files to be `Clone`.
impl<D: Disk> Clone for Storage<D> {
    fn clone(&self) -> Self {
        Self {
            log: self.log.clone(),
            reads: self.reads.clone(),
            images: self.images.clone(),
            events: self.events.clone(),
            snapshots: self.snapshots.clone(),
            catalogue: Arc::clone(&self.catalogue),
            next_segment: Arc::clone(&self.next_segment),
            stats: Arc::clone(&self.stats),
            log_first: self.log_first,
            keeper: self.keeper.clone(),
            lacked_space: Arc::clone(&self.lacked_space),
        }
    }
}

#[derive(Debug)]
enum SnapshotTask {
    Write(SnapshotMeta, SourceBox),
    /// The log now starts at this index.
    Forget(Index),
    /// See [`Snapshots::keep_only_newest`].
    Clean(bool),
}

/// Gives a source a `Debug` implementation.
struct SourceBox(Source);

impl std::fmt::Debug for SourceBox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Source")
    }
}

/// Opens or creates a data directory, and starts the disk threads. The threads exit when the last
/// clone of the handle is dropped. When the threads exit, they release the directory's lock and
/// close `events`. An error leaves the directory unchanged.
pub fn open(
    path: &Path,
    node: NodeId,
    options: &Options,
    events: Sender<Event>,
) -> Result<Opened, OpenError> {
    let (disk, identity, lock) = identity::enter(path, node)?;
    open_on(disk, identity, Some(lock), options, events)
}

/// Like [`open`], on any disk whose identity is known. `directory_lock` is held as long as a thread
/// may write.
pub fn open_on<D: Disk>(
    disk: D,
    identity: Identity,
    directory_lock: Option<File>,
    options: &Options,
    events: Sender<Event>,
) -> Result<Opened<D>, OpenError> {
    let identity = resume(&disk, identity)?;
    let snapshots = Snapshots::open(&disk).map_err(|error| {
        let path = "a snapshot".into();
        if let SnapshotError::Io(error) = error {
            return OpenError::Io { path, error };
        }
        OpenError::Io { path, error: io::Error::other(error) }
    })?;
    let (recovery, identity) = open_log(&disk, identity, snapshots.reach(), options)?;
    let (ready, recovered) = Recovered::of(identity, recovery);
    let stats = Arc::new(Stats::default());
    stats.log_bytes.store(ready.log.used_bytes(), Ordering::Relaxed);
    let events = Events { channel: events, waker: Arc::default() };
    let failures = events.clone();
    let hears: Arc<Hears> = Arc::new(move |what| failures.send(Event::Failed { what }));
    let alarm = Alarm::to(&hears);
    lock(&ready.log.shared()).alarm = alarm.clone();
    let keeper = Keeper::new(disk.clone(), identity);
    let snapshots = snapshots.with_alarm(alarm).with_keeper(keeper.clone());
    let parts = StorageParts {
        disk,
        salt: identity.salt,
        keeper,
        options: *options,
        spare: ready.spare,
        log: ready.log,
        log_first: recovered.first_index,
        snapshots,
        stats,
    };
    let life = ThreadGuard { lock: Arc::new(directory_lock), _alarm_callback: hears, events };
    let storage = start_storage_threads(parts, &life).map_err(OpenError::io("a disk thread"))?;
    Ok(Opened { storage, recovered })
}

struct StorageParts<D: Disk> {
    disk: D,
    salt: u64,
    keeper: Keeper<D>,
    options: Options,
    spare: Option<D::File>,
    log: Log<D>,
    log_first: Index,
    snapshots: Snapshots<D>,
    stats: Arc<Stats>,
}

/// Held by each disk thread while it runs. The lock is dropped first, so that the directory can be
/// reopened as soon as the event channel closes.
#[derive(Clone)]
struct ThreadGuard {
    lock: Arc<Option<File>>,
    /// Alarms hold only weak references to this callback, so an open file cannot keep the channel
    /// open.
    _alarm_callback: Arc<Hears>,
    events: Events,
}

impl ThreadGuard {
    fn send_event(&self, event: Event) {
        self.events.send(event);
    }
}

/// A panic in a disk thread must stop the node, because the thread's tasks would never complete. If
/// the build aborts on panic, this code is not reached.
impl Drop for ThreadGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.send_event(Event::Failed { what: "a disk thread panicked".into() });
        }
    }
}

fn start_storage_threads<D: Disk>(
    parts: StorageParts<D>,
    life: &ThreadGuard,
) -> io::Result<Storage<D>> {
    let (log, log_tasks) = channel::bounded(LOG_WAITING_MAX);
    let (reads, read_tasks) = bounded(READS_WAITING_MAX);
    let (images, image_tasks) = bounded(SNAPSHOTS_WAITING_MAX);
    let (shared, salt) = (parts.log.shared(), parts.salt);
    let bytes = parts.options.segment_bytes;
    let background = SegmentPreallocator::start(parts.disk, bytes, parts.spare, life.clone())?;
    let next_segment = background.next_segment();
    let writer = LogThread {
        log: parts.log,
        keeper: parts.keeper.clone(),
        background,
        snapshots: images.clone(),
        tasks: log_tasks,
        watch: None,
        check_at: now(),
        stats: Arc::clone(&parts.stats),
        guard: life.clone(),
        blocked: None,
    };
    D::spawn("disk-log", move || writer.run())?;
    let alive = life.clone();
    let catalogue = Arc::clone(&shared);
    D::spawn("disk-read", move || run_read_thread(&shared, salt, &read_tasks, &alive))?;
    let (alive, files) = (life.clone(), parts.snapshots.clone());
    let damage = Arc::clone(lock(&catalogue).alarm.damage());
    let lacked_space = Arc::<AtomicBool>::default();
    let lack = Arc::clone(&lacked_space);
    D::spawn("disk-snapshot", move || {
        run_snapshot_thread(files, &damage, &lack, image_tasks, &alive)
    })?;
    Ok(Storage {
        log,
        reads,
        images,
        events: life.events.clone(),
        snapshots: parts.snapshots,
        catalogue,
        next_segment,
        stats: parts.stats,
        log_first: parts.log_first,
        keeper: parts.keeper,
        lacked_space,
    })
}

/// The channel to the Raft thread.
#[derive(Clone, Debug)]
struct Events {
    channel: Sender<Event>,
    waker: Arc<OnceLock<Waker>>,
}

impl Events {
    /// Sends an event, unless the Raft thread has exited.
    fn send(&self, event: Event) {
        if self.channel.send(event).is_err() {
            log::debug!("the Raft thread has exited");
        }
        self.wake();
    }

    /// Sends an event without blocking, and returns whether there was room.
    fn try_send(&self, event: Event) -> bool {
        let is_sent = self.channel.try_send(event).is_ok();
        self.wake();
        is_sent
    }

    fn wake(&self) {
        if let Some(waker) = self.waker.get() {
            waker.wake_by_ref();
        }
    }
}

impl<D: Disk> Storage<D> {
    /// Returns the directory's identity. Changing the identity blocks on disk I/O.
    #[must_use]
    pub fn keeper(&self) -> Keeper<D> {
        self.keeper.clone()
    }

    /// Writes and syncs a batch, then sends [`Event::Persisted`]. Only one batch may be
    /// outstanding.
    pub fn persist(&self, batch: Persist) {
        let seq = batch.seq;
        if self.log.try_send(LogTask::Persist(batch)).is_err() {
            // The thread has already reported a failure, or more than one batch is outstanding.
            self.report_disk_failure(format!("the log thread did not accept batch {seq}"));
        }
    }

    /// Sets a waker, which is called after each event is sent.
    pub(crate) fn set_waker(&self, waker: Waker) {
        self.events.waker.get_or_init(|| waker);
    }

    /// Reads old entries, then sends [`Event::LogRead`]. If an optional read finds damage, the
    /// segment is reported for repair and the result is empty.
    pub fn read_log(&self, read: ReadLog, is_optional: bool) {
        let sent = self.reads.try_send(Read { read, is_optional });
        if let Err(TrySendError::Full(Read { read, .. })) = sent {
            let event = Event::LogRead { token: read.token, result: Ok(Vec::new()) };
            if !self.events.try_send(event) {
                log::warn!("a log read was dropped, because the queues are full");
            }
        }
    }

    /// Evicts the large payloads of applied entries from memory.
    pub fn keep(&self, payloads: &[InEntry]) {
        lock(&self.catalogue).keep(payloads);
    }

    /// Releases entries that a durable snapshot covers, then sends [`Event::Released`].
    pub fn release(&self, up_to: Index) {
        let trims = matches!(self.snapshots.two_newest_sizes(), [former, newest]
            if former >= TRIM_BYTES_MIN && newest < former / 2);
        let is_idle = self.log.len() < LOG_WAITING_MAX / 2;
        if !is_idle || self.log.try_send(LogTask::Release { up_to, trims }).is_err() {
            log::debug!("the log thread is busy; old segments will be released later");
        }
    }

    /// Deletes the entries up to `up_to` and all spare files, then sends [`Event::Released`].
    pub(crate) fn request_disk_cleanup(&self, up_to: Index, closes_sent_files: bool) {
        // The request is repeated, and must not take the place of a batch.
        let is_idle = self.log.len() < LOG_WAITING_MAX / 2;
        if !is_idle || self.log.try_send(LogTask::Clean(up_to, closes_sent_files)).is_err() {
            log::debug!("the log thread is busy; spare files will be deleted later");
        }
    }

    /// Returns whether a snapshot was abandoned for lack of space since the last call.
    pub(crate) fn take_snapshot_no_space_flag(&self) -> bool {
        self.lacked_space.swap(false, Ordering::Relaxed)
    }

    /// Lets the next release remove a damaged segment, regardless of `log_keep_bytes`.
    pub(crate) fn retire_damaged_segment(&self, number: u64) {
        if self.log.try_send(LogTask::Retire(number)).is_err() {
            log::debug!("the log thread is busy; the repair will be retried");
        }
    }

    pub(crate) fn damage(&self) -> Arc<Damage> {
        Arc::clone(lock(&self.catalogue).alarm.damage())
    }

    /// Returns the room in the current and the next segment. It is exact only for an idle log.
    pub(crate) fn unused_log_bytes(&self) -> u64 {
        let allocated: u64 = lock(&self.catalogue).segments.values().map(|(_, bytes)| bytes).sum();
        allocated.saturating_sub(self.log_bytes()) + self.next_segment.prepared_bytes()
    }

    /// Returns whether the disk was too full for a next segment of the usual size.
    pub(crate) fn is_next_segment_small(&self) -> bool {
        self.next_segment.is_small()
    }

    /// Returns the ranges of entries on disk, each with its size in bytes.
    pub(crate) fn log_sizes(&self) -> Vec<((Index, Index), u64)> {
        lock(&self.catalogue).blocks.sizes()
    }

    pub(crate) fn log_scrubber(&self) -> LogScrubber<D::File> {
        LogScrubber::new(Arc::clone(&self.catalogue), self.keeper.now().salt)
    }

    /// Writes and drops an image on the snapshot thread, and then sends [`Event::SnapshotWritten`].
    pub fn write_snapshot(&self, meta: SnapshotMeta, source: Source) {
        if self.images.try_send(SnapshotTask::Write(meta, SourceBox(source))).is_err() {
            self.report_disk_failure("the snapshot thread did not accept a write request".into());
        }
    }

    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.stats.log_bytes.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn snapshots(&self) -> Snapshots<D> {
        self.snapshots.clone()
    }

    /// Returns the log's first index at startup.
    #[must_use]
    pub fn log_first(&self) -> Index {
        self.log_first
    }

    #[must_use]
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    fn report_disk_failure(&self, what: String) {
        if !self.events.try_send(Event::Failed { what }) {
            log::error!("could not report a disk failure to the Raft thread");
        }
    }
}

impl Storage {
    /// Starts watching for lost files and a full disk. Call this once, before the first batch.
    pub(crate) fn watch_files(&self) {
        self.next_segment.watch_free_space(self.keeper.disk());
        let alarm = lock(&self.catalogue).alarm.clone();
        let watch = FileWatch::new(self.keeper(), self.snapshots(), alarm);
        if self.log.try_send(LogTask::Watch(Box::new(watch))).is_err() {
            self.report_disk_failure("the log thread did not start watching its files".into());
        }
    }

    /// Requests a check of all files. The channel gets a message once every lost file is restored
    /// or reported as damaged. It closes without a message if the check fails.
    pub(crate) fn request_file_check(&self) -> Receiver<()> {
        let (done, checked) = bounded(1);
        if self.log.try_send(LogTask::Check(done)).is_err() {
            log::debug!("the log thread did not accept a check of its files");
        }
        checked
    }

    /// Records the end of the log, so that the next start cannot mistake lost records for a torn
    /// write. Call this method after the last batch.
    pub(crate) fn persist_log_end(&self, timeout: Duration) -> io::Result<()> {
        let (done, recorded) = bounded(1);
        // A rejected task closes the channel.
        let _is_rejected = self.log.try_send(LogTask::RecordEnd(done)).is_err();
        recorded.recv_timeout(timeout).unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}

struct LogThread<D: Disk> {
    log: Log<D>,
    keeper: Keeper<D>,
    background: SegmentPreallocator<D::File>,
    snapshots: Sender<SnapshotTask>,
    tasks: channel::Receiver<LogTask<D>>,
    stats: Arc<Stats>,
    guard: ThreadGuard,
    watch: Option<Box<dyn FileChecker<D>>>,
    check_at: Instant,
    /// A batch that waits for disk space, and when to try it again.
    blocked: Option<(Persist, Instant)>,
}

impl<D: Disk> LogThread<D> {
    fn run(mut self) {
        if let Err(what) = self.run_task_loop() {
            self.guard.send_event(Event::Failed { what });
        }
    }

    /// Runs until the node stops. Segments are released one at a time between batches. Thousands of
    /// segments may be ready, but a batch should wait for at most one release.
    fn run_task_loop(&mut self) -> Result<(), String> {
        let (mut releasing, mut is_trimming) = (None, false);
        // A release that is waiting for a reader. The release resumes with the first task after the
        // reader finishes.
        let mut deferred = None;
        let mut cleaning = None;
        loop {
            self.check_files_if_due()?;
            releasing = releasing.max(deferred.take_if(|_| !self.log.is_oldest_segment_pinned()));
            let task = if let Some((batch, _)) = self.blocked.take_if(|(_, at)| *at <= now()) {
                Some(LogTask::Persist(batch))
            } else if releasing.is_some() || is_trimming || cleaning.is_some() {
                match self.tasks.try_recv() {
                    Ok(task) => Some(task),
                    Err(TryRecvError::Empty) => None,
                    Err(TryRecvError::Disconnected) => return Ok(()),
                }
            } else if let Some((_, retry_at)) = &self.blocked {
                match self.tasks.recv_timeout(retry_at.saturating_duration_since(now())) {
                    Err(RecvTimeoutError::Disconnected) => return Ok(()),
                    received => received.ok(),
                }
            } else {
                match self.recv_task_and_seal_log_if_idle()? {
                    Some(task) => Some(task),
                    None => return Ok(()),
                }
            };
            match task {
                Some(LogTask::Persist(batch)) => {
                    if batch.reset.is_some() {
                        // The snapshot thread may still be writing a snapshot from before the
                        // reset.
                        (releasing, deferred, cleaning) = (None, None, None);
                    }
                    self.persist_or_defer_batch(batch)
                        .map_err(|error| format!("the log cannot be written: {error}"))?;
                }
                Some(LogTask::Release { up_to, trims }) => {
                    releasing = releasing.max(Some(up_to));
                    is_trimming |= trims;
                }
                Some(LogTask::Clean(up_to, closes)) => cleaning = Some((up_to, closes)),
                Some(LogTask::Retire(number)) => {
                    let retired = self
                        .log
                        .stop_writing_damaged_segment(number, &mut self.background)
                        .and_then(|()| self.persist_current_segment_number());
                    retired.map_err(|error| format!("the log cannot be written: {error}"))?;
                }
                Some(LogTask::Watch(watch)) => self.watch = Some(watch),
                Some(LogTask::Check(done)) => {
                    self.check_and_restore_files(true).map_err(file_check_error_message)?;
                    let _caller_is_gone = done.try_send(()).is_err();
                }
                Some(LogTask::RecordEnd(done)) => {
                    let recorded = self.keeper.persist_last_record_seq(self.log.seq);
                    let _caller_is_gone = done.try_send(recorded).is_err();
                }
                None => {}
            }
            if let Some((up_to, closes_sent_files)) = cleaning {
                if !self.release_one_old_log_file(|log| log.delete_oldest_file(up_to))? {
                    cleaning = None;
                    self.finish_segment_release(SnapshotTask::Clean(closes_sent_files));
                }
            } else if let Some(up_to) = releasing
                && !self.release_one_old_log_file(|log| log.release_oldest(up_to))?
            {
                deferred = releasing.take().filter(|_| self.log.is_oldest_segment_pinned());
                self.finish_segment_release(SnapshotTask::Forget(self.log.first_index()));
            } else if is_trimming && releasing.is_none() {
                let removed = self.log.remove_recyclable_file();
                is_trimming =
                    removed.map_err(|error| format!("old log files cannot be removed: {error}"))?;
            }
        }
    }

    /// Waits for a task, and seals the log when idle. `None` once the node has stopped.
    fn recv_task_and_seal_log_if_idle(&mut self) -> Result<Option<LogTask<D>>, String> {
        match self.tasks.recv_timeout(SEAL_AFTER) {
            Ok(task) => return Ok(Some(task)),
            Err(RecvTimeoutError::Disconnected) => return Ok(None),
            Err(RecvTimeoutError::Timeout) => {}
        }
        self.check_files_if_overwritten().map_err(file_check_error_message)?;
        self.log.seal().map_err(|error| format!("the log cannot be sealed: {error}"))?;
        while self.watch.is_some() {
            match self.tasks.recv_timeout(self.check_at.saturating_duration_since(now())) {
                Err(RecvTimeoutError::Timeout) => self.check_files_if_due()?,
                received => return Ok(received.ok()),
            }
        }
        Ok(self.tasks.recv().ok())
    }

    fn check_files_if_due(&mut self) -> Result<(), String> {
        if now() < self.check_at {
            Ok(())
        } else {
            self.check_and_restore_files(false).map_err(file_check_error_message)
        }
    }

    fn check_and_restore_files(&mut self, is_complete: bool) -> io::Result<()> {
        let Self { watch: Some(watch), log, background, guard, .. } = self else { return Ok(()) };
        watch.check(CheckContext {
            log,
            background,
            lock: Option::as_ref(&guard.lock),
            is_complete,
        })?;
        self.check_at = now() + CHECK_INTERVAL;
        Ok(())
    }

    fn finish_segment_release(&mut self, removal: SnapshotTask) {
        // One place in the queue stays free for a snapshot.
        let is_idle = self.snapshots.len() < SNAPSHOTS_WAITING_MAX - 1;
        if !is_idle || self.snapshots.try_send(removal).is_err() {
            log::debug!("the removal of old snapshots is postponed");
        }
        self.background.clear_no_space_error();
        self.guard.send_event(Event::Released { first_index: self.log.first_index() });
    }

    /// Releases one file. Returns whether more may be ready for release.
    fn release_one_old_log_file(
        &mut self,
        step: impl Fn(&mut Log<D>) -> io::Result<bool>,
    ) -> Result<bool, String> {
        let released = step(&mut self.log)
            .map_err(|error| format!("old log files cannot be removed: {error}"))?;
        self.stats.log_bytes.store(self.log.used_bytes(), Ordering::Relaxed);
        Ok(released)
    }

    /// Notices an overwritten segment before the next record hides the gap from the checks.
    fn check_files_if_overwritten(&mut self) -> io::Result<()> {
        match self.watch.is_some() && !self.log.is_last_record_on_disk() {
            true => self.check_and_restore_files(true),
            false => Ok(()),
        }
    }

    /// Ensures that a restart either finds the last record or reports its loss.
    fn persist_current_segment_number(&mut self) -> io::Result<()> {
        if self.watch.as_ref().is_some_and(|watch| !watch.is_attached(&self.log)) {
            self.check_and_restore_files(true)?;
        }
        self.keeper.persist_newest_segment(self.log.segment())
    }

    /// Writes a batch. On a full disk, a running node's batch waits while this thread deletes what
    /// it can. Without a node, no space would be freed, so the write fails.
    fn persist_or_defer_batch(&mut self, batch: Persist) -> io::Result<()> {
        self.check_files_if_overwritten()?;
        let risen = self.keeper.rise(batch.level());
        let cost = match risen.and_then(|()| self.log.append(&batch, &mut self.background)) {
            Err(error) if is_out_of_space(&error) && self.watch.is_some() => {
                self.blocked = Some((batch, now() + FULL_DISK_PAUSE));
                return Ok(());
            }
            appended => appended?,
        };
        self.persist_current_segment_number()?;
        if batch.healed {
            self.keeper.mark(Mark::Whole).map_err(io::Error::other)?;
            log::info!("this node has finished healing");
        }
        let micros = u64::try_from(cost.sync.as_micros()).unwrap_or(u64::MAX);
        self.stats.syncs.fetch_add(1, Ordering::Relaxed);
        self.stats.sync_micros.fetch_add(micros, Ordering::Relaxed);
        self.stats.written_bytes.fetch_add(cost.bytes, Ordering::Relaxed);
        self.stats.log_bytes.store(self.log.used_bytes(), Ordering::Relaxed);
        self.background.record_append(cost.bytes, self.log.filled());
        self.background.request_segment(self.log.segment() + 1, self.log.parked());
        self.guard.send_event(Event::Persisted { seq: batch.seq, sync: cost.sync });
        Ok(())
    }
}

fn file_check_error_message(error: io::Error) -> String {
    format!("the data files cannot be checked or restored: {error}")
}

fn run_read_thread<F: DiskFile>(
    shared: &Shared<F>,
    salt: u64,
    tasks: &Receiver<Read>,
    life: &ThreadGuard,
) {
    for Read { read, is_optional } in tasks {
        let mut segment = None;
        let result = match read_entries_tracking_segment(shared, salt, &read, &mut segment) {
            Ok(result) => result,
            Err(error) => {
                let what = format!("synced entries cannot be read: {error}");
                let alarm = lock(shared).alarm.clone();
                let report =
                    |number| alarm.damage().try_report_for_repair(DataFile::Segment(number), &what);
                if !is_optional || !segment.is_some_and(report) {
                    return life.send_event(Event::Failed { what });
                }
                std::thread::sleep(DAMAGED_READ_PAUSE);
                Ok(Vec::new())
            }
        };
        life.send_event(Event::LogRead { token: read.token, result });
    }
}

/// Background work must not delay the Raft thread. For example, writing an image of millions of
/// jobs takes seconds of CPU time.
const BACKGROUND_NICENESS: i32 = 10;

/// Lowers the priority of this thread only. Linux keeps a niceness for each thread.
pub(crate) fn lower_priority() {
    if let Err(error) = rustix::process::setpriority_process(None, BACKGROUND_NICENESS) {
        log::debug!("cannot lower a background thread's priority: {error}");
    }
}

/// Low-priority threads, for the backups and snapshot installations of a running node.
pub(crate) static BACKGROUND: Pool = Pool::with_spawner("background", |name, serve| {
    let run = move || {
        lower_priority();
        serve();
    };
    std::thread::Builder::new().name(name.into()).spawn(run).map(drop)
});

/// Runs `work` on a new low-priority thread, and waits for it. Fails if the thread cannot be
/// started, or panics.
pub fn in_background<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let working = std::thread::Builder::new().name(name.into()).spawn(|| {
        lower_priority();
        work()
    })?;
    working.join().map_err(|_panic| io::Error::other(format!("the thread {name} panicked")))
}

fn run_snapshot_thread<D: Disk>(
    snapshots: Snapshots<D>,
    damage: &Damage,
    lacked_space: &AtomicBool,
    tasks: Receiver<SnapshotTask>,
    life: &ThreadGuard,
) {
    lower_priority();
    for task in tasks {
        let removed = match task {
            SnapshotTask::Forget(log_first) => snapshots.forget(log_first),
            SnapshotTask::Clean(closes_sent_files) => snapshots.keep_only_newest(closes_sent_files),
            SnapshotTask::Write(meta, source) => {
                let index = meta.index;
                match snapshots.write(&meta, source.0) {
                    Ok(bytes) => {
                        log::info!("wrote a snapshot at {index}: {bytes} bytes");
                        life.send_event(Event::SnapshotWritten { meta, bytes });
                    }
                    Err(error) if error.is_out_of_space() => {
                        log::warn!("the snapshot at {index} is postponed until it fits: {error}");
                        lacked_space.store(true, Ordering::Relaxed);
                    }
                    Err(error)
                        if (error.is_write_abandoned() || error.is_missing())
                            && damage.try_report_abandoned_snapshot() =>
                    {
                        log::warn!(
                            "the snapshot at {index} is postponed until damage is repaired: {error}"
                        );
                    }
                    Err(error) => {
                        let what = format!("a snapshot cannot be written: {error}");
                        return life.send_event(Event::Failed { what });
                    }
                }
                Ok(())
            }
        };
        if let Some(error) = removed.err().filter(|error| !error.is_missing()) {
            let what = format!("an old snapshot cannot be removed: {error}");
            return life.send_event(Event::Failed { what });
        }
    }
}
