//! Generates the OpenAPI description from the route table and the handlers' types.

use std::sync::OnceLock;

use bytes::Bytes;
use hyper::StatusCode;
use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

use crate::web::api::operation::{Operation, Schemas, header};
use crate::web::api::parameters;
use crate::web::api::responses::Description;
use crate::web::api::routes::{ROUTES, Route};
use crate::web::request::Call;
use crate::web::response::{self, RefusalShape};
use crate::wire::message::Refusal;

/// Groups of operations. A route's tag is the start of its path, or else [`CLUSTER_TAG`].
const TAGS: [(&str, &str); 7] = [
    ("jobs", "Submit, read and change jobs."),
    ("batches", "Run a callback after a set of jobs."),
    ("queues", "Read queues and change their rules."),
    ("workers", "Manage workers, and run jobs as a worker."),
    ("crons", "Submit jobs on a schedule."),
    ("events", "Follow changes."),
    (CLUSTER_TAG, "Monitor and administer the cluster."),
];

const CLUSTER_TAG: &str = "cluster";

pub(super) async fn get(call: Call) -> Result<Description, Refusal> {
    static TEXT: OnceLock<Result<Bytes, String>> = OnceLock::new();
    call.query.end()?;
    let text = TEXT.get_or_init(|| describe().map(|all| all.to_string().into()));
    let text = text.clone().map_err(Refusal::internal)?;
    Ok(Description(response::bytes(StatusCode::OK, response::JSON, text)))
}

fn describe() -> Result<Value, String> {
    let mut schemas = Schemas::new();
    let mut paths = Map::new();
    for route in ROUTES {
        let path = paths.entry(format!("/{}", route.path)).or_insert_with(|| json!({}));
        if let Value::Object(methods) = path {
            methods.insert(route.method.to_lowercase(), operation(route, &mut schemas)?);
        }
    }
    let refusal = refusal(&mut schemas);
    Ok(json!({
        "openapi": "3.1.0",
        "info": {
            "title": "raftq",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "A replicated job queue. Any node serves every request. If the outcome \
                is unknown (504, `unknown: true`), retry with the same id. Later releases may add \
                keys to any response."
        },
        // Relative to this document, so that it is also correct below a proxy's path.
        "servers": [{ "url": "." }],
        // The empty requirement stands for the node's own user, who needs no token on loopback.
        "security": [{ "bearer": [] }, { "basic": [] }, {}],
        "tags": TAGS.map(|(name, about)| json!({ "name": name, "description": about })),
        "paths": paths,
        "components": {
            "schemas": schemas.finish()?,
            "responses": { "Refusal": refusal },
            "securitySchemes": {
                "bearer": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "A token from `raftq token add`.",
                },
                "basic": {
                    "type": "http",
                    "scheme": "basic",
                    "description": "A token as the password. The user name is ignored.",
                },
            },
        },
    }))
}

fn operation(route: &Route, schemas: &mut Schemas) -> Result<Value, String> {
    let collection = route.path.split(['/', ':']).next().unwrap_or_default();
    let mut operation = Operation::new(schemas);
    for rest in route.path.split('{').skip(1) {
        let parameter = parameters::in_path(collection)
            .filter(|parameter| rest.split('}').next() == Some(parameter.name))
            .ok_or_else(|| format!("the parameter in {} is not described", route.path))?;
        operation.parameter("path", &parameter);
    }
    operation.query(route.query);
    (route.describe)(&mut operation);
    let is_tag = TAGS.iter().any(|(tag, _)| *tag == collection);
    Ok(operation.finish(route.id, if is_tag { collection } else { CLUSTER_TAG }, route.about))
}

fn refusal(schemas: &mut Schemas) -> Value {
    let schema = schemas.response(SchemaGenerator::subschema_for::<RefusalShape<'_>>);
    json!({
        "description": "The request failed. After 429 or 503, it had no effect and can be retried. \
            After 504, its outcome is unknown.",
        "headers": {
            "Retry-After": header("integer", "With 429 and 503: the seconds to wait."),
            "WWW-Authenticate": header("string", "With 401: `Bearer`."),
        },
        "content": { "application/json": { "schema": schema } },
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The schema names of the releases. Generated clients use them as type names.
    const RELEASED: &str = "Number Refusal Empty NewJob NewJobs Submitted Job Jobs Why Progress \
        Ids Retry Results Rate Queues QueueRules QueueChanged Workers Intake WorkerChanged \
        Register Registered Reserve Reserved Heartbeat Beaten Report Reported Release Released \
        Crons NewCron CronAdded Paused Trigger CronChanged Events Cluster Transfer Transferred \
        Log Rates";

    #[test]
    fn names_are_stable_and_unique() {
        let all = describe().unwrap();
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
        let ids: BTreeSet<_> = ROUTES.iter().map(|route| route.id).collect();
        assert_eq!(ids.len(), ROUTES.len(), "two routes have the same operation id");
    }

    #[test]
    fn responses_allow_new_keys() {
        let all = describe().unwrap();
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
}
