//! Decides whether a signal to all of a worker's processes has killed a command's background work.
//!
//! A script may also kill its own helper, or finish its work without that helper. Its exit code 0
//! therefore stands, unless the guard has received the signal that killed an orphan, and the
//! command's first process has not outlived that signal by a second. The guard's loop makes these
//! calls in the order of events, so a stall can only lengthen that time.

use std::collections::BTreeMap;

use crate::worker::clock::Moment;
use crate::worker::guard::wakeups::SIGNAL_TIMEOUT;

/// The stop signals that have reached the guard and the orphans of one command.
#[derive(Debug, Default)]
pub(super) struct OrphanSignals {
    /// For each signal, when the guard last noticed an orphan that it had killed.
    deaths: BTreeMap<i32, Moment>,
    /// For each signal that the script has not outlived, the earliest time at which the guard may
    /// have received it.
    received: BTreeMap<i32, Moment>,
}

impl OrphanSignals {
    pub(super) fn record_orphan_killed(&mut self, signal: i32, now: Moment) {
        self.deaths.insert(signal, now);
    }

    /// Records a signal that the guard has received at some time after `earliest`.
    pub(super) fn on_guard_signalled(&mut self, signal: i32, earliest: Moment) {
        self.received.entry(signal).or_insert(earliest);
    }

    /// Forgets the guard's signal and its victims, because the script has outlived that signal.
    pub(super) fn forget(&mut self, signal: i32) {
        self.received.remove(&signal);
        self.deaths.remove(&signal);
    }

    /// Returns whether an orphan was killed, but the guard has not received the same signal.
    pub(super) fn is_awaiting_guard_signal(&self) -> bool {
        !self.deaths.is_empty() && self.signal_that_also_hit_guard().is_none()
    }

    /// An orphan may die shortly before the guard's signal, or at any time after it.
    pub(super) fn signal_that_also_hit_guard(&self) -> Option<i32> {
        self.deaths.iter().find_map(|(signal, died_at)| {
            (*self.received.get(signal)? <= died_at.after(SIGNAL_TIMEOUT)).then_some(*signal)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphan_kill_is_attributed_to_a_later_guard_signal_only_if_close_in_time() {
        for (earliest_ms, shared) in [(0, Some(15)), (1250, Some(15)), (1251, None)] {
            let mut signals = OrphanSignals::default();
            signals.record_orphan_killed(15, Moment(1000));
            assert!(signals.is_awaiting_guard_signal());
            signals.on_guard_signalled(15, Moment(earliest_ms));
            signals.on_guard_signalled(15, Moment(60_000));
            assert_eq!(signals.signal_that_also_hit_guard(), shared);
        }
    }

    #[test]
    fn orphan_kill_is_attributed_only_to_the_same_signal() {
        let mut signals = OrphanSignals::default();
        signals.on_guard_signalled(1, Moment(0));
        signals.record_orphan_killed(15, Moment(0));
        assert!(signals.is_awaiting_guard_signal());
        signals.record_orphan_killed(1, Moment(60_000));
        signals.record_orphan_killed(2, Moment(60_001));
        signals.forget(15);
        assert_eq!(signals.signal_that_also_hit_guard(), Some(1));
    }

    #[test]
    fn signal_that_the_script_has_outlived_explains_no_orphan_kill() {
        let mut signals = OrphanSignals::default();
        signals.on_guard_signalled(15, Moment(0));
        signals.record_orphan_killed(15, Moment(0));
        signals.forget(15);
        assert!(!signals.is_awaiting_guard_signal());
        signals.record_orphan_killed(15, Moment(5000));
        assert_eq!(signals.signal_that_also_hit_guard(), None);
    }
}
