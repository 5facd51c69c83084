//! The form that corrects a job's options, and retries the job if it has failed.

use maud::html;

use crate::jobs::access::Right;
use crate::jobs::duration::format_ms;
use crate::jobs::job::Status;
use crate::net::http::messages::Response;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::replica::reads::from_image::no_such_job;
use crate::types::{JobId, Tag};
use crate::web::pages::actions::{
    LAST_FINISH, Operation, RETRY_CORRECTED, UPDATE, retry_dependents_checkbox,
};
use crate::web::pages::layout::{Content, PageContext, Tab, render_page};
use crate::web::pages::widgets::body::job_label;
use crate::web::pages::widgets::display::short_id;
use crate::web::pages::widgets::links::{breadcrumb, job_url};
use crate::web::request::Call;
use crate::wire::message::Refusal;

pub(crate) async fn serve_page(call: Call, id: JobId) -> Result<Response, Refusal> {
    render_page(call, Tab::Jobs, move |seen, frame| {
        frame.require_live_view_and_right(Right::Submit)?;
        let job = seen.machine.job(id).ok_or_else(|| no_such_job(seen.machine, id))?;
        let title = edit_form_title_if_allowed(frame, job).ok_or_else(|| {
            Refusal::failed_precondition(format!(
                "job {id} cannot be edited: it must be pending, failed or cancelled, and a \
                 command needs a token that allows commands, and that is its owner's or an admin's"
            ))
        })?;
        Ok(page_content(seen.machine, frame, job, title))
    })
    .await
}

/// Returns the form's title, if the viewer can correct this job.
pub(super) fn edit_form_title_if_allowed(frame: &PageContext, job: &Job) -> Option<&'static str> {
    let is_allowed = frame.may_change(job);
    match job.status {
        Status::Pending => is_allowed.then_some("Edit"),
        Status::Failed | Status::Cancelled => is_allowed.then_some("Edit and retry"),
        Status::Running | Status::Completed => None,
    }
}

/// Returns the job whose options stand for this one. An array has none of the options of its
/// elements, so it shows those of an element that an edit would change.
pub(super) fn sample_element_or_job<'a>(machine: &'a Machine, job: &'a Job) -> &'a Job {
    if !job.is_array() {
        return job;
    }
    let changed = machine.elements_with_status(job, job.status).next();
    changed.or_else(|| machine.inputs_of(job).next()).unwrap_or(job)
}

fn page_content(machine: &Machine, frame: &PageContext, job: &Job, title: &'static str) -> Content {
    let (example, is_pending) =
        (sample_element_or_job(machine, job), job.status == Status::Pending);
    let (options, size, is_stale) =
        (example.options(), example.slots_and_needs(), machine.has_stale_result_or_steps(job));
    let tags: Vec<&str> = options.tags.as_slice().iter().map(Tag::as_str).collect();
    let mut fields = vec![
        ("need", "Needs (NAME=AMOUNT)", size.needs.to_string(), "none"),
        ("slots", "Slots", size.slots().to_string(), "1"),
        ("job-timeout", "Timeout", options.timeout_ms.map(format_ms).unwrap_or_default(), "none"),
        ("priority", "Priority (0 to 9)", options.priority.to_string(), "5"),
        ("tag", "Tags", tags.join(" "), "none"),
    ];
    if job.is_array() {
        let limit = job.options().array_limit().map(|it| it.to_string()).unwrap_or_default();
        fields.push(("array-limit", "Elements at once", limit, "no limit"));
    }
    let body = html! {
        (breadcrumb(
            frame, &format!("jobs/{}", job.id), &format!("Job {}", short_id(job.id)), title
        ))
        div .title { h1 { (title) } }
        form .card .fields .narrow method="post" action={ (frame.root_path) "do" } {
            input type="hidden" name="do" value=(if is_pending { UPDATE } else { RETRY_CORRECTED });
            input type="hidden" name="id" value=(job.id);
            @if let Some(ending) = job.ending.as_ref().filter(|_| !job.is_array()) {
                input type="hidden" name=(LAST_FINISH) value=(ending.order);
            }
            p .wide .line { (job_label(job)) }
            p .wide .dim {
                @if !job.is_array() { "The job keeps its id, its saved steps and its dependents." }
                @else if is_pending { "This changes the array's pending elements." }
                @else { "This changes and retries the array's failed elements." }
            }
            @for (name, label, value, placeholder) in &fields {
                label .wide[*name == "need"] {
                    (label) input name=(name) value=(value) placeholder=(placeholder);
                }
                input type="hidden" name={ "old-" (name) } value=(value);
            }
            @if !is_pending && job.has_checkpoints() {
                fieldset .choices {
                    legend { "Saved steps" }
                    label {
                        input type="checkbox" name="restart" required[is_stale];
                        "Restart: delete the saved steps and cursors"
                        @if is_stale { " (required, because an input ran again)" }
                    }
                }
            }
            @if job.is_array() && !is_pending {
                div .wide { (retry_dependents_checkbox(machine, Operation::Retry, &[job])) }
            }
            p .form-error .wide role="alert" {}
            div .wide .actions {
                button .primary { @if is_pending { "Save" } @else { "Save and retry" } }
                a .button href=(job_url(frame, job.id)) { "Back" }
            }
        }
    };
    Content::without_refresh(title, body)
}
