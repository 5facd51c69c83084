//! Job options: order, start time, expiry, timeout, retries, tags and the dead set.

use crate::jobs::command::{
    Command, Event, Limits, Outcome, PurgeOutcome, Registration, RetryOutcome, SubmitOutcome,
    UpdateOutcome,
};
use crate::jobs::job::{NewJob, PAST_MAX, Serves, Status};
use crate::jobs::options::Options;
use crate::queue::scheduler::{Proposed, schedule};
use crate::queue::tests::builders::{command, command_with, id, pair, registration, tags, update};
use crate::queue::tests::rig::Rig;
use crate::types::{Fence, Millis};

#[test]
fn jobs_start_by_priority_then_commit_order() {
    let mut rig = Rig::new().with_worker(9);
    let of = |priority| Options { priority, ..Options::default() };
    for (number, priority) in [(1, 5), (2, 0), (3, 9), (4, 5), (5, 9)] {
        rig.submit(command_with(number, of(priority)));
    }
    assert_eq!(rig.scheduled_jobs(), [3, 5, 1, 4, 2].map(id));
}

#[test]
fn resubmit_compares_options_and_treats_defaults_as_unset() {
    let mut rig = Rig::new();
    let options = Options { retries: 2, ..Options::default() };
    assert_eq!(rig.submit(command_with(1, options.clone())), SubmitOutcome::Created);
    assert_eq!(rig.submit(command_with(1, options)), SubmitOutcome::Known);
    assert_eq!(rig.submit(command(1)), SubmitOutcome::AlreadyExists);
    let empty = NewJob { options: Some(Options::default().into()), ..command(2) };
    assert_eq!(rig.submit(empty), SubmitOutcome::Created);
    assert_eq!(rig.submit(command(2)), SubmitOutcome::Known);
    let wrong = Options { priority: 10, ..Options::default() };
    assert!(
        matches!(rig.submit(command_with(3, wrong)), SubmitOutcome::Invalid(why) if why.contains("0 to 9"))
    );
}

#[test]
fn delayed_job_keeps_its_queue_position() {
    let mut rig = Rig::new().with_worker(9);
    rig.submit(command_with(1, Options { delay_ms: Some(500), ..Options::default() }));
    rig.submit(command_with(
        2,
        Options { at_ms: Some(Millis(rig.now + 900)), ..Options::default() },
    ));
    rig.submit(command_with(3, Options { at_ms: Some(Millis(1)), ..Options::default() }));
    rig.submit(command(4));
    assert_eq!(rig.scheduled_jobs(), [3, 4].map(id), "a time that is over is no delay");
    assert_eq!(rig.machine.counts().held, 2);
    assert_eq!(rig.machine.next_wake_ms(), Some(Millis(rig.now + 500)));
    assert_eq!(rig.assign(vec![pair(1, "w", 1)]), 0, "it is held");
    rig.advance_clock(499);
    assert_eq!(rig.scheduled_jobs(), [3, 4].map(id));
    rig.advance_clock(1);
    assert_eq!(rig.scheduled_jobs(), [1, 3, 4].map(id));
    rig.advance_clock(400);
    assert_eq!(rig.scheduled_jobs(), [1, 2, 3, 4].map(id));
    assert_eq!((rig.machine.counts().held, rig.machine.next_wake_ms()), (0, None));
}

#[test]
fn ttl_fails_only_jobs_that_have_not_started() {
    let mut rig = Rig::new().with_worker(9);
    let ttl = Options { ttl_ms: Some(1_000), ..Options::default() };
    rig.submit(command_with(1, ttl.clone()));
    rig.submit(command_with(2, ttl.clone()));
    let fence = rig.assign_one(2, "w", 1);
    rig.advance_clock(1_000);
    assert_eq!(rig.events, [Event::Ended { job: id(1), status: Status::Failed }]);
    assert_eq!(rig.error(1), "not begun within its ttl of 1s");
    assert_eq!(rig.status(2), Status::Running);
    assert_eq!(rig.report(update(2, fence, true)), UpdateOutcome::Applied);
    assert_eq!(rig.machine.next_wake_ms(), None);
    // A retry restarts the expiry period.
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    rig.advance_clock(999);
    assert_eq!(rig.status(1), Status::Pending);
    rig.advance_clock(1);
    assert_eq!(rig.status(1), Status::Failed);
}

#[test]
fn ttl_counts_from_the_scheduled_start() {
    let mut rig = Rig::new().with_worker(9);
    rig.submit(command_with(
        1,
        Options { delay_ms: Some(5_000), ttl_ms: Some(1_000), ..Options::default() },
    ));
    rig.advance_clock(5_999);
    assert_eq!(rig.status(1), Status::Pending);
    rig.advance_clock(1);
    assert_eq!(rig.status(1), Status::Failed);
}

#[test]
fn retries_back_off_exponentially_until_exhausted() {
    let mut rig = Rig::new().with_worker(1);
    let options = Options { retries: 2, backoff_ms: 1_000, ..Options::default() };
    rig.submit(command_with(1, options));
    for (attempt, least) in [(1, 1_000), (2, 2_000)] {
        let fence = rig.assign_one(1, "w", 1);
        assert_eq!(rig.report(update(1, fence, false)), UpdateOutcome::Applied);
        assert!(rig.events.is_empty(), "it has not ended");
        assert_eq!(rig.report(update(1, fence, false)), UpdateOutcome::Applied, "the same report");
        let job = rig.machine.job(id(1)).unwrap();
        assert_eq!((job.status, job.attempt), (Status::Pending, attempt + 1));
        let pause = job.held_ms().unwrap().0 - rig.now;
        assert!((least..=least + least / 4).contains(&pause), "{pause}");
        rig.advance_clock(pause - 1);
        assert!(rig.scheduled_jobs().is_empty());
        rig.advance_clock(1);
        assert_eq!(rig.scheduled_jobs(), [id(1)]);
        assert_eq!(rig.report(update(1, fence, false)), UpdateOutcome::Applied, "still the same");
        let other = rig.report(update(1, fence, true));
        assert!(matches!(other, UpdateOutcome::StaleFence { .. }), "not what was said: {other:?}");
    }
    let fence = rig.assign_one(1, "w", 1);
    rig.report(update(1, fence, false));
    assert_eq!(rig.events, [Event::Ended { job: id(1), status: Status::Failed }]);
    let view = rig.view(1);
    assert_eq!((view.attempt, view.error.as_deref()), (3, Some("exit code 1")));
    let actual: Vec<_> = view.past.iter().map(|it| (it.attempt, it.exit_code)).collect();
    assert_eq!(actual, [(1, Some(1)), (2, Some(1))]);
}

#[test]
fn worker_loss_uses_attempts_and_job_retries_override_the_default_limit() {
    let limits = Limits { attempts_max: 2, ..Limits::default() };
    let mut rig = Rig::with_limits(limits);
    rig.submit(command_with(1, Options { retries: 2, ..Options::default() }));
    rig.submit(command(2));
    for start in 1..=3 {
        rig.register(registration("w", start, 2, Serves::Commands));
        for job in [1, 2] {
            rig.assign(vec![pair(job, "w", start)]);
        }
        rig.lose_worker("w", start);
    }
    let attempts = [1, 2].map(|number| rig.machine.job(id(number)).unwrap().attempt);
    assert_eq!((rig.status(1), rig.status(2), attempts), (Status::Failed, Status::Failed, [3, 2]));
    assert!(rig.error(1).contains("3 of 3 attempts used"), "{}", rig.error(1));
}

#[test]
fn tagged_job_needs_a_worker_with_all_its_tags() {
    let mut rig = Rig::new().with_worker(4);
    rig.submit(command_with(1, Options { tags: tags(&["gpu", "zone=a"]), ..Options::default() }));
    rig.submit(command_with(2, Options { tags: tags(&["gpu"]), ..Options::default() }));
    rig.submit(command(3));
    assert_eq!(rig.scheduled_jobs(), [id(3)], "nobody has them, and nobody is held up");
    let gpu = registration("g", 1, 1, Serves::Commands);
    rig.register(Registration { tags: tags(&["gpu"]), ..gpu });
    let pairs = schedule(&rig.machine, &|_, _| true, &Proposed::default(), 9);
    let actual: Vec<_> = pairs.iter().map(|it| (it.job, it.worker.as_str())).collect();
    assert_eq!(actual, [(id(2), "g"), (id(3), "w")]);
    assert_eq!(rig.assign(vec![pair(1, "g", 1)]), 0, "it lacks a tag");
}

#[test]
fn manual_retry_resets_the_retry_budget() {
    let mut rig = Rig::new().with_worker(1);
    let options = Options { retries: 1, backoff_ms: 0, ..Options::default() };
    rig.submit(command_with(1, options));
    let fail = |rig: &mut Rig| {
        let fence = rig.assign_one(1, "w", 1);
        rig.report(update(1, fence, false));
    };
    fail(&mut rig);
    assert_eq!(rig.retry(1), RetryOutcome::Refused(Status::Pending));
    fail(&mut rig);
    assert_eq!(rig.machine.counts().failed, 1);
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    assert_eq!(rig.retry(9), RetryOutcome::NotFound);
    let counts = rig.machine.counts();
    assert_eq!((counts.failed, counts.pending, counts.dead_bytes), (0, 1, 0));
    fail(&mut rig);
    assert_eq!(rig.status(1), Status::Pending, "it has its retry again");
    let fence = rig.assign_one(1, "w", 1);
    rig.report(update(1, fence, true));
    assert_eq!(
        (rig.status(1), rig.retry(1)),
        (Status::Completed, RetryOutcome::Refused(Status::Completed))
    );
    let view = rig.view(1);
    let actual: Vec<_> = view.past.iter().map(|it| it.attempt).collect();
    assert_eq!((view.attempt, actual), (4, vec![1, 2, 3]));
}

#[test]
fn job_cancelled_while_pending_can_be_retried() {
    let mut rig = Rig::new().with_worker(1);
    rig.submit_commands([1]);
    rig.cancel(1);
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    let view = rig.view(1);
    assert_eq!((view.past[0].worker.clone(), view.past[0].fence), (None, Fence(0)));
    assert_eq!(view.past[0].error, "cancelled while it waited");
}

#[test]
fn cancelled_pending_attempt_does_not_inherit_the_previous_fence() {
    let mut rig = Rig::new().with_worker(1);
    rig.submit(command_with(1, Options { retries: 1, ..Options::default() }));
    let fence = rig.assign_one(1, "w", 1);
    rig.report(update(1, fence, false));
    rig.cancel(1);
    rig.retry(1);
    let past = rig.view(1).past;
    let actual: Vec<_> = past.iter().map(|it| (it.attempt, it.fence)).collect();
    assert_eq!(actual, [(1, fence), (2, Fence(0))]);
    assert_eq!(past[1].started_ms, past[1].ended_ms);
}

#[test]
fn past_attempts_are_bounded_and_the_newest_are_kept() {
    let mut rig = Rig::new().with_worker(1);
    rig.submit(command_with(1, Options { retries: 99, backoff_ms: 0, ..Options::default() }));
    for _ in 0..20 {
        let fence = rig.assign_one(1, "w", 1);
        rig.report(update(1, fence, false));
    }
    let past = rig.view(1).past;
    assert_eq!((past.len(), past[0].attempt), (PAST_MAX, 20 - PAST_MAX as u32 + 1));
}

#[test]
fn purge_removes_only_finished_jobs_and_remembers_their_ids() {
    let mut rig = Rig::new().with_worker(1);
    rig.submit_commands(1..=2);
    rig.cancel(1);
    let Outcome::Purged(outcomes) = rig.apply(Command::PurgeJob([1, 2, 3].map(id).into())) else {
        panic!("not the outcome of a purge")
    };
    assert_eq!(
        outcomes,
        [PurgeOutcome::Purged, PurgeOutcome::Open(Status::Pending), PurgeOutcome::NotFound]
    );
    assert!(rig.machine.job(id(1)).is_none());
    assert_eq!(rig.submit(command(1)), SubmitOutcome::Known);
}

#[test]
fn failed_jobs_have_their_own_retention_and_drops_are_counted() {
    let limits = Limits {
        finished_count_max: 0,
        finished_age_ms_max: 0,
        dead_age_ms_max: 10_000,
        ..Limits::default()
    };
    let mut rig = Rig::with_limits(limits);
    rig.register_command_worker("w", 1);
    for (number, completed) in [(1, true), (2, false)] {
        rig.submit_commands([number]);
        let fence = rig.assign_one(number, "w", 1);
        rig.report(update(number, fence, completed));
    }
    let is_kept = |rig: &Rig| [1, 2].map(|number| rig.machine.job(id(number)).is_some());
    assert_eq!((is_kept(&rig), rig.machine.counts().dead_dropped), ([false, true], 0));
    rig.advance_clock(10_001);
    assert_eq!((is_kept(&rig), rig.machine.counts().dead_dropped), ([false, false], 1));
}

#[test]
fn many_due_jobs_are_released_over_several_entries() {
    let mut rig = Rig::new();
    let delayed =
        |number| command_with(number, Options { delay_ms: Some(10), ..Options::default() });
    rig.apply(Command::SubmitJob((0..600).map(delayed).collect()));
    let held: Vec<u64> = (0..3)
        .map(|_| {
            rig.advance_clock(10);
            rig.machine.counts().held
        })
        .collect();
    assert_eq!(held, [600 - 256, 600 - 512, 0]);
}
