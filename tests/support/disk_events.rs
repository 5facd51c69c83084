//! Waits for the events of the disk threads, with a deadline.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use raftq::storage::threads::Event;

const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

#[track_caller]
pub fn next_event(events: &Receiver<Event>) -> Event {
    events.recv_timeout(EVENT_TIMEOUT).expect("a disk thread responds")
}

/// Waits until the disk threads have exited, and returns their remaining events.
#[track_caller]
pub fn last_events(events: &Receiver<Event>) -> Vec<Event> {
    let mut received = Vec::new();
    loop {
        match events.recv_timeout(EVENT_TIMEOUT) {
            Ok(event) => received.push(event),
            Err(RecvTimeoutError::Disconnected) => return received,
            Err(RecvTimeoutError::Timeout) => panic!("a disk thread has not exited"),
        }
    }
}
