//! Jobs that are submitted together: all or none.

use proptest::prelude::*;

use crate::jobs::command::{
    AtomicOutcome, Command, Limits, NotTaken, Outcome, Stamped, SubmitOutcome,
};
use crate::jobs::job::{Body, NewJob};
use crate::jobs::queue_rules::QueueChange;
use crate::queue::machine::Machine;
use crate::queue::tests::builders::{command, id, payload, queue};
use crate::queue::tests::jobs::unique::unique;
use crate::queue::tests::properties;
use crate::queue::tests::rig::Rig;
use crate::types::Millis;

fn submit_atomic(rig: &mut Rig, jobs: Vec<NewJob>) -> AtomicOutcome {
    let Outcome::SubmittedAtomic(outcome) = rig.apply(Command::SubmitAtomic(jobs, None)) else {
        panic!("not the outcome of jobs together")
    };
    outcome
}

/// Asserts that the job at `position` causes all jobs to be rejected, with no change of state.
fn assert_rejected_at(rig: &mut Rig, jobs: &[NewJob], position: usize) -> SubmitOutcome {
    let mut ticked = rig.machine.clone();
    let index = ticked.applied_index().next();
    ticked.apply(index, &Stamped { now: Millis(rig.now), command: Command::Tick });
    let NotTaken { position: at, outcome } = submit_atomic(rig, jobs.to_vec()).unwrap_err();
    assert_eq!(at, position, "{outcome:?}");
    assert_eq!((&rig.machine, rig.changes.len()), (&ticked, 0));
    outcome
}

fn rejection_text(outcome: SubmitOutcome) -> String {
    let SubmitOutcome::Invalid(fault) = outcome else { panic!("{outcome:?}") };
    fault
}

#[test]
fn atomic_submit_keeps_job_order_and_is_idempotent() {
    let mut rig = Rig::new();
    let jobs = vec![command(3), payload(1, "mail", b"x"), unique(2, "k")];
    assert_eq!(submit_atomic(&mut rig, jobs.clone()), Ok(vec![true; 3]));
    assert_eq!((rig.changes.len(), rig.machine.counts().pending), (3, 3));
    let place = |number| rig.machine.job(id(number)).unwrap().sequence;
    assert!(place(3) < place(1) && place(1) < place(2), "in the order of the batch");
    assert_eq!(submit_atomic(&mut rig, jobs), Ok(vec![false; 3]), "the same again");
    assert_eq!((rig.changes.len(), rig.machine.counts().pending), (0, 3));
    assert_eq!(submit_atomic(&mut rig, Vec::new()), Ok(Vec::new()));
}

#[test]
fn one_rejected_job_rejects_the_batch() {
    let mut rig = Rig::new();
    rig.submit_commands([9]);
    rig.submit(unique(8, "k"));
    rig.apply(Command::ChangeQueue(queue("dry"), QueueChange::Drain));
    let with = |last: NewJob| vec![command(1), payload(2, "new", b"x"), unique(3, "own"), last];
    let other = NewJob { id: id(9), ..command(10) };
    assert_eq!(assert_rejected_at(&mut rig, &with(other), 3), SubmitOutcome::AlreadyExists);
    assert_eq!(assert_rejected_at(&mut rig, &with(unique(4, "k")), 3), SubmitOutcome::Taken(id(8)));
    assert_eq!(
        assert_rejected_at(&mut rig, &with(payload(4, "dry", b"")), 3),
        SubmitOutcome::Draining
    );
    let nothing = NewJob { body: Body::Command(Vec::new()), ..command(4) };
    assert!(!rejection_text(assert_rejected_at(&mut rig, &with(nothing), 3)).is_empty());
    // The first invalid job is reported, whatever its position.
    let jobs = [payload(4, "dry", b""), command(1), unique(5, "k")];
    assert_eq!(assert_rejected_at(&mut rig, &jobs, 0), SubmitOutcome::Draining);
    assert_eq!(
        submit_atomic(&mut rig, with(command(4))),
        Ok(vec![true; 4]),
        "and without it they are"
    );
}

#[test]
fn duplicate_id_or_key_rejects_the_batch() {
    let mut rig = Rig::new();
    let twice = [command(1), command(2), command(1)];
    assert!(
        rejection_text(assert_rejected_at(&mut rig, &twice, 2))
            .starts_with("job 1 in this request has the same id")
    );
    let keys = [command(1), unique(2, "k"), unique(3, "k")];
    let why = rejection_text(assert_rejected_at(&mut rig, &keys, 2));
    assert!(why.starts_with("job 2 in this request has the same unique key"), "{why}");
    let elsewhere = NewJob { queue: queue("mail"), ..unique(3, "k") };
    assert_eq!(submit_atomic(&mut rig, vec![unique(2, "k"), elsewhere]), Ok(vec![true; 2]));
}

#[test]
fn batch_is_rejected_unless_all_of_it_fits_the_memory_limit() {
    let mut full = Rig::new();
    full.submit_commands(1..=3);
    let resident_bytes_max = full.machine.resident_bytes();
    let limits = Limits { resident_bytes_max, ..Limits::default() };
    let mut rig = Rig::with_limits(limits);
    let four: Vec<NewJob> = (1..=4).map(command).collect();
    assert_eq!(assert_rejected_at(&mut rig, &four, 3), SubmitOutcome::Exhausted);
    assert_eq!(submit_atomic(&mut rig, four[..3].to_vec()), Ok(vec![true; 3]));
    assert_eq!(
        submit_atomic(&mut rig, four[..3].to_vec()),
        Ok(vec![false; 3]),
        "what is there needs none"
    );
}

/// Some jobs may already exist, because of other submits or purged ids. On success, all exist.
#[test]
fn atomic_submit_creates_only_the_jobs_that_do_not_exist_yet() {
    let mut rig = Rig::new();
    rig.submit(unique(2, "k"));
    let jobs = vec![command(1), unique(2, "k"), command(3)];
    assert_eq!(submit_atomic(&mut rig, jobs.clone()), Ok(vec![true, false, true]));
    rig.cancel(1);
    rig.apply(Command::PurgeJob(vec![id(1)]));
    assert_eq!(submit_atomic(&mut rig, jobs.clone()), Ok(vec![false; 3]), "its id is still known");
    rig.now += rig.machine.limits().id_kept_ms + 1;
    rig.apply(Command::Tick);
    assert_eq!(submit_atomic(&mut rig, jobs), Ok(vec![true, false, false]));
}

proptest! {
    /// Success is equivalent to one entry of single submits, and rejection to no entry.
    #[test]
    fn atomic_batch_acts_like_single_submits_or_has_no_effect(
        ops in properties::ops(),
        batch in prop::collection::vec((0u64..24, 0u8..108), 0..6),
    ) {
        let mut machine = Machine::new();
        properties::run(&mut machine, &ops, &mut |_, _, _| {});
        let jobs: Vec<NewJob> =
            batch.iter().map(|(number, shape)| properties::new_job(*number, *shape)).collect();
        let applied = |command| {
            let mut machine = machine.clone();
            let stamped = Stamped { now: Millis(machine.now().0 + 10), command };
            let applied = machine.apply(machine.applied_index().next(), &stamped);
            machine.assert_consistent();
            (machine, applied)
        };
        let (after, outcome) = applied(Command::SubmitAtomic(jobs.clone(), None));
        let Outcome::SubmittedAtomic(outcome) = outcome.outcome else { panic!("another outcome") };
        let (alike, each) = applied(match outcome {
            Ok(_) => Command::SubmitJob(jobs),
            Err(_) => Command::Tick,
        });
        prop_assert_eq!(after, alike);
        if let (Ok(created), Outcome::Submitted(each)) = (outcome, each.outcome) {
            let is_new = |it: &SubmitOutcome| *it == SubmitOutcome::Created;
            prop_assert!(each.iter().all(|it| is_new(it) || *it == SubmitOutcome::Known));
            prop_assert!(each.iter().map(is_new).eq(created));
        }
    }
}
