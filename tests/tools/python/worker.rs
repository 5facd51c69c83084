//! The worker of `scripts/raftq.py` against real nodes, with kills, pauses, stops and leader loss.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use raftq::client::blocking::Client;
use raftq::client::job::{Job, new_id};
use raftq::jobs::job::{JobView, Status};
use raftq::types::{JobId, Tag};
use raftq::wire::message::Filter;

use crate::needs::{PYTHON, Test, python, python_path, tests};
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until};
use crate::support::repeat::repeat;
use crate::support::watchdog::Watchdog;

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PYTHON] => {
            python_worker_completes_everything_while_the_leader_is_killed,
            python_workers_keep_their_jobs_while_the_leader_is_frozen,
            jobs_of_a_killed_python_worker_are_reassigned,
            python_worker_keeps_its_jobs_while_a_handler_holds_the_gil,
            python_worker_holding_the_gil_times_out_and_gets_no_more_jobs,
            python_worker_heartbeats_from_a_thread_if_its_heartbeat_process_dies,
            python_worker_reregisters_after_lease_expiry,
            python_worker_outage_costs_no_attempt,
            python_worker_reports_each_handler_outcome,
            invalid_python_worker_is_rejected,
            python_submit_prints_id_to_stderr_if_stdout_fails,
            python_worker_reports_timeouts_and_keeps_the_slots_of_stuck_handlers,
            python_worker_stops_gracefully,
        }
    }
}

/// A cluster without built-in workers, and a client.
struct World {
    cluster: Cluster,
    client: Client,
}

struct Python {
    child: Child,
    said: PathBuf,
    told: PathBuf,
}

impl World {
    /// Starts one node, so that no election can cost a worker its lease.
    fn new(name: &str) -> Self {
        Self::with_nodes(name, 1)
    }

    fn with_nodes(name: &str, nodes: usize) -> Self {
        let cluster = Cluster::start(name, nodes, &["--slots", "0"]);
        let client = Client::builder().seeds(cluster.addrs().split(',')).build().unwrap();
        Self { cluster, client }
    }

    fn worker(&self, name: &str) -> Python {
        let file = |ending| self.cluster.dir().join(format!("{name}.{ending}"));
        let (said, told) = (file("out"), file("err"));
        let child = Command::new(python())
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tools/python/worker.py"))
            .args([&self.cluster.addrs(), name])
            .env("PYTHONPATH", python_path())
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .stdout(File::create(&said).unwrap())
            .stderr(File::create(&told).unwrap())
            .spawn()
            .unwrap();
        until("the worker is registered", || {
            let workers = self.client.workers().ok()?;
            workers.iter().find(|it| it.id.to_string() == name && it.state == "live").map(drop)
        });
        Python { child, said, told }
    }

    fn submit(&self, jobs: impl IntoIterator<Item = Job>) -> Vec<JobId> {
        let jobs: Vec<(JobId, Job)> = jobs
            .into_iter()
            .map(|job| {
                let id = new_id();
                (id, job.id(id))
            })
            .collect();
        let ids = jobs.iter().map(|(id, _)| *id).collect();
        let taken = self.client.submit_batch(jobs.into_iter().map(|(_, job)| job)).unwrap();
        assert!(taken.iter().all(Result::is_ok), "{taken:?}");
        ids
    }

    /// Waits until all of these jobs have finished.
    fn ended(&self, ids: &[JobId]) -> Vec<JobView> {
        let jobs = self.client.wait(ids, Some(WAIT_TIMEOUT)).unwrap();
        let jobs: Vec<JobView> = jobs.into_iter().map(Result::unwrap).collect();
        let open: Vec<&JobView> = jobs.iter().filter(|job| !job.status.is_final()).collect();
        assert!(open.is_empty(), "not ended within {WAIT_TIMEOUT:?}: {open:?}");
        jobs
    }

    fn get(&self, id: JobId) -> JobView {
        self.client.get(id).unwrap()
    }

    /// Submits four jobs that block in the worker `first`, and waits until they have all started.
    fn held_by_first(&self, first: &Python) -> Vec<JobView> {
        let ids = self.submit((0..4).map(|_| Job::payload("hold", "first")));
        until("it holds four", || (first.count("held") == 4).then_some(()));
        ids.into_iter().map(|id| self.get(id)).collect()
    }
}

impl Python {
    fn stdout_text(&self) -> String {
        fs::read_to_string(&self.said).unwrap()
    }

    fn stderr_text(&self) -> String {
        fs::read_to_string(&self.told).unwrap()
    }

    /// Counts the lines of stdout that start with this word.
    fn count(&self, word: &str) -> usize {
        self.stdout_text().lines().filter(|line| line.split(' ').next() == Some(word)).count()
    }

    fn signal(&self, signal: &str) {
        send(signal, self.child.id());
    }

    /// Sends the first SIGTERM, and waits until the worker has handled it.
    fn begin_stop(&self) {
        self.signal("TERM");
        until("the worker is stopping", || (self.count("stopping") == 1).then_some(()));
    }

    /// Returns the pid of the heartbeat process, which is the worker's only child.
    fn heartbeats(&self) -> u32 {
        let mut children: Vec<u32> = Vec::new();
        for thread in fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap() {
            // A thread may have exited since it was listed.
            let Ok(listed) = fs::read_to_string(thread.unwrap().path().join("children")) else {
                continue;
            };
            children.extend(listed.split_whitespace().map(|pid| pid.parse::<u32>().unwrap()));
        }
        assert_eq!(children.len(), 1, "{children:?}");
        children[0]
    }

    /// Waits for a successful exit, and returns the worker's summary line.
    fn end(mut self) -> String {
        let status = until("the worker ends", || self.child.try_wait().unwrap());
        assert!(status.success(), "{status}: {}", self.stderr_text());
        // Handlers may print more lines after the summary.
        let said = self.stdout_text();
        said.lines().find(|line| line.starts_with("finished ")).unwrap_or_default().to_owned()
    }
}

fn send(signal: &str, pid: u32) {
    let status = Command::new("kill").args([&format!("-{signal}"), &pid.to_string()]).status();
    assert!(status.unwrap().success(), "kill -{signal} {pid}");
}

/// Returns whether a process is running. A zombie has an empty command line.
fn runs(pid: u32) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty())
}

impl Drop for Python {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            eprintln!(
                "--- {}\n{}--- stderr\n{}",
                self.said.display(),
                self.stdout_text(),
                self.stderr_text()
            );
        }
    }
}

fn python_worker_completes_everything_while_the_leader_is_killed() {
    repeat("kill the leader of a Python worker", 3, kill_leader);
}

fn kill_leader() -> Result<(), String> {
    let mut world = World::with_nodes("python leader", 3);
    let watchdog = Watchdog::start(&world.cluster);
    let worker = world.worker("only");
    let ids = world.submit((0..300).map(|_| Job::payload("work", "20")));
    until("a third is done", || {
        let done = world.client.wait(&ids[..100], Some(Duration::ZERO)).ok()?;
        done.iter().all(|job| job.as_ref().is_ok_and(|job| job.status.is_final())).then_some(())
    });
    let leader = world.cluster.leader();
    world.cluster.kill(leader);
    let jobs = world.ended(&ids);
    world.cluster.spawn(leader);
    for job in jobs {
        assert_eq!(
            (job.status, &job.output[..]),
            (Status::Completed, &b"20 ms in work"[..]),
            "{job:?}"
        );
    }
    world.cluster.wait_connected();
    let has_kept_lease = !worker.stderr_text().contains("no heartbeat response for");
    // The lease of 2.5 s has to cover 1 s between heartbeats, and up to 1 s for the election.
    watchdog.assert(has_kept_lease, Duration::from_millis(500), "the worker lost its lease")?;
    worker.signal("TERM");
    assert_eq!(worker.end(), "finished 300 abandoned 0");
    Ok(())
}

fn python_workers_keep_their_jobs_while_the_leader_is_frozen() {
    repeat("freeze the leader of Python workers", 3, freeze_leader);
}

/// There are several workers, because each chooses at random which node it tries next. Returns
/// `Err` if the election was too slow to finish well within a lease, or if a stall has cost a
/// lease.
fn freeze_leader() -> Result<(), String> {
    let world = World::with_nodes("python frozen leader", 3);
    // A stall before the freeze also uses up part of a lease.
    let watchdog = Watchdog::start(&world.cluster);
    let workers: Vec<Python> = (0..5).map(|number| world.worker(&format!("w{number}"))).collect();
    let gate = world.cluster.dir().join("gate");
    let ids = world.submit((0..20).map(|_| Job::payload("gate", gate.display().to_string())));
    until("all jobs run", || workers.iter().all(|it| it.count("gate") == 4).then_some(()));

    let leader = world.cluster.leader();
    world.cluster.signal(leader, "STOP");
    let frozen = Instant::now();
    let leads = |node: usize| {
        node != leader && world.cluster.text_value(node, "raft", "role").unwrap() == "leader"
    };
    until("another leader", || world.cluster.ids().into_iter().any(leads).then_some(()));
    let was_prompt = frozen.elapsed() < Duration::from_secs(1);
    until("the pause is over", || (frozen.elapsed() >= Duration::from_millis(4500)).then_some(()));
    world.cluster.signal(leader, "CONT");

    fs::write(gate, "").unwrap();
    if !was_prompt {
        return Err("the election was slow".into());
    }
    let jobs = world.ended(&ids);
    let have_kept_leases =
        workers.iter().all(|it| !it.stderr_text().contains("no heartbeat response for"));
    watchdog.assert(have_kept_leases, Duration::from_millis(500), "a worker lost its lease")?;
    for job in jobs {
        assert_eq!((job.status, job.attempt), (Status::Completed, 1), "{job:?}");
    }
    workers.iter().for_each(|worker| worker.signal("TERM"));
    for worker in workers {
        assert_eq!(worker.end(), "finished 4 abandoned 0");
    }
    Ok(())
}

fn jobs_of_a_killed_python_worker_are_reassigned() {
    let world = World::new("python killed");
    let first = world.worker("first");
    let heartbeats = first.heartbeats();
    let forked = &world.ended(&world.submit([Job::payload("fork", "")]))[0].output;
    let forked: u32 = str::from_utf8(forked).unwrap().parse().unwrap();
    let before = world.held_by_first(&first);
    let second = world.worker("second");
    first.signal("KILL");
    until("its heartbeats have ended", || (!runs(heartbeats)).then_some(()));
    assert!(runs(forked), "they did not wait for whoever else has the worker's descriptors");
    send("KILL", forked);
    let ids: Vec<JobId> = before.iter().map(|job| job.id).collect();
    for (job, before) in world.ended(&ids).iter().zip(before) {
        assert_eq!((job.status, &job.output[..]), (Status::Completed, &b"done by second"[..]));
        assert_eq!(
            (before.attempt, job.attempt),
            (1, 2),
            "a worker that died has used up an attempt"
        );
        assert!(job.fence > before.fence);
    }
    second.signal("TERM");
    assert_eq!(second.end(), "finished 4 abandoned 0");
}

fn python_worker_keeps_its_jobs_while_a_handler_holds_the_gil() {
    let world = World::new("python busy");
    let first = world.worker("first");
    let jobs = world.submit([Job::payload("busy", "first 5"), Job::payload("work", "5000")]);
    until("it is busy", || (first.count("busy") == 1).then_some(()));
    let second = world.worker("second");
    for job in world.ended(&jobs) {
        assert_eq!((job.status, job.attempt), (Status::Completed, 1), "{job:?}");
        assert_eq!(job.worker.as_ref().unwrap().to_string(), "first");
    }
    first.signal("TERM");
    assert_eq!(first.end(), "finished 2 abandoned 0");
    second.signal("TERM");
    assert_eq!(second.end(), "finished 0 abandoned 0");
}

fn python_worker_holding_the_gil_times_out_and_gets_no_more_jobs() {
    let world = World::new("python late");
    let first = world.worker("first");
    let brief = Duration::from_millis(1);
    // The handler holds the interpreter until this test opens the FIFO.
    let fifo = world.cluster.dir().join("release");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let job = Job::payload("busy", format!("first {}", fifo.display()));
    let job = job.retries(1).backoff(brief, brief);
    let job = world.submit([job.timeout(Duration::from_secs(2)).kill_after(brief)]);
    until("the timeout is reported", || (!world.get(job[0]).past.is_empty()).then_some(()));
    // The first worker has free slots, but must not get the next attempt.
    let second = world.worker("second");
    let job = &world.ended(&job)[0];
    assert_eq!((job.attempt, &job.output[..]), (2, &b"done by second"[..]), "{job:?}");
    assert_eq!(first.count("free"), 0);
    File::options().write(true).open(&fifo).unwrap();
    until("it is free", || (first.count("free") == 1).then_some(()));
    second.signal("TERM");
    assert_eq!(second.end(), "finished 1 abandoned 0");
    assert_eq!(
        world.ended(&world.submit([Job::payload("hold", "second")]))[0].output,
        b"done by first"[..]
    );
    // The worker also reports the timeout, which is a duplicate report.
    first.signal("TERM");
    assert_eq!(first.end(), "finished 2 abandoned 0");
}

fn python_worker_heartbeats_from_a_thread_if_its_heartbeat_process_dies() {
    let world = World::new("python thread");
    let worker = world.worker("only");
    let ids = world.submit([Job::payload("work", "4000")]);
    until("it runs", || (world.get(ids[0]).status == Status::Running).then_some(()));
    send("KILL", worker.heartbeats());
    let job = &world.ended(&ids)[0];
    assert_eq!((job.status, job.attempt), (Status::Completed, 1), "{job:?}");
    assert!(worker.stderr_text().contains("so a thread sends them"), "{}", worker.stderr_text());
    worker.signal("TERM");
    assert_eq!(worker.end(), "finished 1 abandoned 0");
}

fn python_worker_reregisters_after_lease_expiry() {
    let world = World::new("python frozen");
    let first = world.worker("first");
    let before = world.held_by_first(&first);
    let second = world.worker("second");
    first.signal("STOP");
    let ids: Vec<JobId> = before.iter().map(|job| job.id).collect();
    world.ended(&ids);
    let jobs: Vec<JobView> = ids.iter().map(|id| world.get(*id)).collect();
    assert!(jobs.iter().all(|job| job.output == b"done by second"[..] && job.attempt == 2));
    first.signal("CONT");
    until("its handlers see it", || (first.count("cancelled") == 4).then_some(()));
    second.signal("TERM");
    second.end();
    let next = world.submit([Job::payload("work", "0").tag(Tag::new("python").unwrap())]);
    let next = &world.ended(&next)[0];
    assert_eq!(next.worker.as_ref().unwrap().to_string(), "first", "it is given jobs again");
    let now: Vec<JobView> = ids.iter().map(|id| world.get(*id)).collect();
    assert_eq!(now, jobs, "waking up changed nothing");
    assert!(first.stderr_text().contains("registers again"), "{}", first.stderr_text());
    first.signal("TERM");
    assert_eq!(first.end(), "finished 1 abandoned 4");
}

fn python_worker_outage_costs_no_attempt() {
    repeat("kill all nodes of a Python worker", 3, kill_all_nodes);
}

fn kill_all_nodes() -> Result<(), String> {
    let mut world = World::with_nodes("python alone", 3);
    let watchdog = Watchdog::start(&world.cluster);
    let first = world.worker("first");
    let before = world.held_by_first(&first);
    let killed = Instant::now();
    for id in world.cluster.ids() {
        world.cluster.kill(id);
    }
    until("its handlers see it", || (first.count("cancelled") == 4).then_some(()));
    let kept = killed.elapsed();
    // The lease lasts 2.5 s from the last heartbeat, which was sent at most 1 s before the kill.
    // `until` adds up to 100 ms.
    let expected = kept.clamp(Duration::from_millis(1500), Duration::from_millis(2600));
    let is_timely = (Duration::from_millis(1400)..Duration::from_millis(3000)).contains(&kept);
    let failure = format!("the worker kept its jobs for {kept:?}");
    let timing = watchdog.assert(is_timely, kept.abs_diff(expected), &failure);
    for id in world.cluster.ids() {
        world.cluster.spawn(id);
    }
    let ids: Vec<JobId> = before.iter().map(|job| job.id).collect();
    for (job, before) in world.ended(&ids).iter().zip(before) {
        assert_eq!((job.status, &job.output[..]), (Status::Completed, &b"done by first"[..]));
        assert_eq!(job.attempt, 1, "what it gave up itself has used up no attempt: {job:?}");
        assert!(job.fence > before.fence);
    }
    first.signal("TERM");
    assert_eq!(first.end(), "finished 4 abandoned 4");
    timing
}

fn python_worker_reports_each_handler_outcome() {
    let world = World::new("python ends");
    let worker = world.worker("only");
    let ask = |what: &str| Job::payload("end", what.to_owned());
    let pauses = (Duration::from_millis(1), Duration::from_millis(1));
    let whats = ["bytes", "str", "nothing", "long", "raise", "exit", "number"];
    let mut jobs: Vec<Job> = whats.map(ask).into();
    jobs.push(ask("fail twice").retries(2).backoff(pauses.0, pauses.1));
    let jobs = world.ended(&world.submit(jobs));
    let [bytes, text, nothing, long, raised, left, number, thrice] = &jobs[..] else {
        panic!("{jobs:?}");
    };
    for (job, output) in [(bytes, &b"\x00\xff"[..]), (text, "é".as_bytes()), (nothing, b"")] {
        assert_eq!((job.status, &job.output[..], &job.error), (Status::Completed, output, &None));
    }
    assert!(long.output.is_empty() && !long.output_cut, "a result is kept whole or not at all");
    let too_long = "ValueError: the result has 20001 bytes, and a job keeps 16384 at most: store it elsewhere and \
         return where it is";
    for (job, error) in [
        (long, too_long),
        (raised, "ValueError: no such mailbox"),
        (left, "SystemExit: no more"),
        (number, "TypeError: a handler returns bytes, str or None, and this one a int"),
    ] {
        assert_eq!((job.status, job.error.as_deref()), (Status::Failed, Some(error)));
    }
    assert_eq!((thrice.status, thrice.attempt), (Status::Completed, 3), "{thrice:?}");
    assert!(
        worker.stderr_text().contains("Traceback"),
        "the whole of it is for whoever runs the worker"
    );
    worker.signal("INT");
    assert_eq!(worker.end(), "finished 10 abandoned 0");
}

/// Invalid arguments, which the library or the cluster must reject immediately.
const WRONG: &str = r#"
import sys
import raftq
def no(text, error, make):
    try:
        make()
    except error as fault:
        assert text in str(fault), fault
    else:
        raise AssertionError("taken, and it should be said: " + text)
worker = raftq.Worker(sys.argv[1])
client = raftq.Client(sys.argv[1] + ", ")
assert len(client.status()["nodes"]) == 3
no("no address", ValueError, lambda: raftq.Client(" "))
no('not a string: ["sh", "-c", "echo hi"]', ValueError, lambda: client.submit(command="echo hi"))
no("payload=text.encode()", ValueError, lambda: client.submit(payload="text"))
no("1 to 64 queues", ValueError, worker.run)
worker.task("mail")(print)
no("two handlers", ValueError, lambda: worker.task("mail")(print))
no("invalid name", ValueError, lambda: worker.task("two words"))
no("invalid name", ValueError, lambda: raftq.Worker(sys.argv[1], name="two words"))
no("0 slots: expected 1 to 4096", ValueError, lambda: raftq.Worker(sys.argv[1], slots=0))
no("17 tags; at most 16", ValueError, lambda: raftq.Worker(sys.argv[1], tags=["x"] * 17))
worker.tags = ["two words"]
no("INVALID_ARGUMENT", raftq.RaftqError, worker.run)
print("all is said")
"#;

fn invalid_python_worker_is_rejected() {
    let world = World::with_nodes("python wrong", 3);
    let output = Command::new("timeout")
        .arg(WAIT_TIMEOUT.as_secs().to_string())
        .args([python(), "-c", WRONG, &world.cluster.addrs()])
        .env("PYTHONPATH", python_path())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "all is said\n", "{output:?}");
}

fn python_submit_prints_id_to_stderr_if_stdout_fails() {
    let world = World::new("python full");
    let output = Command::new(python())
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/raftq.py"))
        .args(["--addrs", &world.cluster.addrs(), "submit", "--payload", "x"])
        .env_remove("PYTHONUNBUFFERED")
        .stdout(File::options().write(true).open("/dev/full").unwrap())
        .output()
        .unwrap();
    let told = String::from_utf8(output.stderr).unwrap();
    let id = world.client.list(Filter::default()).unwrap().0[0].id;
    assert!(told.contains(&format!("job {id} was accepted")), "{told}");
    assert_eq!(output.status.code(), Some(1), "{told}");
}

fn python_worker_reports_timeouts_and_keeps_the_slots_of_stuck_handlers() {
    let world = World::new("python timeout");
    let worker = world.worker("first");
    let brief = Duration::from_millis(200);
    let kind = world.ended(&world.submit([Job::payload("hold", "first").timeout(brief)]));
    assert_eq!(kind[0].error.as_deref(), Some("timed out after 0.2 s"));
    until("the handler sees it", || (worker.count("cancelled") == 1).then_some(()));

    let gate = world.cluster.dir().join("gate");
    let job = || Job::payload("deaf", gate.display().to_string());
    let deaf = world.submit((0..4).map(|_| job().timeout(brief).kill_after(Duration::ZERO)));
    let failed = world.ended(&deaf);
    assert!(failed.iter().all(|job| job.error.as_deref() == Some("timed out after 0.2 s")));
    assert_eq!(worker.count("heard"), 0, "reported before the handlers return");
    let next = world.submit([Job::payload("end", "next")]);
    // Give the job time to start by mistake.
    std::thread::sleep(Duration::from_secs(1));
    fs::write(&gate, "").unwrap();
    let next = world.ended(&next);
    assert_eq!(next[0].output, b"next"[..]);
    let said = worker.stdout_text();
    let place = |word: &str| said.lines().position(|line| line.starts_with(word)).unwrap();
    assert!(place("heard") < place("end"), "begun beside four that are stuck: {said}");
    worker.signal("TERM");
    assert_eq!(worker.end(), "finished 6 abandoned 0");
}

fn python_worker_stops_gracefully() {
    let world = World::new("python stop");
    let worker = world.worker("only");
    let gate = world.cluster.dir().join("gate");
    let ids = world.submit((0..12).map(|_| Job::payload("gate", gate.display().to_string())));
    until("four run", || (worker.count("gate") == 4).then_some(()));
    worker.begin_stop();
    fs::write(gate, "").unwrap();
    assert_eq!(worker.end(), "finished 4 abandoned 0");
    let jobs: Vec<JobView> = ids.iter().map(|id| world.get(*id)).collect();
    let done = jobs.iter().filter(|job| job.status == Status::Completed).count();
    let waiting = jobs.iter().filter(|job| job.status == Status::Pending).count();
    assert_eq!((done, waiting), (4, 8), "{jobs:?}");

    // After a second signal, the worker does not wait for its handlers.
    world.client.cancel(&ids).unwrap();
    let first = world.worker("first");
    let held = world.held_by_first(&first);
    let start = Instant::now();
    first.begin_stop();
    // Two signals that the worker handles within 50 ms count as one.
    std::thread::sleep(Duration::from_millis(100));
    first.signal("TERM");
    assert_eq!(first.end(), "finished 0 abandoned 4");
    // The grace period is 10 s.
    assert!(start.elapsed() < Duration::from_secs(9), "{:?}", start.elapsed());
    let held: Vec<JobId> = held.iter().map(|job| job.id).collect();
    assert!(held.iter().all(|id| world.get(*id).status == Status::Pending), "given back, not lost");
    let _second = world.worker("second");
    for job in world.ended(&held) {
        assert_eq!((job.attempt, &job.output[..]), (1, &b"done by second"[..]), "unpaid: {job:?}");
    }
}
