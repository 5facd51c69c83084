//! Decides which thread runs a turn, and which requests the turn includes.
//!
//! An idle node responds fastest with *inline* turns: the thread that delivers an input also runs
//! the turn. A busy node is fastest if changes (submits, reports, cancels) accumulate while the
//! disk is writing. After the sync, the next turn puts those changes into one entry.

use crate::net::inbox::Calls;
use crate::types::Ticks;

/// Above this many uncommitted entries, batching inputs is cheaper than running a turn for each.
const INLINE_UNCOMMITTED_MAX: u64 = 64;

/// After an inline turn has had to wake the Raft thread early, the thread wakes on every tick for
/// this long. Otherwise a client with one request in flight would cause a wakeup per request.
const BUSY_TICKS: u64 = 20;

/// Inline turns postpone the Raft thread's wakeup to at most this long after it went to sleep. Only
/// that thread follows repairs.
const SLEEP_TICKS_MAX: u64 = 50;

/// When the sleeping Raft thread will wake on its own.
#[derive(Debug, Default)]
pub(super) struct Alarm {
    at: Ticks,
    /// The thread wakes on the next tick, so no turn can need an earlier wakeup.
    is_next_tick: bool,
    busy_until: Ticks,
    /// When the thread went to sleep.
    set_at: Ticks,
}

impl Alarm {
    /// Sets the alarm for a replica that needs its next turn at `wanted`, and returns the time.
    pub(super) fn set(&mut self, now: Ticks, wanted: Ticks) -> Ticks {
        let next_tick = Ticks(now.0 + 1);
        self.at = if now < self.busy_until { wanted.min(next_tick) } else { wanted };
        self.is_next_tick = self.at <= next_tick;
        self.set_at = now;
        self.at
    }

    pub(super) fn at(&self) -> Ticks {
        self.at
    }

    /// Moves the alarm if an inline turn has made it unnecessary, and returns the new time.
    pub(super) fn postpone(&mut self, wanted: impl FnOnce() -> Ticks) -> Option<Ticks> {
        let latest = Ticks(self.set_at.0 + SLEEP_TICKS_MAX);
        let wanted = (!self.is_next_tick).then(wanted)?.min(latest);
        if wanted <= self.at {
            return None;
        }
        self.at = wanted;
        Some(wanted)
    }

    /// Returns whether the thread must be woken, because an inline turn has made work due earlier.
    pub(super) fn advance(&mut self, wanted: impl FnOnce() -> Ticks) -> bool {
        let earlier = (!self.is_next_tick).then(wanted).filter(|wanted| *wanted < self.at);
        if let Some(wanted) = earlier {
            (self.busy_until, self.is_next_tick) = (Ticks(wanted.0 + BUSY_TICKS), true);
        }
        earlier.is_some()
    }
}

/// The kind of input that triggers an inline turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The log's thread has synced a batch.
    Disk,
    Peer,
    Read,
    Change,
    /// An event loop has queued all changes that it has read.
    Queued,
}

/// The work that is waiting for the Raft thread.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backlog {
    /// Work is queued, and a new input must not overtake it.
    pub(super) has_urgent: bool,
    pub(super) has_changes: bool,
    pub(super) uncommitted_entries: u64,
}

/// What a thread does after its first inline turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FollowUp {
    None,
    Turn,
    DrainAndTurn,
}

/// Returns which changes wake the Raft thread. `is_batching` means that a write or a commit is in
/// progress. The end of that write or commit will start a turn anyway.
pub(super) fn wake_for(has_room: bool, is_batching: bool) -> Calls {
    match (has_room, is_batching) {
        (false, _) => Calls::Reports,
        (true, true) => Calls::Many,
        (true, false) => Calls::All,
    }
}

pub(super) fn may_run_inline(trigger: Trigger, calls: Calls, backlog: Backlog) -> bool {
    let is_due = match trigger {
        Trigger::Change => calls == Calls::All && !backlog.has_changes,
        Trigger::Queued => calls == Calls::All,
        Trigger::Disk | Trigger::Peer | Trigger::Read => true,
    };
    !backlog.has_urgent && backlog.uncommitted_entries <= INLINE_UNCOMMITTED_MAX && is_due
}

/// Returns whether a turn includes the queued changes. `is_due` is true after a finished write,
/// after a tick, or once enough changes have accumulated.
pub(super) fn drains_changes(is_due: bool, calls: Calls) -> bool {
    is_due || calls != Calls::Many
}

pub(super) fn after_inline_turn(
    trigger: Trigger,
    calls: Calls,
    is_writing: bool,
    has_work: bool,
    has_changes: bool,
) -> FollowUp {
    if trigger == Trigger::Disk && is_writing {
        // The log thread must write its next batch, so leave the remaining work to other threads.
        FollowUp::None
    } else if calls == Calls::All && has_changes {
        FollowUp::DrainAndTurn
    } else if has_work {
        FollowUp::Turn
    } else {
        FollowUp::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRIGGERS: [Trigger; 4] = [Trigger::Disk, Trigger::Peer, Trigger::Read, Trigger::Change];

    fn inline(calls: Calls, backlog: Backlog) -> [bool; 4] {
        TRIGGERS.map(|trigger| may_run_inline(trigger, calls, backlog))
    }

    #[test]
    fn idle_node_runs_every_input_inline_up_to_the_limit_of_uncommitted_entries() {
        let with = |uncommitted_entries| Backlog { uncommitted_entries, ..Backlog::default() };
        assert_eq!(inline(wake_for(true, false), with(INLINE_UNCOMMITTED_MAX)), [true; 4]);
        assert_eq!(inline(wake_for(true, false), with(INLINE_UNCOMMITTED_MAX + 1)), [false; 4]);
    }

    #[test]
    fn earlier_work_wakes_the_thread_once_and_keeps_it_ticking_for_a_while() {
        let mut alarm = Alarm::default();
        assert_eq!(alarm.set(Ticks(100), Ticks(105)), Ticks(105));
        assert!(!alarm.advance(|| Ticks(105)));
        assert!(alarm.advance(|| Ticks(102)));
        assert!(!alarm.advance(|| Ticks(102)), "the thread is already awake");
        assert_eq!(alarm.set(Ticks(101), Ticks(105)), Ticks(102));
        assert_eq!(alarm.set(Ticks(102 + BUSY_TICKS), Ticks(200)), Ticks(200));
    }

    #[test]
    fn inline_turns_postpone_the_alarm_up_to_the_longest_sleep() {
        let mut alarm = Alarm::default();
        alarm.set(Ticks(100), Ticks(107));
        assert_eq!(alarm.postpone(|| Ticks(107)), None);
        assert_eq!(alarm.postpone(|| Ticks(112)), Some(Ticks(112)));
        assert_eq!(alarm.postpone(|| Ticks(1000)), Some(Ticks(100 + SLEEP_TICKS_MAX)));
        assert_eq!(alarm.postpone(|| Ticks(1000)), None);
        assert_eq!(alarm.at(), Ticks(100 + SLEEP_TICKS_MAX));
        alarm.set(Ticks(200), Ticks(201));
        assert_eq!(alarm.postpone(|| Ticks(207)), None, "a busy thread keeps ticking");
    }

    #[test]
    fn no_input_overtakes_urgent_work() {
        assert_eq!(
            inline(Calls::All, Backlog { has_urgent: true, ..Backlog::default() }),
            [false; 4]
        );
    }

    #[test]
    fn change_neither_overtakes_another_nor_splits_a_batch_nor_enters_a_full_log() {
        let only_changes_wait = [true, true, true, false];
        let behind = Backlog { has_changes: true, ..Backlog::default() };
        assert_eq!(inline(Calls::All, behind), only_changes_wait);
        assert_eq!(inline(wake_for(true, true), Backlog::default()), only_changes_wait);
        assert_eq!(inline(wake_for(false, false), Backlog::default()), only_changes_wait);
    }

    #[test]
    fn queued_changes_run_inline_only_on_an_idle_node() {
        let queued = Backlog { has_changes: true, ..Backlog::default() };
        let runs = |calls| may_run_inline(Trigger::Queued, calls, queued);
        assert_eq!([Calls::All, Calls::Many, Calls::Reports].map(runs), [true, false, false]);
        let uncommitted_entries = INLINE_UNCOMMITTED_MAX + 1;
        for busy in
            [Backlog { has_urgent: true, ..queued }, Backlog { uncommitted_entries, ..queued }]
        {
            assert!(!may_run_inline(Trigger::Queued, Calls::All, busy));
        }
    }

    #[test]
    fn changes_collect_only_until_they_are_due() {
        assert!(!drains_changes(false, wake_for(true, true)));
        assert!(drains_changes(true, wake_for(true, true)));
        // Reports make room, so they are taken even if the log is full.
        assert!(drains_changes(false, wake_for(false, true)));
    }

    #[test]
    fn thread_of_the_log_returns_to_its_next_write() {
        let after =
            |trigger, is_writing| after_inline_turn(trigger, Calls::All, is_writing, true, true);
        assert_eq!(after(Trigger::Disk, true), FollowUp::None);
        assert_eq!(after(Trigger::Disk, false), FollowUp::DrainAndTurn);
        assert_eq!(after(Trigger::Peer, true), FollowUp::DrainAndTurn);
    }

    #[test]
    fn second_turn_needs_work_and_leaves_collecting_changes_alone() {
        let after = |has_work| after_inline_turn(Trigger::Peer, Calls::Many, false, has_work, true);
        assert_eq!([after(true), after(false)], [FollowUp::Turn, FollowUp::None]);
    }
}
