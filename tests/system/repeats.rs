//! The rules by which `support::repeat` and `support::watchdog` let a test try again.

use std::env;
use std::process::Command;
use std::time::Duration;

use crate::support::repeat::{SINGLE_TRY, is_single_try, repeat};
use crate::support::watchdog::excuse;

#[test]
fn test_failure_is_tolerated_only_after_a_long_enough_host_stall() {
    let second = Duration::from_secs(1);
    assert!(excuse((second, "a timer"), second, "it was slow").contains("a timer"));
    let short = (Duration::from_millis(999), "a timer");
    assert!(std::panic::catch_unwind(|| excuse(short, second, "it was slow")).is_err());
}

#[test]
fn single_try_mode_never_reruns_a_failed_test() {
    if !is_single_try() {
        let mut child = Command::new(env::current_exe().unwrap());
        child
            .args(["--exact", "repeats::single_try_mode_never_reruns_a_failed_test"])
            .env(SINGLE_TRY, "1");
        let report = String::from_utf8(child.output().unwrap().stdout).unwrap();
        return assert!(report.contains("ok. 1 passed"), "{report}");
    }
    let mut results = [Err("spoiled"), Ok(())].into_iter();
    let run = move || repeat("succeed at the second try", 3, || results.next().unwrap());
    assert!(std::panic::catch_unwind(run).is_err());
}
