//! Generates the OpenAPI description from the route table and the handlers' types.

use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

use crate::web::api::operation::{Operation, Schemas, describe_header};
use crate::web::api::parameters;
use crate::web::api::route::Route;
use crate::web::response::RefusalShape;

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

/// Returns the OpenAPI document that describes `routes`.
pub(super) fn build_document(routes: &[Route]) -> Result<Value, String> {
    let mut schemas = Schemas::new();
    let mut paths = Map::new();
    for route in routes {
        let path = paths.entry(format!("/{}", route.path)).or_insert_with(|| json!({}));
        if let Value::Object(methods) = path {
            methods.insert(route.method.to_lowercase(), describe_operation(route, &mut schemas)?);
        }
    }
    let refusal = describe_error_response(&mut schemas);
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
        // The empty requirement stands for local callers that need no token, as with `raftq dev`.
        "security": [{ "bearer": [] }, { "basic": [] }, {}],
        "tags": TAGS.map(|(name, about)| json!({ "name": name, "description": about })),
        "paths": paths,
        "components": {
            "schemas": schemas.into_schema_map()?,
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

fn describe_operation(route: &Route, schemas: &mut Schemas) -> Result<Value, String> {
    let collection = route.path.split(['/', ':']).next().unwrap_or_default();
    let mut operation = Operation::new(schemas);
    for rest in route.path.split('{').skip(1) {
        let parameter = parameters::path_parameter_for(collection)
            .filter(|parameter| rest.split('}').next() == Some(parameter.name))
            .ok_or_else(|| format!("the parameter in {} is not described", route.path))?;
        operation.add_parameter("path", &parameter);
    }
    operation.add_query_parameters(route.query);
    (route.describe)(&mut operation);
    let is_tag = TAGS.iter().any(|(tag, _)| *tag == collection);
    Ok(operation.into_json(route.id, if is_tag { collection } else { CLUSTER_TAG }, route.about))
}

fn describe_error_response(schemas: &mut Schemas) -> Value {
    let schema = schemas.response_schema(SchemaGenerator::subschema_for::<RefusalShape>);
    json!({
        "description": "The request failed. After 408, 429 or 503, it had no effect and can be \
            retried. After 504, its outcome is unknown.",
        "headers": {
            "Retry-After": describe_header("integer", "With 429 and 503: the seconds to wait."),
            "WWW-Authenticate": describe_header("string", "With 401: `Bearer`."),
        },
        "content": { "application/json": { "schema": schema } },
    })
}
