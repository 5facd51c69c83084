//! Resolves job options on the submitting host: relative directories, variables and input files.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, absolute};

use bytes::Bytes;

use crate::format::job_options::JobOptions;
use crate::jobs::options::STDIN_BYTES_MAX;

/// Replaces local references with their values. `is_stdin_free` means that nothing else reads
/// stdin.
pub(in crate::cli) fn resolve_paths_env_and_stdin(
    mut asked: JobOptions,
    is_stdin_free: bool,
) -> Result<JobOptions, String> {
    if let Some(dir) = asked.chdir.as_mut().filter(|dir| !dir.is_empty()) {
        let whole = absolute(&*dir).ok().and_then(|path| path.into_os_string().into_string().ok());
        *dir = whole.ok_or(
            "chdir: the current directory no longer exists or its path is not UTF-8: give \
                an absolute path",
        )?;
    }
    for variable in asked.env.iter_mut().flatten() {
        variable.value = Some(variable.value_here().map_err(|why| format!("env: {why}"))?);
    }
    if let Some(path) = asked.stdin_file.take() {
        let read = match path == Path::new("-") {
            true if is_stdin_free => read_up_to_stdin_limit(io::stdin().lock()),
            true => {
                return Err(
                    "stdin: the batch or the payload already uses `-`: specify a file".into()
                );
            }
            false => File::open(&path).and_then(read_up_to_stdin_limit),
        };
        let input =
            read.map_err(|error| format!("stdin: cannot read {}: {error}", path.display()))?;
        if asked.stdin.replace(input).is_some() {
            return Err("both stdin and stdin-file are set: use only one".into());
        }
    }
    Ok(asked)
}

/// Reads up to one byte over the limit, to detect input that is too large.
pub(in crate::cli) fn read_up_to_stdin_limit(source: impl Read) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    source.take(STDIN_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}
