//! Runs a workload on the real state machine and scheduler, in virtual time.

use std::collections::{BTreeMap, VecDeque};

use fastrand::Rng;

use crate::jobs::command::{Command, Outcome, StatusUpdate, SubmitOutcome};
use crate::jobs::dependencies::array::element_id;
use crate::jobs::job::NewJob;
use crate::jobs::options::{Options, Setup};
use crate::queue::tests::builders::verdict;
use crate::queue::tests::scheduler::fleet::{Fleet, host, owned_by, sized_options};
use crate::queue::tests::scheduler::workloads::generate::{DURATION_MS, Sweep, Usage, Workload};
use crate::seeded_bugs::Bug;
use crate::types::JobId;

/// A sweep submits this many jobs whenever fewer are pending.
const SUBMITTED_AT_ONCE: usize = 6;

/// More elements than a run starts.
const ARRAY_SIZE: u32 = 10_000;

/// What one sweep got.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SweepResult {
    pub(super) used: Usage,
    /// The longest time for which its next job was ready, and no older job of its owner started.
    pub(super) longest_wait_ms: u64,
}

/// What a run has measured.
#[derive(Debug, Default)]
pub(super) struct Measurements {
    /// The slot time during which any job was ready, and the GPU time during which a GPU job was.
    pub(super) wanted: Usage,
    /// The part of `wanted` that jobs used.
    pub(super) used: Usage,
    /// In the order of the workload's sweeps.
    pub(super) sweeps: Vec<SweepResult>,
}

struct ActiveSweep<'a> {
    sweep: &'a Sweep,
    options: Options,
    /// Set if the sweep has a limit.
    array: Option<JobId>,
    submitted: u64,
    /// Each job with its sequence number, the oldest first.
    pending: VecDeque<(u64, JobId)>,
    running: u64,
    /// When the current wait began, if a job is ready.
    waiting_since_ms: Option<u64>,
    /// Every rule gets the same durations for a sweep's jobs.
    durations: Rng,
    result: SweepResult,
}

impl ActiveSweep<'_> {
    fn has_ready_job(&self) -> bool {
        !self.pending.is_empty() && self.sweep.limit.is_none_or(|it| self.running < it.into())
    }

    fn end_wait(&mut self, now_ms: u64) {
        let wait_ms = self.waiting_since_ms.take().map_or(0, |since_ms| now_ms - since_ms);
        self.result.longest_wait_ms = self.result.longest_wait_ms.max(wait_ms);
    }
}

struct Run<'a> {
    fleet: Fleet,
    now_ms: u64,
    capacity: Usage,
    sweeps: Vec<ActiveSweep<'a>>,
    /// The sweep of each running job, by the job's end.
    ends: BTreeMap<(u64, JobId), usize>,
    measured: Measurements,
}

/// Runs a workload on a scheduler that has these bugs.
pub(super) fn run(workload: &Workload, bugs: &'static [Bug]) -> Measurements {
    let mut run = Run::new(workload, bugs);
    while run.now_ms < DURATION_MS {
        run.finish_due_jobs();
        run.submit_jobs();
        while run.start_jobs() {
            run.submit_jobs();
        }
        let arrivals = workload.sweeps.iter().map(|it| it.arrival_ms).filter(|it| *it > run.now_ms);
        let end = run.ends.first_key_value().map(|((end_ms, _), _)| *end_ms);
        run.advance_to(arrivals.chain(end).fold(DURATION_MS, u64::min));
    }
    run.sweeps.iter_mut().for_each(|it| it.end_wait(run.now_ms));
    Measurements { sweeps: run.sweeps.iter().map(|it| it.result).collect(), ..run.measured }
}

impl<'a> Run<'a> {
    fn new(workload: &'a Workload, bugs: &'static [Bug]) -> Self {
        let (mut fleet, mut capacity) = (Fleet::unchecked().at_newest_level(), Usage::default());
        fleet.memory.bugs = bugs;
        for (number, size) in workload.hosts.iter().enumerate() {
            fleet.register(&format!("host{number}"), &host(size.slots, &size.resources()));
            capacity.add(size.usage(), 1);
        }
        let mut seeds = Rng::with_seed(workload.seed);
        let activate = |sweep: &'a Sweep| {
            let owned = |options| owned_by(&format!("user{}", sweep.owner), options);
            let array = sweep.limit.map(|limit| {
                let (array_size, array_limit) = (Some(ARRAY_SIZE), Some(limit));
                let setup = Setup { array_size, array_limit, ..Setup::default() }.shared();
                let number =
                    fleet.submit("lab", owned(Options { hold: true, setup, ..Options::default() }));
                fleet.rig.job(number).id
            });
            let options = owned(sized_options(sweep.size.slots, &sweep.size.resources()));
            ActiveSweep {
                sweep,
                options: Options { priority: sweep.priority, batch: array, ..options },
                array,
                submitted: 0,
                pending: VecDeque::new(),
                running: 0,
                waiting_since_ms: None,
                durations: seeds.fork(),
                result: SweepResult::default(),
            }
        };
        let sweeps = workload.sweeps.iter().map(activate).collect();
        let (ends, measured) = (BTreeMap::new(), Measurements::default());
        Self { fleet, now_ms: 0, capacity, sweeps, ends, measured }
    }

    fn finish_due_jobs(&mut self) {
        while let Some(entry) = self.ends.first_entry().filter(|it| it.key().0 <= self.now_ms) {
            let ((_, job), sweep) = entry.remove_entry();
            let fence = self.fleet.rig.machine.job(job).unwrap().fence().unwrap();
            self.fleet.rig.report(StatusUpdate { job, fence, verdict: verdict(true) });
            self.sweeps[sweep].running -= 1;
        }
    }

    fn submit_jobs(&mut self) {
        for active in self.sweeps.iter_mut().filter(|it| it.sweep.arrival_ms <= self.now_ms) {
            if active.pending.len() >= SUBMITTED_AT_ONCE {
                continue;
            }
            let new_job = |position| {
                let job = self.fleet.new_job("lab", active.options.clone());
                NewJob { id: active.array.map_or(job.id, |it| element_id(it, position)), ..job }
            };
            let jobs: Vec<_> = (active.submitted..).take(SUBMITTED_AT_ONCE).map(new_job).collect();
            let ids: Vec<_> = jobs.iter().map(|job| job.id).collect();
            let created = Outcome::Submitted(vec![SubmitOutcome::Created; jobs.len()]);
            assert_eq!(self.fleet.rig.apply(Command::SubmitJob(jobs)), created);
            let machine = &self.fleet.rig.machine;
            active.pending.extend(ids.iter().map(|id| (machine.job(*id).unwrap().sequence, *id)));
            active.submitted += ids.len() as u64;
        }
        self.fleet.rig.apply_due_work();
    }

    /// Runs one round, and returns whether a sweep has run out of jobs.
    fn start_jobs(&mut self) -> bool {
        let pairs = self.fleet.schedule();
        for pair in &pairs {
            let position = |it: &ActiveSweep<'_>| it.pending.iter().position(|it| it.1 == pair.job);
            let mut all = self.sweeps.iter().enumerate();
            let (at, position) = all.find_map(|(at, it)| Some((at, position(it)?))).unwrap();
            let active = &mut self.sweeps[at];
            let (sequence, _) = active.pending.remove(position).unwrap();
            let longest_ms = active.sweep.longest_job_ms;
            let end_ms = self.now_ms + active.durations.u64(longest_ms / 2..=longest_ms);
            self.ends.insert((end_ms, pair.job), at);
            active.running += 1;
            active.end_wait(self.now_ms);
            let owner = active.sweep.owner;
            for other in self.sweeps.iter_mut().filter(|it| it.sweep.owner == owner) {
                if other.pending.front().is_some_and(|(next, _)| *next > sequence) {
                    other.end_wait(self.now_ms);
                }
            }
        }
        if pairs.is_empty() {
            return false;
        }
        let count = pairs.len();
        assert_eq!(self.fleet.rig.assign(pairs), count);
        self.sweeps.iter().any(|it| it.submitted > 0 && it.pending.is_empty())
    }

    fn advance_to(&mut self, next_ms: u64) {
        let (elapsed_ms, mut used) = (next_ms - self.now_ms, Usage::default());
        let (mut wants_slots, mut wants_gpus) = (false, false);
        for active in &mut self.sweeps {
            let usage = active.sweep.size.usage();
            used.add(usage, active.running);
            active.result.used.add(usage, active.running * elapsed_ms);
            if active.has_ready_job() {
                active.waiting_since_ms.get_or_insert(self.now_ms);
                wants_slots = true;
                wants_gpus |= usage.gpus > 0;
            }
        }
        let if_wanted = |it: Usage| Usage {
            slots: if wants_slots { it.slots } else { 0 },
            gpus: if wants_gpus { it.gpus } else { 0 },
        };
        self.measured.wanted.add(if_wanted(self.capacity), elapsed_ms);
        self.measured.used.add(if_wanted(used), elapsed_ms);
        self.fleet.rig.now += elapsed_ms;
        self.now_ms = next_ms;
    }
}
