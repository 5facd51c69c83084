//! The line that a past attempt keeps about its failure.

use crate::jobs::job::Verdict;
use crate::jobs::next_step::NextStep;
use crate::jobs::options::Options;
use crate::queue::tests::builders::command_with;
use crate::queue::tests::rig::Rig;
use crate::types::Level;

#[test]
fn past_attempts_keep_their_cause_from_level_14_on() {
    let traceback = format!("Traceback\n{}KeyError: 'a'", "  File \"app.py\"\n".repeat(30));
    let failures = [("exited with code 3", "disk full\n"), ("refused", "log\n"), (&*traceback, "")];
    for (level, expected) in [
        (Level::FLOOR, [None; 3]),
        (Level::ERROR_SUMMARIES, [Some("disk full"), None, Some("KeyError: 'a'")]),
    ] {
        let mut rig = Rig::with_round_trips(level).with_worker(1);
        rig.submit(command_with(1, Options { retries: 2, backoff_ms: 0, ..Options::default() }));
        for (error, output) in failures {
            assert!(rig.try_assign(1));
            let verdict = Verdict { output: output.into(), ..Verdict::failed(error.to_owned()) };
            assert!(rig.try_report(1, verdict, NextStep::Usual));
        }
        rig.retry(1);
        rig.restore();
        let past = &rig.job(1).extra.as_ref().unwrap().past;
        assert_eq!(past.iter().map(|it| it.summary.as_deref()).collect::<Vec<_>>(), expected);
        assert_eq!(&*past[0].error, "exited with code 3");
    }
}

#[test]
fn failure_with_a_large_kept_output_has_a_cause() {
    let mut rig = Rig::with_round_trips(Level::ERROR_SUMMARIES).with_worker(1);
    let keep_output = Some(1 << 20);
    rig.submit(command_with(
        1,
        Options { retries: 1, backoff_ms: 0, keep_output, ..Options::default() },
    ));
    let output = format!("{}TypeError: boom\n", "working\n".repeat(10_000));
    for _ in 0..2 {
        assert!(rig.try_assign(1));
        let failed = Verdict::failed("exited with code 1".to_owned());
        assert!(rig.try_report(
            1,
            Verdict { output: output.clone().into(), ..failed },
            NextStep::Usual
        ));
    }
    rig.restore();
    let job = rig.job(1);
    assert_eq!(job.extra.as_ref().unwrap().past[0].summary.as_deref(), Some("TypeError: boom"));
    assert_eq!(job.ending.as_ref().unwrap().as_failed_attempt().summary(), "TypeError: boom");
    let view = rig.machine.view(job.id).unwrap();
    assert_eq!((&*view.output, view.output_cut), (output.as_bytes(), false));
}
