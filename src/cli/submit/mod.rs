//! The `submit` subcommand.

pub(super) mod array;
pub(super) mod array_args;
pub mod atomic;
pub mod batch;
pub mod batch_lines;
mod braces;
mod csv_cells;
mod csv_rows;
mod csv_table;
pub(super) mod here;
mod json_objects;
pub(super) mod local_options;
#[cfg(test)]
mod option_tests;
mod output_files;
mod past_start_times;
mod payload_template;
pub(super) mod placement;
mod program_text;
mod range;
mod secrets;
mod shell_lines;
mod template;
pub mod unique_conflicts;
mod word;

pub use crate::cli::support::job_output::{print_output, print_result};
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;

use crate::cli::jobs;
use crate::cli::submit::csv_rows::Separator;
use crate::cli::submit::local_options::resolve_paths_env_and_stdin;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate, worse};
use crate::cli::support::job_ids;
use crate::cli::support::job_ids::LookupPurpose;
use crate::cli::support::output::{Out, stdout_may_be_closed};
use crate::cli::support::session::Session;
use crate::cli::whole_output;
use crate::cli::workers::{self, Need};
use crate::clock;
use crate::collections::CollectExt;
use crate::format::display::format_command_line;
use crate::format::display::quote;
use crate::format::job_options::{At, JobOptions};
use crate::format::job_references::Named;
use crate::format::json::SubmittedShape;
use crate::format::new_job::fault;
use crate::format::times;
use crate::jobs::job::{BODY_BYTES_MAX, Body, JobView, NewJob, Status};
use crate::jobs::terminal::is_control_or_bidi_char;
use crate::types::{Index, JobId, QueueName};
use crate::wire::message::Submitted;

const EXAMPLES: &str = "\
Examples:
  raftq submit -- echo hello                     print the job's id
  raftq submit --wait -- sh -c 'date; hostname'  print the command's output
  raftq submit --queue mail --payload @a.txt     send a payload to your own worker
  raftq submit --in 10m --retries 3 -- ./fetch   start in 10 minutes; up to 4 attempts
  raftq submit --at 03:00 --ttl 1h -- ./backup   start between 03:00 and 04:00, or expire
  raftq submit --tag gpu --priority 9 -- ./run   high priority, on a node with --tag gpu
  raftq submit --here --stdout log -- make       in this directory and environment
  raftq submit --after $A,$B -- ./merge          after both jobs have completed
  raftq submit --array 1-99 -- ./sim {index}     99 jobs under one id
  raftq submit --csv a.csv -- ./convert {name}   one job per row
  raftq submit --lines commands.txt              one job per shell command
  raftq submit --batch jobs.jsonl --atomic       all jobs or none
  raftq submit --batch jobs.jsonl                one job per line, such as:
      {\"command\":[\"sh\",\"-c\",\"sleep 1; date\"]}
      {\"queue\":\"mail\",\"payload\":\"some text\",\"in\":\"10m\",\"retries\":3}
      {\"command\":[\"./run\"],\"tag\":[\"gpu\",\"zone=a\"],\"job-timeout\":\"2h\"}

The id is printed only after a majority of nodes have the job on disk. Exit code 6 means that the \
outcome is unknown, and the error message shows how to resubmit. Resubmitting is safe, because an \
id is accepted only once. If the job is accepted but its id cannot be printed (full disk, closed \
pipe), the id goes to stderr and the exit code is 1. If stdout is /dev/null or was closed from the \
start, the id goes to stderr and the exit code is 0.

A batch line can set any option by its long name; the command line supplies the defaults. The \
output has one line per job, in order. The line is the job's id, or is empty if the job was \
rejected. The line number and reason of each rejection go to stderr. With --json, each job that is \
not awaited has a \"line\" key.

Awaited jobs (--wait, or \"wait\":true) print their output instead of an id. Their output follows \
the ids, in order. Awaited jobs that did not complete are listed on stderr. The exit code of a \
batch is the first of 6, 7, 4, 2, 3, 1 and 8 that applies to any job, or else 0.

With --atomic, a batch is rejected if it repeats an id or a unique key, or if another job already \
has one of its unique keys. It is safe to resubmit the same lines with the same ids.

Each argument is limited to 131071 bytes. A whole command or a payload is limited to 1 MiB.

The command runs with RAFTQ_JOB_ID, RAFTQ_QUEUE, RAFTQ_ATTEMPT, RAFTQ_FENCE and RAFTQ_ADDRS set. \
It can report progress with `raftq progress 40`, and exit with code 75 to be retried later. A \
command can run twice: if its node is lost, another node starts the next attempt with a higher \
fence.";

/// Options of `submit`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES, override_usage = "raftq submit [OPTIONS] -- CMD [ARG]...\n       \
    raftq submit [OPTIONS] --payload TEXT|@FILE|-\n       raftq submit [OPTIONS] --batch FILE|-")]
pub struct SubmitArgs {
    /// The command and its arguments, run by a node without a shell.
    #[arg(last = true, value_name = "CMD", conflicts_with_all = ["payload", "batch"])]
    pub command: Vec<String>,

    /// The queue. Within a priority and group, its jobs start in FIFO order.
    #[arg(long, value_name = "Q", default_value = "default")]
    pub queue: QueueName,

    /// The job's id (32 hex digits), generated by default. Use it to resubmit safely after an
    /// unknown outcome.
    #[arg(long, value_name = "ID", conflicts_with = "batch")]
    pub id: Option<JobId>,

    /// Wait for the job and print its output instead of its id; exit code 8 if it fails, and 1 if a
    /// command's output is incomplete.
    #[arg(long)]
    pub wait: bool,

    /// Submit a payload for your own worker: text, a file's contents, or stdin (-).
    ///
    /// Nodes run only commands, so the job waits until one of your workers serves the queue.
    #[arg(long, value_name = "TEXT|@FILE|-", allow_hyphen_values = true)]
    #[arg(conflicts_with = "batch")]
    pub payload: Option<String>,

    /// Submit jobs from a JSON file or stdin (-): one object per line, or an array.
    ///
    /// If any line is invalid, nothing is submitted. An empty batch is not an error.
    ///
    /// Trailing commas are ignored, and so are commas, code fences and # or // comments between
    /// objects. A single value can stand for a list, and 3.0 or "3" for an integer. A key whose
    /// value is null is ignored.
    #[arg(long, value_name = "FILE|-")]
    pub batch: Option<PathBuf>,

    /// Submit one job per row of a CSV table whose first line names the columns.
    ///
    /// In the command and in the values of --env, --chdir, --group and --unique, {name} is replaced
    /// by the cell in the column `name`. A cell is never split into words. Write {name?} to allow
    /// an empty cell.
    ///
    /// Braces that name no column are an error, unless they are clearly code: {}, ${HOME}, {a,b},
    /// {print $1}, JSON, {{.Id}} and {{ name }}. For other literal braces, write {{word}}.
    ///
    /// Placeholders also work in --queue, --tag, --slots, --need, --meta, --stdout, --stderr and
    /// --payload. If the payload is JSON, such as '{"to":"{email}"}', cells are escaped. With
    /// --queue and neither a command nor --payload, each row becomes a payload: a JSON object of
    /// its cells.
    ///
    /// An empty {name?} omits that --group, --queue, --tag, --slots or --need. {file_name} also
    /// matches the column `File Name`. A line break in a quoted cell becomes LF.
    ///
    /// The header is the first row that has every column that the placeholders name; up to 10
    /// shorter title rows above it are skipped. Cells are trimmed if the header has spaces after
    /// its separators. Empty rows and a Markdown table's rule are skipped, and a row with the wrong
    /// number of cells is rejected.
    ///
    /// Without placeholders, the header is the first row, unless it is a title that ends in empty
    /// cells. The file is rejected if the second row looks more like the header.
    #[arg(long, value_name = "FILE|-", conflicts_with_all = ["batch", "lines", "id"])]
    pub csv: Option<PathBuf>,

    /// The separator of --csv: one character, or `tab`.
    ///
    /// By default it is the comma, semicolon, tab or | in the header. A header with several of
    /// these outside quotes needs this option.
    #[arg(long, value_name = "CHAR", requires = "csv")]
    #[arg(conflicts_with_all = ["batch", "lines", "id"])]
    pub separator: Option<Separator>,

    /// Submit each line of a file or stdin (-) as a job for sh -c, skipping blank lines and
    /// comments.
    #[arg(long, value_name = "FILE|-", num_args = 0..=1, default_missing_value = "-")]
    #[arg(conflicts_with_all = ["command", "payload", "id"])]
    pub lines: Option<PathBuf>,

    /// Submit all jobs of the batch or none (up to 1024 jobs and 2 MiB).
    #[arg(long)]
    pub atomic: bool,

    /// Report a batch's progress on stderr every few seconds.
    ///
    /// By default, progress is reported if stderr is a terminal and stdout is not.
    #[arg(long)]
    pub progress: bool,

    /// Print the job's log index on stderr as index=N. For a batch, this is the last job's index.
    ///
    /// A read with --min-index N sees the job on any node. The output of --json always includes
    /// "index".
    #[arg(long)]
    pub show_index: bool,

    /// Cancel and replace a pending job that has the same --unique key.
    ///
    /// The exit code is 1 if that job is running or other jobs are waiting for it. In a batch, this
    /// flag applies to the lines that have a unique key.
    ///
    /// The new job has its own id, and joins the end of the queue. A job that has completed or
    /// belongs to a batch cannot be replaced.
    #[arg(long)]
    pub replace: bool,

    /// Scheduling, placement, timeout and retry options.
    #[command(flatten)]
    pub options: JobOptions,

    /// Whether the job is a batch's callback. Only `batch open` sets this.
    #[arg(skip)]
    pub hold: bool,
}

impl SubmitArgs {
    /// Returns the batch file, if any.
    #[must_use]
    pub fn source(&self) -> Option<&Path> {
        self.batch.as_deref().or(self.csv.as_deref()).or(self.lines.as_deref())
    }

    /// Returns a copy with partial ids and id files resolved to full ids.
    pub(super) fn with_full_ids(&self, session: &Session) -> Result<Self, Failure> {
        let inputs = [self.source(), self.payload.as_deref().map(Path::new)];
        Ok(Self { options: with_full_ids(&self.options, inputs, session)?, ..self.clone() })
    }

    fn job_options(&self) -> JobOptions {
        JobOptions {
            hold: self.hold,
            replace: self.replace.then_some(true),
            ..self.options.clone()
        }
    }
}

/// Resolves partial ids and id files to full ids. `inputs` are the other files that will be read.
pub(super) fn with_full_ids(
    options: &JobOptions,
    inputs: [Option<&Path>; 2],
    session: &Session,
) -> Result<JobOptions, Failure> {
    let stdin = Some(Path::new("-"));
    let is_stdin_taken = inputs.contains(&stdin) || options.stdin_file.as_deref() == stdin;
    let mut options = options.clone();
    if let Some(after) = &mut options.after {
        if after.contains(&Named::Stdin) && is_stdin_taken {
            return Err(Failure::usage("stdin can be read only once: write --after @FILE"));
        }
        let ids = job_ids::resolve_all(after, LookupPurpose::Change, session)?;
        if ids.is_empty() {
            return Err(Failure::usage(
                "the --after list is empty: omit the option to start the job immediately",
            ));
        }
        *after = ids.into_iter().map(Named::from).collect();
    }
    if let Some(batch) = &mut options.in_batch {
        *batch = job_ids::resolve_one(batch, LookupPurpose::Change, session)?.into();
    }
    Ok(options)
}

pub fn run(args: &SubmitArgs, session: &Session, out: &mut Out) -> Outcome {
    if args.atomic {
        return Err(Failure::usage("--atomic requires a batch: add --batch FILE|-"));
    }
    let args = &args.with_full_ids(session)?;
    let deadline = Deadline::after(session.limit());
    let id = args.id.unwrap_or_else(Session::new_id);
    let job = build_job(args, id)?;
    let needs = Need::of(&job).into_iter().collect_set();
    let submitted = session
        .submit(job.clone())
        .map_err(|failure| with_recovery_hints(failure, id, args, session))?;
    if submitted.id != id {
        narrate(&format!("raftq: {}", unique_conflicts::told(&job, submitted.id, session)));
    }
    let id = submitted.id;
    print_log_index(submitted.index, args);
    if !args.wait {
        print_id(&submitted, session, out)?;
    } else if io::stderr().is_terminal() {
        narrate(&format!(
            "raftq: job {id} accepted; waiting for it to finish (ctrl-c leaves it running)"
        ));
    }
    // Print the full time, because a time of day leaves the date and time zone unclear.
    if let Some(At(at)) =
        args.options.at.filter(|at| at.0 <= clock::wall() || io::stderr().is_terminal())
    {
        let (at, is_past) = (times::written(at), at <= clock::wall());
        let says =
            if is_past { "is not delayed: its start time is in the past:" } else { "waits until" };
        narrate(&format!("raftq: job {id} {says} {at}"));
    }
    // An existing job may have finished, or have other needs by now.
    if submitted.created {
        workers::warn_unserved(&needs, deadline, session);
    }
    if !args.wait {
        return Ok(Exit::Ok);
    }
    let job = jobs::wait_for_one(session, id, deadline).map_err(|failure| {
        // The job exists even though the wait failed, so the message must include its id.
        let is_named = failure.exit == Exit::Unknown && failure.message.contains(&id.to_string());
        let failure = once_taken(failure);
        if is_named {
            return failure;
        }
        let message =
            format!("job {id} was accepted, but its result is unknown: {}", failure.message);
        Failure::new(failure.exit, message)
            .hint(format!("To keep waiting: {} wait {id}", session.program()))
    })?;
    print_finished_job(&job, session, out)
}

/// Builds the single job that these arguments describe.
pub(super) fn build_job(args: &SubmitArgs, id: JobId) -> Result<NewJob, Failure> {
    let asked = resolve_paths_env_and_stdin(args.job_options(), args.payload.is_none());
    let options = asked.and_then(|asked| asked.options()).map_err(Failure::usage)?;
    let job = NewJob { id, queue: args.queue.clone(), body: body_from_args(args)?, options };
    match fault(&job.body).or_else(|| job.body.misfit(job.options.as_ref()?)) {
        Some(fault) => Err(Failure::usage(fault)),
        None => Ok(job),
    }
}

pub(super) fn print_log_index(index: Option<Index>, args: &SubmitArgs) {
    if let Some(index) = index.filter(|_| args.show_index) {
        narrate(&format!("raftq: index={index}"));
    }
}

fn print_id(submitted: &Submitted, session: &Session, out: &mut Out) -> Result<(), Failure> {
    let printed = if session.json() {
        out.json(&SubmittedShape::from(submitted))
    } else {
        out.line(&submitted.id.to_string())
    };
    flush_printed_id(submitted.id, printed, session, out)
}

/// Flushes an accepted job's id to stdout. If the write fails, the error includes the id.
pub(super) fn flush_printed_id(
    id: JobId,
    printed: Result<(), Failure>,
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    printed.and_then(|()| out.flush()).map_err(|failure| {
        let why = failure.message;
        Failure::other(format!("job {id} was accepted, but printing its id failed: {why}"))
            .hint(format!("To see it: {} get {id}", session.program()))
    })?;
    if stdout_may_be_closed() {
        narrate(&format!("raftq: job {id} was accepted; stdout is closed or /dev/null"));
    }
    Ok(())
}

/// Changes an "unreachable" failure to "unknown" for an accepted job. Exit code 4 (unreachable)
/// would wrongly promise that nothing will run.
#[must_use]
pub fn once_taken(failure: Failure) -> Failure {
    let exit = if failure.exit == Exit::Unreachable { Exit::Unknown } else { failure.exit };
    Failure { exit, ..failure }
}

/// Prints the job's output, and fails unless the job completed.
fn print_finished_job(job: &JobView, session: &Session, out: &mut Out) -> Outcome {
    let exit = whole_output::print_whole_output(job, session, out).map_err(|failure| {
        failure.hint(format!("To see it: {} get {}", session.program(), job.id))
    })?;
    if job.status == Status::Completed {
        return Ok(exit);
    }
    Err(Failure::new(worse(exit, Exit::JobFailed), jobs::describe_end(job)))
}

fn body_from_args(args: &SubmitArgs) -> Result<Body, Failure> {
    if let Some(payload) = &args.payload {
        return read_payload(payload).map(Body::Payload);
    }
    if args.command.is_empty() {
        return Err(Failure::usage("missing command: put it after two dashes")
            .hint("raftq submit -- echo hello")
            .hint("raftq submit --wait -- sh -c 'date; hostname'")
            .hint("raftq submit --queue mail --payload 'some text'")
            .hint("For all options: raftq submit --help"));
    }
    Ok(Body::Command(args.command.clone()))
}

/// Reads a payload from `TEXT`, `@FILE` or `-`, up to the size limit.
pub(super) fn read_payload(text: &str) -> Result<Bytes, Failure> {
    if text == "-" {
        return read_payload_up_to_limit(io::stdin().lock(), "stdin");
    }
    let Some(path) = text.strip_prefix('@') else {
        return Ok(Bytes::copy_from_slice(text.as_bytes()));
    };
    let file = File::open(path).map_err(|error| {
        Failure::usage(format!("cannot read the payload from {path}: {error}")).hint(format!(
            "For a text that begins with @: printf %s {} | raftq submit --payload - ...",
            quote(text)
        ))
    })?;
    read_payload_up_to_limit(file, path)
}

fn read_payload_up_to_limit(source: impl Read, name: &str) -> Result<Bytes, Failure> {
    let mut bytes = Vec::new();
    // Read one byte over the limit, to detect a payload that is too large.
    let limit = u64::try_from(BODY_BYTES_MAX).unwrap_or(u64::MAX).saturating_add(1);
    source
        .take(limit)
        .read_to_end(&mut bytes)
        .map_err(|error| Failure::usage(format!("cannot read the payload from {name}: {error}")))?;
    if bytes.len() > BODY_BYTES_MAX {
        return Err(Failure::usage(format!(
            "the payload in {name} is over the limit of {BODY_BYTES_MAX} bytes (1 MiB)"
        ))
        .hint("Store the data where workers can read it, and submit its location instead."));
    }
    Ok(Bytes::from(bytes))
}

/// Adds recovery commands to a submit whose outcome is unknown.
fn with_recovery_hints(
    failure: Failure,
    id: JobId,
    args: &SubmitArgs,
    session: &Session,
) -> Failure {
    if failure.exit != Exit::Unknown {
        return failure;
    }
    let program = session.program();
    let verb = if args.hold { "batch open" } else { "submit" };
    let mut again = format!("{program} {verb} --id {id}");
    if args.queue != QueueName::default() {
        again.push_str(&format!(" --queue {}", args.queue));
    }
    again.push_str(&args.job_options().flags());
    if args.wait {
        again.push_str(" --wait");
    }
    if let Some(payload) = &args.payload {
        again.push_str(&format!(" --payload {}", quote(payload)));
    } else {
        again.push_str(&format!(" -- {}", format_command_line(&args.command)));
    }
    let message = format!("it is unknown whether job {id} was accepted: {}", failure.message);
    Failure::new(Exit::Unknown, message)
        .hint(format!("Check:                       {program} get {id}"))
        .hint(format!("Or resubmit (no duplicates): {}", printf_escape_control_chars(&again)))
}

/// Rewrites the control characters in a shell's single quotes, so that the command stays exact when
/// it is printed.
fn printf_escape_control_chars(command: &str) -> String {
    let each = |c: char| match is_control_or_bidi_char(c) && !matches!(c, '\t' | '\n') {
        true => {
            let octal: Vec<String> =
                c.to_string().bytes().map(|it| format!("\\{it:03o}")).collect();
            format!(r#"'"$(printf '{}')"'"#, octal.concat())
        }
        false => c.to_string(),
    };
    command.chars().map(each).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_command_with_control_characters_runs_unchanged_in_sh() {
        let word = "it's\u{1b}[2J\r\n\u{202e}";
        let command = printf_escape_control_chars(&format_command_line(&[
            "printf".into(),
            "%s".into(),
            word.into(),
        ]));
        assert_eq!(crate::jobs::terminal::replace_control_chars(&command), command);
        let output = std::process::Command::new("sh").args(["-c", &command]).output().unwrap();
        assert_eq!(output.stdout, word.as_bytes());
    }
}
