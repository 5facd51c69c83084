//! The changes that each entry reports to watchers.

use std::sync::Arc;

use crate::jobs::change::{CHANGE_ERROR_BYTES_MAX, Change, OfCron, What};
use crate::jobs::command::{AddCron, Command, CronFire, Limits};
use crate::jobs::cron::{CronChange, Missed, NewCron, Placing};
use crate::jobs::intake::{Intake, ProgressReport};
use crate::jobs::job::Status;
use crate::jobs::options::Options;
use crate::jobs::queue_rules::QueueChange;
use crate::queue::tests::builders::{command, command_with, id, queue, update, worker};
use crate::queue::tests::rig::Rig;
use crate::types::{CronName, Fence, Millis};

fn change_kinds(rig: &Rig) -> Vec<What> {
    rig.changes.iter().map(|change| change.what).collect()
}

fn only_change(rig: &Rig) -> &Change {
    assert_eq!(rig.changes.len(), 1, "{:?}", rig.changes);
    &rig.changes[0]
}

#[test]
fn job_lifecycle_emits_changes() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 2);
    assert_eq!(only_change(&rig).what, What::WorkerRegistered);
    assert_eq!(only_change(&rig).worker, Some(worker("w")));
    rig.submit(command_with(1, Options { priority: 7, ..Options::default() }));
    let submitted = only_change(&rig).clone();
    assert_eq!((submitted.what, submitted.job), (What::Submitted, Some(id(1))));
    assert_eq!((submitted.priority, submitted.held_ms), (Some(7), None));
    let fence = rig.assign_one(1, "w", 1);
    let assigned = only_change(&rig).clone();
    assert_eq!((assigned.what, assigned.attempt), (What::Assigned, Some(1)));
    assert_eq!((assigned.worker, assigned.fence), (Some(worker("w")), Some(fence)));
    rig.release("w", 1, &[(1, fence)], false);
    assert_eq!((only_change(&rig).what, only_change(&rig).fence), (What::Released, Some(fence)));
    let fence = rig.assign_one(1, "w", 1);
    rig.report(update(1, fence, true));
    let completed = only_change(&rig);
    assert_eq!((completed.what, completed.exit_code), (What::Completed, Some(0)));
    assert_eq!((completed.fence, completed.error.as_deref()), (Some(fence), None));
    // The same report again changes nothing, and neither does a stale one.
    rig.report(update(1, fence, true));
    assert!(rig.changes.is_empty());
    rig.report(update(1, Fence(1), false));
    assert!(rig.changes.is_empty());
}

#[test]
fn failure_retry_cancel_and_purge_emit_change_events() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 1);
    rig.submit(command_with(1, Options { retries: 1, ..Options::default() }));
    let fence = rig.assign_one(1, "w", 1);
    let mut report = update(1, fence, false);
    report.verdict.error = Some("e".repeat(CHANGE_ERROR_BYTES_MAX + 1));
    rig.report(report);
    let retrying = only_change(&rig).clone();
    assert_eq!((retrying.what, retrying.attempt), (What::Retrying, Some(1)));
    assert_eq!((retrying.exit_code, retrying.fence), (Some(1), Some(fence)));
    assert_eq!(retrying.error.unwrap().len(), CHANGE_ERROR_BYTES_MAX);
    let held = rig.view(1).held_ms;
    assert!(held.is_some() && retrying.held_ms == held);
    rig.now = held.unwrap().0;
    rig.apply(Command::Tick);
    assert_eq!((only_change(&rig).what, only_change(&rig).attempt), (What::Due, Some(2)));
    let fence = rig.assign_one(1, "w", 1);
    rig.report(update(1, fence, false));
    assert_eq!((only_change(&rig).what, only_change(&rig).attempt), (What::Failed, Some(2)));
    rig.apply(Command::retrying(vec![id(1)]));
    assert_eq!((only_change(&rig).what, only_change(&rig).attempt), (What::Revived, Some(3)));
    rig.cancel(1);
    assert_eq!(only_change(&rig).what, What::Cancelled);
    assert_eq!(
        (&only_change(&rig).worker, only_change(&rig).fence),
        (&None, None),
        "it did not run"
    );
    rig.apply(Command::PurgeJob(vec![id(1)]));
    assert_eq!((only_change(&rig).what, only_change(&rig).job), (What::Forgotten, Some(id(1))));
}

#[test]
fn worker_loss_event_precedes_the_events_of_its_jobs() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 2);
    rig.submit_commands([1, 2]);
    rig.assign_one(1, "w", 1);
    rig.assign_one(2, "w", 1);
    rig.lose_worker("w", 1);
    assert_eq!(change_kinds(&rig), [What::WorkerLost, What::Retrying, What::Retrying]);
    assert!(rig.changes[1].error.as_ref().unwrap().contains("was lost"));
    assert_eq!(rig.changes[1].held_ms, None);
    rig.register_command_worker("v", 1);
    rig.release("v", 1, &[], true);
    assert_eq!(change_kinds(&rig), [What::WorkerLeft]);
}

#[test]
fn queue_rule_changes_and_purges_emit_changes() {
    let mut rig = Rig::with_limits(Limits { finished_count_max: 0, ..Limits::default() });
    let change = QueueChange::Limit(Some(3));
    rig.apply(Command::ChangeQueue(queue("mail"), change));
    assert_eq!(only_change(&rig).rule.as_deref(), Some(&change));
    assert_eq!(only_change(&rig).queue, Some(queue("mail")));
    rig.apply(Command::ChangeQueue(queue("mail"), QueueChange::Limit(Some(0))));
    assert!(rig.changes.is_empty(), "refused");
    rig.submit(command_with(1, Options { at_ms: Some(Millis(9_000)), ..Options::default() }));
    assert_eq!(only_change(&rig).held_ms, Some(Millis(9_000)));
    rig.cancel(1);
    assert_eq!(change_kinds(&rig), [What::Cancelled, What::Forgotten]);
    rig.submit(command_with(2, Options { ttl_ms: Some(5), ..Options::default() }));
    rig.now += 10;
    rig.apply(Command::Tick);
    assert_eq!(only_change(&rig).what, What::Failed);
    assert_eq!(rig.status(2), Status::Failed);
}

#[test]
fn worker_controls_and_progress_emit_changes() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 1);
    let decide = |rig: &mut Rig, intake| {
        rig.apply(Command::ChangeWorker(worker("w"), intake));
    };
    decide(&mut rig, Intake::Quiet);
    assert_eq!(
        (only_change(&rig).what, only_change(&rig).intake),
        (What::WorkerChanged, Some(Intake::Quiet))
    );
    assert_eq!(only_change(&rig).worker, Some(worker("w")));
    decide(&mut rig, Intake::Quiet);
    assert!(rig.changes.is_empty(), "it was quiet already");
    decide(&mut rig, Intake::Open);
    assert_eq!(only_change(&rig).intake, Some(Intake::Open));
    rig.submit_commands([1]);
    let fence = rig.assign_one(1, "w", 1);
    let say = |fence| {
        let note = "half".into();
        Command::ReportProgress(ProgressReport { job: id(1), fence, percent: 50, note })
    };
    rig.apply(say(fence));
    let said = only_change(&rig).clone();
    assert_eq!((said.what, said.job, said.fence), (What::Progress, Some(id(1)), Some(fence)));
    assert_eq!((said.attempt, said.worker), (Some(1), Some(worker("w"))));
    let progress = said.progress.clone().unwrap();
    assert_eq!((progress.percent, progress.note.as_str()), (50, "half"));
    rig.apply(say(Fence(fence.0 - 1)));
    assert!(rig.changes.is_empty(), "a stale one says nothing");
}

#[test]
fn cron_lifecycle_emits_changes() {
    let mut rig = Rig::new();
    let name = CronName::new("c").unwrap();
    let cron = NewCron {
        name: name.clone(),
        spec: "@every 1s".into(),
        tz: "UTC".into(),
        missed: Missed::Skip,
        queue: queue("mail"),
        body: command(1).body,
        options: None,
    };
    let next_ms = Some(Millis(2_000));
    let add =
        Command::AddCron(AddCron { cron: Arc::new(cron), next_ms, placing: Placing::default() });
    rig.apply(add.clone());
    let created = rig.machine.applied_index();
    let actual = only_change(&rig).clone();
    assert_eq!((actual.what, actual.queue), (What::CronAdded, Some(queue("mail"))));
    assert_eq!(
        actual.cron.as_deref(),
        Some(&OfCron { name: name.clone(), slot_ms: None, next_ms })
    );
    rig.apply(add);
    assert!(rig.changes.is_empty(), "it was there");
    let fire = |slot_ms, next| {
        let next_ms = Some(Millis(next));
        Command::FireCron(vec![CronFire {
            name: CronName::new("c").unwrap(),
            created,
            slot_ms,
            next_ms,
            left_out: None,
        }])
    };
    rig.now = 2_000;
    rig.apply(fire(Millis(2_000), 3_000));
    assert_eq!(change_kinds(&rig), [What::Submitted, What::CronFired]);
    assert_eq!((rig.changes[1].job, &rig.changes[1].error), (rig.changes[0].job, &None));
    assert_eq!(rig.changes[1].cron.as_ref().unwrap().slot_ms, Some(Millis(2_000)));
    rig.apply(fire(Millis(2_000), 3_000));
    assert!(rig.changes.is_empty(), "no slot comes twice");
    rig.now = 500_000;
    rig.apply(fire(Millis(3_000), 501_000));
    assert_eq!((only_change(&rig).what, only_change(&rig).job), (What::CronFired, None));
    assert!(only_change(&rig).error.as_ref().unwrap().contains("missed"));
    let change =
        |change, next_ms| Command::ChangeCron(CronName::new("c").unwrap(), change, next_ms);
    for (asked, next, what) in [
        (CronChange::Pause, None, Some(What::CronPaused)),
        (CronChange::Pause, None, None),
        (CronChange::Resume, Some(Millis(502_000)), Some(What::CronResumed)),
        (CronChange::Resume, Some(Millis(503_000)), None),
        (CronChange::Remove, None, Some(What::CronRemoved)),
        (CronChange::Remove, None, None),
    ] {
        rig.apply(change(asked, next));
        assert_eq!(change_kinds(&rig), what.into_iter().collect::<Vec<_>>(), "{asked:?}");
    }
}
