//! API routes for the cluster's nodes, leader, log and rates.

use std::time::Duration;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::format::json::{ClusterShape, LogShape};
use crate::format::number::Number;
use crate::format::values;
use crate::net::http;
use crate::net::replica_queries;
use crate::replica::rates::{Counts, Step};
use crate::types::{Index, NodeId, QueueName};
use crate::web::api::responses::{Json, Text};
use crate::web::remote_status;
use crate::web::request::{Call, applied};
use crate::web::response;
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};

/// Default entries per page of the log.
const LOG_DEFAULT: u64 = 100;

/// Maximum entries per page of the log.
const LOG_MAX: u64 = 1000;

pub(super) async fn get_status_and_findings(call: Call) -> Result<Json<ClusterShape>, Refusal> {
    call.query.end()?;
    let health = call.site.cached_or_fetched_health(&call.ctx).await?;
    Ok(Json::new(&ClusterShape::new(&health.status, &[]).with_findings(&health.findings)))
}

/// A request to transfer leadership.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Transfer")]
pub(super) struct TransferBody {
    /// The new leader's id. By default, the leader chooses.
    to: Option<Number>,
}

/// The new leader.
#[derive(Serialize, JsonSchema)]
pub(super) struct Transferred {
    to: Number,
}

pub(super) async fn transfer_leadership(
    call: Call,
    body: TransferBody,
) -> Result<Json<Transferred>, Refusal> {
    call.query.end()?;
    let TransferBody { to } = body;
    let to = call.client().transfer(to.map(|id| NodeId(id.0))).await?;
    Ok(Json::new(&Transferred { to: Number(to.0) }))
}

/// Returns the metrics of any node, without resetting the recent maxima.
pub(super) async fn get_metrics(call: Call) -> Result<Text, Refusal> {
    call.query.end()?;
    let id = call.name::<u64>().map(NodeId)?;
    let text = if id == call.ctx.config.node {
        http::metrics(&call.ctx.shared, false)
    } else {
        let peer = call.ctx.nodes().into_iter().find(|(peer, _)| *peer == id);
        let (_, address) = peer.ok_or_else(|| Refusal::not_found(format!("no node {id}")))?;
        remote_status::fetch_metrics(&call.ctx, &address).await.map_err(Refusal::unavailable)?
    };
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    Ok(Text(response::bytes(StatusCode::OK, kind, text)))
}

/// A page of the log.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Log")]
pub(super) struct EntriesShape {
    entries: Vec<LogShape>,
}

/// Returns entries of this node's log, starting at `from`. The default is the newest entries.
pub(super) async fn get_log_entries(mut call: Call) -> Result<Json<EntriesShape>, Refusal> {
    let from = call.query.by("from", values::entry)?;
    let limit = call.query.by("limit", values::count)?.unwrap_or(LOG_DEFAULT);
    call.query.end()?;
    let limit = limit.min(LOG_MAX);
    let newest = (applied(&call.ctx).0 + 1).saturating_sub(limit).max(1);
    let request = Request::ListLog {
        from: Index(from.unwrap_or(newest)),
        limit: u32::try_from(limit).unwrap_or_default(),
    };
    let Reply::Log(lines) = replica_queries::reply(&call.ctx, request, Duration::ZERO).await?
    else {
        return Err(misplaced());
    };
    let entries = lines.iter().map(LogShape::from).collect();
    Ok(Json::new(&EntriesShape { entries }))
}

/// Job counts per time step, oldest first.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Rates")]
pub(super) struct RatesShape {
    step_ms: Number,
    /// The end of the last step, which is still incomplete.
    now_ms: Number,
    submitted: Vec<u32>,
    started: Vec<u32>,
    completed: Vec<u32>,
    failed: Vec<u32>,
}

fn parse_step_interval(text: &str) -> Result<Step, String> {
    let ms = values::whole_ms(values::duration(text)?);
    Step::ALL.into_iter().find(|step| step.ms() == ms).ok_or_else(|| "use 1s, 15s or 5m".into())
}

pub(super) async fn get_rates(mut call: Call) -> Result<Json<RatesShape>, Refusal> {
    let queue: Option<QueueName> = call.query.get("queue")?;
    let step = call.query.by("step", parse_step_interval)?.unwrap_or(Step::Second);
    call.query.end()?;
    let now = clock::wall();
    let counts = replica_queries::look(&call.ctx, move |look| {
        let series = match &queue {
            None => Some(look.rates.all()),
            Some(queue) => look.rates.queue(queue),
        };
        series.map(|series| series.last(step, step.count(), now))
    });
    let counts = counts.await?.ok_or_else(|| {
        Refusal::not_found("this queue has had no activity since the node started")
    })?;
    let each = |one: fn(&Counts) -> u32| counts.iter().map(one).collect();
    let shape = RatesShape {
        step_ms: Number(step.ms()),
        now_ms: Number(now.0),
        submitted: each(|counts| counts.submitted),
        started: each(|counts| counts.started),
        completed: each(|counts| counts.completed),
        failed: each(|counts| counts.failed),
    };
    Ok(Json::new(&shape))
}
