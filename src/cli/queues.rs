//! The `queue` subcommand: lists queues and changes their rules.

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::cli::cluster::limits;
use crate::cli::groups::{self, GroupsArgs};
use crate::cli::support::change_wait::ChangeWait;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::progress_line::Progress;
use crate::cli::support::purge_preview::{Purge, PurgeFlags};
use crate::cli::support::queue_advice::{warn_if_queue_unused, with_retry_advice};
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::format::json::{QueueShape, RetainShape};
use crate::format::number::Number;
use crate::format::queue_rules::{
    DEFAULT_RULE, parse_limit_or_default, parse_rate_or_default, to_limit_exception,
    to_rate_exception,
};
use crate::format::values;
use crate::jobs::duration::format_ms;
use crate::jobs::limits::LimitsChange;
use crate::jobs::queue_rules::{QueueChange, Rate, Retain};
use crate::types::{GroupName, QueueName};
use crate::wire::message::{QueueChanged, QueueView};

/// Options of `queue`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  \
        raftq queue list\n  \
        raftq queue pause mail            start no more jobs; running jobs continue\n  \
        raftq queue drain mail --wait     reject new jobs; return when all are done\n  \
        raftq queue resume mail           end a pause or a drain\n  \
        raftq queue limit mail 4          run at most 4 jobs concurrently\n  \
        raftq queue limit mail 1 --per-group --ordered   one job per group at a time, in order\n  \
        raftq queue limit mail 8 --group acme            an exception for one group\n  \
        raftq queue rate mail 100/1m      start at most 100 jobs per minute, evenly spaced\n  \
        raftq queue retain mail --count 1000 --age 7d    limit the finished jobs kept\n\n\
        A rule applies until it is removed, even if the queue has no jobs yet. Changes are \
        idempotent: after exit code 6 (outcome unknown), repeat the command.")]
pub(crate) struct QueueArgs {
    /// What to do.
    #[command(subcommand)]
    pub(crate) verb: QueueCommand,
}

/// The subcommands of `queue`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// List the queues that have jobs or rules.
    List(QueueListArgs),
    /// List a queue's busiest groups.
    Groups(GroupsArgs),
    /// Pause a queue so that no more jobs start; running jobs continue and new jobs are accepted.
    Pause(NameArgs),
    /// Resume a paused or draining queue.
    Resume(NameArgs),
    /// Reject new jobs for a queue and let the existing ones finish.
    Drain(DrainArgs),
    /// Limit how many jobs of a queue run concurrently.
    Limit(LimitArgs),
    /// Limit the rate at which a queue's jobs start.
    Rate(RateArgs),
    /// Limit how many finished jobs a queue keeps, and for how long.
    Retain(RetainArgs),
}

/// Options of `queue list`.
#[derive(Clone, Debug, Args)]
pub struct QueueListArgs {
    /// Read options.
    #[command(flatten)]
    pub reads: ReadArgs,
}

/// Options of `queue pause` and `queue resume`.
#[derive(Clone, Debug, Args)]
pub struct NameArgs {
    /// The queue.
    #[arg(value_name = "Q")]
    pub queue: QueueName,
}

/// Options of `queue drain`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "On a terminal or with --wait, this command waits until the queue is empty. \
        Ctrl-c stops the wait but not the drain. The exit code is 6 if --timeout expires first. \
        Submits to the queue are rejected (exit code 1) until you run: raftq queue resume Q"
)]
pub struct DrainArgs {
    /// The queue.
    #[arg(value_name = "Q")]
    pub queue: QueueName,

    /// Wait until the queue has no pending or running jobs.
    #[arg(long)]
    pub wait: bool,
}

/// Options of `queue limit`.
#[derive(Clone, Debug, Args)]
pub struct LimitArgs {
    /// The queue.
    #[arg(value_name = "Q")]
    pub queue: QueueName,

    /// Maximum concurrent jobs (1 or more), or `none`.
    #[arg(value_name = "N|none", value_parser = parse_limit_or_default)]
    #[arg(allow_negative_numbers = true)]
    pub limit: QueueChange,

    /// Apply the limit to each group separately (see submit --group). Jobs without a group are
    /// exempt.
    #[arg(long)]
    pub per_group: bool,

    /// Start each group's jobs in submission order. A job that waits for a retry, a start time or a
    /// prerequisite then blocks the later jobs of its group.
    #[arg(long, requires = "per_group")]
    pub ordered: bool,

    /// Give this group or owner its own limit, in place of the one for --per-group. `none` exempts
    /// the group, and `default` ends the exception.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["per_group", "ordered"])]
    pub group: Option<GroupName>,
}

/// Options of `queue rate`.
#[derive(Clone, Debug, Args)]
pub struct RateArgs {
    /// The queue.
    #[arg(value_name = "Q")]
    pub queue: QueueName,

    /// Jobs per period, such as 100/1m or 5/s, or `none`.
    #[arg(value_name = "N/DUR|none", value_parser = parse_rate_or_default)]
    #[arg(allow_negative_numbers = true)]
    pub rate: QueueChange,

    /// Apply the rate to each group separately (see submit --group). Jobs without a group are
    /// exempt.
    #[arg(long)]
    pub per_group: bool,

    /// Give this group or owner its own rate, in place of the one for --per-group. `none` exempts
    /// the group, and `default` ends the exception.
    #[arg(long, value_name = "NAME", conflicts_with = "per_group")]
    pub group: Option<GroupName>,
}

/// Options of `queue retain`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "The cluster's limits (raftq cluster limits) always apply, so a rule can only \
        reduce what a queue keeps. A job is kept for at least 5 s, so that a waiting client can \
        still read its result. A new rule replaces the previous rule. The command says how many \
        jobs the rule purges, and asks first on a terminal."
)]
#[command(group = clap::ArgGroup::new("rule").required(true).multiple(true))]
pub struct RetainArgs {
    /// The queue.
    #[arg(value_name = "Q")]
    pub queue: QueueName,

    /// Number of completed or cancelled jobs to keep; the earliest to finish are purged first.
    #[arg(long, value_name = "N", value_parser = values::number, allow_negative_numbers = true)]
    #[arg(group = "rule")]
    pub count: Option<u64>,

    /// How long to keep a completed or cancelled job, such as 7d.
    #[arg(long, value_name = "DUR", value_parser = values::duration, allow_hyphen_values = true)]
    #[arg(group = "rule")]
    pub age: Option<Duration>,

    /// Number of failed jobs to keep.
    #[arg(long, value_name = "N", value_parser = values::number, allow_negative_numbers = true)]
    #[arg(group = "rule")]
    pub dead_count: Option<u64>,

    /// How long to keep a failed job.
    #[arg(long, value_name = "DUR", value_parser = values::duration, allow_hyphen_values = true)]
    #[arg(group = "rule")]
    pub dead_age: Option<Duration>,

    /// Remove the rule.
    #[arg(long, group = "rule", conflicts_with_all = ["count", "age", "dead_count", "dead_age"])]
    pub clear: bool,

    #[command(flatten)]
    purge: PurgeFlags,
}

impl RetainArgs {
    #[must_use]
    pub fn change(&self) -> QueueChange {
        let rule = Retain {
            count: self.count,
            age_ms: self.age.map(values::whole_ms),
            dead_count: self.dead_count,
            dead_age_ms: self.dead_age.map(values::whole_ms),
        };
        QueueChange::Retain((!self.clear).then_some(rule))
    }
}

impl QueueCommand {
    /// Returns whether the subcommand is read-only.
    pub(crate) fn is_read_only(&self) -> bool {
        matches!(self, Self::List(_) | Self::Groups(_))
    }
}

pub(crate) fn execute(verb: &QueueCommand, session: &Session, out: &mut Out) -> Outcome {
    match verb {
        QueueCommand::List(args) => list_queues(args, session, out),
        QueueCommand::Groups(args) => groups::list_groups(args, session, out),
        QueueCommand::Pause(args) => {
            change_queue_rule(&args.queue, QueueChange::Pause, session, out)
        }
        QueueCommand::Resume(args) => {
            change_queue_rule(&args.queue, QueueChange::Resume, session, out)
        }
        QueueCommand::Limit(LimitArgs { queue, limit, group: Some(group), .. }) => {
            groups::change_group_exception(queue, group, to_limit_exception(*limit), session, out)
        }
        QueueCommand::Rate(RateArgs { queue, rate, group: Some(group), .. }) => {
            groups::change_group_exception(queue, group, to_rate_exception(*rate), session, out)
        }
        QueueCommand::Limit(LimitArgs { limit: DEFAULT_RULE, .. })
        | QueueCommand::Rate(RateArgs { rate: DEFAULT_RULE, .. }) => {
            Err(Failure::usage("`default` needs --group NAME; to remove the rule, write `none`"))
        }
        QueueCommand::Limit(args) if args.per_group => {
            groups::change_group_rule(&args.queue, args.limit, args.ordered, session, out)
        }
        QueueCommand::Rate(args) if args.per_group => {
            groups::change_group_rule(&args.queue, args.rate, false, session, out)
        }
        QueueCommand::Limit(args) => change_queue_rule(&args.queue, args.limit, session, out),
        QueueCommand::Rate(args) => change_queue_rule(&args.queue, args.rate, session, out),
        QueueCommand::Retain(args) => change_queue_retention(args, session, out),
        QueueCommand::Drain(args) => drain_queue(args, session, out),
    }
}

/// The JSON output of `queue retain --dry-run`.
#[derive(Serialize)]
struct DryRunShape<'a> {
    queue: &'a QueueName,
    purge: Purge,
    dry_run: bool,
}

fn change_queue_retention(args: &RetainArgs, session: &Session, out: &mut Out) -> Outcome {
    let (queue, asked, flags) = (&args.queue, args.change(), args.purge);
    asked.fault().map_or(Ok(()), |fault| Err(Failure::usage(fault)))?;
    let rule = if let QueueChange::Retain(rule) = asked { rule } else { None };
    let preview =
        || Purge::preview(LimitsChange::default(), rule.map(|it| (queue.clone(), it)), session);
    if flags.dry_run {
        let purge = preview()?;
        match session.json() {
            true => out.json(&DryRunShape { queue, purge, dry_run: true })?,
            false => out.line(&purge.dry_run_line())?,
        }
        return out.flush().map(|()| Exit::Ok);
    }
    let Some(rule) = rule else { return change_queue_rule(queue, asked, session, out) };
    let purge = flags.confirm_purge(preview())?;
    let exit = change_queue_rule(queue, asked, session, out)?;
    purge.into_iter().for_each(Purge::print_notice);
    limits::warn_if_retention_overridden(&rule, session);
    Ok(exit)
}

fn list_queues(args: &QueueListArgs, session: &Session, out: &mut Out) -> Outcome {
    let queues = args.reads.queues(session)?;
    let mut queues = queues.iter().zip(args.reads.fetch_group_rules(&queues, session)?);
    if session.json() {
        queues.try_for_each(|(queue, (per_group, exceptions))| {
            out.json(&QueueShape::new(queue, per_group).with_exceptions(&exceptions))
        })?;
        return out.flush().map(|()| Exit::Ok);
    }
    let mut table = Table::new(&[
        Column::Left("QUEUE"),
        Column::Right("PENDING"),
        Column::Right("HELD"),
        Column::Right("RUNNING"),
        Column::Right("COMPLETED"),
        Column::Right("FAILED"),
        Column::Right("CANCELLED"),
        Column::Left("RULES"),
    ]);
    for (queue, (per_group, exceptions)) in queues {
        let counts = [
            queue.pending,
            queue.held,
            queue.running,
            queue.completed,
            queue.failed,
            queue.cancelled,
        ];
        let mut cells = vec![queue.name.to_string()];
        cells.extend(counts.iter().map(u64::to_string));
        cells.push(match (per_group.appended_to(queue.rules_in_words()), exceptions.len()) {
            (rules, 0) => rules,
            (rules, count) if rules == "-" => format!("group-exceptions={count}"),
            (rules, count) => format!("{rules},group-exceptions={count}"),
        });
        table.row(cells);
    }
    table.write(out, true)?;
    out.flush().map(|()| Exit::Ok)
}

/// The JSON output of a change.
#[derive(Serialize)]
struct ChangeShape<'a> {
    queue: &'a QueueName,
    change: &'static str,
    limit: Option<u32>,
    rate: Option<Rate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retain: Option<RetainShape>,
    pending: Number,
    running: Number,
}

fn change_queue_rule(
    queue: &QueueName,
    change: QueueChange,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let changed = session
        .change_queue(queue, change)
        .map_err(|failure| with_retry_advice(failure, session))?;
    print_queue_change(queue, change, changed, session, out)?;
    warn_if_new_rule_on_unused_queue(queue, change, changed, session);
    Ok(Exit::Ok)
}

fn print_queue_change(
    queue: &QueueName,
    change: QueueChange,
    changed: QueueChanged,
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    let (pending, running) = (changed.pending, changed.running);
    let (word, limit, rate, retain) = match change {
        QueueChange::Pause => ("pause", None, None, None),
        QueueChange::Resume => ("resume", None, None, None),
        QueueChange::Drain => ("drain", None, None, None),
        QueueChange::Limit(limit) => ("limit", limit, None, None),
        QueueChange::Rate(rate) => ("rate", None, rate, None),
        QueueChange::Retain(rule) => ("retain", None, None, rule.map(RetainShape::from)),
    };
    if session.json() {
        let (pending, running) = (Number(pending), Number(running));
        out.json(&ChangeShape { queue, change: word, limit, rate, retain, pending, running })?;
    } else {
        let did = match change {
            QueueChange::Pause => "paused".into(),
            QueueChange::Resume => "resumed".into(),
            QueueChange::Drain => "draining".into(),
            QueueChange::Limit(None) => "no limit".into(),
            QueueChange::Limit(Some(limit)) => format!("limit {limit}"),
            QueueChange::Rate(None) => "no rate".into(),
            QueueChange::Rate(Some(rate)) => {
                format!("rate {}/{}", rate.count, format_ms(rate.per_ms))
            }
            QueueChange::Retain(None) => "uses the cluster's retention limits".into(),
            QueueChange::Retain(Some(rule)) => format!("keeps {}", rule.in_words()),
        };
        out.line(&format!("{queue}  {did}  {pending} pending, {running} running"))?;
    }
    out.flush()
}

/// Warns about a rule for a queue that has no jobs, because the queue's name may be misspelt.
fn warn_if_new_rule_on_unused_queue(
    queue: &QueueName,
    change: QueueChange,
    changed: QueueChanged,
    session: &Session,
) {
    let makes_rule = match change {
        QueueChange::Pause
        | QueueChange::Drain
        | QueueChange::Limit(Some(_))
        | QueueChange::Rate(Some(_))
        | QueueChange::Retain(Some(_)) => true,
        QueueChange::Resume
        | QueueChange::Limit(None)
        | QueueChange::Rate(None)
        | QueueChange::Retain(None) => false,
    };
    if makes_rule {
        warn_if_queue_unused(queue, changed, session);
    }
}

fn drain_queue(args: &DrainArgs, session: &Session, out: &mut Out) -> Outcome {
    let deadline = Deadline::after(session.limit());
    let change = QueueChange::Drain;
    let queue = &args.queue;
    let changed = session
        .change_queue(queue, change)
        .map_err(|failure| with_retry_advice(failure, session))?;
    print_queue_change(queue, change, changed, session, out)?;
    if !args.wait && !io::stderr().is_terminal() {
        warn_if_new_rule_on_unused_queue(queue, change, changed, session);
        return Ok(Exit::Ok);
    }
    let mut left = changed.pending.saturating_add(changed.running);
    if left == 0 {
        warn_if_new_rule_on_unused_queue(queue, change, changed, session);
    }
    let mut progress = Progress::default();
    let mut knows_state = false;
    let mut changes = ChangeWait::new(Some(queue.clone()));
    while left > 0 {
        if deadline.has_passed() {
            drop(progress);
            let text = format!("timed out: queue {queue} is not empty (jobs left: {left})");
            let hint = format!("To keep waiting: {} queue drain {queue} --wait", session.program());
            return Err(Failure::new(Exit::Unknown, text).hint(hint));
        }
        match session.queues() {
            Ok(queues) => {
                let view = queues.into_iter().find(|it| it.name == *queue);
                left = view.as_ref().map_or(0, |view| view.pending.saturating_add(view.running));
                if let Some(view) = view.filter(|_| left > 0) {
                    progress.show(&describe_remaining_jobs(&view));
                    if view.draining_ms.is_none() {
                        let text = format!("queue {queue} is no longer draining: it was resumed");
                        return Err(Failure::other(text));
                    }
                    if view.paused_ms.is_some() && view.running == 0 && !knows_state {
                        knows_state = true;
                        let program = session.program();
                        progress.remark(&format!(
                            "queue {queue} is paused, so its jobs cannot start. To continue: \
                             {program} queue resume {queue} && {program} queue drain {queue}"
                        ));
                    }
                }
            }
            // The drain continues during an outage, so keep waiting.
            Err(failure) if failure.exit == Exit::Unreachable => {
                if !knows_state {
                    knows_state = true;
                    progress.remark(&format!("{}; still waiting", failure.message));
                }
            }
            Err(failure) => return Err(failure),
        }
        if left > 0 {
            changes.wait_for_change(session, deadline);
        }
    }
    drop(progress);
    let program = session.program();
    narrate(&format!(
        "raftq: queue {queue} is empty. To accept jobs again: {program} queue resume {queue}"
    ));
    Ok(Exit::Ok)
}

fn describe_remaining_jobs(view: &QueueView) -> String {
    let held = if view.held > 0 {
        format!(" ({} delayed or waiting for other jobs)", view.held)
    } else {
        String::new()
    };
    format!("queue {}: {} pending{held}, {} running", view.name, view.pending, view.running)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::queue_rules::{limit, rate};

    #[test]
    fn limit_and_rate_parsers_accept_only_valid_values() {
        assert_eq!(limit("4"), Ok(QueueChange::Limit(Some(4))));
        assert_eq!(limit("none"), Ok(QueueChange::Limit(None)));
        for (text, why) in [
            ("0", "pause it"),
            ("x", "or none"),
            ("-1", "or none"),
            ("99999999999", "invalid limit 99999999999: expected 1 to 16777216"),
        ] {
            assert!(limit(text).unwrap_err().contains(why), "{text}: {:?}", limit(text));
        }
        let of = |count, per_ms| Ok(QueueChange::Rate(Some(Rate { count, per_ms })));
        assert_eq!(rate("100/1m"), of(100, 60_000));
        assert_eq!(rate("5/s"), of(5, 1000));
        assert_eq!(rate("1/1m30s"), of(1, 90_000));
        assert_eq!(rate("none"), Ok(QueueChange::Rate(None)));
        for (text, why) in [
            ("", "100/1m"),
            ("5", "100/1m"),
            ("5/", "100/1m"),
            ("/s", "100/1m"),
            ("5/5", "100/1m"),
            ("1.5/s", "100/1m"),
            ("-5/s", "100/1m"),
            ("0/s", "rate of 0 jobs"),
            ("5/0s", "from 1ms"),
            ("5/11000d", "ten years"),
            ("9999999/s", "1 to 1000000"),
            ("99999999999/s", "invalid rate of 99999999999: expected 1 to 1000000"),
        ] {
            assert!(rate(text).unwrap_err().contains(why), "{text}: {:?}", rate(text));
        }
    }
}
