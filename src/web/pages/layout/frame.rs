//! The context in which a page is rendered: its viewer, its location and its moment in the log.

use std::sync::Arc;

use hyper::header::{COOKIE, HOST, HeaderMap};
use maud::{Markup, html};

use crate::clock;
use crate::format::display::moment;
use crate::jobs::access::{Pass, Right, Role};
use crate::jobs::options::Options;
use crate::jobs::options::hidden_values::hide_values_from;
use crate::queue::calendar::Calendar;
use crate::queue::job::{Job, Kind};
use crate::types::{GroupName, Index, Millis, NodeId};
use crate::web::pages::layout::{Tab, Warning, Zone};
use crate::web::pages::widgets::display::format_age;
use crate::web::request::Call;
use crate::wire::message::{Code, Refusal};

#[derive(Clone, Debug)]
pub(crate) struct PageContext {
    pub(crate) tab: Tab,
    /// The relative path to the site's root, which works under any proxy prefix.
    pub(crate) root_path: String,
    /// The log index of a historical view.
    pub(crate) at: Option<Index>,
    /// The applied index, or 0 on a page that did not read the state.
    pub(crate) applied: Index,
    /// The time that relative times refer to.
    pub(crate) now: Millis,
    pub(crate) calendar: Calendar,
    pub(crate) zone: Zone,
    pub(crate) warning: Option<Warning>,
    pub(crate) nodes: Vec<(NodeId, String)>,
    /// `http` or `https`.
    pub(crate) scheme: &'static str,
    /// The host and port that the browser requested.
    pub(crate) host: String,
    /// The earliest index that can be shown.
    pub(super) earliest_index: Index,
    /// The query string, without the parameters that select a moment.
    pub(super) query: String,
    pub(super) failed: u64,
    /// `None` follows the system.
    pub(super) theme: Option<&'static str>,
    pub(super) pass: Arc<Pass>,
}

impl PageContext {
    pub(crate) fn new(call: &Call) -> Self {
        let is_kept = |pair: &&str| {
            !matches!(pair.split('=').next().unwrap_or_default(), "" | "at" | "part" | "time")
        };
        let host = call.headers.get(HOST).and_then(|host| host.to_str().ok());
        let theme = cookie(&call.headers, "raftq-theme");
        Self {
            tab: Tab::None,
            root_path: "../".repeat(call.path.matches('/').count().saturating_sub(1)),
            at: None,
            applied: Index(0),
            now: clock::wall(),
            calendar: Calendar::default(),
            zone: Zone::from_headers(&call.headers),
            warning: Warning::current(&call.ctx),
            nodes: call.ctx.nodes(),
            scheme: if call.ctx.shared.tls.is_some() { "https" } else { "http" },
            host: host.unwrap_or(&call.ctx.config.listen).to_owned(),
            earliest_index: Index(0),
            query: call.uri_query.split('&').filter(is_kept).collect::<Vec<_>>().join("&"),
            failed: 0,
            theme: ["light", "dark"].into_iter().find(|name| Some(*name) == theme),
            pass: Arc::clone(&call.pass),
        }
    }

    /// Returns whether the page shows the present.
    pub(crate) fn shows_current_state(&self) -> bool {
        self.at.is_none()
    }

    /// Returns whether to offer changes that need `right`. A historical view is read-only.
    pub(crate) fn is_live_view_with_right(&self, right: Right) -> bool {
        self.shows_current_state() && self.pass.role.has(right)
    }

    /// Fails unless the page may offer a form that needs `right`.
    pub(crate) fn require_live_view_and_right(&self, right: Right) -> Result<(), Refusal> {
        let message = match (self.shows_current_state(), self.pass.role.has(right)) {
            (true, true) => return Ok(()),
            (true, false) => format!("your token does not allow you to {}", right.in_words()),
            (false, _) => "a view of an earlier time is read-only".into(),
        };
        Err(Refusal::new(Code::PermissionDenied, message))
    }

    /// Returns whether the viewer may submit commands, not only payloads.
    pub(crate) fn may_submit_command_jobs(&self) -> bool {
        self.is_live_view_with_right(Right::Submit)
            && (self.pass.commands || self.pass.role == Role::Admin)
    }

    /// Returns whether a job has an owner for whom the viewer cannot act.
    pub(crate) fn is_viewer_denied_by_ownership(&self, job: &Job) -> bool {
        self.pass.role != Role::Admin
            && job.owner().is_some_and(|owner| owner.as_str() != &*self.pass.name)
    }

    /// Returns options with all their variables, but only with the values that the viewer may read.
    pub(crate) fn readable_options(&self, options: &Options) -> Arc<Options> {
        let mut options = Some(Arc::new(options.with_full_env().into_owned()));
        hide_values_from(&self.pass, &mut options);
        options.unwrap_or_default()
    }

    /// Returns whether to offer changes of a job.
    pub(crate) fn may_change(&self, job: &Job) -> bool {
        self.is_live_view_with_right(Right::Submit)
            && (job.kind == Kind::Payload || self.may_submit_command_jobs())
            && !self.is_viewer_denied_by_ownership(job)
    }

    /// Returns the name under which the viewer owns commands.
    pub(crate) fn viewer_name(&self) -> Option<GroupName> {
        GroupName::new(&self.pass.name).ok()
    }

    /// Returns a link to another page at the same log index.
    pub(crate) fn page_url(&self, to: &str) -> String {
        let to = to.trim_end_matches('?');
        let Some(at) = self.at else { return format!("{}{to}", self.root_path) };
        let sign = if to.contains('?') { '&' } else { '?' };
        format!("{}{to}{sign}at={at}", self.root_path)
    }

    /// Returns a link to this page at another log index.
    pub(super) fn current_page_url_at_index(&self, at: Option<Index>) -> String {
        let sign = if self.query.is_empty() { "" } else { "&" };
        match at {
            Some(at) => format!("?{}{sign}at={at}", self.query),
            None => format!("?{}", self.query),
        }
    }

    /// Renders a relative time: `5m ago` or `in 20s`.
    pub(crate) fn render_relative_time(&self, at: Millis) -> Markup {
        let text = match (at.since(self.now), self.now.since(at)) {
            (0, 0..1000) => "just now".into(),
            (0, past) => format!("{} ago", format_age(past)),
            (ahead, _) => format!("in {}", format_age(ahead)),
        };
        self.time_element(at, &text)
    }

    /// Renders a clock time in the viewer's zone.
    pub(crate) fn render_clock_time(&self, at: Millis) -> Markup {
        self.time_element(at, &self.zone.format_clock(at))
    }

    /// Renders a clock time followed by the relative time.
    pub(crate) fn render_time_with_age(&self, at: Millis) -> Markup {
        html! { (self.render_clock_time(at)) " " span .dim { "(" (self.render_relative_time(at)) ")" } }
    }

    fn time_element(&self, at: Millis, text: &str) -> Markup {
        html! { time datetime=(moment(at)) title=(self.zone.format_full(at)) { (text) } }
    }
}

/// Returns a cookie that `ui/preferences.js` has set.
pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(COOKIE).into_iter().filter_map(|line| line.to_str().ok());
    let mut pairs = lines.flat_map(|line| line.split(';'));
    pairs.find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}
