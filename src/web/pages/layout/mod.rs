//! Reads the state that a page shows, and wraps the page in the layout that all pages share.

mod frame;
mod look_back;
mod shell;
mod warning;
mod zone;

use hyper::StatusCode;
use maud::{Markup, html};

pub(crate) use self::frame::PageContext;
pub(crate) use self::look_back::redirect_to_time;
pub(crate) use self::shell::{Tab, respond_with_layout};
pub(crate) use self::warning::Warning;
pub(crate) use self::zone::Zone;
use crate::clock;
use crate::format::values;
use crate::net::http::messages::Response;
use crate::net::replica_queries;
use crate::queue::machine::Machine;
use crate::replica::rates::Rates;
use crate::types::Index;
use crate::web::pages::widgets::display::capitalize;
use crate::web::request::Call;
use crate::web::response;
use crate::wire::message::{Code, Refusal};
use crate::wire::reads::Consistency;

/// The state that a page shows.
pub(crate) struct PageState<'a> {
    pub(crate) machine: &'a Machine,
    /// `None` in a historical view.
    pub(crate) rates: Option<&'a Rates>,
}

/// A page without its layout.
pub(crate) struct Content {
    title: String,
    body: Markup,
    /// The page reloads its content, and can be viewed at an earlier log index.
    follows_log: bool,
}

impl Content {
    /// Creates content that stays up to date.
    pub(crate) fn auto_refreshing(title: impl Into<String>, body: Markup) -> Self {
        Self { title: title.into(), body, follows_log: true }
    }

    /// Creates content that is never reloaded, such as a form.
    pub(crate) fn without_refresh(title: impl Into<String>, body: Markup) -> Self {
        Self { title: title.into(), body, follows_log: false }
    }
}

/// Renders a page from this node's current state, or from the state at the index in `at`. The
/// caller must already have consumed the page's other query parameters.
pub(crate) async fn render_page(
    call: Call,
    tab: Tab,
    render: impl FnOnce(&PageState<'_>, &PageContext) -> Result<Content, Refusal> + Send + 'static,
) -> Result<Response, Refusal> {
    render_page_boxed(call, tab, Box::new(render)).await
}

type Render = Box<dyn FnOnce(&PageState<'_>, &PageContext) -> Result<Content, Refusal> + Send>;

/// The body of [`render_page`], which would otherwise be compiled once for each page.
async fn render_page_boxed(mut call: Call, tab: Tab, render: Render) -> Result<Response, Refusal> {
    let at = call.query.by("at", values::entry)?.map(Index);
    // The script adds this parameter to bypass proxy caches.
    let _part = call.query.text("part")?;
    call.query.end()?;
    let frame = PageContext { tab, at, ..PageContext::new(&call) };
    let finish = move |seen: &PageState<'_>, now, (applied, earliest_index): (Index, Index)| {
        let failed = seen.machine.counts().failed;
        let calendar = seen.machine.calendar().clone();
        let frame = PageContext { now, calendar, applied, earliest_index, failed, ..frame };
        render(seen, &frame).map_or_else(
            // The job or cron may exist at another index, so the page keeps following the log.
            |refusal| {
                let content =
                    Content { follows_log: true, ..error_content(&frame, &refusal, &html! {}) };
                respond_with_layout(&frame, &content, response::status(&refusal))
            },
            |content| respond_with_layout(&frame, &content, StatusCode::OK),
        )
    };
    let Some(at) = at else {
        return replica_queries::look(&call.ctx, move |look| {
            let seen = PageState { machine: &look.machine, rates: Some(&look.rates) };
            let now = clock::wall().max(look.log_now);
            finish(&seen, now, (look.machine.applied_index(), look.past_from))
        })
        .await;
    };
    let (applied, earliest_index) = look_back::applied_and_earliest_index(&call).await?;
    if at > applied {
        let text = format!("log entry {at} does not exist yet: the latest entry is {applied}");
        return Err(Refusal::not_found(text));
    }
    replica_queries::queue(&call.ctx, Consistency::AtIndex(at), move |machine| {
        finish(
            &PageState { machine, rates: None },
            machine.applied_wall_time(),
            (applied, earliest_index),
        )
    })
    .await
}

pub(crate) fn error_page(frame: &PageContext, refusal: &Refusal) -> Response {
    error_page_with_remedy(frame, refusal, &html! {})
}

/// Renders an error page. `remedy` offers the user a way to recover.
pub(crate) fn error_page_with_remedy(
    frame: &PageContext,
    refusal: &Refusal,
    remedy: &Markup,
) -> Response {
    respond_with_layout(frame, &error_content(frame, refusal, remedy), response::status(refusal))
}

fn error_content(frame: &PageContext, refusal: &Refusal, remedy: &Markup) -> Content {
    let title = match refusal.code {
        Code::NotFound if frame.at.is_some() => "Not found at this time",
        Code::NotFound => "Not found",
        Code::InvalidArgument => "Invalid input",
        Code::Unauthenticated | Code::PermissionDenied => "Access denied",
        Code::Unavailable | Code::NotLeader | Code::DeadlineExceeded => "Cluster unavailable",
        Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::StaleFence
        | Code::ResourceExhausted
        | Code::Internal => "Request failed",
    };
    let body = html! {
        div .title { h1 { (title) } }
        p #problem .notice .bad { (capitalize(&refusal.message)) }
        (remedy)
        p { a .button href=(frame.page_url("./")) { "Go to the overview" } }
    };
    Content::without_refresh(title, body)
}
