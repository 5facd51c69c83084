//! The route table of `/api/v1/`, used for dispatch and for the OpenAPI description.

use std::sync::OnceLock;

use bytes::Bytes;
use hyper::StatusCode;
use percent_encoding::percent_decode_str;

use crate::net::http::messages::Response;
use crate::phrases::UNKNOWN_PATH;
use crate::web::api::handler::Handler;
use crate::web::api::responses::Description;
use crate::web::api::route::{Access, Route};
use crate::web::api::{
    backup, batch, checkpoints, cluster, crons, events, fan_in, jobs, openapi, output, owners,
    parameters, queues, signals, wait, worker_admin, workers, workflows,
};
use crate::web::request::Call;
use crate::web::response;
use crate::web::site::not_allowed;
use crate::wire::message::Refusal;

macro_rules! routes {
    ($($method:ident $path:literal $([$($query:ident),*])? => $handler:path, $access:ident,
        $id:literal, $about:literal;)*) => {
        &[$(Route {
            method: stringify!($method),
            path: $path,
            id: $id,
            access: Access::$access,
            query: &[$($(parameters::$query),*)?],
            about: $about,
            describe: |operation| Handler::describe($handler, operation),
            run: |call| Handler::run($handler, call),
        }),*]
    };
}

pub(super) const ROUTES: &[Route] = routes! {
    GET "jobs" [STATUS, QUEUE, GROUP, WORKER, TAG, BATCH, CRON, META, TEXT, SINCE, UNTIL, LIMIT,
        OWNER, MINE, SIGNAL, BEFORE_JOB, AFTER_JOB, BY_SUBMISSION] => jobs::list, Queue,
        "listJobs", "List jobs, newest first. If `after` is set, the oldest come first.";
    POST "jobs" [WAIT] => jobs::post, Submit,
        "submitJob", "Submit a job. An id is generated unless the body has one.";
    PUT "jobs/{id}" [WAIT] => jobs::put, Submit,
        "putJob", "Submit a job with a client-chosen id. Safe to retry.";
    GET "jobs/{id}" [WAIT] => jobs::get, Queue,
        "getJob", "Get a job. If `wait` is set, first wait up to that long for it to finish.";
    GET "jobs/{id}/why" => jobs::explain_job, Queue,
        "explainJob", "Explain a job's status.";
    GET "jobs/{id}/output" [FOLLOW, FULL] => output::get, Queue,
        "getJobOutput", "Get or stream a job's output.";
    GET "jobs/{id}/result" [PARTIAL] => jobs::get_result, Queue,
        "getJobResult", "Get the exact result of a completed job, or 409 if it was truncated.";
    GET "jobs/{id}/inputs" [FENCE, CURSOR, INPUTS_LIMIT, PARTIAL_INPUTS] => fan_in::list_inputs, Any,
        "listJobInputs", "List the results of a job's prerequisites and batch members.";
    GET "jobs/{id}/checkpoints" [FENCE] => checkpoints::list, Any,
        "listCheckpoints", "List a job's saved steps, cursors and signals, with their values.";
    POST "jobs/{id}:save-step" => checkpoints::save_step, Work,
        "saveStep", "Save the result of a running attempt's step. Safe to retry.";
    POST "jobs/{id}:save-cursor" => checkpoints::save_cursor, Work,
        "saveCursor", "Save a running attempt's position in a loop.";
    POST "jobs/{id}:save-failure" => checkpoints::failures::save, Work,
        "saveFailure", "Save a step's failure before the job goes on. Safe to retry.";
    POST "jobs/{id}:forget-failure" => checkpoints::failures::forget, Work,
        "forgetFailure", "Let a later attempt run a failed step again. Safe to retry.";
    POST "jobs/{id}:go-on" => checkpoints::failures::go_on, Work,
        "goOn", "Keep a retry from reopening the last timeout or failed call. Safe to retry.";
    POST "jobs:save-checkpoints" => checkpoints::merged::save_checkpoints, Work,
        "saveCheckpoints", "Save steps and cursors of many running attempts. Safe to retry.";
    POST "jobs/{id}:wait-for" => signals::wait_for_signal, Work,
        "waitForSignal", "Get the outcome of a wait. If it is `open`, report any error.";
    POST "jobs/{id}:call" => checkpoints::calls::call_children, Work,
        "callChildren", "Run children, and get their outcome. If it is `open`, report any error.";
    GET "jobs/{id}/calls" [FENCE, CALL_NAME, FIRST_RESULT] => checkpoints::calls::list, Work,
        "listCalls", "List the results of a running attempt's calls. Needs `fence` and `name`.";
    POST "jobs/{id}:send" => signals::send, Submit,
        "sendSignal", "Send a signal to a job, before or during its wait. Safe to retry.";
    POST "jobs/{id}:progress" => jobs::report_progress, Work,
        "reportProgress", "Report the progress of a running attempt.";
    POST "jobs:batch" => batch::submit_jobs, Submit,
        "submitJobs", "Submit many jobs. If `atomic` is set, either all or none are accepted.";
    POST "jobs:wait" => wait::wait_for_jobs, Queue,
        "waitForJobs", "Wait until all of these jobs have finished, and return those that have.";
    POST "jobs:cancel" => batch::cancel, Submit,
        "cancelJobs", "Cancel unfinished jobs.";
    POST "jobs:retry" => batch::retry, Submit,
        "retryJobs", "Retry failed or cancelled jobs, optionally with new options.";
    POST "jobs:update" => batch::update, Submit,
        "updateJobs", "Change options of pending jobs, or the limit of an array.";
    POST "jobs:run-now" => batch::run_now, Submit,
        "runJobsNow", "Skip the delay or backoff of pending jobs, and end holds on their groups.";
    POST "jobs:purge" => batch::purge, Admin,
        "purgeJobs", "Purge finished jobs.";

    POST "batches" => fan_in::post_batch, Submit,
        "openBatch", "Open a batch by submitting its callback.";
    PUT "batches/{id}" => fan_in::put_batch, Submit,
        "putBatch", "Open a batch with a client-chosen id. Safe to retry.";
    POST "batches/{id}:close" => fan_in::close_batch, Submit,
        "closeBatch", "Close a batch. Its callback runs when all its jobs have finished.";
    POST "batches/{id}:cancel" => fan_in::cancel_batch, Submit,
        "cancelBatch", "Cancel the unfinished jobs of a batch.";

    GET "workflows/{id}" => workflows::get, Queue,
        "getWorkflow", "Get the stages and the first error of all jobs connected to this job.";
    POST "workflows/{id}:retry" => workflows::retry, Submit,
        "retryWorkflow", "Retry the failed and cancelled jobs that are connected to this job.";
    POST "workflows/{id}:cancel" => workflows::cancel, Submit,
        "cancelWorkflow", "Cancel the unfinished jobs that are connected to this job.";

    GET "queues" [AFTER_QUEUE] => queues::list, All,
        "listQueues", "List the queues that have jobs or rules.";
    GET "queues/{name}" => queues::get, Queue,
        "getQueue", "Get a queue, or 404 if it has no jobs and no rules.";
    GET "queues/{name}/groups" [LIMIT] => queues::list_groups, Queue,
        "listGroups", "List the groups of a queue that have the most unfinished jobs.";
    PATCH "queues/{name}/groups" => queues::exceptions::change_group_exception, Admin,
        "updateGroup", "Give one group its own limit or rate, or end that exception.";
    POST "queues/{name}/declarations/check" => queues::declarations::check, Work,
        "checkDeclarations", "Find the declared rules and crons that differ from the cluster's.";
    POST "queues/{name}/declarations" => queues::declarations::record, Admin,
        "recordDeclarations", "Record that declared rules and crons were applied. Safe to retry.";
    PATCH "queues/{name}" => queues::change_rules, Admin,
        "updateQueue", "Change a queue's rules: pause, drain or limit it.";

    GET "workers" => worker_admin::list, All,
        "listWorkers", "List the workers.";
    PATCH "workers/{name}" => worker_admin::set_intake_mode, Admin,
        "updateWorker", "Set whether a worker is assigned jobs.";
    POST "workers/{name}:forget" => worker_admin::forget, Admin,
        "forgetWorker", "Expire the leases of a worker that is known to be dead.";
    POST "workers/{name}:register" => workers::register, Work,
        "registerWorker", "Register a worker.";
    POST "workers/{name}:reserve" => workers::reserve_jobs, Work,
        "reserveJobs", "Wait for jobs. The node sends the worker's heartbeats meanwhile.";
    POST "workers/{name}:heartbeat" => workers::handle_heartbeat, Work,
        "sendHeartbeat", "Get the withdrawn jobs. Call this once a second while running jobs.";
    POST "workers/{name}:report" => workers::report_attempts, Work,
        "reportJobs", "Report finished attempts, and optionally get the next jobs.";
    POST "workers/{name}:release" => workers::release_jobs, Work,
        "releaseJobs", "Release jobs back to their queues.";
    POST "workers/{name}:await-log-reads" => workers::live_logs::long_poll_output_requests, Work,
        "awaitLogReads", "Wait until somebody reads the log of a running attempt.";
    POST "workers/{name}:answer-log-read" => workers::live_logs::post_output_answer, Work,
        "answerLogRead", "Send a piece of a running attempt's log to its reader.";

    GET "crons" => crons::list, All,
        "listCrons", "List the crons.";
    GET "crons/{name}" => crons::get, Queue,
        "getCron", "Get a cron.";
    PUT "crons/{name}" => crons::put, Admin,
        "putCron", "Add a cron. Adding an identical one changes nothing.";
    PATCH "crons/{name}" => crons::set_paused, Admin,
        "updateCron", "Pause or resume a cron.";
    DELETE "crons/{name}" => crons::remove, Admin,
        "deleteCron", "Remove a cron. Its submitted jobs remain.";
    POST "crons/{name}:trigger" => crons::trigger, Admin,
        "triggerCron", "Submit a cron's job now.";

    GET "events" [AFTER_POSITION, QUEUE, JOB, PROGRESS, WAIT] => events::get, Queue,
        "listEvents", "List events. Send `Accept: text/event-stream` to get a stream instead.";

    GET "cluster" => cluster::get_status_and_findings, Any,
        "getCluster", "Get the status of the nodes, as the leader sees it.";
    POST "cluster:transfer" => cluster::transfer_leadership, Admin,
        "transferLeadership", "Transfer leadership to another node.";
    GET "owners" => owners::get_owner_tracking, Queue,
        "getOwners", "Get whether new commands get an owner, and the caller's name.";
    PATCH "owners" => owners::set_owner_tracking, Admin,
        "updateOwners", "Set whether new commands get an owner.";
    GET "nodes/{id}/metrics" => cluster::get_metrics, All,
        "getNodeMetrics", "Get a node's metrics as Prometheus text.";
    GET "log" [FROM, LIMIT] => cluster::get_log_entries, All,
        "listLogEntries", "List entries of this node's log.";
    GET "rates" [QUEUE, STEP] => cluster::get_rates, All,
        "getRates", "Get recent job counts per time step, for all queues or for one queue.";
    GET "backup" => backup::get, Any,
        "getBackup", "Download a backup, as `raftq backup save` does. Requires the admin role.";
    GET "openapi.json" => get_openapi, Any,
        "getOpenapi", "Get this description.";
};

async fn get_openapi(call: Call) -> Result<Description, Refusal> {
    call.query.end()?;
    let text = openapi_text().map_err(Refusal::internal)?;
    Ok(Description(response::bytes(StatusCode::OK, response::JSON, text)))
}

/// Returns the description of [`ROUTES`] as JSON. The first call generates it.
fn openapi_text() -> Result<Bytes, String> {
    static TEXT: OnceLock<Result<Bytes, String>> = OnceLock::new();
    TEXT.get_or_init(|| openapi::build_document(ROUTES).map(|all| all.to_string().into())).clone()
}

/// Matches a path against a route, and returns the decoded path parameters.
fn match_path_parameters(route: &str, path: &str) -> Option<Vec<String>> {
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
pub(in crate::web) async fn dispatch_request(mut call: Call, path: &str) -> Response {
    let mut methods = Vec::new();
    for route in ROUTES {
        let Some(named) = match_path_parameters(route.path, path) else { continue };
        if route.method == call.method.as_str() {
            if let Err(refusal) = route.access.authorize(&call.pass) {
                return response::with_connection_close(response::refused(&refusal));
            }
            // An unset variable in `jobs?queue=$QUEUE` must not select every job.
            if let Err(refusal) = call.query.reject_empty() {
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
        let text = format!("{UNKNOWN_PATH} {path:?}: see GET /api/v1/openapi.json for the routes");
        return response::refused_with(StatusCode::NOT_FOUND, &Refusal::not_found(text));
    }
    not_allowed(&methods)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;
    use crate::collections::CollectExt;

    /// The schema names of the releases. Generated clients use them as type names.
    const RELEASED: &str = "Number Refusal Empty NewJob NewJobs Submitted Job Jobs Why Progress \
        Ids Retry Results Rate Queues QueueRules QueueChanged Workers Intake WorkerChanged \
        Register Registered Reserve Reserved Heartbeat Beaten Report Reported Release Released \
        Crons NewCron CronAdded Paused Trigger CronChanged Events Cluster Transfer Transferred \
        Log Rates";

    #[test]
    fn openapi_names_are_stable_and_unique() {
        let all = openapi::build_document(ROUTES).unwrap();
        let schemas = all["components"]["schemas"].as_object().unwrap();
        for name in RELEASED.split(' ') {
            assert!(schemas.contains_key(name), "the schema {name} is missing");
        }
        for name in schemas.keys() {
            // schemars appends a number if two types have the same name.
            let is_numbered = name.ends_with(|c: char| c.is_ascii_digit());
            let is_internal = name.contains("Shape") || name.contains("Body");
            assert!(!is_numbered && !is_internal, "name {name} with #[schemars(rename)]");
        }
        let ids = ROUTES.iter().map(|route| route.id).collect_set();
        assert_eq!(ids.len(), ROUTES.len(), "two routes have the same operation id");
    }

    #[test]
    fn response_schemas_allow_additional_properties() {
        let all = openapi::build_document(ROUTES).unwrap();
        let paths = all["paths"].as_object().unwrap().values();
        let operations = paths.flat_map(|methods| methods.as_object().unwrap().values());
        let mut unchecked: Vec<&Value> = operations.map(|it| &it["responses"]).collect();
        let mut seen = BTreeSet::new();
        while let Some(schema) = unchecked.pop() {
            let text = schema.to_string();
            assert!(!text.contains(r#"Properties":false"#), "{text}");
            for rest in text.split(r##""$ref":"#"##).skip(1) {
                let path = rest.split('"').next().unwrap();
                if seen.insert(path.to_owned()) {
                    unchecked.push(all.pointer(path).unwrap());
                }
            }
        }
        assert!(seen.contains("/components/schemas/Job"));
    }

    #[test]
    fn paths_match_their_routes() {
        let named = |route, path| match_path_parameters(route, path).map(|named| named.join(","));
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
}
