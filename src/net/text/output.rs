//! The text-mode command `output`, which shows a finished job's stored output.

use crate::jobs::terminal::{Colours, readable};
use crate::net::text::local::{TextResponse, job_not_found_message, local_view_header};
use crate::replica::view::Look;
use crate::types::JobId;

pub(super) fn render_job_output(look: &Look, id: JobId) -> TextResponse {
    let Some(job) = look.machine.job(id) else { return Err(job_not_found_message(look, id)) };
    if job.on_disk_output_len() > 0 {
        return Err(format!(
            "FAILED_PRECONDITION the output of job {id} is too large for text mode; use: raftq logs {id}"
        ));
    }
    let job = job.view_here(false);
    if !job.status.is_final() {
        let at = job.worker.filter(|_| job.started_ms.is_some());
        let at = at.map(|worker| format!(" at {worker}")).unwrap_or_default();
        return Err(format!(
            "FAILED_PRECONDITION job {id} is {}{at}; follow its output with: raftq logs -f {id}",
            job.status.as_str()
        ));
    }
    let cut = if job.output_cut { "# only a part is kept\n" } else { "" };
    let mut text = local_view_header(look) + cut;
    text.push_str(&readable(&job.output, Colours::Dropped));
    if !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(text)
}
