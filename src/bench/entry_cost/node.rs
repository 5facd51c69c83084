//! Builds a queue from commands, and runs a single-node leader on it.

use std::time::Duration;

use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};

use crate::jobs::command::{Command, Limits, Outcome, Pair, Registration, Stamped};
use crate::jobs::dependencies::JobIds;
use crate::jobs::job::{Body, NewJob, Serves};
use crate::jobs::options::{Options, Tags};
use crate::queue::machine::Machine;
use crate::queue::step_counter;
use crate::raft::core::{Boot, Config as RaftConfig};
use crate::raft::message::{Configuration, HardState, SnapshotMeta, Voter};
use crate::replica::core::{Config, Replica};
use crate::replica::input::{Input, Turn};
use crate::replica::view::Answer;
use crate::types::{
    ClusterId, DirId, Incarnation, JobId, Level, Millis, NodeId, QueueName, Tag, Term, Ticks,
    WorkerId,
};
use crate::wire::message::{Reply, Request};

/// Jobs per entry while the queue is built.
const JOBS_PER_ENTRY: usize = 1_000;

/// The wall time at which each queue is built.
const BUILT_AT_MS: u64 = 1_000_000;

pub(crate) fn job_id(number: u64) -> JobId {
    JobId::new(Millis(number), 7)
}

pub(crate) fn job_ids(numbers: impl IntoIterator<Item = u64>) -> Vec<JobId> {
    numbers.into_iter().map(job_id).collect()
}

pub(crate) fn single_tag(name: &str) -> Tags {
    Tags::new([Tag::new(name).unwrap()])
}

pub(crate) fn worker_id(number: u64) -> WorkerId {
    WorkerId::new(&format!("w{number}")).unwrap()
}

pub(crate) fn command_job(number: u64, queue: &str, options: Options) -> NewJob {
    NewJob {
        id: job_id(number),
        queue: QueueName::new(queue).unwrap(),
        body: Body::Command(["true".to_owned()].into()),
        options: Options::shared(options),
    }
}

pub(crate) fn options_depending_on(others: impl IntoIterator<Item = u64>) -> Options {
    Options { after: JobIds::new(others.into_iter().map(job_id)), ..Options::default() }
}

pub(crate) fn worker_registration(number: u64, start: u64, slots: u32) -> Registration {
    Registration {
        worker: worker_id(number),
        incarnation: Incarnation(start),
        slots,
        serves: Serves::Commands,
        tags: Tags::default(),
        gave_up: None,
    }
}

/// The initial queue of a row.
pub(crate) struct Fixture(pub(crate) Machine);

impl Fixture {
    pub(crate) fn new() -> Self {
        let mut fixture = Self(Machine::new());
        fixture.apply(Command::SetLimits(Limits::default()));
        fixture
    }

    pub(crate) fn apply(&mut self, command: Command) -> Outcome {
        let stamped = Stamped { now: Millis(BUILT_AT_MS), command };
        self.0.apply(self.0.applied_index().next(), &stamped).outcome
    }

    /// Creates a state in which these jobs have been submitted.
    pub(crate) fn with_jobs(jobs: impl IntoIterator<Item = NewJob>) -> Self {
        let mut fixture = Self::new();
        fixture.submit(jobs);
        fixture
    }

    pub(crate) fn submit(&mut self, jobs: impl IntoIterator<Item = NewJob>) {
        let jobs: Vec<NewJob> = jobs.into_iter().collect();
        for some in jobs.chunks(JOBS_PER_ENTRY) {
            self.apply(Command::SubmitJob(some.to_vec()));
        }
    }

    /// Registers a worker and assigns jobs to it.
    pub(crate) fn register_and_assign(
        &mut self,
        number: u64,
        slots: u32,
        jobs: impl IntoIterator<Item = u64>,
    ) {
        self.apply(Command::RegisterWorker(worker_registration(number, 1, slots), None));
        let pair =
            |job| Pair { job: job_id(job), worker: worker_id(number), incarnation: Incarnation(1) };
        let pairs: Vec<Pair> = jobs.into_iter().map(pair).collect();
        assert_eq!(self.apply(Command::AssignJob(pairs.clone())), Outcome::Assigned(pairs.len()));
    }

    pub(crate) fn cancel(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for some in job_ids(numbers).chunks(JOBS_PER_ENTRY) {
            self.apply(Command::CancelJob(some.to_vec()));
        }
    }
}

/// Returns this thread's CPU time.
fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.try_into().unwrap(), time.tv_nsec.try_into().unwrap())
}

/// The cost of the most expensive turn.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    pub(crate) steps: u64,
    pub(crate) cpu: Duration,
}

impl Cost {
    /// Runs one turn and updates the maximum cost.
    pub(crate) fn run_and_record_max<T>(&mut self, turn: impl FnOnce() -> T) -> T {
        let (steps_before, cpu_before) = (step_counter::total_steps(), thread_cpu_time());
        let result = turn();
        self.steps = self.steps.max(step_counter::total_steps() - steps_before);
        self.cpu = self.cpu.max(thread_cpu_time() - cpu_before);
        result
    }
}

/// A replica that is the leader of a single-node cluster.
pub(crate) struct Node {
    replica: Replica<u64>,
    now: u64,
    worst_turn: Cost,
    replies: Vec<Reply>,
}

impl Node {
    pub(crate) fn new(fixture: Fixture) -> Self {
        let machine = fixture.0;
        let dir = DirId([1; 16]);
        let index = machine.applied_index();
        let voter = Voter { id: NodeId(1), addr: "h:1".into(), dir: Some(dir) };
        let configuration = Configuration {
            cluster: ClusterId([1; 16]),
            voters: vec![voter],
            level: machine.level(),
            ..Configuration::default()
        };
        let meta = SnapshotMeta { index, term: Term(1), configuration: configuration.clone() };
        let boot = Boot {
            hard_state: HardState { term: Term(1), vote: None },
            snapshot: Some(meta),
            first_index: index.next(),
            last_index: index,
            commit_index: index,
            applied_index: index,
            ..Boot::empty(configuration)
        };
        let config = Config {
            raft: RaftConfig::new(NodeId(1)),
            dir,
            limits: Limits::default(),
            snapshot_bytes_min: 1 << 40,
            level_max: machine.level().max(Level::FLOOR),
            history_bytes_max: 32 << 20,
            snapshot_bytes: 0,
            seed: 1,
        };
        let turn = Turn { now: Ticks(0), wall: Millis(BUILT_AT_MS) };
        let replica = Replica::new(config, boot, machine, turn);
        let (worst_turn, replies) = (Cost::default(), Vec::new());
        let mut node = Self { replica, now: 0, worst_turn, replies };
        for _ in 0..1_000 {
            node.advance_ticks(1);
            if node.replica.raft().own_term_applied() && node.machine().level() >= Level::FLOOR {
                return node;
            }
        }
        panic!("there is no leader");
    }

    pub(crate) fn machine(&self) -> &Machine {
        self.replica.machine()
    }

    /// Runs turns until the replica is idle.
    fn run_until_idle(&mut self, mut inputs: Vec<Input<u64>>) {
        loop {
            let wall = Millis(BUILT_AT_MS + self.now * 10);
            let turn = Turn { now: Ticks(self.now), wall };
            let out = self.worst_turn.run_and_record_max(|| self.replica.turn(turn, inputs));
            for (_, answer) in out.answers {
                if let Answer::Reply(reply) = answer {
                    self.replies.push(reply);
                }
            }
            inputs = out.persist.iter().map(|batch| Input::Persisted { seq: batch.seq }).collect();
            if inputs.is_empty() && !out.again {
                return;
            }
        }
    }

    pub(crate) fn advance_ticks(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            self.run_until_idle(Vec::new());
        }
    }

    pub(crate) fn request(&mut self, request: Request) -> Reply {
        self.replies.clear();
        self.run_until_idle(vec![Input::Request { request, waiter: 1, arrived: Ticks(self.now) }]);
        assert_eq!(self.replies.len(), 1, "one request, one reply");
        self.replies.remove(0)
    }

    /// Sends a heartbeat, which assigns waiting jobs to the worker.
    pub(crate) fn send_heartbeat(&mut self, number: u64) {
        let (worker, incarnation) = (worker_id(number), Incarnation(1));
        self.request(Request::Heartbeat { worker, incarnation, draining: false, held: Vec::new() });
    }

    /// Runs `of` and returns the cost of its most expensive turn.
    pub(crate) fn measure_worst_turn(&mut self, of: impl FnOnce(&mut Self)) -> Cost {
        self.worst_turn = Cost::default();
        of(self);
        self.worst_turn
    }
}

pub(crate) fn payload_job(number: u64, bytes: usize) -> NewJob {
    let body = Body::Payload(Bytes::from(vec![7; bytes]));
    NewJob { body, ..command_job(number, "payloads", Options::default()) }
}
