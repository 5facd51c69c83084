//! Sends a signal to a job, or corrects its value.

use crate::jobs::bulk::RetryMode;
use crate::jobs::job::Status;
use crate::jobs::job::correction::Correction;
use crate::jobs::job::signals::{SendOptions, SendRequest, SignalReceipt};
use crate::types::JobId;
use crate::web::pages::actions::jobs::{LAST_FINISH, select_current_targets};
use crate::web::pages::actions::update::retry_job;
use crate::web::pages::actions::{DEPENDENTS, Outcome, require_field};
use crate::web::query::Query;
use crate::web::request::Call;
use crate::web::response::misplaced;
use crate::wire::message::{Refusal, Reply, Request};

pub(crate) const SEND_SIGNAL: &str = "send";
pub(crate) const REPLACE_SIGNAL: &str = "replace-signal";

/// The field that chooses an empty value. A value field that was left empty is a mistake.
pub(crate) const EMPTY_VALUE: &str = "signal-empty";

pub(super) async fn send(call: &Call, form: &mut Query) -> Result<Outcome, Refusal> {
    let id = require_field(form.get("id")?, "id")?;
    let receipt = send_value(call, id, form, false).await?;
    let done = if receipt.duplicate { "The job already has this signal." } else { "Signal sent." };
    Ok(match receipt.status {
        Status::Failed | Status::Cancelled => Outcome::Partial(format!(
            "{done} The job has ended as {}, and continues only if you retry it.",
            receipt.status.as_str()
        )),
        Status::Pending | Status::Running | Status::Completed => Outcome::Done(done.into()),
    })
}

pub(super) async fn replace_and_retry(call: &Call, form: &mut Query) -> Result<Outcome, Refusal> {
    let with_dependents = form.text(DEPENDENTS)?.is_some();
    let (id, last_finish) = (require_field(form.get("id")?, "id")?, form.get(LAST_FINISH)?);
    let (_, stale) = select_current_targets(call, vec![id], last_finish, false).await?;
    stale.into_iter().next().map_or(Ok(()), Err)?;
    let receipt = send_value(call, id, form, true).await?;
    let done = if receipt.duplicate { "The value is unchanged" } else { "Value replaced" };
    let mode = RetryMode::default();
    Ok(match retry_job(call, id, &Correction::default(), mode, with_dependents).await {
        Ok((message, skipped)) => Outcome::with_skipped(format!("{done}. {message}"), &skipped),
        Err(refusal) if refusal.unknown => return Err(refusal),
        Err(refusal) => {
            Outcome::Partial(format!("{done}, but the retry failed: {}", refusal.message))
        }
    })
}

async fn send_value(
    call: &Call,
    id: JobId,
    form: &mut Query,
    replace: bool,
) -> Result<SignalReceipt, Refusal> {
    let name = require_field(form.text("signal")?, "signal")?;
    let typed = form.text("signal-value")?.filter(|value| !value.trim().is_empty());
    let value = match (typed, form.text(EMPTY_VALUE)?) {
        (Some(value), None) => value,
        (None, Some(_)) => String::new(),
        (None, None) => return Err(Refusal::invalid("nothing was sent: enter a value")),
        (Some(_), Some(_)) => {
            return Err(Refusal::invalid("nothing was sent: for an empty value, clear the field"));
        }
    };
    let wait = if replace { None } else { form.text("signal-wait")? };
    let options = SendOptions { key: form.text("signal-key")?, replace, wait };
    form.end()?;
    let request =
        Request::sending_signal(SendRequest { options, ..SendRequest::text(id, &name, value) })
            .map_err(Refusal::invalid)?;
    let Reply::SignalSent(receipt) = call.ask(request).await? else { return Err(misplaced()) };
    Ok(receipt)
}
