//! Corrects one job's options, with or without a retry.

use std::fmt::Display;
use std::str::FromStr;

use crate::format::resources::NeedList;
use crate::format::shapes::correction::CorrectionOptions;
use crate::jobs::bulk::RetryMode;
use crate::jobs::job::correction::Correction;
use crate::jobs::options::PRIORITY_DEFAULT;
use crate::types::JobId;
use crate::web::pages::actions::jobs::{
    DEPENDENTS, LAST_FINISH, append_stale_result_count, retry_skipping_group_blockers,
    select_current_targets,
};
use crate::web::pages::actions::submit::redirect_after_catch_up;
use crate::web::pages::actions::{Outcome, require_field};
use crate::web::pages::widgets::display::format_count;
use crate::web::query::Query;
use crate::web::request::Call;
use crate::wire::message::Refusal;

pub(crate) const UPDATE: &str = "update";
pub(crate) const RETRY_CORRECTED: &str = "retry-corrected";

pub(super) async fn update_or_retry_job(
    call: &Call,
    form: &mut Query,
    is_retry: bool,
) -> Result<Outcome, Refusal> {
    let id: JobId = require_field(form.get("id")?, "id")?;
    let (restart, redo) = (form.text("restart")?, Vec::from_iter(form.text("redo")?));
    let mode = RetryMode::from_options(restart.is_some(), &redo).map_err(Refusal::invalid)?;
    let correction = parse_edited_fields(form)?;
    let with_dependents = form.text(DEPENDENTS)?.is_some();
    let last_finish = form.get(LAST_FINISH)?;
    form.end()?;
    let message = if is_retry {
        let (_, stale) = select_current_targets(call, vec![id], last_finish, false).await?;
        stale.into_iter().next().map_or(Ok(()), Err)?;
        call.client().forget_failures(&[id], &redo).await?;
        match retry_job(call, id, &correction, mode, with_dependents).await {
            Ok((message, skipped)) if skipped.is_empty() => message,
            Ok((message, skipped)) => return Ok(Outcome::with_skipped(message, &skipped)),
            Err(refusal) if redo.is_empty() || refusal.unknown => return Err(refusal),
            Err(refusal) => {
                return Ok(Outcome::Partial(format!(
                    "The saved failure was deleted, but the retry failed: {}",
                    refusal.message
                )));
            }
        }
    } else if correction.is_empty() {
        "Job unchanged.".into()
    } else {
        let (results, arrays) = call.client().update_jobs(&[id], &correction).await?;
        fail_if_any_rejected(results)?;
        arrays.first().map_or_else(|| "Job updated.".into(), ToString::to_string)
    };
    Ok(redirect_after_catch_up(call, message, format!("jobs/{id}")).await)
}

/// Retries one job. Returns the message for the user, and why any dependents were skipped.
pub(super) async fn retry_job(
    call: &Call,
    id: JobId,
    correction: &Correction,
    mode: RetryMode,
    with_dependents: bool,
) -> Result<(String, Vec<Refusal>), Refusal> {
    let (mut dependents, _) = select_current_targets(call, vec![id], None, with_dependents).await?;
    dependents.retain(|other| *other != id);
    fail_if_any_rejected(call.client().find_elements_and_retry(&[id], correction, mode).await?)?;
    let mut skipped = Vec::new();
    if !dependents.is_empty() {
        skipped = match retry_skipping_group_blockers(call, &dependents).await {
            Ok(results) => results.into_iter().filter_map(Result::err).collect(),
            Err(refusal) if refusal.unknown => return Err(refusal),
            Err(refusal) => vec![refusal; dependents.len()],
        };
    }
    let message = match dependents.len().saturating_sub(skipped.len()) as u64 {
        0 => "Job requeued.".into(),
        count => format!("Job requeued, with {}.", format_count(count, "dependent", "dependents")),
    };
    Ok((append_stale_result_count(call, &[id], message).await, skipped))
}

fn fail_if_any_rejected(results: Vec<Result<(), Refusal>>) -> Result<(), Refusal> {
    results.into_iter().collect()
}

/// Reads the fields that the user has edited, so that the form undoes no concurrent update. An
/// emptied field restores the default.
fn parse_edited_fields(form: &mut Query) -> Result<Correction, Refusal> {
    let mut edited = |name, old_name| -> Result<Option<(String, String)>, Refusal> {
        let (new, old) = (form.text(name)?.unwrap_or_default(), form.text(old_name)?);
        let old = old.unwrap_or_default();
        Ok((new.trim() != old).then(|| (new.trim().to_owned(), old)))
    };
    let mut options = CorrectionOptions::default();
    if let Some((new, old)) = edited("need", "old-need")? {
        let list = |text: &str| {
            (!text.is_empty()).then(|| parse_field_or_default("need", text, "")).transpose()
        };
        let (old, new): (Option<NeedList>, Option<NeedList>) = (list(&old)?, list(&new)?);
        let removed = old.iter().flat_map(|it| it.0.iter()).map(|(name, _)| (name.to_owned(), 0));
        options.need = Some([NeedList(removed.collect())].into_iter().chain(new).collect());
    }
    if let Some((new, _)) = edited("slots", "old-slots")? {
        options.slots = Some(parse_field_or_default("slots", &new, "1")?);
    }
    if let Some((new, _)) = edited("job-timeout", "old-job-timeout")? {
        options.job_timeout = Some(parse_field_or_default("job-timeout", &new, "none")?);
    }
    if let Some((new, _)) = edited("priority", "old-priority")? {
        options.priority =
            Some(parse_field_or_default("priority", &new, &PRIORITY_DEFAULT.to_string())?);
    }
    if let Some((new, _)) = edited("tag", "old-tag")? {
        let tags = new.split([' ', ',']).map(|tag| parse_field_or_default("tag", tag, ""));
        options.tags = Some(tags.collect::<Result<_, _>>()?);
    }
    if let Some((new, _)) = edited("array-limit", "old-array-limit")? {
        options.array_limit = Some(parse_field_or_default("array-limit", &new, "none")?);
    }
    options.to_correction().map_err(Refusal::invalid)
}

fn parse_field_or_default<T: FromStr<Err: Display>>(
    name: &str,
    text: &str,
    default: &str,
) -> Result<T, Refusal> {
    let text = if text.is_empty() { default } else { text };
    text.parse().map_err(|why| Refusal::invalid(format!("{name}: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::options::Tags;

    fn read(form: &str) -> Result<Correction, String> {
        parse_edited_fields(&mut Query::new(form.as_bytes())).map_err(|refusal| refusal.message)
    }

    #[test]
    fn only_edited_fields_change_and_emptied_ones_restore_the_default() {
        assert!(read("priority=7&old-priority=7&tag=a+b&old-tag=a+b").unwrap().is_empty());
        let emptied = read("old-priority=7&old-tag=a&old-job-timeout=1m&old-slots=2").unwrap();
        let defaults = Correction {
            priority: Some(PRIORITY_DEFAULT),
            timeout_ms: Some(0),
            tags: Some(Tags::default()),
            slots: Some(1),
            ..Correction::default()
        };
        assert_eq!(emptied, defaults);
        let need = read("old-need=gpu%3D1,db%3D1&need=db%3D2").unwrap().need;
        assert_eq!(need.iter().collect::<Vec<_>>(), [("db", 2), ("gpu", 0)]);
        assert!(read("slots=0").unwrap_err().contains("slots"));
    }
}
