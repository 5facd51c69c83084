//! Worker registration, release and loss, including their rejections.

use crate::jobs::command::{Event, Limits, RegisterOutcome, Registration};
use crate::jobs::job::{Serves, Status, WORKER_QUEUES_MAX, WORKER_SLOTS_MAX};
use crate::queue::index::workers::WorkerState;
use crate::queue::tests::builders::{id, pair, queue, registration, update, worker};
use crate::queue::tests::rig::Rig;
use crate::types::{Fence, Incarnation, Millis};

fn command_registration(name: &str, start: u64) -> Registration {
    registration(name, start, 2, Serves::Commands)
}

fn state(rig: &Rig, name: &str) -> WorkerState {
    rig.machine.worker(&worker(name)).unwrap().state
}

#[test]
fn registration_records_a_new_worker() {
    let mut rig = Rig::new();
    assert_eq!(rig.register(command_registration("w", 1)), RegisterOutcome::Registered);
    let it = rig.machine.worker(&worker("w")).unwrap();
    assert_eq!((it.slots, it.incarnation, it.state), (2, Incarnation(1), WorkerState::Live));
    assert_eq!((it.registered_ms, it.last_assigned), (Millis(1_000), Fence(0)));
    assert_eq!((rig.machine.counts().workers_live, rig.machine.counts().slots_live), (1, 2));
}

#[test]
fn repeated_registration_changes_nothing() {
    let mut rig = Rig::new();
    rig.submit_commands([1]);
    rig.register(command_registration("w", 1));
    rig.assign_one(1, "w", 1);
    let before = rig.machine.worker(&worker("w")).cloned();
    rig.now = 2_000;
    let again = registration("w", 1, 4, Serves::Payloads(vec![queue("q")]));
    assert_eq!(rig.register(again), RegisterOutcome::Registered);
    assert_eq!(rig.machine.worker(&worker("w")).cloned(), before);
    assert!(rig.events.is_empty());
}

#[test]
fn new_incarnation_requeues_running_jobs_and_uses_an_attempt() {
    let mut rig = Rig::new();
    rig.submit_commands([1, 2]);
    rig.register(command_registration("w", 1));
    let fence = rig.assign_one(1, "w", 1);
    assert_eq!(rig.register(command_registration("w", 2)), RegisterOutcome::Registered);
    let withdrawn =
        Event::Withdrawn { worker: worker("w"), incarnation: Incarnation(1), job: id(1), fence };
    assert_eq!(rig.events, [withdrawn]);
    let job = rig.machine.job(id(1)).unwrap();
    assert_eq!((job.status, job.attempt), (Status::Pending, 2));
    assert_eq!(rig.pending_jobs(), [id(1), id(2)], "it keeps its place");
    let new = rig.assign_one(1, "w", 2);
    assert!(new > fence);
}

/// An external worker that used a node's name would end all jobs running on that node.
#[test]
fn payload_worker_cannot_use_a_node_name() {
    let mut rig = Rig::new();
    rig.submit_commands([1]);
    rig.register(command_registration("node-2", 1));
    rig.assign_one(1, "node-2", 1);
    let serves = Serves::Payloads(vec![queue("mail")]);
    let stranger =
        |name, start| Registration { serves: serves.clone(), ..command_registration(name, start) };
    assert_eq!(rig.register(stranger("node-2", 2)), RegisterOutcome::Invalid);
    assert_eq!(rig.status(1), Status::Running);
    for other in ["node-02", "node-x", "node-"] {
        assert_eq!(rig.register(stranger(other, 1)), RegisterOutcome::Registered, "{other}");
    }
}

#[test]
fn reregistration_that_gives_up_the_previous_incarnation_costs_no_attempt() {
    let mut rig = Rig::new();
    rig.submit_commands([1]);
    rig.register(command_registration("w", 1));
    rig.assign_one(1, "w", 1);
    rig.register(Registration { gave_up: Some(Incarnation(1)), ..command_registration("w", 2) });
    let job = rig.machine.job(id(1)).unwrap();
    assert_eq!((job.status, job.attempt), (Status::Pending, 1));
}

/// A process stalls. A second process takes its name and dies while holding a job. When the first
/// resumes, it can release only its own jobs.
#[test]
fn giving_up_an_old_incarnation_still_charges_the_newer_ones_job_an_attempt() {
    let mut rig = Rig::new();
    rig.submit_commands([1]);
    rig.register(command_registration("w", 1));
    rig.register(command_registration("w", 2));
    rig.assign_one(1, "w", 2);
    rig.register(Registration { gave_up: Some(Incarnation(1)), ..command_registration("w", 3) });
    let job = rig.machine.job(id(1)).unwrap();
    assert_eq!((job.status, job.attempt), (Status::Pending, 2));
}

#[test]
fn worker_restart_fails_a_job_without_attempts_left() {
    let mut rig = Rig::with_limits(Limits { attempts_max: 2, ..Limits::default() });
    rig.submit_commands([1]);
    rig.register(command_registration("node-3", 1));
    rig.assign_one(1, "node-3", 1);
    rig.register(command_registration("node-3", 2));
    rig.assign_one(1, "node-3", 2);
    rig.register(command_registration("node-3", 3));
    let view = rig.view(1);
    assert_eq!(view.status, Status::Failed);
    assert_eq!(view.error.unwrap(), "worker node-3 was restarted; 2 of 2 attempts used");
    assert_eq!(rig.events.len(), 2);
    assert_eq!(rig.events[1], Event::Ended { job: id(1), status: Status::Failed });
}

#[test]
fn lost_or_superseded_incarnation_cannot_register() {
    let mut rig = Rig::new();
    rig.register(command_registration("w", 1));
    rig.register(command_registration("w", 2));
    assert_eq!(rig.register(command_registration("w", 1)), RegisterOutcome::Superseded);
    rig.lose_worker("w", 2);
    assert_eq!(rig.register(command_registration("w", 2)), RegisterOutcome::Superseded);
    assert_eq!(state(&rig, "w"), WorkerState::Lost);
    assert_eq!(rig.register(command_registration("w", 3)), RegisterOutcome::Registered);
    assert_eq!(rig.register(command_registration("w", 2)), RegisterOutcome::Superseded);
    rig.release("w", 3, &[], true);
    assert_eq!(rig.register(command_registration("w", 3)), RegisterOutcome::Superseded);
    assert_eq!(state(&rig, "w"), WorkerState::Left);
}

/// A dead process's registration arrives after its successor has registered and started work.
#[test]
fn late_registration_of_a_dead_incarnation_is_harmless() {
    let mut rig = Rig::new();
    rig.submit_commands([1]);
    rig.register(command_registration("w", 2));
    let fence = rig.assign_one(1, "w", 2);
    let before = rig.machine.worker(&worker("w")).cloned();
    assert_eq!(rig.register(command_registration("w", 1)), RegisterOutcome::Superseded);
    assert_eq!(rig.machine.worker(&worker("w")).cloned(), before);
    assert!(rig.events.is_empty(), "the live start keeps its job");
    assert_eq!(rig.machine.job(id(1)).unwrap().fence(), Some(fence));
    assert_eq!(rig.register(command_registration("w", 2)), RegisterOutcome::Registered);
}

/// Even after the highest possible start number, the next process with that name can register.
#[test]
fn highest_initial_incarnation_can_be_superseded() {
    let mut rig = Rig::new();
    let highest = Incarnation::first(Millis(u64::MAX), u64::MAX);
    for above in [Incarnation(highest.0 + 1), Incarnation::MAX, Incarnation(u64::MAX)] {
        assert_eq!(rig.register(command_registration("w", above.0)), RegisterOutcome::Invalid);
    }
    let mut standing = highest;
    assert_eq!(rig.register(command_registration("w", standing.0)), RegisterOutcome::Registered);
    for lost in [false, true] {
        if lost {
            rig.lose_worker("w", standing.0);
        }
        let next = Incarnation(7).next(Some(standing), u64::MAX);
        assert!(next > standing);
        assert_eq!(rig.register(command_registration("w", next.0)), RegisterOutcome::Registered);
        assert_eq!(
            rig.register(command_registration("w", Incarnation::MAX.0)),
            RegisterOutcome::Invalid
        );
        standing = next;
    }
}

#[test]
fn out_of_range_registration_is_rejected() {
    let mut rig = Rig::new();
    let above = Incarnation::MAX.0 + 1;
    assert_eq!(rig.register(command_registration("w", above)), RegisterOutcome::Invalid);
    let mut refused = |slots, serves| {
        let outcome = rig.register(registration("w", 1, slots, serves));
        assert_eq!(outcome, RegisterOutcome::Invalid);
        assert!(rig.machine.worker(&worker("w")).is_none());
    };
    refused(0, Serves::Commands);
    refused(WORKER_SLOTS_MAX + 1, Serves::Commands);
    refused(1, Serves::Payloads(vec![]));
    refused(1, Serves::Payloads(vec![queue("q"), queue("p"), queue("q")]));
    let many = (0..=WORKER_QUEUES_MAX).map(|number| queue(&format!("q{number}"))).collect();
    refused(1, Serves::Payloads(many));
}

#[test]
fn full_registry_evicts_only_the_oldest_departed_worker() {
    let mut rig = Rig::with_limits(Limits { workers_max: 2, ..Limits::default() });
    rig.register(command_registration("a", 1));
    rig.register(command_registration("b", 1));
    assert_eq!(rig.register(command_registration("c", 1)), RegisterOutcome::Exhausted);
    assert_eq!(
        rig.register(command_registration("a", 2)),
        RegisterOutcome::Registered,
        "a known one may"
    );
    rig.lose_worker("b", 1);
    rig.now += 1;
    rig.release("a", 2, &[], true);
    assert_eq!(rig.register(command_registration("c", 1)), RegisterOutcome::Registered);
    assert!(rig.machine.worker(&worker("b")).is_none());
    assert_eq!(state(&rig, "a"), WorkerState::Left);
}

#[test]
fn worker_loss_requeues_jobs_in_their_original_order() {
    let mut rig = Rig::new();
    rig.submit_commands([1, 2, 3]);
    rig.register(command_registration("w", 1));
    rig.assign(vec![pair(3, "w", 1), pair(1, "w", 1)]);
    assert_eq!(rig.lose_worker("w", 1), 1);
    assert_eq!(rig.pending_jobs(), [id(1), id(2), id(3)]);
    assert_eq!(rig.machine.job(id(3)).unwrap().attempt, 2);
    assert_eq!(rig.machine.job(id(2)).unwrap().attempt, 1);
    assert_eq!(rig.events.len(), 2);
    assert!(rig.machine.assignments(&worker("w"), Incarnation(1), Fence(0), 9).is_empty());
}

#[test]
fn loss_of_another_incarnation_or_departed_worker_is_ignored() {
    let mut rig = Rig::new();
    rig.submit_commands([1]);
    rig.register(command_registration("w", 2));
    rig.assign_one(1, "w", 2);
    assert_eq!(
        (rig.lose_worker("w", 1), rig.lose_worker("w", 3), rig.lose_worker("x", 2)),
        (0, 0, 0)
    );
    assert_eq!(rig.status(1), Status::Running);
    assert_eq!((rig.lose_worker("w", 2), rig.lose_worker("w", 2)), (1, 0));
    assert_eq!(rig.machine.job(id(1)).unwrap().attempt, 2);
}

#[test]
fn three_worker_losses_fail_the_job_with_a_reason() {
    let mut rig = Rig::new();
    rig.submit_commands([1]);
    for start in 1..=3 {
        rig.register(command_registration("node-3", start));
        rig.assign_one(1, "node-3", start);
        rig.lose_worker("node-3", start);
    }
    let view = rig.view(1);
    assert_eq!((view.status, view.attempt), (Status::Failed, 3));
    assert_eq!(view.error.unwrap(), "worker node-3 was lost; 3 of 3 attempts used");
    assert_eq!(view.exit_code, None);
}

#[test]
fn release_needs_the_matching_worker_and_fence() {
    let mut rig = Rig::new();
    rig.submit_commands([1, 2]);
    rig.register(command_registration("w", 1));
    rig.register(command_registration("v", 1));
    let one = rig.assign_one(1, "w", 1);
    let two = rig.assign_one(2, "v", 1);
    for (name, start, number, fence) in [
        ("w", 2, 1, one),
        ("v", 1, 1, one),
        ("w", 1, 1, two),
        ("w", 1, 2, one),
        ("w", 1, 3, one),
        ("x", 1, 1, one),
    ] {
        assert_eq!(rig.release(name, start, &[(number, fence)], false), 0);
    }
    assert_eq!(rig.release("w", 1, &[(1, one), (1, one)], false), 1, "once is enough");
    let job = rig.machine.job(id(1)).unwrap();
    assert_eq!((job.status, job.attempt), (Status::Pending, 1));
    let view = rig.view(1);
    let past: Vec<_> =
        view.past.iter().map(|it| (it.attempt, it.fence, it.error.as_str())).collect();
    assert_eq!(past, [(1, one, "given back")], "it may have begun");
    assert_eq!(state(&rig, "w"), WorkerState::Live);
    assert!(matches!(rig.events[..], [Event::Withdrawn { fence, .. }] if fence == one));
    assert!(rig.assign_one(1, "w", 1) > one);
}

#[test]
fn deregistration_releases_all_jobs_and_stops_assignments() {
    let mut rig = Rig::new();
    rig.submit_commands([1, 2, 3]);
    rig.register(command_registration("w", 1));
    let one = rig.assign_one(1, "w", 1);
    rig.assign_one(2, "w", 1);
    assert_eq!(rig.release("w", 1, &[(1, one)], true), 2);
    assert_eq!(rig.pending_jobs(), [id(1), id(2), id(3)]);
    assert_eq!(rig.machine.job(id(2)).unwrap().attempt, 1);
    assert_eq!(state(&rig, "w"), WorkerState::Left);
    assert_eq!(rig.assign(vec![pair(3, "w", 1)]), 0);
    assert_eq!(rig.lose_worker("w", 1), 0, "one that left is not lost");
    assert_eq!(rig.register(command_registration("w", 2)), RegisterOutcome::Registered);
    rig.assign_one(3, "w", 2);
}

#[test]
fn worker_counts_track_state_changes() {
    let mut rig = Rig::new();
    rig.submit_commands([1]);
    rig.register(command_registration("a", 1));
    rig.register(command_registration("b", 1));
    let fence = rig.assign_one(1, "a", 1);
    rig.report(update(1, fence, true));
    rig.lose_worker("b", 1);
    let counts = rig.machine.counts();
    assert_eq!((counts.workers, counts.workers_live, counts.slots_live), (2, 1, 2));
    assert_eq!(rig.machine.workers().count(), 2);
}
