//! Summarizes a run, and checks it against the bounds on waits and shares.

use std::fmt;

use crate::queue::tests::scheduler::workloads::generate::{Sweep, Usage, Workload};
use crate::queue::tests::scheduler::workloads::run::{Measurements, SweepResult, run};
use crate::seeded_bugs::Bug;

/// A job waits for at most this many times the duration of the workload's longest job.
const WAIT_FACTOR_MAX: u64 = 8;

/// Of two owners with identical demand, one gets at least this percentage of what the other gets.
const SHARE_PERCENT_MIN: u64 = 80;

/// A workload, and what one set of rules has made of it.
pub(super) struct Report {
    pub(super) workload: Workload,
    measured: Measurements,
}

impl Report {
    pub(super) fn new(seed: u64, bugs: &'static [Bug]) -> Self {
        let workload = Workload::generate(seed);
        Self { measured: run(&workload, bugs), workload }
    }

    /// Returns the percentage of the GPU time that was used while a job for it was ready.
    pub(super) fn gpu_use(&self) -> Option<f64> {
        percent(self.measured.used.gpus, self.measured.wanted.gpus)
    }

    pub(super) fn slot_use(&self) -> Option<f64> {
        percent(self.measured.used.slots, self.measured.wanted.slots)
    }

    pub(super) fn longest_wait_ms(&self) -> u64 {
        self.sweeps().map(|(_, got)| got.longest_wait_ms).max().unwrap_or_default()
    }

    /// Describes each bound that is exceeded. A higher priority may starve a job, so workloads with
    /// priorities have no bounds.
    pub(super) fn violations(&self) -> Vec<String> {
        if self.workload.sweeps.iter().any(|it| it.priority > 0) {
            return Vec::new();
        }
        self.excessive_waits().chain(self.uneven_shares()).collect()
    }

    /// Describes the hosts, and each sweep with what it got.
    pub(super) fn details(&self) -> String {
        let sweeps = self.sweeps().map(|(sweep, got)| format!("\n    {sweep:?}\n      {got:?}"));
        format!("    {:?}{}", self.workload.hosts, sweeps.collect::<String>())
    }

    fn sweeps(&self) -> impl Iterator<Item = (&Sweep, &SweepResult)> {
        self.workload.sweeps.iter().zip(&self.measured.sweeps)
    }

    fn excessive_waits(&self) -> impl Iterator<Item = String> {
        let ending = self.workload.sweeps.iter().filter(|it| !it.is_standing());
        let bound_ms = WAIT_FACTOR_MAX * ending.map(|it| it.longest_job_ms).max().unwrap();
        let late = self.sweeps().filter(move |(_, got)| got.longest_wait_ms > bound_ms);
        late.filter(|(sweep, _)| !self.yields_to_others(sweep)).map(move |(sweep, got)| {
            let (owner, size, wait_s) = (sweep.owner, sweep.size, got.longest_wait_ms / 1000);
            format!("owner {owner} waited {wait_s} s, of at most {}, for {size:?}", bound_ms / 1000)
        })
    }

    /// Returns whether the rules put a job behind others for as long as its owner's standing jobs
    /// run. That is so if these take half of a host's slots, or leave it no room within an equal
    /// share of the GPUs, or if another owner's jobs are large enough to take its reservation.
    fn yields_to_others(&self, sweep: &Sweep) -> bool {
        let Workload { hosts, sweeps, owners, .. } = &self.workload;
        let standing = sweeps.iter().find(|it| it.is_standing() && it.owner == sweep.owner);
        let Some(held) = standing.map(|it| it.size.gpus) else { return false };
        let (own, gpus) = (sweep.size, hosts.iter().map(|it| it.gpus).sum::<u64>());
        let mut others = sweeps.iter().filter(|it| it.owner != sweep.owner).map(|it| it.size);
        held == 0
            || (held + own.gpus) * *owners as u64 > gpus
            || others.any(|it| {
                it.slots >= own.slots && it.gpus >= own.gpus && it.memory_gib >= own.memory_gib
            })
    }

    /// Only the last two owners can have identical demand.
    fn uneven_shares(&self) -> impl Iterator<Item = String> {
        let pair = [self.workload.owners - 2, self.workload.owners - 1];
        let demands = pair.map(|owner| {
            let own = self.workload.sweeps.iter().filter(|it| it.owner == owner);
            own.map(|it| Sweep { owner: 0, ..*it }).collect::<Vec<_>>()
        });
        let [one, other] = pair.map(|owner| self.used_by(|it| it.owner == owner));
        let kinds = [("slot", one.slots, other.slots), ("GPU", one.gpus, other.gpus)];
        let is_identical = demands[0] == demands[1];
        let uneven = kinds.into_iter().filter(move |(_, one, other)| {
            is_identical && 100 * one.min(other) < SHARE_PERCENT_MIN * one.max(other)
        });
        uneven.map(move |(kind, one, other)| {
            format!(
                "the equal owners {pair:?} got {} and {} {kind} seconds",
                one / 1000,
                other / 1000
            )
        })
    }

    fn used_by(&self, is_counted: impl Fn(&Sweep) -> bool) -> Usage {
        let mut used = Usage::default();
        self.sweeps().filter(|(it, _)| is_counted(it)).for_each(|(_, got)| used.add(got.used, 1));
        used
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |percent: Option<f64>| percent.map_or("-".into(), |it| format!("{it:.0}%"));
        let all = self.used_by(|_| true);
        let shares = (0..self.workload.owners).map(|owner| {
            let own = self.used_by(|it| it.owner == owner);
            format!("{}/{}", text(percent(own.gpus, all.gpus)), text(percent(own.slots, all.slots)))
        });
        write!(
            f,
            "workload {:3}: GPUs {:>4}, slots {:>4}, longest wait {:3} s, shares of GPUs/slots {}",
            self.workload.seed,
            text(self.gpu_use()),
            text(self.slot_use()),
            self.longest_wait_ms() / 1000,
            shares.collect::<Vec<_>>().join(" ")
        )
    }
}

fn percent(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| 100.0 * part as f64 / whole as f64)
}
