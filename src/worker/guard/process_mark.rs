//! Marks a guard's descendants. The mark identifies a process even after it changes its
//! environment, process group and session.
//!
//! The mark is stored in `RLIMIT_LOCKS`, which Linux has ignored since 2.4.25 (getrlimit(2)). The
//! mark survives fork and exec, and is readable in `/proc`. The soft limit is the command's fence,
//! and the hard limit is the guard's number. A nested guard may fail to set the mark if it lacks
//! permission to raise limits. That guard's commands are then identified only by their environment.

use std::fs;
use std::str;

use rustix::process::{Pid, Resource, Rlimit};

use crate::types::Fence;

/// The limit's name in `/proc/PID/limits`.
const LIMIT: &str = "Max file locks";

/// The guard and command that a process descends from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::worker) struct AncestryMarker {
    /// The number of the guard, see [`rlimit_marker_for_guard`].
    pub(in crate::worker) guard: u64,
    pub(in crate::worker) fence: Fence,
}

/// Derives a number from a guard's name. The number serves as a hard limit. It must therefore
/// exceed every fence and differ from the value for unlimited.
pub(in crate::worker) fn rlimit_marker_for_guard(guard: &str) -> u64 {
    (u64::from_str_radix(guard, 16).unwrap_or(0) | 1 << 63) & !1
}

impl AncestryMarker {
    /// Returns the limit that marks a process and its future descendants.
    pub(super) fn to_rlimit(self) -> (Resource, Rlimit) {
        (Resource::Locks, Rlimit { current: Some(self.fence.0), maximum: Some(self.guard) })
    }

    /// Reads the mark of a process. Returns `None` if the process is unmarked or gone.
    pub(in crate::worker) fn read(pid: Pid) -> Option<Self> {
        parse(&fs::read(format!("/proc/{}/limits", pid.as_raw_pid())).ok()?)
    }
}

fn parse(limits: &[u8]) -> Option<AncestryMarker> {
    let line = str::from_utf8(limits).ok()?.lines().find_map(|line| line.strip_prefix(LIMIT))?;
    let mut words = line.split_ascii_whitespace();
    let mut number = || words.next()?.parse().ok();
    Some(AncestryMarker { fence: Fence(number()?), guard: number()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ancestry_marker_is_parsed_from_proc_limits() {
        let guard = rlimit_marker_for_guard("00000000000000ff");
        let text =
            format!("Max locked memory   7   8   bytes\nMax file locks   8193   {guard}   locks\n");
        assert_eq!(parse(text.as_bytes()), Some(AncestryMarker { guard, fence: Fence(8193) }));
        assert_eq!(parse(b"Max file locks   unlimited   unlimited   locks\n"), None);
        assert_eq!(parse(b""), None);
    }

    #[test]
    fn guard_marker_is_a_valid_rlimit_value_above_every_fence() {
        for name in ["", "no number", "0000000000000000", "ffffffffffffffff"] {
            assert!((1 << 63..u64::MAX).contains(&rlimit_marker_for_guard(name)), "{name:?}");
        }
        assert_ne!(
            rlimit_marker_for_guard("0000000000000002"),
            rlimit_marker_for_guard("0000000000000004")
        );
    }
}
