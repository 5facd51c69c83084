//! The overview page: overall health, what needs attention, and recent activity.

use std::cmp::Reverse;
use std::sync::Arc;

use maud::{Markup, html};

use crate::collections;
use crate::jobs::access::Right;
use crate::net::http::messages::Response;
use crate::queue::index::workers::WorkerState;
use crate::web::pages::charts::{BacklogHistory, Charts};
use crate::web::pages::layout::{Content, PageContext, PageState, Tab, Warning, render_page};
use crate::web::pages::search::StateCounts;
use crate::web::pages::views::certificates;
use crate::web::pages::views::health::{self, Finding};
use crate::web::pages::widgets::copy_commands::{copyable_snippet, render_base_url};
use crate::web::pages::widgets::display::{format_count, number};
use crate::web::pages::widgets::{queue_table, states};
use crate::web::request::Call;
use crate::wire::health::{Health, kinds};
use crate::wire::message::{ClusterStatus, Refusal};

/// The warnings that contradict "Replicas in sync".
const OUT_OF_SYNC: [&str; 2] = [kinds::LAGGING, kinds::HEALING];

/// Number of busiest queues to list.
const QUEUES_SHOWN: usize = 10;

/// Maximum number of queues to rank.
const QUEUES_RANKED_MAX: usize = 10_000;

pub(crate) async fn serve_page(
    mut call: Call,
    backlog: Arc<BacklogHistory>,
) -> Result<Response, Refusal> {
    let charts = Charts::new(&mut call, backlog)?;
    let Health { status, findings: mut of_nodes } =
        call.site.cached_or_fetched_health(&call.ctx).await?;
    of_nodes.retain(|it| !it.is_advisory_only());
    let expiring = certificates::expiry_findings(&call.ctx, &status).await;
    let is_in_sync = !of_nodes.iter().any(|it| it.is_problem || OUT_OF_SYNC.contains(&&*it.kind));
    render_page(call, Tab::Overview, move |seen, frame| {
        let mut findings = Vec::new();
        if frame.shows_current_state() {
            findings.extend(health::convert_node_findings(&of_nodes).into_iter().chain(expiring));
        }
        findings.extend(health::queue_job_and_cron_findings(seen, frame));
        let body = html! {
            h1 .sr { "Overview" }
            (health_summary(seen, frame, (&status, is_in_sync), &findings))
            @if seen.machine.queues().next().is_none() { (getting_started_card(frame)) } @else {
                (states::render_state_tiles(frame, &StateCounts::new(seen.machine, None), None))
                (charts.render(seen, frame, None))
                (render_busiest_queues(seen, frame))
            }
        };
        Ok(Content::auto_refreshing("Overview", body))
    })
    .await
}

fn health_summary(
    seen: &PageState<'_>,
    frame: &PageContext,
    (status, is_in_sync): (&ClusterStatus, bool),
    findings: &[Finding],
) -> Markup {
    let problems = findings.iter().filter(|finding| finding.is_problem).count() as u64;
    let warnings = findings.len() as u64 - problems;
    let warning = frame.warning.filter(|_| frame.shows_current_state());
    let (tone, headline) = match (warning, problems, warnings) {
        (Some(Warning::NoLeader { .. }), ..) => ("bad", "No leader".into()),
        (Some(Warning::Behind), ..) => ("bad", "This node is out of sync".into()),
        (None, 0, 0) if !frame.shows_current_state() => ("neutral", "No problems with jobs".into()),
        (None, 0, 0) => ("good", "Healthy".into()),
        (None, 0, _) => ("warn", format_count(warnings, "warning", "warnings")),
        (None, _, 0) => {
            ("bad", format_count(problems, "problem needs attention", "problems need attention"))
        }
        (None, ..) => {
            let problems = format_count(problems, "problem", "problems");
            ("bad", format!("{problems} and {}", format_count(warnings, "warning", "warnings")))
        }
    };
    let alive = status.nodes.iter().filter(|node| node.is_alive).count();
    let is_in_sync = is_in_sync && alive > 1;
    let counts = seen.machine.counts();
    let live = seen.machine.workers().filter(|worker| worker.state == WorkerState::Live);
    let busy: u64 = live.map(|worker| u64::from(seen.machine.occupied_slots(worker))).sum();
    html! {
        section #verdict class={ "verdict " (tone) } {
            div .title {
                h2 { (headline) }
                p .summary {
                    @if !frame.shows_current_state() { span { "Node status is not recorded" } }
                    @else if status.from_leader {
                        a href=(frame.page_url("cluster")) {
                            (alive) " of "
                            (format_count(status.nodes.len() as u64, "node", "nodes")) " up"
                        }
                        @if let Some(leader) = status.leader { span { "Leader: node " (leader) } }
                        @if is_in_sync { span { "Replicas in sync" } }
                    } @else { a href=(frame.page_url("cluster")) { "View nodes" } }
                    @if warning.is_none() {
                        a href=(frame.page_url("workers")) {
                            (number(busy)) " of "
                            (format_count(counts.slots_live, "slot", "slots")) " busy"
                        }
                    }
                }
            }
            (health::render_findings(findings))
        }
    }
}

fn render_busiest_queues(seen: &PageState<'_>, frame: &PageContext) -> Markup {
    let mut rest = seen.machine.queues();
    let mut busiest: Vec<_> = rest.by_ref().take(QUEUES_RANKED_MAX).collect();
    let has_more = busiest.len() > QUEUES_SHOWN;
    collections::sort_by_key(&mut busiest, |(_, queue)| {
        Reverse(queue.counts.pending() + queue.counts.running)
    });
    busiest.truncate(QUEUES_SHOWN);
    // The rows have buttons, so their order must not depend on the load.
    collections::sort_by_key(&mut busiest, |(name, _)| *name);
    html! {
        section #queues {
            div .title {
                h2 { @if has_more { "Busiest queues" } @else { "Queues" } }
                @if has_more { a .actions href=(frame.page_url("queues")) { "All queues" } }
            }
            (queue_table::render_table(seen, frame, &busiest))
            @if rest.next().is_some() { p .note {
                "Only the first " (number(QUEUES_RANKED_MAX as u64)) " queues were ranked."
            } }
        }
    }
}

fn getting_started_card(frame: &PageContext) -> Markup {
    html! {
        section #getting-started .card .narrow {
            div .title {
                h2 { "No jobs yet" }
                @if frame.is_live_view_with_right(Right::Submit) {
                    div .actions { a .button .primary href="jobs/new" { "New job" } }
                }
            }
            p { "Submit a job from a terminal:" }
            (copyable_snippet(&html! { "raftq submit --wait -- echo hello" }))
            p { "Or over HTTP, from any language:" }
            (copyable_snippet(&html! {
                r#"curl --json '{"command":["echo","hello"]}' "# (render_base_url(frame)) "api/v1/jobs"
            }))
            p { "Run a command every ten minutes:" }
            (copyable_snippet(&html! { "raftq cron add tidy '*/10 * * * *' -- ./tidy" }))
        }
    }
}
