//! Reads the output files in the worker's main process, and deletes those that must go.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_std::channel::{self, Receiver, Sender};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::RemoteHandle;

use crate::client::client::{CallOptions, Client};
use crate::collections::CollectExt;
use crate::tasks;
use crate::types::{Fence, JobId, WorkerId};
use crate::wire::message::{Reply, Request};
use crate::wire::output::full::{CHECKED_MAX, Chunk};
use crate::worker::live_output::{Live, Seen};
use crate::worker::output_files::OutputDir;

/// The interval between checks of the disk, while there are files.
const TICK: Duration = Duration::from_secs(1);

/// The janitor asks about purged jobs once in this many ticks.
const PURGE_TICKS: u32 = 3;

/// The guard gets a node's reserve in steps of this size, so that it rarely changes.
const RESERVE_STEP_BYTES: u64 = 16 << 20;

/// The main process's handle of a worker's output files.
#[derive(Clone, Debug)]
pub(crate) struct OutputFiles(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// `None` if the worker keeps no files.
    dir: Option<OutputDir>,
    is_suspended: AtomicBool,
    reserve_bytes: AtomicU64,
    /// Wakes the janitor when the guard has created a file.
    created: (Sender<()>, Receiver<()>),
}

impl OutputFiles {
    pub(crate) fn new(dir: Option<OutputDir>) -> Self {
        Self(Arc::new(Inner {
            dir,
            is_suspended: false.into(),
            reserve_bytes: 0.into(),
            created: channel::bounded(1),
        }))
    }

    /// Keeps no files until [`Self::resume_cleanup`].
    pub(in crate::worker) fn suspend(&self) {
        self.0.is_suspended.store(true, Ordering::SeqCst);
    }

    pub(in crate::worker) fn resume_cleanup(&self) {
        self.0.is_suspended.store(false, Ordering::SeqCst);
        // The directory may have files from an earlier run.
        self.notify_new_file();
    }

    fn is_suspended(&self) -> bool {
        self.0.is_suspended.load(Ordering::SeqCst)
    }

    /// Sets how much free space the node needs.
    pub(crate) fn set_min_free_bytes(&self, bytes: u64) {
        let rounded = bytes.checked_next_multiple_of(RESERVE_STEP_BYTES).unwrap_or(bytes);
        self.0.reserve_bytes.store(rounded, Ordering::Relaxed);
    }

    /// Returns the space that the files must leave free, which is all of it during a suspension.
    /// The guard gets new settings whenever this value changes.
    pub(in crate::worker) fn required_free_disk_bytes(&self) -> u64 {
        if self.is_suspended() { u64::MAX } else { self.0.reserve_bytes.load(Ordering::Relaxed) }
    }

    pub(in crate::worker) fn active_dir(&self) -> Option<OutputDir> {
        let dir = self.0.dir.clone().filter(|_| !self.is_suspended())?;
        Some(OutputDir { reserve_bytes: self.required_free_disk_bytes(), ..dir })
    }

    pub(in crate::worker) fn notify_new_file(&self) {
        let _is_awake = self.0.created.0.try_send(());
    }

    /// Reads the first bytes of an attempt's output that remain at or after `from`. Output that
    /// has no file is in the guard's buffer, which does not record the streams.
    pub(crate) async fn read(
        &self,
        live: &Live,
        (job, fence): (JobId, Fence),
        from: u64,
    ) -> io::Result<Chunk> {
        let read_file = || {
            let dir = self.active_dir();
            tasks::spawn_blocking(move || dir.map_or(Ok(None), |dir| dir.read(job, fence, from)))
        };
        if let Some(found) = read_file().await? {
            return Ok(found);
        }
        let buffered = |from, bytes| Chunk { from, bytes, layout: None };
        match live.look(job, fence, from, Duration::ZERO).await {
            // The guard writes the file first, so the file may have gained the missing bytes.
            Seen::Piece(piece) if piece.from > from => {
                Ok(read_file().await?.unwrap_or_else(|| buffered(piece.from, piece.bytes)))
            }
            Seen::Piece(piece) if piece.from == from => Ok(buffered(from, piece.bytes)),
            Seen::Piece(_) | Seen::Unknown => Ok(buffered(from, Bytes::new())),
            Seen::Nothing | Seen::Busy => Err(io::Error::other("the guard is busy")),
        }
    }
}

/// Deletes the files of purged jobs, and other files if the disk fills, until it is dropped.
#[derive(Debug)]
pub(crate) struct Janitor {
    _task: RemoteHandle<Infallible>,
}

impl Janitor {
    pub(crate) fn start(files: OutputFiles, client: Client, worker: WorkerId) -> Self {
        let (run, task) = run_cleanup_loop(files, client, worker).remote_handle();
        tasks::spawn(run);
        Self { _task: task }
    }
}

async fn run_cleanup_loop(files: OutputFiles, client: Client, worker: WorkerId) -> Infallible {
    let (mut ticks, mut checked) = (0_u32, None);
    loop {
        let is_purging = ticks.is_multiple_of(PURGE_TICKS);
        ticks = ticks.wrapping_add(1);
        let has_files = match files.active_dir() {
            Some(dir) if is_purging => {
                purge_next_page_of_unused_files(dir, &client, &worker, &mut checked).await
            }
            Some(_) => true,
            None => false,
        };
        if !has_files {
            let _is_open = files.0.created.1.recv().await;
        }
        let dir = files.active_dir();
        tasks::spawn_blocking(move || dir.inspect(prune_if_disk_nearly_full)).await;
        tasks::sleep(TICK).await;
    }
}

fn prune_if_disk_nearly_full(dir: &OutputDir) {
    if dir.disk_shortfall_bytes(0).is_ok_and(|bytes| bytes > 0) {
        log::warn!("deleting files in {}: the disk is nearly full", dir.path().display());
        let _is_still_short = dir.delete_files_to_fit(0);
    }
}

/// Checks the next page of attempts after `checked`. Returns whether there are any files.
async fn purge_next_page_of_unused_files(
    dir: OutputDir,
    client: &Client,
    worker: &WorkerId,
    checked: &mut Option<(JobId, Fence)>,
) -> bool {
    let (dir, segments) = tasks::spawn_blocking(move || (dir.clone(), dir.list_segments())).await;
    if segments.is_empty() {
        return false;
    }
    let all = segments.iter().map(|segment| (segment.job, segment.fence)).collect_set();
    let attempts: Vec<_> =
        all.into_iter().filter(|it| Some(*it) > *checked).take(CHECKED_MAX).collect();
    *checked = attempts.last().copied().filter(|_| attempts.len() == CHECKED_MAX);
    let request = Request::CheckOutputFiles { worker: worker.clone(), attempts };
    if let Ok(Reply::UnusedOutputFiles(unused)) =
        client.call(request, CallOptions::timeout(TICK)).await
    {
        let unused = unused.into_iter().collect_set();
        let segments = segments.into_iter().filter(move |it| unused.contains(&(it.job, it.fence)));
        tasks::spawn_blocking(move || segments.for_each(|segment| dir.remove(segment))).await;
    }
    true
}
