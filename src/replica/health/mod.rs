//! The health model. Once a second, each node reports its condition to all members, logs the
//! findings that have changed, and hands over leadership if its own disk holds the cluster back.

mod contradictions;
mod findings;
mod links;

use std::collections::BTreeMap;

pub(super) use findings::format_rounded_duration;

use crate::replica::capacity::disk::Usage;
use crate::replica::core::Replica;
use crate::replica::health::links::LinkHealth;
use crate::types::{DirId, NodeId, TICK_MS, Term, Ticks};
use crate::wire::health::{Finding, kinds};
use crate::wire::peer::condition::{Condition, DiskRoom, Handover};

const CHECK_TICKS: u64 = 1_000 / TICK_MS;

/// How long a peer's report is used.
const REPORT_TICKS_MAX: u64 = 5_000 / TICK_MS;

/// A peer's log is idle once its reports have shown the same last entry for this long.
const LOG_IDLE_TICKS: u64 = 500 / TICK_MS;

/// A disk is slow if its writes take this long.
const SLOW_SYNC_MS: u64 = 250;

/// A leader with a slow disk hands over if the disks of a majority are this many times faster.
const FASTER_FACTOR: u64 = 4;

/// The pause between two attempts to hand over, each of which rejects writes for a moment.
const HAND_OVER_TICKS: u64 = 5_000 / TICK_MS;

/// A finding whose amount has changed is logged again, but no sooner than this.
const LOG_AGAIN_TICKS: u64 = 10_000 / TICK_MS;

/// When a finding was logged, and how many MiB it then asked for to catch up.
#[derive(Clone, Copy, Debug)]
struct Logged {
    at: Ticks,
    required_mib: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) condition: Condition,
    pub(super) received_at: Ticks,
    /// When the first report with the same last entry arrived.
    log_changed_at: Ticks,
    /// This node's usage when the report arrived.
    pub(super) usage: Usage,
}

impl Report {
    pub(super) fn is_log_idle(&self) -> bool {
        self.received_at.0 - self.log_changed_at.0 >= LOG_IDLE_TICKS
    }
}

#[derive(Debug, Default)]
pub(super) struct HealthState {
    reports: BTreeMap<NodeId, Report>,
    checked_at: Option<Ticks>,
    /// Whether the last report said that the disk is short, and that it is full.
    reported_levels: (bool, bool),
    outgoing: Option<Condition>,
    /// The findings of the last check, and whether each was logged.
    known: BTreeMap<(String, Option<NodeId>), Option<Logged>>,
    links: LinkHealth,
    /// What this node knew when it last stopped leading, and when that was.
    handover: Option<(Handover, Ticks)>,
    /// When this leader first saw each responsive voter lag, among those that still do.
    lagging_since: BTreeMap<NodeId, Ticks>,
    commands_are_admins: bool,
    untrusted: Vec<NodeId>,
    /// The leader has named this node in [`Condition::contradicted`].
    is_contradicted: bool,
}

impl HealthState {
    pub(super) fn recent_report_of(&self, id: NodeId, now: Ticks) -> Option<&Report> {
        self.reports.get(&id).filter(|it| now.0 - it.received_at.0 <= REPORT_TICKS_MAX)
    }
}

impl<W> Replica<W> {
    /// Records a peer's report. Call this method between turns.
    pub fn record_peer_condition(&mut self, from: NodeId, dir: DirId, condition: Condition) {
        let member = self.raft.configuration().member(from);
        if member.is_none_or(|member| member.dir.is_some_and(|known| known != dir)) {
            return;
        }
        if self.is_voter(from) {
            self.clock.read(from, condition.wall_ms, self.now);
        }
        self.receive_link_report(from, &condition);
        let was_unheard = self.is_voter(from) && self.has_stopped_reporting(from);
        if self.raft.leader() == Some(from) {
            let is_named = condition.lacking_room.contains(&self.raft.id());
            self.capacity.disk.lacks_room_to_catch_up = is_named;
            self.health.is_contradicted |= condition.contradicted.contains(&self.config.dir);
        }
        let last_index = |it: &Condition| it.links.as_ref().map(|links| links.last_index);
        let former = self.health.recent_report_of(from, self.now);
        let former = former.filter(|it| last_index(&it.condition) == last_index(&condition));
        let log_changed_at = former.map_or(self.now, |it| it.log_changed_at);
        let (received_at, usage) = (self.now, self.disk_usage());
        self.health.reports.insert(from, Report { condition, received_at, log_changed_at, usage });
        if was_unheard {
            // Until the leader knows of this link, it lets no other node stop.
            self.prepare_own_condition_report();
        }
    }

    /// Records whether this node runs commands as its own user.
    pub(crate) fn set_commands_run_as_admin(&mut self, are_admins: bool) {
        self.health.commands_are_admins = are_admins;
    }

    /// Records the members that this node admits only because the cluster requires no tokens.
    pub fn set_untrusted_members(&mut self, ids: Vec<NodeId>) {
        self.health.untrusted = ids;
    }

    /// Returns the members that a node would reject if the cluster required tokens, or `None` if
    /// the node has not reported recently.
    pub(super) fn members_untrusted_by(&self, id: NodeId) -> Option<Vec<NodeId>> {
        let ids = match id == self.raft.id() {
            true => &self.health.untrusted,
            false => &self.health.recent_report_of(id, self.now)?.condition.untrusted,
        };
        let is_member = |id: &NodeId| self.raft.configuration().member(*id).is_some();
        Some(ids.iter().copied().filter(is_member).collect())
    }

    /// Tells the other nodes at once that this node has stopped leading.
    pub(super) fn announce_end_of_leadership(&mut self, handover: Handover) {
        self.health.handover = Some((handover, self.now));
        self.prepare_own_condition_report();
    }

    /// Returns what the leader of a term reported when that term ended.
    pub(super) fn handover_report_for(&self, term: Term) -> Option<&Handover> {
        let reported = self.health.reports.values().flat_map(|it| &it.condition.handover);
        self.health.handover.iter().map(|(own, _)| own).chain(reported).find(|it| it.term == term)
    }

    /// Returns a report that the caller must send to all members.
    pub fn take_outgoing_health_report(&mut self) -> Option<Condition> {
        self.health.outgoing.take()
    }

    /// Prepares a report for [`Self::take_outgoing_health_report`].
    pub(crate) fn prepare_own_condition_report(&mut self) {
        self.health.outgoing = Some(self.own_condition());
    }

    fn own_condition(&self) -> Condition {
        let is_reclaiming = self.is_reclaiming_space();
        let handover = self.health.handover.as_ref();
        let handover = handover.filter(|(_, at)| self.now.0 - at.0 <= REPORT_TICKS_MAX);
        let members = self.raft.configuration().members().map(|member| member.id);
        Condition {
            links: Some(self.own_link_report()),
            handover: handover.map(|(handover, _)| handover.clone()),
            commands_are_admins: self.health.commands_are_admins,
            untrusted: self.health.untrusted.clone(),
            contradicted: self.contradicted_directories(),
            lacking_room: members
                .filter(|id| self.bytes_required_to_catch_up(*id).is_some())
                .collect(),
            wall_ms: self.wall,
            sync_ms: self.raft.min_recent_sync_ticks() * TICK_MS,
            writing_ms: self.raft.pending_write_age_ticks() * TICK_MS,
            is_short_of_memory: self.is_short(),
            disk: self.own_disk_headroom().map(|room| DiskRoom { is_reclaiming, ..room }),
        }
    }

    fn condition_of(&self, id: NodeId) -> Option<Condition> {
        match id == self.raft.id() {
            true => Some(self.own_condition()),
            false => {
                self.health.recent_report_of(id, self.now).map(|report| report.condition.clone())
            }
        }
    }

    /// Runs the periodic check. A change of the disk's state is reported at once.
    pub(super) fn run_periodic_health_check(&mut self) {
        self.track_disk_thresholds();
        self.track_commit_wait_and_elections();
        let room = self.own_disk_headroom();
        let levels = room.map_or((false, false), |it| {
            (it.lacks_space_or_inodes(), self.capacity.disk.is_too_full_for_entries(&it))
        });
        let is_due = self.health.checked_at.is_none_or(|at| self.now.0 - at.0 >= CHECK_TICKS);
        if std::mem::replace(&mut self.health.reported_levels, levels) != levels || is_due {
            self.prepare_own_condition_report();
        }
        if is_due {
            self.health.checked_at = Some(self.now);
            let now = self.now;
            self.health.reports.retain(|_, it| now.0 - it.received_at.0 <= REPORT_TICKS_MAX);
            self.track_broken_links();
            self.track_lagging_voters();
            self.refresh_log_clock();
            self.release_log_entries();
            self.request_cleanup_if_disk_low();
            self.capacity.disk.lacks_room_to_catch_up &= self.leader.is_none();
            self.log_finding_changes();
            self.hand_over_if_disk_slow_or_full();
        }
    }

    fn track_lagging_voters(&mut self) {
        let former = std::mem::take(&mut self.health.lagging_since);
        let ticks_max = self.config.raft.liveness_ticks;
        for id in self.raft.configuration().voters.iter().map(|voter| voter.id) {
            let is_alive = self.raft.silence_of(id).is_some_and(|ticks| ticks <= ticks_max);
            if is_alive && self.raft.lag_ticks(id) > ticks_max {
                self.health.lagging_since.insert(id, former.get(&id).copied().unwrap_or(self.now));
            }
        }
    }

    /// Logs each finding when it begins and ends, and when it asks for another amount of space. A
    /// follower leaves other nodes to the leader.
    fn log_finding_changes(&mut self) {
        let (own, is_follower) =
            (self.raft.id(), self.leader.is_none() && self.raft.leader().is_some());
        let mut findings = self.cluster_health().findings;
        findings.retain(|it| !is_follower || it.node == Some(own));
        let mut former = std::mem::take(&mut self.health.known);
        for finding in findings {
            // A saturated link waits for one node after another, which is still one condition.
            let node = finding.node.filter(|_| finding.kind != kinds::SATURATED);
            let key = (finding.kind.clone(), node);
            let full = node.filter(|_| finding.kind == kinds::DISK_FULL);
            let required_bytes = full.and_then(|id| self.bytes_required_to_catch_up(id));
            let required_mib = required_bytes.map(|it| it.div_ceil(1 << 20));
            let is_current = |it: Logged| {
                it.required_mib == required_mib || self.now.0 - it.at.0 < LOG_AGAIN_TICKS
            };
            let logged = match former.remove(&key) {
                Some(Some(logged)) if is_current(logged) => Some(logged),
                // An election or a restart is normal, unless it lasts.
                None if is_often_transient(&finding) => None,
                Some(_) | None => {
                    log::warn!("{}: {finding}", finding.severity());
                    Some(Logged { at: self.now, required_mib })
                }
            };
            self.health.known.insert(key, logged);
        }
        for ((kind, node), _) in former.into_iter().filter(|(_, logged)| logged.is_some()) {
            let whose = node.map_or(String::new(), |id| format!(" of node {id}"));
            if !is_follower || node.is_none_or(|id| id == own) {
                log::info!("the finding {kind}{whose} has ended");
            }
        }
    }

    /// Transfers leadership if this node's disk is slow or full, and a majority is better off. The
    /// leader applies an entry only once its own disk has it, so that disk delays every request.
    fn hand_over_if_disk_slow_or_full(&mut self) {
        let Some(leader) = &self.leader else { return };
        let sync_ms = self.raft.min_recent_sync_ticks() * TICK_MS;
        let is_slow = sync_ms >= SLOW_SYNC_MS;
        let is_full = self.is_disk_short() && !self.is_reclaiming_space();
        let has_tried = leader.handed_over_at.is_some_and(|at| self.now.0 - at.0 < HAND_OVER_TICKS);
        if !is_slow && !is_full || has_tried {
            return;
        }
        let is_faster =
            |it: Condition| it.sync_ms.max(it.writing_ms).saturating_mul(FASTER_FACTOR) <= sync_ms;
        let is_better = |id| {
            id != self.raft.id()
                && self.is_keeping_up(id)
                && !self.has_recently_resigned(id)
                && self.has_disk_space_to_lead(id)
                && (is_full || self.condition_of(id).is_some_and(is_faster))
        };
        let successor = self.raft.successor(is_better).filter(|id| is_better(*id));
        if let Some(to) = successor.filter(|_| self.has_in_sync_majority_where(is_better))
            && self.raft.transfer(Some(to)).is_ok()
            && let Some(leader) = &mut self.leader
        {
            leader.handed_over_at = Some(self.now);
            let why = if is_full { "nearly full" } else { "slow" };
            log::warn!("transferring leadership to node {to}, because this node's disk is {why}");
        }
    }
}

fn is_often_transient(finding: &Finding) -> bool {
    [kinds::NO_LEADER, kinds::UNREACHABLE, kinds::CLOCK_WRONG].contains(&finding.kind.as_str())
}
