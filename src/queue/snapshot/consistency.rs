//! Verifies the indexes and the digest by recomputing them.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;

use crate::jobs::job::Status;
use crate::queue::apply::draining_workers::DrainingWorkers;
use crate::queue::apply::stopping_attempts::StoppingAttempts;
use crate::queue::calls::{Cascades, Phase};
use crate::queue::digest::Digest;
use crate::queue::index::crons::{self, Cron, Crons};
use crate::queue::index::dependencies::{Dependencies, Due};
use crate::queue::index::jobs::Indexes;
use crate::queue::index::leases::Leases;
use crate::queue::index::purged_ids::ForgottenIds;
use crate::queue::index::relations::Relations;
use crate::queue::index::resources::Allocations;
use crate::queue::index::sharing::accounts::Accounts;
use crate::queue::index::sorted_map::Ordered;
use crate::queue::index::submissions::Submissions;
use crate::queue::index::unique_keys::Uniques;
use crate::queue::index::workers::{Registry, Worker, WorkerState};
use crate::queue::job;
use crate::queue::machine::Machine;

impl Machine {
    /// Recomputes the digest, including the hashes of bodies and outputs. Reads the entire state.
    #[must_use]
    pub fn recount(&self) -> Digest {
        self.copy_with_rebuilt_indexes().digest()
    }

    /// Panics if any invariant is broken. This rebuilds the whole state, so it is for tests and
    /// diagnosis.
    pub fn assert_consistent(&self) {
        let rebuilt = self.copy_with_rebuilt_indexes();
        assert!(rebuilt.jobs == self.jobs, "a body does not match its stored hash");
        assert_eq!(rebuilt.indexes, self.indexes, "the indexes do not match the jobs");
        assert_eq!(rebuilt.registry, self.registry, "the registry does not match its workers");
        assert_eq!(rebuilt.forgotten, self.forgotten, "the purged id index is inconsistent");
        assert_eq!(rebuilt.uniques, self.uniques, "the unique keys do not match the jobs");
        assert_eq!(
            rebuilt.dependencies, self.dependencies,
            "the dependency index does not match the jobs"
        );
        assert_eq!(
            rebuilt.stopping, self.stopping,
            "the index of stopping attempts is inconsistent"
        );
        assert_eq!(rebuilt.cascades, self.cascades, "the index of cascades is inconsistent");
        for cascade in self.cascades.iter() {
            if let Phase::Await(child) = cascade.phase {
                let is_unfinished = self.jobs.get(&child).is_some_and(|it| !it.status.is_final());
                assert!(
                    is_unfinished || self.is_stopping(child),
                    "job {} never stops",
                    cascade.job
                );
            }
        }
        assert_eq!(rebuilt.relations, self.relations, "the relations do not match the jobs");
        assert_eq!(rebuilt.submissions, self.submissions, "the order of submission is wrong");
        assert_eq!(rebuilt.leases, self.leases, "the index of leases is inconsistent");
        assert_eq!(self.check_leases(), Ok(()));
        assert_eq!(rebuilt.allocations, self.allocations, "the sums of grants are inconsistent");
        assert!(self.allocations.grants().all(|grant| self.grant_has_active_attempt(grant)));
        assert!(
            self.allocations
                .all_declared_resources()
                .all(|(worker, _)| self.worker_supports_leases(worker))
        );
        assert_eq!(rebuilt.accounts, self.accounts, "the index of accounts is inconsistent");
        assert!(self.accounts.declared().keys().all(|it| self.worker_supports_leases(it)));
        self.assert_waits_and_batches_valid();
        assert_eq!(rebuilt.crons, self.crons, "the cron index is inconsistent");
        assert_eq!(rebuilt.digest(), self.digest());
        for job in self.jobs.values() {
            assert!(job.sequence < self.next_sequence);
            assert!(job.attempt >= 1 && job.attempts_used() >= 1, "job {}", job.id);
            assert!(job.extra.iter().all(|extra| !extra.is_empty()), "job {}", job.id);
            assert_eq!(job.ending.is_some(), job.status.is_final(), "job {}", job.id);
            assert!(
                job.run.iter().all(|run| self.is_possible_choice(run.chosen)),
                "job {}",
                job.id
            );
            assert!(job.ending.iter().all(|ending| ending.order < self.next_finish_order));
            assert!(self.forgotten.get(job.id).is_none(), "job {} exists but is purged", job.id);
            let awaits_key =
                job.status == Status::Pending && self.started_job_with_same_key(job).is_some();
            assert_eq!(job.constraints().awaits_key, awaits_key, "job {}", job.id);
            let is_running = job.status == Status::Running;
            assert!(
                !is_running || self.stopping.get(job.id).is_none(),
                "job {} runs twice",
                job.id
            );
            if is_running && self.leases.detachment(job.id).is_none() {
                let run = job.run.as_ref().expect("a running job has an assignment");
                let worker = self.registry.get(&run.worker).expect("its worker is registered");
                assert_eq!(worker.state, WorkerState::Live);
                assert!(
                    worker.incarnation == run.incarnation
                        || self.worker_supports_leases(&worker.id)
                );
                assert_eq!(worker.running.get(&run.fence), Some(&job.id));
            }
        }
        for cron in self.crons.after(None) {
            assert!(cron.created <= self.applied && cron.new.fault().is_none());
            assert!(cron.paused_ms.is_none() || cron.next_ms.is_none(), "paused cron has a slot");
        }
        for worker in self.registry.iter() {
            assert!(self.attempts_with_slots(worker) <= worker.slots as usize);
            assert!(worker.running.len() <= (worker.slots + crate::types::AHEAD_MAX) as usize);
        }
    }

    /// Checks that no job would wait forever, and that batch counts are correct.
    fn assert_waits_and_batches_valid(&self) {
        for (id, place, waiting) in self.dependencies.edges() {
            let is_open = self.is_awaitable_prerequisite(id, place);
            let hears = |due: &Due| match due {
                Due::Ended { job, below, .. } => *job == id && place < *below,
                Due::Batch(_) => false,
            };
            let is_due = self.dependencies.due().any(|(_, due)| hears(due));
            assert!(is_open || is_due, "job {waiting} is waiting for finished job {id}");
        }
        let mut open: BTreeMap<_, u64> = BTreeMap::new();
        for job in self.jobs.values().filter(|job| !job.status.is_final()) {
            if let Some((callback, place)) = job.batch()
                && self.jobs.get(&callback).is_some_and(|callback| callback.sequence < place)
            {
                *open.entry(callback).or_default() += 1;
            }
        }
        for job in self.jobs.values() {
            assert_eq!(job.members().is_some(), job.options().hold, "job {}", job.id);
            let Some(members) = job.members().filter(|_| job.is_callback_counting_members()) else {
                continue;
            };
            let counted = open.get(&job.id).copied().unwrap_or_default();
            assert_eq!(counted, members.open, "batch {}", job.id);
            let is_waiting = job.status == Status::Pending
                && members.is_done()
                && !members.released
                && !self.must_callback_keep_waiting(job);
            let is_due = || self.dependencies.due().any(|(_, due)| *due == Due::Batch(job.id));
            assert!(!is_waiting || is_due(), "batch {} finished but has no notification", job.id);
        }
    }

    /// Rebuilds the state from its jobs, workers and ids.
    fn copy_with_rebuilt_indexes(&self) -> Self {
        let mut rebuilt = Self {
            jobs: Ordered::new(),
            indexes: Indexes::default(),
            registry: Registry::default(),
            forgotten: ForgottenIds::default(),
            uniques: Uniques::default(),
            dependencies: Dependencies::default(),
            relations: Relations::default(),
            submissions: Submissions::default(),
            stopping: StoppingAttempts::default(),
            cascades: Cascades::default(),
            draining: DrainingWorkers::default(),
            leases: Leases::default(),
            allocations: Allocations::default(),
            accounts: Accounts::default(),
            crons: Crons::default(),
            ..self.clone()
        };
        self.leases.snapshot_records().for_each(|record| rebuilt.leases.restore_record(record));
        self.resource_records().for_each(|record| rebuilt.apply_resource_record(record));
        for (order, due) in self.dependencies.due() {
            rebuilt.dependencies.enqueue_notification(order, *due);
        }
        for attempt in self.stopping.iter() {
            rebuilt.add_stopping_attempt(attempt.clone());
        }
        self.cascades.iter().for_each(|cascade| rebuilt.add_cascade(cascade.clone()));
        for worker in self.draining.iter() {
            rebuilt.draining.set_draining(worker, true);
        }
        for (place, lock) in self.uniques.timed() {
            rebuilt.uniques.lock(place.clone(), *lock);
        }
        for (name, queue) in self.indexes.queues() {
            if let Some(rules) = &queue.rules {
                rebuilt.indexes.change_rules(name, |new| *new = **rules);
            }
        }
        for worker in self.registry.iter() {
            rebuilt.registry.put(Worker { running: OrdMap::new(), ..Worker::clone(worker) });
        }
        for job in self.jobs.values() {
            let mut job = job::Job::clone(job);
            let asked = job.submitted_options();
            // A body on disk is checked against its hash when it is read.
            let content =
                job.body.here().map(|body| job::job_content(&job.queue, job.kind, &body, asked));
            job.content = content.unwrap_or(job.content);
            if let Some(ending) = job.ending.as_mut().map(Arc::make_mut) {
                ending.content = job::ending_content(&ending.printed, ending.error.as_deref());
            }
            rebuilt.insert_job(job);
        }
        assert_eq!(
            rebuilt.restore_group_exceptions(self.group_exception_records().collect()),
            Ok(())
        );
        self.group_records().for_each(|group| rebuilt.restore_group(&group));
        for (queue, last) in self.indexes.groups().rule_update_cursors() {
            rebuilt.indexes.set_group_rule_update_cursor(queue, last.clone());
        }
        rebuilt.indexes.restore_round_robin_counter(self.indexes.ready_lines().total_start_count());
        self.round_robin_records().for_each(|turn| rebuilt.restore_round_robin_turn(turn));
        for (id, forgotten) in self.forgotten.iter() {
            rebuilt.forgotten.keep(id, forgotten);
        }
        for cron in self.crons.after(None) {
            let content = crons::content_hash(&cron.new);
            rebuilt.crons.put(Cron { content, ..Cron::clone(cron) });
        }
        rebuilt
    }
}
