//! Tests each documented limit at its value and one above, through frames, HTTP and the command
//! line. The values are literals, so that changing a constant fails this test.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftq::Lease;
use raftq::client::job::new_id;
use raftq::jobs::command::{Registration, StatusUpdate};
use raftq::jobs::cron::{Missed, MissedChoice, NewCron, Placing};
use raftq::jobs::dependencies::JobIds;
use raftq::jobs::intake::ProgressReport;
use raftq::jobs::job::{Body, NewJob, Serves, Verdict};
use raftq::jobs::options::{Options, Setup, Tags};
use raftq::jobs::queue_rules::{QueueChange, Rate};
use raftq::types::{CronName, Fence, Incarnation, JobId, QueueName, Tag, UniqueKey, WorkerId};
use raftq::wire::message::{Code, Filter, Reply, Request};
use serde_json::{Value, json};

use crate::support::harness::Cluster;
use crate::support::http::{call, get};
use crate::support::net_client::Client;

/// This queue is paused, so none of the jobs runs.
const QUEUE: &str = "limits";

const TEN_YEARS_MS: usize = 316_224_000_000;

/// One request in each form. A form is `None` if it cannot express the request.
#[derive(Default)]
struct Forms {
    frame: Option<Request>,
    /// Method, path and body.
    http: Option<(&'static str, String, Value)>,
    /// Arguments and stdin.
    cli: Option<(Vec<String>, String)>,
}

impl Forms {
    fn frame(self, request: Request) -> Self {
        Self { frame: Some(request), ..self }
    }

    fn http(self, method: &'static str, path: &str, body: Value) -> Self {
        Self { http: Some((method, path.into(), body)), ..self }
    }

    /// The arguments are split at spaces.
    fn cli(self, args: &str, stdin: String) -> Self {
        Self { cli: Some((args.split(' ').map(String::from).collect(), stdin)), ..self }
    }
}

/// A name, the limit, and a function that builds the request for a value.
type Limit<'a> = (&'static str, usize, &'a dyn Fn(usize) -> Forms);

fn x(count: usize) -> String {
    "x".repeat(count)
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("n{number}")).collect()
}

fn variables(count: usize) -> BTreeMap<String, String> {
    names(count).into_iter().map(|name| (name, "x".into())).collect()
}

fn flags(flag: &str, values: impl IntoIterator<Item = String>) -> String {
    values.into_iter().map(|value| format!("--{flag} {value}")).collect::<Vec<_>>().join(" ")
}

fn env_flags(env: &BTreeMap<String, String>) -> String {
    flags("env", env.iter().map(|(name, value)| format!("{name}={value}")))
}

fn queue() -> QueueName {
    QueueName::new(QUEUE).unwrap()
}

fn new_job(options: Options) -> NewJob {
    let body = Body::Command(vec!["true".into()]);
    NewJob { id: new_id(), queue: queue(), body, options: Options::shared(options) }
}

fn with_setup(setup: Setup) -> Options {
    Options { setup: setup.shared(), ..Options::default() }
}

/// A submit with one option. `options` is `None` where the library's types cannot hold the value.
fn option(key: &str, value: &Value, flags: &str, options: Option<Options>) -> Forms {
    let forms =
        Forms { frame: options.map(|it| Request::SubmitJob(new_job(it))), ..Forms::default() };
    forms
        .http("POST", "jobs", json!({"queue": QUEUE, "command": ["true"], key: value}))
        .cli(&format!("submit --queue {QUEUE} {flags} -- true"), String::new())
}

fn plain_option(key: &str, value: &Value, set: impl FnOnce(&mut Options)) -> Forms {
    let mut options = Options::default();
    set(&mut options);
    let text = value.as_str().map_or_else(|| value.to_string(), String::from);
    option(key, value, &format!("--{key} {text}"), Some(options))
}

fn duration(key: &str, ms: usize, set: impl FnOnce(&mut Options, u64)) -> Forms {
    plain_option(key, &json!(format!("{ms}ms")), |options| set(options, ms as u64))
}

fn env(env: BTreeMap<String, String>) -> Forms {
    let (value, flags) = (json!(env), env_flags(&env));
    option("env", &value, &flags, Some(with_setup(Setup { env, ..Setup::default() })))
}

/// Builds a submit. The command line receives it as a batch line, which has no size limit.
fn body(body: Body, mut object: Value) -> Forms {
    object["queue"] = json!(QUEUE);
    Forms::default()
        .frame(Request::SubmitJob(NewJob::plain(new_id(), queue(), body)))
        .cli("submit --batch -", object.to_string())
        .http("POST", "jobs", object)
}

fn command(words: Vec<String>) -> Forms {
    let object = json!({"command": words});
    body(Body::Command(words), object)
}

fn cron(spec: &str, env: BTreeMap<String, String>) -> Forms {
    let name = || format!("c{}", new_id());
    let object = json!({"spec": spec, "queue": QUEUE, "command": ["true"], "env": env});
    let mut args = vec!["cron".into(), "add".into(), name(), spec.into()];
    let rest = format!("--queue {QUEUE} {} -- true", env_flags(&env));
    args.extend(rest.split_whitespace().map(String::from));
    let NewJob { queue, body, options, .. } =
        new_job(with_setup(Setup { env, ..Setup::default() }));
    let (spec, tz, missed) = (spec.into(), "UTC".into(), Missed::Skip);
    let cron =
        NewCron { name: CronName::new(&name()).unwrap(), spec, tz, missed, queue, body, options };
    Forms { cli: Some((args, String::new())), ..Forms::default() }
        .frame(Request::AddCron(Box::new(cron), Placing::default(), MissedChoice::Given))
        .http("PUT", &format!("crons/{}", name()), object)
}

fn register(slots: usize, queues: usize, tags: usize) -> Forms {
    let registration = Registration {
        worker: WorkerId::new(&format!("w{}", new_id())).unwrap(),
        incarnation: Incarnation(1),
        slots: slots as u32,
        serves: Serves::Payloads(names(queues).iter().map(|it| it.parse().unwrap()).collect()),
        gave_up: None,
        tags: Tags::new(names(tags).iter().map(|tag| Tag::new(tag).unwrap())),
    };
    let object = json!({"slots": slots, "queues": names(queues), "tags": names(tags)});
    Forms::default().frame(Request::RegisterWorker(registration, None)).http(
        "POST",
        &format!("workers/w{}:register", new_id()),
        object,
    )
}

fn update(output_bytes: usize) -> StatusUpdate {
    let verdict = Verdict { output: x(output_bytes).into(), ..Verdict::failed("no".into()) };
    StatusUpdate { job: new_id(), fence: Fence(1), verdict }
}

fn attempts(count: usize) -> Vec<(JobId, Fence)> {
    (0..count).map(|_| (new_id(), Fence(1))).collect()
}

fn attempts_json(count: usize) -> Vec<Value> {
    (0..count).map(|_| json!({"id": new_id().to_string(), "fence": 1})).collect()
}

fn ask(client: &mut Client, request: &Request) -> Reply {
    client.send(7, request);
    client.reply().1
}

fn connect(cluster: &Cluster) -> Client {
    Client::connect(cluster.addr(1).parse().unwrap())
}

/// Sends each form of each limit, and returns the failures. A request that is rejected only because
/// its job or worker is unknown counts as within the limit.
fn check(cluster: &Cluster, limits: &[Limit<'_>]) -> Vec<String> {
    let mut faults = Vec::new();
    let mut client = connect(cluster);
    for (name, max, forms) in limits {
        for (value, wanted) in [(*max, Some(true)), (max + 1, Some(false))] {
            let Forms { frame, http, cli } = forms(value);
            let is_about_attempts = name.starts_with("attempt:");
            let mut judge = |form: &str, is_accepted: Option<bool>, said: String| {
                if is_accepted != wanted {
                    let said: String = said.chars().take(300).collect();
                    faults.push(format!("{name} {value} by {form}: {said}"));
                }
            };
            if let Some(request) = frame {
                let reply = ask(&mut client, &request);
                let is_accepted = match &reply {
                    Reply::Refused(refusal) if refusal.code == Code::InvalidArgument => Some(false),
                    Reply::Refused(_) => is_about_attempts.then_some(true),
                    _ => Some(true),
                };
                judge("frame", is_accepted, format!("{reply:?}"));
            }
            if let Some((method, path, body)) = http {
                let answer = call(cluster.addr(1), method, &path, &body);
                let is_accepted = match answer.status {
                    200 | 201 => Some(true),
                    400 => Some(false),
                    404 | 409 => is_about_attempts.then_some(true),
                    _ => None,
                };
                judge("HTTP", is_accepted, answer.text());
            }
            if let Some((args, stdin)) = cli {
                let args: Vec<&str> = args.iter().map(String::as_str).collect();
                let output = cluster.raftq_in(&args, stdin.as_bytes());
                let is_accepted = output.status.code().filter(|code| [0, 2].contains(code));
                let said = String::from_utf8_lossy(&output.stderr).into();
                judge("CLI", is_accepted.map(|code| code == 0), said);
            }
        }
    }
    faults
}

fn check_bodies(cluster: &Cluster) -> Vec<String> {
    let limits: &[Limit<'_>] = &[
        ("payload bytes", 1 << 20, &|n| {
            body(Body::Payload(x(n).into()), json!({"payload": x(n)}))
                .cli(&format!("submit --queue {QUEUE} --payload -"), x(n))
        }),
        ("command bytes", 1 << 20, &|n| {
            command(std::iter::repeat_n(x(100_000), 10).chain([x(n - 1_000_000)]).collect())
        }),
        ("command words", 1024, &|n| command(names(n))),
        // A frame may carry a longer word: this is a limit of Linux, not of the protocol.
        ("word bytes", 131_071, &|n| Forms { frame: None, ..command(vec![x(n)]) }),
        ("chdir bytes", 4095, &|n| {
            let dir = format!("/{}", x(n - 1));
            let setup = Setup { chdir: Some(dir.clone()), ..Setup::default() };
            plain_option("chdir", &json!(dir), |it| it.setup = setup.shared())
        }),
        ("stdout bytes", 4095, &|n| {
            let setup = Setup { stdout_path: Some(x(n)), ..Setup::default() };
            plain_option("stdout", &json!(x(n)), |it| it.setup = setup.shared())
        }),
        ("variables", 1024, &|n| env(variables(n))),
        ("variable bytes", 122_880, &|n| env([("V".into(), x(n - 1))].into())),
        ("stdin bytes", 65_536, &|n| {
            let setup = Setup { stdin: Some(Bytes::from(x(n))), ..Setup::default() };
            option("stdin", &json!(x(n)), "", Some(with_setup(setup)))
                .cli(&format!("submit --queue {QUEUE} --stdin - -- true"), x(n))
        }),
    ];
    check(cluster, limits)
}

fn check_options(cluster: &Cluster) -> Vec<String> {
    let earlier: Vec<NewJob> = (0..65).map(|_| new_job(Options::default())).collect();
    let ids: Vec<JobId> = earlier.iter().map(|job| job.id).collect();
    ask(&mut connect(cluster), &Request::SubmitBatch(earlier));
    let limits: &[Limit<'_>] = &[
        ("priority", 9, &|n| plain_option("priority", &json!(n), |it| it.priority = n as u8)),
        // Only a frame can announce the elements without submitting them.
        ("array elements", 100_000, &|n| {
            let setup = Setup { array_size: Some(n as u32), ..Setup::default() };
            let array = new_job(Options { hold: true, ..with_setup(setup) });
            Forms::default().frame(Request::SubmitJob(array))
        }),
        ("children of a call", 1000, &|n| {
            let parent = Some(ids[0]);
            let setup = Setup { array_size: Some(n as u32), parent, ..Setup::default() };
            let array = json!({"id": new_id().to_string(), "parent": ids[0].to_string()});
            let jobs = vec![json!({"queue": QUEUE, "command": ["true"]}); n];
            Forms::default()
                .frame(Request::SubmitJob(new_job(Options { hold: true, ..with_setup(setup) })))
                .http("POST", "jobs:batch", json!({"array": array, "jobs": jobs}))
        }),
        ("retries", 1000, &|n| plain_option("retries", &json!(n), |it| it.retries = n as u32)),
        ("interruptions", 1000, &|n| {
            plain_option("interruptions", &json!(n), |it| it.interruptions = Some(n as u32))
        }),
        ("delay", TEN_YEARS_MS, &|n| duration("in", n, |it, ms| it.delay_ms = Some(ms))),
        ("ttl", TEN_YEARS_MS, &|n| duration("ttl", n, |it, ms| it.ttl_ms = Some(ms))),
        ("timeout", TEN_YEARS_MS, &|n| {
            duration("job-timeout", n, |it, ms| it.timeout_ms = Some(ms))
        }),
        ("backoff", TEN_YEARS_MS, &|n| {
            duration("backoff", n, |it, ms| (it.backoff_ms, it.backoff_max_ms) = (ms, ms))
        }),
        ("longest backoff", TEN_YEARS_MS, &|n| {
            duration("backoff-max", n, |it, ms| it.backoff_max_ms = ms)
        }),
        ("kill-after", 3_600_000, &|n| {
            duration("kill-after", n, |it, ms| {
                it.setup = Setup { kill_after_ms: Some(ms), ..Setup::default() }.shared();
            })
        }),
        ("lease", 86_400_000, &|n| {
            duration("lease", n, |it, ms| {
                it.setup = Setup { lease: Some(Lease::Fixed(ms)), ..Setup::default() }.shared();
            })
        }),
        ("unique key bytes", 256, &|n| {
            let key = UniqueKey::new(&x(n)).ok();
            let options = key.map(|key| Options { unique: Some(key), ..Options::default() });
            option("unique", &json!(x(n)), &format!("--unique {}", x(n)), options)
        }),
        ("tags", 16, &|n| {
            let tags = Tags::new(names(n).iter().map(|tag| Tag::new(tag).unwrap()));
            let options = Options { tags, ..Options::default() };
            option("tag", &json!(names(n)), &flags("tag", names(n)), Some(options))
        }),
        ("prerequisites", 64, &|n| {
            let texts: Vec<String> = ids[..n].iter().map(JobId::to_string).collect();
            let options =
                Options { after: JobIds::new(ids[..n].iter().copied()), ..Options::default() };
            option("after", &json!(texts), &flags("after", texts), Some(options))
        }),
        ("cron variables", 1024, &|n| cron("@yearly", variables(n))),
        ("cron schedule bytes", 256, &|n| {
            let minutes = format!("{}{}", "1,".repeat(123), if n == 256 { "10" } else { "1,2" });
            cron(&format!("{minutes} 0 1 1 *"), BTreeMap::new())
        }),
    ];
    check(cluster, limits)
}

fn check_requests(cluster: &Cluster) -> Vec<String> {
    let jobs = |n| (0..n).map(|_| new_job(Options::default())).collect();
    let object = || json!({"queue": QUEUE, "command": ["true"]});
    let ids = |n| (0..n).map(|_| new_id()).collect::<Vec<_>>();
    let frame = |request| Forms::default().frame(request);
    let rule = |change, object, args: String| {
        frame(Request::ChangeQueue { queue: "ruled".parse().unwrap(), change })
            .http("PATCH", "queues/ruled", object)
            .cli(&args, String::new())
    };
    let limits: &[Limit<'_>] = &[
        // HTTP and the command line split longer lists into several frames.
        ("batch", 128, &|n| frame(Request::SubmitBatch(jobs(n)))),
        ("ids to wait for", 1024, &|n| frame(Request::WaitJobs { ids: ids(n), wait_ms: 0 })),
        ("ids to cancel", 1024, &|n| frame(Request::CancelJobs { ids: ids(n) })),
        ("ids to purge", 1024, &|n| frame(Request::PurgeJobs { ids: ids(n) })),
        ("ids over HTTP", 10_000, &|n| {
            let ids: Vec<String> = ids(n).iter().map(JobId::to_string).collect();
            Forms::default().http("POST", "jobs:purge", json!({"ids": ids}))
        }),
        ("atomic batch", 1024, &|n| {
            frame(Request::SubmitAtomic(jobs(n)))
                .http("POST", "jobs:batch", json!({"atomic": true, "jobs": vec![object(); n]}))
                .cli("submit --atomic --batch -", format!("{}\n", object()).repeat(n))
        }),
        ("search text bytes", 256, &|n| {
            let filter = Filter {
                text: Some("y".repeat(n)),
                queue: "none".parse().ok(),
                limit: 1,
                ..Filter::default()
            };
            frame(Request::ListJobs(Box::new(filter)))
                .http("GET", &format!("jobs?queue=none&text={}", x(n)), Value::Null)
                .cli(&format!("list --queue none --text {}", x(n)), String::new())
        }),
        ("queue limit", 16_777_216, &|n| {
            let change = QueueChange::Limit(Some(n as u32));
            rule(change, json!({"limit": n}), format!("queue limit ruled {n}"))
        }),
        ("queue rate", 1_000_000, &|n| {
            let change = QueueChange::Rate(Some(Rate { count: n as u32, per_ms: 1000 }));
            rule(change, json!({"rate": format!("{n}/1s")}), format!("queue rate ruled {n}/1s"))
        }),
        ("worker slots", 4096, &|n| register(n, 1, 0)),
        ("worker queues", 64, &|n| register(1, n, 0)),
        ("worker tags", 16, &|n| register(1, 1, n)),
    ];
    check(cluster, limits)
}

fn check_attempts(cluster: &Cluster) -> Vec<String> {
    let frame = |request| Forms::default().frame(request);
    let limits: &[Limit<'_>] = &[
        ("reports", 128, &|n| {
            let mut reports = attempts_json(n);
            reports.iter_mut().for_each(|report| report["output"] = json!(x(16_384)));
            frame(Request::BatchUpdateJobStatus((0..n).map(|_| update(0).into()).collect())).http(
                "POST",
                "workers/w:report",
                json!({"jobs": reports}),
            )
        }),
        ("attempt: output bytes", 1 << 20, &|n| frame(Request::UpdateJobStatus(update(n)))),
        ("attempt: jobs in a heartbeat", 256, &|n| {
            let (worker, incarnation) = (WorkerId::new("w").unwrap(), Incarnation(1));
            frame(Request::Heartbeat { worker, incarnation, draining: false, held: attempts(n) })
                .http(
                    "POST",
                    "workers/w:heartbeat",
                    json!({"incarnation": 1, "jobs": attempts_json(n)}),
                )
        }),
        ("attempt: released jobs", 4096, &|n| {
            let (worker, incarnation) = (WorkerId::new("w").unwrap(), Incarnation(1));
            let release = raftq::jobs::command::Release {
                worker,
                incarnation,
                jobs: attempts(n),
                leaving: false,
            };
            frame(Request::ReleaseJobs(release)).http(
                "POST",
                "workers/w:release",
                json!({"incarnation": 1, "jobs": attempts_json(n)}),
            )
        }),
        ("attempt: percent", 100, &|n| {
            let (job, note) = (new_id(), String::new());
            frame(Request::ReportProgress(ProgressReport {
                job,
                fence: Fence(1),
                percent: n as u8,
                note,
            }))
            .http(
                "POST",
                &format!("jobs/{job}:progress"),
                json!({"fence": 1, "percent": n}),
            )
        }),
    ];
    check(cluster, limits)
}

#[test]
fn every_limit_is_accepted_at_its_value_and_rejected_above() {
    let cluster = Cluster::start("limits", 1, &[]);
    cluster.ok(&["queue", "pause", QUEUE]);
    let checks = [check_bodies, check_options, check_requests, check_attempts];
    let faults: Vec<String> = checks.iter().flat_map(|check| check(&cluster)).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn command_gets_128_env_variables_and_clients_see_all_of_them() {
    let cluster = Cluster::start("many variables", 1, &[]);
    let flags = env_flags(&variables(128));
    let flags: Vec<&str> = flags.split(' ').collect();
    let script = ["--", "sh", "-c", "env | grep -c '^n[0-9]*=x$'"];
    let id = cluster.ok(&[&["submit"], &flags[..], &script].concat());
    let job = cluster.json(&["wait", id.trim()]);
    assert_eq!(job["output"], "128\n");
    cluster.ok(&[&["cron", "add", "wide", "@yearly"], &flags[..], &script].concat());
    let triggered = cluster.ok(&["cron", "trigger", "wide"]);
    assert_eq!(cluster.json(&["wait", triggered.trim()])["output"], "128\n");
    let (id, all) = (job["id"].as_str().unwrap(), json!(variables(128)));
    assert_eq!(cluster.json(&["get", id])["env"], all);
    assert_eq!(get(cluster.addr(1), &format!("/api/v1/jobs/{id}")).json()["env"], all);
    assert_eq!(cluster.json(&["cron", "show", "wide"])["options"]["env"], all);

    let id = id.parse().unwrap();
    let mut client = Client::connect(cluster.addr(1).parse().unwrap());
    let list = Request::ListJobs(Box::new(Filter { limit: 1, ..Filter::default() }));
    for request in [Request::get_job(id), Request::WaitJobs { ids: vec![id], wait_ms: 0 }, list] {
        let job = match ask(&mut client, &request) {
            Reply::Job(job) => *job,
            Reply::Waited(mut jobs) => jobs.remove(0).unwrap(),
            Reply::Jobs { mut jobs, .. } => jobs.remove(0),
            other => panic!("{other:?}"),
        };
        let env = &job.options.as_ref().unwrap().setup.as_ref().unwrap().env;
        assert_eq!(env.len(), 128);
    }
}

#[test]
fn awaited_job_that_does_not_fit_in_the_response_is_deferred() {
    let cluster = Cluster::start("large results", 1, &[]);
    let command = ["head", "-c", "1048576", "/dev/zero"];
    let id = cluster.ok(&[&["submit", "--keep-output", "1MiB", "--"], &command[..]].concat());
    cluster.ok(&["wait", id.trim()]);
    let mut client = Client::connect(cluster.addr(1).parse().unwrap());
    let ids = vec![id.trim().parse::<JobId>().unwrap(); 4];
    let reply = ask(&mut client, &Request::WaitJobs { ids, wait_ms: 0 });
    let Reply::Waited(mut jobs) = reply else { panic!("{reply:?}") };
    // The large outputs of one response take 3 MiB at most.
    assert_eq!(jobs.pop().unwrap().unwrap_err().code, Code::ResourceExhausted);
    assert!(jobs.into_iter().all(|job| job.unwrap().stdout().len() == 1 << 20));
}
