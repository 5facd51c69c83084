//! Tests the scheduling of sized jobs, their grants and their usage.

use crate::jobs::command::{Command, Outcome, Pair, Registration, Stamped, SubmitOutcome};
use crate::jobs::command_setup::Setup;
use crate::jobs::job::{Body, NewJob, Serves, Status, StatusUpdate, Verdict};
use crate::jobs::lease::{Lease, ProcessClaim, ProcessId};
use crate::jobs::next_step::{AttemptNote, AttemptReport, NextStep, Note};
use crate::jobs::options::{Options, Tags};
use crate::jobs::queue_rules::QueueChange;
use crate::jobs::reason::Reason;
use crate::jobs::resources::{Usage, parse_amount};
use crate::queue::apply::resources::SIZES_MAX;
use crate::queue::machine::Machine;
use crate::queue::scheduler::{Proposed, place, schedule};
use crate::queue::snapshot::restore::Restore;
use crate::queue::{codec, step_counter};
use crate::types::{GroupName, Incarnation, Index, JobId, Level, Millis, QueueName, WorkerId};

/// A state machine that is checked, and restored from its image, after every entry.
struct Rig {
    machine: Machine,
    is_checked: bool,
    submitted: u128,
    incarnations: u64,
}

fn pairs(text: &str) -> impl Iterator<Item = (String, &str)> {
    text.split_whitespace().map(|it| it.split_once('=').unwrap()).map(|(a, b)| (a.into(), b))
}

fn sized(slots: u32, needs: &str) -> Options {
    let need = pairs(needs).map(|(name, amount)| (name, parse_amount(amount).unwrap())).collect();
    let setup = Setup { slots: Some(slots).filter(|it| *it > 1), need, ..Setup::default() };
    Options { setup: setup.shared(), ..Options::default() }
}

fn name(worker: &str) -> WorkerId {
    WorkerId::new(worker).unwrap()
}

impl Rig {
    fn new(workers: &[(&str, u32, &str)]) -> Self {
        let mut rig =
            Self { machine: Machine::new(), is_checked: true, submitted: 0, incarnations: 0 };
        rig.machine.apply_level(Index(1), Level::RESILIENCE);
        workers.iter().for_each(|(worker, slots, all)| rig.register(worker, *slots, Some(all)));
        rig
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let entry = codec::encode(&Stamped { now: Millis(self.machine.now().0 + 1), command });
        let index = self.machine.applied_index().next();
        let outcome = self.machine.apply(index, &codec::decode(&entry).unwrap()).outcome;
        if self.is_checked {
            self.machine.assert_consistent();
            let mut restore = Restore::new();
            self.machine.records().for_each(|record| restore.push(&record).unwrap());
            self.machine = restore.finish().unwrap();
        }
        outcome
    }

    /// Registers a new process, or a released worker if there are no `resources`.
    fn register(&mut self, worker: &str, slots: u32, resources: Option<&str>) {
        self.incarnations += 1;
        let (worker, incarnation) = (name(worker), Incarnation(self.incarnations));
        let (serves, tags) = (Serves::Commands, Tags::default());
        let new = Registration { worker, incarnation, slots, serves, tags, gave_up: None };
        let id = ProcessId(u128::from(self.incarnations).to_be_bytes());
        self.apply(match resources.map(|it| pairs(it).map(|(a, b)| (a, b.parse().unwrap()))) {
            Some(all) => Command::RegisterProcess(
                new,
                ProcessClaim { id, kept: Vec::new(), resources: all.collect() },
            ),
            None => Command::RegisterWorker(new),
        });
    }

    fn job(&mut self, queue: &str, options: Options) -> NewJob {
        self.submitted += 1;
        let (id, body) = (JobId(self.submitted.to_be_bytes()), Body::Command(vec!["true".into()]));
        NewJob {
            id,
            queue: QueueName::new(queue).unwrap(),
            body,
            options: Options::shared(options),
        }
    }

    fn submit(&mut self, queue: &str, options: Options) -> JobId {
        let job = self.job(queue, options);
        let outcome = self.apply(Command::SubmitJob(vec![job.clone()]));
        assert_eq!(outcome, Outcome::Submitted(vec![SubmitOutcome::Created]));
        job.id
    }

    /// Runs the scheduler, and returns the jobs that start. No assignment may be rejected.
    fn start(&mut self) -> Vec<JobId> {
        let pairs = schedule(&self.machine, &|_, _| true, &Proposed::default(), 256);
        assert_eq!(self.apply(Command::AssignJob(pairs.clone())), Outcome::Assigned(pairs.len()));
        pairs.iter().map(|pair| pair.job).collect()
    }

    fn report(&mut self, job: JobId, completed: bool, usage: Usage) {
        let fence = self.machine.job(job).unwrap().fence().unwrap();
        let verdict = Verdict { completed, ..Verdict::failed(String::new()) };
        let (update, next) = (StatusUpdate { job, fence, verdict }, NextStep::Usual);
        self.apply(Command::ReportAttempts(vec![AttemptReport { update, next, usage }]));
    }

    fn finish(&mut self, job: JobId) {
        self.report(job, true, Usage::default());
    }

    fn holds(&self, job: JobId) -> String {
        self.machine.job_usage(self.machine.job(job).unwrap()).resources.to_string()
    }

    fn worker_of(&self, job: JobId) -> &str {
        self.machine.job(job).unwrap().worker().unwrap().as_str()
    }

    fn why(&self, job: JobId) -> String {
        let text = |reason: Reason| {
            let Reason::Other { name, text } = reason else { return format!("{reason:?}\n") };
            format!("{name}: {text}\n")
        };
        self.machine.why(job).unwrap().reasons.into_iter().map(text).collect()
    }
}

#[test]
fn job_goes_to_the_least_loaded_worker_on_which_it_fits() {
    let mut rig = Rig::new(&[("a", 8, ""), ("b", 8, "gpu=0,1"), ("c", 16, "gpu=7,")]);
    rig.register("released", 64, None);
    let wide = rig.submit("q", sized(12, ""));
    let [first, second, third, fourth] = [(); 4].map(|()| rig.submit("q", sized(1, "gpu=1")));
    assert_eq!(rig.start(), [wide, first, second, third]);
    assert_eq!([wide, first, second, third].map(|it| rig.worker_of(it)), ["c", "b", "b", "c"]);
    assert_eq!([first, second, third].map(|it| rig.holds(it)), ["gpu=0", "gpu=1", "gpu=7"]);
    assert!(rig.why(fourth).contains("resources_busy: It needs gpu=1"), "{}", rig.why(fourth));
    rig.finish(second);
    assert_eq!((rig.start(), rig.holds(fourth)), (vec![fourth], "gpu=1".into()));
}

#[test]
fn shared_devices_are_spread_before_they_are_shared() {
    let mut rig = Rig::new(&[("a", 8, "gpu=0,0,1,1")]);
    let jobs = ["gpu=2", "gpu=1", "gpu=1", "gpu=1"].map(|needs| rig.submit("q", sized(1, needs)));
    assert_eq!(rig.start().len(), 3);
    assert_eq!(jobs.map(|job| rig.holds(job)), ["gpu=0,1", "gpu=0", "gpu=1", ""]);
}

#[test]
fn proposed_and_stale_assignments_cannot_share_a_device() {
    let mut rig = Rig::new(&[("a", 8, "gpu=0,")]);
    let jobs = [(); 2].map(|()| rig.submit("q", sized(1, "gpu=1")));
    let [first, second] =
        jobs.map(|job| Pair { job, worker: name("a"), incarnation: Incarnation(1) });
    let mut proposed = Proposed::default();
    proposed.add(std::slice::from_ref(&first), &rig.machine);
    assert_eq!(schedule(&rig.machine, &|_, _| true, &proposed, 256), []);
    assert_eq!(rig.apply(Command::AssignJob(vec![first, second])), Outcome::Assigned(1));
}

#[test]
fn stopping_and_detached_attempts_keep_their_devices() {
    crate::seeded_bugs::plant_for_test();
    let mut rig = Rig::new(&[("a", 8, "gpu=0,1")]);
    let cancelled = rig.submit("q", sized(1, "gpu=1"));
    let setup =
        Setup { lease: Some(Lease::Fixed(60_000)), ..(*sized(1, "gpu=1").setup.unwrap()).clone() };
    let leased = rig.submit("q", Options { setup: setup.shared(), ..Options::default() });
    let [next, last] = [(); 2].map(|()| rig.submit("q", sized(1, "gpu=1")));
    assert_eq!(rig.start(), [cancelled, leased]);
    rig.apply(Command::CancelJob(vec![cancelled]));
    assert_eq!(rig.start(), []);
    rig.finish(cancelled);
    assert_eq!(rig.start(), [next]);
    rig.finish(next);
    // Another process takes the name, while the first one may still run its leased attempt.
    rig.register("a", 8, Some("gpu=1,"));
    assert_eq!(rig.start(), []);
    rig.apply(Command::ForgetWorker(name("a")));
    assert_eq!((rig.start(), rig.holds(leased)), (vec![leased], "gpu=1".into()));
    assert_eq!(rig.machine.job(last).unwrap().status, Status::Pending);
}

/// Returns how many small jobs start after a large one is submitted, and before it starts.
fn small_starts_before_large(small_queue: &str, rule: Option<QueueChange>, sizes: u32) -> usize {
    let mut rig = Rig::new(&[("a", 4, "gpu=0,1,2,3"), ("b", 4, "gpu=0,1,2,3")]);
    rig.is_checked = sizes == 0;
    rule.map(|rule| rig.apply(Command::ChangeQueue(QueueName::new("q").unwrap(), rule)));
    (0..sizes).for_each(|number| _ = rig.submit("q", sized(5 + number, "")));
    (0..8).for_each(|_| _ = rig.submit(small_queue, sized(1, "gpu=1")));
    let mut running = std::collections::VecDeque::from(rig.start());
    let large = rig.submit("q", sized(1, "gpu=4"));
    (0..35).for_each(|_| _ = rig.submit(small_queue, sized(1, "gpu=1")));
    let mut passed = 0;
    loop {
        rig.finish(running.pop_front().unwrap());
        let started = rig.start();
        if started.contains(&large) {
            return passed;
        }
        passed += started.len();
        running.extend(started);
    }
}

#[test]
fn large_job_starts_once_one_worker_has_finished_its_jobs() {
    crate::seeded_bugs::plant_for_test();
    assert_eq!(small_starts_before_large("q", None, 0), 3);
    assert!(small_starts_before_large("other", None, 0) <= 5);
    assert!(small_starts_before_large("q", Some(QueueChange::Limit(Some(6))), 0) <= 7);
    // With this many sizes, the queue is wide.
    assert_eq!(small_starts_before_large("q", None, 200), 3);
}

#[test]
fn small_starts_on_other_workers_do_not_use_up_the_turn_of_a_large_job() {
    crate::seeded_bugs::plant_for_test();
    let mut rig = Rig::new(&[("a", 2, "gpu=0,1"), ("b", 1, "")]);
    let first = rig.submit("q", sized(1, "gpu=1"));
    rig.submit("q", sized(1, "gpu=2"));
    assert_eq!(rig.start(), [first]);
    for _ in 0..2 {
        let plain = rig.submit("q", Options::default());
        assert_eq!(rig.start(), [plain]);
        rig.finish(plain);
    }
    rig.submit("other", sized(1, "gpu=1"));
    assert_eq!(rig.start(), []);
}

#[test]
fn turn_of_a_job_behind_a_reservation_does_not_starve_other_workers_jobs() {
    // The rivals of the payloads are a group of their queue, and then another queue.
    for (rival_queue, group) in [("q", GroupName::new("g").ok()), ("other", None)] {
        let mut rig = Rig::new(&[("a", 2, "")]);
        rig.apply(Command::RegisterWorker(Registration {
            worker: name("payloads"),
            incarnation: Incarnation(9),
            slots: 1,
            serves: Serves::Payloads(["other", "q"].map(|it| QueueName::new(it).unwrap()).into()),
            tags: Tags::default(),
            gave_up: None,
        }));
        rig.submit("q", Options::default());
        rig.start();
        let mut payloads = |queue, options: Options| {
            let job =
                |_| NewJob { body: Body::Payload("x".into()), ..rig.job(queue, options.clone()) };
            let jobs = [(); 4].map(job);
            rig.apply(Command::SubmitJob(jobs.to_vec()));
            jobs.map(|job| job.id)
        };
        let own = payloads("q", Options::default());
        let rivals = payloads(rival_queue, Options { group, ..Options::default() });
        rig.submit("q", sized(2, ""));
        rig.submit("q", Options::default());
        for job in own.into_iter().zip(rivals).flat_map(<[JobId; 2]>::from) {
            assert_eq!(rig.start(), [job], "{rival_queue}");
            rig.finish(job);
        }
    }
}

#[test]
fn reservation_leaves_the_rest_to_other_jobs_and_is_explained() {
    crate::seeded_bugs::plant_for_test();
    let mut rig = Rig::new(&[("a", 4, "gpu=0,1")]);
    let first = rig.submit("q", sized(1, "gpu=1"));
    let large = rig.submit("q", sized(2, "gpu=2"));
    let small = rig.submit("q", sized(1, "gpu=1"));
    let [plain, late] = [(); 2].map(|()| rig.submit("q", Options::default()));
    assert_eq!(rig.start(), [first, plain]);
    assert!(rig.why(large).contains("has_reservation: Worker a is reserved for it"));
    for job in [small, late] {
        let why = rig.why(job);
        assert!(
            why.contains(&format!("worker_reserved: Worker a is reserved for job {large}")),
            "{why}"
        );
        assert!(!why.contains("Next"), "{why}");
    }
    let new = rig.job("idle", Options::default());
    assert_eq!(place(&rig.machine, &|_, _| true, &Proposed::default(), &[new]), None);
    let urgent = rig.submit("q", Options { priority: 9, ..Options::default() });
    assert_eq!(rig.start(), [urgent]);
    rig.apply(Command::CancelJob(vec![large]));
    assert_eq!(rig.start(), [small]);
}

#[test]
fn worker_is_not_reserved_while_its_job_waits_for_another() {
    let mut rig = Rig::new(&[("a", 2, "")]);
    let parent = rig.submit("q", Options::default());
    rig.start();
    rig.submit("q", sized(2, ""));
    let child = rig.submit("q", Options::default());
    assert_eq!(rig.start(), []);
    let fence = rig.machine.job(parent).unwrap().fence().unwrap();
    rig.apply(Command::NoteAttempt(AttemptNote::new(parent, fence, Note::Awaits(child))));
    assert_eq!(rig.start(), [child]);
}

#[test]
fn job_that_fits_beside_a_waiting_job_reserves_its_worker() {
    let mut rig = Rig::new(&[("a", 4, "")]);
    let [parent, other] = [(); 2].map(|()| rig.submit("q", Options::default()));
    rig.start();
    let child = rig.submit("q", sized(3, ""));
    let fence = rig.machine.job(parent).unwrap().fence().unwrap();
    rig.apply(Command::NoteAttempt(AttemptNote::new(parent, fence, Note::Awaits(child))));
    rig.submit("q", Options::default());
    assert_eq!(rig.start(), []);
    rig.finish(other);
    assert_eq!(rig.start(), [child]);
}

#[test]
fn jobs_that_wait_for_a_device_leave_the_slots_to_a_wide_job() {
    let mut rig = Rig::new(&[("a", 5, "gpu=0, mem=8GiB")]);
    rig.submit("q", sized(1, "gpu=1"));
    let plain = rig.submit("q", Options::default());
    rig.start();
    (1..=4).for_each(|gib| _ = rig.submit("q", sized(1, &format!("gpu=1 mem={gib}GiB"))));
    let wide = rig.submit("q", sized(3, ""));
    rig.submit("q", Options::default());
    assert_eq!(rig.start(), []);
    rig.finish(plain);
    assert_eq!(rig.start(), [wide]);
}

#[test]
fn job_that_fits_nowhere_reserves_nothing_and_says_why() {
    let mut rig = Rig::new(&[("a", 4, "gpu=0,1"), ("b", 2, "mem=8GiB")]);
    for (slots, needs, expected) in [
        (1, "gpus=1", "none declares the resource `gpus` (only gpu, mem)"),
        (1, "mem=9GiB", "the largest has mem=8GiB"),
        (5, "", "5 slots: the largest has 4"),
        (1, "gpu=1 mem=1GiB", "none has all of it"),
    ] {
        let job = rig.submit("q", sized(slots, needs));
        assert!(rig.why(job).contains(expected), "{}", rig.why(job));
    }
    let plain = [(); 6].map(|()| rig.submit("q", Options::default()));
    assert_eq!(rig.start(), plain);
}

#[test]
fn jobs_of_other_sizes_make_the_count_ahead_a_lower_bound() {
    let mut rig = Rig::new(&[]);
    let [_, second, _, last] = [2, 2, 3, 2].map(|slots| rig.submit("q", sized(slots, "")));
    assert!(rig.why(second).contains("ahead: 1, higher: 0, is_more: false"));
    assert!(rig.why(last).contains("ahead: 2, higher: 0, is_more: true"));
}

#[test]
fn jobs_that_do_not_fit_cost_the_scheduler_nothing_each() {
    let steps = [10, 10_000].map(|count| {
        let mut rig = Rig::new(&[("a", 4, "gpu=0,")]);
        rig.is_checked = false;
        (0..count).for_each(|n| _ = rig.submit("q", sized(1, ["gpu=1", "gpu=2"][n % 2])));
        assert_eq!(rig.start().len(), 1);
        let plain = rig.submit("q", Options::default());
        let before = step_counter::total();
        let pairs = schedule(&rig.machine, &|_, _| true, &Proposed::default(), 256);
        let steps = step_counter::total() - before;
        assert_eq!(pairs.iter().map(|pair| pair.job).collect::<Vec<_>>(), [plain]);
        steps
    });
    assert_eq!(steps[0], steps[1]);
}

#[test]
fn different_sizes_are_limited_while_their_jobs_are_unfinished() {
    let mut rig = Rig::new(&[]);
    rig.is_checked = false;
    let jobs: Vec<_> =
        (1..=SIZES_MAX).map(|n| rig.submit("q", sized(1, &format!("x={n}")))).collect();
    rig.submit("other", sized(1, "x=1"));
    let excess = rig.job("q", sized(2, ""));
    let Outcome::Submitted(outcomes) = rig.apply(Command::SubmitJob(vec![excess])) else {
        panic!()
    };
    assert!(matches!(&outcomes[0], SubmitOutcome::Invalid(why) if why.contains("256 different")));
    rig.apply(Command::CancelJob(vec![jobs[7]]));
    rig.submit("q", sized(2, ""));
}

#[test]
fn usage_is_recorded_once_for_each_attempt() {
    let mut rig = Rig::new(&[("a", 1, "")]);
    let job = rig.submit("q", Options { retries: 20, backoff_ms: 0, ..Options::default() });
    let usage = |ms| Usage { cpu_ms: Some(ms), ..Usage::default() };
    for attempt in 1..=12 {
        assert_eq!(rig.start(), [job]);
        rig.report(job, attempt == 12, usage(attempt));
        rig.report(job, attempt == 12, usage(99));
    }
    let attempts = rig.machine.job_usage(rig.machine.job(job).unwrap()).attempts;
    assert!(attempts.iter().map(|it| it.usage).eq((4..=12).map(usage)));
}
