//! A node's metrics.

mod job_totals;
pub(super) mod on_scrape;
mod prometheus;
pub mod storage_status;
mod values;

use std::time::Duration;

use crate::jobs::job::Status;
use crate::net::metrics::prometheus::MetricsWriter;
pub use crate::net::metrics::values::{BUCKETS_MICROS, Histogram, Number};
use crate::queue::machine::Machine;
use crate::raft::core::{Raft, Role};
use crate::types::{Level, Ticks};
use crate::wire::message::Code;

/// Declares [`Metrics`]. Each row of `single` is one series: its field, type, name and help text.
macro_rules! metrics {
    (single { $($field:ident: $kind:ident $name:literal, $help:literal;)* } other { $($other:tt)* }) => {
        #[derive(Debug, Default)]
        pub struct Metrics {
            $(#[doc = $help] pub $field: Number,)*
            $($other)*
        }

        impl Metrics {
            fn render_scalar_metrics(&self, page: &mut MetricsWriter) {
                $(page.$kind($name, $help, &self.$field);)*
            }
        }
    };
}

metrics! {
    single {
        connections_open: gauge "connections_open", "Open connections.";
        connections_accepted: counter "connections_accepted_total", "Connections accepted.";
        accept_errors: counter "accept_errors_total", "Failures to accept a connection.";
        handshakes_accepted: counter "handshakes_accepted_total", "Handshakes accepted.";
        handshakes_refused: counter "handshakes_refused_total",
            "Handshakes rejected or left unfinished.";
        sessions_open: gauge "sessions_open", "Open client sessions.";
        frames_received: counter "frames_received_total", "Frames received.";
        frames_sent: counter "frames_sent_total", "Frames sent.";
        requests: counter "requests_total", "Requests received.";
        submits: counter "submits_total", "Jobs submitted, whether accepted or rejected.";
        submits_shared: counter "submit_places_total",
            "Proposal channel slots used by submits. Several submits can share one slot.";
        answers_late: counter "answers_late_total",
            "Responses that were produced after their request had timed out.";
        answers_direct: counter "answers_direct_total",
            "Responses written directly by the Raft thread.";
        text_commands: counter "text_commands_total", "Text commands served.";
        http_requests: counter "http_requests_total", "HTTP requests served.";
        peer_links_up: gauge "peer_links_up", "Established links to other nodes.";
        peer_messages_sent: counter "peer_messages_sent_total", "Messages sent to other nodes.";
        peer_messages_received: counter "peer_messages_received_total",
            "Messages received from other nodes.";
        snapshots_sent: counter "snapshots_sent_total", "Snapshots sent completely.";
        snapshots_received: counter "snapshots_received_total", "Snapshots received completely.";
        snapshots_resumed: counter "snapshots_resumed_total",
            "Interrupted snapshot transfers that were resumed.";
        snapshot_sent_bytes: counter "snapshot_sent_bytes_total", "Bytes of snapshots sent.";
        snapshot_received_bytes: counter "snapshot_received_bytes_total",
            "Bytes of snapshots received.";
        term: gauge "term", "The current term.";
        role: gauge "role", "This node's Raft role: 0 for follower, 1 for candidate, 2 for leader.";
        leader: gauge "leader_id", "The leader's id, or 0 if no leader is known.";
        term_changes: counter "term_changes_total", "Term changes since this process started.";
        commit_index: gauge "commit_index", "Index of the last entry known to be committed.";
        applied_index: gauge "applied_index", "Index of the last applied entry.";
        last_index: gauge "last_index", "Index of the last log entry.";
        turns_visited: counter "turns_visited_total",
            "Always 0, because only the Raft thread runs Raft. Kept for compatibility.";
        turn_cpu_micros_max: gauge "turn_cpu_micros_max",
            "Maximum CPU time used by one Raft loop iteration, excluding time spent waiting.";
        proposals_waiting: gauge "proposals_waiting", "Proposals in the Raft thread's inbox.";
        waiters: gauge "waiters", "Requests waiting for a response from the Raft thread.";
        log_written_bytes: counter "log_written_bytes_total", "Bytes written to the log.";
        log_disk_bytes: gauge "log_disk_bytes", "Size of the log on disk.";
        log_memory_entries: gauge "log_memory_entries", "Log entries in memory.";
        log_memory_bytes: gauge "log_memory_bytes", "Size of the log in memory.";
        snapshot_bytes: gauge "snapshot_bytes", "Size of the newest snapshot file.";
        snapshot_index: gauge "snapshot_index", "Index of the newest snapshot file.";
        snapshots_written: counter "snapshots_written_total", "Snapshot files written.";
        jobs_held: gauge "jobs_held",
            "Pending jobs that are waiting for a start time, a retry or other jobs.";
        dead_bytes: gauge "dead_bytes", "Total size of the retained failed jobs.";
        dead_dropped: counter "dead_dropped_total",
            "Failed jobs that were purged automatically by a limit while this process was leader.";
        crons: gauge "crons", "Number of crons.";
        crons_fired: counter "crons_fired_total",
            "Jobs submitted by crons while this process was leader.";
        stale_reports: counter "stale_reports_total",
            "Reports rejected for a stale fence since this process started.";
        workers_live: gauge "workers_live", "Live workers.";
        level: gauge "level", "The cluster level. It rises when all nodes support the next level.";
        machine_limit_bytes: gauge "machine_limit_bytes",
            "Submits are rejected when raftq_machine_bytes exceeds this limit.";
        machine_bytes: gauge "machine_bytes", "Estimated size of the queue in memory.";
        memory_limit_bytes: gauge "memory_limit_bytes",
            "The lowest memory limit of the host and the node's cgroups, or 0 if unknown.";
        memory_free_bytes: gauge "memory_free_bytes", "Bytes available within the memory limit.";
        certificate_expires: gauge "certificate_expires_seconds",
            "Unix time when the node's certificate or its CA first expires, or 0 without TLS.";
        certificate_faults: counter "certificate_faults_total",
            "Failed certificate reloads. After a failure, the previous certificates stay in use.";
        backup_last_success: gauge "backup_last_success_seconds",
            "Unix time of the last successful scheduled backup, or 0 if there is none.";
        backup_period: gauge "backup_period_seconds",
            "The interval set by --backup-every, or 0 if --backup-dir is not set.";
        memory_is_short: gauge "memory_is_short",
            "1 if this node is low on memory, otherwise 0. Submits are rejected while it is 1.";
        disk_is_short: gauge "disk_is_short",
            "1 if the disk has no room for the next snapshot. Submits need a majority with room.";
        disk_free_bytes: gauge "disk_free_bytes", "Free bytes on the disk of the data directory.";
        stored_bytes: gauge "stored_payload_bytes",
            "Bytes of payloads that are on disk and not in memory.";
    }
    other {
        pub connections_refused: Number,
        pub connections_silent: Number,
        pub connections_noise: Number,
        pub frames_bad: Number,
        pub readers_slow: Number,
        /// In the order of [`Code::ALL`].
        pub refusals: [Number; Code::ALL.len()],
        pub peer_messages_dropped: Number,
        pub peer_messages_refused: Number,
        /// In the order of [`Status::ALL`].
        pub jobs: [Number; Status::ALL.len()],
        pub turns: Histogram,
        pub syncs: Histogram,
        /// When the last turn ended, in ticks, or 0 before the first turn. Health checks read it.
        pub turned_at: Number,
    }
}

impl Metrics {
    pub fn refused(&self, code: Code) {
        if let Some(number) =
            Code::ALL.iter().position(|c| *c == code).and_then(|at| self.refusals.get(at))
        {
            number.raise();
        }
    }

    #[must_use]
    pub fn refusals_of(&self, code: Code) -> u64 {
        let at = Code::ALL.iter().position(|c| *c == code);
        at.and_then(|at| self.refusals.get(at)).map_or(0, Number::value)
    }

    /// Records the duration, CPU time and end time of one turn of the Raft thread. The difference
    /// between duration and CPU time was spent waiting for a core.
    pub fn turn(&self, took: Duration, worked: Duration, now: Ticks) {
        self.turns.observe_duration(took);
        self.turn_cpu_micros_max.at_least(u64::try_from(worked.as_micros()).unwrap_or(u64::MAX));
        self.turned_at.set(now.0);
    }

    /// Updates the gauges of Raft and the queue. Cheap enough for every turn.
    pub fn observe(&self, raft: &Raft, machine: &Machine) {
        let status = raft.status_without_peers();
        if status.term.0 > self.term.value() {
            self.term_changes.raise();
        }
        self.term.set(status.term.0);
        self.role.set(match status.role {
            Role::Follower => 0,
            Role::PreCandidate | Role::Candidate => 1,
            Role::Leader => 2,
        });
        self.leader.set(status.leader.map_or(0, |leader| leader.0));
        self.commit_index.set(status.commit_index.0);
        self.applied_index.set(machine.applied_index().0);
        self.last_index.set(status.last_index.0);
        self.log_memory_entries.set(count_as_u64(status.window_entries));
        self.log_memory_bytes.set(count_as_u64(status.window_bytes));
        self.snapshot_index.set(status.snapshot_index.0);
        let counts = machine.counts();
        for (status, gauge) in Status::ALL.iter().zip(&self.jobs) {
            gauge.set(counts.of(*status));
        }
        self.jobs_held.set(counts.held);
        self.dead_bytes.set(counts.dead_bytes);
        self.crons.set(count_as_u64(machine.crons().len()));
        self.workers_live.set(counts.workers_live);
        self.machine_bytes.set(counts.resident_bytes);
        self.machine_limit_bytes.set(machine.limits().resident_bytes_max);
        self.level.set(u64::from(machine.level().0));
    }

    /// Updates the counters after a leader's turn, by adding the increase in [`Machine::totals`].
    /// The totals cannot be exported directly: every node has the same totals, and a starting node
    /// replays older values.
    pub fn count_led(&self, before: [u64; 2], after: [u64; 2]) {
        let counters = [&self.dead_dropped, &self.crons_fired];
        for ((counter, before), after) in counters.into_iter().zip(before).zip(after) {
            counter.set(counter.value() + after.saturating_sub(before));
        }
    }

    /// Returns the metrics as Prometheus text. A `scrape` resets the recent maxima.
    #[must_use]
    pub fn render(&self, scrape: bool) -> String {
        let mut page = MetricsWriter::default();
        self.render_scalar_metrics(&mut page);
        let reasons = [
            ("full", &self.connections_refused),
            ("silent", &self.connections_silent),
            ("noise", &self.connections_noise),
            ("bad_frame", &self.frames_bad),
            ("slow_reader", &self.readers_slow),
        ];
        page.write_labelled_counter(
            "connections_dropped_total",
            "Connections that the node rejected or dropped, by reason.",
            "reason",
            reasons,
        );
        let codes = Code::ALL.iter().map(|code| code.as_str()).zip(&self.refusals);
        page.write_labelled_counter("refusals_total", "Requests rejected, by code.", "code", codes);
        let directions =
            [("out", &self.peer_messages_dropped), ("in", &self.peer_messages_refused)];
        let help = "Messages dropped because a queue was full or a link was down.";
        page.write_labelled_counter("peer_messages_dropped_total", help, "direction", directions);
        let jobs =
            Status::ALL.iter().zip(&self.jobs).map(|(it, count)| (it.as_str(), count.value()));
        page.write_labelled_gauge("jobs", "Jobs known to this node, by status.", "status", jobs);
        page.write_u64_gauge(
            "level_max",
            "The highest level that this binary supports.",
            Level::NEWEST.0.into(),
        );
        page.write_histogram("raftq_turn", "Raft loop iterations", &self.turns, scrape);
        page.write_histogram("raftq_sync", "Batches written and synced", &self.syncs, scrape);
        page.text
    }
}

fn count_as_u64(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}
