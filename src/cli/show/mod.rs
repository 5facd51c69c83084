//! The `show` subcommand, and job descriptions that other subcommands share.

mod checkpoints;

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdout};
use std::time::Duration;

use clap::Args;

use crate::cli::arrays;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::job_ids;
use crate::cli::support::job_ids::LookupPurpose;
use crate::cli::support::output::Out;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::cli::whole_output::OutputCursor;
use crate::cli::workers::in_a_row;
use crate::format::display::{format_command_line, moment, or_nothing, plain};
use crate::format::job_references::Named;
use crate::format::json::JobShape;
use crate::format::number::Number;
use crate::format::resources::format_usage;
use crate::format::shapes::signals::describe_wait;
use crate::format::timeline::{Event, timeline};
use crate::format::timeline::{asked_until, view_without_cancelled_wait};
use crate::jobs::dependencies::{AfterFailed, Members};
use crate::jobs::duration::format_ms;
use crate::jobs::intake::Progress;
use crate::jobs::job::record::RunningLease;
use crate::jobs::job::signals::Signal;
use crate::jobs::job::{Body, JobView, Status};
use crate::jobs::options::{Options, PRIORITY_DEFAULT, Setup, Shown, UniqueUntil};
use crate::jobs::reason::roughly;
use crate::jobs::resources::{JobUsage, format_bytes};
use crate::phrases;
use crate::types::{Fence, Millis, WorkerId};
use crate::wire::reads::Detail;
use crate::worker::emptied_files;

/// Maximum time spent reading the logs of a job's attempts from their workers.
const LOGS_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum characters of a payload that a terminal shows.
const PAYLOAD_CHARS_MAX: usize = 200;

/// The same for a task, where one long argument must not hide the others.
const ARGUMENT_CHARS_MAX: usize = 2000;

/// Options of `show`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Shows the last attempt and up to 8 earlier ones, and any steps and signals. \
        For the job's output, use: raftq get ID\n\n\
        With --json, the output is the same as for `raftq get`. Its \"timeline\" lists these \
        events in order:\n  submitted (at_ms), held (until_ms), waits (until_ms), ended (at_ms \
        status),\n  attempt (attempt worker fence started_ms ended_ms exit_code error note).\n\
        The \"note\" key describes cleanup after an attempt that completed. A running job also \
        has \"attempt_lease\" (lease_ms worker_too_old detached_ms expires_ms) and any \
        \"resources\". A finished command has \"cpu_ms\" and \"peak_memory_bytes\". \
        \"earlier_usage\" has the same for earlier attempts. \"checkpoints\" lists any saved steps \
        and cursors (name kind attempt fence saved_ms duration_ms version value_bytes). \
        \"signals\" lists any waits and signals with their whole values (name signal key state \
        sleep value sender sent_ms until_ms), and \"waiting_for\" is the one that the job waits for."
)]
pub struct ShowArgs {
    /// The job's id, or its first or last digits.
    #[arg(value_name = "ID")]
    pub id: Named,

    /// Read options.
    #[command(flatten)]
    pub reads: ReadArgs,
}

pub fn run(args: &ShowArgs, session: &Session, out: &mut Out) -> Outcome {
    let id = job_ids::resolve_one(&args.id, LookupPurpose::Read(args.reads), session)?;
    print_job(
        &args.reads.fetch_job(id, Detail::Checkpoints, session)?,
        args.reads.when(),
        session,
        out,
    )
}

/// Prints a job. `when` is "now" or "then" (see [`ReadArgs::when`]).
pub(crate) fn print_job(job: &JobView, when: &str, session: &Session, out: &mut Out) -> Outcome {
    if session.json() {
        out.json(&JobShape::with_signal_values(job))?;
        return out.flush().map(|()| Exit::Ok);
    }
    let record = job.record();
    let fields = [
        ("id", job.id.to_string()),
        ("queue", job.queue.to_string()),
        ("status", job.status.as_str().into()),
        ("progress", progress_in_words(job)),
        ("job", describe_body(job)),
    ];
    print_fields(fields.into_iter().chain(option_and_usage_fields(job, session)), out)?;
    out.line("")?;
    for (at, what) in timeline_rows(job, when) {
        out.line(&format!("{at:<24}  {}", plain(&what)))?;
    }
    for (attempt, notice) in emptied_output_file_notices(job, session) {
        out.line(&format!("{:<24}  attempt {attempt}: {}", "warning", plain(&notice)))?;
    }
    checkpoints::print_checkpoints(&record.checkpoints, out)?;
    checkpoints::print_failures(&record.failures, out)?;
    checkpoints::print_signals(&record.signals, out)?;
    out.flush()?;
    // The summary lists the elements as they are now.
    if when == "now" {
        arrays::print_array_summary(job, session);
    }
    arrays::advice::print_elements_hint(job, session);
    Ok(Exit::Ok)
}

/// Returns what the logs say about output files that were emptied by attempts that resumed.
fn emptied_output_file_notices(job: &JobView, session: &Session) -> Vec<(u32, String)> {
    let record = job.record();
    let setup = job.options.as_ref().and_then(|options| options.setup.as_ref());
    let has_file = setup.is_some_and(|it| it.stdout_path.is_some() || it.stderr_path.is_some());
    if !has_file || record.checkpoints.is_empty() || job.past.is_empty() {
        return Vec::new();
    }
    let mut attempts: BTreeMap<Fence, u32> =
        job.fence.map(|it| (it, job.attempt)).into_iter().collect();
    attempts.extend(job.past.iter().map(|past| (past.fence, past.attempt)));
    let (deadline, mut found) = (Deadline::after(Some(LOGS_TIMEOUT)), Vec::new());
    for (fence, attempt) in attempts.into_iter().rev().filter(|(fence, _)| *fence != Fence(0)) {
        let log = if Some(fence) == job.fence && !job.output.is_empty() {
            job.output.clone()
        } else {
            let limit = deadline.left_at_most(LOGS_TIMEOUT);
            let piece =
                OutputCursor::at_start(job.id, fence).read_chunk_with_timeout(limit, session);
            piece.map(|piece| piece.bytes).unwrap_or_default()
        };
        let notices = emptied_files::leading_file_emptied_notices(&log)
            .map(|it| it.trim_start_matches("raftq: "));
        found.extend(notices.map(|notice| (attempt, notice.to_owned())));
    }
    found.reverse();
    found
}

/// Formats the job's last progress report and its time. Empty if there is none.
#[must_use]
pub fn progress_in_words(job: &JobView) -> String {
    let describe = |it: &Progress| format!("{} (at {})", it.in_words(), moment(it.at_ms));
    job.progress.as_ref().map(describe).unwrap_or_default()
}

/// Formats the job's body in one line. Empty if it is unknown.
#[must_use]
pub fn body_in_words(job: &JobView) -> String {
    match &job.body {
        Some(Body::Command(words)) => format_command_line(words),
        Some(Body::Payload(bytes)) => format!("{} bytes of payload", bytes.len()),
        None => String::new(),
    }
}

/// Like [`body_in_words`], which scripts read, but a terminal also gets a task's arguments, or
/// the start of another payload.
pub(super) fn describe_body(job: &JobView) -> String {
    let words = body_in_words(job);
    let Some(Body::Payload(bytes)) = &job.body else { return words };
    let text = str::from_utf8(bytes).unwrap_or_default().trim();
    if text.is_empty() || !stdout().is_terminal() {
        return words;
    }
    let meta = &job.options.as_deref().unwrap_or(Options::NONE).meta;
    let celery = meta.get("celery_id").and_then(|_| celery_arguments(text));
    let (words, text) = match &celery {
        Some(arguments) => (format!("{words}, with the arguments"), arguments.as_str()),
        None => (words, text),
    };
    let limit = if meta.get("task").is_some() { ARGUMENT_CHARS_MAX } else { PAYLOAD_CHARS_MAX };
    let start: String = text.chars().take(limit).collect();
    let rest = if start.len() < text.len() { "\u{2026}" } else { "" };
    format!("{words}: {}{rest}", plain(&start.replace(['\n', '\t'], " ")))
}

/// Returns the arguments that a Celery message names for display. Its body may be a pickle, or hold
/// secrets that the sender has left out of these headers.
fn celery_arguments(message: &str) -> Option<String> {
    let message: serde_json::Value = serde_json::from_str(message).ok()?;
    let header = |name: &str| message.get("headers")?.get(name)?.as_str();
    Some(format!("{} {}", header("argsrepr")?, header("kwargsrepr")?))
}

/// Options that [`options_in_words`] or [`in_words`] describe. Others are shown raw.
const DESCRIBED_OPTIONS: [&str; 25] = [
    "priority",
    "delay_ms",
    "at_ms",
    "ttl_ms",
    "timeout_ms",
    "retries",
    "backoff_ms",
    "backoff_max_ms",
    "tags",
    "unique",
    "unique_for_ms",
    "unique_until",
    "after",
    "after_failed",
    "batch",
    "hold",
    "interruptions",
    "kill_after_ms",
    "final_codes",
    "stdin_bytes",
    "keep_output",
    "slot_ms",
    "lease",
    "lease_ms",
    "at_most_once",
];

/// Returns the job's options as names and values. The value is empty if the option has its default.
#[must_use]
pub fn options_in_words(job: &JobView) -> Vec<(&'static str, String)> {
    let options = job.options.as_deref().unwrap_or(Options::NONE);
    let span = |ms: Option<u64>| ms.map(format_ms).unwrap_or_default();
    let priority = options.priority;
    let (first, longest) = (options.backoff_ms, options.backoff_max_ms);
    let pauses = match first {
        0 => "immediately".into(),
        first if first == longest => format!("after {} each", format_ms(first)),
        first => {
            format!("after {} at first, then up to {}", format_ms(first), format_ms(longest))
        }
    };
    let retries = match options.retries {
        0 => String::new(),
        retries => format!("{retries}, {pauses}"),
    };
    let after: Vec<String> = options.after.in_order().map(|id| id.to_string()).collect();
    let after = match after.as_slice() {
        [] => String::new(),
        ids => format!("{}{}", ids.join(", "), describe_dep_failure_policy(options)),
    };
    let in_batch = options.batch.map(|id| id.to_string()).unwrap_or_default();
    let of = |members: Members| {
        format!("{}{}", members_in_words(&members), describe_dep_failure_policy(options))
    };
    let batch = job.members.map(of).unwrap_or_default();
    let unique = match (&options.unique, options.unique_for_ms) {
        (None, _) => String::new(),
        (Some(key), None) if options.unique_until == UniqueUntil::Started => {
            format!("{key}, until it starts")
        }
        (Some(key), None) => format!("{key}, until it ends"),
        (Some(key), Some(ms)) => format!("{key}, for {}", format_ms(ms)),
    };
    let interrupted = match (job.interrupted, options.interruptions) {
        (0, None) => String::new(),
        (count, None) => format_repeat_count(count),
        (count, Some(max)) => format!("{}, {max} allowed", format_repeat_count(count)),
    };
    let setup = options.setup.as_deref().unwrap_or(Setup::NONE);
    let final_codes = match setup.final_codes.is_empty() {
        true => String::new(),
        false => Shown::Codes(&setup.final_codes).to_string(),
    };
    let mut words = vec![
        ("owner", or_nothing(options.owner())),
        (
            "priority",
            if priority == PRIORITY_DEFAULT { String::new() } else { priority.to_string() },
        ),
        ("tags", in_a_row(&options.tags)),
        ("retries", retries),
        ("timeout", span(options.timeout_ms)),
        ("ttl", span(options.ttl_ms)),
        ("lease", setup.lease.map(|lease| lease.to_string()).unwrap_or_default()),
        ("runs", if setup.at_most_once { "at most once".into() } else { String::new() }),
        ("unique", unique),
        ("after", after),
        ("in batch", in_batch),
        ("batch", batch),
        ("given back", interrupted),
        (
            "keeps",
            options
                .keep_output
                .map(|_| format!("{} of output", job.format_output_limit()))
                .unwrap_or_default(),
        ),
        ("slot", options.cron.as_ref().map(|cron| moment(cron.slot_ms)).unwrap_or_default()),
        ("kill after", span(setup.kill_after_ms)),
        ("final exit", final_codes),
        ("stdin", setup.stdin.as_ref().map(|it| format!("{} bytes", it.len())).unwrap_or_default()),
    ];
    let others =
        options.rows().filter(|(name, differs, _)| *differs && !DESCRIBED_OPTIONS.contains(name));
    words.extend(others.map(|(name, _, value)| (name, value.to_string())));
    words
}

/// Returns a job's options, lease and usage, as names and values.
pub(super) fn option_and_usage_fields(
    job: &JobView,
    session: &Session,
) -> Vec<(&'static str, String)> {
    let record = job.record();
    let mut fields = option_and_lease_fields(job, record.lease, session);
    fields.extend(usage_fields(job, record.usage.as_ref(), session));
    fields.extend(
        record
            .wait
            .as_ref()
            .map(|it| (if it.sleep { "sleeps in" } else { "waits for" }, it.name.clone())),
    );
    fields.extend(record.wait.as_ref().and_then(|wait| match wait.awaits_room {
        true => Some(("child", "waiting for room in the cluster".into())),
        false => wait.child.map(|id| ("child", id.to_string())),
    }));
    fields.extend(record.parent.map(|id| ("parent", id.to_string())));
    fields.extend(record.retry_reopens.as_ref().map(|name| {
        let is_call = |it: &&Signal| it.is_wait_named(name) && it.child.is_some();
        let advice = match record.signals.iter().find(is_call) {
            Some(_) => ", and its unfinished children run again",
            None => "",
        };
        ("on retry", format!("it waits again in '{name}', with the full timeout{advice}"))
    }));
    if record.stale_inputs {
        let work = match job.status == Status::Completed {
            true => "its result may be out of date",
            false => "it cannot resume from its steps, and a retry needs --restart",
        };
        fields.push(("stale", format!("an input ran again after this job had started, so {work}")));
    }
    fields
}

/// Returns what a job holds and has used, as names and values.
fn usage_fields(
    job: &JobView,
    usage: Option<&JobUsage>,
    session: &Session,
) -> Vec<(&'static str, String)> {
    let (Some(usage), Some(fence), Some(worker)) = (usage, job.fence, &job.worker) else {
        return Vec::new();
    };
    let last = usage.of(fence);
    let earlier = job.past.iter().filter(|past| past.fence != fence).filter_map(|past| {
        let words = format_usage(usage.of(past.fence));
        (!words.is_empty()).then(|| ("earlier", format!("{words} in attempt {}", past.attempt)))
    });
    let full = last.output_bytes.filter(|_| job.output_cut).map(|bytes| {
        let (id, program) = (job.id, session.program());
        format!(
            "{id}.{fence}.log on {worker}; {} printed, see {program} logs --full {id}",
            format_bytes(bytes)
        )
    });
    let own = [
        ("holds", usage.resources.to_string()),
        ("used", format_usage(last)),
        ("log file", full.unwrap_or_default()),
    ];
    own.into_iter().chain(earlier).collect()
}

/// Like [`options_in_words`], but with the running attempt's lease in place of the job's option.
fn option_and_lease_fields(
    job: &JobView,
    lease: Option<RunningLease>,
    session: &Session,
) -> Vec<(&'static str, String)> {
    let mut words = options_in_words(job);
    let Some(lease) = lease else { return words };
    let option = words.iter().position(|(name, _)| *name == "lease").map(|at| words.remove(at).1);
    let length = format_ms(lease.lease_ms);
    let option = option.filter(|option| !option.is_empty() && *option != length);
    let worker = job.worker.as_ref().map(WorkerId::as_str).unwrap_or_default();
    let remark = match (lease.worker_too_old, option) {
        (true, option) => format!(
            "{}, because worker {worker} is too old to support leases",
            option.map(|option| format!(" instead of {option}")).unwrap_or_default()
        ),
        (false, Some(option)) => format!(" ({option})"),
        (false, None) => String::new(),
    };
    words.push(("lease", length + &remark));
    if let Some((since, until)) = lease.detached_ms.zip(lease.expires_ms) {
        let (since, until) = (moment(since), moment(until));
        let forget = format!("{} worker forget {worker}", session.program());
        words.extend([
            ("contact", format!("worker {worker} is out of contact since {since}")),
            ("expires", format!("{until}; if the worker is dead, end the wait: {forget}")),
        ]);
    }
    words
}

fn format_repeat_count(count: u32) -> String {
    match count {
        0 => "never".into(),
        1 => "once".into(),
        count => format!("{count} times"),
    }
}

/// Describes what happens when a dependency fails, unless that is the default.
fn describe_dep_failure_policy(options: &Options) -> &'static str {
    match options.if_failed() {
        AfterFailed::Fail if options.hold => "; it fails if one of them fails",
        AfterFailed::Run if options.hold => "",
        AfterFailed::Fail => "",
        AfterFailed::Cancel => "; it is cancelled if one of them fails",
        AfterFailed::Run => "; it runs even if one of them fails",
    }
}

#[must_use]
pub fn members_in_words(members: &Members) -> String {
    let Members { open, completed, failed, cancelled, closed, released } = *members;
    let counts =
        [(open, "open"), (completed, "completed"), (failed, "failed"), (cancelled, "cancelled")];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let counts: Vec<String> = counts.map(|(count, what)| format!("{count} {what}")).collect();
    let state = match (closed, released) {
        (_, true) => "over",
        (true, false) => "closed",
        (false, false) => "accepts more jobs",
    };
    let submitted = members.submitted();
    let jobs = if submitted == 1 { "job" } else { "jobs" };
    let sep = if counts.is_empty() { "" } else { ": " };
    format!("{submitted} {jobs}{sep}{}; {state}", counts.join(", "))
}

fn is_waiting_for_other_jobs(job: &JobView) -> bool {
    let holds = |members: &Members| !members.released;
    job.waits_for > 0 || job.status == Status::Pending && job.members.as_ref().is_some_and(holds)
}

/// Like [`in_words`], but ends with the job's open wait, if it has one.
pub(super) fn timeline_rows(job: &JobView, when: &str) -> Vec<(String, String)> {
    let mut lines = in_words(&view_without_cancelled_wait(job), when);
    if let Some((wait, (_, last))) = job.record().wait.as_ref().zip(lines.last_mut()) {
        *last = describe_wait(wait);
    }
    lines
}

/// Returns the job's timeline as (time, event) pairs. For an ongoing event, the time is the word
/// `when` (see [`ReadArgs::when`]).
#[must_use]
pub fn in_words(job: &JobView, when: &str) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    // The number of lines when the last attempt's error was added.
    let mut lines_at_error = None;
    let at = |ms: Number| moment(Millis(ms.0));
    for event in timeline(job) {
        match event {
            Event::Submitted { at_ms } => {
                let begin =
                    asked_until(job).map(|until| format!(", to start at {}", moment(until)));
                lines.push((at(at_ms), format!("submitted{}", begin.unwrap_or_default())));
                lines.extend(omitted_attempts_field(job));
            }
            // The start time appears on the submit line, because it may be later than the job's
            // end.
            Event::Held { .. } => {}
            Event::Attempt {
                attempt,
                worker,
                started_ms,
                ended_ms,
                exit_code,
                error,
                note,
                ..
            } => {
                let ending = format_outcome(exit_code, error.or(note).as_deref());
                if let (Some(worker), Some(started)) = (worker, started_ms) {
                    lines.push((at(started), format!("attempt {attempt} begins on {worker}")));
                    if let Some(ended) = ended_ms {
                        let length = roughly(ended.0.saturating_sub(started.0));
                        let what = format!("attempt {attempt} ends after {length}{ending}");
                        lines.push((at(ended), what));
                        lines_at_error = Some(lines.len());
                    }
                } else if let Some(ended) = ended_ms {
                    let what = format!("attempt {attempt} ends without having started{ending}");
                    lines.push((at(ended), what));
                }
            }
            Event::Waits { until_ms } => {
                let what = match (until_ms, job.past.is_empty()) {
                    (None, _) if is_waiting_for_other_jobs(job) => {
                        "waits for other jobs: see raftq why".into()
                    }
                    (Some(until), true) => format!("waits until {}", at(until)),
                    (Some(until), false) => {
                        format!("attempt {} waits: next try at {}", job.attempt, at(until))
                    }
                    (None, true) => "waits for its turn".into(),
                    (None, false) => format!("attempt {} waits for its turn", job.attempt),
                };
                lines.push((when.into(), what));
            }
            Event::Ended { at_ms, status } => {
                // Do not repeat the last attempt's error.
                let was_said = lines_at_error == Some(lines.len());
                let why = if was_said {
                    String::new()
                } else {
                    format_outcome(None, job.error.as_deref())
                };
                lines.push((at(at_ms), format!("{status}{why}")));
            }
        }
    }
    if job.status == Status::Running {
        lines.push((when.into(), format!("attempt {} runs", job.attempt)));
    }
    lines
}

fn omitted_attempts_field(job: &JobView) -> Option<(String, String)> {
    let first = job.past.first()?.attempt;
    let what = match first {
        0 | 1 => return None,
        2 => "attempt 1 is no longer kept".into(),
        first => format!("attempts 1 to {} are no longer kept", first - 1),
    };
    Some((String::new(), what))
}

/// Returns whether `error` already contains the exit code. A node's worker puts the code before the
/// first semicolon.
fn mentions_exit_code(error: &str, code: Option<i32>) -> bool {
    let first = error.split(';').next().unwrap_or_default();
    code.is_some_and(|code| phrases::ends_with_exit_code(first, code))
}

/// Formats how an attempt ended, with a leading colon. The exit code appears only once.
fn format_outcome(exit_code: Option<i32>, error: Option<&str>) -> String {
    let code = exit_code.map(|code| format!("exit code {code}"));
    match (code, error.filter(|error| !error.is_empty())) {
        (None, None) => String::new(),
        (Some(code), None) => format!(": {code}"),
        (None, Some(error)) => format!(": {error}"),
        (Some(_), Some(error)) if mentions_exit_code(error, exit_code) => format!(": {error}"),
        (Some(code), Some(error)) => format!(": {code}, {error}"),
    }
}

/// Prints one line for each field that has a value.
pub(super) fn print_fields(
    fields: impl IntoIterator<Item = (&'static str, String)>,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut shown = fields.into_iter().filter(|(_, value)| !value.is_empty());
    shown.try_for_each(|(name, value)| out.line(&format!("{name:<10} {}", plain(&value))))
}
