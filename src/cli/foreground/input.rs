//! Reads the input of `run`, which is sent with the job.

use std::io::{self, IsTerminal};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use crate::cli::submit::local_options::read_up_to_stdin_limit;
use crate::cli::support::exit::{Failure, narrate};
use crate::jobs::options::STDIN_BYTES_MAX;

/// After this long, the user is told why nothing happens. The pipe may never be closed.
const NOTICE_AFTER: Duration = Duration::from_secs(5);

/// Reads stdin to its end, unless it is a terminal. Returns `None` if there is no input.
pub(super) fn read_piped_stdin() -> Result<Option<Bytes>, Failure> {
    if io::stdin().is_terminal() {
        return Ok(None);
    }
    let (reading, done) = mpsc::channel::<()>();
    let _notice = thread::Builder::new().name("notice".into()).spawn(move || {
        if done.recv_timeout(NOTICE_AFTER) == Err(RecvTimeoutError::Timeout) {
            narrate("raftq: waiting for the end of stdin; if there is no input, add </dev/null");
        }
    });
    let is_partly_read = rustix::fs::tell(io::stdin()).is_ok_and(|offset| offset > 0);
    let input = read_up_to_stdin_limit(io::stdin().lock())
        .map_err(|error| Failure::usage(format!("cannot read stdin: {error}")))?;
    drop(reading);
    if input.len() > STDIN_BYTES_MAX {
        let limit = STDIN_BYTES_MAX >> 10;
        return Err(Failure::usage(format!(
            "stdin exceeds the limit of {limit} KiB; nothing was run"
        ))
        .hint("Put the input in a file that the command reads: raftq run -- sh -c 'CMD <FILE'"));
    }
    if is_partly_read && !input.is_empty() {
        narrate(
            "raftq: the command gets the rest of stdin; in a `while read` loop, add </dev/null",
        );
    }
    Ok(Some(input).filter(|input| !input.is_empty()))
}
