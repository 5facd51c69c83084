//! The page for one job. It leads with the error and the output.

use hyper::StatusCode;
use hyper::header::{CONTENT_DISPOSITION, HeaderValue};
use maud::{Markup, html};

use crate::format::display::format_command_line;
use crate::format::resources::format_usage;
use crate::format::timeline::{Event, timeline};
use crate::format::values;
use crate::jobs::access::Right;
use crate::jobs::duration::format_ms;
use crate::jobs::job::{Body, Status};
use crate::jobs::lease::LEASE_MS_MIN;
use crate::jobs::reason::roughly;
use crate::net::http::messages::Response;
use crate::net::replica_queries;
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::replica::reads::from_image::{no_payload, no_such_job};
use crate::types::{Index, JobId, Millis};
use crate::web::pages::actions::{Operation, RETRY_WORKFLOW};
use crate::web::pages::layout::{Content, PageContext, PageState, Tab, render_page};
use crate::web::pages::search::is_blocked_by_failed_input;
use crate::web::pages::views::job_output::{self, LiveOutput};
use crate::web::pages::views::{
    array, job_checkpoints, job_edit, job_failures, job_relations, job_signals, wait_reasons,
};
use crate::web::pages::widgets::buttons::{
    button, confirm_button, primary_button, primary_confirm_button,
};
use crate::web::pages::widgets::copy_commands::CliAndCurl;
use crate::web::pages::widgets::display::{
    capitalize, format_count, number, progress_bar, short_id,
};
use crate::web::pages::widgets::job_table::attempt_duration_ms;
use crate::web::pages::widgets::links::{
    batch_link, breadcrumb, cron_link, cron_path, group_link, job_link, owner_link, queue_link,
    worker_link, workflow_url,
};
use crate::web::pages::widgets::states::job_badge;
use crate::web::pages::widgets::{body, failure_box, options};
use crate::web::request::Call;
use crate::web::response;
use crate::wire::message::Refusal;
use crate::wire::reads::Consistency;

pub(crate) async fn serve_page(mut call: Call, id: JobId) -> Result<Response, Refusal> {
    let reveals_env = options::parse_reveal_env_param(&mut call.query)?;
    let status =
        replica_queries::look(&call.ctx, move |look| Some(look.machine.job(id)?.status)).await?;
    let is_running = call.query.peek("at").is_none() && status == Some(Status::Running);
    let live = if is_running { Some(LiveOutput::fetch(&call, id).await) } else { None };
    render_page(call, Tab::Jobs, move |seen, frame| {
        let job = seen.machine.job(id).ok_or_else(|| no_such_job(seen.machine, id))?;
        let array = array::page_content(seen, frame, job, reveals_env);
        Ok(array.unwrap_or_else(|| page_content(seen, frame, job, live.as_ref(), reveals_env)))
    })
    .await
}

/// Serves a job's whole command line or payload as a file.
pub(crate) async fn download_body(mut call: Call, id: JobId) -> Result<Response, Refusal> {
    let at = call.query.by("at", values::entry)?.map(Index);
    call.query.end()?;
    let read = move |machine: &Machine| {
        let job = machine.job(id).ok_or_else(|| no_such_job(machine, id))?;
        job.unpacked().ok_or_else(|| no_payload(machine, id))
    };
    let body = match at {
        Some(at) => replica_queries::queue(&call.ctx, Consistency::AtIndex(at), read).await??,
        None => replica_queries::look(&call.ctx, move |look| read(&look.machine)).await??,
    };
    let (bytes, ending) = match body {
        Body::Command(words) => (format_command_line(&words).into(), "command"),
        Body::Payload(bytes) => (bytes, "payload"),
    };
    let kind = HeaderValue::from_static("application/octet-stream");
    let mut answer = response::bytes(StatusCode::OK, kind, bytes);
    if let Ok(file) = HeaderValue::from_str(&format!("attachment; filename=\"{id}.{ending}\"")) {
        answer.headers_mut().insert(CONTENT_DISPOSITION, file);
    }
    Ok(answer)
}

fn page_content(
    seen: &PageState<'_>,
    frame: &PageContext,
    job: &Job,
    live: Option<&LiveOutput>,
    reveals_env: bool,
) -> Content {
    let (path, preview) = (format!("jobs/{}", job.id), body::job_preview(job));
    let body_url = frame.page_url(&format!("{path}/body"));
    let is_detached = seen.machine.leases().detachment(job.id).is_some();
    let is_in_workflow = seen.machine.is_in_workflow(job);
    let is_stalled = is_blocked_by_failed_input(seen.machine, job);
    let cause = (is_stalled || job.ended_waiting_for_inputs())
        .then(|| seen.machine.first_upstream_failure(job))
        .flatten();
    let has_only_inputs =
        body::has_placeholder_payload(job) && body::describe_task_input(job).is_some();
    let checkpoints = job.checkpoints();
    let page = html! {
        (breadcrumb(frame, "jobs", "Jobs", &short_id(job.id)))
        div .title {
            h1 { (body::job_label(job)) }
            (job_badge(job))
            (action_buttons(seen, frame, job, is_in_workflow))
        }
        div .columns {
            div {
                @if is_in_workflow { (workflow_card(seen, frame, job, is_stalled)) }
                @if let Some(cause) = cause {
                    (failure_box::render_for_other_job(frame, cause, "An earlier job did not complete"))
                }
                (failure_box::render_for_job(frame, job))
                (unconfirmed_stop_notice(seen, frame, job))
                (job_relations::ended_call_notice(seen, job))
                @if !seen.machine.has_call_ended(job) {
                    (job_signals::render_replace_form(seen, frame, job))
                    (job_signals::render_retry_notice(seen, frame, job))
                }
                @if seen.machine.has_stale_result_or_steps(job) { (stale_result_notice(job)) }
                (edit_cron_hint(seen, frame, job))
                (render_progress(seen, job))
                (job_signals::render_awaited_signal_or_sleep(seen, frame, job))
                (wait_reasons::render_section(seen, frame, job))
                (job_relations::render_parent_and_children(seen, frame, job))
                (job_output::render_section(frame, job, live, is_detached))
                (job_failures::render_section(seen, frame, job))
                (job_checkpoints::render_section(frame, job.id, &checkpoints))
                (job_signals::render_section(seen, frame, job))
                (job_relations::task_input_section(frame, job))
                @match job.unpacked() {
                    Some(_) if has_only_inputs => {},
                    Some(whole) => (body::render_section(&whole, Some(&body_url))),
                    None => p .notice { (capitalize(&no_payload(seen.machine, job.id).message)) },
                }
                (render_attempts(frame, job))
                (job_relations::render_prerequisites(seen, frame, job))
                (job_relations::render_dependents(seen, frame, job))
            }
            div {
                (details_card(seen, frame, job))
                (options::render_section(frame, job.options(), &path, reveals_env))
            }
        }
        (CliAndCurl::new(&format!("get {}", job.id), &path).render(frame))
    };
    Content::auto_refreshing(body::task_name(job.options()).map_or(preview, String::from), page)
}

/// Renders the progress of a running job, or of the children that a job is waiting for.
fn render_progress(seen: &PageState<'_>, job: &Job) -> Markup {
    let awaits_child = || seen.machine.current_wait(job).is_some_and(|it| it.child.is_some());
    let progress = (job.status == Status::Running || awaits_child())
        .then(|| seen.machine.job_view_in_wall_time(job, false).progress);
    html! {
        @if let Some(progress) = progress.flatten() {
            p #progress .card .progress {
                (progress_bar(progress.percent.into(), 100, "Progress"))
                strong { (progress.percent) "%" } span { (progress.note) }
            }
        }
    }
}

fn action_buttons(
    seen: &PageState<'_>,
    frame: &PageContext,
    job: &Job,
    is_in_workflow: bool,
) -> Markup {
    let id = job.id.to_string();
    let is_ended_child = job.status.is_final() && seen.machine.has_call_ended(job);
    let is_offered = |operation: Operation| {
        let is_retry = matches!(operation, Operation::Retry | Operation::Restart);
        frame.may_change(job) && operation.applies_to_job(job) && !(is_retry && is_ended_child)
    };
    let edit = job_edit::edit_form_title_if_allowed(frame, job).filter(|_| !is_ended_child);
    let may_duplicate = frame.is_live_view_with_right(Right::Submit)
        && (job.kind == Kind::Payload || frame.may_submit_command_jobs())
        && body::describe_task_input(job).is_none()
        && !frame.readable_options(job.options()).has_hidden_values();
    let needs_restart = job_signals::has_lost_child(seen, job);
    let is_retry_likely = !is_in_workflow && !needs_restart;
    html! {
        div .actions {
            @for operation in [Operation::RunNow, Operation::Retry] {
                @let is_likely = operation == Operation::RunNow || is_retry_likely;
                @let button = if is_likely { primary_button } else { button };
                @if is_offered(operation) && !seen.machine.has_stale_checkpoints(job) {
                    (button(frame, operation.label(), operation.action_name(), &[("id", &id)]))
                }
            }
            @if (job.has_checkpoints() || job.has_waits_or_signals()) && is_offered(Operation::Restart) {
                @let button = if needs_restart { primary_confirm_button } else { confirm_button };
                (button(frame, "Restart", Operation::Restart.action_name(), &[("id", &id)]))
            }
            @if let Some(title) = edit {
                a .button href={ (id) "/edit" } { (title) }
            }
            @if may_duplicate {
                a .button href={ "new?like=" (id) } title="Edit and submit a copy" { "Duplicate" }
            }
            @for operation in [Operation::Cancel, Operation::Purge] {
                @if is_offered(operation) {
                    (confirm_button(frame, operation.label(), operation.action_name(), &[("id", &id)]))
                }
            }
        }
    }
}

/// Links to the job's workflow. Retrying only the job would leave the later jobs failed.
fn workflow_card(seen: &PageState<'_>, frame: &PageContext, job: &Job, is_stalled: bool) -> Markup {
    html! {
        div #workflow .card .title {
            span { "This job is part of a workflow." }
            div .actions {
                a .button href=(workflow_url(frame, job.id)) { "View workflow" }
                @let is_repairable = seen.machine.is_rerun_by_workflow_retry(job)
                    && !job_signals::has_lost_child(seen, job);
                @if frame.may_change(job) && (is_stalled || is_repairable) {
                    @let id = job.id.to_string();
                    (primary_confirm_button(
                        frame, "Retry what failed", RETRY_WORKFLOW, &[("id", &id)]
                    ))
                }
            }
        }
    }
}

fn unconfirmed_stop_notice(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    html! {
        @if let Some(attempt) = seen.machine.stopping_attempts().get(job.id) {
            p #stopping .notice {
                "Worker " (worker_link(frame, &attempt.worker))
                " has not yet confirmed that the last attempt has stopped."
            }
        }
    }
}

fn stale_result_notice(job: &Job) -> Markup {
    html! {
        p #stale .notice {
            "An input ran again after this job had started, so "
            @if job.status == Status::Completed { "its result is stale, and may be out of date." }
            @else { "its saved steps are stale. It can only be restarted from the beginning." }
        }
    }
}

/// Points from a cron's failed run to the cron, because neither a retry nor a copy changes it.
fn edit_cron_hint(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let Some(cron) = &job.options().cron else { return html! {} };
    let is_editable = frame.is_live_view_with_right(Right::Admin)
        && seen.machine.crons().get(&cron.name).is_some();
    html! {
        @if job.status == Status::Failed && is_editable {
            p #cron-hint .notice {
                "Retry runs this job unchanged. To change it, "
                a href=(frame.page_url(&format!("{}/edit", cron_path(&cron.name)))) {
                    "edit cron " (cron.name)
                }
                ", then click Run now."
            }
        }
    }
}

/// Renders the attempts, if there has been more than one.
fn render_attempts(frame: &PageContext, job: &Job) -> Markup {
    let view = job.view_here(true);
    let Some(first) = view.past.first() else { return html! {} };
    html! {
        section #attempts {
            h2 { "Attempts" }
            div .table { table .cards {
                thead { tr {
                    th { "Attempt" } th { "Worker" } th { "Started" } th .end { "Duration" }
                    th { "Result" }
                } }
                tbody { @for event in timeline(&view).iter().rev() {
                    (attempt_row(frame, job, event))
                } }
            } }
            @if first.attempt > 1 { p .note { "Earlier attempts are not kept." } }
        }
    }
}

fn attempt_row(frame: &PageContext, job: &Job, event: &Event) -> Markup {
    let Event::Attempt { attempt, worker, fence, started_ms, ended_ms, error, .. } = event else {
        return html! {};
    };
    let (started, ended) = (started_ms.as_ref(), ended_ms.as_ref());
    html! {
        tr {
            td data-label="attempt" { (attempt) }
            td .nowrap { (worker.as_deref().unwrap_or_default()) }
            td .nowrap { @if let Some(started) = started { (frame.render_clock_time(Millis(started.0))) } }
            td .end { @if let Some((started, ended)) = started.zip(ended) {
                (roughly(ended.0.saturating_sub(started.0)))
            } }
            td .main {
                @if let Some(error) = error {
                    (failure_box::render_attempt_error(frame, job, fence.as_ref(), error))
                } @else if ended.is_some() { "Finished" } @else { "Running" }
            }
        }
    }
}

fn details_card(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let duration = attempt_duration_ms(frame, job);
    let run = job.run.as_ref().filter(|_| duration.is_some());
    let interrupted = job.extra.as_ref().map_or(0, |extra| extra.interrupted);
    let note = job.ending.as_ref().and_then(|ending| ending.error.as_deref());
    html! {
        section #details .card {
            div .title {
                h2 { "Details" }
                a .actions href=(frame.page_url(&format!("log?job={}", job.id))) { "Events" }
            }
            div .snippet {
                code { (job.id) }
                button .script .small type="button" data-copy="code" { "Copy" }
            }
            dl .facts {
                (render_queue_and_origin(seen, frame, job))
                dt { "Submitted" } dd { (frame.render_time_with_age(job.created_ms)) }
                @if let Some(run) = run {
                    dt { "Started" } dd { (frame.render_time_with_age(run.started_ms)) }
                }
                @if let Some(ending) = &job.ending {
                    dt { "Finished" } dd { (frame.render_time_with_age(ending.finished_ms)) }
                    @if let Some(code) = ending.exit_code { dt { "Exit code" } dd { (code) } }
                }
                @if let Some(ms) = duration { dt { "Duration" } dd { (roughly(ms)) } }
                dt { "Attempt" } dd { (job.attempt) }
                @if let Some(run) = run {
                    dt { "Worker" } dd { (worker_link(frame, &run.worker)) }
                    dt { "Fencing token" } dd { (number(run.fence.0)) }
                }
                @if job.status == Status::Running { (render_lease(seen, frame, job)) }
                (render_resource_usage(seen, job))
                @if interrupted > 0 {
                    dt { "Interrupted" } dd { (format_count(interrupted.into(), "time", "times")) }
                }
                @if let Some(note) = note.filter(|_| job.status == Status::Completed) {
                    dt { "Note" } dd { (note) }
                }
            }
        }
    }
}

/// Renders what a job holds, and what its attempts have used.
fn render_resource_usage(seen: &PageState<'_>, job: &Job) -> Markup {
    let grant = seen.machine.allocations().grant_of(job.id).map(|grant| &grant.resources);
    let past = job.extra.iter().flat_map(|extra| &extra.past).rev();
    let earlier = past.filter(|past| Some(past.fence) != job.fence());
    let last = job.fence().map(|fence| ("Used".to_owned(), fence));
    let attempts = last
        .into_iter()
        .chain(earlier.map(|it| (format!("Attempt {} used", it.attempt), it.fence)));
    html! {
        @if let Some(resources) = grant.filter(|it| !it.is_empty()) {
            dt { "Holds" } dd { (resources.to_string()) }
        }
        @for (label, fence) in attempts {
            @let words = format_usage(job.attempt_usage(fence));
            @if !words.is_empty() { dt { (label) } dd { (words) } }
        }
    }
}

/// Renders the facts about a running attempt's lease.
fn render_lease(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let lease = seen.machine.long_lease_of(job.id);
    html! {
        dt { "Lease" } dd { (format_ms(lease.as_ref().map_or(LEASE_MS_MIN, |it| it.lease_ms))) }
        @if let Some((since, until)) = lease.and_then(|it| it.detached_ms.zip(it.expires_ms)) {
            dt { "Contact lost" } dd { (frame.render_time_with_age(since)) }
            dt { "Lease expires" } dd { (frame.render_time_with_age(until)) }
        }
    }
}

/// Renders the facts that say where a job belongs.
fn render_queue_and_origin(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let options = job.options();
    html! {
        dt { "Queue" } dd { (queue_link(frame, &job.queue)) }
        @if let Some(owner) = job.owner() { dt { "Owner" } dd { (owner_link(frame, owner)) } }
        @if let Some(group) = &options.group {
            dt { "Group" } dd { (group_link(frame, &job.queue, group)) }
        }
        @if let Some(cron) = &options.cron {
            dt { "Cron" }
            dd {
                @if seen.machine.crons().get(&cron.name).is_some() { (cron_link(frame, &cron.name)) }
                @else { (cron.name) span .dim { " (deleted)" } }
            }
            dt { "Scheduled for" } dd { (frame.render_clock_time(cron.slot_ms)) }
            @if let Some(failed) = cron.failed_job {
                dt { "On failure of" } dd { (job_link(frame, failed)) }
            }
        }
        @if let Some(batch) = options.batch { dt { "Batch" } dd { (batch_link(frame, batch)) } }
        @if job.members().is_some() { dt { "Callback of" } dd { (batch_link(frame, job.id)) } }
    }
}
