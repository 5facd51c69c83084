//! The page for one batch: its progress, its callback and its jobs.

use maud::html;

use crate::net::http::messages::Response;
use crate::replica::reads::from_image::no_such_job;
use crate::types::JobId;
use crate::web::pages::layout::{Content, Tab, render_page};
use crate::web::pages::views::array;
use crate::web::pages::widgets::batch_members::{render_members, render_progress};
use crate::web::pages::widgets::buttons::confirm_button;
use crate::web::pages::widgets::display::{badge, short_id};
use crate::web::pages::widgets::job_table;
use crate::web::pages::widgets::links::{breadcrumb, workflow_url};
use crate::web::request::Call;
use crate::wire::message::Refusal;

pub(crate) async fn serve_page(call: Call, id: JobId) -> Result<Response, Refusal> {
    render_page(call, Tab::Jobs, move |seen, frame| {
        let callback = seen.machine.job(id).ok_or_else(|| no_such_job(seen.machine, id))?;
        if let Some(content) = array::page_content(seen, frame, callback, false) {
            return Ok(content);
        }
        let not_a_batch = || Refusal::not_found(format!("job {id} is not the callback of a batch"));
        let counts = callback.members().ok_or_else(not_a_batch)?;
        let title = format!("Batch {}", short_id(id));
        let body = html! {
            (breadcrumb(frame, "jobs", "Jobs", &title))
            div .title {
                h1 { (title) }
                @if !counts.closed { (badge("ready", "Open")) }
                @else if !counts.is_done() { (badge("running", "In progress")) }
                @else if counts.ended_badly() > 0 { (badge("failed", "Finished with failures")) }
                @else { (badge("completed", "Completed")) }
                div .actions {
                    a .button href=(workflow_url(frame, id)) { "View workflow" }
                    @if !counts.closed && frame.may_change(callback) {
                        (confirm_button(frame, "Close batch", "close", &[("id", &id.to_string())]))
                    }
                }
            }
            (render_progress(counts, counts.submitted(), ("job", "jobs")))
            section #callback { h2 { "Callback" } (job_table::render_table(frame, &[&**callback])) }
            (render_members(seen, frame, id, counts, "Jobs"))
        };
        Ok(Content::auto_refreshing(title, body))
    })
    .await
}
