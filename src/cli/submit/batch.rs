//! `submit --batch`: validates every line of a batch, then submits the jobs.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::cli::jobs;
use crate::cli::submit::atomic;
use crate::cli::submit::batch_lines::{Defaults, Form, Item, Items};
use crate::cli::submit::local_options::resolve_paths_env_and_stdin;
use crate::cli::submit::past_start_times::PastStartTimes;
use crate::cli::submit::placement::TemplatedFlags;
use crate::cli::submit::template::check_non_csv_placeholders;
use crate::cli::submit::unique_conflicts::Keys;
use crate::cli::submit::{self, SubmitArgs};
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate, worse};
use crate::cli::support::output::Out;
use crate::cli::support::progress_line::Count;
use crate::cli::support::result_collector::Collector;
use crate::cli::support::session::Session;
use crate::cli::whole_output;
use crate::cli::workers::{self, Need};
use crate::format::job_options::JobOptions;
use crate::format::json::BatchShape;
use crate::format::times;
use crate::jobs::groups::RejectedGroups;
use crate::jobs::job::Status;
use crate::phrases::NOTHING_SUBMITTED;
use crate::types::{Index, JobId, QueueName};
use crate::wire::message::{BATCH_JOBS_MAX, Refusal, Submitted};
use crate::wire::request::{BATCH_BYTES_MAX, job_bytes_max};

/// Maximum size of a batch from stdin or a pipe. A larger batch must be a file.
pub const SPOOL_BYTES_MAX: u64 = 4 << 30;

/// Maximum jobs per request. If a response is lost, up to this many jobs have an unknown outcome.
const CHUNK_JOBS_MAX: usize = BATCH_JOBS_MAX;

/// Maximum bytes per request. A job above this limit is sent alone, and always fits in a request.
pub(super) const CHUNK_BYTES_MAX: usize = BATCH_BYTES_MAX / 4;

/// Maximum number of jobs that `--wait` waits for. Each uses about 70 bytes. For later jobs, only
/// the id is printed.
const AWAITED_MAX: usize = 10_000_000;

/// Limits the search for matching workers to this many distinct requirements.
pub(super) const NEEDS_SHOWN_MAX: usize = 16;

pub(in crate::cli) fn submit_batch_file(
    source: &Path,
    args: &SubmitArgs,
    placement: &TemplatedFlags,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let args = &args.with_full_ids(session)?;
    let form = input_format(args, placement)?;
    let mut input = Input::open(source)?;
    times::hold_now();
    // Validate the defaults here, to report an error once instead of for each line.
    let mut options = resolve_paths_env_and_stdin(args.options.clone(), source != Path::new("-"))
        .map_err(Failure::usage)?;
    if args.csv.is_some() {
        // Each row has its own paths.
        (options.stdout, options.stderr) = (None, None);
    }
    options.options().map_err(Failure::usage)?;
    // With `--csv`, the group is a template, which must not become the default of a row.
    let group = options.group.clone().filter(|_| args.csv.is_none());
    let options = JobOptions { replace: args.replace.then_some(true), group, ..options };
    let file = (source != Path::new("-")).then(|| source.to_owned());
    let defaults = Defaults { queue: args.queue.clone(), options, form, file };
    if args.atomic {
        return submit_batch_atomically(
            Items::with_templated_flags(input, &defaults, placement),
            args,
            session,
            out,
        );
    }
    let mut checked = Items::with_templated_flags(&mut input, &defaults, placement);
    let mut total = 0;
    while checked.next_item()?.is_some() {
        total += 1;
    }
    checked.tell_skipped();
    if total == 0 {
        narrate("raftq: nothing to submit: the batch is empty");
        return Ok(Exit::Ok);
    }
    input
        .file
        .rewind()
        .map_err(|error| Failure::other(format!("cannot read the batch again: {error}")))?;
    let deadline = Deadline::after(session.limit());
    let mut sender = BatchSender::new(session, args.wait, deadline);
    sender.count = Count::begin(total, args.progress);
    let mut items = Items::with_templated_flags(&input.file, &defaults, placement);
    sender.send_all(&mut items, out).inspect_err(|_| sender.report_unprinted_ids(0))?;
    sender.summarize_and_wait(args, out)
}

fn submit_batch_atomically(
    mut items: Items<'_, Input>,
    args: &SubmitArgs,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let items = atomic::collect(&mut items)?;
    if items.is_empty() {
        narrate("raftq: nothing to submit: the batch is empty");
        return Ok(Exit::Ok);
    }
    let deadline = Deadline::after(session.limit());
    let mut sender = BatchSender::new(session, args.wait, deadline);
    sender.send_atomic(items, out).inspect_err(|_| sender.report_unprinted_ids(0))?;
    sender.summarize_and_wait(args, out)
}

/// An accepted job to wait for.
struct AwaitedJob {
    line: u64,
    id: JobId,
}

/// Groups jobs into requests, sends them and counts the results.
struct BatchSender<'a> {
    session: &'a Session,
    wait_all: bool,
    chunk: Vec<Item>,
    chunk_bytes: usize,
    /// The groups whose remaining jobs are not sent.
    rejected: RejectedGroups<Refusal>,
    awaited: Vec<AwaitedJob>,
    /// The collector starts as soon as the first awaited job is accepted. That job may finish long
    /// before the last job is submitted.
    collector: Option<Collector>,
    deadline: Deadline,
    needs: BTreeSet<Need>,
    keys: Keys,
    past_start_times: PastStartTimes,
    accepted: u64,
    /// The highest log index of an accepted job.
    index: Option<Index>,
    rejected_count: u64,
    /// The worst exit code of a rejected job.
    worst_exit: Exit,
    /// The progress line, if shown.
    count: Option<Count>,
}

impl<'a> BatchSender<'a> {
    fn new(session: &'a Session, wait_all: bool, deadline: Deadline) -> Self {
        Self {
            session,
            wait_all,
            chunk: Vec::new(),
            chunk_bytes: 0,
            rejected: RejectedGroups::new(),
            awaited: Vec::new(),
            collector: None,
            deadline,
            needs: BTreeSet::new(),
            keys: Keys::default(),
            past_start_times: PastStartTimes::default(),
            accepted: 0,
            index: None,
            rejected_count: 0,
            worst_exit: Exit::Ok,
            count: None,
        }
    }

    fn send_all<R: Read>(
        &mut self,
        items: &mut Items<'_, R>,
        out: &mut Out,
    ) -> Result<(), Failure> {
        while let Some(item) =
            items.next_item().map_err(|failure| self.file_changed_error(&failure))?
        {
            if self.must_flush_before(&item) {
                self.send_chunk(out)?;
            }
            self.chunk_bytes = self.chunk_bytes.saturating_add(job_bytes_max(&item.job));
            self.chunk.push(item);
        }
        self.send_chunk(out)
    }

    fn must_flush_before(&self, item: &Item) -> bool {
        let bytes = self.chunk_bytes.saturating_add(job_bytes_max(&item.job));
        !self.chunk.is_empty() && (self.chunk.len() >= CHUNK_JOBS_MAX || bytes > CHUNK_BYTES_MAX)
    }

    /// Sends the chunk and prints each job's id. A rejected job gets an empty line, so that output
    /// lines match input lines. For an awaited job, the output is printed later instead of the id.
    fn send_chunk(&mut self, out: &mut Out) -> Result<(), Failure> {
        let chunk = std::mem::take(&mut self.chunk);
        self.chunk_bytes = 0;
        let (Some(first), Some(last)) = (chunk.first(), chunk.last()) else { return Ok(()) };
        let (first, last) = (first.line, last.line);
        let jobs = chunk.iter().map(|item| item.job.clone()).collect();
        let results = self
            .session
            .submit_batch_part(jobs, &mut self.rejected)
            .map_err(|failure| self.explain_failed_chunk(failure, &chunk, first, last))?;
        self.record_and_print_results(&chunk, results, out)?;
        if let Some(count) = &mut self.count {
            count.show(self.accepted + self.rejected_count, self.rejected_count);
        }
        Ok(())
    }

    fn send_atomic(&mut self, items: Vec<Item>, out: &mut Out) -> Result<(), Failure> {
        let jobs = items.iter().map(|item| item.job.clone()).collect();
        let submitted = self.session.submit_atomic(jobs);
        let submitted =
            submitted.map_err(|not_taken| atomic::explain(not_taken, &items, self.session))?;
        self.record_and_print_results(&items, submitted.into_iter().map(Ok).collect(), out)
    }

    /// Records each result, and prints it unless `--wait` applies to the job.
    fn record_and_print_results(
        &mut self,
        chunk: &[Item],
        results: Vec<Result<Submitted, Failure>>,
        out: &mut Out,
    ) -> Result<(), Failure> {
        if let Some(count) = &mut self.count {
            count.make_room();
        }
        let last = chunk.last().map_or(0, |item| item.line);
        let mut shown = Vec::with_capacity(chunk.len());
        let waited_before = self.awaited.len();
        for (item, result) in chunk.iter().zip(results) {
            let is_waited = (self.wait_all || item.wait) && self.awaited.len() < AWAITED_MAX;
            match &result {
                Ok(submitted) => self.record_accepted(item, submitted, is_waited),
                Err(failure) => self.report_rejected_or_unknown(item, failure),
            }
            if !is_waited {
                shown.push(BatchShape::new(
                    item.line,
                    result.as_ref().map_err(|failure| failure.message.as_str()),
                ));
            }
        }
        let ids: Vec<JobId> = self.awaited.iter().skip(waited_before).map(|job| job.id).collect();
        match &self.collector {
            Some(collector) => collector.add_jobs(&ids),
            None if ids.is_empty() => {}
            None => {
                self.collector = Some(Collector::start(self.session, &ids, false, self.deadline))
            }
        }
        self.print_submit_results(&shown, out).map_err(|failure| {
            let taken = shown.iter().filter_map(|shape| shape.id().map(|id| (shape.line(), id)));
            taken.for_each(|(line, id)| {
                narrate(&format!("raftq: line {line}: job {id} was accepted"))
            });
            let why = format!("the ids could not be printed: {}", failure.message);
            Failure::new(worse(self.worst_exit, Exit::Failure), why)
                .hint(format!("Nothing after line {last} was sent."))
        })
    }

    fn clear_progress_line(&mut self) {
        if let Some(count) = &mut self.count {
            count.clear();
        }
    }

    fn print_submit_results(&self, shown: &[BatchShape], out: &mut Out) -> Result<(), Failure> {
        for shape in shown {
            if self.session.json() {
                out.json(shape)?;
            } else {
                out.line(shape.id().unwrap_or_default())?;
            }
        }
        out.flush()
    }

    fn record_accepted(&mut self, item: &Item, submitted: &Submitted, is_waited: bool) {
        let id = submitted.id;
        if id != item.job.id
            && let Some(warning) = self.keys.look(item.line, &item.job, id, self.session)
        {
            self.clear_progress_line();
            narrate(&format!("raftq: {warning}"));
        }
        self.accepted += 1;
        self.index = self.index.max(submitted.index);
        if id == item.job.id
            && let Some(warning) =
                self.past_start_times.next_warning_if_start_is_past(item.line, &item.job)
        {
            self.clear_progress_line();
            narrate(&format!("raftq: {warning}"));
        }
        if is_waited {
            self.awaited.push(AwaitedJob { line: item.line, id });
        }
        if submitted.created && self.needs.len() < NEEDS_SHOWN_MAX {
            self.needs.extend(Need::of(&item.job));
        }
    }

    /// Reports a job that was rejected or whose outcome is unknown.
    fn report_rejected_or_unknown(&mut self, item: &Item, failure: &Failure) {
        self.clear_progress_line();
        self.rejected_count += 1;
        self.worst_exit = worse(self.worst_exit, failure.exit);
        let (line, id, program) = (item.line, item.job.id, self.session.program());
        if failure.exit == Exit::Unknown {
            narrate(&format!(
                "raftq: line {line}: it is unknown whether job {id} was accepted; check: {program} \
                 get {id}"
            ));
        } else {
            narrate(&format!("raftq: line {line}: job {id} was not accepted: {}", failure.message));
        }
    }

    /// Reports the ids of awaited jobs that have not been printed. Skips the first `shown` jobs.
    fn report_unprinted_ids(&mut self, shown: usize) {
        self.clear_progress_line();
        for AwaitedJob { line, id } in self.awaited.iter().skip(shown) {
            narrate(&format!(
                "raftq: line {line}: job {id} was accepted, but its result is unknown"
            ));
        }
    }

    /// Explains a failed request: what happened to its jobs, and which jobs were not sent.
    fn explain_failed_chunk(
        &mut self,
        failure: Failure,
        chunk: &[Item],
        first: u64,
        last: u64,
    ) -> Failure {
        self.clear_progress_line();
        let taken = self.accepted;
        if failure.exit == Exit::Unknown {
            chunk.iter().for_each(|item| self.report_rejected_or_unknown(item, &failure));
            return Failure::new(
                Exit::Unknown,
                format!("the outcome of lines {first} to {last} is unknown: {}", failure.message),
            )
            .hint(format!(
                "{taken} earlier jobs were accepted; nothing after line {last} was sent."
            ));
        }
        let exit = worse(self.worst_exit, failure.exit);
        Failure::new(exit, format!("stopped at line {first}: {}", failure.message)).hint(format!(
            "{taken} earlier jobs were accepted. No job at or after line {first} \
                was accepted."
        ))
    }

    /// Builds the error for a file that changed while it was being read.
    fn file_changed_error(&self, failure: &Failure) -> Failure {
        let why = NOTHING_SUBMITTED.removed_from(&failure.message);
        Failure::new(
            worse(self.worst_exit, Exit::Failure),
            format!("the batch changed while it was being read: {why}"),
        )
        .hint(format!("{} jobs were accepted before that.", self.accepted))
    }

    /// Prints the summary. With `--wait`, also waits for the jobs.
    fn summarize_and_wait(mut self, args: &SubmitArgs, out: &mut Out) -> Outcome {
        if let Some(count) = self.count.take() {
            count.end(self.accepted + self.rejected_count, self.rejected_count);
        }
        self.keys.sum_up();
        submit::print_log_index(self.index, args);
        workers::warn_unserved(&self.needs, self.deadline, self.session);
        let mut exit = self.worst_exit;
        if let Some(collector) = self.collector.take() {
            exit = worse(exit, self.wait_and_print_output(&collector, out)?);
        }
        if self.rejected_count > 0 {
            return Err(Failure::new(
                exit,
                format!(
                    "{} jobs were accepted, {} were not accepted or have an unknown outcome",
                    self.accepted, self.rejected_count
                ),
            ));
        }
        Ok(exit)
    }

    /// Waits for the jobs in order, prints their output, and reports those that did not complete.
    fn wait_and_print_output(&mut self, collector: &Collector, out: &mut Out) -> Outcome {
        let (mut shown, mut printed) = (0, Exit::Ok);
        let json = self.session.json();
        let waited = jobs::show_collected_results(collector, |id, result| {
            let line = self.awaited.get(shown).map_or(0, |waited| waited.line);
            match result {
                Ok(job) => {
                    if job.status.is_final() {
                        printed = worse(
                            printed,
                            whole_output::print_whole_output(job, self.session, out)?,
                        );
                    } else if json {
                        submit::print_output(job, json, out)?;
                    }
                    if !job.status.is_final() {
                        let late = jobs::out_of_time(self.session, job);
                        narrate(&format!("raftq: line {line}: {}", late.message));
                    } else if job.status != Status::Completed {
                        narrate(&format!("raftq: line {line}: {}", jobs::describe_end(job)));
                    }
                }
                Err(failure) => {
                    narrate(&format!("raftq: line {line}: job {id}: {}", failure.message));
                }
            }
            shown += 1;
            Ok(())
        });
        waited.map(|exit| worse(exit, printed)).map_err(|failure| {
            self.report_unprinted_ids(shown);
            let failure = submit::once_taken(failure);
            Failure { exit: worse(self.worst_exit, failure.exit), ..failure }
        })
    }
}

/// Reads the payload that the cells of a table fill.
pub(super) fn read_payload_template(text: &str, args: &SubmitArgs) -> Result<String, Failure> {
    if text == "-" && args.source() == Some(Path::new("-")) {
        return Err(Failure::usage("stdin can be read only once: write --payload @FILE"));
    }
    let bytes = submit::read_payload(text)?;
    crate::text::decode(&bytes).map(String::from).map_err(|why| {
        Failure::usage(format!("--payload {text}: {why}"))
            .hint("A payload with placeholders must be UTF-8 text.")
    })
}

fn input_format(args: &SubmitArgs, placement: &TemplatedFlags) -> Result<Form, Failure> {
    if args.csv.is_some() {
        let JobOptions { unique, group, chdir, env, stdout, stderr, .. } = args.options.clone();
        let payload =
            args.payload.as_deref().map(|text| read_payload_template(text, args)).transpose()?;
        // Without a command, the rows become payloads, which only make sense in a named queue.
        let has_queue = args.queue != QueueName::default() || placement.has_queue_template();
        let has_payloads = payload.is_some() || args.command.is_empty() && has_queue;
        let command = (!has_payloads).then(|| args.command.clone());
        let pattern = Box::new(JobOptions {
            payload,
            meta: args.options.meta.clone(),
            command,
            unique,
            group,
            chdir,
            env,
            stdout,
            stderr,
            ..JobOptions::default()
        });
        return Ok(Form::Csv { pattern, separator: args.separator });
    }
    check_non_csv_placeholders(&args.options)?;
    match &args.lines {
        Some(lines) if args.batch.is_some() && lines != Path::new("-") => Err(Failure::usage(
            "--batch and --lines both specify a file: submit one file at a \
                time",
        )),
        Some(_) => Ok(Form::Shell),
        None => Ok(Form::Json),
    }
}

/// A batch that can be read twice. A stream is copied to a file during validation, so the copying
/// stops at the first invalid line.
struct Input {
    /// The batch file, or the copy of what has been read from `stream`.
    file: File,
    stream: Option<Box<dyn Read>>,
    copied_bytes: u64,
}

impl Input {
    fn open(source: &Path) -> Result<Self, Failure> {
        let unreadable = |error: io::Error| {
            Failure::usage(format!("cannot read the batch from {}: {error}", source.display()))
        };
        if source == Path::new("-") {
            return Self::from_stream_via_temp_file(Box::new(io::stdin()));
        }
        let file = File::open(source).map_err(unreadable)?;
        let kind = file.metadata().map_err(unreadable)?;
        if kind.is_dir() {
            return Err(Failure::usage(format!(
                "{} is a directory, not a batch file",
                source.display()
            )));
        }
        if kind.is_file() {
            Ok(Self { file, stream: None, copied_bytes: 0 })
        } else {
            Self::from_stream_via_temp_file(Box::new(file))
        }
    }

    /// Creates an unlinked temporary file for the copy.
    fn from_stream_via_temp_file(stream: Box<dyn Read>) -> Result<Self, Failure> {
        let failed =
            |error: io::Error| Failure::other(format!("cannot create a temporary file: {error}"));
        let path = std::env::temp_dir().join(format!("raftq-batch-{}", Session::new_id()));
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .map_err(failed)?;
        std::fs::remove_file(&path).map_err(failed)?;
        Ok(Self { file, stream: Some(stream), copied_bytes: 0 })
    }
}

impl Read for Input {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(stream) = &mut self.stream else { return self.file.read(into) };
        let count = stream.read(into)?;
        self.copied_bytes += count as u64;
        if self.copied_bytes > SPOOL_BYTES_MAX {
            return Err(io::Error::other(
                "piped input is limited to 4 GiB: put the batch in a \
                file",
            ));
        }
        let copied = self.file.write_all(into.get(..count).unwrap_or_default());
        copied
            .map_err(|error| io::Error::other(format!("cannot write a copy to TMPDIR: {error}")))?;
        Ok(count)
    }
}
