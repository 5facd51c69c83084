//! The form that submits a new job, or a copy of an existing one.

use std::sync::Arc;

use maud::{Markup, html};

use crate::jobs::access::Right;
use crate::jobs::options::Options;
use crate::jobs::output_path::expand_placeholders;
use crate::net::http::messages::Response;
use crate::queue::job::Kind;
use crate::replica::reads::from_image::{no_payload, no_such_job};
use crate::types::JobId;
use crate::web::pages::layout::{Content, PageContext, Tab, render_page};
use crate::web::pages::widgets::body::describe_task_input;
use crate::web::pages::widgets::job_fields::{self, Template};
use crate::web::pages::widgets::links::{breadcrumb, job_link, job_url};
use crate::web::request::Call;
use crate::wire::message::{Code, Refusal};

pub(crate) async fn serve_page(mut call: Call) -> Result<Response, Refusal> {
    let like: Option<JobId> = call.query.get("like")?;
    render_page(call, Tab::Jobs, move |seen, frame| {
        frame.require_live_view_and_right(Right::Submit)?;
        let Some(id) = like else { return Ok(page_content(frame, None, &[])) };
        let job = seen.machine.job(id).ok_or_else(|| no_such_job(seen.machine, id))?;
        if job.is_array() {
            return Err(Refusal::failed_precondition(format!(
                "job {id} is an array, which cannot be duplicated: duplicate one of its elements, \
                 or use `raftq submit --array`"
            )));
        }
        if let Some(input) = describe_task_input(job) {
            return Err(Refusal::failed_precondition(format!(
                "job {id} cannot be duplicated, because it receives the {input} and a copy would \
                 not: retry the job, or submit its workflow again"
            )));
        }
        let mut options = Arc::unwrap_or_clone(frame.readable_options(job.options()));
        if options.has_hidden_values() {
            let text = format!(
                "job {id} cannot be duplicated, because only its owner and admins can read the \
                 values of its variables: submit a new job instead"
            );
            return Err(Refusal::new(Code::PermissionDenied, text));
        }
        let body = job.unpacked().ok_or_else(|| no_payload(seen.machine, id))?;
        // The copy belongs to the viewer, and only an admin can choose an owned command's group.
        let gets_owner = job.kind == Kind::Command && seen.machine.keys().is_recording_owners();
        options.group.take_if(|_| gets_owner && !frame.is_live_view_with_right(Right::Admin));
        let files = remove_shared_output_files(&mut options);
        let template = Template { queue: &job.queue, body: &body, options: &options };
        Ok(page_content(frame, Some((id, &template)), &files))
    })
    .await
}

/// Removes the output paths in which a copy would overwrite the original's output. Returns each
/// option's name and path.
fn remove_shared_output_files(options: &mut Options) -> Vec<(&'static str, String)> {
    let Some(mut setup) = options.setup.as_deref().cloned() else { return Vec::new() };
    let is_shared = |path: &mut String| {
        let [one, other] = [0, 1].map(|byte| expand_placeholders(path, JobId([byte; 16]), 1));
        one == other
    };
    let paths = [("stdout", &mut setup.stdout_path), ("stderr", &mut setup.stderr_path)];
    let removed = paths.into_iter().filter_map(|(name, it)| Some((name, it.take_if(is_shared)?)));
    let removed = removed.collect();
    options.setup = setup.shared();
    removed
}

/// `files` are the original's output files that the copy does not use.
fn page_content(
    frame: &PageContext,
    original: Option<(JobId, &Template<'_>)>,
    files: &[(&str, String)],
) -> Content {
    let title = if original.is_some() { "Duplicate job" } else { "New job" };
    let back = original.map_or_else(|| frame.page_url("jobs"), |(id, _)| job_url(frame, id));
    let body = html! {
        (breadcrumb(frame, "jobs", "Jobs", title))
        div .title { h1 { (title) } }
        form .card .fields .narrow method="post" action={ (frame.root_path) "do" } {
            input type="hidden" name="do" value="submit";
            @if let Some((id, template)) = original {
                input type="hidden" name="like" value=(id);
                p .wide { "This submits a new job, based on job " (job_link(frame, id)) "." }
                (uncopied_options_notice(template.options))
                @for (name, path) in files { p .notice .wide {
                    "Not copied: the " (name) " file " code { bdi { (path) } } ", which the copy "
                    "would overwrite. To write a file, set " code { (name) } " under Advanced."
                } }
            }
            (job_fields::render(frame, original.map(|(_, template)| template)))
            p .form-error .wide role="alert" {}
            div .wide .actions {
                button .primary { "Submit" }
                a .button href=(back) { "Back" }
            }
        }
    };
    Content::without_refresh(title, body)
}

/// Lists the options that a copy does not inherit.
fn uncopied_options_notice(options: &Options) -> Markup {
    let omitted = [
        (!options.after.is_empty(), "its prerequisites (after)"),
        (options.batch.is_some(), "its batch (in-batch)"),
        (options.cron.is_some(), "its link to the cron"),
        (options.hold, "its role as a batch callback"),
        (options.at_ms.is_some(), "its start time (at)"),
        (options.replace, "the option replace"),
    ];
    let omitted: Vec<&str> =
        omitted.into_iter().filter_map(|(is_set, name)| is_set.then_some(name)).collect();
    html! {
        @if !omitted.is_empty() { p .notice .wide {
            "Not copied: " (omitted.join(", ")) "."
            @if options.hold || !options.after.is_empty() {
                " The copy does not wait for those jobs, and cannot read their results."
            }
        } }
    }
}
