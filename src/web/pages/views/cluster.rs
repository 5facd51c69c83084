//! The cluster page: the leader, replication lag, state hashes and disks.

use futures::future::join_all;
use maud::{Markup, html};

use crate::clock;
use crate::jobs::reason::roughly;
use crate::net::http;
use crate::net::http::messages::Response;
use crate::net::shared::Led;
use crate::types::NodeId;
use crate::web::pages::layout::{Content, PageContext, Tab, render_page};
use crate::web::pages::views::{certificates, health};
use crate::web::pages::widgets::buttons::button;
use crate::web::pages::widgets::copy_commands::{CliAndCurl, PastReads};
use crate::web::pages::widgets::display::{
    badge, capitalize, format_age, format_size, number, screen_reader_column_heading,
};
use crate::web::remote_status;
use crate::web::request::Call;
use crate::wire::health::Health;
use crate::wire::message::{ClusterStatus, NodeStatus, Refusal};

/// A node's own disk and memory metrics.
#[derive(Clone, Copy, Debug, Default)]
struct NodeMetrics {
    log_bytes: Option<u64>,
    queue_bytes: Option<u64>,
    /// The longest write and sync since the node was last scraped.
    sync_micros: Option<u64>,
    connections: Option<u64>,
}

impl NodeMetrics {
    fn parse(metrics: &str) -> Self {
        let whole = |name| remote_status::metric_value(metrics, name);
        Self {
            log_bytes: whole("raftq_log_disk_bytes"),
            queue_bytes: whole("raftq_machine_bytes"),
            sync_micros: whole("raftq_sync_micros_max_recent"),
            connections: whole("raftq_connections_open"),
        }
    }
}

pub(crate) async fn serve_page(call: Call) -> Result<Response, Refusal> {
    let Health { status, findings: of_nodes } =
        call.site.cached_or_fetched_health(&call.ctx).await?;
    let metrics = status.nodes.iter().map(|node| {
        let call = &call;
        async move {
            if node.id == call.ctx.config.node {
                return NodeMetrics::parse(&http::metrics(&call.ctx.shared, false));
            }
            if !node.is_alive {
                return NodeMetrics::default();
            }
            remote_status::fetch_metrics(&call.ctx, &node.addr)
                .await
                .map_or_else(|_silent| NodeMetrics::default(), |text| NodeMetrics::parse(&text))
        }
    });
    let metrics = join_all(metrics).await;
    let expiring = certificates::expiry_findings(&call.ctx, &status).await;
    let served_by = call.ctx.config.node;
    let leaders = call.ctx.shared.leaders.all();
    render_page(call, Tab::Cluster, move |_, frame| {
        let mut findings = health::convert_node_findings(&of_nodes);
        findings.extend(expiring);
        let equivalent = CliAndCurl::new("cluster status", "cluster");
        let body = html! {
            div .title { h1 { "Cluster" } }
            @if !frame.shows_current_state() {
                p .notice {
                    "Node status is not recorded. This page shows the nodes as they are now."
                }
            }
            (health::render_findings(&findings))
            (nodes_table(frame, &status, &metrics, served_by))
            div .columns { div { (render_leader_history(frame, &leaders)) } div { (details_card(&status)) } }
            (CliAndCurl { historical: PastReads::Neither, ..equivalent }.render(frame))
        };
        Ok(Content::auto_refreshing("Cluster", body))
    })
    .await
}

fn nodes_table(
    frame: &PageContext,
    status: &ClusterStatus,
    metrics: &[NodeMetrics],
    own: NodeId,
) -> Markup {
    html! {
        div #nodes .table { table .cards {
            thead { tr {
                th { "Node" } th { "Role" }
                th .end title="Committed entries that the node has not applied" { "Lag" }
                th { "State hash" } th .end { "Log on disk" } th .end { "State in memory" }
                th .end { "Slowest sync" } th .end { "Connections" } (screen_reader_column_heading("Actions"))
            } }
            tbody { @for (node, metrics) in status.nodes.iter().zip(metrics) {
                (node_row(frame, status, node, *metrics, node.id == own))
            } }
        } }
        @if !status.from_leader {
            p .note { "The leader did not respond, so this is the view of node " (status.node) "." }
        }
    }
}

fn node_row(
    frame: &PageContext,
    status: &ClusterStatus,
    node: &NodeStatus,
    metrics: NodeMetrics,
    serves_page: bool,
) -> Markup {
    let lag = status.commit_index.0.saturating_sub(node.applied_index.0);
    let (id, is_leader) = (node.id.to_string(), status.leader == Some(node.id));
    let cell = |label: &str, text: Option<String>| {
        html! { td .end data-label=(label) { (text.unwrap_or_default()) } }
    };
    html! {
        tr data-key=(id) {
            td .main {
                strong { "Node " (id) }
                @if serves_page { " " span .tag { "serves this page" } }
                div .detail {
                    a href={ (frame.scheme) "://" (node.addr) "/" } rel="noreferrer" { (node.addr) }
                }
            }
            td {
                @if !node.is_alive && status.from_leader { (badge("failed", "Unreachable")) }
                @else if is_leader { (badge("completed", "Leader")) }
                @else if node.role == "damaged" { (badge("failed", "Damaged")) }
                @else { (badge("ready", &capitalize(&node.role))) }
            }
            (cell("lag", node.is_alive.then(|| number(lag))))
            td .nowrap data-label="state hash" { @if !node.digest.is_empty() {
                code { (node.digest.get(..8).unwrap_or(&node.digest)) }
                " " span .dim { "at " (number(node.digest_index.0)) }
            } }
            (cell("log on disk", metrics.log_bytes.map(format_size)))
            (cell("state in memory", metrics.queue_bytes.map(format_size)))
            (cell("slowest sync", metrics.sync_micros.map(|micros| roughly(micros / 1000))))
            (cell("connections", metrics.connections.map(number)))
            td .buttons { @if node.role == "follower" && node.is_alive && status.from_leader {
                (button(frame, "Make leader", "lead", &[("node", &id)]))
            } }
        }
    }
}

fn details_card(status: &ClusterStatus) -> Markup {
    html! {
        section .card {
            h2 { "Details" }
            dl .facts {
                dt { "Term" } dd { (number(status.term.0)) }
                dt { "Commit index" } dd { (number(status.commit_index.0)) }
                dt { "Feature level" }
                dd {
                    (status.level.0)
                    @if status.level < status.level_max { " of " (status.level_max.0) }
                    @if status.level_is_held { ", held" }
                }
                dt { "Cluster id" } dd { code { (status.cluster_id) } }
            }
        }
    }
}

/// Renders the leadership history, as this node saw it.
fn render_leader_history(frame: &PageContext, leaders: &[Led]) -> Markup {
    let ends = [clock::wall()].into_iter().chain(leaders.iter().map(|led| led.at));
    html! {
        section {
            h2 { "Leader history" }
            div .table { table {
                thead {
                    tr {
                        th { "Leader" } th .end { "Term" } th .end { "Since" } th .end {
                            "Duration"
                        }
                    }
                }
                tbody { @for (led, end) in leaders.iter().zip(ends) {
                    @let ms = end.since(led.at);
                    tr {
                        td { @match led.leader {
                            Some(id) => { "Node " (id) },
                            None => span .dim { "No leader" },
                        } }
                        td .end { (number(led.term.0)) }
                        td .end { (frame.render_clock_time(led.at)) }
                        td .end { @if ms < 1000 { (roughly(ms)) } @else { (format_age(ms)) } }
                    }
                } }
            } }
        }
    }
}
