//! The text-mode command `why`, which prints one `name=sentence` line per reason.

use crate::net::text::local::{TextResponse, job_not_found_message, local_view_header};
use crate::net::text::table::pairs;
use crate::replica::view::Look;
use crate::types::JobId;

pub(super) fn render_explanation(look: &Look, id: JobId) -> TextResponse {
    let Some(explanation) = look.machine.explain_job(id) else {
        return Err(job_not_found_message(look, id));
    };
    let explanation = explanation.with_current_time(look.log_now);
    let about = [
        ("id", id.to_string()),
        ("queue", explanation.queue.to_string()),
        ("status", explanation.status.as_str().into()),
    ];
    let reasons = explanation.reasons.iter();
    let reasons = reasons.map(|reason| (reason.name(), explanation.format_reason(reason)));
    let lines: Vec<(&str, String)> = about.into_iter().chain(reasons).collect();
    Ok(local_view_header(look) + &pairs(&lines))
}
