//! Disables transparent huge pages for a node and its guard, but not for their commands.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// Whether this process disabled huge pages itself, rather than inheriting the setting.
static IS_OFF: AtomicBool = AtomicBool::new(false);

/// Disables huge pages for this process. The first access to a page waits for the kernel to zero
/// the page. Zeroing 2 MiB takes several milliseconds in a virtual machine.
pub fn turn_off() {
    if transparent_huge_pages_are_disabled().unwrap_or(true) {
        return;
    }
    match disable_transparent_huge_pages(true) {
        Ok(()) => IS_OFF.store(true, Ordering::Relaxed),
        Err(error) => log::debug!("huge pages stay on: {error}"),
    }
}

/// Restores the original setting while `start` runs, so that a child process inherits that setting.
pub(super) fn with_original_thp_setting<T>(start: impl FnOnce() -> T) -> T {
    if !IS_OFF.load(Ordering::Relaxed) {
        return start();
    }
    // The setting belongs to the process, so only the last of concurrent starts may change it back.
    static STARTS: Mutex<usize> = Mutex::new(0);
    let count = |change: fn(usize) -> usize| {
        let mut starts = STARTS.lock().unwrap_or_else(PoisonError::into_inner);
        *starts = change(*starts);
        if let Err(error) = disable_transparent_huge_pages(*starts == 0) {
            log::warn!("cannot change the huge page setting: {error}");
        }
    };
    count(|starts| starts + 1);
    let started = start();
    count(|starts| starts - 1);
    started
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    fn setting_in_child(
        start: impl FnOnce(&mut Command) -> std::io::Result<std::process::Output>,
    ) -> String {
        let output =
            start(Command::new("grep").args(["THP_enabled", "/proc/self/status"])).unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn huge_pages_are_disabled_for_this_process_but_not_for_commands() {
        let before = setting_in_child(Command::output);
        assert!(before.ends_with("1\n"), "{before}");
        turn_off();
        assert!(transparent_huge_pages_are_disabled().unwrap());
        assert!(setting_in_child(Command::output).ends_with("0\n"));
        assert_eq!(
            setting_in_child(|command| with_original_thp_setting(|| command.output())),
            before
        );
        let after_another_start = |command: &mut Command| {
            with_original_thp_setting(|| {
                with_original_thp_setting(|| ());
                command.output()
            })
        };
        assert_eq!(setting_in_child(after_another_start), before);
        assert!(transparent_huge_pages_are_disabled().unwrap(), "still");
    }
}
