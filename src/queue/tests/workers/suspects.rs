//! The isolation of jobs whose worker has died twice.

use crate::jobs::command::{Command, Limits, Registration, Release};
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::intake::ProgressReport;
use crate::jobs::job::{NewJob, Serves, Status};
use crate::jobs::options::Options;
use crate::jobs::queue_rules::QueueChange;
use crate::queue::index::suspects::{Blame, CrashEvidence};
use crate::queue::scheduler::{Proposed, schedule};
use crate::queue::tests::builders::{id, pair, queue, registration, tags, worker};
use crate::queue::tests::rig::{NONE, Rig};
use crate::queue::tests::scheduler::groups::{member, member_with, set_rule, submit_to_groups};
use crate::replica::view::Deaths;
use crate::types::{Incarnation, Level};

/// Creates a rig with the worker `w`, which has the tag `t`.
fn rig(level: Level, slots: u32) -> Rig {
    let mut rig = Rig::at_level(level);
    rig.register(Registration {
        tags: tags(&["t"]),
        ..registration("w", 1, slots, Serves::Commands)
    });
    rig
}

/// Restarts `w` after a crash, with the entries that a leader of its level proposed.
fn crash(rig: &mut Rig) {
    let former = rig.machine.worker(&worker("w")).unwrap().clone();
    let evidence = CrashEvidence::from_crashed_worker(&rig.machine, &former);
    let is_spared = |id| evidence.blame_for(rig.machine.job(id).unwrap()) == Blame::Spared;
    let held = former.running.iter().map(|(fence, id)| (*id, *fence));
    let jobs: Vec<_> = held.filter(|(id, _)| is_spared(*id)).collect();
    if rig.machine.level() < Level::RESILIENCE && !jobs.is_empty() {
        let (worker, incarnation) = (former.id.clone(), former.incarnation);
        rig.apply(Command::ReleaseJob(Release { worker, incarnation, jobs, leaving: false }));
    }
    let next = registration("w", former.incarnation.0 + 1, former.slots, Serves::Commands);
    rig.register(Registration { tags: former.tags.clone(), ..next });
}

/// Submits jobs, and lets `w` crash twice while it runs them.
fn crash_twice(rig: &mut Rig, jobs: impl IntoIterator<Item = NewJob>) {
    rig.apply(Command::SubmitJob(jobs.into_iter().collect()));
    for _ in 0..2 {
        rig.start_scheduled_jobs();
        crash(rig);
    }
    rig.restore();
}

fn plain_job(number: u64) -> NewJob {
    member(number, "q", "")
}

/// Runs jobs 1 to `last`, of which only `culprit` crashes `w`. Returns the number of crashes.
fn assert_only_culprit_fails(rig: &mut Rig, culprit: u64, last: u64) -> u32 {
    let mut crashes = 0;
    while let started @ [_, ..] = &*rig.start_scheduled_jobs() {
        if started.contains(&culprit) {
            crash(rig);
            crashes += 1;
            rig.restore();
        } else {
            started.iter().for_each(|number| rig.finish(*number, true));
        }
    }
    for number in 1..=last {
        let expected = if number == culprit { Status::Failed } else { Status::Completed };
        assert_eq!(rig.status(number), expected, "job {number}");
    }
    crashes
}

#[test]
fn job_that_crashes_its_worker_fails_without_failing_other_jobs() {
    for culprit in [1, 5, 9] {
        let mut rig = rig(Level::RESILIENCE, 10);
        rig.apply(Command::SubmitJob((1..=9).map(plain_job).collect()));
        assert_eq!(assert_only_culprit_fails(&mut rig, culprit, 9), 3);
    }
}

#[test]
fn crashing_job_does_not_fail_jobs_with_earlier_worker_losses() {
    for earlier_deaths in 1..=2 {
        let mut rig = rig(Level::RESILIENCE, 10);
        rig.apply(Command::SubmitJob((1..=8).map(plain_job).collect()));
        for _ in 0..earlier_deaths {
            rig.start_scheduled_jobs();
            crash(&mut rig);
        }
        rig.submit(plain_job(9));
        assert_eq!(assert_only_culprit_fails(&mut rig, 9, 9), 6 - earlier_deaths);
    }
}

#[test]
fn crashing_job_in_a_backlog_fails_after_only_one_extra_attempt() {
    let mut rig = rig(Level::RESILIENCE, 4);
    rig.apply(Command::SubmitJob((1..=40).map(plain_job).collect()));
    assert_eq!(assert_only_culprit_fails(&mut rig, 1, 40), 4);
}

#[test]
fn job_with_two_attempts_survives_crashes_caused_by_another_job() {
    let mut rig = rig(Level::RESILIENCE, 10);
    rig.apply(Command::SetLimits(Limits { attempts_max: 2, ..Limits::default() }));
    rig.apply(Command::SubmitJob((1..=4).map(plain_job).collect()));
    assert_eq!(assert_only_culprit_fails(&mut rig, 2, 4), 3);
}

fn prefetching_rig(level: Level, jobs: u64) -> Rig {
    let mut rig = Rig::at_level(level);
    rig.register(Registration {
        tags: tags(&["raftq.prefetch"]),
        ..registration("w", 1, 10, Serves::Commands)
    });
    rig.apply(Command::SubmitJob((1..=jobs).map(plain_job).collect()));
    rig
}

/// Lets a prefetching `w` start some of its jobs and crash. Returns how many jobs it was assigned.
fn start_and_crash(rig: &mut Rig, started: &[u64]) -> usize {
    let assigned = rig.start_scheduled_jobs();
    for number in started.iter().filter(|number| assigned.contains(number)) {
        if rig.job(*number).attempt > 1 {
            let (job, fence) = rig.attempt(*number);
            let report = ProgressReport { job, fence, percent: 0, note: String::new() };
            rig.apply(Command::ReportProgress(report));
        }
    }
    crash(rig);
    rig.restore();
    assigned.len()
}

#[test]
fn worker_crash_is_not_attributed_to_prefetched_jobs() {
    let mut rig = prefetching_rig(Level::ELEMENTS, 8);
    for _ in 0..4 {
        assert_eq!(start_and_crash(&mut rig, &[3]), 8);
    }
    assert_eq!(rig.status(3), Status::Failed);
    assert_eq!(rig.start_scheduled_jobs(), [1, 2, 4, 5, 6, 7, 8]);
    assert_eq!((rig.job(1).attempts_used(), rig.job(1).crashed_attempts().count()), (1, 0));
}

#[test]
fn worker_crash_is_attributed_to_prefetched_jobs_below_level_10() {
    let mut rig = prefetching_rig(Level::PLACEMENT, 8);
    assert_eq!([(); 3].map(|()| start_and_crash(&mut rig, &[1])), [8, 8, 1]);
}

#[test]
fn started_jobs_of_a_prefetching_worker_become_crash_suspects() {
    let mut rig = prefetching_rig(Level::ELEMENTS, 5);
    for _ in 0..3 {
        assert_eq!(start_and_crash(&mut rig, &[1, 2, 3]), 5);
    }
    assert_eq!(rig.start_scheduled_jobs(), [1, 4, 5]);
}

#[test]
fn crash_uses_an_attempt_if_a_prefetching_worker_has_a_single_job() {
    let mut rig = prefetching_rig(Level::ELEMENTS, 1);
    assert_eq!([(); 4].map(|()| start_and_crash(&mut rig, &[1])), [1, 1, 1, 0]);
}

#[test]
fn job_whose_start_is_never_reported_eventually_fails() {
    let mut rig = prefetching_rig(Level::ELEMENTS, 1);
    let crashes = (0..100).take_while(|_| start_and_crash(&mut rig, &[]) > 0).count();
    assert_eq!((crashes, rig.status(1)), (23, Status::Failed));
}

#[test]
fn worker_crash_does_not_count_towards_the_interruption_limit() {
    let mut rig = rig(Level::RESILIENCE, 10);
    crash_twice(&mut rig, [plain_job(1)]);
    let options = Options { interruptions: Some(0), ..Options::default() };
    rig.submit(NewJob { options: Some(options.into()), ..plain_job(2) });
    assert_eq!(rig.start_scheduled_jobs().len(), 2);
    rig.advance_clock(60_000);
    crash(&mut rig);
    assert_only_culprit_fails(&mut rig, 1, 2);
}

#[test]
fn jobs_suspected_of_crashes_share_a_worker_below_level_8() {
    let mut rig = rig(Level::GROUPS, 4);
    crash_twice(&mut rig, (1..=3).map(plain_job));
    assert_eq!(rig.start_scheduled_jobs(), [1, 2, 3]);
}

#[test]
fn other_jobs_overtake_a_waiting_crash_suspect() {
    for group in ["", "g"] {
        let mut rig = rig(Level::RESILIENCE, 3);
        crash_twice(&mut rig, (1..=3).map(|number| member(number, "q", group)));
        assert_eq!(rig.start_scheduled_jobs(), [1]);
        submit_to_groups(&mut rig, 11, &[group; 5]);
        assert_eq!(rig.start_scheduled_jobs(), [11, 12]);
        assert!(rig.reason(2, "crash_suspect").contains("w is already running one"));
        rig.finish(11, true);
        assert_eq!(rig.start_scheduled_jobs(), [13]);
        rig.finish(1, true);
        assert_eq!(rig.start_scheduled_jobs(), [2], "a suspect keeps its position");
    }
}

#[test]
fn ordered_group_does_not_overtake_a_job_suspected_of_crashes() {
    let mut rig = rig(Level::RESILIENCE, 4);
    set_rule(&mut rig, GroupRuleChange::OrderedLimit(4));
    crash_twice(&mut rig, [member(1, "q", "a"), member(2, "q", "b"), member(3, "q", "b")]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.finish(1, true);
    assert_eq!(rig.start_scheduled_jobs(), [2]);
}

#[test]
fn worker_gets_at_most_one_crash_suspect_counting_proposed_jobs() {
    let mut rig = rig(Level::RESILIENCE, 4);
    crash_twice(&mut rig, (1..=4).map(plain_job));
    rig.register_command_worker("x", 4);
    let mut proposed = Proposed::default();
    let round = |proposed: &Proposed, max| schedule(&rig.machine, &|_, _| true, proposed, max);
    let first = round(&proposed, 1);
    assert_eq!(first, [pair(1, "x", 1)]);
    proposed.add(&first, &rig.machine);
    assert_eq!(round(&proposed, 9), [pair(2, "w", 3)]);
    proposed.remove(&first);
    assert_eq!(round(&proposed, 9), [pair(1, "x", 1), pair(2, "w", 3)]);
}

#[test]
fn second_suspect_is_not_assigned_to_the_same_worker() {
    let mut rig = rig(Level::RESILIENCE, 4);
    crash_twice(&mut rig, (1..=3).map(plain_job));
    assert_eq!(rig.assign(vec![pair(1, "w", 3), pair(2, "w", 3)]), 1);
    rig.restore();
    assert_eq!(rig.assign(vec![pair(3, "w", 3)]), 0);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
}

#[test]
fn crash_suspect_in_a_busy_queue_is_not_starved() {
    let mut rig = rig(Level::RESILIENCE, 6);
    let others = (1..=5).map(|number| member(number, "other", ""));
    crash_twice(&mut rig, others.chain([plain_job(6)]));
    let mut suspect = rig.start_scheduled_jobs()[0];
    submit_to_groups(&mut rig, 101, &[""; 40]);
    let mut ordinary = rig.start_scheduled_jobs();
    let mut order = vec![suspect];
    for _ in 0..2 {
        rig.finish(ordinary.remove(0), true);
        ordinary.extend(rig.start_scheduled_jobs());
        rig.finish(suspect, true);
        suspect = rig.start_scheduled_jobs()[0];
        order.push(suspect);
    }
    assert!(order.contains(&6), "{order:?}");
}

#[test]
fn suspects_are_isolated_in_a_queue_with_many_tags() {
    let mut rig = rig(Level::RESILIENCE, 8);
    let tagged = |number, name: &str| {
        member_with(number, "", Options { tags: tags(&[name]), ..Options::default() })
    };
    let unserved = (100..140).map(|number| tagged(number, &format!("host{number}")));
    crash_twice(
        &mut rig,
        unserved.chain([plain_job(1), tagged(2, "t"), tagged(3, "t"), plain_job(4)]),
    );
    rig.apply(Command::ChangeQueue(queue("q"), QueueChange::Pause));
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    rig.apply(Command::ChangeQueue(queue("q"), QueueChange::Resume));
    for number in 1..=4 {
        rig.submit(tagged(10 + number, "t"));
        assert_eq!(rig.start_scheduled_jobs(), [number, 10 + number]);
        rig.finish(number, true);
    }
}

#[test]
fn manual_retry_clears_the_crash_suspect_flag() {
    let mut rig = rig(Level::RESILIENCE, 4);
    crash_twice(&mut rig, (1..=2).map(plain_job));
    rig.cancel(2);
    rig.apply(Command::retrying(vec![id(2)]));
    assert_eq!(rig.start_scheduled_jobs().len(), 2);
}

#[test]
fn attempt_timeout_does_not_count_as_a_worker_crash() {
    let mut rig = rig(Level::RESILIENCE, 4);
    let options = Options { timeout_ms: Some(1), retries: 5, backoff_ms: 0, ..Options::default() };
    rig.apply(Command::SubmitJob(vec![
        member_with(1, "", options.clone()),
        member_with(2, "", options),
    ]));
    for _ in 0..3 {
        assert_eq!(rig.start_scheduled_jobs(), [1, 2]);
        // The first expiry ends the attempts, and the second ends the wait for their stop.
        for _ in 0..2 {
            rig.advance_clock(60_000);
            rig.apply(Command::ExpireAttempts([1, 2].map(|it| (id(it), rig.fence(it))).into()));
        }
    }
    assert_eq!(Deaths::of(rig.machine.job(id(1)).unwrap()).count, 0);
}

/// A round without a live worker examines no queue, so it serves as the baseline.
#[test]
fn many_waiting_crash_suspects_do_not_slow_down_scheduling() {
    let mut rig = rig(Level::RESILIENCE, 4096);
    let jobs = (1..=3000).map(|number| member(number, &format!("q{}", number % 1500), "g"));
    rig.apply(Command::SubmitJob(jobs.collect()));
    for incarnation in 1..=2 {
        rig.assign((1..=3000).map(|number| pair(number, "w", incarnation)).collect());
        crash(&mut rig);
    }
    rig.assign_one(1, "w", 3);
    let fastest = |alive: bool| {
        let round = |_| {
            let start = std::time::Instant::now();
            let is_alive = |_: &_, _: Incarnation| alive;
            assert_eq!(schedule(&rig.machine, &is_alive, &Proposed::default(), 4096), []);
            start.elapsed()
        };
        (0..50).map(round).min().unwrap()
    };
    let (with_worker, without_worker) = (fastest(true), fastest(false));
    assert!(with_worker < without_worker * 20, "{with_worker:?} against {without_worker:?}");
}
