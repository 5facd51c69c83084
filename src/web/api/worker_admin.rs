//! API routes that list and manage workers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::format::json::WorkerShape;
use crate::format::number::Number;
use crate::jobs::intake::Intake;
use crate::replica::reads::from_image::worker_views;
use crate::types::WorkerId;
use crate::web::api::responses::{Json, Read};
use crate::web::reads;
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// All workers.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Workers")]
pub(super) struct WorkersShape {
    workers: Vec<WorkerShape>,
    index: Number,
}

pub(super) async fn list(mut call: Call) -> Result<Read<WorkersShape>, Refusal> {
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    Read::new(&call.ctx, consistency, |machine| {
        let views = worker_views(machine);
        let workers: Vec<WorkerShape> = views.map(|view| WorkerShape::from(&view)).collect();
        Ok(WorkersShape { workers, index: Number(machine.applied_index().0) })
    })
    .await
}

/// Whether a worker is assigned jobs.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Intake")]
pub(super) struct IntakeBody {
    intake: Intake,
}

/// A worker after a change of its intake.
#[derive(Serialize, JsonSchema)]
pub(super) struct WorkerChanged {
    worker: WorkerId,
    intake: Intake,
    /// The number of jobs that the worker is running.
    running: u32,
}

pub(super) async fn patch(call: Call, body: IntakeBody) -> Result<Json<WorkerChanged>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let IntakeBody { intake } = body;
    let running = call.client().change_worker(worker.clone(), intake).await?;
    let changed = WorkerChanged { worker, intake, running };
    Ok(Json::new(&changed))
}
