//! Proptest strategies for every message.
//!
//! The large strategies are boxed, because they would overflow the stack of an unoptimized test.

mod inspection;
mod tokens;

use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use raftq::jobs::access::Secret;
use raftq::jobs::bulk::{KeptProgress, RetryMode};
use raftq::jobs::change::{Change, Event, OfCron, Position, Said, What};
use raftq::jobs::command::{Registration, Release, StatusUpdate};
use raftq::jobs::cron::{CronChange, CronView, LostSlots, Missed, MissedChoice, NewCron, Placing};
use raftq::jobs::declarations::DeclareMode;
use raftq::jobs::dependencies::{AfterFailed, JobIds, Members};
use raftq::jobs::intake::{Intake, PERCENT_MAX, Progress, ProgressReport};
use raftq::jobs::job::attempt::{Attempt, JobDetails};
use raftq::jobs::job::signals::SendRequest;
use raftq::jobs::job::{AttemptView, Body, JobView, NewJob, Serves, Status, Verdict};
use raftq::jobs::options::{DURATION_MS_MAX, Options, PRIORITY_MAX, RETRIES_MAX, Setup, Tags};
use raftq::jobs::output_layout::{Layout, Span, Stream};
use raftq::jobs::queue_rules::{LIMIT_MAX, QueueChange, RATE_COUNT_MAX, Rate, Retain};
use raftq::raft::message::{
    AppendOutcome, Configuration, Entry, EntryKind, Learner, Message, Retired, SnapshotMeta, Voter,
};
use raftq::types::{
    ClusterId, CronName, DirId, Fence, Incarnation, Index, JobId, Level, Millis, NodeId, QueueName,
    Tag, Term, UniqueKey, WorkerId,
};
use raftq::wire::crons::{CronAdded, CronChanged, CronFilter};
use raftq::wire::hello::Reject;
use raftq::wire::hello::{Hello, Holding, PeerHello, Role, Welcome};
use raftq::wire::members::{Applicant, MemberChange, MembersChanged};
use raftq::wire::message::{
    ClusterStatus, Code, Filter, LeaderHint, LogLine, NodeStatus, QueueChanged, QueueFilter,
    QueueView, Refusal, Reply, Request, Submitted, WAIT_MS_MAX, Watch, Watched, Withdrawn,
    WorkerView,
};
use raftq::wire::peer::PeerMessage;
use raftq::wire::peer::bulk::BulkMessage;
use raftq::wire::reads::{Findings, Viewpoint};
use raftq::wire::request::LIST_LOG_MAX;

use crate::support::samples::Any;
use raftq::jobs::next_step::{AttemptNote, AttemptReport, NextStep, Note, RETRY_AFTER_MS_MAX};

fn job_id() -> impl Strategy<Value = JobId> {
    any::<[u8; 16]>().prop_map(JobId)
}

fn queue() -> impl Strategy<Value = QueueName> {
    "[A-Za-z0-9._-]{1,64}".prop_map(|text| QueueName::new(&text).expect("a name"))
}

fn intake() -> impl Strategy<Value = Intake> {
    prop_oneof![Just(Intake::Open), Just(Intake::Quiet), Just(Intake::Drain)]
}

fn held() -> impl Strategy<Value = Vec<(JobId, Fence)>> {
    vec((job_id(), number().prop_map(Fence)), 0..5)
}

fn worker() -> impl Strategy<Value = WorkerId> {
    "[A-Za-z0-9._-]{1,64}".prop_map(|text| WorkerId::new(&text).expect("a name"))
}

fn data(max: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..max).prop_map(Bytes::from)
}

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![0..200_u64, any::<u64>()].boxed()
}

fn body() -> impl Strategy<Value = Body> {
    prop_oneof![
        ("[a-z]{1,9}", vec("[^\0]{0,40}", 0..20))
            .prop_map(|(program, words)| Body::Command([vec![program], words].concat())),
        data(400).prop_map(Body::Payload),
    ]
}

pub(crate) fn new_job() -> impl Strategy<Value = NewJob> {
    (job_id(), queue(), body(), options())
        .prop_map(|(id, queue, body, options)| NewJob { id, queue, body, options })
        .boxed()
}

fn status() -> impl Strategy<Value = Status> {
    prop::sample::select(Status::ALL.to_vec())
}

fn hint() -> impl Strategy<Value = LeaderHint> {
    (number(), "[a-z0-9.:]{0,40}", number()).prop_map(|(id, addr, term)| LeaderHint {
        id: NodeId(id),
        addr,
        term: Term(term),
    })
}

fn refusal() -> impl Strategy<Value = Refusal> {
    let code = prop::sample::select(Code::ALL.to_vec());
    let fields = (code, ".{0,100}", any::<bool>(), option::of(number()), option::of(hint()));
    (fields, option::of(number()), option::of(any::<u32>())).prop_map(
        |(fields, incarnation, item)| {
            let (code, message, unknown, retry_after_ms, leader) = fields;
            let incarnation = incarnation.map(Incarnation);
            let call_ended = item.is_some_and(|it| it % 2 == 0);
            Refusal {
                code,
                message,
                unknown,
                retry_after_ms,
                leader,
                incarnation,
                item,
                call_ended,
            }
        },
    )
}

fn results<T: std::fmt::Debug>(
    ok: impl Strategy<Value = T>,
) -> impl Strategy<Value = Vec<Result<T, Refusal>>> {
    vec(prop_oneof![ok.prop_map(Ok), refusal().prop_map(Err)], 0..6)
}

fn serves() -> impl Strategy<Value = Serves> {
    let queues = prop::collection::btree_set(queue(), 1..5);
    prop_oneof![
        Just(Serves::Commands),
        queues.prop_map(|queues| Serves::Payloads(queues.into_iter().collect())),
    ]
}

pub(crate) fn update() -> impl Strategy<Value = StatusUpdate> {
    let verdict =
        (any::<bool>(), option::of(any::<i32>()), data(200), any::<bool>(), option::of(".{0,99}"));
    (job_id(), number(), verdict).prop_map(
        |(job, fence, (completed, exit_code, output, output_cut, error))| StatusUpdate {
            job,
            fence: Fence(fence),
            verdict: Verdict {
                completed,
                exit_code,
                layout: Layout::new([(Span::Printed(Stream::Stderr), output.len() / 2)]),
                output,
                output_cut,
                error,
            },
        },
    )
}

fn tags() -> impl Strategy<Value = Tags> {
    vec("[a-z]{1,9}(=[a-z0-9/:.]{1,9})?", 0..4)
        .prop_map(|tags| Tags::new(tags.iter().map(|tag| Tag::new(tag).expect("a tag"))))
}

/// Valid options, or `None` if all have their default values.
fn options() -> impl Strategy<Value = Option<Arc<Options>>> {
    let ms = || option::of(1..=DURATION_MS_MAX);
    let start = prop_oneof![
        Just((None, None)),
        (0..=DURATION_MS_MAX).prop_map(|ms| (Some(ms), None)),
        number().prop_map(|at| (None, Some(Millis(at)))),
    ];
    let backoff = (0..=DURATION_MS_MAX, 0..=DURATION_MS_MAX);
    let key = ("[ -~é]{1,60}", ms()).prop_map(|(key, ms)| (UniqueKey::new(&key).ok(), ms));
    let key = prop_oneof![Just((None, None)), key];
    let whole = (0..=PRIORITY_MAX, start, ms(), ms(), 0..=RETRIES_MAX, backoff, tags(), key)
        .prop_map(
            |(priority, (delay_ms, at_ms), ttl_ms, timeout_ms, retries, backoff, tags, key)| {
                Options {
                    priority,
                    delay_ms,
                    at_ms,
                    ttl_ms,
                    timeout_ms,
                    retries,
                    backoff_ms: backoff.0.min(backoff.1),
                    backoff_max_ms: backoff.0.max(backoff.1),
                    tags,
                    replace: key.0.is_some() && retries % 2 == 1,
                    unique: key.0,
                    unique_for_ms: key.1,
                    interruptions: (retries > 0).then_some(retries),
                    setup: Setup {
                        kill_after_ms: ttl_ms.map(|ms| ms % 60_000),
                        // More variables than a map may have.
                        env: (0..u32::from(priority == 0) * 129)
                            .map(|number| (format!("V{number}"), "a=b".into()))
                            .collect(),
                        ..Setup::default()
                    }
                    .shared(),
                    ..Options::default()
                }
            },
        );
    let tied = (vec(job_id(), 0..5), option::of(job_id()), any::<bool>(), 0..4_usize);
    let whole = (whole, tied).prop_map(|(options, (after, batch, hold, policy))| Options {
        after_failed: AfterFailed::ALL.get(policy).copied().filter(|_| hold || !after.is_empty()),
        after: JobIds::new(after),
        batch,
        hold,
        ..options
    });
    let array = (1..=100_000_u32, any::<Option<u64>>()).prop_map(|(size, array_digest)| {
        let setup = Setup { array_size: Some(size), array_digest, ..Setup::default() }.shared();
        Options::shared(Options { hold: true, setup, ..Options::default() })
    });
    prop_oneof![4 => Just(None), 4 => whole.prop_map(Options::shared), 1 => array].boxed()
}

fn past() -> impl Strategy<Value = AttemptView> {
    let times = (number(), number());
    (any::<u32>(), option::of(worker()), number(), times, option::of(any::<i32>()), ".{0,99}")
        .prop_map(|(attempt, worker, fence, times, exit_code, error)| AttemptView {
            attempt,
            worker,
            fence: Fence(fence),
            started_ms: Millis(times.0),
            ended_ms: Millis(times.1),
            exit_code,
            error,
        })
}

fn rate() -> impl Strategy<Value = Rate> {
    (1..=RATE_COUNT_MAX, 1..=DURATION_MS_MAX).prop_map(|(count, per_ms)| Rate { count, per_ms })
}

fn queue_change() -> impl Strategy<Value = QueueChange> {
    prop_oneof![
        Just(QueueChange::Pause),
        Just(QueueChange::Resume),
        Just(QueueChange::Drain),
        option::of(1..=LIMIT_MAX).prop_map(QueueChange::Limit),
        option::of(rate()).prop_map(QueueChange::Rate),
        option::of(retain()).prop_map(QueueChange::Retain),
    ]
}

fn retain() -> impl Strategy<Value = Retain> {
    let age = || option::of(0..=DURATION_MS_MAX);
    (number(), age(), option::of(number()), age()).prop_map(
        |(count, age_ms, dead_count, dead_age_ms)| Retain {
            count: Some(count),
            age_ms,
            dead_count,
            dead_age_ms,
        },
    )
}

fn cron_name() -> impl Strategy<Value = CronName> {
    "[A-Za-z0-9._-]{1,64}".prop_map(|text| CronName::new(&text).expect("a name"))
}

fn spec() -> impl Strategy<Value = String> {
    let minutes =
        (0..60u8, 1..60u8).prop_map(|(minute, step)| format!("{minute}/{step} * * jan,3 *"));
    prop_oneof![Just("@hourly".into()), minutes, (1..999u32).prop_map(|s| format!("@every {s}s"))]
}

fn missed() -> impl Strategy<Value = Missed> {
    prop::sample::select(Missed::ALL.to_vec())
}

fn new_cron() -> impl Strategy<Value = NewCron> {
    (cron_name(), spec(), "[A-Za-z/_+-]{1,64}", missed(), new_job()).prop_map(
        |(name, spec, tz, missed, NewJob { queue, body, options, .. })| {
            let is_array =
                |it: &Options| it.setup.as_ref().is_some_and(|it| it.array_size.is_some());
            let plain = options.filter(|it| !is_array(it)).map(|it| Options {
                at_ms: None,
                after: Options::NONE.after.clone(),
                after_failed: None,
                batch: None,
                hold: false,
                replace: false,
                ..Options::clone(&it)
            });
            let options = plain.and_then(Options::shared);
            NewCron { name, spec, tz, missed, queue, body, options }
        },
    )
}

fn cron_change() -> impl Strategy<Value = CronChange> {
    prop_oneof![
        Just(CronChange::Pause),
        Just(CronChange::Resume),
        Just(CronChange::Remove),
        job_id().prop_map(CronChange::Trigger),
    ]
}

fn cron_view() -> impl Strategy<Value = CronView> {
    let ms = || option::of(number().prop_map(Millis));
    let last = (ms(), option::of(job_id()), option::of("[^\0]{0,40}"));
    (new_cron(), number(), ms(), ms(), last, number(), any::<bool>()).prop_map(
        |(new, number, paused_ms, next_ms, last, fired, with_body)| CronView {
            source: with_body.then(|| new.name.clone()),
            name: new.name,
            spec: new.spec,
            tz: new.tz,
            missed: new.missed,
            queue: new.queue,
            created_ms: Millis(number),
            paused_ms,
            next_ms,
            last_slot_ms: last.0,
            last_job: last.1,
            last_error: last.2,
            fired,
            skipped: number,
            options: new.options,
            body: with_body.then_some(new.body),
            lost: LostSlots {
                left_out: number,
                last_missed_ms: next_ms,
                refused: fired,
                last_refused_ms: paused_ms,
                ..LostSlots::default()
            },
        },
    )
}

fn queue_view() -> impl Strategy<Value = QueueView> {
    let counts = (number(), number(), number(), number());
    let times = (option::of(number()), option::of(number()));
    let rules = (option::of(any::<u32>()), option::of(rate()), option::of(retain()));
    (queue(), counts, times, rules).prop_map(|(name, counts, times, (limit, rate, retain))| {
        QueueView {
            name,
            pending: counts.0,
            held: counts.1,
            running: counts.2,
            completed: counts.3,
            failed: counts.0,
            cancelled: counts.1,
            paused_ms: times.0.map(Millis),
            draining_ms: times.1.map(Millis),
            limit,
            rate,
            retain,
        }
    })
}

fn view(with_body: bool) -> impl Strategy<Value = JobView> {
    let body = body().prop_map(move |body| with_body.then_some(body));
    let times = (number(), option::of(number()), option::of(number()), option::of(number()));
    let asked = (options(), vec(past(), 0..3));
    let texts = (data(200), any::<bool>(), option::of(".{0,99}"));
    let held = (any::<u32>(), option::of(worker()), option::of(number()), option::of(any::<i32>()));
    (job_id(), queue(), status(), held, texts, times, (asked, body))
        .prop_map(move |(id, queue, status, held, texts, times, ((options, past), body))| {
            let (attempt, worker, fence, exit_code) = held;
            JobView {
                id,
                queue,
                status,
                attempt,
                worker,
                fence: fence.map(Fence),
                exit_code,
                output: texts.0,
                output_cut: texts.1,
                error: texts.2,
                created_ms: Millis(times.0),
                started_ms: times.1.map(Millis),
                finished_ms: times.2.map(Millis),
                options,
                held_ms: times.3.map(Millis),
                progress: times.3.map(|at| Progress {
                    percent: 7,
                    note: if at % 2 == 0 { String::new() } else { "half".into() },
                    at_ms: Millis(at),
                }),
                waits_for: attempt % 3,
                preview: (attempt % 2 == 1).then(|| "echo hello".into()),
                members: times.3.map(|count| Members {
                    open: count,
                    closed: count % 2 == 0,
                    ..Members::default()
                }),
                interrupted: attempt % 2,
                past: if with_body { past } else { Vec::new() },
                body,
                layout: Layout::NONE,
                record: None,
            }
        })
        .boxed()
}

fn requests() -> impl Strategy<Value = Request> {
    let start = || (worker(), number().prop_map(Incarnation));
    prop_oneof![
        Just(Request::Ping),
        Just(Request::ListWorkers),
        new_job().prop_map(Request::SubmitJob),
        vec(new_job(), 0..5).prop_map(Request::SubmitBatch),
        vec(new_job(), 0..5).prop_map(Request::SubmitAtomic),
        job_id().prop_map(Request::get_job),
        (
            option::of(status()),
            option::of(queue()),
            option::of(worker()),
            option::of(job_id()),
            0..=1000_u32
        )
            .prop_map(|(status, queue, worker, after, limit)| {
                Request::ListJobs(Box::new(Filter {
                    status,
                    queue,
                    worker,
                    after,
                    limit,
                    ..Filter::default()
                }))
            }),
        inspection::reads(),
        inspection::read_outputs(),
        (vec(job_id(), 0..9), 0..=WAIT_MS_MAX)
            .prop_map(|(ids, wait_ms)| Request::WaitJobs { ids, wait_ms }),
        vec(job_id(), 0..9).prop_map(|ids| Request::CancelJobs { ids }),
        prop_oneof![Just(Viewpoint::Leader), Just(Viewpoint::Local)]
            .prop_map(|of| Request::GetClusterStatus(of, Findings::Omit)),
        (number(), 0..=LIST_LOG_MAX)
            .prop_map(|(from, limit)| Request::ListLog { from: Index(from), limit }),
        option::of(number()).prop_map(|to| Request::TransferLeadership { to: to.map(NodeId) }),
        number().prop_map(|id| Request::ChangeMembers(MemberChange::Remove(NodeId(id)))),
        (option::of(number()), any::<([u8; 16], bool, bool)>(), "[a-z0-9.:]{0,30}").prop_map(
            |(id, (dir, observer, replace), addr)| {
                let (id, dir, level_max) = (id.map(NodeId), DirId(dir), Level::NEWEST);
                Request::ChangeMembers(MemberChange::Join(Applicant {
                    id,
                    dir,
                    addr,
                    level_max,
                    observer,
                    replace,
                }))
            }
        ),
        any::<bool>().prop_map(|hold| Request::HoldLevel { hold }),
        tokens::changes().prop_map(Request::ChangeKeys),
        Just(Request::ListTokens),
        level_7_request(),
        tokens::on_behalf(vec(job_id(), 0..9)),
        (option::of(queue()), 1..=1000_u32)
            .prop_map(|(after, limit)| { Request::ListQueues(QueueFilter { after, limit }) }),
        (queue(), queue_change())
            .prop_map(|(queue, change)| Request::ChangeQueue { queue, change }),
        vec(job_id(), 0..9).prop_map(Request::retrying),
        vec(job_id(), 0..9).prop_map(|ids| Request::PurgeJobs { ids }),
        watches().prop_map(Request::Watch),
        (worker(), intake()).prop_map(|(worker, intake)| Request::ChangeWorker { worker, intake }),
        job_id().prop_map(|id| Request::CloseBatch { id }),
        (job_id(), number(), 0..=PERCENT_MAX, ".{0,60}").prop_map(|(job, fence, percent, note)| {
            Request::ReportProgress(ProgressReport { job, fence: Fence(fence), percent, note })
        }),
        (new_cron(), any::<bool>(), option::of(cron_name())).prop_map(|(cron, replace, source)| {
            Request::AddCron(Box::new(cron), Placing { replace, source }, MissedChoice::Given)
        }),
        (cron_name(), cron_change())
            .prop_map(|(name, change)| Request::ChangeCron { name, change }),
        (option::of(cron_name()), option::of(cron_name()), 1..=1000_u32)
            .prop_map(|(name, after, limit)| Request::ListCrons(CronFilter { name, after, limit })),
        (start(), 1..=4096_u32, serves(), tags(), option::of(number())).prop_map(
            |((worker, incarnation), slots, serves, tags, gave_up)| {
                let (incarnation, gave_up) =
                    (incarnation.min(Incarnation::MAX), gave_up.map(Incarnation));
                let new = Registration { worker, incarnation, slots, serves, tags, gave_up };
                Request::RegisterWorker(new, None)
            }
        ),
        (start(), any::<bool>(), held()).prop_map(|((worker, incarnation), draining, held)| {
            Request::Heartbeat { worker, incarnation, draining, held }
        }),
        (start(), number(), 0..=256_u32, 0..=WAIT_MS_MAX).prop_map(
            |((worker, incarnation), after, max, wait_ms)| {
                Request::Reserve { worker, incarnation, after: Fence(after), max, wait_ms }
            }
        ),
        update().prop_map(Request::UpdateJobStatus),
        vec(update().prop_map_into(), 0..5).prop_map(Request::BatchUpdateJobStatus),
        (start(), vec((job_id(), number().prop_map(Fence)), 0..5), any::<bool>()).prop_map(
            |((worker, incarnation), jobs, leaving)| {
                Request::ReleaseJobs(Release { worker, incarnation, jobs, leaving })
            }
        ),
    ]
}

fn position() -> impl Strategy<Value = Position> {
    (number(), any::<u32>()).prop_map(|(index, n)| Position { index: Index(index), n })
}

fn watches() -> impl Strategy<Value = Watch> {
    let from = prop_oneof![
        Just((None, false)),
        Just((None, true)),
        position().prop_map(|at| (Some(at), false))
    ];
    let only = (option::of(queue()), option::of(job_id()), any::<bool>());
    (from, only, 0..=WAIT_MS_MAX).prop_map(
        |((after, oldest), (queue, job, no_progress), wait_ms)| Watch {
            after,
            oldest,
            queue,
            job,
            no_progress,
            wait_ms,
        },
    )
}

fn events() -> impl Strategy<Value = Event> {
    let whose = (
        option::of(job_id()),
        option::of(queue()),
        option::of(any::<u32>()),
        option::of(any::<u8>()),
        option::of(worker()),
    );
    let how = (
        option::of(number()),
        option::of(any::<i32>()),
        option::of("[ -~]{0,40}"),
        option::of(number()),
        option::of(queue_change()),
    );
    let cron =
        (cron_name(), option::of(number()), option::of(number())).prop_map(|(name, slot, next)| {
            OfCron { name, slot_ms: slot.map(Millis), next_ms: next.map(Millis) }
        });
    let said = (any::<u8>(), "[ -~]{0,40}").prop_map(|(percent, note)| Said { percent, note });
    let rare =
        (option::of(intake()), option::of(said), option::of(cron), option::of("[ -~]{1,64}"));
    let what = prop::sample::select(What::ALL.as_slice());
    (position(), number(), what, whose, how, rare).prop_map(
        |(position, now, what, whose, how, rare)| {
            let (intake, progress, cron, by) = rare;
            let (job, queue, attempt, priority, worker) = whose;
            let (fence, exit_code, error, held, rule) = how;
            let change = Change {
                what,
                job,
                queue,
                attempt,
                priority,
                worker,
                fence: fence.map(Fence),
                exit_code,
                error: error.map(Into::into),
                held_ms: held.map(Millis),
                rule: rule.map(Box::new),
                group_rule: None,
                intake,
                progress: progress.map(Box::new),
                cron: cron.map(Box::new),
                by: by.map(Into::into),
            };
            Event { position, now_ms: Millis(now), change }
        },
    )
}

fn assignments() -> impl Strategy<Value = Vec<Attempt>> {
    let one = (job_id(), queue(), any::<u32>(), body());
    (0..1_000_000_u64, vec(one, 0..5)).prop_map(|(first, jobs)| {
        let jobs = jobs.into_iter().zip(first..);
        let assignment = |((id, queue, attempt, body), fence)| Attempt {
            id,
            queue,
            attempt,
            fence: Fence(fence),
            timeout_ms: None,
            body,
            setup: None,
            details: JobDetails::NONE,
            clean: false,
        };
        jobs.map(assignment).collect()
    })
}

fn node_status() -> impl Strategy<Value = NodeStatus> {
    (
        number(),
        "[a-z0-9.:]{0,40}",
        "[a-z]{0,9}",
        any::<bool>(),
        number(),
        number(),
        number(),
        "[0-9a-f]{32}",
    )
        .prop_map(
            |(id, addr, role, is_alive, match_index, applied_index, digest_index, digest)| {
                NodeStatus {
                    id: NodeId(id),
                    addr,
                    role,
                    is_alive,
                    match_index: Index(match_index),
                    applied_index: Index(applied_index),
                    digest_index: Index(digest_index),
                    digest,
                }
            },
        )
}

fn cluster_status() -> impl Strategy<Value = Reply> {
    let status_of_all = (
        any::<[u8; 16]>(),
        any::<bool>(),
        number(),
        option::of(number()),
        (vec(node_status(), 0..4), 1..9_u32),
    );
    status_of_all
        .prop_map(|(cluster, from_leader, term, leader, (nodes, level))| {
            Reply::ClusterStatus(
                Box::new(ClusterStatus {
                    cluster_id: ClusterId(cluster),
                    node: NodeId(1),
                    from_leader,
                    term: Term(term),
                    leader: leader.map(NodeId),
                    commit_index: Index(term),
                    nodes,
                    level: Level(level),
                    level_max: Level(level),
                    level_is_held: level.is_multiple_of(2),
                    level_waits_for: (0..u64::from(level % 4)).map(NodeId).collect(),
                    learners: (0..term % 3).map(NodeId).collect(),
                    in_sync: (0..term % 5).map(NodeId).collect(),
                    committed_voters: (0..term % 2).map(NodeId).collect(),
                }),
                None,
            )
        })
        .boxed()
}

fn replies() -> impl Strategy<Value = Reply> {
    let submitted =
        || {
            (job_id(), any::<bool>(), option::of(number()))
                .prop_map(|(id, created, index)| Submitted { id, created, index: index.map(Index) })
        };
    prop_oneof![
        Just(Reply::Pong),
        Just(Reply::Registered),
        submitted().prop_map(Reply::Submitted),
        results(submitted()).prop_map(Reply::SubmittedBatch),
        (number(), intake(), vec((number(), option::of(status())), 0..5)).prop_map(
            |(term, intake, over)| {
                let withdrawn = |(fence, status)| Withdrawn { fence: Fence(fence), status };
                let withdrawn = over.into_iter().map(withdrawn).collect();
                Reply::HeartbeatAck { term: Term(term), intake, withdrawn }
            }
        ),
        any::<u32>().prop_map(|running| Reply::WorkerChanged { running }),
        (number(), number(), any::<bool>()).prop_map(|(open, failed, closed)| {
            Reply::BatchClosed(Members { open, failed, closed, ..Members::default() }, None)
        }),
        Just(Reply::ProgressNoted),
        results(Just(())).prop_map(Reply::Updated),
        any::<u32>().prop_map(|count| Reply::Released { count }),
        assignments().prop_map(Reply::Reserved),
        view(true).prop_map(|job| Reply::Job(Box::new(job))),
        (vec(view(false), 0..5), any::<bool>(), option::of(job_id()))
            .prop_map(|(jobs, more, after)| Reply::Jobs { jobs, more, after }),
        inspection::explanations(),
        inspection::outputs(),
        (number(), view(true)).prop_map(|(index, job)| Reply::ReadAt {
            index: Index(index),
            reply: Box::new(Reply::Job(Box::new(job))),
        }),
        results(view(false)).prop_map(Reply::Waited),
        results(status()).prop_map(Reply::Cancelled),
        results(Just(())).prop_map(Reply::Retried),
        results(Just(())).prop_map(Reply::Purged),
        (vec(events(), 0..5), position())
            .prop_map(|(events, next)| Reply::Watched(Watched { events, next })),
        (any::<bool>(), option::of(number())).prop_map(|(created, next)| {
            Reply::CronAdded(CronAdded { created, next_ms: next.map(Millis), replaced: !created })
        }),
        (option::of(number()), option::of(job_id())).prop_map(|(next, job)| {
            Reply::CronChanged(CronChanged { next_ms: next.map(Millis), job })
        }),
        (vec(cron_view(), 0..4), any::<bool>())
            .prop_map(|(crons, more)| Reply::Crons { crons, more }),
        (number(), number()).prop_map(|(pending, running)| {
            Reply::QueueChanged(QueueChanged { pending, running })
        }),
        (vec(queue_view(), 0..4), any::<bool>())
            .prop_map(|(queues, more)| Reply::Queues { queues, more }),
        vec((worker(), number(), serves(), tags(), any::<u32>()), 0..4).prop_map(|workers| {
            let view = |(id, incarnation, serves, tags, slots)| WorkerView {
                id,
                incarnation: Incarnation(incarnation),
                serves,
                tags,
                slots,
                running: slots / 2,
                state: "live".into(),
                registered_ms: Millis(5),
                intake: if slots % 2 == 0 { Intake::Open } else { Intake::Quiet },
            };
            Reply::Workers(workers.into_iter().map(view).collect())
        }),
        cluster_status(),
        vec((number(), number(), ".{0,30}"), 0..4).prop_map(|lines| {
            let line = |(index, term, summary)| LogLine {
                index: Index(index),
                term: Term(term),
                kind: "noop".into(),
                bytes: 5,
                now_ms: Millis(6),
                summary,
            };
            Reply::Log(lines.into_iter().map(line).collect())
        }),
        number().prop_map(|to| Reply::Transferred { to: NodeId(to) }),
        (number(), any::<(bool, u32)>()).prop_map(|(id, (changed, voters))| Reply::MembersChanged(
            MembersChanged { id: NodeId(id), changed, voters }
        )),
        any::<bool>().prop_map(|hold| Reply::LevelHeld { hold }),
        Just(Reply::KeysChanged),
        Just(Reply::Limits(Box::default())),
        any::<([u64; 3], bool)>().prop_map(|([completed, cancelled, failed], more)| {
            Reply::PurgePreview { completed, cancelled, failed, more }
        }),
        tokens::tokens(),
        refusal().prop_map(Reply::Refused),
    ]
    .boxed()
}

fn meta() -> impl Strategy<Value = SnapshotMeta> {
    let voter = ("[a-z0-9.:]{0,30}", option::of(any::<[u8; 16]>()));
    let level = (1..9_u32, any::<bool>());
    (number(), number(), any::<[u8; 16]>(), vec(voter, 1..=7), level).prop_map(
        |(index, term, cluster, voters, (level, is_held))| {
            let voters = voters.into_iter().zip(1..);
            let voters =
                voters.map(|((addr, dir), id)| Voter { id: NodeId(id), addr, dir: dir.map(DirId) });
            let (some, dir) = (level.saturating_sub(5) as usize, DirId(cluster));
            let learner =
                |id| Learner { id: NodeId(id), addr: format!("h:{id}"), dir, is_observer: is_held };
            let retired =
                |id| Retired { id: NodeId(id), dir: is_held.then_some(dir), is_replaced: is_held };
            SnapshotMeta {
                index: Index(index),
                term: Term(term),
                configuration: Configuration {
                    cluster: ClusterId(cluster),
                    voters: voters.collect(),
                    level: Level(level),
                    // Before the level rises, only the file records the hold.
                    is_held: is_held && level > 1,
                    learners: (8..).take(some).map(learner).collect(),
                    retired: (20..).take(some / 2).map(retired).collect(),
                    id_floor: (some > 2).then_some(NodeId(19)),
                },
            }
        },
    )
}

fn append() -> impl Strategy<Value = Message> {
    let kinds = vec![EntryKind::Noop, EntryKind::Configuration, EntryKind::Command];
    let entry = (number(), prop::sample::select(kinds), data(60));
    ([number(), number(), number(), number(), number()], 0..u64::MAX - 10, vec(entry, 0..6))
        .prop_map(|([term, prev_term, commit, session, round], prev, entries)| {
            let entries = entries.into_iter().zip(prev + 1..);
            let entries = entries.map(|((term, kind, data), index)| Entry {
                index: Index(index),
                term: Term(term),
                kind,
                data,
            });
            Message::AppendEntries {
                term: Term(term),
                prev_index: Index(prev),
                prev_term: Term(prev_term),
                entries: entries.collect(),
                commit_index: Index(commit),
                session,
                round,
            }
        })
}

fn messages() -> impl Strategy<Value = Message> {
    let pair = || (number().prop_map(Index), number().prop_map(Term));
    let term = || number().prop_map(Term);
    let outcome = prop_oneof![
        number().prop_map(|index| AppendOutcome::Accepted { match_index: Index(index) }),
        (number(), pair()).prop_map(|(prev, (hint_index, hint_term))| {
            AppendOutcome::Rejected { prev_index: Index(prev), hint_index, hint_term }
        }),
    ];
    prop_oneof![
        (term(), pair()).prop_map(|(term, (last_index, last_term))| Message::PreVote {
            term,
            last_index,
            last_term
        }),
        (term(), any::<bool>()).prop_map(|(term, granted)| Message::PreVoteReply { term, granted }),
        (term(), pair(), any::<bool>()).prop_map(|(term, (last_index, last_term), transfer)| {
            Message::Vote { term, last_index, last_term, transfer }
        }),
        (term(), any::<bool>()).prop_map(|(term, granted)| Message::VoteReply { term, granted }),
        append(),
        (term(), outcome, number(), number(), option::of(number())).prop_map(
            |(term, outcome, session, round, healing)| Message::AppendReply {
                term,
                outcome,
                session,
                round,
                healing,
            },
        ),
        (term(), meta()).prop_map(|(term, meta)| Message::InstallSnapshot { term, meta }),
        term().prop_map(|term| Message::TimeoutNow { term }),
        (term(), number(), any::<bool>()).prop_map(|(term, token, healing)| Message::ReadIndex {
            term,
            token,
            healing
        }),
        (term(), number(), option::of(number())).prop_map(|(term, token, index)| {
            Message::ReadIndexReply { term, token, index: index.map(Index) }
        }),
    ]
    .boxed()
}

fn peer_messages() -> impl Strategy<Value = PeerMessage> {
    let digest = (number().prop_map(Index), any::<u128>());
    (any::<u16>(), number(), number(), vec(digest, 0..=4), messages())
        .prop_map(|(group, wall, applied, digests, message)| PeerMessage {
            group,
            wall_ms: Millis(wall),
            applied_index: Index(applied),
            digests,
            message,
        })
        .boxed()
}

fn bulk() -> impl Strategy<Value = BulkMessage> {
    let id = any::<[u8; 16]>;
    prop_oneof![
        (number(), meta(), id(), number()).prop_map(|(term, meta, id, bytes)| BulkMessage::Offer {
            term: Term(term),
            meta,
            id,
            bytes
        }),
        (id(), number()).prop_map(|(id, offset)| BulkMessage::Accept { id, offset }),
        (number(), any::<bool>(), ".{0,50}").prop_map(|(term, held, reason)| {
            BulkMessage::Decline { term: Term(term), held, reason }
        }),
        (id(), number(), data(500)).prop_map(|(id, offset, data)| BulkMessage::Chunk {
            id,
            offset,
            data
        }),
        (id(), number()).prop_map(|(id, offset)| BulkMessage::Window { id, offset }),
        id().prop_map(|id| BulkMessage::Done { id }),
    ]
    .boxed()
}

fn holding() -> impl Strategy<Value = Option<Holding>> {
    let holding = (any::<([u8; 16], bool)>(), number(), option::of(any::<[u8; 16]>()));
    option::of(holding.prop_map(|((cluster, healing), last, recorded)| Holding {
        cluster: ClusterId(cluster),
        last_index: Index(last),
        healing,
        recorded: recorded.map(DirId),
        retired: !healing,
    }))
}

fn handshakes() -> impl Strategy<Value = Any> {
    let peer = (number(), any::<[u8; 16]>(), number(), any::<u32>());
    let token = option::of("rq_[0-9a-z]{8}_[0-9a-zA-Z]{49}");
    let hello = (any::<(u32, u32, [u8; 16], bool)>(), "[ -~]{0,128}", option::of(peer), holding());
    let hello = (hello, token).prop_map(|(((a, b, cluster, bulk), agent, peer, log), token)| {
        let peer = peer.map(|(node, dir, expects, peers_crc)| PeerHello {
            node: NodeId(node),
            dir: DirId(dir),
            expects: NodeId(expects),
            peers_crc,
            short_of_memory: false,
            level_max: Level::NEWEST,
            addr: bulk.then(|| format!("h:{a}")),
            dialled: None,
        });
        let role = match (&peer, bulk) {
            (None, _) => Role::Client,
            (Some(_), false) => Role::Raft,
            (Some(_), true) => Role::Bulk,
        };
        let (version_min, version_max) = (a.min(b), a.max(b));
        Any::Hello(Hello {
            version_min,
            version_max,
            cluster: ClusterId(cluster),
            role,
            agent,
            peer,
            log,
            token: token.as_deref().map(Secret::new),
        })
    });
    let nodes = vec((number().prop_map(NodeId), "[a-z0-9.:]{0,40}"), 0..8);
    let welcome = (
        any::<(u32, [u8; 16], [u8; 16], u32, u32)>(),
        number(),
        option::of(hint()),
        nodes,
        holding(),
    );
    let welcome =
        welcome.prop_map(|((version, cluster, dir, frame, flight), node, leader, nodes, log)| {
            Any::Welcome(Welcome {
                version,
                cluster: ClusterId(cluster),
                node: NodeId(node),
                dir: DirId(dir),
                leader,
                nodes,
                frame_bytes_max: frame,
                in_flight_max: flight,
                level: Level::FIRST,
                level_max: Level::NEWEST,
                log,
            })
        });
    let code = prop::sample::select(Code::ALL.to_vec());
    let reject = (code, ".{0,99}", any::<(u32, u32)>(), holding());
    let reject = reject.prop_map(|(code, message, (version_min, version_max), log)| {
        Any::Reject(Reject { code, message, version_min, version_max, log })
    });
    prop_oneof![hello, welcome, reject].boxed()
}

pub(crate) fn any_message() -> impl Strategy<Value = Any> {
    prop_oneof![
        handshakes(),
        requests().prop_map(Any::Request),
        replies().prop_map(Any::Reply),
        peer_messages().prop_map(Any::Peer),
        bulk().prop_map(Any::Bulk),
    ]
}

fn next_step() -> impl Strategy<Value = NextStep> {
    prop_oneof![
        Just(NextStep::Usual),
        Just(NextStep::Final),
        (0..=RETRY_AFTER_MS_MAX).prop_map(NextStep::RetryAfter),
        (0..=RETRY_AFTER_MS_MAX).prop_map(NextStep::HoldGroup),
    ]
}

/// Unlike a note, a report can have a delay that counts.
fn reported_next_step() -> impl Strategy<Value = NextStep> {
    prop_oneof![
        4 => next_step(),
        1 => (0..=RETRY_AFTER_MS_MAX).prop_map(NextStep::CountedRetryAfter),
        1 => (0..=RETRY_AFTER_MS_MAX).prop_map(NextStep::CountedHoldGroup),
    ]
}

fn level_7_request() -> impl Strategy<Value = Request> {
    prop_oneof![
        Just(Request::GetLimits),
        job_id().prop_map(|id| Request::ReadOutput(raftq::wire::output::ReadOutput {
            served_by: raftq::wire::output::ServedBy::Leader,
            id,
            ..Default::default()
        })),
        any::<Option<u64>>().prop_map(|at| Request::PreviewPurge {
            limits: Box::default(),
            queue: None,
            retain: None,
            at_ms: at.map(Millis)
        }),
        option::of(number()).prop_map(|count| {
            let mut change = raftq::jobs::limits::LimitsChange::default();
            change.finished_count_max = count;
            Request::ChangeLimits(change)
        }),
        (job_id(), number(), number()).prop_map(|(job, fence, ms)| Request::ExtendAttempt(
            raftq::jobs::intake::Extension::new(job, Fence(fence), ms)
        )),
        vec(job_id(), 0..9).prop_map(|ids| Request::RetryJobs {
            ids,
            mode: RetryMode { ignores_after: true, ..RetryMode::default() }
        }),
        vec(job_id(), 0..9).prop_map(|ids| Request::RunNow { ids }),
        (vec(job_id(), 0..9), any::<bool>()).prop_map(|(ids, ignore_after)| Request::RetryJobs {
            ids,
            mode: RetryMode { ignores_after: ignore_after, keeps: KeptProgress::StepsAndWaits }
        }),
        (job_id(), any::<u64>(), "[a-z]{1,9}", any::<u32>()).prop_map(
            |(job, fence, name, from)| {
                Request::ReadCalls { job, fence: Fence(fence), name, from }
            }
        ),
        (any::<bool>(), 1u32..99, "[a-z]{1,9}").prop_map(|(is_check, limit, name)| {
            let crons = [serde_json::json!({"name": name, "spec": "@daily"})];
            let declared = serde_json::json!({"limit": limit, "crons": crons});
            let mode = if is_check { DeclareMode::Check } else { DeclareMode::Record };
            let declared = serde_json::from_value(declared).unwrap();
            Request::Declare { queue: QueueName::default(), mode, declared }
        }),
        (vec(job_id(), 0..9), "[a-z*]{1,9}", any::<bool>())
            .prop_map(|(ids, name, dry_run)| Request::RedoJobs { ids, name, mode: dry_run.into() }),
        (job_id(), "[a-z]{1,9}", vec(any::<u8>(), 0..9), any::<bool>()).prop_map(
            |(id, name, value, json)| Request::SendSignal(
                SendRequest { json, ..SendRequest::text(id, &name, value) }.into()
            )
        ),
        (vec(job_id(), 0..9), 0u8..10, any::<bool>()).prop_map(|(ids, priority, for_retry)| {
            let options = serde_json::from_value(serde_json::json!({"priority": priority}));
            Request::UpdateJobs { ids, options: options.unwrap(), target: for_retry.into() }
        }),
        (vec(queue(), 0..4), 0u32..9)
            .prop_map(|(queues, limit)| Request::ListGroups { queues, limit }),
        (queue(), 1u32..9).prop_map(|(queue, limit)| Request::ChangeGroupRules {
            queue,
            change: raftq::jobs::groups::GroupRuleChange::OrderedLimit(limit)
        }),
        (job_id(), number(), next_step()).prop_map(|(job, fence, next)| {
            Request::NoteAttempt(AttemptNote::new(job, Fence(fence), Note::Next(next)))
        }),
        vec((update(), reported_next_step()), 1..4).prop_map(|reports| {
            let failed = reports.into_iter().map(|(mut update, next)| {
                update.verdict.completed = false;
                AttemptReport::new(update, next)
            });
            Request::BatchUpdateJobStatus(failed.collect())
        }),
    ]
    .boxed()
}
