//! The parts of the `queue` subcommand that concern groups.

use clap::Args;
use serde::Serialize;

use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::list_style::ListStyle;
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::queue_advice::{warn_if_queue_unused, with_retry_advice};
use crate::cli::support::read_options::{ReadArgs, unexpected_reply_error};
use crate::cli::support::session::Session;
use crate::format::display::or_nothing;
use crate::format::json::{ExceptionShape, GroupRulesShape, GroupShape};
use crate::format::number::Number;
use crate::format::queue_rules::to_group_rule;
use crate::jobs::groups::{ExceptionChange, GroupRuleChange, GroupRules};
use crate::jobs::queue_rules::QueueChange;
use crate::types::{GroupName, QueueName};
use crate::wire::message::{Reply, Request};

/// Options of `queue groups`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Lists the groups with the most unfinished jobs. A group is listed while it \
        has unfinished jobs, is on hold, or waits for its rate limit. BLOCKED-UNTIL is the end of \
        the hold or of the rate limit's interval. Groups that have their own limit or rate are \
        named on stderr, and in `queue list --json`."
)]
#[non_exhaustive]
pub(crate) struct GroupsArgs {
    /// The queue.
    #[arg(value_name = "Q")]
    queue: QueueName,

    /// Maximum number of groups to list, up to 1000.
    #[arg(long, value_name = "N", default_value_t = 20, allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,

    /// Read options.
    #[command(flatten)]
    reads: ReadArgs,
}

pub(super) fn list_groups(args: &GroupsArgs, session: &Session, out: &mut Out) -> Outcome {
    let queue = args.reads.fetch_groups(&args.queue, args.limit, session)?;
    if session.json() {
        queue.busiest.iter().try_for_each(|group| out.json(&GroupShape::from(group)))?;
    } else {
        // Scripts select columns by position, so the column that may contain spaces comes last.
        let mut table = Table::new(&[
            Column::Right("PENDING"),
            Column::Right("RUNNING"),
            Column::Left("BLOCKED-UNTIL"),
            Column::Left("GROUP"),
        ]);
        let style = ListStyle::for_stdout();
        for group in &queue.busiest {
            let until =
                group.held_until_ms.max(group.next_start_ms).map(|at| style.format_time(at));
            let (pending, running) = (group.pending.to_string(), group.running.to_string());
            table.row(vec![pending, running, or_nothing(until), group.name.to_string()]);
        }
        table.write(out, true)?;
    }
    out.flush()?;
    for it in &queue.exceptions {
        let limit = it.overrides_limit.then_some(ExceptionChange::Limit(it.limit));
        let rate = it.overrides_rate.then_some(ExceptionChange::Rate(it.rate));
        let rules: Vec<_> = limit.iter().chain(&rate).map(ExceptionChange::in_words).collect();
        narrate(&format!("raftq: exception for group '{}': {}", it.group, rules.join(", ")));
    }
    if queue.count > queue.busiest.len() as u64 {
        narrate(&format!("raftq: these are the busiest {} of {} groups", args.limit, queue.count));
    }
    Ok(Exit::Ok)
}

/// The JSON output of a change.
#[derive(Serialize)]
struct ChangeShape<'a, Rule> {
    queue: &'a QueueName,
    change: &'static str,
    #[serde(flatten)]
    rule: Rule,
    pending: Number,
    running: Number,
}

/// Applies a limit or a rate to each group of a queue.
pub(super) fn change_group_rule(
    queue: &QueueName,
    change: QueueChange,
    ordered: bool,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let change = to_group_rule(change, ordered).map_err(Failure::usage)?;
    let ends_order =
        matches!(change, GroupRuleChange::Limit(_)) && has_ordered_groups(queue, session)?;
    let answer = session.client().change_group_rules(queue.clone(), change);
    let changed = session
        .told(answer, Effect::Writes)
        .map_err(|failure| with_retry_advice(failure, session))?;
    let (pending, running) = (changed.pending, changed.running);
    if session.json() {
        let is_rate = matches!(change, GroupRuleChange::Rate(_));
        out.json(&ChangeShape {
            queue,
            change: if is_rate { "rate_per_group" } else { "limit_per_group" },
            rule: GroupRulesShape::from(GroupRules::default().changed(change)),
            pending: Number(pending),
            running: Number(running),
        })?;
    } else {
        out.line(&format!("{queue}  {}  {pending} pending, {running} running", change.in_words()))?;
    }
    out.flush()?;
    if ends_order {
        narrate(&format!(
            "raftq: the groups of queue '{queue}' are no longer ordered. To restore the order, set \
             a limit with --per-group --ordered"
        ));
    }
    if !GroupRules::default().changed(change).is_empty() {
        warn_if_queue_unused(queue, changed, session);
    }
    Ok(Exit::Ok)
}

/// Gives one group its own limit or rate, or ends that exception.
pub(super) fn change_group_exception(
    queue: &QueueName,
    group: &GroupName,
    change: ExceptionChange,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let request =
        Request::ChangeGroupException { queue: queue.clone(), group: group.clone(), change };
    let reply = session
        .told(session.call(request), Effect::Writes)
        .map_err(|failure| with_retry_advice(failure, session))?;
    let Reply::QueueChanged(changed) = reply else { return Err(unexpected_reply_error(&reply)) };
    let (pending, running) = (changed.pending, changed.running);
    let (name, limit, rate) = match change {
        ExceptionChange::Limit(limit) => ("group_limit", Some(limit), None),
        ExceptionChange::DefaultLimit => ("group_limit", None, None),
        ExceptionChange::Rate(rate) => ("group_rate", None, Some(rate)),
        ExceptionChange::DefaultRate => ("group_rate", None, None),
    };
    if session.json() {
        let rule = ExceptionShape { group: group.to_string(), limit, rate };
        let (pending, running) = (Number(pending), Number(running));
        out.json(&ChangeShape { queue, change: name, rule, pending, running })?;
    } else {
        let rule = change.in_words();
        out.line(&format!("{queue}  {rule} for '{group}'  {pending} pending, {running} running"))?;
    }
    out.flush()?;
    if limit.is_some() || rate.is_some() {
        warn_if_queue_unused(queue, changed, session);
    }
    Ok(Exit::Ok)
}

fn has_ordered_groups(queue: &QueueName, session: &Session) -> Result<bool, Failure> {
    let read = Request::ListGroups { queues: vec![queue.clone()], limit: 0 };
    let (reply, _) = session.read(read, None)?;
    let Reply::Groups(queues) = reply else { return Err(unexpected_reply_error(&reply)) };
    Ok(queues.iter().any(|it| it.rules.ordered))
}
