//! Lists the failures and timeouts on which a job has acted, each with a form that redoes it.

use maud::{Markup, html};

use crate::jobs::job::Status;
use crate::jobs::job::signals::Signal;
use crate::queue::job::Job;
use crate::web::pages::actions::{Operation, RETRY_CORRECTED, retry_dependents_checkbox};
use crate::web::pages::layout::{PageContext, PageState};

pub(super) fn render_section(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let may_redo = matches!(job.status, Status::Failed | Status::Cancelled)
        && frame.may_change(job)
        && !seen.machine.has_call_ended(job)
        && !seen.machine.has_stale_checkpoints(job);
    let mut waits = if may_redo { seen.machine.signals_of(job) } else { Vec::new() };
    waits.retain(|it| it.has_failed() && job.wait_reopened_by_retry() != Some(&it.name));
    let redo_cell = |name: &str| {
        html! { @if may_redo { td .end { form method="post" action={ (frame.root_path) "do" } {
            input type="hidden" name="id" value=(job.id);
            input type="hidden" name="redo" value=(name);
            button .small name="do" value=(RETRY_CORRECTED) { "Redo and retry" }
            (retry_dependents_checkbox(seen.machine, Operation::Retry, &[job]))
        } } } }
    };
    html! {
        @if job.saved_failures().next().is_some() || !waits.is_empty() { section #saved-failures {
            h2 { "Saved failures" }
            p .dim {
                "The job has gone on after these, so a retry does not run them again. A redo keeps "
                "all saved steps and cursors. If the job has undone earlier steps, restart it."
            }
            div .table .tall tabindex="0" { table .cards {
                thead { tr {
                    th { "Name and error" } th { "Followed by" } th .end { "Attempt" }
                    @if may_redo { th .end { "Action" } }
                } }
                tbody {
                    @for failure in job.saved_failures() { tr {
                        td .main { bdi .task { (failure.name) } div .detail .mono { (failure.error) } }
                        td data-label="followed by" { bdi { (failure.next) } }
                        td .end data-label="attempt" { (failure.attempt) }
                        (redo_cell(&failure.name))
                    } }
                    @for wait in &waits { tr {
                        td .main { bdi .task { (wait.name) } div .detail .mono { (outcome(wait)) } }
                        td {} td {}
                        (redo_cell(&wait.name))
                    } }
                }
            } }
        } }
    }
}

fn outcome(wait: &Signal) -> String {
    wait.child_status.map_or("timed out".into(), |status| format!("child {}", status.as_str()))
}
