//! Maps paths to pages.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use hyper::Method;

use crate::net::http::messages::Response;
use crate::web::pages::layout::{self, PageContext};
use crate::web::pages::views::{
    batch, cluster, cron, cron_form, crons, failed, job, job_edit, jobs, log, new_job, overview,
    queue, queues, tasks, workers, workflow,
};
use crate::web::pages::widgets::links::DOTS_PREFIX;
use crate::web::pages::{BacklogHistory, actions, assets, compression, live};
use crate::web::request::Call;
use crate::web::response::see_other;
use crate::web::site::not_allowed;
use crate::wire::message::{Refusal, Request};
use crate::wire::rights;

pub(in crate::web) async fn serve_ui_request(call: Call, backlog: Arc<BacklogHistory>) -> Response {
    let path = call.path.clone();
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    if call.method != Method::GET && path != "/do" {
        return not_allowed(&["GET", "HEAD"]);
    }
    if let ["ui", hash, name] = segments.as_slice() {
        return assets::serve_asset(hash, name);
    }
    let frame = PageContext::new(&call);
    let may_compress = compression::may_compress_response(&call.headers);
    let page = dispatch_page(call, &segments, backlog).await;
    let page = page.unwrap_or_else(|refusal| layout::error_page(&frame, &refusal));
    if may_compress { compression::gzip_if_html(page).await } else { page }
}

async fn dispatch_page(
    mut call: Call,
    segments: &[&str],
    backlog: Arc<BacklogHistory>,
) -> Result<Response, Refusal> {
    rights::check(&call.pass, &Request::ListWorkers)?;
    if let Some(time) = call.query.text("time")? {
        return layout::redirect_to_time(&call, &time).await;
    }
    match segments {
        [""] => overview::serve_page(call, backlog).await,
        ["jobs"] => jobs::serve_page(call).await,
        ["jobs", "new"] => new_job::serve_page(call).await,
        ["jobs", id] => job::serve_page(call, parse_path_segment(id)?).await,
        ["jobs", id, "body"] => job::download_body(call, parse_path_segment(id)?).await,
        ["jobs", id, "edit"] => job_edit::serve_page(call, parse_path_segment(id)?).await,
        ["batches", id] => batch::serve_page(call, parse_path_segment(id)?).await,
        ["workflows"] => workflow::list::serve_page(call).await,
        ["workflows", id] => workflow::serve_page(call, parse_path_segment(id)?).await,
        ["tasks"] => tasks::serve_page(call).await,
        ["failed"] => failed::serve_page(call).await,
        ["queues"] => queues::serve_page(call).await,
        ["queues", name] => queue::serve_page(call, parse_path_segment(name)?, backlog).await,
        ["workers"] => workers::serve_page(call).await,
        ["crons"] => crons::serve_page(call).await,
        ["crons", name] => cron::serve_page(call, parse_path_segment(name)?).await,
        ["crons", name, "edit"] => {
            cron_form::serve_page(call, Some(parse_path_segment(name)?)).await
        }
        ["new-cron"] => cron_form::serve_page(call, None).await,
        ["cluster"] => cluster::serve_page(call).await,
        ["log"] => log::serve_page(call).await,
        ["do"] if call.method == Method::GET => Ok(see_other("./")),
        ["do"] => Ok(actions::handle_action(call).await),
        ["ui", "live"] => live::stream_index_and_warning(call),
        _ => Err(Refusal::not_found("this page does not exist")),
    }
}

/// Parses an id or a name in a path.
fn parse_path_segment<T: FromStr<Err: Display>>(segment: &str) -> Result<T, Refusal> {
    let name = segment.strip_prefix(DOTS_PREFIX).unwrap_or(segment);
    name.parse().map_err(|error| Refusal::not_found(format!("{segment:?}: {error}")))
}
