//! Generates the hosts of a lab and the sweeps of its members from a seed.

use fastrand::Rng;

/// The virtual time that a workload runs.
pub(super) const DURATION_MS: u64 = 600_000;

/// An amount of slots and GPUs, or their products with a time in ms.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) slots: u64,
    pub(super) gpus: u64,
}

impl Usage {
    pub(super) fn add(&mut self, other: Self, times: u64) {
        self.slots += other.slots * times;
        self.gpus += other.gpus * times;
    }
}

/// What a host has, or what a job needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) slots: u32,
    pub(super) gpus: u64,
    pub(super) memory_gib: u64,
}

impl Size {
    pub(super) fn resources(self) -> Vec<(&'static str, u64)> {
        let all = [("gpu", self.gpus), ("mem", self.memory_gib << 10)];
        all.into_iter().filter(|(_, amount)| *amount > 0).collect()
    }

    pub(super) fn usage(self) -> Usage {
        Usage { slots: self.slots.into(), gpus: self.gpus }
    }
}

const fn size(slots: u32, gpus: u64, memory_gib: u64) -> Size {
    Size { slots, gpus, memory_gib }
}

/// Equal jobs of one owner, which keep arriving for as long as the workload runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sweep {
    pub(super) owner: usize,
    pub(super) size: Size,
    /// A job runs for between half of this time and all of it.
    pub(super) longest_job_ms: u64,
    pub(super) priority: u8,
    /// If set, the jobs are the elements of an array with this limit.
    pub(super) limit: Option<u32>,
    pub(super) arrival_ms: u64,
}

impl Sweep {
    /// Returns whether its jobs start before all others, and outlast the workload.
    pub(super) fn is_standing(&self) -> bool {
        self.arrival_ms == 0
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Cpu,
    Gpu,
    /// One job at a time, which needs most of something that the first host has.
    Large,
}

#[derive(Debug)]
pub(super) struct Workload {
    pub(super) seed: u64,
    pub(super) owners: usize,
    pub(super) hosts: Vec<Size>,
    pub(super) sweeps: Vec<Sweep>,
}

impl Workload {
    /// Every job fits on the first host, beside the standing jobs.
    pub(super) fn generate(seed: u64) -> Self {
        use Kind::{Cpu, Gpu, Large};
        let rng = &mut Rng::with_seed(seed);
        let mut room =
            size(pick(rng, &[8, 12, 16]), pick(rng, &[2, 4, 4, 6]), pick(rng, &[64, 128]));
        let mut hosts = vec![room];
        for _ in 0..pick(rng, &[0, 0, 1, 2]) {
            hosts.push(size(pick(rng, &[4, 8]), pick(rng, &[0, 2, 4]), pick(rng, &[32, 64])));
        }
        let has_priorities = pick(rng, &[false, false, false, false, true]);
        // The first owner may hold a GPU, or half of a host's slots, all the time.
        let standing = pick(rng, &[None, Some((1, 1)), Some((room.slots / 2, 0))]);
        let mut sweeps = Vec::new();
        if let Some((count, gpus)) = standing {
            (room.slots, room.gpus) = (room.slots - count, room.gpus - gpus);
            sweeps.push(Sweep {
                owner: 0,
                size: size(1, gpus, 0),
                longest_job_ms: 2 * DURATION_MS,
                priority: 0,
                limit: Some(count),
                arrival_ms: 0,
            });
        }
        let (owners, mut own) = (pick(rng, &[2, 2, 3, 3, 4]), Vec::<Sweep>::new());
        for owner in 0..owners {
            let mixes: &[&[Kind]] = match standing.filter(|_| owner == 0) {
                Some((_, 0)) => &[&[Gpu], &[Gpu], &[Cpu, Gpu]],
                Some(_) => &[&[Large], &[Large], &[Cpu, Gpu]],
                None => &[&[Gpu], &[Cpu], &[Cpu, Gpu], &[Cpu, Gpu], &[Cpu, Gpu], &[Gpu, Large]],
            };
            // The last owner may have the same demand as the one before.
            own = if owner == owners - 1 && pick(rng, &[false, true]) {
                own.iter().map(|it| Sweep { owner, ..*it }).collect()
            } else {
                let kinds = pick(rng, mixes).iter();
                kinds.map(|kind| random_sweep(rng, owner, *kind, room, has_priorities)).collect()
            };
            sweeps.extend(&own);
        }
        Self { seed, owners, hosts, sweeps }
    }
}

fn random_sweep(rng: &mut Rng, owner: usize, kind: Kind, room: Size, has_priority: bool) -> Sweep {
    let (most_slots, gib) = (room.slots * 3 / 4, room.memory_gib);
    let size = match kind {
        Kind::Cpu => size(pick(rng, &[1, 1, 1, 2]), 0, pick(rng, &[0, 0, gib / 16])),
        Kind::Gpu => size(
            pick(rng, &[1, 1, 2]),
            pick(rng, &[1, 1, 1, 2]).min(room.gpus),
            pick(rng, &[0, gib / 16, gib / 5]),
        ),
        Kind::Large => pick(
            rng,
            &[
                size(1, 1, gib * 9 / 10),
                size(most_slots, 1, 0),
                size(most_slots, 0, 0),
                size(2, room.gpus, gib / 2),
            ],
        ),
    };
    let limit = match kind {
        Kind::Cpu | Kind::Gpu => pick(rng, &[None, None, None, None, Some(2), Some(6)]),
        Kind::Large => Some(1),
    };
    Sweep {
        owner,
        size,
        longest_job_ms: pick(rng, &[20_000, 20_000, 40_000]),
        priority: if has_priority { pick(rng, &[0, 0, 5]) } else { 0 },
        limit,
        arrival_ms: pick(rng, &[1000, 1000, 20_000]),
    }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[(rng.u64(..) % choices.len() as u64) as usize]
}
