//! Records the history of one round.

use std::collections::BTreeMap;

use crate::sim::history::Record;
use crate::sim::history::job_model::Op;
use crate::sim::history::releases::Release;
use crate::types::{JobId, Millis};

/// Limits the open operations per job, because the checker's cost grows exponentially with their
/// number. Operations with an unknown outcome stay open.
pub const OPEN_MAX: u32 = 5;

/// The jobs and history of this round, shared by clients and workers.
#[derive(Debug, Default)]
pub struct Recorder {
    records: Vec<Record>,
    releases: Vec<Release>,
    /// The last timestamp issued.
    last_us: u64,
    jobs: Vec<JobId>,
    contents: BTreeMap<JobId, u64>,
    open: BTreeMap<JobId, u32>,
    /// Total operations started.
    started: u64,
}

impl Recorder {
    /// Returns a strictly increasing timestamp.
    pub fn moment(&mut self, now_ms: u64) -> u64 {
        self.last_us = (self.last_us + 1).max(now_ms * 1000);
        self.last_us
    }

    /// Adds a job that a client is about to submit.
    pub fn add_job(&mut self, job: JobId, content: u64) {
        if self.contents.insert(job, content).is_none() {
            self.jobs.push(job);
        }
    }

    /// Returns the jobs of this round, in creation order.
    #[must_use]
    pub fn jobs(&self) -> &[JobId] {
        &self.jobs
    }

    #[must_use]
    pub fn content(&self, job: JobId) -> Option<u64> {
        self.contents.get(&job).copied()
    }

    /// Opens an operation on a job, unless too many are open.
    pub fn open(&mut self, job: JobId) -> bool {
        let open = self.open.entry(job).or_default();
        if *open >= OPEN_MAX {
            return false;
        }
        *open += 1;
        self.started += 1;
        true
    }

    /// Closes an operation. The operation must have a known outcome, or definitely have had no
    /// effect.
    pub fn close(&mut self, job: JobId) {
        if let Some(open) = self.open.get_mut(&job) {
            *open = open.saturating_sub(1);
        }
    }

    /// Records an operation. `now_ms` is `None` if the outcome is unknown.
    pub fn write(&mut self, client: u64, job: JobId, invoked_us: u64, now_ms: Option<u64>, op: Op) {
        let returned_us = now_ms.map(|now_ms| self.moment(now_ms));
        self.records.push(Record { client, job, invoked_us, returned_us, op });
    }

    /// Marks a recorded report as a release.
    pub(in crate::sim) fn add_release(&mut self, release: Release) {
        self.releases.push(release);
    }

    pub(in crate::sim) fn take_releases(&mut self) -> Vec<Release> {
        std::mem::take(&mut self.releases)
    }

    #[must_use]
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    #[must_use]
    pub fn begun(&self) -> u64 {
        self.started
    }

    /// Starts a new round, and returns the records of the previous round.
    pub fn clear(&mut self) -> Vec<Record> {
        self.jobs.clear();
        self.contents.clear();
        self.open.clear();
        self.releases.clear();
        std::mem::take(&mut self.records)
    }
}

/// Generates a unique job id.
#[must_use]
pub fn new_id(now_ms: u64, rng: &mut fastrand::Rng) -> JobId {
    JobId::new(Millis(now_ms), rng.u128(..))
}
