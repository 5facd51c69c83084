//! The defaults and limits of options, and the checks that the table of options names.

use crate::jobs::access::{QueuePattern, TOKEN_QUEUES_MAX};
use crate::jobs::dependencies::{AFTER_MAX, JobIds};
use crate::jobs::output_path;
use crate::jobs::resources::Needs;

/// The highest priority; 0 is the lowest.
pub const PRIORITY_MAX: u8 = 9;

pub const PRIORITY_DEFAULT: u8 = 5;

pub const RETRIES_MAX: u32 = 1000;

/// The longest duration in a job's options or a queue's rules: ten years.
pub const DURATION_MS_MAX: u64 = 10 * 366 * 24 * 3_600_000;

pub const BACKOFF_MS_DEFAULT: u64 = 1000;

pub const BACKOFF_MAX_MS_DEFAULT: u64 = 600_000;

/// Maximum length of a cron's `on_failure` command.
pub const ON_FAILURE_BYTES_MAX: usize = 4096;

/// The longest path that Linux accepts.
pub const CHDIR_BYTES_MAX: usize = 4095;

/// Maximum total length of the names and values of all variables.
pub const ENV_BYTES_MAX: usize = 120 << 10;

/// The limit is small because every node keeps a job's input in memory until the job is purged.
pub const STDIN_BYTES_MAX: usize = 64 << 10;

/// Maximum time between `SIGTERM` and `SIGKILL`. The command still occupies its slot during this
/// time.
pub const KILL_AFTER_MS_MAX: u64 = 3_600_000;

/// The default for `kill_after_ms`: how long an attempt may take to stop.
pub(crate) const KILL_AFTER_MS_DEFAULT: u64 = 5000;

/// Maximum slots of a worker, and therefore of a job.
pub(crate) const SLOTS_MAX: u32 = 4096;

pub(super) fn priority(&priority: &u8) -> Option<String> {
    (priority > PRIORITY_MAX)
        .then(|| format!("invalid priority {priority}: expected 0 to {PRIORITY_MAX}"))
}

pub(super) fn retries(&count: &u32) -> Option<String> {
    (count > RETRIES_MAX).then(|| format!("{count} retries; at most {RETRIES_MAX} are allowed"))
}

pub(super) fn interruptions(count: &Option<u32>) -> Option<String> {
    let count = count.filter(|count| *count > RETRIES_MAX)?;
    Some(format!(
        "{count} interruptions; at most {RETRIES_MAX} are allowed. For no limit, omit the option"
    ))
}

pub(super) fn duration(name: &str, ms: Option<u64>) -> Option<String> {
    (ms? > DURATION_MS_MAX).then(|| format!("the {name} exceeds ten years"))
}

/// A period is a duration that cannot be zero.
pub(super) fn period(name: &str, ms: Option<u64>) -> Option<String> {
    match ms? {
        0 => Some(format!("the {name} cannot be zero: omit the option to disable it")),
        _ => duration(name, ms),
    }
}

pub(super) fn after(ids: &JobIds) -> Option<String> {
    let count = ids.as_slice().len();
    (count > AFTER_MAX).then(|| format!("{count} jobs in `after`; at most {AFTER_MAX} are allowed"))
}

/// Returns an error message if a failure command is invalid.
pub(crate) fn invalid_failure_command_error(command: &str) -> Option<String> {
    let is_valid = !command.trim().is_empty()
        && command.len() <= ON_FAILURE_BYTES_MAX
        && !command.contains('\0');
    (!is_valid).then(|| {
        format!(
            "on-failure: the command must have 1 to {ON_FAILURE_BYTES_MAX} bytes and no zero byte"
        )
    })
}

pub(super) fn chdir(path: &str) -> Option<String> {
    (path.is_empty() || path.len() > CHDIR_BYTES_MAX || path.contains('\0')).then(|| {
        format!(
            "chdir: the path must be 1 to {CHDIR_BYTES_MAX} bytes long and contain no zero byte"
        )
    })
}

pub(super) fn output_path(stream: &str, path: &str) -> Option<String> {
    Some(format!("{stream}: {}", output_path::validation_error(path)?))
}

pub(super) fn stdin(input: &[u8]) -> Option<String> {
    (input.len() > STDIN_BYTES_MAX).then(|| {
        format!(
            "stdin: more than {STDIN_BYTES_MAX} bytes: put the input in a file that the nodes can \
             read, or submit the input as a payload for `raftq worker --exec`"
        )
    })
}

pub(super) fn kill_after(&ms: &Option<u64>) -> Option<String> {
    (ms? > KILL_AFTER_MS_MAX).then(|| "kill-after must be at most 1h".into())
}

pub(super) fn slots(slots: &Option<u32>) -> Option<String> {
    let slots = slots.filter(|slots| !(1..=SLOTS_MAX).contains(slots))?;
    Some(format!("a job cannot take {slots} slots: expected 1 to {SLOTS_MAX}"))
}

pub(super) fn need(needs: &Needs) -> Option<String> {
    Some(format!("need: {}", needs.validation_error()?))
}

pub(super) fn submitter_queues(queues: &[QueuePattern]) -> Option<String> {
    (queues.len() > TOKEN_QUEUES_MAX)
        .then(|| format!("submitter_queues: at most {TOKEN_QUEUES_MAX} are allowed"))
}
