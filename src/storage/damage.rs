//! Tracks the damaged files of a running node, from their discovery until they are replaced.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A file of the data directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DataFile {
    /// A segment of the log, by its number.
    Segment(u64),
    /// A snapshot, by its name.
    Snapshot(String),
}

/// The damage that is known in one data directory.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// This lock is never held during disk I/O.
    state: Mutex<State>,
    reported: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_repairable: bool,
    /// This set is bounded, because each file is either open or in the node's directory.
    files: BTreeSet<DataFile>,
    /// The last snapshot was abandoned, because a payload was unreadable or its file was deleted.
    has_abandoned_snapshot: bool,
    /// Damage was found, and no complete scrub has passed since. Other files may be damaged too.
    is_suspect: bool,
    /// The log thread is writing lost files again.
    is_restoring: bool,
    /// The restored files that the metrics do not count yet.
    restored: u64,
    found_count: u64,
}

impl State {
    fn is_damaged(&self) -> bool {
        !self.files.is_empty() || self.has_abandoned_snapshot
    }
}

impl Damage {
    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Declares that the caller will repair reported damage. Until this is called, any damage stops
    /// the node.
    pub(crate) fn enable_repair(&self) {
        self.lock_state().is_repairable = true;
    }

    /// Records that a file is damaged. Returns `false` if repair is not enabled.
    pub(super) fn try_report_for_repair(&self, file: DataFile, what: &str) -> bool {
        let mut state = self.lock_state();
        if !state.is_repairable {
            return false;
        }
        if state.files.insert(file) {
            state.found_count += 1;
            state.is_suspect = true;
            drop(state);
            log::error!("stored data is damaged and will be repaired: {what}");
            self.reported.notify_all();
        }
        true
    }

    /// Records that lost files are being written again. Returns `false` if that was known.
    pub(super) fn try_start_restoring(&self) -> bool {
        !std::mem::replace(&mut self.lock_state().is_restoring, true)
    }

    pub(super) fn record_restored_file(&self) {
        let mut state = self.lock_state();
        state.found_count += 1;
        state.restored += 1;
    }

    pub(super) fn finish_restoring(&self) {
        self.lock_state().is_restoring = false;
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.lock_state().is_restoring
    }

    /// Returns how many files were restored since the last call.
    pub(crate) fn take_restored_count(&self) -> u64 {
        std::mem::take(&mut self.lock_state().restored)
    }

    /// Records that a snapshot was abandoned. Returns `false` if repair is not enabled.
    pub(super) fn try_report_abandoned_snapshot(&self) -> bool {
        let mut state = self.lock_state();
        state.has_abandoned_snapshot = state.is_repairable;
        self.reported.notify_all();
        state.is_repairable
    }

    pub(crate) fn has_abandoned_snapshot(&self) -> bool {
        self.lock_state().has_abandoned_snapshot
    }

    /// Returns whether a snapshot was abandoned since the last call.
    pub(crate) fn take_abandoned_snapshot_flag(&self) -> bool {
        std::mem::take(&mut self.lock_state().has_abandoned_snapshot)
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.lock_state().is_damaged()
    }

    /// Returns whether there is damage, or a repair has not been confirmed by a scrub yet.
    pub(crate) fn is_damaged_or_unverified(&self) -> bool {
        let state = self.lock_state();
        state.is_suspect || state.is_restoring || state.is_damaged()
    }

    /// Records that a scrub has verified every file. Damage reported meanwhile remains in force.
    pub(crate) fn confirm_intact(&self) {
        let mut state = self.lock_state();
        state.is_suspect &= state.is_damaged();
    }

    /// Returns how many damaged files were found since the start.
    pub(crate) fn damaged_files_found_count(&self) -> u64 {
        self.lock_state().found_count
    }

    pub(crate) fn damaged_files(&self) -> BTreeSet<DataFile> {
        self.lock_state().files.clone()
    }

    /// Forgets a file that the node no longer uses.
    pub(crate) fn forget_file(&self, file: &DataFile) {
        self.lock_state().files.remove(file);
    }

    /// Waits up to `timeout` for damage to be reported. Returns whether there is damage.
    pub(crate) fn wait_for_damage(&self, timeout: Duration) -> bool {
        let waited =
            self.reported.wait_timeout_while(self.lock_state(), timeout, |it| !it.is_damaged());
        waited.unwrap_or_else(PoisonError::into_inner).0.is_damaged()
    }
}
