//! Shows the CLI command and the HTTP request that are equivalent to a page.

use maud::{Markup, html};

use crate::format::display::quote;
use crate::web::pages::layout::PageContext;
use crate::web::pages::search::QueryParams;

/// The CLI's default node address.
const DEFAULT_ADDRESS: &str = "127.0.0.1:7101";

/// Which interfaces can read an earlier log index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PastReads {
    #[default]
    Both,
    ApiOnly,
    Neither,
}

#[derive(Debug, Default)]
pub(crate) struct CliAndCurl<'a> {
    /// The subcommand and its fixed arguments.
    pub(crate) command: &'a str,
    /// The route below `api/v1/`, with its fixed parameters.
    pub(crate) route: &'a str,
    /// Filters that are both flags and query parameters.
    pub(crate) terms: QueryParams,
    pub(crate) historical: PastReads,
    /// How the result differs from the page.
    pub(crate) note: Option<String>,
}

impl<'a> CliAndCurl<'a> {
    pub(crate) fn new(command: &'a str, route: &'a str) -> Self {
        Self { command, route, ..Self::default() }
    }

    /// Lists jobs in the order of the pages.
    pub(crate) fn newest_jobs() -> Self {
        Self::new("list --newest", "jobs?by_submission=true")
    }

    pub(crate) fn render(&self, frame: &PageContext) -> Markup {
        let shows_present = frame.at.is_some() && self.historical != PastReads::Both;
        html! {
            details #equivalent {
                summary { "Show as a command" }
                (copyable_snippet(&html! { (self.command_line(frame)) }))
                (copyable_snippet(&html! { "curl '" (render_base_url(frame)) "api/v1/" (self.api_path_and_query(frame)) "'" }))
                @if let Some(note) = &self.note { p .dim { (note) } }
                @if shows_present { p .dim { "This subcommand cannot show an earlier time." } }
            }
        }
    }

    fn command_line(&self, frame: &PageContext) -> String {
        let mut words = vec![format!("raftq {}", self.command)];
        // With `=`, a value may start with a dash.
        words.extend(self.terms.pairs().map(|(name, value)| format!("--{name}={}", quote(value))));
        let at = frame.at.filter(|_| self.historical == PastReads::Both);
        words.extend(at.map(|at| format!("--at-index={at}")));
        let addresses: Vec<&str> = frame.nodes.iter().map(|(_, it)| it.as_str()).collect();
        if !addresses.contains(&DEFAULT_ADDRESS) {
            words.push(format!("--addrs={}", quote(&addresses.join(","))));
        }
        words.join(" ")
    }

    fn api_path_and_query(&self, frame: &PageContext) -> String {
        let terms = match frame.at.filter(|_| self.historical != PastReads::Neither) {
            Some(at) => self.terms.with("at_index", at),
            None => self.terms.clone(),
        };
        if terms.is_empty() {
            return self.route.into();
        }
        let sign = if self.route.contains('?') { '&' } else { '?' };
        format!("{}{sign}{}", self.route, terms.to_query_string())
    }
}

/// Renders the site's URL. The script corrects it if the page is behind a proxy.
pub(crate) fn render_base_url(frame: &PageContext) -> Markup {
    html! { span data-base { (frame.scheme) "://" (frame.host) "/" } }
}

/// Renders a command with a button that copies it.
pub(crate) fn copyable_snippet(command: &Markup) -> Markup {
    html! {
        div .snippet {
            pre { (command) }
            button .script .small type="button" data-copy="pre" { "Copy" }
        }
    }
}
