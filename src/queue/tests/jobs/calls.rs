//! Calls at level 14: digests, cascades, retention and room.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::jobs::bulk::RetryMode;
use crate::jobs::checkpoints::failures::{FailureOperation, FailureWrite};
use crate::jobs::checkpoints::{CheckpointWrite, Operation};
use crate::jobs::command::{
    Command, Event, Limits, Outcome, Pair, PurgeOutcome, RetryOutcome, SubmitOutcome,
};
use crate::jobs::dependencies::array::element_id;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::calls::{CallCommand, DIGEST_BYTES};
use crate::jobs::job::children::{ChildStatus, SavedCall, child_array};
use crate::jobs::job::signals::{Signal, SignalError, SignalState, WaitRequest};
use crate::jobs::job::{NewJob, Status, StatusUpdate, Verdict};
use crate::jobs::next_step::{AttemptReport, NextStep};
use crate::jobs::options::{Options, Setup};
use crate::jobs::queue_rules::QueueChange;
use crate::queue::tests::builders::{command, command_with, id, pair, verdict};
use crate::queue::tests::rig::Rig;
use crate::types::{JobId, Level, Millis, UniqueKey};

const TIMEOUT_MS: u64 = 60_000;

fn root() -> JobId {
    id(1)
}

/// Returns a cluster with the pending job [`root`].
fn cluster(level: Level) -> Rig {
    let mut rig = Rig::with_round_trips(level).with_worker(2000);
    rig.submit(command(1));
    rig
}

fn status(rig: &Rig, job: JobId) -> Status {
    rig.machine.job(job).unwrap().status
}

/// Returns whether the job is running afterwards.
fn start(rig: &mut Rig, job: JobId) -> bool {
    status(rig, job) == Status::Running || rig.assign(vec![Pair { job, ..pair(0, "w", 1) }]) == 1
}

fn report(rig: &mut Rig, job: JobId, verdict: Verdict, next: NextStep, is_undisturbed: bool) {
    let update =
        StatusUpdate { job, fence: rig.machine.job(job).unwrap().fence().unwrap(), verdict };
    let report = AttemptReport { is_undisturbed, ..AttemptReport::new(update, next) };
    rig.apply(Command::BatchUpdateJobStatus(vec![report]));
}

fn complete(rig: &mut Rig, job: JobId, output: &'static str) {
    assert!(start(rig, job));
    report(rig, job, Verdict { output: output.into(), ..verdict(true) }, NextStep::Usual, false);
}

fn fail(rig: &mut Rig, job: JobId) {
    assert!(start(rig, job));
    report(
        rig,
        job,
        Verdict { error: Some("boom".into()), ..verdict(false) },
        NextStep::Final,
        false,
    );
}

fn confirm_stop(rig: &mut Rig, job: JobId) {
    report(rig, job, verdict(false), NextStep::Usual, false);
}

fn cancel(rig: &mut Rig, job: JobId) {
    rig.apply(Command::CancelJob(vec![job]));
}

fn retry(rig: &mut Rig, job: JobId) -> RetryOutcome {
    let Outcome::Retried(outcomes) = rig.apply(Command::retrying(vec![job])) else { panic!() };
    outcomes[0]
}

fn child_of(parent: JobId, child: JobId) -> NewJob {
    let setup = Setup { parent: Some(parent), ..Setup::default() }.shared();
    NewJob { id: child, ..command_with(0, Options { setup, ..Options::default() }) }
}

/// Makes a call as the leader would, with one child for each of `items`, or without a list. An
/// attempt that finds the call open reports that.
fn try_call(
    rig: &mut Rig,
    parent: JobId,
    name: &str,
    items: Option<&[u16]>,
) -> Result<Signal, SignalError> {
    assert!(start(rig, parent));
    let index = rig.machine.applied_index().0;
    let child = JobId::new(Millis(1_000_000 + index), fastrand::Rng::with_seed(index).u128(..));
    let options = Options::shared(Options { batch: Some(child), ..Options::default() });
    let element = |at| NewJob { id: element_id(child, at), options: options.clone(), ..command(0) };
    let jobs = match items.map(<[u16]>::len) {
        None => vec![child_of(parent, child)],
        Some(0) => Vec::new(),
        Some(count) => {
            child_array(child, parent, None, (0..count as u64).map(element).collect()).unwrap()
        }
    };
    let digests = items.unwrap_or(&[0]).iter().flat_map(|it| u64::from(*it).to_be_bytes());
    let attempt = (parent, rig.machine.job(parent).unwrap().fence().unwrap());
    let call = CallCommand {
        wait: WaitRequest::new(attempt, name, TIMEOUT_MS, 1),
        child,
        count: items.map(|it| u32::try_from(it.len()).unwrap()),
        digests: digests.collect(),
        is_one_digest: false,
        postponed_bytes: None,
    };
    let Outcome::Called(_, result) = rig.apply(Command::Call(jobs, call.into())) else { panic!() };
    if result.as_ref().is_ok_and(|it| it.state == SignalState::Open) {
        confirm_stop(rig, parent);
    }
    result.map(|signal| *signal)
}

fn call(rig: &mut Rig, parent: JobId) -> Signal {
    try_call(rig, parent, "one", None).unwrap()
}

fn call_child(rig: &mut Rig, parent: JobId) -> JobId {
    call(rig, parent).child.unwrap()
}

fn call_all(rig: &mut Rig, parent: JobId, count: u16) -> Signal {
    try_call(rig, parent, "all", Some(&Vec::from_iter(0..count))).unwrap()
}

fn call_elements(rig: &mut Rig, parent: JobId, count: u16) -> Vec<JobId> {
    let array = call_all(rig, parent, count).child.unwrap();
    (0..count).map(|at| element_id(array, at.into())).collect()
}

fn results(rig: &Rig, name: &str) -> Vec<Bytes> {
    let page = rig.machine.read_call_page(rig.job(1), name, 0).unwrap();
    page[0].results.iter().map(|it| it.result.clone()).collect()
}

fn advice(rig: &Rig, job: JobId) -> String {
    rig.machine.ended_call_advice(rig.machine.job(job).unwrap()).unwrap()
}

fn limit(rig: &mut Rig, limits: Limits) {
    rig.apply(Command::SetLimits(limits));
    rig.apply_due_work();
}

#[test]
fn replay_returns_each_result_for_its_own_input() {
    let mut rig = cluster(Level::CALLS);
    let array = try_call(&mut rig, root(), "all", Some(&[7, 8, 7, 9])).unwrap().child.unwrap();
    for (at, output) in (0..).zip(["first 7", "8", "second 7", "9"]) {
        complete(&mut rig, element_id(array, at), output);
    }
    for (items, expected) in [
        ([9, 7, 7, 8], ["9", "first 7", "second 7", "8"]),
        ([7, 9, 8, 7], ["first 7", "9", "8", "second 7"]),
    ] {
        assert_eq!(try_call(&mut rig, root(), "all", Some(&items)).unwrap().child, Some(array));
        assert_eq!(results(&rig, "all"), expected);
    }
    assert_eq!(rig.machine.counts().completed, 5);
}

#[test]
fn replay_with_other_children_names_the_first_that_differs() {
    let mut rig = cluster(Level::CALLS);
    call_elements(&mut rig, root(), 3).into_iter().for_each(|it| complete(&mut rig, it, ""));
    for (items, expected) in [
        (Some(&[2, 2, 5][..]), "the child at index 1 of"),
        (Some(&[0, 1]), "a list of 3, and now has a list of 2"),
        (Some(&[]), "now has a list of 0"),
        (None, "now has one child"),
    ] {
        let result = try_call(&mut rig, root(), "all", items);
        assert!(
            matches!(&result, Err(SignalError::Conflict(it)) if it.contains(expected)),
            "{result:?}"
        );
    }
    assert_eq!(call_all(&mut rig, root(), 3).child_status, Some(ChildStatus::Completed));
}

#[test]
fn empty_list_is_received_at_once_and_stays_empty() {
    let mut rig = cluster(Level::CALLS);
    assert_eq!(call_all(&mut rig, root(), 0).child_status, Some(ChildStatus::Completed));
    assert!(results(&rig, "all").is_empty());
    assert!(matches!(try_call(&mut rig, root(), "all", Some(&[1])), Err(SignalError::Conflict(_))));
}

#[test]
fn call_adopts_the_child_in_its_step_but_no_other_job() {
    for (saved, is_adopted) in [(2, true), (3, false)] {
        let mut rig = cluster(Level::CALLS);
        assert!(start(&mut rig, root()));
        rig.submit_all([child_of(root(), id(2)), command(3)]);
        let step = CheckpointWrite::new(rig.attempt(1), Operation::SaveStep, "one");
        let value = SavedCall::to_step(id(saved), None);
        rig.apply(Command::WriteCheckpoints(vec![CheckpointWrite { value, ..step }]));
        assert_eq!(call_child(&mut rig, root()) == id(saved), is_adopted);
    }
}

#[test]
fn attempt_reads_no_result_of_a_job_that_is_not_its_child() {
    let mut rig = cluster(Level::CALLS);
    rig.submit(command(2));
    complete(&mut rig, id(2), "secret");
    assert!(start(&mut rig, root()));
    let wait = WaitRequest::new(rig.attempt(1), "other", TIMEOUT_MS, 1);
    rig.apply(Command::Wait(wait.into(), Some(id(2))));
    assert_eq!(results(&rig, "other"), [""]);
}

#[test]
fn page_continues_with_later_calls() {
    let mut rig = cluster(Level::CALLS);
    call_elements(&mut rig, root(), 3).into_iter().for_each(|it| complete(&mut rig, it, "x"));
    call_all(&mut rig, root(), 3);
    let child = call_child(&mut rig, root());
    assert!(rig.machine.read_call_page(rig.job(1), "one", 0).is_err());
    fail(&mut rig, child);
    call(&mut rig, root());
    let page = rig.machine.read_call_page(rig.job(1), "all", 2).unwrap();
    let outline =
        page.iter().map(|it| (it.from, it.results.len(), it.digests.len() / DIGEST_BYTES));
    assert_eq!(Vec::from_iter(outline), [(2, 1, 3), (0, 1, 1)]);
    assert_eq!(page[1].results[0].error.as_deref(), Some("boom"));
}

#[test]
fn cancelled_job_stops_only_after_its_descendants() {
    let mut rig = Rig::with_round_trips(Level::CALLS).with_worker(4);
    let unique = Options { unique: UniqueKey::new("key").ok(), ..Options::default() };
    let after = Options { after: JobIds::ordered([root()]), ..Options::default() };
    rig.submit_all([command_with(1, unique.clone()), command_with(2, after)]);
    let middle = call_elements(&mut rig, root(), 2);
    let leaf = call_child(&mut rig, middle[0]);
    assert!(start(&mut rig, leaf));
    cancel(&mut rig, root());
    assert_eq!([middle[0], middle[1], leaf].map(|it| status(&rig, it)), [Status::Cancelled; 3]);
    assert!(rig.events.iter().any(|it| matches!(it, Event::Withdrawn { job, .. } if *job == leaf)));
    assert_eq!(rig.submit(command_with(3, unique)), SubmitOutcome::Created);
    assert!(!start(&mut rig, id(3)) && rig.status(2) == Status::Pending);
    assert!(rig.reason(3, "children_stopping").contains(&root().to_string()));
    confirm_stop(&mut rig, leaf);
    rig.apply_due_work();
    assert!(start(&mut rig, id(3)) && rig.status(2).is_final());
}

#[test]
fn timeout_arrives_after_the_child_has_stopped_unless_it_completes_undisturbed() {
    for (is_array, is_undisturbed) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut rig = cluster(Level::CALLS);
        let ask = |rig: &mut Rig| try_call(rig, root(), "all", is_array.then_some(&[1])).unwrap();
        let child = ask(&mut rig).child.unwrap();
        let child = if is_array { element_id(child, 0) } else { child };
        assert!(start(&mut rig, child));
        rig.advance_clock(TIMEOUT_MS);
        assert!(status(&rig, child) == Status::Cancelled && !start(&mut rig, root()));
        let verdict = Verdict { output: "paid".into(), ..verdict(true) };
        report(&mut rig, child, verdict, NextStep::Usual, is_undisturbed);
        rig.apply_due_work();
        let state = ask(&mut rig).state;
        assert_eq!(
            state,
            if is_undisturbed { SignalState::Received } else { SignalState::TimedOut }
        );
        assert!(!is_undisturbed || results(&rig, "all") == ["paid"]);
    }
}

#[test]
fn undisturbed_child_does_not_run_again_after_a_quick_retry() {
    let mut rig = cluster(Level::CALLS);
    let child = call_elements(&mut rig, root(), 1)[0];
    assert!(start(&mut rig, child));
    cancel(&mut rig, root());
    retry(&mut rig, root());
    report(&mut rig, child, verdict(true), NextStep::Usual, true);
    assert_eq!(call_all(&mut rig, root(), 1).child_status, Some(ChildStatus::Completed));
}

#[test]
fn child_that_failed_in_time_is_no_timeout() {
    let mut rig = cluster(Level::CALLS);
    let child = call_child(&mut rig, root());
    fail(&mut rig, child);
    rig.advance_clock(2 * TIMEOUT_MS);
    assert_eq!(retry(&mut rig, child), RetryOutcome::CallEnded(Some(child)));
    assert_eq!(call(&mut rig, root()).child_status, Some(ChildStatus::Failed));
}

#[test]
fn deadline_cancels_the_child_of_a_parent_that_is_not_waiting() {
    for is_running in [false, true] {
        let mut rig = cluster(Level::CALLS);
        let child = call_child(&mut rig, root());
        rig.apply(Command::RunNow(vec![root()]));
        assert!(start(&mut rig, child) && (!is_running || start(&mut rig, root())));
        rig.advance_clock(TIMEOUT_MS);
        assert_eq!(status(&rig, child), Status::Cancelled);
        confirm_stop(&mut rig, child);
        assert_eq!(call(&mut rig, root()).state, SignalState::TimedOut);
    }
}

#[test]
fn purged_child_still_holds_the_key_of_its_parent() {
    let mut rig = Rig::with_round_trips(Level::CALLS).with_worker(4);
    let unique = Options { unique: UniqueKey::new("key").ok(), ..Options::default() };
    rig.submit(command_with(1, unique.clone()));
    let job = call_child(&mut rig, root());
    assert!(start(&mut rig, job));
    let fence = rig.machine.job(job).unwrap().fence().unwrap();
    cancel(&mut rig, root());
    rig.apply(Command::PurgeJob(vec![root(), job]));
    rig.submit(command_with(2, unique));
    assert!(!start(&mut rig, id(2)));
    rig.report(StatusUpdate { job, fence, verdict: verdict(false) });
    assert!(start(&mut rig, id(2)));
}

#[test]
fn callback_waits_for_the_children_of_a_cancelled_array() {
    let mut rig = Rig::with_round_trips(Level::CALLS).with_worker(4);
    let (hold, element) = (Options { hold: true, ..Options::default() }, element_id(id(2), 0));
    let setup = Setup { array_size: Some(1), ..Setup::default() }.shared();
    rig.submit_all([
        command_with(1, Options { after_failed: Some(AfterFailed::Run), ..hold.clone() }),
        command_with(2, Options { batch: Some(root()), setup, ..hold }),
        NewJob {
            id: element,
            ..command_with(0, Options { batch: Some(id(2)), ..Options::default() })
        },
    ]);
    rig.apply(Command::CloseBatch(root()));
    let child = call_child(&mut rig, element);
    assert!(start(&mut rig, child));
    rig.apply(Command::CancelJob(vec![element, id(2)]));
    assert!(!start(&mut rig, root()));
    confirm_stop(&mut rig, child);
    rig.apply_due_work();
    assert!(start(&mut rig, root()));
}

#[test]
fn retry_of_the_root_runs_only_the_unsuccessful_leaves_again() {
    let mut rig = cluster(Level::CALLS);
    let middle = call_child(&mut rig, root());
    let leaves = call_elements(&mut rig, middle, 3);
    complete(&mut rig, leaves[0], "");
    fail(&mut rig, leaves[1]);
    cancel(&mut rig, leaves[2]);
    call_all(&mut rig, middle, 3);
    fail(&mut rig, middle);
    assert_eq!(call(&mut rig, root()).child_error, Some(format!("job {}: boom", leaves[1])));
    fail(&mut rig, root());
    assert_eq!(retry(&mut rig, leaves[1]), RetryOutcome::CallEnded(Some(leaves[1])));
    assert!(advice(&rig, leaves[1]).ends_with(&format!("`raftq dead retry {}`", root())));
    assert_eq!(retry(&mut rig, root()), RetryOutcome::Retried);
    let statuses = Vec::from_iter(leaves.iter().map(|it| status(&rig, *it)));
    assert_eq!(statuses, [Status::Completed, Status::Pending, Status::Pending]);
    leaves[1..].iter().for_each(|it| complete(&mut rig, *it, ""));
    assert_eq!(call_all(&mut rig, middle, 3).child_status, Some(ChildStatus::Completed));
}

#[test]
fn handled_call_runs_again_only_after_a_redo() {
    let mut rig = cluster(Level::CALLS);
    let card = call_child(&mut rig, root());
    fail(&mut rig, card);
    call(&mut rig, root());
    assert!(advice(&rig, card).contains("is going on without it"));
    let step = CheckpointWrite::new(rig.attempt(1), Operation::SaveStep, "invoice");
    rig.apply(Command::WriteCheckpoints(vec![step]));
    for (redoes, expected) in [(false, Status::Failed), (true, Status::Pending)] {
        fail(&mut rig, root());
        assert!(advice(&rig, card).ends_with(&format!("retry {} --redo one`", root())));
        rig.apply(Command::RedoJobs(vec![root()], "one".into(), (!redoes).into()));
        retry(&mut rig, root());
        assert_eq!(status(&rig, card), expected);
    }
}

#[test]
fn call_whose_reader_was_lost_reopens_once_an_attempt_stops_at_it() {
    type Replay = fn(&mut Rig, JobId) -> String;
    let replays: [(Replay, Status); 4] = [
        (|_, child| format!("child {child} failed"), Status::Pending),
        (|rig, _| call(rig, root()).name, Status::Pending),
        (|_, _| "an error before the call".into(), Status::Failed),
        (
            |rig, child| {
                let write = FailureWrite::new(rig.attempt(1), FailureOperation::GoOn, "invoice");
                rig.apply(Command::WriteFailure(write.into()));
                format!("no invoice after child {child} failed")
            },
            Status::Failed,
        ),
    ];
    for (replay, expected) in replays {
        let mut rig = cluster(Level::CALLS);
        let child = call_child(&mut rig, root());
        fail(&mut rig, child);
        call(&mut rig, root());
        rig.fail(1, NextStep::Interrupted);
        assert!(start(&mut rig, root()));
        let error = Some(replay(&mut rig, child));
        report(&mut rig, root(), Verdict { error, ..verdict(false) }, NextStep::Final, false);
        retry(&mut rig, root());
        assert_eq!(status(&rig, child), expected);
    }
}

#[test]
fn restart_calls_new_children() {
    let mut rig = cluster(Level::CALLS);
    let old = call_child(&mut rig, root());
    cancel(&mut rig, root());
    let outcomes = vec![RetryOutcome::CallEnded(Some(old)), RetryOutcome::Retried];
    assert_eq!(
        rig.apply(Command::RetryJob(vec![old, root()], RetryMode::RESTART)),
        Outcome::Retried(outcomes)
    );
    assert_ne!(call_child(&mut rig, root()), old);
    assert_eq!(status(&rig, old), Status::Cancelled);
}

#[test]
fn large_cascade_takes_several_entries_and_blocks_its_parent() {
    let mut rig = cluster(Level::CALLS);
    let leaves = call_elements(&mut rig, root(), 600);
    cancel(&mut rig, root());
    assert!(rig.machine.counts().cancelled < 300);
    assert!(!start(&mut rig, leaves[599]));
    rig.apply_due_work();
    assert_eq!(rig.machine.counts().pending, 0);
    retry(&mut rig, root());
    assert!(!start(&mut rig, root()));
    rig.apply_due_work();
    assert_eq!(rig.machine.counts().cancelled, 0);
    assert!(start(&mut rig, root()));
}

#[test]
fn cancel_during_a_retry_leaves_no_array_waiting() {
    let mut rig = cluster(Level::CALLS).unchecked();
    let leaves = call_elements(&mut rig, root(), 1000);
    cancel(&mut rig, root());
    rig.apply_due_work();
    retry(&mut rig, root());
    cancel(&mut rig, root());
    rig.apply_due_work();
    assert!(rig.machine.cascades().is_empty() && status(&rig, leaves[0]) == Status::Cancelled);
    assert_eq!(rig.machine.counts().pending, 0);
}

#[test]
fn element_of_a_purged_child_never_runs_again() {
    let mut rig = cluster(Level::CALLS);
    let array = call_all(&mut rig, root(), 2).child.unwrap();
    let failed = element_id(array, 0);
    fail(&mut rig, failed);
    cancel(&mut rig, root());
    assert_eq!(
        rig.apply(Command::PurgeJob(vec![array])),
        Outcome::Purged(vec![PurgeOutcome::Purged])
    );
    retry(&mut rig, root());
    assert_eq!(retry(&mut rig, failed), RetryOutcome::CallEnded(Some(failed)));
}

#[test]
fn unfinished_parent_keeps_its_children_beyond_the_budget() {
    let mut rig = cluster(Level::CALLS);
    let leaves = call_elements(&mut rig, root(), 2);
    leaves.iter().for_each(|it| complete(&mut rig, *it, "kept"));
    limit(&mut rig, Limits { finished_count_max: 0, resident_bytes_max: 1, ..Limits::default() });
    let refused = Outcome::Purged(vec![PurgeOutcome::Open(Status::Completed)]);
    assert_eq!(rig.apply(Command::PurgeJob(vec![leaves[0]])), refused);
    call_all(&mut rig, root(), 2);
    assert_eq!(results(&rig, "all"), ["kept"; 2]);
    complete(&mut rig, root(), "");
    rig.apply_due_work();
    assert_eq!(rig.machine.counts().completed, 0);
}

#[test]
fn failed_root_keeps_the_children_of_its_cancelled_child() {
    let mut rig = cluster(Level::CALLS);
    limit(&mut rig, Limits { finished_count_max: 0, ..Limits::default() });
    let middle = call_child(&mut rig, root());
    let leaves = call_elements(&mut rig, middle, 2);
    complete(&mut rig, leaves[0], "");
    rig.advance_clock(TIMEOUT_MS);
    rig.apply_due_work();
    call(&mut rig, root());
    fail(&mut rig, root());
    rig.apply_due_work();
    retry(&mut rig, root());
    assert_eq!([0, 1].map(|at| status(&rig, leaves[at])), [Status::Completed, Status::Pending]);
}

#[test]
fn drain_admits_only_children() {
    let mut rig = cluster(Level::CALLS);
    rig.apply(Command::ChangeQueue(command(0).queue, QueueChange::Drain));
    assert_eq!(rig.submit(command(2)), SubmitOutcome::Draining);
    assert!(!call_all(&mut rig, root(), 2).awaits_room);
}

#[test]
fn call_without_room_times_out_without_children() {
    let mut rig = cluster(Level::CALLS);
    let resident_bytes_max = rig.machine.resident_bytes() + 10_000;
    limit(&mut rig, Limits { resident_bytes_max, ..Limits::default() });
    assert!(call_all(&mut rig, root(), 100).awaits_room);
    rig.advance_clock(10_000);
    assert!(!start(&mut rig, root()), "an attempt would find no room");
    rig.advance_clock(TIMEOUT_MS);
    limit(&mut rig, Limits::default());
    let timeout = call_all(&mut rig, root(), 100);
    assert_eq!((timeout.state, rig.machine.counts().pending), (SignalState::TimedOut, 0));
    assert!(timeout.child_error.unwrap().contains("--resident-max"));
    fail(&mut rig, root());
    retry(&mut rig, root());
    assert!(!call_all(&mut rig, root(), 100).awaits_room);
}

#[test]
fn parents_that_hold_earlier_results_all_finish_in_a_full_cluster() {
    let mut rig = Rig::at_level(Level::CALLS).with_worker(2000).unchecked();
    limit(&mut rig, Limits { resident_bytes_max: 1 << 20, id_kept_ms: 0, ..Limits::default() });
    rig.submit_commands(1..=40);
    let (items, mut polls) = (Vec::from_iter(0..40), 0);
    for _ in 0..550 {
        for parent in (1..=40).map(id) {
            if rig.machine.job(parent).is_none() || !start(&mut rig, parent) {
                continue;
            }
            let mut each = ["first", "second"].into_iter();
            let open = each.find_map(|name| {
                let wait = try_call(&mut rig, parent, name, Some(&items)).unwrap();
                assert_ne!(wait.state, SignalState::TimedOut);
                (wait.state == SignalState::Open).then_some(wait)
            });
            match open {
                None => complete(&mut rig, parent, ""),
                Some(wait) => polls += u32::from(wait.awaits_room),
            }
        }
        let children = rig.scheduled_jobs().into_iter().filter(|it| *it > id(40));
        children.for_each(|it| complete(&mut rig, it, ""));
        rig.advance_clock(100);
        // A finished job is larger than it was at its admission.
        assert!(rig.machine.resident_bytes() < 2 << 20);
    }
    assert!(polls > 0 && rig.machine.counts().pending == 0, "{polls}, {:?}", rig.machine.counts());
}

#[test]
fn child_that_was_abandoned_below_the_level_is_cancelled_at_its_start() {
    let mut rig = cluster(Level::CHILDREN);
    assert!(start(&mut rig, root()));
    rig.submit(child_of(root(), id(2)));
    cancel(&mut rig, root());
    confirm_stop(&mut rig, root());
    rig.raise_level(Level::CALLS);
    assert!(rig.status(2) == Status::Pending && !start(&mut rig, id(2)));
    retry(&mut rig, root());
    assert!(start(&mut rig, id(2)));
    rig.submit(command(3));
    let queues = |number| rig.machine.queues_of_submitter(rig.job(number)).len();
    assert_eq!((queues(1), queues(3)), (1, 0));
}

#[test]
fn waiting_parent_shows_the_progress_of_its_children() {
    let mut rig = cluster(Level::CALLS);
    let leaves = call_elements(&mut rig, root(), 4);
    complete(&mut rig, leaves[0], "");
    assert_eq!(rig.view(1).progress.map(|it| it.percent), Some(25));
}

/// Takes one random action on a job, as a worker or an operator would.
fn act(rig: &mut Rig, rng: &mut fastrand::Rng, job: JobId, is_calm: bool) {
    let stored = rig.machine.job(job).unwrap();
    let (depth, count) = (rig.machine.ancestors_of(stored).count(), u16::from(job.0[15] % 3));
    match if is_calm { 9 } else { rng.u32(0..14) } {
        0 => cancel(rig, job),
        1 | 2 => _ = rig.apply(Command::retrying(vec![job])),
        3 if rng.bool() => _ = rig.apply(Command::RetryJob(vec![job], RetryMode::RESTART)),
        3 => _ = rig.apply(Command::PurgeJob(vec![job])),
        4 if rng.u32(0..4) == 0 => rig.advance_clock(TIMEOUT_MS / 2),
        _ if rig.machine.stopping_attempts().get(job).is_some() => {
            report(rig, job, verdict(true), NextStep::Usual, rng.bool());
        }
        _ if stored.status != Status::Running => _ = start(rig, job),
        5 => fail(rig, job),
        _ if depth >= 2 => complete(rig, job, ""),
        _ => {
            let wait = if count == 0 { call(rig, job) } else { call_all(rig, job, count) };
            match wait.child_status {
                _ if wait.state == SignalState::Open => {}
                Some(ChildStatus::Completed) => complete(rig, job, ""),
                _ => fail(rig, job),
            }
        }
    }
}

#[test]
fn random_trees_start_children_only_under_open_calls_and_come_to_an_end() {
    for seed in 0..20 {
        let mut rig = Rig::at_level(Level::CALLS).with_worker(100).unchecked();
        let (mut rng, mut completions) = (fastrand::Rng::with_seed(seed), BTreeSet::new());
        rig.submit_commands(1..=3);
        for step in 0..2000 {
            if step % 50 == 0 {
                rig.machine.assert_consistent();
                rig.restore();
            }
            let jobs = rig.machine.jobs.values().filter(|it| step < 300 || !it.status.is_final());
            let stopping = rig.machine.stopping_attempts().iter().map(|it| it.job);
            let jobs = Vec::from_iter(jobs.map(|it| it.id).chain(stopping));
            let Some(job) = rng.choice(jobs).filter(|it| rig.machine.job(*it).is_some()) else {
                rig.advance_clock(1000);
                let overdue = rig.machine.stopping_attempts().iter().map(|it| (it.job, it.fence));
                rig.apply(Command::ExpireAttempts(overdue.collect()));
                continue;
            };
            act(&mut rig, &mut rng, job, step >= 300);
            for event in &rig.events {
                if let Event::Assigned { job, .. } = event {
                    let parent = rig.machine.caller_of(rig.machine.job(*job).unwrap());
                    assert!(parent.is_none_or(|it| !it.status.is_final()), "seed {seed}");
                    assert!(!completions.contains(job), "seed {seed}: {job} ran again");
                }
            }
            let completed = rig.machine.jobs.values().filter(|it| it.status == Status::Completed);
            completions.extend(completed.map(|it| it.id));
            if step >= 300 && rig.machine.counts().pending + rig.machine.counts().running == 0 {
                break;
            }
            if step % 100 == 99 {
                rig.advance_clock(TIMEOUT_MS);
            }
        }
        let counts = rig.machine.counts();
        assert_eq!(counts.pending + counts.running, 0, "seed {seed}");
    }
}
