//! Sends a signal to a job.

use crate::jobs::job::signals::invalid_signal_error;
use crate::types::JobId;
use crate::web::pages::actions::{Outcome, require_field};
use crate::web::query::Query;
use crate::web::request::Call;
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};

pub(crate) const SEND_SIGNAL: &str = "send";

pub(super) async fn send(call: &Call, form: &mut Query) -> Result<Outcome, Refusal> {
    let id: JobId = require_field(form.get("id")?, "id")?;
    let name = require_field(form.text("signal")?, "signal")?;
    let value = form.text("signal-value")?.unwrap_or_default();
    form.end()?;
    if let Some(fault) = invalid_signal_error(&name, value.len()) {
        return Err(Refusal::invalid(fault));
    }
    let request = Request::SendSignal { id, name, value: value.into(), json: false };
    let Reply::SignalSent(receipt) = call.ask(request).await? else { return Err(misplaced()) };
    let message =
        if receipt.duplicate { "The job already has this signal." } else { "Signal sent." };
    Ok(Outcome::Done(message.into()))
}
