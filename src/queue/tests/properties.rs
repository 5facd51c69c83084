//! Invariants that hold after any sequence of commands.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use crate::jobs::command::{
    AddCron, Command, CronFire, Event, Limits, Outcome, Pair, Registration, Release, RetryOutcome,
    Stamped, StatusUpdate,
};
use crate::jobs::cron::{CronChange, Missed, NewCron, Placing};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::intake::{Intake, ProgressReport};
use crate::jobs::job::correction::Correction;
use crate::jobs::job::{Body, NewJob, Serves, Status, Verdict};
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::options::{Options, Tags, UniqueUntil};
use crate::jobs::queue_rules::{QueueChange, Rate, Retain};
use crate::jobs::reason::Reason;
use crate::queue::codec::{decode, encode};
use crate::queue::index::ready_lines::Class;
use crate::queue::job::Job;
use crate::queue::machine::{Applied, Machine};
use crate::queue::scheduler::{Proposed, schedule};
use crate::queue::tests::builders::{id, queue, tags, verdict, worker};
use crate::queue::tests::rig::{records, snapshot_round_trip};
use crate::queue::tests::size::sample_or_full;
use crate::types::{
    CronName, Fence, GroupName, Incarnation, Index, JobId, Millis, QueueName, Tag, UniqueKey,
    WorkerId,
};

const WORKERS: [&str; 4] = ["a", "b", "c", "d"];

/// One step over a small set of jobs and workers. It is converted to a command using the machine's
/// state, so that most commands have an effect.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Submit(Vec<(u64, u8)>),
    SubmitAtomic(Vec<(u64, u8)>),
    Assign(Vec<(u64, usize)>),
    Schedule { max: usize },
    Register { worker: usize, start: u64, slots: u32, serves: u8, gave_up: Option<u64> },
    Report(Vec<(u64, u64, bool)>),
    Cancel(Vec<u64>),
    Release { worker: usize, jobs: Vec<u64>, leaving: bool },
    Lose { worker: usize, start: Option<u64> },
    Limits(Limits),
    Noop,
    Wait(u64),
    Tick,
    Change(u8, QueueChange),
    Retry(Vec<u64>),
    Purge(Vec<u64>),
    SetIntake(usize, Intake),
    ReportProgress(u64, u64, u8),
    AddCron(u8, u8),
    ChangeCron(u8, CronChange),
    FireCron(u64),
    Close(u64),
    // The remaining steps require level 7.
    SubmitToGroup(Vec<(u64, u8, u8)>),
    ChangeGroupRules(u8, GroupRuleChange),
    Fail(u64, NextStep),
    RunNow(u64),
    // The remaining step requires level 9.
    Update(u64, Correction, bool),
}

fn limits() -> impl Strategy<Value = Limits> {
    (0u64..8, 0u64..3_000, 0u64..4_000, 1u64..3, 0u64..2_000, 0u32..4, 0u32..5).prop_map(
        |(count, age, bytes, room, kept, attempts, workers)| Limits {
            finished_count_max: count,
            finished_age_ms_max: age,
            finished_bytes_max: bytes,
            dead_age_ms_max: age,
            dead_bytes_max: bytes,
            resident_bytes_max: room * 8_000,
            id_kept_ms: kept,
            attempts_max: attempts,
            workers_max: workers,
        },
    )
}

fn change() -> impl Strategy<Value = QueueChange> {
    let ages = || prop::option::of(0u64..60_000);
    let retain = (0u64..4, ages(), prop::option::of(0u64..4), ages()).prop_map(
        |(count, age_ms, dead_count, dead_age_ms)| Retain {
            count: Some(count),
            age_ms,
            dead_count,
            dead_age_ms,
        },
    );
    let rate = (1u32..4, 1u64..900).prop_map(|(count, per_ms)| Rate { count, per_ms });
    prop_oneof![
        1 => Just(QueueChange::Pause),
        2 => Just(QueueChange::Resume),
        1 => Just(QueueChange::Drain),
        2 => prop::option::of(0u32..4).prop_map(QueueChange::Limit),
        2 => prop::option::of(rate).prop_map(QueueChange::Rate),
        2 => prop::option::of(retain).prop_map(QueueChange::Retain),
    ]
}

pub(crate) fn op() -> impl Strategy<Value = Op> {
    let job = || 0u64..24;
    let who = || 0usize..4;
    prop_oneof![
        4 => prop::collection::vec((job(), 0u8..180), 0..6).prop_map(Op::Submit),
        2 => prop::collection::vec((job(), 0u8..180), 0..4).prop_map(Op::SubmitAtomic),
        1 => prop::collection::vec((0u64..4, 0u8..2), 0..3).prop_map(Op::SubmitAtomic),
        2 => prop::collection::vec((job(), who()), 0..5).prop_map(Op::Assign),
        4 => (0usize..6).prop_map(|max| Op::Schedule { max }),
        3 => (who(), 0u64..5, 0u32..4, 0u8..8, prop::option::of(0u64..5)).prop_map(
            |(worker, start, slots, serves, gave_up)| Op::Register { worker, start, slots, serves, gave_up }
        ),
        4 => prop::collection::vec((job(), 0u64..4, any::<bool>()), 0..5).prop_map(Op::Report),
        1 => prop::collection::vec(job(), 0..3).prop_map(Op::Cancel),
        1 => (who(), prop::collection::vec(job(), 0..4), any::<bool>())
            .prop_map(|(worker, jobs, leaving)| Op::Release { worker, jobs, leaving }),
        1 => (who(), prop::option::weighted(0.2, 0u64..5))
            .prop_map(|(worker, start)| Op::Lose { worker, start }),
        1 => limits().prop_map(Op::Limits),
        1 => Just(Op::Noop),
        3 => (0u64..2_000).prop_map(Op::Wait),
        2 => Just(Op::Tick),
        2 => (0u8..3, change()).prop_map(|(queue, change)| Op::Change(queue, change)),
        1 => prop::collection::vec(job(), 0..3).prop_map(Op::Retry),
        1 => prop::collection::vec(job(), 0..3).prop_map(Op::Purge),
        2 => (who(), 0u8..6).prop_map(|(worker, intake)| {
            Op::SetIntake(worker, Intake::from_code(intake).unwrap_or(Intake::Open))
        }),
        2 => (job(), 0u64..4, 0u8..120).prop_map(|(job, stale, percent)| Op::ReportProgress(job, stale, percent)),
        1 => (0u8..2, 0u8..4).prop_map(|(which, shape)| Op::AddCron(which, shape)),
        1 => (0u8..3, cron_change()).prop_map(|(which, change)| Op::ChangeCron(which, change)),
        2 => (0u64..4).prop_map(Op::FireCron),
        2 => (0u64..6).prop_map(Op::Close),
    ]
}

pub(crate) fn ops() -> impl Strategy<Value = Vec<Op>> {
    prop::collection::vec(op(), 0..80)
}

fn cron_change() -> impl Strategy<Value = CronChange> {
    prop_oneof![
        2 => Just(CronChange::Pause),
        2 => Just(CronChange::Resume),
        1 => Just(CronChange::Remove),
        1 => (0u64..24).prop_map(|number| CronChange::Trigger(id(number))),
    ]
}

fn cron_name(which: u8) -> CronName {
    CronName::new(["c", "d", "e"][usize::from(which)]).unwrap()
}

fn new_cron(which: u8, shape: u8) -> NewCron {
    let NewJob { queue, body, options, .. } = new_job(1, shape * 12 + which * 4);
    let missed = Missed::ALL[usize::from(shape % 3)];
    let spec = if shape == 3 { "@every 0s" } else { "@every 1s" };
    NewCron {
        name: cron_name(which),
        spec: spec.into(),
        tz: "UTC".into(),
        missed,
        queue,
        body,
        options,
    }
}

/// Fires due slots, and occasionally slots that are not due.
fn cron_fires(machine: &Machine, ahead: u64) -> Vec<CronFire> {
    let now = Millis(machine.now().0 + ahead / 3 * 700);
    let due = machine.crons().due(now).map(|(slot_ms, cron)| CronFire {
        name: cron.new.name.clone(),
        created: Index(cron.created.0 + ahead / 2 % 2),
        slot_ms,
        next_ms: Some(Millis(cron.resumes_after(slot_ms, now).0 + 1_000)),
        left_out: None,
    });
    due.collect()
}

pub(crate) fn new_job(number: u64, shape: u8) -> NewJob {
    let (shape, asks) = (shape % 12, shape / 12);
    let body = match shape % 4 {
        0 => Body::Command(vec!["run".into(), String::new(), number.to_string()]),
        1 => Body::Payload(Bytes::from(vec![shape; number as usize])),
        2 => Body::Payload(Bytes::new()),
        _ => Body::Command(vec![if shape > 9 { String::new() } else { "x".into() }]),
    };
    NewJob {
        id: id(number),
        queue: queue(["p", "q", "r"][usize::from(shape / 4)]),
        body,
        options: Options::shared(match asks {
            7 | 8 if number.is_multiple_of(3) => Options { replace: true, ..options(asks) },
            0..9 => options(asks),
            // The first few are the callbacks of batches.
            _ if number < 4 => dependency_options(number, 11),
            _ => dependency_options(number, asks),
        }),
    }
}

fn in_group(job: NewJob, group: u8) -> NewJob {
    let mut options = job.options.as_deref().cloned().unwrap_or_default();
    options.group = GroupName::new(&format!("g{group}")).ok();
    if options.unique.is_some() && options.unique_for_ms.is_none() && group > 0 {
        options.unique_until = UniqueUntil::Started;
    }
    NewJob { options: Options::shared(options), ..job }
}

/// A job depends on the jobs with half and a third of its number.
fn dependency_options(number: u64, asks: u8) -> Options {
    let none = Options::default();
    let (half, third) = (id(number / 2), id(number / 3));
    match asks {
        9 => Options { after: JobIds::new([half]), ..none },
        10 => {
            let after_failed = Some(AfterFailed::Cancel);
            Options { after: JobIds::new([half, third]), after_failed, ..none }
        }
        11 => {
            let after_failed = number.is_multiple_of(2).then_some(AfterFailed::Fail);
            Options { hold: true, after_failed, ..none }
        }
        12 => Options { batch: Some(id(number % 2 * 2)), ..none },
        14 if number.is_multiple_of(2) => Options { batch: Some(id(number % 4)), ..none },
        13 => {
            let after_failed = Some(AfterFailed::Run);
            let batch = Some(id(number % 5));
            Options { after: JobIds::new([third]), batch, after_failed, ..none }
        }
        // Often a later job, which causes a cycle or an ordering error.
        _ => Options {
            after: JobIds::new([id(23 - number)]),
            hold: number.is_multiple_of(3),
            ..none
        },
    }
}

/// Generates either no options or one of each kind.
fn options(asks: u8) -> Options {
    let none = Options::default();
    match asks {
        1 => Options { priority: 9, retries: 1, backoff_ms: 300, ..none },
        2 => Options { priority: 1, delay_ms: Some(700), tags: tags(&["gpu"]), ..none },
        3 => Options { at_ms: Some(Millis(4_000)), ttl_ms: Some(1_500), ..none },
        4 => Options { timeout_ms: Some(500), retries: 2, backoff_ms: 0, ..none },
        5 => Options { ttl_ms: Some(900), tags: tags(&["gpu", "fast"]), ..none },
        6 => Options { priority: 11, ..none },
        7 => Options { unique: UniqueKey::new("k").ok(), ..none },
        8 => Options { unique: UniqueKey::new("k").ok(), unique_for_ms: Some(800), ..none },
        _ => none,
    }
}

fn incarnation_of(machine: &Machine, worker: &WorkerId) -> Incarnation {
    machine.worker(worker).map_or(Incarnation(0), |it| it.incarnation)
}

fn fence_of(machine: &Machine, job: JobId) -> Fence {
    machine.job(job).and_then(|job| job.fence()).unwrap_or_default()
}

fn serves_for(which: u8) -> Serves {
    match which {
        0..4 => Serves::Commands,
        4 => Serves::Payloads(vec![queue("p")]),
        5 => Serves::Payloads(vec![queue("r"), queue("q")]),
        6 => Serves::Payloads(vec![queue("p"), queue("p")]),
        _ => Serves::Payloads(vec![]),
    }
}

fn command(machine: &Machine, op: &Op) -> Option<Command> {
    let name = |which: usize| worker(WORKERS[which]);
    let new_jobs =
        |jobs: &[_]| jobs.iter().map(|&(number, shape)| new_job(number, shape)).collect();
    Some(match op {
        Op::Submit(jobs) => Command::SubmitJob(new_jobs(jobs)),
        Op::SubmitAtomic(jobs) => Command::SubmitAtomic(new_jobs(jobs), None),
        Op::Assign(pairs) => Command::AssignJob(
            pairs
                .iter()
                .map(|(number, which)| Pair {
                    job: id(*number),
                    incarnation: incarnation_of(machine, &name(*which)),
                    worker: name(*which),
                })
                .collect(),
        ),
        Op::Schedule { max } => {
            Command::AssignJob(schedule(machine, &|_, _| true, &Proposed::default(), *max))
        }
        Op::Register { worker, start, slots, serves, gave_up } => Command::RegisterWorker(
            Registration {
                worker: name(*worker),
                incarnation: Incarnation(*start),
                slots: *slots,
                serves: serves_for(*serves),
                tags: options([0, 2, 5][(*slots % 3) as usize]).tags,
                gave_up: gave_up.map(Incarnation),
            },
            None,
        ),
        Op::Report(reports) => Command::BatchUpdateJobStatus(
            reports
                .iter()
                .map(|(number, stale, completed)| StatusUpdate {
                    job: id(*number),
                    fence: Fence(fence_of(machine, id(*number)).0.saturating_sub(stale / 3)),
                    verdict: match number % 5 {
                        // Exit code 75 requests a later retry.
                        0 if !completed => Verdict { exit_code: Some(75), ..verdict(false) },
                        _ => verdict(*completed),
                    },
                })
                .map(Into::into)
                .collect(),
        ),
        Op::Cancel(numbers) => Command::CancelJob(numbers.iter().copied().map(id).collect()),
        Op::Release { worker, jobs, leaving } => Command::ReleaseJob(Release {
            worker: name(*worker),
            incarnation: incarnation_of(machine, &name(*worker)),
            jobs: jobs.iter().map(|it| (id(*it), fence_of(machine, id(*it)))).collect(),
            leaving: *leaving,
        }),
        Op::Lose { worker, start } => {
            let start = start.map_or(incarnation_of(machine, &name(*worker)), Incarnation);
            Command::WorkerLost(vec![(name(*worker), start)])
        }
        Op::Limits(limits) => Command::SetLimits(*limits),
        Op::Tick => Command::Tick,
        Op::Change(which, change) => {
            Command::ChangeQueue(queue(["p", "q", "r"][usize::from(*which)]), *change)
        }
        Op::Retry(numbers) => Command::retrying(numbers.iter().copied().map(id).collect()),
        Op::Purge(numbers) => Command::PurgeJob(numbers.iter().copied().map(id).collect()),
        Op::SetIntake(worker, intake) => Command::ChangeWorker(name(*worker), *intake),
        Op::ReportProgress(number, stale, percent) => Command::ReportProgress(ProgressReport {
            job: id(*number),
            fence: Fence(fence_of(machine, id(*number)).0.saturating_sub(stale / 3)),
            percent: *percent,
            note: "n".repeat(usize::from(*percent % 3)),
        }),
        Op::AddCron(which, shape) => {
            let cron = Arc::new(new_cron(*which, *shape));
            Command::AddCron(AddCron {
                cron,
                next_ms: Some(Millis(machine.now().0 + 500)),
                placing: Placing { replace: shape % 2 == 1, source: None },
            })
        }
        Op::ChangeCron(which, change) => {
            let next_ms =
                matches!(change, CronChange::Resume).then(|| Millis(machine.now().0 + 300));
            Command::ChangeCron(cron_name(*which), *change, next_ms)
        }
        Op::Close(number) => Command::CloseBatch(id(*number)),
        Op::FireCron(ahead) => Command::FireCron(cron_fires(machine, *ahead)),
        Op::SubmitToGroup(jobs) => Command::SubmitJob(
            jobs.iter()
                .map(|(number, shape, it)| in_group(new_job(*number, *shape), *it))
                .collect(),
        ),
        Op::ChangeGroupRules(which, change) => {
            Command::ChangeGroupRules(queue(["p", "q", "r"][usize::from(*which)]), *change)
        }
        Op::Fail(nth, next) => fail_running_job_command(machine, *nth, *next)?,
        Op::RunNow(number) => Command::RunNow(vec![id(*number)]),
        Op::Update(job, correction, for_retry) => {
            Command::UpdateJobs(vec![id(*job)], Box::new(correction.clone()), (*for_retry).into())
        }
        Op::Noop | Op::Wait(_) => return None,
    })
}

/// Fails one of the running jobs, if there is any.
fn fail_running_job_command(machine: &Machine, nth: u64, next: NextStep) -> Option<Command> {
    let mut jobs = (0..24).filter_map(|number| machine.job(id((nth + number) % 24)));
    let job = jobs.find(|job| job.status == Status::Running)?;
    let update = StatusUpdate { job: job.id, fence: job.fence()?, verdict: verdict(false) };
    Some(Command::BatchUpdateJobStatus(vec![AttemptReport::new(update, next)]))
}

/// Called after each entry with the machine, the command (`None` for a no-op) and the result.
pub(crate) type Observer<'a> = dyn FnMut(&Machine, Option<&Stamped>, Option<&Applied>) + 'a;

pub(crate) fn run(machine: &mut Machine, ops: &[Op], see: &mut Observer<'_>) {
    let mut now = 1_000;
    for op in ops {
        if let Op::Wait(ms) = op {
            now += ms;
            continue;
        }
        let index = machine.applied_index().next();
        match command(machine, op) {
            Some(command) => {
                let stamped = Stamped { now: Millis(now), command };
                let applied = machine.apply(index, &stamped);
                see(machine, Some(&stamped), Some(&applied));
            }
            None => {
                machine.apply_noop(index);
                see(machine, None, None);
            }
        }
    }
}

fn was_postponed(job: &Arc<Job>) -> bool {
    job.extra.as_ref().is_some_and(|extra| extra.put_off > 0)
}

/// Checks that `why` agrees with the scheduler.
pub(crate) fn check_reasons(machine: &Machine) {
    let pairs = schedule(machine, &|_, _| true, &Proposed::default(), usize::MAX);
    for job in (0..24).map(id) {
        let why = machine.why(job);
        assert_eq!(why.is_some(), machine.job(job).is_some());
        let Some(why) = why else { continue };
        assert!(!why.reasons.is_empty(), "{why:?}");
        let is_held_up = why.reasons.iter().any(Reason::holds);
        let is_given = pairs.iter().any(|pair| pair.job == job);
        // One round may start several jobs of an ordered group, each of which unblocks the next.
        let is_first = pairs.first().is_some_and(|pair| pair.job == job);
        let is_order =
            |it: &Reason| matches!(it, Reason::Other { name, .. } if name == "group_order");
        let is_blocked = why.reasons.iter().any(|it| it.holds() && (is_first || !is_order(it)));
        assert!(!(is_given && is_blocked), "given in spite of {why:?}");
        // If nothing blocks this job, some job must be assigned: this one, an earlier one,
        // or one from another queue.
        let waits = why.status == Status::Pending && !is_held_up;
        assert!(!waits || !pairs.is_empty(), "not given, and nobody else: {why:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: sample_or_full(60, 200), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn machine_is_consistent_after_every_entry(ops in ops()) {
        let mut machine = Machine::new();
        run(&mut machine, &ops, &mut |machine, _, _| {
            machine.assert_consistent();
            assert_eq!(machine.recount(), machine.digest());
        });
    }

    #[test]
    fn fences_strictly_increase_and_finished_jobs_never_change(ops in ops()) {
        let mut machine = Machine::new();
        let mut last = Fence(0);
        let mut ended: Vec<(JobId, Status)> = Vec::new();
        run(&mut machine, &ops, &mut |machine, stamped, applied| {
            for event in applied.iter().flat_map(|it| &it.events) {
                match event {
                    Event::Assigned { fence, .. } => {
                        assert!(*fence > last, "{fence} after {last}");
                        last = *fence;
                    }
                    Event::Withdrawn { fence, .. } => assert!(*fence <= last),
                    Event::Ended { job, status } => ended.push((*job, *status)),
                }
            }
            ended.retain(|(job, _)| machine.is_known(*job));
            if let Some(Outcome::Retried(results)) = applied.map(|it| &it.outcome) {
                let Some(Stamped { command: Command::RetryJob(ids, _), .. }) = stamped else {
                    panic!("nothing else is retried")
                };
                for (id, _) in ids.iter().zip(results).filter(|(_, it)| **it == RetryOutcome::Retried) {
                    ended.retain(|(job, _)| job != id);
                }
            }
            for (job, status) in &ended {
                assert!(machine.job(*job).is_none_or(|job| job.status == *status));
            }
        });
    }

    #[test]
    fn jobs_needing_the_same_workers_start_by_priority_then_commit_order(ops in ops()) {
        let mut machine = Machine::new();
        run(&mut machine, &ops, &mut |_, _, _| {});
        let pairs = schedule(&machine, &|_, _| true, &Proposed::default(), 4096);
        let mut last: BTreeMap<Class, (Reverse<u8>, u64)> = BTreeMap::new();
        for pair in pairs {
            let job = machine.job(pair.job).unwrap();
            let place = (Reverse(job.options().priority), job.sequence);
            if let Some(former) = last.insert(job.class(), place) {
                prop_assert!(former < place);
            }
        }
    }

    #[test]
    fn queues_never_exceed_their_limit_or_rate(ops in ops()) {
        let mut machine = Machine::new();
        // Job start times per queue since its rate limit was set.
        let mut begun: BTreeMap<QueueName, (Option<Rate>, Vec<u64>)> = BTreeMap::new();
        run(&mut machine, &ops, &mut |machine, _, applied| {
            let mut began: BTreeMap<QueueName, u64> = BTreeMap::new();
            for event in applied.iter().flat_map(|it| &it.events) {
                if let Event::Assigned { job, .. } = event {
                    *began.entry(machine.job(*job).unwrap().queue.clone()).or_default() += 1;
                }
            }
            for (name, queue) in machine.queues() {
                let count = began.get(name).copied().unwrap_or_default();
                let rules = queue.rules.as_deref().copied().unwrap_or_default();
                let (rate, times) = begun.entry(name.clone()).or_default();
                if *rate != rules.rate {
                    (*rate, *times) = (rules.rate, Vec::new());
                }
                times.extend(std::iter::repeat_n(machine.now().0, count as usize));
                assert!(count == 0 || rules.paused_ms.is_none(), "{name} is paused");
                if let Some(limit) = rules.limit.filter(|_| count > 0) {
                    assert!(queue.counts.running <= u64::from(limit), "{name}");
                }
                let Some(rate) = rate else { continue };
                for (at, first) in times.iter().enumerate() {
                    let within = times[at..].iter().filter(|it| *it - first < rate.per_ms).count();
                    let slack = 10 * u64::from(rate.count) / rate.per_ms + 2;
                    assert!(within as u64 <= u64::from(rate.count) + slack, "{name}: {times:?}");
                }
            }
        });
    }

    #[test]
    fn explained_wait_reasons_agree_with_the_scheduler(ops in ops()) {
        run(&mut Machine::new(), &ops, &mut |machine, _, _| check_reasons(machine));
    }

    #[test]
    fn no_job_starts_before_its_prerequisites(ops in ops()) {
        // Keyed by id and commit order, because ids are reused.
        let mut all: BTreeMap<JobId, Arc<Job>> = BTreeMap::new();
        let mut ended: BTreeSet<(JobId, u64)> = BTreeSet::new();
        let mut completed = ended.clone();
        let mut revived: BTreeSet<JobId> = BTreeSet::new();
        run(&mut Machine::new(), &ops, &mut |machine, stamped, applied| {
            for (number, job) in (0..24).filter_map(|it| Some((id(it), machine.job(id(it))?))) {
                if all.insert(number, Arc::clone(job)).is_some_and(|it| it.sequence != job.sequence) {
                    revived.remove(&number);
                }
            }
            if let Some(Stamped { command: Command::RetryJob(ids, _), .. }) = stamped {
                revived.extend(ids);
            }
            // A job that one entry submitted, ended and purged never started.
            for event in applied.iter().flat_map(|it| &it.events) {
                if let Event::Ended { job, status } = event
                    && let Some(known) = all.get(job)
                {
                    ended.insert((*job, known.sequence));
                    if *status == Status::Completed {
                        completed.insert((*job, known.sequence));
                    }
                }
            }
            for event in applied.iter().flat_map(|it| &it.events) {
                let Event::Assigned { job, .. } = event else { continue };
                let job = machine.job(*job).unwrap();
                let policy = job.options().if_failed();
                for other in job.options().after.as_slice() {
                    let Some(other) = machine.job(*other) else { continue };
                    let key = (other.id, other.sequence);
                    let is_late = other.sequence > job.sequence;
                    assert!(is_late || ended.contains(&key), "{} began before {}", job.id, other.id);
                    let must = policy != AfterFailed::Run && !revived.contains(&job.id);
                    assert!(!must || is_late || completed.contains(&key), "{} began", job.id);
                }
                if job.members().is_none() {
                    continue;
                }
                for member in (0..24).filter_map(|it| machine.job(id(it))) {
                    let is_one = member.options().batch == Some(job.id) && member.sequence > job.sequence;
                    let key = (member.id, member.sequence);
                    assert!(!is_one || ended.contains(&key), "{} began before {}", job.id, member.id);
                }
            }
        });
    }

    #[test]
    fn no_job_waits_forever(ops in ops()) {
        let mut machine = Machine::new();
        run(&mut machine, &ops, &mut |_, _, _| {});
        // Close all batches, then assign and complete every runnable job.
        let mut now = machine.now().0;
        let mut apply = |machine: &mut Machine, command| {
            now += 1_000_000;
            machine.apply(machine.applied_index().next(), &Stamped { now: Millis(now), command });
        };
        for name in ["p", "q", "r"].map(queue) {
            for change in [QueueChange::Resume, QueueChange::Limit(None), QueueChange::Rate(None)] {
                apply(&mut machine, Command::ChangeQueue(name.clone(), change));
            }
        }
        let tags = Tags::new(["gpu", "fast"].map(|tag| Tag::new(tag).unwrap()));
        let payloads = Serves::Payloads(["p", "q", "r"].map(queue).into());
        apply(&mut machine, Command::SetLimits(Limits::default()));
        for (name, serves) in [("all", Serves::Commands), ("own", payloads)] {
            let registration = Registration {
                worker: worker(name),
                incarnation: Incarnation(1),
                slots: 100,
                serves,
                tags: tags.clone(),
                gave_up: None,
            };
            apply(&mut machine, Command::RegisterWorker(registration, None));
        }
        (0..24).for_each(|number| apply(&mut machine, Command::CloseBatch(id(number))));
        for _ in 0..60 {
            let pairs = schedule(&machine, &|_, _| true, &Proposed::default(), 4096);
            apply(&mut machine, Command::AssignJob(pairs));
            let jobs = (0..24).filter_map(|number| machine.job(id(number)));
            let running = jobs.filter(|job| job.status == Status::Running);
            let reports = running.filter_map(|job| {
                Some(StatusUpdate { job: job.id, fence: job.fence()?, verdict: verdict(true) })
            });
            let reports = reports.map(Into::into).collect();
            apply(&mut machine, Command::BatchUpdateJobStatus(reports));
        }
        for job in (0..24).filter_map(|number| machine.job(id(number))) {
            prop_assert!(job.status.is_final(), "{:?}", machine.why(job.id));
        }
    }

    #[test]
    fn replicas_are_byte_identical(ops in ops()) {
        let mut leader = Machine::new();
        let mut follower = Machine::new();
        run(&mut leader, &ops, &mut |leader, stamped, applied| {
            let index = leader.applied_index();
            match stamped {
                Some(stamped) => {
                    let decoded = decode(&encode(stamped)).unwrap();
                    assert_eq!(&decoded, stamped);
                    assert_eq!(Some(&follower.apply(index, &decoded)), applied);
                }
                None => follower.apply_noop(index),
            }
            assert_eq!(leader.digest(), follower.digest());
        });
        prop_assert_eq!(records(&leader), records(&follower));
        prop_assert_eq!(leader.digests(), follower.digests());
    }

    #[test]
    fn restored_image_behaves_identically(ops in ops(), cut in 0usize..80) {
        let (before, after) = ops.split_at(cut.min(ops.len()));
        let mut machine = Machine::new();
        run(&mut machine, before, &mut |_, _, _| {});
        let mut copy = snapshot_round_trip(&machine);
        copy.assert_consistent();
        prop_assert!(copy == machine);
        prop_assert_eq!(records(&copy), records(&machine));
        run(&mut machine, after, &mut |_, _, _| {});
        run(&mut copy, after, &mut |_, _, _| {});
        prop_assert!(copy == machine);
    }
}

/// Outcomes that the generated commands must each produce at least once.
const EXPECTED_OUTCOMES: &[&str] = &[
    "Created",
    "Known",
    "AlreadyExists",
    "Exhausted",
    "Draining",
    "queue Changed",
    "queue Invalid",
    "retry Retried",
    "retry Refused",
    "retry NotFound",
    "together true",
    "together false",
    "none AlreadyExists",
    "none Taken",
    "none Exhausted",
    "none Draining",
    "none Invalid",
    "purge Purged",
    "purge Open",
    "purge NotFound",
    "worker Changed",
    "worker NotFound",
    "worker Gone",
    "progress Applied",
    "progress StaleFence",
    "progress NotFound",
    "put off",
    "cron Created",
    "cron Known",
    "cron AlreadyExists",
    "cron Exhausted",
    "cron Invalid",
    "change Changed",
    "change NotFound",
    "change Refused",
    "fire Submitted",
    "fire Refused",
    "fire Stale",
    "Untied(NoPrerequisite",
    "Untied(NoBatch",
    "Untied(NotABatch",
    "Untied(BatchEnded",
    "close Closed",
    "close NotFound",
    "close NotABatch",
    "which it is after",
    "cycle",
    "later in",
    "held",
    "dropped",
    "rests",
    "not begun",
    "exit code",
    "Applied",
    "NotFound",
    "cancel Cancelled",
    "cancel Ended",
    "cancel NotFound",
    "register Registered",
    "register Exhausted",
    "register Invalid",
    "register Superseded",
    "assigned true",
    "released true",
    "lost 0",
    "lost 1",
    "forgotten",
];

/// Checks the generator: every outcome that a client can receive must occur.
#[test]
fn generated_commands_cover_every_outcome() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let mut seen = BTreeSet::new();
    for _ in 0..1200 {
        let ops = ops().new_tree(&mut runner).unwrap().current();
        run(&mut Machine::new(), &ops, &mut |machine, _, applied| {
            let Some(applied) = applied else { return };
            let actual: Vec<String> = match &applied.outcome {
                Outcome::Submitted(outcomes) => {
                    outcomes.iter().map(|it| format!("{it:?}")).collect()
                }
                Outcome::SubmittedAtomic(Ok(created)) => {
                    created.iter().map(|created| format!("together {created}")).collect()
                }
                Outcome::SubmittedAtomic(Err(not)) => vec![format!("none {:?}", not.outcome)],
                Outcome::Updated(outcomes) => outcomes.iter().map(|it| format!("{it:?}")).collect(),
                Outcome::Cancelled(outcomes) => {
                    outcomes.iter().map(|it| format!("cancel {it:?}")).collect()
                }
                Outcome::Registered(outcome) => vec![format!("register {outcome:?}")],
                Outcome::Assigned(count) => vec![format!("assigned {}", *count > 1)],
                Outcome::Released(count) => vec![format!("released {}", *count > 1)],
                Outcome::Lost(count) => vec![format!("lost {count}")],
                Outcome::QueueChanged(outcome) => vec![format!("queue {outcome:?}")],
                Outcome::Retried(outcomes) => {
                    outcomes.iter().map(|it| format!("retry {it:?}")).collect()
                }
                Outcome::Purged(outcomes) => {
                    outcomes.iter().map(|it| format!("purge {it:?}")).collect()
                }
                Outcome::WorkerChanged(outcome) => vec![format!("worker {outcome:?}")],
                Outcome::ProgressNoted(outcome) => vec![format!("progress {outcome:?}")],
                Outcome::BatchClosed(outcome) => vec![format!("close {outcome:?}")],
                Outcome::KeysChanged(outcome) => vec![format!("keys {outcome:?}")],
                Outcome::CronAdded(outcome) => vec![format!("cron {outcome:?}")],
                Outcome::CronChanged(outcome) => vec![format!("change {outcome:?}")],
                Outcome::CronsFired(outcomes) => {
                    outcomes.iter().map(|it| format!("fire {it:?}")).collect()
                }
                _ => vec![],
            };
            let short =
                |it: &String| it.split(['(', ' ', '{']).take(2).collect::<Vec<_>>().join(" ");
            seen.extend(actual.iter().map(short));
            seen.extend(
                actual
                    .iter()
                    .filter(|it| it.starts_with("Untied"))
                    .map(|it| it.rsplit_once('(').map_or("", |(what, _)| what).into()),
            );
            for part in ["cycle", "later in"] {
                if actual.iter().any(|it| it.contains(part)) {
                    seen.insert(part.into());
                }
            }
            for (key, is_so) in [
                ("held", machine.counts().held > 0),
                ("dropped", machine.counts().dead_dropped > 0),
                ("put off", (0..24).filter_map(|it| machine.job(id(it))).any(was_postponed)),
                ("rests", machine.queues().any(|(_, it)| it.rules.iter().any(|it| it.rests))),
            ] {
                if is_so {
                    seen.insert(key.into());
                }
            }
            for job in (0..24).filter_map(|number| machine.job(id(number))) {
                let past = job.extra.iter().flat_map(|extra| &extra.past);
                let error = job.ending.as_ref().and_then(|ending| ending.error.clone());
                for actual in past.map(|past| past.error.clone()).chain(error) {
                    seen.insert(actual.split(' ').take(2).collect::<Vec<_>>().join(" "));
                    if actual.contains("which it is after") || actual.starts_with("prerequisite ") {
                        seen.insert("which it is after".into());
                    }
                }
            }
            if machine.counts().forgotten > 0 {
                seen.insert("forgotten".into());
            }
        });
    }
    for wanted in EXPECTED_OUTCOMES {
        assert!(seen.contains(*wanted), "{wanted} is not among {seen:?}");
    }
    for begins in ["Invalid", "StaleFence", "Taken"] {
        assert!(seen.iter().any(|it| it.starts_with(begins)), "{begins} is not among {seen:?}");
    }
}
