//! The only clock in storage, which times syncs and the zeroing of files.

use std::time::{Duration, Instant};

#[expect(
    clippy::disallowed_methods,
    reason = "this clock only times syncs and paces the zeroing of files"
)]
pub(in crate::storage) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let began = Instant::now();
    let value = work();
    (value, began.elapsed())
}

#[expect(
    clippy::disallowed_methods,
    reason = "a partly received snapshot expires, and files are checked periodically"
)]
pub(in crate::storage) fn now() -> Instant {
    Instant::now()
}
