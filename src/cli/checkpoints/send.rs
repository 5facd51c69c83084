//! The `send` subcommand, which gives a value to a job's wait.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;

use crate::cli::checkpoints::waits::parse_signal_name;
use crate::cli::jobs::waiting::awaited_signal;
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::job_ids::{self, LookupPurpose};
use crate::cli::support::output::Out;
use crate::cli::support::read_options::unexpected_reply_error;
use crate::cli::support::session::Session;
use crate::format::job_references::Named;
use crate::format::shapes::signals::SignalReceiptShape;
use crate::jobs::job::Status;
use crate::jobs::job::signals::{SIGNAL_BYTES_MAX, SendOptions, SendRequest, SignalReceipt};
use crate::text;
use crate::types::JobId;
use crate::wire::message::{Reply, Request};

/// The largest value takes less than this, even in UTF-16 with Windows line endings.
const FILE_BYTES_MAX: usize = 5 * SIGNAL_BYTES_MAX;

/// Options of `send`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "The job keeps a signal that arrives before its wait. The first value for \
        a key wins, and it is safe to send the same value again. Prints the job's id and \
        status.\n\n\
        Exit codes: 1 if the signal is too late or already has another value, 3 if the job does \
        not exist, 6 if the outcome is unknown.\n\n\
        Examples:\n  \
        raftq send ID approval yes\n  \
        raftq send ID message --file reply.txt --key reply-17\n  \
        raftq send ID approval true --replace && raftq dead retry ID")]
pub(in crate::cli) struct SendArgs {
    /// The job's id, or its last 8 digits.
    #[arg(value_name = "ID")]
    id: Named,

    /// The signal that the job waits for, or the name of its sleep.
    #[arg(value_name = "NAME", value_parser = parse_signal_name)]
    name: String,

    /// Up to 16 KiB: text for a command, or JSON for a task. Put -- before a value that starts with
    /// a hyphen.
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    value: Option<OsString>,

    /// Read the value from a file, or from stdin (-). Text is sent as UTF-8 with Unix line endings,
    /// and without its last newline. Other data needs --binary.
    #[arg(long, value_name = "PATH", conflicts_with = "value")]
    file: Option<PathBuf>,

    /// Send the bytes of --file unchanged. `wait-for` prints them with a final newline.
    #[arg(long, requires = "file", conflicts_with = "value")]
    binary: bool,

    /// Send one of many values. The key, such as an event's id, tells a new value from a repeat.
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    key: Option<String>,

    /// Correct the last value that a failed job received, if the job has saved and awaited nothing
    /// since. Pass that value's --key, if it has one.
    #[arg(long)]
    replace: bool,
}

pub(in crate::cli) fn run(args: &SendArgs, session: &Session, out: &mut Out) -> Outcome {
    if matches!(args.id, Named::Stdin) && args.file.as_deref() == Some(Path::new("-")) {
        return Err(Failure::usage(
            "stdin cannot supply both the id and the value: name one of them",
        ));
    }
    let id = job_ids::resolve_one(&args.id, LookupPurpose::Change, session)?;
    let value = match &args.file {
        Some(path) => read_value(path, args.binary)?,
        None => Bytes::copy_from_slice(args.value.as_deref().unwrap_or_default().as_bytes()),
    };
    if args.file.is_none() && matches!(*value, [b'-'] | [b'@', _, ..]) {
        narrate("raftq: the value is taken literally; to read a file or stdin, use --file");
    }
    let options = SendOptions { key: args.key.clone(), replace: args.replace, wait: None };
    let json_hint = invalid_json_hint(&value, args.file.as_deref());
    let request = Request::sending_signal(SendRequest {
        options,
        ..SendRequest::text(id, &args.name, value)
    })
    .map_err(Failure::usage)?;
    let result = session.retry_on_outage_if_inside_job(request, |request| session.call(request));
    let reply = session.told(result, Effect::Writes).map_err(|mut failure| {
        failure.hints.extend(json_hint.filter(|_| failure.exit == Exit::Usage));
        failure
    })?;
    let Reply::SignalSent(receipt) = reply else { return Err(unexpected_reply_error(&reply)) };
    print_notices(id, args, receipt, session);
    match session.json() {
        true => out.json(&SignalReceiptShape::from(receipt))?,
        false => out.line(&format!("{id}  {}", receipt.status.as_str()))?,
    }
    out.flush().map(|()| Exit::Ok)
}

/// Returns advice for a value that a task would reject.
fn invalid_json_hint(value: &[u8], file: Option<&Path>) -> Option<String> {
    let error = serde_json::from_slice::<serde::de::IgnoredAny>(value).err()?;
    Some(match file {
        Some(path) => format!("{} is not JSON: {error}", path.display()),
        None => r#"In a shell, write JSON text as '"text"'."#.into(),
    })
}

fn read_value(path: &Path, is_binary: bool) -> Result<Bytes, Failure> {
    let fail = |why: String| Failure::usage(format!("cannot send {}: {why}", path.display()));
    let (mut bytes, limit) = (Vec::new(), FILE_BYTES_MAX as u64 + 1);
    let read = match path == Path::new("-") {
        true => io::stdin().take(limit).read_to_end(&mut bytes),
        false => File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
    };
    if read.map_err(|error| fail(error.to_string()))? > FILE_BYTES_MAX {
        return Err(fail(format!(
            "a value may have {SIGNAL_BYTES_MAX} bytes; store the data elsewhere, and send a \
             reference to it"
        )));
    }
    if bytes.is_empty() {
        narrate(&format!("raftq: {} is empty, so the signal has no value", path.display()));
    }
    if is_binary {
        return Ok(bytes.into());
    }
    let text = text_value(&bytes);
    text.map(Bytes::from)
        .map_err(|why| fail(why).hint("To send its bytes unchanged, add --binary."))
}

/// Converts a text file to a value. Rejects anything that suggests binary data, which the
/// conversion would corrupt.
fn text_value(bytes: &[u8]) -> Result<String, String> {
    let text = text::decode(bytes).map_err(|why| why.to_string())?;
    let text = text.replace("\r\n", "\n");
    for (line, number) in text.split('\n').zip(1..) {
        if let Some(sign) = line.chars().find(|it| it.is_control() && *it != '\t') {
            let name = if sign == '\r' { "a CR without an LF" } else { "a control character" };
            return Err(format!("line {number} has {name} (U+{:04X})", u32::from(sign)));
        }
    }
    Ok(text.strip_suffix('\n').unwrap_or(&text).to_owned())
}

/// Says why an accepted signal may not continue its job.
fn print_notices(id: JobId, args: &SendArgs, receipt: SignalReceipt, session: &Session) {
    if receipt.duplicate {
        narrate("raftq: the job already had this signal");
    }
    if receipt.status == Status::Failed {
        let program = session.program();
        narrate(&format!(
            "raftq: the job has failed, and keeps the signal for: {program} dead retry {id}"
        ));
    }
    match (receipt.status == Status::Pending).then(|| awaited_signal(id, session)).flatten() {
        Some((name, _)) if name != args.name => narrate(&format!(
            "raftq: the job has the signal {:?}, but is waiting for {name:?}",
            args.name
        )),
        Some(_) if receipt.duplicate => {
            narrate("raftq: the job is waiting for another value, which needs a new --key");
        }
        Some(_) | None => {}
    }
}
