//! The most expensive known log entry of each command.

use crate::jobs::bulk::{Action, OperationId, Stage, UpdateTarget};
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::command::{Command, Outcome, Registration, Release, StatusUpdate};
use crate::jobs::cron::{CRONS_MAX, Missed, MissedChoice, NewCron, Placing};
use crate::jobs::declarations::{Declarations, DeclareMode, DeclaredCron};
use crate::jobs::dependencies::AFTER_MAX;
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::intake::{Intake, ProgressReport};
use crate::jobs::job::correction::Correction;
use crate::jobs::job::{Body, NewJob, Serves, Verdict, WORKER_SLOTS_MAX};
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::options::Options;
use crate::jobs::output_layout::Layout;
use crate::jobs::queue_rules::QueueChange;
use crate::phrases::TOO_MANY_BATCHES;
use crate::types::{AHEAD_MAX, CronName, Incarnation, JobId, Level, QueueName, UniqueKey};
use crate::wire::message::{ATOMIC_JOBS_MAX, BATCH_JOBS_MAX, Reply, Request, WAIT_JOBS_MAX};

use super::node::{
    Cost, Fixture, Node, command_job, job_id, job_ids, options_depending_on, payload_job,
    single_tag, worker_id, worker_registration,
};
use super::{calls, sharing};

/// A test case: (command, description of its worst entry, measuring function, step limit). The
/// limit is 125% of the measured count, rounded up. The minimum limit is 50.
pub(crate) type Row = (&'static str, &'static str, fn(u64) -> Cost, u64);

pub(crate) const ROWS: [Row; 54] = [
    (
        "SubmitJob",
        "batch members with a waiting prerequisite, mixed with dependents of their callback",
        submit_batch_members_cost,
        15_000,
    ),
    ("SubmitJob", "each job depends on the next 64 jobs", submit_forward_references_cost, 650),
    (
        "SubmitJob",
        "one job, among commands with unmatched tags",
        submit_behind_blocked_jobs_cost,
        50,
    ),
    (
        "SubmitJob",
        "one member per batch, each batch with 4,000 dependents",
        many_dependents_cost,
        42_000,
    ),
    (
        "SubmitAtomic",
        "batch members with a waiting prerequisite, mixed with dependents of their callback",
        submit_atomic_cost,
        30_000,
    ),
    (
        "SubmitAtomic",
        "one member per batch, and all jobs depend on the batches",
        submit_to_many_batches_cost,
        30_000,
    ),
    (
        "SubmitAtomic",
        "one member per batch; half the jobs depend on the batches, and the rest on those jobs",
        chained_batch_dependents_cost,
        36_000,
    ),
    (
        "SubmitAtomic",
        "one member per batch, each batch with 4,000 dependents",
        many_dependents_atomic_cost,
        54_000,
    ),
    ("SubmitAtomic", "2 MB of payloads", large_payloads_cost, 6_500),
    ("SubmitElements", "elements with shared variables", sharing::submit_elements_cost, 30_000),
    (
        "AssignJob",
        "fill queues to their limits, among unmatched jobs",
        assign_limited_queues_cost,
        6_700,
    ),
    (
        "AssignJob",
        "assign and finish one job; the queue is at its limit and full of unmatched jobs",
        report_at_queue_limit_cost,
        50,
    ),
    ("RegisterWorker", "restart a fully occupied worker", worker_restart_cost, 19_000),
    (
        "RegisterWorker",
        "first worker with a tag that every queue needs",
        register_tagged_worker_cost,
        50,
    ),
    ("WorkerLost", "all workers at once, each fully occupied", lost_worker_cost, 11_000),
    (
        "BatchUpdateJobStatus",
        "one job per queue; each queue is at its limit and full of unmatched jobs",
        report_results_cost,
        6_000,
    ),
    ("CancelJob", "unique jobs, at the retention limit", cancel_cost, 27_000),
    ("ReleaseJob", "a fully occupied worker leaves", release_jobs_cost, 16_000),
    ("RunStaged", "cancel all jobs, which are unique", bulk_cancel_cost, 18_000),
    ("RetryJob", "batch members with a waiting prerequisite", retry_cost, 42_000),
    ("RetryJob", "the first half of a chain whose second half waits", retry_chain_cost, 28_000),
    ("CancelJob", "all jobs of a fully occupied worker", cancel_running_jobs_cost, 7_800),
    (
        "ExpireAttempts",
        "all cancelled attempts of a fully occupied worker",
        finish_stopping_jobs_cost,
        980,
    ),
    ("PurgeJob", "unique jobs", purge_cost, 12_000),
    ("ChangeQueue", "pause and resume a queue full of unmatched jobs", pause_and_resume_cost, 50),
    ("Tick", "jobs that were delayed", delayed_jobs_cost, 2_000),
    ("Tick", "expired jobs", expiry_cost, 4_900),
    ("Tick", "all jobs depend on one job that finishes", fail_dependents_cost, 5_900),
    ("ChangeWorker", "drain a fully occupied worker", drain_worker_cost, 50),
    ("ReportProgress", "one report", report_progress_cost, 50),
    ("AddCron", "one more cron", add_cron_cost, 50),
    ("ChangeCron", "trigger", trigger_cron_cost, 50),
    ("FireCron", "the maximum number of crons at once", fire_crons_cost, 1_300),
    ("CloseBatch", "a batch that contains all jobs", close_batch_cost, 50),
    ("SetLimits", "retention of zero (applied alone)", lower_retention_limit_cost, 570),
    (
        "SubmitJob",
        "one job, among groups that are at their limit",
        submit_among_full_groups_cost,
        50,
    ),
    (
        "UpdateJobStatus",
        "one job of a flooded group, among groups at their limit",
        backlogged_group_report_cost,
        54,
    ),
    ("ChangeGroupRules", "raise a limit that blocks all groups", raise_group_limit_cost, 2_300),
    ("ChangeGroupRules", "set a limit that blocks all groups", lower_group_limit_cost, 2_300),
    ("ReportAttempts", "each report holds another group", delay_groups_cost, 3_300),
    ("RunNow", "delayed jobs of different groups", run_now_cost, 31_000),
    ("UpdateJobs", "ready jobs of different groups", update_jobs_cost, 1_800),
    ("WriteCheckpoints", "one step of a job in a flooded group", save_step_cost, 50),
    ("WaitForSignal", "one element of a limited array", sharing::wait_for_signal_cost, 77),
    ("SendSignal", "wake one element of a limited array", sharing::send_signal_cost, 50),
    ("Call", "the maximum number of children", calls::call_cost, 24_000),
    ("CancelJob", "the parent of the maximum number of children", calls::cancel_parent_cost, 7_100),
    ("RecordDeclarations", "the maximum number of crons", record_declarations_cost, 38_000),
    ("SetOwners", "turn on", sharing::set_owners_cost, 50),
    (
        "ChangeGroupException",
        "block and unblock a flooded group",
        sharing::change_group_exception_cost,
        50,
    ),
    ("UpdateJobs", "remove and add the limit of an array", sharing::change_array_limit_cost, 9_300),
    ("AssignJob", "fill a large worker; 3 owners", sharing::assign_cost::<3>, 9_000),
    ("AssignJob", "fill a large worker; 500 owners", sharing::assign_cost::<500>, 20_000),
    ("AssignJob", "the maximum number of jobs ahead", assign_ahead_cost, 1_700),
];

/// Number of dependents of the batch whose callback is job 1. Job 3 depends on job 2, which is
/// unfinished.
const DEPENDENTS: u64 = 3_000;

fn plain_job(number: u64) -> NewJob {
    command_job(number, "default", Options::default())
}

fn callback_job(number: u64) -> NewJob {
    command_job(number, "default", Options { hold: true, ..Options::default() })
}

fn batch_member_job(number: u64, batch: u64, others: impl IntoIterator<Item = u64>) -> NewJob {
    command_job(
        number,
        "default",
        Options { batch: Some(job_id(batch)), ..options_depending_on(others) },
    )
}

/// A batch with many dependents, and unrelated jobs.
fn fixture_with_batch_dependents(jobs: u64) -> Fixture {
    let mut fixture = Fixture::with_jobs([
        callback_job(1),
        plain_job(2),
        command_job(3, "default", options_depending_on([2])),
    ]);
    let waiting = DEPENDENTS.min(jobs);
    fixture.submit(
        (0..waiting).map(|number| command_job(10 + number, "default", options_depending_on([1]))),
    );
    fixture.submit((waiting..jobs).map(|number| plain_job(10 + number)));
    fixture
}

/// Alternately builds batch members and jobs that depend on the batch. Each member has a waiting
/// prerequisite.
fn alternating_members_and_dependents(jobs: u64, count: usize) -> Vec<NewJob> {
    let new = |at| match at % 2 {
        0 => batch_member_job(100 + jobs + at, 1, [3]),
        _ => command_job(100 + jobs + at, "default", options_depending_on([1])),
    };
    (0..count as u64).map(new).collect()
}

fn assert_all_accepted(reply: &Reply) {
    let Reply::SubmittedBatch(results) = reply else { panic!("{reply:?}") };
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

fn submit_batch_members_cost(jobs: u64) -> Cost {
    let mut node = Node::new(fixture_with_batch_dependents(jobs));
    let new = alternating_members_and_dependents(jobs, BATCH_JOBS_MAX);
    node.measure_worst_turn(|node| assert_all_accepted(&node.request(Request::SubmitBatch(new))))
}

fn submit_atomic_cost(jobs: u64) -> Cost {
    let mut node = Node::new(fixture_with_batch_dependents(jobs));
    let new = alternating_members_and_dependents(jobs, ATOMIC_JOBS_MAX);
    node.measure_worst_turn(|node| assert_all_accepted(&node.request(Request::SubmitAtomic(new))))
}

fn submit_forward_references_cost(jobs: u64) -> Cost {
    let mut node = Node::new(Fixture::with_jobs((0..jobs).map(plain_job)));
    let count = BATCH_JOBS_MAX as u64;
    let new = (0..count).map(|at| {
        command_job(
            jobs + at,
            "default",
            options_depending_on((1..=64).map(|next| jobs + at + next)),
        )
    });
    let request = Request::SubmitBatch(new.collect());
    node.measure_worst_turn(|node| {
        let Reply::SubmittedBatch(results) = node.request(request) else { panic!() };
        assert!(results.iter().all(Result::is_err));
    })
}

/// Fills an entry with jobs that each join a different batch, and submits the entry. `others`
/// returns the prerequisites of each existing job. Callback numbers start at [`CALLBACK`].
fn submit_to_many_batches_cost_with(jobs: u64, others: impl Fn(u64) -> Vec<u64>) -> Cost {
    let mut node = node_with_empty_batches(jobs, others);
    let mut first = WAITER + jobs;
    node.measure_worst_turn(|node| {
        // Halve the number of batches until their dependents fit in one entry's budget.
        let mut batches = BATCHES;
        loop {
            let new =
                (0..BATCHES).map(|at| batch_member_job(first + at, CALLBACK + at % batches, [3]));
            let reply = node.request(Request::SubmitAtomic(new.collect()));
            if !matches!(&reply, Reply::Refused(no) if TOO_MANY_BATCHES.occurs_in(&no.message)) {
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
fn node_with_empty_batches(jobs: u64, others: impl Fn(u64) -> Vec<u64>) -> Node {
    let mut fixture =
        Fixture::with_jobs([plain_job(2), command_job(3, "default", options_depending_on([2]))]);
    fixture.submit((0..BATCHES).map(|at| callback_job(CALLBACK + at)));
    fixture.submit(
        (0..jobs).map(|at| command_job(WAITER + at, "default", options_depending_on(others(at)))),
    );
    Node::new(fixture)
}

fn submit_to_many_batches_cost(jobs: u64) -> Cost {
    submit_to_many_batches_cost_with(jobs, |at| vec![CALLBACK + at % BATCHES])
}

fn chained_batch_dependents_cost(jobs: u64) -> Cost {
    submit_to_many_batches_cost_with(jobs, |at| match at % 2 {
        0 => vec![CALLBACK + at / 2 % BATCHES],
        _ => vec![WAITER + at - 1],
    })
}

/// Returns prerequisites that give each batch many dependents.
fn dense_batch_prerequisites(jobs: u64) -> impl Fn(u64) -> Vec<u64> {
    // Stay within the search limit for one batch.
    let each = (4_000 * BATCHES / jobs).min(AFTER_MAX as u64);
    move |at| (0..each).map(|nth| CALLBACK + (at + nth * 23) % BATCHES).collect()
}

fn many_dependents_atomic_cost(jobs: u64) -> Cost {
    submit_to_many_batches_cost_with(jobs, dense_batch_prerequisites(jobs))
}

/// Like `many_dependents_atomic_cost`, but not atomic. Jobs that exceed the entry's budget get a
/// retryable rejection.
fn many_dependents_cost(jobs: u64) -> Cost {
    let mut node = node_with_empty_batches(jobs, dense_batch_prerequisites(jobs));
    let first = WAITER + jobs;
    let new = (0..BATCH_JOBS_MAX as u64).map(|at| batch_member_job(first + at, CALLBACK + at, [3]));
    let request = Request::SubmitBatch(new.collect());
    node.measure_worst_turn(|node| {
        let Reply::SubmittedBatch(results) = node.request(request) else { panic!() };
        let taken = results.iter().filter(|result| result.is_ok()).count();
        assert!(taken > 0 && taken < results.len(), "{taken} taken");
    })
}

fn large_payloads_cost(jobs: u64) -> Cost {
    let mut node = Node::new(Fixture::with_jobs((0..jobs).map(|number| payload_job(number, 100))));
    let new = (0..ATOMIC_JOBS_MAX as u64).map(|at| payload_job(jobs + at, 1_900)).collect();
    node.measure_worst_turn(|node| assert_all_accepted(&node.request(Request::SubmitAtomic(new))))
}

fn job_with_unmatched_tag(number: u64, queue: &str) -> NewJob {
    command_job(
        number,
        queue,
        Options { tags: single_tag(&format!("host=away{number}")), ..Options::default() },
    )
}

fn submit_behind_blocked_jobs_cost(jobs: u64) -> Cost {
    let mut fixture =
        Fixture::with_jobs((0..jobs).map(|number| job_with_unmatched_tag(number, "default")));
    fixture.register_and_assign(1, 4, []);
    let mut node = Node::new(fixture);
    node.send_heartbeat(1);
    let new = plain_job(jobs);
    node.measure_worst_turn(|node| {
        assert!(matches!(node.request(Request::SubmitJob(new)), Reply::Submitted(_)));
        assert!(node.machine().job(job_id(jobs)).unwrap().run.is_some());
    })
}

/// Creates as many queues as an entry can hold reports. Each queue has two untagged jobs and a
/// limit of 1. The jobs with unmatched tags are divided among the queues.
fn fixture_with_limited_queues(jobs: u64) -> (Fixture, u64) {
    let count = BATCH_JOBS_MAX as u64;
    let mut fixture = Fixture::new();
    for number in 0..count {
        let queue = QueueName::new(&format!("q{number}")).unwrap();
        fixture.apply(Command::ChangeQueue(queue, QueueChange::Limit(Some(1))));
    }
    fixture.submit(
        (0..jobs).map(|number| job_with_unmatched_tag(number, &format!("q{}", number % count))),
    );
    let free = |at: u64| command_job(jobs + at, &format!("q{}", at % count), Options::default());
    fixture.submit((0..2 * count).map(free));
    (fixture, count)
}

fn assign_limited_queues_cost(jobs: u64) -> Cost {
    let (mut fixture, count) = fixture_with_limited_queues(jobs);
    fixture.register_and_assign(1, WORKER_SLOTS_MAX, []);
    let mut node = Node::new(fixture);
    node.measure_worst_turn(|node| {
        node.send_heartbeat(1);
        assert_eq!(node.machine().counts().running, count);
    })
}

fn completion_report(node: &Node, number: u64) -> StatusUpdate {
    let fence = node.machine().job(job_id(number)).unwrap().fence().unwrap();
    let verdict = Verdict {
        completed: true,
        exit_code: Some(0),
        output: vec![7; 8 << 10].into(),
        output_cut: false,
        error: None,
        layout: Layout::NONE,
    };
    StatusUpdate { job: job_id(number), fence, verdict }
}

fn report_results_cost(jobs: u64) -> Cost {
    let (mut fixture, count) = fixture_with_limited_queues(jobs);
    fixture.register_and_assign(1, WORKER_SLOTS_MAX, jobs..jobs + count);
    let mut node = Node::new(fixture);
    let updates =
        (jobs..jobs + count).map(|number| completion_report(&node, number).into()).collect();
    node.measure_worst_turn(|node| {
        let Reply::Updated(results) = node.request(Request::BatchUpdateJobStatus(updates)) else {
            panic!()
        };
        assert!(results.iter().all(Result::is_ok));
    })
}

fn report_at_queue_limit_cost(jobs: u64) -> Cost {
    let mut fixture = Fixture::new();
    fixture.apply(Command::ChangeQueue(QueueName::default(), QueueChange::Limit(Some(1))));
    fixture.submit((0..jobs).map(|number| job_with_unmatched_tag(number, "default")));
    fixture.submit((0..2).map(|at| plain_job(jobs + at)));
    fixture.register_and_assign(1, 4, [jobs]);
    let mut node = Node::new(fixture);
    node.send_heartbeat(1);
    let update = completion_report(&node, jobs);
    node.measure_worst_turn(|node| {
        node.request(Request::UpdateJobStatus(update));
        assert!(node.machine().job(job_id(jobs + 1)).unwrap().run.is_some());
    })
}

/// Workers with all slots in use.
fn fixture_with_busy_workers(jobs: u64, workers: u64) -> Fixture {
    let mut fixture = Fixture::with_jobs((0..jobs).map(plain_job));
    let slots = u64::from(WORKER_SLOTS_MAX);
    for (number, first) in (0..jobs).step_by(WORKER_SLOTS_MAX as usize).enumerate() {
        if (number as u64) < workers {
            fixture.register_and_assign(
                number as u64,
                WORKER_SLOTS_MAX,
                first..jobs.min(first + slots),
            );
        }
    }
    fixture
}

fn worker_restart_cost(jobs: u64) -> Cost {
    let mut node = Node::new(fixture_with_busy_workers(jobs, 1));
    let request = Request::RegisterWorker(worker_registration(0, 2, WORKER_SLOTS_MAX), None);
    node.measure_worst_turn(|node| {
        assert_eq!(node.request(request), Reply::Registered);
        assert_eq!(node.machine().job(job_id(0)).unwrap().attempt, 2);
    })
}

fn register_tagged_worker_cost(jobs: u64) -> Cost {
    let gpu = || Options { tags: single_tag("gpu"), ..Options::default() };
    let mut node = Node::new(Fixture::with_jobs(
        (0..jobs).map(|number| command_job(number, &format!("q{number}"), gpu())),
    ));
    let mut new = worker_registration(1, 1, 4);
    new.tags = single_tag("gpu");
    node.measure_worst_turn(|node| {
        assert_eq!(node.request(Request::RegisterWorker(new, None)), Reply::Registered);
        node.send_heartbeat(1);
        assert_eq!(node.machine().counts().running, 4);
    })
}

fn lost_worker_cost(jobs: u64) -> Cost {
    let mut node = Node::new(fixture_with_busy_workers(jobs, u64::MAX));
    node.measure_worst_turn(|node| {
        // The first leader grants workers a grace period.
        for _ in 0..400 {
            node.advance_ticks(10);
            if node.machine().counts().running == 0 {
                return;
            }
        }
        panic!("the workers were never declared lost");
    })
}

fn release_jobs_cost(jobs: u64) -> Cost {
    let mut node = Node::new(fixture_with_busy_workers(jobs, 1));
    let release = Release {
        worker: worker_id(0),
        incarnation: Incarnation(1),
        jobs: Vec::new(),
        leaving: true,
    };
    node.measure_worst_turn(|node| {
        let running = u32::try_from(node.machine().counts().running).unwrap();
        assert_eq!(node.request(Request::ReleaseJobs(release)), Reply::Released { count: running });
    })
}

fn drain_worker_cost(jobs: u64) -> Cost {
    let mut node = Node::new(fixture_with_busy_workers(jobs, 1));
    let request = Request::ChangeWorker { worker: worker_id(0), intake: Intake::Drain };
    node.measure_worst_turn(|node| drop(node.request(request)))
}

fn report_progress_cost(jobs: u64) -> Cost {
    let mut node = Node::new(fixture_with_busy_workers(jobs, 1));
    let fence = node.machine().job(job_id(0)).unwrap().fence().unwrap();
    let report = ProgressReport { job: job_id(0), fence, percent: 50, note: "half".into() };
    node.measure_worst_turn(|node| drop(node.request(Request::ReportProgress(report))))
}

/// Jobs with one unique key each.
fn fixture_with_unique_jobs(jobs: u64) -> Fixture {
    let key = |number: u64| Some(UniqueKey::new(&format!("key{number}")).unwrap());
    let new = |number| {
        command_job(number, "default", Options { unique: key(number), ..Options::default() })
    };
    Fixture::with_jobs((0..jobs).map(new))
}

fn cancel_cost(jobs: u64) -> Cost {
    let mut fixture = fixture_with_unique_jobs(jobs);
    // Fill the retention limit, so that each cancel purges another job.
    fixture.submit((0..100_000).map(|number| plain_job(jobs + number)));
    fixture.cancel(jobs..jobs + 100_000);
    let mut node = Node::new(fixture);
    let ids = job_ids(0..WAIT_JOBS_MAX as u64);
    node.measure_worst_turn(|node| drop(node.request(Request::CancelJobs { ids })))
}

fn bulk_cancel_cost(jobs: u64) -> Cost {
    let mut fixture = fixture_with_unique_jobs(jobs);
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::RESILIENCE);
    let (operation, action, mut count) = (OperationId(JobId::default()), Action::Cancel, 0);
    for part in job_ids(0..jobs).chunks(WAIT_JOBS_MAX) {
        fixture.apply(Command::StageJobs(Stage {
            operation,
            action,
            offset: count,
            ids: part.into(),
        }));
        count += u32::try_from(part.len()).expect("a part is short");
    }
    Node::new(fixture).measure_worst_turn(|node| {
        let reply = node.request(Request::RunStaged { operation, count, from: 0 });
        assert!(matches!(reply, Reply::BulkState(_)), "{reply:?}");
    })
}

fn retry_cost(jobs: u64) -> Cost {
    let mut fixture = fixture_with_batch_dependents(jobs);
    let count = WAIT_JOBS_MAX as u64;
    let first = 100 + jobs;
    fixture.submit((0..count).map(|at| batch_member_job(first + at, 1, [3])));
    fixture.cancel(first..first + count);
    let mut node = Node::new(fixture);
    let ids = job_ids(first..first + count);
    node.measure_worst_turn(|node| {
        let Reply::Retried(results) = node.request(Request::retrying(ids)) else { panic!() };
        assert!(results.iter().all(Result::is_ok));
    })
}

fn retry_chain_cost(jobs: u64) -> Cost {
    let mut fixture = Fixture::new();
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::ORDERING);
    fixture.submit(
        (0..jobs).map(|number| {
            command_job(number, "default", options_depending_on(number.checked_sub(1)))
        }),
    );
    fixture.cancel(0..jobs);
    while fixture.0.dependencies().is_due() {
        fixture.apply(Command::Tick);
    }
    let half = (jobs / 2).min(WAIT_JOBS_MAX as u64);
    fixture.apply(Command::retrying(job_ids(half..jobs)));
    let mut node = Node::new(fixture);
    node.measure_worst_turn(|node| drop(node.request(Request::retrying(job_ids(0..half)))))
}

/// Returns a node with a fully occupied worker, and a request that cancels the worker's jobs.
fn busy_node_and_cancel_request(jobs: u64) -> (Node, Request) {
    let mut fixture = fixture_with_busy_workers(jobs, 1);
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::ORDERING);
    let count = jobs.min(WORKER_SLOTS_MAX.into()).min(WAIT_JOBS_MAX as u64);
    (Node::new(fixture), Request::CancelJobs { ids: job_ids(0..count) })
}

fn cancel_running_jobs_cost(jobs: u64) -> Cost {
    let (mut node, cancel) = busy_node_and_cancel_request(jobs);
    node.measure_worst_turn(|node| {
        node.request(cancel);
        assert!(!node.machine().stopping_attempts().is_empty());
    })
}

fn finish_stopping_jobs_cost(jobs: u64) -> Cost {
    let (mut node, cancel) = busy_node_and_cancel_request(jobs);
    node.request(cancel);
    node.measure_worst_turn(|node| {
        for _ in 0..20 {
            node.send_heartbeat(0);
            node.advance_ticks(50);
        }
        assert!(node.machine().stopping_attempts().is_empty());
    })
}

fn purge_cost(jobs: u64) -> Cost {
    let mut fixture = fixture_with_unique_jobs(jobs);
    fixture.cancel(0..jobs);
    let mut node = Node::new(fixture);
    let ids = job_ids(0..WAIT_JOBS_MAX as u64);
    node.measure_worst_turn(|node| drop(node.request(Request::PurgeJobs { ids })))
}

fn pause_and_resume_cost(jobs: u64) -> Cost {
    let mut node = Node::new(Fixture::with_jobs(
        (0..jobs).map(|number| job_with_unmatched_tag(number, "default")),
    ));
    node.measure_worst_turn(|node| {
        for change in [QueueChange::Pause, QueueChange::Resume] {
            let queue = QueueName::default();
            assert!(matches!(
                node.request(Request::ChangeQueue { queue, change }),
                Reply::QueueChanged(_)
            ));
        }
    })
}

fn delayed_jobs_cost(jobs: u64) -> Cost {
    let options = || Options { delay_ms: Some(5_000), ..Options::default() };
    let mut node = Node::new(Fixture::with_jobs(
        (0..jobs).map(|number| command_job(number, "default", options())),
    ));
    node.measure_worst_turn(|node| {
        node.advance_ticks(700);
        assert_eq!(node.machine().counts().held, 0);
    })
}

fn expiry_cost(jobs: u64) -> Cost {
    let options = || Options { ttl_ms: Some(5_000), ..Options::default() };
    let mut node = Node::new(Fixture::with_jobs(
        (0..jobs).map(|number| command_job(number, "default", options())),
    ));
    node.measure_worst_turn(|node| {
        node.advance_ticks(700);
        assert_eq!(node.machine().counts().failed, jobs);
    })
}

fn fail_dependents_cost(jobs: u64) -> Cost {
    let mut fixture = Fixture::with_jobs([plain_job(1)]);
    fixture.submit((0..jobs).map(|at| command_job(2 + at, "default", options_depending_on([1]))));
    let mut node = Node::new(fixture);
    node.measure_worst_turn(|node| {
        node.request(Request::CancelJobs { ids: job_ids([1]) });
        node.advance_ticks(700);
        assert_eq!(node.machine().counts().failed, jobs);
    })
}

fn every_minute_cron(number: u64) -> NewCron {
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
fn node_with_crons(jobs: u64, crons: u64) -> Node {
    let mut node = Node::new(Fixture::with_jobs((0..jobs).map(plain_job)));
    for number in 0..crons {
        assert!(matches!(
            node.request(Request::AddCron(
                Box::new(every_minute_cron(number)),
                Placing::default(),
                MissedChoice::Given
            )),
            Reply::CronAdded { .. }
        ));
    }
    node
}

fn record_declarations_cost(jobs: u64) -> Cost {
    let cron = |NewCron { name, spec, tz, .. }| DeclaredCron {
        name,
        spec,
        tz,
        missed: None,
        source: None,
    };
    let crons = (0..CRONS_MAX as u64).map(every_minute_cron).map(cron).collect();
    let declared = Box::new(Declarations { crons, ..Declarations::default() });
    let (queue, mode) = (QueueName::default(), DeclareMode::Record);
    let request = Request::Declare { queue, mode, declared };
    let mut fixture = Fixture::with_jobs((0..jobs).map(plain_job));
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::DECLARATIONS);
    Node::new(fixture).measure_worst_turn(|node| {
        let reply = node.request(request.clone());
        assert!(matches!(reply, Reply::QueueChanged(_)), "{reply:?}");
    })
}

fn assign_ahead_cost(jobs: u64) -> Cost {
    let mut fixture = Fixture::with_jobs((0..jobs).map(|number| payload_job(number, 1)));
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::AHEAD);
    let serves = Serves::Payloads(vec![payload_job(0, 1).queue]);
    let registration = Registration { serves, ..worker_registration(0, 1, 1) };
    fixture.apply(Command::RegisterWorker(registration, None));
    let mut node = Node::new(fixture);
    node.send_heartbeat(0);
    node.advance_ticks(5);
    let fence = node.machine().job(job_id(0)).unwrap().fence().unwrap();
    let update = StatusUpdate { job: job_id(0), fence, verdict: Verdict::failed("no".into()) };
    let report = AttemptReport { ahead: AHEAD_MAX, ..update.into() };
    node.measure_worst_turn(|node| {
        node.request(Request::BatchUpdateJobStatus(vec![report.clone()]));
        assert_eq!(node.machine().counts().running, u64::from(AHEAD_MAX) + 1);
    })
}

fn add_cron_cost(jobs: u64) -> Cost {
    let mut node = node_with_crons(jobs, jobs.min(9_999));
    node.measure_worst_turn(|node| {
        drop(node.request(Request::AddCron(
            Box::new(every_minute_cron(jobs.min(9_999))),
            Placing::default(),
            MissedChoice::Given,
        )))
    })
}

fn trigger_cron_cost(jobs: u64) -> Cost {
    let mut node = node_with_crons(jobs, 1);
    let change = crate::jobs::cron::CronChange::Trigger(job_id(jobs));
    let name = CronName::new("c0").unwrap();
    node.measure_worst_turn(|node| drop(node.request(Request::ChangeCron { name, change })))
}

fn fire_crons_cost(jobs: u64) -> Cost {
    let crons = jobs.min(10_000);
    let mut node = node_with_crons(jobs, crons);
    node.measure_worst_turn(|node| {
        node.advance_ticks(6_100);
        assert!(node.machine().crons_fired() >= crons);
    })
}

fn close_batch_cost(jobs: u64) -> Cost {
    let mut fixture = Fixture::with_jobs([callback_job(1)]);
    fixture.submit((0..jobs).map(|at| batch_member_job(2 + at, 1, [])));
    fixture.cancel(2..2 + jobs);
    let mut node = Node::new(fixture);
    node.measure_worst_turn(|node| drop(node.request(Request::CloseBatch { id: job_id(1) })))
}

fn lower_retention_limit_cost(jobs: u64) -> Cost {
    let mut fixture = Fixture::with_jobs((0..jobs).map(plain_job));
    fixture.cancel(0..jobs);
    let limits = crate::jobs::command::Limits { finished_count_max: 0, ..Default::default() };
    let mut longest = Cost::default();
    for _ in 0..3 {
        assert_eq!(
            longest.run_and_record_max(|| fixture.apply(Command::SetLimits(limits))),
            Outcome::LimitsSet
        );
    }
    longest
}

fn job_in_group(number: u64, group: u64, options: Options) -> NewJob {
    command_job(number, "default", Options { group: format!("g{group}").parse().ok(), ..options })
}

fn fixture_at_groups_level() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::GROUPS);
    fixture
}

/// Creates groups of two jobs on fully occupied workers. Job `n` runs in group `n`.
fn fixture_with_busy_groups(groups: u64, rule: GroupRuleChange) -> Fixture {
    let mut fixture = fixture_at_groups_level();
    fixture.apply(Command::ChangeGroupRules(QueueName::default(), rule));
    fixture.submit((0..2 * groups).map(|at| job_in_group(at, at % groups, Options::default())));
    for first in (0..groups).step_by(WORKER_SLOTS_MAX as usize) {
        let slots = u32::try_from(groups - first).unwrap().min(WORKER_SLOTS_MAX);
        fixture.register_and_assign(first, slots, first..first + u64::from(slots));
    }
    fixture
}

/// Creates ordered groups that are at their limit, and a worker with free slots. Group 0 has `jobs`
/// further waiting jobs.
fn node_with_full_groups(jobs: u64) -> Node {
    let groups = jobs / 2;
    let mut fixture = fixture_with_busy_groups(groups, GroupRuleChange::OrderedLimit(1));
    fixture.submit((jobs..2 * jobs).map(|number| job_in_group(number, 0, Options::default())));
    fixture.register_and_assign(groups, 4, []);
    let mut node = Node::new(fixture);
    node.send_heartbeat(groups);
    assert_eq!(node.machine().counts().running, groups);
    node
}

fn submit_among_full_groups_cost(jobs: u64) -> Cost {
    let new = job_in_group(2 * jobs, jobs, Options::default());
    node_with_full_groups(jobs).measure_worst_turn(|node| {
        node.request(Request::SubmitJob(new));
        assert!(node.machine().job(job_id(2 * jobs)).unwrap().run.is_some());
    })
}

fn backlogged_group_report_cost(jobs: u64) -> Cost {
    let mut node = node_with_full_groups(jobs);
    let update = completion_report(&node, 0);
    node.measure_worst_turn(|node| {
        node.request(Request::UpdateJobStatus(update));
        assert!(node.machine().job(job_id(jobs / 2)).unwrap().run.is_some());
    })
}

/// Creates groups that each have one running job and one waiting job, and changes their limit.
fn change_group_limit_cost(jobs: u64, before: u32, after: u32) -> Cost {
    let (groups, queue) = (jobs / 2, QueueName::default());
    let mut fixture = fixture_with_busy_groups(groups, GroupRuleChange::Limit(Some(before)));
    fixture.register_and_assign(groups, 4, []);
    Node::new(fixture).measure_worst_turn(|node| {
        node.request(Request::ChangeGroupRules {
            queue,
            change: GroupRuleChange::Limit(Some(after)),
        });
        node.send_heartbeat(groups);
        node.advance_ticks(20);
        assert_eq!(node.machine().counts().running, groups + if after > 1 { 4 } else { 0 });
    })
}

fn raise_group_limit_cost(jobs: u64) -> Cost {
    change_group_limit_cost(jobs, 1, 2)
}

fn lower_group_limit_cost(jobs: u64) -> Cost {
    change_group_limit_cost(jobs, 2, 1)
}

fn delay_groups_cost(jobs: u64) -> Cost {
    let mut node = node_with_full_groups(jobs);
    let hold = |number| {
        let mut update = completion_report(&node, number);
        update.verdict.completed = false;
        AttemptReport::new(update, NextStep::HoldGroup(60_000))
    };
    let reports = (0..BATCH_JOBS_MAX as u64).map(hold).collect();
    node.measure_worst_turn(|node| {
        node.request(Request::BatchUpdateJobStatus(reports));
        assert_eq!(node.machine().counts().held, BATCH_JOBS_MAX as u64);
    })
}

fn run_now_cost(jobs: u64) -> Cost {
    let (mut fixture, count) = (fixture_at_groups_level(), jobs.min(WAIT_JOBS_MAX as u64));
    let later = || Options { delay_ms: Some(3_600_000), ..Options::default() };
    fixture.submit((0..jobs).map(|at| job_in_group(at, at, later())));
    Node::new(fixture).measure_worst_turn(|node| {
        node.request(Request::RunNow { ids: job_ids(0..count) });
        assert_eq!(node.machine().counts().held, jobs - count);
    })
}

fn update_jobs_cost(jobs: u64) -> Cost {
    let (mut fixture, count) = (fixture_at_groups_level(), jobs.min(BATCH_JOBS_MAX as u64));
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::PLACEMENT);
    fixture.submit((0..jobs).map(|at| job_in_group(at, at, Options::default())));
    let options = Box::new(Correction { priority: Some(9), ..Correction::default() });
    Node::new(fixture).measure_worst_turn(|node| {
        node.request(Request::UpdateJobs {
            ids: job_ids(0..count),
            options,
            target: UpdateTarget::Pending,
        });
        assert_eq!(node.machine().job(job_id(0)).map(|job| job.options().priority), Some(9));
    })
}

fn save_step_cost(jobs: u64) -> Cost {
    let mut fixture = fixture_with_busy_groups(jobs / 2, GroupRuleChange::OrderedLimit(1));
    fixture.submit((jobs..2 * jobs).map(|number| job_in_group(number, 0, Options::default())));
    fixture.0.apply_level(fixture.0.applied_index().next(), Level::RESILIENCE);
    let mut node = Node::new(fixture);
    let StatusUpdate { job, fence, .. } = completion_report(&node, 0);
    let write = CheckpointWrite::new((job, fence), Operation::SaveStep, "step");
    node.measure_worst_turn(|node| {
        node.request(Request::WriteCheckpoint(Box::new(write)));
        assert!(node.machine().job(job).unwrap().checkpoint("step").is_some());
    })
}
