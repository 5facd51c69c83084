//! Keeps a second process from taking the name of a live command worker.
//!
//! A worker's process secret is stored in its data directory. A registration with another secret
//! therefore comes from a rival, or from a successor that cannot prove that the holder has ended.
//! The leader delays both. A dead holder is soon declared lost, and its successor registers. If the
//! holder stays in contact instead, the rival is rejected. A lost holder may still be running
//! leased attempts, so it gets a little longer to return.

use std::collections::BTreeMap;

use crate::jobs::command::Registration;
use crate::jobs::job::Serves;
use crate::jobs::lease::ProcessId;
use crate::queue::index::workers::WorkerState;
use crate::replica::core::Replica;
use crate::replica::leader::worker_liveness::LOST_TICKS;
use crate::types::{Incarnation, TICK_MS, Ticks, WorkerId};
use crate::wire::message::{Code, Refusal};

/// Maximum number of remembered claims. A forgotten claim only waits longer for its rejection.
const CLAIMS_MAX: usize = 1024;

const RETRY_AFTER_MS: u64 = 250;

/// How long a newcomer waits for a lost holder that has detached attempts. Waiting for their leases
/// would keep a rebooted host idle for up to a day.
const RETURN_TICKS: u64 = 10_000 / TICK_MS;

/// When each delayed registration first reached this leader.
#[derive(Debug, Default)]
pub(in crate::replica) struct NameClaims(BTreeMap<(WorkerId, Incarnation), Ticks>);

impl NameClaims {
    fn get_or_set_first_seen(&mut self, new: &Registration, now: Ticks) -> Ticks {
        if self.0.len() >= CLAIMS_MAX {
            self.0.clear();
        }
        *self.0.entry((new.worker.clone(), new.incarnation)).or_insert_with(|| {
            log::info!("a new worker named {} waits: the previous one may be running", new.worker);
            now
        })
    }
}

impl<W> Replica<W> {
    /// Returns the rejection of a registration that would displace another process.
    pub(in crate::replica) fn name_conflict_rejection(
        &mut self,
        new: &Registration,
        process: Option<ProcessId>,
    ) -> Option<Refusal> {
        let (name, now) = (&new.worker, self.lease_clock_now());
        let holder = self.machine.worker(name)?;
        let leases = self.machine.leases();
        let has_detached = |process| leases.jobs_detached_from(name, process).next().is_some();
        let is_lost = holder.state == WorkerState::Lost;
        let is_held_by_another = match is_lost {
            true => has_detached(None) && process.is_none_or(|it| !has_detached(Some(it))),
            false => leases.process_of(name).is_some_and(|it| Some(it) != process),
        };
        let is_rival = is_held_by_another
            && (holder.serves == Serves::Commands || new.serves == Serves::Commands)
            && !name.is_built_in()
            && new.gave_up != Some(holder.incarnation)
            && self.machine.is_succeeded_by(new);
        let leader = self.leader.as_mut().filter(|_| is_rival)?;
        let since = leader.name_claims.get_or_set_first_seen(new, now);
        if is_lost && now.0 >= since.0 + RETURN_TICKS {
            return None;
        }
        // A dead holder's last heartbeats may still have been on their way.
        let heard_at = leader.liveness.last_heartbeat_at(name).filter(|_| !is_lost);
        Some(if heard_at.is_some_and(|at| at.0 >= since.0 + LOST_TICKS) {
            let text = format!(
                "another worker named {name} is running: give this one its own --name, or stop \
                 the other first"
            );
            Refusal::new(Code::AlreadyExists, text)
        } else {
            let text = format!("another worker named {name} may be running; retry in a moment");
            Refusal::exhausted(text, RETRY_AFTER_MS)
        })
    }
}
