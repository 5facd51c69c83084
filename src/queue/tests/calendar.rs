//! Log time and wall time, and what a step of the wall clocks changes.

use crate::jobs::clock_change::ClockChange;
use crate::jobs::command::{Command, Limits};
use crate::jobs::job::Status;
use crate::jobs::options::Options;
use crate::jobs::queue_rules::{QueueChange, Retain};
use crate::queue::job::Job;
use crate::queue::tests::builders::{command_with, id};
use crate::queue::tests::rig::Rig;
use crate::types::{Level, Millis, QueueName};

const HOUR: u64 = 3_600_000;
const YEAR: u64 = 365 * 24 * HOUR;
const START: u64 = 50 * YEAR;

fn set_offset(rig: &mut Rig, offset_ms: i64) {
    rig.apply(Command::ChangeClock(ClockChange::Offset(offset_ms)));
}

fn rig_with_one_job(options: Options) -> Rig {
    let mut rig = Rig { now: START, step_ms: 0, ..Rig::with_round_trips(Level::RESILIENCE) };
    rig.apply(Command::SetLimits(Limits { finished_age_ms_max: HOUR, ..Limits::default() }));
    rig.submit(command_with(1, options));
    rig
}

fn with_finished_job() -> Rig {
    let mut rig = rig_with_one_job(Options::default());
    rig.cancel(1);
    rig
}

/// Checks that the job has the property after exactly this time, and not before.
#[track_caller]
fn assert_after_exactly(rig: &mut Rig, ms: u64, property: fn(Option<&Job>) -> bool) {
    for (after_ms, expected) in [(ms - 1, false), (1, true)] {
        rig.advance_clock(after_ms);
        assert_eq!(property(rig.machine.job(id(1)).map(|job| &**job)), expected);
    }
}

fn is_ready(job: Option<&Job>) -> bool {
    job.is_some_and(|job| job.status == Status::Pending && !job.is_held())
}

fn has_failed(job: Option<&Job>) -> bool {
    job.is_some_and(|job| job.status == Status::Failed)
}

#[test]
fn clock_offset_does_not_change_delay_or_ttl() {
    for offset_ms in [YEAR.cast_signed(), -YEAR.cast_signed()] {
        let options = Options { delay_ms: Some(HOUR), ttl_ms: Some(5000), ..Options::default() };
        let mut rig = rig_with_one_job(options);
        set_offset(&mut rig, offset_ms);
        let shown = rig.view(1).held_ms;
        assert_eq!(shown, Some(Millis((START + HOUR).strict_add_signed(offset_ms))));
        assert_after_exactly(&mut rig, HOUR, is_ready);
        assert_after_exactly(&mut rig, 5000, has_failed);
    }
}

#[test]
fn start_time_follows_the_wall_clock_and_starts_the_ttl() {
    for (offset_ms, wait_ms) in [(HOUR.cast_signed(), HOUR), (-HOUR.cast_signed(), 3 * HOUR)] {
        let at_ms = Some(Millis(START + 2 * HOUR));
        let mut rig = rig_with_one_job(Options { at_ms, ttl_ms: Some(5000), ..Options::default() });
        set_offset(&mut rig, offset_ms);
        assert_eq!(rig.view(1).held_ms, at_ms);
        assert_eq!(rig.machine.next_wake_ms(), Some(Millis(START + wait_ms)));
        assert_after_exactly(&mut rig, wait_ms, is_ready);
        assert_after_exactly(&mut rig, 5000, has_failed);
    }
}

#[test]
fn setting_the_clock_back_does_not_release_a_scheduled_job() {
    let mut rig =
        rig_with_one_job(Options { at_ms: Some(Millis(START + HOUR)), ..Options::default() });
    let back = ClockChange::Offset(-YEAR.cast_signed());
    rig.apply_after(YEAR, Command::ChangeClock(back));
    assert_after_exactly(&mut rig, HOUR, is_ready);
}

#[test]
fn clock_jump_forward_and_back_purges_nothing() {
    let mut rig = with_finished_job();
    set_offset(&mut rig, YEAR.cast_signed());
    rig.advance_clock(1000);
    set_offset(&mut rig, 0);
    assert_after_exactly(&mut rig, HOUR - 999, |job| job.is_none());
}

#[test]
fn clock_running_ahead_does_not_extend_retention() {
    let mut rig = rig_with_one_job(Options::default());
    set_offset(&mut rig, YEAR.cast_signed());
    rig.cancel(1);
    set_offset(&mut rig, 0);
    assert_after_exactly(&mut rig, HOUR + 1, |job| job.is_none());
}

#[test]
fn wrong_boot_clock_purges_nothing_if_corrected_in_time() {
    let mut rig = with_finished_job();
    rig.apply_after(YEAR, Command::ChangeClock(ClockChange::KeepJobs(5000)));
    assert_after_exactly(&mut rig.clone(), 5001, |job| job.is_none());
    set_offset(&mut rig, -YEAR.cast_signed());
    assert_after_exactly(&mut rig, HOUR + 1, |job| job.is_none());
}

#[test]
fn retention_by_count_applies_while_retention_by_age_is_suspended() {
    let mut rig = with_finished_job();
    rig.apply_after(YEAR, Command::ChangeClock(ClockChange::KeepJobs(HOUR)));
    let rule = QueueChange::Retain(Some(Retain { count: Some(0), ..Retain::default() }));
    rig.apply(Command::ChangeQueue(QueueName::default(), rule));
    rig.advance_clock(1000);
    assert!(rig.machine.job(id(1)).is_none());
}
