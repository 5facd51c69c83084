//! Declarations: which of them stop a worker, and what the record keeps.

use serde_json::{Value, json};

use crate::jobs::command::Command;
use crate::jobs::cron::{CronChange, Missed};
use crate::jobs::declarations::{DESCRIPTIONS_MAX, Declaration, Declarations};
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::queue_rules::{QueueChange, Rate};
use crate::queue::declarations::{APPLIED_MAX, fingerprint};
use crate::queue::tests::builders::queue;
use crate::queue::tests::crons::{add, change, cron};
use crate::queue::tests::rig::Rig;
use crate::types::Level;

const MATCHES: (usize, usize) = (0, 0);
const UNAPPLIED: (usize, usize) = (1, 0);
const CHANGED: (usize, usize) = (0, 1);

fn parse(declared: &Value) -> Declarations {
    serde_json::from_value(declared.clone()).unwrap()
}

fn check(rig: &Rig, name: &str, declared: &Value) -> (usize, usize) {
    let report = rig.machine.check_declarations(&queue(name), &parse(declared));
    (report.unapplied.len(), report.changed.len())
}

fn record(rig: &mut Rig, declared: &Value) {
    let all = parse(declared).each().map(|it| fingerprint(&queue("ticks"), &it)).collect();
    rig.apply(Command::RecordDeclarations(queue("ticks"), all));
}

#[test]
fn only_a_recorded_rule_may_differ() {
    let rate = Rate { count: 5, per_ms: 1000 };
    let rule = |change| Command::ChangeQueue(queue("ticks"), change);
    let group = |change| Command::ChangeGroupRules(queue("ticks"), change);
    // One rig, so that no rule passes for another that has the same value.
    let mut rig = Rig::with_round_trips(Level::NEWEST);
    for (declared, install, replace) in [
        (json!({"limit": 2}), rule(QueueChange::Limit(Some(2))), rule(QueueChange::Limit(Some(3)))),
        (json!({"limit": 1}), rule(QueueChange::Limit(Some(1))), rule(QueueChange::Limit(None))),
        (json!({"rate": rate}), rule(QueueChange::Rate(Some(rate))), rule(QueueChange::Rate(None))),
        (
            json!({"limit_per_group": 1}),
            group(GroupRuleChange::Limit(Some(1))),
            group(GroupRuleChange::Limit(Some(2))),
        ),
        (
            json!({"limit_per_group": 1, "ordered": true}),
            group(GroupRuleChange::OrderedLimit(1)),
            group(GroupRuleChange::Limit(Some(1))),
        ),
        (
            json!({"rate_per_group": rate}),
            group(GroupRuleChange::Rate(Some(rate))),
            group(GroupRuleChange::Rate(None)),
        ),
    ] {
        assert_eq!(check(&rig, "ticks", &declared), UNAPPLIED, "{declared}");
        rig.apply(install);
        assert_eq!(check(&rig, "ticks", &declared), MATCHES, "{declared}");
        rig.apply(replace);
        assert_eq!(check(&rig, "ticks", &declared), UNAPPLIED, "{declared}");
        record(&mut rig, &declared);
        assert_eq!(check(&rig, "ticks", &declared), CHANGED, "{declared}");
        assert_eq!(check(&rig, "other", &declared), UNAPPLIED, "{declared}");
    }
}

#[test]
fn cron_matches_by_queue_and_schedule() {
    let mut rig = Rig::with_round_trips(Level::NEWEST);
    add(&mut rig, cron("c", Missed::Skip), 11_000);
    let with = |key: &str, value: &str| {
        let mut cron = json!({"name": "c", "spec": "@every 10s"});
        cron[key] = value.into();
        json!({"crons": [cron]})
    };
    let same = with("tz", "UTC");
    change(&mut rig, "c", CronChange::Pause, None);
    assert_eq!(check(&rig, "ticks", &same), MATCHES);
    assert_eq!(check(&rig, "ticks", &with("missed", "skip")), MATCHES);
    record(&mut rig, &same);
    for (key, value) in [
        ("name", "d"),
        ("spec", "@daily"),
        ("tz", "Asia/Tokyo"),
        ("missed", "all"),
        ("source", "crm"),
    ] {
        assert_eq!(check(&rig, "ticks", &with(key, value)), UNAPPLIED, "{key}");
    }
    let report = rig.machine.check_declarations(&queue("other"), &parse(&same));
    assert_eq!(report.unapplied, ["queue other, cron c: @every 10s in UTC (the cluster has none)"]);
    change(&mut rig, "c", CronChange::Remove, None);
    assert_eq!(check(&rig, "ticks", &same), CHANGED);
}

#[test]
fn report_is_bounded() {
    let crons =
        (0..=DESCRIPTIONS_MAX).map(|it| json!({"name": format!("c{it}"), "spec": "@daily"}));
    let declared = json!({"crons": crons.collect::<Vec<_>>()});
    assert_eq!(check(&Rig::new(), "ticks", &declared), (DESCRIPTIONS_MAX, 0));
}

#[test]
fn full_record_drops_what_was_applied_longest_ago() {
    let mut rig = Rig::at_level(Level::NEWEST);
    let limits = [1, 2, 1].map(|limit| json!({"limit": limit}));
    limits.iter().for_each(|it| record(&mut rig, it));
    rig.apply(Command::RecordDeclarations(queue("q"), (2..APPLIED_MAX as u64).collect()));
    assert_eq!(limits.each_ref().map(|it| check(&rig, "ticks", it)), [CHANGED; 3]);
    record(&mut rig, &json!({"limit": 3}));
    rig.restore();
    assert_eq!(limits.each_ref().map(|it| check(&rig, "ticks", it)), [CHANGED, UNAPPLIED, CHANGED]);
}

#[test]
fn fingerprints_are_stable() {
    let declared = json!({
        "limit": 1, "rate": {"count": 2, "per_ms": 3}, "limit_per_group": 4, "ordered": true,
        "rate_per_group": {"count": 5, "per_ms": 6},
        "crons": [{"name": "c", "spec": "@daily", "missed": "all"}],
    });
    let hash = |it: Declaration| fingerprint(&queue("q"), &it);
    let sum = parse(&declared).each().map(hash).fold(0, u64::wrapping_add);
    assert_eq!(sum, 8_438_549_156_864_097_592);
}
