//! Background heartbeats for the HTTP workers that tests play.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::http::call;

const INTERVAL: Duration = Duration::from_millis(250);

/// Renews a worker's lease until it is dropped. Otherwise a few slow commits would outlast the
/// lease of 3 s.
pub(crate) struct Heartbeats {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Heartbeats {
    pub(crate) fn start(addr: &str, worker: &str, incarnation: &Value) -> Self {
        let (addr, path) = (addr.to_owned(), format!("workers/{worker}:heartbeat"));
        let body = json!({"incarnation": incarnation});
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                call(&addr, "POST", &path, &body);
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Heartbeats {
    fn drop(&mut self) {
        self.stop.send(()).ok();
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}
