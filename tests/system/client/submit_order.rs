//! The order of concurrent submits within a group or unique key.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_std::task::block_on;
use futures::future::{join_all, try_join_all};
use futures::{FutureExt, join};
use raftq::jobs::job::NewJob;
use raftq::wire::message::{Refusal, Reply, Request, Submitted};
use raftq::{Client, Code, Error, Job, JobId, Status};

use super::fan_in::start;
use crate::support::scripted_node::{LONG, Node, Received};

fn id(number: u16) -> JobId {
    JobId(u128::from(number).to_be_bytes())
}

fn job(number: u16) -> Job {
    Job::payload("mail", "x").id(id(number))
}

/// A node that rejects each job in `refusals` once, and accepts all others.
struct Fixture {
    client: Client,
    seen: Received,
    accepted: Arc<Mutex<Vec<JobId>>>,
}

impl Fixture {
    fn start(mut refusals: Vec<(u16, Refusal)>) -> Self {
        let (node, accepted) = (Node::bind(), Arc::<Mutex<Vec<JobId>>>::default());
        let client = Client::builder().seeds([&node.addr]).request_timeout(LONG).build().unwrap();
        let log = Arc::clone(&accepted);
        let mut decide = move |job: &NewJob| {
            if let Some(at) = refusals.iter().position(|(number, _)| id(*number) == job.id) {
                return Err(refusals.remove(at).1);
            }
            log.lock().unwrap().push(job.id);
            Ok(Submitted { id: job.id, created: true, index: None })
        };
        let seen = node.serve(move |line, corr, request| {
            let reply = match request {
                Request::SubmitJob(job) => {
                    decide(&job).map_or_else(Reply::Refused, Reply::Submitted)
                }
                Request::SubmitBatch(jobs) | Request::SubmitAtomic(jobs) => {
                    Reply::SubmittedBatch(jobs.iter().map(&mut decide).collect())
                }
                other => panic!("{other:?}"),
            };
            line.reply(corr, reply);
        });
        Self { client, seen, accepted }
    }

    /// Submits the jobs concurrently, and polls them in order.
    fn submit(&self, jobs: impl IntoIterator<Item = Job>) -> Vec<Result<Submitted, Error>> {
        block_on(join_all(jobs.into_iter().map(|job| self.client.submit(job))))
    }

    fn accepted(&self) -> Vec<JobId> {
        self.accepted.lock().unwrap().clone()
    }
}

/// The delay lets all other submits arrive before the retry.
fn full() -> Refusal {
    Refusal::exhausted("full", 300)
}

#[test]
fn submits_with_the_same_group_or_key_keep_their_order_across_a_retry() {
    let keys: [fn(Job) -> Job; 2] =
        [|job| job.group("a"), |job| job.unique("a".parse().unwrap()).replace()];
    for key in keys {
        let node = Fixture::start(vec![(0, full())]);
        let results = node.submit((0..300).map(job).map(key));
        assert!(results.iter().map(|it| it.as_ref().unwrap().id).eq((0..300).map(id)));
        assert_eq!(node.accepted(), (0..300).map(id).collect::<Vec<_>>());
        assert!(node.seen.requests().len() < 20, "{}", node.seen.requests().len());
    }
}

#[test]
fn submits_are_ordered_only_within_a_group_or_unique_key() {
    let node = Fixture::start(vec![(0, Refusal::exhausted("full", 1500))]);
    let (client, key) = (&node.client, || "k".parse().unwrap());
    let (first, batch, atomic, fan_in, last, other) = block_on(async {
        join!(
            client.submit(job(0).group("a")),
            client.submit_batch([job(1).group("a"), job(2).unique(key())]),
            client.submit_atomic([job(3).unique(key()).group("b")]),
            client.submit_fan_in([job(4).group("b")], job(5).group("c")),
            client.submit(job(6).group("c")),
            client.submit(job(7).group("d")),
        )
    });
    assert!(first.and(batch).and(atomic).and(fan_in).and(last).and(other).is_ok());
    assert_eq!(node.accepted(), [7, 0, 1, 2, 3, 4, 5, 6].map(id));
}

#[test]
fn rejected_merged_job_is_resent_only_if_no_later_job_was_accepted() {
    let refusals = [full(), full(), Refusal::already_exists("other"), full(), full()];
    let node = Fixture::start([0, 1, 3, 4, 5].into_iter().zip(refusals).collect());
    let results = node.submit((0..6).map(|number| job(number).group("a")));
    let codes: Vec<_> = results.iter().map(|it| Some(it.as_ref().err()?.refusal()?.code)).collect();
    let (full, exists) = (Some(Code::ResourceExhausted), Some(Code::AlreadyExists));
    assert_eq!(codes, [None, full, None, exists, None, None]);
    assert_eq!(results[3].as_ref().unwrap_err().ids(), [id(3)]);
    assert_eq!(node.accepted(), [0, 2, 4, 5].map(id));
}

#[test]
fn a_batch_does_not_resend_a_job_that_would_replace_a_later_one() {
    let node = Fixture::start(vec![(0, full()), (2, full())]);
    let jobs = (0..3).map(|number| job(number).unique("k".parse().unwrap()).replace());
    let results = block_on(node.client.submit_batch(jobs)).unwrap();
    assert!(results.iter().map(Result::is_ok).eq([false, true, true]));
    assert_eq!(node.accepted(), [1, 2].map(id));
}

#[test]
fn a_submit_that_is_dropped_or_no_longer_polled_blocks_no_other() {
    let node = Fixture::start(vec![(0, full())]);
    let [mut idle, mut dropped, last] =
        [0, 1, 2].map(|number| node.client.submit(job(number).group("a")).boxed());
    block_on(async {
        assert!(futures::poll!(&mut idle).is_pending());
        assert!(futures::poll!(&mut dropped).is_pending());
        drop(dropped);
        last.await.unwrap();
    });
    assert_eq!(node.accepted(), [0, 2].map(id));
}

#[test]
fn time_queued_behind_earlier_submits_counts_towards_the_timeout() {
    let node = Node::bind();
    let builder = Client::builder().seeds([&node.addr]).request_timeout(Duration::from_millis(500));
    let (client, seen) = (builder.build().unwrap(), node.serve(|_, _, _| {}));
    let submits = (0..200).map(|number| client.submit(job(number).group("a")));
    let errors: Vec<Error> =
        block_on(join_all(submits)).into_iter().filter_map(Result::err).collect();
    assert_eq!(errors.len(), 200);
    let sent: Vec<JobId> = seen.requests().iter().flat_map(Request::jobs).collect();
    assert!(errors.iter().all(|it| !it.is_definite() || !sent.contains(&it.ids()[0])));
    assert!(seen.requests().len() < 20);
}

#[test]
fn the_last_replacement_of_each_key_wins() {
    let (_cluster, client) = start("rust-submit-order");
    let submits = (0..400_usize).map(|number| {
        let payload = vec![0; if number < 4 { 300_000 } else { 1 }];
        let key = format!("key {}", number % 4).parse().unwrap();
        client.submit(Job::payload("mail", payload).unique(key).replace())
    });
    for last in &block_on(try_join_all(submits)).unwrap()[396..] {
        assert_eq!(block_on(client.get(last.id)).unwrap().status, Status::Pending);
    }
}
