//! Limits on the memory that all client connections hold together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum bytes of partial frames across all client connections. A connection that needs more is
/// closed with `RESOURCE_EXHAUSTED`.
pub const PARTIAL_BYTES_MAX: usize = 1 << 30;

/// Maximum memory of submits awaiting a response, across all connections. Further submits get
/// `RESOURCE_EXHAUSTED`. The lanes limit only the number of slots, and one slot may hold megabytes.
pub const SUBMIT_BYTES_MAX: usize = 256 << 20;

/// Maximum memory of large unsent responses, across all connections. Further requests get
/// `RESOURCE_EXHAUSTED`. If a client stops reading, its memory stays reserved until it is
/// disconnected.
pub const LISTED_BYTES_MAX: usize = 256 << 20;

/// A shared memory limit.
#[derive(Clone, Debug)]
pub struct Budget {
    held: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// A reservation in a budget, released on drop.
#[derive(Debug)]
pub struct Hold {
    held: Arc<AtomicUsize>,
    bytes: usize,
}

impl Budget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { held: Arc::new(AtomicUsize::new(0)), bytes_max }
    }

    /// Reserves bytes, or returns `None` if they exceed the budget. Zero bytes always fit.
    #[must_use]
    pub fn hold(&self, bytes: usize) -> Option<Hold> {
        let before = self.held.fetch_add(bytes, Ordering::Relaxed);
        let hold = Hold { held: Arc::clone(&self.held), bytes };
        (bytes == 0 || before.saturating_add(bytes) <= self.bytes_max).then_some(hold)
    }

    #[must_use]
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }
}

impl Hold {
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
