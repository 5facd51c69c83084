//! Finds problems that need an operator, each with a button or link to its remedy.

use maud::{Markup, html};

use crate::format::lease::count_detached_by_worker;
use crate::jobs::reason::JobReason;
use crate::types::{JobId, Millis, QueueName};
use crate::web::pages::layout::{PageContext, PageState};
use crate::web::pages::search::{CronFailure, StalledJobs, failure};
use crate::web::pages::views::crons::stall_and_hook_failure_alerts;
use crate::web::pages::views::wait_reasons;
use crate::web::pages::widgets::body::task_name;
use crate::web::pages::widgets::buttons::{button, confirm_button};
use crate::web::pages::widgets::display::{format_count, format_job_count, number};
use crate::web::pages::widgets::links::{
    cron_link, job_url, queue_link, worker_link, workflow_url,
};
use crate::wire::health;

/// Maximum queues to inspect.
const QUEUES_MAX: usize = 1000;

/// Maximum failures to inspect.
const FAILURES_MAX: usize = 2000;

/// How long a failure counts as recent.
const RECENT_MS: u64 = 3_600_000;

/// Findings that are visible at first.
const SHOWN: usize = 6;

/// Maximum findings to list.
const LISTED_MAX: usize = 100;

pub(super) struct Finding {
    /// Work or fault tolerance is impaired until this is fixed.
    pub(super) is_problem: bool,
    pub(super) text: Markup,
}

fn problem_finding(text: Markup) -> Finding {
    Finding { is_problem: true, text }
}

fn warning_finding(text: Markup) -> Finding {
    Finding { is_problem: false, text }
}

/// Renders findings, the serious ones first.
pub(super) fn render_findings(findings: &[Finding]) -> Markup {
    let serious = findings.iter().filter(|finding| finding.is_problem);
    let mut items = serious
        .chain(findings.iter().filter(|finding| !finding.is_problem))
        .map(|finding| html! { li .bad[finding.is_problem] { (finding.text) } });
    let more = |shown: usize| number(findings.len().saturating_sub(shown) as u64);
    html! {
        @if !findings.is_empty() {
            ul #findings .findings { @for item in items.by_ref().take(SHOWN) { (item) } }
        }
        @if findings.len() > SHOWN {
            details #more-findings {
                summary { (more(SHOWN)) " more" }
                ul .findings {
                    @for item in items.take(LISTED_MAX - SHOWN) { (item) }
                    @if findings.len() > LISTED_MAX { li { "And " (more(LISTED_MAX)) " more." } }
                }
            }
        }
    }
}

/// Shows the cluster's own findings, which concern its nodes.
pub(super) fn convert_node_findings(findings: &[health::Finding]) -> Vec<Finding> {
    let show = |it: &health::Finding| Finding { is_problem: it.is_problem, text: html! { (it) } };
    findings.iter().map(show).collect()
}

/// Returns the problems of queues, jobs and crons.
pub(super) fn queue_job_and_cron_findings(
    seen: &PageState<'_>,
    frame: &PageContext,
) -> Vec<Finding> {
    let mut found = cron_findings(seen, frame);
    found.extend(unreachable_worker_findings(seen, frame));
    let mut queues = seen.machine.queues();
    for (name, queue) in queues.by_ref().take(QUEUES_MAX) {
        let pending = queue.counts.pending();
        match queue.rules.as_ref().and_then(|rules| rules.paused_ms) {
            Some(since) if pending > 0 => found.push(warning_finding(html! {
                span {
                    "Queue " (queue_link(frame, name)) " was paused " (frame.render_relative_time(since))
                    " and has "
                    (format_count(pending, "pending job", "pending jobs")) "."
                }
                (button(frame, "Resume", "resume", &[("queue", name.as_str())]))
            })),
            Some(_) | None => found.extend(queue_without_worker_finding(seen, frame, name)),
        }
    }
    if queues.next().is_some() {
        let checked = number(QUEUES_MAX as u64);
        found.push(warning_finding(html! { "Only the first " (checked) " queues were checked." }));
    }
    found.extend(oversized_job_finding(seen, frame));
    found.extend(declined_and_blocked_findings(seen, frame));
    found.extend(recent_failures_finding(seen, frame));
    found
}

/// Reports the workers that are out of contact while their attempts' leases last.
fn unreachable_worker_findings(
    seen: &PageState<'_>,
    frame: &PageContext,
) -> impl Iterator<Item = Finding> {
    count_detached_by_worker(seen.machine.long_lease_views()).into_iter().map(
        |(worker, attempts)| {
            warning_finding(html! {
                span {
                    "Worker " (worker_link(frame, &worker)) " is out of contact, and may still be "
                    "running " (format_job_count(attempts.into())) "."
                }
                (confirm_button(
                    frame, "Forget worker", "forget-worker", &[("worker", worker.as_str())]
                ))
            })
        },
    )
}

/// Reports a queue whose first job cannot run on any live worker.
pub(super) fn queue_without_worker_finding(
    seen: &PageState<'_>,
    frame: &PageContext,
    queue: &QueueName,
) -> Option<Finding> {
    // An older job that waits for its group must not hide a ready job that is stuck.
    let oldest = seen.machine.first_waiting(queue)?.id;
    let ready = seen
        .machine
        .approximate_oldest_ready_job(queue)
        .map(|job| job.id)
        .filter(|id| *id != oldest);
    ready
        .into_iter()
        .chain([oldest])
        .find_map(|id| job_without_worker_finding(seen, frame, queue, id))
}

fn job_without_worker_finding(
    seen: &PageState<'_>,
    frame: &PageContext,
    queue: &QueueName,
    id: JobId,
) -> Option<Finding> {
    let why = seen.machine.explain_job(id)?;
    let reason = why.reasons.iter().find(|reason| {
        matches!(
            reason,
            JobReason::NoWorker { .. }
                | JobReason::NoWorkerWithTags { .. }
                | JobReason::NotSelected { .. }
                | JobReason::Closed { .. }
        )
    })?;
    Some(problem_finding(html! {
        span {
            "The next job in queue " (queue_link(frame, queue)) " cannot start. "
            (wait_reasons::render_reason_sentence(frame, &why, reason))
        }
        a .button .small href=(job_url(frame, id)) { "View job" }
    }))
}

/// Reports a job that is too large for every live worker, even if other jobs are ahead of it.
fn oversized_job_finding(seen: &PageState<'_>, frame: &PageContext) -> Option<Finding> {
    let (job, why) = seen.machine.first_unschedulable_job()?;
    // A job without any worker is reported with its queue.
    if job_without_worker_finding(seen, frame, &job.queue, job.id).is_some()
        && queue_without_worker_finding(seen, frame, &job.queue).is_some()
    {
        return None;
    }
    Some(problem_finding(html! {
        span {
            "A job in queue " (queue_link(frame, &job.queue)) " cannot start: "
            (why.trim_end_matches('.')) ". Add a suitable worker, or edit the job."
        }
        a .button .small href=(job_url(frame, job.id)) { "View job" }
    }))
}

/// Reports the pending jobs that no worker's code can run, and those that wait for a failed job.
fn declined_and_blocked_findings(seen: &PageState<'_>, frame: &PageContext) -> Vec<Finding> {
    let StalledJobs { declined, blocked, is_partial } = StalledJobs::find(seen.machine);
    let amount =
        |count| format!("{}{}", if is_partial { "at least " } else { "" }, format_job_count(count));
    let declined = declined.into_iter().map(|(task, (count, job))| {
        problem_finding(html! {
            span {
                "Workers keep declining " (amount(count)) " of task " bdi { (task) } " in queue "
                (queue_link(frame, &job.queue)) ". Deploy a worker that can run it: "
                code .error { (failure::error_summary(job).unwrap_or_default()) }
            }
            a .button .small href=(job_url(frame, job.id)) { "View job" }
        })
    });
    let blocked = blocked.map(|(count, job)| {
        problem_finding(html! {
            span {
                "A failed or cancelled input blocks " (amount(count))
                (if count == 1 { ", " } else { ", such as " }) bdi { (job.stage_name()) }
                " in queue " (queue_link(frame, &job.queue)) ". Retry the input, or cancel the rest."
            }
            a .button .small href=(workflow_url(frame, job.id)) { "View workflow" }
        })
    });
    declined.chain(blocked).collect()
}

fn recent_failures_finding(seen: &PageState<'_>, frame: &PageContext) -> Option<Finding> {
    let since = Millis(frame.now.0.saturating_sub(RECENT_MS));
    let newest = seen.machine.failures().take(FAILURES_MAX).map(|job| &**job);
    let groups = failure::group_failures_by_cause(
        newest.take_while(|job| failure::finished_at(job) >= since),
    );
    let total: u64 = groups.iter().map(|group| group.jobs.len() as u64).sum();
    // A job that failed because of an input does not have the real error.
    let ran = |group: &failure::Group<'_>| !group.newest.ended_waiting_for_inputs();
    let largest = groups.iter().find(|group| ran(group)).or(groups.first())?;
    Some(warning_finding(html! {
        span {
            @if total >= FAILURES_MAX as u64 { "At least " }
            (format_job_count(total)) " failed in the last hour"
            @if groups.len() > 1 && groups.len() as u64 == total && groups.iter().all(ran) {
                ", each with a different cause."
            } @else {
                @if groups.len() > 1 {
                    ". The most common error affects " (format_job_count(largest.jobs.len() as u64))
                }
                @if let Some(task) = task_name(largest.newest.options()) {
                    " of task " bdi { (task) }
                }
                " in queue " (queue_link(frame, &largest.newest.queue))
                @if largest.jobs.len() > 1 { ", for example" } ": "
                code .error { (failure::error_summary(largest.newest).unwrap_or_default()) }
            }
        }
        a .button .small href=(frame.page_url("failed")) { "View failures" }
    }))
}

fn cron_findings(seen: &PageState<'_>, frame: &PageContext) -> Vec<Finding> {
    let mut found = Vec::new();
    for cron in seen.machine.crons().after(None).filter(|cron| cron.paused_ms.is_none()) {
        let name = || cron_link(frame, &cron.new.name);
        for alert in stall_and_hook_failure_alerts(seen, frame, cron) {
            found.push(warning_finding(html! { span { "Cron " (name()) " " (alert) } }));
        }
        if let Some(error) = cron.last_error.as_deref() {
            let text = html! { span { "Cron " (name()) " could not submit a job: " (error) } };
            found.push(warning_finding(text));
        }
        if let Some(failing) = CronFailure::from_last_run_if_failed(seen.machine, cron) {
            found.push(warning_finding(html! {
                span {
                    "Cron " (name()) " failed "
                    @if failing.count > 1 { (number(failing.count)) " times in a row, last " }
                    (frame.render_relative_time(failing.finished))
                    @if let Some(error) = failing.error_summary() { ": " code .error { (error) } }
                    @else { "." }
                }
                @if let Some(job) = failing.job {
                    a .button .small href=(job_url(frame, job.id)) { "View job" }
                }
            }));
        }
    }
    found
}
