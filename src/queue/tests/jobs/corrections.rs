//! Changes to the options of existing jobs.

use proptest::prelude::*;

use crate::jobs::command::{ChangeError, Command, Limits, Outcome, RetryOutcome, SubmitOutcome};
use crate::jobs::job::correction::Correction;
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::Options;
use crate::queue::machine::Machine;
use crate::queue::tests::builders::{command, command_with, id, payload, tags};
use crate::queue::tests::properties::{Op, op, run};
use crate::queue::tests::rig::{NONE, Rig, snapshot_round_trip};
use crate::types::{GroupName, Level};

fn update(rig: &mut Rig, number: u64, correction: Correction, for_retry: bool) -> bool {
    let command = Command::UpdateJobs(vec![id(number)], Box::new(correction), for_retry.into());
    let Outcome::JobsChanged(outcomes) = rig.apply(command) else { panic!() };
    assert_ne!(outcomes, [Err(ChangeError::NotFound)]);
    outcomes == [Ok(())]
}

fn priority(priority: u8) -> Correction {
    Correction { priority: Some(priority), ..Correction::default() }
}

fn resource_correction(pairs: &[(&str, u64)]) -> Correction {
    let need = pairs.iter().map(|(name, amount)| ((*name).to_owned(), *amount)).collect();
    Correction { need, ..Correction::default() }
}

#[test]
fn scheduler_uses_updated_priority_resources_and_tags() {
    let rig = &mut Rig::with_round_trips(Level::PLACEMENT).with_worker(1);
    let tagged = Options { tags: tags(&["typo"]), ..Options::default() };
    rig.submit_all([command(1), command(2), command_with(3, tagged)]);
    assert!(update(rig, 2, priority(9), false));
    assert_eq!(rig.start_scheduled_jobs(), [2]);
    rig.finish(2, true);
    assert!(update(rig, 1, resource_correction(&[("gpu", 1)]), false));
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    assert!(!rig.try_assign(1), "an assignment from before the update is skipped");
    assert!(update(rig, 3, Correction { tags: Some(tags(&[])), ..Correction::default() }, false));
    assert_eq!(rig.start_scheduled_jobs(), [3]);
}

#[test]
fn only_pending_jobs_are_updated_and_only_failed_jobs_retried_with_changes() {
    let rig = &mut Rig::with_round_trips(Level::PLACEMENT).with_worker(1);
    rig.submit_commands([1]);
    let accepts = |rig: &mut Rig| [false, true].map(|it| update(rig, 1, priority(7), it));
    assert_eq!(accepts(rig), [true, false]);
    rig.assign_one(1, "w", 1);
    assert_eq!(accepts(rig), [false, false]);
    rig.finish(1, false);
    assert_eq!(accepts(rig), [false, true]);
    assert_eq!(rig.retry(1), RetryOutcome::Retried);
    rig.run(1, true);
    assert_eq!((accepts(rig), rig.status(1)), ([false, false], Status::Completed));
}

#[test]
fn update_merges_resource_needs_up_to_eight_entries() {
    let rig = &mut Rig::with_round_trips(Level::PLACEMENT);
    rig.submit_commands([1]);
    let eight = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|name| (name, 1));
    assert!(update(rig, 1, resource_correction(&eight), false));
    assert!(!update(rig, 1, resource_correction(&[("i", 1)]), false));
    assert!(update(rig, 1, resource_correction(&[("a", 0), ("b", 2), ("i", 1)]), false));
    assert_eq!(rig.job(1).slots_and_needs().needs.as_str(), "b=2,c=1,d=1,e=1,f=1,g=1,h=1,i=1");
}

#[test]
fn update_cannot_exceed_the_memory_limit() {
    let rig = &mut Rig::with_round_trips(Level::PLACEMENT);
    rig.submit_commands([1]);
    rig.apply(Command::SetLimits(Limits { resident_bytes_max: 1, ..Limits::default() }));
    assert!(!update(rig, 1, priority(9), false));
}

fn correction() -> impl Strategy<Value = Correction> {
    use proptest::option::of;
    (of(4u8..7), of(0u64..2), of(0usize..3), of(1u32..3), of(0u64..2)).prop_map(
        |(priority, timeout_ms, count, slots, gpus)| Correction {
            priority,
            timeout_ms,
            tags: count.map(|count| tags(&["a", "b"][..count])),
            slots,
            need: gpus.map(|gpus| ("gpu".to_owned(), gpus)).into_iter().collect(),
            array_limit: None,
        },
    )
}

fn op_or_update() -> impl Strategy<Value = Op> {
    let update = (0u64..24, correction(), prop::bool::weighted(0.3))
        .prop_map(|(job, correction, for_retry)| Op::Update(job, correction, for_retry));
    let grouped = prop::collection::vec((0u64..24, 0u8..180, 0u8..3), 1..6);
    prop_oneof![6 => op(), 1 => grouped.prop_map(Op::SubmitToGroup), 3 => update]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn updates_keep_the_indexes_and_images_consistent(
        ops in prop::collection::vec(op_or_update(), 40..100),
    ) {
        let mut machine = Machine::new();
        machine.apply_level(machine.applied_index().next(), Level::PLACEMENT);
        run(&mut machine, &ops, &mut |machine, _, _| machine.assert_consistent());
        prop_assert_eq!(snapshot_round_trip(&machine).recount(), machine.digest());
    }

    #[test]
    fn original_submit_stays_idempotent_after_updates(
        first in correction(),
        is_grouped: bool,
        updates in prop::collection::vec(correction(), 1..5),
    ) {
        let rig = &mut Rig::with_round_trips(Level::PLACEMENT);
        let group = GroupName::new("g").ok().filter(|_| is_grouped);
        let mut options = first.applied_to(&Options { group, ..Options::default() });
        let job = |options: &Options| NewJob {
            options: Options::shared(options.clone()),
            ..payload(1, "q", &[7; 5000])
        };
        let original = job(&options);
        rig.submit_all([original.clone(), NewJob { id: id(2), ..original.clone() }]);
        for correction in updates {
            options = correction.applied_to(&options);
            prop_assert!(update(rig, 1, correction, false));
            prop_assert_eq!(rig.job(1).options(), &options);
            prop_assert_eq!(rig.job(2).asked(), original.options.as_ref());
            prop_assert_eq!(rig.view(1).body, Some(original.body.clone()));
            prop_assert_eq!(rig.submit(original.clone()), SubmitOutcome::Known);
            let is_original = job(&options) == original;
            prop_assert_eq!(rig.submit(job(&options)) == SubmitOutcome::Known, is_original);
        }
        rig.cancel(1);
        rig.apply(Command::PurgeJob(vec![id(1)]));
        prop_assert_eq!(rig.submit(original), SubmitOutcome::Known);
    }
}
