//! The document around every page: navigation, search, the warning banner and the footer.

use hyper::StatusCode;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue};
use maud::{DOCTYPE, Markup, html};

use crate::jobs::access::Role;
use crate::net::http::messages::Response;
use crate::types::NodeId;
use crate::web::pages::assets;
use crate::web::pages::layout::{Content, PageContext, look_back};
use crate::web::pages::widgets::display::number;
use crate::web::response;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tab {
    Overview,
    Jobs,
    Tasks,
    Workflows,
    Failed,
    Queues,
    Workers,
    Crons,
    Cluster,
    Log,
    None,
}

/// Each tab's name, path, and shortcut key after `g`.
const TABS: [(Tab, &str, &str, &str); 10] = [
    (Tab::Overview, "Overview", "./", "o"),
    (Tab::Jobs, "Jobs", "jobs", "j"),
    (Tab::Tasks, "Tasks", "tasks", "t"),
    (Tab::Workflows, "Workflows", "workflows", "r"),
    (Tab::Failed, "Failed", "failed", "f"),
    (Tab::Queues, "Queues", "queues", "q"),
    (Tab::Workers, "Workers", "workers", "w"),
    (Tab::Crons, "Crons", "crons", "c"),
    (Tab::Cluster, "Cluster", "cluster", "n"),
    (Tab::Log, "Log", "log", "l"),
];

/// Wraps a page's content in the layout.
pub(crate) fn respond_with_layout(
    frame: &PageContext,
    content: &Content,
    status: StatusCode,
) -> Response {
    let files = format!("{}ui/{}", frame.root_path, assets::content_hash());
    let is_updated = content.follows_log && frame.shows_current_state();
    let addresses: Vec<&str> = frame.nodes.iter().map(|(_, address)| address.as_str()).collect();
    let warning = frame.warning.map(|warning| warning.text(&frame.zone));
    let page = html! {
        (DOCTYPE)
        html lang="en" data-theme=[frame.theme] {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (content.title) " \u{b7} raftq" }
                link rel="icon" href=(assets::ICON);
                link rel="stylesheet" href={ (files) "/style.css" };
                script type="module" src={ (files) "/page.js" } {}
            }
            body .stale[warning.is_some()] data-up=(frame.root_path) data-live[is_updated]
                data-nodes=(addresses.join(" ")) {
                header {
                    a .skip href="#main" { "Skip to content" }
                    (render_navigation(frame, is_updated))
                    p #warning role="alert" { (warning.unwrap_or_default()) }
                }
                @if let Some(at) = frame.at { (look_back::history_banner(frame, at)) }
                main #main tabindex="-1" { (content.body) }
                (render_footer(frame))
                div .toasts { div #held role="status" {} div #toast role="status" {} }
                dialog #dialog aria-labelledby="question" {}
                (shortcuts_dialog())
            }
        }
    };
    let kind = HeaderValue::from_static("text/html; charset=utf-8");
    let mut answer = response::bytes(status, kind, page.into_string());
    if let Ok(policy) = HeaderValue::from_str(&content_security_policy(&frame.nodes)) {
        answer.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    }
    answer
}

fn render_navigation(frame: &PageContext, is_updated: bool) -> Markup {
    html! {
        div .bar {
            a .brand href={ (frame.root_path) "./" } { "raftq" }
            nav #pages aria-label="Pages" {
                @for (tab, name, to, key) in TABS {
                    a href=(frame.page_url(to)) data-key=(key)
                        aria-current=[(tab == frame.tab).then_some("page")] {
                        (name)
                        @if tab == Tab::Failed && frame.failed > 0 {
                            " " span #failed .count .bad { (number(frame.failed)) }
                        }
                    }
                }
            }
            form .search role="search" action={ (frame.root_path) "jobs" } {
                @if let Some(at) = frame.at { input type="hidden" name="at" value=(at); }
                input #search type="search" name="find" aria-label="Search jobs"
                    placeholder="Search id, text, error" autocomplete="off";
            }
            @if is_updated {
                (look_back::history_menu(frame))
                button #state .script type="button" title="Pause or resume live updates" { "Live" }
            }
        }
    }
}

fn render_footer(frame: &PageContext) -> Markup {
    html! {
        footer {
            span { "raftq " (env!("CARGO_PKG_VERSION")) }
            span #zone { "Times in " (frame.zone.name()) }
            @if frame.pass.role != Role::Admin {
                span { "Signed in as " (frame.pass.name) " (" (frame.pass.role.as_str()) ")" }
            }
            a href={ (frame.root_path) "api/v1/openapi.json" } { "API" }
            a href={ (frame.root_path) "metrics" } { "Metrics" }
            button #theme .script .link type="button" { "Switch theme" }
            button #help .script .link type="button" { "Keyboard shortcuts" }
        }
    }
}

/// Returns the content security policy. Scripts, styles, forms and streams must be same-origin. The
/// page may also probe the other nodes.
fn content_security_policy(nodes: &[(NodeId, String)]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
    let known = nodes.iter().filter(|(_, address)| address.chars().all(is_plain));
    let others: String = known.map(|(_, address)| format!(" http://{address}")).collect();
    format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
         connect-src 'self'{others}; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    )
}

fn shortcuts_dialog() -> Markup {
    html! {
        dialog #keys aria-label="Keyboard shortcuts" {
            h2 { "Keyboard shortcuts" }
            dl .facts {
                dt { kbd { "/" } }
                dd {
                    "Search by id, text or filter, such as " code { "queue:mail status:failed" }
                    " or " code { "task:charge group:acme" }
                }
                dt { kbd { "g" } " then" }
                dd { @for (_, name, _, key) in TABS { span .key { kbd { (key) } " " (name) } " " } }
                dt { kbd { "j" } " " kbd { "k" } } dd { "Next or previous row" }
                dt { kbd { "Enter" } } dd { "Open the row" }
                dt { kbd { "x" } } dd { "Select the row" }
                dt { kbd { "p" } } dd { "Pause or resume live updates" }
                dt { kbd { "[" } " " kbd { "]" } } dd { "Previous or next log entry" }
                dt { kbd { "." } } dd { "Back to live" }
            }
            form .actions method="dialog" { button { "Close" } }
        }
    }
}
