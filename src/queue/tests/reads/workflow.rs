//! The summary of a workflow.

use crate::jobs::command::Command;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::job::Verdict;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::Options;
use crate::queue::query::workflow::ROW_JOBS_MAX;
use crate::queue::tests::builders::{command_with, id};
use crate::queue::tests::rig::Rig;
use crate::types::Level;

fn task(name: &str, after: &[u64]) -> Options {
    let after = JobIds::new(after.iter().copied().map(id));
    let mut options = Options { after, ..Options::default() };
    options.meta.insert("task", name);
    options
}

fn finish(rig: &mut Rig, number: u64, completed: bool) {
    rig.try_assign(number);
    let verdict = Verdict { completed, ..Verdict::failed(format!("error {number}")) };
    assert!(rig.try_report(number, verdict, NextStep::Usual));
}

#[test]
fn workflow_summary_is_the_same_from_every_job() {
    let mut rig = Rig::with_round_trips(Level::RESILIENCE).with_worker(4);
    rig.submit(command_with(1, task("split", &[])));
    rig.submit(command_with(
        2,
        Options { hold: true, after_failed: Some(AfterFailed::Fail), ..task("join", &[]) },
    ));
    for number in 3..=5 {
        rig.submit(command_with(number, Options { batch: Some(id(2)), ..task("work", &[1]) }));
    }
    rig.submit(command_with(6, task("publish", &[1, 2])));
    rig.submit(command_with(7, task("unrelated", &[])));
    rig.apply(Command::CloseBatch(id(2)));
    for (number, completed) in [(1, true), (3, true), (5, false), (4, false)] {
        finish(&mut rig, number, completed);
    }
    for number in 1..=6 {
        let workflow = rig.machine.workflow(id(number)).unwrap().summary(&rig.machine);
        let stages = workflow.stages.iter();
        let stages: Vec<_> = stages.map(|it| (&*it.name, it.counts.total(), &*it.after)).collect();
        let (split, work) = (("split", 1, &[][..]), ("work", 3, &[0][..]));
        assert_eq!(stages, [split, work, ("join", 1, &[1]), ("publish", 1, &[0, 2])]);
        assert_eq!(workflow.first_failure.unwrap().error, "error 5");
        assert_eq!(workflow.retryable, [2, 4, 5, 6].map(id));
    }
    assert_eq!(rig.machine.workflow(id(7)).unwrap().summary(&rig.machine).unfinished, [id(7)]);
}

/// Returns a machine with a workflow of two jobs, and a newer one in which each job waits for the
/// job that `input` returns.
fn rig_with_large_workflow(jobs: u64, input: fn(u64) -> u64) -> Rig {
    let mut rig = Rig::new().unchecked();
    rig.submit_all([command_with(1, task("old", &[])), command_with(2, task("old", &[1]))]);
    rig.submit(command_with(3, task("large", &[])));
    for first in (4..jobs + 4).step_by(500) {
        rig.submit_all((first..first + 500).map(|n| command_with(n, task("large", &[input(n)]))));
    }
    rig
}

#[test]
fn page_of_workflows_reads_a_bounded_number_of_jobs_and_lists_each_once() {
    let chain: fn(u64) -> u64 = |n| n - 1;
    let fan_out: fn(u64) -> u64 = |_| 3;
    for input in [chain, fan_out] {
        let rig = rig_with_large_workflow(25_000, input);
        let first = rig.machine.list_workflows(None, 50);
        let second = rig.machine.list_workflows(first.next, 50);
        let rows = first.graphs.iter().chain(&second.graphs);
        let rows: Vec<_> =
            rows.map(|it| (it.jobs.len(), it.has_uncounted_jobs(&rig.machine))).collect();
        assert_eq!((rows, second.next), (vec![(ROW_JOBS_MAX, true), (2, false)], None));
        assert_eq!(first.examined, 20_000);
        assert!(second.examined < 6100, "{}", second.examined);
    }
}

#[test]
fn workflow_with_several_large_branches_is_listed_once() {
    // Each branch is a chain of two jobs, and 1,498 jobs that wait for the second.
    let rig = rig_with_large_workflow(4500, |n| match (n - 4) % 1500 {
        0 => 3,
        1 => n - 1,
        offset => n - offset + 1,
    });
    let list = rig.machine.list_workflows(None, 50);
    assert!(list.graphs.iter().map(|it| it.jobs.len()).eq([ROW_JOBS_MAX, 2]));
}
