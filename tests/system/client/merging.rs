//! Concurrent submits that the client sends as one batch.

use std::future::Future;
use std::sync::mpsc;
use std::time::Duration;

use async_std::future::timeout;
use async_std::task::block_on;
use futures::future::join_all;
use futures::{FutureExt, join};
use raftq::client::client::{CallOptions, Client};
use raftq::client::error::Error;
use raftq::client::job::Job;
use raftq::types::JobId;
use raftq::wire::message::{Code, Refusal, Reply, Request, Submitted};

use crate::support::scripted_node::{LONG, Node, Received, ScriptedConnection, accept_submits};

/// Enough jobs of 1 MiB to fill the socket buffers.
const LARGE_JOBS: usize = 24;

fn id(number: u16) -> JobId {
    JobId(u128::from(number).to_be_bytes())
}

fn job(number: u16) -> Job {
    Job::payload("mail", "x").id(id(number))
}

/// A node that does not read until it is released, so that later requests stay in the client.
struct Stalled {
    client: Client,
    seen: Received,
    release: mpsc::Sender<()>,
}

impl Stalled {
    /// `script` gets the requests for the queue `mail`.
    fn start(mut script: impl FnMut(&ScriptedConnection, u32, Request) + Send + 'static) -> Self {
        let node = Node::bind();
        let builder = Client::builder().seeds([&node.addr]).request_timeout(LONG);
        let (release, released) = mpsc::channel();
        let mut released = Some(released);
        let seen = node.serve(move |line, corr, request| match request {
            Request::SubmitJob(ref job) if job.queue.as_str() == "large" => {
                released.take().inspect(|released| released.recv().unwrap());
                accept_submits(line, corr, request);
            }
            Request::ListWorkers => line.reply(corr, Reply::Workers(Vec::new())),
            _ => script(line, corr, request),
        });
        Self { client: builder.build().unwrap(), seen, release }
    }

    /// Fills the socket, and then runs `calls`, which must release the node.
    fn run<T>(&self, calls: impl Future<Output = T>) -> T {
        let large = Job::payload("large", vec![0; 1 << 20]);
        let all = async {
            self.client.workers().await.unwrap();
            let larges = join_all((0..LARGE_JOBS).map(|_| self.client.submit(large.clone())));
            join!(larges, calls).1
        };
        block_on(timeout(LONG, all)).expect("the calls did not finish")
    }

    /// Queues the jobs in order, releases the node, and returns the results.
    fn submit(&self, jobs: impl IntoIterator<Item = Job>) -> Vec<Result<Submitted, Error>> {
        self.run(async {
            let submits = jobs.into_iter().map(|job| self.client.submit(job).boxed());
            let mut submits: Vec<_> = submits.collect();
            submits.iter_mut().for_each(|submit| assert!(submit.now_or_never().is_none()));
            self.release.send(()).unwrap();
            join_all(submits).await
        })
    }

    /// Returns the ids in each request that followed the large jobs.
    fn sent(&self) -> Vec<Vec<JobId>> {
        self.seen.requests().iter().skip(1 + LARGE_JOBS).map(Request::jobs).collect()
    }
}

fn ids(results: Vec<Result<Submitted, Error>>) -> Vec<JobId> {
    results.into_iter().map(|result| result.unwrap().id).collect()
}

#[test]
fn waiting_submits_share_a_request_and_keep_their_order() {
    let node = Stalled::start(accept_submits);
    let results = node.submit([job(1), job(2), job(3).group("a"), job(4), job(5), job(6)]);
    assert_eq!(ids(results), [1, 2, 3, 4, 5, 6].map(id));
    assert_eq!(node.sent(), [vec![id(1), id(2)], vec![id(3)], vec![id(4), id(5), id(6)]]);
}

#[test]
fn submits_with_equal_options_share_a_request() {
    let node = Stalled::start(accept_submits);
    let task = |number| job(number).task("send").retries(3);
    let results = node.submit([task(1), task(2), task(3).priority(9)]);
    assert_eq!(ids(results), [1, 2, 3].map(id));
    assert_eq!(node.sent(), [vec![id(1), id(2)], vec![id(3)]]);
}

#[test]
fn each_merged_submit_is_accepted_rejected_or_retried_separately() {
    let node = Stalled::start(|line, corr, request| {
        if request.jobs().len() == 1 {
            return accept_submits(line, corr, request);
        }
        let results = vec![
            Ok(Submitted { id: id(1), created: false, index: None }),
            Err(Refusal::already_exists("other content")),
            Err(Refusal::exhausted("full", 1)),
        ];
        line.reply(corr, Reply::SubmittedBatch(results));
    });
    let results = node.submit([job(1), job(2), job(3)]);
    assert!(!results[0].as_ref().unwrap().created);
    assert_eq!(results[1].as_ref().unwrap_err().refusal().unwrap().code, Code::AlreadyExists);
    assert!(results[2].as_ref().unwrap().created);
    assert_eq!(node.sent(), [vec![id(1), id(2), id(3)], vec![id(3)]]);
}

#[test]
fn merged_submits_are_resent_after_a_lost_or_mismatched_response() {
    let faults: [fn(&ScriptedConnection, u32); 2] =
        [|line, _| line.close(), |line, corr| line.reply(corr, Reply::SubmittedBatch(Vec::new()))];
    for fault in faults {
        let mut fault = Some(fault);
        let node = Stalled::start(move |line, corr, request| match fault.take() {
            Some(fault) => fault(line, corr),
            None => accept_submits(line, corr, request),
        });
        assert_eq!(ids(node.submit([job(1), job(2)])), [id(1), id(2)]);
        let sent = node.sent().concat();
        let count = |id| sent.iter().filter(|sent| **sent == id).count();
        assert_eq!([id(1), id(2)].map(count), [2, 2]);
    }
}

#[test]
fn submit_that_was_dropped_or_timed_out_is_omitted_from_its_batch() {
    let node = Stalled::start(accept_submits);
    let client = &node.client;
    let (late, others) = node.run(async {
        let request = Request::SubmitJob(job(3).into_new().unwrap());
        let late = client.call(request, CallOptions::timeout(Duration::from_millis(300)));
        let [mut dropped, mut second, mut fourth] =
            [1, 2, 4].map(|n| client.submit(job(n)).boxed());
        let mut late = late.boxed();
        assert!((&mut dropped).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        let early = (&mut late).now_or_never();
        assert!((&mut fourth).now_or_never().is_none());
        drop(dropped);
        let late = if let Some(result) = early { result } else { late.await };
        node.release.send(()).unwrap();
        (late, join_all([second, fourth]).await)
    });
    assert!(late.unwrap_err().is_definite());
    assert_eq!(ids(others), [id(2), id(4)]);
    assert_eq!(node.sent(), [[id(2), id(4)]]);
}

#[test]
fn submits_are_sent_singly_once_2048_merged_submits_are_in_flight() {
    const JOBS: u16 = 2200;
    let (mut held, mut count) = (Vec::new(), 0);
    let node = Stalled::start(move |line, corr, request| {
        count += request.jobs().len();
        held.push((corr, request));
        if count >= usize::from(JOBS) {
            held.drain(..).for_each(|(corr, request)| accept_submits(line, corr, request));
        }
    });
    let expected: Vec<JobId> = (0..JOBS).map(id).collect();
    assert_eq!(ids(node.submit((0..JOBS).map(job))), expected);
    let sent = node.sent();
    assert_eq!((sent.concat(), sent.len()), (expected, usize::from(JOBS) - 2048));
    assert_eq!(sent[0].len(), 128);
}
