//! Replaying an old log still produces the same digest after every entry.

use crate::jobs::command::{Command, Limits, Release, Stamped, StatusUpdate};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::{NewJob, Serves};
use crate::jobs::options::{Options, Tags};
use crate::jobs::queue_rules::{QueueChange, Rate, Retain};
use crate::queue::machine::Machine;
use crate::queue::scheduler::{Proposed, schedule};
use crate::queue::tests::builders::{command, id, payload, queue, registration, verdict};
use crate::types::{Millis, Tag, UniqueKey};

/// The combined digest of each log in release 0.1.0. The logs also depend on its scheduler.
const DIGESTS: [u128; 12] = [
    0x90d8_7fe0_15ba_4f5d_6a32_1aed_22ac_d64d,
    0x6047_2b52_e1ae_5f55_3e11_af67_9299_5804,
    0x3943_91d6_9d98_6515_c06b_6098_20dc_5cb3,
    0xef93_4bc1_2111_1fee_f2d6_1682_476d_dfac,
    0xd4bb_b0d0_d795_2710_0275_5fa1_d8d7_e6b1,
    0x5bf5_6572_0cbf_6971_151f_0038_7dbb_cabe,
    0xc280_631f_6982_5d87_76d7_96db_879f_ab85,
    0x0b5d_3b00_a0fa_640f_68bf_ebcf_9a45_1a0d,
    0x6c30_fc6e_8dc8_e5c3_4343_3115_cee4_7afd,
    0x6af1_2618_b52d_0b03_497f_b159_b1f5_02d0,
    0x1275_b7fe_0c4a_9893_fb12_82cf_4228_9542,
    0x923d_84eb_7b6f_5d6f_ad47_803f_f1ad_d1db,
];

const ENTRIES: u64 = 400;

/// A random generator whose sequence must never change.
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    pub(crate) fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }
}

fn tags(rng: &mut Rng, names: u64) -> Tags {
    let count = rng.below(4);
    Tags::new((0..count).map(|_| Tag::new(&format!("t{}", rng.below(names))).unwrap()))
}

/// A job that may depend on earlier jobs, later jobs or itself.
fn job(rng: &mut Rng, number: u64) -> NewJob {
    let others = if rng.one_in(2) { rng.below(4) } else { 0 };
    let near = |rng: &mut Rng| id((number + 3).saturating_sub(rng.below(40)).max(1));
    let after = JobIds::new((0..others).map(|_| near(rng)).collect::<Vec<_>>());
    let hold = rng.one_in(6);
    let policies = [AfterFailed::Fail, AfterFailed::Cancel, AfterFailed::Run];
    let is_tied = hold || !after.is_empty();
    let options = Options {
        priority: if rng.one_in(5) { 9 } else { 4 },
        delay_ms: rng.one_in(9).then(|| rng.below(3_000)),
        ttl_ms: rng.one_in(9).then(|| 1 + rng.below(5_000)),
        retries: rng.below(2) as u32,
        tags: tags(rng, 30),
        unique: rng.one_in(9).then(|| UniqueKey::new(&format!("k{}", rng.below(20))).unwrap()),
        after,
        after_failed: (is_tied && rng.one_in(2)).then(|| policies[rng.below(3) as usize]),
        batch: rng.one_in(3).then(|| near(rng)),
        hold,
        ..Options::default()
    };
    let new = match rng.below(3) {
        0 => payload(number, "q", b"bytes"),
        _ => command(number),
    };
    NewJob { queue: queue(&format!("q{}", rng.below(3))), options: Options::shared(options), ..new }
}

fn random_queue_change(rng: &mut Rng) -> QueueChange {
    match rng.below(7) {
        0 => QueueChange::Pause,
        1 | 2 => QueueChange::Resume,
        3 | 4 => QueueChange::Limit(rng.one_in(2).then(|| 1 + rng.below(9) as u32)),
        5 => QueueChange::Rate(rng.one_in(2).then_some(Rate { count: 5, per_ms: 1_000 })),
        _ => QueueChange::Retain(Some(Retain { count: Some(rng.below(20)), ..Retain::default() })),
    }
}

/// Generates the next entry from the current state.
pub(crate) fn next_command(rng: &mut Rng, machine: &Machine, numbers: &mut u64) -> Command {
    let some = |rng: &mut Rng, numbers: u64| {
        let count = 1 + rng.below(40);
        let from = rng.below(numbers.max(1));
        (0..count).map(|at| id(1 + (from + at * 7) % (numbers + 3))).collect::<Vec<_>>()
    };
    let workers: Vec<_> = machine.workers().map(|it| (it.id.clone(), it.incarnation)).collect();
    let running =
        || machine.workers().flat_map(|it| it.running.iter().map(|(fence, job)| (*job, *fence)));
    match rng.below(16) {
        0..=4 => {
            let count = 1 + rng.below(60);
            let first = *numbers + 1;
            *numbers += count;
            let jobs = (first..first + count).map(|number| job(rng, number)).collect();
            if rng.one_in(4) { Command::SubmitAtomic(jobs, None) } else { Command::SubmitJob(jobs) }
        }
        5..=7 => Command::AssignJob(schedule(machine, &|_, _| true, &Proposed::default(), 64)),
        8 | 9 => {
            let ended = running().filter(|_| !rng.one_in(3)).collect::<Vec<_>>();
            let report =
                |(job, fence)| StatusUpdate { job, fence, verdict: verdict(!rng.one_in(4)) };
            Command::BatchUpdateJobStatus(ended.into_iter().map(report).map(Into::into).collect())
        }
        10 => {
            let name = format!("w{}", rng.below(8));
            let serves = match rng.below(3) {
                0 => Serves::Payloads(vec![queue("q0"), queue("q2")]),
                _ => Serves::Commands,
            };
            let mut new = registration(&name, 1 + rng.below(100), 1 + rng.below(12) as u32, serves);
            new.tags =
                Tags::new(tags(rng, 30).as_slice().iter().chain(tags(rng, 9).as_slice()).cloned());
            Command::RegisterWorker(new, None)
        }
        11 => Command::CancelJob(some(rng, *numbers)),
        12 => Command::retrying(some(rng, *numbers)),
        13 => Command::ChangeQueue(queue(&format!("q{}", rng.below(3))), random_queue_change(rng)),
        14 if rng.one_in(3) => Command::PurgeJob(some(rng, *numbers)),
        14 => Command::CloseBatch(id(1 + rng.below(*numbers + 1))),
        _ => match workers.get(rng.below(8) as usize) {
            Some(lost) if rng.one_in(2) => Command::WorkerLost(vec![lost.clone()]),
            Some((worker, incarnation)) => Command::ReleaseJob(Release {
                worker: worker.clone(),
                incarnation: *incarnation,
                jobs: running().take(3).collect(),
                leaving: rng.one_in(2),
            }),
            None => Command::RegisterWorker(registration("w0", 1, 8, Serves::Commands), None),
        },
    }
}

/// Applies the log for a seed and returns the combination of the digests after each entry.
fn replay(seed: u64) -> u128 {
    let (mut rng, mut machine, mut numbers) = (Rng::new(seed), Machine::new(), 0);
    let (mut now, mut sum) = (1_000, 0_u128);
    for entry in 0..ENTRIES {
        let command = match entry {
            0 => Command::SetLimits(Limits { finished_count_max: 300, ..Limits::default() }),
            _ => next_command(&mut rng, &machine, &mut numbers),
        };
        now += rng.below(400);
        machine.apply(machine.applied_index().next(), &Stamped { now: Millis(now), command });
        sum = sum.rotate_left(1) ^ machine.digest().0;
    }
    machine.assert_consistent();
    sum
}

#[test]
fn first_release_logs_replay_to_the_same_digests() {
    let digests: Vec<u128> = (0..DIGESTS.len() as u64).map(replay).collect();
    assert_eq!(digests, DIGESTS, "{digests:#x?}");
}
