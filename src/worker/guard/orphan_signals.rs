//! Decides whether a signal to all of a worker's processes has killed a command's background work.
//!
//! A script may also kill its own helper, and then complete. An orphan's death therefore counts
//! only if the guard was signalled at about the same time. The guard's loop makes these calls in
//! the order of events, so a stall can only lengthen that time.

use crate::worker::clock::Moment;
use crate::worker::guard::wakeups::SIGNAL_TIMEOUT;

/// The stop signals that have killed the orphans of one command.
#[derive(Debug, Default)]
pub(super) struct OrphanSignals {
    /// The signal of the latest death, and when the guard noticed that death.
    latest: Option<(i32, Moment)>,
    /// The signal that killed an orphan when the guard was signalled too.
    shared: Option<i32>,
    /// The guard was signalled recently, or the command has since had only leftover processes.
    is_guard_signalled: bool,
}

impl OrphanSignals {
    pub(super) fn record_orphan_killed(&mut self, signal: i32, now: Moment) {
        self.latest = Some((signal, now));
        if self.is_guard_signalled {
            self.shared = Some(signal);
        }
    }

    /// Records a signal that the guard has received at some time after `earliest`.
    pub(super) fn on_guard_signalled(&mut self, earliest: Moment) {
        self.is_guard_signalled = true;
        if let Some((signal, at)) = self.latest
            && earliest <= at.after(SIGNAL_TIMEOUT)
        {
            self.shared = Some(signal);
        }
    }

    /// Attributes further deaths to the script, which has outlived the guard's signal.
    pub(super) fn forget_guard_signal(&mut self) {
        self.is_guard_signalled = false;
    }

    /// Returns whether an orphan was killed, but the guard has not been signalled with it so far.
    pub(super) fn is_awaiting_guard_signal(&self) -> bool {
        self.latest.is_some() && self.shared.is_none()
    }

    pub(super) fn signal_that_also_hit_guard(&self) -> Option<i32> {
        self.shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphan_kill_is_attributed_to_a_guard_signal_only_if_close_in_time() {
        for (earliest_ms, shared) in [(0, Some(15)), (1250, Some(15)), (1251, None)] {
            let mut signals = OrphanSignals::default();
            signals.record_orphan_killed(15, Moment(1000));
            assert!(signals.is_awaiting_guard_signal());
            signals.on_guard_signalled(Moment(earliest_ms));
            signals.forget_guard_signal();
            signals.on_guard_signalled(Moment(60_000));
            assert_eq!(signals.signal_that_also_hit_guard(), shared);
        }
    }

    #[test]
    fn orphan_killed_long_after_a_guard_signal_is_not_attributed_to_it() {
        let mut signals = OrphanSignals::default();
        signals.on_guard_signalled(Moment(0));
        signals.forget_guard_signal();
        signals.record_orphan_killed(15, Moment(5000));
        assert_eq!(signals.signal_that_also_hit_guard(), None);
    }
}
