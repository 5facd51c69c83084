//! The client library of raftq, a replicated job queue.
//!
//! A [`Client`] submits [`Job`]s and reads their results. A [`Worker`] runs jobs in your own
//! process. Both types work with any async runtime. They find the leader and retry automatically,
//! so a program needs only a few node addresses. The [`blocking`] module provides a client for
//! programs that do not use async.
//!
//! # Submit a job
//!
//! There are two kinds of job. A node runs a command job, and your own workers run a payload job.
//!
//! ```no_run
//! use raftq::{Client, Error, Job};
//!
//! # async fn example() -> Result<(), Error> {
//! let client = Client::from_env()?;
//! let id = client.submit(Job::payload("mail", "ada@example.org").retries(3)).await?.id;
//! for result in client.wait(&[id], None).await? {
//!     match result {
//!         Ok(job) => println!("{}", job.status.as_str()),
//!         Err(refusal) => eprintln!("{refusal}"),
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! After [`Error::Unknown`], the job may or may not exist. Give the job an id before the first
//! submit: `Job::id(raftq::new_id())`. You can then resubmit the job without creating a duplicate.
//!
//! # Run a worker
//!
//! A job runs at least once. Each attempt gets a higher fencing token ([`Context::fence`]) than the
//! previous attempt. Your database can use the token to reject writes from earlier attempts.
//!
//! ```no_run
//! use raftq::{Client, Error, Worker};
//!
//! # async fn example(shutdown: impl Future<Output = ()>) -> Result<(), Error> {
//! let client = Client::from_env()?;
//! Worker::new(&client)
//!     .slots(8)
//!     .queue("mail", |context, address| async move {
//!         println!("job {}, fence {}", context.id(), context.fence());
//!         if address.is_empty() { Err("no address") } else { Ok("sent") }
//!     })
//!     .run(shutdown)
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Without async
//!
//! ```no_run
//! # fn example() -> Result<(), raftq::Error> {
//! let client = raftq::blocking::Client::from_env()?;
//! let submitted = client.submit(raftq::Job::command(["echo", "hello"]))?;
//! println!("{}", submitted.id);
//! # Ok(())
//! # }
//! ```
//!
//! # Features
//!
//! The default features build the whole server, which needs Linux. An application needs only
//! `default-features = false, features = ["json", "tls"]`. The feature `json` adds serde payloads
//! and results (`Task`, `Job::json`, `Client::submit_fan_in`) to the feature `client`.
//! `docs/rust.md` shows a complete application.
//!
//! This documentation shows the supported API. The hidden modules are public only because the
//! binary and the tests import them. They change freely in any release, so do not use them.
//! `docs/design.md` describes them.

#![cfg_attr(
    not(feature = "server"),
    allow(
        rustdoc::broken_intra_doc_links,
        reason = "some links lead to server modules; the full build checks them"
    )
)]

#[cfg(feature = "server")]
#[doc(hidden)]
pub mod bench;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod client;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod clock;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod format;
#[doc(hidden)]
pub mod jobs;
#[doc(hidden)]
pub mod msgpack;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod net;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod node;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod queue;
#[doc(hidden)]
pub mod raft;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod replica;
#[doc(hidden)]
pub mod seeded_bugs;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod sim;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod storage;
#[doc(hidden)]
pub mod text;
#[doc(hidden)]
pub mod transport;
#[doc(hidden)]
pub mod types;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod web;
#[doc(hidden)]
pub mod wire;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod worker;

mod collections;
#[cfg(test)]
mod mutations;
mod phrases;
mod tasks;

#[doc(inline)]
pub use crate::{
    client::blocking,
    client::client::{Builder, CallOptions, Client},
    client::crons::Cron,
    client::error::{Error, Story},
    client::inputs::InputReader,
    client::job::{Job, new_id},
    client::reads::Page,
    client::worker::Worker,
    client::worker::context::{Abandoned, Context},
    client::worker::failure::Failure,
    client::worker::test_attempt::TestAttempt,
    client::worker_protocol::{StopReason, StopReport, Timing},
    jobs::checkpoints::{Checkpoint, CheckpointKind},
    jobs::cron::{CronOrigin, CronOutcome, CronView, Missed},
    jobs::dependencies::inputs::Input,
    jobs::dependencies::workflow::{StatusCounts, Workflow, WorkflowFailure, WorkflowStage},
    jobs::dependencies::{AfterFailed, JobIds, Members},
    jobs::filter::{Filter, State},
    jobs::intake::{Progress, ProgressReport},
    jobs::job::signals::SignalReceipt,
    jobs::job::{AttemptView, Body, JobView, Status},
    jobs::lease::{Lease, LeaseView},
    jobs::metadata::Metadata,
    jobs::options::{Options, Tags, UniqueUntil},
    jobs::reason::{Explanation, Reason},
    types::{
        CronName, Fence, GroupName, Index, JobId, Millis, NameError, QueueName, Tag, UniqueKey,
        WorkerId,
    },
    wire::crons::{CronAdded, CronChanged},
    wire::message::{Code, LeaderHint, Refusal, Submitted},
    wire::reads::Consistency,
};

#[cfg(feature = "json")]
#[doc(inline)]
pub use crate::client::{
    fan_in::SubmittedFanIn, json::ResultError, task::Task, worker::call_error::CallError,
    worker::checkpoints::Cursor,
};

/// The types for managing a cluster, its queues, its workers and its tokens with a [`Client`].
pub mod admin {
    #[doc(inline)]
    pub use crate::{
        client::leases::Leases,
        jobs::access::{KeyChange, NewToken, QueuePattern, Right, Role, TokenId, TokenView},
        jobs::command::Limits,
        jobs::cron::{CronChange, Placing},
        jobs::groups::exceptions::GroupException,
        jobs::groups::{GroupRuleChange, GroupRules, GroupView, QueueGroups},
        jobs::intake::Intake,
        jobs::job::Serves,
        jobs::limits::LimitsChange,
        jobs::queue_rules::{QueueChange, Rate, Retain},
        types::{ClusterId, Incarnation, Level, NodeId, Term},
        wire::members::{Applicant, MemberChange, MembersChanged},
        wire::message::{ClusterStatus, LogLine, NodeStatus, QueueChanged, QueueView, WorkerView},
    };
}

/// The types that describe what workers offer, and what jobs need and use.
pub mod resources {
    #[doc(inline)]
    pub use crate::jobs::resources::{
        AttemptUsage, DeviceHolder, JobUsage, Needs, Resource, Resources, Usage, WorkerResources,
    };
}

/// The types for following the changes in a cluster and the output of a job.
pub mod watch {
    #[doc(inline)]
    pub use crate::{
        client::output::OutputReader,
        client::watch::{From, Watcher},
        jobs::change::{Change, Event, Position, What},
        jobs::job::output_event::Heard,
    };
}
