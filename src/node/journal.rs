//! Gives the lines on stderr their priorities in systemd's journal (`sd-daemon(3)`).

use std::sync::LazyLock;

use log::Level;

/// A child process inherits `JOURNAL_STREAM` even if its stderr is redirected, so the variable must
/// name the device and inode of stderr (`systemd.exec(5)`).
static IS_STDERR: LazyLock<bool> = LazyLock::new(|| {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    let stderr = rustix::fs::fstat(rustix::stdio::stderr());
    stderr.is_ok_and(|it| stream == format!("{}:{}", it.st_dev, it.st_ino))
});

pub(crate) fn is_stderr_the_journal() -> bool {
    *IS_STDERR
}

/// Puts the priority before each line, if stderr is the journal.
pub(crate) fn with_priority_prefix(level: Level, text: String) -> String {
    if !is_stderr_the_journal() {
        return text;
    }
    let prefix = match level {
        Level::Error => "<3>",
        Level::Warn => "<4>",
        Level::Info => "<6>",
        Level::Debug | Level::Trace => "<7>",
    };
    text.split_inclusive('\n').flat_map(|line| [prefix, line]).collect()
}
