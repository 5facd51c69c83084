//! API routes that list and manage workers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::format::json::WorkerShape;
use crate::format::lease::count_detached_by_worker;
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
        let detached = count_detached_by_worker(machine.long_lease_views());
        let workers = worker_views(machine)
            .map(|view| {
                let detached = detached.get(&view.id).copied().unwrap_or_default();
                WorkerShape::new(&view, detached, machine.worker_resources(&view.id).as_ref())
                    .with_account(machine.account_of_worker(&view.id))
            })
            .collect();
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

pub(super) async fn set_intake_mode(
    call: Call,
    body: IntakeBody,
) -> Result<Json<WorkerChanged>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let IntakeBody { intake } = body;
    let running = call.client().change_worker(worker.clone(), intake).await?;
    let changed = WorkerChanged { worker, intake, running };
    Ok(Json::new(&changed))
}

/// A worker that was declared dead.
#[derive(Serialize, JsonSchema)]
pub(super) struct WorkerForgotten {
    worker: WorkerId,
    /// The number of attempts whose leases were expired.
    attempts: Number,
}

pub(super) async fn forget(call: Call) -> Result<Json<WorkerForgotten>, Refusal> {
    let worker: WorkerId = call.name()?;
    call.query.end()?;
    let attempts = Number(call.client().forget_worker(worker.clone()).await?);
    Ok(Json::new(&WorkerForgotten { worker, attempts }))
}
