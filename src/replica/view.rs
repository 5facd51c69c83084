//! What a replica publishes: the view that sessions read, responses, and worker notices.

use crate::jobs::job::attempt::Attempt;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::raft::core::Role;
use crate::raft::message::Configuration;
use crate::replica::core::Replica;
use crate::replica::membership::routes::Route;
use crate::replica::rates::Rates;
use crate::replica::reads::change_history::Slice;
use crate::replica::reads::point_in_time::Image;
use crate::types::{Fence, Incarnation, Index, JobId, Millis, NodeId, Term};
use crate::wire::message::{ClusterStatus, LeaderHint, Refusal, Reply, Request};

/// The state that sessions read without asking the Raft thread. Published when it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    pub node: NodeId,
    /// Whether this node is the leader and accepts proposals.
    pub leads: bool,
    pub term: Term,
    pub leader: Option<LeaderHint>,
    /// The active configuration, as adjusted by [`published`].
    pub configuration: Configuration,
    /// Routes to all nodes, including this one. These routes apply to the messages of the same
    /// turn.
    pub routes: Vec<Route>,
    /// The last log index when the view was published. The log cannot grow while there is no
    /// leader.
    pub last_index: Index,
    /// This node has a leader, and had caught up with that leader at the last check.
    pub ready: bool,
    /// This node has lost synced data. Until the node is healed, it neither votes nor counts in a
    /// quorum.
    pub healing: bool,
    /// This node is shutting down, and accepts no new work.
    pub stopping: bool,
}

/// Returns the active configuration with two fields replaced. The cluster id and the retired
/// members come from the committed configuration. Those two fields determine which peers are
/// rejected, so they must not come from an entry that may never commit.
#[must_use]
pub fn published(in_force: &Configuration, committed: &Configuration) -> Configuration {
    Configuration {
        cluster: committed.cluster,
        retired: committed.retired.clone(),
        ..in_force.clone()
    }
}

/// A response on its way from the Raft thread to a waiter.
#[derive(Debug)]
pub enum Answer {
    Reply(Reply),
    /// An image of the queue. [`Image::answer`] builds the reply from the image, outside the Raft
    /// thread.
    Image {
        image: Box<Image>,
        request: Request,
    },
    /// Changes for a watcher. The reply is built outside the Raft thread.
    Changes(Slice),
    /// The local state for text mode and metrics.
    Look(Box<Look>),
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        Self::Reply(reply)
    }
}

impl From<Refusal> for Answer {
    fn from(refusal: Refusal) -> Self {
        Self::Reply(Reply::Refused(refusal))
    }
}

/// A node's local state at one moment.
#[derive(Clone, Debug)]
pub struct Look {
    pub machine: Machine,
    pub raft: crate::raft::core::Status,
    /// The cluster, as this node sees it.
    pub cluster: ClusterStatus,
    /// The number of waiters of all kinds.
    pub waiting: u64,
    pub log_now: Millis,
    /// The earliest index for point-in-time reads.
    pub past_from: Index,
    pub rates: Rates,
}

/// The worker crashes that happened while a job was running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deaths {
    /// The number of crashes. Only the attempts that are still in the job's history are counted.
    pub count: u32,
    /// The duration of the longest of those attempts.
    pub longest_ms: u64,
}

impl Deaths {
    /// Counts the worker crashes that cost a job an attempt since its last manual retry.
    pub(crate) fn of(job: &Job) -> Self {
        job.crashed_attempts().fold(Self::default(), |deaths, past| {
            let lasted_ms = past.ended_ms.0.saturating_sub(past.started_ms.0);
            Self { count: deaths.count + 1, longest_ms: deaths.longest_ms.max(lasted_ms) }
        })
    }
}

/// A notification for the built-in worker.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation for every job")]
pub enum Notice {
    /// Start a job.
    Begin { incarnation: Incarnation, assignment: Attempt, deaths: Deaths },
    /// All of the worker's assignments. The replica sends this list when the worker attaches, and
    /// after installing a snapshot. The worker must start the new assignments, and stop any running
    /// job that is not listed.
    Held {
        incarnation: Incarnation,
        /// Ordered by fence.
        assignments: Vec<Attempt>,
    },
    /// Stop a job that was cancelled or reassigned.
    End {
        incarnation: Incarnation,
        job: JobId,
        /// The fence that is no longer valid.
        fence: Fence,
        /// The job was requeued, so another worker may start it at any moment.
        waits_again: bool,
    },
    /// The leader has changed, so the worker should send a heartbeat immediately.
    Leader,
}

impl<W> Replica<W> {
    /// Publishes the view if it changed.
    pub(super) fn publish_view_if_changed(&mut self) {
        let leads = self.raft.role() == Role::Leader && !self.stopping;
        let term = self.raft.term();
        let leader = self.raft.leader();
        let healing = self.raft.is_healing();
        let ready = self.readiness.is_ready() && !healing;
        let committed = self.raft.committed_configuration();
        let configuration = self.raft.configuration();
        let same = self.view.as_ref().is_some_and(|view| {
            view.leads == leads
                && view.term == term
                && view.leader.as_ref().map(|hint| hint.id) == leader
                && view.ready == ready
                && view.healing == healing
                && view.stopping == self.stopping
                && view.configuration.cluster == committed.cluster
                && view.configuration.retired.last() == committed.retired.last()
                && view.configuration.learners == configuration.learners
                && view.configuration.voters == configuration.voters
                && view.configuration.level == configuration.level
                && view.configuration.is_held == configuration.is_held
        });
        if !std::mem::take(&mut self.cluster.are_routes_stale) && same {
            return;
        }
        let view = View {
            node: self.config.raft.id,
            leads,
            term,
            leader: self.leader_hint(),
            configuration: published(configuration, committed),
            routes: self.prune_and_list_routes(),
            last_index: self.raft.last_index(),
            ready,
            healing,
            stopping: self.stopping,
        };
        self.view = Some(view.clone());
        self.out.view = Some(view);
    }

    pub(super) fn leader_hint(&self) -> Option<LeaderHint> {
        let id = self.raft.leader()?;
        Some(LeaderHint { id, addr: self.route_to(id)?.addr, term: self.raft.term() })
    }
}
