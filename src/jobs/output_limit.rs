//! How much output a job keeps.

use crate::jobs::output_layout::{Layout, Stream};

/// Maximum output kept per attempt, stdout and stderr combined, unless the job has the
/// `keep_output` option.
pub const OUTPUT_BYTES_MAX: usize = 16 << 10;

/// The lowest value of the `keep_output` option. A smaller limit has no room for the notices that
/// mark truncated output.
pub const KEEP_OUTPUT_BYTES_MIN: usize = 1 << 10;

/// The highest value of the `keep_output` option.
pub const KEEP_OUTPUT_BYTES_MAX: usize = 1 << 20;

/// Maximum length of a stored layout. A layout stays in memory even if its output is on disk.
pub const LAYOUT_BYTES_MAX: usize = u16::MAX as usize;

/// Returns the bytes of output that a job with this `keep_output` option keeps.
pub(crate) fn output_limit(keep_output: Option<u32>) -> usize {
    keep_output.map_or(OUTPUT_BYTES_MAX, |bytes| {
        (bytes as usize).clamp(KEEP_OUTPUT_BYTES_MIN, KEEP_OUTPUT_BYTES_MAX)
    })
}

/// Returns an error message if `bytes` is not a valid `keep_output`.
pub(crate) fn invalid_keep_output_error(bytes: u64) -> Option<String> {
    let range = KEEP_OUTPUT_BYTES_MIN as u64..=KEEP_OUTPUT_BYTES_MAX as u64;
    (!range.contains(&bytes))
        .then(|| format!("cannot keep {bytes} bytes of output: keep-output must be 1KiB to 1MiB"))
}

/// Formats an output limit for a message.
pub(crate) fn format_limit(bytes: usize) -> String {
    match bytes {
        KEEP_OUTPUT_BYTES_MAX => "1 MiB".into(),
        _ if bytes.is_multiple_of(1 << 10) => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} bytes"),
    }
}

/// Returns whether the stdout of an output is incomplete.
pub(crate) fn is_stdout_truncated(output_cut: bool, layout: &Layout) -> bool {
    output_cut && (layout.has_gap(Stream::Stdout) || !layout.has_gap(Stream::Stderr))
}
