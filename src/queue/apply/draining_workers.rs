//! Tracks which live workers have reported in a heartbeat that they accept no jobs.
//!
//! The scheduler does not use this set, because the leader receives the heartbeats directly. The
//! set is replicated so that any node can explain why a job is waiting.

use imbl::OrdSet;

use crate::queue::digest::{Fold, Sum};
use crate::queue::index::workers::WorkerState;
use crate::queue::machine::Machine;
use crate::types::{Incarnation, WorkerId};

/// A subset of the live workers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct DrainingWorkers {
    workers: OrdSet<WorkerId>,
    sum: Sum,
}

impl DrainingWorkers {
    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = &WorkerId> {
        self.workers.iter()
    }

    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }

    pub(in crate::queue) fn set_draining(&mut self, worker: &WorkerId, is_draining: bool) {
        if self.workers.contains(worker) == is_draining {
            return;
        }
        let record = Fold::new(b'D').bytes(worker.as_str().as_bytes()).finish();
        if is_draining {
            self.workers.insert(worker.clone());
            self.sum.add(record);
        } else {
            self.workers.remove(worker);
            self.sum.take(record);
        }
    }
}

impl Machine {
    /// Returns whether a worker is known to accept no jobs, because it is stopping or stuck.
    pub(crate) fn is_worker_draining(&self, worker: &WorkerId) -> bool {
        self.draining.workers.contains(worker)
    }

    /// Records whether a worker reported that it is draining. Only reports from the live
    /// incarnation count.
    pub(in crate::queue) fn set_worker_draining(
        &mut self,
        worker: &WorkerId,
        incarnation: Incarnation,
        is_draining: bool,
    ) {
        let known = self.registry.get(worker);
        if known.is_some_and(|it| it.state == WorkerState::Live && it.incarnation == incarnation) {
            self.draining.set_draining(worker, is_draining);
        }
    }
}
