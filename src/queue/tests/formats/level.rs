//! The cluster level: behaviour and encoding before and after the entry that raises it.

use crate::jobs::command::{Command, Stamped, SubmitOutcome};
use crate::jobs::job::{NewJob, Status};
use crate::jobs::options::{Options, Setup};
use crate::jobs::output_layout::{Layout, Span, Stream};
use crate::jobs::reason::Reason;
use crate::queue::codec;
use crate::queue::machine::Machine;
use crate::queue::snapshot::image::{IMAGE_VERSION, ImageError};
use crate::queue::tests::builders::{command, command_with, id, update, worker};
use crate::queue::tests::rig::{Rig, restore, snapshot_round_trip};
use crate::types::{Fence, Incarnation, JobId, Level, Millis};

fn job_with_interruption_limit(number: u64, interruptions: Option<u32>) -> NewJob {
    let options = Options { interruptions, ..Options::default() };
    command_with(number, options)
}

/// Makes a worker start a job and release it after `after_ms`.
fn interrupt(rig: &mut Rig, number: u64, after_ms: u64) {
    let fence = rig.assign_one(number, "w", 1);
    rig.now += after_ms;
    assert_eq!(rig.release("w", 1, &[(number, fence)], false), 1);
}

fn interruption_state(rig: &Rig, job: JobId) -> Option<(u32, u64, Option<u32>)> {
    rig.machine.why(job).unwrap().reasons.into_iter().find_map(|reason| {
        let Reason::Interrupted { times, lasted_ms, limit } = reason else { return None };
        Some((times, lasted_ms, limit))
    })
}

/// U1: a level takes effect at its entry, so at the same index on every node.
#[test]
fn interruptions_are_counted_only_after_the_level_rises() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 4);
    rig.submit(command(1));
    interrupt(&mut rig, 1, 30_000);
    assert_eq!(interruption_state(&rig, id(1)), None);
    assert_eq!(rig.view(1).interrupted, 0);
    rig.raise_level(Level::INTERRUPTIONS);
    interrupt(&mut rig, 1, 20_000);
    interrupt(&mut rig, 1, 30_000);
    // A job that is released immediately does not count as interrupted.
    interrupt(&mut rig, 1, 999);
    assert_eq!(interruption_state(&rig, id(1)), Some((2, 30_000, None)));
    let view = rig.view(1);
    assert_eq!((view.interrupted, view.attempt, view.status), (2, 1, Status::Pending));
}

#[test]
fn exceeding_the_interruption_limit_fails_the_job_until_retried() {
    let mut rig = Rig::at_level(Level::INTERRUPTIONS);
    rig.register_command_worker("w", 4);
    assert_eq!(rig.submit(job_with_interruption_limit(1, Some(1))), SubmitOutcome::Created);
    assert_eq!(rig.submit(job_with_interruption_limit(2, Some(0))), SubmitOutcome::Created);
    interrupt(&mut rig, 1, 5_000);
    assert_eq!(interruption_state(&rig, id(1)), Some((1, 5_000, Some(1))));
    interrupt(&mut rig, 1, 5_000);
    let view = rig.view(1);
    assert_eq!((view.status, view.interrupted), (Status::Failed, 2));
    assert_eq!(
        view.error.as_deref(),
        Some("interrupted 2 times, but only 1 interruption is allowed")
    );
    interrupt(&mut rig, 2, 1_000);
    let view = rig.view(2);
    assert_eq!(view.error.as_deref(), Some("interrupted once, but no interruption is allowed"));
    rig.apply(Command::retrying(vec![id(1)]));
    let view = rig.view(1);
    assert_eq!((view.status, view.interrupted), (Status::Pending, 0));
}

/// The worker no longer holds the job when the job ends.
#[test]
fn worker_deregistration_fails_jobs_that_allow_no_interruption() {
    let mut rig = Rig::at_level(Level::INTERRUPTIONS);
    rig.register_command_worker("w", 4);
    for number in [1, 2] {
        rig.submit(job_with_interruption_limit(number, Some(0)));
    }
    let fence = rig.assign_one(1, "w", 1);
    rig.assign_one(2, "w", 1);
    rig.now += 5_000;
    assert_eq!(rig.release("w", 1, &[(1, fence)], true), 2);
    for number in [1, 2] {
        let view = rig.view(number);
        assert_eq!((view.status, view.interrupted), (Status::Failed, 1), "job {number}");
    }
}

#[test]
#[should_panic(expected = "the level falls")]
fn level_never_decreases() {
    let mut rig = Rig::at_level(Level::NEWEST);
    rig.raise_level(Level::FIRST);
}

/// U6: an image is written in the format of its level, and every known format is readable.
#[test]
fn snapshot_format_version_follows_the_cluster_level() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 4);
    rig.submit(command(1));
    interrupt(&mut rig, 1, 2_000);
    // The version is the first number of the header: [0, [version, ...]].
    let version = |machine: &Machine| machine.records().next().unwrap()[3];
    assert_eq!(u32::from(version(&rig.machine)), IMAGE_VERSION);
    assert_eq!(snapshot_round_trip(&rig.machine), rig.machine);
    rig.raise_level(Level::INTERRUPTIONS);
    interrupt(&mut rig, 1, 2_000);
    assert_eq!(u32::from(version(&rig.machine)), IMAGE_VERSION + 1);
    let restored = restore(rig.machine.records()).unwrap();
    assert_eq!(restored, rig.machine);
    assert_eq!((restored.level(), restored.view(id(1)).unwrap().interrupted), (Level(2), 1));
}

/// U7: the error says that a newer version wrote the image.
#[test]
fn image_from_a_newer_version_is_reported_as_newer() {
    let mut header = Machine::new().records().next().unwrap();
    header[3] += u8::try_from(Level::NEWEST.0).unwrap();
    let error = restore([header]).unwrap_err();
    let newer = Level::NEWEST.next();
    assert_eq!(error, ImageError::Newer(newer));
    let words = format!("written by a newer raftq (level {newer})");
    assert!(error.to_string().contains(&words), "{error}");
}

/// U2, U7: an unknown option or command is rejected by name or number, never ignored.
#[test]
fn unknown_option_and_command_are_named_in_the_error() {
    let stamped = Stamped {
        now: Millis(1),
        command: Command::SubmitJob(vec![job_with_interruption_limit(1, Some(3))]),
    };
    let bytes = codec::encode(&stamped);
    assert_eq!(codec::decode(&bytes).unwrap(), stamped);
    let place = bytes.windows(13).position(|window| window == b"interruptions").unwrap();
    let mut newer = bytes.to_vec();
    newer[place..place + 13].copy_from_slice(b"interlocution");
    let error = codec::decode(&newer.into()).unwrap_err().to_string();
    assert!(error.contains("interlocution"), "{error}");
    let mut newer = codec::encode(&Stamped { now: Millis(1), command: Command::Tick }).to_vec();
    let code = newer.iter().position(|byte| *byte == 10).unwrap();
    newer[code] = 99;
    let error = codec::decode(&newer.into()).unwrap_err().to_string();
    assert!(error.contains("99"), "{error}");
}

/// U4: memory accounting must not depend on the compiler. These are the first release's values.
#[test]
fn memory_accounting_matches_the_first_release() {
    assert_eq!(Options::default().memory(), 168);
    assert_eq!(command(1).body.memory(), 5 + 2 * 56);
    let mut rig = Rig::new();
    let empty = rig.machine.resident_bytes();
    rig.submit(command(1));
    assert_eq!(rig.machine.resident_bytes() - empty, 288 + 6);
    let options = Options { retries: 3, ..Options::default() };
    rig.submit(NewJob { options: Options::shared(options), ..command(2) });
    assert_eq!(rig.machine.resident_bytes() - empty, 2 * (288 + 6) + 128 + 168);
}

/// The jobs and crons of a cluster that was upgraded may rely on what they inherit from its nodes.
#[test]
fn clean_job_environment_applies_to_new_clusters_but_not_upgraded_ones() {
    for (founded, is_clean) in
        [(Level::FIRST, false), (Level::STORED, false), (Level::COMMANDS, true)]
    {
        let mut rig = Rig::new();
        (founded.0..=Level::NEWEST.0).for_each(|level| rig.raise_level(Level(level)));
        rig.register_command_worker("w", 4);
        rig.submit(command(1));
        rig.assign_one(1, "w", 1);
        let restored = restore(rig.machine.records()).unwrap();
        let assigned = restored.assignments(&worker("w"), Incarnation(1), Fence(0), 1);
        assert_eq!(assigned[0].clean, is_clean, "founded at {founded}");
    }
}

#[test]
fn command_setup_and_output_layout_survive_the_log_and_a_snapshot() {
    let mut rig = Rig::at_level(Level::COMMANDS);
    rig.register_command_worker("w", 4);
    let setup = Setup {
        chdir: Some("/srv".into()),
        env: [("A".into(), "a".into())].into(),
        kill_after_ms: Some(0),
        ok_codes: [0, 255].into(),
        stdin: Some("in".into()),
        ..Setup::default()
    };
    let options = Options::shared(Options { setup: setup.shared(), ..Options::default() });
    let job = NewJob { options, ..command(1) };
    rig.submit(job.clone());
    let mut report = update(1, rig.assign_one(1, "w", 1), true);
    report.verdict.output = "errout".into();
    report.verdict.layout = Layout::new([(Span::Printed(Stream::Stderr), 3)]);
    rig.report(report.clone());
    let restored = restore(rig.machine.records()).unwrap();
    assert_eq!(restored, rig.machine);
    assert_eq!(restored.view(id(1)).unwrap().stdout(), "out");
    for command in
        [Command::SubmitJob(vec![job]), Command::BatchUpdateJobStatus(vec![report.into()])]
    {
        let stamped = Stamped { now: Millis(1), command };
        assert_eq!(codec::decode(&codec::encode(&stamped)), Ok(stamped));
    }
}
