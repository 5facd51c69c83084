//! The route table of `/api/v1/`, used for dispatch and for the OpenAPI description.

use std::future::{Ready, ready};

use futures::FutureExt;
use hyper::StatusCode;
use percent_encoding::percent_decode_str;

use crate::net::http::messages::Response;
use crate::web::api::openapi::{self, Route, Sees};
use crate::web::api::{
    backup, batch, cluster, crons, events, fan_in, jobs, output, queues, workers,
};
use crate::web::request::Call;
use crate::web::response;
use crate::web::site::not_allowed;
use crate::wire::message::Refusal;

macro_rules! route {
    ($method:literal $path:literal, $sees:ident, $about:literal, [$($query:literal),*], $body:literal => $answer:literal, $run:path) => {
        Route {
            method: $method,
            path: $path,
            sees: Sees::$sees,
            about: $about,
            query: &[$($query),*],
            body: $body,
            answer: $answer,
            run: |call| $run(call).boxed(),
        }
    };
}

pub(super) const ROUTES: &[Route] = &[
    route!("GET" "jobs", Queue, "List jobs, newest first. If `after` is set, the oldest come first.",
        ["status", "queue", "group", "worker", "tag", "batch", "cron", "meta", "text", "since", "until", "limit", "before", "after", "consistency", "min_index", "at_index"],
        "" => "Jobs", jobs::list),
    route!("POST" "jobs", Asked, "Submit a job. An id is generated unless the body has one.", ["wait"], "NewJob" => "Submitted", jobs::post),
    route!("PUT" "jobs/{id}", Asked, "Submit a job with a client-chosen id. Safe to retry.", ["wait"], "NewJob" => "Submitted", jobs::put),
    route!("GET" "jobs/{id}", Queue, "Get a job. If `wait` is set, first wait up to that long for the job to finish.",
        ["wait", "consistency", "min_index", "at_index"], "" => "Job", jobs::get),
    route!("GET" "jobs/{id}/why", Queue, "Explain a job's status.", ["consistency", "min_index", "at_index"], "" => "Why", jobs::why),
    route!("GET" "jobs/{id}/output", Queue, "Get a job's output. With `follow=true`, stream it until the job finishes.", ["follow"], "" => "text/plain", output::get),
    route!("GET" "jobs/{id}/result", Queue, "Get the exact result of a completed job. A truncated result returns 409 unless `partial=true` is set.",
        ["partial"], "" => "application/octet-stream", jobs::result),
    route!("GET" "jobs/{id}/inputs", Asked, "Get a page of the results of a job's prerequisites and batch members. With `fence`, a worker's token is enough.",
        ["fence", "cursor", "limit", "partial"], "" => "Inputs", fan_in::inputs),
    route!("POST" "jobs/{id}:progress", Asked, "Report the progress of a running attempt.", [], "Progress" => "Empty", jobs::progress),
    route!("POST" "jobs:batch", Asked, "Submit many jobs. If `atomic` is set, either all or none of them are accepted.", [], "NewJobs" => "Results", batch::submit),
    route!("POST" "jobs:cancel", Asked, "Cancel unfinished jobs.", [], "Ids" => "Results", batch::cancel),
    route!("POST" "jobs:retry", Asked, "Retry failed or cancelled jobs.", [], "Retry" => "Results", batch::retry),
    route!("POST" "jobs:run-now", Asked, "Skip the delay or backoff of pending jobs, and end any hold on their groups.", [], "Ids" => "Results", batch::run_now),
    route!("POST" "jobs:purge", Asked, "Purge finished jobs.", [], "Ids" => "Results", batch::purge),
    route!("POST" "batches", Asked, "Open a batch by submitting its callback. An id is generated unless the body has one.", [], "NewJob" => "Submitted", fan_in::post_batch),
    route!("PUT" "batches/{id}", Asked, "Open a batch with a client-chosen id. Safe to retry.", [], "NewJob" => "Submitted", fan_in::put_batch),
    route!("POST" "batches/{id}:close", Asked, "Close a batch. Its callback runs when all its jobs have finished.", [], "Empty" => "BatchClosed", fan_in::close_batch),
    route!("POST" "batches/{id}:cancel", Asked, "Cancel the unfinished jobs of a batch.", [], "CancelBatch" => "BatchCancelled", fan_in::cancel_batch),
    route!("GET" "queues", All, "List the queues that have jobs or rules.", ["after", "consistency", "min_index", "at_index"], "" => "Queues", queues::list),
    route!("GET" "queues/{name}/groups", Queue, "List the groups of a queue that have the most unfinished jobs.",
        ["limit", "consistency", "min_index", "at_index"], "" => "Groups", queues::groups),
    route!("PATCH" "queues/{name}", Asked, "Change a queue's rules: pause, drain or limit it.", [], "QueueRules" => "QueueChanged", queues::patch),
    route!("GET" "workers", All, "List the workers.", ["consistency", "min_index", "at_index"], "" => "Workers", workers::list),
    route!("PATCH" "workers/{name}", Asked, "Set whether a worker is assigned jobs.", [], "Intake" => "WorkerChanged", workers::patch),
    route!("POST" "workers/{name}:register", Asked, "Register a worker.", [], "Register" => "Registered", workers::register),
    route!("POST" "workers/{name}:reserve", Asked, "Wait for jobs. The node sends the worker's heartbeats meanwhile.", [], "Reserve" => "Reserved", workers::reserve),
    route!("POST" "workers/{name}:heartbeat", Asked, "Send a heartbeat and get the withdrawn jobs. Call this once a second while running jobs.",
        [], "Heartbeat" => "Beaten", workers::heartbeat),
    route!("POST" "workers/{name}:report", Asked, "Report finished jobs. A job completes unless it has an error or a failing exit code.", [], "Report" => "Reported", workers::report),
    route!("POST" "workers/{name}:release", Asked, "Release jobs back to their queues.", [], "Release" => "Released", workers::release),
    route!("GET" "crons", All, "List the crons.", ["consistency", "min_index", "at_index"], "" => "Crons", crons::list),
    route!("PUT" "crons/{name}", Asked, "Add a cron. Adding an identical one changes nothing.", [], "NewCron" => "CronAdded", crons::put),
    route!("PATCH" "crons/{name}", Asked, "Pause or resume a cron.", [], "Paused" => "CronChanged", crons::patch),
    route!("DELETE" "crons/{name}", Asked, "Remove a cron. Its submitted jobs remain.", [], "" => "CronChanged", crons::remove),
    route!("POST" "crons/{name}:trigger", Asked, "Submit a cron's job now.", [], "Trigger" => "CronChanged", crons::trigger),
    route!("GET" "events", Queue, "List events after a log position. Send `Accept: text/event-stream` to get a stream instead of a page.",
        ["after", "queue", "job", "progress", "wait"], "" => "Events", events::get),
    route!("GET" "cluster", Any, "Get the status of the nodes, as the leader sees it.", [], "" => "Cluster", cluster::status),
    route!("POST" "cluster:transfer", Asked, "Transfer leadership to another node.", [], "Transfer" => "Transferred", cluster::transfer),
    route!("GET" "nodes/{id}/metrics", All, "Get a node's metrics as Prometheus text.", [], "" => "text/plain", cluster::metrics),
    route!("GET" "log", All, "List entries of this node's log.", ["from", "limit"], "" => "Log", cluster::log),
    route!("GET" "rates", All, "Get recent job counts per time step, for all queues or for one queue.", ["queue", "step"], "" => "Rates", cluster::rates),
    route!("GET" "backup", Asked, "Download a backup in the format of `raftq backup save`. Requires the admin role.",
        ["consistency", "min_index", "at_index"], "" => "application/octet-stream", backup::get),
    route!("GET" "openapi.json", Any, "Get this description.", [], "" => "application/json", description),
];

fn description(call: Call) -> Ready<Result<Response, Refusal>> {
    ready(call.query.end().map(|()| openapi::answer(ROUTES)))
}

/// Matches a path against a route, and returns the decoded path parameters.
fn matches(route: &str, path: &str) -> Option<Vec<String>> {
    let mut named = Vec::new();
    let (mut wanted, mut given) = (route.split('/'), path.split('/'));
    loop {
        let (wanted, given) = match (wanted.next(), given.next()) {
            (None, None) => return Some(named),
            (Some(wanted), Some(given)) => (wanted, given),
            _ => return None,
        };
        let Some((_, verb)) = wanted.strip_prefix('{').and_then(|name| name.split_once('}')) else {
            if wanted != given {
                return None;
            }
            continue;
        };
        let name = given.strip_suffix(verb).filter(|name| !name.is_empty())?;
        // A colon may introduce an action, so a colon in a name must be written as %3A.
        if verb.is_empty() && name.contains(':') {
            return None;
        }
        named.push(percent_decode_str(name).decode_utf8().ok()?.into_owned());
    }
}

/// Dispatches a request under `/api/v1/`.
pub(in crate::web) async fn answer(mut call: Call, path: &str) -> Response {
    let mut methods = Vec::new();
    for route in ROUTES {
        let Some(named) = matches(route.path, path) else { continue };
        if route.method == call.method.as_str() {
            if let Err(refusal) = route.sees.check(&call.pass) {
                return response::refused(&refusal);
            }
            call.named = named;
            return match (route.run)(call).await {
                Ok(answer) => answer,
                Err(refusal) => response::refused(&refusal),
            };
        }
        methods.push(route.method);
    }
    if methods.is_empty() {
        let text = format!("unknown path {path:?}: see GET /api/v1/openapi.json for the routes");
        return response::refused_with(StatusCode::NOT_FOUND, &Refusal::not_found(text));
    }
    not_allowed(&methods)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_find_their_rows() {
        let named = |route, path| matches(route, path).map(|named| named.join(","));
        assert_eq!(named("jobs", "jobs"), Some(String::new()));
        assert_eq!(named("jobs/{id}/why", "jobs/0192/why"), Some("0192".into()));
        assert_eq!(
            named("crons/{name}:trigger", "crons/tidy%20up:trigger"),
            Some("tidy up".into())
        );
        assert_eq!(named("crons/{name}", "crons/a%3Atrigger"), Some("a:trigger".into()));
        for (route, path) in [
            ("jobs", "jobs/"),
            ("jobs", "Jobs"),
            ("jobs/{id}", "jobs/"),
            ("jobs/{id}", "jobs"),
            ("jobs/{id}", "jobs/a/b"),
            ("crons/{name}:trigger", "crons/:trigger"),
            ("crons/{name}", "crons/a:trigger"),
            ("crons/{name}", "crons/%ff"),
        ] {
            assert_eq!(named(route, path), None, "{route} {path}");
        }
    }

    #[test]
    fn everything_that_is_named_is_described() {
        let known: serde_json::Value = serde_json::from_str(openapi::SCHEMAS).unwrap();
        let mut used = std::collections::BTreeSet::from(["Refusal"]);
        for route in ROUTES {
            let names = [route.body, route.answer].into_iter();
            for name in names.filter(|name| !name.is_empty() && !name.contains('/')) {
                assert!(known["schemas"][name].is_object(), "{name} of {}", route.path);
                used.insert(name);
            }
            for name in route.query {
                assert!(known["query"][name].is_string(), "{name} of {}", route.path);
            }
        }
        let text = known["schemas"].to_string();
        for name in known["schemas"].as_object().unwrap().keys() {
            let is_used = used.contains(&**name) || text.contains(&format!("/{name}\""));
            assert!(is_used, "nothing is a {name}");
        }
        for found in text.split("#/components/schemas/").skip(1) {
            let name = found.split('"').next().unwrap();
            assert!(known["schemas"][name].is_object(), "{name} is no schema");
        }
    }
}
