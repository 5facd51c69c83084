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

pub(in crate::web) async fn respond(call: Call, backlog: Arc<BacklogHistory>) -> Response {
    let path = call.path.clone();
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    if call.method != Method::GET && path != "/do" {
        return not_allowed(&["GET", "HEAD"]);
    }
    if let ["ui", hash, name] = segments.as_slice() {
        return assets::respond(hash, name);
    }
    let frame = PageContext::new(&call);
    let may_compress = compression::may_compress_response(&call.headers);
    let page = page(call, &segments, backlog).await;
    let page = page.unwrap_or_else(|refusal| layout::error_page(&frame, &refusal));
    if may_compress { compression::compress(page).await } else { page }
}

async fn page(
    mut call: Call,
    segments: &[&str],
    backlog: Arc<BacklogHistory>,
) -> Result<Response, Refusal> {
    rights::check(&call.pass, &Request::ListWorkers)?;
    if let Some(time) = call.query.text("time")? {
        return layout::redirect_to_time(&call, &time).await;
    }
    match segments {
        [""] => overview::page(call, backlog).await,
        ["jobs"] => jobs::page(call).await,
        ["jobs", "new"] => new_job::page(call).await,
        ["jobs", id] => job::page(call, parse(id)?).await,
        ["jobs", id, "body"] => job::download_body(call, parse(id)?).await,
        ["jobs", id, "edit"] => job_edit::page(call, parse(id)?).await,
        ["batches", id] => batch::page(call, parse(id)?).await,
        ["workflows"] => workflow::list::page(call).await,
        ["workflows", id] => workflow::page(call, parse(id)?).await,
        ["tasks"] => tasks::page(call).await,
        ["failed"] => failed::page(call).await,
        ["queues"] => queues::page(call).await,
        ["queues", name] => queue::page(call, parse(name)?, backlog).await,
        ["workers"] => workers::page(call).await,
        ["crons"] => crons::page(call).await,
        ["crons", name] => cron::page(call, parse(name)?).await,
        ["crons", name, "edit"] => cron_form::page(call, Some(parse(name)?)).await,
        ["new-cron"] => cron_form::page(call, None).await,
        ["cluster"] => cluster::page(call).await,
        ["log"] => log::page(call).await,
        ["do"] if call.method == Method::GET => Ok(see_other("./")),
        ["do"] => Ok(actions::handle_action(call).await),
        ["ui", "live"] => live::stream(call),
        _ => Err(Refusal::not_found("this page does not exist")),
    }
}

/// Parses an id or a name in a path.
fn parse<T: FromStr<Err: Display>>(segment: &str) -> Result<T, Refusal> {
    let name = segment.strip_prefix(DOTS_PREFIX).unwrap_or(segment);
    name.parse().map_err(|error| Refusal::not_found(format!("{segment:?}: {error}")))
}
