//! The signals of a node or a worker. The first stop signal starts a graceful shutdown, and the
//! second stops the process immediately. SIGHUP never stops it.

use std::fs;
use std::time::Duration;

use rustix::process::getppid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::worker::clock::Moment;

/// Two stop signals within this time count as one. GNU `timeout` sends two: first to its child, and
/// then to its whole process group.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// Replaces `DEBOUNCE` when the parent is raftq's own init process. If every process in a
/// container is signalled, the signal arrives twice, because process 1 also forwards it.
const INIT_DEBOUNCE: Duration = Duration::from_millis(500);

/// Starts a thread that passes SIGTERM, SIGINT and SIGHUP to `handle`.
pub(crate) fn listen(handle: impl FnMut(i32) + Send + 'static) -> Result<(), String> {
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP])
        .map_err(|error| format!("cannot listen for signals: {error}"))?;
    let run = move || debounced_signals(&mut signals).for_each(handle);
    let started = std::thread::Builder::new().name("signals".into()).spawn(run);
    started.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

/// Returns the signals as they arrive, without duplicates of the first stop signal.
fn debounced_signals(signals: &mut Signals) -> impl Iterator<Item = i32> {
    let is_this_program = || fs::read_link("/proc/1/exe").ok() == std::env::current_exe().ok();
    let has_init = getppid().is_some_and(|parent| parent.is_init()) && is_this_program();
    let echo_time = if has_init { INIT_DEBOUNCE } else { DEBOUNCE };
    let mut first = None;
    signals.forever().filter(move |signal| match first {
        _ if *signal == SIGHUP => true,
        Some(first) => Moment::now().since(first) >= echo_time,
        None => first.replace(Moment::now()).is_none(),
    })
}
