//! Tracks whether the cluster makes progress, and which links are to blame if it does not.

use std::collections::VecDeque;

use crate::raft::ReceiveReport;
use crate::replica::core::Replica;
use crate::replica::health::format_rounded_duration;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{Index, NodeId, TICK_MS, Term, Ticks};
use crate::wire::health::{Finding, kinds};
use crate::wire::peer::condition::{Condition, Links, Resignation};

/// Commits count as stalled once requests run into their deadline.
const COMMIT_WAIT_MS_MAX: u64 = 5_000;

/// A broken link is reported after this long, because a node that has restarted is dialled again
/// only within a second.
const BROKEN_TICKS_MIN: u64 = 3_000 / TICK_MS;

/// A leader's report shows for this long that the cluster has a leader.
const LEADER_REPORT_TICKS_MAX: u64 = 1_500 / TICK_MS;

/// A resignation is a problem until its successors could have resigned too, and then a warning.
const RESIGNATION_PROBLEM_TICKS: u64 = 15_000 / TICK_MS;

/// How long resignations and elections are remembered.
const HISTORY_TICKS: u64 = 60_000 / TICK_MS;

/// This many new leaders within [`HISTORY_TICKS`] are reported.
const ELECTIONS_MIN: usize = 10;

/// The longest round trip between voters that `docs/operations.md` allows.
const ROUND_TRIP_MS_MAX: u64 = 100;

const CHECK_MTU: &str = "Small messages pass, so check the MTU, and any VPN, proxy or firewall \
                         between the nodes.";

#[derive(Debug, Default)]
pub(super) struct LinkHealth {
    /// The commit index, and since when later entries have waited.
    uncommitted: Option<(Index, Ticks)>,
    /// The latest resignation that this node knows of, and when it learned of it.
    resignation: Option<(Resignation, Ticks)>,
    /// Since when this leader has known of a broken link.
    broken_since: Option<Ticks>,
    /// The latest terms that had a leader, and when this node learned of each.
    elections: VecDeque<(Term, Ticks)>,
}

impl<W> Replica<W> {
    /// Steps down if entries no longer reach a majority (`raft/progress.rs`).
    pub(in crate::replica) fn step_down_if_quorum_stalled(&mut self) {
        if self.raft.step_down_if_quorum_stalled() {
            let resignation =
                Resignation { node: self.raft.id(), term: self.raft.term(), age_ms: 0 };
            self.health.links.resignation = Some((resignation, self.now));
        }
    }

    /// Records that a part of a message arrived at the time `at`. Call this before a turn.
    pub(crate) fn count_partial_message_as_contact(&mut self, from: NodeId, at: Ticks) {
        self.raft.count_partial_message_as_contact(from, at, self.now);
    }

    pub(super) fn track_commit_wait_and_elections(&mut self) {
        let (raft, links) = (&self.raft, &mut self.health.links);
        let commit_index = raft.commit_index();
        let waiting = links.uncommitted.filter(|(index, _)| *index == commit_index);
        links.uncommitted =
            (commit_index < raft.last_index()).then(|| waiting.unwrap_or((commit_index, self.now)));
        if raft.leader().is_some() && links.elections.back().is_none_or(|it| it.0 != raft.term()) {
            links.elections.push_back((raft.term(), self.now));
            if links.elections.len() > ELECTIONS_MIN {
                links.elections.pop_front();
            }
        }
    }

    /// Notes since when a link has been broken. This is part of the periodic check.
    pub(super) fn track_broken_links(&mut self) {
        let since = self.health.links.broken_since.unwrap_or(self.now);
        let is_broken = !self.broken_links(&self.caught_up_voters()).is_empty();
        self.health.links.broken_since = is_broken.then_some(since);
    }

    /// Returns what this node reports about its links. The caller of
    /// [`Self::take_outgoing_health_report`] adds the bytes that are arriving, and the round trips.
    pub(super) fn own_link_report(&self) -> Links {
        let voters = self.raft.configuration().voters.iter().map(|voter| voter.id);
        Links {
            unheard: voters.filter(|id| self.has_stopped_reporting(*id)).collect(),
            last_index: self.raft.last_index(),
            commit_wait_ms: self.own_commit_wait_ms(),
            resignation: self.recent_resignation(),
            ..Links::default()
        }
    }

    /// Returns whether a node's reports have stopped arriving.
    pub(super) fn has_stopped_reporting(&self, id: NodeId) -> bool {
        let report = self.health.recent_report_of(id, self.now);
        let silence = report.map_or(u64::MAX, |it| self.now.0 - it.received_at.0);
        id != self.raft.id() && silence > self.config.raft.liveness_ticks
    }

    pub(super) fn receive_link_report(&mut self, from: NodeId, condition: &Condition) {
        let Some(links) = &condition.links else { return };
        let partial = links.partial_bytes.iter().find(|(sender, _)| *sender == self.raft.id());
        let intake = ReceiveReport {
            last_index: links.last_index,
            partial_bytes: partial.map_or(0, |(_, bytes)| *bytes),
            snapshot_bytes: links.snapshot_bytes,
            is_writing: condition.writing_ms > 0,
        };
        self.raft.record_receive_report(from, intake);
        // Every node passes a resignation on, because the next leader may not hear that node.
        let known = self.health.links.resignation.map(|(known, _)| known.term);
        if let Some(resignation) = links.resignation.filter(|it| Some(it.term) > known) {
            self.health.links.resignation = Some((resignation, self.now));
        }
    }

    fn recent_resignation(&self) -> Option<Resignation> {
        let (resignation, learned_at) = self.health.links.resignation?;
        let age_ms = resignation.age_ms.saturating_add((self.now.0 - learned_at.0) * TICK_MS);
        (age_ms < HISTORY_TICKS * TICK_MS).then_some(Resignation { age_ms, ..resignation })
    }

    pub(in crate::replica) fn has_recently_resigned(&self, id: NodeId) -> bool {
        self.recent_resignation().is_some_and(|it| it.node == id)
    }

    /// On a leader, returns how long entries have waited since the last commit, in any term.
    fn own_commit_wait_ms(&self) -> Option<u64> {
        let since = self.health.links.uncommitted.map_or(self.now, |(_, since)| since);
        self.leader.as_ref().map(|_| (self.now.0 - since.0) * TICK_MS)
    }

    /// Returns [`Links::commit_wait_ms`] of a node that has just reported as the leader. A follower
    /// on a full link can miss heartbeats, although the cluster has a leader.
    pub(super) fn leader_reported_commit_wait_ms(&self) -> Option<u64> {
        let reports = self.health.reports.values();
        let recent = reports.filter(|it| self.now.0 - it.received_at.0 <= LEADER_REPORT_TICKS_MAX);
        recent.filter_map(|it| it.condition.links.as_ref()?.commit_wait_ms).min()
    }

    /// Returns how long the cluster has committed nothing, if requests are timing out for it.
    pub(crate) fn commit_wait_ms_if_stalled(&self) -> Option<u64> {
        let wait_ms = self.own_commit_wait_ms().or_else(|| self.leader_reported_commit_wait_ms());
        wait_ms.filter(|ms| *ms >= COMMIT_WAIT_MS_MAX)
    }

    /// On a leader, returns each direction in which two of these followers have no link. The
    /// leader's own links are known from their responses.
    pub(in crate::replica) fn broken_links(&self, voters: &[NodeId]) -> Vec<(NodeId, NodeId)> {
        let is_follower = |id: &&NodeId| **id != self.raft.id() && voters.contains(id);
        let mut broken = Vec::new();
        for to in voters.iter().filter(is_follower).filter(|_| !is_planted(Bug::LinksAssumed)) {
            let report = self.health.recent_report_of(*to, self.now);
            let links = report.and_then(|it| it.condition.links.as_ref());
            let unheard = links.into_iter().flat_map(|it| &it.unheard).filter(is_follower);
            broken.extend(unheard.map(|from| (*from, *to)));
        }
        broken
    }

    /// Returns the findings about progress and links.
    pub(super) fn link_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        if !is_planted(Bug::StallUnreported) {
            findings.extend(
                [self.commit_stall_finding(), self.resignation_finding()].into_iter().flatten(),
            );
        }
        findings.extend(self.frequent_elections_finding());
        findings.extend(self.slow_link_finding());
        if self.health.links.broken_since.is_some_and(|at| self.now.0 - at.0 >= BROKEN_TICKS_MIN) {
            let voters = self.caught_up_voters();
            let broken = self.broken_links(&voters);
            findings.extend(voters.iter().filter_map(|from| links_down_finding(*from, &broken)));
        }
        findings
    }

    fn commit_stall_finding(&self) -> Option<Finding> {
        let stall = format_rounded_duration(self.commit_wait_ms_if_stalled()?);
        let cause =
            format!("No entry has committed for {stall}, so no job is accepted or started.");
        let remedy =
            "The leader and a majority must store each entry: check their links and disks.";
        Some(Finding::problem(kinds::COMMITS_STALLED, None, cause, remedy))
    }

    fn resignation_finding(&self) -> Option<Finding> {
        let Resignation { node, age_ms, .. } = self.recent_resignation()?;
        let cause =
            format!("Node {node} stepped down, because its entries did not reach a majority.");
        let finding = Finding::problem(kinds::LEADER_RESIGNED, None, cause, CHECK_MTU);
        Some(Finding { is_problem: age_ms < RESIGNATION_PROBLEM_TICKS * TICK_MS, ..finding })
    }

    pub(super) fn stalled_link_finding(&self, id: NodeId) -> Option<Finding> {
        self.raft.is_follower_stalled(id).then(|| {
            let cause = format!("The entries of node {} do not reach node {id}.", self.raft.id());
            Finding::problem(kinds::LINK_STALLED, Some(id), cause, CHECK_MTU)
        })
    }

    /// Reports the longest round trip that a voter has measured to another, if it is too long.
    fn slow_link_finding(&self) -> Option<Finding> {
        let reports = self.health.reports.iter().filter(|(id, _)| self.is_voter(**id));
        let links = reports.filter_map(|(id, it)| Some((*id, it.condition.links.as_ref()?)));
        let round_trips = links.flat_map(|(from, links)| {
            let to_voters = links.round_trips_ms.iter().filter(|(to, _)| self.is_voter(*to));
            to_voters.map(move |(to, ms)| (*ms, from.min(*to), from.max(*to)))
        });
        let (ms, one, other) = round_trips.max().filter(|(ms, ..)| *ms > ROUND_TRIP_MS_MAX)?;
        let cause = format!(
            "The round trip between nodes {one} and {other} is {ms} ms, so submits and elections \
             may be slow."
        );
        let remedy = format!("Keep the voters within {ROUND_TRIP_MS_MAX} ms of each other.");
        Some(Finding::warning(kinds::LINK_SLOW, None, cause, &remedy))
    }

    fn frequent_elections_finding(&self) -> Option<Finding> {
        let elections = self.health.links.elections.iter();
        let count = elections.filter(|(_, at)| self.now.0 - at.0 < HISTORY_TICKS).count();
        (count >= ELECTIONS_MIN).then(|| {
            let cause = format!("There were {count} or more elections in the last minute.");
            let remedy = "Check whether the nodes are short of CPU time, or their links lose \
                          packets or have a wrong MTU.";
            Finding::warning(kinds::FREQUENT_ELECTIONS, None, cause, remedy)
        })
    }
}

fn links_down_finding(from: NodeId, broken: &[(NodeId, NodeId)]) -> Option<Finding> {
    let peers: Vec<NodeId> = broken.iter().filter(|it| it.0 == from).map(|it| it.1).collect();
    peers.first()?;
    let cause = format!(
        "Node {from} cannot reach node {}, so they cannot elect a leader together.",
        NodeId::list(peers.iter().copied())
    );
    let remedy = "Check the firewalls and routes between them.";
    Some(Finding { peers, ..Finding::problem(kinds::LINK_DOWN, Some(from), cause, remedy) })
}
