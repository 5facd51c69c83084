//! The API route that gives one group another limit or rate than the rule for all groups.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::format::number::Number;
use crate::format::queue_rules::{
    parse_limit_or_default, parse_rate_or_default, to_limit_exception, to_rate_exception,
};
use crate::jobs::groups::ExceptionChange;
use crate::jobs::queue_rules::QueueChange;
use crate::types::{GroupName, QueueName};
use crate::web::api::queues::ChangedShape;
use crate::web::api::queues::rules::{
    RateBody, deserialize_as_some, parse_rate_change, validate_change,
};
use crate::web::api::responses::Json;
use crate::web::request::Call;
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};

/// One group's own rules. An omitted rule stays as it is, `null` or `none` lifts the rule for this
/// group, and `default` restores the rule for all groups.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ChangeGroup")]
pub(in crate::web::api) struct ExceptionBody {
    group: GroupName,
    /// Maximum number of running jobs.
    #[serde(default, deserialize_with = "deserialize_as_some")]
    limit: Option<Option<LimitBody>>,
    /// Maximum number of starts per period.
    #[serde(default, deserialize_with = "deserialize_as_some")]
    rate: Option<Option<RateBody>>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = r#"expected a number, "none" or "default""#)]
#[schemars(inline)]
pub(in crate::web::api) enum LimitBody {
    Number(u32),
    Text(String),
}

pub(in crate::web::api) async fn change_group_exception(
    call: Call,
    body: ExceptionBody,
) -> Result<Json<ChangedShape>, Refusal> {
    let queue: QueueName = call.name()?;
    call.query.end()?;
    let limit = body.limit.map(|limit| match limit {
        Some(LimitBody::Text(text)) => parse_limit_or_default(&text),
        Some(LimitBody::Number(limit)) => Ok(QueueChange::Limit(Some(limit))),
        None => Ok(QueueChange::Limit(None)),
    });
    let rate = body.rate.map(|rate| match rate {
        Some(RateBody::Text(text)) => parse_rate_or_default(&text),
        rate => parse_rate_change(rate),
    });
    let limit = limit.map(|it| validate_change("limit", it).map(to_limit_exception));
    let rate = rate.map(|it| validate_change("rate", it).map(to_rate_exception));
    let changes: Vec<ExceptionChange> = limit.into_iter().chain(rate).collect::<Result<_, _>>()?;
    let mut counts = None;
    for change in changes {
        let (queue, group) = (queue.clone(), body.group.clone());
        let request = Request::ChangeGroupException { queue, group, change };
        let Reply::QueueChanged(changed) = call.ask(request).await? else {
            return Err(misplaced());
        };
        counts = Some((Number(changed.pending), Number(changed.running)));
    }
    let (pending, running) =
        counts.ok_or_else(|| Refusal::invalid("nothing to change: specify limit or rate"))?;
    Ok(Json::new(&ChangedShape { queue: queue.to_string(), pending, running }))
}
