//! The constraints of one job: state that decides when it may start, and when it must end.
//!
//! Constraints exist from [`crate::types::Level::ORDERING`] on.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use crate::jobs::job::Status;
use crate::jobs::next_step::NextStep;
use crate::jobs::resources::Size;
use crate::queue::digest::Fold;
use crate::queue::job::Job;
use crate::types::{JobId, Level, Millis};

/// Constraints on when a job may start and when its attempt must end. Most jobs have none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Constraints {
    /// Set while a stopping attempt blocks this pending job. The block is checked again at this
    /// time.
    pub blocked_until_ms: Option<Millis>,
    /// The leader fails this running attempt after this time, plus `extension_ms`.
    pub deadline_ms: Option<Millis>,
    /// How much the running attempt has extended its timeout.
    pub extension_ms: u64,
    /// Set if the last retry asked to ignore prerequisites and batch members.
    pub ignores_after: bool,
    /// Set if this callback still tracks its batch's counts after being released.
    pub counts_members: bool,
    /// Set while this retried callback waits for its failed members to be retried too.
    pub awaits_retries: bool,
    /// Set if a failed or cancelled member of the batch was purged. That member can never complete.
    pub has_lost_member: bool,
    /// Marks the retry of this pending job, as a position in finish order. A prerequisite that
    /// failed before that position does not fail the job again.
    pub retried_at: Option<u64>,
    /// Set once `run-now` has skipped the start time, so that a manual retry does not wait for it.
    pub skips_start_time: bool,
    /// Set on an unfinished job that released its unique key when it started.
    pub has_released_key: bool,
    /// Set while this pending job waits for the job that released the same unique key.
    pub awaits_key: bool,
    /// How many retries since the last manual retry had a requested delay. They do not lengthen the
    /// backoff.
    pub timed_retries: u32,
    /// What the running attempt wants to happen if it fails.
    pub next_step: NextStep,
    /// The job that the running attempt is waiting for.
    pub awaits_job: Option<JobId>,
    /// Images below level 8 lack this field, so it is omitted if unset. A record is an array, which
    /// can omit only its last fields.
    #[serde(default, skip_serializing_if = "LineFlags::is_empty")]
    pub(crate) line: LineFlags,
    /// Set on a suspect that has been excused for a worker's death.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) had_unclear_death: bool,
    /// Set once the job has had a child. Children with lower sequence numbers precede its last
    /// restart. Images store this beside the constraints.
    #[serde(skip)]
    pub(crate) children_from: Option<NonZeroU64>,
    /// Images store this beside the constraints.
    #[serde(skip)]
    pub(crate) family: FamilyFlags,
}

/// What a finished parent or child remembers, from [`Level::CALLS`] on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FamilyFlags {
    /// The job has failed or was cancelled, and its retry would need its children.
    pub(crate) keeps_children: bool,
    /// The job is an element of a child that was purged.
    pub(crate) has_lost_call: bool,
}

/// What decides an unfinished job's ready line, apart from its options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredLineFlags", into = "StoredLineFlags")]
pub(crate) struct LineFlags {
    /// The job may be crashing its workers.
    pub(crate) is_suspect: bool,
    /// The job is sized, and shares its line with jobs of other sizes. Jobs that have been waiting
    /// since before [`Level::PLACEMENT`] stay in their lines, so raising the level moves no job.
    pub(crate) is_shared: bool,
    /// The pending job is in no line until its array's limit has a place for it. From level 11 on.
    pub(crate) awaits_array_place: bool,
}

impl LineFlags {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredLineFlags {
    /// The only form at level 8.
    Suspect(bool),
    Both(bool, bool),
    WithArrayPlace(bool, bool, bool),
}

impl From<StoredLineFlags> for LineFlags {
    fn from(stored: StoredLineFlags) -> Self {
        match stored {
            StoredLineFlags::Suspect(is_suspect) => Self { is_suspect, ..Self::default() },
            StoredLineFlags::Both(is_suspect, is_shared) => {
                Self { is_suspect, is_shared, ..Self::default() }
            }
            StoredLineFlags::WithArrayPlace(is_suspect, is_shared, awaits_array_place) => {
                Self { is_suspect, is_shared, awaits_array_place }
            }
        }
    }
}

impl From<LineFlags> for StoredLineFlags {
    fn from(LineFlags { is_suspect, is_shared, awaits_array_place }: LineFlags) -> Self {
        if awaits_array_place {
            Self::WithArrayPlace(is_suspect, is_shared, true)
        } else if is_shared {
            Self::Both(is_suspect, is_shared)
        } else {
            Self::Suspect(is_suspect)
        }
    }
}

impl Constraints {
    pub(in crate::queue) fn add_to_digest(&self, fold: &mut Fold) {
        let Self {
            blocked_until_ms,
            deadline_ms,
            extension_ms,
            ignores_after,
            counts_members,
            awaits_retries,
            has_lost_member,
            retried_at,
            skips_start_time,
            has_released_key,
            awaits_key,
            timed_retries,
            next_step,
            awaits_job,
            line: LineFlags { is_suspect, is_shared, awaits_array_place },
            had_unclear_death,
            children_from,
            family: FamilyFlags { keeps_children, has_lost_call },
        } = *self;
        let time = |at: Option<Millis>| at.map_or(0, |at| at.0.saturating_add(1));
        fold.u8(b'c').u64(time(blocked_until_ms)).u64(time(deadline_ms)).u64(extension_ms);
        fold.u64(retried_at.map_or(0, |order| order.saturating_add(1)));
        for flag in [ignores_after, counts_members, awaits_retries, has_lost_member] {
            fold.u8(u8::from(flag));
        }
        for flag in [skips_start_time, has_released_key, awaits_key, awaits_job.is_some()] {
            fold.u8(u8::from(flag));
        }
        fold.u64(u64::from(timed_retries)).id(&awaits_job.unwrap_or_default().0);
        match next_step {
            NextStep::Usual => fold.u8(0),
            NextStep::Final => fold.u8(1),
            NextStep::RetryAfter(ms) => fold.u8(2).u64(ms),
            NextStep::HoldGroup(ms) => fold.u8(3).u64(ms),
            NextStep::Interrupted => fold.u8(4),
            NextStep::Unstarted => fold.u8(5),
            NextStep::CountedRetryAfter(ms) => fold.u8(6).u64(ms),
            NextStep::CountedHoldGroup(ms) => fold.u8(7).u64(ms),
            NextStep::AccountMissing => fold.u8(8),
            NextStep::AccountLookupFailed => fold.u8(9),
            NextStep::StepFailed => fold.u8(10),
        };
        if is_suspect {
            fold.u8(b's').u8(u8::from(had_unclear_death));
        }
        if is_shared {
            fold.u8(b'l');
        }
        if awaits_array_place {
            fold.u8(b'A');
        }
        if let Some(sequence) = children_from {
            fold.u8(b'C').u64(sequence.get());
        }
        if keeps_children || has_lost_call {
            fold.u8(b'F').u8(keeps_children.into()).u8(has_lost_call.into());
        }
    }
}

impl Job {
    pub(crate) fn constraints(&self) -> Constraints {
        self.extra.as_ref().and_then(|it| it.constraints.as_deref().copied()).unwrap_or_default()
    }

    pub(in crate::queue) fn modify_constraints(&mut self, change: impl FnOnce(&mut Constraints)) {
        let before = self.constraints();
        let mut after = before;
        change(&mut after);
        if after != before {
            let kept = (after != Constraints::default()).then(|| Box::new(after));
            self.with_extra(|extra| extra.constraints = kept);
        }
    }

    /// See [`LineFlags::awaits_array_place`].
    pub(crate) fn is_held_by_array_limit(&self) -> bool {
        let constraints = self.extra.as_ref().and_then(|extra| extra.constraints.as_ref());
        constraints.is_some_and(|it| it.line.awaits_array_place)
    }

    /// Sets [`LineFlags::is_shared`] on a pending job that is new or has changed.
    pub(in crate::queue) fn update_uses_size_class_flag(&mut self, level: Level) {
        if self.extra.is_some() && self.status == Status::Pending && level >= Level::PLACEMENT {
            let is_shared = !self.slots_and_needs().is_one_slot_without_needs();
            self.modify_constraints(|it| it.line.is_shared = is_shared);
        }
    }

    /// See [`Lane::size`](crate::queue::index::ready_lines::Lane::size).
    pub(in crate::queue) fn scheduling_size_class(&self) -> Size {
        let size = self.slots_and_needs();
        if !size.is_one_slot_without_needs() && self.constraints().line.is_shared {
            size.rounded_down_to_size_class()
        } else {
            size
        }
    }

    /// Drops the constraints that do not apply to the job's status.
    pub(in crate::queue) fn drop_inapplicable_constraints(&mut self) {
        if self.extra.as_ref().is_none_or(|extra| extra.constraints.is_none()) {
            return;
        }
        let status = self.status;
        self.modify_constraints(|it| {
            if status != Status::Pending {
                (it.blocked_until_ms, it.awaits_retries, it.retried_at) = (None, false, None);
                (it.awaits_key, it.line.awaits_array_place) = (false, false);
            }
            if status != Status::Running {
                (it.deadline_ms, it.extension_ms) = (None, 0);
                (it.next_step, it.awaits_job) = (NextStep::Usual, None);
            }
            it.family.keeps_children &= matches!(status, Status::Failed | Status::Cancelled);
            if status.is_final() {
                (it.has_released_key, it.timed_retries) = (false, 0);
                (it.line, it.had_unclear_death) = (LineFlags::default(), false);
            }
        });
    }

    /// Returns the time after which the leader fails the running attempt.
    pub(in crate::queue) fn attempt_deadline_ms(&self) -> Option<Millis> {
        let constraints = self.extra.as_ref()?.constraints.as_deref()?;
        let deadline = constraints.deadline_ms.filter(|_| self.status == Status::Running)?;
        Some(Millis(deadline.0.saturating_add(constraints.extension_ms)))
    }

    /// Returns the earliest start time that the submit requested, unless `run-now` skipped it.
    pub(crate) fn effective_start_ms(&self) -> Option<Millis> {
        self.requested_start_ms().filter(|_| !self.constraints().skips_start_time)
    }
}
