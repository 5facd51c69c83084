//! API routes that list, add, change and trigger crons.

use hyper::StatusCode;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};

use crate::format::cron::{AddedShape, CronShape};
use crate::format::number::Number;
use crate::format::schedule;
use crate::jobs::cron::{CronChange, CronView, Missed, NewCron, Placing, UTC};
use crate::net::http::messages::Response;
use crate::types::{CronName, JobId};
use crate::web::api::{jobs, json_payloads};
use crate::web::reads;
use crate::web::request::{Call, new_id};
use crate::web::response;
use crate::wire::message::Refusal;

struct Crons {
    crons: Vec<CronView>,
    index: Number,
}

impl Serialize for Crons {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let crons: Vec<CronShape<'_>> = self.crons.iter().map(CronShape::from).collect();
        let mut map = serializer.serialize_map(Some(2))?;
        map.serialize_entry("crons", &crons)?;
        map.serialize_entry("index", &self.index)?;
        map.end()
    }
}

pub(super) async fn list(mut call: Call) -> Result<Response, Refusal> {
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    reads::json(&call.ctx, consistency, |machine| {
        let crons: Vec<CronView> =
            machine.crons().after(None).map(|cron| cron.view(true)).collect();
        Ok(Crons { crons, index: Number(machine.applied_index().0) })
    })
    .await
}

/// Removes one of the cron's own fields from a body. The remaining fields describe its job.
fn take<T: for<'de> Deserialize<'de>>(
    body: &mut Map<String, Value>,
    key: &str,
) -> Result<Option<T>, Refusal> {
    let value = body.remove(key).map(serde_json::from_value).transpose();
    value.map_err(|error| Refusal::invalid(format!("{key}: {error}")))
}

/// Unless `replace` is set, the request fails if a different cron has the same name. Adding an
/// identical cron changes nothing. A different cron with the same name is rejected unless `replace`
/// is set.
pub(super) async fn put(mut call: Call) -> Result<Response, Refusal> {
    let name: CronName = call.name()?;
    call.query.end()?;
    let mut body: Map<String, Value> = call.object_by(json_payloads::parse_one).await?;
    let spec: Option<String> = take(&mut body, "spec")?;
    let spec = spec.ok_or_else(|| {
        Refusal::invalid(r#"a cron needs a spec, such as "*/10 * * * *" or "@hourly""#)
    })?;
    let spec = schedule::spec(&spec).map_err(Refusal::invalid)?;
    let source: Option<String> = take(&mut body, "source")?;
    let source = source.as_deref().map(CronName::new).transpose();
    let source = source.map_err(|error| Refusal::invalid(format!("source: {error}")))?;
    let placing = Placing { replace: take(&mut body, "replace")?.unwrap_or_default(), source };
    let tz = take(&mut body, "tz")?.unwrap_or_else(|| UTC.into());
    let missed: Missed = take(&mut body, "missed")?.unwrap_or_default();
    let asked = serde_json::from_value(Value::Object(body));
    let job = jobs::job(asked.map_err(|error| Refusal::invalid(error.to_string()))?, None)?;
    let (queue, body, options) = (job.queue, job.body, job.options);
    let cron = NewCron { name: name.clone(), spec, tz, missed, queue, body, options };
    let added = call.client().place_cron(cron, placing).await?;
    let status = if added.created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(response::json(status, &AddedShape::new(&name, added)))
}

#[derive(Serialize)]
struct ChangedShape {
    cron: String,
    next_ms: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<String>,
}

async fn change(call: &Call, change: CronChange) -> Result<Response, Refusal> {
    let name: CronName = call.name()?;
    call.query.end()?;
    let changed = call.client().change_cron(name.clone(), change).await?;
    let next_ms = changed.next_ms.map(|at| Number(at.0));
    let job = changed.job.map(|id| id.to_string());
    Ok(response::json(StatusCode::OK, &ChangedShape { cron: name.to_string(), next_ms, job }))
}

pub(super) async fn remove(call: Call) -> Result<Response, Refusal> {
    change(&call, CronChange::Remove).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PausedBody {
    paused: bool,
}

pub(super) async fn patch(mut call: Call) -> Result<Response, Refusal> {
    let PausedBody { paused } = call.object().await?;
    change(&call, if paused { CronChange::Pause } else { CronChange::Resume }).await
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TriggerBody {
    /// The job's id. Repeating a request with the same id does not submit a second job.
    id: Option<String>,
}

pub(super) async fn trigger(mut call: Call) -> Result<Response, Refusal> {
    let TriggerBody { id } = call.object().await?;
    let id: Option<JobId> = id
        .map(|id| id.parse())
        .transpose()
        .map_err(|error: crate::types::IdError| Refusal::invalid(format!("id: {error}")))?;
    change(&call, CronChange::Trigger(id.unwrap_or_else(new_id))).await
}
