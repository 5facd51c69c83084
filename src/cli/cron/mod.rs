//! The `cron` subcommand: submits jobs on a schedule.

pub mod import;
mod matching;
mod options_comment;
mod shell_command;

use clap::{Arg, Args, Subcommand};
use serde::Serialize;

use crate::cli::cron::import::{ApplyArgs, FileArgs};
use crate::cli::submit;
use crate::cli::submit::local_options::resolve_paths_env_and_stdin;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::session::Session;
use crate::cli::workers::{self, Need};
use crate::collections::CollectExt;
use crate::format::cron::{AddedShape, AskedShape, CronShape};
use crate::format::display::{format_command_line, moment, or_nothing, plain, quote};
use crate::format::job_options::JobOptions;
use crate::format::number::Number;
use crate::format::{new_job, schedule, times};
use crate::jobs::cron::{
    CronChange, CronOutcome, CronView, Missed, MissedChoice, NewCron, Placing, UTC,
};
use crate::jobs::cron_spec::Spec;
use crate::jobs::job::{Body, NewJob};
use crate::types::{CronName, JobId, Millis, QueueName};

const EXAMPLES: &str = "\
Examples:
  raftq cron add tidy '*/10 * * * *' -- ./tidy  every ten minutes
  raftq cron add backup '30 2 * * mon-fri' --tz Europe/Berlin -- ./backup
  raftq cron add beat '@every 5s' --queue beats --payload tick
  crontab -l | raftq cron import -              add the lines of a crontab
  raftq cron apply shop.cron                    make the crons match the file
  raftq cron list                               show schedules and results
  raftq list --cron backup --newest             list the jobs of a cron
  raftq cron pause backup                       skip slots until resumed
  raftq cron trigger backup                     submit an extra job now
  raftq cron remove backup                      remove the cron; its jobs remain

Each slot (scheduled time) creates one job, even if the leader changes. A command sees the cron \
in RAFTQ_CRON and its slot in RAFTQ_SLOT.";

const ADD_HELP: &str = "\
SPEC has five fields, `minute hour day-of-month month day-of-week`, or six with `second` first. A \
field is a list of values and ranges: *, 7, 1-5, 8-18/2, */15, 22-6, mon-fri, jan,jul. Sunday is \
0 or 7. L is the last day of the month, mon#1 is its first Monday, and friL is its last Friday. If \
neither day field starts with *, the cron fires on days that match either field, as in cron(8).

SPEC can also be @hourly, @daily or @midnight, @weekly, @monthly, @yearly or @annually, or words \
such as 5pm, 'monday 8:30' and 'every 5 min'. `@every 90s` repeats at an interval of at least 1s, \
counted from now.

When clocks go forward, a slot in the skipped interval fires once, right after the change. When \
clocks go back, a slot in the repeated interval fires only at its first occurrence, unless the \
cron runs every hour.

A slot (scheduled time) is missed if it could not fire for a minute or more; see --missed. A \
job's --ttl counts from its slot, so it limits how late a missed slot may run.

If the cron stalls, the stdin of --on-failure starts with `Cron NAME has stalled`. A stall ends \
when a job finishes, or is submitted after lost slots. If the --on-failure command itself fails or \
cannot start, `cron list` says so.

Adding an identical cron again changes nothing, so after exit code 6 (outcome unknown), repeat \
the command. A different cron with the same name is rejected without --replace.";

/// Options of `cron`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CronArgs {
    /// What to do.
    #[command(subcommand)]
    pub(crate) verb: CronCommand,
}

/// The subcommands of `cron`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CronCommand {
    /// Submit a job on a schedule.
    Add(Box<AddArgs>),
    /// Add the lines of a crontab, and report the result of each.
    Import(FileArgs),
    /// Add, change and remove crons to match a crontab.
    Apply(ApplyArgs),
    /// List the crons.
    List,
    /// Show the details of a cron.
    Show(NameArgs),
    /// Pause a cron, skipping its slots until it is resumed.
    Pause(NameArgs),
    /// Resume a cron at its next slot.
    Resume(NameArgs),
    /// Submit a cron's job now, outside its schedule, and print the job's id.
    Trigger(TriggerArgs),
    /// Remove a cron; the jobs that it submitted remain.
    Remove(NameArgs),
}

/// A cron rejects these [`JobOptions`], so the help hides them. A cron's jobs start on its schedule
/// and have no dependencies.
const UNSUPPORTED_OPTIONS: [&str; 4] = ["at", "after", "after_failed", "in_batch"];

/// Hides the job options that a cron rejects, and shows the one that only a cron accepts.
fn set_cron_option_visibility(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "on_failure" => arg.hide(false),
        id if UNSUPPORTED_OPTIONS.contains(&id) => arg.hide(true),
        _ => arg,
    }
}

/// Options of `cron add`.
#[derive(Clone, Debug, Args)]
#[command(after_help = ADD_HELP, override_usage = "raftq cron add NAME SPEC [OPTIONS] -- CMD [ARG]...\n       \
    raftq cron add NAME SPEC [OPTIONS] --payload TEXT|@FILE|-")]
#[command(mut_args(set_cron_option_visibility))]
pub struct AddArgs {
    /// The cron's name.
    #[arg(value_name = "NAME")]
    pub name: CronName,

    /// The schedule (see below).
    #[arg(value_name = "SPEC", value_parser = schedule::spec)]
    pub spec: String,

    /// The command and its arguments, run by a node without a shell.
    #[arg(last = true, value_name = "CMD", conflicts_with = "payload")]
    pub command: Vec<String>,

    /// The schedule's time zone [default: UTC].
    #[arg(long, value_name = "ZONE")]
    pub tz: Option<String>,

    /// Replace a cron of the same name. The cron keeps its counters, and stays paused if it was
    /// paused.
    #[arg(long)]
    pub replace: bool,

    /// How to handle missed slots: `skip` submits no job, `once` submits one for the latest slot,
    /// and `all` one for each of the first 1000 [default: once; an existing cron keeps skip].
    #[arg(long, value_name = "skip|once|all")]
    pub missed: Option<Missed>,

    /// The queue for the jobs.
    #[arg(long, value_name = "Q", default_value = "default")]
    pub queue: QueueName,

    /// Submit a payload for your own worker: text, a file's contents, or stdin (-).
    #[arg(long, value_name = "TEXT|@FILE|-", allow_hyphen_values = true)]
    pub payload: Option<String>,

    /// Options for the jobs.
    #[command(flatten)]
    pub options: JobOptions,
}

/// Options of the subcommands that take one cron.
#[derive(Clone, Debug, Args)]
pub struct NameArgs {
    /// The cron.
    #[arg(value_name = "NAME")]
    pub name: CronName,
}

/// Options of `cron trigger`.
#[derive(Clone, Debug, Args)]
pub struct TriggerArgs {
    /// The cron.
    #[arg(value_name = "NAME")]
    pub name: CronName,

    /// The job's id, generated by default. Use it to retry safely after an unknown outcome.
    #[arg(long, value_name = "ID")]
    pub id: Option<JobId>,
}

impl CronCommand {
    /// Returns whether the subcommand is read-only.
    pub(crate) fn is_read_only(&self) -> bool {
        matches!(self, Self::List | Self::Show(_))
    }
}

pub(crate) fn execute(verb: &CronCommand, session: &Session, out: &mut Out) -> Outcome {
    match verb {
        CronCommand::Add(args) => add_cron(args, session, out),
        CronCommand::Import(args) => import::run_import(args, session, out),
        CronCommand::Apply(args) => import::run_apply(args, session, out),
        CronCommand::List => list_crons(session, out),
        CronCommand::Show(args) => show_cron(&args.name, session, out),
        CronCommand::Pause(args) => change_cron(&args.name, CronChange::Pause, session, out),
        CronCommand::Resume(args) => change_cron(&args.name, CronChange::Resume, session, out),
        CronCommand::Remove(args) => change_cron(&args.name, CronChange::Remove, session, out),
        CronCommand::Trigger(args) => {
            let id = args.id.unwrap_or_else(Session::new_id);
            change_cron(&args.name, CronChange::Trigger(id), session, out)
        }
    }
}

fn add_cron(args: &AddArgs, session: &Session, out: &mut Out) -> Outcome {
    let deadline = Deadline::after(session.limit());
    let asked = resolve_paths_env_and_stdin(args.options.clone(), args.payload.is_none());
    let options = asked.and_then(|asked| asked.options()).map_err(Failure::usage)?;
    let body = body_from_args(args)?;
    let cron = NewCron {
        name: args.name.clone(),
        spec: args.spec.clone(),
        tz: args.tz.clone().unwrap_or_else(|| UTC.into()),
        missed: args.missed.unwrap_or_default(),
        queue: args.queue.clone(),
        body,
        options,
    };
    if let Some(fault) = new_job::fault(&cron.body).or_else(|| cron.fault()) {
        return Err(Failure::usage(fault));
    }
    let id = JobId::default();
    let (queue, body, options) = (cron.queue.clone(), cron.body.clone(), cron.options.clone());
    let needs = Need::of(&NewJob { id, queue, body, options }).into_iter().collect_set();
    let placing = Placing { replace: args.replace, source: None };
    let added =
        session.add_cron(cron, placing, MissedChoice::of(args.missed)).map_err(|failure| {
            with_unknown_outcome_advice(
                failure,
                "added",
                "It is safe to repeat the command.",
                session,
            )
        })?;
    if session.json() {
        out.json(&AddedShape::new(&args.name, added))?;
    } else {
        let did = match (added.created, added.replaced) {
            (true, _) => "added",
            (false, true) => "replaced",
            (false, false) => "unchanged",
        };
        out.line(&format!("{}  {did}  next {}", args.name, format_optional_time(added.next_ms)))?;
    }
    out.flush()?;
    print_schedule_notes(args, added.next_ms, session);
    workers::warn_unserved(&needs, deadline, session);
    Ok(Exit::Ok)
}

/// Shows when a cron will fire, and warns about likely mistakes.
fn print_schedule_notes(args: &AddArgs, next: Option<Millis>, session: &Session) {
    let tz = args.tz.as_deref().unwrap_or(UTC);
    if next.is_none() {
        narrate(&format!(
            "raftq: the cron is still paused. To resume it: {} cron resume {}",
            session.program(),
            args.name
        ));
    } else if !session.json() {
        narrate(&format!("raftq: {} fires next on", quote(&args.spec)));
        upcoming_fire_times(&args.spec, tz, next)
            .iter()
            .for_each(|slot| narrate(&format!("  {slot}")));
    }
    if args.tz.is_none()
        && matches!(Spec::parse(&args.spec), Ok(Spec::Fields(_)))
        && let Some(here) = schedule::zone_here().filter(|here| here != UTC)
    {
        narrate(&format!(
            "raftq: the schedule is in UTC; for local time, add it again with --replace \
             --tz {here}"
        ));
    }
    if let Some(either) = schedule::either_day(&args.spec) {
        narrate(&format!("raftq: {either} (--replace changes the cron)"));
    }
    if args.command.iter().any(|word| word.contains(r"\%")) {
        narrate(
            r"raftq: the backslash in \% stays in the command, because only a crontab needs it: write % and add the cron again with --replace",
        );
    }
}

fn upcoming_fire_times(spec: &str, tz: &str, next: Option<Millis>) -> Vec<String> {
    let here = times::local_zone().ok();
    let slots = schedule::slots(spec, tz, next).into_iter();
    slots.map(|slot| schedule::on_both_clocks(slot, tz, here.as_ref())).collect()
}

fn body_from_args(args: &AddArgs) -> Result<Body, Failure> {
    if let Some(payload) = &args.payload {
        return submit::read_payload(payload).map(Body::Payload);
    }
    if args.command.is_empty() {
        return Err(Failure::usage("missing command: put it after two dashes").hint(format!(
            "raftq cron add {} {} -- ./tidy",
            args.name,
            quote(&args.spec)
        )));
    }
    Ok(Body::Command(args.command.clone()))
}

/// Adds advice to a failure if the outcome of the change is unknown.
fn with_unknown_outcome_advice(
    failure: Failure,
    done: &str,
    hint: &str,
    session: &Session,
) -> Failure {
    if failure.exit != Exit::Unknown {
        return failure;
    }
    let message = format!("it is unknown whether the cron was {done}: {}", failure.message);
    Failure::new(Exit::Unknown, message)
        .hint(hint)
        .hint(format!("Or check: {} cron list", session.program()))
}

fn format_optional_time(at: Option<Millis>) -> String {
    at.map_or_else(|| "-".into(), moment)
}

/// A slot that has not fired after this long needs an explanation.
const OVERDUE_MS: u64 = 500;

fn list_crons(session: &Session, out: &mut Out) -> Outcome {
    let crons = session.crons()?;
    if session.json() {
        crons.iter().try_for_each(|cron| out.json(&CronShape::from(cron)))?;
        return out.flush().map(|()| Exit::Ok);
    }
    let mut table = Table::new(&[
        Column::Left("CRON"),
        Column::Left("SPEC"),
        Column::Left("ZONE"),
        Column::Left("QUEUE"),
        Column::Left("NEXT"),
        Column::Left("LAST"),
        Column::Right("FIRED"),
        Column::Left("NOTE"),
    ]);
    for cron in &crons {
        table.row(vec![
            cron.name.to_string(),
            cron.spec.clone(),
            cron.tz.clone(),
            cron.queue.to_string(),
            format_optional_time(cron.next_ms),
            format_optional_time(cron.last_slot_ms),
            cron.fired.to_string(),
            cron.note(times::written),
        ]);
    }
    table.write(out, true)?;
    out.flush()?;
    let now = crate::clock::wall();
    if crons.iter().any(|cron| cron.next_ms.is_some_and(|next| now.since(next) > OVERDUE_MS)) {
        session.print_cluster_problems();
    }
    Ok(Exit::Ok)
}

fn show_cron(name: &CronName, session: &Session, out: &mut Out) -> Outcome {
    let cron = session.cron(name)?;
    if session.json() {
        out.json(&CronShape::from(&cron))?;
        return out.flush().map(|()| Exit::Ok);
    }
    let does = match &cron.body {
        Some(Body::Command(words)) => format_command_line(words),
        Some(Body::Payload(bytes)) => format!("a payload of {} bytes", bytes.len()),
        None => String::new(),
    };
    let time = |at: Option<Millis>| at.map(moment).unwrap_or_default();
    let outcome = |it: CronOutcome| format!("job {} {}", it.job, it.describe());
    let stall = |at| format!("no job has finished since {}", moment(at));
    let pending = |(at, job)| format!("pending since {}; see: raftq why {job}", moment(at));
    for (key, value) in [
        ("cron", cron.name.to_string()),
        ("spec", cron.spec.clone()),
        ("days", schedule::either_day(&cron.spec).unwrap_or_default()),
        ("zone", cron.tz.clone()),
        ("missed", cron.missed.as_str().into()),
        ("queue", cron.queue.to_string()),
        ("job", does),
        ("asks for", options_json(&cron)),
        ("added", moment(cron.created_ms)),
        ("source", or_nothing(cron.source.as_ref())),
        ("paused", time(cron.paused_ms)),
        ("next", time(cron.next_ms)),
        ("slots", upcoming_fire_times(&cron.spec, &cron.tz, cron.next_ms).join("; ")),
        ("last slot", time(cron.last_slot_ms)),
        ("last job", cron.last_job.map(|id| id.to_string()).unwrap_or_default()),
        ("outcome", cron.last_outcome().map(outcome).unwrap_or_default()),
        ("succeeded", time(cron.last_success_ms())),
        ("stalled", cron.stalled_since_ms().map(stall).unwrap_or_default()),
        ("on-failure", cron.on_failure_outcome().map(outcome).unwrap_or_default()),
        ("on-failure", cron.pending_on_failure_job().map(pending).unwrap_or_default()),
        ("last error", cron.last_error.clone().unwrap_or_default()),
        ("fired", cron.fired.to_string()),
        ("skipped", cron.skipped.to_string()),
        ("no job", cron.losses(times::written).join("; ")),
    ] {
        if !value.is_empty() {
            out.line(&format!("{key:<10}  {}", plain(&value)))?;
        }
    }
    out.flush().map(|()| Exit::Ok)
}

/// Formats the cron's job options as JSON. Empty if there are none.
fn options_json(cron: &CronView) -> String {
    let options = cron.options.as_deref();
    options.and_then(|it| serde_json::to_string(&AskedShape::from(it)).ok()).unwrap_or_default()
}

/// The JSON output of a change.
#[derive(Serialize)]
struct ChangeShape<'a> {
    cron: &'a CronName,
    change: &'static str,
    next_ms: Option<Number>,
    job: Option<String>,
}

fn change_cron(name: &CronName, change: CronChange, session: &Session, out: &mut Out) -> Outcome {
    let (word, done) = match change {
        CronChange::Pause => ("pause", "paused"),
        CronChange::Resume => ("resume", "resumed"),
        CronChange::Remove => ("remove", "removed"),
        CronChange::Trigger(_) => ("trigger", "triggered"),
    };
    let hint = match change {
        CronChange::Pause | CronChange::Resume => "It is safe to repeat the command.".into(),
        CronChange::Remove => "Repeat the command: exit code 3 means that the cron was already \
            removed."
            .into(),
        CronChange::Trigger(id) => {
            let program = session.program();
            format!("To retry without a duplicate: {program} cron trigger {name} --id {id}")
        }
    };
    let changed = session
        .change_cron(name, change)
        .map_err(|failure| with_unknown_outcome_advice(failure, done, &hint, session))?;
    let printed = if session.json() {
        let (next_ms, job) = (changed.next_ms.map(|at| Number(at.0)), changed.job);
        let job = job.map(|id| id.to_string());
        out.json(&ChangeShape { cron: name, change: word, next_ms, job })
    } else if let Some(job) = changed.job {
        out.line(&job.to_string())
    } else {
        let next = changed.next_ms.map(|at| format!("  next {}", moment(at)));
        out.line(&format!("{name}  {done}{}", next.unwrap_or_default()))
    };
    match changed.job {
        Some(job) => submit::flush_printed_id(job, printed, session, out)?,
        None => printed.and_then(|()| out.flush())?,
    }
    Ok(Exit::Ok)
}
