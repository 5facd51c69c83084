//! The memory cost of clients that never read or stay idle. Each test runs in its own process.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use raftq::jobs::command::{Command, Stamped};
use raftq::jobs::job::{Body, NewJob};
use raftq::net::inbox::Ask;
use raftq::net::shared::Patience;
use raftq::queue::machine::Machine;
use raftq::replica::view::Answer;
use raftq::types::{Index, JobId, Millis, QueueName};
use raftq::wire::message::{Filter, Request};

use crate::exclusive;
use crate::support::net_client::{Client, encoded};
use crate::support::net_node::{LONG, Plan, now};

fn resident_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Returns a state machine with a thousand small jobs and one job of 1 MiB.
fn machine() -> Machine {
    let payload = |number: u64, bytes| NewJob {
        id: JobId::new(Millis(number), 7),
        queue: QueueName::default(),
        body: Body::Payload(Bytes::from(vec![7; bytes])),
        options: None,
    };
    let jobs = (1..=1000).map(|number| payload(number, 10)).chain([payload(5000, 1 << 20)]);
    let mut machine = Machine::new();
    let command = Command::SubmitJob(jobs.collect());
    machine.apply(Index(1), &Stamped { now: Millis(1), command });
    machine
}

const CLIENTS: u32 = 10;
/// Requests per client. The total fits in the lane to the Raft thread, so none is rejected.
const REQUESTS: u32 = 80;

#[test]
fn non_reading_clients_are_disconnected_in_bounded_memory() {
    exclusive::process(exclusive::part, || {
        let patience = Patience { write: Duration::from_secs(2), ..Patience::default() };
        let node = Plan { patience, ..Plan::default() }.start();
        let machine = machine();
        let mut good = Client::connect(node.addr);
        good.ping();
        let before = resident_kb();
        let deaf: Vec<Client> = (0..CLIENTS)
            .map(|_| {
                let mut client = Client::connect(node.addr);
                let requests = (0..REQUESTS).map(|corr| match corr % 2 {
                    0 => Request::ListJobs(Box::new(Filter { limit: 1000, ..Filter::default() }))
                        .to_frame(corr),
                    _ => Request::get_job(JobId::new(Millis(5000), 7)).to_frame(corr),
                });
                let bytes: Vec<u8> = requests.flat_map(|frame| encoded(&frame)).collect();
                client.stream.write_all(&bytes).unwrap();
                client
            })
            .collect();
        let mut peak = 0;
        let slow = || node.metrics().readers_slow.value() == u64::from(CLIENTS);
        let answered_until = now() + LONG;
        while !slow() {
            assert!(now() < answered_until, "those who do not read are not cut off");
            // Requests that did not fit in the lane were rejected.
            let asked = node.outlets.reads.recv_timeout(Duration::from_millis(20));
            if let Ok(Ask::Request { request, reply, .. }) = asked {
                reply.answer(Answer::Image { image: Box::new(machine.clone().into()), request });
            }
            peak = peak.max(resident_kb());
        }
        peak = peak.max(resident_kb());
        good.ping();
        // The clients see a reset without reading, so the kernel's buffers were discarded too.
        let heard_until = now() + LONG;
        for client in &deaf {
            while matches!(client.stream.take_error(), Ok(None)) {
                assert!(now() < heard_until, "what was written for one who does not read is kept");
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        drop(deaf);
        let grown = peak.saturating_sub(before) >> 10;
        // Without a bound, the node would buffer a gigabyte for each client.
        assert!(grown < 200, "{grown} MiB for {CLIENTS} clients");
    });
}

/// Number of idle clients. Both ends of all connections fit well within the descriptor limit.
const IDLE: u32 = 300;

#[test]
fn idle_clients_use_little_memory() {
    exclusive::process(exclusive::part, || {
        let node = Plan::default().start();
        Client::connect(node.addr).ping();
        let before = resident_kb();
        let idle: Vec<Client> = (0..IDLE).map(|_| Client::connect(node.addr)).collect();
        let each = resident_kb().saturating_sub(before) / u64::from(IDLE);
        drop(idle);
        // This process has both ends, and the test's read buffer is the larger part.
        assert!(each < 64, "{each} KiB for a client that does nothing");
    });
}
