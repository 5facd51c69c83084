//! A fixture that runs the built-in worker with real commands and a fake leader.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use async_std::channel::{self, Sender};
use async_std::task;
use futures::future::{BoxFuture, FutureExt, ready};
use raftq::client::error::Error;
use raftq::jobs::command::{Registration, Release, StatusUpdate};
use raftq::jobs::intake::Intake;
use raftq::jobs::job::Body;
use raftq::jobs::job::attempt::{Attempt, JobDetails};
use raftq::replica::view::{Deaths, Notice};
use raftq::types::{Fence, Incarnation, JobId, QueueName, Term, WorkerId};
use raftq::wire::message::{Code, Refusal, Reply, Request};
use raftq::worker::clock::Moment;
use raftq::worker::runner::{Config, Host, Jobs, Runner};
use rustix::process::Pid;

pub(crate) use super::guard_fixture::is_alive;
use super::guard_fixture::until;
use crate::support::binary::raftq_binary;

/// Timeout for every wait.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// How the fake leader responds to a request.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Behaviour {
    #[default]
    Answers,
    /// Rejects the request with a retryable error.
    Fails,
    /// The response is lost.
    Loses,
    /// Lets the request time out.
    Silent,
    /// Rejects the worker's incarnation as superseded.
    Supersedes,
}

#[derive(Default)]
pub(crate) struct State {
    /// Summaries of the worker's requests, in order.
    pub said: Vec<String>,
    pub registrations: Vec<Registration>,
    pub heartbeats: Vec<(Moment, Incarnation, bool)>,
    pub updates: Vec<Vec<StatusUpdate>>,
    pub releases: Vec<Release>,
    pub register: Behaviour,
    pub heartbeat: Behaviour,
    pub update: Behaviour,
    pub release: Behaviour,
    /// Reports with this fence are rejected with this code.
    pub refuse: Option<(Fence, Code)>,
}

impl State {
    /// Returns the first report of each fence, acknowledged or not, in order of arrival.
    pub(crate) fn reported(&self) -> Vec<&StatusUpdate> {
        let mut reported: Vec<&StatusUpdate> = Vec::new();
        for update in self.updates.iter().flatten() {
            if reported.iter().all(|known| known.fence != update.fence) {
                reported.push(update);
            }
        }
        reported
    }

    pub(crate) fn released(&self) -> Vec<u64> {
        let jobs = self.releases.iter().flat_map(|release| &release.jobs);
        let mut fences: Vec<_> = jobs.map(|(_, fence)| fence.0).collect();
        fences.sort_unstable();
        fences.dedup();
        fences
    }
}

#[derive(Clone, Default)]
pub(crate) struct Leader(pub Arc<Mutex<State>>);

/// The current incarnation, according to a `Behaviour::Supersedes` response.
pub(crate) const CURRENT_INCARNATION: Incarnation = Incarnation(1 << 40);

impl Leader {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl State {
    /// Records a request. Returns how to respond, and the reply to send on success.
    fn record_request(&mut self, request: Request) -> (Behaviour, Reply) {
        #[expect(clippy::wildcard_enum_match_arm, reason = "a node's worker sends nothing else")]
        match request {
            // A busy worker repeats its registration, to ask for long leases.
            Request::RegisterWorker(registration, Some(_))
                if self.heartbeats.iter().any(|beat| beat.1 == registration.incarnation) =>
            {
                (self.register, Reply::Registered)
            }
            Request::RegisterWorker(registration, Some(_)) => {
                self.said.push(format!("register {}", registration.incarnation));
                self.registrations.push(registration);
                (self.register, Reply::Registered)
            }
            Request::Heartbeat { incarnation, draining, .. } => {
                self.heartbeats.push((Moment::now(), incarnation, draining));
                let (term, intake, withdrawn) = (Term(1), Intake::Open, Vec::new());
                (self.heartbeat, Reply::HeartbeatAck { term, intake, withdrawn })
            }
            Request::BatchUpdateJobStatus(reports) => {
                let updates: Vec<_> = reports.into_iter().map(|it| it.update).collect();
                let judge = |update: &StatusUpdate| match self.refuse {
                    Some((fence, code)) if fence == update.fence => Err(Refusal::new(code, "no")),
                    Some(_) | None => Ok(()),
                };
                let results = updates.iter().map(judge).collect();
                self.said.push(format!("update {}", updates.len()));
                self.updates.push(updates);
                (self.update, Reply::Updated(results))
            }
            Request::ReleaseJobs(release) => {
                self.said.push(format!(
                    "release {} leaving {}",
                    release.jobs.len(),
                    release.leaving
                ));
                self.releases.push(release);
                (self.release, Reply::Released { count: 0 })
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns whether the worker's last request was to leave, which releases all its jobs.
    pub(crate) fn has_left(&self) -> bool {
        self.said.last().is_some_and(|said| said.ends_with("leaving true"))
    }

    pub(crate) fn newest_incarnation_has_heartbeat(&self) -> bool {
        let newest = self.registrations.last().map(|it| it.incarnation);
        self.heartbeats.last().is_some_and(|beat| Some(beat.1) == newest)
    }
}

impl Host for Leader {
    fn call(
        &self,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Reply, Error>> {
        let (mood, yes) = self.state().record_request(request);
        let unknown = Err(Error::Unknown(Box::default()));
        let answer = match mood {
            Behaviour::Answers => Ok(yes),
            Behaviour::Fails => Err(Error::NoLeader(Box::default())),
            Behaviour::Loses => unknown,
            Behaviour::Silent => return task::sleep(timeout).map(|()| unknown).boxed(),
            Behaviour::Supersedes => {
                let over = Refusal::new(Code::FailedPrecondition, "over");
                let refusal = Box::new(Refusal { incarnation: Some(CURRENT_INCARNATION), ..over });
                Err(Error::Refused { refusal, story: Box::default() })
            }
        };
        ready(answer).boxed()
    }
}

pub(crate) struct World {
    pub leader: Leader,
    pub worker: Option<Runner>,
    pub notices: Sender<Notice>,
    pub folder: PathBuf,
    config: Config,
}

impl World {
    pub(crate) fn new(name: &str, slots: u32, grace: Duration) -> Self {
        Self::with(name, slots, grace, State::default())
    }

    pub(crate) fn with(name: &str, slots: u32, grace: Duration, state: State) -> Self {
        Self::configured(name, slots, grace, state, |_| {})
    }

    /// The worker saves no reports, so the duration of its stop does not depend on `fsync`.
    pub(crate) fn without_saved_reports(name: &str, grace: Duration) -> Self {
        Self::configured(name, 1, grace, State::default(), |config| config.notes = None)
    }

    /// Each guard appends its start time, in nanoseconds, to the file `starts`.
    pub(crate) fn with_recorded_guard_starts(name: &str) -> Self {
        let script = r#"date +%s%N >> "$1/starts"; exec "$0" guard"#;
        let folder = Self::folder(name).display().to_string();
        let args = ["-c", script, raftq_binary(), &folder];
        Self::configured(name, 1, GRACE, State::default(), |config| {
            config.guard = "sh".into();
            config.guard_args = args.map(String::from).to_vec();
        })
    }

    fn folder(name: &str) -> PathBuf {
        std::env::temp_dir().join(format!("raftq-runner-{name}-{}", std::process::id()))
    }

    fn configured(
        name: &str,
        slots: u32,
        grace: Duration,
        state: State,
        adjust: impl FnOnce(&mut Config),
    ) -> Self {
        let folder = Self::folder(name);
        fs::create_dir_all(&folder).unwrap();
        let leader = Leader(Arc::new(Mutex::new(state)));
        let mut config = Config {
            worker: WorkerId::new("node-1").unwrap(),
            slots,
            tags: raftq::jobs::options::Tags::default(),
            guard: raftq_binary().into(),
            guard_args: vec!["guard".into()],
            adopts: false,
            grace,
            first: Incarnation(1),
            seed: 7,
            live: raftq::worker::live_output::Live::default(),
            notes: Some(folder.clone()),
        };
        adjust(&mut config);
        let (worker, notices) = launch(config.clone(), &leader);
        let world = Self { leader, worker: Some(worker), notices, folder, config };
        world.until("it asks to be registered", |state| !state.registrations.is_empty());
        world
    }

    /// Simulates a node restart, and resets the fake leader.
    pub(crate) fn restart(&mut self) {
        assert!(self.worker.is_none(), "it runs still");
        *self.leader.state() = State::default();
        let first = self.config.first;
        self.config.first = Incarnation(first.0 + (1 << 30));
        let (worker, notices) = launch(self.config.clone(), &self.leader);
        (self.worker, self.notices) = (Some(worker), notices);
    }

    pub(crate) fn worker(&self) -> &Runner {
        self.worker.as_ref().unwrap()
    }

    pub(crate) fn until(&self, what: &str, mut holds: impl FnMut(&State) -> bool) {
        let start = Moment::now();
        while !holds(&self.leader.state()) {
            if Moment::now().since(start) >= WAIT_TIMEOUT {
                panic!("in vain: {what}; said: {:?}", self.leader.state().said);
            }
            thread::sleep(Duration::from_millis(2));
        }
    }

    pub(crate) fn notify(&self, notice: Notice) {
        task::block_on(self.notices.send(notice)).unwrap();
    }

    pub(crate) fn assignment(&self, fence: u64, script: &str) -> Attempt {
        let script = format!("cd '{}'; {script}", self.folder.display());
        Attempt {
            id: JobId([u8::try_from(fence).unwrap(); 16]),
            queue: QueueName::default(),
            attempt: 1,
            fence: Fence(fence),
            timeout_ms: None,
            body: Body::Command(vec!["sh".into(), "-c".into(), script]),
            setup: None,
            details: JobDetails::NONE,
            clean: false,
        }
    }

    pub(crate) fn begin(&self, fence: u64, script: &str) {
        let assignment = self.assignment(fence, script);
        self.offer(assignment, Deaths::default());
    }

    pub(crate) fn offer(&self, assignment: Attempt, deaths: Deaths) {
        let incarnation = self.worker().incarnation();
        self.notify(Notice::Begin { incarnation, assignment, deaths });
    }

    /// Checks the registration of the incarnation after `former`, and runs a job under it.
    pub(crate) fn assert_reregisters(
        &self,
        fence: u64,
        former: Incarnation,
        gave_up: Option<Incarnation>,
    ) {
        let incarnation = self.worker().incarnation();
        self.until("a heartbeat of the new start", |state| {
            state.heartbeats.last().is_some_and(|beat| beat.1 == incarnation)
        });
        {
            let state = self.leader.state();
            let anew = state.registrations.last().unwrap();
            assert_eq!((anew.incarnation, anew.gave_up), (incarnation, gave_up));
            assert_ne!(incarnation, former);
        }
        self.begin(fence, "echo anew");
        let report = &self.reported(1)[0];
        assert_eq!((report.fence, report.verdict.output.as_ref()), (Fence(fence), &b"anew\n"[..]));
    }

    pub(crate) fn end(&self, fence: u64) {
        let incarnation = self.worker().incarnation();
        let job = JobId([u8::try_from(fence).unwrap(); 16]);
        self.notify(Notice::End { incarnation, job, fence: Fence(fence), waits_again: false });
    }

    pub(crate) fn reported(&self, count: usize) -> Vec<StatusUpdate> {
        self.until(&format!("{count} reports"), |state| state.reported().len() >= count);
        self.leader.state().reported().into_iter().cloned().collect()
    }

    pub(crate) fn pid_in(&self, file: &str) -> Pid {
        let path = self.folder.join(file);
        let mut pid = None;
        self.until(&format!("{} holds a process number", path.display()), |_| {
            let text = fs::read_to_string(&path).unwrap_or_default();
            pid =
                text.strip_suffix('\n').and_then(|line| line.parse().ok()).and_then(Pid::from_raw);
            pid.is_some()
        });
        pid.unwrap()
    }

    pub(crate) fn gone(&self, pid: Pid) {
        self.until(&format!("{pid:?} is gone"), |_| !is_alive(pid));
    }

    pub(crate) fn file(&self, name: &str) -> String {
        fs::read_to_string(self.folder.join(name)).unwrap_or_default()
    }

    pub(crate) fn touch(&self, name: &str) {
        fs::write(self.folder.join(name), "").unwrap();
    }

    pub(crate) fn stop(&mut self) -> (u64, u64) {
        task::block_on(self.stopping())
    }

    /// Starts a graceful stop. The task returns the numbers of finished and abandoned attempts.
    pub(crate) fn stopping(&mut self) -> task::JoinHandle<(u64, u64)> {
        let stop = self.worker.take().unwrap().stop();
        task::spawn(stop.map(|report| (report.finished, report.abandoned)))
    }
}

fn launch(config: Config, leader: &Leader) -> (Runner, Sender<Notice>) {
    let (notices, heard) = channel::bounded(64);
    (Runner::start(config, Jobs::Commands(heard), leader.clone()).unwrap(), notices)
}

impl Drop for World {
    fn drop(&mut self) {
        self.worker = None;
        // A guard that is being replaced may still have its name written to the folder.
        until("the folder is removed", || fs::remove_dir_all(&self.folder).is_ok());
    }
}

pub(crate) const GRACE: Duration = Duration::from_secs(10);
