//! The thread that scrubs a node's stored data and repairs what is damaged.
//!
//! A running node has its whole state in memory, except for large payloads and outputs. A repair
//! therefore has two steps. It first fetches each unreadable payload or output from a peer, and
//! checks the copy against the hash in the state. It then writes a new snapshot, so the damaged
//! files become obsolete. No file is modified in place.
//!
//! A scrub stops at the first damage, and a restart needs every file. The node therefore reports
//! itself as damaged until a complete scrub has passed after the repair.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use async_std::channel::{self, Sender};
use crossbeam_channel::RecvTimeoutError;

use crate::clock;
use crate::net::bulk::repair::{fetch_payload_or_output, run_damage_reporter};
use crate::net::metrics::storage_status::StorageStatus;
use crate::net::replica_queries;
use crate::net::shared::Ctx;
use crate::node::fatal_errors::spawn_essential_thread;
use crate::queue::job::Job;
use crate::queue::kept_output::StoredPart;
use crate::queue::machine::Machine;
use crate::replica::core::Replica;
use crate::storage::damage::{Damage, DataFile};
use crate::storage::log::scrub::{LogScrubber, evict_data_from_page_cache};
use crate::storage::log::segment_name;
use crate::storage::snapshot::integrity::FetchedPayloads;
use crate::storage::threads::{Storage, lower_priority};
use crate::tasks::{self, block_on};
use crate::types::{JobId, NodeId};

/// Maximum read rate of a scrub, in bytes per second.
const SCRUB_RATE: u64 = 16 << 20;

/// A scrub is followed by a pause of this many times its duration. The minimum pause is
/// [`SCRUB_PAUSE_MIN`].
const SCRUB_PAUSE_FACTOR: u32 = 9;
const SCRUB_PAUSE_MIN: Duration = Duration::from_secs(5);

/// How often a scrub reads the disk instead of the page cache. The cache is then briefly cold.
const UNCACHED_SCRUB_INTERVAL: Duration = Duration::from_secs(3600);

/// Maximum read rate of the search for damaged payloads and of the scrub after a repair, in bytes
/// per second.
const SEARCH_RATE: u64 = 256 << 20;

/// Bytes read between two checks of the rate.
const THROTTLE_BYTES: u64 = 256 << 10;

/// The pause after a failed repair starts at the minimum and doubles up to the maximum.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// A repair fails if one of its steps makes no progress for this long.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a step checks its progress, and how often a pause checks for shutdown.
const STEP_POLL_INTERVAL: Duration = Duration::from_millis(20);
const STOP_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A stopping node gives up a repair after this many consecutive failures, or after this long.
const STOP_FAILURES_MAX: u32 = 2;
const STOP_TIMEOUT: Duration = Duration::from_secs(300);

/// What the repair thread and the Raft thread share.
#[derive(Debug)]
pub(super) struct Repairs {
    storage: Storage,
    damage: Arc<Damage>,
    status: Arc<StorageStatus>,
    /// Wakes the task that reports damage to the leader.
    reporter: Sender<()>,
    wants_snapshot: AtomicBool,
    is_writing_snapshot: AtomicBool,
    /// The failed attempts of the current repair.
    failures: AtomicU32,
}

impl Repairs {
    /// Starts the repair thread, which ends when the node stops. After this call, damage in
    /// `storage` no longer stops the node.
    pub(super) fn start(
        ctx: &Arc<Ctx>,
        storage: &Storage,
        directory: PathBuf,
        status: Arc<StorageStatus>,
    ) -> Result<Arc<Self>, String> {
        let (reporter, found) = channel::bounded(1);
        let repairs = Arc::new(Self {
            storage: storage.clone(),
            damage: storage.damage(),
            status,
            reporter,
            wants_snapshot: AtomicBool::new(false),
            is_writing_snapshot: AtomicBool::new(false),
            failures: AtomicU32::new(0),
        });
        repairs.damage.enable_repair();
        storage.watch_files();
        let repairer = Repairer {
            shared: Arc::clone(&repairs),
            ctx: Arc::clone(ctx),
            directory,
            log: storage.log_scrubber(),
            fetched: None,
        };
        spawn_essential_thread("repair", move || {
            lower_priority();
            repairer.run();
        })?;
        tasks::spawn(run_damage_reporter(Arc::clone(ctx), found));
        Ok(repairs)
    }

    /// Checks the files of a stopping node, and waits for their repair, because the node may hold
    /// the only copy of their data. Returns `false` if damage remains.
    pub(super) fn repair_before_shutdown(&self) -> bool {
        let deadline = clock::monotonic() + STOP_TIMEOUT;
        let checked = self.storage.request_file_check();
        // A hung disk delays the stop by only one timeout.
        let mut check = checked.recv_timeout(STEP_TIMEOUT);
        while check == Err(RecvTimeoutError::Timeout)
            && self.damage.is_restoring()
            && clock::monotonic() < deadline
        {
            check = checked.recv_timeout(STEP_TIMEOUT);
        }
        if check == Err(RecvTimeoutError::Disconnected) {
            log::error!("stopping without a successful check of the data files");
            return false;
        }
        if self.damage.is_damaged() {
            log::warn!("waiting for a repair before stopping");
        }
        while self.damage.is_damaged() || self.damage.is_restoring() {
            let has_failed = self.failures.load(Ordering::Relaxed) >= STOP_FAILURES_MAX;
            if has_failed || clock::monotonic() >= deadline {
                log::error!("stopping with damaged data: run `raftq doctor` before the next start");
                return false;
            }
            thread::sleep(STEP_POLL_INTERVAL);
        }
        true
    }

    /// Records the end of a stopped node's log. A failure loses no data.
    pub(super) fn persist_log_end_at_stop(&self) {
        if let Err(error) = self.storage.persist_log_end(STEP_TIMEOUT) {
            log::warn!("cannot record the end of the log in the identity file: {error}");
        }
    }

    /// Synchronizes the repair state with the replica. It does not block.
    pub(super) fn exchange_state_with_replica<W>(&self, replica: &mut Replica<W>) {
        let mut damaged = self.status.prune_and_list_damaged_peers(clock::ticks());
        let (restored, is_damaged) =
            (self.damage.take_restored_count(), self.damage.is_damaged_or_unverified());
        damaged.extend(is_damaged.then(|| replica.raft().id()));
        replica.set_damaged_nodes(damaged);
        self.status.is_damaged.set(u64::from(is_damaged));
        if is_damaged {
            let _already_woken = self.reporter.try_send(()).is_err();
        }
        self.status.files_damaged.set(self.damage.damaged_files_found_count());
        self.status.files_repaired.add(restored);
        if self.wants_snapshot.load(Ordering::SeqCst) {
            replica.request_snapshot(self.damage.take_abandoned_snapshot_flag());
            self.wants_snapshot.store(false, Ordering::SeqCst);
        }
        self.is_writing_snapshot.store(replica.is_writing_snapshot(), Ordering::Relaxed);
    }
}

/// Limits the rate of a sequence of reads.
struct Throttle {
    bytes_per_second: u64,
    bytes: u64,
    since: Duration,
}

impl Throttle {
    fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, bytes: 0, since: clock::monotonic() }
    }

    /// Counts bytes that were read, and sleeps if they were read too fast.
    fn record_bytes_and_pace(&mut self, bytes: u64) {
        self.bytes += bytes;
        if self.bytes >= THROTTLE_BYTES {
            let due = Duration::from_micros(self.bytes * 1_000_000 / self.bytes_per_second);
            thread::sleep((self.since + due).saturating_sub(clock::monotonic()));
            *self = Self::new(self.bytes_per_second);
        }
    }
}

struct Repairer {
    shared: Arc<Repairs>,
    ctx: Arc<Ctx>,
    directory: PathBuf,
    log: LogScrubber<File>,
    fetched: Option<FetchedPayloads<File>>,
}

impl Repairer {
    fn run(mut self) {
        let mut scrub_at = clock::monotonic() + SCRUB_PAUSE_MIN;
        let mut uncached_at = clock::monotonic() + UNCACHED_SCRUB_INTERVAL;
        while !self.is_stopping() {
            if self.shared.damage.wait_for_damage(
                scrub_at.saturating_sub(clock::monotonic()).min(STOP_POLL_INTERVAL),
            ) {
                self.repair_until_intact();
                scrub_at = clock::monotonic();
                continue;
            }
            let began = clock::monotonic();
            if began >= scrub_at.max(uncached_at) {
                uncached_at = began + UNCACHED_SCRUB_INTERVAL;
                if let Err(error) = evict_data_from_page_cache(&self.directory) {
                    log::warn!("this scrub reads the page cache instead of the disk: {error}");
                }
            }
            if began >= scrub_at && self.scrub_until_damage() {
                self.shared.status.scrubs.raise();
                let now = clock::monotonic();
                scrub_at = now + ((now - began) * SCRUB_PAUSE_FACTOR).max(SCRUB_PAUSE_MIN);
            }
        }
    }

    fn is_stopping(&self) -> bool {
        self.ctx.stop.is_draining()
    }

    /// Verifies all snapshot files and segments. Returns `false` if the scrub was interrupted by
    /// damage.
    fn scrub_until_damage(&self) -> bool {
        let may_continue = || !self.shared.damage.is_damaged() && !self.is_stopping();
        let rate =
            if self.shared.damage.is_damaged_or_unverified() { SEARCH_RATE } else { SCRUB_RATE };
        let mut throttle = Throttle::new(rate);
        let mut is_complete = true;
        let mut progress = |bytes| {
            self.shared.status.scrubbed_bytes.add(bytes);
            throttle.record_bytes_and_pace(bytes);
            may_continue()
        };
        let snapshots = self.shared.storage.snapshots();
        for file in snapshots.all_files().into_iter().rev().take_while(|_| may_continue()) {
            if let Err(error) = snapshots.verify(file.id, &mut progress) {
                log::debug!("a snapshot was not verified: {error}");
                is_complete = false;
            }
        }
        for segment in self.log.segment_numbers().into_iter().take_while(|_| may_continue()) {
            if let Err(error) = self.log.verify_segment(segment, &mut progress) {
                log::warn!("{} was not verified: {error}", segment_name(segment));
                is_complete = false;
            }
        }
        if is_complete && may_continue() {
            self.shared.damage.confirm_intact();
        }
        may_continue()
    }

    /// Retries until no damage is left or the node stops.
    fn repair_until_intact(&mut self) {
        let mut pause = RETRY_PAUSE_MIN;
        while self.shared.damage.is_damaged() && !self.is_stopping() {
            let began = clock::monotonic();
            let Err(why) =
                self.fetch_damaged_payloads().and_then(|()| self.snapshot_and_remove_damaged())
            else {
                continue;
            };
            // Each attempt reads every payload, so pause for at least as long as the attempt took.
            let now = clock::monotonic();
            let retry_at = now + pause.max(now - began);
            log::error!("damaged data is not repaired yet, and the node will retry: {why}");
            self.shared.failures.fetch_add(1, Ordering::Relaxed);
            while clock::monotonic() < retry_at && !self.is_stopping() {
                thread::sleep(retry_at.saturating_sub(clock::monotonic()).min(STOP_POLL_INTERVAL));
            }
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
        self.shared.failures.store(0, Ordering::Relaxed);
        self.fetched = None;
    }

    fn clone_state_machine(&self) -> Result<Machine, String> {
        block_on(replica_queries::look(&self.ctx, |look| look.machine.clone()))
            .map_err(|no| no.message)
    }

    /// Reads every large payload and output, and replaces each unreadable one with a peer's copy.
    fn fetch_damaged_payloads(&mut self) -> Result<(), String> {
        let mut throttle = Throttle::new(SEARCH_RATE);
        let mut unreachable = BTreeSet::new();
        let mut missing: Option<(JobId, StoredPart, u64)> = None;
        let image = self.clone_state_machine()?;
        for (job, part, stored) in image.stored_parts() {
            if self.is_stopping() {
                return Err("the node is stopping".into());
            }
            throttle.record_bytes_and_pace(stored.byte_len() as u64);
            if job.read_payload_or_output(part).is_some() {
                continue;
            }
            // Since the image was taken, the job may have been purged and its segment may have been
            // released.
            let current = self.clone_state_machine()?.job(job.id).cloned();
            let Some(job) = current.filter(|job| job.read_payload_or_output(part).is_none()) else {
                continue;
            };
            if !self.fetch_payload(&job, part, &mut unreachable)? {
                missing.get_or_insert((job.id, part, 0)).2 += 1;
            }
        }
        let Some((first, part, count)) = missing else { return Ok(()) };
        Err(format!(
            "the {} of job {first} is damaged (damaged payloads: {count}), and no reachable node has \
             a copy. Do not restart this node. Start a node that has a copy, or run `raftq cancel` \
             and `raftq dead purge --cancelled` on the job",
            part.as_str()
        ))
    }

    /// Asks one peer after another for a payload. Returns whether any peer had a copy.
    fn fetch_payload(
        &mut self,
        job: &Job,
        part: StoredPart,
        unreachable: &mut BTreeSet<NodeId>,
    ) -> Result<bool, String> {
        let Some(payload) = job.stored_part(part) else { return Ok(true) };
        for (peer, addr) in self.ctx.nodes() {
            if peer == self.ctx.config.node || unreachable.contains(&peer) {
                continue;
            }
            let copy = block_on(fetch_payload_or_output(&self.ctx, peer, &addr, job.id, part))
                .unwrap_or_else(|error| {
                    log::warn!("cannot fetch a payload from node {peer}: {error}");
                    unreachable.insert(peer);
                    None
                });
            let Some(copy) = copy.filter(|copy| job.matches_part_hash(part, copy)) else {
                continue;
            };
            let failed = |error| format!("a fetched payload cannot be written: {error}");
            let fetched = match self.fetched.take() {
                Some(fetched) => fetched,
                None => self
                    .shared
                    .storage
                    .snapshots()
                    .create_fetched_payloads_file()
                    .map_err(failed)?,
            };
            self.fetched
                .insert(fetched)
                .store_copy_and_redirect_reads(payload, &copy)
                .map_err(failed)?;
            self.shared.status.payloads_fetched.raise();
            log::warn!("fetched the damaged {} of job {} from node {peer}", part.as_str(), job.id);
            return Ok(true);
        }
        Ok(false)
    }

    /// Requests a snapshot, and then removes the damaged files that have become obsolete.
    fn snapshot_and_remove_damaged(&self) -> Result<(), String> {
        let Repairs { damage, wants_snapshot, .. } = &*self.shared;
        let mut files = damage.damaged_files();
        self.remove_obsolete_files(&mut files)?;
        if files.is_empty() && !damage.has_abandoned_snapshot() {
            return Ok(());
        }
        for file in &files {
            let DataFile::Segment(segment) = *file else { continue };
            self.shared.storage.retire_damaged_segment(segment);
            self.wait_until("the entries in a damaged segment have not been applied", || {
                let applied = self.ctx.metrics().applied_index.value();
                Ok(self
                    .log
                    .min_snapshot_index_to_release_segment(segment)
                    .is_some_and(|index| index.0 <= applied))
            })?;
        }
        wants_snapshot.store(true, Ordering::SeqCst);
        self.wait_until("no snapshot has replaced the damaged files; is the disk full?", || {
            if wants_snapshot.load(Ordering::SeqCst) {
                return Ok(false);
            }
            if damage.has_abandoned_snapshot() {
                return Err("another damaged payload was found while writing the snapshot".into());
            }
            self.remove_obsolete_files(&mut files)?;
            Ok(files.is_empty())
        })
    }

    /// Removes obsolete files from the disk and from `files`.
    fn remove_obsolete_files(&self, files: &mut BTreeSet<DataFile>) -> Result<(), String> {
        for file in files.clone() {
            let (name, is_gone) = match &file {
                DataFile::Segment(segment) => {
                    (segment_name(*segment), !self.log.has_segment(*segment))
                }
                DataFile::Snapshot(name) => {
                    let discarded = self.shared.storage.snapshots().remove_unless_newest(name);
                    (name.clone(), discarded.map_err(|error| error.to_string())?)
                }
            };
            if is_gone {
                log::warn!("the damage in {name} is repaired, and the file is no longer used");
                self.shared.status.files_repaired.raise();
                self.shared.damage.forget_file(&file);
                files.remove(&file);
            }
        }
        Ok(())
    }

    /// Polls a repair step until it is done. The timeout is suspended while a snapshot is being
    /// written.
    fn wait_until(
        &self,
        failure: &str,
        mut is_done: impl FnMut() -> Result<bool, String>,
    ) -> Result<(), String> {
        let mut progress_at = clock::monotonic();
        while !is_done()? {
            let is_writing = self.shared.is_writing_snapshot.load(Ordering::Relaxed);
            if is_writing && !self.shared.damage.has_abandoned_snapshot() {
                progress_at = clock::monotonic();
            }
            if clock::monotonic() - progress_at > STEP_TIMEOUT || self.is_stopping() {
                return Err(failure.into());
            }
            thread::sleep(STEP_POLL_INTERVAL);
        }
        Ok(())
    }
}
