//! A connection that floods a node must not starve other connections. The test runs in its own
//! process, with a single executor thread.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use async_global_executor::{GlobalExecutorConfig, init_with_config};
use raftq::wire::message::Request;

use crate::exclusive;
use crate::support::net_client::{Client, connect, encoded, job};
use crate::support::net_node::{Node, until};

/// Enough jobs to exceed a turn's byte budget while staying far below its frame budget.
const JOBS: u32 = 1000;

/// Number of sequential requests from the well-behaved client.
const PINGS: usize = 20;

/// Bytes that a flood must transfer before the test proceeds.
const FLOOD_BYTES: usize = 4 << 20;

/// A connection that sends the same bytes repeatedly and discards the responses.
#[derive(Default)]
struct Flood {
    stop: AtomicBool,
    moved: AtomicUsize,
}

impl Flood {
    /// Starts the flood, and returns once it has transferred `FLOOD_BYTES`.
    fn start<'scope>(
        &'scope self,
        scope: &'scope thread::Scope<'scope, '_>,
        mut stream: TcpStream,
        bytes: &'scope [u8],
    ) {
        let mut reading = stream.try_clone().unwrap();
        scope.spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(count @ 1..) = reading.read(&mut buffer) {
                self.moved.fetch_add(count, Ordering::Relaxed);
            }
        });
        scope.spawn(move || {
            while !self.stop.load(Ordering::Relaxed) && stream.write_all(bytes).is_ok() {
                self.moved.fetch_add(bytes.len(), Ordering::Relaxed);
            }
            stream.shutdown(Shutdown::Both).ok();
        });
        until("a flood", || self.moved.load(Ordering::Relaxed) > FLOOD_BYTES);
    }
}

#[test]
fn floods_do_not_delay_other_clients() {
    exclusive::process(exclusive::machine, || {
        init_with_config(GlobalExecutorConfig::default().with_min_threads(1).with_max_threads(1));
        let node = Node::start();
        node.publish(|view| view.leads = false);
        let mut good = Client::connect(node.addr);
        // This node is not the leader, so it rejects each batch without ever waiting.
        let batch = Request::SubmitBatch((0..JOBS).map(job).collect()).to_frame(1);
        let (batches, lines) = (encoded(&batch).repeat(8), b"metrics\n".repeat(500));
        let (batch_flood, line_flood) = (Flood::default(), Flood::default());
        thread::scope(|scope| {
            // Connect first, because a starved thread would not accept the connections.
            let (one, other) = (Client::connect(node.addr).stream, connect(node.addr));
            let outcome = catch_unwind(AssertUnwindSafe(|| {
                batch_flood.start(scope, one, &batches);
                line_flood.start(scope, other, &lines);
                (0..PINGS).for_each(|_| good.ping());
            }));
            for flood in [&batch_flood, &line_flood] {
                flood.stop.store(true, Ordering::Relaxed);
            }
            if let Err(panic) = outcome {
                resume_unwind(panic);
            }
        });
    });
}
