//! Groups that have their own limit or rate.

use crate::jobs::command::{Command, Outcome, QueueOutcome};
use crate::jobs::groups::{ExceptionChange, GroupRuleChange};
use crate::jobs::options::Options;
use crate::jobs::queue_rules::Rate;
use crate::queue::index::sharing::group_exceptions::EXCEPTIONS_MAX;
use crate::queue::snapshot::image::{EXCEPTIONS, ImageError};
use crate::queue::tests::builders::command_with;
use crate::queue::tests::rig::{NONE, Rig, restore};
use crate::queue::tests::scheduler::fleet::in_group;
use crate::types::{Level, QueueName};

/// Returns whether the change is accepted.
pub(super) fn change_exception(rig: &mut Rig, group: &str, change: ExceptionChange) -> bool {
    let command =
        Command::ChangeGroupException(QueueName::default(), group.parse().unwrap(), change);
    matches!(rig.apply(command), Outcome::QueueChanged(QueueOutcome::Changed { .. }))
}

/// Jobs 1 to 4 are in the group `a`, and jobs 5 to 8 in `b`.
fn two_groups(rule: GroupRuleChange) -> Rig {
    let mut rig = Rig::with_round_trips(Level::OWNERS).with_worker(16);
    rig.apply(Command::ChangeGroupRules(QueueName::default(), rule));
    let options = |job| in_group(if job <= 4 { "a" } else { "b" }, Options::default());
    rig.submit_all((1..=8).map(|job| command_with(job, options(job))));
    rig
}

#[test]
fn group_limit_override_can_be_raised_reset_and_made_unlimited() {
    let rig = &mut two_groups(GroupRuleChange::OrderedLimit(1));
    assert_eq!(rig.start_scheduled_jobs(), [1, 5]);
    assert!(change_exception(rig, "a", ExceptionChange::Limit(Some(2))));
    assert!(!rig.try_assign(3), "the group is still ordered");
    assert_eq!(rig.start_scheduled_jobs(), [2]);
    assert!(rig.reason(3, "group_at_limit").contains("2 of 2"));
    assert!(change_exception(rig, "a", ExceptionChange::DefaultLimit));
    rig.finish(1, true);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    assert!(change_exception(rig, "a", ExceptionChange::Limit(None)));
    assert_eq!(rig.start_scheduled_jobs(), [3, 4]);
}

#[test]
fn group_rate_override_applies_in_a_queue_without_rules() {
    let rig = &mut two_groups(GroupRuleChange::Limit(None));
    assert!(change_exception(
        rig,
        "a",
        ExceptionChange::Rate(Some(Rate { count: 1, per_ms: 1000 }))
    ));
    assert_eq!(rig.start_scheduled_jobs(), [1, 5, 6, 7, 8]);
    assert!(!rig.try_assign(2));
    assert!(rig.reason(2, "group_rate").contains("1 job in 1s"));
    rig.advance_clock(1000);
    assert_eq!(rig.start_scheduled_jobs(), [2]);
    assert!(change_exception(rig, "a", ExceptionChange::DefaultRate));
    assert_eq!(rig.start_scheduled_jobs(), [3, 4]);
}

#[test]
fn group_overrides_are_bounded_and_affect_the_digest() {
    let rig = &mut Rig::at_level(Level::OWNERS).unchecked();
    let limit = ExceptionChange::Limit(Some(1));
    assert!(!change_exception(rig, "0", ExceptionChange::Limit(Some(0))));
    assert!((0..EXCEPTIONS_MAX).all(|group| change_exception(rig, &group.to_string(), limit)));
    assert!(!change_exception(rig, "more", limit));
    assert!(change_exception(rig, "0", ExceptionChange::Rate(None)));
    assert!(change_exception(rig, "1", ExceptionChange::DefaultLimit));
    assert!(change_exception(rig, "more", limit));
    rig.restore();
    assert_eq!(rig.machine.groups(&QueueName::default(), 0).exceptions.len(), EXCEPTIONS_MAX);
    let others = rig.machine.records().filter(|record| record[1] != EXCEPTIONS);
    assert!(matches!(restore(others), Err(ImageError::Digest { .. })));
}
