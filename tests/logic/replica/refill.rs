//! A slot gets its next job in the same write as the report that frees it.

use std::sync::Arc;

use raftq::jobs::dependencies::JobIds;
use raftq::jobs::groups::GroupRuleChange;
use raftq::jobs::intake::Intake;
use raftq::jobs::options::{Options, UniqueUntil};
use raftq::jobs::queue_rules::QueueChange;

use super::*;

fn with(number: u16, options: Options) -> NewJob {
    NewJob { options: Some(Arc::new(options)), ..job(number) }
}

fn in_queue(number: u16, queue: &str) -> NewJob {
    NewJob { queue: QueueName::new(queue).unwrap(), ..job(number) }
}

impl World {
    /// Starts a leader whose worker runs the first of these jobs.
    fn with_backlog(slots: u32, setup: Vec<Request>, jobs: Vec<NewJob>) -> Self {
        Self::leader(3).backlogged(slots, setup, jobs)
    }

    fn backlogged(mut self, slots: u32, setup: Vec<Request>, jobs: Vec<NewJob>) -> Self {
        self.register(slots);
        for request in setup.into_iter().chain(jobs.into_iter().map(Request::SubmitJob)) {
            self.turn(vec![self.ask(9, request)]);
        }
        self
    }

    fn report_of(&self, number: u16, completed: bool) -> Input<u64> {
        let (job, verdict) = (job(number).id, Verdict { completed, ..done(b"output") });
        let fence = self.job(job).2.unwrap();
        self.ask(8, Request::UpdateJobStatus(StatusUpdate { job, fence, verdict }))
    }

    /// Runs one turn without committing, and returns the jobs that it proposes to assign.
    fn assigned_behind(&mut self, input: Input<u64>) -> Vec<u16> {
        let first = self.replica.raft().last_index().next();
        (self.is_slow, self.disk_stalls) = (true, true);
        self.turn(vec![input]);
        let raft = self.replica.raft();
        assert!(raft.applied_index() < first);
        let entries = raft.entries(first, raft.last_index(), usize::MAX).unwrap();
        let pairs = entries.iter().flat_map(|entry| {
            let Command::AssignJob(pairs) = codec::decode(&entry.data).unwrap().command else {
                return Vec::new();
            };
            pairs
        });
        pairs.map(|pair| (0..99).find(|number| job(*number).id == pair.job).unwrap()).collect()
    }

    fn running_after_commit(&mut self) -> Vec<u16> {
        (self.is_slow, self.disk_stalls) = (false, false);
        self.turns(2);
        let machine = self.replica.machine();
        let runs = |number: &u16| {
            machine.job(job(*number).id).is_some_and(|job| job.status == Status::Running)
        };
        (0..99).filter(runs).collect()
    }
}

#[test]
fn each_report_refills_one_slot_even_if_it_is_repeated() {
    let mut world = World::with_backlog(2, Vec::new(), (1..=6).map(job).collect());
    assert_eq!(world.assigned_behind(world.report_of(1, true)), [3]);
    assert_eq!(world.assigned_behind(world.report_of(1, true)), [0; 0]);
    assert_eq!(world.assigned_behind(world.report_of(2, false)), [4]);
    assert_eq!(world.running_after_commit(), [3, 4]);
}

#[test]
fn report_with_the_fence_of_another_job_frees_no_slot() {
    let mut world = World::with_backlog(2, Vec::new(), (1..=3).map(job).collect());
    let fence = world.job(job(2).id).2.unwrap();
    let stale = StatusUpdate { job: job(1).id, fence, verdict: done(b"") };
    assert_eq!(world.assigned_behind(world.ask(8, Request::UpdateJobStatus(stale))), [0; 0]);
    assert_eq!(world.running_after_commit(), [1, 2]);
}

#[test]
fn conflicting_reports_for_one_attempt_free_only_one_slot() {
    for completes_first in [true, false] {
        let mut world = World::with_backlog(1, Vec::new(), (1..=3).map(job).collect());
        assert_eq!(world.assigned_behind(world.report_of(1, completes_first)), [2]);
        assert_eq!(world.assigned_behind(world.report_of(1, !completes_first)), [0; 0]);
        assert_eq!(world.running_after_commit(), [2]);
    }
}

#[test]
fn failure_report_for_an_attempt_that_succeeded_triggers_no_assignment() {
    let retried = with(1, Options { retries: 1, backoff_ms: 0, ..Options::default() });
    let mut world = World::with_backlog(2, Vec::new(), vec![retried, job(2), job(3), job(4)]);
    assert_eq!(world.assigned_behind(world.report_of(1, true)), [3]);
    assert_eq!(world.assigned_behind(world.report_of(1, false)), [0; 0]);
    assert_eq!(world.assigned_behind(world.report_of(2, true)), [4]);
    assert_eq!(world.running_after_commit(), [3, 4]);
}

#[test]
fn dependent_with_a_higher_priority_gets_the_slot_of_its_prerequisite() {
    let urgent = Options { priority: 9, after: JobIds::new([job(1).id]), ..Options::default() };
    let mut world = World::with_backlog(1, Vec::new(), vec![job(1), job(2), with(3, urgent)]);
    assert_eq!(world.assigned_behind(world.report_of(1, true)), [3]);
    assert_eq!(world.running_after_commit(), [3]);
}

#[test]
fn urgent_callback_gets_the_slot_of_the_last_job_in_its_batch() {
    let callback = with(3, Options { priority: 9, hold: true, ..Options::default() });
    let member = with(1, Options { batch: Some(callback.id), ..Options::default() });
    let mut world = World::with_backlog(1, Vec::new(), vec![callback, member, job(2)]);
    world.turn(vec![world.ask(9, Request::CloseBatch { id: job(3).id })]);
    assert_eq!(world.assigned_behind(world.report_of(1, true)), [3]);
    assert_eq!(world.running_after_commit(), [3]);
}

#[test]
fn job_that_waits_for_a_unique_key_gets_the_slot_of_its_predecessor() {
    let world = level::leader(&[(2, Level::NEWEST), (3, Level::NEWEST)]);
    let (unique, unique_until) = ("key".parse().ok(), UniqueUntil::Started);
    let keyed = Options { unique, unique_until, ..Options::default() };
    let jobs = vec![with(1, keyed.clone()), with(2, keyed), job(3)];
    let mut world = world.backlogged(1, Vec::new(), jobs);
    assert_eq!(world.assigned_behind(world.report_of(1, true)), [2]);
    assert_eq!(world.running_after_commit(), [2]);
}

#[test]
fn retry_without_backoff_keeps_its_queue_position() {
    let retried = Options { retries: 1, backoff_ms: 0, ..Options::default() };
    let mut world = World::with_backlog(1, Vec::new(), vec![with(1, retried), job(2)]);
    assert_eq!(world.assigned_behind(world.report_of(1, false)), [1]);
    assert_eq!(world.running_after_commit(), [1]);
    assert_eq!(world.job(job(1).id).1, 2);
}

#[test]
fn queue_at_its_limit_starts_a_job_only_after_one_of_its_jobs_ends() {
    let queue = QueueName::new("limited").unwrap();
    let limit = Request::ChangeQueue { queue, change: QueueChange::Limit(Some(1)) };
    let jobs = vec![in_queue(1, "limited"), in_queue(2, "limited"), job(3), job(4), job(5)];
    let mut world = World::with_backlog(2, vec![limit], jobs);
    assert_eq!(world.assigned_behind(world.report_of(3, true)), [4]);
    assert_eq!(world.assigned_behind(world.report_of(1, true)), [2]);
    assert_eq!(world.running_after_commit(), [2, 4]);
}

#[test]
fn slot_freed_by_a_report_is_assigned_by_group_order_and_round_robin() {
    let world = level::leader(&[(2, Level::NEWEST), (3, Level::NEWEST)]);
    let (queue, change) = (QueueName::default(), GroupRuleChange::OrderedLimit(1));
    let member = |(number, group): (u16, &str)| {
        with(number, Options { group: group.parse().ok(), retries: 1, ..Options::default() })
    };
    let jobs = (1..).zip(["a", "a", "b", "b", "c"]).map(member).collect();
    let mut world = world.backlogged(2, vec![Request::ChangeGroupRules { queue, change }], jobs);
    assert_eq!(world.running_after_commit(), [1, 3]);
    // Job 2 must wait for the retry of job 1.
    assert_eq!(world.assigned_behind(world.report_of(1, false)), [5]);
    assert_eq!(world.assigned_behind(world.report_of(3, true)), [4]);
    assert_eq!(world.running_after_commit(), [4, 5]);
}

#[test]
fn slot_freed_by_a_report_goes_to_an_urgent_job_not_yet_committed() {
    let mut world = World::with_backlog(2, Vec::new(), (1..=4).map(job).collect());
    let submit = |world: &World, job| world.ask(9, Request::SubmitJob(job));
    assert_eq!(world.assigned_behind(submit(&world, job(5))), [0; 0]);
    assert_eq!(world.assigned_behind(world.report_of(1, true)), [3]);
    let urgent = with(6, Options { priority: 6, ..Options::default() });
    assert_eq!(world.assigned_behind(submit(&world, urgent)), [0; 0]);
    assert_eq!(world.assigned_behind(world.report_of(2, true)), [0; 0]);
    assert_eq!(world.running_after_commit(), [3, 6]);
}

#[test]
fn slot_freed_by_a_report_goes_to_an_older_job_of_a_resuming_queue() {
    let change = |change| Request::ChangeQueue { queue: QueueName::new("old").unwrap(), change };
    let jobs = vec![in_queue(1, "old"), job(2), job(3)];
    let mut world = World::with_backlog(1, vec![change(QueueChange::Pause)], jobs);
    assert_eq!(world.assigned_behind(world.ask(9, change(QueueChange::Resume))), [0; 0]);
    assert_eq!(world.assigned_behind(world.report_of(2, true)), [0; 0]);
    assert_eq!(world.running_after_commit(), [1]);
}

#[test]
fn quiet_worker_gets_no_new_job_after_a_report() {
    let mut world = World::with_backlog(1, Vec::new(), vec![job(1), job(2)]);
    let quiet = Request::ChangeWorker { worker: worker_id(), intake: Intake::Quiet };
    world.turn(vec![world.ask(9, quiet)]);
    assert_eq!(world.assigned_behind(world.report_of(1, true)), [0; 0]);
    assert_eq!(world.running_after_commit(), [0; 0]);
}
