//! Tests of long leases, at-most-once jobs and late reports.

use crate::jobs::command::{
    Command, Outcome, Pair, Registration, Release, Stamped, StatusUpdate, UpdateOutcome,
};
use crate::jobs::command_setup::Setup;
use crate::jobs::job::{Body, EXIT_TRY_LATER, JobView, NewJob, Serves, Status, Verdict};
use crate::jobs::lease::{ForgetOutcome, Lease, ProcessClaim, ProcessId};
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::options::{Options, Tags};
use crate::jobs::resources::Resources;
use crate::queue::codec;
use crate::queue::machine::Machine;
use crate::queue::snapshot::rebase::Rebase;
use crate::queue::snapshot::restore::Restore;
use crate::types::{Fence, Incarnation, Index, JobId, Level, Millis, QueueName, WorkerId};

const MINUTE_MS: u64 = 60_000;

/// A state machine that is checked, and restored from its image, after every entry.
pub(in crate::queue) struct Rig(pub(in crate::queue) Machine);

type Fault = fn(&mut Rig);

pub(in crate::queue) fn id(number: u8) -> JobId {
    JobId([number; 16])
}

fn worker() -> WorkerId {
    WorkerId::new("w").unwrap()
}

fn with(lease: Option<Lease>, at_most_once: bool) -> Options {
    Options {
        setup: Setup { lease, at_most_once, ..Setup::default() }.shared(),
        ..Options::default()
    }
}

fn leased() -> Options {
    with(Some(Lease::Fixed(MINUTE_MS)), false)
}

fn printed(completed: bool, exit_code: i32) -> Verdict {
    let failed = Verdict::failed("it was stopped".into());
    Verdict { completed, exit_code: Some(exit_code), output: "step 1".into(), ..failed }
}

impl Rig {
    /// Starts job 1, job 2 and so on, on incarnation 1 of process 1 or of a released worker.
    pub(in crate::queue) fn running(
        process: Option<u8>,
        jobs: impl IntoIterator<Item = Options>,
    ) -> Self {
        let mut rig = Self(Machine::new());
        rig.0.apply_level(Index(1), Level::RESILIENCE);
        rig.register(1, process, &[]);
        for (number, options) in (1..).zip(jobs) {
            rig.submit(number, options);
            assert_eq!(rig.assign(number), Outcome::Assigned(1));
        }
        rig
    }

    fn apply_after(&mut self, ms: u64, command: Command) -> Outcome {
        let entry = codec::encode(&Stamped { now: Millis(self.0.now().0 + ms), command });
        let index = self.0.applied_index().next();
        let outcome = self.0.apply(index, &codec::decode(&entry).unwrap()).outcome;
        self.0.assert_consistent();
        let mut restore = Restore::new();
        self.0.records().for_each(|record| restore.push(&record).unwrap());
        self.0 = restore.finish().unwrap();
        outcome
    }

    pub(in crate::queue) fn apply(&mut self, command: Command) -> Outcome {
        self.apply_after(1, command)
    }

    pub(in crate::queue) fn submit(&mut self, number: u8, options: Options) {
        let (queue, body) = (QueueName::default(), Body::Command(vec!["true".into()]));
        let job = NewJob { id: id(number), queue, body, options: Options::shared(options) };
        self.apply(Command::SubmitJob(vec![job]));
    }

    fn incarnation(&self) -> Incarnation {
        self.0.worker(&worker()).unwrap().incarnation
    }

    pub(in crate::queue) fn assign(&mut self, number: u8) -> Outcome {
        let pair = Pair { job: id(number), worker: worker(), incarnation: self.incarnation() };
        self.apply(Command::AssignJob(vec![pair]))
    }

    pub(in crate::queue) fn register(
        &mut self,
        incarnation: u64,
        process: Option<u8>,
        kept: &[u8],
    ) -> Outcome {
        let new = Registration {
            worker: worker(),
            incarnation: Incarnation(incarnation),
            slots: 4,
            serves: Serves::Commands,
            tags: Tags::default(),
            gave_up: (!kept.is_empty()).then(|| Incarnation(incarnation - 1)),
        };
        let kept = kept.iter().map(|number| self.attempt(*number)).collect();
        self.apply(match process {
            Some(it) => {
                let (id, resources) = (ProcessId([it; 16]), Resources::default());
                Command::RegisterProcess(new, ProcessClaim { id, kept, resources })
            }
            None => Command::RegisterWorker(new),
        })
    }

    /// Declares the worker lost, and returns the index of that entry.
    fn lose(&mut self) -> Index {
        self.apply(Command::WorkerLost(vec![(worker(), self.incarnation())]));
        self.0.applied_index()
    }

    pub(in crate::queue) fn report(
        &mut self,
        number: u8,
        verdict: Verdict,
        next: NextStep,
    ) -> bool {
        let (job, fence) = self.attempt(number);
        let report = AttemptReport::new(StatusUpdate { job, fence, verdict }, next);
        self.apply(Command::ReportAttempts(vec![report]))
            == Outcome::Updated(vec![UpdateOutcome::Applied])
    }

    fn view(&self, number: u8) -> JobView {
        self.0.view(id(number)).unwrap()
    }

    pub(in crate::queue) fn attempt(&self, number: u8) -> (JobId, Fence) {
        (id(number), self.view(number).fence.unwrap())
    }

    pub(in crate::queue) fn state(&self, number: u8) -> (Status, u32) {
        (self.view(number).status, self.view(number).attempt)
    }

    fn is_detached(&self, number: u8) -> bool {
        self.0.leases.detachment(id(number)).is_some()
    }
}

#[test]
fn lost_worker_keeps_only_its_leased_attempts() {
    let mut rig = Rig::running(Some(1), [leased(), Options::default()]);
    let given = rig.0.assignments(&worker(), Incarnation(1), Fence(0), 9);
    let leases: Vec<_> = given.iter().map(|it| it.details().lease_ms).collect();
    assert_eq!(leases, [Some(MINUTE_MS), None]);
    rig.lose();
    assert_eq!([rig.state(1), rig.state(2)], [(Status::Running, 1), (Status::Pending, 2)]);
    assert!(rig.report(1, printed(true, 0), NextStep::Usual));
    assert_eq!((rig.state(1), rig.0.lease_of(id(1))), ((Status::Completed, 1), None));
}

#[test]
fn released_worker_gets_no_long_lease() {
    let mut rig = Rig::running(None, [leased()]);
    let (job, fence) = rig.attempt(1);
    rig.apply(Command::GrowLeases(vec![(job, fence, MINUTE_MS)]));
    rig.lose();
    assert_eq!(rig.state(1), (Status::Pending, 2));
}

#[test]
fn repeated_registration_declares_the_process_in_place() {
    let mut rig = Rig::running(None, [leased()]);
    let (job, fence) = rig.attempt(1);
    assert_eq!(rig.register(1, Some(1), &[]), Outcome::ProcessRegistered(vec![]));
    assert!(matches!(rig.register(1, Some(2), &[]), Outcome::Registered(_)));
    rig.apply(Command::GrowLeases(vec![(job, fence, MINUTE_MS)]));
    rig.lose();
    assert_eq!(rig.state(1), (Status::Running, 1));
}

#[test]
fn lease_never_shrinks_and_does_not_grow_once_detached() {
    let mut rig = Rig::running(Some(1), [Options::default()]);
    let (job, fence) = rig.attempt(1);
    rig.apply(Command::GrowLeases(vec![(job, fence, 30_000), (job, fence, 10_000)]));
    rig.lose();
    rig.apply(Command::GrowLeases(vec![(job, fence, 300_000)]));
    assert_eq!(rig.0.lease_of(job).unwrap().lease_ms, 30_000);
}

#[test]
fn only_a_new_cluster_defaults_to_automatic_leases() {
    assert_eq!(Rig::running(None, []).0.default_lease(), Lease::Auto);
    let mut upgraded = Machine::new();
    (2..=8).for_each(|level| upgraded.apply_level(Index(u64::from(level) - 1), Level(level)));
    assert_eq!(upgraded.default_lease(), Lease::Fixed(3000));
}

#[test]
fn returning_process_adopts_what_it_kept() {
    let mut rig = Rig::running(Some(1), [leased(), leased()]);
    let (attempt, index) = (rig.attempt(1), rig.lose());
    assert_eq!(rig.register(2, Some(1), &[1]), Outcome::ProcessRegistered(vec![]));
    assert_eq!([rig.state(1), rig.state(2)], [(Status::Running, 1), (Status::Pending, 2)]);
    assert_eq!(rig.0.worker(&worker()).unwrap().running.len(), 1);
    assert_eq!(rig.0.assignments(&worker(), Incarnation(2), Fence(0), 9), []);

    // The expiry of the first detachment also ends no later one.
    rig.apply(Command::ExpireLeases(vec![(id(1), index)]));
    rig.lose();
    rig.apply(Command::ExpireLeases(vec![(id(1), index)]));
    assert_eq!((rig.state(1), rig.attempt(1)), ((Status::Running, 1), attempt));
}

#[test]
fn unreported_ordinary_attempt_can_be_kept() {
    let mut rig = Rig::running(Some(1), [Options::default(), Options::default()]);
    rig.register(2, Some(1), &[1]);
    assert_eq!((rig.state(2), rig.0.lease_of(id(1))), ((Status::Pending, 1), None));
    assert!(rig.view(2).past[0].error.contains("the lease expired"));
    assert!(rig.report(1, printed(true, 0), NextStep::Usual));
}

#[test]
fn expiry_before_the_return_wins() {
    let mut rig = Rig::running(Some(1), [leased()]);
    let (attempt, index) = (rig.attempt(1), rig.lose());
    rig.apply(Command::ExpireLeases(vec![(id(1), index)]));
    assert_eq!(rig.register(2, Some(1), &[1]), Outcome::ProcessRegistered(vec![attempt]));
    assert_eq!(rig.state(1), (Status::Pending, 2));
    assert!(rig.view(1).past[0].error.contains("the lease of 1m expired"));
}

#[test]
fn reused_name_neither_adopts_nor_requeues() {
    for process in [Some(2), None] {
        let mut rig = Rig::running(Some(1), [leased()]);
        rig.register(2, process, &[1]);
        let (worker, incarnation, jobs) = (worker(), Incarnation(2), vec![rig.attempt(1)]);
        rig.apply(Command::ReleaseJob(Release { worker, incarnation, jobs, leaving: true }));
        assert!(rig.is_detached(1) && rig.state(1) == (Status::Running, 1));
    }
}

#[test]
fn forget_ends_only_detached_attempts() {
    let mut rig = Rig::running(Some(1), [leased()]);
    let mut forget = |name| rig.apply(Command::ForgetWorker(WorkerId::new(name).unwrap()));
    assert_eq!(forget("w"), Outcome::WorkerForgotten(ForgetOutcome::Live));
    assert_eq!(forget("x"), Outcome::WorkerForgotten(ForgetOutcome::NotFound));
    rig.lose();
    let outcome = rig.apply(Command::ForgetWorker(worker()));
    assert_eq!(outcome, Outcome::WorkerForgotten(ForgetOutcome::Ended(1)));
    assert_eq!(rig.state(1), (Status::Pending, 2));
}

#[test]
fn cancelled_attempt_blocks_its_retry_for_its_lease() {
    let mut rig = Rig::running(Some(1), [leased()]);
    let attempt = rig.attempt(1);
    rig.apply(Command::CancelJob(vec![id(1)]));
    rig.lose();
    rig.apply(Command::RetryJob(vec![id(1)]));
    rig.apply_after(MINUTE_MS, Command::ExpireAttempts(vec![attempt]));
    assert_eq!(rig.register(2, Some(1), &[1]), Outcome::ProcessRegistered(vec![attempt]));
    assert_eq!(rig.0.occupied_slots(rig.0.worker(&worker()).unwrap()), 1);
    assert_eq!(rig.assign(1), Outcome::Assigned(0));
    rig.report(1, printed(false, 143), NextStep::Interrupted);
    assert_eq!(rig.assign(1), Outcome::Assigned(1));
}

#[test]
fn result_that_was_ready_in_time_survives_the_timeout() {
    let mut rig = Rig::running(Some(1), [Options { timeout_ms: Some(1000), ..leased() }]);
    let expire = Command::ExpireAttempts(vec![rig.attempt(1)]);
    rig.lose();
    rig.apply_after(30_000, expire.clone());
    assert_eq!(rig.0.overdue(rig.0.now(), 9).count(), 0);
    rig.register(2, Some(1), &[1]);
    rig.apply(expire.clone());
    assert_eq!(rig.state(1), (Status::Running, 1));
    rig.apply_after(3000, expire);
    assert_eq!(rig.state(1), (Status::Failed, 1));
}

#[test]
fn at_most_once_job_is_never_requeued() {
    let faults: [Fault; 5] = [
        |rig| _ = rig.lose(),
        |rig| _ = rig.register(2, None, &[]),
        |rig| _ = rig.register(2, None, &[1]),
        |rig| _ = rig.report(1, printed(false, 143), NextStep::Interrupted),
        |rig| {
            let (worker, incarnation, jobs) = (worker(), Incarnation(1), Vec::new());
            rig.apply(Command::ReleaseJob(Release { worker, incarnation, jobs, leaving: true }));
        },
    ];
    for fault in faults {
        let mut rig = Rig::running(None, [with(None, true)]);
        fault(&mut rig);
        assert_eq!(rig.state(1), (Status::Failed, 1));
        assert!(rig.view(1).error.unwrap().starts_with("outcome unknown: "));
    }
    for (code, next) in [(EXIT_TRY_LATER, NextStep::Usual), (1, NextStep::RetryAfter(5))] {
        let mut rig = Rig::running(None, [with(None, true)]);
        assert!(rig.report(1, printed(false, code), next));
        assert_eq!(rig.state(1), (Status::Failed, 1));
    }
}

#[test]
fn unstarted_at_most_once_job_is_requeued() {
    let mut rig = Rig::running(Some(1), [with(None, true)]);
    assert!(rig.report(1, Verdict::failed(String::new()), NextStep::Unstarted));
    assert_eq!(rig.state(1), (Status::Pending, 1));
}

#[test]
fn restore_fails_at_most_once_jobs_and_respects_leases() {
    let mut rig = Rig::running(Some(1), [with(None, true), leased()]);
    rig.submit(3, with(None, true));
    let how = Rebase { now: Millis(1 << 40), ..Rebase::default() };
    let mut rig = Rig(rig.0.rebase(how).unwrap().0);
    rig.apply(Command::Tick);
    assert_eq!(
        [1, 2, 3].map(|it| rig.state(it).0),
        [Status::Failed, Status::Running, Status::Failed]
    );
    assert!(rig.is_detached(2));
}

#[test]
fn late_report_adds_its_output_once() {
    let ends: [(Fault, Options, Status); 3] = [
        (
            |rig| _ = rig.apply(Command::CancelJob(vec![id(1)])),
            Options::default(),
            Status::Cancelled,
        ),
        (|rig| _ = rig.lose(), with(None, true), Status::Failed),
        (|rig| _ = rig.lose(), Options::default(), Status::Pending),
    ];
    for (end, options, status) in ends {
        let mut rig = Rig::running(None, [options]);
        end(&mut rig);
        assert!(!rig.report(1, printed(true, 0), NextStep::Usual));
        let view = rig.view(1);
        assert_eq!((view.status, &view.output[..]), (status, &b"step 1"[..]));
        let error = view.error.as_ref().unwrap_or_else(|| &view.past[0].error);
        assert!(error.ends_with("reported that the attempt had completed"), "{error}");
        rig.report(1, Verdict { output: "other".into(), ..printed(true, 0) }, NextStep::Usual);
        assert_eq!(rig.view(1), view);
    }
}

#[test]
fn interrupted_attempt_keeps_its_number_reason_and_output() {
    let mut rig = Rig::running(Some(1), [leased()]);
    assert!(rig.report(1, printed(false, 143), NextStep::Interrupted));
    let view = rig.view(1);
    assert_eq!((rig.state(1), &view.output[..]), ((Status::Pending, 1), &b"step 1"[..]));
    assert_eq!(
        (&*view.past[0].error, view.past[0].exit_code),
        ("given back: it was stopped", Some(143))
    );
}

#[test]
fn unclear_death_makes_leased_jobs_suspects_only_when_they_are_lost() {
    let mut rig = Rig::running(Some(1), [leased()]);
    for incarnation in 2..=3 {
        rig.register(incarnation, Some(1), &[]);
        assert_eq!(rig.assign(1), Outcome::Assigned(1));
    }
    rig.submit(2, leased());
    assert_eq!(rig.assign(2), Outcome::Assigned(1));
    let state = |rig: &Rig, number| {
        let job = rig.0.job(id(number)).unwrap();
        (job.status, job.attempt, job.is_suspect())
    };
    rig.lose();
    assert_eq!(state(&rig, 2), (Status::Running, 1, false));
    rig.register(4, Some(1), &[]);
    assert_eq!(state(&rig, 1), (Status::Pending, 3, true));
    assert_eq!(state(&rig, 2), (Status::Pending, 1, true));
}
