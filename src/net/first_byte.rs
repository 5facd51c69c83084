//! Waits for the first byte of a connection, and gives a person at a terminal time to type.
//!
//! A person using `nc` and an attacker both hold silent connections, but an attacker holds many.
//! Silent connections may therefore outlast [`Patience::first_byte`] only while there are few of
//! them.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_std::future::timeout;

use crate::net::permits::Places;
use crate::net::shared::Patience;
use crate::transport::stream::Stream;

/// A first byte that arrives later than this is assumed to be typed. A pipe sends immediately, or
/// after one round trip through a tunnel.
const TYPING_DELAY: Duration = Duration::from_millis(400);

/// Maximum number of silent connections that are kept open for interactive users.
const SILENT_KEPT_MAX: usize = 16;

#[derive(Clone, Copy, Debug)]
pub(super) struct FirstByte {
    pub(super) byte: u8,
    /// The byte arrived after [`TYPING_DELAY`].
    pub(super) is_typed: bool,
}

/// Tracks the connections that have been silent for at least [`TYPING_DELAY`].
#[derive(Debug)]
pub(super) struct SilentConnections {
    permits: Places,
    /// Number of connections that found no free slot. When this number changes, the waiting
    /// connections time out.
    overflows: AtomicU64,
}

impl SilentConnections {
    pub(super) fn new() -> Self {
        Self { permits: Places::new(SILENT_KEPT_MAX), overflows: AtomicU64::new(0) }
    }

    /// Waits for the first byte. Returns `None` if the connection closes first. Fails with
    /// `TimedOut` after [`Patience::shell`]. If too many connections are silent, the timeout is at
    /// most [`Patience::first_byte`].
    pub(super) async fn wait_for_first_byte(
        &self,
        stream: &Stream,
        patience: &Patience,
    ) -> io::Result<Option<FirstByte>> {
        let mut first = pin!(stream.first_byte());
        let mut waited = TYPING_DELAY.min(patience.first_byte);
        if let Ok(byte) = timeout(waited, first.as_mut()).await {
            return Ok(byte?.map(|byte| FirstByte { byte, is_typed: false }));
        }
        let overflows = self.overflows.load(Ordering::Relaxed);
        let place = self.permits.take();
        if place.is_none() {
            self.overflows.fetch_add(1, Ordering::Relaxed);
        }
        let mut step = patience.first_byte - waited;
        loop {
            if let Ok(byte) = timeout(step, first.as_mut()).await {
                return Ok(byte?.map(|byte| FirstByte { byte, is_typed: true }));
            }
            waited += step;
            if waited >= patience.shell || self.overflows.load(Ordering::Relaxed) != overflows {
                return Err(io::ErrorKind::TimedOut.into());
            }
            step = patience.first_byte;
        }
    }
}
