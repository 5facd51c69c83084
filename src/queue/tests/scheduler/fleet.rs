//! A cluster of workers with resources at the newest level, and a leader that remembers its rounds.

use crate::jobs::command::{Command, Outcome, Pair, Registration, SubmitOutcome};
use crate::jobs::job::{NewJob, Serves};
use crate::jobs::lease::{ProcessClaim, ProcessId};
use crate::jobs::options::{Options, Setup};
use crate::jobs::resources::{Resource, Selection};
use crate::queue::scheduler::{Proposed, RoundHints, schedule_with_hints};
use crate::queue::tests::builders::{command_with, number, queue, registration, tags};
use crate::queue::tests::rig::Rig;
use crate::types::{GroupName, Level};

pub(super) type Amounts<'a> = &'a [(&'a str, u64)];

/// Returns the options of a sized job. Memory is in MiB.
pub(super) fn sized_options(slots: u32, needs: Amounts<'_>) -> Options {
    let need =
        needs.iter().map(|&(name, it)| (name.to_owned(), amount_in_base_units(name, it))).collect();
    let setup = Setup { slots: Some(slots).filter(|it| *it > 1), need, ..Setup::default() };
    Options { setup: setup.shared(), ..Options::default() }
}

pub(super) fn in_group(name: &str, options: Options) -> Options {
    Options { group: GroupName::new(name).ok(), ..options }
}

pub(super) fn owned_by(name: &str, options: Options) -> Options {
    let setup = options.setup.as_deref().cloned().unwrap_or_default();
    Options { setup: Setup { owner: GroupName::new(name).ok(), ..setup }.shared(), ..options }
}

fn amount_in_base_units(name: &str, amount: u64) -> u64 {
    if name == "mem" { amount << 20 } else { amount }
}

/// A worker's command line.
#[derive(Clone, Default)]
pub(super) struct Host<'a> {
    pub(super) slots: u32,
    pub(super) resources: Amounts<'a>,
    pub(super) tags: &'a [&'a str],
    pub(super) queues: &'a [&'a str],
    pub(super) dedicated: bool,
}

pub(super) fn host(slots: u32, resources: Amounts<'_>) -> Host<'_> {
    Host { slots, resources, ..Host::default() }
}

pub(super) struct Fleet {
    pub(super) rig: Rig,
    pub(super) memory: RoundHints,
    /// The process of the workers that register.
    pub(super) process: ProcessId,
    last_job: u64,
}

impl Fleet {
    /// Creates a fleet that is checked and restored from a snapshot after each entry.
    pub(super) fn with_round_trips() -> Self {
        let (rig, process) = (Rig::with_round_trips(Level::PLACEMENT), ProcessId([1; 16]));
        Self { rig, memory: RoundHints::default(), process, last_job: 0 }
    }

    /// Creates a fleet whose cached skylines outlive the entries.
    pub(super) fn unchecked() -> Self {
        Self { rig: Rig::at_level(Level::PLACEMENT).unchecked(), ..Self::with_round_trips() }
    }

    pub(super) fn at_newest_level(mut self) -> Self {
        self.rig.raise_level(Level::NEWEST);
        self
    }

    pub(super) fn register(&mut self, name: &str, host: &Host<'_>) {
        let incarnation = self.rig.machine.applied_index().0;
        let new = registration(name, incarnation, host.slots, Serves::Commands);
        let offer = |&(name, it): &(&str, u64)| {
            (name.into(), Resource::Amount(amount_in_base_units(name, it)))
        };
        let queues = host.queues.iter().map(|name| queue(name)).collect();
        let claim = ProcessClaim {
            id: self.process,
            kept: Vec::new(),
            resources: host.resources.iter().map(offer).collect(),
            selection: Selection { queues, dedicated: host.dedicated },
            account: None,
        };
        let new = Registration { tags: tags(host.tags), ..new };
        let outcome = self.rig.apply(Command::RegisterWorker(new, Some(claim)));
        assert_eq!(outcome, Outcome::ProcessRegistered(Vec::new()));
    }

    /// Creates a job that has not been submitted.
    pub(super) fn new_job(&mut self, name: &str, options: Options) -> NewJob {
        self.last_job += 1;
        NewJob { queue: queue(name), ..command_with(self.last_job, options) }
    }

    /// Submits commands in one entry, and returns the number of the last.
    pub(super) fn submit_all(&mut self, jobs: impl Iterator<Item = (String, Options)>) -> u64 {
        let jobs: Vec<_> = jobs.map(|(queue, options)| self.new_job(&queue, options)).collect();
        let created = Outcome::Submitted(vec![SubmitOutcome::Created; jobs.len()]);
        assert_eq!(self.rig.apply(Command::SubmitJob(jobs)), created);
        self.last_job
    }

    pub(super) fn submit(&mut self, queue: &str, options: Options) -> u64 {
        self.submit_all(std::iter::once((queue.into(), options)))
    }

    pub(super) fn schedule(&mut self) -> Vec<Pair> {
        let (machine, memory) = (&self.rig.machine, &mut self.memory);
        schedule_with_hints(machine, &|_, _| true, &Proposed::default(), memory, usize::MAX)
    }

    /// Applies the scheduler's choice, none of which may be rejected. Returns the jobs that start.
    pub(super) fn start(&mut self) -> Vec<u64> {
        let pairs = self.schedule();
        assert_eq!(self.rig.assign(pairs.clone()), pairs.len());
        pairs.iter().map(|pair| number(pair.job)).collect()
    }

    pub(super) fn finish(&mut self, job: u64) {
        self.rig.finish(job, true);
    }

    pub(super) fn worker_of(&self, job: u64) -> &str {
        self.rig.job(job).worker().unwrap().as_str()
    }
}
