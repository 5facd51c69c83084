//! Children that a job submits itself, at level 13: links, waits, retention, repairs and rights.

use crate::jobs::access::{By, KeyChange, NewToken, Role};
use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::checkpoints::Operation;
use crate::jobs::command::{Command, Limits, Outcome, Pair, RetryOutcome, SubmitOutcome, Untied};
use crate::jobs::dependencies::JobIds;
use crate::jobs::dependencies::array::element_id;
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::job::children::ChildStatus::{Cancelled, Completed, Failed, Purged};
use crate::jobs::job::children::{CHILDREN_MAX, ChildStatus, child_array};
use crate::jobs::job::signals::SignalError::Conflict;
use crate::jobs::job::signals::{Signal, SignalError, SignalState, WaitRequest};
use crate::jobs::job::{NewJob, Status, StatusUpdate};
use crate::jobs::next_step::NextStep;
use crate::jobs::options::{Options, Setup};
use crate::queue::step_counter;
use crate::queue::tests::builders::{command, command_with, id, pair, payload, verdict};
use crate::queue::tests::jobs::signals::{
    self, TIMEOUT_MS, assert_fails, is_written, request, send, try_wait,
};
use crate::queue::tests::rig::Rig;
use crate::queue::tests::tokens::token;
use crate::types::{GroupName, JobId, Level, UniqueKey};

const PARENT: u64 = 1;
const CHILD: u64 = 2;
const CALL: &str = "label";

type Change = fn(&mut Rig);

fn child_options(parent: u64) -> Options {
    let setup = Setup { parent: Some(id(parent)), ..Setup::default() }.shared();
    Options { setup, ..Options::default() }
}

fn running_parent(options: Options) -> Rig {
    let mut rig = signals::running(options);
    rig.raise_level(Level::CHILDREN);
    rig
}

/// Returns a running parent that has submitted its child.
fn parent_with_child() -> Rig {
    let mut rig = running_parent(Options::default());
    assert_eq!(rig.submit(command_with(CHILD, child_options(PARENT))), SubmitOutcome::Created);
    rig
}

/// Starts an attempt if none is running, and leaves it running.
fn try_call(rig: &mut Rig, name: &str, child: JobId) -> Result<Signal, SignalError> {
    assert!(rig.status(PARENT) == Status::Running || rig.try_assign(PARENT));
    let command = Command::Wait(Box::new(request(rig, name)), Some(child));
    let Outcome::WaitState(result) = rig.apply(command) else { panic!("not a wait's outcome") };
    result.map(|signal| *signal)
}

fn suspend(rig: &mut Rig) {
    assert_eq!(try_call(rig, CALL, id(CHILD)).unwrap().state, SignalState::Open);
    rig.fail(PARENT, NextStep::Usual);
    assert!(rig.job(PARENT).is_held());
}

fn outcome(rig: &mut Rig) -> Option<ChildStatus> {
    let signal = try_call(rig, CALL, id(CHILD)).unwrap();
    assert_ne!(signal.state, SignalState::Open);
    signal.child_status
}

/// Returns a running parent that has read the failure of its child.
fn parent_with_failed_child() -> Rig {
    let mut rig = parent_with_child();
    suspend(&mut rig);
    rig.run(CHILD, false);
    assert_eq!(outcome(&mut rig), Some(Failed));
    rig
}

fn keep_no_finished_jobs(rig: &mut Rig) {
    rig.apply(Command::SetLimits(Limits {
        finished_count_max: 0,
        id_kept_ms: 0,
        ..Limits::default()
    }));
    rig.apply_due_work();
}

fn elements(count: u64, options: &Options) -> Vec<NewJob> {
    let options = Options::shared(Options { batch: Some(id(CHILD)), ..options.clone() });
    let element =
        |at| NewJob { id: element_id(id(CHILD), at), options: options.clone(), ..command(0) };
    (0..count).map(element).collect()
}

fn submit_array(rig: &mut Rig, elements: Vec<NewJob>) -> Result<(), SubmitOutcome> {
    let jobs = child_array(id(CHILD), id(PARENT), None, elements).unwrap();
    let Outcome::SubmittedAtomic(result) = rig.apply(Command::SubmitAtomic(jobs, None)) else {
        panic!()
    };
    result.map(drop).map_err(|it| it.outcome)
}

fn run_element(rig: &mut Rig, at: u64, completed: bool) {
    let job = element_id(id(CHILD), at);
    let pairs = rig.schedule().into_iter().filter(|pair| pair.job == job).collect();
    assert_eq!(rig.assign(pairs), 1);
    let fence = rig.machine.job(job).unwrap().fence().unwrap();
    rig.report(StatusUpdate { job, fence, verdict: verdict(completed) });
}

#[test]
fn parent_wakes_however_and_whenever_its_child_ends() {
    let ends: [(Change, ChildStatus); 3] = [
        (|rig| rig.run(CHILD, true), Completed),
        (|rig| rig.run(CHILD, false), Failed),
        (|rig| _ = rig.cancel(CHILD), Cancelled),
    ];
    for ((end, expected), moment) in ends.into_iter().flat_map(|it| [(it, 0), (it, 1), (it, 2)]) {
        let mut rig = parent_with_child();
        match moment {
            0 => end(&mut rig),
            1 => {
                assert_eq!(try_call(&mut rig, CALL, id(CHILD)).unwrap().state, SignalState::Open);
                end(&mut rig);
                rig.fail(PARENT, NextStep::Usual);
            }
            _ => {
                suspend(&mut rig);
                assert_eq!(rig.machine.wait_counts(None).parents, 1);
                end(&mut rig);
            }
        }
        assert_eq!(rig.machine.wait_counts(None).parents, 0);
        assert_eq!(outcome(&mut rig), Some(expected));
    }
}

#[test]
fn parent_waits_until_a_cancelled_child_has_stopped_or_is_purged() {
    for is_purged in [false, true] {
        let mut rig = parent_with_child();
        suspend(&mut rig);
        assert!(rig.try_assign(CHILD));
        rig.cancel(CHILD);
        assert!(rig.job(PARENT).is_held());
        if is_purged {
            rig.apply(Command::PurgeJob(vec![id(CHILD)]));
        } else {
            rig.finish(CHILD, false);
        }
        assert_eq!(outcome(&mut rig), Some(if is_purged { Purged } else { Cancelled }));
    }
}

#[test]
fn only_the_awaited_child_wakes_the_parent() {
    let mut rig = parent_with_child();
    rig.submit(command_with(3, child_options(PARENT)));
    suspend(&mut rig);
    rig.run(3, true);
    assert_eq!(send(&mut rig, CALL, "done"), Ok(false));
    assert!(rig.job(PARENT).is_held());
    rig.apply(Command::RunNow(vec![id(PARENT)]));
    suspend(&mut rig);
}

#[test]
fn wait_accepts_only_an_own_child_and_cannot_change() {
    let mut rig = parent_with_child();
    rig.submit(command(3));
    rig.run(3, false);
    let foreign = try_call(&mut rig, "other", id(3)).unwrap();
    assert_eq!((foreign.child_status, foreign.child_error), (Some(Purged), None));
    assert_fails(try_call(&mut rig, "other", id(CHILD)), Conflict);
    let plain = request(&rig, "other");
    assert_fails(try_wait(&mut rig, plain), Conflict);
}

#[test]
fn job_that_reuses_a_parents_id_inherits_no_child() {
    let mut rig = parent_with_child();
    rig.finish(PARENT, true);
    keep_no_finished_jobs(&mut rig);
    rig.apply_after(1000, Command::Tick);
    assert_eq!(rig.submit(command(PARENT)), SubmitOutcome::Created);
    assert_eq!(outcome(&mut rig), Some(Purged));
    assert!(!rig.machine.is_in_workflow(rig.job(CHILD)));
}

#[test]
fn child_that_is_retried_before_it_is_read_keeps_the_deadline() {
    let mut rig = parent_with_child();
    suspend(&mut rig);
    let deadline = rig.job(PARENT).held_ms();
    rig.run(CHILD, false);
    rig.retry(CHILD);
    suspend(&mut rig);
    assert_eq!(rig.job(PARENT).held_ms(), deadline);
}

#[test]
fn woken_parent_has_all_its_retries() {
    let mut rig = running_parent(Options { retries: 1, backoff_ms: 0, ..Options::default() });
    rig.fail(PARENT, NextStep::Usual);
    rig.submit(command_with(CHILD, child_options(PARENT)));
    suspend(&mut rig);
    rig.run(CHILD, true);
    assert!(rig.try_assign(PARENT));
    assert_eq!(rig.job(PARENT).attempts_used(), 1);
}

#[test]
fn retry_after_a_timeout_keeps_the_record_and_gets_a_new_deadline() {
    let mut rig = parent_with_child();
    suspend(&mut rig);
    rig.apply_after(TIMEOUT_MS, Command::Tick);
    assert_eq!(outcome(&mut rig), None);
    rig.fail(PARENT, NextStep::Final);
    assert!(rig.error(PARENT).contains(&format!("child {} did not finish", id(CHILD))));
    assert_eq!(rig.retry(PARENT), RetryOutcome::Retried);
    let listed = rig.machine.signals_of(rig.job(PARENT)).pop().unwrap();
    assert_eq!(
        (listed.state, listed.child, listed.until_ms),
        (SignalState::Open, Some(id(CHILD)), None)
    );
    suspend(&mut rig);
    rig.run(CHILD, true);
    assert_eq!(outcome(&mut rig), Some(Completed));
}

#[test]
fn repaired_child_changes_the_outcome_only_after_a_plain_retry() {
    for (saves, keeps, expected) in
        [(false, false, Completed), (false, true, Failed), (true, false, Failed)]
    {
        let mut rig = parent_with_failed_child();
        assert!(!saves || is_written(&mut rig, Operation::SaveStep));
        rig.finish(PARENT, false);
        assert_eq!(
            rig.error(PARENT).contains(&rig.error(CHILD))
                && rig.error(PARENT).contains(&id(CHILD).to_string()),
            !saves
        );
        rig.retry(CHILD);
        rig.run(CHILD, true);
        let ids = vec![id(PARENT)];
        rig.apply(if keeps {
            Command::RetryJob(
                ids,
                RetryMode { keeps: KeptProgress::StepsAndWaits, ignores_after: false },
            )
        } else {
            Command::retrying(ids)
        });
        assert_eq!(outcome(&mut rig), Some(expected));
    }
}

#[test]
fn retention_keeps_children_until_their_parent_completes_or_is_cancelled() {
    let ends: [(Change, bool); 3] = [
        (|rig| rig.finish(PARENT, false), true),
        (|rig| rig.finish(PARENT, true), false),
        (|rig| _ = rig.cancel(PARENT), false),
    ];
    for (end, is_kept) in ends {
        let mut rig = running_parent(Options::default());
        keep_no_finished_jobs(&mut rig);
        submit_array(&mut rig, elements(2, Options::NONE)).unwrap();
        (0..2).for_each(|at| run_element(&mut rig, at, true));
        rig.apply_after(TIMEOUT_MS, Command::Tick);
        let stored = |rig: &Rig| {
            [id(CHILD), element_id(id(CHILD), 1)].map(|id| rig.machine.job(id).is_some())
        };
        assert_eq!(stored(&rig), [true; 2]);
        end(&mut rig);
        rig.apply_due_work();
        assert_eq!(stored(&rig), [is_kept; 2]);
    }
}

#[test]
fn array_fails_once_all_elements_have_finished_and_names_the_first_failure() {
    let mut rig = running_parent(Options::default());
    submit_array(&mut rig, elements(3, Options::NONE)).unwrap();
    suspend(&mut rig);
    run_element(&mut rig, 0, true);
    run_element(&mut rig, 1, false);
    assert!(rig.job(PARENT).is_held());
    run_element(&mut rig, 2, false);
    let signal = try_call(&mut rig, CALL, id(CHILD)).unwrap();
    assert_eq!(signal.child_status, Some(Failed));
    assert!(signal.child_error.unwrap().contains(&element_id(id(CHILD), 1).to_string()));
}

/// Returns the most steps that finishing one child takes. The last one also wakes the parent.
fn steps_to_finish_a_child(children: u64, other_parents: u64) -> u64 {
    let mut rig = running_parent(Options::default()).unchecked();
    submit_array(&mut rig, elements(children, Options::NONE)).unwrap();
    suspend(&mut rig);
    for parent in (0..other_parents).map(|at| 10_000 + 2 * at) {
        rig.submit(command(parent));
        assert!(rig.try_assign(parent));
        rig.submit(command_with(parent + 1, child_options(parent)));
        let wait = WaitRequest::new(rig.attempt(parent), CALL, TIMEOUT_MS, 1);
        rig.apply(Command::Wait(Box::new(wait), Some(id(parent + 1))));
        rig.fail(parent, NextStep::Usual);
        assert!(rig.job(parent).is_held());
    }
    let each = (0..children).map(|at| element_id(id(CHILD), at)).map(|job| {
        assert_eq!(rig.assign(vec![Pair { job, ..pair(0, "w", rig.incarnation("w").0) }]), 1);
        let fence = rig.machine.job(job).unwrap().fence().unwrap();
        let before = step_counter::total_steps();
        rig.report(StatusUpdate { job, fence, verdict: verdict(true) });
        step_counter::total_steps() - before
    });
    let most = each.max().unwrap();
    assert_eq!(outcome(&mut rig), Some(Completed));
    most
}

#[test]
fn cost_of_finishing_a_child_is_independent_of_siblings_and_other_parents() {
    let (few, many) = (steps_to_finish_a_child(10, 2), steps_to_finish_a_child(1000, 500));
    assert!(few > 0 && many <= few + few / 4, "{few} steps among few jobs, {many} among many");
}

#[test]
fn restart_of_a_workflow_runs_no_old_descendant() {
    let mut rig = parent_with_child();
    rig.submit(command_with(3, child_options(CHILD)));
    [3, CHILD].into_iter().for_each(|number| rig.run(number, false));
    assert_eq!(outcome(&mut rig), Some(Failed));
    rig.finish(PARENT, false);
    let refused = RetryOutcome::Refused(Status::Failed);
    assert_eq!(
        rig.apply(Command::RetryJob(vec![id(3), id(CHILD), id(PARENT)], RetryMode::RESTART)),
        Outcome::PartlyRestarted(vec![refused, refused, RetryOutcome::Retried])
    );
    assert_eq!(rig.retry(CHILD), RetryOutcome::Retried);
}

#[test]
fn invalid_children_are_rejected() {
    let mut rig = running_parent(Options::default());
    let (after, unique) = (JobIds::ordered([id(PARENT)]), UniqueKey::new("key").ok());
    let unfit = [
        Options { after, ..Options::default() },
        Options { unique, ..Options::default() },
        Options { hold: true, ..Options::default() },
    ];
    for options in unfit {
        let child =
            command_with(CHILD, Options { setup: child_options(PARENT).setup, ..options.clone() });
        assert!(matches!(rig.submit(child), SubmitOutcome::Invalid(_)));
        assert!(matches!(
            submit_array(&mut rig, elements(2, &options)),
            Err(SubmitOutcome::Invalid(_))
        ));
    }
    let fits =
        |count| child_array(id(CHILD), id(PARENT), None, elements(count, Options::NONE)).is_ok();
    assert!(fits(CHILDREN_MAX.into()) && !fits(u64::from(CHILDREN_MAX) + 1));
    let unknown = SubmitOutcome::Untied(Untied::NoParent(id(9)));
    assert_eq!(rig.submit(command_with(CHILD, child_options(9))), unknown);
    rig.cancel(PARENT);
    let ended = SubmitOutcome::Untied(Untied::ParentEnded(id(PARENT)));
    assert_eq!(rig.submit(command_with(CHILD, child_options(PARENT))), ended);
    assert!(!rig.job(PARENT).is_parent());
}

#[test]
fn child_cannot_join_an_ordered_group_of_an_ancestor_unnoticed() {
    let group = GroupName::new("acme").ok();
    let mut rig = Rig::with_round_trips(Level::CHILDREN).with_worker(4);
    rig.apply(Command::ChangeGroupRules(command(0).queue, GroupRuleChange::OrderedLimit(1)));
    let grouped = |options| Options { group: group.clone(), ..options };
    rig.submit(command_with(PARENT, grouped(Options::default())));
    assert!(rig.try_assign(PARENT));
    assert!(matches!(
        rig.submit(command_with(CHILD, grouped(child_options(PARENT)))),
        SubmitOutcome::Invalid(_)
    ));
    assert!(submit_array(&mut rig, elements(1, &grouped(Options::default()))).is_err());
    rig.submit(command_with(CHILD, child_options(PARENT)));
    suspend(&mut rig);
    assert!(rig.try_assign(CHILD));
    rig.submit(command_with(3, grouped(child_options(CHILD))));
    let wait = WaitRequest::new(rig.attempt(CHILD), CALL, TIMEOUT_MS, 1);
    rig.apply(Command::Wait(Box::new(wait), Some(id(3))));
    rig.fail(CHILD, NextStep::Usual);
    assert!(rig.reason(PARENT, "deadlock").contains("a cycle of 3 jobs"));
}

#[test]
fn token_links_only_to_a_parent_that_it_may_change() {
    let owned =
        |owner: &str| Setup { owner: GroupName::new(owner).ok(), ..Setup::default() }.shared();
    for (name, queues, commands, expected) in [
        ("alice", "", true, SubmitOutcome::Created),
        ("bob", "", true, SubmitOutcome::Untied(Untied::OtherOwner(id(PARENT)))),
        ("alice", "", false, SubmitOutcome::Untied(Untied::HolderIsCommand(id(PARENT)))),
        ("alice", "mail", true, SubmitOutcome::Untied(Untied::NoParent(id(PARENT)))),
    ] {
        let mut rig = running_parent(Options { setup: owned("alice"), ..Options::default() });
        let queues = queues.split_terminator(',').map(|it| it.parse().unwrap()).collect();
        let token = NewToken {
            name: name.into(),
            role: Role::Submitter,
            queues,
            commands,
            ..token("k7qm2xpa")
        };
        let by = By { name: name.into(), token: Some(token.id) };
        rig.apply(Command::ChangeKeys(KeyChange::Add(Box::new(token))));
        let child = NewJob {
            options: Options::shared(child_options(PARENT)),
            ..payload(CHILD, "mail", b"")
        };
        let outcome = rig.apply(Command::By(by, Box::new(Command::SubmitJob(vec![child]))));
        assert_eq!(outcome, Outcome::Submitted(vec![expected]));
    }
}
