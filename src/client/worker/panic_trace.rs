//! Records where a handler panicked. Only a panic hook can see the location and the stack.

use std::cell::Cell;

thread_local! {
    /// The backtrace, location and message of this thread's latest panic.
    static LATEST: Cell<Option<String>> = const { Cell::new(None) };
}

/// Adds a panic hook, once per process. The hook calls the previous hook too.
#[cfg(feature = "json")]
pub(in crate::client) fn install_hook() {
    use std::backtrace::{Backtrace, BacktraceStatus};

    static INSTALLED: std::sync::Once = std::sync::Once::new();
    INSTALLED.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let backtrace = Backtrace::capture();
            // The location comes last, because a job's log keeps its end.
            let trace = match backtrace.status() == BacktraceStatus::Captured {
                true => format!("{backtrace}{info}"),
                false => info.to_string(),
            };
            // This fails only while the thread exits.
            _ = LATEST.try_with(|latest| latest.set(Some(trace)));
            previous(info);
        }));
    });
}

/// Takes the trace of this thread's latest panic, if that panic had this message. A panic that was
/// resumed from another thread did not run the hook here.
pub(super) fn take_trace(message: &str) -> Option<String> {
    LATEST.take().filter(|trace| trace.ends_with(message))
}
