//! A simulated user who adds a token, writes with it, and revokes it while writes are in flight.
//!
//! The simulator does not authenticate connections, so every request reaches the replica. The same
//! happens on a real node whose token set is out of date. The leader's check is the only defence.

use std::time::Duration;

use fastrand::Rng;
use serde_bytes::ByteArray;

use crate::client::error::Error;
use crate::jobs::access::{By, KeyChange, NewToken, Role, TOKEN_ID_CHARS, TokenId};
use crate::jobs::dependencies::JobIds;
use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::Options;
use crate::sim::actors::calls::{Calling, Done, Sending, Up};
use crate::sim::checks::revocations::RevocationChecker;
use crate::sim::history::recorder::new_id;
use crate::sim::violation::Violation;
use crate::types::{JobId, NodeId, QueueName};
use crate::wire::message::{Code, Request};

/// The only queue that a scoped token allows.
const SCOPED_QUEUE: &str = "tenant";

/// The queue that unscoped tokens write to.
const OTHER_QUEUE: &str = "other-tenant";

/// Maximum number of concurrent calls. A revocation may exceed this limit.
const CALLS_MAX: usize = 6;

/// This timeout is long enough to retry a call after a leader change.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Jobs expire after this long, so that they finish even if no worker runs them.
const JOB_TTL_MS: u64 = 2000;

/// Returns whether a queue is reserved for the token user. Other clients do not write to it.
pub(in crate::sim) fn is_token_user_queue(queue: &QueueName) -> bool {
    [SCOPED_QUEUE, OTHER_QUEUE].contains(&queue.as_str())
}

/// The purpose of a call.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) enum Purpose {
    Add,
    Revoke,
    Write,
    /// A submit that must be rejected, because it depends on a job outside of the token's scope.
    WriteOutOfScope,
}

/// The next action in the life of a token.
#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Add a new token once all calls have finished.
    Idle,
    /// Wait for the response to the addition.
    Adding,
    /// Write this many times, then revoke the token.
    Valid { writes_left: u32 },
    /// The revocation was sent. Write this many more times.
    Revoking { writes_left: u32 },
}

/// Counts each case, so that tests can check that the workload covers all cases.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::sim) struct Coverage {
    pub(in crate::sim) direct_writes: u64,
    pub(in crate::sim) forwarded_writes: u64,
    pub(in crate::sim) revocations: u64,
    pub(in crate::sim) rejected_as_revoked: u64,
    pub(in crate::sim) rejected_out_of_scope: u64,
}

/// The user has one token at a time.
#[derive(Debug)]
pub(in crate::sim) struct TokenUser {
    rng: Rng,
    pub(in crate::sim) calls: Calling<Purpose>,
    phase: Phase,
    next_at: u64,
    token: TokenId,
    is_scoped: bool,
    /// The jobs that were submitted with the current token. The user cancels only these jobs.
    jobs: Vec<JobId>,
    /// The latest job in [`OTHER_QUEUE`].
    other_job: Option<JobId>,
    pub(in crate::sim) coverage: Coverage,
}

impl TokenUser {
    pub(in crate::sim) fn new(seed: u64, nodes: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        Self {
            calls: Calling::new(nodes, rng.u64(..)),
            phase: Phase::Idle,
            next_at: 0,
            token: random_token_id(&mut rng),
            is_scoped: false,
            jobs: Vec::new(),
            other_job: None,
            coverage: Coverage::default(),
            rng,
        }
    }

    /// Processes responses, and starts the next call if `more` is set. Returns each outgoing
    /// request with the credential of its connection.
    pub(in crate::sim) fn poll_requests(
        &mut self,
        now: u64,
        more: bool,
        up: Up<'_>,
        checker: &mut RevocationChecker,
    ) -> Result<Vec<(Sending, Option<TokenId>)>, Violation> {
        for done in self.calls.take_done() {
            self.on_call_finished(&done)?;
        }
        if more && now >= self.next_at {
            self.advance_phase(now, checker);
        }
        let mut sendings = Vec::new();
        self.calls.step(now, up, &mut sendings);
        let with_credential = |sending: Sending| {
            let credential = self.credential_of(&sending.request);
            (sending, credential)
        };
        Ok(sendings.into_iter().map(with_credential).collect())
    }

    pub(in crate::sim) fn wake_at(&self, more: bool) -> u64 {
        self.calls.wake_at().min(if more { self.next_at } else { u64::MAX })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "all other requests are direct writes")]
    fn credential_of(&self, request: &Request) -> Option<TokenId> {
        match request {
            Request::ChangeKeys(_) => None,
            Request::By { .. } => TokenId::for_node(NodeId(1)),
            _ => Some(self.token),
        }
    }

    fn advance_phase(&mut self, now: u64, checker: &mut RevocationChecker) {
        let pause_ms_max = match self.phase {
            Phase::Idle if self.calls.is_empty() => {
                self.add_token(now);
                100
            }
            Phase::Idle | Phase::Adding => 100,
            Phase::Valid { writes_left: 0 } => {
                let request = Request::ChangeKeys(KeyChange::Revoke(self.token));
                self.calls.begin(Purpose::Revoke, request, now, TIMEOUT, 0);
                self.phase = Phase::Revoking { writes_left: self.rng.u32(1..6) };
                3
            }
            Phase::Valid { writes_left } => {
                self.start_random_write(now, checker);
                self.phase = Phase::Valid { writes_left: writes_left - 1 };
                if writes_left == 1 { 3 } else { 200 }
            }
            Phase::Revoking { writes_left: 0 } => {
                self.phase = Phase::Idle;
                1500
            }
            Phase::Revoking { writes_left } => {
                self.start_random_write(now, checker);
                self.phase = Phase::Revoking { writes_left: writes_left - 1 };
                // The delay can be shorter than a disk sync or longer than an election.
                1 << self.rng.u32(1..10)
            }
        };
        self.next_at = now + self.rng.u64(1..=pause_ms_max);
    }

    fn add_token(&mut self, now: u64) {
        self.token = random_token_id(&mut self.rng);
        self.is_scoped = self.rng.bool();
        self.jobs.clear();
        let token = NewToken {
            id: self.token,
            digest: ByteArray::new([0; 32]),
            name: self.token.to_string(),
            role: if !self.is_scoped && self.rng.bool() { Role::Admin } else { Role::Submitter },
            queues: SCOPED_QUEUE.parse().into_iter().filter(|_| self.is_scoped).collect(),
            commands: true,
            expires_ms: None,
        };
        let request = Request::ChangeKeys(KeyChange::Add(Box::new(token)));
        self.calls.begin(Purpose::Add, request, now, TIMEOUT, 0);
        self.phase = Phase::Adding;
    }

    fn start_random_write(&mut self, now: u64, checker: &mut RevocationChecker) {
        if self.calls.len() >= CALLS_MAX {
            return;
        }
        let own_job = self.rng.choice(&self.jobs).copied();
        let hidden_job = self.other_job.filter(|_| self.is_scoped);
        let mut purpose = Purpose::Write;
        let mut request = match (self.rng.u32(0..8), own_job, hidden_job) {
            (0 | 1, Some(id), _) => Request::CancelJobs { ids: vec![id] },
            (2, _, Some(hidden)) => {
                purpose = Purpose::WriteOutOfScope;
                Request::SubmitJob(self.new_job(now, Some(hidden), checker))
            }
            (kind @ (3 | 4), ..) => {
                let first = self.new_job(now, None, checker);
                let after = self.rng.bool().then_some(first.id);
                let jobs = vec![first, self.new_job(now, after, checker)];
                if kind == 3 { Request::SubmitBatch(jobs) } else { Request::SubmitAtomic(jobs) }
            }
            (5, after, _) => Request::SubmitJob(self.new_job(now, after, checker)),
            _ => Request::SubmitJob(self.new_job(now, None, checker)),
        };
        if self.rng.bool() {
            let by = By { name: self.token.as_str().into(), token: Some(self.token) };
            request = Request::By { by, request: Box::new(request) };
        }
        // Forget the leader. Writes can then reach a new leader while the revocation is still
        // pending on the old leader.
        if self.rng.u32(0..4) == 0 {
            self.calls.meet_anew(self.rng.u64(..));
        }
        self.calls.begin(purpose, request, now, TIMEOUT, 0);
    }

    fn new_job(
        &mut self,
        now: u64,
        after: Option<JobId>,
        checker: &mut RevocationChecker,
    ) -> NewJob {
        let id = new_id(now, &mut self.rng);
        checker.record_job_token(id, self.token);
        self.jobs.push(id);
        if !self.is_scoped {
            self.other_job = Some(id);
        }
        let queue = if self.is_scoped { SCOPED_QUEUE } else { OTHER_QUEUE };
        let options =
            Options { ttl_ms: Some(JOB_TTL_MS), after: JobIds::new(after), ..Options::default() };
        NewJob {
            id,
            queue: QueueName::new(queue).expect("a valid queue name"),
            body: Body::Command(vec!["true".into()]),
            options: Options::shared(options),
        }
    }

    fn on_call_finished(&mut self, done: &Done<Purpose>) -> Result<(), Violation> {
        let code = done.result.as_ref().err().and_then(Error::refusal).map(|refusal| refusal.code);
        let is_ok = done.result.is_ok();
        let coverage = &mut self.coverage;
        match done.tag {
            Purpose::Add if is_ok => self.phase = Phase::Valid { writes_left: self.rng.u32(1..8) },
            Purpose::Add => self.phase = Phase::Revoking { writes_left: 0 },
            Purpose::Revoke => coverage.revocations += u64::from(is_ok),
            Purpose::WriteOutOfScope if is_ok => {
                return Err(format!(
                    "token {} submitted a job that depends on a job outside its queues; expected \
                     a rejection",
                    self.token
                ));
            }
            Purpose::Write | Purpose::WriteOutOfScope if code == Some(Code::Unauthenticated) => {
                if matches!(self.phase, Phase::Valid { .. }) {
                    return Err(format!(
                        "node {} rejected token {} before its revocation; expected it to accept \
                         the token",
                        NodeId::list(done.answered_by),
                        self.token
                    ));
                }
                coverage.rejected_as_revoked += 1;
            }
            Purpose::WriteOutOfScope => {
                coverage.rejected_out_of_scope += u64::from(done.answered_by.is_some());
            }
            Purpose::Write if matches!(*done.request, Request::By { .. }) => {
                coverage.forwarded_writes += u64::from(is_ok);
            }
            Purpose::Write => coverage.direct_writes += u64::from(is_ok),
        }
        Ok(())
    }
}

pub(in crate::sim) fn random_token_id(rng: &mut Rng) -> TokenId {
    let text: String = (0..TOKEN_ID_CHARS).map(|_| rng.lowercase()).collect();
    text.parse().expect("lower-case letters are a valid token id")
}
