//! The `dead` subcommand: lists, retries and purges failed jobs.

mod dependents;

use std::sync::Arc;

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::cli::jobs::{ASKED_AT_ONCE_MAX, show_failed};
use crate::cli::show;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate, worse};
use crate::cli::support::job_ids;
use crate::cli::support::job_ids::Purpose;
use crate::cli::support::list_style::ListStyle;
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::progress_line::Progress;
use crate::cli::support::session::Session;
use crate::format::display::{counted_jobs, quote};
use crate::format::job_references::Named;
use crate::format::json::{ChangedShape, JobShape};
use crate::format::number::Number;
use crate::format::values;
use crate::jobs::job::{JobView, Status};
use crate::jobs::options::Options;
use crate::types::{GroupName, JobId, Millis, QueueName};
use crate::wire::message::{Filter, LIST_JOBS_MAX};

/// Maximum characters of an error in a list. `dead show` prints all of it.
const ERROR_CHARS_MAX: usize = 64;

/// Options of `dead`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  \
    raftq dead list                      list failed jobs and their errors\n  \
    raftq dead show ID                   show each attempt\n  \
    raftq dead retry ID                  run a failed job again\n  \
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
    /// waits until that dependency is retried and completes.
    #[command(
        override_usage = "raftq dead retry ID... [--cancelled] [--ignore-after]\n       raftq dead retry --all [--queue Q] [--group NAME] [--after ID] [--ignore-after]"
    )]
    Retry(PickArgs),
    /// Delete failed jobs and their output.
    #[command(
        override_usage = "raftq dead purge ID... [--cancelled]\n       raftq dead purge --all [--queue Q] [--group NAME] [--after ID]",
        mut_arg("ignore_after", |arg| arg.hide(true))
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
#[command(
    after_help = "With IDs, prints one line per job, in the order given. If a job is not changed, \
        the reason goes to stderr. Exit codes: 1 if a job had not failed, 3 if a job does not \
        exist, 6 if the outcome is unknown.\n\n\
        With --all, the command applies once to each job that had failed before the command \
        started. It prints the number of jobs."
)]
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

    /// With --all: only jobs after this one, to resume an interrupted run.
    #[arg(long, value_name = "ID", requires = "all")]
    pub after: Option<JobId>,

    /// Run the jobs now, without waiting for their dependencies, batch members or start time.
    ///
    /// If you give a job's id, this also releases a job that was already retried and is still
    /// waiting for other jobs.
    #[arg(long)]
    pub ignore_after: bool,

    /// Also accept jobs that were cancelled.
    #[arg(long, conflicts_with = "all")]
    pub cancelled: bool,
}

impl DeadArgs {
    /// Returns whether the subcommand is read-only.
    #[must_use]
    pub fn is_shown(&self) -> bool {
        matches!(self.verb, DeadVerb::List(_) | DeadVerb::Show(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Retry,
    RetryIgnoringAfter,
    Purge,
}

impl Operation {
    fn send(self, ids: &[JobId], session: &Session) -> Result<Vec<Result<(), Failure>>, Failure> {
        match self {
            Self::Retry => session.retry(ids),
            Self::RetryIgnoringAfter => session.retry_ignoring_after(ids),
            Self::Purge => session.purge(ids),
        }
    }

    /// Returns whether the operation applies to a job in this status. For a pending job, the
    /// cluster decides.
    fn applies_to(self, status: Status) -> bool {
        status == Status::Failed || status == Status::Pending && self == Self::RetryIgnoringAfter
    }

    /// The job's status after the operation.
    fn word(self) -> &'static str {
        match self {
            Self::Retry | Self::RetryIgnoringAfter => "pending",
            Self::Purge => "purged",
        }
    }

    fn not_done(self) -> &'static str {
        match self {
            Self::Retry | Self::RetryIgnoringAfter => "not retried",
            Self::Purge => "not purged",
        }
    }

    fn done(self) -> &'static str {
        match self {
            Self::Retry | Self::RetryIgnoringAfter => "retried",
            Self::Purge => "purged",
        }
    }
}

pub fn run(args: &DeadArgs, session: &Session, out: &mut Out) -> Outcome {
    match &args.verb {
        DeadVerb::List(args) => list(args, session, out),
        DeadVerb::Show(args) => {
            let job = session.get(job_ids::to_see(&args.id, session)?)?;
            if job.status != Status::Failed {
                let failure = not_dead(&job, session);
                let message = format!("job {}: {}", job.id, failure.message);
                return Err(Failure { message, ..failure });
            }
            show::show(&job, "now", session, out)
        }
        DeadVerb::Retry(args) if args.ignore_after => {
            pick(Operation::RetryIgnoringAfter, args, session, out)
        }
        DeadVerb::Purge(args) if args.ignore_after => {
            Err(Failure::usage("--ignore-after applies only to `dead retry`"))
        }
        DeadVerb::Retry(args) => pick(Operation::Retry, args, session, out),
        DeadVerb::Purge(args) => pick(Operation::Purge, args, session, out),
    }
}

fn pick(deed: Operation, args: &PickArgs, session: &Session, out: &mut Out) -> Outcome {
    if args.all {
        return all(deed, args, session, out);
    }
    let mut ids = job_ids::all(&args.ids, Purpose::Change, session)?;
    if deed == Operation::Retry && ids.len() > ASKED_AT_ONCE_MAX {
        ids = dependents::in_order(&ids, session)?;
    }
    named(deed, &ids, args.cancelled, session, out)
}

fn list(args: &DeadListArgs, session: &Session, out: &mut Out) -> Outcome {
    let reader = ListStyle::of_stdout();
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
    loop {
        let (jobs, more) = session.list(Filter {
            newest: args.newest,
            previews: true,
            group: args.group.clone(),
            ..page(args.queue.as_ref(), after, left)
        })?;
        if session.json() {
            jobs.iter().try_for_each(|job| out.json(&JobShape::from(job)))?;
        } else {
            for job in &jobs {
                table.row(vec![
                    job.id.to_string(),
                    job.queue.to_string(),
                    job.attempt.to_string(),
                    job.finished_ms.map(|at| reader.time(at)).unwrap_or_default(),
                    cut(job.error.as_deref().unwrap_or_default()),
                    reader.job(job),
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

fn page(queue: Option<&QueueName>, after: Option<JobId>, limit: u64) -> Filter {
    let page_max = u64::try_from(LIST_JOBS_MAX).unwrap_or(u64::MAX);
    Filter {
        status: Some(Status::Failed),
        queue: queue.cloned(),
        after,
        limit: u32::try_from(limit.min(page_max)).unwrap_or(u32::MAX),
        ..Filter::default()
    }
}

fn cut(error: &str) -> String {
    let line = error.lines().next().unwrap_or_default();
    let shown: String = line.chars().take(ERROR_CHARS_MAX).collect();
    if shown.len() < error.trim_end().len() { format!("{shown}~") } else { shown }
}

fn not_dead(job: &JobView, session: &Session) -> Failure {
    let (id, status) = (job.id, job.status.as_str());
    let failure = Failure::other(format!("it is {status}, not failed"));
    if job.status == Status::Cancelled {
        return failure.hint("Add --cancelled to include it");
    }
    failure.hint(format!("For details: {} show {id}", session.program()))
}

/// Applies the operation to the given jobs in order, but only to failed jobs. Without this check,
/// the nodes would also retry cancelled jobs or purge any finished job.
fn named(
    deed: Operation,
    ids: &[JobId],
    cancelled_too: bool,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let applies_to =
        |status| deed.applies_to(status) || cancelled_too && status == Status::Cancelled;
    let (mut exit, mut tied) = (Exit::Ok, Vec::new());
    for (at, chunk) in ids.chunks(ASKED_AT_ONCE_MAX).enumerate() {
        let stopped = |failure: Failure, exit: Exit| {
            let rest = ids.get(at * ASKED_AT_ONCE_MAX..).unwrap_or_default();
            name_undone(deed, chunk.len(), rest, &failure, session);
            Failure { exit: worse(exit, failure.exit), ..failure }
        };
        // If this read fails, these jobs are unchanged.
        let looks = session.get_all(chunk).map_err(|failure| stopped(failure, exit))?;
        let failed =
            |look: &Result<JobView, Failure>| look.as_ref().is_ok_and(|job| applies_to(job.status));
        let picked: Vec<JobId> =
            chunk.iter().zip(&looks).filter_map(|(id, look)| failed(look).then_some(*id)).collect();
        let results = if picked.is_empty() {
            Vec::new()
        } else {
            deed.send(&picked, session).map_err(|failure| stopped(failure, exit))?
        };
        let retried =
            looks.iter().filter(|look| deed == Operation::Retry && failed(look)).flatten();
        tied.extend(retried.filter(|job| dependents::options(job).is_tied()).map(|job| job.id));
        let mut results = results.into_iter();
        for (&id, look) in chunk.iter().zip(looks) {
            let result = match look {
                Ok(job) if !applies_to(job.status) => Err(not_dead(&job, session)),
                Ok(_) => results
                    .next()
                    .unwrap_or_else(|| Err(Failure::other("the node's response omits this job"))),
                Err(failure) => Err(failure),
            };
            exit = worse(exit, tell(deed, id, &result, session, out)?);
        }
        out.flush()?;
    }
    dependents::explain_blocked(&tied, session);
    Ok(exit)
}

/// Prints a job's result and returns its exit code.
fn tell(
    deed: Operation,
    id: JobId,
    result: &Result<(), Failure>,
    session: &Session,
    out: &mut Out,
) -> Result<Exit, Failure> {
    match result {
        Ok(()) if session.json() => out.json(&ChangedShape::new(id, deed.word()))?,
        Ok(()) => out.line(&format!("{id}  {}", deed.word()))?,
        Err(failure) => {
            show_failed(id, failure, deed.not_done(), session, out)?;
            return Ok(failure.exit);
        }
    }
    Ok(Exit::Ok)
}

/// Reports each job's outcome after a failed request. The request contained the first `sent` jobs.
fn name_undone(deed: Operation, sent: usize, ids: &[JobId], failure: &Failure, session: &Session) {
    let (program, done, not_done) = (session.program(), deed.done(), deed.not_done());
    for (at, id) in ids.iter().enumerate() {
        if at >= sent {
            narrate(&format!("raftq: job {id}: {not_done} (no request was sent)"));
        } else if failure.exit == Exit::Unknown {
            narrate(&format!(
                "raftq: job {id}: it is unknown whether it was {done}; check: {program} get {id}"
            ));
        } else if ids.len() > 1 {
            narrate(&format!("raftq: job {id}: {not_done}"));
        }
    }
}

/// The JSON output of `--all`.
#[derive(Serialize)]
struct CountShape {
    #[serde(skip_serializing_if = "Option::is_none")]
    retried: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    purged: Option<Number>,
    left: Number,
}

/// Applies the operation once to every failed job. The whole list is fetched first. Otherwise, a
/// retried job could fail again and reappear forever.
fn all(deed: Operation, args: &PickArgs, session: &Session, out: &mut Out) -> Outcome {
    let mut dead = all_dead(args, session)?;
    if deed == Operation::Retry {
        let jobs: Vec<_> = dead.iter().map(|job| (job.id, job.options())).collect();
        let positions = dependents::positions(&jobs, session)?;
        dead = positions.into_iter().filter_map(|at| dead.get(at).cloned()).collect();
    }
    let total = u64::try_from(dead.len()).unwrap_or(u64::MAX);
    let (mut done, mut left, mut exit) = (0u64, 0u64, Exit::Ok);
    let mut progress = Progress::default();
    for (at, chunk) in dead.chunks(ASKED_AT_ONCE_MAX).enumerate() {
        let (ids, results) = still_dead(chunk, session)
            .and_then(|ids| {
                let results = if ids.is_empty() { Vec::new() } else { deed.send(&ids, session)? };
                Ok((ids, results))
            })
            .map_err(|failure| {
                let so_far = format!(
                    "{} {}, and then: {}",
                    counted_jobs(done),
                    deed.done(),
                    failure.message
                );
                let after = resume_point(&dead, at * ASKED_AT_ONCE_MAX).or(args.after);
                let rest = rest(deed, args, after, session);
                Failure { exit: worse(exit, failure.exit), message: so_far, ..failure }
                    .hint(format!("To resume: {rest}"))
            })?;
        for (id, result) in ids.iter().zip(results) {
            match result {
                Ok(()) => done += 1,
                Err(failure) => {
                    left += 1;
                    exit = worse(exit, failure.exit);
                    progress.remark(&format!("job {id}: {}: {}", deed.not_done(), failure.message));
                }
            }
        }
        progress.show(&format!("{done} of {} {}", counted_jobs(total), deed.done()));
    }
    drop(progress);
    let tied = dead.iter().filter(|job| deed == Operation::Retry && job.options().is_tied());
    dependents::explain_blocked(&tied.map(|job| job.id).collect::<Vec<_>>(), session);
    if session.json() {
        let (retried, purged) = match deed {
            Operation::Retry | Operation::RetryIgnoringAfter => (Some(Number(done)), None),
            Operation::Purge => (None, Some(Number(done))),
        };
        out.json(&CountShape { retried, purged, left: Number(left) })?;
    } else {
        out.line(&done.to_string())?;
    }
    out.flush()?;
    Ok(exit)
}

/// A failed job and its finish time. The time changes if the job fails again.
#[derive(Clone)]
struct FailedJob {
    id: JobId,
    finished_ms: Option<Millis>,
    options: Option<Arc<Options>>,
}

impl FailedJob {
    fn options(&self) -> &Options {
        self.options.as_deref().unwrap_or(Options::NONE)
    }
}

/// Returns the id to resume after, given that the first `sent` jobs were sent. No unsent job has a
/// lower id.
fn resume_point(dead: &[FailedJob], sent: usize) -> Option<JobId> {
    let first_unsent = dead.iter().skip(sent).map(|job| job.id).min()?;
    dead.iter().take(sent).map(|job| job.id).filter(|id| *id < first_unsent).max()
}

fn all_dead(args: &PickArgs, session: &Session) -> Result<Vec<FailedJob>, Failure> {
    let (mut dead, mut after) = (Vec::new(), args.after);
    loop {
        let filter =
            Filter { group: args.group.clone(), ..page(args.queue.as_ref(), after, u64::MAX) };
        let (jobs, more) = session.list(filter)?;
        dead.extend(jobs.iter().map(|job| FailedJob {
            id: job.id,
            finished_ms: job.finished_ms,
            options: job.options.clone(),
        }));
        let (Some(last), true) = (jobs.last(), more) else { return Ok(dead) };
        after = Some(last.id);
    }
}

/// Skips jobs that were retried or purged after they were listed. Otherwise the nodes could purge a
/// job that has since completed.
fn still_dead(dead: &[FailedJob], session: &Session) -> Result<Vec<JobId>, Failure> {
    let ids: Vec<JobId> = dead.iter().map(|job| job.id).collect();
    let looks = session.get_all(&ids)?;
    let same = dead.iter().zip(looks).filter(|(job, look)| match look {
        Ok(it) => it.status == Status::Failed && it.finished_ms == job.finished_ms,
        // Any error except `NotFound` means that the job was too large for the response.
        Err(failure) => failure.exit != Exit::NotFound,
    });
    Ok(same.map(|(job, _)| job.id).collect())
}

/// Returns the command that resumes after a job.
fn rest(deed: Operation, args: &PickArgs, after: Option<JobId>, session: &Session) -> String {
    let verb = match deed {
        Operation::Retry => "retry",
        Operation::RetryIgnoringAfter => "retry --ignore-after",
        Operation::Purge => "purge",
    };
    let queue = args.queue.as_ref().map(|queue| format!(" --queue {queue}")).unwrap_or_default();
    let group = args.group.as_ref().map(|name| format!(" --group={}", quote(name.as_str())));
    let group = group.unwrap_or_default();
    let after = after.map(|id| format!(" --after {id}")).unwrap_or_default();
    format!("{} dead {verb} --all{queue}{group}{after}", session.program())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_in_a_list_is_one_short_line() {
        assert_eq!(cut("exit code 3"), "exit code 3");
        assert_eq!(cut("exit code 3\n"), "exit code 3");
        assert_eq!(cut("no such file\nsecond line"), "no such file~");
        assert_eq!(cut(&"x".repeat(65)), format!("{}~", "x".repeat(64)));
        assert_eq!(cut(&"é".repeat(64)), "é".repeat(64));
        assert_eq!(cut(""), "");
    }
}
