//! Limits on the memory that all client connections hold together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum bytes of partial frames and HTTP bodies across all client connections. A connection that
/// needs more for a frame is closed with `RESOURCE_EXHAUSTED`.
pub const PARTIAL_BYTES_MAX: usize = 1 << 30;

/// Maximum memory of submits awaiting a response, across all connections. Further submits get
/// `RESOURCE_EXHAUSTED`. The lanes limit only the number of slots, and one slot may hold megabytes.
pub const SUBMIT_BYTES_MAX: usize = 256 << 20;

/// Maximum memory of large unsent responses, across all connections. Further requests get
/// `RESOURCE_EXHAUSTED`. If a client stops reading, its memory stays reserved until it is
/// disconnected.
pub const LISTED_BYTES_MAX: usize = 256 << 20;

/// Each budget is 1/16 of the node's memory, up to the limits above.
const MEMORY_DIVISOR: usize = 16;

/// The smallest budget, which holds a few of the largest frames or one of the largest HTTP bodies.
const BYTES_MIN: usize = 24 << 20;

/// Incoming requests get this much if it is at most 1/4 of the memory, because a caller has to
/// send a rejected request again.
const PARTIAL_BYTES_WANTED: usize = 128 << 20;
const PARTIAL_DIVISOR: usize = 4;

/// The sizes of a node's budgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BudgetSizes {
    pub(super) partial_bytes: usize,
    pub(super) submit_bytes: usize,
    pub(super) listed_bytes: usize,
}

impl BudgetSizes {
    /// Returns the sizes for a node with this much memory. `None` means that there is no limit.
    pub(crate) fn for_memory(memory_bytes: Option<u64>) -> Self {
        let memory = memory_bytes.and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
        let part = (memory / MEMORY_DIVISOR).max(BYTES_MIN);
        let wanted = PARTIAL_BYTES_WANTED.min(memory / PARTIAL_DIVISOR);
        Self {
            partial_bytes: part.max(wanted).min(PARTIAL_BYTES_MAX),
            submit_bytes: part.min(SUBMIT_BYTES_MAX),
            listed_bytes: part.min(LISTED_BYTES_MAX),
        }
    }
}

/// A shared memory limit.
#[derive(Clone, Debug)]
pub struct Budget {
    reserved: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// A reservation in a budget, released on drop.
#[derive(Debug)]
pub struct Hold {
    reserved: Arc<AtomicUsize>,
    bytes: usize,
}

impl Budget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { reserved: Arc::new(AtomicUsize::new(0)), bytes_max }
    }

    /// Reserves bytes, or returns `None` if they exceed the budget. Zero bytes always fit.
    #[must_use]
    pub fn hold(&self, bytes: usize) -> Option<Hold> {
        self.reserve_with_limit_override(bytes, self.bytes_max)
    }

    /// Like [`Self::hold`], with another limit on the total. A lower limit leaves room for other
    /// users of the budget, and a higher one takes precedence over them.
    pub(crate) fn reserve_with_limit_override(
        &self,
        bytes: usize,
        bytes_max: usize,
    ) -> Option<Hold> {
        let before = self.reserved.fetch_add(bytes, Ordering::Relaxed);
        let hold = Hold { reserved: Arc::clone(&self.reserved), bytes };
        (bytes == 0 || before.saturating_add(bytes) <= bytes_max).then_some(hold)
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    #[must_use]
    pub fn held(&self) -> usize {
        self.reserved.load(Ordering::Relaxed)
    }
}

impl Hold {
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Moves the reserved bytes to a new reservation.
    pub(crate) fn take(&mut self) -> Self {
        Self { reserved: Arc::clone(&self.reserved), bytes: std::mem::take(&mut self.bytes) }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budgets_scale_with_the_memory_limit() {
        let mebibytes = |memory: Option<u64>| {
            let sizes = BudgetSizes::for_memory(memory.map(|it| it << 20));
            [sizes.partial_bytes, sizes.submit_bytes, sizes.listed_bytes].map(|it| it >> 20)
        };
        assert_eq!(mebibytes(Some(64)), [24, 24, 24]);
        assert_eq!(mebibytes(Some(256)), [64, 24, 24]);
        assert_eq!(mebibytes(Some(1024)), [128, 64, 64]);
        assert_eq!(mebibytes(Some(8192)), [512, 256, 256]);
        assert_eq!(mebibytes(None), [1024, 256, 256]);
    }
}
