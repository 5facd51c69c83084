//! Keeps a second process from taking the name of a live command worker.
//!
//! A worker's process secret is stored in its data directory. A registration with another secret
//! therefore comes from a rival, or from a successor that cannot prove that the holder has ended.
//! The leader delays both. A dead holder is soon declared lost, and its successor registers. If the
//! holder stays in contact instead, the rival is rejected.

use std::collections::BTreeMap;

use crate::jobs::command::Registration;
use crate::jobs::job::Serves;
use crate::jobs::lease::ProcessId;
use crate::replica::core::Replica;
use crate::replica::leader::worker_liveness::LOST_TICKS;
use crate::types::{Incarnation, Level, Ticks, WorkerId};
use crate::wire::message::{Code, Refusal};

/// Maximum number of remembered claims. A forgotten claim only waits longer for its rejection.
const CLAIMS_MAX: usize = 1024;

const RETRY_AFTER_MS: u64 = 250;

/// When each delayed registration first reached this leader.
#[derive(Debug, Default)]
pub(in crate::replica) struct NameClaims(BTreeMap<(WorkerId, Incarnation), Ticks>);

impl NameClaims {
    fn since(&mut self, new: &Registration, now: Ticks) -> Ticks {
        if self.0.len() >= CLAIMS_MAX {
            self.0.clear();
        }
        *self.0.entry((new.worker.clone(), new.incarnation)).or_insert(now)
    }
}

impl<W> Replica<W> {
    /// Returns the rejection of a registration that would displace another process.
    pub(in crate::replica) fn protect_name(
        &mut self,
        new: &Registration,
        process: Option<ProcessId>,
    ) -> Option<Refusal> {
        let (name, now) = (&new.worker, self.lease_clock());
        let holder = self.machine.worker(name)?;
        // Only a live worker has a process.
        let is_rival = self.machine.leases().process_of(name).is_some_and(|it| Some(it) != process)
            && (holder.serves == Serves::Commands || new.serves == Serves::Commands)
            && !name.is_built_in()
            && new.gave_up != Some(holder.incarnation)
            && self.machine.is_succeeded_by(new)
            && self.machine.level() >= Level::PLACEMENT;
        let leader = self.leader.as_mut().filter(|_| is_rival)?;
        let since = leader.name_claims.since(new, now);
        // A dead holder's last heartbeats may still have been on their way.
        let heard_at = leader.liveness.heard_at(name);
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
