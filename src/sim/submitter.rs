//! The client that keeps submitting jobs during a lasting condition.

use std::collections::BTreeMap;

use fastrand::Rng;

use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::sim::actors::crons::QUEUE;
use crate::sim::event::{Caller, EventKind, Requester};
use crate::sim::world::World;
use crate::types::{JobId, Millis, QueueName};
use crate::wire::message::{Reply, Request};

/// Maximum number of unanswered submits.
const IN_FLIGHT_MAX: usize = 4;

/// A submit without a response is forgotten after this long.
const TIMEOUT_MS: u64 = 3_000;

/// The jobs end after this long even if no worker runs commands.
const TTL_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Submitter {
    sent: u64,
    /// When each unanswered submit was sent.
    in_flight: BTreeMap<u64, u64>,
    accepted: u64,
    accepted_at: u64,
    last_rejection: String,
}

impl Submitter {
    pub(super) fn accepted_count(&self) -> u64 {
        self.accepted
    }

    pub(super) fn last_accepted_at(&self) -> u64 {
        self.accepted_at
    }

    pub(super) fn last_rejection(&self) -> &str {
        &self.last_rejection
    }

    /// Takes the responses, and submits a job with about this many bytes to the leader.
    pub(super) fn poll_and_submit(&mut self, world: &mut World, job_bytes: usize, rng: &mut Rng) {
        let now = world.now;
        for (corr, reply) in std::mem::take(&mut world.submitter_replies) {
            self.in_flight.remove(&corr);
            if let Reply::Submitted(_) = reply {
                (self.accepted, self.accepted_at) = (self.accepted + 1, now);
            } else {
                self.last_rejection = format!("{reply:?}");
            }
        }
        self.in_flight.retain(|_, sent_at| now - *sent_at < TIMEOUT_MS);
        let Some(to) = world.leader().filter(|_| self.in_flight.len() < IN_FLIGHT_MAX) else {
            return;
        };
        self.sent += 1;
        self.in_flight.insert(self.sent, now);
        let job = NewJob {
            id: JobId::new(Millis(now), rng.u128(..)),
            queue: QueueName::new(QUEUE).expect("the name is valid"),
            body: Body::Command(vec!["true".into(), "x".repeat(job_bytes)]),
            options: Options::shared(Options { ttl_ms: Some(TTL_MS), ..Options::default() }),
        };
        let asker = Requester { caller: Caller::Submitter, corr: self.sent };
        world.schedule_after(
            1,
            EventKind::Request { to, request: Box::new(Request::SubmitJob(job)), requester: asker },
        );
    }
}
