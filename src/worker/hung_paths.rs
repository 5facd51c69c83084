//! Uses paths whose file system may hang, as a mount does when its server is down.
//!
//! A system call on such a path cannot be cancelled. Optional work is therefore left behind on a
//! thread, and required work is named in the log while the process waits for it.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

/// How long a process waits for a path that it can do without.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// When a wait for a required path is first logged, and how often after that.
const REPORT_DELAY: Duration = Duration::from_secs(5);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The optional paths that have timed out, each of which delays a start only once. The set has at
/// most one entry per option.
static TIMED_OUT: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Runs `work`, which uses `path`. Returns `None` if the path does not respond in time, in which
/// case the work continues in the background. `name` is the path's option or purpose.
pub(crate) fn run_with_path_timeout<T: Send + 'static>(
    name: &str,
    path: &Path,
    work: impl FnOnce() -> T + Clone + Send + 'static,
) -> Option<T> {
    let (sender, result) = sync_channel(1);
    let background = work.clone();
    let run = move || drop(sender.send(background()));
    if thread::Builder::new().name("path-check".into()).spawn(run).is_err() {
        return Some(work());
    }
    let timed_out = || TIMED_OUT.lock().unwrap_or_else(PoisonError::into_inner);
    if timed_out().contains(path) {
        return None;
    }
    match result.recv_timeout(RESPONSE_TIMEOUT) {
        Ok(value) => Some(value),
        Err(RecvTimeoutError::Disconnected) => panic!("the check of {name} panicked"),
        Err(RecvTimeoutError::Timeout) => {
            timed_out().insert(path.to_owned());
            let path = path.display();
            warn(&format!("{name} {path} does not respond; continuing. Check its mount"));
            None
        }
    }
}

/// Runs `work`, which uses `path`, and logs the path while that takes long.
pub(crate) fn run_and_warn_if_slow<T>(name: &str, path: &Path, work: impl FnOnce() -> T) -> T {
    let (running, finished) = sync_channel::<()>(0);
    let report = move || {
        let mut pause = REPORT_DELAY;
        while finished.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let path = path.display();
            warn(&format!("waiting for {name} {path}. If this lasts, check its disk or mount"));
            pause = REPORT_INTERVAL;
        }
    };
    thread::scope(|scope| {
        let reporter = thread::Builder::new().name("path-wait".into());
        if let Err(error) = reporter.spawn_scoped(scope, report) {
            log::debug!("cannot start a thread: {error}");
        }
        let value = work();
        drop(running);
        value
    })
}

/// Waits until the file system of a required path responds, even with an error. Call this before
/// the stop signals have handlers, so that they end the wait.
pub(crate) fn wait_for_file_system(name: &str, path: &Path) {
    // A network file system may serve a file's attributes from its cache, but not its free space.
    let _is_usable =
        run_and_warn_if_slow(name, path, || path.exists() && rustix::fs::statvfs(path).is_ok());
}

/// Uses stderr if there is no log, as while the command line is read.
fn warn(text: &str) {
    if log::max_level() == log::LevelFilter::Off {
        writeln!(io::stderr().lock(), "raftq: {text}").ok();
    }
    log::warn!("{text}");
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn hung_path_operation_times_out_and_continues_in_the_background() {
        let barrier = Arc::new(Barrier::new(2));
        let other_side = Arc::clone(&barrier);
        let work = move || other_side.wait().is_leader();
        assert_eq!(run_with_path_timeout("--dir", Path::new("hung"), work), None);
        barrier.wait();
    }
}
