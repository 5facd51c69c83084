//! The page of failed jobs (the dead-letter queue), grouped by cause.

use maud::{Markup, html};

use crate::net::http::messages::Response;
use crate::queue::job::Job;
use crate::types::QueueName;
use crate::web::pages::layout::{Content, PageContext, PageState, Tab, render_page};
use crate::web::pages::search::QueryParams;
use crate::web::pages::search::failure::{self, GROUPED_MAX, Group};
use crate::web::pages::widgets::body::task_name;
use crate::web::pages::widgets::buttons::{button, confirm_button};
use crate::web::pages::widgets::copy_commands::CliAndCurl;
use crate::web::pages::widgets::display::{format_job_count, number, screen_reader_column_heading};
use crate::web::pages::widgets::job_table;
use crate::web::pages::widgets::links::{
    job_list_url, jobs_by_status_url, queue_link, workflow_url,
};
use crate::web::request::Call;
use crate::wire::message::Refusal;

const GROUPS_SHOWN: usize = 50;

/// Failures listed individually.
const RECENT_SHOWN: usize = 25;

pub(crate) async fn serve_page(call: Call) -> Result<Response, Refusal> {
    render_page(call, Tab::Failed, |seen, frame| {
        Ok(Content::auto_refreshing("Failed", page_body(seen, frame)))
    })
    .await
}

fn page_body(seen: &PageState<'_>, frame: &PageContext) -> Markup {
    let total = seen.machine.counts().failed;
    let recent: Vec<&Job> = seen.machine.failures().take(RECENT_SHOWN).map(|job| &**job).collect();
    let terms = QueryParams::default().with("status", "failed");
    html! {
        div .title { h1 { "Failed" } span .dim { (format_job_count(total)) } }
        @if total == 0 { p .empty { "No failed jobs." } } @else {
            (render_failure_groups(seen, frame, None))
            section #recent {
                div .title {
                    h2 { "Recent failures" }
                    a .actions href=(jobs_by_status_url(frame, "failed", None)) { "All failed jobs" }
                }
                (job_table::render_table(frame, &recent))
            }
        }
        (CliAndCurl { terms, ..CliAndCurl::newest_jobs() }.render(frame))
    }
}

/// Renders the groups of similar failures, in one queue or in all.
pub(super) fn render_failure_groups(
    seen: &PageState<'_>,
    frame: &PageContext,
    queue: Option<&QueueName>,
) -> Markup {
    let newest = seen.machine.failures().take(GROUPED_MAX).map(|job| &**job);
    let groups = failure::group_failures_by_cause(
        newest.filter(|job| queue.is_none_or(|it| job.queue == *it)),
    );
    let is_complete = seen.machine.counts().failed <= GROUPED_MAX as u64;
    html! {
        section #causes {
            h2 { "Failures by cause" }
            @if !groups.is_empty() { div .table { table .cards {
                thead { tr {
                    th .end { "Jobs" } th { "Task and error" } th { "Queue" }
                    th .end { "Last failure" } (screen_reader_column_heading("Actions"))
                } }
                tbody data-hold {
                    @for group in groups.iter().take(GROUPS_SHOWN) {
                        (failure_group_row(seen, frame, group, is_complete))
                    }
                }
            } } }
            @if groups.len() > GROUPS_SHOWN { p .note {
                "Showing the " (GROUPS_SHOWN) " largest of " (number(groups.len() as u64))
                " groups."
            } }
            @if !is_complete { p .note {
                "The groups cover only the cluster's last " (number(GROUPED_MAX as u64))
                " failures."
            } }
        }
    }
}

/// Unless the groups are complete, a retry may include older jobs than those counted.
fn failure_group_row(
    seen: &PageState<'_>,
    frame: &PageContext,
    group: &Group<'_>,
    is_complete: bool,
) -> Markup {
    let Group { cause, jobs, newest } = group;
    let changeable = jobs.iter().filter(|job| frame.may_change(job)).count() as u64;
    let terms = QueryParams::default().with("status", "failed").with("queue", &newest.queue);
    let (like, entry) = (newest.id.to_string(), frame.applied.to_string());
    let label = if is_complete {
        format!("Retry {}", format_job_count(changeable))
    } else {
        "Retry all".into()
    };
    // The next row moves up after a retry, so a repeated click must not retry all of its jobs.
    // The confirmation also offers to retry the jobs that failed because of these.
    let asks = jobs.len() > 1 || !is_complete || seen.machine.is_in_workflow(newest);
    let button = if asks { confirm_button } else { button };
    let pattern = failure::failure_pattern(newest).unwrap_or_default();
    let example =
        failure::error_summary(newest).filter(|summary| !pattern.starts_with(summary.as_str()));
    html! {
        tr data-key={ (newest.queue) " " (cause) } {
            td .end .error .fit data-label="jobs" { strong { (number(jobs.len() as u64)) } }
            td .main {
                a href=(job_list_url(frame, &terms.with("cause", cause))) {
                    @if let Some(task) = task_name(newest.options()) { bdi .task { (task) } " " }
                    code { (pattern) }
                }
                @if newest.ended_waiting_for_inputs() {
                    div .detail {
                        "Failed while waiting for its inputs. "
                        a href=(workflow_url(frame, newest.id)) { "View the latest workflow" }
                    }
                } @else if let Some(example) = example { div .detail { "Latest: " (example) } }
            }
            td .nowrap data-label="queue" { (queue_link(frame, &newest.queue)) }
            td .end { (frame.render_time_with_age(failure::finished_at(newest))) }
            // Retry only the similar jobs that had failed by this index.
            td .buttons { @if changeable > 0 {
                (button(frame, &label, "retry", &[("like", &like), ("entry", &entry)]))
            } }
        }
    }
}
