//! Gives a test exclusive use of the machine or of a process.

use std::any::type_name_of_val;
use std::env;
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, Weak};

/// Set in the child process that [`process`] starts.
const IS_CHILD: &str = "RAFTQ_TEST_CHILD";

/// The number of tests that may share the machine. Each keeps about half a core busy.
const PARTS: u8 = 3;

static USAGE: Mutex<Usage> = Mutex::new(Usage { free_parts: PARTS, waiting_groups: 0 });
static CHANGED: Condvar = Condvar::new();

struct Usage {
    free_parts: u8,
    /// While a [`Group`] waits, no other test starts.
    waiting_groups: u8,
}

/// Parts of the machine, which are released on drop.
pub(crate) struct Share(u8);

impl Share {
    /// Takes all its parts at once, so that no part is idle while a test waits for the others.
    fn take(parts: u8) -> Self {
        let must_wait = |usage: &mut Usage| usage.free_parts < parts || usage.waiting_groups > 0;
        CHANGED.wait_while(USAGE.lock().unwrap(), must_wait).unwrap().free_parts -= parts;
        Self(parts)
    }

    /// Takes the whole machine, ahead of the tests that wait in [`Self::take`].
    fn take_first() -> Self {
        let mut usage = USAGE.lock().unwrap();
        usage.waiting_groups += 1;
        usage = CHANGED.wait_while(usage, |usage| usage.free_parts < PARTS).unwrap();
        usage.waiting_groups -= 1;
        usage.free_parts = 0;
        Self(PARTS)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        USAGE.lock().unwrap().free_parts += self.0;
        CHANGED.notify_all();
    }
}

/// Waits until no other test of this binary runs, and blocks them until the result is dropped.
pub(crate) fn machine() -> Share {
    Share::take(PARTS)
}

/// Like [`machine`], but [`PARTS`] such tests may run together. For tests that assert no
/// measurement of the machine.
pub(crate) fn part() -> Share {
    Share::take(1)
}

/// Tests that may run together, but not beside any other test.
///
/// A group goes first, so that other tests remain to run while its tests release the machine and
/// wait.
pub(crate) struct Group(Mutex<Weak<Share>>);

impl Group {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    /// Like [`machine`], but shares the machine with the other tests of the group.
    pub(crate) fn machine(&self) -> Arc<Share> {
        let mut current = self.0.lock().unwrap();
        let share = current.upgrade().unwrap_or_else(|| Arc::new(Share::take_first()));
        *current = Arc::downgrade(&share);
        share
    }
}

/// Runs the body of the calling test alone in a new process. `share` is [`machine`] or [`part`].
///
/// This is for tests that measure the memory or descriptors of their own process, or configure its
/// executor. The body must be a closure written directly in the test function.
pub(crate) fn process(share: fn() -> Share, body: impl FnOnce()) {
    if env::var_os(IS_CHILD).is_some() {
        return body();
    }
    let _share = share();
    let (_crate, path) = type_name_of_val(&body).split_once("::").unwrap();
    let test = path.trim_end_matches("::{{closure}}");
    let mut child = Command::new(env::current_exe().unwrap());
    let output = child.args([test, "--exact", "--nocapture"]).env(IS_CHILD, "1").output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    print!("{report}");
    assert!(output.status.success() && report.contains("ok. 1 passed"), "{test} failed");
}
