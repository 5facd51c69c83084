//! The text-mode command `why`, which prints one `name=sentence` line per reason.

use crate::net::text::local::{TextResponse, local_view_header, not_found_locally};
use crate::net::text::table::pairs;
use crate::replica::view::Look;
use crate::types::JobId;

pub(super) fn respond(look: &Look, id: JobId) -> TextResponse {
    let Some(explanation) = look.machine.explain(id) else {
        return Err(not_found_locally(look, id));
    };
    let explanation = explanation.advanced_to(look.log_now);
    let about = [
        ("id", id.to_string()),
        ("queue", explanation.queue.to_string()),
        ("status", explanation.status.as_str().into()),
    ];
    let reasons = explanation.reasons.iter();
    let reasons = reasons.map(|reason| (reason.name(), explanation.sentence(reason)));
    let lines: Vec<(&str, String)> = about.into_iter().chain(reasons).collect();
    Ok(local_view_header(look) + &pairs(&lines))
}
