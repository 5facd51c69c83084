//! API routes that list queues and their groups, and change their rules.

pub(super) mod declarations;
pub(super) mod exceptions;
mod rules;

use schemars::JsonSchema;
use serde::Serialize;

use crate::format::json::{GroupRulesShape, GroupShape, QueueShape};
use crate::format::number::Number;
use crate::format::values;
use crate::jobs::groups::GroupRuleChange;
use crate::queue::machine::Machine;
use crate::queue::queues::Queue;
use crate::replica::reads::from_image::queue_view;
use crate::types::QueueName;
use crate::web::api::queues::rules::RulesBody;
use crate::web::api::responses::{Json, Read};
use crate::web::reads;
use crate::web::request::Call;
use crate::wire::message::{LIST_QUEUES_MAX, QueueView, Refusal};
use crate::wire::rights;

/// Default number of groups in a response.
const GROUPS_DEFAULT: u64 = 100;

/// A page of queues.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Queues")]
pub(super) struct QueuesShape {
    queues: Vec<QueueShape>,
    /// The `after` value for the next page, or `null` on the last page.
    next: Option<String>,
    index: Number,
}

pub(super) async fn list(mut call: Call) -> Result<Read<QueuesShape>, Refusal> {
    let after: Option<QueueName> = call.query.get("after")?;
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    Read::new(&call.ctx, consistency, move |machine| {
        let mut rest = machine.queues_after(after.as_ref());
        let queues = rest.by_ref().take(LIST_QUEUES_MAX);
        let queues: Vec<_> = queues.map(|(name, queue)| queue_view(name, queue)).collect();
        let next = rest.next().and_then(|_| queues.last().map(|last| last.name.to_string()));
        let queues = queues.iter().map(|view| build_queue_json(machine, view)).collect();
        Ok(QueuesShape { queues, next, index: Number(machine.applied_index().0) })
    })
    .await
}

fn build_queue_json(machine: &Machine, view: &QueueView) -> QueueShape {
    let groups = machine.groups(&view.name, 0);
    QueueShape::new(view, groups.rules).with_exceptions(&groups.exceptions)
}

/// The busiest groups of a queue, and its rules for groups.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Groups")]
pub(super) struct GroupsShape {
    queue: String,
    #[serde(flatten)]
    rules: GroupRulesShape,
    /// The total number of groups.
    count: Number,
    groups: Vec<GroupShape>,
    index: Number,
}

pub(super) async fn list_groups(mut call: Call) -> Result<Read<GroupsShape>, Refusal> {
    let queue: QueueName = call.name()?;
    let limit = call.query.by("limit", values::count)?.unwrap_or(GROUPS_DEFAULT);
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    rights::check_queue(&call.pass, Some(&queue))?;
    Read::new(&call.ctx, consistency, move |machine| {
        let groups = machine.groups(&queue, usize::try_from(limit).unwrap_or(usize::MAX));
        Ok(GroupsShape {
            queue: queue.to_string(),
            rules: groups.rules.into(),
            count: Number(groups.count),
            groups: groups.busiest.iter().map(GroupShape::from).collect(),
            index: Number(machine.applied_index().0),
        })
    })
    .await
}

pub(super) async fn get(mut call: Call) -> Result<Read<QueueShape>, Refusal> {
    let name: QueueName = call.name()?;
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    rights::check_queue(&call.pass, Some(&name))?;
    Read::new(&call.ctx, consistency, move |machine| {
        let missing = || Refusal::not_found(format!("queue {name} has no jobs and no rules"));
        // A queue may have nothing but exceptions for its groups.
        let unused = (!machine.groups(&name, 0).exceptions.is_empty()).then(Queue::default);
        let queue = machine.queue(&name).or(unused.as_ref()).ok_or_else(missing)?;
        Ok(build_queue_json(machine, &queue_view(&name, queue)))
    })
    .await
}

/// A queue's job counts after a change of its rules.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "QueueChanged")]
pub(super) struct ChangedShape {
    queue: String,
    pending: Number,
    running: Number,
}

/// Applies rule changes one after the other. Idempotent.
pub(super) async fn change_rules(
    call: Call,
    body: RulesBody,
) -> Result<Json<ChangedShape>, Refusal> {
    let queue: QueueName = call.name()?;
    call.query.end()?;
    let changes = body.into_changes()?;
    let mut shape =
        ChangedShape { queue: queue.to_string(), pending: Number(0), running: Number(0) };
    for mut change in changes.per_group {
        if let GroupRuleChange::Limit(Some(limit)) = change
            && changes.keeps_order
            && call.client().groups(queue.clone(), 0).await?.rules.ordered
        {
            change = GroupRuleChange::OrderedLimit(limit);
        }
        let changed = call.client().change_group_rules(queue.clone(), change).await?;
        (shape.pending, shape.running) = (Number(changed.pending), Number(changed.running));
    }
    for change in changes.queue {
        let changed = call.client().change_queue(queue.clone(), change).await?;
        (shape.pending, shape.running) = (Number(changed.pending), Number(changed.running));
    }
    Ok(Json::new(&shape))
}
