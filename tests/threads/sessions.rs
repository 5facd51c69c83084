//! Each request from a session to the Raft thread has exactly one outcome: it is rejected
//! immediately, it gets one response, or the session learns that the node has stopped.

use raftq::replica::view::Answer;
use raftq::types::Ticks;
use raftq::wire::message::{Reply, Request};
use shuttle::rand::{Rng, thread_rng};
use shuttle::thread;

use crate::inbox::{Ask, Calls, Inbox, NotTaken, Outlets, PROPOSALS_MAX, ReplyTo, lanes};
use crate::lanes::channel;
use crate::{Receiver, bounded};

/// Requests per session.
const REQUESTS: u32 = 4;

/// Runs a session and checks that each request has one outcome. Returns the number of responses.
fn session(inbox: &Inbox) -> usize {
    let (answers, answered) = bounded(REQUESTS as usize);
    let reply_to = channel::Sender(answers);
    let mut open = std::collections::BTreeSet::new();
    for corr in 0..REQUESTS {
        let reply = ReplyTo::by(reply_to.clone(), corr);
        let ask = match corr % 2 {
            0 => Ask::Submits { jobs: Vec::new(), arrived: Ticks(u64::from(corr)) },
            _ => Ask::Request { request: Request::Ping, reply, arrived: Ticks(u64::from(corr)) },
        };
        let is_request = matches!(ask, Ask::Request { .. });
        match inbox.ask(ask) {
            Ok(()) if is_request => assert!(open.insert(corr)),
            Ok(()) => {}
            Err(NotTaken::Full(ask) | NotTaken::Stopped(ask)) => {
                let (Ask::Submits { arrived, .. } | Ask::Request { arrived, .. }) = ask else {
                    panic!("another ask came back");
                };
                assert_eq!(arrived, Ticks(u64::from(corr)), "another ask came back");
            }
        }
    }
    drop(reply_to);
    receive_all(&answered, &mut open)
}

/// Receives responses until all senders are dropped, and returns their number.
fn receive_all(
    answered: &Receiver<(u32, Answer)>,
    open: &mut std::collections::BTreeSet<u32>,
) -> usize {
    let heard = answered.iter().map(|(corr, _)| {
        assert!(open.remove(&corr), "answered twice, or never asked: {corr}");
    });
    heard.count()
}

/// Acts as the Raft thread and stops at a random moment. Returns the number of responses sent.
fn serve(outlets: &Outlets) -> usize {
    let mut answers = 0;
    for _ in 0..thread_rng().gen_range(0..6) {
        let asks = outlets.reads.try_iter().chain(outlets.proposals.try_iter().take(1));
        for ask in asks {
            if let Ask::Request { reply, .. } = ask {
                reply.answer(Answer::Reply(Reply::Pong));
                answers += 1;
            }
        }
        thread::yield_now();
    }
    answers
}

#[test]
fn no_response_is_lost_or_duplicated_in_any_interleaving() {
    shuttle::check_random(
        || {
            let (inbox, outlets) = lanes();
            let other = inbox.clone();
            let one = thread::spawn(move || session(&inbox));
            let two = thread::spawn(move || session(&other));
            let raft = thread::spawn(move || serve(&outlets));
            let heard = one.join().unwrap() + two.join().unwrap();
            assert_eq!(heard, raft.join().unwrap(), "an answer was lost on its way");
        },
        1000,
    );
}

#[test]
fn batched_writes_wake_the_raft_thread_once_64_are_queued() {
    shuttle::check_random(
        || {
            let (inbox, outlets) = lanes();
            outlets.call_for(Calls::Many);
            for queued in 1..=64 {
                inbox.ask(Ask::Submits { jobs: Vec::new(), arrived: Ticks(0) }).unwrap();
                assert_eq!(outlets.rung.is_empty(), queued < 64, "{queued}");
            }
        },
        1,
    );
}

/// The Raft thread changes its wakeup condition while submits arrive, and checks their channel only
/// when woken. No submit may be missed.
#[test]
fn no_submit_misses_its_wakeup_in_any_interleaving() {
    shuttle::check_random(
        || {
            let (inbox, outlets) = lanes();
            let submits = thread::spawn(move || {
                for _ in 0..REQUESTS {
                    inbox.ask(Ask::Submits { jobs: Vec::new(), arrived: Ticks(0) }).unwrap();
                }
            });
            let mut taken = 0;
            while taken < REQUESTS as usize {
                // While submits are being batched, some other event eventually wakes the thread.
                outlets.call_for(Calls::Many);
                while outlets.rung.is_empty() && thread_rng().gen_bool(0.5) {
                    thread::yield_now();
                }
                outlets.call_for(Calls::All);
                outlets.rung.recv().unwrap();
                taken += outlets.proposals.try_iter().count();
            }
            submits.join().unwrap();
        },
        5000,
    );
}

#[test]
fn full_proposal_channel_rejects_immediately_without_blocking_reads() {
    shuttle::check_random(
        || {
            let (inbox, outlets) = lanes();
            let submits = || Ask::Submits { jobs: Vec::new(), arrived: Ticks(0) };
            for _ in 0..PROPOSALS_MAX {
                inbox.ask(submits()).unwrap();
            }
            assert!(matches!(inbox.ask(submits()), Err(NotTaken::Full(_))));
            let (answers, answered) = bounded(1);
            let reply = ReplyTo::by(channel::Sender(answers), 1);
            inbox.ask(Ask::Look { reply }).unwrap();
            drop(outlets);
            assert!(matches!(inbox.ask(submits()), Err(NotTaken::Stopped(_))));
            assert!(
                answered.recv().is_err(),
                "the ask fell with the node, and its session hears it"
            );
        },
        1,
    );
}
