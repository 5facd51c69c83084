//! Typed responses (`wire-spec.md` §11, §12). The requests are re-exported from `request`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::access::TokenView;
use crate::jobs::change::{Event, Position};
use crate::jobs::checkpoints::JobCheckpoints;
use crate::jobs::command::Limits;
use crate::jobs::cron::CronView;
use crate::jobs::declarations::DeclarationReport;
use crate::jobs::dependencies::Members;
use crate::jobs::dependencies::inputs::InputPage;
use crate::jobs::dependencies::workflow::Workflow;
use crate::jobs::duration::format_ms;
use crate::jobs::groups::QueueGroups;
use crate::jobs::intake::Intake;
use crate::jobs::job::attempt::Attempt;
use crate::jobs::job::calls::CallsPage;
use crate::jobs::job::owners::OwnerSettings;
use crate::jobs::job::signals::{Signal, SignalReceipt};
use crate::jobs::job::waiting::WaitingPage;
use crate::jobs::job::{JobView, Serves, Status};
use crate::jobs::lease::{AttemptLease, Lease, LeaseView};
use crate::jobs::options::Tags;
use crate::jobs::queue_rules::{Rate, Retain};
use crate::jobs::reason::DetailedExplanation;
use crate::jobs::resources::{JobUsage, WorkerResources};
use crate::msgpack::unpack::list;
use crate::types::{
    ClusterId, Fence, Incarnation, Index, JobId, Level, Millis, NodeId, QueueName, Term, WorkerId,
};
use crate::wire::bulk_state::BulkState;
use crate::wire::crons::{CronAdded, CronChanged};
use crate::wire::members::MembersChanged;
use crate::wire::output::Output;
use crate::wire::output::full::FullOutput;
use crate::wire::output::relay::OutputWanted;

pub use crate::jobs::filter::Filter;
pub use crate::wire::refusal::{Code, LeaderHint, Refusal};
pub use crate::wire::request::{
    ATOMIC_JOBS_MAX, BATCH_JOBS_MAX, BATCH_UPDATES_MAX, HELD_MAX, LIST_JOBS_MAX, LIST_QUEUES_MAX,
    QueueFilter, RESERVE_JOBS_MAX, Request, WAIT_JOBS_MAX, WAIT_MS_MAX, Watch,
};

/// A node's response. Every request gets exactly one.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Pong,
    /// The job is durable on a quorum, and applied.
    Submitted(Submitted),
    /// A result for each job, in order.
    SubmittedBatch(Vec<Result<Submitted, Refusal>>),
    Registered,
    /// The lease lasts 3 s from the time the worker sent the heartbeat. Until then, the leader of
    /// `term` will not declare this incarnation lost.
    HeartbeatAck {
        term: Term,
        intake: Intake,
        /// The jobs in `held` that the worker no longer owns.
        withdrawn: Vec<Withdrawn>,
    },
    /// The response to a process's [`Request::RegisterWorker`], if the cluster grants long leases.
    ProcessRegistered {
        /// The kept attempts that the worker no longer owns.
        withdrawn: Vec<Withdrawn>,
    },
    /// Like `HeartbeatAck`, if attempts in `held` have long leases.
    LeasesRenewed {
        term: Term,
        intake: Intake,
        withdrawn: Vec<Withdrawn>,
        leases: Vec<AttemptLease>,
    },
    Leases {
        /// The lease of jobs that set none.
        default: Lease,
        /// Detached attempts come first.
        attempts: Vec<LeaseView>,
        /// The list is truncated.
        more: bool,
    },
    /// A result for each report, in order.
    Updated(Vec<Result<(), Refusal>>),
    Released {
        /// How many of the listed jobs were still assigned to the worker.
        count: u32,
    },
    /// New assignments; empty after a timeout.
    Reserved(Vec<Attempt>),
    Job(Box<JobView>),
    /// A page of jobs.
    Jobs {
        /// The jobs, without their bodies.
        jobs: Vec<JobView>,
        /// There may be more jobs.
        more: bool,
        /// The last id that was scanned. The next page starts after it.
        after: Option<JobId>,
    },
    /// The jobs in request order, finished or not. An unknown id gets `NOT_FOUND`.
    Waited(Vec<Result<JobView, Refusal>>),
    /// Each job's status after the cancel.
    Cancelled(Vec<Result<Status, Refusal>>),
    Workers(Vec<WorkerView>),
    /// The findings are present if the request asked for them, and the node knows that key.
    ClusterStatus(Box<ClusterStatus>, Option<Vec<crate::wire::health::finding::Finding>>),
    MembersChanged(MembersChanged),
    Log(Vec<LogLine>),
    /// The transfer to this node has started.
    Transferred {
        to: NodeId,
    },
    Limits(Box<Limits>),
    /// How many jobs of each status a change of retention would purge.
    PurgePreview {
        completed: u64,
        cancelled: u64,
        failed: u64,
        /// Counting stopped early, so the counts are lower bounds.
        more: bool,
    },
    LevelHeld {
        hold: bool,
    },
    KeysChanged,
    Tokens {
        /// Whether other local users on a node's host need a token.
        required: bool,
        /// In order of id.
        tokens: Vec<TokenView>,
    },
    /// A page of queues. If `more` is set, the next page starts after the last name in this page.
    Queues {
        queues: Vec<QueueView>,
        more: bool,
    },
    QueueChanged(QueueChanged),
    /// One item for each requested queue, in order.
    Groups(Vec<QueueGroups>),
    /// A result for each job, in order.
    Retried(Vec<Result<(), Refusal>>),
    /// A result for each job, in order.
    Purged(Vec<Result<(), Refusal>>),
    Watched(Watched),
    /// The worker learns of the change from its next heartbeat.
    WorkerChanged {
        running: u32,
    },
    /// The status is the callback's, unless that job has been purged.
    BatchClosed(Members, Option<Status>),
    BulkState(BulkState),
    ProgressNoted,
    CronAdded(CronAdded),
    CronChanged(CronChanged),
    /// A page of crons. If `more` is set, the next page starts after the last name.
    Crons {
        crons: Vec<CronView>,
        more: bool,
    },
    Output(Box<Output>),
    /// The reads of live output that a worker should answer.
    OutputWanted(OutputWanted),
    Usage(Box<JobUsage>),
    Checkpoints(Box<JobCheckpoints>),
    WaitState(Box<Signal>),
    SignalSent(SignalReceipt),
    Owners(OwnerSettings),
    /// A page of jobs, each with the wait that holds it.
    WaitingJobs(Box<WaitingPage>),
    Calls(Box<CallsPage>),
    Declarations(DeclarationReport),
    Workflow(Box<Workflow>),
    /// The live workers that have declared resources.
    Resources(Vec<WorkerResources>),
    /// Why no live worker is large enough, if none is.
    NeedsChecked(Option<String>),
    FullOutput(Box<FullOutput>),
    UnusedOutputFiles(Vec<(JobId, Fence)>),
    /// The frame of the response to the read in [`Request::ReadAsAttempt`].
    AttemptRead {
        kind: u8,
        body: Bytes,
    },
    Inputs(Box<InputPage>),
    Explained(Box<DetailedExplanation>),
    /// The response to a `Request::ReadAt`.
    ReadAt {
        /// The last entry that the read saw.
        index: Index,
        /// Always a [`Reply::Job`], `Jobs`, `Workers`, `Queues` or `Groups`.
        /// [`Reply::Explained`] has its own index.
        reply: Box<Self>,
    },
    Refused(Refusal),
}

/// A page of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    /// The matching changes, in order; empty after a timeout.
    #[serde(deserialize_with = "list")]
    pub events: Vec<Event>,
    /// The position to continue from, on any node.
    pub next: Position,
}

/// An attempt that its worker no longer owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawn {
    pub fence: Fence,
    /// The job's current status; `None` if it was purged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<Status>,
}

/// The result of a successful submit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submitted {
    /// The job's id.
    pub id: JobId,
    /// `false` if the job was already submitted or its unique key is taken. If the key is taken,
    /// `id` identifies the existing job.
    pub created: bool,
    /// The index of the submit's log entry. A read at or after this index sees the job. Older nodes
    /// omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<Index>,
}

/// A queue's job counts at the time that its rules were changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueChanged {
    /// Number of pending jobs.
    pub pending: u64,
    /// Number of running jobs.
    pub running: u64,
}

/// A queue's job counts and rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueView {
    /// The queue's name.
    pub name: QueueName,
    /// Number of pending jobs.
    pub pending: u64,
    /// Number of pending jobs that are waiting for a start time or for other jobs.
    pub held: u64,
    /// Number of running jobs.
    pub running: u64,
    /// Number of stored completed jobs.
    pub completed: u64,
    /// Number of stored failed jobs.
    pub failed: u64,
    /// Number of stored cancelled jobs.
    pub cancelled: u64,
    /// When the queue was paused, according to the timestamps in the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_ms: Option<Millis>,
    /// When the queue started draining.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub draining_ms: Option<Millis>,
    /// Maximum number of concurrent jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// Maximum rate of job starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
    /// Retention of finished jobs. The cluster's limits also apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retain: Option<Retain>,
}

impl QueueView {
    /// Summarizes the queue's rules; `-` if it has none.
    #[must_use]
    pub fn rules_in_words(&self) -> String {
        let rules = [
            self.paused_ms.map(|_| "paused".to_owned()),
            self.draining_ms.map(|_| "draining".to_owned()),
            self.limit.map(|limit| format!("limit={limit}")),
            self.rate.map(|rate| format!("rate={}/{}", rate.count, format_ms(rate.per_ms))),
            self.retain.map(|rule| format!("keep({})", rule.in_words())),
        ];
        let rules: Vec<String> = rules.into_iter().flatten().collect();
        if rules.is_empty() { "-".into() } else { rules.join(",") }
    }
}

/// A registered worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerView {
    /// Its name.
    pub id: WorkerId,
    /// Its newest incarnation.
    pub incarnation: Incarnation,
    /// The jobs that the worker accepts.
    pub serves: Serves,
    /// Its tags.
    #[serde(default, skip_serializing_if = "Tags::is_empty")]
    pub tags: Tags,
    /// Maximum number of concurrent jobs.
    pub slots: u32,
    /// Number of running jobs.
    pub running: u32,
    /// `live`, `lost` or `left`.
    pub state: String,
    /// Whether the worker gets new jobs.
    #[serde(default, skip_serializing_if = "Intake::is_open")]
    pub intake: Intake,
    /// When the worker registered, according to the timestamps in the log.
    pub registered_ms: Millis,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster's id.
    pub cluster_id: ClusterId,
    /// The responding node.
    pub node: NodeId,
    /// Whether the responding node is the leader. Another node's view may be stale.
    pub from_leader: bool,
    /// The term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The commit index.
    pub commit_index: Index,
    /// Every member of the current configuration.
    pub nodes: Vec<NodeStatus>,
    /// The cluster's level. Older nodes omit this and the following fields.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
    /// The highest level that the responding node supports.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level_max: Level,
    /// Whether an admin has stopped the level from rising.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub level_is_held: bool,
    /// The nodes that block a level increase. These nodes are unreachable or run an older version.
    /// Only the leader sets this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub level_waits_for: Vec<NodeId>,
    /// The members that do not vote.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub learners: Vec<NodeId>,
    /// The voters that are reachable and up to date, including the leader. Only the leader sets
    /// this field, and older nodes omit it.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub in_sync: Vec<NodeId>,
    /// The previous voters, while a membership change is uncommitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub committed_voters: Vec<NodeId>,
}

impl ClusterStatus {
    /// Returns the members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter(|node| !self.learners.contains(&node.id))
    }
}

/// One member as the responding node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its id.
    pub id: NodeId,
    /// Its address.
    pub addr: String,
    /// `leader`, `follower`, `candidate`, `learner`, `observer`, `healing`, `rolled-back`,
    /// `damaged` or `unknown`.
    pub role: String,
    /// Whether the responding node had contact with this member within the last 3 s.
    pub is_alive: bool,
    /// The last entry known to be durable on this member.
    pub match_index: Index,
    /// The last entry that the member reported as applied.
    pub applied_index: Index,
    /// The log index of `digest`. This index is the highest multiple of 64 for which every live
    /// node has a digest.
    pub digest_index: Index,
    /// The member's state digest at `digest_index`, as 32 hexadecimal digits. Empty if the member
    /// has no digest.
    pub digest: String,
}

/// A summary of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// Its index.
    pub index: Index,
    /// Its term.
    pub term: Term,
    /// `noop`, `configuration`, or the command's name.
    pub kind: String,
    /// Its size in bytes.
    pub bytes: u64,
    /// The leader's timestamp, or 0 if the entry has none.
    pub now_ms: Millis,
    /// A short description of the entry.
    pub summary: String,
}
