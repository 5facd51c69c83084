//! The most expensive known log entry of each command.

use crate::jobs::bulk::{Action, OperationId, Stage};
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::command::{Command, Outcome, Release, StatusUpdate};
use crate::jobs::cron::{Missed, NewCron, Placing};
use crate::jobs::dependencies::AFTER_MAX;
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::intake::{Intake, ProgressReport};
use crate::jobs::job::correction::Correction;
use crate::jobs::job::{Body, NewJob, Verdict, WORKER_SLOTS_MAX};
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::options::Options;
use crate::jobs::output_layout::Layout;
use crate::jobs::queue_rules::QueueChange;
use crate::phrases::TOO_MANY_BATCHES;
use crate::types::{CronName, Incarnation, JobId, Level, QueueName, UniqueKey};
use crate::wire::message::{ATOMIC_JOBS_MAX, BATCH_JOBS_MAX, Reply, Request, WAIT_JOBS_MAX};

use super::node::{Cost, Fixture, Node, after, id, ids, job, payload, registration, tags, worker};

/// A test case: (command, description of its worst entry, measuring function, step limit). The
/// limit is 125% of the measured count, rounded up. The minimum limit is 50.
pub(crate) type Row = (&'static str, &'static str, fn(u64) -> Cost, u64);

pub(crate) const ROWS: [Row; 42] = [
    (
        "SubmitJob",
        "batch members with a waiting prerequisite, mixed with dependents of their callback",
        members,
        15_000,
    ),
    ("SubmitJob", "each job depends on the next 64 jobs", backwards, 650),
    ("SubmitJob", "one job, among commands with unmatched tags", absent_tags, 50),
    ("SubmitJob", "one member per batch, each batch with 4,000 dependents", crowded_one, 42_000),
    (
        "SubmitAtomic",
        "batch members with a waiting prerequisite, mixed with dependents of their callback",
        together,
        30_000,
    ),
    (
        "SubmitAtomic",
        "one member per batch, and all jobs depend on the batches",
        many_batches,
        30_000,
    ),
    (
        "SubmitAtomic",
        "one member per batch; half the jobs depend on the batches, and the rest on those jobs",
        followed,
        36_000,
    ),
    ("SubmitAtomic", "one member per batch, each batch with 4,000 dependents", crowded, 54_000),
    ("SubmitAtomic", "2 MB of payloads", payloads, 6_500),
    ("AssignJob", "fill queues to their limits, among unmatched jobs", to_limits, 6_700),
    (
        "AssignJob",
        "assign and finish one job; the queue is at its limit and full of unmatched jobs",
        at_limit,
        50,
    ),
    ("RegisterWorker", "restart a fully occupied worker", restarted, 19_000),
    ("RegisterWorker", "first worker with a tag that every queue needs", first_with_tag, 50),
    ("WorkerLost", "all workers at once, each fully occupied", lost, 11_000),
    (
        "BatchUpdateJobStatus",
        "one job per queue; each queue is at its limit and full of unmatched jobs",
        reported,
        6_000,
    ),
    ("CancelJob", "unique jobs, at the retention limit", cancelled, 18_000),
    ("ReleaseJob", "a fully occupied worker leaves", released, 16_000),
    ("RunStaged", "cancel all jobs, which are unique", cancelled_in_bulk, 18_000),
    ("RetryJob", "batch members with a waiting prerequisite", retried, 30_000),
    ("RetryJob", "the first half of a chain whose second half waits", retried_chain, 28_000),
    ("CancelJob", "all jobs of a fully occupied worker", stopped, 7_800),
    ("ExpireAttempts", "all cancelled attempts of a fully occupied worker", unconfirmed, 980),
    ("PurgeJob", "unique jobs", purged, 12_000),
    ("ChangeQueue", "pause and resume a queue full of unmatched jobs", paused, 50),
    ("Tick", "jobs that were delayed", delayed, 2_000),
    ("Tick", "expired jobs", expired, 3_600),
    ("Tick", "all jobs depend on one job that finishes", decided, 4_600),
    ("ChangeWorker", "drain a fully occupied worker", drained, 50),
    ("ReportProgress", "one report", progress, 50),
    ("AddCron", "one more cron", added_cron, 50),
    ("ChangeCron", "trigger", triggered, 50),
    ("FireCron", "the maximum number of crons at once", fired, 810),
    ("CloseBatch", "a batch that contains all jobs", closed, 50),
    ("SetLimits", "retention of zero (applied alone)", limited, 570),
    ("SubmitJob", "one job, among groups that are at their limit", among_full_groups, 50),
    ("UpdateJobStatus", "one job of a flooded group, among groups at their limit", in_flood, 54),
    ("ChangeGroupRules", "raise a limit that blocks all groups", unblocked_groups, 2_300),
    ("ChangeGroupRules", "set a limit that blocks all groups", blocked_groups, 2_300),
    ("ReportAttempts", "each report holds another group", held_groups, 3_300),
    ("RunNow", "delayed jobs of different groups", hurried, 31_000),
    ("UpdateJobs", "ready jobs of different groups", updated, 1_800),
    ("WriteCheckpoints", "one step of a job in a flooded group", saved_step, 50),
];

/// Number of dependents of the batch whose callback is job 1. Job 3 depends on job 2, which is
/// unfinished.
const WAITING: u64 = 3_000;

fn plain(number: u64) -> NewJob {
    job(number, "default", Options::default())
}

fn callback(number: u64) -> NewJob {
    job(number, "default", Options { hold: true, ..Options::default() })
}

fn member(number: u64, batch: u64, others: impl IntoIterator<Item = u64>) -> NewJob {
    job(number, "default", Options { batch: Some(id(batch)), ..after(others) })
}

/// A batch with many dependents, and unrelated jobs.
fn waited_for(jobs: u64) -> Fixture {
    let mut fixture = Fixture::with([callback(1), plain(2), job(3, "default", after([2]))]);
    let waiting = WAITING.min(jobs);
    fixture.submit((0..waiting).map(|number| job(10 + number, "default", after([1]))));
    fixture.submit((waiting..jobs).map(|number| plain(10 + number)));
    fixture
}

/// Alternately builds batch members and jobs that depend on the batch. Each member has a waiting
/// prerequisite.
fn interleaved_jobs(jobs: u64, count: usize) -> Vec<NewJob> {
    let new = |at| match at % 2 {
        0 => member(100 + jobs + at, 1, [3]),
        _ => job(100 + jobs + at, "default", after([1])),
    };
    (0..count as u64).map(new).collect()
}

fn assert_all_accepted(reply: &Reply) {
    let Reply::SubmittedBatch(results) = reply else { panic!("{reply:?}") };
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

fn members(jobs: u64) -> Cost {
    let mut node = Node::new(waited_for(jobs));
    let new = interleaved_jobs(jobs, BATCH_JOBS_MAX);
    node.longest(|node| assert_all_accepted(&node.ask(Request::SubmitBatch(new))))
}

fn together(jobs: u64) -> Cost {
    let mut node = Node::new(waited_for(jobs));
    let new = interleaved_jobs(jobs, ATOMIC_JOBS_MAX);
    node.longest(|node| assert_all_accepted(&node.ask(Request::SubmitAtomic(new))))
}

fn backwards(jobs: u64) -> Cost {
    let mut node = Node::new(Fixture::with((0..jobs).map(plain)));
    let count = BATCH_JOBS_MAX as u64;
    let new = (0..count)
        .map(|at| job(jobs + at, "default", after((1..=64).map(|next| jobs + at + next))));
    let request = Request::SubmitBatch(new.collect());
    node.longest(|node| {
        let Reply::SubmittedBatch(results) = node.ask(request) else { panic!() };
        assert!(results.iter().all(Result::is_err));
    })
}

/// Fills an entry with jobs that each join a different batch, and submits the entry. `others`
/// returns the prerequisites of each existing job. Callback numbers start at [`CALLBACK`].
fn members_of_many(jobs: u64, others: impl Fn(u64) -> Vec<u64>) -> Cost {
    let mut node = with_batches(jobs, others);
    let mut first = WAITER + jobs;
    node.longest(|node| {
        // Halve the number of batches until their dependents fit in one entry's budget.
        let mut batches = BATCHES;
        loop {
            let new = (0..BATCHES).map(|at| member(first + at, CALLBACK + at % batches, [3]));
            let reply = node.ask(Request::SubmitAtomic(new.collect()));
            if !matches!(&reply, Reply::Refused(no) if TOO_MANY_BATCHES.is_in(&no.message)) {
                return assert_all_accepted(&reply);
            }
            batches /= 2;
            first += BATCHES;
        }
    })
}

const BATCHES: u64 = ATOMIC_JOBS_MAX as u64;

/// The number of the first callback. The other jobs follow the callbacks.
const CALLBACK: u64 = 10;
const WAITER: u64 = CALLBACK + BATCHES;

/// Creates a node with empty batches and other jobs. `others` returns each job's prerequisites.
fn with_batches(jobs: u64, others: impl Fn(u64) -> Vec<u64>) -> Node {
    let mut fixture = Fixture::with([plain(2), job(3, "default", after([2]))]);
    fixture.submit((0..BATCHES).map(|at| callback(CALLBACK + at)));
    fixture.submit((0..jobs).map(|at| job(WAITER + at, "default", after(others(at)))));
    Node::new(fixture)
}

fn many_batches(jobs: u64) -> Cost {
    members_of_many(jobs, |at| vec![CALLBACK + at % BATCHES])
}

fn followed(jobs: u64) -> Cost {
    members_of_many(jobs, |at| match at % 2 {
        0 => vec![CALLBACK + at / 2 % BATCHES],
        _ => vec![WAITER + at - 1],
    })
}

/// Returns prerequisites that give each batch many dependents.
fn crowding(jobs: u64) -> impl Fn(u64) -> Vec<u64> {
    // Stay within the search limit for one batch.
    let each = (4_000 * BATCHES / jobs).min(AFTER_MAX as u64);
    move |at| (0..each).map(|nth| CALLBACK + (at + nth * 23) % BATCHES).collect()
}

fn crowded(jobs: u64) -> Cost {
    members_of_many(jobs, crowding(jobs))
}

/// Like `crowded`, but not atomic. Jobs that exceed the entry's budget get a retryable rejection.
fn crowded_one(jobs: u64) -> Cost {
    let mut node = with_batches(jobs, crowding(jobs));
    let first = WAITER + jobs;
    let new = (0..BATCH_JOBS_MAX as u64).map(|at| member(first + at, CALLBACK + at, [3]));
    let request = Request::SubmitBatch(new.collect());
    node.longest(|node| {
        let Reply::SubmittedBatch(results) = node.ask(request) else { panic!() };
        let taken = results.iter().filter(|result| result.is_ok()).count();
        assert!(taken > 0 && taken < results.len(), "{taken} taken");
    })
}

fn payloads(jobs: u64) -> Cost {
    let mut node = Node::new(Fixture::with((0..jobs).map(|number| payload(number, 100))));
    let new = (0..ATOMIC_JOBS_MAX as u64).map(|at| payload(jobs + at, 1_900)).collect();
    node.longest(|node| assert_all_accepted(&node.ask(Request::SubmitAtomic(new))))
}

fn tagged(number: u64, queue: &str) -> NewJob {
    job(number, queue, Options { tags: tags(&format!("host=away{number}")), ..Options::default() })
}

fn absent_tags(jobs: u64) -> Cost {
    let mut fixture = Fixture::with((0..jobs).map(|number| tagged(number, "default")));
    fixture.run(1, 4, []);
    let mut node = Node::new(fixture);
    node.heartbeat(1);
    let new = plain(jobs);
    node.longest(|node| {
        assert!(matches!(node.ask(Request::SubmitJob(new)), Reply::Submitted(_)));
        assert!(node.machine().job(id(jobs)).unwrap().run.is_some());
    })
}

/// Creates as many queues as an entry can hold reports. Each queue has two untagged jobs and a
/// limit of 1. The jobs with unmatched tags are divided among the queues.
fn limited_queues(jobs: u64) -> (Fixture, u64) {
    let count = BATCH_JOBS_MAX as u64;
    let mut fixture = Fixture::new();
    for number in 0..count {
        let queue = QueueName::new(&format!("q{number}")).unwrap();
        fixture.apply(Command::ChangeQueue(queue, QueueChange::Limit(Some(1))));
    }
    fixture.submit((0..jobs).map(|number| tagged(number, &format!("q{}", number % count))));
    let free = |at: u64| job(jobs + at, &format!("q{}", at % count), Options::default());
    fixture.submit((0..2 * count).map(free));
    (fixture, count)
}

fn to_limits(jobs: u64) -> Cost {
    let (mut fixture, count) = limited_queues(jobs);
    fixture.run(1, WORKER_SLOTS_MAX, []);
    let mut node = Node::new(fixture);
    node.longest(|node| {
        node.heartbeat(1);
        assert_eq!(node.machine().counts().running, count);
    })
}

fn completed(node: &Node, number: u64) -> StatusUpdate {
    let fence = node.machine().job(id(number)).unwrap().fence().unwrap();
    let verdict = Verdict {
        completed: true,
        exit_code: Some(0),
        output: vec![7; 8 << 10].into(),
        output_cut: false,
        error: None,
        layout: Layout::NONE,
    };
    StatusUpdate { job: id(number), fence, verdict }
}

fn reported(jobs: u64) -> Cost {
    let (mut fixture, count) = limited_queues(jobs);
    fixture.run(1, WORKER_SLOTS_MAX, jobs..jobs + count);
    let mut node = Node::new(fixture);
    let updates = (jobs..jobs + count).map(|number| completed(&node, number)).collect();
    node.longest(|node| {
        let Reply::Updated(results) = node.ask(Request::BatchUpdateJobStatus(updates)) else {
            panic!()
        };
        assert!(results.iter().all(Result::is_ok));
    })
}

fn at_limit(jobs: u64) -> Cost {
    let mut fixture = Fixture::new();
    fixture.apply(Command::ChangeQueue(QueueName::default(), QueueChange::Limit(Some(1))));
    fixture.submit((0..jobs).map(|number| tagged(number, "default")));
    fixture.submit((0..2).map(|at| plain(jobs + at)));
    fixture.run(1, 4, [jobs]);
    let mut node = Node::new(fixture);
    node.heartbeat(1);
    let update = completed(&node, jobs);
    node.longest(|node| {
        node.ask(Request::UpdateJobStatus(update));
        assert!(node.machine().job(id(jobs + 1)).unwrap().run.is_some());
    })
}

/// Workers with all slots in use.
fn full_workers(jobs: u64, workers: u64) -> Fixture {
    let mut fixture = Fixture::with((0..jobs).map(plain));
    let slots = u64::from(WORKER_SLOTS_MAX);
    for (number, first) in (0..jobs).step_by(WORKER_SLOTS_MAX as usize).enumerate() {
        if (number as u64) < workers {
            fixture.run(number as u64, WORKER_SLOTS_MAX, first..jobs.min(first + slots));
        }
    }
    fixture
}

fn restarted(jobs: u64) -> Cost {
    let mut node = Node::new(full_workers(jobs, 1));
    let request = Request::RegisterWorker(registration(0, 2, WORKER_SLOTS_MAX));
    node.longest(|node| {
        assert_eq!(node.ask(request), Reply::Registered);
        assert_eq!(node.machine().job(id(0)).unwrap().attempt, 2);
    })
}

fn first_with_tag(jobs: u64) -> Cost {
    let gpu = || Options { tags: tags("gpu"), ..Options::default() };
    let mut node =
        Node::new(Fixture::with((0..jobs).map(|number| job(number, &format!("q{number}"), gpu()))));
    let mut new = registration(1, 1, 4);
    new.tags = tags("gpu");
    node.longest(|node| {
        assert_eq!(node.ask(Request::RegisterWorker(new)), Reply::Registered);
        node.heartbeat(1);
        assert_eq!(node.machine().counts().running, 4);
    })
}

fn lost(jobs: u64) -> Cost {
    let mut node = Node::new(full_workers(jobs, u64::MAX));
    node.longest(|node| {
        // The first leader grants workers a grace period.
        for _ in 0..400 {
            node.pass(10);
            if node.machine().counts().running == 0 {
                return;
            }
        }
        panic!("the workers were never declared lost");
    })
}

fn released(jobs: u64) -> Cost {
    let mut node = Node::new(full_workers(jobs, 1));
    let release =
        Release { worker: worker(0), incarnation: Incarnation(1), jobs: Vec::new(), leaving: true };
    node.longest(|node| {
        let running = u32::try_from(node.machine().counts().running).unwrap();
        assert_eq!(node.ask(Request::ReleaseJobs(release)), Reply::Released { count: running });
    })
}

fn drained(jobs: u64) -> Cost {
    let mut node = Node::new(full_workers(jobs, 1));
    let request = Request::ChangeWorker { worker: worker(0), intake: Intake::Drain };
    node.longest(|node| drop(node.ask(request)))
}

fn progress(jobs: u64) -> Cost {
    let mut node = Node::new(full_workers(jobs, 1));
    let fence = node.machine().job(id(0)).unwrap().fence().unwrap();
    let report = ProgressReport { job: id(0), fence, percent: 50, note: "half".into() };
    node.longest(|node| drop(node.ask(Request::ReportProgress(report))))
}

/// Jobs with one unique key each.
fn unique(jobs: u64) -> Fixture {
    let key = |number: u64| Some(UniqueKey::new(&format!("key{number}")).unwrap());
    let new =
        |number| job(number, "default", Options { unique: key(number), ..Options::default() });
    Fixture::with((0..jobs).map(new))
}

fn cancelled(jobs: u64) -> Cost {
    let mut fixture = unique(jobs);
    // Fill the retention limit, so that each cancel purges another job.
    fixture.submit((0..100_000).map(|number| plain(jobs + number)));
    fixture.cancel(jobs..jobs + 100_000);
    let mut node = Node::new(fixture);
    let ids = ids(0..WAIT_JOBS_MAX as u64);
    node.longest(|node| drop(node.ask(Request::CancelJobs { ids })))
}

fn cancelled_in_bulk(jobs: u64) -> Cost {
    let mut fixture = unique(jobs);
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::RESILIENCE);
    let (operation, action, mut count) = (OperationId(JobId::default()), Action::Cancel, 0);
    for part in ids(0..jobs).chunks(WAIT_JOBS_MAX) {
        fixture.apply(Command::StageJobs(Stage {
            operation,
            action,
            offset: count,
            ids: part.into(),
        }));
        count += u32::try_from(part.len()).expect("a part is short");
    }
    Node::new(fixture).longest(|node| {
        let reply = node.ask(Request::RunStaged { operation, count, from: 0 });
        assert!(matches!(reply, Reply::BulkState(_)), "{reply:?}");
    })
}

fn retried(jobs: u64) -> Cost {
    let mut fixture = waited_for(jobs);
    let count = WAIT_JOBS_MAX as u64;
    let first = 100 + jobs;
    fixture.submit((0..count).map(|at| member(first + at, 1, [3])));
    fixture.cancel(first..first + count);
    let mut node = Node::new(fixture);
    let ids = ids(first..first + count);
    node.longest(|node| {
        let Reply::Retried(results) = node.ask(Request::RetryJobs { ids }) else { panic!() };
        assert!(results.iter().all(Result::is_ok));
    })
}

fn retried_chain(jobs: u64) -> Cost {
    let mut fixture = Fixture::new();
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::ORDERING);
    fixture.submit((0..jobs).map(|number| job(number, "default", after(number.checked_sub(1)))));
    fixture.cancel(0..jobs);
    while fixture.0.dependencies().is_due() {
        fixture.apply(Command::Tick);
    }
    let half = (jobs / 2).min(WAIT_JOBS_MAX as u64);
    fixture.apply(Command::RetryJob(ids(half..jobs)));
    let mut node = Node::new(fixture);
    node.longest(|node| drop(node.ask(Request::RetryJobs { ids: ids(0..half) })))
}

/// Returns a node with a fully occupied worker, and a request that cancels the worker's jobs.
fn to_stop(jobs: u64) -> (Node, Request) {
    let mut fixture = full_workers(jobs, 1);
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::ORDERING);
    let count = jobs.min(WORKER_SLOTS_MAX.into()).min(WAIT_JOBS_MAX as u64);
    (Node::new(fixture), Request::CancelJobs { ids: ids(0..count) })
}

fn stopped(jobs: u64) -> Cost {
    let (mut node, cancel) = to_stop(jobs);
    node.longest(|node| {
        node.ask(cancel);
        assert!(!node.machine().stopping().is_empty());
    })
}

fn unconfirmed(jobs: u64) -> Cost {
    let (mut node, cancel) = to_stop(jobs);
    node.ask(cancel);
    node.longest(|node| {
        for _ in 0..20 {
            node.heartbeat(0);
            node.pass(50);
        }
        assert!(node.machine().stopping().is_empty());
    })
}

fn purged(jobs: u64) -> Cost {
    let mut fixture = unique(jobs);
    fixture.cancel(0..jobs);
    let mut node = Node::new(fixture);
    let ids = ids(0..WAIT_JOBS_MAX as u64);
    node.longest(|node| drop(node.ask(Request::PurgeJobs { ids })))
}

fn paused(jobs: u64) -> Cost {
    let mut node = Node::new(Fixture::with((0..jobs).map(|number| tagged(number, "default"))));
    node.longest(|node| {
        for change in [QueueChange::Pause, QueueChange::Resume] {
            let queue = QueueName::default();
            assert!(matches!(
                node.ask(Request::ChangeQueue { queue, change }),
                Reply::QueueChanged(_)
            ));
        }
    })
}

fn delayed(jobs: u64) -> Cost {
    let options = || Options { delay_ms: Some(5_000), ..Options::default() };
    let mut node =
        Node::new(Fixture::with((0..jobs).map(|number| job(number, "default", options()))));
    node.longest(|node| {
        node.pass(700);
        assert_eq!(node.machine().counts().held, 0);
    })
}

fn expired(jobs: u64) -> Cost {
    let options = || Options { ttl_ms: Some(5_000), ..Options::default() };
    let mut node =
        Node::new(Fixture::with((0..jobs).map(|number| job(number, "default", options()))));
    node.longest(|node| {
        node.pass(700);
        assert_eq!(node.machine().counts().failed, jobs);
    })
}

fn decided(jobs: u64) -> Cost {
    let mut fixture = Fixture::with([plain(1)]);
    fixture.submit((0..jobs).map(|at| job(2 + at, "default", after([1]))));
    let mut node = Node::new(fixture);
    node.longest(|node| {
        node.ask(Request::CancelJobs { ids: ids([1]) });
        node.pass(700);
        assert_eq!(node.machine().counts().failed, jobs);
    })
}

fn cron(number: u64) -> NewCron {
    NewCron {
        name: CronName::new(&format!("c{number}")).unwrap(),
        spec: "* * * * *".into(),
        tz: "UTC".into(),
        missed: Missed::Once,
        queue: QueueName::default(),
        body: Body::Command(["true".to_owned()].into()),
        options: None,
    }
}

/// Creates a node with jobs and crons. All the crons fire in the same minute.
fn with_crons(jobs: u64, crons: u64) -> Node {
    let mut node = Node::new(Fixture::with((0..jobs).map(plain)));
    for number in 0..crons {
        assert!(matches!(
            node.ask(Request::AddCron(Box::new(cron(number)), Placing::default())),
            Reply::CronAdded { .. }
        ));
    }
    node
}

fn added_cron(jobs: u64) -> Cost {
    let mut node = with_crons(jobs, jobs.min(9_999));
    node.longest(|node| {
        drop(node.ask(Request::AddCron(Box::new(cron(jobs.min(9_999))), Placing::default())))
    })
}

fn triggered(jobs: u64) -> Cost {
    let mut node = with_crons(jobs, 1);
    let change = crate::jobs::cron::CronChange::Trigger(id(jobs));
    let name = CronName::new("c0").unwrap();
    node.longest(|node| drop(node.ask(Request::ChangeCron { name, change })))
}

fn fired(jobs: u64) -> Cost {
    let crons = jobs.min(10_000);
    let mut node = with_crons(jobs, crons);
    node.longest(|node| {
        node.pass(6_100);
        assert!(node.machine().crons_fired() >= crons);
    })
}

fn closed(jobs: u64) -> Cost {
    let mut fixture = Fixture::with([callback(1)]);
    fixture.submit((0..jobs).map(|at| member(2 + at, 1, [])));
    fixture.cancel(2..2 + jobs);
    let mut node = Node::new(fixture);
    node.longest(|node| drop(node.ask(Request::CloseBatch { id: id(1) })))
}

fn limited(jobs: u64) -> Cost {
    let mut fixture = Fixture::with((0..jobs).map(plain));
    fixture.cancel(0..jobs);
    let limits = crate::jobs::command::Limits { finished_count_max: 0, ..Default::default() };
    let mut longest = Cost::default();
    for _ in 0..3 {
        assert_eq!(
            longest.measure(|| fixture.apply(Command::SetLimits(limits))),
            Outcome::LimitsSet
        );
    }
    longest
}

fn in_group(number: u64, group: u64, options: Options) -> NewJob {
    job(number, "default", Options { group: format!("g{group}").parse().ok(), ..options })
}

fn at_level_7() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::GROUPS);
    fixture
}

/// Creates groups of two jobs on fully occupied workers. Job `n` runs in group `n`.
fn half_running(groups: u64, rule: GroupRuleChange) -> Fixture {
    let mut fixture = at_level_7();
    fixture.apply(Command::ChangeGroupRules(QueueName::default(), rule));
    fixture.submit((0..2 * groups).map(|at| in_group(at, at % groups, Options::default())));
    for first in (0..groups).step_by(WORKER_SLOTS_MAX as usize) {
        let slots = u32::try_from(groups - first).unwrap().min(WORKER_SLOTS_MAX);
        fixture.run(first, slots, first..first + u64::from(slots));
    }
    fixture
}

/// Creates ordered groups that are at their limit, and a worker with free slots. Group 0 has `jobs`
/// further waiting jobs.
fn full_groups(jobs: u64) -> Node {
    let groups = jobs / 2;
    let mut fixture = half_running(groups, GroupRuleChange::OrderedLimit(1));
    fixture.submit((jobs..2 * jobs).map(|number| in_group(number, 0, Options::default())));
    fixture.run(groups, 4, []);
    let mut node = Node::new(fixture);
    node.heartbeat(groups);
    assert_eq!(node.machine().counts().running, groups);
    node
}

fn among_full_groups(jobs: u64) -> Cost {
    let new = in_group(2 * jobs, jobs, Options::default());
    full_groups(jobs).longest(|node| {
        node.ask(Request::SubmitJob(new));
        assert!(node.machine().job(id(2 * jobs)).unwrap().run.is_some());
    })
}

fn in_flood(jobs: u64) -> Cost {
    let mut node = full_groups(jobs);
    let update = completed(&node, 0);
    node.longest(|node| {
        node.ask(Request::UpdateJobStatus(update));
        assert!(node.machine().job(id(jobs / 2)).unwrap().run.is_some());
    })
}

/// Creates groups that each have one running job and one waiting job, and changes their limit.
fn changed_limit(jobs: u64, before: u32, after: u32) -> Cost {
    let (groups, queue) = (jobs / 2, QueueName::default());
    let mut fixture = half_running(groups, GroupRuleChange::Limit(Some(before)));
    fixture.run(groups, 4, []);
    Node::new(fixture).longest(|node| {
        node.ask(Request::ChangeGroupRules { queue, change: GroupRuleChange::Limit(Some(after)) });
        node.heartbeat(groups);
        node.pass(20);
        assert_eq!(node.machine().counts().running, groups + if after > 1 { 4 } else { 0 });
    })
}

fn unblocked_groups(jobs: u64) -> Cost {
    changed_limit(jobs, 1, 2)
}

fn blocked_groups(jobs: u64) -> Cost {
    changed_limit(jobs, 2, 1)
}

fn held_groups(jobs: u64) -> Cost {
    let mut node = full_groups(jobs);
    let hold = |number| {
        let mut update = completed(&node, number);
        update.verdict.completed = false;
        AttemptReport::new(update, NextStep::HoldGroup(60_000))
    };
    let reports = (0..BATCH_JOBS_MAX as u64).map(hold).collect();
    node.longest(|node| {
        node.ask(Request::ReportAttempts(reports));
        assert_eq!(node.machine().counts().held, BATCH_JOBS_MAX as u64);
    })
}

fn hurried(jobs: u64) -> Cost {
    let (mut fixture, count) = (at_level_7(), jobs.min(WAIT_JOBS_MAX as u64));
    let later = || Options { delay_ms: Some(3_600_000), ..Options::default() };
    fixture.submit((0..jobs).map(|at| in_group(at, at, later())));
    Node::new(fixture).longest(|node| {
        node.ask(Request::RunNow { ids: ids(0..count) });
        assert_eq!(node.machine().counts().held, jobs - count);
    })
}

fn updated(jobs: u64) -> Cost {
    let (mut fixture, count) = (at_level_7(), jobs.min(BATCH_JOBS_MAX as u64));
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::PLACEMENT);
    fixture.submit((0..jobs).map(|at| in_group(at, at, Options::default())));
    let options = Box::new(Correction { priority: Some(9), ..Correction::default() });
    Node::new(fixture).longest(|node| {
        node.ask(Request::UpdateJobs { ids: ids(0..count), options, for_retry: false });
        assert_eq!(node.machine().job(id(0)).map(|job| job.options().priority), Some(9));
    })
}

fn saved_step(jobs: u64) -> Cost {
    let mut fixture = half_running(jobs / 2, GroupRuleChange::OrderedLimit(1));
    fixture.submit((jobs..2 * jobs).map(|number| in_group(number, 0, Options::default())));
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::RESILIENCE);
    let mut node = Node::new(fixture);
    let StatusUpdate { job, fence, .. } = completed(&node, 0);
    let write = CheckpointWrite::new((job, fence), Operation::SaveStep, "step");
    node.longest(|node| {
        node.ask(Request::WriteCheckpoint(Box::new(write)));
        assert!(node.machine().job(job).unwrap().checkpoint("step").is_some());
    })
}
