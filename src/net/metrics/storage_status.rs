//! What a node reports about its stored data, in the status and the metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::collections::CollectExt;
use crate::net::metrics::Number;
use crate::net::metrics::prometheus::MetricsWriter;
use crate::types::{NodeId, TICK_MS, Ticks};

/// How long a peer's damage report is valid. The peer resends the report three times in this
/// period.
pub(in crate::net) const REPORT_LIFETIME: Duration = Duration::from_secs(9);

#[derive(Debug, Default)]
pub struct StorageStatus {
    /// The index of the newest snapshot, whether or not it was written to a file.
    pub(crate) memory_snapshot_index: Number,
    /// Set to 1 while this node has unrepaired damage.
    pub(crate) is_damaged: Number,
    /// 1 while completed jobs would be purged unless the node gains disk space.
    pub(crate) needs_space: Number,
    pub(crate) files_damaged: Number,
    pub(crate) files_repaired: Number,
    pub(crate) payloads_fetched: Number,
    pub(crate) scrubbed_bytes: Number,
    pub(crate) scrubs: Number,
    /// When each damaged member last reported.
    peers: Mutex<BTreeMap<NodeId, Ticks>>,
}

impl StorageStatus {
    fn lock_damage_reports(&self) -> MutexGuard<'_, BTreeMap<NodeId, Ticks>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::net) fn record_peer_report(&self, peer: NodeId, is_damaged: bool, now: Ticks) {
        match is_damaged {
            true => self.lock_damage_reports().insert(peer, now),
            false => self.lock_damage_reports().remove(&peer),
        };
    }

    /// Returns the peers whose damage reports are still valid, and removes the others.
    pub(crate) fn prune_and_list_damaged_peers(&self, now: Ticks) -> BTreeSet<NodeId> {
        let age = |at: Ticks| Duration::from_millis(now.0.saturating_sub(at.0) * TICK_MS);
        let mut peers = self.lock_damage_reports();
        peers.retain(|_, at| age(*at) < REPORT_LIFETIME);
        peers.keys().copied().collect_set()
    }

    pub(in crate::net) fn render(&self, page: &mut MetricsWriter) {
        page.write_u64_gauge(
            "memory_snapshot_index",
            "Index of the newest snapshot in memory. Its file may be written later.",
            self.memory_snapshot_index.value(),
        );
        let help = "1 if this node has damaged data that is not repaired yet, otherwise 0.";
        page.write_u64_gauge("storage_damaged", help, self.is_damaged.value());
        for (name, help, number) in [
            ("damaged_files_total", "Damaged files found while running.", &self.files_damaged),
            ("repaired_files_total", "Damaged files replaced.", &self.files_repaired),
            ("fetched_payloads_total", "Payloads fetched for repair.", &self.payloads_fetched),
            ("scrubbed_bytes_total", "Bytes verified in the background.", &self.scrubbed_bytes),
            ("scrubs_total", "Complete verifications of the stored data.", &self.scrubs),
        ] {
            page.counter(name, help, number);
        }
    }
}
