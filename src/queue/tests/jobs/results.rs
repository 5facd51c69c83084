//! Metadata, kept output, the inputs of a job, and the outcomes of crons.

use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::command::{AddCron, Command, Limits, StatusUpdate, SubmitOutcome};
use crate::jobs::cron::{CronChange, Missed, NewCron, Placing};
use crate::jobs::dependencies::inputs::{InputPage, ReadInputs};
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::filter::Filter;
use crate::jobs::job::{Body, JobView, NewJob, Status, Verdict};
use crate::jobs::options::Options;
use crate::jobs::queue_rules::{QueueChange, Retain};
use crate::queue::tests::builders::{command, command_with, id, verdict};
use crate::queue::tests::crons::cron;
use crate::queue::tests::rig::Rig;
use crate::replica::reads::from_image::answer;
use crate::types::{CronName, Fence, JobId, Level, Millis, QueueName};
use crate::wire::message::{Code, Reply, Request};

fn rig(limits: Limits) -> Rig {
    let mut rig = Rig::with_limits(limits);
    rig.raise_level(Level::RESULTS);
    rig.register_command_worker("w", 64);
    rig
}

fn submit(rig: &mut Rig, number: u64, options: Options) -> SubmitOutcome {
    rig.submit(command_with(number, options))
}

fn run(rig: &mut Rig, number: u64, completed: bool, output: impl Into<Bytes>) {
    let fence = rig.assign_one(number, "w", 1);
    let verdict = Verdict { output: output.into(), ..verdict(completed) };
    rig.report(StatusUpdate { job: id(number), fence, verdict });
}

fn read(rig: &Rig, request: ReadInputs) -> Result<InputPage, Code> {
    match answer(&rig.machine, &Request::ReadInputs(request)) {
        Reply::Inputs(page) => Ok(*page),
        Reply::Refused(refusal) => Err(refusal.code),
        other => panic!("{other:?}"),
    }
}

/// Reads a job's inputs in pages of two.
fn results(rig: &Rig, number: u64) -> Vec<Bytes> {
    let (mut request, mut results) = (ReadInputs::new(id(number), None), Vec::new());
    request.limit = Some(2);
    loop {
        let page = read(rig, request).unwrap();
        results.extend(page.inputs.into_iter().map(|input| input.result));
        request.cursor = page.next;
        if page.next.is_none() {
            return results;
        }
    }
}

fn listed_ids(rig: &Rig, mut filter: Filter) -> Vec<JobId> {
    let mut ids = Vec::new();
    filter.limit = 2;
    loop {
        let page = rig.machine.page(&filter);
        ids.extend(page.jobs.iter().map(|job| job.id));
        filter.after = page.next;
        if page.next.is_none() {
            return ids;
        }
    }
}

fn meta_options(value: &str) -> Options {
    Options { meta: [("task", value)].into_iter().collect(), ..Options::default() }
}

fn options_after(numbers: &[u64]) -> Options {
    Options { after: JobIds::ordered(numbers.iter().map(|it| id(*it))), ..Options::default() }
}

fn member_options() -> Options {
    Options { batch: Some(id(1)), ..Options::default() }
}

#[test]
fn metadata_affects_the_state_digest_but_not_submit_idempotency() {
    let (mut one, mut other) = (rig(Limits::default()), rig(Limits::default()));
    submit(&mut one, 1, meta_options("a"));
    submit(&mut other, 1, meta_options("b"));
    assert_ne!(one.machine.digest(), other.machine.digest());
    assert_eq!(submit(&mut one, 1, meta_options("b")), SubmitOutcome::Known);
    assert_eq!(submit(&mut one, 1, Options::default()), SubmitOutcome::Known);
    assert_eq!(
        submit(&mut one, 1, Options { retries: 1, ..meta_options("a") }),
        SubmitOutcome::AlreadyExists
    );
    submit(&mut one, 2, meta_options("b"));
    one.restore();
    assert_eq!(
        listed_ids(&one, Filter { meta: meta_options("a").meta, ..Filter::default() }),
        [id(1)]
    );
}

#[test]
fn prerequisite_order_is_ignored_at_older_feature_levels() {
    let (mut old, mut sorted) = (Rig::new(), Rig::new());
    for (rig, order) in [(&mut old, [2, 1]), (&mut sorted, [1, 2])] {
        rig.submit_commands([1, 2]);
        submit(rig, 3, options_after(&order));
    }
    assert_eq!(old.machine, sorted.machine);
}

#[test]
fn output_is_kept_up_to_the_limit_of_its_job() {
    let mut rig = rig(Limits::default());
    let limits = [(1, 1 << 20, 1 << 20), (2, 20_000, 20_001), (3, 1024, 1024), (4, 1024, 1025)];
    for (number, limit, len) in limits {
        submit(&mut rig, number, Options { keep_output: Some(limit), ..Options::default() });
        run(&mut rig, number, true, vec![7; len]);
        rig.restore();
        let job = rig.view(number);
        assert_eq!((job.output.len(), job.is_stdout_cut()), (limit as usize, len > limit as usize));
    }
    let first = &rig.machine.page(&Filter { limit: 1, ..Filter::default() }).jobs[0];
    assert!(first.output.is_empty() && first.output_cut, "a list omits large output");
    assert!(rig.machine.memory_bytes() < 16 << 10);
    for keep_output in [Some(1023), Some((1 << 20) + 1)] {
        let outcome = submit(&mut rig, 9, Options { keep_output, ..Options::default() });
        assert!(matches!(outcome, SubmitOutcome::Invalid(why) if why.contains("1KiB to 1MiB")));
    }
}

#[test]
fn failed_attempt_keeps_its_output_until_the_retry_if_the_budget_allows() {
    let mut rig = rig(Limits { dead_bytes_max: 100_000, ..Limits::default() });
    let options =
        Options { retries: 1, backoff_ms: 0, keep_output: Some(1 << 20), ..Options::default() };
    for number in [1, 2] {
        submit(&mut rig, number, options.clone());
        run(&mut rig, number, false, vec![7; 60_000]);
    }
    rig.restore();
    let seen = |job: JobView| (job.status, job.output.len(), job.output_cut);
    assert_eq!(seen(rig.view(1)), (Status::Pending, 60_000, false));
    assert_eq!(seen(rig.view(2)), (Status::Pending, 0, true));
    run(&mut rig, 1, false, "second");
    rig.apply(Command::retrying(vec![id(1)]));
    assert_eq!(rig.view(1).output, "second");
    rig.assign_one(1, "w", 1);
    assert_eq!(seen(rig.view(1)), (Status::Running, 0, false));
}

#[test]
fn ready_job_with_stored_output_survives_a_restore() {
    let mut rig = rig(Limits::default());
    submit(&mut rig, 1, Options { retries: 1, backoff_ms: 0, ..Options::default() });
    run(&mut rig, 1, false, "first");
    rig.submit(NewJob { queue: QueueName::new("other").unwrap(), ..command(2) });
    run(&mut rig, 2, true, "");
    rig.restore();
}

#[test]
fn inputs_are_ordered_and_retained_until_their_dependent_finishes() {
    let by_rule = Some(Retain { count: Some(0), ..Retain::default() });
    for (finished_count_max, rule) in [(0, None), (1000, by_rule)] {
        let mut rig = rig(Limits { finished_count_max, ..Limits::default() });
        rig.apply(Command::ChangeQueue(QueueName::default(), QueueChange::Retain(rule)));
        rig.submit_commands([5, 6, 7]);
        submit(&mut rig, 1, Options { hold: true, ..options_after(&[6, 5, 6]) });
        submit(&mut rig, 2, options_after(&[5]));
        // Members are submitted in descending id order, and outnumber what one entry releases.
        let members: Vec<u64> = (100..170).rev().collect();
        members.iter().for_each(|number| drop(submit(&mut rig, *number, member_options())));
        rig.apply(Command::CloseBatch(id(1)));
        for number in (100..170).chain([5, 6, 7]) {
            run(&mut rig, number, true, number.to_string());
        }
        let settle = |rig: &mut Rig| {
            rig.now += 10_000;
            while rig.machine.next_wake_ms().is_some_and(|at| at.0 <= rig.now) {
                rig.apply(Command::Tick);
                rig.restore();
            }
        };
        settle(&mut rig);
        assert!(rig.machine.job(id(7)).is_none());
        rig.apply(Command::DropJob(vec![id(6)]));
        let expected: Vec<_> = [6, 5].iter().chain(&members).map(u64::to_string).collect();
        assert_eq!(results(&rig, 1), expected);
        let ids: Vec<JobId> = members.iter().map(|number| id(*number)).collect();
        let batch = Filter { batch: Some(id(1)), ..Filter::default() };
        assert_eq!(listed_ids(&rig, batch.clone()), ids);
        assert!(listed_ids(&rig, Filter { newest: true, ..batch }).iter().rev().eq(&ids));
        run(&mut rig, 1, true, "");
        settle(&mut rig);
        assert_eq!(listed_ids(&rig, Filter::default()), [id(2), id(5)]);
        rig.cancel(2);
        settle(&mut rig);
        assert_eq!(listed_ids(&rig, Filter::default()), []);
    }
}

#[test]
fn results_kept_for_a_callback_are_purged_beyond_the_memory_or_disk_budget() {
    let limits = Limits { finished_count_max: 0, resident_bytes_max: 400_000, ..Limits::default() };
    for (len, kept) in [(15_000, 6), (150_000, 2)] {
        let mut rig = rig(limits);
        submit(&mut rig, 1, Options { hold: true, ..Options::default() });
        for number in 2..10 {
            submit(&mut rig, number, Options { keep_output: Some(1 << 20), ..member_options() });
            run(&mut rig, number, true, vec![0; len]);
        }
        rig.restore();
        let mut request = ReadInputs::new(id(1), None);
        assert_eq!(read(&rig, request), Err(Code::FailedPrecondition));
        request.partial = true;
        assert_eq!(read(&rig, request).unwrap().purged, 8 - kept);
    }
}

/// Lets retention finish its work, with a snapshot after every entry.
fn finish_purging(rig: &mut Rig) {
    rig.advance_clock(10_000);
    for _ in 0..20 {
        rig.restore();
        if rig.machine.next_wake_ms().is_none_or(|at| at.0 > rig.now) {
            return;
        }
        rig.apply(Command::Tick);
    }
    panic!("retention does not come to rest");
}

#[test]
fn failed_job_keeps_its_inputs_even_if_it_failed_before_level_8() {
    let rule = QueueChange::Retain(Some(Retain { count: Some(0), ..Retain::default() }));
    for change in [
        Command::SetLimits(Limits { finished_count_max: 0, ..Limits::default() }),
        Command::ChangeQueue(QueueName::default(), rule),
        Command::DropJob(vec![id(2), id(5)]),
    ] {
        for (level, kept) in [(Level::RESULTS, 0), (Level::RESILIENCE, 2)] {
            let mut rig = rig(Limits::default());
            rig.submit_commands([5]);
            submit(
                &mut rig,
                1,
                Options {
                    hold: true,
                    after_failed: Some(AfterFailed::Fail),
                    ..options_after(&[5])
                },
            );
            submit(&mut rig, 2, member_options());
            submit(&mut rig, 3, member_options());
            rig.apply(Command::CloseBatch(id(1)));
            for number in [5, 2, 3] {
                run(&mut rig, number, number != 3, number.to_string());
            }
            rig.raise_level(level);
            rig.apply(change.clone());
            finish_purging(&mut rig);
            assert_eq!(rig.machine.counts().completed, kept);
            if kept > 0 {
                rig.apply(Command::retrying(vec![id(1), id(3)]));
                run(&mut rig, 3, true, "3");
                finish_purging(&mut rig);
                assert_eq!(results(&rig, 1), ["5", "2", "3"]);
            }
        }
    }
}

#[test]
fn level_can_rise_while_the_inputs_of_a_failed_job_are_being_released() {
    let mut rig = rig(Limits { finished_count_max: 0, ..Limits::default() });
    submit(&mut rig, 1, Options { hold: true, ..Options::default() });
    for number in 100..170 {
        submit(&mut rig, number, member_options());
        run(&mut rig, number, true, "");
    }
    rig.apply(Command::CloseBatch(id(1)));
    run(&mut rig, 1, false, "");
    rig.raise_level(Level::RESILIENCE);
    rig.restore();
    rig.apply(Command::DropJob(vec![id(1)]));
    finish_purging(&mut rig);
    assert_eq!(rig.machine.counts().completed, 4);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    assert_eq!(listed_ids(&rig, Filter::default()), []);
}

#[test]
fn inputs_of_failed_jobs_are_evicted_first_at_the_memory_limit() {
    // The budget has room for six of these results.
    let limits = Limits { finished_count_max: 0, resident_bytes_max: 400_000, ..Limits::default() };
    let mut rig = rig(limits);
    rig.raise_level(Level::RESILIENCE);
    rig.submit_commands(10..18);
    submit(&mut rig, 1, options_after(&[10, 11, 12, 13, 14, 15]));
    (10..16).for_each(|number| run(&mut rig, number, true, vec![0; 15_000]));
    run(&mut rig, 1, false, "");
    submit(&mut rig, 2, options_after(&[10, 16, 17]));
    (16..18).for_each(|number| run(&mut rig, number, true, vec![0; 15_000]));
    finish_purging(&mut rig);
    assert_eq!(listed_ids(&rig, Filter::default()), [1, 2, 10, 13, 14, 15, 16, 17].map(id));
    rig.apply(Command::SetLimits(Limits { resident_bytes_max: 100_000, ..limits }));
    finish_purging(&mut rig);
    assert_eq!(listed_ids(&rig, Filter::default()), [1, 2, 10, 16, 17].map(id));
}

#[test]
fn failed_jobs_that_are_inputs_of_each_other_expire() {
    let mut rig = rig(Limits { dead_age_ms_max: 1000, ..Limits::default() });
    rig.raise_level(Level::RESILIENCE);
    submit(
        &mut rig,
        1,
        Options { hold: true, after_failed: Some(AfterFailed::Fail), ..options_after(&[]) },
    );
    submit(&mut rig, 2, Options { ttl_ms: Some(10), ..options_after(&[1]) });
    rig.advance_clock(20);
    submit(&mut rig, 3, Options { batch: Some(id(1)), ..options_after(&[2]) });
    rig.apply(Command::CloseBatch(id(1)));
    assert_eq!(rig.machine.counts().failed, 3);
    finish_purging(&mut rig);
    assert_eq!(rig.machine.counts().dead_dropped, 3);
}

#[test]
fn reading_inputs_is_paged_and_rejects_purged_inputs_or_a_stale_fence() {
    let mut rig = rig(Limits::default());
    submit(&mut rig, 1, Options { hold: true, ..Options::default() });
    for number in 2..6 {
        submit(&mut rig, number, Options { keep_output: Some(1 << 20), ..member_options() });
        run(&mut rig, number, true, vec![0; 900_000]);
    }
    rig.apply(Command::CloseBatch(id(1)));
    let fence = rig.assign_one(1, "w", 1);
    let mut request = ReadInputs::new(id(1), Some(fence));
    assert_eq!(read(&rig, request).unwrap().inputs.len(), 2);
    assert_eq!(read(&rig, ReadInputs::new(id(1), Some(Fence(0)))), Err(Code::StaleFence));
    let batch = Filter { batch: Some(id(1)), limit: 1, ..Filter::default() };
    let after = rig.machine.page(&batch).next;
    rig.apply(Command::PurgeJob(vec![id(2)]));
    assert_eq!(rig.machine.page(&Filter { after, ..batch }).jobs[0].id, id(3));
    assert_eq!(read(&rig, request), Err(Code::FailedPrecondition));
    request.partial = true;
    let page = read(&rig, request).unwrap();
    assert_eq!((page.purged, page.inputs[0].id), (1, id(3)));
}

#[test]
fn cron_records_outcomes_and_runs_its_failure_command() {
    let mut rig = rig(Limits::default());
    let name = CronName::new("backup").unwrap();
    let options = Options { on_failure: Some(Arc::new("./notify".into())), ..Options::default() };
    let new = NewCron { options: Options::shared(options), ..cron("backup", Missed::Skip) };
    let (cron, next_ms, placing) = (Arc::new(new), Some(Millis(1 << 40)), Placing::default());
    rig.apply(Command::AddCron(AddCron { cron, next_ms, placing }));
    rig.submit_commands([9]);
    for (number, completed, failures) in [(1, false, 1), (2, false, 2), (3, true, 0)] {
        rig.apply(Command::ChangeCron(name.clone(), CronChange::Trigger(id(number)), None));
        run(&mut rig, number, completed, "disk full\n");
        rig.restore();
        let outcome = rig.machine.crons().get(&name).unwrap().view(false).last_outcome().unwrap();
        assert_eq!((outcome.job, outcome.failures), (id(number), failures));
    }
    let history = listed_ids(&rig, Filter { cron: Some(name), ..Filter::default() });
    assert_eq!((&history[..3], history.len()), (&[id(1), id(2), id(3)][..], 5));
    let handler = rig.machine.view(history[3]).unwrap();
    let words = ["/bin/sh", "-c", "./notify"].map(String::from);
    assert_eq!(handler.body, Some(Body::Command(words.into())));
    let options = handler.options.unwrap();
    let stdin = options.setup.as_ref().unwrap().stdin.clone().unwrap();
    assert!(stdin.ends_with(b"of cron backup failed: exit code 1\n\ndisk full\n"));
    // The failure command has no outcome of its own, and no caller can claim to be a cron.
    rig.apply(Command::CancelJob(vec![history[3]]));
    let cron = rig.machine.crons().after(None).next().unwrap().view(false);
    assert_eq!(cron.last_outcome().unwrap().job, id(3));
    let forged = Options { cron: options.cron.clone(), ..Options::default() };
    assert!(matches!(submit(&mut rig, 8, forged), SubmitOutcome::Invalid(_)));
}

#[test]
fn failure_command_gets_the_end_of_a_long_output_with_a_notice() {
    let omitted = |bytes| {
        format!("[raftq: the first {bytes} bytes are left out; see: raftq logs {}]\n", id(1))
    };
    let truncated = String::from("[raftq: only a part of the output was kept]\n");
    for (limit, start, kept, notice) in [
        (1 << 20, "", 16_384, String::new()),
        (1 << 20, "a", 16_384, omitted(1)),
        (1 << 20, "é", 16_383, omitted(2)),
        (1024, "a", 1024, truncated),
    ] {
        let mut rig = rig(Limits::default());
        let name = CronName::new("backup").unwrap();
        let on_failure = Some(Arc::new("./notify".into()));
        let options = Options { on_failure, keep_output: Some(limit), ..Options::default() };
        let new = NewCron { options: Options::shared(options), ..cron("backup", Missed::Skip) };
        let (cron, next_ms, placing) = (Arc::new(new), Some(Millis(1 << 40)), Placing::default());
        rig.apply(Command::AddCron(AddCron { cron, next_ms, placing }));
        rig.apply(Command::ChangeCron(name.clone(), CronChange::Trigger(id(1)), None));
        let end = "z".repeat(kept);
        run(&mut rig, 1, false, format!("{start}{end}"));
        rig.restore();
        let history = listed_ids(&rig, Filter { cron: Some(name), ..Filter::default() });
        let handler = history.into_iter().find(|job| *job != id(1)).unwrap();
        let options = rig.machine.view(handler).unwrap().options.unwrap();
        let stdin = options.setup.as_ref().unwrap().stdin.clone().unwrap();
        assert!(stdin.ends_with(format!("exit code 1\n\n{notice}{end}").as_bytes()), "{notice}");
    }
}
