//! Counts the state machine's work in unit tests, independently of the speed of the host.
//!
//! Each search in an `Ordered` map is one step. Each element iterated is also one step. These maps
//! store the jobs and their indexes. Each job class that the scheduler examines is also one step.

use std::cell::Cell;

thread_local! {
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

pub(in crate::queue) fn count_one_step() {
    STEPS.set(STEPS.get() + 1);
}

/// Returns the steps that this thread has counted so far.
pub(crate) fn total_steps() -> u64 {
    STEPS.get()
}
