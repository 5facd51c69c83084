//! Replacing a job that is unique until it starts.

use crate::jobs::command::{SubmitOutcome, Untied};
use crate::jobs::dependencies::JobIds;
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::{Options, UniqueUntil};
use crate::queue::tests::builders::id;
use crate::queue::tests::rig::{NONE, Rig};
use crate::queue::tests::scheduler::groups::{member_with, rig};
use crate::types::{Level, UniqueKey};

fn replacing_job(number: u64) -> NewJob {
    let (unique, unique_until) = (UniqueKey::new("k").ok(), UniqueUntil::Started);
    let retried = Options { retries: 5, backoff_ms: 1_000, ..Options::default() };
    member_with(number, "", Options { unique, unique_until, replace: true, ..retried })
}

/// Returns a rig in which job 1 is running.
fn rig_with_running_job(level: Level) -> Rig {
    let mut rig = rig(9);
    rig.raise_level(level);
    rig.submit(replacing_job(1));
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig
}

#[test]
fn replacing_a_retrying_job_requires_feature_level_8() {
    for (level, next) in [(Level::GROUPS, vec![]), (Level::RESILIENCE, vec![2])] {
        let mut rig = rig_with_running_job(level);
        rig.finish(1, false);
        assert_eq!(rig.submit(replacing_job(2)), SubmitOutcome::Created);
        assert_eq!(rig.start_scheduled_jobs(), next);
    }
}

#[test]
fn replacement_cancels_both_the_retrying_job_and_its_pending_duplicate() {
    let mut rig = rig_with_running_job(Level::RESILIENCE);
    assert_eq!(rig.submit(replacing_job(2)), SubmitOutcome::Created);
    assert_eq!(rig.start_scheduled_jobs(), NONE, "a running job is not replaced");
    rig.finish(1, false);
    rig.submit(replacing_job(3));
    assert_eq!([1, 2].map(|it| rig.machine.status_of(id(it))), [Some(Status::Cancelled); 2]);
    assert_eq!(rig.start_scheduled_jobs(), [3]);
}

#[test]
fn job_with_dependents_is_not_replaced() {
    let mut rig = rig_with_running_job(Level::RESILIENCE);
    rig.submit(member_with(
        2,
        "",
        Options { after: JobIds::ordered([id(1)]), ..Options::default() },
    ));
    rig.finish(1, false);
    assert_eq!(rig.submit(replacing_job(3)), SubmitOutcome::Untied(Untied::HolderAwaited(id(1))));
}
