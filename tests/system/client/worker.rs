//! The library worker over real sockets, against a fake cluster.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

use async_std::future::timeout;
use async_std::task;
use bytes::Bytes;
use futures::channel::oneshot;
use raftq::client::client::Client;
use raftq::client::error::Error;
use raftq::client::worker::Worker;
use raftq::client::worker_protocol::{StopReason, StopReport, Timing};
use raftq::jobs::command::{Registration, Release, StatusUpdate};
use raftq::jobs::intake::Intake;
use raftq::jobs::job::Body;
use raftq::jobs::job::attempt::{Attempt, JobDetails};
use raftq::types::{Fence, Incarnation, JobId, QueueName, Term};
use raftq::wire::message::{Refusal, Reply, Request, Withdrawn};

use crate::support::scripted_node::{self, LONG, Node, ScriptedConnection, hint};

/// State shared by all fake nodes.
#[derive(Default)]
struct SharedState {
    registrations: Vec<Registration>,
    heartbeats: usize,
    draining: bool,
    /// Unreported jobs of the current incarnation.
    assigned: BTreeMap<Fence, Attempt>,
    updates: Vec<StatusUpdate>,
    releases: Vec<Release>,
    /// Sent in heartbeat responses.
    intake: Intake,
    withdrawn: Vec<Withdrawn>,
    /// Heartbeats get no response.
    ignores_heartbeats: bool,
    /// The next heartbeat is rejected as superseded.
    supersedes: bool,
    /// Number of reports for which the node disconnects instead of responding.
    reports_lost: usize,
}

#[derive(Clone, Default)]
struct World {
    known: Arc<Mutex<SharedState>>,
    changed: Arc<Condvar>,
}

impl World {
    fn change<T>(&self, with: impl FnOnce(&mut SharedState) -> T) -> T {
        let result = with(&mut self.known.lock().unwrap());
        self.changed.notify_all();
        result
    }

    fn until(&self, what: &str, is: impl Fn(&SharedState) -> bool) {
        let known = self.known.lock().unwrap();
        let (_known, late) =
            self.changed.wait_timeout_while(known, LONG, |known| !is(known)).unwrap();
        assert!(!late.timed_out(), "it never came to pass: {what}");
    }

    fn assign(&self, fences: impl IntoIterator<Item = u64>) {
        self.change(|known| {
            for fence in fences {
                let queue = QueueName::new("mail").unwrap();
                let id = JobId::new(raftq::types::Millis(fence), 0);
                let body = Body::Payload(Bytes::from(fence.to_string()));
                let assignment = Attempt {
                    id,
                    queue,
                    attempt: 1,
                    fence: Fence(fence),
                    timeout_ms: None,
                    body,
                    setup: None,
                    details: JobDetails::NONE,
                    clean: false,
                };
                known.assigned.insert(Fence(fence), assignment);
            }
        });
    }

    /// Serves `node` as the leader.
    fn serve_as_leader(&self, node: Node) -> scripted_node::Received {
        let world = self.clone();
        node.serve(move |line, corr, request| world.answer(line, corr, request))
    }

    fn answer(&self, line: &ScriptedConnection, corr: u32, request: Request) {
        let reply = match request {
            Request::RegisterWorker(registration, Some(_)) => self.change(|known| {
                // A busy worker repeats its registration, to ask for long leases.
                if known.registrations.last() != Some(&registration) {
                    known.registrations.push(registration);
                    known.assigned.clear();
                }
                Reply::Registered
            }),
            Request::Heartbeat { incarnation, draining, .. } => {
                match self.change(|known| heartbeat(known, incarnation, draining)) {
                    Some(reply) => reply,
                    None => return,
                }
            }
            Request::Reserve { incarnation, after, max, wait_ms, .. } => {
                // A long poll must not block other requests.
                let (world, line) = (self.clone(), line.clone());
                thread::spawn(move || {
                    let jobs = world.reserve(incarnation, after, max, wait_ms);
                    line.reply(corr, Reply::Reserved(jobs));
                });
                return;
            }
            Request::BatchUpdateJobStatus(updates) => {
                let lost = self.change(|known| {
                    let lost = known.reports_lost > 0;
                    known.reports_lost = known.reports_lost.saturating_sub(1);
                    lost
                });
                let results = updates.iter().map(|it| self.update(&it.update)).collect();
                if lost {
                    line.close();
                    return;
                }
                Reply::Updated(results)
            }
            Request::ReleaseJobs(release) => {
                let count = u32::try_from(release.jobs.len()).unwrap();
                self.change(|known| known.releases.push(release));
                Reply::Released { count }
            }
            other => Reply::Refused(Refusal::invalid(format!("{other:?}"))),
        };
        line.reply(corr, reply);
    }

    fn reserve(&self, by: Incarnation, after: Fence, max: u32, wait_ms: u64) -> Vec<Attempt> {
        let is_his =
            |known: &SharedState| known.registrations.last().is_some_and(|r| r.incarnation == by);
        let known = self.known.lock().unwrap();
        let wait = Duration::from_millis(wait_ms);
        let (known, _late) = self
            .changed
            .wait_timeout_while(known, wait, |known| {
                is_his(known) && known.assigned.keys().all(|fence| *fence <= after)
            })
            .unwrap();
        if !is_his(&known) {
            return Vec::new();
        }
        let new =
            known.assigned.range((std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded));
        new.take(usize::try_from(max).unwrap()).map(|(_, job)| job.clone()).collect()
    }

    /// Records the first report of an attempt, and accepts identical repeats.
    fn update(&self, update: &StatusUpdate) -> Result<(), Refusal> {
        self.change(|known| {
            if known.assigned.remove(&update.fence).is_some() {
                known.updates.push(update.clone());
                Ok(())
            } else if known.updates.contains(update) {
                Ok(())
            } else {
                Err(Refusal::stale_fence("somebody else has it"))
            }
        })
    }
}

fn heartbeat(known: &mut SharedState, incarnation: Incarnation, draining: bool) -> Option<Reply> {
    known.heartbeats += 1;
    known.draining |= draining;
    let is_current = known.registrations.last().is_some_and(|r| r.incarnation == incarnation);
    if std::mem::take(&mut known.supersedes) || !is_current {
        return Some(Reply::Refused(Refusal::failed_precondition("this start is over")));
    }
    (!known.ignores_heartbeats).then(|| Reply::HeartbeatAck {
        term: Term(1),
        intake: known.intake,
        withdrawn: std::mem::take(&mut known.withdrawn),
    })
}

/// Frequent heartbeats, and a lease that outlasts a stall.
const QUICK: Timing =
    Timing { heartbeat: Duration::from_millis(100), lease: Duration::from_secs(3) };

/// A worker running in the background.
struct RunningWorker {
    stop: oneshot::Sender<()>,
    report: task::JoinHandle<Result<StopReport, Error>>,
}

impl RunningWorker {
    fn begin(worker: Worker) -> Self {
        let (stop, stopped) = oneshot::channel();
        let shutdown = async move {
            let _told = stopped.await;
        };
        Self { stop, report: task::spawn(worker.run_until(shutdown)) }
    }

    fn stop(self) -> StopReport {
        self.stop.send(()).unwrap();
        run(self.report).unwrap()
    }
}

fn run<T>(what: impl Future<Output = T>) -> T {
    task::block_on(timeout(LONG, what)).expect("it takes for ever")
}

fn worker(seeds: &[&str]) -> Worker {
    let client = Client::builder().seeds(seeds.iter().copied()).build().unwrap();
    Worker::new(&client).name("w").slots(8)
}

/// Counts dropped handler futures.
struct Guard(Arc<AtomicUsize>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn eventually(what: &str, is: impl Fn() -> bool) {
    let begun = AtomicUsize::new(0);
    while !is() {
        assert!(begun.fetch_add(1, Ordering::SeqCst) < 20_000, "it never came to pass: {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn worker_runs_its_handlers_and_reports_what_they_return() {
    let world = World::default();
    let node = Node::bind();
    let addr = node.addr.clone();
    world.serve_as_leader(node);
    let worker = worker(&[&addr]).queue("mail", |context, payload: Bytes| async move {
        match context.fence().0 {
            1 => Ok(payload),
            2 => Err("no such address"),
            _ => panic!("boom"),
        }
    });
    let runs = RunningWorker::begin(worker);
    world.until("registered", |known| !known.registrations.is_empty());
    world.assign([1, 2, 3]);
    world.until("all reported", |known| known.updates.len() == 3);
    let report = runs.stop();
    assert_eq!((report.reason, report.finished, report.abandoned), (StopReason::Asked, 3, 0));
    world.change(|known| {
        let verdict = |fence| {
            let found = known.updates.iter().find(|update| update.fence == Fence(fence));
            found.unwrap().verdict.clone()
        };
        assert_eq!((verdict(1).completed, verdict(1).output), (true, Bytes::from_static(b"1")));
        assert_eq!(verdict(2).error.as_deref(), Some("no such address"));
        assert_eq!(verdict(3).error.as_deref(), Some("the handler panicked: boom"));
        assert!(known.releases.last().unwrap().leaving);
    });
}

#[test]
fn worker_loses_no_report_in_a_leader_change() {
    let world = World::default();
    let (first, second) = (Node::bind(), Node::bind());
    let seeds = [first.addr.clone(), second.addr.clone()];
    // The first node leads until half of the reports have arrived. It applies the next report, but
    // the response is lost.
    let deposed = Arc::new(AtomicBool::new(false));
    let (leads, shared, new_leader) = (Arc::clone(&deposed), world.clone(), seeds[1].clone());
    first.serve(move |line, corr, request| {
        if leads.load(Ordering::SeqCst) {
            let refusal = Refusal::not_leader(hint(&new_leader, 2));
            line.reply(corr, Reply::Refused(refusal));
            return;
        }
        let reports = matches!(request, Request::BatchUpdateJobStatus(_));
        let many = shared.change(|known| known.updates.len() > 500);
        if reports && many {
            leads.store(true, Ordering::SeqCst);
            shared.change(|known| known.reports_lost = 1);
        }
        shared.answer(line, corr, request);
    });
    // The client tries the second node early if the first one is slow.
    let (leads, shared, old_leader) = (Arc::clone(&deposed), world.clone(), seeds[0].clone());
    second.serve(move |line, corr, request| {
        if leads.load(Ordering::SeqCst) {
            shared.answer(line, corr, request);
        } else {
            line.reply(corr, Reply::Refused(Refusal::not_leader(hint(&old_leader, 1))));
        }
    });
    let worker = worker(&[&seeds[0], &seeds[1]])
        .queue("mail", |_, payload: Bytes| async move { Ok::<_, String>(payload) });
    let runs = RunningWorker::begin(worker);
    world.until("registered", |known| !known.registrations.is_empty());
    world.assign(1..=1000);
    // Each wait has its own deadline, because round trips are slow on a loaded host.
    for count in (100..1000).step_by(100) {
        world.until("more reported", |known| known.updates.len() >= count);
    }
    world.until("all reported", |known| known.updates.len() == 1000);
    let report = runs.stop();
    assert_eq!((report.finished, report.abandoned), (1000, 0));
    assert!(deposed.load(Ordering::SeqCst));
    assert_eq!(world.change(|known| known.registrations.len()), 1, "one start did it all");
}

#[test]
fn worker_stops_handlers_and_reregisters_when_its_lease_expires() {
    let world = World::default();
    let node = Node::bind();
    let addr = node.addr.clone();
    world.serve_as_leader(node);
    let dropped = Arc::new(AtomicUsize::new(0));
    let begun = Arc::new(AtomicUsize::new(0));
    let (drops, begins) = (Arc::clone(&dropped), Arc::clone(&begun));
    let worker = worker(&[&addr]).timing(QUICK).queue("mail", move |context, _| {
        let guard = Guard(Arc::clone(&drops));
        begins.fetch_add(1, Ordering::SeqCst);
        async move {
            let _guard = guard;
            if context.fence().0 < 10 {
                futures::future::pending::<()>().await;
            }
            Ok::<_, String>("second")
        }
    });
    let runs = RunningWorker::begin(worker);
    world.until("registered", |known| !known.registrations.is_empty());
    world.assign([1, 2]);
    eventually("both run", || begun.load(Ordering::SeqCst) == 2);
    world.change(|known| known.ignores_heartbeats = true);
    world.until("registered anew", |known| known.registrations.len() == 2);
    eventually("both dropped", || dropped.load(Ordering::SeqCst) == 2);
    world.change(|known| {
        assert_eq!(known.registrations[0].gave_up, None);
        assert_eq!(known.registrations[1].gave_up, Some(known.registrations[0].incarnation));
        assert_ne!(known.registrations[0].incarnation, known.registrations[1].incarnation);
        known.ignores_heartbeats = false;
    });
    world.assign([11]);
    world.until("the new start works", |known| known.updates.len() == 1);
    let report = runs.stop();
    assert_eq!((report.finished, report.abandoned), (1, 2));
}

#[test]
fn worker_declared_lost_discards_results_of_blocking_handlers() {
    let world = World::default();
    let node = Node::bind();
    let addr = node.addr.clone();
    world.serve_as_leader(node);
    let (saw, seen) = std::sync::mpsc::channel();
    let worker = worker(&[&addr]).timing(QUICK).queue_blocking("mail", move |context, payload| {
        if context.fence().0 == 1 {
            saw.send("begun").unwrap();
            while !context.is_abandoned() {
                thread::sleep(Duration::from_millis(1));
            }
            saw.send("abandoned").unwrap();
        }
        Ok::<_, String>(payload)
    });
    let runs = RunningWorker::begin(worker);
    world.until("registered", |known| !known.registrations.is_empty());
    world.assign([1]);
    assert_eq!(seen.recv_timeout(LONG), Ok("begun"));
    // Heartbeats continue while the handler blocks its thread.
    let beats = world.change(|known| known.heartbeats);
    world.until("more heartbeats", |known| known.heartbeats >= beats + 3);
    world.change(|known| known.supersedes = true);
    assert_eq!(seen.recv_timeout(LONG), Ok("abandoned"));
    world.until("registered anew", |known| known.registrations.len() == 2);
    world.assign([2]);
    world.until("the new start works", |known| !known.updates.is_empty());
    let report = runs.stop();
    assert_eq!((report.finished, report.abandoned), (1, 1));
    assert_eq!(world.change(|known| known.updates[0].fence), Fence(2));
}

#[test]
fn stopping_worker_releases_jobs_that_outlast_the_grace_period() {
    let world = World::default();
    let node = Node::bind();
    let addr = node.addr.clone();
    world.serve_as_leader(node);
    let begun = Arc::new(AtomicUsize::new(0));
    let dropped = Arc::new(AtomicUsize::new(0));
    let (begins, drops) = (Arc::clone(&begun), Arc::clone(&dropped));
    let (finish, finished) = oneshot::channel::<()>();
    let finished = Mutex::new(Some(finished));
    let grace = Duration::from_secs(3);
    let worker = worker(&[&addr]).timing(QUICK).grace(grace).queue("mail", move |context, _| {
        let mine = (context.fence().0 == 1).then(|| finished.lock().unwrap().take().unwrap());
        let guard = Guard(Arc::clone(&drops));
        begins.fetch_add(1, Ordering::SeqCst);
        async move {
            let _guard = guard;
            match mine {
                Some(finished) => drop(finished.await),
                None => futures::future::pending().await,
            }
            Ok::<_, String>("in time")
        }
    });
    let runs = RunningWorker::begin(worker);
    world.until("registered", |known| !known.registrations.is_empty());
    world.assign([1, 2]);
    eventually("both run", || begun.load(Ordering::SeqCst) == 2);
    runs.stop.send(()).unwrap();
    world.until("the leader knows", |known| known.draining);
    world.assign([3]);
    finish.send(()).unwrap();
    let report = run(runs.report).unwrap();
    assert_eq!((report.finished, report.abandoned), (1, 1));
    assert_eq!(begun.load(Ordering::SeqCst), 2, "nothing is begun after that");
    eventually("the other dropped", || dropped.load(Ordering::SeqCst) == 2);
    world.change(|known| {
        let release = known.releases.last().unwrap();
        assert!(release.leaving, "which gives back all that it holds");
    });
}

#[test]
fn worker_that_is_dropped_drops_its_handlers() {
    let world = World::default();
    let node = Node::bind();
    let addr = node.addr.clone();
    world.serve_as_leader(node);
    let dropped = Arc::new(AtomicUsize::new(0));
    let begun = Arc::new(AtomicBool::new(false));
    let (drops, begins) = (Arc::clone(&dropped), Arc::clone(&begun));
    let worker = worker(&[&addr]).queue("mail", move |_, _| {
        let guard = Guard(Arc::clone(&drops));
        begins.store(true, Ordering::SeqCst);
        async move {
            let _guard = guard;
            futures::future::pending::<Result<String, String>>().await
        }
    });
    let running = task::spawn(worker.run_until(futures::future::pending()));
    world.until("registered", |known| !known.registrations.is_empty());
    world.assign([1]);
    eventually("it runs", || begun.load(Ordering::SeqCst));
    run(running.cancel());
    eventually("it is dropped", || dropped.load(Ordering::SeqCst) == 1);
}

#[test]
fn invalid_worker_config_is_rejected_before_registration() {
    let handler = |_, payload: Bytes| async move { Ok::<_, String>(payload) };
    let wrong = [
        (worker(&["127.0.0.1:1"]), "at least one queue"),
        (worker(&["127.0.0.1:1"]).queue("mail", handler).queue("mail", handler), "two handlers"),
        (worker(&["127.0.0.1:1"]).queue("no/name", handler), "no/name"),
        (worker(&["127.0.0.1:1"]).queue("mail", handler).slots(0), "slots"),
        (worker(&["127.0.0.1:1"]).queue("mail", handler).name("no name"), "no name"),
        (
            (0..65)
                .fold(worker(&["127.0.0.1:1"]), |worker, n| worker.queue(format!("q{n}"), handler)),
            "65 queues",
        ),
    ];
    for (worker, text) in wrong {
        let refused = run(worker.run_until(futures::future::pending()));
        assert!(matches!(&refused, Err(Error::Invalid(why)) if why.contains(text)), "{refused:?}");
    }
}

#[tokio::test]
async fn handlers_run_on_tokio_and_cannot_delay_heartbeats() {
    let (world, node) = (World::default(), Node::bind());
    let worker = worker(&[&node.addr]).timing(QUICK);
    world.serve_as_leader(node);
    let handler_world = world.clone();
    let worker = worker.queue("mail", move |_, payload| {
        // This call needs tokio even before the handler's future exists.
        let timer = tokio::time::sleep(Duration::ZERO);
        let before = handler_world.change(|known| known.heartbeats);
        handler_world.until("more heartbeats", |known| known.heartbeats > before + 1);
        async move {
            timer.await;
            Ok::<_, String>(payload)
        }
    });
    let watcher = world.clone();
    let shutdown = task::spawn_blocking(move || {
        watcher.until("a registration", |known| !known.registrations.is_empty());
        watcher.assign([1]);
        watcher.until("a report", |known| !known.updates.is_empty());
    });
    worker.run_until(shutdown).await.unwrap();
    let verdict = world.change(|known| known.updates[0].verdict.clone());
    assert_eq!((verdict.error, verdict.output), (None, "1".into()));
}
