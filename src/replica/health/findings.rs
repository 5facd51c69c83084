//! Turns what a replica knows about the members into findings.

use crate::collections;
use crate::jobs::duration::format_ms;
use crate::raft::configuration::Member;
use crate::raft::quorum::majority;
use crate::replica::core::Replica;
use crate::replica::health::SLOW_SYNC_MS;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{NodeId, TICK_MS, Ticks};
use crate::wire::health::{Finding, Health, kinds, unreachable_finding};

/// A finding about rejected or delayed requests lasts this long after the last one.
const RECENT_TICKS: u64 = 5_000 / TICK_MS;

/// After this long, a lagging voter that leaves the cluster without a spare is a problem.
const LAGGING_TICKS_MAX: u64 = 60_000 / TICK_MS;

/// A node's clock is reported if it is off by this much. A stall of either node distorts a reading.
const CLOCK_ERROR_MS_MIN: u64 = 5_000;

impl<W> Replica<W> {
    /// Returns the cluster's status with its findings. Only a leader knows all of them.
    pub(crate) fn cluster_health(&self) -> Health {
        let mut health = Health::from_status(self.cluster_status());
        if self.leader_reported_commit_wait_ms().is_some() {
            health.findings.retain(|it| it.kind != kinds::NO_LEADER);
        }
        for member in self.raft.configuration().members() {
            let id = member.id;
            let disk = [self.full_disk_finding(id), self.slow_disk_finding(id)];
            health.findings.extend(self.stalled_link_finding(id));
            // A node that cannot store a new term responds to no Raft message.
            if disk.iter().flatten().any(|it| it.kind == kinds::DISK_STALLED) {
                health.findings.retain(|it| it.node != Some(id) || it.kind != kinds::UNREACHABLE);
            }
            let is_explained = health.findings.iter().any(|it| it.node == Some(id))
                || disk.iter().flatten().any(|it| it.is_problem);
            let others = [
                self.low_memory_finding(id),
                self.node_clock_skew_finding(id),
                self.outdated_address_finding(member),
                self.lag_finding(member).filter(|_| !is_explained),
                self.commands_run_as_admin_finding(id),
                self.untrusted_member_finding(id),
            ];
            health.findings.extend(disk.into_iter().chain(others).flatten());
        }
        health.findings.extend(self.link_findings());
        if self.leader.is_some() {
            let others = [
                self.clock_disagreement_finding(),
                self.cluster_time_skew_finding(),
                self.full_queue_finding(),
                self.write_saturation_finding(),
            ];
            health.findings.extend(others.into_iter().flatten());
        }
        collections::sort_by_key(&mut health.findings, |finding| !finding.is_problem);
        health
    }

    /// Reports a node that would lose its links to other members at the next level.
    fn untrusted_member_finding(&self, id: NodeId) -> Option<Finding> {
        let untrusted =
            self.next_level_closes_cluster().then(|| self.members_untrusted_by(id))??;
        let other = untrusted.first()?;
        let cause = format!(
            "Node {id} admits node {other} only because the cluster requires no tokens. The next \
             level requires them, so the level does not rise."
        );
        let remedy = "Run the nodes of one host as the same user, or with --tls or --trust-local.";
        Some(Finding::warning(kinds::MEMBER_UNTRUSTED, Some(id), cause, remedy))
    }

    /// Reports a node on which any submitter's command can bypass the rules for owners.
    fn commands_run_as_admin_finding(&self, id: NodeId) -> Option<Finding> {
        let applies =
            self.machine.keys().is_recording_owners() && self.condition_of(id)?.commands_are_admins;
        applies.then(|| {
            let cause = format!(
                "Node {id} runs commands as its own user, so they are admins and can change \
                 everybody's jobs."
            );
            let remedy = "Start that node with --run-as USER, or with --slots 0.";
            Finding::warning(kinds::COMMANDS_ARE_ADMINS, Some(id), cause, remedy)
        })
    }

    fn is_recent(&self, at: Option<Ticks>) -> bool {
        at.is_some_and(|at| self.now.0 - at.0 < RECENT_TICKS)
    }

    /// Reports a member that lags. Without a leader, reports a member that sends no reports.
    fn lag_finding(&self, member: Member<'_>) -> Option<Finding> {
        let id = member.id;
        if self.raft.leader().is_none() {
            return self.condition_of(id).is_none().then(|| unreachable_finding(id, member.addr));
        }
        let lag_ticks = self.raft.lag_ticks(id);
        (lag_ticks > self.config.raft.liveness_ticks).then(|| {
            let cause = format!(
                "Node {id} is {} behind the leader.",
                format_rounded_duration(lag_ticks * TICK_MS)
            );
            let remedy = "If it does not catch up, check its disk and its network.";
            let is_problem = self.is_critical_voter_lagging(id);
            Finding { is_problem, ..Finding::warning(kinds::LAGGING, Some(id), cause, remedy) }
        })
    }

    /// Returns whether a running voter has lagged for long, and no other voter may fail.
    fn is_critical_voter_lagging(&self, id: NodeId) -> bool {
        let since = self.health.lagging_since.get(&id);
        since.is_some_and(|at| self.now.0 - at.0 >= LAGGING_TICKS_MAX)
            && self.voters_in_sync().count() <= majority(self.raft.configuration().voters.len())
    }

    /// This is only a warning, because the node still votes and receives entries.
    fn outdated_address_finding(&self, member: Member<'_>) -> Option<Finding> {
        let (id, recorded, reached) = (member.id, member.addr, self.fallback_address(member)?);
        let cause = format!(
            "Node {id} did not respond at its recorded address {recorded}, but at {reached}. \
             Clients and workers may not find it."
        );
        let remedy =
            format!("Restart it with --advertise {reached}, or repair the recorded address.");
        Some(Finding::warning(kinds::ADDRESS_OUTDATED, Some(id), cause, &remedy))
    }

    fn full_disk_finding(&self, id: NodeId) -> Option<Finding> {
        let room = self.disk_headroom_of(id).filter(|_| !is_planted(Bug::ShortageUnreported))?;
        if let Some(required_bytes) = self.bytes_required_to_catch_up(id) {
            return Some(self.no_room_to_catch_up_finding(id, required_bytes));
        }
        let is_blocking_outputs = self.jobs_await_disk_space() && id == self.raft.id();
        if !room.lacks_space_or_inodes() {
            let cause = "Fewer jobs run at once, because the disks could not store all the output \
                         that they may keep.";
            let remedy = "Free or add disk space, or lower --keep-output.";
            let warning = || Finding::warning(kinds::DISK_LOW, None, cause.into(), remedy);
            return (is_blocking_outputs && self.node_blocking_submits().is_none()).then(warning);
        }
        let effect = match self.node_blocking_submits() {
            _ if self.leader.is_none() => "",
            Some(_) if self.jobs_await_disk_space() => {
                " Submits are rejected, crons wait, and pending jobs start late or not at all."
            }
            Some(_) => " Submits are rejected, and crons wait.",
            None if self.raft.is_replication_paused(id) => {
                " The node gets no new entries, so the cluster tolerates one failure less."
            }
            None => " The other nodes keep accepting jobs.",
        };
        if room.lacks_inodes {
            let cause = format!("The disk of node {id} has run out of inodes.{effect}");
            let remedy = "Delete files there, but none in its data directory. See `df -i`.";
            return Some(Finding::problem(kinds::DISK_FULL, Some(id), cause, remedy));
        }
        let cause = format!(
            "The disk of node {id} is nearly full: {} MiB are free, and its next snapshot and the \
             log need {} MiB.{effect}",
            room.free_bytes >> 20,
            room.snapshot_plus_reserve_bytes() >> 20
        );
        let dead_mib = self.machine.counts().dead_bytes >> 20;
        let purge = match dead_mib {
            0 => String::new(),
            _ => format!(" Failed jobs use {dead_mib} MiB: `raftq dead purge` removes them."),
        };
        let remedy =
            format!("Free or add space there, but delete nothing in its data directory.{purge}");
        Some(Finding::problem(kinds::DISK_FULL, Some(id), cause, &remedy))
    }

    fn no_room_to_catch_up_finding(&self, id: NodeId, required_bytes: u64) -> Finding {
        let room = self.condition_of(id).and_then(|it| it.disk).unwrap_or_default();
        let (effect, remedy) = match self.has_in_sync_majority_where(|other| other != id) {
            true => (
                ", so the cluster tolerates one failure less",
                "Or remove jobs, with `raftq cancel`, `raftq queue retain` or `raftq dead purge`.",
            ),
            false => (", so nothing commits", "Or start the nodes that are down."),
        };
        let effect = if self.is_voter(id) { effect } else { "" };
        let total_bytes = room.bytes_to_keep_up(required_bytes, self.machine.bytes());
        let cause = format!(
            "The disk of node {id} is too full for it to catch up: {} MiB are free, and it needs \
             at least {} MiB, or up to {} MiB to keep up afterwards. It gets no entries{effect}.",
            room.free_bytes >> 20,
            required_bytes.div_ceil(1 << 20),
            total_bytes.div_ceil(1 << 20)
        );
        let remedy =
            format!("Free or add space there, but delete nothing in its data directory. {remedy}");
        Finding::problem(kinds::DISK_FULL, Some(id), cause, &remedy)
    }

    fn slow_disk_finding(&self, id: NodeId) -> Option<Finding> {
        let condition = self.condition_of(id)?;
        if condition.writing_ms > self.config.raft.disk_hung_ticks * TICK_MS {
            let cause = format!(
                "A write to the disk of node {id} has been outstanding for {}. The node neither \
                 votes nor counts towards a quorum.",
                format_rounded_duration(condition.writing_ms)
            );
            let remedy = "Check whether its volume is frozen, failing or full.";
            return Some(Finding::problem(kinds::DISK_STALLED, Some(id), cause, remedy));
        }
        (condition.sync_ms >= SLOW_SYNC_MS).then(|| {
            let cause =
                format!("The disk of node {id} is slow: a sync takes {} ms.", condition.sync_ms);
            let remedy = "Give the node a faster disk, or one of its own.";
            Finding::warning(kinds::DISK_SLOW, Some(id), cause, remedy)
        })
    }

    fn low_memory_finding(&self, id: NodeId) -> Option<Finding> {
        let is_low = self.condition_of(id).is_some_and(|it| it.is_short_of_memory)
            || self.capacity.memory.peers.has_recent_shortage(id, self.now);
        is_low.then(|| {
            let own = self.memory_sample_if_low().filter(|_| id == self.raft.id());
            let left = own.map_or(String::new(), |memory| {
                format!(": only {} MiB of {memory} are free", memory.free_bytes >> 20)
            });
            let effect =
                if self.is_voter(id) { " Submits are rejected, and crons wait." } else { "" };
            let cause = format!("On node {id}, memory is low{left}.{effect}");
            let remedy = "Add memory, let the queue drain, or purge failed jobs.";
            Finding::problem(kinds::MEMORY_LOW, Some(id), cause, remedy)
        })
    }

    fn node_clock_skew_finding(&self, id: NodeId) -> Option<Finding> {
        let clock =
            if id == self.raft.id() { self.wall } else { self.clock.peer_clock(id, self.now)? };
        let error_ms = self.skew_from_majority_ms(clock);
        (error_ms.unsigned_abs() >= CLOCK_ERROR_MS_MIN).then(|| {
            let cause =
                format!("The clock of node {id} is {} a majority.", format_clock_error(error_ms));
            let remedy = "Synchronize it, for example with NTP.";
            Finding::warning(kinds::CLOCK_WRONG, Some(id), cause, remedy)
        })
    }

    fn clock_disagreement_finding(&self) -> Option<Finding> {
        let voters = self.raft.configuration().voters.len();
        let disagreement_ms = self.clock.disagreement_ms(self.wall, self.now, voters);
        (disagreement_ms >= CLOCK_ERROR_MS_MIN).then(|| {
            let cause = format!(
                "The clocks of the reachable nodes differ by {}.",
                format_rounded_duration(disagreement_ms)
            );
            let remedy = "Synchronize them, for example with NTP.";
            Finding::warning(kinds::CLOCK_WRONG, None, cause, remedy)
        })
    }

    fn cluster_time_skew_finding(&self) -> Option<Finding> {
        let error_ms = self.skew_from_majority_ms(self.current_wall_time());
        if error_ms == 0 || !self.raft.own_term_applied() {
            return None;
        }
        let cause = format!(
            "The cluster's time is {} a majority of the clocks.",
            format_clock_error(error_ms)
        );
        let remedy = "It follows them within 10 s. If they are wrong, correct them.";
        Some(Finding::warning(kinds::TIME_WRONG, None, cause, remedy))
    }

    fn full_queue_finding(&self) -> Option<Finding> {
        self.is_recent(self.capacity.probed_at).then(|| {
            let mebibytes = self.machine.limits().resident_bytes_max >> 20;
            let cause = format!("The jobs fill their {mebibytes} MiB, so submits are rejected.");
            let remedy =
                "Add workers, cancel jobs, or raise `raftq cluster limits --resident-max`.";
            Finding::warning(kinds::QUEUE_FULL, None, cause, remedy)
        })
    }

    fn write_saturation_finding(&self) -> Option<Finding> {
        let (at, voter) = self.backlog.saturation?;
        self.is_recent(Some(at)).then(|| {
            let why = match voter {
                Some(id) => format!("Node {id} needs the bandwidth to catch up"),
                None => "The links or disks of the nodes are saturated".into(),
            };
            let cause = format!("{why}, so submits and large outputs wait.");
            Finding::warning(kinds::SATURATED, voter, cause, "Send less data, or add bandwidth.")
        })
    }
}

/// Rounds a duration to the largest unit of which it has at least two.
pub(in crate::replica) fn format_rounded_duration(ms: u64) -> String {
    let unit = [86_400_000, 3_600_000, 60_000].into_iter().find(|it| ms / 2 >= *it).unwrap_or(1000);
    format_ms(ms.saturating_add(unit / 2) / unit * unit)
}

fn format_clock_error(error_ms: i64) -> String {
    let direction = if error_ms > 0 { "ahead of" } else { "behind" };
    format!("{} {direction}", format_rounded_duration(error_ms.unsigned_abs()))
}
