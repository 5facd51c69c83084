//! Concurrency limits whose permits are released on drop.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_std::channel;

use crate::wire::message::Request;

/// Maximum concurrent readers of queue images, so that lists never occupy every thread.
pub const IMAGES_MAX: usize = 16;

/// At most this many responses can wait to read a queue image. The limit is high because one
/// finished job can wake hundreds of waiters. Further requests get `RESOURCE_EXHAUSTED`, because
/// each waiting response pins an old image in memory.
pub const IMAGES_WAITING_MAX: usize = 4096;

/// A non-blocking counting semaphore.
#[derive(Clone, Debug)]
pub struct Places {
    in_use: Arc<AtomicUsize>,
    permits_max: usize,
}

/// A permit.
#[derive(Debug)]
pub struct Place {
    in_use: Arc<AtomicUsize>,
    /// The number of permits in use just after this permit was acquired.
    pub ordinal: usize,
}

impl Places {
    #[must_use]
    pub fn new(permits_max: usize) -> Self {
        Self { in_use: Arc::new(AtomicUsize::new(0)), permits_max }
    }

    #[must_use]
    pub fn take(&self) -> Option<Place> {
        let ordinal = self.in_use.fetch_add(1, Ordering::Relaxed) + 1;
        let place = Place { in_use: Arc::clone(&self.in_use), ordinal };
        (ordinal <= self.permits_max).then_some(place)
    }

    #[must_use]
    pub fn taken(&self) -> usize {
        self.in_use.load(Ordering::Relaxed)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.in_use.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Limits reads of queue images. Up to [`IMAGES_MAX`] reads can run, and up to
/// [`IMAGES_WAITING_MAX`] can wait.
#[derive(Debug)]
pub struct Images {
    permits: Places,
    working: (channel::Sender<()>, channel::Receiver<()>),
}

/// A permit to read an image.
#[derive(Debug)]
pub struct Working {
    working: channel::Receiver<()>,
    _permit: Place,
}

impl Images {
    #[must_use]
    pub fn new() -> Self {
        Self {
            permits: Places::new(IMAGES_MAX + IMAGES_WAITING_MAX),
            working: channel::bounded(IMAGES_MAX),
        }
    }

    /// Joins the wait queue, or returns `None` if it is full.
    #[must_use]
    pub fn queue(&self) -> Option<Place> {
        self.permits.take()
    }

    /// Waits for a permit. The channel is the semaphore, with one item per running reader.
    pub async fn work(&self, place: Place) -> Working {
        if self.working.0.send(()).await.is_err() {
            log::debug!("the channel of working images is never closed");
        }
        Working { working: self.working.1.clone(), _permit: place }
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        if self.working.try_recv().is_err() {
            log::debug!("the permit of an image reader was already released");
        }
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
    payloads: Images,
}

impl Readers {
    #[must_use]
    pub fn of(&self, request: &Request) -> &Images {
        let has_payloads = matches!(
            request.plain(),
            Request::GetJob { .. }
                | Request::GetJobRecord { .. }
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
        drop(taken);
        assert!(places.take().is_some());
        assert_eq!(places.taken(), 0);
    }
}
