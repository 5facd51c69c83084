//! API routes that list, add, change and trigger crons.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};

use crate::format::cron::{AddedShape, CronShape};
use crate::format::fields::deserialize_or_default;
use crate::format::job_options::JobOptions;
use crate::format::number::Number;
use crate::format::schedule;
use crate::format::schema::CronJob;
use crate::jobs::access::Pass;
use crate::jobs::cron::{CronChange, CronView, Missed, MissedChoice, NewCron, Placing, UTC};
use crate::jobs::options::hidden_values::hide_values_from;
use crate::types::{CronName, JobId};
use crate::web::api::jobs;
use crate::web::api::json_payloads::WithPayload;
use crate::web::api::responses::{Created, Json, Read};
use crate::web::reads;
use crate::web::request::{Call, new_id};
use crate::wire::message::Refusal;

/// All crons.
#[derive(Serialize, JsonSchema)]
pub(super) struct Crons {
    crons: Vec<OwnedCron>,
    index: Number,
}

#[derive(JsonSchema)]
#[schemars(inline, description = "")]
pub(super) struct OwnedCron(#[schemars(with = "CronShape<'_>")] CronView);

impl OwnedCron {
    fn shown_to(pass: &Pass, mut cron: CronView) -> Self {
        hide_values_from(pass, &mut cron.options);
        Self(cron)
    }
}

impl Serialize for OwnedCron {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        CronShape::from(&self.0).serialize(serializer)
    }
}

pub(super) async fn list(mut call: Call) -> Result<Read<Crons>, Refusal> {
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    Read::new(&call.ctx, consistency, move |machine| {
        let crons = machine
            .crons()
            .after(None)
            .map(|cron| OwnedCron::shown_to(&call.pass, machine.cron_view(cron, true)))
            .collect();
        Ok(Crons { crons, index: Number(machine.applied_index().0) })
    })
    .await
}

pub(super) async fn get(mut call: Call) -> Result<Read<OwnedCron>, Refusal> {
    let name: CronName = call.name()?;
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    Read::new(&call.ctx, consistency, move |machine| {
        let cron = machine.crons().get(&name).map(|cron| machine.cron_view(cron, true));
        let cron = cron.filter(|cron| call.pass.is_for(&cron.queue));
        let cron = cron.map(|cron| OwnedCron::shown_to(&call.pass, cron));
        cron.ok_or_else(|| Refusal::not_found(format!("no cron {name}")))
    })
    .await
}

/// A cron's schedule, and the job that it submits.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "NewCron", deny_unknown_fields)]
pub(super) struct CronBody {
    /// The schedule, such as `*/10 * * * *`, `@hourly` or `@every 90s`.
    #[schemars(required, example = &"@hourly")]
    spec: Option<String>,
    /// The schedule's time zone, such as `Europe/Berlin`. The default is `UTC`.
    tz: Option<String>,
    /// What to do with runs that were missed while there was no leader. The default is `once`,
    /// but a stored cron keeps `skip`.
    missed: Option<Missed>,
    /// Replace a different cron of this name, keeping its pause and its counts.
    #[serde(default, deserialize_with = "deserialize_or_default")]
    replace: bool,
    /// The name of the file or application that declares the cron.
    source: Option<CronName>,
    #[serde(flatten)]
    #[schemars(with = "CronJob")]
    job: Map<String, Value>,
}

/// Adding an identical cron changes nothing. A different cron with the same name is rejected unless
/// `replace` is set.
pub(super) async fn put(
    call: Call,
    body: WithPayload<CronBody>,
) -> Result<Created<AddedShape<'static>>, Refusal> {
    let name: CronName = call.name()?;
    call.query.end()?;
    let CronBody { spec, tz, missed, replace, source, job } = body.0;
    let spec = spec.ok_or_else(|| {
        Refusal::invalid(r#"a cron needs a spec, such as "*/10 * * * *" or "@hourly""#)
    })?;
    let spec = schedule::spec(&spec).map_err(Refusal::invalid)?;
    let (placing, choice) = (Placing { replace, source }, MissedChoice::of(missed));
    let (tz, missed) = (tz.unwrap_or_else(|| UTC.into()), missed.unwrap_or_default());
    let asked: JobOptions = serde_path_to_error::deserialize(Value::Object(job))
        .map_err(|error| Refusal::invalid(error.to_string()))?;
    if asked.id.is_some() {
        return Err(Refusal::invalid("each job of a cron gets its own id: omit `id`"));
    }
    let job = jobs::build_job(asked, None)?;
    let (queue, body, options) = (job.queue, job.body, job.options);
    let cron = NewCron { name: name.clone(), spec, tz, missed, queue, body, options };
    let added = call.client().send_cron(cron, placing, choice).await?;
    Ok(Created::new(added.created, &AddedShape::new(&name, added)))
}

/// The result of changing or triggering a cron.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CronChanged")]
pub(super) struct ChangedShape {
    cron: String,
    next_ms: Option<Number>,
    /// The id of the job that was triggered.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<String>,
}

async fn change_cron(call: &Call, change: CronChange) -> Result<Json<ChangedShape>, Refusal> {
    let name: CronName = call.name()?;
    call.query.end()?;
    let changed = call.client().change_cron(name.clone(), change).await?;
    let next_ms = changed.next_ms.map(|at| Number(at.0));
    let job = changed.job.map(|id| id.to_string());
    Ok(Json::new(&ChangedShape { cron: name.to_string(), next_ms, job }))
}

pub(super) async fn remove(call: Call) -> Result<Json<ChangedShape>, Refusal> {
    change_cron(&call, CronChange::Remove).await
}

/// Whether a cron is paused.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Paused")]
pub(super) struct PausedBody {
    paused: bool,
}

pub(super) async fn set_paused(
    call: Call,
    body: PausedBody,
) -> Result<Json<ChangedShape>, Refusal> {
    let PausedBody { paused } = body;
    change_cron(&call, if paused { CronChange::Pause } else { CronChange::Resume }).await
}

/// A request to submit a cron's job now.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Trigger")]
pub(super) struct TriggerBody {
    /// The job's id. Repeating a request with the same id does not submit a second job.
    #[schemars(with = "Option<JobId>")]
    id: Option<String>,
}

pub(super) async fn trigger(call: Call, body: TriggerBody) -> Result<Json<ChangedShape>, Refusal> {
    let TriggerBody { id } = body;
    let id: Option<JobId> = id
        .map(|id| id.parse())
        .transpose()
        .map_err(|error: crate::types::IdError| Refusal::invalid(format!("id: {error}")))?;
    change_cron(&call, CronChange::Trigger(id.unwrap_or_else(new_id))).await
}
