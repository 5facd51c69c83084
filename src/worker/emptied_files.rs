//! The notice that an attempt has emptied an output file, although it skips earlier work.
//!
//! The notice is the start of the attempt's log. It is not in the job's record, so `run` and `show`
//! recognize it there.

use crate::jobs::output_layout::Stream;
use crate::phrases::FILE_EMPTIED;

/// The key of `Start::variables` that marks an attempt with saved steps or cursors. The command
/// does not get it.
pub(super) const RESUMES: &str = "RAFTQ_RESUMES";

/// Returns the line for a file that had content.
pub(super) fn file_emptied_notice(stream: Stream, path: &str) -> String {
    let (name, path) = (stream.as_str(), path.escape_debug());
    let append = if stream == Stream::Stdout { ">>" } else { "2>>" };
    format!(
        "{FILE_EMPTIED}{name} file {path}. To keep what earlier attempts wrote, append in a shell \
         instead: sh -c 'CMD {append}FILE'\n"
    )
}

/// Returns the notices at the start of a log.
pub(crate) fn leading_file_emptied_notices(log: &[u8]) -> impl Iterator<Item = &str> {
    let lines = log.split(|byte| *byte == b'\n');
    lines
        .take_while(|it| FILE_EMPTIED.strip_from_log_start(it).is_some())
        .filter_map(|it| str::from_utf8(it).ok())
}

/// Returns whether a log starts with the notice for stdout.
pub(crate) fn has_stdout_emptied_notice(log: &[u8]) -> bool {
    FILE_EMPTIED.strip_from_log_start(log).is_some_and(|rest| rest.starts_with(b"stdout "))
}
