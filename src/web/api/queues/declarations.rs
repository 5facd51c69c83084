//! The API routes that check an application's declarations, and record that they were applied.

use crate::format::number::Number;
use crate::format::schedule;
use crate::jobs::declarations::{DeclarationReport, Declarations, DeclareMode};
use crate::types::QueueName;
use crate::web::api::queues::ChangedShape;
use crate::web::api::responses::Json;
use crate::web::request::Call;
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};

async fn declare(
    call: &Call,
    mode: DeclareMode,
    mut declared: Declarations,
) -> Result<Reply, Refusal> {
    let queue = call.name()?;
    call.query.end()?;
    for cron in &mut declared.crons {
        let invalid = |why| Refusal::invalid(format!("cron {}: {why}", cron.name));
        cron.spec = schedule::spec(&cron.spec).map_err(invalid)?;
    }
    if let Some(fault) = declared.fault() {
        return Err(Refusal::invalid(fault));
    }
    call.ask(Request::Declare { queue, mode, declared: Box::new(declared) }).await
}

pub(in crate::web::api) async fn check(
    call: Call,
    body: Declarations,
) -> Result<Json<DeclarationReport>, Refusal> {
    let Reply::Declarations(report) = declare(&call, DeclareMode::Check, body).await? else {
        return Err(misplaced());
    };
    Ok(Json::new(&report))
}

pub(in crate::web::api) async fn record(
    call: Call,
    body: Declarations,
) -> Result<Json<ChangedShape>, Refusal> {
    let queue = call.name::<QueueName>()?.to_string();
    let Reply::QueueChanged(changed) = declare(&call, DeclareMode::Record, body).await? else {
        return Err(misplaced());
    };
    let (pending, running) = (Number(changed.pending), Number(changed.running));
    Ok(Json::new(&ChangedShape { queue, pending, running }))
}
