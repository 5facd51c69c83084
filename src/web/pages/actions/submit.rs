//! Submits jobs, and adds and edits crons.

use std::time::Duration;

use async_std::future::timeout;

use crate::format::schedule;
use crate::jobs::cron::{NewCron, Placing, UTC};
use crate::jobs::job::NewJob;
use crate::net::replica_queries;
use crate::queue::index::crons::Cron;
use crate::types::{CronName, JobId};
use crate::web::pages::actions::{Outcome, require_field};
use crate::web::pages::widgets::body::TASK_INPUT;
use crate::web::pages::widgets::job_fields;
use crate::web::pages::widgets::links::cron_path;
use crate::web::query::Query;
use crate::web::request::Call;
use crate::wire::message::{Code, Refusal};
use crate::wire::reads::Consistency;

/// How long a redirect waits for this node to apply the change that the next page shows.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The field with the [`cron_version`] from which an Edit form was filled in.
pub(crate) const CRON_VERSION: &str = "cron-version";

/// Identifies a cron's definition. A pause or a run does not change it.
pub(crate) fn cron_version(cron: &Cron) -> String {
    hex::encode(cron.content.0)
}

pub(super) async fn submit_job(call: &Call, form: &mut Query) -> Result<Outcome, Refusal> {
    let job = match (form.text("object")?, form.get::<JobId>("like")?) {
        (Some(object), _) => job_fields::parse_job_json(&object)?,
        (None, None) => job_fields::parse_job_form(form, None)?,
        (None, Some(like)) => {
            let original =
                replica_queries::look(&call.ctx, move |look| look.machine.job(like)?.unpacked());
            job_fields::parse_job_form(form, original.await?.as_ref())?
        }
    };
    form.end()?;
    if let Some(options) = job.options.as_ref().filter(|it| it.after.is_empty() && !it.hold)
        && options.meta.get(TASK_INPUT).is_some()
    {
        return Err(Refusal::invalid(format!(
            "the job has the metadata `{TASK_INPUT}` but no inputs, so its task would receive \
             nothing: remove that entry, and put the argument in the payload"
        )));
    }
    let (id, key) = (job.id, job.options.as_ref().and_then(|options| options.unique.clone()));
    let result = call.client().submit(job).await?;
    // If the client library had to resend the job, the job exists under its own id.
    if result.id == id {
        return Ok(redirect_to_new_job(call, id).await);
    }
    let message = format!(
        "Not submitted: job {} holds the unique key `{}`. Change or remove the key.",
        result.id,
        key.as_ref().map(|key| key.as_str()).unwrap_or_default()
    );
    Ok(Outcome::Duplicate {
        refusal: Refusal::new(Code::AlreadyExists, message),
        holder: result.id,
    })
}

pub(super) async fn redirect_to_new_job(call: &Call, id: JobId) -> Outcome {
    redirect_after_catch_up(call, "Job submitted.".into(), format!("jobs/{id}")).await
}

/// Adds a cron, or replaces the cron of the same name if `is_edit` is set.
pub(super) async fn save_cron(
    call: &Call,
    form: &mut Query,
    is_edit: bool,
) -> Result<Outcome, Refusal> {
    let name = require_field(form.text("cron")?, "cron")?;
    let name = CronName::new(name.trim())
        .map_err(|error| Refusal::invalid(format!("invalid cron name: {error}")))?;
    let spec = require_field(form.text("spec")?, "spec")?;
    let spec = schedule::spec(spec.trim()).map_err(Refusal::invalid)?;
    let tz = form.text("tz")?.map_or_else(|| UTC.into(), |tz| tz.trim().to_owned());
    let missed = form.get("missed")?.unwrap_or_default();
    let (wanted, shown_version) = (name.clone(), form.text(CRON_VERSION)?);
    let current = replica_queries::queue(&call.ctx, Consistency::Linearizable, move |machine| {
        machine.crons().get(&wanted).cloned()
    });
    let current = current.await?;
    if is_edit && current.is_none() {
        return Err(Refusal::not_found(format!("cron {name} has been deleted")));
    }
    let original = current.as_ref().map(|cron| &cron.new.body);
    let NewJob { queue, body, options, .. } = job_fields::parse_job_form(form, original)?;
    form.end()?;
    let cron = NewCron { name: name.clone(), spec, tz, missed, queue, body, options };
    // A form that was sent twice has made the change itself. No request carries this condition, so
    // a change between this check and the next request is still overwritten.
    if let Some((current, shown)) = current.zip(shown_version)
        && cron_version(&current) != shown
        && *current.new != cron
    {
        return Err(Refusal::failed_precondition(format!(
            "Not saved: cron {name} has changed since this form was opened. Copy your changes, \
             and open Edit again."
        )));
    }
    let placing = Placing { replace: is_edit, ..Placing::default() };
    let added = call.client().place_cron(cron, placing).await.map_err(|error| {
        let refusal = Refusal::from(&error);
        if refusal.code != Code::AlreadyExists {
            return refusal;
        }
        let message = format!("cron {name} already exists: edit it, or choose another name");
        Refusal { message, ..refusal }
    })?;
    let result = match (added.created, added.replaced) {
        (true, _) => "added",
        (false, true) => "saved",
        (false, false) => "is unchanged",
    };
    Ok(redirect_after_catch_up(call, format!("Cron {name} {result}."), cron_path(&name)).await)
}

pub(super) async fn redirect_after_catch_up(call: &Call, message: String, to: String) -> Outcome {
    let caught_up = replica_queries::queue(&call.ctx, Consistency::Linearizable, |_| ());
    // The change is committed in any case, and the next page updates itself.
    let _caught_up = timeout(CATCH_UP_TIMEOUT, caught_up).await;
    Outcome::Redirect { message, to }
}
