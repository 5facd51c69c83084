//! The form that submits a new job, or a copy of an existing one.

use maud::{Markup, html};
use serde_json::{Map, Value, json};

use crate::format::job_options::json_for_copy;
use crate::format::json::BodyShape;
use crate::jobs::job::JobView;
use crate::jobs::options::Options;
use crate::net::http::messages::Response;
use crate::types::JobId;
use crate::web::pages::layout::{Tab, draw};
use crate::web::request::Call;
use crate::wire::message::Refusal;

pub(super) async fn page(mut call: Call) -> Result<Response, Refusal> {
    let like: Option<JobId> = call.query.get("like")?;
    draw(call, Tab::Jobs, "../", "New job", move |seen, _| {
        let like = like.and_then(|id| seen.machine.view(id));
        Ok(body(like.as_ref()))
    })
    .await
}

fn body(like: Option<&JobView>) -> Markup {
    let object = like.map_or_else(
        || json!({ "command": ["echo", "hello"], "retries": 3, "job-timeout": "10m" }),
        again,
    );
    let text = serde_json::to_string_pretty(&object).unwrap_or_default();
    html! {
        h1 { "New job" }
        @if like.is_none() {
            form .fields method="post" action="../do" {
                input type="hidden" name="do" value="submit";
                label .wide { "Command, run by sh on one of the nodes" input name="line" required autofocus placeholder="./thumbnail 4711"; }
                label { "Queue" input name="queue" placeholder="default"; }
                button { "Submit" }
            }
            h2 { "Or with all that it can ask for" }
        }
        form .fields method="post" action="../do" {
            input type="hidden" name="do" value="submit";
            label .wide { "The job, as in a line of raftq submit --batch"
                textarea name="object" rows="12" spellcheck="false" { (text) } }
            button { "Submit" }
        }
        p .dim { "A command for the nodes, or a payload for a worker of your own. The options are those of " code { "raftq submit --help" } ", without the leading dashes." }
    }
}

/// Returns the JSON that submits a copy of a job.
fn again(job: &JobView) -> Value {
    let mut object = Map::new();
    let body = job.body.as_ref().map(BodyShape::from);
    if let Some(Value::Object(body)) = body.and_then(|body| serde_json::to_value(body).ok()) {
        object.extend(body);
    }
    if job.queue.as_str() != "default" {
        object.insert("queue".into(), job.queue.as_str().into());
    }
    object.extend(json_for_copy(job.options.as_deref().unwrap_or(Options::NONE)));
    Value::Object(object)
}
