//! Unique jobs: one key, one job at a time.

use crate::jobs::command::{Command, Outcome, RetryOutcome, SubmitOutcome, Untied};
use crate::jobs::dependencies::JobIds;
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::Options;
use crate::queue::snapshot::restore::Restore;
use crate::queue::tests::builders::{command, command_with, id, payload, queue, update};
use crate::queue::tests::rig::{Rig, snapshot_round_trip};
use crate::types::{QueueName, UniqueKey};

pub(crate) fn unique(number: u64, key: &str) -> NewJob {
    let unique = Some(UniqueKey::new(key).unwrap());
    NewJob { options: Options::shared(Options { unique, ..Options::default() }), ..command(number) }
}

fn unique_for(number: u64, key: &str, ms: u64) -> NewJob {
    let unique = Some(UniqueKey::new(key).unwrap());
    let options = Options { unique, unique_for_ms: Some(ms), ..Options::default() };
    command_with(number, options)
}

#[test]
fn key_is_released_when_its_job_finishes_with_any_status() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 4);
    assert_eq!(rig.submit(unique(1, "k")), SubmitOutcome::Created);
    assert_eq!(rig.submit(unique(2, "k")), SubmitOutcome::Taken(id(1)));
    assert_eq!(rig.submit(unique(1, "k")), SubmitOutcome::Known, "the same submit again");
    assert_eq!(rig.submit(unique(3, "other")), SubmitOutcome::Created);
    let elsewhere = NewJob { queue: queue("mail"), ..unique(4, "k") };
    assert_eq!(rig.submit(elsewhere), SubmitOutcome::Created, "a key is one queue's own");
    let fence = rig.assign_one(1, "w", 1);
    assert_eq!(rig.submit(unique(2, "k")), SubmitOutcome::Taken(id(1)), "it runs");
    rig.report(update(1, fence, true));
    assert_eq!(rig.submit(unique(2, "k")), SubmitOutcome::Created, "it has ended");
    rig.cancel(2);
    assert_eq!(rig.submit(unique(5, "k")), SubmitOutcome::Created);
    let fence = rig.assign_one(5, "w", 1);
    rig.report(update(5, fence, false));
    assert_eq!(rig.submit(unique(6, "k")), SubmitOutcome::Created, "it has failed");
    // A submit that was deduplicated left no state behind.
    assert_eq!(rig.status(2), Status::Cancelled);
}

#[test]
fn duplicate_keys_in_one_entry_create_one_job() {
    let mut rig = Rig::new();
    let jobs = vec![unique(1, "k"), unique(2, "k"), unique(3, "k")];
    let Outcome::Submitted(outcomes) = rig.apply(Command::SubmitJob(jobs)) else { panic!() };
    let taken = SubmitOutcome::Taken(id(1));
    assert_eq!(outcomes, [SubmitOutcome::Created, taken.clone(), taken]);
    assert_eq!(rig.machine.counts().pending, 1);
}

#[test]
fn unique_for_holds_the_key_for_exactly_its_duration() {
    let mut rig = Rig::new();
    assert_eq!(rig.submit(unique_for(1, "k", 500)), SubmitOutcome::Created);
    rig.cancel(1);
    rig.now += 499;
    assert_eq!(rig.submit(unique(2, "k")), SubmitOutcome::Taken(id(1)));
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
    rig.now += 1;
    assert_eq!(rig.submit(unique_for(2, "k", 10)), SubmitOutcome::Created);
    rig.now += 10;
    assert_eq!(rig.submit(unique(3, "k")), SubmitOutcome::Created, "while 2 waits still");
    assert_eq!(rig.submit(unique(4, "k")), SubmitOutcome::Taken(id(3)));
    rig.cancel(2);
    assert_eq!(rig.submit(unique(4, "k")), SubmitOutcome::Taken(id(3)), "2 had it no more");
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
}

#[test]
fn retry_must_reacquire_the_key() {
    let mut rig = Rig::new();
    rig.submit(unique(1, "k"));
    rig.cancel(1);
    rig.submit(unique(2, "k"));
    assert_eq!(rig.retry(1), RetryOutcome::Taken(id(2)));
    assert_eq!(rig.status(1), Status::Cancelled);
    rig.cancel(2);
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    assert_eq!(rig.submit(unique(3, "k")), SubmitOutcome::Taken(id(1)));
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
}

#[test]
fn retry_reacquires_an_expired_unique_key_unless_another_job_holds_it() {
    let mut rig = Rig::new();
    rig.submit(unique_for(1, "k", 100));
    rig.cancel(1);
    assert_eq!(rig.retry(1), RetryOutcome::Retried, "it has the key itself");
    rig.cancel(1);
    rig.now += 100;
    rig.submit(unique(2, "k"));
    assert_eq!(rig.retry(1), RetryOutcome::Taken(id(2)));
    rig.cancel(2);
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    assert_eq!(rig.submit(unique(3, "k")), SubmitOutcome::Taken(id(1)));
    rig.now += 100;
    assert_eq!(rig.submit(unique(3, "k")), SubmitOutcome::Created);
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
}

#[test]
fn key_memory_is_counted_and_released() {
    let mut rig = Rig::new();
    let before = rig.machine.resident_bytes();
    rig.submit(unique_for(1, &"k".repeat(256), 50));
    assert!(rig.machine.resident_bytes() > before + 512);
    rig.cancel(1);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    assert_eq!(
        rig.submit(unique(2, &"k".repeat(256))),
        SubmitOutcome::Created,
        "forgotten with it"
    );
    rig.cancel(2);
    rig.apply(Command::PurgeJob(vec![id(2)]));
    rig.now += 120_000;
    rig.apply(Command::Tick);
    assert_eq!(rig.machine.resident_bytes(), before);
}

#[test]
fn restore_rejects_duplicate_unique_keys() {
    let mut rig = Rig::new();
    let plain = payload(1, QueueName::DEFAULT, b"x");
    rig.submit(NewJob { options: unique(1, "ka").options, ..plain.clone() });
    rig.submit(NewJob { id: id(2), options: unique(2, "kb").options, ..plain });
    let mut restore = Restore::new();
    let refused = rig.machine.records().find_map(|mut record| {
        let at = record.windows(2).position(|pair| pair == b"kb");
        at.into_iter().for_each(|at| record[at + 1] = b'a');
        restore.push(&record).err()
    });
    assert!(refused.unwrap().to_string().contains("unique key that another job holds"));
}

fn with_options(job: NewJob, change: impl FnOnce(&mut Options)) -> NewJob {
    let mut options = job.options.as_deref().cloned().unwrap_or_default();
    change(&mut options);
    NewJob { options: Options::shared(options), ..job }
}

fn replacing_job(number: u64) -> NewJob {
    with_options(unique(number, "k"), |it| it.replace = true)
}

#[test]
fn pending_job_can_be_replaced_but_a_running_one_cannot() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 4);
    rig.submit(with_options(unique(1, "k"), |it| it.retries = 1));
    let fence = rig.assign_one(1, "w", 1);
    assert_eq!(rig.submit(replacing_job(2)), SubmitOutcome::Untied(Untied::HolderRuns(id(1))));
    let same = NewJob { id: id(9), ..with_options(replacing_job(1), |it| it.retries = 1) };
    assert_eq!(rig.submit(same), SubmitOutcome::Taken(id(1)));
    rig.report(update(1, fence, false));
    assert_eq!(rig.submit(replacing_job(2)), SubmitOutcome::Created, "it waits for a retry");
    assert_eq!(rig.view(1).error, Some(format!("replaced by job {}", id(2))));
    assert_eq!(rig.submit(replacing_job(3)), SubmitOutcome::Created);
    assert_eq!(rig.submit(replacing_job(2)), SubmitOutcome::Known, "a late repeat undoes nothing");
    assert_eq!(rig.submit(unique(4, "k")), SubmitOutcome::Taken(id(3)));
    assert_eq!(rig.pending_jobs(), [id(3)]);
    assert_eq!(snapshot_round_trip(&rig.machine).digest(), rig.machine.digest());
}

#[test]
fn rejected_replacement_keeps_the_old_job() {
    let mut rig = Rig::new();
    rig.submit(unique(1, "k"));
    let after = |job, other| with_options(job, |it| it.after = JobIds::new([id(other)]));
    assert_eq!(
        rig.submit(after(replacing_job(2), 9)),
        SubmitOutcome::Untied(Untied::NoPrerequisite(id(9)))
    );
    let twice = rig.apply(Command::SubmitAtomic(vec![replacing_job(2), replacing_job(3)], None));
    assert!(matches!(twice, Outcome::SubmittedAtomic(Err(_))), "{twice:?}");
    let awaited = SubmitOutcome::Untied(Untied::HolderAwaited(id(1)));
    assert_eq!(rig.submit(after(replacing_job(2), 1)), awaited);
    rig.submit(after(command(5), 1));
    assert_eq!(rig.submit(replacing_job(2)), awaited);
    assert_eq!(rig.pending_jobs(), [id(1), id(5)]);
}

#[test]
fn timed_key_holder_can_be_replaced_if_failed_but_not_if_completed() {
    for (completed, outcome) in
        [(false, SubmitOutcome::Created), (true, SubmitOutcome::Untied(Untied::HolderEnded(id(1))))]
    {
        let mut rig = Rig::new();
        rig.register_command_worker("w", 4);
        rig.submit(unique_for(1, "k", 60_000));
        let fence = rig.assign_one(1, "w", 1);
        rig.report(update(1, fence, completed));
        assert_eq!(rig.submit(replacing_job(2)), outcome);
        assert_eq!(snapshot_round_trip(&rig.machine).digest(), rig.machine.digest());
    }
}

#[test]
fn expiry_cleanup_is_scheduled_only_for_more_than_1024_timed_keys() {
    let mut rig = Rig::new();
    let job = |number: u64| unique_for(number, &number.to_string(), 5_000);
    rig.apply(Command::SubmitJob((1..=1024).map(job).collect()));
    assert_eq!(rig.machine.next_wake_ms(), None);
    rig.submit(job(1025));
    rig.now += 5_000 + 1_000;
    assert_eq!(rig.machine.next_wake_ms().map(|at| at.0), Some(rig.now));
    let before = rig.machine.resident_bytes();
    rig.apply(Command::Tick);
    assert!(rig.machine.resident_bytes() < before);
    assert_eq!(rig.machine.next_wake_ms(), None);
}
