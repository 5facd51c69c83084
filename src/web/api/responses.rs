//! The types that handlers return. Each type builds a response and describes it.

use std::marker::PhantomData;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::json;

use crate::net::http::messages::Response;
use crate::net::shared::Ctx;
use crate::queue::machine::Machine;
use crate::web::api::operation::Operation;
use crate::web::api::parameters::{AT_INDEX, CONSISTENCY, MIN_INDEX};
use crate::web::{reads, response};
use crate::wire::message::Refusal;
use crate::wire::reads::Consistency;

/// A successful response.
pub(super) trait Output {
    fn into_response(self) -> Response;

    fn describe(operation: &mut Operation<'_>);
}

/// Records which type was serialized. `fn(T)` lets a handler serialize a `T` that borrows from its
/// local variables, and declare it with the lifetime `'static`.
type Serialized<T> = PhantomData<fn(T)>;

/// A `T` with status 200.
pub(super) struct Json<T>(Response, Serialized<T>);

impl<T: Serialize> Json<T> {
    pub(super) fn new(object: &T) -> Self {
        Self(response::json(StatusCode::OK, object), PhantomData)
    }

    pub(super) fn with_header(mut self, name: &'static str, value: Option<HeaderValue>) -> Self {
        if let Some(value) = value {
            self.0.headers_mut().insert(name, value);
        }
        self
    }
}

impl<T: JsonSchema> Output for Json<T> {
    fn into_response(self) -> Response {
        self.0
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.add_json_response(
            StatusCode::OK,
            "Success.",
            SchemaGenerator::subschema_for::<T>,
        );
    }
}

/// A `T` with status 201 if the request created something, and with 200 otherwise.
pub(super) struct Created<T>(Response, Serialized<T>);

impl<T: Serialize> Created<T> {
    pub(super) fn new(is_created: bool, object: &T) -> Self {
        let status = if is_created { StatusCode::CREATED } else { StatusCode::OK };
        Self(response::json(status, object), PhantomData)
    }
}

impl<T: JsonSchema> Output for Created<T> {
    fn into_response(self) -> Response {
        self.0
    }

    fn describe(operation: &mut Operation<'_>) {
        let schema = SchemaGenerator::subschema_for::<T>;
        operation.add_json_response(StatusCode::OK, "The resource already existed.", schema);
        operation.add_json_response(StatusCode::CREATED, "The resource was created.", schema);
    }
}

/// A `T` that was read from the state machine, with the consistency that the query specifies.
pub(super) struct Read<T>(Response, Serialized<T>);

impl<T: Serialize + Send + 'static> Read<T> {
    pub(super) async fn new(
        ctx: &Ctx,
        consistency: Consistency,
        read: impl FnOnce(&Machine) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<Self, Refusal> {
        Ok(Self(reads::json(ctx, consistency, read).await?, PhantomData))
    }
}

impl<T: JsonSchema> Output for Read<T> {
    fn into_response(self) -> Response {
        self.0
    }

    fn describe(operation: &mut Operation<'_>) {
        Json::<T>::describe(operation);
        describe_read_consistency(operation);
    }
}

fn describe_read_consistency(operation: &mut Operation<'_>) {
    operation.add_query_parameters(&[CONSISTENCY, MIN_INDEX, AT_INDEX]);
    operation.add_response_header(
        "X-Raftq-Index",
        "integer",
        "The index of the log entry that was read.",
    );
}

/// Declares responses that are not serialized from a type.
macro_rules! raw_outputs {
    ($($(#[$doc:meta])* $name:ident = |$operation:ident| $describe:expr;)*) => {
        $($(#[$doc])*
        pub(super) struct $name(pub(super) Response);

        impl Output for $name {
            fn into_response(self) -> Response {
                self.0
            }

            fn describe($operation: &mut Operation<'_>) {
                $describe
            }
        })*
    };
}

raw_outputs! {
    /// Plain text.
    Text = |operation| operation.add_response_content("text/plain", json!({ "type": "string" }));
    /// A job's output, which may be streamed.
    JobOutput = |operation| {
        operation.add_response_content("text/plain", json!({ "type": "string" }));
        let about = "Server-sent events, whose data are the objects of `raftq logs --json`. The \
            last one has the job's `status`.";
        let stream = json!({ "type": "string", "description": about });
        operation.add_response_content("text/event-stream", stream);
    };
    /// The bytes of a job's result.
    ResultBytes = |operation| {
        describe_binary_response(operation);
        let about = "Present and `true` if only a part of the result was kept.";
        operation.add_response_header("X-Raftq-Truncated", "boolean", about);
    };
    /// A streamed backup.
    BackupFile = |operation| {
        describe_binary_response(operation);
        describe_read_consistency(operation);
    };
    /// The OpenAPI description.
    Description = |operation| {
        let any_object = json!({ "type": "object", "additionalProperties": true });
        operation.add_response_content("application/json", any_object);
    };
}

fn describe_binary_response(operation: &mut Operation<'_>) {
    operation.add_response_content(
        "application/octet-stream",
        json!({ "type": "string", "format": "binary" }),
    );
}
