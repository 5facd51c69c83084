//! Purges finished jobs during a benchmark. The cluster retains a limited number of results, so the
//! benchmark's jobs would otherwise evict other results.

use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::bench::load::Gate;
use crate::client::blocking::Client;
use crate::types::JobId;
use crate::wire::message::{Code, WAIT_JOBS_MAX};

/// Interval between sweeps. After one interval, the worker has probably reported a finished job.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// This many unpurged jobs start a sweep early. The sweeper checks several times per interval.
const SWEEP_JOBS: usize = 1500;
const CHECKS_PER_SWEEP: u32 = 25;

/// Submits pause while this many started jobs are not purged, however fast the cluster is.
const UNPURGED_MAX: u64 = 4000;

/// Opens a gate as jobs start, unless purging has fallen behind.
#[derive(Debug)]
pub(crate) struct Backpressure {
    pub(crate) gate: Arc<Gate>,
    started: AtomicU64,
    purged: AtomicU64,
}

impl Backpressure {
    pub(crate) fn new(unstarted_max: u64) -> Self {
        let gate = Gate { jobs_max: unstarted_max, begun: 0.into(), done: 0.into() };
        Self { gate: Arc::new(gate), started: 0.into(), purged: 0.into() }
    }

    pub(crate) fn started_count(&self) -> u64 {
        self.started.load(Ordering::SeqCst)
    }

    pub(crate) fn record_job_start(&self) {
        self.count_and_release_capacity(&self.started, 1);
    }

    pub(crate) fn record_purged_jobs(&self, jobs: usize) {
        self.count_and_release_capacity(&self.purged, jobs as u64);
    }

    fn count_and_release_capacity(&self, counter: &AtomicU64, jobs: u64) {
        counter.fetch_add(jobs, Ordering::SeqCst);
        let done = self.started_count().min(self.purged.load(Ordering::SeqCst) + UNPURGED_MAX);
        self.gate.done.fetch_max(done, Ordering::Relaxed);
    }
}

/// Jobs that workers have finished. Clones share the list. The benchmark limits the length of this
/// list.
#[derive(Clone, Debug, Default)]
pub struct Ended(Arc<Mutex<Vec<JobId>>>);

impl Ended {
    pub fn add(&self, id: JobId) {
        self.lock().push(id);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<JobId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The purging thread. Dropping the sweeper runs one last sweep.
#[derive(Debug)]
pub struct Sweeper {
    halt: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Sweeper {
    /// Calls `count` with the number of jobs that each sweep has dealt with.
    pub(crate) fn start(
        client: Client,
        ended: Ended,
        count: impl Fn(usize) + Send + 'static,
    ) -> Result<Self, String> {
        let halt = Arc::new(AtomicBool::new(false));
        let halted = Arc::clone(&halt);
        let run = move || {
            let mut former = Vec::new();
            while !halted.load(Ordering::Relaxed) {
                for _ in 0..CHECKS_PER_SWEEP {
                    thread::sleep(SWEEP_INTERVAL / CHECKS_PER_SWEEP);
                    if former.len() + ended.lock().len() >= SWEEP_JOBS {
                        break;
                    }
                }
                // A longer list would be a bulk operation, which takes many log entries.
                let parts = former.chunks(WAIT_JOBS_MAX);
                let later: Vec<_> =
                    parts.flat_map(|ids| purge_and_return_unfinished(&client, ids)).collect();
                count(former.len() - later.len());
                former = mem::take(&mut *ended.lock());
                former.extend(later);
            }
            former.extend(ended.lock().drain(..));
            purge_and_return_unfinished(&client, &former);
            client.close();
        };
        let thread = thread::Builder::new().name("sweep".into()).spawn(run);
        let thread = thread.map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Self { halt, thread: Some(thread) })
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        self.halt.store(true, Ordering::Relaxed);
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            log::warn!("the purging thread panicked");
        }
    }
}

/// Purges jobs, and returns the jobs that are still unfinished in the cluster. If the purge fails,
/// the benchmark's final cleanup purges the jobs.
fn purge_and_return_unfinished(client: &Client, ids: &[JobId]) -> Vec<JobId> {
    if ids.is_empty() {
        return Vec::new();
    }
    match client.purge(ids) {
        Ok(results) => {
            let open = |code: Code| code != Code::NotFound;
            let results = ids.iter().zip(results);
            let open = results.filter(|(_, it)| it.as_ref().is_err_and(|it| open(it.code)));
            open.map(|(id, _)| *id).collect()
        }
        Err(error) => {
            log::debug!("{} finished jobs will be purged later: {error}", ids.len());
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_is_throttled_until_jobs_are_purged() {
        let pressure = Backpressure::new(1);
        let done = || pressure.gate.done.load(Ordering::Relaxed);
        (0..UNPURGED_MAX + 10).for_each(|_| pressure.record_job_start());
        assert_eq!(done(), UNPURGED_MAX);
        pressure.record_purged_jobs(4);
        assert_eq!(done(), UNPURGED_MAX + 4);
        pressure.record_purged_jobs(100);
        assert_eq!(done(), pressure.started_count());
    }
}
