//! One value of every stored type. `43d448b/stored.txt` has that release's encoding of these
//! values. When you add a field, set it here to the value that an older record implies by omitting
//! it.

use std::sync::Arc;

use bytes::Bytes;
use raftq::jobs::command::{
    AddCron, Command, CronFire, Limits, Pair, Registration, Release, Stamped, StatusUpdate,
};
use raftq::jobs::cron::{CronChange, Missed, NewCron, Placing};
use raftq::jobs::dependencies::{AfterFailed, JobIds};
use raftq::jobs::intake::{Intake, ProgressReport};
use raftq::jobs::job::{Body, NewJob, Serves, Verdict};
use raftq::jobs::options::{Options, Tags};
use raftq::jobs::output_layout::Layout;
use raftq::jobs::queue_rules::{QueueChange, Rate, Retain};
use raftq::raft::configuration;
use raftq::raft::message::{Configuration, Entry, EntryKind, HardState, SnapshotMeta, Voter};
use raftq::storage::format::{Item, Place};
use raftq::types::{
    ClusterId, CronName, DirId, Fence, Incarnation, Index, JobId, Millis, NodeId, QueueName, Tag,
    Term, UniqueKey, WorkerId,
};

/// The location of the log records.
pub(crate) const PLACE: Place = Place { salt: 0x0123_4567_89ab_cdef, segment: 14 };

/// The sequence number of every record.
pub(crate) const RECORD: u64 = 4711;

fn id(number: u64) -> JobId {
    JobId::new(Millis(1_797_862_000_000 + number), u128::from(number) << 40 | 0x5eed)
}

fn queue(name: &str) -> QueueName {
    QueueName::new(name).expect("a name")
}

fn worker(name: &str) -> WorkerId {
    WorkerId::new(name).expect("a name")
}

fn tags(names: &[&str]) -> Tags {
    Tags::new(names.iter().map(|name| Tag::new(name).expect("a tag")))
}

fn command(number: u64) -> NewJob {
    let words = ["printf", "grüße %s\\n", "", "1"].map(String::from);
    NewJob {
        id: id(number),
        queue: queue("default"),
        body: Body::Command(words.into()),
        options: None,
    }
}

fn payload(number: u64, bytes: &'static [u8]) -> NewJob {
    NewJob {
        queue: queue("mail"),
        body: Body::Payload(Bytes::from_static(bytes)),
        ..command(number)
    }
}

fn with_options(new: NewJob, options: Options) -> NewJob {
    NewJob { options: Options::shared(options), ..new }
}

/// Jobs with one option each, and one job with nearly all options.
fn jobs_with_options() -> Vec<NewJob> {
    let none = Options::default;
    let key = || UniqueKey::new("invoice 4711").ok();
    [
        Options { priority: 0, ..none() },
        Options { delay_ms: Some(60_000), ..none() },
        Options { at_ms: Some(Millis(2_115_104_400_000)), ..none() },
        Options { ttl_ms: Some(1), ..none() },
        Options { timeout_ms: Some(7_200_000), ..none() },
        Options { retries: 1000, ..none() },
        Options { backoff_ms: 0, ..none() },
        Options { backoff_max_ms: 3_600_000, ..none() },
        Options { tags: tags(&["zone=b", "gpu"]), ..none() },
        Options { unique: key(), ..none() },
        Options { unique: key(), unique_for_ms: Some(86_400_000), ..none() },
        Options { after: JobIds::new([id(2), id(1)]), ..none() },
        Options { after: JobIds::new([id(1)]), after_failed: Some(AfterFailed::Fail), ..none() },
        Options { after: JobIds::new([id(1)]), after_failed: Some(AfterFailed::Cancel), ..none() },
        Options { after: JobIds::new([id(1)]), after_failed: Some(AfterFailed::Run), ..none() },
        Options { batch: Some(id(3)), ..none() },
        Options { hold: true, ..none() },
        Options {
            priority: 9,
            delay_ms: Some(5),
            at_ms: None,
            ttl_ms: Some(300_000),
            timeout_ms: Some(70_000),
            retries: 3,
            backoff_ms: 250,
            backoff_max_ms: 70_000,
            tags: tags(&["gpu"]),
            unique: key(),
            unique_for_ms: Some(300),
            after: JobIds::new([id(1)]),
            after_failed: Some(AfterFailed::Run),
            batch: Some(id(3)),
            hold: true,
            ..Options::default()
        },
    ]
    .into_iter()
    .zip(100..)
    .map(|(options, number)| with_options(command(number), options))
    .collect()
}

fn report(number: u64, verdict: Verdict) -> StatusUpdate {
    StatusUpdate { job: id(number), fence: Fence(53_248 + number), verdict }
}

fn completed() -> Verdict {
    Verdict {
        completed: true,
        exit_code: Some(0),
        output: Bytes::from_static(b"\xff\xfe raw"),
        output_cut: false,
        error: None,
        layout: Layout::NONE,
    }
}

fn failed() -> Verdict {
    Verdict {
        completed: false,
        exit_code: Some(-7),
        output: Bytes::new(),
        output_cut: true,
        error: Some("exited with code -7".into()),
        layout: Layout::NONE,
    }
}

fn cron(name: &str, missed: Missed, of: NewJob) -> NewCron {
    NewCron {
        name: CronName::new(name).expect("a name"),
        spec: "30 2 * * mon-fri".into(),
        tz: "Europe/Berlin".into(),
        missed,
        queue: of.queue,
        body: of.body,
        options: of.options,
    }
}

fn add(cron: NewCron, next_ms: Option<u64>) -> Command {
    Command::AddCron(AddCron {
        cron: Arc::new(cron),
        next_ms: next_ms.map(Millis),
        placing: Placing::default(),
    })
}

fn fire(slot: u64, next_ms: Option<u64>) -> CronFire {
    CronFire {
        name: CronName::new("nightly").expect("a name"),
        created: Index(42),
        slot_ms: Millis(slot),
        next_ms: next_ms.map(Millis),
        left_out: None,
    }
}

fn limits() -> Limits {
    Limits {
        finished_count_max: 100_001,
        finished_age_ms_max: 604_800_002,
        finished_bytes_max: 268_435_459,
        dead_age_ms_max: 15_552_000_004,
        dead_bytes_max: 536_870_917,
        resident_bytes_max: 4_294_967_302,
        id_kept_ms: 60_007,
        attempts_max: 8,
        workers_max: 10_009,
    }
}

/// Commands about jobs.
fn job_commands() -> Vec<(&'static str, Command)> {
    let pair = |number, name, start| Pair {
        job: id(number),
        worker: worker(name),
        incarnation: Incarnation(start),
    };
    let said = ProgressReport {
        job: id(1),
        fence: Fence(53_249),
        percent: 40,
        note: "zwei von fünf".into(),
    };
    let both = || vec![command(1), payload(2, b"\0\xffx"), payload(3, b"")];
    vec![
        ("SubmitJob", Command::SubmitJob(both())),
        ("SubmitJob-options", Command::SubmitJob(jobs_with_options())),
        ("SubmitJob-none", Command::SubmitJob(Vec::new())),
        ("SubmitAtomic", Command::SubmitAtomic([both(), jobs_with_options()].concat(), None)),
        ("AssignJob", Command::AssignJob(vec![pair(1, "node-1", 81), pair(2, "w", u64::MAX >> 1)])),
        ("UpdateJobStatus", Command::UpdateJobStatus(report(1, completed()))),
        (
            "BatchUpdateJobStatus",
            Command::BatchUpdateJobStatus(vec![
                report(1, completed()).into(),
                report(2, failed()).into(),
            ]),
        ),
        ("CancelJob", Command::CancelJob(vec![id(1), id(2)])),
        ("RetryJob", Command::retrying(vec![id(3), id(1)])),
        ("PurgeJob", Command::PurgeJob(vec![id(2)])),
        ("ReportProgress", Command::ReportProgress(said)),
        ("CloseBatch", Command::CloseBatch(id(3))),
    ]
}

/// Commands about workers, queues and limits.
fn worker_and_queue_commands() -> Vec<(&'static str, Command)> {
    let registration = |serves, gave_up| Registration {
        worker: worker("mailer-7"),
        incarnation: Incarnation(9_007_199_254_740_993),
        slots: 8,
        serves,
        tags: tags(&["gpu"]),
        gave_up,
    };
    let payloads = Serves::Payloads(vec![queue("mail"), queue("post")]);
    let release = |jobs, leaving| Release {
        worker: worker("mailer-7"),
        incarnation: Incarnation(7),
        jobs,
        leaving,
    };
    let rule = |change| Command::ChangeQueue(queue("mail"), change);
    let retain = Retain {
        count: Some(50),
        age_ms: Some(604_800_000),
        dead_count: Some(0),
        dead_age_ms: Some(86_400_000),
    };
    let intake = |intake| Command::ChangeWorker(worker("mailer-7"), intake);
    vec![
        ("RegisterWorker", Command::RegisterWorker(registration(Serves::Commands, None), None)),
        (
            "RegisterWorker-payloads",
            Command::RegisterWorker(registration(payloads, Some(Incarnation(6))), None),
        ),
        ("ReleaseJob", Command::ReleaseJob(release(vec![(id(1), Fence(53_249))], false))),
        ("ReleaseJob-leaving", Command::ReleaseJob(release(Vec::new(), true))),
        (
            "WorkerLost",
            Command::WorkerLost(vec![(worker("a"), Incarnation(1)), (worker("b"), Incarnation(2))]),
        ),
        ("SetLimits", Command::SetLimits(limits())),
        ("Tick", Command::Tick),
        ("ChangeQueue-pause", rule(QueueChange::Pause)),
        ("ChangeQueue-resume", rule(QueueChange::Resume)),
        ("ChangeQueue-drain", rule(QueueChange::Drain)),
        ("ChangeQueue-limit", rule(QueueChange::Limit(Some(2)))),
        ("ChangeQueue-limit-none", rule(QueueChange::Limit(None))),
        ("ChangeQueue-rate", rule(QueueChange::Rate(Some(Rate { count: 50, per_ms: 60_000 })))),
        ("ChangeQueue-rate-none", rule(QueueChange::Rate(None))),
        ("ChangeQueue-retain", rule(QueueChange::Retain(Some(retain)))),
        ("ChangeQueue-retain-none", rule(QueueChange::Retain(None))),
        ("ChangeWorker-open", intake(Intake::Open)),
        ("ChangeWorker-quiet", intake(Intake::Quiet)),
        ("ChangeWorker-drain", intake(Intake::Drain)),
    ]
}

/// Commands about crons.
fn cron_commands() -> Vec<(&'static str, Command)> {
    let retried = Options { retries: 3, ..Options::default() };
    let of_command = cron("nightly", Missed::Once, with_options(command(1), retried));
    let of_payload = cron("hourly", Missed::All, payload(2, b"tick"));
    let name = || CronName::new("nightly").expect("a name");
    let change = |change, next: Option<u64>| Command::ChangeCron(name(), change, next.map(Millis));
    let fires = vec![fire(1_798_758_000_000, Some(1_798_844_400_000)), fire(7, None)];
    vec![
        ("AddCron", add(of_command, Some(1_798_758_000_000))),
        ("AddCron-payload", add(of_payload, None)),
        ("AddCron-skip", add(cron("never", Missed::Skip, command(3)), None)),
        ("ChangeCron-pause", change(CronChange::Pause, None)),
        ("ChangeCron-resume", change(CronChange::Resume, Some(1_798_758_000_000))),
        ("ChangeCron-remove", change(CronChange::Remove, None)),
        ("ChangeCron-trigger", change(CronChange::Trigger(id(9)), None)),
        ("FireCron", Command::FireCron(fires)),
    ]
}

/// Every command of the log.
pub(crate) fn commands() -> Vec<(&'static str, Stamped)> {
    let all = [job_commands(), worker_and_queue_commands(), cron_commands()].into_iter().flatten();
    all.map(|(name, command)| (name, Stamped { now: Millis(1_797_862_769_322), command })).collect()
}

/// The metadata of a snapshot.
pub(crate) fn meta() -> SnapshotMeta {
    let voter = |id, dir| Voter { id: NodeId(id), addr: format!("127.0.0.1:710{id}"), dir };
    SnapshotMeta {
        index: Index(70),
        term: Term(3),
        configuration: Configuration {
            cluster: ClusterId([0xc1; 16]),
            voters: vec![voter(1, Some(DirId([0xd1; 16]))), voter(2, None)],
            ..Configuration::default()
        },
    }
}

/// Every kind of log record item, and every kind of entry.
pub(crate) fn items() -> Vec<(&'static str, Item)> {
    let entry =
        |index, kind, data| Item::Entry(Entry { index: Index(index), term: Term(3), kind, data });
    let hard = |vote| Item::HardState(HardState { term: Term(3), vote });
    let (meta, data) = (meta(), Bytes::from_static(b"a command's bytes"));
    let configuration = configuration::encode(&meta.configuration);
    vec![
        ("Base", Item::Base(Index(70))),
        ("HardState", hard(Some(NodeId(2)))),
        ("HardState-no-vote", hard(None)),
        ("Reset", Item::Reset(meta)),
        ("Entry-noop", entry(71, EntryKind::Noop, Bytes::new())),
        ("Entry-configuration", entry(72, EntryKind::Configuration, configuration)),
        ("Entry-command", entry(73, EntryKind::Command, data)),
        ("Commit", Item::Commit(Index(72))),
    ]
}
