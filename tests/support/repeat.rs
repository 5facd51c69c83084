//! Repeats a scenario that a stall or an election can spoil, and reports each repetition.

use std::env;
use std::fmt::Display;
use std::io::Write;

/// If this variable is not empty, [`repeat`] allows only one try.
pub const SINGLE_TRY: &str = "RAFTQ_TEST_SINGLE_TRY";

pub fn is_single_try() -> bool {
    env::var_os(SINGLE_TRY).is_some_and(|value| !value.is_empty())
}

/// Runs `scenario` until it returns `Ok`, and panics if all `tries_max` tries return `Err`.
///
/// The error names a spoiled precondition, which the scenario has observed independently of the
/// behaviour that it checks. A panic in `scenario` fails the test immediately.
#[track_caller]
pub fn repeat<T, E: Display>(
    description: &str,
    tries_max: u32,
    scenario: impl FnMut() -> Result<T, E>,
) -> T {
    let tries_max = if is_single_try() { 1 } else { tries_max };
    match try_repeat(description, tries_max, scenario) {
        Ok(value) => value,
        Err(reason) => panic!("{description}: all {tries_max} tries failed; last try: {reason}"),
    }
}

/// Like [`repeat`], but returns the result of the last try, and ignores [`SINGLE_TRY`]. It is for
/// scenarios that use their first tries to calibrate a load.
pub fn try_repeat<T, E: Display>(
    description: &str,
    tries_max: u32,
    mut scenario: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    assert!(tries_max > 0, "{description}: at least one try is required");
    let mut tries = 0;
    loop {
        tries += 1;
        let reason = match scenario() {
            Err(reason) if tries < tries_max => reason,
            last => return last,
        };
        // The test harness would hide the output of `eprintln!` in a passing test.
        let line = format!("repeated: {description}: {reason}\n");
        std::io::stderr().write_all(line.as_bytes()).expect("stderr is writable");
    }
}
