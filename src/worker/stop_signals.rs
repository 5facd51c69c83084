//! The signals that stop a node or a worker: the first one gently, the second one at once.

use std::fs;
use std::time::Duration;

use rustix::process::getppid;
use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use crate::worker::clock::Moment;

/// How soon after a signal another one is taken for the same, passed on by process 1.
const ECHO_TIME: Duration = Duration::from_millis(500);

/// Returns the signals as they come. One that is sent to all processes of a container arrives twice, for its init passes it
/// on, and counts once.
pub(crate) fn without_echoes(signals: &mut Signals) -> impl Iterator<Item = i32> {
    let is_this_program = || fs::read_link("/proc/1/exe").ok() == std::env::current_exe().ok();
    let has_init = getppid().is_some_and(|parent| parent.is_init()) && is_this_program();
    let mut first = None;
    signals.forever().filter(move |signal| match first {
        _ if *signal == SIGHUP || !has_init => true,
        Some(first) => Moment::now().since(first) >= ECHO_TIME,
        None => first.replace(Moment::now()).is_none(),
    })
}
