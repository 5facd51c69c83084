//! API routes that list queues and their groups, and change their rules.

use hyper::StatusCode;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::format::json::{GroupRulesShape, GroupShape, QueueShape};
use crate::format::number::Number;
use crate::format::{queue_rules, values};
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::queue_rules::{QueueChange, Retain};
use crate::net::http::messages::Response;
use crate::replica::reads::from_image::queue_view;
use crate::types::QueueName;
use crate::web::reads;
use crate::web::request::Call;
use crate::web::response;
use crate::wire::message::{LIST_QUEUES_MAX, Refusal};
use crate::wire::rights;

/// Default number of groups in a response.
const GROUPS_DEFAULT: u64 = 100;

const RULES: &str =
    "paused, draining, limit, rate, retain, limit_per_group, ordered or rate_per_group";

#[derive(Serialize)]
struct QueuesShape {
    queues: Vec<QueueShape>,
    /// The `after` value for the next page, or `null` on the last page.
    next: Option<String>,
    index: Number,
}

pub(super) async fn list(mut call: Call) -> Result<Response, Refusal> {
    let after: Option<QueueName> = call.query.get("after")?;
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    reads::json(&call.ctx, consistency, move |machine| {
        let mut rest = machine.queues_after(after.as_ref());
        let queues = rest.by_ref().take(LIST_QUEUES_MAX);
        let queues: Vec<_> = queues.map(|(name, queue)| queue_view(name, queue)).collect();
        let next = rest.next().and_then(|_| queues.last().map(|last| last.name.to_string()));
        let per_group = |name| machine.rules(name).map(|it| it.per_group).unwrap_or_default();
        let queues = queues.iter().map(|it| QueueShape::new(it, per_group(&it.name))).collect();
        Ok(QueuesShape { queues, next, index: Number(machine.applied_index().0) })
    })
    .await
}

#[derive(Serialize)]
struct GroupsShape {
    queue: String,
    #[serde(flatten)]
    rules: GroupRulesShape,
    count: Number,
    groups: Vec<GroupShape>,
    index: Number,
}

pub(super) async fn groups(mut call: Call) -> Result<Response, Refusal> {
    let queue: QueueName = call.name()?;
    let limit = call.query.by("limit", values::count)?.unwrap_or(GROUPS_DEFAULT);
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    rights::check_queue(&call.pass, Some(&queue))?;
    reads::json(&call.ctx, consistency, move |machine| {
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

/// Removes the rules for groups from a request body, and parses them.
fn take_group_changes(body: &mut Map<String, Value>) -> Result<Vec<GroupRuleChange>, Refusal> {
    let ordered = match body.remove("ordered") {
        None => false,
        Some(Value::Bool(ordered)) if body.contains_key("limit_per_group") => ordered,
        Some(_) => {
            return Err(Refusal::invalid("ordered: expected true or false, with limit_per_group"));
        }
    };
    let mut changes = Vec::new();
    for (key, ordered) in [("limit_per_group", ordered), ("rate_per_group", false)] {
        if let Some(value) = body.remove(key) {
            let change = queue_rules::per_group(change(key, &value)?, ordered);
            changes.push(change.map_err(Refusal::invalid)?);
        }
    }
    Ok(changes)
}

/// Parses one rule change. A rate may be an object or a string such as `"100/1m"`.
fn change(key: &str, value: &Value) -> Result<QueueChange, Refusal> {
    let wrong = |why: String| Refusal::invalid(format!("{key}: {why}"));
    let parsed = |value: &Value| serde_json::from_value(value.clone());
    let change = match (key, value) {
        ("paused" | "draining", Value::Bool(false)) => QueueChange::Resume,
        ("paused", Value::Bool(true)) => QueueChange::Pause,
        ("draining", Value::Bool(true)) => QueueChange::Drain,
        ("paused" | "draining", _) => return Err(wrong("expected true or false".into())),
        ("limit" | "limit_per_group", value) => QueueChange::Limit(
            parsed(value).map_err(|_no_number| wrong("expected a number or null".into()))?,
        ),
        ("rate" | "rate_per_group", Value::String(text)) => {
            queue_rules::rate(text).map_err(wrong)?
        }
        ("rate" | "rate_per_group", value) => {
            QueueChange::Rate(serde_json::from_value(value.clone()).map_err(|_no_rate| {
                wrong(r#"expected "100/1m", {"count": 100, "per_ms": 60000} or null"#.into())
            })?)
        }
        ("retain", Value::Null) => QueueChange::Retain(None),
        ("retain", value) => {
            let rule: Retain =
                serde_json::from_value(value.clone()).map_err(|error| wrong(error.to_string()))?;
            QueueChange::Retain(Some(rule))
        }
        _ => {
            return Err(Refusal::invalid(format!("unknown queue rule {key:?}; expected {RULES}")));
        }
    };
    change.fault().map_or(Ok(change), |fault| Err(wrong(fault)))
}

#[derive(Serialize)]
struct ChangedShape {
    queue: String,
    pending: Number,
    running: Number,
}

/// Applies rule changes one after the other. Idempotent.
pub(super) async fn patch(mut call: Call) -> Result<Response, Refusal> {
    let queue: QueueName = call.name()?;
    call.query.end()?;
    let mut body: Map<String, Value> = call.object().await?;
    let group_changes = take_group_changes(&mut body)?;
    let mut changes: Vec<QueueChange> =
        body.iter().map(|(key, value)| change(key, value)).collect::<Result<_, _>>()?;
    // `false` clears both `paused` and `draining`, so apply it first.
    changes.sort_by_key(|change| *change != QueueChange::Resume);
    if changes.is_empty() && group_changes.is_empty() {
        return Err(Refusal::invalid(format!("nothing to change: specify {RULES}")));
    }
    let mut shape =
        ChangedShape { queue: queue.to_string(), pending: Number(0), running: Number(0) };
    // These go first, so that a cluster below their level rejects the request as a whole.
    for change in group_changes {
        let changed = call.client().change_group_rules(queue.clone(), change).await?;
        (shape.pending, shape.running) = (Number(changed.pending), Number(changed.running));
    }
    for change in changes {
        let changed = call.client().change_queue(queue.clone(), change).await?;
        (shape.pending, shape.running) = (Number(changed.pending), Number(changed.running));
    }
    Ok(response::json(StatusCode::OK, &shape))
}
