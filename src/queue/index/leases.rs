//! The attempts whose leases are longer than 3 s, and the worker processes that support them.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::jobs::access::TokenId;
use crate::jobs::lease::{Lease, ProcessId};
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::suspects::Blame;
use crate::types::{Fence, Index, JobId, Millis, WorkerId};

/// The size of one record for the purposes of the resident limit.
const RECORD_BYTES: u64 = 256;

const FIRST_JOB: JobId = JobId([0; 16]);

/// A running or stopping attempt with a long lease. A job has at most one such attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeasedAttempt {
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
    pub(crate) worker: WorkerId,
    pub(crate) lease_ms: u64,
    pub(crate) detachment: Option<Detachment>,
}

/// Records that the incarnation that held an attempt has ended. The attempt occupies no slot then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Detachment {
    /// The entry that ended the incarnation.
    pub(crate) index: Index,
    pub(crate) at_ms: Millis,
    /// Only this process can adopt the attempt.
    pub(crate) process: ProcessId,
    /// Only this token can report on the attempt. Another one may have taken the worker's name.
    pub(crate) owner: Option<TokenId>,
    /// What the job pays if the attempt is lost.
    pub(crate) blame: Blame,
}

impl LeasedAttempt {
    fn digest_hash(&self) -> u128 {
        let mut fold = Fold::new(b'L');
        fold.id(&self.job.0).fence(self.fence).bytes(self.worker.as_str().as_bytes());
        fold.u64(self.lease_ms);
        if let Some(Detachment { index, at_ms, process, owner, blame }) = &self.detachment {
            fold.index(*index).millis(*at_ms).id(&process.0).u8(match blame {
                Blame::Charged => 0,
                Blame::Spared => 1,
                Blame::Unclear => 2,
                Blame::Prefetched => 3,
            });
            fold.bytes(owner.as_ref().map_or("", TokenId::as_str).as_bytes());
        }
        fold.finish()
    }
}

/// One item of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::queue) enum LeaseRecord {
    Default(Lease),
    Process(WorkerId, ProcessId),
    Attempt(LeasedAttempt),
}

/// All leases.
///
/// - `processes` has only live workers.
/// - `by_process` and `by_detachment` have exactly the detached attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leases {
    default: Option<Lease>,
    processes: OrdMap<WorkerId, ProcessId>,
    attempts: OrdMap<JobId, LeasedAttempt>,
    by_process: OrdSet<(WorkerId, ProcessId, JobId)>,
    by_detachment: OrdSet<(Index, JobId)>,
    sum: Sum,
}

impl Leases {
    pub(crate) fn default_lease(&self) -> Lease {
        self.default.unwrap_or(Lease::SHORTEST)
    }

    pub(in crate::queue) fn set_default(&mut self, lease: Lease) {
        let record = |lease| {
            let ms = match lease {
                Lease::Auto => 0,
                Lease::Fixed(ms) => ms,
            };
            Fold::new(b'F').u64(ms).finish()
        };
        if let Some(former) = self.default.replace(lease) {
            self.sum.take(record(former));
        }
        self.sum.add(record(lease));
    }

    /// Returns a live worker's process, if the worker supports leases.
    pub(crate) fn process_of(&self, worker: &WorkerId) -> Option<ProcessId> {
        self.processes.get(worker).copied()
    }

    pub(in crate::queue) fn set_process(&mut self, worker: &WorkerId, process: Option<ProcessId>) {
        let record = |process: ProcessId| {
            Fold::new(b'P').bytes(worker.as_str().as_bytes()).id(&process.0).finish()
        };
        if let Some(former) = self.processes.remove(worker) {
            self.sum.take(record(former));
        }
        if let Some(process) = process {
            self.sum.add(record(process));
            self.processes.insert(worker.clone(), process);
        }
    }

    #[inline]
    pub(crate) fn get(&self, job: JobId) -> Option<&LeasedAttempt> {
        if self.attempts.is_empty() { None } else { self.attempts.get(&job) }
    }

    #[inline]
    pub(crate) fn detachment(&self, job: JobId) -> Option<&Detachment> {
        self.get(job)?.detachment.as_ref()
    }

    /// Iterates in order of job id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &LeasedAttempt> {
        self.attempts.values()
    }

    pub(crate) fn detached_count(&self) -> usize {
        self.by_detachment.len()
    }

    /// Iterates over the attempts that were detached by entries after `index`, in log order.
    pub(crate) fn attempts_detached_after(
        &self,
        index: Index,
    ) -> impl Iterator<Item = &LeasedAttempt> {
        self.by_detachment.range((index.next(), FIRST_JOB)..).filter_map(|(_, job)| self.get(*job))
    }

    /// Iterates over the jobs that are detached from one process of a worker, or from any.
    pub(crate) fn jobs_detached_from(
        &self,
        worker: &WorkerId,
        process: Option<ProcessId>,
    ) -> impl Iterator<Item = JobId> {
        let bound =
            |byte| (worker.clone(), process.unwrap_or(ProcessId([byte; 16])), JobId([byte; 16]));
        self.by_process.range(bound(0)..=bound(u8::MAX)).map(|(.., job)| *job)
    }

    /// Adds an attempt, or replaces the job's record.
    pub(in crate::queue) fn put(&mut self, attempt: LeasedAttempt) {
        self.remove(attempt.job);
        self.sum.add(attempt.digest_hash());
        if let Some(detachment) = &attempt.detachment {
            self.by_process.insert((attempt.worker.clone(), detachment.process, attempt.job));
            self.by_detachment.insert((detachment.index, attempt.job));
        }
        self.attempts.insert(attempt.job, attempt);
    }

    pub(in crate::queue) fn remove(&mut self, job: JobId) -> Option<LeasedAttempt> {
        self.get(job)?;
        let attempt = self.attempts.remove(&job)?;
        self.sum.take(attempt.digest_hash());
        if let Some(detachment) = &attempt.detachment {
            self.by_process.remove(&(attempt.worker.clone(), detachment.process, job));
            self.by_detachment.remove(&(detachment.index, job));
        }
        Some(attempt)
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.attempts.len() as u64 * RECORD_BYTES
    }

    /// Returns the contribution to the digest.
    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }

    pub(in crate::queue) fn snapshot_records(&self) -> impl Iterator<Item = LeaseRecord> {
        let processes = self.processes.iter().map(|(it, id)| LeaseRecord::Process(it.clone(), *id));
        let attempts = self.iter().cloned().map(LeaseRecord::Attempt);
        self.default.map(LeaseRecord::Default).into_iter().chain(processes).chain(attempts)
    }

    pub(in crate::queue) fn restore_record(&mut self, record: LeaseRecord) {
        match record {
            LeaseRecord::Default(lease) => self.set_default(lease),
            LeaseRecord::Process(worker, process) => self.set_process(&worker, Some(process)),
            LeaseRecord::Attempt(attempt) => self.put(attempt),
        }
    }
}
