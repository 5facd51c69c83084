//! The reservation of a limit's last slot for a job whose workers are busy.

use crate::jobs::command::{Command, Registration};
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::intake::Intake;
use crate::jobs::job::{NewJob, Serves};
use crate::jobs::next_step::{AttemptNote, Note};
use crate::jobs::options::{Options, Tags};
use crate::jobs::queue_rules::QueueChange;
use crate::queue::tests::builders::{id, queue, registration, worker};
use crate::queue::tests::rig::{NONE, Rig};
use crate::queue::tests::scheduler::groups::{member_with, rig, submit_to_groups};
use crate::types::{Incarnation, Level, Tag};

fn gpu() -> Tags {
    Tags::new([Tag::new("gpu").unwrap()])
}

fn gpu_job(number: u64, group: &str, priority: u8) -> NewJob {
    member_with(number, group, Options { tags: gpu(), priority, ..Options::default() })
}

fn group_limit(limit: u32) -> Command {
    Command::ChangeGroupRules(queue("q"), GroupRuleChange::Limit(Some(limit)))
}

fn queue_limit(limit: u32) -> Command {
    Command::ChangeQueue(queue("q"), QueueChange::Limit(Some(limit)))
}

/// Returns a rig whose only GPU runs job 100, the first of another queue's backlog.
fn rig_with_busy_gpu(level: Level, rule: Command) -> Rig {
    let mut rig = rig(4);
    rig.raise_level(level);
    rig.register(Registration { tags: gpu(), ..registration("gpu", 1, 1, Serves::Commands) });
    rig.apply(rule);
    for number in 100..110 {
        rig.submit(NewJob { queue: queue("other"), ..gpu_job(number, "", 5) });
    }
    assert_eq!(rig.start_scheduled_jobs(), [100]);
    rig
}

#[test]
fn concurrency_limits_do_not_starve_a_high_priority_job_from_level_8() {
    for level in [Level::GROUPS, Level::RESILIENCE] {
        for (rule, priority) in
            [(group_limit(1), 9), (group_limit(2), 9), (group_limit(1), 5), (queue_limit(1), 9)]
        {
            let mut rig = rig_with_busy_gpu(level, rule);
            rig.submit(gpu_job(1, "a", priority));
            submit_to_groups(&mut rig, 2, &["a"; 12]);
            let mut started = vec![100];
            // The jobs end one at a time, in the order of their starts.
            for oldest in 0..6 {
                started.extend(rig.start_scheduled_jobs());
                rig.finish(started[oldest], true);
            }
            assert_eq!(started.contains(&1), level == Level::RESILIENCE, "{started:?}");
        }
    }
}

#[test]
fn high_priority_job_reserves_only_the_last_slot_of_a_queue_or_group_limit() {
    for rule in [group_limit(3), queue_limit(3)] {
        let mut rig = rig_with_busy_gpu(Level::RESILIENCE, rule);
        submit_to_groups(&mut rig, 1, &["a"; 4]);
        rig.submit(gpu_job(11, "a", 9));
        rig.submit(gpu_job(12, "a", 9));
        assert_eq!(rig.start_scheduled_jobs(), [1, 2]);
        assert!(rig.reason(3, "slot_reserved").contains(&format!("last slot for job {}", id(11))));
        rig.finish(100, true);
        assert_eq!(rig.start_scheduled_jobs(), [11]);
        rig.finish(1, true);
        assert_eq!(rig.start_scheduled_jobs(), [3]);
    }
}

#[test]
fn last_slot_reservation_expires_after_five_minutes() {
    let mut rig = rig_with_busy_gpu(Level::RESILIENCE, group_limit(1));
    rig.submit(gpu_job(1, "a", 9));
    submit_to_groups(&mut rig, 2, &["a"]);
    for (passed_ms, started) in [(299_000, &[][..]), (1000, &[2])] {
        rig.now += passed_ms;
        rig.apply(Command::Tick);
        assert_eq!(rig.start_scheduled_jobs(), started);
    }
}

#[test]
fn only_the_next_group_in_round_robin_order_reserves_a_slot() {
    let mut rig = rig_with_busy_gpu(Level::RESILIENCE, group_limit(1));
    submit_to_groups(&mut rig, 1, &["a", "b", "c"]);
    for (number, group) in (11..).zip(["a", "b", "c"]) {
        rig.submit(gpu_job(number, group, 9));
    }
    assert_eq!(rig.start_scheduled_jobs(), [2, 3]);
}

#[test]
fn slot_is_not_reserved_for_a_job_that_could_not_use_it() {
    let mut rig = rig_with_busy_gpu(Level::RESILIENCE, group_limit(1));
    submit_to_groups(&mut rig, 1, &["a"]);
    rig.submit(gpu_job(2, "a", 8));
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    for change in [
        Command::CancelJob(vec![id(2)]),
        Command::WorkerLost(vec![(worker("gpu"), Incarnation(1))]),
        Command::ChangeWorker(worker("gpu"), Intake::Quiet),
        Command::MarkDraining(vec![(worker("gpu"), Incarnation(1), true)]),
        Command::SubmitJob(vec![gpu_job(3, "b", 9)]),
        Command::NoteAttempt(AttemptNote::new(id(100), rig.fence(100), Note::Awaits(id(1)))),
    ] {
        let mut rig = Rig { machine: rig.machine.clone(), ..Rig::new() };
        rig.apply(change.clone());
        assert_eq!(rig.start_scheduled_jobs(), [1], "{change:?}");
    }
}
