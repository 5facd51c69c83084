//! One simulated node: its replica, disk, clock and active faults.

use std::collections::BTreeMap;

use fastrand::Rng;

use crate::raft::effects::Persist;
use crate::replica::core::Replica;
use crate::replica::input::Input;
use crate::replica::view::View;
use crate::sim::cluster::disk::SimDisk;
use crate::sim::cluster::network::Expiring;
use crate::sim::cluster::new_disks::OldDisk;
use crate::sim::cluster::storage::Store;
use crate::sim::event::Requester;
use crate::sim::settings::Settings;
use crate::storage::healing::ASIDE;
use crate::storage::log::segment_name;
use crate::types::{DirId, Level, Millis, NodeId, TICK_MS, Ticks};
use crate::wire::peer::condition::Condition;

/// Maximum queued inputs. Peer messages beyond this limit are dropped, as in a real node's inbox.
const WAITING_MAX: usize = 512;

/// Polling interval for a paused node.
const SLEEP_MS: u64 = 50;

/// The size of an atomic write, and of a misdirected write.
const SECTOR_BYTES: u64 = 512;

#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct PendingDamage {
    /// Selects the location of the damage.
    pub(in crate::sim) seed: u64,
    /// Delay from detection until the operator heals the node. With `None`, the operator waits for
    /// the end of the round.
    pub(in crate::sim) heal_after_ms: Option<u64>,
}

pub(in crate::sim) struct Node {
    /// The machine number, which identifies the node in the simulator.
    pub(in crate::sim) id: NodeId,
    /// The node id in the cluster. Equal to `id` for an initial member.
    pub(in crate::sim) name: NodeId,
    /// Whether the node joined after bootstrap.
    pub(in crate::sim) has_joined: bool,
    /// Maps each machine that accepted this node's handshake to the machine's `life` at that time.
    /// Only worlds with membership changes use this field.
    pub(super) links: BTreeMap<NodeId, u64>,
    pub(in crate::sim) disk: SimDisk,
    pub(in crate::sim) rng: Rng,
    pub(in crate::sim) replica: Option<Replica<Requester>>,
    pub(in crate::sim) store: Option<Store>,
    pub(in crate::sim) settings: Settings,
    /// Replaces that limit of the settings, from the next start on.
    pub(in crate::sim) inflight_bytes_max: Option<usize>,
    pub(in crate::sim) dir: DirId,
    /// The highest level that the node's binary supports.
    pub(super) level_max: Level,
    /// Its published view.
    pub(in crate::sim) view: Option<View>,
    /// Counts the node's starts. Events from earlier runs of the process are ignored.
    pub(in crate::sim) life: u64,
    pub(in crate::sim) started: u64,
    pub(in crate::sim) paused_until: u64,
    pub(in crate::sim) wall_ahead_ms: i64,
    /// Inputs that are not processed yet.
    pub(in crate::sim) waiting: Vec<Input<Requester>>,
    /// The latest report of each peer that the replica has not seen yet.
    pub(in crate::sim) conditions: BTreeMap<NodeId, (DirId, Condition)>,
    pub(in crate::sim) starved: Expiring<u64>,
    /// Syncs take up to this long.
    pub(in crate::sim) slow: Expiring<u64>,
    /// Syncs take at least this long.
    pub(in crate::sim) throttled: Expiring<u64>,
    pub(in crate::sim) hung_until: u64,
    pub(in crate::sim) full_until: u64,
    /// Whether the node's disk was damaged and the node has not healed yet.
    pub(in crate::sim) is_damaged: bool,
    /// Why the node can no longer start.
    pub(in crate::sim) down_reason: Option<String>,
    /// The damage found at startup. This field is set until the operator heals the node.
    pub(in crate::sim) damage: Option<String>,
    /// How long the node waits for the operator. `None` waits for the end of the round.
    pub(in crate::sim) heal_after_ms: Option<u64>,
    /// Its next start heals.
    pub(in crate::sim) heals_on_start: bool,
    /// The batch that was in flight when the node last stopped. It may or may not be on disk.
    pub(in crate::sim) in_flight_batch: Option<Persist>,
    /// The position of the last log record.
    pub(in crate::sim) last_record: (u64, u64),
    /// The disk call at which the power fails during the next start.
    pub(in crate::sim) cut_at_start: Option<u64>,
    /// The previous disk, while the node is using a new one.
    pub(in crate::sim) old_disk: Option<OldDisk>,
    /// Damage to apply before the next start.
    pub(in crate::sim) pending_damage: Option<PendingDamage>,
    /// The scheduled start time. Start events for any other time are stale.
    pub(in crate::sim) starts_at: u64,
    /// The node's id, term, commit index, last index and applied index at the last check.
    pub(in crate::sim) state: [u64; 5],
}

impl Node {
    pub(in crate::sim) fn new(id: NodeId, mut rng: Rng) -> Self {
        // One clock per world may be an hour off in either direction.
        let wall_ahead_ms = if id == NodeId(1) { rng.i64(-1..=1) * 3_600_000 } else { 0 };
        Self {
            id,
            name: id,
            has_joined: false,
            links: BTreeMap::new(),
            disk: SimDisk::default(),
            settings: Settings::random(id, &mut rng),
            rng,
            inflight_bytes_max: None,
            replica: None,
            store: None,
            dir: DirId::default(),
            level_max: Level::NEWEST,
            view: None,
            life: 0,
            started: 0,
            paused_until: 0,
            wall_ahead_ms,
            waiting: Vec::new(),
            conditions: BTreeMap::new(),
            starved: Expiring::default(),
            throttled: Expiring::default(),
            slow: Expiring::default(),
            hung_until: 0,
            full_until: 0,
            is_damaged: false,
            down_reason: None,
            damage: None,
            heal_after_ms: None,
            heals_on_start: false,
            in_flight_batch: None,
            last_record: (0, 0),
            cut_at_start: None,
            old_disk: None,
            pending_damage: None,
            starts_at: 0,
            state: [0; 5],
        }
    }

    pub(in crate::sim) fn uptime_ticks(&self, now: u64) -> Ticks {
        Ticks((now - self.started) / TICK_MS)
    }

    pub(super) fn wall_time(&self, now: u64) -> Millis {
        Millis(now.saturating_add_signed(self.wall_ahead_ms))
    }

    /// Returns the time until its next tick.
    pub(in crate::sim) fn ms_until_next_tick(&self, now: u64) -> u64 {
        let every = self.starved.value_at(now).unwrap_or(self.settings.tick_ms);
        every.max(self.paused_until.saturating_sub(now).min(SLEEP_MS))
    }

    /// Records that the node has healed, so its disk may be damaged again.
    pub(in crate::sim) fn mark_healed_and_maybe_delete_set_aside(&mut self) {
        self.is_damaged = false;
        // An operator may or may not delete the files that were set aside.
        if self.rng.bool() {
            for (name, _) in self.disk.files() {
                if name.starts_with(ASIDE) {
                    self.disk.lose(&name);
                }
            }
        }
    }

    /// Picks the duration of a sync.
    pub(in crate::sim) fn random_sync_ms(&mut self, now: u64) -> u64 {
        let max = self.slow.value_at(now).unwrap_or(self.settings.sync_ms_max);
        let done = now + self.throttled.value_at(now).unwrap_or(0) + self.rng.u64(1..=max.max(1));
        done.max(self.hung_until) - now
    }

    /// Queues an input. Messages and requests are dropped if the queue is full.
    pub(super) fn enqueue_input(&mut self, input: Input<Requester>) {
        let droppable = matches!(input, Input::Peer { .. } | Input::Request { .. });
        if !droppable || self.waiting.len() < WAITING_MAX {
            self.waiting.push(input);
        }
    }

    /// Decides whether an input waits for the next tick.
    pub(super) fn should_defer_input(&mut self, now: u64) -> bool {
        let percent = self.settings.batched_percent;
        self.starved.value_at(now).is_some() || percent > 0 && self.rng.u32(0..100) < percent
    }

    /// Damages durable data. The last log record is spared, because damage there could look like a
    /// torn write. Returns a description, or `None` if there was nothing to damage.
    pub(in crate::sim) fn corrupt_disk(&mut self, seed: u64) -> Option<String> {
        let mut rng = Rng::with_seed(seed);
        let (segment, end) = self.last_record;
        let newest = segment_name(segment);
        // Rarely damage the identity file, because a node cannot recover from such damage.
        let spares_identity = rng.u32(0..4) > 0;
        let mut targets: Vec<(String, u64)> = Vec::new();
        for (name, bytes) in self.disk.files() {
            let bytes = bytes as u64;
            let reach = match name.as_str() {
                "identity" if !spares_identity => bytes,
                log if log.starts_with("log-") && log < newest.as_str() => bytes,
                log if log.starts_with("log-") && log == newest.as_str() => end.min(bytes),
                snapshot if snapshot.starts_with("snap-") => bytes,
                _ => 0,
            };
            if reach > 0 {
                targets.push((name, reach));
            }
        }
        if targets.is_empty() {
            return None;
        }
        let (name, reach) = targets.swap_remove(rng.usize(0..targets.len()));
        let whole_sectors = reach / SECTOR_BYTES;
        let is_newest = name == newest;
        let byte = |at: u64| usize::try_from(at).unwrap_or_default();
        let done = match rng.u32(0..8) {
            0 if !is_newest && name != "identity" => {
                self.disk.lose(&name);
                format!("{name} is gone")
            }
            1 if !is_newest => {
                let bytes = rng.u64(0..reach);
                self.disk.rot(&name, |content| content.truncate(byte(bytes)));
                format!("{name} is cut to {bytes} bytes")
            }
            2 | 3 if whole_sectors > 0 => {
                let sector = rng.u64(0..whole_sectors) * SECTOR_BYTES;
                let from = rng.bool().then(|| rng.u64(0..whole_sectors) * SECTOR_BYTES);
                self.disk.rot(&name, |content| {
                    let other = match from {
                        Some(from) => content
                            .get(byte(from)..byte(from + SECTOR_BYTES))
                            .map(<[u8]>::to_vec)
                            .unwrap_or_default(),
                        None => vec![0; byte(SECTOR_BYTES)],
                    };
                    if let Some(place) = content.get_mut(byte(sector)..byte(sector) + other.len()) {
                        place.copy_from_slice(&other);
                    }
                });
                match from {
                    Some(from) => {
                        format!("{name}: the sector at {from} was written over that at {sector}")
                    }
                    None => format!("{name}: the sector at {sector} is zeroes"),
                }
            }
            _ => {
                let at = rng.u64(0..reach);
                let bit = rng.u32(0..8);
                self.disk.rot(&name, |content| {
                    if let Some(place) = content.get_mut(byte(at)) {
                        *place ^= 1 << bit;
                    }
                });
                format!("{name}: bit {bit} of byte {at} is flipped")
            }
        };
        Some(done)
    }
}
