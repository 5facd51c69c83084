//! Command encoding: round trips and malicious input.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use crate::jobs::access::{By, KeyChange};
use crate::jobs::bulk::{KeptProgress, RedoMode, RetryMode};
use crate::jobs::checkpoints::failures::{FailureOperation, FailureWrite};
use crate::jobs::command::{AddCron, Command, CronFire, Limits, Registration, Release, Stamped};
use crate::jobs::cron::{CronChange, Missed, NewCron, Placing};
use crate::jobs::intake::{Intake, ProgressReport};
use crate::jobs::job::calls::CallCommand;
use crate::jobs::job::signals::WaitRequest;
use crate::jobs::job::{Body, NewJob, Serves};
use crate::jobs::options::Options;
use crate::jobs::queue_rules::{QueueChange, Rate, Retain};
use crate::queue::codec::{self, DecodeError, encode};
use crate::queue::tests::builders::{
    command, command_with, id, pair, payload, queue, registration, update, worker,
};
use crate::queue::tests::crons::cron;
use crate::queue::tests::tokens::token;
use crate::types::{CronName, Fence, Incarnation, Index, Millis, QueueName};

fn decode(bytes: &[u8]) -> Result<Stamped, DecodeError> {
    codec::decode(&Bytes::copy_from_slice(bytes))
}

fn stamped(command: Command) -> Stamped {
    Stamped { now: Millis(1_700_000_000_000), command }
}

fn job_with_retries(number: u64, retries: u32) -> NewJob {
    let options = Options { retries, priority: 0, ..Options::default() };
    command_with(number, options)
}

fn name() -> CronName {
    CronName::new("c").unwrap()
}

fn add_cron(cron: NewCron) -> Command {
    Command::AddCron(AddCron {
        cron: Arc::new(cron),
        next_ms: Some(Millis(5)),
        placing: Placing::default(),
    })
}

fn fire(next_ms: Option<Millis>) -> CronFire {
    CronFire { name: name(), created: Index(4), slot_ms: Millis(7), next_ms, left_out: None }
}

fn on_behalf_of(token: Option<&str>, command: Command) -> Command {
    let token = token.map(|id| id.parse().unwrap());
    Command::By(By { name: "alice".into(), token }, Box::new(command))
}

/// One command of every kind, including bodies that `apply` rejects but the codec must preserve.
fn samples() -> Vec<Stamped> {
    let body = |words: Vec<String>| NewJob { body: Body::Command(words), ..command(9) };
    let faulty = [body(vec![]), body(vec!["a\0b".into(), String::new()])];
    let serves = Serves::Payloads(vec![queue("a"), queue("b")]);
    let reports = [update(1, Fence(1), true), update(2, Fence(2), false)];
    let successor =
        Registration { gave_up: Some(Incarnation(6)), ..registration("w", 7, 4, serves) };
    [
        Command::SubmitJob(vec![command(1), payload(2, "mail", b"\0\xffx")]),
        Command::SubmitJob(faulty.into()),
        Command::SubmitJob(vec![]),
        Command::AssignJob(vec![pair(1, "node-1", u64::MAX), pair(2, "w", 0)]),
        Command::RegisterWorker(registration("w", 7, 4, Serves::Commands), None),
        Command::RegisterWorker(successor, None),
        Command::UpdateJobStatus(update(1, Fence(4097), false)),
        Command::BatchUpdateJobStatus(reports.map(Into::into).into()),
        Command::CancelJob(vec![id(1), id(2)]),
        Command::ReleaseJob(Release {
            worker: worker("w"),
            incarnation: Incarnation(3),
            jobs: vec![(id(1), Fence(5))],
            leaving: true,
        }),
        Command::WorkerLost(vec![(worker("w"), Incarnation(1)), (worker("v"), Incarnation(2))]),
        Command::SetLimits(Limits::default()),
        Command::Tick,
        Command::ChangeQueue(queue("mail"), QueueChange::Pause),
        Command::ChangeQueue(queue("mail"), QueueChange::Limit(None)),
        Command::ChangeQueue(queue("mail"), QueueChange::Rate(Some(Rate { count: 2, per_ms: 3 }))),
        Command::ChangeQueue(
            queue("mail"),
            QueueChange::Retain(Some(Retain { dead_count: Some(4), ..Retain::default() })),
        ),
        Command::retrying(vec![id(1)]),
        Command::CloseBatch(id(1)),
        Command::PurgeJob(vec![id(1), id(2)]),
        Command::ChangeWorker(worker("w"), Intake::Open),
        Command::ChangeWorker(worker("w"), Intake::Drain),
        Command::ReportProgress(ProgressReport {
            job: id(1),
            fence: Fence(4097),
            percent: 40,
            note: "half".into(),
        }),
        Command::SubmitJob(vec![
            job_with_retries(1, 3),
            command(2),
            job_with_retries(3, 3),
            job_with_retries(4, 4),
        ]),
        Command::SubmitAtomic(
            vec![job_with_retries(1, 3), payload(2, "mail", b"x"), job_with_retries(3, 3)],
            None,
        ),
        Command::SubmitAtomic(vec![], None),
        add_cron(NewCron { options: job_with_retries(1, 3).options, ..cron("c", Missed::Once) }),
        add_cron(NewCron {
            body: Body::Payload(Bytes::from_static(b"\0\xff")),
            ..cron("c", Missed::All)
        }),
        Command::ChangeCron(name(), CronChange::Pause, None),
        Command::ChangeCron(name(), CronChange::Resume, Some(Millis(9))),
        Command::ChangeCron(name(), CronChange::Remove, None),
        Command::ChangeCron(name(), CronChange::Trigger(id(1)), None),
        Command::FireCron(vec![fire(None), fire(Some(Millis(9)))]),
        Command::ChangeKeys(KeyChange::Add(Box::new(token("k7qm2xpa")))),
        Command::ChangeKeys(KeyChange::Revoke(token("k7qm2xpa").id)),
        Command::ChangeKeys(KeyChange::Required(true)),
        Command::RetryJob(
            vec![id(1)],
            RetryMode { keeps: KeptProgress::StepsAndWaits, ignores_after: true },
        ),
        Command::WriteFailure(Box::new(FailureWrite {
            next: "invoice".into(),
            exit_code: Some(3),
            value: "declined".into(),
            ..FailureWrite::new((id(1), Fence(7)), FailureOperation::Save, "card")
        })),
        Command::Call(
            vec![command(2)],
            Box::new(CallCommand {
                wait: WaitRequest::new((id(1), Fence(7)), "label", 9, 3),
                child: id(2),
                count: None,
                digests: "12345678".into(),
                is_one_digest: false,
                postponed_bytes: None,
            }),
        ),
        Command::RecordDeclarations(queue("q"), vec![1, u64::MAX]),
        Command::AssignAhead(vec![pair(1, "w", 7)]),
        Command::RedoJobs(vec![id(1)], "row-*".into(), RedoMode::DryRun),
        Command::Wait(Box::new(WaitRequest::new((id(1), Fence(7)), "label", 9, 3)), Some(id(2))),
        on_behalf_of(None, Command::CancelJob(vec![id(1)])),
        on_behalf_of(
            Some("k7qm2xpa"),
            Command::RegisterWorker(registration("w", 7, 4, Serves::Commands), None),
        ),
    ]
    .map(stamped)
    .into()
}

#[test]
fn every_command_round_trips() {
    for sample in samples() {
        let bytes = encode(&sample);
        assert_eq!(decode(&bytes), Ok(sample.clone()));
        assert_eq!(bytes, encode(&sample), "the same bytes each time");
    }
}

#[test]
fn submit_encoding_is_stable() {
    // These bytes are fixed. Changing them would make existing logs unreadable.
    let queue = QueueName::default();
    let sample = stamped(Command::SubmitJob(vec![
        NewJob {
            id: id(1),
            queue: queue.clone(),
            body: Body::Payload(Bytes::from_static(b"hi")),
            options: None,
        },
        NewJob { id: id(2), queue, body: Body::Command(vec!["ls".into()]), options: None },
    ]));
    let mut expected = vec![0x93, 0xcf];
    expected.extend(1_700_000_000_000u64.to_be_bytes());
    expected.extend([1, 0x92, 0x93, 0xc4, 16]);
    expected.extend(id(1).0);
    expected.extend(b"\xa7default\xc4\x02hi\x93\xc4\x10");
    expected.extend(id(2).0);
    expected.extend(b"\xa7default\x91\xa2ls");
    assert_eq!(encode(&sample), expected);
}

#[test]
fn option_and_command_encodings_are_stable() {
    // These bytes are also fixed.
    let bytes = encode(&stamped(Command::SubmitJob(vec![job_with_retries(1, 3)])));
    assert!(bytes.ends_with(b"\xa11\x82\xa8priority\x00\xa7retries\x03"), "{bytes:?}");
    let bytes = encode(&stamped(Command::Tick));
    assert!(bytes.ends_with(&[10, 0xc0]), "{bytes:?}");
    let bytes = encode(&stamped(Command::ChangeQueue(queue("q"), QueueChange::Pause)));
    assert!(bytes.ends_with(b"\x0b\x92\xa1q\xa5pause"), "{bytes:?}");
    let bytes = encode(&stamped(Command::ChangeWorker(worker("w"), Intake::Quiet)));
    assert!(bytes.ends_with(b"\x17\x92\xa1w\x01"), "{bytes:?}");
    let bytes = encode(&stamped(Command::ChangeCron(name(), CronChange::Pause, None)));
    assert!(bytes.ends_with(b"\x15\x93\xa1c\xa5pause\xc0"), "{bytes:?}");
    let bytes = encode(&stamped(Command::FireCron(vec![fire(Some(Millis(9)))])));
    assert!(bytes.ends_with(b"\x16\x91\x94\xa1c\x04\x07\x09"), "{bytes:?}");
    let bytes = encode(&stamped(add_cron(cron("c", Missed::Once))));
    let cron =
        b"\x14\x92\x96\xa1c\xaa@every 10s\xa3UTC\xa4once\xa5ticks\x81\xa7command\x91\xa4true\x05";
    assert!(bytes.ends_with(cron), "{bytes:?}");
}

#[test]
fn each_retry_mode_has_its_own_encoding() {
    for (keeps, ignores_after, code, last) in [
        (KeptProgress::Steps, false, 12, 0x90),
        (KeptProgress::Steps, true, 31, 0x90),
        (KeptProgress::Nothing, false, 50, 0xc2),
        (KeptProgress::Nothing, true, 50, 0xc3),
        (KeptProgress::StepsAndWaits, false, 57, 0xc2),
        (KeptProgress::StepsAndWaits, true, 57, 0xc3),
    ] {
        let command = Command::RetryJob(Vec::new(), RetryMode { ignores_after, keeps });
        let sample = Stamped { now: Millis(1), command };
        let bytes = encode(&sample);
        assert_eq!((bytes[2], bytes.last()), (code, Some(&last)));
        assert_eq!(decode(&bytes), Ok(sample));
    }
}

#[test]
fn decoded_jobs_share_equal_options() {
    let bytes = encode(&stamped(Command::SubmitJob(vec![
        job_with_retries(1, 3),
        command(2),
        job_with_retries(3, 3),
    ])));
    let Ok(Stamped { command: Command::SubmitJob(jobs), .. }) = decode(&bytes) else {
        panic!("a submit")
    };
    let shared = |at: usize| jobs[at].options.as_ref().unwrap();
    assert!(Arc::ptr_eq(shared(0), shared(2)));
}

#[test]
fn overhead_of_a_submitted_job_is_small() {
    let jobs: Vec<NewJob> = (0..100).map(|number| payload(number, "default", &[7; 256])).collect();
    let bytes = encode(&stamped(Command::SubmitJob(jobs)));
    assert!(bytes.len() <= 100 * (256 + 32), "{}", bytes.len());
}

#[test]
fn decode_rejects_truncated_input() {
    for sample in samples() {
        let bytes = encode(&sample);
        for length in 0..bytes.len() {
            let outcome = decode(&bytes[..length]);
            assert!(matches!(outcome, Err(DecodeError::Malformed(_))), "{length}: {outcome:?}");
        }
    }
}

#[test]
fn decode_rejects_trailing_bytes() {
    for sample in samples() {
        for tail in [&[0xc0][..], &[0xc1], &[0xc6], &[0x93, 1], &[0xff, 0xff]] {
            let mut bytes = encode(&sample).to_vec();
            bytes.extend(tail);
            assert_eq!(decode(&bytes), Err(DecodeError::TrailingBytes));
        }
    }
}

#[test]
fn decode_rejects_unknown_codes_and_elements() {
    for bytes in [
        &[0x93, 1, 0, 0x90][..],
        &[0x93, 1, 10, 0x90],
        &[0x94, 1, 1, 0x90, 0x90],
        &[0x92, 1, 1],
        &[0x93, 0xc0, 1, 0x90],
        &[0x81, 1, 1],
        &[0xc0],
        &[],
    ] {
        assert!(matches!(decode(bytes), Err(DecodeError::Malformed(_))), "{bytes:x?}");
    }
}

#[test]
fn decode_rejects_huge_length_prefixes_without_allocating() {
    // Each input claims four billion items. It must be rejected as truncated, without allocating.
    for claim in [
        &[0x93, 1, 1, 0xdd, 0xff, 0xff, 0xff, 0xff][..],
        &[0x93, 1, 6, 0xdd, 0xff, 0xff, 0xff, 0xff],
        &[0x93, 1, 1, 0x91, 0x93, 0xc6, 0xff, 0xff, 0xff, 0xff],
        &[0x93, 1, 2, 0x91, 0x93, 0xdb, 0xff, 0xff, 0xff, 0xff],
        &[0xdd, 0xff, 0xff, 0xff, 0xff, 1, 1],
        &[0x93, 1, 9, 0xdf, 0xff, 0xff, 0xff, 0xff],
        &[0xc9, 0xff, 0xff, 0xff, 0xff, 1],
    ] {
        assert!(matches!(decode(claim), Err(DecodeError::Malformed(_))), "{claim:x?}");
    }
}

#[test]
fn decode_rejects_deep_nesting() {
    for opening in [0x91, 0x81, 0x93] {
        let mut bytes = vec![0x93, 1, 1];
        bytes.extend(std::iter::repeat_n(opening, 1 << 20));
        assert!(matches!(decode(&bytes), Err(DecodeError::Malformed(_))));
        // Nest inside an unknown struct field, which the decoder skips.
        let mut bytes = vec![0x93, 1, 9, 0x81, 0xa1, b'?'];
        bytes.extend(std::iter::repeat_n(opening, 1 << 20));
        assert!(matches!(decode(&bytes), Err(DecodeError::Malformed(_))));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn decode_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _outcome = decode(&bytes);
        let mut begun = vec![0x93, 1, bytes.len() as u8 % 10];
        begun.extend(&bytes);
        let _outcome = decode(&begun);
    }

    #[test]
    fn decode_never_panics_on_a_mutated_command(
        which in 0usize..12,
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = encode(&samples()[which]).to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        // Accepted input must survive a round trip.
        if let Ok(stamped) = decode(&bytes) {
            prop_assert_eq!(decode(&encode(&stamped)), Ok(stamped));
        }
    }
}
