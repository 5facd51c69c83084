//! The `dead` subcommand: lists, retries and purges failed jobs.

mod dependents;
mod purged_inputs;
mod skipped_children;

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::cli::arrays::{advice, array_counts_and_size};
pub(in crate::cli) use crate::cli::dead::dependents::report_jobs_with_stale_inputs;
pub(in crate::cli) use crate::cli::dead::skipped_children::report_skipped_children;
use crate::cli::jobs::{ASKED_AT_ONCE_MAX, print_status_changes, report_failure_per_job};
use crate::cli::show;
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate, worse};
use crate::cli::support::job_ids;
use crate::cli::support::job_ids::LookupPurpose;
use crate::cli::support::list_style::ListStyle;
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::owner_filter::{self, OwnerFilter};
use crate::cli::support::progress_line::Progress;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::{Session, convert_item_result};
use crate::cli::update;
use crate::client::bulk_changes::{ArrayElements, DependencyInfo};
use crate::format::display::{format_job_count, quote};
use crate::format::job_references::Named;
use crate::format::json::JobShape;
use crate::format::number::Number;
use crate::format::shapes::correction::CorrectionOptions;
use crate::format::shapes::workflow::StaleShape;
use crate::format::values;
use crate::jobs::bulk::{KeptProgress, RetryMode};
use crate::jobs::checkpoints::failures::invalid_redo_error;
use crate::jobs::job::correction::Correction;
use crate::jobs::job::error_summary::FailedAttempt;
use crate::jobs::job::{JobView, Status};
use crate::phrases::WRONG_STATUS;
use crate::types::{GroupName, JobId, Millis, QueueName};
use crate::wire::message::{Code, Filter, LIST_JOBS_MAX, Refusal};
use crate::wire::reads::Detail;

/// Maximum characters of an error in a list. `dead show` prints all of it.
const ERROR_CHARS_MAX: usize = 64;

/// The help that `dead retry` and `dead purge` share.
const SELECTION_HELP: &str = "\
With IDs, prints one line per job, in the order given. If a job is not changed, the reason goes to \
stderr. Exit codes: 1 if a job had not failed, 3 if a job does not exist, 6 if the outcome is \
unknown.

With --all, the command applies once to each job that had failed before the command started. It \
prints the number of jobs.";

/// Options of `dead`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  \
    raftq dead list                      list failed jobs and their errors\n  \
    raftq dead show ID                   show each attempt\n  \
    raftq dead retry ID                  run a failed job again\n  \
    raftq dead retry ID --need mem=8GiB  run it again with more memory\n  \
    raftq dead retry --all --queue mail  retry all failed jobs of a queue\n  \
    raftq dead purge --all               delete all failed jobs\n\n\
    These commands accept only failed jobs. With --cancelled, the `retry` and `purge` commands \
    also accept cancelled jobs.")]
pub struct DeadArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: DeadVerb,
}

/// The subcommands of `dead`.
#[derive(Clone, Debug, Subcommand)]
pub enum DeadVerb {
    /// List failed jobs, oldest first.
    List(DeadListArgs),
    /// Show each attempt of a failed job.
    Show(DeadShowArgs),
    /// Retry failed jobs.
    ///
    /// A retried job keeps its place in the queue and gets all its attempts again. It still waits
    /// for its start time and for its dependencies (--after). If a dependency has failed, the job
    /// waits until that dependency is retried and completes. Saved steps do not run again.
    /// If an input has run again since they were saved, the job needs --restart. Only the step,
    /// timeout or call whose failure ended the job runs again. For an earlier one, add --redo.
    /// To run a failed child again, retry its parent.
    #[command(
        override_usage = "raftq dead retry ID... [--cancelled] [--ignore-after] [--restart|--redo NAME] [NEW OPTIONS]\n       raftq dead retry --all [--queue Q] [--group NAME] [--mine|--owner NAME] [--after ID] [--ignore-after] [--restart|--redo NAME] [NEW OPTIONS]",
        after_help = format!(
            "{SELECTION_HELP} A retry skips and reports a job that cannot run and would block an \
             ordered group; the exit code is then 1. It also skips the commands that you may not \
             retry because other people own them, and the children whose calls stay closed."
        )
    )]
    Retry(PickArgs),
    /// Delete failed jobs and their output.
    #[command(
        override_usage = "raftq dead purge ID... [--cancelled]\n       raftq dead purge --all [--queue Q] [--group NAME] [--mine|--owner NAME] [--after ID]",
        mut_arg("ignore_after", |arg| arg.hide(true)),
        mut_arg("restart", |arg| arg.hide(true)),
        mut_arg("redo", |arg| arg.hide(true)),
        mut_arg("need", |arg| arg.hide(true)),
        mut_arg("slots", |arg| arg.hide(true)),
        mut_arg("job_timeout", |arg| arg.hide(true)),
        mut_arg("priority", |arg| arg.hide(true)),
        mut_arg("tags", |arg| arg.hide(true)),
        mut_arg("array_limit", |arg| arg.hide(true)),
        after_help = format!("{SELECTION_HELP} It skips the children of unfinished parents.")
    )]
    Purge(PickArgs),
}

/// Options of `dead list`.
#[derive(Clone, Debug, Args)]
pub struct DeadListArgs {
    /// Only jobs of this queue.
    #[arg(long, value_name = "Q")]
    pub queue: Option<QueueName>,

    /// Only jobs of this group.
    #[arg(long, value_name = "NAME")]
    pub group: Option<GroupName>,

    /// Only jobs of one owner.
    #[command(flatten)]
    pub owner: OwnerFilter,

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
}

/// Options of `dead show`.
#[derive(Clone, Debug, Args)]
pub struct DeadShowArgs {
    /// The job's id, or its first or last digits.
    #[arg(value_name = "ID")]
    pub id: Named,
}

/// Options of `dead retry` and `dead purge`.
#[derive(Clone, Debug, Args)]
#[command(mut_group("OwnerFilter", |group| group.requires("all").conflicts_with("ids")))]
pub struct PickArgs {
    /// Job ids, or their last 8 digits. @FILE and - (stdin) read either one id per line or the
    /// output of `raftq list`.
    #[arg(value_name = "ID", required_unless_present = "all", conflicts_with = "all")]
    pub ids: Vec<Named>,

    /// All failed jobs.
    #[arg(long)]
    pub all: bool,

    /// With --all: only jobs of this queue.
    #[arg(long, value_name = "Q", requires = "all")]
    pub queue: Option<QueueName>,

    /// With --all: only jobs of this group.
    #[arg(long, value_name = "NAME", requires = "all", conflicts_with = "ids")]
    pub group: Option<GroupName>,

    /// Only jobs of one owner.
    #[command(flatten)]
    pub owner: OwnerFilter,

    /// With --all: only jobs after this one, to resume an interrupted run.
    #[arg(long, value_name = "ID", requires = "all")]
    pub after: Option<JobId>,

    /// Run the jobs now, without waiting for their dependencies, batch members or start time.
    ///
    /// If you give a job's id, this also releases a job that was already retried and is still
    /// waiting for other jobs.
    #[arg(long)]
    pub ignore_after: bool,

    /// Discard the saved steps and cursors, so that the jobs start from the beginning.
    #[arg(long)]
    pub restart: bool,

    /// Run this step, wait or call again, although the job has gone on after its failure.
    ///
    /// `*` matches any text, and the flag can be repeated. `raftq show` lists the names. If a name
    /// matches in none of the jobs, none is retried. Saved steps and cursors are kept, so use
    /// --restart if the job has undone earlier steps, or if a cursor has passed the step. A call
    /// runs its failed and cancelled children again.
    #[arg(long, value_name = "NAME", value_parser = parse_redo, conflicts_with = "restart")]
    pub redo: Vec<String>,

    /// Also accept jobs that were cancelled.
    #[arg(long, conflicts_with = "all")]
    pub cancelled: bool,

    /// New options for the retried jobs.
    #[command(flatten)]
    pub options: CorrectionOptions,
}

pub(in crate::cli) fn parse_redo(text: &str) -> Result<String, String> {
    invalid_redo_error(text).map_or_else(|| Ok(text.into()), Err)
}

impl DeadArgs {
    /// Returns whether the subcommand is read-only.
    #[must_use]
    pub fn is_shown(&self) -> bool {
        matches!(self.verb, DeadVerb::List(_) | DeadVerb::Show(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation<'a> {
    /// The last field has the names to redo.
    Retry(RetryMode, &'a Correction, &'a [String]),
    Purge,
}

impl Operation<'_> {
    /// Precedes [`Operation::send`], once for all jobs.
    fn forget_failures(self, ids: &[JobId], session: &Session) -> Result<(), Failure> {
        let Self::Retry(.., redo) = self else { return Ok(()) };
        let forget = session.async_client().forget_failures(ids, redo);
        session.told(crate::tasks::block_on(forget), Effect::Writes)
    }

    fn send(
        self,
        ids: &[JobId],
        elements: &ArrayElements,
        session: &Session,
    ) -> Result<Vec<Result<(), Failure>>, Failure> {
        match self {
            Self::Retry(mode, correction, _) => session.retry_jobs(ids, elements, mode, correction),
            Self::Purge => session.purge(ids),
        }
    }

    /// Like [`Operation::send`] for jobs that are not arrays, with the cluster's own rejections.
    fn send_listed(
        self,
        ids: &[JobId],
        session: &Session,
    ) -> Result<Vec<Result<(), Refusal>>, Failure> {
        let (client, elements) = (session.async_client(), ArrayElements::default());
        let results = match self {
            Self::Retry(mode, correction, _) => {
                crate::tasks::block_on(client.retry_with_elements(ids, &elements, correction, mode))
            }
            Self::Purge => crate::tasks::block_on(client.purge(ids)),
        };
        session.told(results, Effect::Writes)
    }

    /// Returns whether a job was rejected only because it is a child, which `--all` then skips.
    fn is_skipped_child(self, refusal: &Refusal) -> bool {
        match self {
            Self::Retry(..) => refusal.call_ended,
            Self::Purge => {
                refusal.code == Code::FailedPrecondition
                    && !WRONG_STATUS.occurs_in(&refusal.message)
            }
        }
    }

    /// Warns about the consequences for the changed jobs, and returns the jobs with stale results.
    fn warn_and_find_stale_results(self, changed: &[JobId], session: &Session) -> Vec<JobId> {
        let Self::Retry(_, correction, _) = self else { return Vec::new() };
        update::warn_if_no_worker_fits(changed.first().copied(), correction, session);
        report_jobs_with_stale_inputs(changed, session)
    }

    /// Says what the operation on an array has done to its elements and dependents.
    fn print_array_effects(self, array: &JobView, elements: &ArrayElements, session: &Session) {
        let Some((members, _)) = array_counts_and_size(array) else { return };
        if self != Self::Purge {
            let count = format_job_count(elements.element_ids(array.id).len() as u64);
            narrate(&format!("raftq: array {}: retried {count}", array.id));
            advice::report_jobs_left_failed(array.id, session);
        } else if members.failed > 0 {
            advice::print_element_command_hint(array, Status::Failed, "dead purge", session);
        } else if members.cancelled > 0 {
            advice::print_element_command_hint(
                array,
                Status::Cancelled,
                "dead purge --cancelled",
                session,
            );
        }
    }

    /// Returns whether the operation applies to a job in this status. For a pending job, the
    /// cluster decides.
    fn applies_to(self, status: Status) -> bool {
        status == Status::Failed || status == Status::Pending && self.ignores_prerequisites()
    }

    fn ignores_prerequisites(self) -> bool {
        matches!(self, Self::Retry(mode, ..) if mode.ignores_after)
    }

    /// Returns whether the jobs wait for their prerequisites again.
    fn waits_for_prerequisites(self) -> bool {
        self != Self::Purge && !self.ignores_prerequisites()
    }

    /// Returns how many jobs are changed at once. A retry is one operation. A purge starts no job
    /// and cannot be undone, so each small part is checked just before it is purged.
    fn jobs_per_chunk(self) -> usize {
        if self == Self::Purge { ASKED_AT_ONCE_MAX } else { usize::MAX }
    }

    /// The job's status after the operation.
    fn resulting_status(self) -> &'static str {
        match self {
            Self::Retry(..) => "pending",
            Self::Purge => "purged",
        }
    }

    fn failure_text(self) -> &'static str {
        match self {
            Self::Retry(..) => "not retried",
            Self::Purge => "not purged",
        }
    }

    fn success_text(self) -> &'static str {
        match self {
            Self::Retry(..) => "retried",
            Self::Purge => "purged",
        }
    }
}

pub fn run(args: &DeadArgs, session: &Session, out: &mut Out) -> Outcome {
    match &args.verb {
        DeadVerb::List(args) => list_dead_jobs(args, session, out),
        DeadVerb::Show(args) => {
            let job = &ReadArgs::default().fetch_job(
                job_ids::resolve_for_read(&args.id, session)?,
                Detail::Checkpoints,
                session,
            )?;
            if job.status != Status::Failed {
                let failure = not_dead_error(job, session);
                let message = format!("job {}: {}", job.id, failure.message);
                return Err(Failure { message, ..failure });
            }
            show::print_job(job, "now", session, out)
        }
        DeadVerb::Retry(args) if args.all && args.options.array_limit.is_some() => {
            Err(Failure::usage("--array-limit needs the id of an array instead of --all"))
        }
        DeadVerb::Retry(args) => {
            let mode = RetryMode::from_options(args.restart, &args.redo).map_err(Failure::usage)?;
            let mode = RetryMode { ignores_after: args.ignore_after, ..mode };
            let correction = args.options.to_correction().map_err(Failure::usage)?;
            retry_or_purge_jobs(Operation::Retry(mode, &correction, &args.redo), args, session, out)
        }
        DeadVerb::Purge(args) if !args.options.format_flags().is_empty() => {
            let flags = args.options.format_flags();
            Err(Failure::usage(format!("{} applies only to `dead retry`", flags.trim_start())))
        }
        DeadVerb::Purge(args) if !args.redo.is_empty() => {
            Err(Failure::usage("--redo applies only to `dead retry`"))
        }
        DeadVerb::Purge(args) if args.ignore_after || args.restart => {
            let flag = if args.restart { "--restart" } else { "--ignore-after" };
            Err(Failure::usage(format!("{flag} applies only to `dead retry`")))
        }
        DeadVerb::Purge(args) => retry_or_purge_jobs(Operation::Purge, args, session, out),
    }
}

fn retry_or_purge_jobs(
    deed: Operation<'_>,
    args: &PickArgs,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    if args.all {
        return retry_or_purge_all(deed, args, session, out);
    }
    let ids = job_ids::resolve_all(&args.ids, LookupPurpose::Change, session)?;
    ids.chunks(deed.jobs_per_chunk()).try_fold(Exit::Ok, |exit, part| {
        Ok(worse(exit, retry_or_purge_by_id(deed, part, args.cancelled, session, out)?))
    })
}

fn list_dead_jobs(args: &DeadListArgs, session: &Session, out: &mut Out) -> Outcome {
    let reader = ListStyle::for_stdout();
    let mut columns = vec![
        Column::Left("ID"),
        Column::Left("QUEUE"),
        Column::Right("ATTEMPTS"),
        Column::Left("FAILED"),
        Column::Left("ERROR"),
    ];
    // Scripts read the rest of the line as the error.
    if reader != ListStyle::Program {
        columns.push(Column::Left("JOB"));
    }
    let mut table = Table::new(&columns);
    let (mut after, mut left, mut is_first) = (args.after, args.limit, true);
    let owner = args.owner.resolve(session)?;
    loop {
        let filter = Filter {
            newest: args.newest,
            owner: owner.clone(),
            previews: true,
            group: args.group.clone(),
            ..failed_jobs_filter(args.queue.as_ref(), after, left)
        };
        let (jobs, more) = session.list(filter)?;
        if session.json() {
            jobs.iter().try_for_each(|job| out.json(&JobShape::from(job)))?;
        } else {
            for job in &jobs {
                table.row(vec![
                    job.id.to_string(),
                    job.queue.to_string(),
                    job.attempt.to_string(),
                    job.finished_ms.map(|at| reader.format_time(at)).unwrap_or_default(),
                    match reader == ListStyle::Program {
                        true => truncate_error(job.error.as_deref().unwrap_or_default()),
                        false => truncate_error(&FailedAttempt::from_view(job).summary()),
                    },
                    reader.format_job(job),
                ]);
            }
            table.write(out, is_first)?;
        }
        out.flush()?;
        is_first = false;
        left = left.saturating_sub(u64::try_from(jobs.len()).unwrap_or(u64::MAX));
        // An empty page ends the list, because it has no id to continue from.
        let (Some(last), true) = (jobs.last(), more) else { return Ok(Exit::Ok) };
        if left == 0 {
            narrate(&format!("raftq: there are more: add --after {} or raise --limit", last.id));
            return Ok(Exit::Ok);
        }
        after = Some(last.id);
    }
}

fn failed_jobs_filter(queue: Option<&QueueName>, after: Option<JobId>, limit: u64) -> Filter {
    let page_max = u64::try_from(LIST_JOBS_MAX).unwrap_or(u64::MAX);
    Filter {
        status: Some(Status::Failed),
        queue: queue.cloned(),
        after,
        limit: u32::try_from(limit.min(page_max)).unwrap_or(u32::MAX),
        ..Filter::default()
    }
}

fn truncate_error(error: &str) -> String {
    let line = error.lines().next().unwrap_or_default();
    let shown: String = line.chars().take(ERROR_CHARS_MAX).collect();
    if shown.len() < error.trim_end().len() { format!("{shown}~") } else { shown }
}

fn not_dead_error(job: &JobView, session: &Session) -> Failure {
    let (id, status) = (job.id, job.status.as_str());
    let failure = Failure::other(format!("it is {status}, not failed"));
    if job.status == Status::Cancelled {
        return failure.hint("Add --cancelled to include it");
    }
    failure.hint(format!("For details: {} show {id}", session.program()))
}

/// Applies the operation to the given jobs in order, but only to failed jobs. Without this check,
/// the nodes would also retry cancelled jobs or purge any finished job.
fn retry_or_purge_by_id(
    deed: Operation<'_>,
    ids: &[JobId],
    cancelled_too: bool,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let applies_to =
        |status| deed.applies_to(status) || cancelled_too && status == Status::Cancelled;
    let stopped =
        |failure: &Failure| report_failure_per_job(ids, deed.success_text(), failure, session);
    let (mut checks, mut picked, mut tied) = (Vec::new(), Vec::new(), Vec::new());
    let (mut outlines, mut arrays) = (Vec::new(), Vec::<JobView>::new());
    for chunk in ids.chunks(ASKED_AT_ONCE_MAX) {
        for found in session.get_jobs(chunk).inspect_err(stopped)? {
            checks.push(found.and_then(|job| {
                let members = array_counts_and_size(&job).map(|(members, _)| members);
                let is_partly_failed =
                    job.status == Status::Pending && members.is_some_and(|it| it.failed > 0);
                if !(applies_to(job.status) || is_partly_failed && deed != Operation::Purge) {
                    return Err(not_dead_error(&job, session));
                }
                arrays.extend(members.map(|_| job.clone()));
                picked.push(job.id);
                if deed.waits_for_prerequisites() && dependents::job_options(&job).is_tied() {
                    tied.push(job.id);
                }
                outlines.push(DependencyInfo::from_job(job));
                Ok(())
            }));
        }
    }
    if deed != Operation::Purge {
        purged_inputs::warn_about_purged_inputs(outlines.iter(), session);
    }
    let retried = arrays.iter().filter(|_| deed != Operation::Purge);
    let retried: Vec<_> = retried.map(|array| (array.id, array.status)).collect();
    let listing = session.async_client().elements_to_retry(&retried, cancelled_too);
    let elements =
        session.told(crate::tasks::block_on(listing), Effect::Reads).inspect_err(stopped)?;
    deed.forget_failures(&elements.expand_ids(&picked), session).inspect_err(stopped)?;
    let mut sent = deed.send(&picked, &elements, session).inspect_err(stopped)?;
    for (job, result) in outlines.iter().zip(&mut sent).filter(|_| deed != Operation::Purge) {
        if result.as_ref().is_err_and(|failure| job.is_revived_despite(&failure.message)) {
            *result = Ok(());
        }
    }
    let changed = picked.iter().zip(&sent).filter(|(_, result)| result.is_ok());
    let changed: Vec<JobId> = changed.map(|(id, _)| *id).collect();
    let mut sent = sent.into_iter();
    let omitted = || Err(Failure::other("the node's response omits this job"));
    let results = checks.into_iter().map(|check| {
        check.and_then(|()| sent.next().unwrap_or_else(omitted)).map(|()| deed.resulting_status())
    });
    let exit =
        print_status_changes(ids.iter().copied().zip(results), deed.failure_text(), session, out)?;
    for array in arrays.iter().filter(|array| changed.contains(&array.id)) {
        deed.print_array_effects(array, &elements, session);
    }
    tied.retain(|id| arrays.iter().all(|array| array.id != *id));
    dependents::warn_about_blocked_jobs(&tied, session);
    deed.warn_and_find_stale_results(&changed, session);
    Ok(exit)
}

/// The JSON output of `--all`.
#[derive(Serialize)]
struct CountShape {
    #[serde(skip_serializing_if = "Option::is_none")]
    retried: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    purged: Option<Number>,
    left: Number,
    /// The jobs that were not changed, because they have other owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<Number>,
    #[serde(flatten)]
    stale: StaleShape,
}

/// What `--all` has done so far.
struct Tally {
    changed: Vec<JobId>,
    /// The skipped children, each with the reason.
    children: Vec<(JobId, String)>,
    /// The number of other jobs that were not changed.
    left: u64,
    exit: Exit,
}

impl Tally {
    fn change(
        &mut self,
        deed: Operation<'_>,
        dead: &[FailedJob],
        progress: &mut Progress,
        session: &Session,
    ) -> Result<(), Failure> {
        let is_purge = deed == Operation::Purge;
        let listed = || Ok(dead.iter().map(|it| it.job.id).collect());
        let ids = if is_purge { ids_unchanged_since_listing(dead, session) } else { listed() }?;
        for (at, (&id, result)) in ids.iter().zip(deed.send_listed(&ids, session)?).enumerate() {
            let retried = dead.get(at).filter(|_| !is_purge).map(|it| &it.job);
            let result = match result {
                Err(no) if retried.is_some_and(|job| job.is_revived_despite(&no.message)) => Ok(()),
                Err(no) if deed.is_skipped_child(&no) => {
                    self.children.push((id, no.message));
                    continue;
                }
                other => convert_item_result(other, Effect::Writes),
            };
            match result {
                Ok(()) => self.changed.push(id),
                Err(Failure { exit, message, .. }) => {
                    (self.left, self.exit) = (self.left + 1, worse(self.exit, exit));
                    progress.remark(&format!("job {id}: {}: {message}", deed.failure_text()));
                }
            }
        }
        Ok(())
    }
}

/// Applies the operation once to every failed job. The whole list is fetched first. Otherwise, a
/// retried job could fail again and reappear forever.
fn retry_or_purge_all(
    deed: Operation<'_>,
    args: &PickArgs,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let owner = args.owner.resolve(session)?;
    let mut dead = list_all_dead(args, owner.as_ref(), session)?;
    let is_purge = deed == Operation::Purge;
    let of_others = if is_purge || owner.is_some() {
        0
    } else {
        exclude_others_jobs_unless_admin(&mut dead, session)?
    };
    owner_filter::report_skipped_jobs(of_others);
    if !args.redo.is_empty() {
        deed.forget_failures(&Vec::from_iter(dead.iter().map(|it| it.job.id)), session)?;
    }
    let skipped = if is_purge {
        BTreeMap::new()
    } else {
        exclude_unretryable_jobs(deed, &mut dead, session)?
    };
    // The failed elements of an array are listed too, and their retry extends to the array.
    dead.retain(|it| is_purge || it.job.options().array_size().is_none());
    let total = (dead.len() + skipped.len()) as u64;
    let mut progress = Progress::default();
    for (id, why) in &skipped {
        progress.remark(&format!("job {id}: not retried: {why}"));
    }
    let exit = if skipped.is_empty() { Exit::Ok } else { Exit::Failure };
    let mut tally =
        Tally { changed: Vec::new(), children: Vec::new(), left: skipped.len() as u64, exit };
    let mut after = args.after;
    for chunk in dead.chunks(deed.jobs_per_chunk()) {
        tally.change(deed, chunk, &mut progress, session).map_err(|failure| {
            let so_far = match tally.changed.len() as u64 {
                0 => failure.message,
                done => {
                    let (done, verb) = (format_job_count(done), deed.success_text());
                    format!("{done} {verb}, and then: {}", failure.message)
                }
            };
            let rest = format_resume_command(deed, args, after, session);
            Failure { exit: worse(tally.exit, failure.exit), message: so_far, ..failure }
                .hint(format!("To resume: {rest}"))
        })?;
        after = chunk.last().map(|it| it.job.id);
        let (done, total) = (tally.changed.len(), total - tally.children.len() as u64);
        progress.show(&format!("{done} of {} {}", format_job_count(total), deed.success_text()));
    }
    drop(progress);
    let Tally { changed, children, left, exit } = tally;
    let done = changed.len() as u64;
    report_skipped_children(&children);
    let tied = dead
        .iter()
        .map(|it| &it.job)
        .filter(|job| deed.waits_for_prerequisites() && job.options().is_tied());
    dependents::warn_about_blocked_jobs(&tied.map(|job| job.id).collect::<Vec<_>>(), session);
    let stale = StaleShape::new(&deed.warn_and_find_stale_results(&changed, session));
    if session.json() {
        let (retried, purged) = match deed {
            Operation::Retry(..) => (Some(Number(done)), None),
            Operation::Purge => (None, Some(Number(done))),
        };
        let skipped = (of_others > 0).then_some(Number(of_others));
        out.json(&CountShape { retried, purged, left: Number(left), skipped, stale })?;
    } else {
        out.line(&done.to_string())?;
    }
    out.flush()?;
    Ok(exit)
}

/// Removes other people's jobs unless the caller is an admin, and returns their number.
fn exclude_others_jobs_unless_admin(
    dead: &mut Vec<FailedJob>,
    session: &Session,
) -> Result<u64, Failure> {
    let listed = dead.len();
    if dead.iter().any(|it| it.job.options().owner().is_some()) {
        let settings = session.fetch_owner_settings()?;
        let may_change = |owner: &GroupName| settings.is_admin || owner.as_str() == settings.caller;
        dead.retain(|it| it.job.options().owner().is_none_or(may_change));
    }
    Ok((listed - dead.len()) as u64)
}

/// Removes the jobs that must not be retried. Returns those that would block an ordered group, each
/// with an explanation.
fn exclude_unretryable_jobs(
    deed: Operation<'_>,
    dead: &mut Vec<FailedJob>,
    session: &Session,
) -> Result<BTreeMap<JobId, String>, Failure> {
    let remove_blocked = |dead: &mut Vec<FailedJob>| -> Result<_, Failure> {
        if deed.ignores_prerequisites() {
            return Ok(BTreeMap::new());
        }
        let jobs: Vec<_> = dead.iter().map(|it| it.job.clone()).collect();
        let blocked = session.retries_that_would_block_groups(&jobs)?;
        dead.retain(|it| !blocked.contains_key(&it.job.id));
        Ok(blocked)
    };
    let mut blocked = remove_blocked(dead)?;
    purged_inputs::warn_about_purged_inputs(dead.iter().map(|it| &it.job), session);
    // This check follows the slow steps, so that little time passes between it and the retry.
    let mut unchanged = BTreeSet::new();
    for part in dead.chunks(ASKED_AT_ONCE_MAX) {
        unchanged.extend(ids_unchanged_since_listing(part, session)?);
    }
    if unchanged.len() < dead.len() {
        dead.retain(|it| unchanged.contains(&it.job.id));
        // A job that is now left out may be a prerequisite of the others.
        blocked.extend(remove_blocked(dead)?);
    }
    Ok(blocked)
}

/// A failed job and its finish time. The time changes if the job fails again.
struct FailedJob {
    job: DependencyInfo,
    finished_ms: Option<Millis>,
}

fn list_all_dead(
    args: &PickArgs,
    owner: Option<&GroupName>,
    session: &Session,
) -> Result<Vec<FailedJob>, Failure> {
    let (mut dead, mut after) = (Vec::new(), args.after);
    loop {
        let filter = Filter {
            group: args.group.clone(),
            owner: owner.cloned(),
            ..failed_jobs_filter(args.queue.as_ref(), after, u64::MAX)
        };
        let page = ReadArgs::default().page(filter, session)?;
        after = page.next;
        let failed = |job: JobView| FailedJob {
            finished_ms: job.finished_ms,
            job: DependencyInfo::from_job(job),
        };
        dead.extend(page.jobs.into_iter().map(failed));
        if after.is_none() {
            return Ok(dead);
        }
    }
}

/// Skips jobs that were retried or purged after they were listed. Otherwise the nodes could purge a
/// job that has since completed, or retry one that has since been cancelled.
fn ids_unchanged_since_listing(
    dead: &[FailedJob],
    session: &Session,
) -> Result<Vec<JobId>, Failure> {
    let ids: Vec<JobId> = dead.iter().map(|it| it.job.id).collect();
    let looks = session.get_jobs(&ids)?;
    let same = dead.iter().zip(looks).filter(|(job, look)| match look {
        Ok(it) => it.status == Status::Failed && it.finished_ms == job.finished_ms,
        // Any error except `NotFound` means that the job was too large for the response.
        Err(failure) => failure.exit != Exit::NotFound,
    });
    Ok(same.map(|(it, _)| it.job.id).collect())
}

/// Returns the command that resumes after a job.
fn format_resume_command(
    deed: Operation<'_>,
    args: &PickArgs,
    after: Option<JobId>,
    session: &Session,
) -> String {
    let verb = match deed {
        // The failures to redo were forgotten before the first retry.
        Operation::Retry(RetryMode { ignores_after, keeps }, ..) => {
            let after = if ignores_after { " --ignore-after" } else { "" };
            let progress = if keeps == KeptProgress::Nothing { " --restart" } else { "" };
            ["retry", after, progress].concat() + &args.options.format_flags()
        }
        Operation::Purge => "purge".into(),
    };
    let queue = args.queue.as_ref().map(|queue| format!(" --queue {queue}")).unwrap_or_default();
    let group = args.group.as_ref().map(|name| format!(" --group={}", quote(name.as_str())));
    let (group, owner) = (group.unwrap_or_default(), args.owner.format_flag());
    let after = after.map(|id| format!(" --after {id}")).unwrap_or_default();
    format!("{} dead {verb} --all{queue}{group}{owner}{after}", session.program())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_in_a_list_is_one_short_line() {
        assert_eq!(truncate_error("exit code 3"), "exit code 3");
        assert_eq!(truncate_error("exit code 3\n"), "exit code 3");
        assert_eq!(truncate_error("no such file\nsecond line"), "no such file~");
        assert_eq!(truncate_error(&"x".repeat(65)), format!("{}~", "x".repeat(64)));
        assert_eq!(truncate_error(&"é".repeat(64)), "é".repeat(64));
        assert_eq!(truncate_error(""), "");
    }

    #[test]
    fn only_the_help_of_retry_mentions_skipped_jobs() {
        let dead = DeadVerb::augment_subcommands(clap::Command::new("dead"));
        for verb in ["retry", "purge"] {
            let help = dead.find_subcommand(verb).unwrap().get_after_help().unwrap().to_string();
            assert!(help.starts_with(SELECTION_HELP));
            assert_eq!(help.contains("A retry skips"), verb == "retry");
        }
    }
}
