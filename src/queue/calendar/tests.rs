//! Tests of the two clocks.

use super::*;
use crate::jobs::command::{Command, Limits, Stamped};
use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::jobs::queue_rules::{QueueChange, Retain};
use crate::queue::codec;
use crate::queue::snapshot::restore::Restore;
use crate::types::{JobId, Level, QueueName};

const HOUR: u64 = 3_600_000;
const YEAR: u64 = 365 * 24 * HOUR;
const START: u64 = 50 * YEAR;
const JOB: JobId = JobId([1; 16]);

/// Applies a command `after_ms` later, and continues from a snapshot.
fn apply(machine: &mut Machine, after_ms: u64, command: Command) {
    let entry = codec::encode(&Stamped { now: Millis(machine.now().0 + after_ms), command });
    machine.apply(machine.applied_index().next(), &codec::decode(&entry).unwrap());
    machine.assert_consistent();
    let mut restore = Restore::new();
    machine.records().for_each(|record| restore.push(&record).unwrap());
    let restored = restore.finish().unwrap();
    assert_eq!(restored.calendar, machine.calendar);
    *machine = restored;
}

fn set_offset(machine: &mut Machine, offset_ms: i64) {
    apply(machine, 0, Command::ChangeClock(ClockChange::Offset(offset_ms)));
}

fn submit(machine: &mut Machine, options: Options) {
    let (queue, body) = (QueueName::default(), Body::Command(vec!["true".into()]));
    let job = NewJob { id: JOB, queue, body, options: Options::shared(options) };
    apply(machine, 0, Command::SubmitJob(vec![job]));
}

fn with_job(options: Options) -> Machine {
    let mut machine = Machine::new();
    machine.apply_level(Index(1), Level::RESILIENCE);
    let limits = Limits { finished_age_ms_max: HOUR, ..Limits::default() };
    apply(&mut machine, START, Command::SetLimits(limits));
    submit(&mut machine, options);
    machine
}

fn with_finished_job() -> Machine {
    let mut machine = with_job(Options::default());
    apply(&mut machine, 0, Command::CancelJob(vec![JOB]));
    machine
}

/// Checks that the job has the property after exactly this time, and not before.
#[track_caller]
fn takes(machine: &mut Machine, ms: u64, property: fn(Option<&Job>) -> bool) {
    for (after_ms, expected) in [(ms - 1, false), (1, true)] {
        apply(machine, after_ms, Command::Tick);
        assert_eq!(property(machine.job(JOB).map(|job| &**job)), expected);
    }
}

fn is_ready(job: Option<&Job>) -> bool {
    job.is_some_and(|job| job.status == Status::Pending && !job.is_held())
}

fn has_failed(job: Option<&Job>) -> bool {
    job.is_some_and(|job| job.status == Status::Failed)
}

#[test]
fn delay_and_ttl_keep_their_length() {
    for offset_ms in [YEAR.cast_signed(), -YEAR.cast_signed()] {
        let options = Options { delay_ms: Some(HOUR), ttl_ms: Some(5000), ..Options::default() };
        let mut machine = with_job(options);
        set_offset(&mut machine, offset_ms);
        let shown = machine.view(JOB).unwrap().held_ms;
        assert_eq!(shown, Some(shift(Millis(START + HOUR), offset_ms)));
        takes(&mut machine, HOUR, is_ready);
        takes(&mut machine, 5000, has_failed);
    }
}

#[test]
fn date_follows_the_wall_clock_and_starts_the_ttl() {
    for (offset_ms, wait_ms) in [(HOUR.cast_signed(), HOUR), (-HOUR.cast_signed(), 3 * HOUR)] {
        let at_ms = Some(Millis(START + 2 * HOUR));
        let mut machine = with_job(Options { at_ms, ttl_ms: Some(5000), ..Options::default() });
        set_offset(&mut machine, offset_ms);
        assert_eq!(machine.view(JOB).unwrap().held_ms, at_ms);
        assert_eq!(machine.next_wake_ms(), Some(Millis(START + wait_ms)));
        takes(&mut machine, wait_ms, is_ready);
        takes(&mut machine, 5000, has_failed);
    }
}

#[test]
fn entry_that_sets_the_time_back_releases_no_date() {
    let mut machine = with_job(Options { at_ms: Some(Millis(START + HOUR)), ..Options::default() });
    let back = ClockChange::Offset(-YEAR.cast_signed());
    apply(&mut machine, YEAR, Command::ChangeClock(back));
    takes(&mut machine, HOUR, is_ready);
}

#[test]
fn step_forward_and_back_purges_nothing() {
    let mut machine = with_finished_job();
    set_offset(&mut machine, YEAR.cast_signed());
    apply(&mut machine, 1000, Command::Tick);
    set_offset(&mut machine, 0);
    takes(&mut machine, HOUR - 999, |job| job.is_none());
}

#[test]
fn job_that_finished_while_time_was_ahead_is_not_kept_for_longer() {
    let mut machine = with_job(Options::default());
    set_offset(&mut machine, YEAR.cast_signed());
    apply(&mut machine, 0, Command::CancelJob(vec![JOB]));
    set_offset(&mut machine, 0);
    takes(&mut machine, HOUR + 1, |job| job.is_none());
}

#[test]
fn boot_with_a_wrong_clock_purges_nothing_if_it_is_corrected_in_time() {
    let mut machine = with_finished_job();
    apply(&mut machine, YEAR, Command::ChangeClock(ClockChange::KeepJobs(5000)));
    takes(&mut machine.clone(), 5001, |job| job.is_none());
    set_offset(&mut machine, -YEAR.cast_signed());
    takes(&mut machine, HOUR + 1, |job| job.is_none());
}

#[test]
fn limit_on_the_count_applies_while_ages_are_ignored() {
    let mut machine = with_finished_job();
    apply(&mut machine, YEAR, Command::ChangeClock(ClockChange::KeepJobs(HOUR)));
    let rule = QueueChange::Retain(Some(Retain { count: Some(0), ..Retain::default() }));
    apply(&mut machine, 0, Command::ChangeQueue(QueueName::default(), rule));
    apply(&mut machine, 1000, Command::Tick);
    assert!(machine.job(JOB).is_none());
}

#[test]
fn steps_are_bounded() {
    let mut machine = with_finished_job();
    (1..100).for_each(|offset_ms| set_offset(&mut machine, offset_ms));
    assert_eq!(machine.calendar.steps.len(), STEPS_MAX);
}
