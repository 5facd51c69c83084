//! The `get`, `list`, `wait` and `cancel` subcommands.

pub(super) mod by_owner;
pub(super) mod waiting;

use clap::Args;

use crate::cli::arrays;
use crate::cli::jobs::waiting::SignalNotices;
use crate::cli::show;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate, worse};
use crate::cli::support::job_ids;
use crate::cli::support::job_ids::LookupPurpose;
pub use crate::cli::support::job_output::describe_end;
use crate::cli::support::list_style::ListStyle;
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::owner_filter::{OwnerFilter, owner_of};
use crate::cli::support::read_options::{ReadArgs, Seen};
use crate::cli::support::result_collector::Collector;
use crate::cli::support::session::Session;
use crate::format::display::{moment, or_nothing, plain};
use crate::format::job_references::Named;
use crate::format::json::{ChangedShape, FailedShape, JobShape};
use crate::format::metadata::{MetaEntry, meta_filter};
use crate::format::timeline;
use crate::format::{times, values};
use crate::jobs::filter::State;
use crate::jobs::job::{JobView, Status};
use crate::jobs::terminal::readable;
use crate::jobs::text_search;
use crate::types::{CronName, GroupName, JobId, Millis, QueueName, Tag, WorkerId};
use crate::wire::message::{Filter, LIST_JOBS_MAX};
use crate::wire::reads::Detail;

/// Maximum number of jobs that `dead` reads in one request.
pub const ASKED_AT_ONCE_MAX: usize = 128;

/// Maximum number of jobs for which stderr shows a denial.
const DENIALS_SHOWN_MAX: u64 = 5;

/// Options of `get`.
#[derive(Clone, Debug, Args)]
pub struct GetArgs {
    /// The job's id, or its first or last digits.
    #[arg(value_name = "ID")]
    pub id: Named,

    /// Read options.
    #[command(flatten)]
    pub reads: ReadArgs,
}

/// Options of `list`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  \
        raftq list --status running --worker node-2    jobs running on node 2\n  \
        raftq list --signal approval                   open approvals\n  \
        raftq list --since 10m --text thumbnail        recent jobs that mention thumbnail\n\n\
        Each page is a consistent snapshot. With --at-index, all pages show the same snapshot.")]
pub struct ListArgs {
    /// Only jobs that this signal would wake.
    #[arg(long, value_name = "SIGNAL")]
    signal: Option<String>,

    /// Only jobs with this status: pending, running, completed, failed or cancelled. Of the pending
    /// jobs, waiting selects those that wait for a signal, and sleeping those in a sleep. The
    /// others are ready, scheduled (for a start time), retrying (in a backoff) or blocked (by other
    /// jobs).
    #[arg(long, value_name = "STATUS", value_parser = str::parse::<State>)]
    status: Option<State>,

    /// Only jobs of this queue.
    #[arg(long, value_name = "Q")]
    pub queue: Option<QueueName>,

    /// Only jobs of this group.
    #[arg(long, value_name = "NAME")]
    pub group: Option<GroupName>,

    /// Only jobs of one owner.
    #[command(flatten)]
    pub owner: OwnerFilter,

    /// Only the jobs of this batch, in submission order.
    #[arg(long, value_name = "ID")]
    pub batch: Option<Named>,

    /// Only jobs that this cron submitted.
    #[arg(long, value_name = "NAME")]
    pub cron: Option<CronName>,

    /// Only jobs with this metadata. If you repeat the flag, a job must have all the entries.
    #[arg(long, value_name = "NAME=VALUE")]
    pub meta: Vec<MetaEntry>,

    /// Only jobs whose current or last attempt ran on this worker (node 2's worker is node-2).
    #[arg(long, value_name = "W")]
    pub worker: Option<WorkerId>,

    /// Only jobs that require this worker tag.
    #[arg(long, value_name = "T")]
    pub tag: Option<Tag>,

    /// Only jobs whose command or UTF-8 payload contains this text, ignoring case.
    #[arg(long, value_name = "TEXT", value_parser = parse_search_text)]
    pub text: Option<String>,

    /// Only jobs submitted at or after this time.
    ///
    /// A duration such as 10m means that long before now, even with --at-index. A time of day such
    /// as 10:00 means its most recent occurrence. You can also use any time that `submit --at`
    /// accepts.
    #[arg(long, value_name = "TIME", value_parser = times::past_here)]
    #[arg(allow_hyphen_values = true)]
    pub since: Option<Millis>,

    /// Only jobs submitted at or before this time.
    #[arg(long, value_name = "TIME", value_parser = times::past_here)]
    #[arg(allow_hyphen_values = true)]
    pub until: Option<Millis>,

    /// List the newest jobs first.
    #[arg(long)]
    pub newest: bool,

    /// Maximum number of jobs to list.
    #[arg(long, value_name = "N", default_value_t = 100)]
    #[arg(value_parser = values::count, allow_negative_numbers = true)]
    pub limit: u64,

    /// Start after this job, to get the next page.
    #[arg(long, value_name = "ID")]
    pub after: Option<JobId>,

    /// Refresh the list every second until you press ctrl-c. On a terminal, the list is redrawn in
    /// place.
    #[arg(long, conflicts_with = "at_index")]
    pub watch: bool,

    /// Read options.
    #[command(flatten)]
    pub reads: ReadArgs,
}

impl ListArgs {
    /// Returns whether the jobs are selected by their waits.
    fn selects_waits(&self) -> bool {
        self.signal.is_some() || self.status.and_then(State::wait_kind).is_some()
    }
}

/// Options of `wait`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Prints one line per job, in the order given, when the job finishes or --timeout \
        expires.\n\n\
        Exit codes: 0 if all jobs completed, 8 if a job failed or was cancelled, 3 if a job does \
        not exist, 6 on timeout, 4 if no node is reachable. With code 4, stderr lists the jobs \
        whose results are unknown. If several codes apply, the first in the order 6, 7, 4, 2, 3, \
        1, 8 is used."
)]
pub struct WaitArgs {
    /// Job ids, or their last 8 digits. @FILE and - (stdin) read either one id per line or the
    /// output of `raftq list`.
    #[arg(value_name = "ID", required = true)]
    pub ids: Vec<Named>,
}

/// Options of `cancel`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Prints one line per job, in the order given. If a job is not cancelled, the \
        reason goes to stderr. A running command is terminated.\n\n\
        Exit codes: 1 if a job had already finished, 3 if a job does not exist, 6 if the outcome \
        is unknown. If several codes apply, the first in the order 6, 7, 4, 2, 3, 1 is used."
)]
pub struct CancelArgs {
    /// Job ids, or their last 8 digits. @FILE and - (stdin) read either one id per line or the
    /// output of `raftq list`.
    #[arg(value_name = "ID", required_unless_present_any = ["mine", "owner"])]
    pub ids: Vec<Named>,

    #[command(flatten)]
    owner: OwnerFilter,
}

pub fn get(args: &GetArgs, session: &Session, out: &mut Out) -> Outcome {
    let id = job_ids::resolve_one(&args.id, LookupPurpose::Read(args.reads), session)?;
    let detail = if session.json() { Detail::Checkpoints } else { Detail::Record };
    let job = &args.reads.fetch_job(id, detail, session)?;
    if session.json() {
        out.json(&JobShape::with_signal_values(job))?;
    } else {
        print_job_details(
            job,
            show::option_and_usage_fields(job, session),
            args.reads.when(),
            out,
        )?;
        out.flush()?;
        arrays::advice::print_elements_hint(job, session);
    }
    out.flush().map(|()| Exit::Ok)
}

fn job_table_columns(with_owner: bool, with_wait: bool) -> Vec<Column> {
    let mut columns = vec![
        Column::Left("ID"),
        Column::Left("QUEUE"),
        Column::Left("STATUS"),
        Column::Right("ATTEMPT"),
        Column::Left("WORKER"),
        Column::Right("EXIT"),
        Column::Right("DONE"),
        Column::Left("CREATED"),
    ];
    columns.extend(with_owner.then_some(Column::Left("OWNER")));
    if with_wait {
        columns.extend(["UNTIL", "WAITING-FOR"].map(Column::Left));
    }
    // Scripts select columns by position, so the column that contains spaces comes last.
    columns.push(Column::Left("JOB"));
    columns
}

/// Returns whether a table of these jobs has a column for owners, which only a terminal gets.
pub(super) fn needs_owner_column(jobs: &[JobView]) -> bool {
    ListStyle::for_stdout() != ListStyle::Program && jobs.iter().any(|job| owner_of(job).is_some())
}

pub(super) fn job_table(args: &ListArgs, jobs: &[JobView], with_owner: bool) -> Table {
    let mut table = Table::new(&job_table_columns(with_owner, args.selects_waits()));
    let reader = ListStyle::for_stdout();
    jobs.iter().for_each(|job| table.row(job_row(job, reader, with_owner)));
    table
}

pub fn list(args: &ListArgs, session: &Session, out: &mut Out) -> Outcome {
    let mut header_has_owner = None;
    let next = for_each_page(args, args.limit, session, |jobs| {
        if session.json() {
            jobs.iter()
                .try_for_each(|job| out.json(&JobShape::listed(job, job.record().wait.as_ref())))?;
        } else {
            let with_owner = header_has_owner == Some(true) || needs_owner_column(jobs);
            let needs_header = header_has_owner.replace(with_owner) != Some(with_owner);
            job_table(args, jobs, with_owner).write(out, needs_header)?;
        }
        out.flush()
    })?;
    if let Some(next) = next {
        let other_end = if args.newest { "" } else { "; --newest lists the newest first" };
        narrate(&format!("raftq: there are more: add --after {next} or raise --limit{other_end}"));
    }
    Ok(Exit::Ok)
}

/// Fetches up to `limit` jobs and passes each page to `each`. Only the first page may be empty.
/// Returns the cursor if more jobs may follow.
pub(super) fn for_each_page(
    args: &ListArgs,
    limit: u64,
    session: &Session,
    mut each: impl FnMut(&[JobView]) -> Result<(), Failure>,
) -> Result<Option<JobId>, Failure> {
    let selected = Filter::selecting(args.status, args.signal.clone()).map_err(Failure::usage)?;
    let page_max = u64::try_from(LIST_JOBS_MAX).unwrap_or(u64::MAX);
    let (mut after, mut left) = (args.after, limit);
    let mut is_first = true;
    let meta = meta_filter(&args.meta).map_err(Failure::usage)?;
    let batch = args
        .batch
        .as_ref()
        .map(|id| job_ids::resolve_one(id, LookupPurpose::Read(args.reads), session));
    let batch = batch.transpose()?;
    let owner = args.owner.resolve(session)?;
    let mut seen = Seen::default();
    let next = loop {
        let filter = Filter {
            owner: owner.clone(),
            queue: args.queue.clone(),
            worker: args.worker.clone(),
            after,
            limit: u32::try_from(left.min(page_max)).unwrap_or(u32::MAX),
            tag: args.tag.clone(),
            batch,
            cron: args.cron.clone(),
            meta: meta.clone(),
            group: args.group.clone(),
            text: args.text.clone(),
            since_ms: args.since,
            until_ms: args.until,
            newest: args.newest,
            previews: true,
            ..selected.clone()
        };
        let page = args.reads.page(filter, session)?;
        seen.note(page.index);
        if is_first || !page.jobs.is_empty() {
            each(&page.jobs)?;
        }
        is_first = false;
        left = left.saturating_sub(u64::try_from(page.jobs.len()).unwrap_or(u64::MAX));
        // Stop if the cursor does not advance. Cursors in the order of submission are opaque.
        let is_by_id = batch.is_none() && selected.wait.is_none() && !args.newest;
        let leads_on = page.next.filter(|next| {
            after.is_none_or(|after| if is_by_id { *next > after } else { *next != after })
        });
        if leads_on.is_none() || left == 0 {
            break leads_on;
        }
        after = leads_on;
    };
    args.reads.tell(seen);
    Ok(next)
}

fn parse_search_text(text: &str) -> Result<String, String> {
    text_search::fault(text).map_or_else(|| Ok(text.to_owned()), Err)
}

fn job_row(job: &JobView, reader: ListStyle, with_owner: bool) -> Vec<String> {
    let mut cells = vec![
        job.id.to_string(),
        job.queue.to_string(),
        job.status.as_str().into(),
        job.attempt.to_string(),
        or_nothing(job.worker.as_ref()),
        or_nothing(job.exit_code),
        or_nothing(job.progress.as_ref().map(|it| format!("{} %", it.percent))),
        reader.format_time(job.created_ms),
    ];
    cells.extend(with_owner.then(|| or_nothing(owner_of(job))));
    if let Some(wait) = &job.record().wait {
        cells.extend([or_nothing(wait.until_ms.map(moment)), wait.name.clone()]);
    }
    cells.push(reader.format_job(job));
    cells
}

/// Runs `wait`, printing finished jobs in the order given.
pub fn wait(args: &WaitArgs, session: &Session, out: &mut Out) -> Outcome {
    let ids = job_ids::resolve_all(&args.ids, LookupPurpose::Read(ReadArgs::default()), session)?;
    // Exit code 0 would hide a failed submit earlier in the pipeline.
    if ids.is_empty() {
        return Err(Failure::usage("there is no job to wait for"));
    }
    let deadline = Deadline::after(session.limit());
    let mut shown = 0;
    let mut seen = Exit::Ok;
    let collector = Collector::start(session, &ids, true, deadline);
    let followed = arrays::arrays_for_progress_display(
        ids.get(..ASKED_AT_ONCE_MAX).unwrap_or(&ids),
        session,
        deadline,
    );
    let notices = SignalNotices::start(None, session);
    let follow = |at: usize| {
        notices.follow(ids.get(at).copied().filter(|id| !followed.contains(id)));
        if let Some(id) = ids.get(at).filter(|id| followed.contains(*id)) {
            arrays::show_progress_until_done(*id, session, deadline);
        }
    };
    follow(0);
    let waited = show_collected_results(&collector, |id, result| {
        match result {
            Ok(job) => {
                if is_unfinished(job) {
                    out_of_time(session, job).report();
                }
                if session.json() {
                    out.json(&JobShape::from(job))?;
                } else {
                    out.line(&describe_end(job))?;
                }
            }
            Err(failure) => show_failed(id, failure, "refused", session, out)?,
        }
        seen = worse(seen, exit_code_for_result(result));
        out.flush()?;
        if let Ok(job) = result {
            arrays::print_array_summary(job, session);
        }
        shown += 1;
        follow(shown);
        Ok(())
    });
    waited.map_err(|failure| {
        if ids.len() > 1 {
            for id in ids.iter().skip(shown) {
                narrate(&format!("raftq: job {id}: its result is unknown"));
            }
        }
        Failure { exit: worse(seen, failure.exit), ..failure }
    })
}

/// Prints a line or JSON object for a job whose request failed. The reason goes to stderr.
/// `refused` is the default status word.
pub fn show_failed(
    id: JobId,
    failure: &Failure,
    refused: &str,
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    narrate(&format!("raftq: job {id}: {}", failure.message));
    print_failed_row(id, failure, refused, session, out)
}

fn print_failed_row(
    id: JobId,
    failure: &Failure,
    refused: &str,
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    if session.json() {
        return out.json(&FailedShape::new(id, &failure.message));
    }
    let word = if failure.exit == Exit::NotFound {
        "not found"
    } else if failure.exit == Exit::Unknown {
        "unknown"
    } else {
        refused
    };
    out.line(&format!("{id}  {word}"))
}

fn exit_code_for_result(result: Result<&JobView, &Failure>) -> Exit {
    match result {
        Ok(job) if job.status == Status::Completed => Exit::Ok,
        Ok(job) if is_unfinished(job) => Exit::Unknown,
        Ok(_) => Exit::JobFailed,
        Err(failure) => failure.exit,
    }
}

/// Waits for each job in order, and passes the finished job or the failure to `show`. Stops at the
/// first error. After the deadline, `show` receives each unfinished job's last known state.
pub(super) fn show_collected_results(
    collector: &Collector,
    mut show: impl FnMut(JobId, Result<&JobView, &Failure>) -> Result<(), Failure>,
) -> Outcome {
    collector.finish_adding();
    let mut exit = Exit::Ok;
    while let Some((id, result)) = collector.next_result()? {
        show(id, result.as_ref())?;
        exit = worse(exit, exit_code_for_result(result.as_ref()));
    }
    Ok(exit)
}

pub fn wait_for_one(session: &Session, id: JobId, deadline: Deadline) -> Result<JobView, Failure> {
    let _notices = SignalNotices::start(Some(id), session);
    let collected = Collector::start(session, &[id], true, deadline).next_result()?;
    let nothing = || Failure::other(format!("the node's response omits job {id}"));
    let job = collected.ok_or_else(nothing)?.1?;
    if job.status.is_final() { Ok(job) } else { Err(out_of_time(session, &job)) }
}

fn is_unfinished(job: &JobView) -> bool {
    !job.status.is_final()
}

/// Returns the timeout error for an unfinished job.
#[must_use]
pub fn out_of_time(session: &Session, job: &JobView) -> Failure {
    let (id, program) = (job.id, session.program());
    let at = job.worker.as_ref().filter(|_| job.status == Status::Running);
    let at = at.map(|worker| format!(" on {worker}")).unwrap_or_default();
    Failure::new(
        Exit::Unknown,
        format!("timed out: job {id} has not finished: it is {}{at}", job.status.as_str()),
    )
    .hint(format!("To keep waiting: {program} wait {id}"))
}

pub fn cancel(args: &CancelArgs, session: &Session, out: &mut Out) -> Outcome {
    cancel_ids(job_ids::resolve_all(&args.ids, LookupPurpose::Change, session)?, session, out)
}

fn cancel_ids(ids: Vec<JobId>, session: &Session, out: &mut Out) -> Outcome {
    let results = session.cancel(&ids);
    let results = results
        .inspect_err(|failure| report_failure_per_job(&ids, "cancelled", failure, session))?;
    let results = results.into_iter().map(|result| result.map(Status::as_str));
    print_status_changes(ids.into_iter().zip(results), "not cancelled", session, out)
}

/// Prints one line per job: its new status, or `unchanged` and the reason. Several failures get a
/// summary.
pub(super) fn print_status_changes(
    results: impl Iterator<Item = (JobId, Result<&'static str, Failure>)>,
    unchanged: &str,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let (mut exit, mut total, mut failed, mut unknown, mut denied) = (Exit::Ok, 0, 0, 0, 0);
    for (id, result) in results {
        total += 1;
        match result {
            Ok(status) if session.json() => out.json(&ChangedShape::new(id, status))?,
            Ok(status) => out.line(&format!("{id}  {status}"))?,
            Err(failure) => {
                denied += u64::from(failure.exit == Exit::Denied);
                let is_repeated = failure.exit == Exit::Denied && denied > DENIALS_SHOWN_MAX;
                let print = if is_repeated { print_failed_row } else { show_failed };
                print(id, &failure, unchanged, session, out)?;
                exit = worse(exit, failure.exit);
                *if failure.exit == Exit::Unknown { &mut unknown } else { &mut failed } += 1;
            }
        }
    }
    out.flush()?;
    if denied > DENIALS_SHOWN_MAX {
        narrate(&format!("raftq: access was denied to {denied} jobs in all"));
    }
    if failed + unknown > 1 {
        let rest = if unknown > 0 { format!(", and {unknown} unknown") } else { String::new() };
        narrate(&format!("raftq: {failed} of {total} jobs {unchanged}{rest}"));
    }
    Ok(exit)
}

/// Reports what a failed operation means for each job. `done` is a word such as "cancelled".
pub(super) fn report_failure_per_job(
    ids: &[JobId],
    done: &str,
    failure: &Failure,
    session: &Session,
) {
    let program = session.program();
    for id in ids {
        if failure.exit == Exit::Unknown {
            narrate(&format!(
                "raftq: job {id}: it is unknown whether it was {done}; check: {program} get {id}"
            ));
        } else if ids.len() > 1 {
            narrate(&format!("raftq: job {id}: not {done}"));
        }
    }
}

/// Prints the job as of `when`: one line per field, then its output.
fn print_job_details(
    job: &JobView,
    options: Vec<(&'static str, String)>,
    when: &str,
    out: &mut Out,
) -> Result<(), Failure> {
    let (error, note) = timeline::error_and_note(job);
    let fields = [
        ("id", job.id.to_string()),
        ("queue", job.queue.to_string()),
        ("status", job.status.as_str().into()),
        ("attempt", job.attempt.to_string()),
        ("worker", or_nothing(job.worker.as_ref())),
        ("fence", or_nothing(job.fence)),
        ("exit code", or_nothing(job.exit_code)),
        ("error", error.unwrap_or_default()),
        ("note", note.unwrap_or_default()),
        ("created", moment(job.created_ms)),
        ("started", job.started_ms.map(moment).unwrap_or_default()),
        ("finished", job.finished_ms.map(moment).unwrap_or_default()),
        ("waits", job.held_ms.map(|at| format!("until {}", moment(at))).unwrap_or_default()),
        ("progress", show::progress_in_words(job)),
        ("job", show::describe_body(job)),
    ];
    show::print_fields(fields.into_iter().chain(options), out)?;
    if !job.past.is_empty() {
        out.line("what happened:")?;
        for (at, what) in show::timeline_rows(job, when) {
            out.line(&format!("  {at:<24}  {}", plain(&what)))?;
        }
    }
    if !job.output.is_empty() {
        let cut = if job.output_cut { " (shortened)" } else { "" };
        out.line(&format!("output{cut}:"))?;
        for shown in readable(&job.output, out.colours()).lines() {
            // `line` would replace the colours.
            out.bytes(format!("  {shown}\n").as_bytes())?;
        }
    }
    Ok(())
}
