//! The fixed workloads whose instructions `scripts/bench/instructions.sh` counts. They are part of
//! the binary, so that the counts are those of the code that users run.

mod cluster;

use std::ops::Range;

use bytes::Bytes;
use clap::ValueEnum;

use crate::bench::workloads::cluster::Cluster;
use crate::client::job::Job;
use crate::jobs::command::{Registration, StatusUpdate};
use crate::jobs::job::attempt::Attempt;
use crate::jobs::job::{Serves, Verdict};
use crate::jobs::options::Tags;
use crate::jobs::output_layout::Layout;
use crate::types::{Fence, Incarnation, JobId, Millis, QueueName, TICK_MS, WorkerId};
use crate::wire::message::{Reply, Request};

/// The jobs of a workload, or the heartbeat intervals of an idle cluster.
const UNITS: u32 = 1536;

/// Each of these queues has one waiting job, so that a scan of queues or jobs shows in the counts.
const OTHER_QUEUES: u32 = 100;

const HEARTBEAT_TICKS: u64 = 50 / TICK_MS;

const QUEUE: &str = "work";

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Workload {
    /// One heartbeat interval without requests.
    Idle,
    /// A submit that has its turn to itself.
    Submit,
    /// One of 64 submits that share a turn.
    Submits,
    /// A job without options, from its submit to its report, on 64 slots.
    Cycle,
    /// The same with the options of the task libraries, on 8 slots.
    Task,
    /// The same for a command, on 2 slots.
    Command,
    /// A command with a directory, an environment and an output file, as from `--here`.
    Here,
}

impl Workload {
    /// Runs the workload, and returns the number by which to divide its instructions.
    ///
    /// # Panics
    /// Panics unless every replica ends with every job.
    pub(crate) fn run(self) -> u32 {
        let mut cluster = Cluster::start();
        let other = |number| submit_request(Job::payload(format!("other-{number}"), "{}"), number);
        cluster.send_to_leader(&(0..OTHER_QUEUES).map(other).collect::<Vec<_>>());
        (0..HEARTBEAT_TICKS).for_each(|_| cluster.tick());
        cluster.set_instruction_counting(true);
        let payload = Job::payload(QUEUE, vec![7; 256]);
        let payloads = Serves::Payloads(QueueName::new(QUEUE).into_iter().collect());
        let command = Job::command(["convert", "in.png", "out.jpg"]);
        let (pending, completed) = match self {
            Self::Idle => {
                (0..u64::from(UNITS) * HEARTBEAT_TICKS).for_each(|_| cluster.tick());
                (0, 0)
            }
            Self::Submit => (submit_copies(&mut cluster, &payload, 1), 0),
            Self::Submits => (submit_copies(&mut cluster, &payload, 64), 0),
            Self::Cycle => (0, submit_and_complete_all(&mut cluster, &payload, payloads, 64)),
            Self::Task => {
                let task = payload.meta("task", "send_mail").keep_output(1 << 20).retries(3);
                (0, submit_and_complete_all(&mut cluster, &task, payloads, 8))
            }
            Self::Command => {
                (0, submit_and_complete_all(&mut cluster, &command, Serves::Commands, 2))
            }
            Self::Here => {
                let here = command.chdir("/home/me/photos").stdout("convert.log");
                let here = (0..40).fold(here, |job, n| job.env(format!("V{n}"), "x".repeat(50)));
                (0, submit_and_complete_all(&mut cluster, &here, Serves::Commands, 2))
            }
        };
        cluster.set_instruction_counting(false);
        (0..HEARTBEAT_TICKS).for_each(|_| cluster.tick());
        for counts in cluster.machines().map(|machine| machine.counts()) {
            assert_eq!(counts.pending, u64::from(OTHER_QUEUES + pending));
            assert_eq!(counts.completed, u64::from(completed));
        }
        UNITS
    }
}

fn submit_request(job: Job, number: u32) -> Request {
    let job = job.id(JobId::new(Millis(1), u128::from(number)));
    Request::SubmitJob(job.into_new().expect("the job is valid"))
}

/// Submits copies of a job, `together` per turn, and returns their number.
fn submit_copies(cluster: &mut Cluster, job: &Job, together: u32) -> u32 {
    let submits =
        |numbers: Range<u32>| numbers.map(|n| submit_request(job.clone(), OTHER_QUEUES + n));
    for turn in 0..UNITS / together {
        let requests: Vec<_> = submits(turn * together..(turn + 1) * together).collect();
        assert_eq!(
            cluster.send_to_leader(&requests).len(),
            requests.len(),
            "every submit gets a response"
        );
    }
    UNITS
}

/// Submits a backlog, lets one worker complete it, and returns the number of jobs.
fn submit_and_complete_all(cluster: &mut Cluster, job: &Job, serves: Serves, slots: u32) -> u32 {
    let count = submit_copies(cluster, job, 64);
    let (worker, incarnation) = (WorkerId::new("worker").expect("a valid name"), Incarnation(1));
    cluster.send_to_leader(&[Request::RegisterWorker(
        Registration {
            worker: worker.clone(),
            incarnation,
            slots,
            serves,
            tags: Tags::default(),
            gave_up: None,
        },
        None,
    )]);
    let (mut requests, mut after) = (Vec::new(), Fence(0));
    loop {
        let worker = worker.clone();
        requests.push(Request::Reserve { worker, incarnation, after, max: slots, wait_ms: 20_000 });
        let assigned = |reply| if let Reply::Reserved(jobs) = reply { Some(jobs) } else { None };
        let jobs =
            cluster.send_to_leader(&requests).into_iter().find_map(assigned).unwrap_or_default();
        let Some(last) = jobs.last() else { return count };
        after = last.fence;
        requests = vec![Request::BatchUpdateJobStatus(
            jobs.iter().map(|it| success_report(it).into()).collect(),
        )];
    }
}

fn success_report(job: &Attempt) -> StatusUpdate {
    let verdict = Verdict {
        completed: true,
        exit_code: None,
        output: Bytes::from_static(b"null"),
        output_cut: false,
        error: None,
        layout: Layout::NONE,
    };
    StatusUpdate { job: job.id, fence: job.fence, verdict }
}
