//! What `why` says about higher priorities, holds and deadlocks among groups.

use crate::jobs::command::{Command, SubmitOutcome};
use crate::jobs::dependencies::JobIds;
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::job::NewJob;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::{Options, Tags};
use crate::jobs::queue_rules::QueueChange;
use crate::jobs::reason::Reason;
use crate::queue::tests::builders::{id, queue};
use crate::queue::tests::rig::{NONE, Rig};
use crate::queue::tests::scheduler::groups::{member_with, rig, set_rule, submit_to_groups};
use crate::types::Tag;

fn higher_priority_count(rig: &Rig, number: u64) -> Option<u64> {
    let mut reasons = rig.machine.why(id(number)).unwrap().reasons.into_iter();
    reasons.find_map(|it| if let Reason::Behind { higher, .. } = it { Some(higher) } else { None })
}

#[test]
fn explain_counts_higher_priority_jobs_in_all_groups() {
    use GroupRuleChange::{Limit, OrderedLimit};
    let urgent = || Options { priority: 9, ..Options::default() };
    for rule in [Limit(None), Limit(Some(1)), OrderedLimit(1)] {
        let mut rig = rig(4);
        rig.apply(Command::ChangeQueue(queue("q"), QueueChange::Limit(Some(1))));
        set_rule(&mut rig, rule);
        for (number, group) in (1..).zip(["big", "big", "big", "other", ""]) {
            rig.submit(member_with(number, group, urgent()));
        }
        // No worker serves this job, so it delays nothing.
        rig.submit(member_with(6, "gpu", Options { tags: Tags::new(Tag::new("gpu")), ..urgent() }));
        submit_to_groups(&mut rig, 11, &["small", ""]);
        assert_eq!(rig.start_scheduled_jobs(), [1]);
        assert_eq!(
            [11, 12].map(|number| higher_priority_count(&rig, number)),
            [Some(4); 2],
            "{rule:?}"
        );
        rig.fail(1, NextStep::HoldGroup(60_000));
        assert_eq!(higher_priority_count(&rig, 11), Some(2), "{rule:?}");
    }
}

#[test]
fn run_now_hint_never_names_a_scheduled_job() {
    let mut rig = rig(1);
    submit_to_groups(&mut rig, 1, &["a"]);
    rig.submit(member_with(2, "a", Options { delay_ms: Some(1 << 27), ..Options::default() }));
    submit_to_groups(&mut rig, 3, &["a"]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.fail(1, NextStep::HoldGroup(60_000));
    for named in [3, 1] {
        assert!(rig.reason(2, "group_held").ends_with(&format!("run-now {}", id(named))));
        rig.cancel(named);
    }
    assert!(!rig.reason(2, "group_held").contains("run-now"));
}

#[test]
fn explain_reports_a_deadlock_without_revealing_other_queues() {
    let is_deadlocked =
        |rig: &Rig, number| rig.machine.why(id(number)).unwrap().reasons[0].name() == "deadlock";
    for callback_queue in ["q", "other"] {
        let mut rig = rig(4);
        let callback = member_with(1, "", Options { hold: true, ..Options::default() });
        for job in [
            NewJob { queue: queue(callback_queue), ..callback },
            member_with(2, "a", Options { after: JobIds::new([id(1)]), ..Options::default() }),
            member_with(3, "a", Options { batch: Some(id(1)), ..Options::default() }),
            member_with(4, "a", Options::default()),
        ] {
            assert_eq!(rig.submit(job), SubmitOutcome::Created);
        }
        assert!(!(1..=4).any(|number| is_deadlocked(&rig, number)));
        set_rule(&mut rig, GroupRuleChange::OrderedLimit(1));
        assert_eq!(rig.start_scheduled_jobs(), NONE);
        assert!((1..=4).all(|number| is_deadlocked(&rig, number)));
        for (number, start) in [(2, "It is in a"), (3, "It is in a"), (4, "It is waiting behind")] {
            let text = rig.reason(number, "deadlock");
            assert!(text.starts_with(start), "{text}");
            let named = [1, 2, 3, 4].map(|it| text.contains(&id(it).to_string()));
            assert_eq!(named, [callback_queue == "q", true, true, false], "{text}");
        }
        rig.cancel(3);
        assert!(!(1..=4).any(|number| is_deadlocked(&rig, number)));
    }
}
