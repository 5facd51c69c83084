//! The invariants that are checked after every step and at the end of each round.

mod array_limits;
pub(super) mod bounded;
mod bulk;
pub(super) mod checkpoints;
mod children;
pub(super) mod expiries;
mod fairness;
mod groups;
pub(super) mod healing;
pub mod holders;
mod inputs;
pub(super) mod last_segments;
pub(crate) mod leases;
pub(super) mod oracle;
mod ordering;
mod quorums;
pub mod reference;
pub mod rereads;
mod resources;
pub(super) mod revocations;
mod signals;
mod stale_inputs;
pub(super) mod worker_conduct;
pub(super) mod worker_leases;

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::command::Limits;
use crate::jobs::filter::Filter;
use crate::queue::machine::Machine;
use crate::replica::core::Replica;
use crate::sim::actors::client::asks_of;
use crate::sim::actors::crons::is_of_cron;
use crate::sim::actors::tokens::is_token_user_queue;
use crate::sim::actors::watcher::Told;
use crate::sim::actors::workflows::is_workflow_job;
use crate::sim::checks::checkpoints::StepEvent;
use crate::sim::checks::holders::Holders;
use crate::sim::checks::leases::LeaseCounts;
use crate::sim::checks::reference::Reference;
use crate::sim::checks::worker_leases::Observation;
use crate::sim::history::check_linearizability_with_job_releases;
use crate::sim::history::generate::seen;
use crate::sim::history::job_model::{JobModel, Op, Seen};
use crate::sim::history::linearizability::STEPS_MAX;
use crate::sim::history::recorder::Recorder;
use crate::sim::history::rules::{self, End};
use crate::sim::violation::Violation;
use crate::types::{Fence, JobId, Level, NodeId};

/// The client id that reads every job at the end of a round.
const AUDITOR: u64 = u64::MAX;

/// Jobs per page.
const PAGE: u32 = 1000;

/// The state of all checks.
#[derive(Debug, Default)]
pub struct Checks {
    /// The history of the current round.
    recorder: Recorder,
    holders: Holders,
    reference: Reference,
    total: RoundReport,
    releases_checked: u64,
}

impl Checks {
    /// Checks a replica after its turn.
    pub fn after_turn<W>(&mut self, node: NodeId, replica: &Replica<W>) -> Result<(), Violation> {
        let machine = replica.machine();
        if machine.level() >= Level::ORDERING {
            self.holders.forbid_overlapping_attempts(Fence::new(machine.applied_index(), 0));
        }
        self.reference.follow(node, replica)?;
        for (job, fence) in self.reference.take_ended_long_leases() {
            if let Some(worker) = self.holders.worker_running_attempt(job, fence) {
                return Err(format!(
                    "the lease of job {job} with fence {fence} expired while worker {worker} was \
                     running it; expected the worker to stop it first"
                ));
            }
        }
        Ok(())
    }

    /// Checks what a worker has observed about one of its attempts.
    pub(super) fn check_worker_lease_event(
        &mut self,
        observation: Observation,
    ) -> Result<(), Violation> {
        self.reference.check_worker_lease_event(observation)
    }

    pub(super) fn check_step_event(&self, event: StepEvent) -> Result<(), Violation> {
        self.reference.check_step_event(event)
    }

    pub(super) fn coverage_counts(&self) -> LeaseCounts {
        LeaseCounts { releases_checked: self.releases_checked, ..self.reference.coverage_counts() }
    }

    /// Returns the expected events, for checking watchers.
    #[must_use]
    pub fn told(&self) -> &Told {
        self.reference.told()
    }

    /// Returns the recorders that clients and workers write to.
    pub fn outside(&mut self) -> (&mut Recorder, &mut Holders) {
        (&mut self.recorder, &mut self.holders)
    }

    /// Checks and clears the round's history. The cluster must have healed, with no pending
    /// requests and enough time for every job to finish. `machine` is the fully applied state.
    pub fn end_of_round(&mut self, machine: &Machine, now: u64) -> Result<RoundReport, Violation> {
        let jobs = self.recorder.jobs().to_vec();
        let mut end = BTreeMap::new();
        for id in &jobs {
            let seen = machine.view(*id).map(|view| seen(&view));
            let invoked_us = self.recorder.moment(now);
            self.recorder.write(AUDITOR, *id, invoked_us, Some(now), Op::Look { seen });
            end.extend(seen.map(|seen| (*id, seen)));
        }
        self.add_unsubmitted_jobs(machine, &mut end);
        let round: BTreeSet<JobId> = jobs.into_iter().collect();
        let mut releases = self.recorder.take_releases();
        let mut records = self.recorder.clear();
        // A late report may concern a job of an earlier round, whose history is gone.
        records.retain(|record| round.contains(&record.job));
        releases.retain(|release| round.contains(&release.job));
        let limits = machine.limits();
        let may_forget = limits.finished_count_max < Limits::default().finished_count_max;
        let model = JobModel {
            attempts_max: limits.attempts_max,
            may_forget,
            asks: asks_of,
            ..JobModel::default()
        };
        let checked =
            check_linearizability_with_job_releases(&model, &records, &releases, STEPS_MAX);
        if let Some(fault) = checked.fault() {
            return Err(fault);
        }
        let whole = End { jobs: &end, may_forget, must_be_over: true, tells_assignments: true };
        rules::check(&records, whole)?;
        if machine.recount() != machine.digest() {
            return Err(format!(
                "the state machine's digest is {:?}; expected {:?}, as recomputed from its jobs",
                machine.digest(),
                machine.recount()
            ));
        }
        self.holders.forget_below(Fence::new(machine.applied_index(), 0));
        let report = RoundReport {
            histories: checked.jobs,
            operations: checked.operations,
            steps: checked.steps,
        };
        self.total.add(report);
        self.releases_checked += releases.len() as u64;
        Ok(report)
    }

    /// Adds each job that has an id from this round although no client submitted the job. Skips
    /// jobs from crons, workflows and the token user, because those jobs are checked entry by
    /// entry.
    fn add_unsubmitted_jobs(&self, machine: &Machine, end: &mut BTreeMap<JobId, Seen>) {
        let mut after = self.recorder.jobs().iter().min().copied();
        while after.is_some() {
            let filter = Filter { after, limit: PAGE, ..Filter::default() };
            let (jobs, more) = machine.list(&filter);
            after = jobs.last().map(|job| job.id).filter(|_| more);
            let asked = jobs
                .iter()
                .filter(|job| !is_of_cron(&job.queue) && !is_token_user_queue(&job.queue));
            end.extend(asked.filter(|job| !is_workflow_job(job.id)).map(|job| (job.id, seen(job))));
        }
    }

    /// Returns the totals of all rounds.
    #[must_use]
    pub fn total(&self) -> RoundReport {
        self.total
    }

    /// Returns the number of fired cron slots checked.
    #[must_use]
    pub fn crons_fired(&self) -> u64 {
        self.reference.crons_fired()
    }
}

/// The statistics of a round that passed its checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoundReport {
    /// Per-job histories found linearizable.
    pub histories: u64,
    /// Operations in those histories.
    pub operations: u64,
    /// Search steps used.
    pub steps: u64,
}

impl RoundReport {
    fn add(&mut self, other: Self) {
        self.histories += other.histories;
        self.operations += other.operations;
        self.steps += other.steps;
    }
}
