//! The state of a job that the rules about order and timeouts need, from
//! [`crate::types::Level::ORDERING`] on.

use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::queue::digest::Fold;
use crate::queue::resident::Job;
use crate::types::Millis;

/// When a job may start, and by when its attempt must end. Most jobs have none of these.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Constraints {
    /// A stopping attempt blocks this pending job. The job checks again at this time.
    pub blocked_until_ms: Option<Millis>,
    /// The leader fails this running attempt after this time, plus `extension_ms`.
    pub deadline_ms: Option<Millis>,
    /// The time that the running attempt has added to its timeout.
    pub extension_ms: u64,
    /// The last retry asked to start regardless of prerequisites and batch members.
    pub ignores_after: bool,
    /// This callback keeps counting its members although it was released.
    pub counts_members: bool,
    /// This retried callback waits until its failed members have been retried too.
    pub awaits_retries: bool,
    /// A failed or cancelled member of this callback was purged, so it can never complete.
    pub has_lost_member: bool,
}

impl Constraints {
    pub(in crate::queue) fn fold(&self, fold: &mut Fold) {
        let Self {
            blocked_until_ms,
            deadline_ms,
            extension_ms,
            ignores_after,
            counts_members,
            awaits_retries,
            has_lost_member,
        } = *self;
        let time = |at: Option<Millis>| at.map_or(0, |at| at.0.saturating_add(1));
        fold.u8(b'c').u64(time(blocked_until_ms)).u64(time(deadline_ms)).u64(extension_ms);
        for flag in [ignores_after, counts_members, awaits_retries, has_lost_member] {
            fold.u8(u8::from(flag));
        }
    }
}

impl Job {
    pub(crate) fn constraints(&self) -> Constraints {
        self.extra.as_ref().and_then(|it| it.constraints.as_deref().copied()).unwrap_or_default()
    }

    pub(in crate::queue) fn with_constraints(&mut self, change: impl FnOnce(&mut Constraints)) {
        let before = self.constraints();
        let mut after = before;
        change(&mut after);
        if after != before {
            let kept = (after != Constraints::default()).then(|| Box::new(after));
            self.with_extra(|extra| extra.constraints = kept);
        }
    }

    /// Drops the constraints that do not apply to the job's status.
    pub(in crate::queue) fn drop_stale_constraints(&mut self) {
        let status = self.status;
        self.with_constraints(|it| {
            if status != Status::Pending {
                (it.blocked_until_ms, it.awaits_retries) = (None, false);
            }
            if status != Status::Running {
                (it.deadline_ms, it.extension_ms) = (None, 0);
            }
        });
    }

    /// Returns the time after which the leader fails the running attempt.
    pub(in crate::queue) fn deadline_ms(&self) -> Option<Millis> {
        let constraints = self.extra.as_ref()?.constraints.as_deref()?;
        let deadline = constraints.deadline_ms.filter(|_| self.status == Status::Running)?;
        Some(Millis(deadline.0.saturating_add(constraints.extension_ms)))
    }
}
