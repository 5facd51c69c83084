//! Concurrency limits whose permits are released on drop.

use std::sync::Arc;

use async_lock::{Semaphore, SemaphoreGuardArc};

use crate::wire::message::Request;

/// Maximum concurrent readers of queue images, so that lists never occupy every thread.
pub const IMAGES_MAX: usize = 16;

/// At most this many responses can wait to read a queue image. The limit is high because one
/// finished job can wake hundreds of waiters. Further requests get `RESOURCE_EXHAUSTED`, because
/// each waiting response pins an old image in memory.
pub const IMAGES_WAITING_MAX: usize = 4096;

/// A non-blocking counting semaphore.
#[derive(Debug)]
pub struct Places(Arc<Semaphore>);

/// A permit.
pub type Place = SemaphoreGuardArc;

impl Places {
    #[must_use]
    pub fn new(permits_max: usize) -> Self {
        Self(Arc::new(Semaphore::new(permits_max)))
    }

    #[must_use]
    pub fn take(&self) -> Option<Place> {
        self.0.try_acquire_arc()
    }

    /// Returns the number of permits in use. They hold all other references to the semaphore.
    #[must_use]
    pub fn taken(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// Limits reads of queue images. Up to [`IMAGES_MAX`] reads can run, and up to
/// [`IMAGES_WAITING_MAX`] can wait.
#[derive(Debug)]
pub struct Images {
    permits: Places,
    working: Arc<Semaphore>,
}

/// A permit to read an image.
#[derive(Debug)]
pub struct Working {
    _working: Place,
    _queued: Place,
}

impl Images {
    #[must_use]
    pub fn new() -> Self {
        Self {
            permits: Places::new(IMAGES_MAX + IMAGES_WAITING_MAX),
            working: Arc::new(Semaphore::new(IMAGES_MAX)),
        }
    }

    /// Joins the wait queue, or returns `None` if it is full.
    #[must_use]
    pub fn queue(&self) -> Option<Place> {
        self.permits.take()
    }

    /// Waits for a permit.
    pub async fn work(&self, place: Place) -> Working {
        Working { _working: self.working.acquire_arc().await, _queued: place }
    }
}

impl Default for Images {
    fn default() -> Self {
        Self::new()
    }
}

/// The limits of all image readers. Payloads may be on disk. Responses with payloads have a
/// separate limit, so that a long list cannot delay a worker's jobs.
#[derive(Debug, Default)]
pub struct Readers {
    /// For lists and web pages.
    pub lists: Images,
    /// For readers of job output.
    pub followers: Images,
    /// For scrapes, which must not lose their gauges to other readers.
    pub metrics: Images,
    payloads: Images,
}

impl Readers {
    #[must_use]
    pub fn of(&self, request: &Request) -> &Images {
        let has_payloads = matches!(
            request.plain(),
            Request::GetJob { .. }
                | Request::Reserve { .. }
                | Request::ReadInputs(_)
                | Request::ReadCalls { .. }
                | Request::ReadCheckpoints { fence: Some(_), .. }
        );
        if has_payloads { &self.payloads } else { &self.lists }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_a_permit_releases_it() {
        let places = Places::new(1);
        let taken = places.take();
        assert!(taken.is_some() && places.take().is_none());
        assert_eq!(places.taken(), 1);
        drop(taken);
        assert!(places.take().is_some());
        assert_eq!(places.taken(), 0);
    }
}
