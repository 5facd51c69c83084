//! The page that lists queues.

use maud::html;

use crate::net::http::messages::Response;
use crate::types::QueueName;
use crate::web::pages::layout::{Content, Tab, render_page};
use crate::web::pages::widgets::copy_commands::CliAndCurl;
use crate::web::pages::widgets::queue_table;
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// Queues per page.
const PAGE_SIZE: usize = 200;

pub(crate) async fn serve_page(mut call: Call) -> Result<Response, Refusal> {
    let after: Option<QueueName> = call.query.get("after")?;
    render_page(call, Tab::Queues, move |seen, frame| {
        let mut rest = seen.machine.queues_after(after.as_ref());
        let queues: Vec<_> = rest.by_ref().take(PAGE_SIZE).collect();
        let last = queues.last().map(|(name, _)| *name).filter(|_| rest.next().is_some());
        let body = html! {
            div .title { h1 { "Queues" } }
            @if queues.is_empty() {
                p .empty { "No queues. A queue is created when a job is submitted to it." }
            } @else {
                (queue_table::render_table(seen, frame, &queues))
                p .note { "Finished jobs are counted until they are purged." }
            }
            @if let Some(last) = last { div .paging {
                a .button href=(frame.page_url(&format!("queues?after={last}"))) { "Next \u{2192}" }
            } }
            (CliAndCurl::new("queue list", "queues").render(frame))
        };
        Ok(Content::auto_refreshing("Queues", body))
    })
    .await
}
