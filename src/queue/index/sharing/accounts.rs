//! The accounts in which workers run commands, and the owners' accounts that they cannot confirm.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::jobs::job::owners::CommandAccount;
use crate::queue::digest::{Fold, Sum};
use crate::queue::index::workers::Worker;
use crate::types::{GroupName, Incarnation, Millis, WorkerId};

/// After a failed check, the worker gets none of the owner's jobs for this long.
pub(in crate::queue) const AVOID_MS: u64 = 5000;

/// The least time for which other workers are preferred after a failed check.
const DOUBT_MS_MIN: u64 = 60_000;

/// At this interval, a failed check is forgotten unless a job may depend on it.
const KEEP_MS: u64 = 300_000;

/// A job that its worker has not returned within this time is taken to have started.
pub(in crate::queue) const RETURN_MS: u64 = 2000;

/// Maximum number of failed checks, over all owners and workers.
const FAILED_CHECKS_MAX: usize = 1 << 16;

/// The size of one account or check for the purposes of the resident limit.
const RECORD_BYTES: u64 = 384;

/// The last time that a worker could not confirm an owner's account or membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::queue) struct FailedCheck {
    pub(in crate::queue) owner: GroupName,
    pub(in crate::queue) worker: WorkerId,
    pub(in crate::queue) incarnation: Incarnation,
    pub(in crate::queue) checked_ms: Millis,
    /// The first of the checks that have failed in a row.
    pub(in crate::queue) first_checked_ms: Millis,
    /// When the check stops being recent or doubtful, or is next considered for removal.
    pub(in crate::queue) timer_ms: Millis,
    /// The jobs from this sequence number on were submitted after the check.
    pub(in crate::queue) next_sequence: u64,
    /// For how long every check has found it missing. `None` after a lookup error.
    pub(in crate::queue) missing_ms: Option<u64>,
    /// Set for [`AVOID_MS`].
    pub(in crate::queue) is_recent: bool,
    /// When the worker next got a job of the owner.
    pub(in crate::queue) assigned_ms: Option<Millis>,
}

impl FailedCheck {
    /// Returns whether the worker has neither restarted nor started a job of the owner since.
    pub(in crate::queue) fn applies_to(&self, worker: &Worker, now: Millis) -> bool {
        self.incarnation == worker.incarnation
            && self.assigned_ms.is_none_or(|at| now.since(at) <= RETURN_MS)
    }

    /// Returns until when other workers are preferred, and a large job reserves only those.
    ///
    /// The time grows with the length of the failure. A reservation therefore outlasts the jobs in
    /// its way in the end, and a repaired worker is still tried again.
    pub(in crate::queue) fn doubtful_until_ms(&self) -> Millis {
        let doubt_ms = self.checked_ms.since(self.first_checked_ms).max(DOUBT_MS_MIN);
        Millis(self.checked_ms.0.saturating_add(doubt_ms))
    }

    fn timer(&self) -> (Millis, GroupName, WorkerId) {
        (self.timer_ms, self.owner.clone(), self.worker.clone())
    }

    fn digest_hash(&self) -> u128 {
        let optional = |value: Option<u64>| value.map_or(0, |it| it.saturating_add(1));
        Fold::new(b'V')
            .bytes(self.owner.as_str().as_bytes())
            .bytes(self.worker.as_str().as_bytes())
            .u64(self.incarnation.0)
            .millis(self.checked_ms)
            .millis(self.first_checked_ms)
            .millis(self.timer_ms)
            .u64(self.next_sequence)
            .u64(optional(self.missing_ms))
            .u8(self.is_recent.into())
            .u64(optional(self.assigned_ms.map(|at| at.0)))
            .finish()
    }
}

fn account_hash(worker: &WorkerId, account: &CommandAccount) -> u128 {
    Fold::new(b'U')
        .bytes(worker.as_str().as_bytes())
        .bytes(account.run_as.as_bytes())
        .u8(account.run_as_owner.is_some().into())
        .bytes(account.run_as_owner.as_deref().unwrap_or_default().as_bytes())
        .finish()
}

/// One owner's failed checks.
pub(in crate::queue) type FailedChecks = OrdMap<WorkerId, Arc<FailedCheck>>;

/// What workers have said about accounts, from [`crate::types::Level::SHARING`] on.
///
/// - `declared` has only live command workers.
/// - `failed` has no empty entry, and `timers` has one entry for each check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Accounts {
    declared: OrdMap<WorkerId, Arc<CommandAccount>>,
    failed: OrdMap<GroupName, FailedChecks>,
    timers: OrdMap<(Millis, GroupName, WorkerId), ()>,
    sum: Sum,
}

impl Accounts {
    pub(in crate::queue) fn declared(&self) -> &OrdMap<WorkerId, Arc<CommandAccount>> {
        &self.declared
    }

    pub(in crate::queue) fn declare(&mut self, worker: &WorkerId, new: Option<CommandAccount>) {
        if let Some(former) = self.declared.remove(worker) {
            self.sum.take(account_hash(worker, &former));
        }
        if let Some(new) = new {
            self.sum.add(account_hash(worker, &new));
            self.declared.insert(worker.clone(), Arc::new(new));
        }
    }

    #[inline]
    pub(in crate::queue) fn has_failed_checks(&self) -> bool {
        !self.timers.is_empty()
    }

    pub(in crate::queue) fn failed_checks_of(&self, owner: &GroupName) -> Option<&FailedChecks> {
        self.failed.get(owner)
    }

    /// Iterates by owner and worker.
    pub(in crate::queue) fn failed_checks(&self) -> impl Iterator<Item = &FailedCheck> {
        self.failed.values().flat_map(OrdMap::values).map(|check| &**check)
    }

    /// Adds or replaces a check. If there is no room, drops the one whose timer is last.
    pub(in crate::queue) fn put_check(&mut self, check: FailedCheck) {
        self.remove_check(&check.owner, &check.worker);
        if self.timers.len() >= FAILED_CHECKS_MAX
            && let Some(((_, owner, worker), ())) = self.timers.get_max().cloned()
        {
            self.remove_check(&owner, &worker);
        }
        self.sum.add(check.digest_hash());
        self.timers.insert(check.timer(), ());
        let checks = self.failed.entry(check.owner.clone()).or_default();
        checks.insert(check.worker.clone(), Arc::new(check));
    }

    fn remove_check(&mut self, owner: &GroupName, worker: &WorkerId) -> Option<Arc<FailedCheck>> {
        let checks = self.failed.get_mut(owner)?;
        let check = checks.remove(worker)?;
        if checks.is_empty() {
            self.failed.remove(owner);
        }
        self.sum.take(check.digest_hash());
        self.timers.remove(&check.timer());
        Some(check)
    }

    pub(in crate::queue) fn forget_checks_of(&mut self, owner: &GroupName) {
        for worker in self.failed.get(owner).cloned().iter().flat_map(OrdMap::keys) {
            self.remove_check(owner, worker);
        }
    }

    #[inline]
    pub(in crate::queue) fn next_timer_ms(&self) -> Option<Millis> {
        if self.has_failed_checks() { self.timers.get_min().map(|(it, ())| it.0) } else { None }
    }

    /// Ages or removes the first check if its timer is due, and returns whether it was.
    pub(in crate::queue) fn fire_timer(
        &mut self,
        now: Millis,
        is_needed: impl Fn(&FailedCheck) -> bool,
    ) -> bool {
        let due = self.timers.get_min().filter(|((at, ..), ())| *at <= now).cloned();
        let Some(((_, owner, worker), ())) = due else { return false };
        let check = self.remove_check(&owner, &worker);
        if let Some(check) = check.filter(|it| it.is_recent || is_needed(it)) {
            let kept_until_ms = Millis(now.0.saturating_add(KEEP_MS));
            let timer_ms = if check.is_recent { check.doubtful_until_ms() } else { kept_until_ms };
            let check = Arc::unwrap_or_clone(check);
            self.put_check(FailedCheck { is_recent: false, timer_ms, ..check });
        }
        true
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        (self.declared.len() + self.timers.len()) as u64 * RECORD_BYTES
    }

    /// Returns the contribution to the digest.
    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        self.sum.value()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_checks_are_bounded_and_expire() {
        let mut accounts = Accounts::default();
        for number in 0..=FAILED_CHECKS_MAX {
            accounts.put_check(FailedCheck {
                owner: GroupName::new(&format!("u{}", number % 256)).unwrap(),
                worker: WorkerId::new(&format!("w{}", number / 256)).unwrap(),
                incarnation: Incarnation(1),
                checked_ms: Millis(0),
                first_checked_ms: Millis(0),
                timer_ms: Millis(KEEP_MS),
                next_sequence: 1,
                missing_ms: None,
                is_recent: false,
                assigned_ms: None,
            });
        }
        assert_eq!(accounts.failed_checks().count(), FAILED_CHECKS_MAX);
        assert!(!accounts.fire_timer(Millis(KEEP_MS - 1), |_| false));
        while accounts.fire_timer(Millis(KEEP_MS), |_| false) {}
        assert_eq!(accounts, Accounts::default());
    }
}
